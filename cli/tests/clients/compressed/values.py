"""Values that resemble each other, and servers that have compressed them."""

import functools
import random

from cluster import fields
from harness import require, wait_until
from keeping.data import frames, send_all
from resp import bulk

ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
# About 1,500 bytes each, so that these make that memory short, and would fit it plain.
FILLING, MEMORY = range(24_000), {"max_memory": "48MiB", "compression": None}


@functools.cache
def phrases(kind):
    rng = random.Random(kind)
    return [rng.randbytes(12).hex().encode() for _ in range(256)]


@functools.cache
def value(kind, number, length=None):
    """It shrinks about five times, but only with a dictionary of its kind."""
    rng = random.Random(number)
    length = length or (rng.randrange(4_000, 16_000) if number % 50 == 0 else rng.randrange(1_100, 1_600))
    return rng.randbytes(length) if kind == "noise" else b"".join(map(phrases(kind).__getitem__, rng.randbytes(length // 24 + 1)))[:length]


def info(link, name):
    return float(fields(link.ok("INFO"))[name])


def write(link, kind, numbers, prefix="page"):
    send_all(link, (("SET", f"{prefix}:{number}", value(kind, number)) for number in numbers))


def wait_for_compression(link, ratio=3):
    wait_until(lambda: info(link, "compression_ratio") >= ratio, 40, "the values are compressed")


def require_all(link, kind, numbers, prefix="page"):
    replies = frames(link, (("GET", f"{prefix}:{number}") for number in numbers))
    wrong = [(number, reply[:20]) for number, reply in zip(numbers, replies, strict=True) if reply != bulk(value(kind, number))]
    require(not wrong, f"{len(wrong)} of {len(numbers)} values are missing or wrong: {wrong[:3]}")
