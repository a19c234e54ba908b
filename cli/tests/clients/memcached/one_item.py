"""An item is the same through every protocol and every node, and memcached's clients obey the same users and limits."""

import os
import re
import socket
import subprocess
import tempfile
import time

from certificates import Certificates
from checks import check
from harness import free_port, require, rss_bytes, wait_until
from http_values.requests import ask
from keeping.data import loaded
from memcached.wire import ONCE, Link, packet, serve, three_nodes
from redis_py import equal
from resp import Connection
from tls import trusting

LENGTHS = (0, 10, 5_000, 17_000, 3_000_000)


def store(key, value, flags=7):
    return b"set %s %d 1000 %d\r\n%s\r\n" % (key, flags, len(value), value)


def through_all_protocols(writer, reader):
    with Link(writer.memcached_port) as link, Link(reader.memcached_port) as binary, Connection(reader.port) as resp:
        for key, value in ((b"item%d" % number, os.urandom(length)) for number, length in enumerate(LENGTHS * 2)):
            # With nothing behind it.
            binary.socket.sendall(packet(0x01, key, bytes(8), value))
            equal([binary.response()[1], resp.call("GET", key) == value], [0, True], "a binary store")
            link.expect(store(key, value), b"STORED\r\n")
            version, (status, headers, body) = link.version_of(key), ask(reader, "GET", key)
            equal([status, headers["ETag"], int(headers["TTL"]) > 900, body == value], [200, f'"{version}"', True, True], "HTTP")
            require(resp.call("GET", key) == value and resp.call("TTL", key) > 900, "RESP")
            require(binary.binary(packet(0x00, key)) == [(0, 0, 0, version, b"\0\0\0\7", b"", value)], "binary")
            for change in (("APPEND", key, "x"), ("SETRANGE", key, 0, "y"), ("SET", key, value)):
                version = link.version_of(key)
                resp.call(*change)
                link.expect(b"cas %s 0 0 1 %d\r\nx\r\n" % (key, version), b"EXISTS\r\n")
                link.expect(b"mg %s f\r\n" % key, b"HD f0\r\n" if change[0] == "SET" else b"HD f7\r\n")
            tag = ask(reader, "PUT", key, value, {"If-Match": f'"{link.version_of(key)}"'})[1]["ETag"]
            link.expect(b"prepend %s 0 0 0\r\n\r\ncas %s 0 0 1 %s\r\nx\r\n" % (key, key, tag[1:-1].encode()), b"STORED\r\nEXISTS\r\n")
        resp.call("HSET", "hash", "a", "b")
        link.expect(b"get hash\r\nadd hash 0 0 1\r\nx\r\ndelete hash\r\n", b"END\r\nNOT_STORED\r\nDELETED\r\n")
        link.expect(b"flush_all 1\r\nmg item1\r\n", b"OK\r\nHD\r\n")
        wait_until(lambda: resp.call("DBSIZE") == 0, 15, "the delayed flush")


@check(timeout=60, only="fulmar")
def one_server(context):
    with serve(context) as server:
        through_all_protocols(server, server)


@check(timeout=100, **ONCE)
def kept_by_nodes(context):
    """Flags and versions outlive a drain, a kill and a stop; a version that a lost write has replaced is never current."""
    with three_nodes(context, with_snapshots=True, hot_key_rps=100) as cluster:
        first, second, third = cluster.nodes
        through_all_protocols(first, second)
        keys = [b"kept%d" % number for number in range(300)]
        read = b"gets " + b" ".join(keys) + b"\r\n"
        with Link(first.memcached_port) as link:
            link.text(b"".join(store(key, os.urandom(70_000 if number % 50 else 9), number) for number, key in enumerate(keys)))
            want = link.text(read)
            hot = cluster.key_of(second).encode()
            link.text(store(hot, b"hot"))
            copies = lambda: sum(count for name, count in first.metrics().items() if "hot_copy_reads" in name)
            wait_until(lambda: link.expect(b"get %s\r\n" % hot * 200, b"VALUE %s 7 3\r\nhot\r\nEND\r\n" % hot * 200) or copies(), 15, "a copy")
            link.expect(b"delete %s\r\nget %s\r\n" % (hot, hot), b"DELETED\r\nEND\r\n")

        def is_kept(after):
            with Link(first.memcached_port) as link:
                require(link.text(read) == want, f"changed by {after}")

        cluster.verify()
        third.kill()
        cluster.wait_ready(owners=2)
        is_kept("a kill")
        third.start()
        cluster.wait_ready()
        second.terminate()
        is_kept("a drain")
        second.start()
        cluster.wait_ready()
        cluster.wait_still(first)
        cluster.operator("stop")
        equal([node.server.wait(30) for node in cluster.nodes], [0, 0, 0], "exit codes")
        cluster.start()
        is_kept("snapshots")


@check(timeout=100, **ONCE)
def a_delayed_flush_is_not_forgotten(context):
    """By a server that restarts before or after its time, and by a node that was away. A cancelled flush stays cancelled."""

    def fill_and_flush(server, seconds):
        with Link(server.memcached_port) as link:
            link.text(b"".join(store(b"key%d" % number, b"old") for number in range(100)))
            if seconds is not None:
                link.expect(b"flush_all %d\r\n" % seconds, b"OK\r\n")

    def count(server):
        with loaded(server.port) as link:
            return link.call("DBSIZE")

    folder = tempfile.mkdtemp()
    with serve(context, snapshot_dir=folder) as server:
        fill_and_flush(server, 1)
    time.sleep(1)
    with serve(context) as server:
        tool = subprocess.run([context.server, "import", f"{folder}/cache.snapshot", "--node", f"127.0.0.1:{server.port}"],
                              capture_output=True, text=True, timeout=30, check=False)
        require(tool.returncode == 1 and "a flush_all was pending" in tool.stdout + tool.stderr, f"{tool}")
    with serve(context, snapshot_dir=folder) as server:
        equal(count(server), 0, "keys after the time")
        fill_and_flush(server, 4)
    with serve(context, snapshot_dir=folder) as server:
        equal(count(server), 100, "keys before the time")
        wait_until(lambda: count(server) == 0, 10, "the flush after a restart")

    with three_nodes(context, with_snapshots=True) as cluster:
        first, second, third = cluster.nodes
        fill_and_flush(first, 1_000)
        third.terminate()
        fill_and_flush(first, 8)
        third.start()
        cluster.wait_ready()
        wait_until(lambda: count(second) == 0, 15, "the flush after a join")

        fill_and_flush(first, 8)
        due = time.monotonic() + 8
        third.terminate()
        fill_and_flush(first, 0)
        fill_and_flush(first, None)
        third.start()
        time.sleep(max(0, due + 0.5 - time.monotonic()))
        cluster.wait_ready()
        equal(count(second), 100, "keys after a flush that was replaced")


@check(timeout=30, **ONCE)
def users_tls_and_unix_sockets(context):
    path, tls_port = f"{tempfile.mkdtemp()}/memcached.sock", free_port()
    with Certificates() as made, serve(context, requirepass="secret", memcached_unix_socket=path, tls_memcached_port=tls_port,
                                       tls_cert_file=made.server.certificate, tls_key_file=made.server.key, tls_auth_clients="no") as server, \
            Connection(server.port) as admin:
        admin.call("AUTH", "secret")
        admin.call("ACL", "SETUSER", "reader", "on", ">word", "~open*", "+get")
        admin.call("MSET", "open", "1", "closed", "2")
        unix = socket.socket(socket.AF_UNIX)
        unix.connect(path)
        encrypted = trusting(made).wrap_socket(socket.create_connection(("127.0.0.1", tls_port)), server_hostname="localhost")
        for link in map(Link, (server.memcached_port, unix, encrypted)):
            equal(link.line(b"get open\r\n"), b"CLIENT_ERROR unauthenticated\r\n", "before a login")
            equal(link.line(b"set x 0 0 12\r\nreader wrong\r\n"), b"CLIENT_ERROR authentication failure\r\n", "a wrong password")
            equal(link.line(b"set x 0 0 11\r\nreader word\r\n"), b"STORED\r\n", "a login")
            link.expect(b"get open closed\r\n", b"VALUE open 0 1\r\n1\r\nEND\r\n")
            for request in (b"mg closed v", b"delete open", b"mg open T1", b"flush_all", b"stats", b"set open 0 0 1\r\nx"):
                require(b"_ERROR " in (reply := link.text(request + b"\r\n")), f"{request}: {reply}")
        with Link(server.memcached_port) as binary:
            replies = binary.binary(packet(0x20) + packet(0x21, b"PLAIN", value=b"\0default\0secret") + packet(0, b"closed"))
            equal([(reply[1], reply[6]) for reply in replies], [(0, b"PLAIN"), (0, b"Authenticated"), (0, b"2")], "SASL")
        admin.call("ACL", "DELUSER", "reader")
        equal(link.file.read(), b"", "a deleted user's connection")


@check(timeout=60, **ONCE)
def limits(context):
    """A store that fails leaves no old value, as in memcached."""
    with serve(context, max_memory="32MiB", max_value_size="1MiB") as server, Link(server.memcached_port) as link:
        link.expect(store(b"a", b"old") + store(b"a", bytes(1_048_577)) + b"get a\r\n",
                    b"STORED\r\nSERVER_ERROR object too large for cache\r\nEND\r\n")
        for start in range(0, 60_000, 500):
            link.text(b"".join(b"ms %d 1000 F1 c q\r\n%s\r\nmg n%d N100 q\r\n" % (n, bytes(1_000), n) for n in range(start, start + 500)))
        require(rss_bytes(server.pid) <= (32 << 20) + server.base_bytes, "above the limit")
        stats = dict(re.findall(rb"STAT (\S+) (\S+)", link.text(b"stats\r\n")))
        require(int(stats[b"evictions"]) > 0 and int(stats[b"cmd_set"]) >= 60_000 and abs(int(stats[b"time"]) - time.time()) < 60, stats)
        with Connection(server.port) as resp:
            resp.call("CONFIG", "SET", "maxmemory-policy", "noeviction")
        replies = link.text(b"".join(store(b"%d" % n, bytes(900_000)) for n in range(59_970, 60_000)))
        require(replies.endswith(b"SERVER_ERROR out of memory storing object\r\n"), replies[-80:])
        link.expect(b"mg 59999\r\n", b"EN\r\n")
    with serve(context, max_memory="16MiB") as server, Link(server.memcached_port) as link:
        link.expect(store(b"a", bytes(20_000)) + store(b"b", bytes(17 << 20)) + b"mg a\r\n",
                    b"STORED\r\nSERVER_ERROR out of memory storing object\r\nHD\r\n")


@check(timeout=60, **ONCE)
def a_denied_value_evicts_nothing(context):
    value = os.urandom(16 << 20)
    with serve(context, max_memory="32MiB") as server, Connection(server.port, 30) as resp, Link(server.memcached_port) as link:
        for number in range(2_500):
            resp.ok("SET", f"a:{number}", os.urandom(10_000))
        for rules in ("~b:*", "+@all"), ("~*", "+get"):
            resp.ok("ACL", "SETUSER", "guest", "reset", "on", ">secret", *rules)
            with Connection(server.port, 30) as guest:
                guest.ok("AUTH", "guest", "secret")
                require(guest.call("SET", "a:long", value).startswith("NOPERM"), "SET is not denied")
            equal(resp.call("DBSIZE"), 2_500, f"keys with {rules}")
        link.expect(store(b"long", value[:1 << 20]), b"STORED\r\n")


@check(timeout=60, **ONCE)
def a_long_value_gets_a_prefix_on_a_full_server(context):
    with serve(context, max_memory="64MiB") as server, Connection(server.port, 30) as resp, Link(server.memcached_port) as link:
        for number in range(7_000):
            resp.ok("SET", number, os.urandom(10_000))
        link.expect(store(b"long", os.urandom(16 << 20)) + b"prepend long 0 0 1\r\nx\r\n", b"STORED\r\nSTORED\r\n")
        link.expect(store(b"number", b"1\0") + b"incr number 1\r\n", b"STORED\r\n2\r\n")


@check(timeout=30, **ONCE)
def a_deletion_by_another_version_spares_a_value_in_its_grace_time(context):
    with serve(context) as server, Connection(server.port) as resp, Link(server.memcached_port) as link:
        resp.ok("SETITEM", "key", "old", "PX", 1, "GRACE", 60_000)
        time.sleep(0.05)
        equal(ask(server, "DELETE", b"key", headers={"If-Match": '"1"'})[0], 404, "HTTP")
        link.expect(b"md key C1\r\n", b"NF\r\n")
        require(b"old" in resp.ok("GUARD", "key"), "the stale value is gone")
        equal(ask(server, "DELETE", b"key")[0], 404, "without a condition")
        require(b"old" not in resp.ok("GUARD", "key"), "the stale value stays")


@check(timeout=60, **ONCE)
def versions_protect_a_server_that_has_no_room_for_them(context):
    def cas(key, version):
        return binary.binary(packet(0x01, key, bytes(8), os.urandom(100), version))[0][1]

    with serve(context, max_memory="16MiB", eviction="noeviction") as server, Link(server.memcached_port) as binary:
        batches = [[b"%d" % number for number in range(first, first + 500)] for first in range(0, 150_000, 500)]
        for keys in batches:
            binary.binary(b"".join(packet(0x11, key, bytes(8), os.urandom(100)) for key in keys))
        read = [one for keys in batches for one in binary.binary(b"".join(packet(0x0D, key) for key in keys))]
        require(all(version for _, _, _, version, *_ in read), "a version is 0")
        (raced, first), (changed, second), (deleted, third) = [(one[5], one[3]) for one in read if one[3] >> 63][-3:]
        equal(binary.binary(packet(0x04, deleted, version=third))[0][1], 0, "a delete of an unchanged item")
        with Connection(server.port) as resp:
            resp.ok("CONFIG", "SET", "maxmemory", "32mb")
            resp.ok("SET", changed, "other")
        equal([cas(raced, first), cas(raced, first), cas(changed, second)], [0, 2, 2], "the statuses")
