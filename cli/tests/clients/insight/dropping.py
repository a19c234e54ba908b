"""DELMATCH and `fulmar drop`."""

import concurrent.futures
import json
import os
import signal
import statistics
import subprocess
import tempfile
import time

from checks import check
from cluster import Cluster
from cluster_clients import run_tool
from harness import Skip, require, wait_until
from insight.prefixes import fill
from memcached.wire import ONCE
from redis_py import equal
from resp import Connection, ErrorReply, encode


@check(timeout=60, only="fulmar")
def one_server(context):
    with context.serve(notify_keyspace_events="Eg") as server, Connection(server.port) as link, Connection(server.port) as other:
        for database in (1, 0):
            link.ok("SELECT", database)
            for form in ("a:%d", "b:%d", "b:%d:x"):
                fill(link, form, range(1_000))
        link.call("SADD", "a:set", *range(2_000))
        link.call("GUARD", "a:locked", "LOCK", 60_000)
        other.call("WATCH", "a:7")
        drop = [context.server, "drop", "--node", f"127.0.0.1:{server.port}"]
        equal(subprocess.run([*drop, "*:*"], capture_output=True, check=False).returncode, 3, "without --force")
        equal([run_tool(*drop, "a:*", "--dry-run"), run_tool(*drop, "a:*"), link.call("DBSIZE")],
              ["would drop 1001 keys\n", "dropped 1001 keys\n", 2_000])
        equal([other.call("MULTI"), other.call("EXEC"), link.call("GUARD", "a:locked", "WAIT", 0)[0]], [b"OK", None, b"compute"])
        other.call("SUBSCRIBE", "__keyevent@1__:del")
        link.ok("ACL", "SETUSER", "some", "on", "nopass", "%W~b:1?", "%R~*", "+del", "+select", "+flushdb", "(~b:2:* +del)", "(~a:* +get)")
        link.ok("ACL", "SETUSER", "safe", "on", "nopass", "~*", "+@all", "-@dangerous")
        link.ok("AUTH", "safe", "")
        require(isinstance(link.call("DELMATCH", "*"), ErrorReply), "without the right")
        link.ok("AUTH", "some", "")
        link.ok("SELECT", 1)
        equal([link.call("DELMATCH", "*:x"), other.reply()[2], link.call("DELMATCH", "*")], [1, b"b:2:x", 10], "a user's keys")
        for wrong in (("PART", 1, 1), ("PART", -1, 2), ("PART", 0), ("NOW",)):
            require(isinstance(link.call("DELMATCH", "*", *wrong), ErrorReply), wrong)


@check(timeout=100, **ONCE)
def while_nodes_fail_and_leave(context):
    """Nothing that matched is left or comes back, also if a node dies right after the reply."""
    count = 40_000
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect(60) as link:
        first, second, third = cluster.nodes
        for form in ("kept:%d", "drain:%d", "kill:%d", "after:%d"):
            fill(link, form, range(count))
        for name, node, number in (("drain", second, signal.SIGTERM), ("kill", third, signal.SIGKILL), ("after", second, None)):
            equal(link.call("WAIT", 1, 10_000), 1)
            link.send(encode("DELMATCH", f"{name}:*"))
            if number:
                wait_until(lambda node=node: "cmdstat_cluster|delstep" in node.info("commandstats"), 10, "it has begun", 0.001)
                node.signal(number)
            require(isinstance(reply := link.reply(), int) and 0 < reply <= 2 * count, reply)
            node.server.wait(30) if number else node.kill()
            cluster.wait_ready(owners=2, copies=0)
            equal(link.call("KEYS", f"{name}:*"), [], name)
            if number:
                node.start()
                cluster.wait_ready()
                cluster.wait_still(first)
                third.call("CONFIG", "RESETSTAT")
        equal(link.call("DBSIZE"), count, "the other keys")


@check(timeout=120, shards=(1,), only="fulmar", measures=True)
def a_million_of_ten(context):
    """A benchmark, so only in the long form."""
    if not context.long:
        raise Skip("only with --long")
    with context.serve(max_memory="2GiB", cpus="0") as server, Connection(server.port, 60) as link:
        for digit in range(10):
            fill(link, f"p{digit}:%d", range(1_000_000), bytes(32))

        def p99_us():
            options = ["--target", f"127.0.0.1:{server.port}", "--rate", "20k", "--duration", "1", "--warmup", "0.1", "--connections", "4"]
            run_tool("taskset", "-c", 1, f"{os.path.dirname(context.server)}/loadgen", *options, "--json", path := tempfile.mktemp())
            with open(path, encoding="utf-8") as report:
                return json.load(report)["operations"][-1]["latency_ns"]["p99"] // 1_000

        def drop(digit):
            since = time.monotonic()
            equal(link.call("DELMATCH", f"p{digit}:*"), 1_000_000)
            return time.monotonic() - since

        alone, rounds = drop(9), []
        with concurrent.futures.ThreadPoolExecutor() as pool:
            for digit in range(5):
                calm, dropping = p99_us(), pool.submit(drop, digit)
                rounds.append((calm, p99_us(), dropping.result()))
                fill(link, f"p{digit}:%d", range(1_000_000), bytes(32))
                time.sleep(3)
        calm, meanwhile, seconds = map(statistics.median, zip(*rounds, strict=True))
        context.note(f"{alone:.2f} s alone; medians: p99 {calm} us before and {meanwhile} us meanwhile, in {seconds:.2f} s")
        context.target(alone <= 3, "3 s")
