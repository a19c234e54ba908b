"""`fulmar export --to` and `redis-cli --rdb`. VALKEY names the server to go back to."""

import os
import pathlib
import signal
import socket
import subprocess
import tempfile
import time

from checks import check
from cluster import Cluster
from data_types.commands import Commands
from data_types.more_commands import MoreCommands
from harness import Server, Skip, free_port, require, wait_until
from keeping.data import LIBRARY, adding, fill, frames, require_same, send_all, state
from keeping.migration import ONCE, following, is_following, peer, switch, tool
from redis_py import equal
from resp import Connection


def exporting(context, port, target_port):
    return Server.spawn([context.server, "export", "--to", f"redis://127.0.0.1:{target_port}", "--follow", "--node", f"127.0.0.1:{port}"])


def add_large_keys(link):
    for kind in ("hash", "set", "zset", "list", "stream"):
        send_all(link, [*adding(kind, f"large:{kind}", range(3_000), 600), ("EXPIRE", f"large:{kind}", 3_600)])
    send_all(link, [("ZADD", "large:zset", "-inf", "a", "inf", "b", 1e-300, "c"), ("SET", "large:string", os.urandom(3 << 20))])


def write_randomly(link, generators, seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        commands = [one.next() for one in generators for _ in range(20)]
        frames(link, [args for args in commands if args[0][0] != "B" and "BLOCK" not in args])
        frames(link, [("HINCRBY", "large:hash", "count", 1), ("SET", f"new:{time.time()}", "x"), ("DEL", f"key:{time.time_ns() % 997}")])
        time.sleep(0.01)


@check(timeout=200, **ONCE)
def from_redis_to_three_nodes_and_back_to_valkey(context):
    """Under random writes. The node that the export began with is killed."""
    if not os.path.exists(valkey := os.environ.get("VALKEY", "")):
        raise Skip("VALKEY names no server")
    generators = [Commands(context.seed), MoreCommands(context.seed)]
    for layout in ("spread", "whole"):
        with (peer(context.referee, tempfile.mkdtemp()) as old, peer(valkey, tempfile.mkdtemp()) as new,
              Cluster(context, 3, layout=layout) as cluster):
            victim = cluster.owner_of("large:hash")
            other = next(node for node in cluster.nodes if node is not victim)
            fill(old.link, 3_000, has_databases=layout == "whole")
            add_large_keys(old.link)
            follower = following(context, old.port, victim.port)
            while not is_following(follower):
                write_randomly(old.link, generators, 2)
            switch(follower)
            require_same(state(old.port, old.has_field_ttls), state(other.port, old.has_field_ttls), f"in {layout}")
            follower = exporting(context, victim.port, new.port)
            with other.connect(60) as link:
                link.ok("HEXPIRE", "large:hash", 3_000, "FIELDS", 1, 1)
                while not is_following(follower):
                    write_randomly(link, generators, 2)
                victim.kill()
                write_randomly(link, generators, 8)
                link.call("SWAPDB", 2, 3)
                write_randomly(link, generators, 1)
            require("safe to switch" in (report := switch(follower)), report)
            require_same(state(other.port), state(new.port), f"back from {layout}")
            equal(new.link.ok("FCALL", "answer", 0), 42, "the library")
            context.note(f"{old.name}, {layout}, {new.name}: {report.splitlines()[0]}")


@check(timeout=60, **ONCE)
def an_unsafe_switch_is_named(context):
    port = free_port()
    with context.serve(memcached_port=port) as server, Connection(server.port) as link, peer(context.referee, tempfile.mkdtemp()) as target:
        to = ("export", "--to", f"redis://127.0.0.1:{target.port}")
        own = f"127.0.0.1:{server.port}"
        for loop in ("export", "--to", own, "--follow"), ("export", "--to", own), ("import", "--from", own):
            require("is the source" in tool(context, server.port, *loop, exit_code=3), loop)
        follower = exporting(context, server.port, target.port)
        wait_until(lambda: link.ok("INCR", "count") and is_following(follower), 15, "it follows")
        follower.signal(signal.SIGINT)
        wait_until(lambda: link.ok("INCR", "count") and not follower.is_alive(), 15, "it ends")
        require(follower.wait(1) == 1 and "do not switch" in follower.output("stdout"), follower.log_tail())
        require("flush it" in tool(context, server.port, *to, "--follow", exit_code=3), "old keys would stay")
        with socket.create_connection(("127.0.0.1", port)) as client:
            client.sendall(b"set pickled 7 0 1\r\nx\r\n")
            equal(client.recv(99), b"STORED\r\n", "set")
        require('1 ("pickled"): only their memcached flags' in (report := tool(context, server.port, *to)), report)
        send_all(link, [("HSET", "timed", "a", 1), ("HEXPIRE", "timed", 99, "FIELDS", 1, "a")])
        tool(context, server.port, *to, exit_code=int(not target.has_field_ttls))
        require_same(state(server.port, False), state(target.port, False), "one copy")


@check(timeout=100, **ONCE)
def a_cluster_that_comes_back_empty_empties_no_target(context):
    with Cluster(context, 3) as cluster, peer(context.referee, tempfile.mkdtemp()) as target:
        cluster.nodes[0].call("MSET", *range(200))
        follower = exporting(context, cluster.nodes[0].port, target.port)
        wait_until(lambda: is_following(follower), 15, "it follows")
        for node in cluster.nodes:
            node.kill()
        cluster.start()
        require(follower.wait(70) == 3 and target.link.ok("DBSIZE") == 100, follower.log_tail())


def fill_and_back_up(context, port, has_databases):
    with Connection(port, 60) as link:
        fill(link, 2_000, has_databases=has_databases)
        add_large_keys(link)
        require("fulmar export" in str(link.call("PSYNC", "?", -1)), "a replica of Redis is not told of the tool")
    require_loadable(context, port, back_up(port))


def back_up(port):
    folder = tempfile.mkdtemp()
    done = subprocess.run(["redis-cli", "-p", str(port), "--rdb", f"{folder}/dump.rdb"], capture_output=True, timeout=60, check=False)
    equal(done.returncode, 0, done.stderr)
    return folder


def require_loadable(context, port, folder):
    wanted = state(port)
    with context.serve() as restored:
        tool(context, restored.port, "import", f"{folder}/dump.rdb")
        require_same(wanted, state(restored.port), "in Fulmar")
    if os.path.exists(newer := os.environ.get("NEWER_REDIS", "")):
        with peer(newer, folder) as restored:
            require_same(wanted, state(restored.port), "in Redis")
            equal(restored.link.ok("FCALL", "answer", 0), 42, "the library")


@check(timeout=60, **ONCE)
def redis_cli_backs_up_a_server(context):
    with context.serve() as server:
        fill_and_back_up(context, server.port, has_databases=True)


@check(timeout=100, **ONCE)
def redis_cli_backs_up_a_cluster_at_any_node(context):
    for layout in ("spread", "whole"):
        with Cluster(context, 3, layout=layout) as cluster:
            fill_and_back_up(context, next(node for node in cluster.nodes if node is not cluster.owner_of("a")).port, layout == "whole")
            subprocess.run(["redis-cli", "--cluster", "backup", cluster.nodes[0].map_address, tempfile.mkdtemp()], capture_output=True, timeout=60, check=True)


@check(timeout=30, shards=(2,), dispatch=("borrow",))
def no_key_is_removed_during_a_pause(context):
    with context.serve() as server, Connection(server.port) as link:
        send_all(link, [("SET", "read", 1, "PX", 300), ("SET", "unread", 1, "PX", 300), ("CLIENT", "PAUSE", 20_000, "WRITE")])
        time.sleep(1.5)
        equal((link.ok("GET", "read"), link.ok("DBSIZE")), (None, 2), "a read, and the count")
        link.ok("CLIENT", "UNPAUSE")
        wait_until(lambda: link.ok("DBSIZE") == 0, 10, "they are removed")


@check(timeout=100, **ONCE)
def redis_cli_backs_up_the_large_keys_of_a_full_server(context):
    for eviction in ("noeviction", "volatile-lru"):
        with context.serve(max_memory="96MiB", eviction=eviction) as server, Connection(server.port, 60) as link:
            for kind in ("hash", "zset", "stream"):
                send_all(link, adding(kind, kind, range(7_003), 1_500))
            send_all(link, [("HEXPIRE", "hash", 999, "FIELDS", 1, 1), ("SET", "string", os.urandom(20_000_000)), ("FUNCTION", "LOAD", LIBRARY),
                            ("XGROUP", "CREATE", "stream", "workers", 0), ("XREADGROUP", "GROUP", "workers", "one", "COUNT", 99, "STREAMS", "stream", ">")])
            frames(link, (("SET", number, os.urandom(8_000), "EX", 999) for number in range(8_000)))
            # The shards even out their memory after a fill, which evicts too.
            time.sleep(1)
            require((count := link.ok("DBSIZE")) < 8_000, "it is not full")
            folder = back_up(server.port)
            tool(context, server.port, "export", f"{folder}/export.rdb", "--format", "redis-7.4")
            equal(link.ok("DBSIZE"), count, f"the keys afterwards under {eviction}")
            link.ok("CONFIG", "SET", "maxmemory", "400mb")
            if eviction == "noeviction":
                os.replace(f"{folder}/export.rdb", f"{folder}/dump.rdb")
            require_loadable(context, server.port, folder)


def fill_beside_bitmap(link):
    """Fills 64 MiB. Returns the value of the key `bits`, and the number of keys."""
    link.ok("SET", "bits", value := os.urandom(30_000_000))
    for first in range(0, 8_000, 100):
        send_all(link, [*(("SET", number, os.urandom(4_000)) for number in range(first, first + 100)), ("TOUCH", "bits")])
    send_all(link, [("DEL", number) for number in range(7_900, 8_000)])
    return value, link.ok("DBSIZE")


@check(timeout=60, **ONCE)
def an_edit_during_a_backup_evicts_nothing(context):
    with context.serve(max_memory="64MiB") as server, Connection(server.port, 60) as link:
        (value, count), payload = fill_beside_bitmap(link), b""
        with subprocess.Popen(["redis-cli", "-p", str(server.port), "--rdb", "-"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as backup:
            while part := backup.stdout.read(1_000_000):
                payload += part
                if value[:99] in payload:
                    send_all(link, [("SETRANGE", "bits", len(value) - 3, "new"), ("APPEND", "bits", "more"), ("EXPIRE", "bits", 999)])
        equal((backup.returncode, link.ok("DBSIZE"), value in payload), (0, count, True), "the exit code, the keys, and the string as it was")


@check(timeout=60, **ONCE)
def heavy_edits_break_a_backup_off_rather_than_evict(context):
    """Not over TCP, whose buffers can grow until they hold the whole string before the first edit."""
    path = f"{tempfile.mkdtemp()}/socket"
    with context.serve(max_memory="64MiB", unix_socket=path) as server, Connection(server.port, 60) as link:
        (value, count), payload = fill_beside_bitmap(link), b""
        with subprocess.Popen(["redis-cli", "-s", path, "--rdb", "-"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as backup:
            while value[:99] not in payload:
                payload += backup.stdout.read(1_000_000)
            send_all(link, [("SETRANGE", "bits", len(value) - 64 * number, "x") for number in range(1, 30_000)])
            backup.stdout.read()
        equal((backup.returncode != 0, link.ok("DBSIZE")), (True, count), "whether it has failed, and the keys")


@check(timeout=60, **ONCE)
def an_edit_during_an_export_evicts_nothing(context):
    with context.serve(max_memory="64MiB") as server, Connection(server.port, 60) as link:
        value, count = fill_beside_bitmap(link)
        file = pathlib.Path(tempfile.mkdtemp(), "dump.rdb")
        with subprocess.Popen([context.server, "export", file, "--node", f"127.0.0.1:{server.port}"], stdout=subprocess.DEVNULL) as export:
            while export.poll() is None:
                link.ok("SETRANGE", "bits", len(value) - 3, value[-3:])
        equal((export.returncode, link.ok("DBSIZE"), value in file.read_bytes()), (0, count, True), "the exit code, the keys, and the string")


@check(timeout=60, **ONCE)
def a_long_string_is_exported_with_its_own_ttl(context):
    with context.serve(max_memory="128MiB") as server, Connection(server.port, 60) as link, peer(context.referee, tempfile.mkdtemp()) as target:
        link.ok("SET", "long", os.urandom(30_000_000), "EX", 999)
        with subprocess.Popen([context.server, "export", "--to", f"redis://127.0.0.1:{target.port}", "--node", f"127.0.0.1:{server.port}"], stdout=subprocess.DEVNULL):
            wait_until(lambda: b"dumppart" in link.ok("INFO", "commandstats"), 20, "it reads the string", 0.001)
            link.ok("SET", "long", "new")
        equal(target.link.ok("TTL", "long") > 0, target.link.ok("STRLEN", "long") > 3, "whether it has a TTL")


@check(timeout=60, **ONCE)
def an_export_evicts_nothing_at_the_node_that_forwards_it(context):
    with Cluster(context, 2, replicas=0, layout="spread", max_memory="24MiB") as cluster, cluster.nodes[0].connect(60) as link:
        send_all(link, (("SET", number, os.urandom(4_000)) for number in range(14_000)))
        cluster.nodes[1].call("SET", "last", 1)
        time.sleep(2)
        require((count := link.ok("DBSIZE")) < 14_000, "it is not full")
        report = tool(context, cluster.nodes[1].port, "export", f"{tempfile.mkdtemp()}/dump.rdb")
        equal(link.ok("DBSIZE"), count, report)


@check(timeout=100, **ONCE)
def a_backup_that_would_be_wrong_is_broken_off(context):
    for layout in ("spread", "whole"):
        with Cluster(context, 2, replicas=0, layout=layout) as cluster, cluster.nodes[0].connect(60) as link:
            send_all(link, (("SET", number, "x" * 8_000) for number in range(5_000)))
            with subprocess.Popen(["redis-cli", "-p", str(cluster.nodes[0].port), "--rdb", "-"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as backup:
                backup.stdout.read(100_000)
                _ = cluster.nodes[1].kill() if layout == "spread" else link.ok("SWAPDB", 0, 1)
                backup.communicate(timeout=25)
            require(backup.returncode and cluster.nodes[0].log_lines("a backup by SYNC was aborted"), f"in {layout} it counts as complete")
            if layout == "spread":
                later = subprocess.run(["redis-cli", "-p", str(cluster.nodes[0].port), "--rdb", "-"], capture_output=True, timeout=25, check=False)
                require(later.returncode and cluster.nodes[0].log_lines("at a node that is away"), "a later backup counts as complete")


@check(timeout=60, **ONCE)
def each_node_of_a_whole_cluster_backs_up_all_keys(context):
    with Cluster(context, 3, layout="whole") as cluster, context.serve() as server:
        cluster.nodes[0].call("MSET", *range(200))
        for node in cluster.nodes:
            report = tool(context, server.port, "import", f"{back_up(node.client_port)}/dump.rdb")
            require("imported 100 keys" in report, f"from {node}: {report}")


@check(timeout=60, **ONCE)
def the_target_is_repaired_and_expiry_is_no_write(context):
    with context.serve() as server, Connection(server.port) as link, context.serve_newer_referee() as target, Connection(target.port) as other:
        fill(link, 10, large=10)
        follower = exporting(context, server.port, target.port)
        wait_until(lambda: is_following(follower), 15, "it follows")
        for harm in ("CLIENT", "KILL", "TYPE", "normal"), ("FLUSHALL",):
            other.ok(*harm)
            time.sleep(2)
        send_all(link, [("FUNCTION", "DELETE", "kept"), *(one for at in range(100, 30_000, 50) for one in (("HSET", "h", at, 1), ("HPEXPIRE", "h", at, "FIELDS", 1, at)))])
        require("safe to switch" in (report := switch(follower)), report)
        equal((other.ok("DBSIZE"), other.ok("FUNCTION", "LIST")), (link.ok("DBSIZE"), []), "the target's keys and libraries")


@check(timeout=100, **ONCE)
def a_long_value_is_exported_from_its_primary(context):
    """A node that forwarded it would need room for all of it."""
    for layout, database in ("spread", 0), ("whole", 3):
        with Cluster(context, 2, replicas=0, layout=layout, max_memory="64MiB") as cluster, peer(context.referee, tempfile.mkdtemp()) as target:
            owner = cluster.owner_of("long")
            other, = set(cluster.nodes) - {owner}
            with owner.connect(60) as link:
                send_all(link, [("SELECT", database), ("SET", "long", value := os.urandom(12_000_000), "EX", 999)])
            other.call("CONFIG", "RESETSTAT")
            for way in [f"{tempfile.mkdtemp()}/dump.rdb"], ["--to", f"redis://127.0.0.1:{target.port}"]:
                require("exported 1 key" in (report := tool(context, other.port, "export", *way)), report)
                require(int(other.info("stats")["total_net_output_bytes"]) < len(value), f"in {layout}, {way} had it forwarded")
            target.link.ok("SELECT", database)
            require(target.link.ok("GET", "long") == value and target.link.ok("TTL", "long") > 900, "the copy differs")


@check(timeout=60, **ONCE)
def an_expiry_is_no_write_to_its_namesake(context):
    """Keys of database 1 expire. In the other rounds, a client writes to each namesake in database 0 just as it does."""
    count, gap_ms = 1_000, 20
    for write in None, ("SET", "new"), ("EXPIRE", 999), ("DEL",):
        with (context.serve() as server, Connection(server.port) as link, Connection(server.port) as listener,
              peer(context.referee, tempfile.mkdtemp()) as target):
            send_all(link, [("CONFIG", "SET", "notify-keyspace-events", "Ex"), *(("SET", key, "old") for key in range(count)), ("SELECT", 1),
                            *(("SET", key, "old", "PX", 500 + gap_ms * key) for key in range(count)), ("SELECT", 0)])
            follower = exporting(context, server.port, target.port)
            wait_until(lambda follower=follower: is_following(follower), 15, "it follows")
            listener.ok("SUBSCRIBE", "__keyevent@1__:expired")
            listener.reply()
            follower.signal(signal.SIGINT)
            while write and follower.is_alive():
                link.ok(write[0], listener.reply()[2], *write[1:])
            equal(follower.wait(30), int(bool(write)), f"the exit code with {write}: {follower.output('stdout')}")


@check(timeout=60, **ONCE)
def a_changed_ttl_of_a_hash_is_a_write(context):
    """Such a hash is also reported when one of its fields expires, which is no write."""
    with context.serve() as server, Connection(server.port) as link, context.serve_newer_referee() as target, Connection(target.port) as other:
        for change in "HEXPIRE @ 9999 FIELDS 1 f", "HPERSIST @ FIELDS 1 f", "EXPIRE @ 9999":
            other.ok("FLUSHALL")
            send_all(link, [("FLUSHALL",), *(("HSETEX", key, "EX", 100, "FIELDS", 2, "f", 1, "g", 1) for key in range(2_000))])
            follower, keys = exporting(context, server.port, target.port), iter(range(2_000))
            wait_until(lambda follower=follower: is_following(follower), 15, "it follows")
            follower.signal(signal.SIGINT)
            while follower.is_alive():
                link.ok(*change.replace("@", str(next(keys))).split())
                time.sleep(0.02)
            require(follower.wait(1) == 1 and "do not switch" in follower.output("stdout"), f"{change}: {follower.log_tail()}")


@check(timeout=60, **ONCE)
def a_backup_gives_each_large_value_its_own_ttl(context):
    """The keys share a range, so one step lists them all. They are replaced while the first is being sent."""
    keys, path, folder = ("k596", "k2603", "k7171"), f"{tempfile.mkdtemp()}/socket", tempfile.mkdtemp()
    with context.serve(max_memory="256MiB", unix_socket=path) as server, Connection(server.port, 60) as link:
        for change in [("SET", key, "new") for key in keys], [("SWAPDB", 0, 1)]:
            send_all(link, [("SET", key, os.urandom(8 << 20), "EX", 999) for key in keys])
            with subprocess.Popen(["redis-cli", "-s", path, "--rdb", "-"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as backup:
                payload = backup.stdout.read(5_000)
                send_all(link, change)
                payload += backup.stdout.read()
            equal(backup.returncode != 0, change[0][0] == "SWAPDB", "whether it has failed")
            if backup.returncode == 0:
                pathlib.Path(folder, "dump.rdb").write_bytes(payload)
        with peer(context.referee, folder) as target:
            found = sorted((target.link.ok("STRLEN", key), target.link.ok("TTL", key) > 0) for key in keys)
            equal(found, [(3, False), (3, False), (8 << 20, True)], "the lengths, and whether there is a TTL")
