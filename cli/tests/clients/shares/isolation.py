"""One application's flood takes nothing from another's minimum."""

import concurrent.futures
import contextlib
import itertools
import random
import signal
import tempfile
import threading
import time

from checks import check
from cluster import Cluster, slot_of
from compressed import values
from harness import Server, require, wait_until
from job_queues.workers import Library
from keeping.data import adding, frames, loaded, send_all
from resp import Connection, ErrorReply, encode
from shares.tenants import (
    JOBS,
    MEMORY,
    MIB,
    ONCE,
    SHOP,
    count_of,
    flood,
    listed,
    require_all,
    share,
    wait_for_keys,
    write,
)

BOTH = {**MEMORY, "shares": f"{SHOP}; {JOBS}"}
KINDS = ("hash", "set", "zset", "list", "stream")
PUSH_TWICE = "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('RPUSH', KEYS[2], ARGV[1])"


@check(timeout=90, only="fulmar")
def memory_is_lent_and_comes_back(context):
    with context.serve(**BOTH) as server, Connection(server.port) as link:
        flood(link, 36, lengths=[3_000])
        wait_until(lambda: listed(link)["default"]["bytes"] > 26 * MIB, 10, "the flood has nearly all memory")
        write(link, "shop:", 3_000)
        write(link, "shop:long", 4, 400_000)
        send_all(link, (("RPUSH", "bull:queue", random.randbytes(2_000)) for _ in range(2_500)))
        flood(link)
        require_all(link, "shop:", 3_000)
        require_all(link, "shop:long", 4)
        require(link.ok("LLEN", "bull:queue") == 2_500, "the queue was evicted")
        wait_until(lambda: values.info(link, "used_memory") <= 32 * MIB, 5, "the limit holds")


@check(timeout=90, only="fulmar")
def a_full_queue_refuses_only_its_writers_and_each_whole(context):
    with context.serve(**BOTH) as server, Connection(server.port) as link:
        job = random.randbytes(20_000)
        send_all(link, [("XADD", "bull:stream", "*", "a", "b"), ("XGROUP", "CREATE", "bull:stream", "g", "0"), *adding("set", "set", range(2_000), 200)])
        for pair in ([("EVAL", PUSH_TWICE, 2, "bull:a", "bull:b", job)], [("MULTI",), ("RPUSH", "bull:a", job), ("RPUSH", "bull:b", job), ("EXEC",)]):
            link.ok("DEL", "bull:a", "bull:b")
            require(b"OOM" in frames(link, pair * 250)[-1], "the share has no end")
            lengths = [link.ok("LLEN", key) for key in ("bull:a", "bull:b")]
            require(lengths[0] == lengths[1] > 140, f"the queues have {lengths}")
        for command in (("SET", "bull:x", job * 20), ("MSET", "x", 1, "bull:x", job * 20), ("RENAME", "set", "bull:x"), ("EVAL", "redis.call('SET', 'bull:x', ARGV[1])", 0, job * 20)):
            require("OOM" in str(reply := link.call(*command)) and link.ok("EXISTS", "x", "bull:x", "set") == 1, f"{command[0]} into a full share: {reply}")
        send_all(link, [("XREADGROUP", "GROUP", "g", "c", "STREAMS", "bull:stream", ">"), ("RENAME", "bull:b", "bull:c"), ("EXPIRE", "bull:c", 900)])
        flood(link)
        send_all(link, [("EVAL", PUSH_TWICE, 2, "a", "shop:b", job), ("LPOP", "bull:a", 100), ("RPUSH", "bull:a", job)])
        require(link.ok("LLEN", "bull:c") == lengths[1], "jobs were lost")


@check(timeout=60, **ONCE)
def a_transaction_needs_room_in_the_database_that_it_stores_to(context):
    with context.serve(**MEMORY, shares="one DB 1 MAX 4mb POLICY noeviction") as server, Connection(server.port) as link:
        def execute(database, *commands):
            return frames(link, [("SELECT", database), ("MULTI",), *commands, ("EXEC",)])[-1]

        for database, commands_of in (
            (0, lambda key, value: [("SET", "source", value), ("COPY", "source", key, "DB", 1)]),
            (1, lambda key, value: [("SELECT", 99), ("SET", "source", value), ("SET", key, value)]),
        ):
            link.ok("FLUSHALL", "SYNC")
            replies = (execute(database, *commands_of(key, random.randbytes(8_000))) for key in range(2_000))
            refusal = next(reply for reply in replies if b"OOM" in reply)
            require(refusal.startswith(b"-EXECABORT"), f"in database {database}: {refusal}")
        require(execute(1, ("MOVE", 0, 0), ("SELECT", 0), ("SET", "more", 1)) == b"*3\r\n:1\r\n+OK\r\n+OK\r\n", "a move out of the share")


@check(timeout=60, **ONCE)
def renames_to_longer_names_stay_within_the_reserve(context):
    """A long value may begin its move while half of the reserve is in use."""
    for length, suffix, mib_max in ((500, "x" * 500, 14.25), (34_000, "x" * 15_000, 15.25)):
        with context.serve(max_memory="64MiB", shares="jobs PREFIX bull: MAX 12mb POLICY noeviction") as server, Connection(server.port) as link:
            keys = [f"bull:{number}" for number in range(12 * MIB // length)]
            count = frames(link, (("SET", key, random.randbytes(length)) for key in keys)).count(b"+OK\r\n")
            require(b"+OK\r\n" in frames(link, (("RENAME", key, key + suffix) for key in keys)), "no key was renamed")
            require(link.ok("DBSIZE") == count, "keys were lost")
            link.ok("DEBUG", "SLEEP", 0.2)
            used = listed(link)["jobs"]["bytes"]
            require(used <= mib_max * MIB, f"with values of {length} bytes, the share takes {used}")


@check(timeout=60, **ONCE)
def a_full_share_renames_a_value_that_exceeds_its_reserve(context):
    with context.serve(max_memory="64MiB", shares="jobs PREFIX bull: MAX 8mb POLICY noeviction") as server, Connection(server.port) as link:
        link.ok("SET", "bull:a", random.randbytes(3 * MIB))
        frames(link, (("SET", f"bull:{number}", random.randbytes(2_000)) for number in range(3_000)))
        send_all(link, [("RENAME", "bull:a", "bull:longer"), ("RENAME", "bull:longer", "bull:still:longer")])


@check(timeout=60, **ONCE)
def a_value_that_can_never_fit_a_share_evicts_nothing_there(context):
    with context.serve(max_memory="96MiB", shares="pages PREFIX page: MAX 8mb") as server, Connection(server.port) as link:
        send_all(link, (("SET", f"page:{number}", random.randbytes(4_000)) for number in range(1_500)))
        link.ok("SET", "string", random.randbytes(10 * MIB))
        send_all(link, (("RPUSH", "list", random.randbytes(1_000)) for _ in range(10_000)))
        for command in itertools.product(("RENAME", "COPY"), ("string", "list"), ("page:large",)):
            reply, count = link.call(*command), link.ok("DBSIZE")
            require(isinstance(reply, ErrorReply) and "OOM" in reply and count == 1_502, f"{command}: {reply}, and {count} keys are left")
        # Its first element makes it seem larger than the share.
        link.ok("RPUSH", "uneven", bytes(100_000), *range(20_000))
        require(link.call("COPY", "uneven", "page:list") == 1, "a list that fits is not copied")


@check(timeout=60, **ONCE)
def workers_go_on_in_a_share_far_above_its_maximum(context):
    with context.serve(**{**BOTH, "max_memory": "64MiB"}) as server, Connection(server.port) as link:
        send_all(link, (("RPUSH", "bull:wait", random.randbytes(40_000)) for _ in range(250)))
        share(link, "SET jobs PREFIX bull: MAX 2mb POLICY noeviction")
        take = "local job = redis.call('RPOPLPUSH', KEYS[1], KEYS[2]) return redis.call('SET', KEYS[3], job)"
        send_all(link, [("BLMOVE", "bull:wait", "bull:active", "LEFT", "RIGHT", 1), ("EVAL", take, 3, "bull:wait", "bull:active", "bull:lock")] * 5)
        require("OOM" in link.call("RPUSH", "bull:wait", "job"), "producers go on, too")


@check(timeout=60, **{**ONCE, "shards": (4,)})
def a_share_evicts_in_other_shards(context):
    with context.serve(max_memory="48MiB", shares="a PREFIX a: MIN 20% POLICY volatile-lru") as server, Connection(server.port) as link:
        for count, length in ((3_000, 4_000), (8, 3 * MIB), (2_000, 3_000)):
            send_all(link, (("SET", f"a:{length}:{number}", random.randbytes(length), "EX", 900) for number in range(count)))


@check(timeout=90, **ONCE)
def keys_that_stay_leave_the_minimums_free(context):
    with context.serve(max_memory="16MiB", eviction="noeviction", shares=SHOP) as server, Connection(server.port) as link:
        for start in itertools.count(step=500):
            if link.call("MSET", *(word for number in range(start, start + 500) for word in (number, 1))) != b"OK":
                break
        write(link, "shop:", 2_200)


@check(timeout=90, **ONCE)
def keys_change_shares_in_all_ways(context):
    with context.serve(**MEMORY, shares=f"{SHOP}; one DB 1 MIN 25%") as server, Connection(server.port) as link:
        def fill(prefix):
            for kind in KINDS:
                send_all(link, [*adding(kind, f"{prefix}{kind}", range(600), 200), *adding(kind, f"{prefix}short{kind}", range(3), 9)])
            link.ok("MSET", f"{prefix}text", "t" * 200_000, f"{prefix}shorttext", "t")

        def dumps(prefix):
            return [len(link.ok("DUMP", f"{prefix}{name}") or "") for name in names]

        names = [f"{size}{kind}" for size in ("", "short") for kind in (*KINDS, "text")]
        fill("swapped:")
        expected = dumps("swapped:")
        link.ok("SWAPDB", 0, 1)
        for prefix in ("renamed:", "moved:", "late:", "shop:left:"):
            fill(prefix)
        for name in names:
            send_all(link, [("RENAME", f"renamed:{name}", f"shop:{name}"), ("MOVE", f"moved:{name}", 1), ("RENAME", f"shop:left:{name}", f"left:{name}")])
        require(share(link, "SET late PREFIX late: MIN 15%") == b"OK", "a new rule")
        flood(link, 64)
        wait_for_keys(link, shop=12, late=12, one=24)
        require(dumps("shop:") == dumps("late:") == expected != dumps("left:"), "keys of database 0")
        link.ok("SELECT", 1)
        require(dumps("swapped:") == dumps("moved:") == expected, "keys of database 1")


@check(timeout=90, **ONCE)
def a_maximum_holds_and_follows_the_writes_between_shards(context):
    with context.serve(**MEMORY) as server, Connection(server.port) as link:
        write(link, "old:", 2_000)
        write(link, "page:", 8_000)
        share(link, "SET pages PREFIX page: MAX 8mb")
        wait_until(lambda: (now := listed(link))["default"]["keys"] == 2_000 and 7 * MIB < now["pages"]["bytes"] <= 8 * MIB, 20, "it has shrunk")
        require((count := count_of(link, "page:", 3_000)) < 100, f"it has kept {count} of its oldest keys")
        link.ok("SET", "page:long", bytes(6 * MIB))
        require(isinstance(link.call("SET", "page:longer", bytes(9 * MIB)), ErrorReply), "a value above the maximum")
        wait_until(lambda: write(link, "page:", 3_000) or count_of(link, "page:", 3_000) == 3_000, 40, "both shards have their part again")
        require_all(link, "old:", 2_000)


@check(timeout=90, **ONCE)
def a_snapshot_in_less_memory_keeps_the_minimums(context):
    with tempfile.TemporaryDirectory() as folder:
        with context.serve(**{**BOTH, "max_memory": "64MiB"}, snapshot_dir=folder) as server, loaded(server.port) as link:
            write(link, "shop:", 3_000)
            # More than its share will be.
            write(link, "bull:", 5_000)
            flood(link, 36)
        with context.serve(**BOTH, snapshot_dir=folder) as server, loaded(server.port) as link:
            require_all(link, "shop:", 3_000)
            require_all(link, "bull:", 5_000)


@check(timeout=120, **ONCE)
def dictionaries_are_separate(context):
    with context.serve(max_memory="128MiB", compression=None, shares="a PREFIX 1: MAX 12mb; b PREFIX 2:") as server, Connection(server.port) as link:
        values.write(link, "one", range(7_000), "1")
        values.write(link, "two", range(4_000), "2")
        wait_until(lambda: values.write(link, "two", range(1, 2_000), "2") or link.ok("MEMORY", "USAGE", "2:3001") < 600, 60, "both are compressed", 0.5)
        for key, kind in (("1:1", "one"), ("2:1", "one"), ("2:2", "two")):
            link.ok("SET", key, values.value(kind, 1))
        wait_until(lambda: all(link.ok("MEMORY", "USAGE", key) < 600 for key in ("1:1", "2:2")), 20, "new values are compressed")
        time.sleep(0.3)
        require(link.ok("MEMORY", "USAGE", "2:1") > 900, "a value shrinks by another share's dictionary")


@contextlib.contextmanager
def flooding(port):
    """At full speed, with values of changing sizes. Yields a list with the MiB of each round."""
    stop, rounds = threading.Event(), []

    def run():
        with Connection(port, 60) as link:
            while not stop.is_set():
                value, name = random.randbytes(int(2 ** random.uniform(8, 19))), random.random()
                replies = frames(link, (("SET", f"crawl:{name}:{number}", value) for number in range(4 * MIB // len(value))))
                require(not any(b"OOM" in reply for reply in replies), f"values of {len(value)} bytes got OOM")
                rounds.append(4)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        writers = [pool.submit(run) for _ in range(2)]
        try:
            yield rounds
        finally:
            stop.set()
            for writer in writers:
                writer.result()


def three_tenants(context, port, mib, halfway):
    """A shop and a BullMQ queue lie idle, and then work, while a crawler writes so much."""
    with Connection(port, 60) as link:
        send_all(link, [("SHARE", "SET", *rule.split()) for rule in (SHOP, JOBS)])
        queue = Library("bullmq", (port, port))
        queue.worker.process.send_signal(signal.SIGSTOP)
        with flooding(port) as rounds:
            adder, queue.count = Server.spawn([*queue.command("add", port), "0", "1000"]), 1_000
            write(link, "shop:", 7_000)
            wait_until(lambda: int(link.ok("GET", "bull:{jobs}:id") or 0) >= 1_040, 100, "the jobs are added", 0.5)
            for step in (halfway, lambda: queue.worker.process.send_signal(signal.SIGCONT)):
                rounds.clear()
                wait_until(lambda: sum(rounds) >= mib / 2, 200, "the flood is written")
                step()
            queue.finish(0)
        require_all(link, "shop:", 7_000)
        context.note(f"{len(queue.done())} jobs done, all keys of the shop hit; the crawler lost {listed(link)['default']['evictions']} keys on one node")
        adder.kill()
        queue.worker.kill()


@check(timeout=400, **ONCE)
def ten_times_the_memory(context):
    with context.serve(max_memory="64MiB", compression=None) as server:
        three_tenants(context, server.port, 640, lambda: None)


@check(timeout=600, **ONCE)
def ten_times_the_memory_of_three_nodes_through_a_kill(context):
    with Cluster(context, 3, max_memory="64MiB", compression=None) as cluster:
        victim = cluster.holders()[slot_of("jobs")][0]
        three_tenants(context, next(node.port for node in cluster.nodes if node is not victim), 3 * 640, victim.kill)


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_busy_shard_evicts_nothing_that_was_protected_meanwhile(context):
    spin = "local a = redis.call('TIME') repeat local b = redis.call('TIME') until (b[1] - a[1]) * 1e6 + b[2] - a[2] > 3e5"
    for change in [("SHARE", "SET", "kept", "PREFIX", "key:", "MIN", "30%", "POLICY", "noeviction"), ("CONFIG", "SET", "maxmemory-policy", "noeviction")] * 2:
        with context.serve(max_memory="32MiB", compression="off") as server, Connection(server.port) as busy, Connection(server.port) as link:
            send_all(link, (("SET", f"key:{number}", "v" * 4_000) for number in range(9_000)))
            time.sleep(0.3)
            before = link.ok("DBSIZE")
            busy.send(encode("EVAL", spin, 1, "key:1"))
            time.sleep(0.05)
            link.ok(*change)
            busy.reply()
            time.sleep(0.3)
            require(link.ok("DBSIZE") > before - 100, f"{change[0]}: {link.ok('DBSIZE')} of {before} keys are left")
