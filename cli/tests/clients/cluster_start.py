"""Cluster bootstrap, nodes that must not join, and invalid flags and directories.

Fulmar only. A node that refuses to start prints one clear line.
"""

import os
import shutil
import sys
import time

from bad_start import refuses
from checks import check
from cluster import Cluster, free_block
from cluster_data import require_all, write_all
from harness import require, wait_until
from returning.setup import saving_cluster
from tls import output_of

# How long to watch for an event that must not happen.
PATIENCE_SECONDS = 2.0


def names_of(node):
    """The members that a node knows, by their addresses in CLUSTER NODES."""
    text = node.call("CLUSTER", "NODES").decode()
    return {line.split()[1].split("@")[0] for line in text.splitlines() if "fail" not in
            line.split()[2]}


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def three_commands(context):
    """Three nodes from three commands: no script, the same --join everywhere, any order."""
    with Cluster(context, 3, start=False) as cluster:
        first, second, third = cluster.nodes
        third.start()
        second.start()
        time.sleep(PATIENCE_SECONDS)
        for node in (second, third):
            require(not node.is_ready(), f"{node} serves before all have come")
        first.start()
        cluster.wait_ready(15)
        keys = [b"key:%d" % i for i in range(500)]
        write_all(cluster, keys, wait=1)
        for node in cluster.nodes:
            require_all(cluster, keys, node=node, what=f"by {node}")
        status = cluster.operator("status")
        rows = [line for line in status.splitlines() if line.endswith((" ready", " filling", " silent"))]
        require(len(rows) == 3, f"the status does not list three nodes:\n{status}")
        context.note(f"a node directory holds {sorted(os.listdir(first.directory))}")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def who_names_the_others_founds(context):
    """When --join omits the node itself, exactly one of the nodes with --bootstrap-expect founds the cluster."""
    for expecting in (1, 3):
        with Cluster(context, 3, start=False) as cluster:
            for place, node in enumerate(cluster.nodes):
                others = [other for other in cluster.nodes if other is not node]
                if expecting == 1 and place > 0:
                    others = cluster.nodes[:1]
                node.flags["join"] = ",".join(other.join_address for other in others)
                node.flags["bootstrap_expect"] = 3 if place < expecting else None
            for node in cluster.nodes[:2]:
                node.start(wait=False)
            first = cluster.nodes[0]
            wait_until(lambda: "2 of the 3 nodes" in first.server.log_tail(50), 15,
                       "the log says what the node waits for")
            status = first.call("CLUSTER", "STATUS")
            require("has yet to join" in str(status), f"CLUSTER STATUS says {status}")
            cluster.nodes[2].start()
            cluster.wait_ready(15)


@check(timeout=60, shards=(1,), only="fulmar")
def ping_ready(context):
    """`fulmar ping --ready` succeeds on a single server and a ready node, and says why a new node is not ready."""
    def require_ping(port, flags, want, words):
        code, got, errors = output_of("env", f"FULMAR_PORT={port}", context.server, "ping", *flags)
        require(code == want and words in got.decode() + errors, f"ping {flags}: exit code {code}: {got} {errors}")

    with context.serve() as server:
        require_ping(server.port, ["--ready"], 0, "PONG")
    with Cluster(context, 2, start=False) as cluster:
        first, second = cluster.nodes
        first.start()
        require_ping(first.port, ["--ready"], 3, "yet to join")
        require_ping(first.port, [], 0, "PONG")
        second.start()
        cluster.wait_ready()
        require_ping(first.port, ["--ready"], 0, "PONG")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def founded_once(context):
    """A founder that restarts without its directory rejoins its cluster instead of founding another."""
    with Cluster(context, 3) as cluster:
        keys = [b"key:%d" % i for i in range(500)]
        write_all(cluster, keys, wait=1)
        founder = cluster.nodes[0]
        name = founder.call("CLUSTER", "MYID")
        founder.kill()
        wait_until(lambda: founder not in cluster.owners(cluster.nodes[1]), 10, "a failover")
        os.rename(founder.directory, founder.directory + ".lost")
        founder.start()
        cluster.wait_ready()
        require(founder.call("CLUSTER", "MYID") != name, "a lost directory is a new id")
        require(len(cluster.owners(founder)) == 3, "it is alone")
        require_all(cluster, keys, what="after the founder's return")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def two_clusters_stay_two(context):
    """A node of one cluster that is told to join another keeps apart; data is not mixed."""
    with Cluster(context, 2) as one, Cluster(context, 2) as other:
        one.nodes[0].call("SET", "whose", "one")
        other.nodes[0].call("SET", "whose", "other")
        stranger = one.nodes[1]
        stranger.terminate()
        stranger.flags["join"] = ",".join(node.join_address for node in [*other.nodes, *one.nodes])
        stranger.start()
        time.sleep(PATIENCE_SECONDS)
        for cluster, value in ((one, b"one"), (other, b"other")):
            cluster.wait_ready()
            for node in cluster.nodes:
                require(node.call("GET", "whose") == value, f"{node} mixes the clusters up")
        require(not names_of(one.nodes[0]) & names_of(other.nodes[0]), "they know each other")


@check(timeout=60, shards=(1,), only="fulmar")
def at_the_address_of_another_clusters_member(context):
    """A new node joins its own cluster, although another with the same secret has found it first."""
    with Cluster(context, 2) as old, Cluster(context, 2, start=False) as new:
        gone, (founder, joiner) = old.nodes[0], new.nodes
        gone.kill()
        founder.flags.update(join=None, bootstrap_expect=None)
        joiner.flags.update(join=founder.join_address, bootstrap_expect=None)
        joiner.cluster_port = gone.cluster_port
        joiner.start()
        time.sleep(PATIENCE_SECONDS)
        founder.start()
        new.wait_ready(owners=2)
        require(not names_of(old.nodes[1]) & names_of(joiner), "they know each other")
        # It could not drain.
        old.nodes[1].kill()


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def another_secret(context):
    """A node with a wrong cluster secret, or none, cannot join."""
    with Cluster(context, 2) as cluster:
        cluster.nodes[0].call("SET", "k", "v")
        for secret in (cluster.file("wrong", "guessed"), None):
            stranger = cluster.make_node()
            stranger.flags.update(cluster_secret_file=secret, bootstrap_expect=None)
            stranger.start(wait=False)
            wait_until(lambda node=stranger: "secret" in node.server.log_tail(200).lower(), 15, "its log names the secret")
            end = time.monotonic() + PATIENCE_SECONDS
            while time.monotonic() < end and stranger.is_running:
                require(not stranger.is_ready(), "it is ready")
                require(stranger.metrics().get("fulmar_cluster_ready") == 0, "its metrics raise no alert")
                time.sleep(0.1)
            for node in cluster.nodes[:2]:
                require(node.map_address in names_of(node), f"{node} does not name itself")
                require(stranger.map_address not in names_of(node), f"{node} takes it for a member")
                require(node.call("GET", "k") == b"v", f"{node} does not serve")
            if stranger.is_running:
                stranger.kill()
        cluster.wait_ready(owners=2)


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_directory_in_use(context):
    """Two processes never share a node's directory; the first is not disturbed."""
    with Cluster(context, 2) as cluster:
        twin = cluster.make_node()
        twin.directory = cluster.nodes[0].directory
        refuses(context, twin.directory.lower(), command=twin.command())
        cluster.wait_ready(owners=2)
        # The directory is free again as soon as the process is gone, however it ended.
        cluster.nodes[0].kill()
        cluster.nodes[0].start()
        cluster.wait_ready()


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def an_outdated_directory(context):
    """A node whose directory is rolled back by one or more starts rejoins, and the cluster keeps its keys."""
    with Cluster(context, 3) as cluster:
        keys = [b"key:%d" % i for i in range(500)]
        write_all(cluster, keys, wait=1)
        node = cluster.nodes[1]
        copy = shutil.copytree(node.directory, node.directory + ".copy")
        for is_rolled_back in False, True, False, True:
            node.kill()
            if is_rolled_back:
                shutil.rmtree(node.directory)
                shutil.copytree(copy, node.directory)
            node.start()
            cluster.wait_ready()
            require_all(cluster, keys, node=node, what=f"rolled back: {is_rolled_back}")
        cluster.verify()


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_copied_directory(context):
    """A second process with a copy of a node's directory takes that node's place. The first exits, instead of serving alone."""
    with Cluster(context, 3) as cluster:
        keys = [b"key:%d" % i for i in range(500)]
        write_all(cluster, keys, wait=1)
        original, copy = cluster.nodes[1], cluster.make_node()
        shutil.copytree(original.directory, copy.directory)
        for first, second in (original, copy), (copy, original):
            second.start()
            code = first.server.wait(15)
            require(code == 6 and first.log_lines("a later start of this node"), f"exit code {code}:\n{first.server.log_tail()}")
            cluster.wait_ready()
            require_all(cluster, keys, node=second, what=f"through {second}")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_node_that_its_copy_replaces_saves_its_keys(context):
    with saving_cluster(context, 3, replicas=0, eviction="noeviction") as cluster:
        keys = [b"key:%d" % i for i in range(500)]
        write_all(cluster, keys)
        original, copy = cluster.nodes[1], cluster.make_node()
        shutil.copytree(original.directory, copy.directory)
        copy.start()
        require(original.server.wait(15) == 6, original.server.log_tail())
        cluster.wait_ready()
        copy.terminate()
        original.start()
        with original.connect() as link:
            wait_until(lambda: link.call("EXISTS", *keys) == len(keys), 30, "its keys are back")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def two_nodes_survive_either(context):
    """Two nodes: if either is lost, the other takes over within 2 s, and no replicated key is lost."""
    with Cluster(context, 2) as cluster:
        keys = [b"key:%d" % i for i in range(500)]
        write_all(cluster, keys, wait=1)
        for lost in cluster.nodes:
            left = next(node for node in cluster.nodes if node is not lost)
            lost.kill()
            started = time.monotonic()
            wait_until(lambda node=left: cluster.owners(node) == [node], 10,
                       f"{left} owns everything", 0.02)
            took = time.monotonic() - started
            context.note(f"{lost} lost: {left} owns everything after {took:.2f} s")
            context.target(took <= 2.0, f"{left} owns everything only after {took:.2f} s")
            require_all(cluster, keys, node=left, what=f"{lost} lost")
            require(left.call("SET", "alone", "v") == b"OK", "a write to the one that is left")
            lost.start()
            cluster.wait_ready()
            require_all(cluster, keys, node=lost, what=f"{lost} back")
        cluster.verify()


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def all_restart(context):
    """All nodes are killed and restart with their directories: they soon form the same cluster, empty."""
    with Cluster(context, 3) as cluster:
        names = {node.call("CLUSTER", "MYID") for node in cluster.nodes}
        before = cluster.slots()
        cluster.nodes[0].call("SET", "k", "v")
        # A kill takes a while, in which the others would begin a failover.
        for node in cluster.nodes:
            node.pause()
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            node.start(wait=False)
        took = cluster.wait_ready(15)
        require({node.call("CLUSTER", "MYID") for node in cluster.nodes} == names, "other ids")
        require(cluster.slots() == before, "the ranges are elsewhere")
        require(cluster.nodes[1].call("SET", "k", "w") == b"OK", "it does not serve")
        context.note(f"all ready {took:.1f} s after all were killed")


BAD_FLAGS = [
    ("--cluster", ["--weight", "2"]),
    ("--weight", ["--cluster", "--weight", "0"]),
    ("--replicas", ["--cluster", "--replicas", "4"]),
    ("--bootstrap-expect", ["--cluster", "--bootstrap-expect", "3"]),
    ("--join", ["--cluster", "--join", "nohost"]),
    ("--join", ["--cluster", "--join", "localhost:99999"]),
    ("--announce", ["--cluster", "--announce", "a b"]),
    ("--announce", ["--cluster", "--bind", "0.0.0.0"]),
    ("--zone", ["--cluster", "--zone", "z" * 100]),
    ("/nonexistent/secret", ["--cluster", "--cluster-secret-file", "/nonexistent/secret"]),
    ("/proc/nowhere", ["--cluster", "--node-dir", "/proc/nowhere"]),
    ("/dev/null", ["--cluster", "--node-dir", "/dev/null"]),
]


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def bad_flags(context):
    """Invalid flags and unusable paths give a one-line error that names them."""
    for word, flags in BAD_FLAGS:
        first = free_block()
        refuses(context, word, command=[
            context.server, "serve", "--port", str(first), "--http-port", str(first + 3),
            "--max-memory", "64MiB", *flags])


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def taken_ports(context):
    """If the cluster port or the replica-read port is in use, the error names the port."""
    with Cluster(context, 2) as cluster:
        for name in ("cluster_port", "replica_port"):
            node, other = cluster.make_node(), cluster.nodes[0]
            node.flags["bootstrap_expect"] = None
            port = other.cluster_port if name == "cluster_port" else other.port
            if name == "cluster_port":
                node.cluster_port = port
            else:
                node.port = port - 1
            refuses(context, str(port), command=node.command())
        cluster.wait_ready(owners=2)


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="cluster_start"))
