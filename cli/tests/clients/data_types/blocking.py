"""Clients that wait for elements and entries: on one node, through others, and while their keys move."""

import contextlib
import itertools
import signal
import time

from checks import check
from cluster import Cluster, slot_of
from cluster_data import pipeline
from harness import require, wait_until
from redis_py import equal
from resp import Connection, encode

# In a cluster of three they are not all on one node.
KEYS = ["a", "b", "c", "d", "e", "f"]


class Clients:
    """Connections to the servers in turn."""

    def __init__(self, stack, ports):
        self.stack, self.ports = stack, itertools.cycle(ports)
        self.judges = [stack.enter_context(Connection(port, 10)) for port in ports]
        self.call = self.judges[0].call

    def blocked_count(self):
        return sum(int(link.call("INFO", "clients").split(b"blocked_clients:")[1].split()[0]) for link in self.judges)

    def settle(self, count):
        wait_until(lambda: self.blocked_count() == count, 10, f"{count} clients are blocked", 0.002)

    def block(self, *command):
        """A new connection, once it waits with a command."""
        before, link = self.blocked_count(), self.stack.enter_context(Connection(next(self.ports), 10))
        link.id = link.call("CLIENT", "ID")
        link.send(encode(*command))
        self.settle(before + 1)
        return link


def first_come_first_served(clients):
    links = [clients.block("BLPOP", *KEYS, 0) for _ in range(6)]
    clients.call("RPUSH", "d", *range(4))
    equal([link.reply() for link in links[:4]], [[b"d", b"%d" % number] for number in range(4)])
    # One that comes later does not take what a waiter has been woken for.
    clients.judges[-1].send(encode("RPUSH", "f", "x", "y") + encode("BLPOP", "f", 0.05))
    equal([clients.judges[-1].reply(), clients.judges[-1].reply()], [2, None])
    equal([link.reply() for link in links[4:]], [[b"f", b"x"], [b"f", b"y"]])
    for key in reversed(KEYS):
        clients.call("RPUSH", key, key)
    equal([clients.call("BRPOP", *KEYS, 1)[1].decode() for _ in KEYS], KEYS, "the order of the keys")


def other_types_and_chains(clients):
    members, elements = clients.block("BZPOPMAX", "a", "b", 0), clients.block("BLMPOP", 0, 2, "b", "a", "RIGHT", "COUNT", 2)
    clients.call("RPUSH", "a", 1, 2)
    equal(elements.reply(), [b"a", [b"2", b"1"]])
    clients.call("ZADD", "a", 1.5, "m")
    equal(members.reply(), [b"a", b"m", b"1.5"])
    links = [clients.block("BLMOVE", f"{{t}}{at}", f"{{t}}{at + 1}", "LEFT", "LEFT", 0) for at in range(3)]
    long = b"x" * 300_000
    clients.call("RPUSH", "{t}new", long)
    clients.call("RENAME", "{t}new", "{t}0")
    require([link.reply() for link in links] == [long] * 3 and clients.call("LPOP", "{t}3") == long, "a chain of moves")
    link = clients.block("BLPOP", "c", 0)
    clients.judges[0].send(b"".join(encode(*one) for one in (["MULTI"], ["RPUSH", "c", 1], ["DEL", "c"], ["BLPOP", "c", 0], ["EXEC"])))
    equal([clients.judges[0].reply() for _ in range(5)][-1], [1, 1, None], "in a transaction")
    clients.call("EVAL", "return redis.call('RPUSH', KEYS[1], 'late')", 1, "c")
    equal(link.reply(), [b"c", b"late"])


def ends_without_an_element(clients):
    started = time.monotonic()
    equal(clients.call("BLPOP", *KEYS, 0.15), None)
    require(time.monotonic() - started >= 0.15, "a timeout came early")
    for how, expected in (("TIMEOUT", "None"), ("ERROR", "UNBLOCKED")):
        link = clients.block("BRPOP", *KEYS, 0)
        judge = next(one for one in clients.judges if one.socket.getpeername() == link.socket.getpeername())
        require(b"flags=b " in judge.call("CLIENT", "LIST", "ID", link.id), "CLIENT LIST does not show it")
        equal([judge.call("CLIENT", "UNBLOCK", link.id, how), str(link.reply())[:9]], [1, expected])
        equal([judge.call("CLIENT", "UNBLOCK", link.id), link.call("PING")], [0, b"PONG"])
    gone = [clients.block("BLPOP", *KEYS, 0) for _ in range(3)]
    for link in gone:
        link.send(encode("BLPOP", *KEYS, 0))
        link.close()
    clients.settle(0)
    for key in KEYS:
        equal([clients.call("RPUSH", key, 1), clients.call("BLPOP", key, 5)], [1, [key.encode(), b"1"]], "after clients have gone")


def streams(clients):
    clients.call("XADD", "s", "1-1", "old", 1)
    clients.call("XGROUP", "CREATE", "s", "g", "$")
    readers = [clients.block("XREAD", "BLOCK", 0, "COUNT", 1, "STREAMS", "s", "$") for _ in range(3)]
    workers = [clients.block("XREADGROUP", "GROUP", "g", at, "COUNT", 1, "BLOCK", 0, "STREAMS", "s", ">") for at in range(3)]
    entries = [[[b"s", [[b"2-%d" % at, [b"new", b"1"]]]]] for at in range(2)]
    clients.call("EVAL", "for at = 0, 1 do redis.call('XADD', KEYS[1], '2-' .. at, 'new', 1) end", 1, "s")
    equal([link.reply() for link in readers + workers[:2]], [entries[0]] * 3 + entries)
    clients.settle(1)
    clients.call("XGROUP", "DESTROY", "s", "g")
    equal(str(workers[2].reply())[:7], "NOGROUP")
    clients.call("XGROUP", "CREATE", "s", "g", "$")
    worker = clients.block("XREADGROUP", "GROUP", "g", "w", "BLOCK", 0, "STREAMS", "s", ">")
    reader = clients.block("XREAD", "BLOCK", 0, "STREAMS", "s", "$")
    clients.call("FLUSHALL")
    equal(str(worker.reply())[:7], "NOGROUP", "after a flush")
    for command in (("SET", "s", "text"), ("DEL", "s"), ("XADD", "s", "3-0", "a", 1)):
        time.sleep(0.02)
        clients.call(*command)
    equal(reader.reply(), [[b"s", [[b"3-0", [b"a", b"1"]]]]], "after a value of another type")
    reader = clients.block("XREAD", "BLOCK", 0, "STREAMS", "{new}a", "{new}b", "+", "+")
    clients.call("EVAL", "for at = 0, 1 do redis.call('XADD', KEYS[1], '2-' .. at, 'new', 1) end", 1, "{new}b")
    equal(reader.reply(), [[b"{new}b", entries[1][0][1]]], "only the last entry")


SCENES = (first_come_first_served, other_types_and_chains, ends_without_an_element, streams)


@check(timeout=30)
def on_one_node(context):
    with context.serve() as server, contextlib.ExitStack() as stack:
        for scene in SCENES:
            scene(Clients(stack, [server.port]))


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def in_a_cluster(context):
    """The same through any node. Then the waiters follow their keys through a drain and a failover."""
    with Cluster(context, 4) as cluster, contextlib.ExitStack() as stack:
        for scene in SCENES:
            scene(Clients(stack, [node.port for node in cluster.nodes]))
        for stop in (signal.SIGTERM, signal.SIGKILL):
            owner = cluster.owner_of("jobs")
            clients = Clients(stack, [node.port for node in cluster.live() if node is not owner])
            links = [clients.block("BLPOP", "jobs", *KEYS, 0) for _ in range(4)]
            reader = clients.block("XREAD", "BLOCK", 0, "STREAMS", "{jobs}events", "$")
            owner.signal(stop)
            owner.server.wait(30)
            wait_until(lambda: owner not in cluster.holders()[slot_of("jobs")], 10, "the key has moved")  # noqa: B023
            added = clients.call("XADD", "{jobs}events", "*", "a", 1)
            equal([clients.call("RPUSH", "jobs", *range(4)), reader.reply()[0][1][0][0]], [4, added], stop.name)
            equal(sorted(link.reply()[1] for link in links), [b"0", b"1", b"2", b"3"], stop.name)
            cluster.wait_ready(30)


@check(timeout=60, shards=(1,), only="fulmar")
def groups_in_full_memory(context):
    """Long names cost a pending entry nothing, and a read that runs out of memory returns all that it has delivered."""
    name = "n" * 1_000
    with context.serve(max_memory="32MiB", eviction="noeviction") as server, Connection(server.port, 30) as link:
        pipeline(link, [("XGROUP", "CREATE", key, name, 0, "MKSTREAM") for key in "ab"] + [("XADD", "a", "*", "f", 1)])
        pipeline(link, [("XADD", "b", "*", "f", 1)] * 70_000)
        equal(len(link.call("XREADGROUP", "GROUP", name, name, "COUNT", 20_000, "STREAMS", "b", ">")[0][1]), 20_000)
        for start in range(0, 400_000, 1_000):
            if pipeline(link, [("SET", number, "x" * 200) for number in range(start, start + 1_000)])[-1] != b"OK":
                break
        reply = link.call("XREADGROUP", "GROUP", name, name, "STREAMS", "a", "b", ">", ">")
        got = {key: len(entries) for key, entries in reply} if isinstance(reply, list) else {}
        equal([link.call("XPENDING", key, name)[0] for key in "ab"], [got.get(b"a", 0), 20_000 + got.get(b"b", 0)])


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_client_that_has_gone_behind_its_pipeline_takes_nothing(context):
    with context.serve() as server, Connection(server.port) as link:
        with Connection(server.port) as worker:
            worker.send(encode("BLPOP", "jobs", 0))
            wait_until(lambda: b"blocked_clients:1" in link.ok("INFO", "clients"), 5, "it is blocked")
            worker.send(encode("SET", "key", "x" * 1_000) * 80)
            time.sleep(0.2)
        time.sleep(0.2)
        link.ok("RPUSH", "jobs", "job")
        wait_until(lambda: b"blocked_clients:0" in link.ok("INFO", "clients"), 5, "it has gone")
        equal(link.ok("LLEN", "jobs"), 1)
