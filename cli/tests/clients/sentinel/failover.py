"""What the Sentinel port tells, and real clients that follow it to a new master."""

import contextlib
import itertools
import os
import sys
import time
from pathlib import Path

from checks import check
from cluster import Cluster
from cluster_clients import npm_folder
from harness import Server, require, wait_until
from redis_py import equal
from resp import Connection

WRITER = Path(__file__).with_name("writer")
ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}


@contextlib.contextmanager
def three_sentinels(context, **flags):
    with Cluster(context, 3, start=False, **flags) as cluster:
        for node in cluster.nodes:
            node.flags["sentinel_port"] = node.port + 5
        cluster.start()
        yield cluster


def ask(node, *args):
    with Connection(node.flags["sentinel_port"]) as link:
        return link.ok(*args)


def fields(reply):
    return {name.decode(): value for name, value in zip(reply[::2], reply[1::2], strict=True)}


def master_of(cluster):
    host, port = ask(cluster.live()[0], "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
    return cluster.node_at(host.decode(), int(port))


@check(timeout=60, **ONCE)
def the_port_is_a_sentinel(context):
    """It says so and names its like. The RESP port does neither."""
    with three_sentinels(context) as cluster:
        node, *others = cluster.nodes
        equal(ask(node, "ROLE"), [b"sentinel", [b"mymaster"]], "ROLE")
        equal(fields(ask(node, "HELLO", 2))["mode"], b"sentinel", "HELLO")
        host, port = master_of(cluster).address
        for line in ("redis_mode:sentinel", f"master0:name=mymaster,status=ok,address={host}:{port},slaves=0,sentinels=3"):
            require(line in ask(node, "INFO").decode().splitlines(), f"INFO lacks {line}")
        equal((node.call("ROLE")[0], node.info("server")["redis_mode"]), (b"master", "cluster"), "the RESP port")
        require(ask(node, "SENTINEL", "CKQUORUM", "mymaster").startswith(b"OK 3 usable"), "no quorum")
        equal(ask(node, "SENTINEL", "REPLICAS", "mymaster"), [], "no node of a spread cluster is a replica of all keys")

        def named():
            return {one["runid"]: int(one["port"]) for one in map(fields, ask(node, "SENTINEL", "SENTINELS", "mymaster"))}

        ports = {ask(other, "SENTINEL", "MYID"): other.flags["sentinel_port"] for other in others}
        wait_until(lambda: named() == ports, 10, "the other Sentinels are named with their ports")


@check(timeout=60, **ONCE)
def a_dead_master_is_flagged_and_announced(context):
    with three_sentinels(context) as cluster:
        victim = master_of(cluster)
        other = next(node for node in cluster.nodes if node is not victim)

        def flags():
            return fields(ask(other, "SENTINEL", "MASTER", "mymaster"))["flags"]

        with Connection(other.flags["sentinel_port"], 30) as listener, other.connect(30) as application:
            listener.ok("PSUBSCRIBE", "*")
            application.ok("PSUBSCRIBE", "*")
            equal(flags(), b"master", "flags of a live master")
            victim.kill()
            wait_until(lambda: flags() == b"master,disconnected", 10, "the master is flagged before it is replaced")
            events = [b" ".join(listener.reply()[2:]).decode() for _ in range(3)]
            old = f"mymaster {victim.host} {victim.port}"
            new = b" ".join(ask(other, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")).decode()
            equal(events, [f"+sdown master {old}", f"+odown master {old} #quorum 2/2", f"+switch-master {old} {new}"], "events")
            equal(application.reply()[2], b"+switch-master", "the first event at the RESP port")
            wait_until(lambda: flags() == b"master", 10, "the new master has no flag")
            # After a stall of its own, a node gives all others a new chance to be heard.
            other.pause()
            time.sleep(1)
            other.resume()
            for _ in range(50):
                require(ask(other, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1] != b"%d" % victim.port, "the dead master is back")
                time.sleep(0.01)


@check(timeout=60, **ONCE)
def replicas_are_replicas(context):
    """In the layout `whole`, the one that is named says so, reads all keys and refuses writes. Its successor is announced."""
    with three_sentinels(context, layout="whole") as cluster:
        (_, _, primary, (replica,)), = cluster.map()
        standby, = set(cluster.nodes) - {primary, replica}
        equal(master_of(cluster), primary, "the master")
        named, = map(fields, ask(standby, "SENTINEL", "REPLICAS", "mymaster"))
        with primary.connect() as writer, Connection(int(named["port"])) as link:
            for command in (("SELECT", 2), ("MSET", "a", 1, "b", 2, "c", 3), ("WAIT", 1, 10_000)):
                writer.ok(*command)
            equal(link.call("ROLE")[:4], [b"slave", primary.host.encode(), primary.port, b"connected"], "ROLE")
            require(b"role:slave" in link.call("INFO"), "INFO names another role")
            link.ok("SELECT", 2)
            equal((link.call("MGET", "a", "b", "c"), link.call("DBSIZE")), ([b"1", b"2", b"3"], 3), "reads")
            equal(link.call("EVAL", "return #redis.call('KEYS', '*')", 0), 3, "a script that reads")
            equal(replica.info("cluster")["cluster_forwards_sent"], "0", "forwarded reads")
            for write in (("SET", "a", 2), ("FLUSHALL",), ("BLPOP", "list", 1), ("EVAL", "return redis.call('DEL', 'a')", 0)):
                require(str(reply := link.call(*write)).startswith("READONLY"), f"{write}: {reply}")
        with Connection(standby.flags["sentinel_port"], 30) as listener:
            listener.ok("SUBSCRIBE", "+slave")
            primary.kill()
            host, port = standby.host, standby.replica_port
            equal(listener.reply()[2].decode(), f"slave {host}:{port} {host} {port} @ mymaster {replica.host} {replica.port}", "+slave")
        flags = {int(one["port"]): one["flags"] for one in map(fields, ask(standby, "SENTINEL", "REPLICAS", "mymaster"))}
        equal(flags, {standby.replica_port: b"slave", primary.replica_port: b"s_down,slave,disconnected"}, "the replicas afterwards")


@check(timeout=120, **ONCE)
def clients_outlive_their_master(context):
    """Five libraries write through a kill of the master and a rolling restart."""
    run_clients(context, "spread")


@check(timeout=120, **ONCE)
def clients_read_at_replicas(context):
    """The same in the layout `whole`, where they also read at a replica."""
    os.environ["READ_AT_REPLICA"] = "1"
    run_clients(context, "whole")


def run_clients(context, layout):
    commands = {
        "redis-py": [sys.executable, f"{WRITER}.py"], "redis-rb": ["ruby", f"{WRITER}.rb"], "phpredis": ["php", f"{WRITER}.php"],
        "ioredis": ["node", f"{WRITER}.cjs", npm_folder(), "ioredis"], "node-redis": ["node", f"{WRITER}.cjs", npm_folder(), "redis"],
    }
    with three_sentinels(context, layout=layout) as cluster, contextlib.ExitStack() as running:
        ports = [str(node.flags["sentinel_port"]) for node in cluster.nodes]
        writers = {name: Server.spawn([*command, *ports]) for name, command in commands.items()}
        for writer in writers.values():
            running.callback(writer.kill)
            running.push(lambda failure, *_, writer=writer: failure and print(writer.log_tail(5)))

        def require_writes(when):
            for (name, writer), word in itertools.product(writers.items(), ["wrote", "read"][:1 + (layout == "whole")]):
                count = writer.output("stdout").count(word) + 3
                wait_until(lambda w=writer, word=word, count=count: w.output("stdout").count(word) > count, 30, f"{name} {word} {when}")

        require_writes("at first")
        victim = master_of(cluster)
        with victim.connect() as link:
            link.ok("SET", "before", 1)
            equal(link.call("WAIT", 1, 5_000), 1, "WAIT")
        victim.kill()
        require_writes("after the kill")
        victim.start()
        for node in cluster.nodes:
            cluster.wait_ready()
            node.terminate()
            require_writes(f"without {node}")
            node.start()
        cluster.wait_ready()
        equal(master_of(cluster).call("GET", "before"), b"1", "a confirmed write")
