"""What a cut-off node has invalidated stays gone, and the other side keeps its queues and protected keys."""

import contextlib
import os

from checks import check
from cluster import Cluster
from cluster_network import Network
from harness import wait_until
from keeping.nodes import ONCE
from redis_py import equal
from resp import Connection
from returning.setup import by_role, cut_off, saving_cluster, total, write

TTL = ("EX", 3_600)


def keys(prefix, count=100):
    return [f"{prefix}:{number}" for number in range(count)]


@contextlib.contextmanager
def healed(context, before, apart, elsewhere=(), **flags):
    """A cluster after these writes: before a partition, at the node that is cut off, and on the other side."""
    with Cluster(context, 3, network=Network(), eviction="volatile-lru", **flags) as cluster:
        lone, other, _ = by_role(cluster)
        write(lone, before, replicas=1)
        cut_off(cluster, lone)
        write(lone, apart)
        write(other, elsewhere)
        cluster.network.heal()
        cluster.wait_ready()
        yield cluster
        cluster.wait_still(other)
        cluster.verify()


def require_values(cluster, names, value):
    for node in cluster.nodes:
        equal(set(node.call("MGET", *names)), {value}, f"{names[0]} and the like at {node}")


@check(timeout=60, **ONCE)
def deleted_and_replaced_values_stay_gone(context):
    gone = [key for prefix in ("deleted", "replaced", "expired", "matched") for key in keys(prefix)]
    before = [*(("SET", key, "old", *TTL) for key in gone + keys("untouched")),
              ("HSET", "hash", "field", "old"), ("EXPIRE", "hash", 3_600)]
    apart = [("DEL", *keys("deleted")), *(("SET", key, "new", *TTL) for key in keys("replaced")),
             *(("PEXPIRE", key, 1) for key in keys("expired")), ("DELMATCH", "matched:*"), ("HDEL", "hash", "field")]
    with healed(context, before, apart) as cluster:
        require_values(cluster, gone, None)
        require_values(cluster, keys("untouched"), b"old")
        equal(cluster.nodes[0].call("EXISTS", "hash"), 0, "the hash")
        wait_until(lambda: total(cluster, "invalidated_keys") > len(gone), 10, "the invalidated keys are counted", 0.1)
        equal(total(cluster, "invalidated_keys"), len(gone) + 1, "invalidated keys")
        wait_until(lambda: total(cluster, "writes_given_up") >= 200, 10, "the discarded writes are counted", 0.1)


@check(timeout=90, **ONCE)
def they_outlast_a_primary_whose_replica_lives(context):
    for is_promoted in False, True:
        with Cluster(context, 5, network=Network(), layout="whole", replicas=2) as cluster:
            primary, replica, *others = by_role(cluster)
            write(primary, (("SET", key, "old") for key in keys("deleted") + keys("untouched")), replicas=2)
            cut_off(cluster, primary, replica)
            write(primary, [("DEL", *keys("deleted"))])
            with Connection(replica.replica_port, host=replica.host) as link:
                wait_until(lambda: link.ok("EXISTS", *keys("deleted")) == 0, 10, "the replica has the deletions")
            primary.kill()
            if is_promoted:
                wait_until(lambda node=replica: node.call("ROLE")[0] == b"master", 15, "the replica leads its side")
            cluster.network.heal()
            cluster.wait_ready(copies=0)
            equal([others[0].call("EXISTS", *keys(prefix)) for prefix in ("deleted", "untouched")], [0, 100], "the keys")


@check(timeout=90, **ONCE)
def a_replica_drops_nothing_of_a_branch_that_wins(context):
    with Cluster(context, 5, network=Network(), layout="whole") as cluster:
        primary, replica, third, *others = by_role(cluster)
        cluster.network.partition([primary.index, replica.index], [third.index], [one.index for one in others])
        wait_until(lambda: primary.provisional() and replica.provisional(), 15, "no side has a quorum")
        write(primary, [("SWAPDB", 0, 1), *(("SET", key, "new") for key in keys("cached"))])
        with Connection(replica.replica_port, host=replica.host) as link:
            wait_until(lambda: link.call("EXISTS", *keys("cached")) == 100, 10, "the replica has the writes")
        for node in others:
            node.kill()
        cluster.network.heal()
        cluster.wait_ready(copies=0)
        equal([primary.call("EXISTS", *keys("cached")), total(cluster, "invalidated_keys")], [100, 0], "kept and dropped keys")


@check(timeout=60, **ONCE)
def a_flush_spares_queues_and_protected_keys(context):
    before = [*(("SET", key, "old", *TTL) for key in keys("cached")), ("SET", "protected", "old"),
              ("RPUSH", "jobs", "old"), ("EXPIRE", "jobs", 3_600)]
    with healed(context, before, [("FLUSHALL",)], [("RPUSH", "jobs", "new")], layout="whole") as cluster:
        require_values(cluster, keys("cached"), None)
        require_values(cluster, ["protected"], b"old")
        equal(cluster.nodes[0].call("LRANGE", "jobs", 0, -1), [b"old", b"new"], "the queue")


@check(timeout=60, **ONCE)
def the_other_side_keeps_its_locks_and_counters(context):
    def take_and_count(value):
        return [("SET", "lock", value, "NX", *TTL), ("INCRBY", "rate", value), ("EXPIRE", "rate", 600)]

    with healed(context, [], take_and_count(1), take_and_count(2), layout="whole") as cluster:
        require_values(cluster, ["lock", "rate"], b"2")


@check(timeout=100, **ONCE)
def too_many_names_drop_more_and_never_less(context):
    apart = [("DEL", *keys("first")), *(("DEL", key) for key in keys("x" * 200, 40_000)), ("DEL", *keys("last"))]
    before = [*(("SET", key, "old", *TTL) for key in keys("first") + keys("last")), ("SET", "protected", "old")]
    with healed(context, before, apart, max_memory="32MiB") as cluster:
        require_values(cluster, keys("first") + keys("last"), None)
        require_values(cluster, ["protected"], b"old")


@check(timeout=60, **ONCE)
def a_swap_counts_before_the_node_notices_the_cut(context):
    with Cluster(context, 3, network=Network(), layout="whole", minority="refuse", max_replica_lag_ms=0) as cluster:
        lone, other, standby = by_role(cluster)
        write(lone, (("SET", key, "old") for key in keys("cached")), replicas=1)
        cluster.network.lose(lone.index, other.index)
        standby.pause()
        equal(lone.call("SWAPDB", 0, 1), b"OK", "the reply")
        cluster.network.partition([lone.index], [other.index, standby.index])
        standby.resume()
        cut_off(cluster, lone)
        cluster.network.heal()
        cluster.wait_ready()
        require_values(cluster, keys("cached"), None)


@check(timeout=60, **ONCE)
def patterns_and_flushes_reach_what_only_a_replica_has(context):
    with Cluster(context, 3, network=Network(), layout="whole", replicas=2, max_memory="64MiB") as cluster:
        primary, replica, lone = by_role(cluster)
        write(primary, [("CONFIG", "SET", "maxmemory", "16mb")])
        for start in range(0, 6_000, 200):
            write(primary, (("SET", start + number, os.urandom(3_000)) for number in range(200)), replicas=2)
        write(primary, [("DELMATCH", "*0")], replicas=2)
        with Connection(replica.replica_port, host=replica.host) as link:
            equal([link.call("EXISTS", key) for key in (10, 11)], [0, 1], "the replica's keys")
        cut_off(cluster, lone)
        write(lone, [("FLUSHALL",)])
        cluster.network.heal()
        cluster.wait_ready()
        cluster.operator("failover", node=replica)
        equal(replica.call("DBSIZE"), 0, "keys")


@check(timeout=60, **ONCE)
def an_invalidation_follows_a_swap_of_the_other_side(context):
    before = [("SET", "key", "old", *TTL)]
    with healed(context, before, [("DEL", "key")], [("SWAPDB", 0, 1)], layout="whole") as cluster:
        write(cluster.nodes[0], [("SWAPDB", 0, 1)])
        require_values(cluster, ["key"], None)


@check(timeout=60, **ONCE)
def a_pattern_reaches_a_replica_that_was_away(context):
    """Also if the primary that has executed it is gone by then."""
    with saving_cluster(context, 3, layout="whole", replicas=2, max_memory="64MiB") as cluster:
        *small, away = by_role(cluster)
        for node in small:
            write(node, [("CONFIG", "SET", "maxmemory", "16mb")])
        for start in range(0, 6_000, 200):
            write(small[0], (("SET", start + number, os.urandom(3_000)) for number in range(200)), replicas=2)
        away.terminate()
        write(small[0], [("DELMATCH", "*0")], replicas=1)
        small[0].terminate()
        away.start()
        cluster.wait_ready()
        cluster.operator("failover", node=away)
        equal([away.call("EXISTS", key) for key in (10, 11)], [0, 1], "keys that only it had")
