"""Many connections at once, and the limit on them."""

import http.client
import socket
import sys
import threading
import time

from checks import check, still_serves
from harness import CheckFailed, Skip, metric, raise_nofile_limit, require, rss_bytes, wait_until
from resp import Closed, Connection, encode

CROWD = 10_000
PING, PONG = encode("PING"), b"+PONG\r\n"
TOO_MANY = b"-ERR max number of clients reached\r\n"


# Runs alone: this many connections stall the nodes of other checks until they suspect each other.
@check(timeout=60, shards=(1, 4), dispatch=("borrow",), alone=True)
def ten_thousand_at_once(context):
    """10,000 connections are all accepted and answered twice; each holds less than 16 KiB when idle."""
    if not raise_nofile_limit(CROWD + 200):
        raise Skip(f"the hard limit of open files is below {CROWD + 200}")
    with context.serve(maxclients=CROWD + 100) as server:
        still_serves(server.port)
        before = rss_bytes(server.pid)
        started = time.monotonic()
        crowd = [socket.create_connection(("127.0.0.1", server.port), 10) for _ in range(CROWD)]
        connected = time.monotonic() - started
        wait_until(lambda: connected_clients(server) == CROWD + 1, 10, "all are accepted")
        idle = rss_bytes(server.pid)
        for _ in range(2):
            for link in crowd:
                link.sendall(PING)
            for link in crowd:
                got = link.recv(len(PONG), socket.MSG_WAITALL)
                require(got == PONG, f"answered {got!r}")
        used = rss_bytes(server.pid)
        context.note(f"{CROWD} connections in {connected:.2f} s; {(idle - before) / CROWD:.0f} B "
                     f"of VmRSS each when new, {(used - before) / CROWD:.0f} B after use")
        require((used - before) / CROWD < 16_384, "more than 16 KiB for each idle connection")
        for link in crowd:
            link.close()
        wait_until(lambda: connected_clients(server) == 1, 10, "all are gone")
        still_serves(server.port)


def connected_clients(server):
    """`connected_clients` from INFO, including the connection that asks."""
    with Connection(server.port) as link:
        for line in link.ok("INFO", "clients").decode().splitlines():
            if line.startswith("connected_clients:"):
                return int(line.split(":")[1])
    raise CheckFailed("INFO clients has no connected_clients")


@check(timeout=30, shards=(1, 2), dispatch=("borrow",))
def limit_on_clients(context):
    """--maxclients: each client over the limit gets Redis's error; each client that leaves frees a place."""
    limit = 50
    with context.serve(maxclients=limit) as server:
        crowd = [Connection(server.port) for _ in range(limit)]
        for link in crowd:
            require(link.call("PING") == b"PONG", "a client within the limit")
        for number in range(20):
            with Connection(server.port) as extra:
                # Some send first, some only read: both get the error and are disconnected.
                if number % 2:
                    try:
                        extra.send(PING)
                    except ConnectionError:
                        pass
                try:
                    got = extra.frame()
                    require(got == TOO_MANY, f"one too many: {got!r}")
                    require(False, f"then {extra.frame()!r}")
                except Closed as end:
                    require(not end.partial, f"then {end.partial!r}")
        # One local client may still run admin commands; other clients and other commands are refused.
        wait_until(lambda: b"connected_clients:%d\r" % limit in crowd[0].ok("INFO", "clients"), 5, "they are gone")
        with Connection(server.port) as operator:
            require(b"connected_clients" in operator.ok("INFO", "clients"), "INFO when it is full")
            with Connection(server.port) as extra:
                require(extra.frame() == TOO_MANY, "a second operator")
            operator.ok("CONFIG", "SET", "maxclients", 3)
            operator.send(encode("GET", "key"))
            require(operator.frame() == TOO_MANY, "an operator's GET")
        wait_until(lambda: sees_clients(server), 5, "an operator gets in, however low the limit has become")
        for link in crowd:
            require(link.call("PING") == b"PONG", "a client within the limit, after the others")
        crowd[0].ok("CONFIG", "SET", "maxclients", limit)
        for link in crowd[:10]:
            link.close()
        wait_until(lambda: count_served(server, 10) == 10, 5, "ten places are free again")
        for link in crowd[10:]:
            link.close()
        wait_until(lambda: count_served(server, 1) == 1, 5, "places are free again")


def sees_clients(server):
    """Whether a new local client can run INFO clients."""
    with Connection(server.port) as link:
        try:
            return b"connected_clients" in link.call("INFO", "clients")
        except (Closed, ConnectionError, TypeError):
            return False


def count_served(server, count):
    """Opens `count` connections at once; returns how many are served."""
    links, served = [Connection(server.port) for _ in range(count)], 0
    for link in links:
        try:
            served += link.call("PING") == b"PONG"
        except (Closed, ConnectionError):
            pass
    for link in links:
        link.close()
    return served


@check(timeout=30, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def idle_clients_hold_nothing(context):
    """The memory for an idle client's last reply is released, so the cache can use it."""
    with context.serve() as server, Connection(server.port) as link:
        link.ok("SET", "big", b"x" * (1 << 20))
        crowd = [Connection(server.port) for _ in range(50)]
        for idle in crowd:
            require(len(idle.call("GET", "big")) == 1 << 20, "a value")
        wait_until(lambda: metric(server, "connection_bytes") < 1 << 20, 10,
                   "idle clients hold less than 1 MiB")
        for idle in crowd:
            idle.close()


@check(timeout=30, shards=(1,), dispatch=("borrow",))
def timeout_spares_slow_readers(context):
    """CONFIG SET timeout closes an idle client, but not one that is slowly reading a large reply."""
    with context.serve() as server, Connection(server.port) as link:
        link.ok("SET", "big", b"x" * (20 << 20))
        with Connection(server.port, timeout=10) as slow, Connection(server.port) as idle:
            slow.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
            link.ok("CONFIG", "SET", "timeout", 1)
            slow.send(encode("GET", "big"))
            taken, started = 0, time.monotonic()
            while taken < 20 << 20:
                count = len(slow.socket.recv(1 << 16))
                require(count > 0, f"cut off after {taken} B, {time.monotonic() - started:.1f} s")
                taken += count
                time.sleep(0.01)
                link.ok("PING")
            require(time.monotonic() - started > 2.5, "too fast to show anything")
            try:
                idle.call("PING")
                raise CheckFailed("an idle client was kept")
            except (Closed, ConnectionError):
                pass


@check(timeout=30, shards=(1,), dispatch=("borrow",), only="fulmar")
def timeout_spares_a_reader_of_the_sockets_buffer(context):
    """The server can send nothing for longer than the timeout, since that buffer holds megabytes."""
    with context.serve(timeout=1) as server, Connection(server.port) as slow, Connection(server.port) as stalled:
        slow.ok("SET", "big", b"x" * (20 << 20))
        for link in slow, stalled:
            link.send(encode("GET", "big"))
        for _ in range(50):
            slow.socket.recv(1 << 15)
            time.sleep(0.08)
        with Connection(server.port) as link:
            count = link.ok("CLIENT", "LIST").count(b"cmd=get")
            require(count == 1, f"{count} readers are left, not only the slow one")


@check(timeout=30, shards=(1,), dispatch=("borrow",))
def timeout_spares_a_reader_of_invalidations(context):
    with context.serve(timeout=1) as server, Connection(server.port) as link, Connection(server.port) as tracker:
        tracker.ok("HELLO", 3)
        tracker.ok("CLIENT", "TRACKING", "ON", "BCAST")
        for number in range(15):
            link.ok("SET", "key", number)
            require(b"invalidate" in tracker.socket.recv(100), f"it is disconnected after {number} messages")
            time.sleep(0.2)


@check(timeout=30, shards=(1,), dispatch=("borrow",))
def a_subscriber_that_is_behind_is_still_served(context):
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as behind:
        behind.ok("SUBSCRIBE", "all")
        for _ in range(750):
            link.ok("PUBLISH", "all", b"x" * 10_000)
        behind.send(encode("PING", "p" * 1_000) * 100 + encode("UNSUBSCRIBE"))
        wait_until(lambda: link.ok("PUBSUB", "NUMSUB", "all")[1] == 0, 3, "its command is executed")


@check(timeout=60, shards=(1,), dispatch=("borrow",))
def a_subscriber_that_stays_behind_gets_through_a_pipeline(context):
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as behind:
        behind.ok("SUBSCRIBE", "all")
        for _ in range(1_000):
            link.ok("PUBLISH", "all", b"x" * 10_000)
        threading.Thread(target=behind.send, args=(PING * 20_000 + encode("UNSUBSCRIBE"),), daemon=True).start()
        while all(link.ok("PUBLISH", "all", b"x" * 10_000) for _ in range(6)):
            require(behind.socket.recv(1 << 16), "it is disconnected")
            time.sleep(0.003)
        require(link.ok("CLIENT", "LIST").count(b"cmd=unsubscribe") == 1, "it is disconnected")


@check(timeout=60, shards=(1,), dispatch=("borrow",), only="fulmar")
def a_pipeline_waits_for_the_messages_that_it_causes(context):
    with context.serve(pubsub_output_buffer_limit="8mb 0 0") as server, Connection(server.port) as link:
        link.ok("HELLO", 3)
        link.call("SUBSCRIBE", "own")
        commands, left = encode("PUBLISH", "own", b"x" * 1_000) * 30_000, 30_000_000
        threading.Thread(target=link.socket.sendall, args=(commands,), daemon=True).start()
        while left > 0:
            part = link.socket.recv(1 << 16)
            require(part, f"it is disconnected with {left} bytes left")
            left -= len(part)
            time.sleep(0.002)


@check(timeout=30, shards=(1,), dispatch=("borrow",), only="fulmar")
def timeout_closes_idle_http(context):
    """But neither a client that keeps asking, nor one that waits for a guarded value."""
    with context.serve(timeout=1) as server, Connection(server.port) as link:
        idle, busy, waiting = (http.client.HTTPConnection("127.0.0.1", server.http_port, timeout=10) for _ in range(3))
        link.call("GUARD", "page", "LOCK", 60_000)
        waiting.request("GET", "/page?wait=3", headers={"Cache-Control": "stale-while-revalidate=60"})
        for client in [idle] + [busy] * 10:
            client.request("GET", "/-/healthz")
            client.getresponse().read()
            time.sleep(0.25)
        require(waiting.getresponse().status == 503, "the wait was cut short")
        require(idle.sock.recv(1) == b"", "an idle client was kept")


@check(timeout=40, shards=(1, 2))
def coming_and_going(context):
    """Thousands of short connections: none refused, nothing left behind."""
    count = 50_000 if context.long else 3000
    with context.serve() as server:
        before = None
        for number in range(count):
            with socket.create_connection(("127.0.0.1", server.port), 5) as link:
                kind = number % 4
                if kind:
                    link.sendall(PING)
                if kind > 1:
                    require(link.recv(100) == PONG, "PING on a short connection")
            if number == count // 3:
                before = rss_bytes(server.pid)
        wait_until(lambda: connected_clients(server) == 1, 5, "all are gone")
        grown = rss_bytes(server.pid) - before
        require(grown < 4 << 20, f"VmRSS grew by {grown} bytes over {count} connections")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="connections"))
