"""WATCH by plain clients, on keys of any nodes."""

import concurrent.futures
import contextlib
import itertools
import random
import time

from checks import check
from cluster import Cluster
from harness import require, wait_until
from limit.long_values import SPIN
from memcached.wire import Link, three_nodes
from redis_py import equal
from resp import encode

KEYS = [f"account:{number}" for number in range(6)]
MANY_KEYS = [f"count:{number}" for number in range(20)]


def execute(link, *commands):
    link.ok("MULTI")
    for args in commands:
        link.ok(*args)
    return link.call("EXEC")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def each_change_aborts(context):
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as link, cluster.nodes[1].connect() as other:
        writes = [("INCR", f"count:{number}") for number in range(8)]
        for key in KEYS:
            for name, *rest in (("SET", 1), ("SET", 1), ("APPEND", 1), ("EXPIRE", 100), ("SET", "x" * 50_000), ("SETBIT", 0, 1), ("DEL",),
                                ("HSET", "a", 1), ("HEXPIRE", 100, "FIELDS", 1, "a"), ("PEXPIRE", 100_000), ("HDEL", "a")):
                for commands in (writes, [("SET", key, 0)], []):
                    link.ok("WATCH", key, *KEYS[:len(commands) // 2])
                    if commands is writes:
                        other.ok(name, key, *rest)
                        equal(execute(link, *commands), None, f"after {name} {key}")
                    elif commands:
                        link.ok("UNWATCH")
                    else:
                        equal(execute(link, ("EXISTS", "none"), ("PING",)), [0, b"PONG"], "unchanged")
        link.ok("WATCH", *KEYS)
        equal(execute(link, *writes), [1] * 8, "no aborted transaction has written")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_change_that_leaves_no_trace_aborts(context):
    string, long, fields = ("SET", "key", 1), ("SET", "key", "x" * 50_000), ("HSET", "key", "a", 1)
    moved, swap, other_swap = ("MOVE", "key", 1), ("SWAPDB", 0, 1), ("SWAPDB", 1, 2)
    with three_nodes(context, layout="whole") as cluster:
        (primary,) = cluster.owners()
        entry = next(node for node in cluster.nodes if node is not primary)
        with entry.connect() as link, primary.connect() as other, Link(primary.memcached_port) as memcached:

            def run(commands):
                for args in commands:
                    memcached.text(args) if isinstance(args, bytes) else other.ok(*args)

            for before, between, aborts in (
                ([string], [("EXPIRE", "key", 100), ("PERSIST", "key")], True),
                ([string], [("GETEX", "key", "EX", 100), ("GETEX", "key", "PERSIST")], True),
                ([string], [b"touch key 100\r\ntouch key 0\r\n"], True),
                ([string, ("EXPIREAT", "key", 1 << 32)], [("EXPIREAT", "key", 1 << 32)], True),
                ([b"ms key 1 E7\r\na\r\n"], [b"ms key 1 E7\r\nb\r\n"], True),
                *(([write], [swap, swap], True) for write in (string, long, fields)),
                ([string, moved], [swap, swap], True),
                ([string, moved], [swap, ("FLUSHDB",)], True),
                ([("SET", "other", 1)], [swap, swap], False),
                ([string, moved, string], [other_swap], False),
                ([string, moved], [other_swap], False),
                ([string], [("PERSIST", "key"), ("EXPIRE", "key", 100, "XX")], False),
            ):
                run([("FLUSHALL",), *before])
                link.ok("WATCH", "key")
                run(between)
                equal(execute(link, ("EXISTS", "none")), None if aborts else [0], f"{between} after {str(before)[:80]}")


def take_turns(node, seed, until):
    """Takes 1 from one account if it and the next have more than 0 in all; now and then adds 1 without a transaction."""
    chance, net = random.Random(seed), 0
    with node.connect(30) as link:
        while time.monotonic() < until:
            first = chance.randrange(0, len(KEYS), 2)
            pair = chance.sample(KEYS[first:first + 2], 2)
            if chance.random() < 0.2:
                link.ok("INCR", pair[0])
                net += 1
            link.ok("WATCH", *pair)
            values = [int(link.ok("GET", key) or 0) for key in pair]
            commands = [("SET", pair[0], values[0] - 1), ("INCR", "taken")] * (sum(values) > 0)
            if (reply := execute(link, *commands)) is not None:
                require(isinstance(reply, list) and sum(values) >= 0, f"{reply}: two clients have taken the last of {pair}")
                net -= bool(commands)
    return net


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def no_lost_update_and_no_write_skew(context):
    with Cluster(context, 3) as cluster, concurrent.futures.ThreadPoolExecutor(6) as pool:
        until = time.monotonic() + (60 if context.long else 3)
        net = sum(pool.map(lambda seed: take_turns(cluster.nodes[seed % 3], seed, until), range(6)))
        with cluster.nodes[0].connect() as link:
            equal(sum(int(value or 0) for value in link.ok("MGET", *KEYS)), net, "the sum of all accounts")
            context.note(f"{int(link.ok('GET', 'taken'))} transactions")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def whole_after_a_disconnect(context):
    """A transaction on all nodes is executed by all or none, although its client leaves without reading."""
    queue = b"".join(encode(*args) for args in [("MULTI",), *(("INCR", key) for key in MANY_KEYS), ("EXEC",)])
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as observer:
        for turn in range(30):
            with cluster.nodes[0].connect() as link:
                if turn % 2:
                    link.ok("WATCH", *KEYS)
                link.send(queue)
            wait_until(lambda: observer.ok("CLIENT", "LIST").count(b"\n") == 1, 10, "the client is gone")
        equal(len(set(observer.ok("MGET", *MANY_KEYS))), 1, "different counts")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def with_scripts_and_inside_multi(context):
    """No transaction waits for another's reservations until these end, and is then executed in part."""
    def transfer(number):
        with cluster.nodes[number].connect(30) as link:
            for turn in range(60):
                giver, taker = random.Random(turn * 3 + number).sample(KEYS, 2)
                link.ok("WATCH", giver, taker)
                reply = execute(link, ("DECR", giver), ("EVAL", "return redis.call('incr', KEYS[1])", 1, taker))
                require(reply is None or all(isinstance(one, int) for one in reply), reply)

    with Cluster(context, 3) as cluster, concurrent.futures.ThreadPoolExecutor(3) as pool, cluster.nodes[0].connect() as link:
        list(pool.map(transfer, range(3)))
        link.ok("MULTI")
        equal({link.call("WATCH", key) for key in KEYS}, {"ERR WATCH inside MULTI is not allowed"}, "WATCH")
        equal(link.call("EXEC"), [], "EXEC")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_change_after_a_hand_over_aborts(context):
    with Cluster(context, 2, replicas=0, start=False, bootstrap_expect=None, join=None) as cluster:
        first, second = cluster.nodes
        second.flags["join"] = first.join_address
        first.start()
        wait_until(first.is_ready, 10, "the first node serves")
        with contextlib.ExitStack() as stack:
            links = {key: stack.enter_context(first.connect()) for key in MANY_KEYS}
            for key, link in links.items():
                link.ok("WATCH", key)
            second.start()
            cluster.wait_ready()
            for key, link in links.items():
                second.call("SET", key, 1)
                equal(execute(link, ("PING",)), None, f"after SET {key}")


@contextlib.contextmanager
def slow_transaction(node, watched, slow_key, *commands):
    """Yields its connection while the part with `slow_key` outlasts all reservations."""
    with node.connect(30) as link:
        link.ok("WATCH", *watched)
        for args in (("MULTI",), ("EVAL", SPIN, 1, slow_key, 4), *commands):
            link.ok(*args)
        link.send(encode("EXEC"))
        time.sleep(0.5)
        yield link


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_late_part_overwrites_nothing(context):
    with Cluster(context, 2) as cluster:
        for (entry, other), watched_count in itertools.product(itertools.permutations(cluster.nodes), (1, 2)):
            key, slow_key = cluster.key_of(entry), cluster.key_of(other)
            entry.call("SET", key, 0)
            with slow_transaction(entry, (key, slow_key)[:watched_count], slow_key, ("SET", key, 1)) as link:
                entry.call("INCRBY", key, 10)
                reply = link.reply()[1]
            is_left_out = watched_count == 2 and str(reply).startswith("ERR not executed")
            equal(entry.call("GET", key), b"10" if is_left_out else b"11", f"after {reply}")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_new_primary_executes_its_part_if_the_values_are_the_same(context):
    with Cluster(context, 3) as cluster:
        first, victim, entry = cluster.nodes
        slow_key, tag = cluster.key_of(first), cluster.key_of(victim)
        string, fields, missing = (f"{{{tag}}}{number}" for number in range(3))
        entry.call("SET", string, 1, "EX", 100)
        entry.call("HSET", fields, "a", 1)
        # The push makes the victim's part wait for the slow one.
        with slow_transaction(entry, (slow_key, string, fields, missing), slow_key, ("INCR", string), ("RPUSH", missing, 1)) as link:
            victim.kill()
            equal(link.reply()[1], 2, "INCR")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def one_watched_key_guards_keys_of_other_nodes(context):
    def count(node):
        with node.connect(30) as link:
            for _ in range(300):
                link.ok("WATCH", guard)
                execute(link, ("INCR", guard), ("SET", key, int(link.ok("GET", key) or 0) + 1))

    with Cluster(context, 3) as cluster, concurrent.futures.ThreadPoolExecutor(6) as pool:
        guard, key = map(cluster.key_of, cluster.nodes[:2])
        list(pool.map(count, cluster.nodes * 2))
        successes, counted = map(int, cluster.nodes[0].call("MGET", guard, key))
        require(successes == counted > 50, f"{successes} transactions have counted to {counted}")
