"""The guard against stampedes, through all three protocols at once."""

import asyncio
import concurrent.futures
import time

from checks import check
from harness import raise_nofile_limit, require, wait_until
from http_values.requests import ask
from memcached.wire import ONCE, Link, serve, three_nodes
from redis_py import equal
from resp import Connection

CLIENTS, EXPIRIES, TTL_MS = 1_000, 100, 30


async def ask_resp(reader, writer):
    writer.write(b"GUARD page LOCK 3000\r\n")
    if await reader.readline() != b"*5\r\n":
        return False
    state, *_, length = [await reader.readline() for _ in range(6)]
    if length != b"$-1\r\n":
        await reader.readline()
    return b"compute" in state


async def ask_memcached(reader, writer):
    writer.write(b"mg page N3\r\n")
    return b" W" in await reader.readline()


async def ask_http(reader, writer):
    writer.write(b"GET /page?lock=3 HTTP/1.1\r\nHost: localhost\r\nCache-Control: stale-while-revalidate=0\r\n\r\n")
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    await reader.readexactly(int(head.split(b"content-length: ")[1].split()[0]))
    return b"guard: compute" in head


class Stampede:
    """A computation is one too many if another is under way, or if the last value can't have expired yet."""

    def __init__(self, nodes, link, halfway):
        self.nodes, self.link, self.halfway = nodes, link, halfway
        self.expiries = self.too_many = self.computing = self.fresh_until = 0

    async def compute(self):
        is_needed = not self.computing and time.monotonic() >= self.fresh_until
        self.expiries, self.too_many, self.computing = self.expiries + is_needed, self.too_many + (not is_needed), self.computing + 1
        if self.expiries == EXPIRIES // 2 and is_needed:
            self.halfway()
        await asyncio.sleep(0.01)
        self.fresh_until, self.computing = time.monotonic() + (TTL_MS - 2) / 1_000, self.computing - 1
        # Every other value has a grace time; after the rest, clients wait.
        self.link.call("SETITEM", "page", "value", "PX", TTL_MS, "GRACE", self.expiries % 2 * 60_000)

    async def client(self, number):
        node = self.nodes[number % len(self.nodes)]
        port, is_chosen = [(node.port, ask_resp), (node.memcached_port, ask_memcached), (node.http_port, ask_http)][number // 3 % 3]
        try:
            streams = await asyncio.open_connection("127.0.0.1", port)
            while self.expiries < EXPIRIES and node.is_running:
                if await is_chosen(*streams):
                    await self.compute()
                await asyncio.sleep(0.03)
            streams[1].close()
        except (OSError, EOFError):
            require(not node.is_running, f"{node} has dropped a client")

    async def run(self):
        await asyncio.gather(*map(self.client, range(CLIENTS)))


@check(timeout=120, **ONCE)
def a_thousand_clients_on_three_nodes(context):
    raise_nofile_limit(4 * CLIENTS)
    with three_nodes(context) as cluster:
        owner = cluster.owner_of("page")
        with next(node for node in cluster.nodes if node is not owner).connect(30) as link:
            for name, halfway, too_many_max in [("calm", lambda: None, 0), ("failover", owner.kill, 1)]:
                stampede = Stampede(cluster.nodes, link, halfway)
                asyncio.run(stampede.run())
                context.note(f"{name}: {stampede.expiries + stampede.too_many} computations in {stampede.expiries} expiries")
                require(stampede.too_many <= too_many_max, f"{stampede.too_many} computations too many")
                link.call("DEL", "page")


@check(timeout=60, only="fulmar")
def stale_values_and_dead_callers(context):
    with serve(context) as server, Connection(server.port) as resp, Link(server.memcached_port) as link:
        def guard(*options):
            reply = resp.call("GUARD", "page", *options)
            return reply and (reply[0], reply[-1])

        def over_http(query=""):
            status, headers, body = ask(server, "GET", "page", headers={"Cache-Control": "stale-while-revalidate=60"}, query=query)
            return status, headers["Guard"], body * (status == 200)

        equal(ask(server, "HEAD", "page", headers={"Cache-Control": "stale-while-revalidate=60"}, query="?lock=60")[0], 404, "HEAD")
        equal([guard("LOCK", 60_000), guard("WAIT", 20), over_http("?wait=0.02")[0], resp.call("EXISTS", "page")],
              [(b"compute", None), None, 503, 0], "a miss")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            waiter = pool.submit(over_http)
            wait_until(lambda: b"blocked_clients:1" in resp.call("INFO", "clients"), 10, "it waits")
            resp.call("SET", "page", "old", "EX", 100)
            equal(waiter.result(), (200, "fresh", b"old"), "a waiter")
        equal(guard("GRACE", 60_000), (b"fresh", b"old"), "a plain SET gets its grace time from a reader")
        resp.call("PEXPIRE", "page", 1)
        wait_until(lambda: resp.call("GET", "page") is None, 5, "it expires")
        link.expect(b"get page\r\nmg page v\r\n", b"END\r\nEN\r\n")
        equal([ask(server, "GET", "page")[0], resp.call("KEYS", "*"), resp.call("TTL", "page")], [404, [], -2], "plain reads")
        equal([guard("LOCK", 60_000), guard(), over_http()], [(b"compute", b"old"), (b"stale", b"old"), (200, "stale", b"old")], "stale")
        link.expect(b"mg page v N5\r\n", b"VA 3 Z X\r\nold\r\n")
        equal(resp.call("GUARD", "page", "RENEW", 10), 1, "a shorter lock")
        wait_until(lambda: over_http() == (200, "compute", b"old"), 5, "the next caller is chosen")
        equal([resp.call("DEL", "page"), guard("LOCK", 50), guard()], [0, (b"compute", None), (b"compute", None)], "a waiter is chosen")


@check(timeout=30, **ONCE)
def other_commands_meet_the_lock(context):
    with serve(context) as server, Connection(server.port) as resp, Connection(server.port) as waiter, Link(server.memcached_port) as link:
        version = resp.call("GUARD", "page", "LOCK", 60_000)[1]
        equal([resp.call("LPOP", "page"), resp.call("HDEL", "page", "a"), resp.call("GUARD", "page", "WAIT", 0)], [None, 0, None], "no change")
        equal([resp.call("SETITEM", "page", "x", "IFVERSION", one) is None for one in ("*", 1, version, version)],
              [True, True, False, True], "the chosen caller's version")
        resp.call("SETITEM", "page", "old", "PX", 1, "GRACE", 60_000)
        wait_until(lambda: not resp.call("EXISTS", "page"), 5, "it expires")
        version = link.text(b"md page I\r\nmg page N30 c\r\n").split()[2][1:]
        link.expect(b"ms page 1 F7 C%s\r\n1\r\n" % version, b"HD\r\n")
        resp.call("INCRBYFLOAT", "page", 1)
        link.expect(b"md page I\r\nmg page f\r\n", b"HD\r\nHD f7 X W\r\n")
        wait_until(lambda: resp.call("GUARD", "page", "LOCK", 10)[0] == b"compute", 5, "memcached's client is given up")
        resp.call("GUARD", "renamed", "LOCK", 60_000)
        waiter.send(b"GUARD renamed WAIT 60000\r\n")
        wait_until(lambda: b"blocked_clients:1" in resp.call("INFO", "clients"), 10, "it waits")
        resp.call("SET", "new", "value")
        resp.call("RENAME", "new", "renamed")
        equal([waiter.reply()[-1], resp.call("LPUSH", "page", "a"), resp.call("TYPE", "page")], [b"value", 1, b"list"], "writes")
        resp.call("GUARD", "moved", "LOCK", 60_000)
        waiter.send(b"GUARD moved WAIT 60000\r\n")
        wait_until(lambda: b"blocked_clients:1" in resp.call("INFO", "clients"), 10, "it waits")
        equal([resp.call("SADD", "set", "a"), resp.call("SMOVE", "set", "moved", "a"), waiter.frame()[:10]], [1, 1, b"-WRONGTYPE"], "SMOVE")


@check(timeout=30, **ONCE)
def an_invalidation_stops_the_value_that_is_being_computed(context):
    with serve(context) as server, Connection(server.port) as resp, Link(server.memcached_port) as link:
        for invalidation in b"md page I", b"md page I T30", b"touch page -1", b"mg page R30 T-1":
            for has_grace in False, True:
                resp.call("DEL", "page")
                if has_grace:
                    resp.call("SETITEM", "page", "old", "PX", 1, "GRACE", 60_000)
                    wait_until(lambda: not resp.call("EXISTS", "page"), 5, "it expires")
                version = resp.call("GUARD", "page", "LOCK", 60_000)[1]
                link.text(invalidation + b"\r\n")
                link.expect(b"ms page 3 C%d\r\nold\r\n" % int(version), b"NF\r\n")


@check(timeout=30, **ONCE)
def a_lock_behind_the_grace_time_is_no_value(context):
    with serve(context) as server, Connection(server.port) as resp, Link(server.memcached_port) as link:
        resp.call("SETITEM", "page", "old", "PX", 1, "GRACE", 300)
        wait_until(lambda: not resp.call("EXISTS", "page"), 5, "it expires")
        resp.call("GUARD", "page", "LOCK", 60_000)
        time.sleep(0.5)
        link.expect(b"mg page v R30\r\n", b"EN\r\n")


@check(timeout=30, **ONCE)
def an_undone_edit_keeps_the_grace_time(context):
    with serve(context, max_memory="16MiB") as server, Connection(server.port) as resp:
        resp.call("SETITEM", "page", "old", "PX", 60_000, "GRACE", 60_000)
        script = "redis.call('GET', KEYS[1]) redis.call('APPEND', KEYS[1], 'er') return #string.rep('x', 1e8)"
        require("memory" in str(resp.call("EVAL", script, 1, "page")), "the script has had its memory")
        resp.call("PEXPIRE", "page", 1)
        wait_until(lambda: not resp.call("EXISTS", "page"), 5, "it expires")
        equal(resp.call("GUARD", "page")[-1], b"old", "the stale value")
