"""Snapshots that are larger than the memory of the server that loads them."""

import contextlib
import os
import tempfile

from checks import check
from cluster import Cluster
from harness import require, wait_until
from keeping.data import loaded, send_all
from keeping.nodes import start_with_snapshots
from keeping.snapshots import ONCE, crashing
from limit.full_memory import fill_with_numbers, use_up_reserve
from redis_py import equal

COUNT = 80_000


def strings(numbers, *options):
    return [("SET", f"{number:05}", "x" * 900, *options) for number in numbers]


def large_list(mib):
    return [("RPUSH", "large", *["y" * 200] * 50)] * (100 * mib)


def saved(context, commands):
    folder = tempfile.mkdtemp()
    with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
        send_all(link, commands)
    return folder


@contextlib.contextmanager
def smaller(context, folder, **options):
    with crashing(context, snapshot_dir=folder, max_memory="32MiB", **options) as server, loaded(server.port) as link:
        yield server, link


def kept(link, numbers):
    return link.ok("EXISTS", *(f"{number:05}" for number in numbers))


def require_newest(link, numbers, least, what):
    count = kept(link, numbers)
    newest = kept(link, numbers[-count:])
    require(count >= least and newest >= 0.85 * count, f"{what}: {count} were kept, {newest} of them among as many newest")


@check(timeout=60, **ONCE)
def the_most_recently_used_stay(context):
    """With any number of shards, also if none may be evicted, and beside a large value that is newer."""
    for mib, least in ((0, 28_000), (12, 12_000)):
        folder = saved(context, strings(range(COUNT)) + large_list(mib))
        for shards, policy in ((2, "lru"), (3, "lru"), (1, "noeviction"), (2, "noeviction")):
            with smaller(context, folder, shards=shards, eviction=policy, compression="off") as (server, link):
                require_newest(link, range(COUNT), least, f"{shards} shards, {policy}, a list of {mib} MiB")
                equal(link.ok("LLEN", "large"), 5_000 * mib, "the list")
                equal("did not fit" in server.log_tail(), policy == "noeviction", "the error in the log")
                equal("OOM" in str(link.call("SET", "more", "x" * 4_000_000)), policy == "noeviction", "a refusal")


@check(timeout=60, **ONCE)
def protected_keys_come_first(context):
    """They are the older ones."""
    for count, least in ((20_000, 20_000), (60_000, 28_000)):
        folder = saved(context, strings(range(count)) + strings(range(count, COUNT), "EX", 3_600))
        with smaller(context, folder, eviction="volatile-lru") as (_, link):
            require_newest(link, range(count), least, "without a TTL")
            require(link.ok("DBSIZE") >= 28_000, "memory is left")


@check(timeout=60, **ONCE)
def a_value_that_is_too_large_displaces_nothing(context):
    for ttl, policies in (([], ("lru", "noeviction")), ([("EXPIRE", "large", 3_600)], ("volatile-lru",))):
        folder = saved(context, strings(range(5_000)) + strings(range(5_000, 10_000), "EX", 3_600) + large_list(40) + ttl)
        for policy in policies:
            with smaller(context, folder, eviction=policy) as (server, link):
                equal(link.ok("DBSIZE"), 10_000, f"the keys with {policy}")
                require("1 items did not fit" in server.log_tail(), server.log_tail())
    in_parts = [("SET", f"long:{number}", "z" * 100_000, "EX", 3_600) for number in range(200)]
    folder = saved(context, strings(range(100)) + in_parts[:100] + large_list(40) + in_parts[100:])
    with smaller(context, folder, eviction="volatile-lru") as (_, link):
        equal(link.ok("DBSIZE"), 300, "the keys, of which some were half loaded at the shortage")
    folder = saved(context, [*strings(range(100), "EX", 3_600), ("SET", "long", "x" * 2_000_000)])
    with smaller(context, folder, eviction="volatile-lru", max_value_size="1MiB") as (_, link):
        equal(link.ok("DBSIZE"), 100, "the keys beside one above --max-value-size")


@check(timeout=100, **ONCE)
def a_cluster_gives_up_replicas_first(context):
    """Each node has room for its primaries at first, and then for only a part of them."""
    with Cluster(context, 2, start=False, eviction="noeviction", compression="off") as cluster:
        start_with_snapshots(cluster)
        first = cluster.nodes[0]
        with first.connect() as link:
            send_all(link, strings(range(COUNT)))
        for limit, least in (("64MiB", COUNT), ("32MiB", COUNT // 2)):
            cluster.wait_still(first)
            cluster.operator("stop")
            equal([node.server.wait(30) for node in cluster.nodes], [0, 0], "the exit codes")
            for node in cluster.nodes:
                node.flags["max_memory"] = limit
                node.start()
            wait_until(lambda: all(node.log_lines("waiting for memory") for node in cluster.nodes), 30, "they serve")
            require(first.call("DBSIZE") >= least and first.log_lines("did not fit"), f"{first.call('DBSIZE')} keys in {limit}")
            for node in cluster.nodes:
                node.call("CONFIG", "SET", "maxmemory", 256 << 20)
            cluster.wait_ready()
            cluster.verify()


@check(timeout=100, **ONCE)
def a_cluster_says_that_replicas_do_not_fit(context):
    with Cluster(context, 2, eviction="noeviction", max_memory="128MiB") as cluster:
        with cluster.nodes[0].connect() as link:
            send_all(link, (("SETRANGE", number, 10_000, "x") for number in range(6_000)))
        small = cluster.make_node()
        small.flags |= {"max_memory": "24MiB", "weight": 2}
        small.start()
        wait_until(lambda: small.log_lines("waiting for memory"), 30, "the log says it")
        wait_until(lambda: "memory" in str(small.http("/-/readyz")), 10, "readyz says it", 0.05)
        wait_until(lambda: "waiting for memory" in str(small.status()), 10, "the status says it", 0.05)
        wait_until(lambda: not any("seconds_left" in node.status()["moves"] for node in cluster.nodes), 20, "no node estimates the time left", 0.2)
        small.kill()


@check(timeout=60, **ONCE)
def a_full_server_whose_lists_have_shrunk_restarts_whole(context):
    flags = {"snapshot_dir": tempfile.mkdtemp(), "max_memory": "16MiB", "eviction": "noeviction", "shards": 2}
    with context.serve(**flags) as server, loaded(server.port) as link:
        send_all(link, [("RPUSH", f"list:{number}", *(f"{job:030}" for job in range(100))) for number in range(200)])
        send_all(link, [("RPUSH", f"common:{number}", *["x" * 50] * (22 << number % 2)) for number in range(1_400)])
        fill_with_numbers(link)
        send_all(link, [("LPOP", f"list:{number}", number % 99 + 1) for number in range(200)])
        count, lists = link.ok("DBSIZE"), [link.ok("LRANGE", f"list:{number}", 0, -1) for number in range(200)]
    for _ in range(2):
        with context.serve(**flags) as server, loaded(server.port) as link:
            equal(link.ok("DBSIZE"), count, "keys")
            for number, jobs in enumerate(lists):
                require(link.ok("LRANGE", f"list:{number}", 0, -1) == jobs, f"list {number} differs")


@check(timeout=60, **ONCE)
def a_restart_exceeds_the_limit_rather_than_lose_keys(context):
    """Each of many sizes has just enough lists for a page of its own, so padding does not help."""
    flags = {"snapshot_dir": tempfile.mkdtemp(), "max_memory": "16MiB", "eviction": "noeviction", "shards": 2}
    lists = [f"list:{number:04}" for number in range(900)]
    with context.serve(**flags) as server, loaded(server.port) as link:
        send_all(link, [("RPUSH", name, *["x" * 30] * 120) for name in lists])
        fill_with_numbers(link)
        use_up_reserve(link)
        send_all(link, [("LPOP", name, number % 60 + 1) for number, name in enumerate(lists)])
        count = link.ok("DBSIZE")
    for _ in range(2):
        with context.serve(**flags) as server, loaded(server.port) as link:
            equal(link.ok("DBSIZE"), count, "keys")
            require("take more than --max-memory" in server.log_tail(), server.log_tail())
            require("OOM" in str(link.call("SET", "more", "x")), "a write is accepted")
    with context.serve(**flags) as server, loaded(server.port) as link:
        link.ok("DEL", *lists)
        wait_until(lambda: link.call("SET", "more", "x") == b"OK", 10, "writes work again")


@check(timeout=60, **ONCE)
def a_server_that_has_used_its_reserve_restarts_whole(context):
    flags = {"snapshot_dir": tempfile.mkdtemp(), "max_memory": "16MiB", "eviction": "noeviction"}
    with context.serve(**flags) as server, loaded(server.port) as link:
        count = fill_with_numbers(link)
    for _ in range(2):
        with context.serve(**flags) as server, loaded(server.port) as link:
            equal(link.ok("DBSIZE"), count, "keys")
            use_up_reserve(link)
    with context.serve(**flags) as server, loaded(server.port) as link:
        equal(link.ok("DBSIZE"), count, "keys")


@check(timeout=60, **ONCE)
def values_that_are_left_out_are_reported(context):
    """Also those on flash, and while clients write other keys."""
    folder = tempfile.mkdtemp()
    flash = {"flash_dir": folder, "flash_size": "128MiB", "compression": "off"}
    with context.serve(snapshot_dir=folder, max_memory="32MiB", **flash) as server, loaded(server.port) as link:
        send_all(link, [("SET", f"long:{number}", os.urandom(200_000)) for number in range(20)] + strings(range(50_000)))
    with smaller(context, folder, max_value_size="100KiB", **flash) as (server, _):
        require("20 items did not fit" in server.log_tail(), server.log_tail())
    folder = saved(context, [("SET", "long", "x" * 2_000_000), *strings(range(COUNT))])
    with crashing(context, snapshot_dir=folder, max_memory="256MiB", max_value_size="1MiB", serve_while_loading=True) as server:
        with loaded(server.port) as link:
            link.ok("MSET", "new", 1, "newer", 2)
        wait_until(lambda: "1 items did not fit" in server.log_tail(), 20, "the error in the log")


@check(timeout=60, **ONCE)
def protected_values_outlast_a_start_without_their_flash_file(context):
    folder = tempfile.mkdtemp()
    with context.serve(snapshot_dir=folder, max_memory="32MiB", flash_dir=folder, flash_size="128MiB") as server, loaded(server.port) as link:
        send_all(link, [("SET", number, os.urandom(4_000)) for number in range(12_000)])
    with smaller(context, folder, eviction="noeviction") as (server, link):
        link.ok("SAVE")
        require("cache.snapshot.refused" in os.listdir(folder), server.log_tail())
