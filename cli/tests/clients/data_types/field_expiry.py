"""Fields that expire: beside redis-server 8, as time passes, and through a failover."""

import contextlib
import itertools
import os
import time

from checks import check
from cluster import Cluster, slot_of
from data_types.agreement import agree
from data_types.commands import Commands
from harness import require, wait_until
from redis_py import equal
from resp import Connection


class FieldCommands(Commands):
    """No deadline passes during a run. Also the other options of Redis 7.2 and 7.4."""

    types = "hhhz"
    templates = {  # noqa: RUF012
        "h": """HSET key pairs; HSET key name text; HDEL key name; HGETALL key; HLEN key; HINCRBY key name count;
            HEXPIREAT key seconds [NX|XX|GT|LT] fields; HPEXPIREAT key moment [NX|XX|GT|LT] fields; HEXPIRE key 0 [GT|LT] fields;
            HPERSIST key fields; HEXPIRETIME|HPEXPIRETIME key fields; HPEXPIRETIME key fields; HGETDEL key fields;
            HGETEX key [PERSIST] fields; HGETEX key PXAT moment fields; HSETEX key [FNX|FXX] [KEEPTTL] values;
            HSETEX key [FNX|FXX] EXAT seconds values""",
        "z": "ZADD key count name; ZRANK|ZREVRANK key name WITHSCORE",
    }
    of_any_type = "DEL near; TYPE key; EXPIRE key 9999; RENAME near near; COPY near near [REPLACE]"
    # Redis 8 words its errors about misplaced arguments in many ways.
    odd = ()

    def seconds(self):
        return [str(self.random.choice([1, *range(9_000_000_000, 9_000_000_020)]))]

    def moment(self):
        return [self.seconds()[0] + self.random.choice(["000", "001"])]

    def fields(self):
        names = list(dict.fromkeys(self.names()))
        return ["FIELDS", str(len(names)), *names]

    def values(self):
        head, count, *names = self.fields()
        return [head, count, *(word for name in names for word in (name, *self.text()))]


def deadlines(link, key):
    names = sorted(link.ok("HKEYS", key)) if link.call("TYPE", key) == b"hash" else []
    return names and list(zip(names, link.ok("HPEXPIRETIME", key, "FIELDS", len(names), *names), strict=True))


@check(timeout=100, shards=(2,), dispatch=("borrow",), only="fulmar")
def same_as_redis(context):
    """Through three nodes, whose copies are equal afterwards; each restores the other's dumps."""
    with (context.serve_newer_referee(max_memory="256MiB") as server, Connection(server.port, 30) as referee,
          Cluster(context, 3) as cluster, contextlib.ExitStack() as stack):
        links = [stack.enter_context(node.connect(30)) for node in cluster.nodes]
        keys = agree(context, referee, links, 200_000 if context.long else 3_000, FieldCommands)
        cluster.verify()
        cluster.nodes[0].terminate()
        for source, target in ((referee, links[1]), (links[1], referee)):
            for key in keys:
                equal(deadlines(target, key), deadlines(source, key), key)
                if dump := source.call("DUMP", key):
                    target.ok("RESTORE", "restored", 0, dump, "REPLACE")
                    equal(deadlines(target, "restored"), deadlines(source, key), f"{key} restored")


def fill(link, key, count, ms):
    """Every second field expires."""
    link.ok("HSET", key, *(word for number in range(count) for word in (number, "v" * (number % 7 * 50))))
    link.ok("HPEXPIRE", key, ms, "FIELDS", count // 2, *range(0, count, 2))


@check(timeout=60, shards=(1,), only="fulmar")
def reads_are_exact(context):
    """Right at the deadline, when few of the fields have been reclaimed."""
    with context.serve() as server, Connection(server.port, 30) as link:
        for count in (6, 6_000):
            live = {b"%d" % number for number in range(1, count, 2)}
            fill(link, count, count, 100_000)
            evens = ("FIELDS", count // 2, *range(0, count, 2))
            reads = [("HLEN",), ("HKEYS",), ("HRANDFIELD", -50), ("HRANDFIELD", count), ("HSCAN", 0, "COUNT", count, "NOVALUES"),
                     ("HMGET", 0, 2), ("HEXISTS", 0), ("HTTL", "FIELDS", 1, 0), ("HSETNX", 0, 1), ("HINCRBY", 2, 5), ("HDEL", 4)]
            link.ok("HPEXPIRE", count, 300, *evens)
            link.ok("MULTI")
            for name, *rest in reads:
                link.ok(name, count, *rest)
            time.sleep(0.301)
            length, names, some, every, (_, scanned), *rest = link.ok("EXEC")
            equal([length, set(names), set(every), set(scanned)], [len(live), live, live, live], "whole reads")
            require(set(some) <= live, "an expired field was picked")
            equal(rest, [[None, None], 0, [-2], 1, 5, 0], "single fields")


@check(timeout=60, shards=(1,), only="fulmar")
def new_fields_inherit_no_ttl_from_a_hash_that_is_gone(context):
    """Right at the deadline, when the fields have not been reclaimed."""
    writes = [("HSET", "new", 1), ("HSETNX", "new", 1), ("HINCRBY", "new", 1), ("HSETEX", "FIELDS", 1, "new", 1)]
    with context.serve() as server, Connection(server.port, 30) as link:
        for count, kept_count, (name, *rest) in itertools.product((2, 2_000), (0, 1), writes):
            link.ok("DEL", "hash")
            link.ok("HSET", "hash", *(word for number in range(count) for word in (number, "v")))
            link.ok("EXPIRE", "hash", 100)
            link.ok("HPEXPIRE", "hash", 50, "FIELDS", count - kept_count, *range(kept_count, count))
            for command in ("MULTI",), (name, "hash", *rest), ("HLEN", "hash"), ("TTL", "hash"):
                link.ok(*command)
            time.sleep(0.051)
            _, length, ttl = link.ok("EXEC")
            equal([length, ttl > 0], [1 + kept_count, kept_count > 0], f"{name} beside {count} fields")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def reclaimed_after_a_failover(context):
    """Nobody reads the fields; the replica that is promoted removes them, and then the empty keys."""
    with Cluster(context, 3) as cluster:
        victim = cluster.holders()[slot_of("h")][0]
        with next(node for node in cluster.nodes if node is not victim).connect(30) as link:
            for key, count in (("{h}small", 6), ("{h}large", 6_000)):
                fill(link, key, count, 2_000)
                link.ok("HPEXPIRE", key, 2_500, "FIELDS", count // 2, *range(1, count, 2))
                link.ok("RENAME", key, f"{key}:renamed")
                link.ok("EXPIRE", f"{key}:renamed", 1_000)
            equal(link.ok("WAIT", 1, 10_000), 1, "WAIT")
            victim.kill()
            wait_until(lambda: link.call("EXISTS", "{h}small:renamed", "{h}large:renamed") == 0, 20, "the keys are gone")


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def exec_notices_a_field_that_the_client_has_seen_expire(context):
    with context.serve() as server, Connection(server.port) as link:
        for _ in range(10):
            link.ok("HSET", "lease", "owner", "me", "count", 1)
            link.ok("HPEXPIRE", "lease", 100, "FIELDS", 1, "owner")
            link.ok("WATCH", "lease")
            was_there = link.ok("HGET", "lease", "owner")
            wait_until(lambda: link.ok("HGET", "lease", "owner") is None, 5, "it expires", 0.001)
            link.ok("MULTI")
            link.ok("HINCRBY", "lease", "count", 1)
            require(link.call("EXEC") is None or not was_there, "the transaction was executed")


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def exec_ignores_a_deadline_that_was_put_off(context):
    with context.serve() as server, Connection(server.port) as link:
        link.ok("HSET", "large", *range(4_000))
        for _ in range(5):
            link.ok("EVAL", "redis.call('HPEXPIRE', KEYS[1], 60, 'FIELDS', 1, 0) redis.call('HEXPIRE', KEYS[1], 600, 'FIELDS', 1, 0)", 1, "large")
            end = time.monotonic() + 0.2
            while time.monotonic() < end:
                link.ok("WATCH", "large")
                link.ok("MULTI")
                equal(link.call("EXEC"), [], "a transaction without a change")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_replica_invalidates_an_expired_field_that_its_primary_has_evicted(context):
    with Cluster(context, 2, layout="whole", max_memory="32MiB") as cluster:
        primary, replica = cluster.holders()[0]
        with primary.connect() as writer, Connection(replica.replica_port, 20) as reader:
            writer.ok("HSET", "session", "token", "secret", "name", "ann")
            writer.ok("HEXPIRE", "session", 6, "FIELDS", 1, "token")
            while writer.ok("EXISTS", "session"):
                for _ in range(10):
                    writer.ok("SET", os.urandom(8), os.urandom(20_000))
                writer.ok("WAIT", 1, 1_000)
                reader.ok("HGET", "session", "token")
            reader.ok("HELLO", 3)
            reader.ok("CLIENT", "TRACKING", "ON")
            if reader.ok("HGET", "session", "token"):
                require(b"session" in reader.frame(), "another message than the invalidation")
            else:
                context.note("the field was gone before the primary had evicted its hash")
