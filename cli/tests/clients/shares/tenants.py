"""Applications that share a server, with values that don't shrink."""

import random

from harness import require, wait_until
from keeping.data import frames, send_all

ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
MIB = 1 << 20
MEMORY = {"max_memory": "32MiB", "compression": None}
SHOP, JOBS = "shop PREFIX shop: MIN 30%", "jobs PREFIX bull: MIN 20% POLICY noeviction"


def share(link, text):
    return link.call("SHARE", *text.split())


def listed(link):
    """SHARE LIST by names."""
    all_fields = [dict(zip(map(bytes.decode, one[::2]), one[1::2], strict=True)) for one in link.ok("SHARE", "LIST")]
    return {fields["name"].decode(): fields for fields in all_fields}


def rules(link):
    return [fields["rule"].decode() for fields in listed(link).values()]


def wait_for_keys(link, **counts):
    wait_until(lambda: all(listed(link)[name]["keys"] == count for name, count in counts.items()), 20, f"the shares have {counts}")


def write(link, prefix, count, length=2_000):
    send_all(link, (("SET", f"{prefix}{number}", random.randbytes(length)) for number in range(count)))


def flood(link, mib=48, prefix="crawl:", lengths=(3_000, 300_000, 20_000)):
    for length in lengths:
        write(link, f"{prefix}{random.random()}:", mib * MIB // len(lengths) // length, length)


def count_of(link, prefix, count):
    return frames(link, (("EXISTS", f"{prefix}{number}") for number in range(count))).count(b":1\r\n")


def require_all(link, prefix, count):
    found = count_of(link, prefix, count)
    require(found == count, f"{found} of {count} keys {prefix} are left: {listed(link)}")
