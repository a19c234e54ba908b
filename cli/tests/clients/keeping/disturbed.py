"""Imports and exports while their servers change or fill up: they copy all, or say that they have not."""

import os
import signal
import tempfile
import time

from checks import Context, check
from cluster import Cluster
from harness import Server, require, wait_until
from keeping.data import LIBRARY, send_all
from keeping.migration import ONCE, following, is_following, switch, tool
from resp import Connection


def started(context, source_port, port):
    """An import of each kind that follows."""
    followers = [following(context, source_port, port, *flags) for flags in ([], ["--scan"])]
    wait_until(lambda: all(map(is_following, followers)), 30, "they follow")
    return followers


def require_end(followers, exit_code, text):
    for follower in followers:
        if follower.is_alive():
            follower.signal(signal.SIGINT)
        require(follower.wait(30) == exit_code and text in follower.output("stdout") + follower.output("stderr"), follower.log_tail())


@check(timeout=100, **ONCE)
def a_drain_and_a_kill(context):
    """An export misses nothing through the one, and an import tells of the other."""
    with Cluster(context, 4) as cluster, context.serve_referee() as source:
        first, second, third, _ = cluster.nodes
        with third.connect() as link:
            send_all(link, (("SET", number, os.urandom(100)) for number in range(10_000)))
            link.ok("ACL", "SETUSER", "backup", "on", ">word", "~*", "+@all", "-info")
        exports = [Server.spawn([context.server, "export", f"{cluster.directory}/{len(login)}.rdb", "--rate", "200KiB",
                                 "--node", f"redis://{login}{third.host}:{third.port}"]) for login in ("", "backup:word@")]
        wait_until(lambda: all("keys" in export.output("stderr") for export in exports), 15, "they have begun")
        first.terminate()
        # Without INFO, it can't tell a drain from a loss.
        for exit_code, export in enumerate(exports):
            require(export.wait(60) == exit_code and "exported 10000 keys" in export.output("stdout"), export.log_tail())
        followers = started(context, source.port, third.port)
        second.kill()
        require_end(followers, 1, "has failed meanwhile")


@check(timeout=30, **ONCE)
def a_full_server_is_exported_whole(context):
    with context.serve(max_memory="48MiB") as server, Connection(server.port) as link:
        send_all(link, (("SET", number, "x" * 1_000) for number in range(33_000)))
        send_all(link, (("RPUSH", "large", os.urandom(1_000)) for _ in range(10_000)))
        count = link.ok("DBSIZE")
        folder = tempfile.mkdtemp()
        os.symlink("dump.rdb", f"{folder}/link")
        report = tool(context, server.port, "export", f"{folder}/link")
        require(os.path.exists(f"{folder}/dump.rdb"), "the link is replaced")
        require(f"exported {count} keys" in report and link.ok("DBSIZE") == count, report)


@check(timeout=60, **ONCE)
def an_idle_target(context):
    """Its time-out does not end an import, but its stop does."""
    with context.serve_referee() as source, Connection(source.port) as link:
        link.ok("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        with context.serve(timeout=6) as server:
            followers, others = (started(context, source.port, server.port) for _ in range(2))
            time.sleep(7.5)
            link.ok("SET", "late", 1)
            require(all("1 writes" in switch(follower) for follower in followers), "the write is missing")
        require(all(follower.wait(15) == 3 for follower in others), "they go on")


@check(timeout=30, **ONCE)
def what_is_forbidden_is_named(context):
    with context.serve_referee() as source, Connection(source.port) as link, context.serve() as server:
        link.ok("ACL", "SETUSER", "default", "-function")
        with Connection(server.port) as target:
            target.ok("ACL", "SETUSER", "default", "-info")
        report = tool(context, server.port, "import", "--scan", "--from", f"redis://127.0.0.1:{source.port}", exit_code=1)
        require("function libraries" in report and "evicted unnoticed" in report, report)


@check(timeout=60, **ONCE)
def a_slot_moves_without_keys(context):
    of_redis = Context(context.referee, context.referee, context.configuration, context.long, context.seed)
    with Cluster(of_redis, 3, replicas=0) as source, context.serve() as server:
        for node in source.nodes:
            node.call("CONFIG", "SET", "cluster-node-timeout", 60_000, "repl-diskless-sync-delay", 0)
        source.wait_ready()
        followers, heir = started(context, source.nodes[0].port, server.port), source.slots()[-1].call("CLUSTER", "MYID")
        for node in source.nodes:
            node.call("CLUSTER", "SETSLOT", 0, "NODE", heir)
        require_end(followers, 3, "resharding")


@check(timeout=60, **ONCE)
def a_followed_library_replaces_the_targets_own(context):
    of_redis = Context(context.referee, context.referee, context.configuration, context.long, context.seed)
    with Cluster(of_redis, 3, replicas=0) as source, context.serve() as server, Connection(server.port) as target:
        for node in source.nodes:
            node.call("CONFIG", "SET", "cluster-node-timeout", 60_000, "repl-diskless-sync-delay", 0)
        source.wait_ready()
        target.ok("FUNCTION", "LOAD", LIBRARY.replace("42", "0"))
        follower = following(context, source.nodes[0].port, server.port)
        wait_until(lambda: is_following(follower), 30, "it follows")
        for node in source.nodes:
            node.call("FUNCTION", "LOAD", LIBRARY)
        switch(follower)
        require(target.ok("FCALL", "answer", 0) == 42, "the target has kept its own library")


@check(timeout=60, **ONCE)
def no_tool_succeeds_without_a_quorum(context):
    with Cluster(context, 3) as cluster, context.serve_referee() as source, Connection(source.port) as link:
        link.ok("MSET", *range(200))
        *others, alone = cluster.nodes
        for node in others:
            node.pause()
        wait_until(lambda: alone.status()["branch_founder"], 15, "it serves alone", 0.1)
        for args in ("import", "--scan", "--from", f"redis://127.0.0.1:{source.port}"), ("drop", "1*"), ("cluster", "verify"):
            require("no quorum" in (report := tool(context, alone.port, *args, exit_code=1)), report)
        for node in cluster.nodes:
            node.kill()


@check(timeout=60, **ONCE)
def a_replica_without_its_primary_is_no_complete_source(context):
    with context.serve_referee() as source, Connection(source.port) as link, context.serve() as server:
        link.ok("SET", "old", 1)
        link.ok("REPLICAOF", "127.0.0.1", server.port)
        report = tool(context, server.port, "import", "--from", f"redis://127.0.0.1:{source.port}", exit_code=1)
        require("imported 1 keys" in report and "lost its primary" in report, report)


@check(timeout=60, **ONCE)
def an_export_notices_that_its_target_has_become_a_replica(context):
    with (context.serve() as server, Connection(server.port) as link, context.serve_referee() as empty,
          context.serve_referee() as target, Connection(target.port) as other):
        link.ok("SET", "key", 1)
        follower = Server.spawn([context.server, "export", "--follow", "--to", f"redis://127.0.0.1:{target.port}",
                                 "--node", f"127.0.0.1:{server.port}"])
        wait_until(lambda: is_following(follower), 30, "it follows")
        other.ok("REPLICAOF", "127.0.0.1", empty.port)
        follower.signal(signal.SIGINT)
        require(follower.wait(30) == 1 and "has been a replica" in follower.output("stdout"), follower.log_tail())


@check(timeout=60, **ONCE)
def an_export_misses_no_database_of_another_node(context):
    with Cluster(context, 2, layout="whole") as cluster, cluster.nodes[0].connect() as link:
        send_all(link, [("SELECT", 2), ("SET", "key", 1), ("ACL", "SETUSER", "default", "-select")])
        for node in cluster.nodes:
            require("database 2" in (report := tool(context, node.port, "export", f"{node.directory}/dump.rdb", exit_code=1)), report)


@check(timeout=60, **ONCE)
def a_switch_waits_for_the_last_write(context):
    """Also if the connection on which it asks for that breaks just then."""
    with context.serve_referee() as source, Connection(source.port) as link, context.serve() as server, Connection(server.port) as target:
        link.ok("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        follower = following(context, source.port, server.port)
        wait_until(lambda: is_following(follower), 30, "it follows")
        follower.signal(signal.SIGSTOP)
        for number in range(2_000):
            link.ok("SET", number, 1)
        link.ok("CLIENT", "KILL", "TYPE", "normal")
        time.sleep(1.2)
        follower.signal(signal.SIGINT)
        follower.signal(signal.SIGCONT)
        require(follower.wait(30) == 0, follower.log_tail())
        require(target.call("DBSIZE") == 2_000, f"it has copied {target.call('DBSIZE')} keys")
