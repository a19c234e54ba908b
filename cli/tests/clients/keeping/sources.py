"""Import takes what operators have, and copies all of it or fails."""

import gzip
import itertools
import os
import pathlib
import signal
import socketserver
import subprocess
import tempfile
import threading
import time

from certificates import Certificates
from checks import check
from cluster import Cluster
from harness import free_port, require, wait_until
from keeping.data import fill, require_same, send_all, state
from keeping.migration import ONCE, following, is_following, peer, referees, switch, tool
from keeping.nodes import start_with_snapshots
from redis_py import equal
from resp import Connection, encode


def piped(context, port, *args, **how):
    command = [context.server, *args, "--node", f"127.0.0.1:{port}"]
    done = subprocess.run(command, capture_output=True, timeout=60, check=False, **how)
    require(done.returncode == 0, f"{args}: {done.stderr.decode()}")
    return done.stdout


@check(timeout=100, **ONCE)
def a_cluster_is_copied_and_restored(context):
    """From the address in `cluster status`, and from snapshots, of which one is older than the others."""
    with Cluster(context, 3, start=False) as cluster, context.serve(snapshot_dir=(own := tempfile.mkdtemp())) as server:
        start_with_snapshots(cluster)
        first, folders = cluster.nodes[0], [node.flags["snapshot_dir"] for node in cluster.nodes]
        with first.connect() as link:
            fill(link, 600, has_databases=False)
            link.ok("SAVE")
            send_all(link, [*(("DEL", f"key:{number}") for number in range(0, 600, 7)), ("WAIT", 1, 5_000)])
        for node in cluster.nodes[1:]:
            node.call("SAVE")
        want = state(first.port)
        report = tool(context, server.port, "import", folders[1], exit_code=1)
        require("of 2048 ranges" in report and "slots" in report, report)
        tool(context, first.map_port, "export", exported := f"{own}/dump.rdb", "--format", "redis-7.4")
        with Connection(server.port) as link:
            for way in ([exported], ["--from", f"redis://{first.map_address}"], folders):
                send_all(link, [("FLUSHALL",), ("FUNCTION", "FLUSH")])
                tool(context, server.port, "import", *way)
                require_same(want, state(server.port), str(way))
                require(link.call("FCALL", "answer", 0) == 42, "the library is missing")
            link.ok("SAVE")
        first.call("FLUSHALL")
        piped(context, first.map_port, "import", "-", input=pathlib.Path(own, "cache.snapshot").read_bytes())
        require_same(want, state(first.port), "a server's snapshot in a cluster")


@check(timeout=100, **ONCE)
def a_cluster_that_loses_ranges(context):
    """An export fails, and the survivors' newer snapshots of the emptied ranges don't hide the dead node's."""
    with Cluster(context, 3, replicas=0, start=False) as cluster, context.serve() as server:
        start_with_snapshots(cluster)
        first, second, third = cluster.nodes
        with first.connect() as link:
            send_all(link, (("SET", number, os.urandom(2_000)) for number in range(1_000)))
        want = state(first.port)
        third.call("SAVE")
        threading.Timer(1, third.kill).start()
        tool(context, first.port, "export", f"{server.directory}/dump.rdb", "--rate", "1MiB", exit_code=1)
        first.call("SAVE"), second.call("SAVE")
        tool(context, server.port, "import", *(node.flags["snapshot_dir"] for node in cluster.nodes))
        require_same(want, state(server.port), "from all three snapshots")


@check(timeout=30, **ONCE)
def a_snapshot_has_all_databases(context):
    with context.serve(snapshot_dir=(folder := tempfile.mkdtemp())) as source, context.serve() as server:
        with Connection(source.port) as link:
            fill(link, 100, large=700)
            link.ok("SAVE")
        tool(context, server.port, "import", folder)
        require_same(state(source.port), state(server.port), "after the import")
        pathlib.Path(folder, "dump.rdb").touch()
        require("has both" in tool(context, server.port, "import", folder, exit_code=3), "it has guessed")


@check(timeout=60, **ONCE)
def append_only_directories(context):
    for binary, preamble in zip(referees(context), ("no", "yes"), strict=False):
        flags = ("--appendonly", "yes", "--appendfsync", "no", "--aof-use-rdb-preamble", preamble)
        with peer(binary, folder := tempfile.mkdtemp(), *flags) as source, context.serve() as server:
            fill(source.link, 100, large=700)
            source.link.ok("BGREWRITEAOF")
            wait_until(lambda: b"aof_rewrite_in_progress:0" in source.link.ok("INFO"), 20, "the base is written")
            send_all(source.link, [
                ("SET", "prolonged", 1, "PX", 50), ("PERSIST", "prolonged"), ("MULTI",), ("RENAME", "key:1", "moved"),
                ("SPOP", "set:600:0", 9), ("EXEC",), ("SELECT", 3), ("FLUSHDB",), ("INCRBYFLOAT", "far", 1.5),
            ])
            time.sleep(0.06)
            want = state(source.port, source.has_field_ttls)
            tool(context, server.port, "import", f"{folder}/appendonlydir")
            require_same(want, state(server.port, source.has_field_ttls), source.name)
            with next(pathlib.Path(folder).rglob("*.2.incr.aof")).open("ab") as increment:
                increment.write(encode("MULTI") + encode("SET", "half", 1))
            require("breaks off" in tool(context, server.port, "import", folder, exit_code=1), "it is not named")
            require_same(want, state(server.port, source.has_field_ttls), "after half a transaction")


@check(timeout=60, **ONCE)
def delivery_times_and_deleted_libraries_of_an_append_only_file(context):
    with peer(context.referee, folder := tempfile.mkdtemp(), "--appendonly", "yes") as source, context.serve() as server:
        send_all(source.link, [
            ("XADD", "s", "1-1", "f", "v"), ("XGROUP", "CREATE", "s", "g", 0), ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">"),
            ("FUNCTION", "LOAD", "#!lua NAME=\"gone\"\nredis.register_function('f', function() end)"), ("FUNCTION", "DELETE", "gone"),
        ])
        tool(context, server.port, "import", f"{folder}/appendonlydir")
        with Connection(server.port) as link:
            idle_ms = link.ok("XPENDING", "s", "g", "-", "+", 1)[0][2]
            require(idle_ms < 60_000, f"the entry is idle for {idle_ms} ms")
            require(link.ok("FUNCTION", "LIST") == [], "the library is back")


@check(timeout=60, **ONCE)
def odd_elements_keys_and_databases(context):
    """Redis 7.0 and 8.8 differ in how they end a listpack's entry of this length."""
    value = b"x" * 16_378
    for binary in referees(context):
        with (peer(binary, folder := tempfile.mkdtemp(), "--list-max-listpack-size", "-5", "--databases", "2000") as source,
              context.serve() as server, Connection(server.port) as link):
            send_all(source.link, [("SET", "aof-base", 1), ("SAVE",)])
            tool(context, server.port, "import", f"{folder}/dump.rdb")
            send_all(source.link, [("RPUSH", "l", "a", value, "b"), ("XADD", "s", "1-1", "f", value), ("SELECT", 1_500), ("SET", "far", 1)])
            told = tool(context, server.port, "import", "--from", f"redis://127.0.0.1:{source.port}", "--scan", exit_code=1)
            require("1500" in told, told)
            require(link.ok("LRANGE", "l", 0, -1) == [b"a", value, b"b"], f"the list of {source.name}")
            require(link.ok("XRANGE", "s", "-", "+") == [[b"1-1", [b"f", value]]], f"the stream of {source.name}")


@check(timeout=60, **ONCE)
def a_stream_whose_entries_exceed_a_value_together(context):
    with (context.serve() as source, context.serve(max_value_size="1MiB") as target,
          Connection(source.port) as one, Connection(target.port) as other):
        send_all(one, [("XADD", "s", number, "f", "x" * (15_000 if 120 < number < 310 else 9)) for number in range(1, 451)])
        piped(context, target.port, "import", "-", input=piped(context, source.port, "export", "-"))
        require(other.ok("XRANGE", "s", "-", "+") == one.ok("XRANGE", "s", "-", "+"), "the entries differ")


@check(timeout=60, **ONCE)
def pipes_and_gzip(context):
    with peer(context.referee, tempfile.mkdtemp()) as source, context.serve() as server:
        fill(source.link, 100, large=700)
        fetch = ["redis-cli", "-p", str(source.port), "--rdb", "-"]
        piped(context, server.port, "import", "-", input=subprocess.check_output(fetch, stderr=subprocess.DEVNULL))
        packed = pathlib.Path(server.directory, "dump.rdb.gz")
        packed.write_bytes(gzip.compress(piped(context, server.port, "export", "-"), 1))
        with context.serve() as second:
            tool(context, second.port, "import", packed)
            require_same(state(source.port, False), state(second.port, False), "through two pipes")
            packed.write_bytes(packed.read_bytes()[:-3_000])
            tool(context, second.port, "import", packed, exit_code=3)


@check(timeout=30, **ONCE)
def old_forms_of_hashes(context):
    """A zipmap with padding, and the two forms with TTLs of Redis 7.4's release candidates."""
    deadline = 4_000_000_000_000
    entries = b"\x81f\x02\x81v\x02\xf4" + deadline.to_bytes(8, "little") + b"\x09\xff"
    file = b"".join([
        b"REDIS0012\x09\x01a\x09\x01\x01f\x01\x02v..\xff",
        b"\x16\x01b\x01\x81" + deadline.to_bytes(8, "big") + b"\x01f\x01v",
        b"\x17\x01c\x17\x17\0\0\0\x03\0" + entries,
        b"\xff" + bytes(8),
    ])
    with context.serve() as server, Connection(server.port) as link:
        piped(context, server.port, "import", "-", input=file)
        got = [link.ok("HGETALL", key) + link.ok("HPEXPIRETIME", key, "FIELDS", 1, "f") for key in "abc"]
        require(got == [[b"f", b"v", at] for at in (-1, deadline, deadline)], str(got))


@check(timeout=30, **ONCE)
def a_replica_is_followed_in_its_database(context):
    with (
        peer(context.referee, tempfile.mkdtemp()) as primary,
        peer(context.referee, tempfile.mkdtemp(), "--replicaof", "127.0.0.1", str(primary.port)) as replica,
        context.serve() as server,
    ):
        wait_until(lambda: b"link_status:up" in replica.link.ok("INFO"), 15, "it replicates")
        send_all(primary.link, [("SELECT", 3), ("SET", "price", "old"), ("WAIT", 1, 5_000)])
        follower = following(context, replica.port, server.port)
        wait_until(lambda: is_following(follower), 15, "it follows")
        send_all(primary.link, [("SET", "price", "new"), ("WAIT", 1, 5_000)])
        switch(follower)
        require_same(state(primary.port, False), state(server.port, False), "after the switch")


@check(timeout=30, **ONCE)
def tls_by_the_system_cas_and_no_hello(context):
    with Certificates() as made, context.serve() as server:
        flags = ["--tls-port", str(port := free_port()), "--tls-cert-file", made.server.certificate, "--tls-key-file",
                 made.server.key, "--tls-auth-clients", "no", "--rename-command", "HELLO", ""]
        with peer(context.referee, tempfile.mkdtemp(), *flags) as source:
            send_all(source.link, [("SET", "a", 1), ("CONFIG", "SET", "requirepass", "word")])
            args = ("import", "--from", f"rediss://:word@127.0.0.1:{port}")
            tool(context, server.port, *args, exit_code=3)
            report = piped(context, server.port, *args, env=os.environ | {"SSL_CERT_FILE": made.authority})
            require(b"imported 1 key" in report, report)


class BusyMemcached(socketserver.StreamRequestHandler):
    def handle(self):
        lists = iter([b"BUSY currently processing crawler request"] * 2 + [b"key=a exp=-1\nEND"])
        replies = {b"mg": b"VA 1 f0 t-1\r\nx", b"mn": b"MN"}
        for line in self.rfile:
            reply = next(lists) if line.startswith(b"lru_crawler") else replies.get(line[:2], b"END")
            self.wfile.write(reply + b"\r\n")


@check(timeout=30, **ONCE)
def a_busy_memcached_is_asked_again(context):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), BusyMemcached) as source, context.serve() as server:
        threading.Thread(target=source.serve_forever, daemon=True).start()
        report = tool(context, server.port, "import", "--from", f"memcached://127.0.0.1:{source.server_address[1]}")
        source.shutdown()
        require("imported 1 key" in report, report)


@check(timeout=30, **ONCE)
def an_empty_acl_file_gets_a_warning(context):
    with tempfile.NamedTemporaryFile() as file, context.serve(aclfile=file.name) as server:
        require("is empty" in server.log_tail(), server.log_tail())


@check(timeout=60, **ONCE)
def a_switch_during_writes_is_no_success(context):
    for flags in (), ("--scan",):
        with peer(context.referee, tempfile.mkdtemp()) as source, context.serve() as target, Connection(target.port) as link:
            send_all(link, [("SELECT", 1), ("SET", "moved", "own"), ("SELECT", 0)])
            source.link.ok("SET", "moved", 1)
            follower = following(context, source.port, target.port, *flags)
            wait_until(lambda follower=follower: is_following(follower), 15, "it follows")
            source.link.ok("MOVE", "moved", 1)
            follower.signal(signal.SIGINT)
            wait_until(lambda follower=follower: source.link.ok("INCR", "count") and not follower.is_alive(), 30, "it ends", 0.02)
            equal((follower.wait(1), link.ok("EXISTS", "moved")), (1, 0), f"{flags}: the exit code, and the moved key")
            require("still writing" in follower.output("stderr"), follower.log_tail())


@check(timeout=60, **ONCE)
def deletions_by_clients_are_told_from_expiry(context):
    for flags, deletes in itertools.product(((), ("--scan",)), (False, True)):
        with context.serve_newer_referee() as source, Connection(source.port) as link, context.serve() as target:
            link.ok("CONFIG", "SET", "repl-diskless-sync-delay", 0)
            for number in range(100):
                ms = 500 + 50 * number
                send_all(link, [("HSET", "hash", number, 1), ("HPEXPIRE", "hash", ms, "FIELDS", 1, number), ("SET", f"brief:{number}", 1, "PX", ms)])
            send_all(link, [("SET", number, 1) for number in range(2_000)])
            follower = following(context, source.port, target.port, *flags)
            wait_until(lambda follower=follower: is_following(follower), 15, "it follows")
            follower.signal(signal.SIGINT)
            for number in range(2_000 if deletes else 0):
                if follower.is_alive():
                    link.ok("DEL", number)
                    time.sleep(0.02)
            equal(follower.wait(30), int(deletes), f"{flags}: {follower.log_tail()}")


@check(timeout=30, **ONCE)
def a_scan_evicts_nothing_at_a_nearly_full_source(context):
    flags = "--maxmemory", "50mb", "--maxmemory-policy", "allkeys-lru"
    with peer(referees(context)[-1], tempfile.mkdtemp(), *flags) as source, context.serve() as server:
        for number in range(140):
            source.link.ok("SET", number, os.urandom(250_000))
        source.link.ok("RESTORE", 0, 0, source.link.ok("DUMP", 0), "REPLACE", "IDLETIME", 5_000)
        tool(context, server.port, "import", "--from", f"redis://127.0.0.1:{source.port}", "--scan")
        require(source.link.ok("OBJECT", "IDLETIME", 0) >= 5_000 or not source.has_field_ttls, "the import counts as a use")
        equal([source.link.ok("DBSIZE"), len(state(server.port))], [140, 140], "the numbers of keys")


@check(timeout=30, **ONCE)
def a_hash_whose_first_parts_have_expired(context):
    with context.serve() as source, context.serve() as server, Connection(source.port) as link:
        fields = range(600)
        for key in "abc":
            link.ok("HSET", key, "kept", 1, *(word for field in fields for word in (field, os.urandom(1_000))))
            link.ok("HPEXPIRE", key, 1_500, "FIELDS", len(fields), *fields)
        tool(context, source.port, "export", path := f"{server.directory}/dump.rdb", "--format", "redis-7.4")
        wait_until(lambda: link.ok("HLEN", "c") == 1, 10, "the fields have expired")
        require("imported 3 keys" in tool(context, server.port, "import", path, "--rate", "1MiB"), "a wrong count")
        require_same(state(source.port), state(server.port), "after the import")


@check(timeout=60, **ONCE)
def writes_that_are_replayed_in_another_form(context):
    """Trimming with LIMIT is logged in a form that clients may not send, and a search with ANY finds other places in Fulmar."""
    with peer(referees(context)[-1], folder := tempfile.mkdtemp(), "--appendonly", "yes", "--appendfsync", "no") as source:
        with context.serve() as server:
            follower = following(context, source.port, server.port)
            wait_until(lambda: is_following(follower), 30, "it follows")
            send_all(source.link, (("XADD", "stream", "MAXLEN", "~", 150, "LIMIT", 500, "*", "LIMIT", number) for number in range(400)))
            source.link.call("XADD", "stream", "IDMP", "producer", "token", "*", "name", "value")
            source.link.ok("GEOADD", "places", *(word for number in range(300) for word in (13 + number % 17 / 9, 37 + number / 150, number)))
            source.link.ok("GEOSEARCHSTORE", "some", "places", "FROMLONLAT", 14, 38, "BYRADIUS", 60, "km", "COUNT", 20, "ANY")
            switch(follower)
            require_same(state(source.port), state(server.port), "after following")
        source.link.ok("DEL", "some")
        with context.serve() as server:
            tool(context, server.port, "import", folder)
            require_same(state(source.port), state(server.port), "from the append-only file")
