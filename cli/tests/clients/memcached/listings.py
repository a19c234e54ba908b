"""What tools ask about items: their names, and how long they were idle."""

import re
import time
from urllib.parse import unquote_to_bytes

from checks import check
from harness import require
from memcached.wire import ONCE, Link, serve, three_nodes
from redis_py import equal
from resp import Connection


def lists_all(server):
    keys = sorted(b"item%%/%d" % number for number in range(3_000))
    with Link(server.memcached_port) as link, Connection(server.port) as resp:
        link.text(b"".join(b"set %s 0 0 2 noreply\r\nab\r\n" % key for key in keys))
        resp.ok("HSET", "hash", "a", "b")
        listed = re.findall(rb"^key=(\S+) exp=-1 ", link.text(b"lru_crawler metadump all\r\n"), re.MULTILINE)
        equal(sorted(map(unquote_to_bytes, listed)), keys, "metadump")
        resp.ok("SET", "two\r\nITEM lines", "ab")
        equal(sorted(re.findall(rb"^ITEM (\S+) \[2 b; 0 s\]", link.text(b"stats cachedump 1 0\r\n"), re.MULTILINE)), keys, "cachedump")
        equal(link.text(b"stats cachedump 1 5\r\n").count(b"ITEM"), 5, "its limit")
        link.expect(b"stats cachedump 2 0\r\n", b"END\r\n")
        for key in keys[:9]:
            version = link.version_of(key)
            link.expect(b"mg %s v C%d\r\nmg %s v C1\r\n" % (key, version, key), b"HD\r\nVA 2\r\nab\r\n")


@check(timeout=60, **ONCE)
def of_a_server_and_of_a_cluster(context):
    with serve(context) as server:
        lists_all(server)
    with three_nodes(context) as cluster:
        lists_all(cluster.nodes[0])


@check(timeout=30, **ONCE)
def idle_time(context):
    with context.serve() as server, Connection(server.port) as link:
        began = time.monotonic()
        link.ok("MSET", "old", 1, "used", 1)
        time.sleep(3)
        link.ok("GET", "used")
        for _ in range(2):
            require(1 <= link.ok("OBJECT", "IDLETIME", "old") <= time.monotonic() - began, "an idle key")
        equal([link.ok("OBJECT", "IDLETIME", key) for key in ("used", "none")], [0, None], "a used and a missing key")
