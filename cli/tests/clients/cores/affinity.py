"""A connection whose commands belong to one shard moves to that shard's core."""

import contextlib
import itertools

from checks import check
from cluster import RANGE_SLOTS, Cluster, slot_of
from cluster_data import pipeline
from harness import require, wait_until
from resp import Connection


def keys_at(core, cores_count):
    keys = (f"key:{number}" for number in itertools.count())
    return (key for key in keys if slot_of(key) // RANGE_SLOTS % cores_count == core)


def follows(link, keys, before=()):
    """Counts in the key of each core in turn, with nothing lost or reordered, until the connection is there."""
    counts = dict.fromkeys(keys, 0)

    def is_at(core, key):
        for depth in (1, 1, 1, 5) * 5:
            expected = list(range(counts[key] + 1, counts[key] + depth + 1))
            replies = pipeline(link, [*before, *[("INCR", key)] * depth])
            require(replies[len(before):] == expected, f"{key} is not counted right")
            counts[key] += depth
        return link.ok("CLIENT", "CORE") == [core, len(keys)]

    for core, key in 2 * list(enumerate(keys)):
        wait_until(lambda core=core, key=key: is_at(core, key), 15, f"the connection moves to core {core}")


def stays(link, commands):
    core = link.ok("CLIENT", "CORE")
    for _ in range(5):
        for command in commands * (100 // len(commands)):
            link.ok(*command)
        link.ok("DEBUG", "SLEEP", 0.1)
        require(link.ok("CLIENT", "CORE") == core, "the connection has moved")


@check(timeout=60, shards=(2, 4), only="fulmar")
def at_one_server(context):
    """With a name, a subscription and a watched key, which all stay."""
    count = context.configuration.shards
    keys = [next(keys_at(core, count)) for core in range(count)]
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as other:
        link.ok("HELLO", 3, "SETNAME", "mover")
        link.send(b"SUBSCRIBE news\r\n")
        link.frame()
        link.ok("WATCH", "watched")
        follows(link, keys)
        stays(link, [("GET", key) for key in keys])
        require(other.ok("PUBLISH", "news", "m") == 1 and b"news" in repr(link.frame()).encode(), "it hears its channel")
        other.ok("SET", "watched", 1)
        require(pipeline(link, [("CLIENT", "GETNAME"), ("MULTI",), ("EXEC",)])[::2] == [b"mover", None], "its state is kept")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def behind_a_late_reply(context):
    """A connection that is nearly always waiting for a reply moves once that is sent."""
    with context.serve() as server, Connection(server.port) as link:
        follows(link, [next(keys_at(core, 2)) for core in range(2)], before=[("BLPOP", "empty", 0.02)])


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def in_a_cluster(context):
    """Not once it has used its core's links to other nodes."""
    with Cluster(context, 2) as cluster, contextlib.ExitStack() as stack:
        node, other = cluster.nodes
        cluster.wait_still(node)
        owners = cluster.slots()
        keys = [next(key for key in keys_at(core, 2) if owners[slot_of(key)] is node) for core in range(2)]
        follows(stack.enter_context(node.connect()), keys)
        for first in ("SET", cluster.key_of(other), 1), ("PUBLISH", "news", "m"), ("EVAL", "redis.call('publish', 1, 2)", 0):
            link = stack.enter_context(node.connect())
            link.ok(*first)
            stays(link, [("GET", keys[1 - link.ok("CLIENT", "CORE")[0]])])
