"""Pub/sub: delivery and ordering across cores and nodes, and subscribers that do not read.

Replies of single commands are compared with redis-server's in cases/pubsub.txt.
"""

import asyncio
import contextlib
import itertools
import select
import sys
import threading
import time

from checks import Context, check
from cluster import Cluster, slot_of
from harness import CheckFailed, Skip, require, rss_bytes, status_field, wait_until
from redis_py import equal
from resp import Closed, Connection, ErrorReply, encode

try:
    import redis
    import redis.asyncio
except ImportError:
    redis = None

# Commands whose keyspace notifications, with all events enabled, must match those of redis-server 7.0.15.
KEY_EVENTS = """SET k v; SET k v EX 100; SET k v KEEPTTL; DEL k; GET k; SETNX k v; SETNX k v; SETEX k 100 v;
PSETEX k 100000 v; GETSET k w; GETSET none w; SET k w GET; SET k w XX; SET no w XX; MSET a 1 b 2 a 3; MSETNX c 1 d 2;
MSETNX c 1 e 2; APPEND k x; APPEND fresh x; SETRANGE k 1 y; SETRANGE k2 3 y; INCR n; INCR n; DECRBY n 5; INCR k;
INCRBYFLOAT n 1.5; INCRBYFLOAT n2 1.5; GETDEL n; GETDEL n; GETEX k EX 50; GETEX k PERSIST; GETEX k PERSIST; GETEX k PXAT 1;
GETEX k EX 50; EXPIRE a 100; EXPIRE a 100 NX; PERSIST a; PERSIST a; EXPIRE a -1; EXPIRE a 10; DEL b nokey; UNLINK c d;
MGET nokey fresh; EXISTS nokey fresh; TYPE nokey; TTL nokey; STRLEN nokey; GETRANGE nokey 0 1; TOUCH nokey; SET r v;
OBJECT ENCODING nokey; RENAME r s; RENAME r s; RENAMENX s fresh; COPY s t; COPY s t; COPY s t REPLACE; RENAME s t; DEL t;
GETBIT q 0; BITCOUNT q; BITPOS q 1; BITFIELD q GET u8 0; BITFIELD_RO q GET u8 0; DUMP q; LCS q r; BITOP OR p q r; COPY q p;
BITFIELD z SET u8 0 0; BITFIELD z SET u8 0 0; BITFIELD z SET u8 80 0; BITFIELD z INCRBY u8 0 1; SETBIT z 0 1; SETBIT z 0 1;
RESTORE z 0 PAYLOAD REPLACE; RESTORE z 1 PAYLOAD ABSTTL REPLACE; RESTORE z 1 PAYLOAD ABSTTL; RESTORE z 90000 PAYLOAD;
MULTI; SET m v; INCR m2; EXEC; EVAL return(redis.call('SET','l','v')) 0; FLUSHALL"""


def subscribe(port, *channels, command="SUBSCRIBE", protocol=2):
    """A connection subscribed to `channels`."""
    link = Connection(port)
    if protocol == 3:
        link.ok("HELLO", 3)
    link.send(encode(command, *channels))
    for number, channel in enumerate(channels, 1):
        equal(link.reply(), [command.lower().encode(), channel.encode(), number])
    return link


@check(timeout=60)
def order(context):
    """All subscribers get a channel's messages in the same order, which preserves each publisher's order."""
    publishers, count = 4, 400
    with context.serve() as server, contextlib.ExitStack() as stack:
        links = [stack.enter_context(subscribe(server.port, "news", protocol=2 + number % 2)) for number in range(6)]
        links.append(stack.enter_context(subscribe(server.port, "n*s", command="PSUBSCRIBE")))
        senders = [stack.enter_context(Connection(server.port)) for _ in range(publishers)]

        def send(sender, name):
            sender.send(b"".join(encode("PUBLISH", "news", f"{name} {number}") for number in range(count)))
            equal({sender.reply() for _ in range(count)}, {len(links)}, "who hears it")
        threads = [threading.Thread(target=send, args=pair) for pair in zip(senders, range(publishers))]
        for thread in threads:
            thread.start()
        heard = [[link.reply()[-1] for _ in range(publishers * count)] for link in links]
        for thread in threads:
            thread.join()
        equal([messages == heard[0] for messages in heard], [True] * len(links), "the same order")
        for name in range(publishers):
            own = [message for message in heard[0] if message.startswith(b"%d " % name)]
            equal(own, [b"%d %d" % (name, number) for number in range(count)], f"publisher {name}")


@check(timeout=60, shards=(1, 2))
def clients_library(context):
    """redis-py's PubSub, with threads and with asyncio, in both protocols."""
    if redis is None:
        raise Skip("redis-py is not installed for this Python (pip install redis)")
    with context.serve() as server:
        for protocol in (2, 3):
            client = redis.Redis(port=server.port, protocol=protocol)
            with client.pubsub(ignore_subscribe_messages=True) as listener:
                listener.subscribe("a")
                listener.psubscribe("b*")
                require(listener.get_message(timeout=5) is listener.get_message(timeout=5) is None, "only confirmations")
                equal([client.publish(channel, f"to {channel}") for channel in ("a", "bc", "none")], [1, 1, 0])
                messages = [listener.get_message(timeout=seconds) for seconds in (10, 10, 0.1)]
                heard = [(one["type"], one["channel"], one["data"]) for one in messages if one]
                equal(heard, [("message", b"a", b"to a"), ("pmessage", b"bc", b"to bc")], f"protocol {protocol}")
                listener.ping("hello")
                equal(listener.get_message(timeout=10),
                      {"type": "pong", "pattern": None, "channel": None, "data": b"hello"})
            asyncio.run(with_asyncio(server.port, protocol))


async def with_asyncio(port, protocol):
    """Subscribes and publishes with the asyncio client."""
    client = redis.asyncio.Redis(port=port, protocol=protocol)
    async with client.pubsub() as listener:
        await listener.subscribe("a")
        heard = []
        async for message in listener.listen():
            heard.append(message["type"])
            if message["type"] == "subscribe":
                equal(await client.publish("a", "m"), 1)
            else:
                break
        equal(heard, ["subscribe", "message"], f"asyncio, protocol {protocol}")
    await client.aclose()


@check(timeout=60, shards=(1, 2), dispatch=("borrow",))
def slow_subscribers(context):
    """A stalled subscriber is dropped at the hard limit, or after the soft limit's delay, and blocks no others."""
    message = "x" * 10_000
    with context.serve() as server, Connection(server.port) as publisher, subscribe(server.port, "news") as reader:
        publisher.ok("CONFIG", "SET", "client-output-buffer-limit", f"pubsub 0 1 {2 ** 63 - 1 if not context.is_redis else 60}")
        publisher.ok("PUBLISH", "news", message)
        equal(reader.reply()[-1], message.encode())
        for limit, seconds in (("pubsub 2mb 0 0", 0), ("pubsub 0 1mb 1", 1)):
            publisher.ok("CONFIG", "SET", "client-output-buffer-limit", limit)
            require(publisher.ok("CONFIG", "GET", "client-output-buffer-limit")[1].endswith(
                {0: b"pubsub 2097152 0 0", 1: b"pubsub 0 1048576 1"}[seconds]), "CONFIG GET")
            with subscribe(server.port, "news") as slow:
                count, started = 0, time.monotonic()
                while publisher.ok("PUBLISH", "news", message) == 2:
                    equal(reader.reply()[-1], message.encode())
                    count += 1
                    require(count < 20_000, f"{limit}: it stays")
                    if seconds and count > 1500:
                        time.sleep(0.01)
                equal(reader.reply()[-1], message.encode())
                require(count > 100, f"{limit}: gone after {count}")
                require(time.monotonic() - started >= seconds, f"{limit}: gone too early")
                with contextlib.suppress(Closed, ConnectionError):
                    for _ in range(count + 1):
                        slow.reply()
                    raise CheckFailed("it got all")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def never_read(context):
    """Subscribers that never read are sent 3 times maxmemory: the default limits drop them, and maxmemory holds."""
    message, limit = b"x" * 10_000, 64 << 20
    with (context.serve(max_memory=f"{limit >> 20}MiB") as server, Connection(server.port) as publisher,
          subscribe(server.port, "news") as reader, contextlib.ExitStack() as stack):
        for number in range(20):
            stack.enter_context(subscribe(server.port, f"deaf:{number}"))
        for turn in range(3 * limit // len(message) // 20):
            publisher.send(b"".join(encode("PUBLISH", f"deaf:{number}", message) for number in range(20)))
            left = sum(publisher.reply() for _ in range(20))
            equal([publisher.ok("PUBLISH", "news", turn), reader.reply()[-1]], [1, b"%d" % turn], "who reads")
        most = status_field(server.pid, "VmHWM")
        context.note(f"{left} of 20 are left; at most {most >> 20} MiB")
        require(left < 20 and most <= limit + server.base_bytes, f"{left} are left, {most} bytes")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def one_long_message_for_many(context: Context) -> None:
    """All subscribers share one copy of a long message."""
    limit = 128 << 20
    with context.serve(max_memory="128MiB") as server, Connection(server.port) as link, contextlib.ExitStack() as stack:
        for _ in range(100):
            stack.enter_context(subscribe(server.port, "news"))
        equal(link.ok("PUBLISH", "news", bytes(5_000_000)), 100)
        time.sleep(0.5)
        equal(link.ok("PUBSUB", "NUMSUB", "news")[1], 100, "subscribers")
        most = status_field(server.pid, "VmHWM")
        require(most <= limit + server.base_bytes, f"{most >> 20} MiB")
        equal(str(link.call("PUBLISH", "c" * 16_384, "m")), "ERR argument is too long", "a long channel")


@check(timeout=60, shards=(2,), dispatch=("borrow",))
def many_subscriptions(context):
    """One client's 100,000 channels and patterns do not slow PUBLISH, and are freed when it disconnects."""
    count = 100_000
    with context.serve() as server, Connection(server.port) as publisher:
        before = rss_bytes(server.pid)
        with Connection(server.port, timeout=30) as link:
            for command, form in (("SUBSCRIBE", "channel:{}"), ("PSUBSCRIBE", "user:{}:*")):
                for first in range(0, count, 1000):
                    link.send(encode(command, *map(form.format, range(first, first + 1000))))
                    for _ in range(1000):
                        last = link.reply()
            equal(last[-1], 2 * count)
            started = time.monotonic()
            equal([publisher.ok("PUBLISH", "user:77:x", number) for number in range(300)], [1] * 300)
            context.target(time.monotonic() - started < 2, "300 messages in two seconds")
            equal(publisher.ok("PUBLISH", "channel:5", "m"), 1)
            # redis-server uses somewhat more.
            used = rss_bytes(server.pid) - before
            require(used < 2 * count * 600, f"{used} bytes")
        wait_until(lambda: publisher.ok("PUBSUB", "NUMPAT") == 0, 10, "all ends")
        equal(publisher.ok("PUBSUB", "CHANNELS"), [])


@check(timeout=30, shards=(1, 2))
def rights(context):
    """A subscriber that loses access to its channel is disconnected; the others stay."""
    with context.serve() as server, Connection(server.port) as judge:
        judge.ok("ACL", "SETUSER", "ann", "on", "nopass", "+@all", "resetchannels", "&a*", "&b")
        links = []
        for command, channel in (("SUBSCRIBE", "a1"), ("PSUBSCRIBE", "a*"), ("SUBSCRIBE", "b"), ("SSUBSCRIBE", "b")):
            link = Connection(server.port)
            link.ok("AUTH", "ann", "")
            refused = link.call(command, "c")
            require(isinstance(refused, ErrorReply) and refused.startswith("NOPERM"), f"{command} c: {refused}")
            link.ok(command, channel)
            links.append(link)
        judge.ok("ACL", "SETUSER", "ann", "resetchannels", "&a*", "-publish")
        wait_until(lambda: [link.is_closed() for link in links] == [False, False, True, True], 10, "those of b go")
        judge.ok("ACL", "SETUSER", "ann", "resetchannels", "&a1")
        wait_until(lambda: [link.is_closed() for link in links[:2]] == [False, True], 10, "that of a* goes")


@check(timeout=60, shards=(1, 2), dispatch=("borrow",))
def key_events(context):
    """Keyspace notifications match redis-server's; expiry and eviction are reported too."""
    with context.serve_referee() as referee, context.serve(max_memory="32MiB") as server:
        told = []
        for port in (referee.port, server.port):
            with Connection(port) as link, Connection(port) as publisher:
                link.ok("SET", "k", "v")
                payload = link.ok("DUMP", "k")
                link.ok("FLUSHALL")
                equal(link.ok("CONFIG", "SET", "notify-keyspace-events", "KEAmn"), b"OK")
                with subscribe(port, "__key*__:*", command="PSUBSCRIBE") as listener:
                    events = []
                    for command in KEY_EVENTS.split(";"):
                        link.call(*(payload if word == "PAYLOAD" else word for word in command.split()))
                        publisher.ok("PUBLISH", "__key__:", command.strip())
                        while not events or events[-1][2] != b"__key__:":
                            events.append(listener.reply())
                        events.append([b"", b"", b""])
                    # It expires without being read again. The events new, set, expire and expired each come twice.
                    link.ok("SET", "x", "v", "PX", 20)
                    events += [listener.reply() for _ in range(8)]
                    told.append([event[2:] for event in events])
        for want, got in zip(*told):
            equal(got, want, "an event")
        equal(*map(len, told))
        with Connection(server.port) as link, subscribe(server.port, "__keyevent@0__:evicted") as listener:
            link.ok("CONFIG", "SET", "notify-keyspace-events", "Ee")
            for number in range(40):
                link.ok("SET", f"k{number}", "x" * 1_000_000)
            require(int(listener.reply()[-1][1:]) < 20, "an old one is evicted")


@check(timeout=30, shards=(1, 2), only="fulmar")
def xread_reports_a_missing_key(context: Context) -> None:
    """A stream without new entries is no miss."""
    with context.serve() as server, Connection(server.port) as link, subscribe(server.port, "__keyevent@0__:keymiss") as hearing:
        link.ok("CONFIG", "SET", "notify-keyspace-events", "Em")
        link.ok("XADD", "stream", 1, "f", "v")
        link.ok("XREAD", "STREAMS", "stream", "missing", 1, 0)
        link.ok("GET", "last")
        equal([hearing.reply()[-1] for _ in range(2)], [b"missing", b"last"])


@check(timeout=30, shards=(1,))
def key_events_start_at_once(context: Context) -> None:
    """Also in a pipeline that holds the shard."""
    commands = ("SET", "unheard", 1), ("CONFIG", "SET", "notify-keyspace-events", "EA"), ("SET", "heard", 1)
    with context.serve() as server, Connection(server.port) as link, subscribe(server.port, "__keyevent@0__:set") as hearing:
        link.send(b"".join(encode(*command) for command in commands))
        equal(hearing.reply()[-1], b"heard")


@check(timeout=30, shards=(2,), dispatch=("borrow",))
def key_events_start_at_a_busy_shard(context: Context) -> None:
    """A script holds the key's shard while they are turned on."""
    busy = "local start = redis.call('TIME')[1] while redis.call('TIME')[1] - start < 2 do end"
    with (context.serve() as server, Connection(server.port) as link, Connection(server.port) as other,
          subscribe(server.port, "__keyevent@0__:set") as hearing):
        other.send(encode("EVAL", busy, 1, "heard"))
        time.sleep(0.2)
        link.ok("CONFIG", "SET", "notify-keyspace-events", "EA")
        link.ok("SET", "heard", 1)
        equal(hearing.reply()[-1], b"heard")


@check(timeout=30, shards=(1,))
def monitors_are_never_idle(context: Context) -> None:
    """`timeout` does not disconnect them."""
    with context.serve() as server, Connection(server.port) as watcher, Connection(server.port) as idle:
        watcher.ok("MONITOR")
        idle.ok("CONFIG", "SET", "timeout", 1)
        require(select.select([idle.socket], [], [], 10)[0] and idle.is_closed(), "an idle client is disconnected")
        equal(watcher.call("PING"), b"PONG")


@check(timeout=30, shards=(1, 2), dispatch=("borrow",))
def monitor(context):
    """MONITOR output matches redis-server's line by line, except for times and ports."""
    commands = """SET k "\r\n\\é\x00; get k; AUTH x y; HELLO 2 AUTH default p; MULTI; SET a b; EXEC; nosuch; GET; CONFIG GET port;
        ACL SETUSER u >secret; CLIENT ID; SUBSCRIBE c; GET k; UNSUBSCRIBE c; EVAL redis.call('set','l',1) 0; MONITOR; PING end"""
    with context.serve_referee() as referee, context.serve() as server:
        shown = []
        for port in (referee.port, server.port):
            with Connection(port) as link, Connection(port) as watcher:
                equal(watcher.ok("MONITOR"), b"OK")
                for command in commands.split("; "):
                    link.call(*command.split(" "))
                lines = [watcher.reply().split(b" ", 3)]
                while b'"end"' not in lines[-1][3]:
                    lines.append(watcher.reply().split(b" ", 3))
                shown.append([(line[2].split(b":")[0], line[3]) for line in lines])
                watcher.ok("RESET")
                require(b"flags=N" in watcher.ok("CLIENT", "LIST"), "it is over")
        for want, got in zip(*shown):
            equal(got, want, "a line")
        equal(*map(len, shown))


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def through_a_cluster(context):
    """Once SUBSCRIBE is answered, messages from any node are delivered, even after a node is killed."""
    with Cluster(context, 3) as cluster, contextlib.ExitStack() as stack:
        ports = [node.port for node in cluster.nodes]
        publishers = [stack.enter_context(Connection(port)) for port in ports]
        for (here, there), command in itertools.product(itertools.permutations(range(3), 2), ("", "S")):
            with subscribe(ports[here], "news", command=command + "SUBSCRIBE") as link:
                for message in (b"m", b"", b"x" * 3_000_000):
                    publishers[there].ok(command + "PUBLISH", "news", message)
                    equal(link.reply()[-1] == message, True, f"{len(message)} bytes from {there} at {here}")
        links = [stack.enter_context(subscribe(port, "news")) for port in ports]
        # Celery stores a result this way: the key is on one node, the subscriber on another.
        for number in range(30):
            publisher = publishers[number % 3]
            for command in (("MULTI",), ("SET", f"key:{number}", "v"), ("PUBLISH", "news", number), ("EXEC",)):
                publisher.ok(*command)
            equal([link.reply()[-1] for link in links], [b"%d" % number] * 3, "from a transaction")
        knows_map = stack.enter_context(Connection(ports[0]))
        knows_map.ok("CLUSTER", "SLOTS")
        replies = [str(knows_map.call("SPUBLISH", f"c{number}", "m")) for number in range(30)]
        for number, reply in enumerate(replies):
            require(reply == "0" or reply.startswith(f"MOVED {slot_of(f'c{number}')} "), reply)
        require(len({reply[:5] for reply in replies}) == 2, "some channels are here, others elsewhere")
        cluster.nodes[2].kill()
        for number in range(200):
            publishers[number % 2].ok("PUBLISH", "news", number)
            equal([link.reply()[-1] for link in links[:2]], [b"%d" % number] * 2, "after one was killed")


if __name__ == "__main__":
    import run

    sys.exit(run.main(module="pubsub"))
