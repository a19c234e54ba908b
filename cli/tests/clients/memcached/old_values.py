"""What a client has flushed or failed to replace stays gone, and nothing newer goes with it."""

import itertools
import os
import tempfile
import time

from checks import check
from cluster import Cluster
from harness import require, wait_until
from memcached.wire import ONCE, Link, serve, three_nodes
from redis_py import equal
from resp import Connection
from warm.early import add_ballast


def store(link, keys):
    link.expect(b"".join(b"set %s 0 0 1\r\n1\r\n" % key for key in keys), b"STORED\r\n" * len(keys))


def count_of(link, keys):
    return link.text(b"get %s\r\n" % b" ".join(keys)).count(b"VALUE")


def keys_of(prefix):
    return [b"%s%d" % (prefix, number) for number in range(100)]


@check(timeout=30, **ONCE)
def a_delayed_flush_spares_later_writes(context):
    with serve(context) as server, Link(server.memcached_port) as link:
        for _ in range(3):
            store(link, keys_of(b"old"))
            link.expect(b"flush_all 1\r\n", b"OK\r\n")
            time.sleep(1)
            store(link, keys_of(b"new"))
            time.sleep(0.2)
            equal([count_of(link, keys_of(age)) for age in (b"old", b"new")], [0, 100], "old and new keys")


@check(timeout=90, **ONCE)
def a_delayed_flush_happens_once_although_its_primary_stalls(context):
    """Its time comes before the failover. The primary returns after it."""
    with three_nodes(context, layout="whole") as cluster:
        primary, replica = cluster.holders()[0]
        with Link(replica.memcached_port) as link:
            store(link, keys_of(b"old"))
            link.expect(b"flush_all 2\r\n", b"OK\r\n")
            time.sleep(1.4)
            primary.pause()
            wait_until(lambda: b"role:master" in replica.call("INFO", "replication"), 10, "the failover")
            wait_until(lambda: replica.call("DBSIZE") == 0, 10, "the successor flushes")
            store(link, keys_of(b"new"))
            time.sleep(1)
            primary.resume()
            cluster.wait_ready()
            time.sleep(1)
            equal(count_of(link, keys_of(b"new")), 100, "keys from after the flush")


@check(timeout=90, **ONCE)
def a_delayed_flush_outlasts_a_long_outage(context):
    with Cluster(context, 3, layout="whole", minority="refuse") as cluster:
        primary, replica = cluster.holders()[0]
        third, = set(cluster.nodes) - {primary, replica}
        with primary.connect() as link:
            for command in ("MSET", *keys_of(b"old")), ("MCFLUSH", 3), ("WAIT", 1, 5_000):
                link.ok(*command)
        time.sleep(0.5)
        third.pause()
        primary.kill()
        time.sleep(14)
        third.resume()
        wait_until(lambda: replica.call("DBSIZE") == 0, 20, "the successor flushes")


@check(timeout=60, **ONCE)
def a_successor_does_not_repeat_a_delayed_flush(context):
    """It stalls, and so takes the flush to be due much later than it is."""
    with Cluster(context, 2, layout="whole") as cluster:
        primary, replica = cluster.holders()[0]
        replica.pause()
        primary.call("MCFLUSH", 3)
        time.sleep(1.5)
        replica.resume()
        time.sleep(1.5)
        primary.call("SET", "new", 1)
        time.sleep(2)
        cluster.wait_ready()
        cluster.operator("failover", node=replica)
        time.sleep(0.3)
        equal(replica.call("GET", "new"), b"1", "a key from after the flush")


@check(timeout=60, **ONCE)
def a_flush_of_another_database_does_not_pass_for_the_delayed_one(context):
    with Cluster(context, 3, layout="whole") as cluster:
        primary, replica = cluster.holders()[0]
        with primary.connect() as link:
            for command in ("SET", "old", 1), ("MCFLUSH", 2), ("SELECT", 1):
                link.ok(*command)
            time.sleep(0.8)
            link.ok("FLUSHDB")
            link.ok("WAIT", 1, 5_000)
        primary.kill()
        wait_until(lambda: replica.call("EXISTS", "old") == 0, 10, "the successor flushes")


@check(timeout=60, **ONCE)
def a_set_without_memory_removes_the_old_value_through_any_node(context):
    with three_nodes(context, layout="whole", max_memory="32MiB", shares="full PREFIX full: MAX 4mb POLICY noeviction") as cluster:
        primary, = cluster.owners()
        with primary.connect() as link:
            for node in cluster.nodes:
                link.ok("SET", f"full:old{node.index}", "old")
            next(number for number in itertools.count() if link.call("SET", f"full:{number}", os.urandom(20_000)) != b"OK")
        cluster.verify()
        for node in cluster.nodes:
            with Link(node.memcached_port) as link:
                key = b"full:old%d" % node.index
                replies = link.text(b"set %s 0 0 100000\r\n%s\r\nget %s\r\n" % (key, os.urandom(100_000), key))
                require(replies == b"SERVER_ERROR out of memory storing object\r\nEND\r\n", f"node {node.index}: {replies[:100]}")


@check(timeout=30, **ONCE)
def a_stale_store_announces_that_the_key_is_gone(context):
    with serve(context) as server, Link(server.memcached_port) as link, Connection(server.port, 5) as listener:
        listener.ok("CONFIG", "SET", "notify-keyspace-events", "Eg")
        listener.ok("SUBSCRIBE", "__keyevent@0__:del")
        link.expect(b"ms key 3 E5\r\nnew\r\nms key 3 I C4\r\nold\r\n", b"HD\r\nHD\r\n")
        equal(listener.reply()[-1], b"key", "the key of the event")


@check(timeout=60, **ONCE)
def writes_without_replies_wait_for_the_snapshot(context):
    with tempfile.TemporaryDirectory() as folder:
        with serve(context, snapshot_dir=folder) as server, Connection(server.port) as resp:
            resp.ok("MSET", "replaced", "old", "deleted", "old")
            add_ballast(resp, 400_000)
        with serve(context, snapshot_dir=folder) as server, Link(server.memcached_port) as link:
            link.expect(b"set replaced 0 0 3 noreply\r\nnew\r\ndelete deleted noreply\r\nget replaced deleted\r\n",
                        b"VALUE replaced 0 3\r\nnew\r\nEND\r\n")
