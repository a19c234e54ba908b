"""`fulmar cluster` reports success only once the command has had its effect."""

import os
import pathlib
import shutil
import subprocess
import time

from checks import check
from cluster import Cluster
from cluster_network import Network
from harness import require, wait_until
from keeping.data import send_all
from keeping.nodes import start_with_snapshots
from redis_py import equal

ONCE = {"shards": (1,), "only": "fulmar"}


def fill(node, count, prefix="job:"):
    with node.connect(30) as link:
        send_all(link, (("SET", f"{prefix}{number}", os.urandom(4_000)) for number in range(count)))


@check(timeout=60, **ONCE)
def the_last_node_is_drained_only_with_a_snapshot(context):
    with Cluster(context, 1, start=False, replicas=0) as cluster:
        start_with_snapshots(cluster)
        (node,) = cluster.nodes
        fill(node, 100)
        shutil.rmtree(folder := pathlib.Path(node.flags["snapshot_dir"]))
        folder.touch()
        require("was not stopped" in cluster.operator("drain", exit_code=3), "no reason is given")
        folder.unlink()
        folder.mkdir()
        cluster.operator("drain")
        require((folder / "cache.snapshot").exists(), "there is no snapshot yet")
        equal(node.server.wait(30), 0, "the exit code")


@check(timeout=100, **ONCE)
def a_drain_into_a_small_node_is_no_success(context):
    with Cluster(context, 2, start=False, max_memory="128MiB") as cluster:
        small, large = cluster.nodes
        small.flags["max_memory"] = "16MiB"
        for node in cluster.nodes:
            node.start()
        wait_until(lambda: all(node.is_ready() for node in cluster.nodes), 30, "both are ready")
        cluster.wait_still(large)
        fill(large, 7_000)
        require("has only 16 MiB" in cluster.operator("drain", node=large, timeout=60, exit_code=1), "no reason is given")
        equal(large.server.wait(30), 4, "the node's exit code")


@check(timeout=60, **ONCE)
def a_share_must_fit_one_node_for_the_layout_whole(context):
    with Cluster(context, 3, replicas=0) as cluster:
        cluster.nodes[0].call("SHARE", "SET", "jobs", "PREFIX", "job:", "MAX", "8mb")
        fill(cluster.nodes[0], 4_000)
        require("the share 'jobs'" in cluster.operator("layout", "whole", exit_code=1), "no reason is given")
        cluster.operator("rebalance", "--cancel")
        cluster.operator("layout", "spread")


@check(timeout=60, **ONCE)
def a_small_voter_vetoes_no_share(context):
    with Cluster(context, 3, start=False, max_memory="128MiB", shares="mails PREFIX mail: MIN 32mb") as cluster:
        cluster.nodes[2].flags.update(vote_only=True, max_memory="16MiB")
        for node in cluster.nodes:
            node.start()
        wait_until(lambda: all(node.is_ready() for node in cluster.nodes), 30, "all are ready")
        for node in cluster.nodes:
            equal(node.call("SHARE", "SET", "jobs", "PREFIX", "job:", "MIN", "32mb", "POLICY", "noeviction"), b"OK", node)
            require("minimums" in node.call("SHARE", "SET", "more", "PREFIX", "more:", "MIN", "64mb"), f"{node} promises too much")


@check(timeout=100, **ONCE)
def a_rebalance_just_after_a_death_replaces_the_copies(context):
    with Cluster(context, 4, rebuild_delay=600) as cluster:
        first, second, third, last = cluster.nodes
        last.kill()
        cluster.operator("rebalance", timeout=60)
        status = first.status()
        equal((len(status["members"]), status["shortage"]["copies"]), (3, 0), "the members, and the missing copies")
        second.pause()
        third.pause()
        both = f"{second.host}:{second.port},{first.host}:{first.port}"
        done = subprocess.run([context.server, "cluster", "status", "--node", both], capture_output=True, timeout=30, check=False)
        require(b"primaries" in done.stdout, f"a stalled node is not skipped: {done}")
        require("no quorum" in cluster.operator("rebalance", node=first, exit_code=1), "no reason is given")
        for node in first, second, third:
            node.kill()


@check(timeout=100, **ONCE)
def a_drain_of_one_large_range_raises_no_alarm(context):
    """Nor does a user who may not ping."""
    with Cluster(context, 3, start=False, max_memory="128MiB", weight=10) as cluster:
        light, other, _ = cluster.nodes
        light.flags.update(max_memory="256MiB", weight=1)
        for node in cluster.nodes:
            node.start()
        wait_until(lambda: all(node.is_ready() for node in cluster.nodes), 30, "all are ready")
        cluster.wait_still(light)
        fill(light, 4_000, f"{{{cluster.key_of(light)}}}")
        light.call("ACL", "SETUSER", "operator", "on", ">secret", "+cluster", "+info")
        drain = [context.server, "cluster", "drain", "--node", f"redis://operator:secret@{light.host}:{light.port}"]
        done = subprocess.run(drain, capture_output=True, timeout=60, check=False)
        equal((done.returncode, light.server.wait(30), other.call("DBSIZE")), (0, 0, 4_000), done)


@check(timeout=120, **ONCE)
def a_stop_names_the_node_that_is_kept_out(context):
    network = Network()
    with Cluster(context, 3, network=network, start=False) as cluster:
        start_with_snapshots(cluster)
        asked, other, closed = cluster.nodes
        key = cluster.key_of(closed)
        network.close_port(closed.index, closed.cluster_port)
        wait_until(lambda: asked.call("GET", key) is None and asked.status()["outsiders"], 45, "a failover")
        time.sleep(8)  # It has been silent meanwhile.
        require(f"{closed.host}:{closed.cluster_port} is not a member" in cluster.operator("stop", exit_code=1), "it is not named")
        equal([node.server.wait(30) for node in (asked, other)], [0, 0], "the members' exit codes")
        closed.kill()


@check(timeout=60, **ONCE)
def a_stop_just_after_a_death_and_a_drain_succeeds(context):
    with Cluster(context, 5, start=False) as cluster:
        start_with_snapshots(cluster)
        *members, drained, killed = cluster.nodes
        killed.kill()
        cluster.wait_ready(owners=4, copies=0)
        cluster.operator("drain", node=drained)
        require(f"{drained.host}:{drained.cluster_port} " not in cluster.operator("stop"), "the drained node is named")
        equal([node.server.wait(30) for node in (*members, drained)], [0] * 4, "the exit codes")


@check(timeout=90, **ONCE)
def a_stop_names_a_stalled_node(context):
    with Cluster(context, 3, start=False) as cluster:
        start_with_snapshots(cluster)
        *members, stalled = cluster.nodes
        stalled.pause()
        cluster.wait_ready(owners=2, copies=0)
        require(f"{stalled.host}:{stalled.cluster_port} was taken for dead" in cluster.operator("stop"), "it is not named")
        equal([node.server.wait(30) for node in members], [0, 0], "the members' exit codes")
        stalled.kill()


@check(timeout=120, **ONCE)
def a_rebalance_names_the_node_that_lacks_memory(context):
    with Cluster(context, 3, max_memory="32MiB", eviction="noeviction", rebuild_delay=600) as cluster:
        first, second, last = cluster.nodes
        fill(first, 8_000)
        last.kill()
        require("is waiting for memory" in cluster.operator("rebalance", timeout=90, exit_code=1), "no reason is given")
        for node in first, second:
            node.call("CONFIG", "SET", "maxmemory", "64mb")
        cluster.operator("rebalance", timeout=60)
