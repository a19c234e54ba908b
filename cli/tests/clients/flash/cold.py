"""Servers whose values have gone to flash."""

import contextlib
import pathlib
import random
import tempfile

from compressed.values import ONCE, info
from harness import require, wait_until
from keeping.data import frames, send_all
from resp import bulk

__all__ = ["ONCE", "info"]
# So many values are twice the memory.
COUNT, MEMORY = 8_000, 32 << 20


@contextlib.contextmanager
def flash_flags(**more):
    with tempfile.TemporaryDirectory() as folder:
        yield {"max_memory": MEMORY, "flash_dir": folder, "flash_size": "512MiB", **more}


def file_of(flags):
    return pathlib.Path(flags["flash_dir"], "cache.flash")


def value(number, length=None):
    return random.Random(number).randbytes(length or 1_000 + number * 7_919 % 15_000)


def write(link, numbers, *options):
    send_all(link, [("SET", f"cold:{number}", value(number), *options) for number in numbers])


def push_out(link):
    """Sends all older values to flash. The new ones have keys that are too long to follow them."""
    send_all(link, [("SET", f"pusher:{number:0250}", b"p" * 8_000, "EX", 50) for number in range(MEMORY // 5_000)])


def present(link, numbers):
    """Those of the numbers that have their values. No value may be wrong."""
    found = [(number, reply) for number, reply in zip(numbers, frames(link, (("GET", f"cold:{number}") for number in numbers)), strict=True) if reply != b"$-1\r\n"]
    wrong = [(number, reply[:60]) for number, reply in found if reply != bulk(value(number))]
    require(not wrong, f"wrong values: {wrong[:3]}")
    return [number for number, _ in found]


def existing(link, numbers):
    """The same without reading them. All must be there."""
    found = [number for number, reply in zip(numbers, frames(link, (("EXISTS", f"cold:{number}") for number in numbers)), strict=True) if reply == b":1\r\n"]
    require(len(found) == len(numbers), f"only {len(found)} of {len(numbers)} keys are left: {link.ok('INFO', 'flash')}")
    return found


def wait_for(link, name, least=1):
    wait_until(lambda: info(link, name) >= least, 10, f"{name} is {least} or more")
