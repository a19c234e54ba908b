"""Clients learn the zones where Valkey 9.1 reports them, and real GLIDE reads in its own."""

import asyncio
import contextlib
import itertools

from checks import check
from cluster import Cluster, fields
from harness import Skip
from redis_py import equal
from resp import Connection
from sentinel.failover import ONCE
from surroundings.clients import record

KEYS = [f"key:{number}" for number in range(300)]


def zone_of(node):
    return f"zone-{node.index}"


@contextlib.contextmanager
def three_zones(context, **flags):
    with Cluster(context, 3, replicas=2, start=False, **flags) as cluster:
        for node in cluster.nodes:
            node.flags["zone"] = zone_of(node)
        cluster.start()
        yield cluster


def own_zone(link, protocol):
    """What HELLO, INFO and CONFIG GET say."""
    return (record(link.ok("HELLO", protocol)).get("availability_zone"),
            fields(link.ok("INFO", "server")).get("availability_zone"),
            record(link.ok("CONFIG", "GET", "availability-zone")).get("availability-zone"))


def zones_in_map(link):
    """Each port of CLUSTER SLOTS and CLUSTER SHARDS, with its zone."""
    for _, _, *nodes in link.ok("CLUSTER", "SLOTS"):
        yield from ((port, record(more).get("availability-zone")) for _, port, _, more in nodes)
    for shard in map(record, link.ok("CLUSTER", "SHARDS")):
        yield from ((node["port"], node.get("availability-zone")) for node in map(record, shard["nodes"]))


@check(timeout=20, **ONCE)
def a_server_without_a_zone(context):
    with context.serve() as server, Connection(server.port) as link:
        equal(own_zone(link, 3), (None, "", ""), "HELLO, INFO and CONFIG GET")


@check(timeout=60, **ONCE)
def nodes_name_their_zones(context):
    with three_zones(context) as cluster:
        for node, protocol in itertools.product(cluster.nodes, (2, 3)):
            for port in (node.port, node.replica_port, node.client_port):
                with Connection(port) as link:
                    equal(own_zone(link, protocol), (zone_of(node),) * 3, f"HELLO, INFO and CONFIG GET at {port}")
                    for named, zone in zones_in_map(link):
                        equal(zone, zone_of(cluster.node_at(node.host, named)), f"the map's zone of {named}")


def hits_at(node):
    """The reads that it has served itself. cmdstat_get also counts those that it forwards."""
    return int(node.info("stats")["keyspace_hits"])


async def read_in_zone(nodes, home, ports=None):
    """Reads each key once from the zone of `home`; returns how many reads each node served. A standalone client gets `ports`."""
    try:
        import glide
    except ImportError:
        raise Skip("valkey-glide is not installed") from None
    # Plain AZ_AFFINITY prefers a replica in another zone to the primary in its own.
    options = {"request_timeout": 10_000, "read_from": glide.ReadFrom.AZ_AFFINITY_REPLICAS_AND_PRIMARY, "client_az": zone_of(home)}
    if ports:
        addresses = [glide.NodeAddress(node.host, port) for node, port in zip(nodes, ports, strict=True)]
        client = await glide.GlideClient.create(glide.GlideClientConfiguration(addresses, **options))
    else:
        addresses = [glide.NodeAddress(nodes[0].host, nodes[0].map_port)]
        client = await glide.GlideClusterClient.create(glide.GlideClusterClientConfiguration(addresses, **options))
    try:
        before = {node: hits_at(node) for node in nodes}
        for key in KEYS:
            equal(await client.get(key), key.encode(), key)
        return {node: count for node in nodes if (count := hits_at(node) - before[node])}
    finally:
        await client.close()


@check(timeout=60, **ONCE)
def glide_reads_at_the_nodes_of_its_zone(context):
    for layout in ("spread", "whole"):
        with three_zones(context, layout=layout) as cluster, cluster.nodes[0].connect() as link:
            for key in KEYS:
                link.ok("SET", key, key)
            equal(link.ok("WAIT", 2, 8000), 2, "WAIT")
            for home in cluster.nodes:
                equal(asyncio.run(read_in_zone(cluster.nodes, home)), {home: len(KEYS)}, f"reads in {layout}")
                if layout == "whole":
                    primary = cluster.owner_of(KEYS[0])
                    ports = [node.port if node is primary else node.replica_port for node in cluster.nodes]
                    equal(asyncio.run(read_in_zone(cluster.nodes, home, ports)), {home: len(KEYS)}, "reads of the standalone client")
