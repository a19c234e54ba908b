"""Shares with CONFIRM replicas: a reply waits until no failover can undo it."""

import contextlib
import select
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from checks import check
from cluster import Cluster, Node
from cluster_data import is_error
from cluster_network import Network
from harness import free_port, require, wait_until
from keeping.nodes import ONCE
from limit.long_values import SPIN as BUSY
from redis_py import equal
from resp import Connection, encode
from returning.setup import LAYOUTS, by_role, cut_off, write

RULE = "jobs PREFIX job: MIN 20% POLICY noeviction"
CONFIRMED = f"{RULE} CONFIRM replicas"
KEY = "job:{t}"
SPIN = "for i = 1, 300000 do end "
WAITING = [
    ("SET", KEY, 1), ("GET", KEY), ("SET", KEY, 2, "NX"), ("MGET", "cache:{t}", KEY), ("BLPOP", f"{KEY}list", 0), ("GET", f"{KEY}long"),
    ("EVAL", "return redis.call('GET', ARGV[1])", 1, "cache:{t}", KEY), ("EVAL", SPIN + "return redis.call('GET', KEYS[1])", 1, KEY),
    ("SUNIONSTORE", f"{KEY}copy", f"{KEY}set"),
]


def set_rule(node, rule):
    equal(node.call("SHARE", "SET", *rule.split()), b"OK", "SHARE SET")


@check(timeout=100, shards=(1, 2), only="fulmar")
def no_reply_comes_while_one_of_two_replicas_is_silent(context):
    for layout in LAYOUTS:
        with Cluster(context, 3, replicas=2, layout=layout, start=False) as cluster, contextlib.ExitStack() as stack:
            for node in cluster.nodes:
                node.flags["memcached_port"] = free_port()
            cluster.start()
            primary, other, silent = by_role(cluster, KEY)
            set_rule(other, CONFIRMED)
            write(primary, [("RPUSH", f"{KEY}list", 1, 2), ("SET", f"{KEY}long", "v" * 100_000), ("SADD", f"{KEY}set", *range(5_000))])
            requests = [(node.port, encode(*command)) for node in (primary, other) for command in WAITING]
            requests += [(primary.flags["memcached_port"], b"get job:{t}\r\n"), (primary.http_port, b"GET /job:%7Bt%7D HTTP/1.1\r\nHost: localhost\r\n\r\n")]
            links = {stack.enter_context(socket.create_connection((primary.host, port), 20)): request for port, request in requests}
            silent.pause()
            for link, request in links.items():
                link.sendall(request)
            early = [links[link] for link in select.select(list(links), [], [], 0.15)[0]]
            equal(other.call("SET", "cache:{t}", 1), b"OK", "another share's write")
            silent.resume()
            equal(early, [], "requests that were answered")
            failed = [(request, reply) for link, request in links.items() if (reply := link.recv(100)).startswith((b"-", b"SERVER", b"HTTP/1.1 5"))]
            equal(failed, [], "errors")
            require(primary.metrics()["fulmar_cluster_confirmation_duration_seconds_count"] >= len(links), "waits were not counted")


@check(timeout=100, **ONCE)
def a_minority_refuses_them_and_serves_the_cache(context):
    for layout in LAYOUTS:
        with Cluster(context, 3, network=Network(), replicas=2, layout=layout, share=CONFIRMED) as cluster:
            primary, other, third = by_role(cluster, KEY)
            cluster.network.partition([primary.index], [other.index, third.index])
            require(primary.call("SET", KEY, "first", "NX") != b"OK", "the minority grants a lock")
            cut_off(cluster, primary)
            equal(other.call("SET", KEY, "second", "NX"), b"OK", "the majority's lock")
            for command in ("GET", KEY), ("DEL", KEY), ("FLUSHALL",):
                require(is_error(primary.call(*command), "CLUSTERDOWN"), f"the minority answers {command}")
            equal([primary.call("SET", "cache:{t}", 1), primary.call("DELMATCH", "cache:*")], [b"OK", 1], "its cache")
            cluster.network.heal()
            cluster.wait_ready()
            equal(primary.call("GET", KEY), b"second", "the lock")


@check(timeout=100, **ONCE)
def a_majority_without_their_copies_waits_for_them(context):
    with Cluster(context, 5, network=Network(), share=CONFIRMED) as cluster:
        for do_return in (True, False):
            cluster.wait_ready()
            cluster.wait_still(cluster.nodes[0], 2)
            primary, replica, other, *_ = by_role(cluster, KEY)
            write(primary, [("SET", KEY, "first")])
            cut_off(cluster, primary, replica)
            if do_return:
                # Neither restarts nor other changes of the rules make it forget them.
                for node in set(cluster.nodes) - {primary, replica}:
                    cluster.wait_ready(nodes=[one for one in cluster.nodes if one not in (primary, replica)])
                    node.kill()
                    node.start()
                    wait_until(node.is_ready, 30, "it is back", 0.1)
                set_rule(other, CONFIRMED)
                set_rule(other, "more PREFIX more: CONFIRM replicas")
            require(is_error(other.call("SET", KEY, "second", "NX"), "CLUSTERDOWN"), "the majority grants a held lock")
            if do_return:
                cluster.network.heal()
                wait_until(lambda other=other: not is_error(other.call("EXISTS", KEY), "CLUSTERDOWN"), 30, "the key is served", 0.05)
                equal(other.call("GET", KEY), b"first", "the lock")
        for node in primary, replica:
            node.kill()
        set_rule(other, RULE)
        set_rule(other, CONFIRMED)
        wait_until(lambda: other.call("SET", KEY, "second", "NX") == b"OK", 15, "the loss is accepted", 0.1)


@check(timeout=150, **ONCE)
def a_cut_off_primary_is_awaited_if_its_successor_crashes(context):
    for layout in LAYOUTS:
        with Cluster(context, 3, network=Network(), layout=layout, share=CONFIRMED, start=False) as cluster:
            # So the successor gets no replica.
            cluster.nodes[2].flags["vote_only"] = True
            for node in cluster.nodes:
                node.start()
            cluster.wait_ready(owners=2 if layout == "spread" else 1)
            primary, replica, third = by_role(cluster, KEY)
            write(primary, [("SET", KEY, "first")])
            cluster.network.partition([primary.index], [replica.index, third.index])
            wait_until(lambda replica=replica: len(replica.status()["members"]) == 2, 15, "the replica takes over", 0.1)
            replica.kill()
            replica.start()
            end = time.monotonic() + 8
            while time.monotonic() < end:
                require(third.call("GET", KEY) is not None, "the majority shows a held lock as free")
                time.sleep(0.1)
            cluster.network.heal()
            wait_until(lambda third=third: third.call("GET", KEY) == b"first", 30, "the lock is back", 0.1)


@check(timeout=100, **ONCE)
def a_lost_replica_is_rebuilt_at_once_and_the_last_node_refuses_writes(context):
    for layout in LAYOUTS:
        with Cluster(context, 3, layout=layout, share="default CONFIRM replicas", rebuild_delay=600) as cluster:
            primary, replica, third = by_role(cluster, KEY)
            replica.kill()
            # Until its death is noticed, the others are ready with the old map.
            wait_until(lambda dead=replica: all(dead not in (one, *others) for _, _, one, others in cluster.map()), 20, "the replica is removed", 0.1)
            cluster.wait_ready()
            equal(primary.call("INCR", KEY), 1, "a write with the new replica")
            third.terminate()
            require(is_error(primary.call("INCR", KEY), "NOREPLICAS"), "a write without a replica")
            equal(primary.call("GET", KEY), b"1", "the counter")


@check(timeout=200, shards=(1, 2), only="fulmar")
def pipelines_count_on_through_restarts_and_kills(context):
    """Without an error: through drains with one replica, and through kills with two."""
    keys = [f"job:{number}" for number in range(200)]

    def count(node, is_over):
        with node.connect(30) as link:
            rounds = 0
            while not is_over.wait(0.01):
                rounds += 1
                link.send(b"".join(encode("INCR", key) for key in keys))
                equal({link.frame() for _ in keys}, {b":%d\r\n" % rounds}, "the counters")

    for layout in LAYOUTS:
        for stop, replicas in (Node.terminate, 1), (Node.kill, 2):
            with Cluster(context, 3, replicas=replicas, layout=layout, share=CONFIRMED) as cluster, ThreadPoolExecutor(1) as pool:
                (*victims, entry), is_over = by_role(cluster, KEY), threading.Event()
                counting = pool.submit(count, entry, is_over)
                try:
                    for node in victims:
                        time.sleep(0.3)
                        stop(node)
                        node.start()
                        cluster.wait_ready(60)
                finally:
                    is_over.set()
                counting.result()


@check(timeout=60, **ONCE)
def a_server_without_replicas_refuses_the_rule(context):
    with context.serve() as server, Cluster(context, 1, replicas=0) as cluster:
        for port, reason in (server.port, "in no cluster"), (cluster.nodes[0].port, "--replicas 0"):
            with Connection(port) as link:
                require(reason in str(link.call("SHARE", "SET", *CONFIRMED.split())), f"it does not say {reason!r}")


@check(timeout=60, **ONCE)
def held_replies_evict_nothing(context):
    with Cluster(context, 2, share=CONFIRMED, max_memory="64MiB") as cluster, contextlib.ExitStack() as stack:
        primary, _ = by_role(cluster, KEY)
        write(primary, [("SET", KEY, "v" * 15_000), *(("SET", number, "v" * 1_000) for number in range(10_000))])
        links = [stack.enter_context(primary.connect(30)) for _ in range(60)]
        for link in links:
            link.send(encode("GET", KEY) * 100)
        equal({len(link.reply()) for _ in range(100) for link in links}, {15_000}, "the lengths")
        equal(primary.call("DBSIZE"), 10_001, "keys")


@check(timeout=60, **ONCE)
def a_write_outwaits_a_long_script_and_a_replica_passes_reads_on(context):
    with Cluster(context, 2, share=CONFIRMED, layout="whole") as cluster:
        primary, replica = by_role(cluster, KEY)
        with primary.connect(30) as link, Connection(replica.replica_port) as reader:
            link.send(encode("XADD", KEY, "1-1", "a", "b") + encode("EVAL", BUSY, 1, KEY, 4))
            equal([link.reply(), link.reply()], [b"1-1", None], "the replies")
            equal(len(reader.ok("XREAD", "BLOCK", 100, "STREAMS", KEY, 0)), 1, "streams")


@check(timeout=100, **ONCE)
def a_busy_primary_does_not_wait_for_a_replica_that_is_cut_off(context):
    """Heartbeats still arrive, so nobody is removed. Scripts keep the primary busy until the write has its reply."""
    for layout in LAYOUTS:
        with Cluster(context, 2, network=Network(), share=CONFIRMED, layout=layout) as cluster:
            cluster.wait_still(cluster.nodes[0], 1)
            primary, replica = by_role(cluster, KEY)
            with primary.connect(30) as link, primary.connect(30) as other:
                link.ok("SET", KEY, 1)
                cluster.network.block_tcp(primary.index, replica.index)
                link.send(encode("SET", KEY, 2))

                def is_answered(link=link, other=other):
                    other.ok("EVAL_RO", SPIN * 10, 1, "cache:{t}")
                    return select.select([link.socket], [], [], 0)[0]

                wait_until(is_answered, context.patience(5), "the write has a reply")
                require("outcome is unknown" in str(reply := link.reply()), f"the write got {reply}")
                cluster.network.heal()
                wait_until(lambda link=link: link.call("SET", KEY, 3) == b"OK", 30, "writes are confirmed again", 0.1)
            # Their other links may still be recovering, and a stop of both would then wait for the drain's timeout.
            for node in cluster.nodes:
                node.kill()


@check(timeout=60, **ONCE)
def a_configured_rule_is_warned_of_during_an_upgrade(context):
    for level, count in (3, 1), (4, 0):
        with Cluster(context, 2, shares=CONFIRMED, format_level=level) as cluster:
            equal([len(node.log_lines("needs format level 4")) for node in cluster.nodes], [count] * 2, f"warnings at level {level}")


@check(timeout=60, **ONCE)
def other_databases_need_no_replica(context):
    with Cluster(context, 1, layout="whole", share="jobs DB 1 CONFIRM replicas") as cluster, cluster.nodes[0].connect() as link:
        for number, is_refused in (2, False), (1, True):
            link.ok("MSET", "copied", 1, "moved", 1)
            for commands in (
                [("COPY", "copied", "copy", "DB", number)], [("MOVE", "moved", number)], [("SWAPDB", 3, number)],
                [("MULTI",), ("SELECT", number), ("SELECT", 99), ("SET", KEY, 1), ("SELECT", 0), ("EXEC",)],
                [("EVAL", "return redis.call('copy', KEYS[1], KEYS[1], 'db', ARGV[1])", 1, "copied", number)],
            ):
                reply = [link.call(*command) for command in commands][-1]
                equal("NOREPLICAS" in str(reply), is_refused, f"{commands} got {reply}")
