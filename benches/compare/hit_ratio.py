#!/usr/bin/env python3
"""Measures the hit ratio under traffic whose value sizes and popular keys change by the hour.

    hit_ratio.py                     redis-server (allkeys-lru) beside fulmar, each with the same limit
    hit_ratio.py --memory 256MiB --hours 24 --check

Each hour some popular keys are replaced by new ones, with value sizes specific to that hour. Requests are sent as fast
as they are served, so an hour is just a number of requests. On a miss the client writes the item. `--check` fails if
fulmar's hit ratio is below redis-server's.
"""

import argparse
import itertools
import os
import random
import shutil
import sys
import time
from collections.abc import Iterator

import report
from subjects import ROOT

# isort: split
# `subjects` adds the directory of these modules to sys.path.
from harness import Server, rss_bytes, size_bytes
from resp import Connection, Frames, encode

PIPELINE = 500
# The median value size of each hour's new keys; one value in six exceeds 2.7 times the median.
MEDIAN_BYTES = (300, 3_000, 100, 1_000, 10_000, 40)
MEAN_BYTES = 4_000
VALUE_BYTES_MAX = 1_000_000
VALUE = os.urandom(VALUE_BYTES_MAX)
# About a tenth of the popular keys fit in the cache. NEW_SHARE of the popular keys are replaced each hour.
CACHES_OF_KEYS = 10
NEW_SHARE = 0.1
EXPONENT = 0.9
# Requests per hour for each item that fits in the cache.
TURNS_PER_HOUR = 3
SEED = 1


def length_of(key: int, new_per_hour: int) -> int:
    """The length of a key's value, which never changes."""
    median = MEDIAN_BYTES[key // new_per_hour % len(MEDIAN_BYTES)]
    return min(int(random.Random(key).lognormvariate(0, 1) * median) + 1, VALUE_BYTES_MAX)


def requests(hours: int, items: int, new_per_hour: int) -> Iterator[list[int]]:
    """The keys asked for, hour by hour."""
    generator = random.Random(SEED)
    ranks = range(items * CACHES_OF_KEYS)
    weights = list(itertools.accumulate((rank + 1) ** -EXPONENT for rank in ranks))
    # Popularity is spread over keys of all ages.
    order = list(ranks)
    generator.shuffle(order)
    for hour in range(hours):
        first = hour * new_per_hour
        drawn = generator.choices(order, cum_weights=weights, k=items * TURNS_PER_HOUR)
        # Each position in `order` maps to the newest key with that remainder, so some get a new key each hour.
        yield [first + (place - first) % len(ranks) for place in drawn]


def hits(link: Connection, keys: list[int], new_per_hour: int) -> int:
    """Reads the keys and stores the missing ones; returns the number of hits."""
    found = 0
    for start in range(0, len(keys), PIPELINE):
        some = keys[start:start + PIPELINE]
        replies = link.exchange(b"".join(encode("GET", key) for key in some), Frames(len(some))).frames
        missed = {key for key, reply in zip(some, replies, strict=True) if reply == b"$-1\r\n"}
        found += sum(key not in missed for key in some)
        writes = [encode("SET", key, VALUE[:length_of(key, new_per_hour)]) for key in missed]
        stored = link.exchange(b"".join(writes), Frames(len(writes))).frames
        if stored != [b"+OK\r\n"] * len(writes):
            raise SystemExit(f"a SET failed: {stored[:3]}")
    return found


def measured(name: str, command: dict[str, object], binary: str, options: argparse.Namespace) -> float:
    """Runs the traffic against a fresh server and prints a row; returns the hit ratio without the first quarter."""
    items = size_bytes(options.memory) // MEAN_BYTES
    new_per_hour = int(items * CACHES_OF_KEYS * NEW_SHARE)
    server = Server.start(binary, max_memory=options.memory, **command)
    try:
        ratios = []
        with Connection(server.port, timeout=60) as link:
            started = time.monotonic()
            for keys in requests(options.hours, items, new_per_hour):
                ratios.append(hits(link, keys, new_per_hour) / len(keys))
            seconds = time.monotonic() - started
            held = link.call("DBSIZE")
        counted = ratios[len(ratios) // 4:]
        ratio = sum(counted) / len(counted)
        print(f"| {name} | {ratio:.2%} | {min(counted):.2%} - {max(counted):.2%} | {held:,} | "
              f"{rss_bytes(server.pid) / 2**20:.0f} MiB | {seconds:.0f} s |", flush=True)
        return ratio
    finally:
        server.kill()


def main() -> int:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--memory", default="128MiB")
    parser.add_argument("--hours", type=int, default=16)
    parser.add_argument("--fulmar", default=os.path.join(ROOT, "target/release/fulmar"))
    parser.add_argument("--check", action="store_true", help="fail if redis-server has the better ratio")
    options = parser.parse_args()
    options.fulmar = os.path.abspath(options.fulmar)
    print(f"## Hit ratio with {options.memory}, {options.hours} hours\n")
    print("| server | hits | by the hour | items at the end | VmRSS | took |\n|---|---|---|---|---|---|")
    redis = shutil.which("redis-server")
    bar = measured("redis-server, allkeys-lru", {}, redis, options) if redis else 0.0
    # Compression would hide the difference between the policies.
    ratios = [measured(f"fulmar, {eviction}, {shards} shards", {"shards": shards, "eviction": eviction, "compression": "off"},
                       options.fulmar, options)
              for eviction, shards in (("lru", 1), ("lru", 2), ("s3-fifo", 2))]
    print("", *(f"- {line}" for line in report.machine(options)), sep="\n")
    return 1 if options.check and ratios[0] < bar else 0


if __name__ == "__main__":
    sys.exit(main())
