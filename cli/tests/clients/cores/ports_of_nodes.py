"""With --core-ports, each core is a primary for cluster clients."""

import collections
import contextlib

from checks import check
from cluster import RANGE_SLOTS, Cluster, slot_of
from harness import require, wait_until
from redis_py import equal
from resp import Connection

KEYS = [f"key:{number}" for number in range(400)]


def scan(link):
    cursor, keys = link.ok("SCAN", 0, "COUNT", 7)
    while cursor != b"0":
        cursor, more = link.ok("SCAN", cursor, "COUNT", 7)
        keys += more
    return keys


def each_core_has_its_keys(cluster, stack):
    """Returns a connection and the keys of each core."""
    owners, by_port = cluster.slots(), collections.defaultdict(list)
    for key in KEYS:
        slot = slot_of(key)
        by_port[owners[slot].client_port + 1 + slot // RANGE_SLOTS % 2].append(key.encode())
    cores = []
    for number, (port, keys) in enumerate(sorted(by_port.items())):
        link = stack.enter_context(Connection(port))
        equal(link.ok("CLIENT", "CORE"), [number % 2, 2], "the core of a port")
        script = link.ok("EVAL", "return redis.call('keys', '*')", 0)
        equal([sorted(found) for found in (link.ok("KEYS", "*"), scan(link), script)], [sorted(keys)] * 3, "its keys")
        require(link.ok("DBSIZE") == len(keys) and link.ok("RANDOMKEY") in keys, "DBSIZE and RANDOMKEY")
        own = [line for line in link.ok("CLUSTER", "NODES").decode().splitlines() if "myself" in line]
        require(len(own) == 1 and own[0].startswith(f"{link.ok('CLUSTER', 'MYID').decode()} 127.0.0.1:{port}@"), own)
        cores.append((link, keys))
    return cores


def serves_redis_py(context, count):
    from redis.cluster import RedisCluster

    with Cluster(context, count, core_ports=True) as cluster, contextlib.ExitStack() as stack:
        node = cluster.nodes[0]
        cluster.wait_still(node)
        client = stack.enter_context(RedisCluster(node.host, node.port))
        equal(len(client.get_primaries()), 2 * count, "primaries")
        for key in KEYS:
            client.set(key, 1)
        equal(sorted(key.decode() for key in client.scan_iter()), sorted(KEYS), "SCAN at all primaries")
        equal([client.dbsize(target_nodes="primaries"), node.call("DBSIZE")], [len(KEYS)] * 2, "DBSIZE")
        borrowed = [value for name, value in node.metrics().items() if "borrows_total" in name]
        require(borrowed and not any(borrowed), f"commands have changed cores: {borrowed}")
        (first, first_keys), (second, second_keys), *others = each_core_has_its_keys(cluster, stack)
        for link, keys in others[-1:]:
            equal(first.call("GET", keys[0]), f"MOVED {slot_of(keys[0])} 127.0.0.1:{link.socket.getpeername()[1]}", "MOVED")
        seed = stack.enter_context(node.connect())
        own = next(line for line in seed.ok("CLUSTER", "NODES").decode().splitlines() if "myself" in line)
        require(f":{node.client_port + 1}@" in own, own)
        equal(seed.ok("DBSIZE"), stack.enter_context(Connection(node.client_port + 1)).ok("DBSIZE"), "the keys of the core that a connection is told it is at")
        subscriber = stack.enter_context(Connection(first.socket.getpeername()[1]))
        subscriber.call("SUBSCRIBE", "__keyevent@0__:set")
        equal([link.ok("PUBSUB", "NUMSUB", "__keyevent@0__:set")[1] for link in (first, second)], [1, 0], "NUMSUB")
        node.call("CONFIG", "SET", "notify-keyspace-events", "E$")
        first.ok("DEBUG", "SLEEP", 0.3)
        for key in second_keys[0], first_keys[0]:
            client.set(key, 2)
        equal(subscriber.reply()[2], first_keys[0], "only its core's events")
        second.ok("FLUSHALL")
        wait_until(lambda: node.call("DBSIZE") == len(KEYS) - len(second_keys), 15, "FLUSHALL covers one core")
        if others:
            cluster.verify()


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def one(context):
    """A single server."""
    serves_redis_py(context, 1)


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def three(context):
    """With replicas."""
    serves_redis_py(context, 3)
