"""Client-side caching: invalidation messages, compared with redis-server's and checked under load."""

import collections
import random
import re
import select
import sys
import time

from checks import check, parallel
from cluster import Cluster, fields
from harness import Skip, require, wait_until
from keeping.data import send_all
from resp import Closed, Connection, decode, encode

try:
    import redis
    from redis.cache import CacheConfig
except ImportError:
    redis = None

# More keys than the server reads at a time.
MANY = [f"x{number}" for number in range(1200)]
# `a: GET k` sends one command on connection a; {b} stands for the id of connection b. Everything that then arrives on
# any connection is compared.
SESSIONS = {
    "what is read": """
        a: HELLO 3; a: CLIENT TRACKING on; a: CLIENT TRACKINGINFO; a: CLIENT GETREDIR; b: SET k 1; a: GET k; b: SET k 2; b: SET k 3;
        a: GET k; a: GET k; b: DEL k; b: DEL k; a: GET k; b: SET k 1; a: MGET k l k; b: MSET k 1 l 2; a: EXISTS k; b: APPEND k x;
        a: STRLEN k; b: EXPIRE k 100; a: TTL k; b: PERSIST k; b: PERSIST k; a: GETRANGE k 0 1; b: SETRANGE k 0 y; a: TYPE k;
        b: SET k 5 EX 100; a: GET k; b: INCR k; a: GET k; b: INCRBYFLOAT k 1.5; a: GET k; b: GETDEL k; a: GET l; b: GETEX l EX 9;
        a: GET l; b: RENAME l m; a: GET m; b: COPY m n; a: GET n; b: COPY m n REPLACE; a: GETEX n; b: SET n 1; a: SET n 1; a: SET n 2;
        a: GET n; a: SET n 3; b: SET n 4; a: GET n; b: SETNX n 5; b: SET n 5 XX; a: TOUCH n; b: SET n 6; a: DBSIZE;
        b: FLUSHALL; a: GET n; b: FLUSHALL; a: CLIENT TRACKING off; b: SET n 7; a: GET n; b: SET n 8; a: CLIENT TRACKINGINFO""",
    "transactions and scripts": """
        a: HELLO 3; a: CLIENT TRACKING on; b: MSET k 1 l 1 m 1; a: MULTI; a: GET k; a: SET l 2; a: EXEC; b: SET k 2; a: MULTI; a: GET k;
        a: SET k 3; a: EXEC; b: SET k 4; a: MULTI; a: SET k 4; a: GET k; a: EXEC; b: SET k 5; a: GET k; a: GET l; b: MULTI;
        b: SET k 6; b: GET k; b: SET l 6; b: EXEC; a: EVAL return(redis.call('get',KEYS[1])) 1 k; b: SET k 7;
         a: EVAL_RO return(redis.call('get','m')) 1 m;
        b: SET m 8; a: GET m; b: EVAL return(redis.call('set',KEYS[1],'x')) 1 m; a: GET m; a: EVAL return(redis.call('set',KEYS[1],'y')) 1 m;
        a: EVAL redis.call('get','m')redis.call('set','m','1')return(redis.call('get','m')) 1 m; b: SET m 2;
        a: MULTI; a: CLIENT TRACKING off; a: EXEC; a: GET m; b: SET m 3""",
    "choosing": """
        a: HELLO 3; a: CLIENT TRACKING on OPTIN; a: CLIENT TRACKINGINFO; b: SET k 1; a: GET k; b: SET k 2; a: CLIENT CACHING yes;
        a: CLIENT TRACKINGINFO; a: GET k; a: CLIENT TRACKINGINFO; a: GET l; b: MSET k 3 l 3; a: CLIENT CACHING yes; a: MULTI; a: GET k;
        a: GET l; a: EXEC; a: GET m; b: SET k 1; b: SET l 1; b: SET m 1; a: CLIENT CACHING yes; a: PING; a: GET k; b: SET k 2;
        a: CLIENT CACHING no; a: CLIENT CACHING maybe; a: CLIENT TRACKING on OPTOUT; a: CLIENT TRACKING on; a: GET k; b: SET k 3;
        a: CLIENT TRACKING off; a: CLIENT CACHING yes; a: CLIENT TRACKING on OPTOUT; a: GET k; b: SET k 1; a: CLIENT CACHING no;
        a: CLIENT TRACKINGINFO; a: GET k; b: SET k 2; a: GET k; b: SET k 3; a: CLIENT CACHING yes; a: CLIENT TRACKING on OPTIN;
        a: CLIENT CACHING no; a: GET k l; a: GET k; b: SET k 4; a: CLIENT CACHING no; a: nosuch; a: GET k; b: SET k 5;
        a: CLIENT CACHING no; a: CLIENT nosuch; a: GET k; b: SET k 6; a: CLIENT CACHING no; a: MGET """ + " ".join(MANY) + """; a: GET k;
        b: SET x7 1; b: SET k 7; a: MGET """ + " ".join(MANY) + "; b: SET x7 2; b: SET x1199 2",
    "choosing in a transaction": """
        a: HELLO 3; a: CLIENT TRACKING on OPTIN; a: MULTI; a: GET j; a: CLIENT CACHING yes; a: GET k; a: GET l; a: EXEC; a: GET m;
        b: SET j 1; b: SET k 1; b: SET l 1; b: SET m 1; a: MULTI; a: CLIENT TRACKING off; a: GET j; a: CLIENT TRACKING on; a: GET k;
        a: EXEC; b: SET j 2; b: SET k 2""",
    "all keys with a prefix": """
        a: HELLO 3; a: CLIENT TRACKING on BCAST PREFIX u: PREFIX v:; a: CLIENT TRACKINGINFO; b: SET k 1; b: SET u:1 1; b: SET v:1 1 EX 100;
        b: DEL u:1; b: DEL u:1; a: SET u:2 1; a: GET u:2; b: SET u:2 2; a: CLIENT TRACKING on BCAST PREFIX u:x;
        a: CLIENT TRACKING on BCAST PREFIX w PREFIX wx; a: CLIENT TRACKING on BCAST PREFIX w; b: SET w 1; a: CLIENT TRACKINGINFO;
        a: CLIENT TRACKING on; a: CLIENT TRACKING on BCAST OPTIN; a: CLIENT TRACKING off; b: SET u:1 2; a: CLIENT TRACKING on BCAST;
        b: SET k 2; b: SET u:1 3; b: FLUSHALL; a: CLIENT TRACKING on BCAST NOLOOP PREFIX x; b: SET k 1; a: SET k 2; a: CLIENT TRACKINGINFO;
        c: HELLO 3; c: CLIENT TRACKING on BCAST PREFIX k; b: SET k 3; b: SET l 3; a: RESET; b: SET k 4; a: CLIENT TRACKINGINFO""",
    "one database is flushed": """
        a: HELLO 3; a: CLIENT TRACKING on; c: HELLO 3; c: CLIENT TRACKING on BCAST; b: SET k 1; a: GET k; b: FLUSHDB; a: GET k;
        b: MULTI; b: FLUSHDB; b: EXEC; b: EVAL return(redis.call('flushdb')) 0; b: SELECT 1; b: FLUSHDB; a: FLUSHDB""",
    "not of its own changes": """
        a: HELLO 3; a: CLIENT TRACKING on NOLOOP; a: GET k; a: SET k 1; b: SET k 2; a: GET k; b: SET k 3; a: GET k; a: DEL k; a: GET k;
        a: MULTI; a: SET k 1; a: EXEC; a: EVAL return(redis.call('set',KEYS[1],'x')) 1 k; b: SET k 2; a: GET k; a: FLUSHALL""",
    "somebody else is told": """
        a: CLIENT TRACKING on REDIRECT {b}; a: CLIENT GETREDIR; a: CLIENT TRACKINGINFO; b: SUBSCRIBE __redis__:invalidate; a: GET k;
        c: SET k 1; a: GET k; a: SET k 2; a: GET k; c: FLUSHALL; b: UNSUBSCRIBE; a: GET k; c: SET k 3; b: PSUBSCRIBE x; a: GET k; c: SET k 4;
        b: PUNSUBSCRIBE; b: HELLO 3; a: GET k; c: SET k 5; c: FLUSHALL; a: HELLO 3; c: FLUSHALL; a: GET k; c: SET k 5; b: QUIT; a: GET k;
        c: SET k 6; a: CLIENT TRACKINGINFO; a: CLIENT GETREDIR; a: GET k; c: SET k 7; c: FLUSHALL; a: CLIENT TRACKING on; a: CLIENT TRACKINGINFO;
        a: GET k; c: SET k 8; a: CLIENT TRACKING on REDIRECT {a}; a: GET k; c: SET k 9; a: HELLO 2; a: GET k; c: SET k 10""",
    "mistakes": """
        a: CLIENT TRACKING; a: CLIENT TRACKING maybe; a: CLIENT TRACKING on foo; a: CLIENT TRACKING on PREFIX x; a: CLIENT TRACKING on PREFIX;
        a: CLIENT TRACKING on REDIRECT 99999; a: CLIENT TRACKING on REDIRECT x; a: CLIENT TRACKING on REDIRECT 0 foo;
        a: CLIENT TRACKING on REDIRECT {b} REDIRECT {b}; a: CLIENT TRACKING on OPTIN OPTOUT; a: CLIENT TRACKING on BCAST OPTOUT;
        a: CLIENT TRACKING off foo; a: CLIENT TRACKING off PREFIX x; a: CLIENT TRACKING maybe foo; a: CLIENT CACHING; a: CLIENT CACHING yes;
        a: CLIENT CACHING yes no; a: CLIENT GETREDIR; a: CLIENT GETREDIR x; a: CLIENT TRACKING on BCAST PREFIX a PREFIX b PREFIX ab;
        a: CLIENT TRACKINGINFO; a: CONFIG GET tracking-table-max-keys; a: CONFIG SET tracking-table-max-keys -1;
        a: CONFIG SET tracking-table-max-keys x; a: CONFIG SET tracking-table-max-keys 10; a: CONFIG GET tracking-table-max-keys""",
    "flags": """
        a: HELLO 3; a: CLIENT TRACKING on REDIRECT {b}; a: CLIENT LIST; b: QUIT; a: GET k; c: SET k 1; a: CLIENT LIST; a: CLIENT TRACKING off;
        a: CLIENT TRACKING on BCAST; a: CLIENT LIST; c: INFO stats; c: INFO clients; a: CLIENT TRACKING off; a: CLIENT TRACKING on; a: MGET a b c;
        c: HELLO 3; c: CLIENT TRACKING on; c: GET a; c: INFO stats; c: INFO clients""",
}
SHOWN = re.compile(rb"\b(?:flags|redir)=\S+|tracking_\w+:\d+")


class Transcript:
    """The replies and pushes on the connections to one server."""

    def __init__(self, port):
        self.links = {name: Connection(port) for name in "abc"}
        self.ids = {name: link.ok("CLIENT", "ID") for name, link in self.links.items()}
        self.queueing = set()
        self.links["c"].ok("FLUSHALL")
        wait_until(lambda: b"connected_clients:3\r\n" in self.links["c"].ok("INFO", "clients"), 5, "the last ones are gone")

    def step(self, text):
        """Sends one command; returns what each connection receives."""
        name, command = text.split(": ", 1)
        words = command.format(**self.ids).split(" ")
        self.links[name].send(encode(*words))
        came = [(name, self.shown(self.links[name].reply(), words))]
        if words[0] in ("MULTI", "EXEC"):
            self.queueing ^= {name}
        for other in sorted(set(self.links) - self.queueing):
            came += [(other, self.named(message)) for message in self.messages(other)]
        return came

    def messages(self, name):
        """Yields a client's pending pushes. CLIENT ID marks their end without changing the client's state."""
        link, own = self.links[name], b":%d\r\n" % self.ids[name]
        try:
            link.send(encode("CLIENT", "ID"))
            while (frame := link.frame()) != own and not frame.startswith(b"-ERR Can't execute 'client|id'"):
                yield decode(frame)
        except (Closed, ConnectionError):
            del self.links[name]
            yield "closed"
            time.sleep(0.05)

    def shown(self, reply, words):
        """A reply without its server-specific parts."""
        if words[0] == "HELLO":
            return "greeting"
        if isinstance(reply, bytes) and words[0] in ("INFO", "CLIENT"):
            for name, number in self.ids.items():
                reply = reply.replace(b"redir=%d " % number, b"redir=%b " % name.encode())
            return sorted(SHOWN.findall(reply)) or reply
        return self.named(reply) if words[0] == "CLIENT" else reply

    def named(self, reply):
        """A reply with the connections' names in place of their ids."""
        if isinstance(reply, dict):
            return {key: self.named(value) for key, value in reply.items()}
        if isinstance(reply, list):
            return [self.named(item) for item in reply]
        names = {number: name for name, number in self.ids.items()}
        return names.get(reply, reply) if isinstance(reply, int) else reply

    def close(self):
        """Closes the connections."""
        for link in self.links.values():
            link.close()


@check(timeout=60)
def as_redis(context):
    """Replies and invalidations match redis-server's, in content and order."""
    differences = []
    with context.serve_referee() as referee, context.serve() as server:
        for name, text in SESSIONS.items():
            want, got = Transcript(referee.port), Transcript(server.port)
            for step in re.split(r";\s+", text.strip()):
                expected, came = want.step(step), got.step(step)
                if expected != came:
                    differences.append(f"{name}: {step}\n    want {expected}\n    got  {came}")
            want.close()
            got.close()
    require(not differences, "\n".join(differences))


class Keeper:
    """A client that caches the values it reads until they are invalidated."""

    def __init__(self, port, *options):
        self.link = Connection(port)
        self.link.ok("HELLO", 3)
        self.link.ok("CLIENT", "TRACKING", "ON", *options)
        self.values, self.asked = {}, collections.deque()
        self.told = 0

    def read(self, keys):
        """Reads keys in one pipeline, and handles frames until all are answered."""
        self.send(keys, [("GET", key) for key in keys])

    def write(self, pairs):
        """Sets keys on the tracking connection."""
        self.send([None] * len(pairs), [("SET", *pair) for pair in pairs])

    def send(self, keys, commands):
        """Sends commands and caches their replies under `keys`."""
        self.link.send(b"".join(encode(*command) for command in commands))
        self.asked.extend(keys)
        while self.asked:
            self.take(self.link.frame())

    def listen(self, seconds):
        """Handles frames until none has arrived for `seconds`."""
        while self.link.buffer or select.select([self.link.socket], [], [], seconds)[0]:
            self.take(self.link.frame())

    def forgets_all(self, what):
        """Waits until every cached key has been invalidated."""
        wait_until(lambda: self.listen(0) or not self.values, 10, what)

    def take(self, frame):
        """Handles a reply or an invalidation."""
        value = decode(frame)
        if not frame.startswith(b">"):
            if key := self.asked.popleft():
                self.values[key] = value
            return
        self.told += 1
        if value[1] is None:
            self.values.clear()
        for key in value[1] or []:
            self.values.pop(key.decode(), None)


KEYS = [f"key:{number}" for number in range(60)]


def keep(port, options, until):
    """Reads random keys until `until`; returns the cache a moment later, and the number of invalidations."""
    keeper, generator = Keeper(port, *options), random.Random()
    while time.monotonic() < until + 0.2:
        missing = [key for key in generator.sample(KEYS, 20) if key not in keeper.values]
        keeper.read(missing)
        keeper.listen(0 if missing else 0.001)
    # A delayed client may not have read anything since the last write.
    keeper.read([key for key in KEYS if key not in keeper.values])
    keeper.listen(0.5)
    return keeper.values, keeper.told


def change(port, number, until):
    """Sends all kinds of writes until `until`."""
    with Connection(port) as link:
        generator, count = random.Random(), 0
        while time.monotonic() < until:
            commands = []
            for _ in range(generator.choice((1, 1, 5, 30))):
                count += 1
                key, value = generator.choice(KEYS), f"{number}:{count}"
                commands.append(generator.choice((
                    ("SET", key, value), ("SET", key, value, "PX", 30), ("DEL", key), ("APPEND", key, "+"),
                    ("MSET", key, value, generator.choice(KEYS), value), ("GETDEL", key),
                    ("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, key, value))))
            link.send(b"".join(encode(*command) for command in commands))
            for _ in commands:
                link.frame()


@check(timeout=60)
def current_after_writes(context):
    """Soon after the last write every client's cache is current, whichever cores served the clients."""
    with context.serve() as server:
        until = time.monotonic() + (20 if context.long else 3)
        keepers = [(server.port, options, until) for options in ((), (), ("NOLOOP",), ("BCAST", "PREFIX", "key:"))]
        jobs = [(keep, one) for one in keepers] + [(change, (server.port, number, until)) for number in range(3)]
        kept = parallel(lambda function, arguments: function(*arguments), jobs, 45)[:len(keepers)]
        with Connection(server.port) as link:
            current = {key: link.ok("GET", key) for key in KEYS}
            wait_until(lambda: b"tracking_total_prefixes:0" in link.ok("INFO", "stats"), 10, "closed clients have no prefixes")
        for values, told in kept:
            stale = {key: (value, current[key]) for key, value in values.items() if value != current[key]}
            require(not stale, f"out of date: {stale}")
            require(len(values) > len(KEYS) / 2 and told > 100, f"{len(values)} kept, told {told} times")
        context.note(f"told {[told for _, told in kept]} times")


@check(timeout=30, shards=(2,), only="fulmar")
def bounded_table(context):
    """Keys beyond tracking-table-max-keys are dropped from the table and invalidated."""
    with context.serve(max_memory="64MiB") as server, Connection(server.port) as link:
        def total():
            return int(re.search(rb"tracking_total_keys:(\d+)", link.ok("INFO", "stats"))[1])

        def settles_at(least, most):
            def is_settled():
                keeper.listen(0)
                return least <= len(keeper.values) == total() <= most
            wait_until(is_settled, 10, f"the table and its reader have the same {least} to {most} keys")

        link.ok("CONFIG", "SET", "tracking-table-max-keys", 100)
        # The client's own reads displace the keys, and it gets invalidations despite NOLOOP.
        keeper = Keeper(server.port, "NOLOOP")
        keeper.read([f"k{number}" for number in range(1000)])
        require(total() <= 100, "the table is above its limit")
        # A tick may drop one at the same time as the last read.
        settles_at(99, 100)
        link.ok("CONFIG", "SET", "tracking-table-max-keys", 10)
        settles_at(10, 10)
        # Keys are dropped at random, so any number of the short ones would stay among the long ones.
        link.ok("FLUSHALL")
        settles_at(0, 0)
        # Without a key limit, the table may use an eighth of the memory.
        link.ok("CONFIG", "SET", "tracking-table-max-keys", 0)
        for start in range(0, 1000, 100):
            keeper.read([f"{number}{'x' * 16000}" for number in range(start, start + 100)])
        settles_at(400, (8 << 20) // 16000)
        link.ok("CONFIG", "SET", "maxmemory", 32 << 20)
        settles_at(200, (4 << 20) // 16000)
        keeper.link.close()
        wait_until(lambda: total() == 0, 5, "nobody tracks")


@check(timeout=30, shards=(2,), only="fulmar")
def evicted(context):
    """A client whose writes evict keys gets their invalidations, even with NOLOOP."""
    with context.serve(max_memory="32MiB") as server:
        keeper = Keeper(server.port, "NOLOOP")
        keeper.write([(key, "old") for key in KEYS])
        keeper.read(KEYS)
        for start in range(0, 6000, 100):
            keeper.write([(f"new:{number}", "x" * 10_000) for number in range(start, start + 100)])
        keeper.forgets_all("it is told of what was evicted")


@check(timeout=30, shards=(2,), only="fulmar")
def swapped(context):
    """SWAPDB invalidates all keys. Redis leaves its clients with the values of the other database."""
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as other:
        for command in ("HELLO", 3), ("SET", "k", 1), ("CLIENT", "TRACKING", "on"), ("GET", "k"):
            link.ok(*command)
        other.ok("SWAPDB", 0, 1)
        require(link.frame() == b">2\r\n$10\r\ninvalidate\r\n_\r\n", "all keys are invalidated")


@check(timeout=30, shards=(2,))
def redis_py_cache(context):
    """redis-py's own client-side cache."""
    if redis is None:
        raise Skip("redis-py is not installed for this Python (pip install redis)")
    if context.is_redis:
        raise Skip("redis-py's cache needs Redis 7.4")
    with context.serve() as server, Connection(server.port) as link:
        client = redis.Redis(port=server.port, protocol=3, cache_config=CacheConfig(), decode_responses=True)
        for value in ("1", "2"):
            link.ok("SET", "k", value)
            wait_until(lambda value=value: client.get("k") == value, 5, "it sees the new value", 0.001)
        calls = link.ok("INFO", "commandstats")
        require(all(client.get("k") == "2" for _ in range(100)), "from the cache")
        gets = [re.search(rb"cmdstat_get:calls=(\d+)", text)[1] for text in (calls, link.ok("INFO", "commandstats"))]
        require(gets[0] == gets[1], f"GETs: {gets}")
        client.close()


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar")
def in_a_cluster(context):
    """No cache stays stale when nodes fail or return; a client caches only keys that its node owns."""
    with Cluster(context, 3) as cluster:
        writer = cluster.nodes[0]

        def write(value):
            for key in KEYS:
                wait_until(lambda key=key: writer.call("SET", key, value) == b"OK", 10, f"SET {key}")

        def expect_current(keepers, value, what):
            for node, keeper in keepers.items():
                wait_until(lambda one=keeper: one.listen(0) or set(one.values.values()) <= {value.encode()},
                           context.patience(0.3), f"{what}: the client of {node} keeps nothing older than {value}")

        write("1")
        keepers = {node: Keeper(node.port) for node in cluster.nodes}
        for node, keeper in keepers.items():
            keeper.read(KEYS)
            own = [key for key in KEYS if cluster.owner_of(key) == node]
            wait_until(lambda one=keeper, own=own: one.listen(0) or set(one.values) <= set(own), 10, "foreign keys are invalidated")
            require(sorted(keeper.values) == sorted(own), f"{node}: {sorted(keeper.values)} kept, it owns {own}")
        write("2")
        for keeper in keepers.values():
            keeper.forgets_all("it is told of what was written")

        # One node is paused, and the others take over.
        victim = cluster.nodes[2]
        for keeper in keepers.values():
            keeper.read(KEYS)
        victim.pause()
        write("3")
        expect_current({node: one for node, one in keepers.items() if node != victim}, "3", "beside a silent node")
        victim.resume()
        wait_until(lambda: victim.call("GET", KEYS[0]) == b"3", 20, "it is back")
        expect_current(keepers, "3", "after a silence")

        # One node is killed, and later gets its ranges back.
        victim.kill()
        keepers.pop(victim)
        write("4")
        for keeper in keepers.values():
            keeper.read(KEYS)
        expect_current(keepers, "4", "after a failover")
        victim.start()
        cluster.wait_ready(60)
        write("5")
        expect_current(keepers, "5", "after ranges moved")


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def clients_that_have_left_are_forgotten(context):
    """Also while another client tracks their key, which never changes. That client is told."""
    with context.serve() as server:
        stays = Keeper(server.port)
        stays.read(["key"])
        for _ in range(500):
            with Connection(server.port) as link:
                link.ok("HELLO", 3)
                link.ok("CLIENT", "TRACKING", "ON")
                link.call("GET", "key")
        with Connection(server.port) as link:
            count = int(fields(link.call("INFO"))["tracking_total_items"])
        require(count < 200, f"the key has {count} readers")
        stays.forgets_all("the key is invalidated")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def forwarded_reads_are_invalidated(context):
    """Also those that block or that a script hides, and while the pipeline never runs empty."""
    with Cluster(context, 2) as cluster:
        owner, other = sorted(cluster.nodes, key=lambda node: node is not cluster.owner_of("a"))
        owner.call("XADD", "{a}stream", "1-1", "field", 1)
        mset = encode("MSET", "{a}count", 1, cluster.key_of(other), 1)
        for read, filler, expected in ((("XREAD", "BLOCK", 100, "STREAMS", "{a}stream", 0), encode("PING"), b"{a}stream"),
                                       (("EVAL_RO", "return redis.call('GET', '{a}hidden')", 1, "{a}key"), encode("PING"), b"_"),
                                       (("GET", "{a}key"), mset, b"{a}key"),
                                       (("GET", "{a}key"), encode("SET", "{a}count", 1), b"{a}key")):
            with Connection(other.port) as link:
                link.ok("HELLO", 3)
                link.ok("CLIENT", "TRACKING", "ON")
                link.send(encode(*read) + filler * 50)
                for _ in range(3_000):
                    if (frame := link.frame()).startswith(b">"):
                        break
                    link.send(filler)
                require(frame.startswith(b">") and frame.endswith(expected + b"\r\n"), f"{read} gets no invalidation, but {frame}")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_large_transaction_is_heard_at_another_node(context):
    count = 10_000
    with Cluster(context, 2, max_memory="256MiB") as cluster:
        owner, other = sorted(cluster.nodes, key=lambda node: node is not cluster.owner_of("a"))
        with owner.connect(30) as link, other.connect(10) as subscriber:
            link.ok("CONFIG", "SET", "notify-keyspace-events", "KEA")
            subscriber.ok("SUBSCRIBE", "__keyevent@0__:set")
            send_all(link, [("MULTI",), *(("SET", f"{{a}}{number:0500}", 1) for number in range(count)), ("EXEC",)])
            for number in range(count):
                require(subscriber.reply()[2].endswith(b"%05d" % number), f"event {number} is missing")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="tracking"))
