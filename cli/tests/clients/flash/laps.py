"""A file that is written many times over keeps what fits, and then what is used."""

import random
import time
from concurrent.futures import ThreadPoolExecutor

from checks import check
from cluster import Cluster
from flash.cold import COUNT, ONCE, existing, flash_flags, info, present, value, wait_for, write
from harness import require, wait_until
from keeping.data import loaded, send_all
from keeping.migration import tool
from resp import Connection

NOISE = value(1, 20_000)


def flood(link, prefix, numbers):
    send_all(link, (("SET", f"{prefix}:{number}", NOISE) for number in numbers))


@check(timeout=120, **ONCE)
def overwrites_reads_and_snapshots_lose_nothing(context):
    rng, numbers = random.Random(context.seed), list(range(COUNT))
    with flash_flags(flash_size="80MiB") as flags:
        with context.serve(**flags, snapshot_dir=flags["flash_dir"]) as server, loaded(server.port) as link:
            write(link, numbers)
            for _ in range(6):
                link.call("BGSAVE")
                write(link, rng.sample(numbers, 2_000))
                present(link, rng.sample(numbers, 200) * 2)
            wait_for(link, "flash_compacted_bytes", 16 << 20)
            wait_for(link, "flash_reused")
            existing(link, numbers)
        with context.serve(**flags, snapshot_dir=flags["flash_dir"]) as server, loaded(server.port) as link:
            require(present(link, numbers) == numbers, "values are missing")


@check(timeout=120, **ONCE)
def shares_hold_on_flash(context):
    with flash_flags(flash_size="64MiB", shares="shop PREFIX cold: MIN 40% MAX 40%;crawl PREFIX crawl: MAX 25%") as flags, \
            context.serve(**flags) as server, Connection(server.port) as link:
        flood(link, "crawl", range(3_000))
        wait_until(lambda: 15 << 20 < info(link, "flash_used_bytes") <= 16 << 20, 10, "the crawler has a quarter")
        write(link, range(3_000))
        flood(link, "other", range(6_000))
        require(len(present(link, range(3_000))) == 3_000, "the shop has lost values")


@check(timeout=120, **ONCE)
def an_export_of_a_full_file_changes_nothing(context):
    with flash_flags(flash_size="128MiB") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        flood(link, "page", range(9_000))

        def steady_count():
            before = link.ok("DBSIZE")
            time.sleep(2)
            return link.ok("DBSIZE") == before and before

        # The full file evicts for a moment longer, until it has its spare regions again.
        count = wait_until(steady_count, 30, "the flood's evictions end")
        tool(context, server.port, "export", f"{flags['flash_dir']}/dump.rdb")
        require(link.ok("DBSIZE") == count and info(link, "flash_promotions") == 0, f"{link.ok('DBSIZE')} of {count} keys are left")


@check(timeout=120, **ONCE)
def a_lower_limit_and_long_values_wait_for_the_disk(context):
    with flash_flags(max_memory="96MiB") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        write(link, range(COUNT))
        link.ok("CONFIG", "SET", "maxmemory", "40mb")
        wait_until(lambda: info(link, "used_memory") <= 41 << 20, 20, "the limit holds")
        send_all(link, (("SET", f"long:{number}", value(number, 1 << 20), "EX", 55) for number in range(80)))
        require(link.ok("DBSIZE") == COUNT + 80, f"{link.ok('DBSIZE')} keys are left")


@check(timeout=60, shards=(4,), dispatch=("borrow",), only="fulmar")
def each_part_of_a_value_waits_for_the_disk(context):
    """The value is several times as long as the write buffers of its shard."""
    with flash_flags(max_memory="32MiB") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        for number in range(4):
            flood(link, f"page:{number}", range(1_600))
            send_all(link, [("SET", number, value(number, 6 << 20)), ("DEL", number)])
        require(link.ok("DBSIZE") == 6_400, f"{link.ok('DBSIZE')} keys are left: {link.ok('INFO', 'flash')}")


@check(timeout=60, shards=(4,), dispatch=("borrow",), only="fulmar")
def a_transaction_beside_values_too_long_for_flash_evicts_no_cold_keys(context):
    """The long values leave some shard nothing but the cold keys."""
    long, cold = value(2, 5 << 20), [f"cold:{number}" for number in range(4_000)]
    with flash_flags(max_memory="64MiB") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        for lap in range(12):
            send_all(link, [("FLUSHALL",), *(("SET", key, NOISE[:1_000]) for key in cold)])
            for number in range(16):
                link.ok("SET", f"long:{lap}:{number}", long)
            tag = f"{{{lap}}}" if lap % 2 else lap
            send_all(link, [("MULTI",), *(("SET", f"{tag}:{number}", NOISE) for number in range(40)), ("EXEC",)])
            require((count := link.ok("EXISTS", *cold)) == len(cold), f"lap {lap}: {count} cold keys are left")


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def an_edit_that_adds_megabytes_waits_for_the_disk(context):
    edits = [("SETRANGE", "long", 12 << 20, "x"), ("SETBIT", "long", 96 << 20, 1), ("BITFIELD", "long", "SET", "u8", f"#{12 << 20}", 1),
             ("APPEND", "long", value(1, 12 << 20))]
    with flash_flags(max_memory="64MiB") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        for count, edit in enumerate(edits, 1):
            flood(link, edit[0], range(3_200))
            send_all(link, [("SET", "long", "x"), edit, ("DEL", "long")])
            require(link.ok("DBSIZE") == 3_200 * count, f"{edit[0]} has left {link.ok('DBSIZE')} keys")


@check(timeout=120, **ONCE)
def unions_and_sorts_wait_for_the_disk(context):
    commands = [("SUNIONSTORE", "result", "one", "other"), ("SORT", "one", "STORE", "result"), ("SORT_RO", "one", "LIMIT", 0, 10), ("SUNION", "one")]
    with flash_flags(max_memory="64MiB") as flags, context.serve(**flags) as server, Connection(server.port, 60) as link:
        for count, command in enumerate(commands, 1):
            flood(link, count, range(3_200))
            send_all(link, [("SADD", key, *range(start, start + 1_000)) for key in ("one", "other") for start in range(0, 200_000, 1_000)])
            link.ok(*command)
            link.ok("DEL", "one", "other", "result")
            require(link.ok("DBSIZE") == 3_200 * count, f"{command[0]} has left {link.ok('DBSIZE')} keys")


@check(timeout=60, **ONCE)
def a_new_share_loses_no_cold_keys(context):
    with flash_flags(max_memory="64MiB") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        send_all(link, (("SET", f"key:{number}", value(number, 4_000)) for number in range(25_000)))
        time.sleep(0.5)
        link.ok("SHARE", "SET", "keys", "PREFIX", "key:", "MIN", "8mb")
        time.sleep(2)
        require(link.ok("DBSIZE") == 25_000, f"{link.ok('DBSIZE')} keys are left")


@check(timeout=60, **ONCE)
def the_end_of_noeviction_loses_no_cold_keys(context):
    with flash_flags(max_memory="64MiB") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        send_all(link, (("SET", f"key:{number}", value(number, 4_000)) for number in range(25_000)))
        share = "SHARE", "SET", "keys", "PREFIX", "key:", "MIN", "30%"
        protect, policy = (*share, "POLICY", "noeviction"), ("CONFIG", "SET", "maxmemory-policy")
        for command in protect, share, protect, ("SHARE", "DEL", "keys"), (*policy, "noeviction"), (*policy, "allkeys-s3-fifo"):
            link.ok(*command)
            time.sleep(2)
            require(link.ok("DBSIZE") == 25_000, f"{command} has left {link.ok('DBSIZE')} keys")


@check(timeout=60, **ONCE)
def protected_values_that_return_leave_room_for_writes(context):
    with flash_flags(max_memory="64MiB", shards=4) as flags, context.serve(**flags) as server, Connection(server.port) as link:
        ttl = "EX", 3_600
        send_all(link, (("SET", number, value(number, 4_000), *ttl * (number % 2)) for number in range(45_000)))
        link.ok("CONFIG", "SET", "maxmemory-policy", "volatile-lru")
        time.sleep(2)
        send_all(link, (("SET", number, value(number, 4_000), *ttl) for number in range(45_000, 50_000)))
        require(link.ok("DBSIZE") == 50_000, f"{link.ok('DBSIZE')} keys are left")


def swap_long_value(context, pages_count):
    with flash_flags(max_memory="64MiB") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        flood(link, "page", range(pages_count))
        link.ok("SET", "long", value(0, 12 << 20))
        for lap in range(3):
            old = link.ok("SET", "long", value(lap + 1, 12 << 20), "GET")
            require(old == value(lap, 12 << 20), f"lap {lap}: the old value is {old!r:.40}")
        require(link.ok("DBSIZE") == pages_count + 1, f"{link.ok('DBSIZE')} keys are left")


@check(timeout=60, **ONCE)
def a_long_value_is_swapped_in_free_memory(context):
    swap_long_value(context, 0)


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def a_long_value_is_swapped_without_copies(context):
    """It is too long for flash, and the values that make room for it are mostly in another shard."""
    swap_long_value(context, 3_200)


@check(timeout=60, **ONCE)
def the_copy_of_a_forwarded_value_waits_for_the_disk(context):
    with Cluster(context, 2, start=False, replicas=0, max_memory="64MiB", flash_size="512MiB") as cluster:
        for node in cluster.nodes:
            node.flags["flash_dir"] = node.directory
        cluster.start()
        key = cluster.key_of(cluster.nodes[1])
        with cluster.nodes[0].connect(30) as link:
            flood(link, "page", range(7_000))
            send_all(link, [("SET", key, value(1, 12 << 20)), ("DEL", key)])
            require(link.ok("DBSIZE") == 7_000, f"{link.ok('DBSIZE')} keys are left")


@check(timeout=120, shards=(1,), only="fulmar")
def a_replica_keeps_what_is_used_at_its_primary(context):
    with Cluster(context, 2, start=False, max_memory="24MiB", flash_size="48MiB", layout="whole") as cluster:
        for node in cluster.nodes:
            node.flags["flash_dir"] = f"{node.directory}/flash"
        cluster.start()
        with cluster.nodes[0].connect() as link:
            write(link, range(100))
            for start in range(0, 6_000, 200):
                flood(link, "page", range(start, start + 200))
                send_all(link, [("TOUCH", *(f"cold:{number}" for number in range(100))), ("WAIT", 1, 9_000)])
            existing(link, range(100))
        cluster.nodes[0].terminate()
        with cluster.nodes[1].connect() as link:
            require(len(present(link, range(100))) == 100, "the replica has lost used values")


@check(timeout=120, **ONCE)
def one_script_turns_the_file_and_loses_nothing(context):
    script = "for n = 1, 12000 do redis.call('SET', n <= 2500 and n or math.random(2500), ARGV[1]) end"
    with flash_flags(flash_size="80MiB") as flags, context.serve(**flags) as server, Connection(server.port, 90) as link:
        write(link, range(1_000))
        link.ok("EVAL", script, 0, NOISE)
        require(link.ok("DBSIZE") == 3_500 and len(present(link, range(1_000))) == 1_000, f"{link.ok('DBSIZE')} keys are left")


@check(timeout=120, **ONCE)
def large_transactions_and_msets_lose_nothing(context):
    with flash_flags(max_memory="96MiB") as flags, context.serve(**flags) as server, Connection(server.port, 60) as link:
        for lap in range(12):
            pairs = [(f"{lap}:{number}", NOISE[:3_000]) for number in range(6_000)]
            send_all(link, [("MULTI",), *(("SET", *pair) for pair in pairs), ("EXEC",)] if lap % 2 else [("MSET", *(word for pair in pairs for word in pair))])
            require(link.ok("DBSIZE") == 6_000 * (lap + 1), f"lap {lap}: {link.ok('DBSIZE')} keys are left")


@check(timeout=120, **ONCE)
def a_large_read_evicts_no_values(context):
    """Its strings take over twice as much as the buffers for the disk, and its reply as much again."""
    with flash_flags(max_memory="256MiB", flash_size="2GiB") as flags, context.serve(**flags) as server, Connection(server.port, 60) as link:
        send_all(link, (("SET", number, value(number, 200_000)) for number in range(2_000)))
        for _ in range(2):
            require(link.ok("MGET", *range(310)) == [value(number, 200_000) for number in range(310)], "wrong values")
            require(link.ok("DBSIZE") == 2_000, f"{link.ok('DBSIZE')} keys are left")


@check(timeout=120, **ONCE)
def long_replies_evict_no_cold_keys(context):
    def read(first):
        with Connection(server.port, 60) as own:
            for start in range(first * 300, 12_000, 1_200):
                for _ in range(2):
                    own.ok("MGET", *range(start, start + 300))

    with flash_flags(max_memory="64MiB") as flags, context.serve(**flags) as server, Connection(server.port) as link, ThreadPoolExecutor(4) as pool:
        send_all(link, (("SET", number, NOISE[:8_000]) for number in range(12_000)))
        list(pool.map(read, range(4)))
        require(link.ok("DBSIZE") == 12_000, f"{link.ok('DBSIZE')} keys are left")
