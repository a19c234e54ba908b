"""What a cluster reports while a dead node is away, and when that node or its replacement is ready."""

import os
import shutil
import time

from checks import check
from cluster import Cluster
from harness import wait_until
from keeping.data import send_all
from keeping.nodes import ONCE
from redis_py import equal


@check(timeout=60, **ONCE)
def a_replacement_that_joins_before_the_failover_is_filled(context):
    with Cluster(context, 3, rebuild_delay=600) as cluster:
        node = cluster.nodes[2]
        node.kill()
        shutil.rmtree(node.directory)
        node.start(wait=False)
        cluster.wait_ready()


@check(timeout=120, **ONCE)
def a_ready_node_means_that_no_copy_is_missing(context):
    """The survivors have begun to replace the dead node's copies, and have no room for all."""
    with Cluster(context, 3, max_memory="32MiB", eviction="noeviction", share="default CONFIRM replicas") as cluster:
        with cluster.nodes[0].connect(30) as link:
            send_all(link, (("RPUSH", number % 100, *(os.urandom(1_000) for _ in range(10))) for number in range(3_200)))
        for node in cluster.nodes:
            node.kill()
            time.sleep(2)
            node.start(wait=False)
            wait_until(lambda node=node: node.listens() and node.http("/-/readyz")[0] == 200, 30, f"{node} is ready")
            equal(node.status()["shortage"]["copies"], 0, "ranges with one copy")
            cluster.wait_ready()


@check(timeout=60, **ONCE)
def a_dead_member_is_not_blamed_on_certificates(context):
    with Cluster(context, 2, minority="refuse") as cluster:
        dead, other = cluster.nodes
        key = cluster.key_of(dead)
        dead.kill()
        for _ in range(16):
            other.call("GET", key)
            time.sleep(0.5)
            equal(other.status()["unreachable"], [], "unreachable members")
        other.kill()
