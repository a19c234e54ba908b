"""What is compressed and when, and what is shown of it."""

import itertools
import json
import random
import time

from checks import check
from cluster import fields
from compressed.values import FILLING, MEMORY, ONCE, info, require_all, value, wait_for_compression, write
from harness import metric, require, wait_until
from insight.watching import browsing
from keeping.data import frames, send_all
from resp import Connection


def overview(link):
    return json.loads(link.ok("OVERVIEW"))


@check(timeout=90, **ONCE)
def each_prefix_shows_what_it_saves(context):
    kinds, numbers = {"page": "one", "row": "two", "zip": "noise", "secret": "one"}, range(8_500)
    with context.serve(max_memory="74MiB", compression="auto", compression_exempt="token,secret:") as server, Connection(server.port) as link:
        for prefix, kind in kinds.items():
            require(info(link, "used_memory_compression") == 0, "it compresses while memory is plenty")
            write(link, kind, numbers, prefix)
        wait_until(lambda: info(link, "compressed_keys") == 2 * len(numbers), 30, "two prefixes are compressed")

        def savers():
            return {row["prefix"] for row in overview(link)["prefixes"] if row["saved_bytes"] > 2 * row["bytes"]}

        wait_until(lambda: savers() == {"page:*", "row:*"}, 30, "PREFIXES shows it", 0.1)
        saved = info(link, "compression_saved_bytes")
        require(all(0.8 < metric(server, name) / saved < 1.2 for name in ("compression_saved_bytes", "prefix_saved_bytes")), "the metrics differ")
        for prefix, kind in kinds.items():
            require_all(link, kind, numbers[::7], prefix)
        with browsing(server) as tab:
            tab.get_by_text("Compression saves").wait_for()


@check(timeout=90, **ONCE)
def old_dictionaries_go_and_hot_keys_are_plain(context):
    with context.serve(**MEMORY) as server, Connection(server.port) as link:
        for kind in ("one", "two"):
            write(link, kind, FILLING)
            wait_for_compression(link)
        wait_until(lambda: info(link, "compression_dictionaries") == 1, 30, "only the last dictionary is left")
        key, length = f"page:{FILLING[-1]}", len(value("two", FILLING[-1]))
        wait_until(lambda: link.ok("MEMORY", "USAGE", key) < length, 30, "the key is compressed")
        wait_until(lambda: frames(link, [("GET", key)] * 500) and link.ok("MEMORY", "USAGE", key) > length, 30, "the hot key is plain")


@check(timeout=90, **ONCE)
def a_rare_pattern_changes_its_dictionary_too(context):
    """Each lesson draws some of its values, but too few to train with."""
    rare = range(1, 400, 2)
    with context.serve(**MEMORY) as server, Connection(server.port) as link:
        for kind in ("one", "two"):
            write(link, kind, rare, "rare")
            write(link, kind, FILLING)
            wait_until(lambda: sum(link.ok("MEMORY", "USAGE", f"rare:{number}") for number in rare) < 500 * len(rare), 15, f"values of kind {kind} shrink")


@check(timeout=120, **ONCE)
def the_policy_follows_the_traffic(context):
    rng, fresh = random.Random(context.seed), itertools.count(1_000_000)
    with context.serve(max_memory="8MiB") as server, Connection(server.port) as link:
        def ask(keys):
            found = link.ok("MGET", *keys)
            send_all(link, [("MSET", "", "", *(word for key, one in zip(keys, found, strict=True) if one is None for word in (key, "v" * 120)))])
            return fields(link.ok("INFO", "memory"))["maxmemory_policy_in_use"]

        def beside_a_scan():
            return ask([key for _ in range(500) for key in (rng.randrange(30_000), next(fresh))])

        def twice_each():
            return ask([key - age for key in itertools.islice(fresh, 500) for age in (0, 12_000)])

        advice = wait_until(lambda: beside_a_scan() and overview(link)["better_eviction"], 40, "it gives advice", 0)
        require(advice["policy"] == "s3-fifo" and beside_a_scan() == "allkeys-lru", f"{advice}")
        link.ok("CONFIG", "SET", "maxmemory-policy", "allkeys-auto")
        wait_until(lambda: beside_a_scan() == "allkeys-s3-fifo", 40, "it chooses S3-FIFO", 0)
        require(link.call("OBJECT", "IDLETIME", "") == 0, "no idle time")
        wait_until(lambda: twice_each() == "allkeys-lru", 40, "it goes back to LRU", 0)


@check(timeout=60, **ONCE)
def a_small_share_does_not_keep_compression_going(context):
    """What other shares have saved says nothing about its own room."""
    with context.serve(max_memory="256MiB", compression=None, shares="small PREFIX small: MAX 32mb") as server, Connection(server.port, 60) as link:
        link.ok("CONFIG", "SET", "maxmemory", "64mb")
        write(link, "one", range(40_000))
        wait_until(lambda: info(link, "compressed_keys") > 20_000, 30, "it compresses")
        link.ok("CONFIG", "SET", "maxmemory", "256mb")
        # The next ticks find that there is room.
        time.sleep(1)
        before = info(link, "compressed_keys")
        write(link, "one", range(40_000, 50_000))
        time.sleep(1)
        require(info(link, "compressed_keys") < before + 1_000, "new values are still compressed")
