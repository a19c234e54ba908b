"""Copies answer all kinds of reads of a hot key, and can't be told from the key."""

import contextlib
import os
import pathlib
import signal
import tempfile
import time

from checks import check
from cluster import Cluster
from cores.queues import counts_by_core
from harness import require, wait_until
from keeping.data import frames
from redis_py import equal
from resp import Connection, encode
from returning.setup import by_role

ONCE = {"shards": (2,), "dispatch": ("message",), "only": "fulmar"}
UNDECLARED = ("EVAL", "return redis.call('SET', ARGV[1], 'script')", 1, "{hot}other", "hot")
WRITES = [[("SET", "hot", "new")], [("DEL", "hot")], [("SETNX", "hot", 1)], [("INCR", "hot")] * 9, [("MSET", "hot", 2, "a", 1, "b", 1, "c", 1)],
          [("MULTI",), ("APPEND", "hot", "x"), ("EXEC",)], [("RENAME", "hot", "{hot}away")], [("COPY", "{hot}away", "hot")],
          [("DELMATCH", "h?t")], [("SET", "hot", "x" * 70_000)], [("FLUSHALL",)], [("EVAL", "return redis.call('INCR', KEYS[1])", 1, "hot")]]
IN_DATABASES = [[("SWAPDB", 0, 1)], [("SELECT", 1), ("MOVE", "hot", 0), ("SELECT", 0)]]


def copy_reads(node):
    return sum(counts_by_core(node.http_port, "own_hot_copy_reads")) + foreign_reads(node)


def foreign_reads(node):
    with Connection(node.port) as link:
        return int(link.ok("INFO", "cluster").partition(b"hot_copy_reads:")[2].partition(b"\r")[0] or 0)


def heat(node, link, *reads, copied_count=None):
    """Repeats the reads until copies answer them all, and returns those replies."""
    def are_copied():
        before = copy_reads(node)
        replies[:] = frames(link, reads * 10)[:len(reads)]
        return copy_reads(node) - before == 10 * (copied_count or len(reads))

    replies = []
    wait_until(are_copied, 30, f"copies answer {reads}", 0.01)
    return replies


@contextlib.contextmanager
def owner_and_holder(context, kind, **flags):
    """Two nodes, or a single server twice, and a connection to each."""
    flags = {"hot_key_rps": 20, **flags}
    with context.serve(**flags) if kind == "single" else Cluster(context, 3, layout=kind, **flags) as started:
        owner, _, holder = [started] * 3 if kind == "single" else by_role(started, "hot")
        with Connection(owner.port) as at_owner, Connection(holder.port) as at_holder:
            # So it reads no copies.
            at_owner.ok("CLIENT", "NO-TOUCH", "ON")
            yield owner, at_owner, holder, at_holder


@check(timeout=120, **ONCE)
def every_kind_of_read(context):
    writes = [("SET", "{hot}page", os.urandom(1 << 20)), ("HSET", "{hot}hash", "a", 1, "b", 2), ("ZADD", "{hot}board", 1.5, "a", 2, "b"),
              ("RPUSH", "{hot}list", 1, 2), ("SADD", "{hot}set", 1), ("XADD", "{hot}log", "1-1", "a", 1), ("SET", "hot", 1)]
    reads = [("GET", "{hot}page"), ("HGETALL", "{hot}hash"), ("HGET", "{hot}hash", "a"), ("HGET", "{hot}hash", "b"), ("LRANGE", "{hot}list", 0, -1),
             ("ZREVRANGE", "{hot}board", 0, 9, "WITHSCORES"), ("SMEMBERS", "{hot}set"), ("XRANGE", "{hot}log", "-", "+"), ("GET", "{hot}none"),
             ("EXISTS", "hot"), ("MGET", "hot", "{hot}none", "{hot}hash")]
    for kind in "single", "spread":
        with owner_and_holder(context, kind, max_memory="256MiB", hot_key_rps=2, hot_copy_ms=1_000) as (_, at_owner, holder, at_holder):
            frames(at_owner, writes)
            for version in 2, 3:
                for link in at_owner, at_holder:
                    link.ok("HELLO", version)
                require(heat(holder, at_holder, *reads, copied_count=len(reads) + 2) == frames(at_owner, reads), f"{kind}: other replies")


@check(timeout=60, **ONCE)
def many_reads_in_turn_all_get_copies(context):
    with owner_and_holder(context, "single") as (_, _, server, link):
        heat(server, link, *(("HGET", "hot", field) for field in range(100)))


@check(timeout=180, **ONCE)
def no_read_misses_a_confirmed_write(context):
    for kind in "single", "spread", "whole":
        with owner_and_holder(context, kind, hot_copy_ms=1_000) as (owner, at_owner, holder, at_holder), Connection(owner.port) as writer:
            for commands in [*WRITES, *IN_DATABASES * (kind != "spread"), [UNDECLARED]]:
                before = heat(holder, at_holder, ("GET", "hot"))
                frames(writer, commands)
                after = frames(at_holder, [("GET", "hot")])
                require(before != after == frames(at_owner, [("GET", "hot")]), f"{kind}: {after[0][:20]} after {commands[0][0]}")


@check(timeout=120, **ONCE)
def deadlines_and_pipelines_hold(context):
    for kind in "single", "spread":
        with owner_and_holder(context, kind, hot_copy_ms=1_000) as (_, at_owner, holder, at_holder):
            heat(holder, at_holder, ("HGET", "hot", "f"))
            equal(frames(at_holder, [("HSET", "hot", "f", 1, "g", 1), ("HGET", "hot", "f")])[1], b"$1\r\n1\r\n", "its own write")
            for field, command in ("f", ("HPEXPIRE", "hot", 700, "FIELDS", 1, "f")), ("g", ("PEXPIRE", "hot", 700)):
                at_owner.ok(*command)
                while at_owner.ok("HGET", "hot", field):
                    at_holder.ok("HGET", "hot", field)
                equal(at_holder.ok("HGET", "hot", field), None, f"{kind}, after {command[0]}")


@check(timeout=60, **ONCE)
def an_mget_asks_only_for_its_cold_keys(context):
    with owner_and_holder(context, "spread") as (_, at_owner, holder, at_holder):
        at_owner.ok("MSET", "hot", "h" * 20_000, *(word for number in range(0, 90, 2) for word in (number, str(number) * 9_000)))
        heat(holder, at_holder, ("MGET", "hot"))
        before, reads = foreign_reads(holder), [("MGET", number, "hot", number + 1, number + 2) for number in range(0, 90, 3)]
        require(frames(at_holder, reads) == frames(at_owner, reads), "other replies")
        require(foreign_reads(holder) > before, "no copy was used")


@check(timeout=60, **ONCE)
def a_silent_holder_delays_only_the_writes_of_its_key(context):
    with owner_and_holder(context, "spread", hot_copy_ms=1_000) as (owner, at_owner, holder, at_holder), Connection(owner.port) as other:
        heat(holder, at_holder, ("GET", "hot"))
        holder.pause()
        at_owner.send(encode("SET", "hot", "new"))
        time.sleep(0.05)
        equal(frames(other, [("SET", "{hot}other", 1), ("GET", "hot")]), [b"+OK\r\n", b"$-1\r\n"], "meanwhile")
        equal(at_owner.reply(), b"OK", "the write")
        at_holder.send(encode("GET", "hot"))
        holder.resume()
        require(at_holder.reply() is not None, "the copy has answered")


@check(timeout=60, **ONCE)
def no_lease_is_given_that_the_replica_has_not_heard_of(context):
    config = pathlib.Path(tempfile.mkdtemp(), "fulmar.toml")
    config.write_text("hot_copy_ms = 0")
    with Cluster(context, 3, hot_key_rps=20, config=str(config)) as cluster:
        owner, replica, holder = by_role(cluster, "hot")
        config.write_text("hot_copy_ms = 250")
        holder.server.signal(signal.SIGHUP)
        with holder.connect() as link:
            for _ in range(200):
                frames(link, [("GET", "hot")] * 30)
                time.sleep(0.01)
            replica.pause()
            owner.server.signal(signal.SIGHUP)
            heat(holder, link, ("GET", "hot"))
            equal(len(owner.status()["members"]), 2, "the members when the first copy answers")


@check(timeout=60, **ONCE)
def a_long_value_gets_copies_soon_after_memory_was_full(context):
    with owner_and_holder(context, "single", max_memory="32MiB", eviction="noeviction") as (_, writer, server, reader):
        writer.ok("SET", "hot", os.urandom(100_000))
        frames(writer, [("SET", number, os.urandom(100_000)) for number in range(400)])
        for _ in range(150):
            reader.ok("GET", "hot")
            time.sleep(0.02)
        writer.ok("DEL", *range(400))
        heat(server, reader, ("GET", "hot"))


@check(timeout=60, **ONCE)
def copied_reads_count_as_hits_and_as_uses(context):
    with owner_and_holder(context, "single", max_memory="24MiB") as (_, writer, server, reader):
        writer.ok("CLIENT", "NO-TOUCH", "OFF")
        writer.ok("SET", "hot", "v" * 9_000)
        heat(server, reader, ("GET", "hot"))
        # The first lap fills the memory before any read is reported.
        for lap, count in enumerate([3_000] + [300] * 50):
            writer.ok("EVAL", "for n = 1, ARGV[3] do redis.call('SET', ARGV[1] .. n, ARGV[2]) end", 0, f"{lap}:", os.urandom(9_000), count)
            require(reader.ok("GET", "hot") and reader.ok("GET", "hot"), "the hot key was evicted")
        calls = reader.ok("INFO", "commandstats").partition(b"cmdstat_get:calls=")[2].partition(b",")[0]
        wait_until(lambda: b"keyspace_hits:%b\r" % calls in reader.ok("INFO", "stats"), 5, f"all {calls} reads are hits")


@check(timeout=60, **ONCE)
def a_blocked_move_is_seen_after_its_push(context):
    with owner_and_holder(context, "single") as (server, worker, _, link):
        read = ("LLEN", "done")
        link.ok("RPUSH", "done", 0)
        heat(server, link, read)
        for count in range(2, 6):
            worker.send(encode("BLMOVE", "todo", "done", "LEFT", "RIGHT", 0))
            wait_until(lambda: b"blocked_clients:1" in link.ok("INFO", "clients"), 5, "the worker waits")
            for _ in range(20):
                frames(link, [read] * 10)
                time.sleep(0.01)
            equal(frames(link, [("MULTI",), ("RPUSH", "todo", 1), ("EXEC",), read])[-1], b":%d\r\n" % count, "the length")
            worker.reply()
        heat(server, link, read)
