"""Operator commands on clients: killing them, pausing them, and reading a key without marking it as used."""

import re
import socket
import sys
import time

from checks import check
from harness import require, wait_until
from resp import Connection, encode


@check(timeout=30, shards=(1, 4))
def kills_whom_it_means(context):
    """CLIENT KILL by id, address and user; a client that kills itself still gets its reply."""
    with context.serve() as server, Connection(server.port) as operator:
        operator.call("ACL", "SETUSER", "app", "on", ">secret", "+@all", "~*")
        links = [Connection(server.port) for _ in range(8)]
        ids = [link.call("CLIENT", "ID") for link in links]
        for link in links[4:]:
            link.call("AUTH", "app", "secret")
        address = "{}:{}".format(*links[1].socket.getsockname())
        require(operator.call("CLIENT", "KILL", "ID", str(ids[0])) == 1, "one is killed by its id")
        require(operator.call("CLIENT", "KILL", address) == b"OK", "one is killed by its address")
        require(operator.call("CLIENT", "KILL", "USER", "app") == 4, "four are killed by their user")
        closed = [link.is_closed() for link in links]
        require(closed == [True, True, False, False] + [True] * 4, f"closed: {closed}")
        require(operator.call("CLIENT", "KILL", "TYPE", "normal") == 2, "all but who asks are killed")
        own = str(operator.call("CLIENT", "ID"))
        require(operator.call("CLIENT", "KILL", "ID", own, "SKIPME", "no") == 1, "it kills itself")
        require(operator.is_closed(), "it is gone after that")


@check(timeout=30, shards=(1, 4))
def clients_wait(context):
    """CLIENT PAUSE holds writes or all commands, in order, until it expires or is lifted; for new clients too."""
    with context.serve() as server, Connection(server.port) as operator, Connection(server.port) as client:
        operator.call("CLIENT", "PAUSE", "60000", "WRITE")
        operator.call("CLIENT", "PAUSE", "0", "WRITE")
        require(client.call("GET", "a") is None, "reads go on")
        with Connection(server.port) as late:
            for link, key in ((client, "a"), (late, "b")):
                link.send(encode("SET", key, "1"))
                link.send(encode("GET", key))
                require(is_silent(link), "a write waits")
            require(operator.call("EXISTS", "a", "b") == 0, "nothing was written")
            operator.call("CLIENT", "UNPAUSE")
            for link in (client, late):
                require((link.reply(), link.reply()) == (b"OK", b"1"), "it goes on where it stopped")
        paused = time.monotonic()
        operator.call("CLIENT", "PAUSE", "300")
        client.send(encode("GET", "a"))
        require(client.reply() == b"1", "the pause ends by itself")
        require(time.monotonic() - paused > 0.2, "reads wait, too")


@check(timeout=30, shards=(1, 4), only="fulmar")
def http_waits(context):
    """CLIENT PAUSE also holds HTTP key requests, on old and new connections; health checks are answered at once."""
    with context.serve() as server, Connection(server.port) as operator, Connection(server.http_port) as client:
        def ask(link, *requests):
            for method, path, body in requests:
                head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n"
                link.send(f"{head}Content-Type: application/json\r\n\r\n{body}".encode())

        def answered(link, *statuses):
            for status in statuses:
                while b"\r\n\r\n" not in link.buffer:
                    link.fill()
                head, _, rest = bytes(link.buffer).partition(b"\r\n\r\n")
                require(head.startswith(b"HTTP/1.1 %d " % status), f"not {status}: {head!r}")
                length = re.search(rb"(?i)content-length: (\d+)", head)
                link.buffer[:] = rest[int(length[1]) if length else 0:]

        ask(client, ("GET", "/a", ""))
        answered(client, 404)
        operator.call("CLIENT", "PAUSE", "60000", "WRITE")
        operator.call("CLIENT", "PAUSE", "0", "WRITE")
        with Connection(server.http_port) as late:
            for link, key in ((client, "a"), (late, "b")):
                ask(link, ("GET", "/-/healthz", ""), ("GET", f"/{key}", ""))
                answered(link, 200, 404)
                ask(link, ("POST", f"/{key}", '{"value":"1"}'), ("GET", f"/{key}", ""))
                require(is_silent(link), "a write waits")
            require(operator.call("EXISTS", "a", "b") == 0, "nothing was written")
            operator.call("CLIENT", "UNPAUSE")
            answered(client, 204, 200)
            answered(late, 204, 200)
        paused = time.monotonic()
        operator.call("CLIENT", "PAUSE", "300")
        ask(client, ("GET", "/a", ""))
        answered(client, 200)
        require(time.monotonic() - paused > 0.2, "reads wait, too")


@check(timeout=30, shards=(1, 4), only="fulmar")
def one_client_sleeps(context):
    """DEBUG SLEEP blocks only the calling client, and appears in the slow log."""
    with context.serve() as server, Connection(server.port) as sleeper, Connection(server.port) as client:
        def is_overtaken():
            client.ok("DEL", "a")
            start = time.monotonic()
            sleeper.send(encode("DEBUG", "SLEEP", "0.4") + encode("SET", "a", "1"))
            is_first = is_silent(sleeper) and client.call("GET", "a") is None and is_silent(sleeper)
            require((sleeper.reply(), sleeper.reply()) == (b"OK", b"OK"), "it goes on")
            require(time.monotonic() - start >= 0.4, "it woke up too soon")
            return is_first

        wait_until(is_overtaken, 15, "another client is served before the sleeper and its next command")
        entry = max(client.call("SLOWLOG", "GET"), key=lambda entry: entry[3][0] == b"DEBUG")
        require(entry[2] >= 400_000 and entry[3] == [b"DEBUG", b"SLEEP", b"0.4"], f"the slow log has {entry}")
        for command, want in (("SLEEP 0", b"OK"), ("SLEEP x", "ERR value is not a valid float"),
                              ("NOSUCH", "ERR unknown subcommand or wrong number of arguments for 'NOSUCH'. Try DEBUG HELP.")):
            require(client.call("DEBUG", *command.split()) == want, command)


def is_silent(link):
    """Whether no data arrives for 0.1 s."""
    link.socket.settimeout(0.1)
    try:
        return link.socket.recv(1, socket.MSG_PEEK) is None
    except TimeoutError:
        return True
    finally:
        link.socket.settimeout(10)


@check(timeout=60, shards=(1,), only="fulmar")
def reads_without_touching(context):
    """A key that only a NO-TOUCH client reads is evicted like an unread key."""
    lru = context.serve(eviction="lru", max_memory="32MiB")
    with lru as server, Connection(server.port) as reader, Connection(server.port) as writer:
        for mode, stays in (("OFF", True), ("ON", False)):
            reader.call("CLIENT", "NO-TOUCH", mode)
            writer.call("SET", "read", "x" * 1000)
            for batch in range(100):
                keys = [f"{mode}:{batch}:{number}" for number in range(1000)]
                writer.send(b"".join(encode("SET", key, "x" * 1000) for key in keys))
                for _ in keys:
                    writer.reply()
                reader.call("GET", "read")
            require((reader.call("GET", "read") is not None) == stays, f"NO-TOUCH {mode}")


@check(timeout=30, shards=(1, 4), only="fulmar")
def a_short_pause_ends_on_time(context):
    """If pauses ended only at the server's ticks, five in a row would take at least 0.4 s."""
    with context.serve() as server, Connection(server.port) as link:
        def is_on_time():
            start = time.monotonic()
            for _ in range(5):
                link.send(encode("CLIENT", "PAUSE", 10) + encode("GET", "a"))
                require((link.reply(), link.reply()) == (b"OK", None), "the pause ends by itself")
            return time.monotonic() - start < 0.2

        wait_until(is_on_time, 15, "five pauses of 10 ms take under 0.2 s")


if __name__ == "__main__":
    import run

    sys.exit(run.main(module="client_control"))
