"""A node that lacks the data, or the memory for it, does not lead."""

import os
import time

from checks import check
from cluster import Cluster
from cluster_data import is_error
from cluster_network import Network
from harness import require, wait_until
from keeping.nodes import ONCE, master_of, start_with_snapshots
from redis_py import equal
from resp import Closed
from returning.setup import LAYOUTS, by_role, cut_off, write


@check(timeout=60, **ONCE)
def a_cut_off_standby_does_not_lead(context):
    """Only an operator can make it."""
    with Cluster(context, 3, layout="whole") as cluster:
        primary, replica, standby = by_role(cluster)
        write(primary, [("SET", "lock", "first")], replicas=1)
        for node in (primary, replica):
            node.pause()
        time.sleep(3)
        require(is_error(standby.call("SET", "lock", "second", "NX"), "CLUSTERDOWN"), "it grants a held lock")
        equal((standby.http("/-/readyz")[0], int(master_of(standby)[1])), (503, primary.port), "health and master")
        for node in (primary, replica):
            node.kill()
        cluster.operator("adopt")
        wait_until(lambda: standby.call("SET", "lock", "second", "NX") == b"OK", 15, "it serves", 0.1)


@check(timeout=60, **ONCE)
def an_operator_ends_the_wait_after_a_stop(context):
    """Only one node comes back, and would wait ten minutes for the others."""
    with Cluster(context, 3, start=False, replicas=2) as cluster:
        start_with_snapshots(cluster)
        node = cluster.nodes[2]
        write(node, [("SET", number, 1) for number in range(100)], replicas=2)
        cluster.operator("stop", timeout=60)
        for one in cluster.nodes:
            one.server.wait(15)
        node.start()
        wait_until(lambda: node.log_lines("waiting for a quorum"), 15, "it has loaded")
        cluster.operator("adopt", node=node)
        wait_until(lambda: node.call("DBSIZE") == 100, 15, "it serves all keys", 0.1)


@check(timeout=60, **ONCE)
def a_minority_announces_no_master(context):
    with Cluster(context, 3, network=Network(), layout="whole") as cluster:
        primary, replica, _ = by_role(cluster)
        cut_off(cluster, replica)
        write(replica, [("SET", "key", "it serves")])
        equal(master_of(replica)[0].decode(), primary.host, "the master")
        cluster.network.heal()
        cluster.wait_ready()


@check(timeout=60, **ONCE)
def a_former_primary_closes_caching_clients(context):
    with Cluster(context, 3, layout="whole") as cluster:
        primary, replica, _ = by_role(cluster)
        with primary.connect() as link:
            link.ok("HELLO", 3)
            link.ok("CLIENT", "TRACKING", "ON", "BCAST")
            primary.pause()
            wait_until(lambda: cluster.owners() == [replica], 15, "the replica takes over", 0.1)
            cluster.wait_ready()
            primary.resume()
            try:
                while True:
                    link.frame()
            except Closed:
                cluster.wait_ready()


@check(timeout=60, **ONCE)
def a_replica_invalidates_only_real_keys(context):
    with Cluster(context, 3, layout="whole") as cluster:
        primary, replica, _ = by_role(cluster)
        write(primary, [("SET", "key", 1)], 1)
        with replica.connect() as link:
            link.ok("HELLO", 3)
            link.ok("CLIENT", "TRACKING", "ON", "BCAST")
            write(primary, [("DELMATCH", "k*"), ("SET", "last", 1)], 1)
            names = []
            while b"last" not in names:
                names += link.reply()[1]
            equal(set(names), {b"key", b"last"}, "the invalidated keys")


def restart_beside(context, layout, **small_flags):
    """Restarts two large nodes in turn. Returns what the status then says of the third."""
    owners = 1 if layout == "whole" else 2 if small_flags.get("vote_only") else 3
    with Cluster(context, 3, start=False, layout=layout, rebuild_delay=60) as cluster:
        small, *large = cluster.nodes
        small.flags |= {"max_memory": "24MiB", **small_flags}
        for node in cluster.nodes:
            node.start()
        cluster.wait_ready(owners=owners)
        cluster.wait_still(small, 1)
        write(small, (("SET", number, os.urandom(3_000)) for number in range(12_000)), replicas=1)
        for node in large:
            node.terminate()
            node.start()
            cluster.wait_ready(owners=owners)
            cluster.wait_still(small, 1)
        equal(small.call("DBSIZE"), 12_000, f"keys in {layout}")
        status = small.status()
        return next(member for member in status["members"] if member["node"] == status["node"])


@check(timeout=120, **ONCE)
def small_nodes_get_no_more_than_they_hold(context):
    equal(restart_beside(context, "whole")["primaries"], 0, "its ranges")
    require(0 < restart_beside(context, "spread")["primaries"] < 300, "its share does not follow its memory")


@check(timeout=120, **ONCE)
def nodes_that_only_vote_hold_nothing(context):
    for layout in LAYOUTS:
        voter = restart_beside(context, layout, vote_only=True)
        equal((voter["primaries"], voter["replicas"]), (0, 0), f"its ranges in {layout}")


@check(timeout=60, **ONCE)
def a_full_replica_shows_its_lag(context):
    with Cluster(context, 2, layout="whole", eviction="noeviction", max_memory="24MiB") as cluster:
        primary, _ = by_role(cluster)
        write(primary, [("CONFIG", "SET", "maxmemory", "128mb")])
        write(primary, (("SET", number, os.urandom(1_000)) for number in range(30_000)))
        wait_until(lambda: primary.lag_ms() > 4_000, 20, "the lag grows", 0.2)
        write(primary, [("FLUSHALL",)], replicas=1)
        wait_until(lambda: primary.lag_ms() < 1_000, 20, "the lag ends", 0.2)
