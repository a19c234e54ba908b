"""A busy node keeps its ranges and its links, a hung one loses them, and replicas stay close."""

import contextlib
import ctypes
import os
import pathlib
import select
import time

from checks import check
from cluster import Cluster, slot_of
from harness import Skip, require, wait_until
from resp import Connection, encode

PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT, WAIT_ALL = 17, 0x4206, 0x4207, 0x40000000
KEY = b"{0}"


@contextlib.contextmanager
def stuck_core(node):
    """Stops the thread of its first core, which to all others looks like one very long command."""
    tasks = pathlib.Path(f"/proc/{node.pid}/task").iterdir()
    thread = min(int(task.name) for task in tasks if (task / "comm").read_text() == "fulmar-1\n")
    ptrace = ctypes.CDLL(None).ptrace
    if ptrace(PTRACE_SEIZE, thread, None, None):
        raise Skip("ptrace is not allowed")
    ptrace(PTRACE_INTERRUPT, thread, None, None)
    try:
        wait_until(lambda: os.waitpid(thread, WAIT_ALL | os.WNOHANG)[0], 10, f"the core of {node} stands still", 0.001)
        yield
    finally:
        ptrace(PTRACE_DETACH, thread, None, None)


def roles(cluster):
    """The primary of KEY, its replica, and the third node. A given node need not be the replica of any range of another."""
    holders = cluster.holders()[slot_of(KEY)]
    return *holders, *(node for node in cluster.nodes if node not in holders)


def key_without(cluster, node, primary):
    """A key of which `node` has no copy; one of `primary` if there is any."""
    holders, keys = cluster.holders(), map(str, range(10_000))
    return min((key for key in keys if node not in holders[slot_of(key)]), key=lambda key: holders[slot_of(key)][0] is not primary)


def has_reply(link, seconds):
    return bool(select.select([link.socket], [], [], seconds)[0])


def deaths(cluster):
    return sum(len(node.log_lines("considered dead")) for node in cluster.live())


@check(timeout=120, only="fulmar")
def slow_pipeline_takes_turns(context):
    """Another client sees a pipeline of fewer than 128 slow commands half done."""
    with context.serve() as server, Connection(server.port, 100) as slow, Connection(server.port, 100) as other:
        slow.ok("SADD", "set", *range(10_000))
        slow.send((encode("SUNIONSTORE", "union", "set") + encode("INCR", "done")) * 40)
        seen = set()
        while b"40" not in seen:
            seen.add(other.call("MGET", "done", "set", "union")[0])
        require(len(seen) > 2, f"the other client saw only {seen}")


@check(timeout=90, shards=(1,), only="fulmar")
def commands_wait_for_a_busy_node(context):
    """For longer than any time-out of commands and links, and with more bytes than the sockets take."""
    with Cluster(context, 3) as cluster:
        busy, third, entry = roles(cluster)
        key, value = KEY, b"v" * 100_000
        with entry.connect(30) as link, third.connect(30) as bulk:
            link.ok("INCR", key)
            with stuck_core(busy):
                link.send(encode("INCR", key) * 20)
                bulk.send(encode("RPUSH", key + b"list", value) * 30)
                time.sleep(6)
            replies = [link.reply() for _ in range(20)] + [bulk.reply() for _ in range(30)]
        require(replies == [*range(2, 22), *range(1, 31)], f"the replies are {replies}")
        require(not deaths(cluster), "there was a failover")
        cluster.verify()


@check(timeout=90, shards=(1,), only="fulmar")
def hung_core_loses_its_ranges(context):
    with Cluster(context, 3, hang_timeout=2) as cluster:
        hung, other, _ = cluster.nodes
        key = cluster.key_of(hung)
        with stuck_core(hung):
            wait_until(lambda: hung not in cluster.owners(other), 20, "the others take over", 0.1)
            require(hung.log_lines("--hang-timeout"), "its log does not say why")
            wait_until(lambda: other.call("SET", key, "new") == b"OK", 10, "its key is served")
        require(hung.call("GET", key) is not None, "it has answered from its old copy")
        cluster.wait_ready()


@check(timeout=90, shards=(1,), only="fulmar")
def failover_beside_a_busy_node(context):
    """The decision needs the busy node's vote."""
    with Cluster(context, 3) as cluster:
        killed, busy, other = roles(cluster)
        with killed.connect() as link:
            link.ok("SET", KEY, 1)
            require(link.call("WAIT", 1, 5_000) == 1, "no replica")
        with stuck_core(busy):
            killed.kill()
            wait_until(lambda: killed not in cluster.owners(other), 10, "the failover", 0.1)
            require(busy in cluster.owners(other) and not other.provisional(), "the busy node has not voted")
        require(other.call("GET", KEY) == b"1", "the busy node's replica is lost")


@check(timeout=90, shards=(1,), only="fulmar")
def writers_wait_for_a_busy_replica(context):
    """In each way of writing; reads and other ranges go on."""
    with Cluster(context, 3) as cluster, contextlib.ExitStack() as links:
        primary, replica, third = roles(cluster)
        key, free = KEY, key_without(cluster, replica, primary)
        ways = [(node, command) for node in (primary, third) for command in (
            ("INCR", key), ("EXEC",), ("EVAL", "return redis.call('incr', KEYS[1])", 1, key), ("BLPOP", key + b"l", 0.5))]
        writers = [(links.enter_context(node.connect()), command) for node, command in ways]
        for link, command in writers:
            if command == ("EXEC",):
                link.ok("MULTI"), link.ok("INCR", key)
        large = links.enter_context(primary.connect())
        large.ok("SADD", key + b"set", *range(10_000)), large.ok("RPUSH", key + b"l", 1, 2, 3), large.ok("WAIT", 1, 5_000)
        with stuck_core(replica):
            time.sleep(0.6)
            large.send(encode("SUNIONSTORE", key + b"union", key + b"set"))
            require(not has_reply(large, 1), "a large write is confirmed that the replica lacks")
            for link, command in writers:
                link.send(encode(*command))
            time.sleep(3.2)
            early = [command for link, command in writers if has_reply(link, 0)]
            require(not early, f"answered while the replica lags: {early}")
            require(primary.call("GET", key) is None and primary.call("INCR", free) == 1, "other commands wait")
            require(primary.call("BLPOP", key + b"empty", 0.1) is None, "a timeout does not count")
            with primary.connect() as gone:
                gone.send(encode("BLPOP", key + b"l", 0))
            time.sleep(0.2)
        replies = [link.reply() for link, _ in writers]
        require(large.reply() == 10_000 and primary.call("GET", key) == b"6", f"afterwards: {replies}")
        require(primary.call("LLEN", key + b"l") == 1, "a job was popped for a client that had gone")


@check(timeout=90, shards=(1,), only="fulmar")
def deposed_primary_counts_its_writes(context):
    """Without the bound, writers don't wait."""
    with Cluster(context, 3, max_replica_lag_ms=0) as cluster:
        primary, replica, third = roles(cluster)
        with stuck_core(replica):
            for _ in range(7):
                primary.call("INCR", KEY)
                time.sleep(0.1)
            primary.pause()
            wait_until(lambda: primary not in cluster.owners(third), 10, "the failover", 0.1)
            primary.resume()
            wait_until(lambda: primary.log_lines("gives up 7 confirmed writes"), 10, "the log has the count", 0.1)
        # It is published after the line is logged.
        count = wait_until(lambda: primary.metrics()["fulmar_cluster_writes_given_up_total"], 10, "the metric has a count")
        require(count == 7, f"the metric is {count}")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def resting_client_moves_to_its_core(context):
    """Its commands are slow and all for one shard, so it may be moved while it rests."""
    with Cluster(context, 1) as cluster:
        cluster.nodes[0].call("SADD", "set", *range(10_000))
        commands = ([encode("SCARD", "set")] * 100 + [encode("SUNIONSTORE", "set", "set")]) * 12
        for _ in range(6):
            with cluster.nodes[0].connect() as link:
                link.send(b"".join(commands))
                require(all(link.reply() == 10_000 for _ in commands), "a wrong reply")
