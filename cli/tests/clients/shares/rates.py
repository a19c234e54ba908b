"""A user above its rates is delayed. Only the least time is checked, since a busy machine adds to it."""

import base64
import concurrent.futures
import http.client
import time

from checks import check
from harness import free_port, metric, require, wait_until
from keeping.data import frames
from resp import Connection, encode
from shares.tenants import ONCE, listed


def as_user(port):
    link = Connection(port, 30)
    link.ok("AUTH", "app", "any")
    return link


def takes(context, seconds, what, *tasks):
    began = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(len(tasks)) as pool:
        list(pool.map(lambda task: task(), tasks))
    took = time.monotonic() - began
    require(took >= seconds * 0.7, f"{what} took {took:.2f} s, not {seconds}")
    context.target(took <= seconds * 1.2, f"{what} took {took:.2f} s, not {seconds}")


@check(timeout=60, **ONCE)
def all_connections_and_protocols_count(context):
    with context.serve(memcached_port=(memcached_port := free_port())) as server, Connection(server.port) as admin:
        def by_resp(commands, step):
            with as_user(server.port) as link:
                for start in range(0, len(commands), step):
                    require(not any(reply.startswith(b"-") for reply in frames(link, commands[start:start + step])), "a command was refused")

        def by_http(path="/count", expected=b"1000"):
            link = http.client.HTTPConnection("127.0.0.1", server.http_port)
            for _ in range(50):
                link.request("GET", path, headers={"Authorization": f"Basic {base64.b64encode(b'app:any').decode()}"})
                require(expected in link.getresponse().read(), f"{path} over HTTP")

        def by_memcached():
            with Connection(memcached_port) as link:
                link.send(b"get none\r\n" * 50)
                require(link.take(250) == b"END\r\n" * 50, "memcached's replies")

        admin.ok("ACL", "SETUSER", "app", "on", "nopass", "+@all", "~*", "commands-per-second=1000")
        takes(context, 1, "four connections", *[lambda: by_resp([("INCR", "count")] * 250, 50)] * 4)
        admin.ok("ACL", "SETUSER", "app", "commands-per-second=50", "bytes-per-second=2mb")
        require(b" commands-per-second=50 bytes-per-second=2097152 " in admin.ok("ACL", "LIST")[0], "the rates are not listed")
        takes(context, 1, "HTTP", by_http)
        takes(context, 1, "a page", lambda: by_http("/-/prefixes", b"count"))
        takes(context, 1, "long values", lambda: by_resp([("SET", "long", bytes(100_000))] * 21, 21))
        takes(context, 1, "long replies", lambda: by_resp([("GET", "long")] * 20, 1))
        admin.ok("ACL", "SETUSER", "default", "commands-per-second=50")
        takes(context, 1, "memcached", by_memcached)


@check(timeout=30, **ONCE)
def a_delayed_page_is_refused_if_its_user_was_deleted(context):
    with context.serve() as server, Connection(server.port) as admin, Connection(server.http_port) as scraper:
        admin.ok("ACL", "SETUSER", "app", "on", "nopass", "+@all", "~*", "bytes-per-second=1000")
        with as_user(server.port) as link:
            link.ok("ECHO", "x" * 1_500)
        scraper.send(b"GET /-/metrics HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer app:any\r\n\r\n")
        time.sleep(0.2)
        admin.ok("ACL", "DELUSER", "app")
        require(scraper.take(11) == b"HTTP/1.1 40", "the page was served")


@check(timeout=60, **ONCE)
def others_are_served_meanwhile(context):
    with context.serve() as server, Connection(server.port) as admin:
        admin.ok("ACL", "SETUSER", "app", "on", "nopass", "+@all", "~*", "bytes-per-second=100")
        with as_user(server.port) as link:
            link.ok("SET", "key", bytes(10_000))
            link.send(encode("INCR", "count"))
            wait_until(lambda: metric(server, "delayed_commands_total") == 1, 10, "the command waits")
            with as_user(server.port) as gone:
                gone.send(encode("BLPOP", "jobs", 0))
            wait_until(lambda: admin.ok("CLIENT", "LIST").count(b"user=app") == 1, 10, "a closed connection is dropped")
            require(frames(admin, [("INCR", "count")] * 1_000)[-1] == b":1000\r\n", "it has not waited")
            admin.ok("ACL", "SETUSER", "app", "bytes-per-second=0")
            require(link.reply() == 1_001, "it goes on without the rate")


@check(timeout=60, **ONCE)
def waiting_values_take_no_memory_and_messages_are_free(context):
    with context.serve() as server, Connection(server.port) as admin, concurrent.futures.ThreadPoolExecutor(8) as pool:
        admin.ok("ACL", "SETUSER", "app", "on", "nopass", "+@all", "~*", "&*", "bytes-per-second=10kb")
        with as_user(server.port) as link:
            link.ok("SUBSCRIBE", "news")
            admin.ok("PUBLISH", "news", bytes(500_000))
            link.reply()
            link.ok("UNSUBSCRIBE")
        links = [as_user(server.port) for _ in range(8)]
        replies = pool.map(lambda link: link.call("SET", "long", bytes(4 << 20)), links)
        wait_until(lambda: metric(server, "delayed_commands_total") == 7, 10, "all but one wait")
        used = listed(admin)["default"]["bytes"]
        admin.ok("ACL", "SETUSER", "app", "bytes-per-second=0")
        require(list(replies) == [b"OK"] * 8 and used < 5 << 20, f"they took {used} bytes")
