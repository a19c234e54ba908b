"""What the checks of this folder share."""

import contextlib
import os

from cluster import Cluster
from harness import wait_until
from keeping.data import send_all
from keeping.nodes import start_with_snapshots

LAYOUTS = ("spread", "whole")


@contextlib.contextmanager
def saving_cluster(context, count, **flags):
    with Cluster(context, count, start=False, **flags) as cluster:
        start_with_snapshots(cluster)
        yield cluster


def by_role(cluster, key="key"):
    """The primary of a key, its replicas, and then the other nodes."""
    from_slot = cluster.holders()[cluster.live()[0].call_cluster("KEYSLOT", key)]
    return [*from_slot, *(node for node in cluster.nodes if node not in from_slot)]


def write(node, commands, replicas=0):
    with node.connect(timeout=30) as link:
        send_all(link, [*commands, ("WAIT", replicas, 10_000)])


def total(cluster, name):
    """A counter of the cluster, over all live nodes."""
    return sum(node.metrics()[f"fulmar_cluster_{name}_total"] for node in cluster.live())


def kept_file(node):
    node.call("SAVE", timeout=30)
    path = f"{node.flags['snapshot_dir']}/cache.snapshot.refused"
    return path if os.path.exists(path) else None


def cut_off(cluster, *nodes):
    """Parts some nodes from the others, and waits until both sides have noticed."""
    others = [one for one in cluster.nodes if one not in nodes]
    cluster.network.partition([one.index for one in nodes], [one.index for one in others])
    wait_until(lambda: all(one.provisional() for one in nodes), 15, "the minority misses its quorum", 0.05)
    wait_until(lambda: len(others[0].status()["members"]) == len(others), 15, "the minority is removed", 0.1)
    cluster.wait_ready(nodes=others, copies=0)
