"""Collections beside redis-server: replies, events, dumps, scans and random choices."""

import collections
import contextlib
import os
import re

from checks import check
from cluster import Cluster
from data_types.commands import Commands
from data_types.more_commands import MoreCommands
from harness import CheckFailed, require
from resp import Connection, decode, encode

ANY_ORDER = {"HKEYS", "HVALS", "HGETALL", "SMEMBERS", "SUNION", "SINTER", "SDIFF"}
AT_RANDOM = {"HRANDFIELD", "SRANDMEMBER", "ZRANDMEMBER", "SPOP"}
READS = {b"hash": ("HGETALL",), b"set": ("SMEMBERS",), b"zset": ("ZRANGE", 0, -1, "WITHSCORES"), b"list": ("LRANGE", 0, -1),
         b"stream": ("XRANGE", "-", "+"), b"string": ("GET",), b"none": ("GET",)}
NOT_IN_SCRIPTS = {*AT_RANDOM, "HGETALL", "XINFO", "BLPOP", "BRPOP", "BZPOPMIN", "BZPOPMAX", "BLMOVE", "BRPOPLPUSH", "XSETID"}
# The referee gets these only after the subject has replied.
DEPENDENT = ("SPOP", "XSETID")
PIPELINE_COMMANDS = 40
IN_SCRIPT = "redis.setresp(ARGV[1] + 0) return redis.pcall(unpack(ARGV, 2))"


NUMBER = re.compile(rb"(?<![^\n])(?:(\$)\d+\r\n|,)(-?\d[\d.]*(?:e[+-]\d+)?)\r")


def without_times(value):
    """A description of a stream without what depends on the clock or the server."""
    if isinstance(value, dict):
        value = [one for pair in value.items() for one in pair]
    if not isinstance(value, list):
        return None if isinstance(value, int) and value > 10**12 else value
    if b"pending" in value[2::2]:
        # Redis 7.0 lacks these fields, or counts them wrongly. `newer_commands` compares them.
        pairs = zip(value[::2], value[1::2], strict=True)
        value = [one for pair in pairs if pair[0] not in (b"inactive", b"active-time", b"entries-read", b"lag", b"nacked-count") for one in pair]
    if b"idmp-duration" in value:
        # Idempotent producers came with Redis 8.6.
        at = value.index(b"idmp-duration")
        value = value[:at] + value[at + 12:]
    is_pending = len(value) == 4 and [type(one) for one in value[2:]] == [int, int]
    return [None if at and value[at - 1] in (b"radix-tree-keys", b"radix-tree-nodes", b"idle") or is_pending and at == 2
            else without_times(one) for at, one in enumerate(value)]


def rewritten(match):
    with contextlib.suppress(ValueError):
        text = repr(float(match[2])).encode()
        return b"$%d\r\n%b\r" % (len(text), text) if match[1] else b",%b\r" % text
    return match[0]


def comparable(name, frame, is_of_script=False):
    """What must be equal of two replies."""
    if name == "XREADGROUP":
        # The idle times of claimed entries.
        return re.sub(rb"\n:\d+\r\n:", b"\n:", frame)
    if name in ("XINFO", "XPENDING") and frame[:1] != b"-":
        return without_times(decode(frame))
    if name.startswith("GEO") and is_of_script:
        # Redis 7.0 writes a script's doubles with 17 digits.
        frame = NUMBER.sub(rewritten, frame)
    if name.startswith(("GEOSEARCH", "GEORADIUS")) and frame[:1] == b"*":
        # Places at the same distance, and unsorted ones, have any order.
        return sorted(decode(frame), key=repr)
    if name.startswith(("Z", "BZ")):
        # Redis keeps the sign of a zero only in large sorted sets.
        frame = frame.replace(b",-0\r", b",0\r").replace(b"$2\r\n-0\r", b"$1\r\n0\r")
        # Redis 7.0 writes 17 digits.
        frame = NUMBER.sub(rewritten, frame)
    if frame[:1] not in b"*~%" and name in AT_RANDOM:
        return frame if frame[:1] in b"-_" or frame.startswith(b"$-1") else "one"
    if name in AT_RANDOM:
        return frame[:frame.index(b"\r")], [type(one) for one in decode(frame)]
    if name not in ANY_ORDER or frame[:1] == b"-":
        return frame
    value = decode(frame)
    if name == "HGETALL":
        return frame[:1], value if isinstance(value, dict) else dict(zip(value[::2], value[1::2], strict=True))
    return frame[:1], sorted(value)


def content(link, key):
    name, *rest = ("PFCOUNT",) if "}p" in key else READS[link.call("TYPE", key)]
    if name == "XRANGE":
        return without_times(link.call("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    link.send(encode(name, key, *rest))
    return comparable(name, link.frame())


def shorten(value):
    text = repr(value).replace("." * 20, "")
    return text if len(text) < 600 else text[:400] + " ... " + text[-150:]


def difference(want, got):
    """Both, from a little before the first place at which they differ."""
    texts = [repr(one).replace("." * 20, "") for one in (want, got)]
    start = max(len(os.path.commonprefix(texts)) - 150, 0)
    return f"\n want {texts[0][start:start + 400]}\n got  {texts[1][start:start + 400]}"


def run_batch(batch, referee, subject):
    """Sends commands to both as a pipeline. Only the last may be DEPENDENT. The referee repeats an SPOP as SREM."""
    for link in (referee, subject):
        link.send(b"".join(encode(*args) for args in batch if link is subject or args[0] not in DEPENDENT))
    for args in batch:
        got = subject.frame()
        if args[0] not in DEPENDENT:
            want = referee.frame()
        elif b"smaller than current max_deleted_entry_id" in got:
            # Redis 7.0 lacks this check.
            info = without_times(referee.ok("XINFO", "STREAM", args[1]))
            ids = args[2], info[info.index(b"max-deleted-entry-id") + 1].decode()
            wanted, deleted = ([*map(int, one.split("-")), 0][:2] for one in ids)
            require(wanted < deleted, f"{args} is refused, although {deleted} was deleted last")
            continue
        elif args[0] == "XSETID" or got[:1] == b"-" or (popped := decode(got)) in (None, []):
            referee.send(encode(*args))
            want = referee.frame()
        else:
            popped = popped if isinstance(popped, list) else [popped]
            wanted = min(int(args[2]) if args[2:] else 1, referee.call("SCARD", args[1]))
            require(referee.call("SREM", args[1], *popped) == len(popped) == wanted, f"{args}: {shorten(popped)}")
            continue
        name = args[3 + 2] if args[0] == "EVAL" else args[0]
        want, got = (comparable(name, frame, args[0] == "EVAL") for frame in (want, got))
        if want != got:
            raise CheckFailed(shorten(args) + difference(want, got))


def agree(context, referee, subjects, count, generator=Commands):
    """Runs random commands, each batch through the next of the connections, and compares all keys now and then."""
    commands = generator(context.seed)
    for turn in range(count // PIPELINE_COMMANDS):
        subject, version, batch = subjects[turn % len(subjects)], 2 + turn // 7 % 2, []
        for link in (referee, subject):
            link.ok("HELLO", version)
        for _ in range(PIPELINE_COMMANDS):
            args = commands.next()
            keys = {arg for arg in args if arg.startswith("{") or arg == "words"}
            # In a script, Redis turns a sum near 2^63 into whatever its CPU makes of that double.
            suits_script = args[0] not in (*NOT_IN_SCRIPTS, "HINCRBY") and len(args) < 100 and "BLOCK" not in args
            if turn % 5 == 0 and len(keys) == 1 and suits_script:
                args = ["EVAL", IN_SCRIPT, 1, *keys, version, *args]
            batch.append(args)
            if args[0] in DEPENDENT or sum(len(str(arg)) for args in batch for arg in args) > 50_000:
                run_batch(batch, referee, subject)
                batch = []
        run_batch(batch, referee, subject)
        for key in commands.all_keys() if turn % 50 == 49 else []:
            want, got = content(referee, key), content(subject, key)
            require(want == got, key + difference(want, got))
    return commands.all_keys()


@contextlib.contextmanager
def both(context):
    """Connections to the referee and to the server under test."""
    with (context.serve_referee(max_memory="256MiB") as referee, context.serve() as server,
          Connection(referee.port, 30) as one, Connection(server.port, 30) as other):
        # It looks at the timeouts of blocking commands only this often.
        one.ok("CONFIG", "SET", "hz", 500)
        yield one, other


@check(timeout=100)
def same_as_redis(context):
    """A million commands in the long form."""
    with both(context) as (referee, subject):
        agree(context, referee, [subject], 1_000_000 if context.long else 6_000)
        for link in (referee, subject):
            link.ok("FLUSHALL")
        agree(context, referee, [subject], 200_000 if context.long else 4_000, MoreCommands)


@check(timeout=120, only="fulmar")
def through_three_nodes(context):
    """The same by plain connections to a cluster, whose copies are equal afterwards."""
    with (context.serve_referee(max_memory="256MiB") as server, Connection(server.port, 30) as referee,
          Cluster(context, 3, max_memory="256MiB") as cluster, contextlib.ExitStack() as stack):
        links = [stack.enter_context(node.connect(30)) for node in cluster.nodes]
        referee.ok("CONFIG", "SET", "hz", 500)
        keys = agree(context, referee, links, 1_000_000 if context.long else 6_000)
        keys += agree(context, referee, links, 200_000 if context.long else 4_000, MoreCommands)
        cluster.verify()
        cluster.nodes[0].terminate()
        for link in (referee, links[1]):
            link.ok("HELLO", 2)
        require(all(content(referee, key) == content(links[1], key) for key in keys), "a key differs after a drain")


@check(timeout=60, shards=(2,), dispatch=("borrow",))
def events_and_dumps(context):
    """Each key has the same events, and each server restores what the other has dumped."""
    with both(context) as links, contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(Connection(link.socket.getpeername()[1], 30)) for link in links]
        for link, listener in zip(links, listeners, strict=True):
            link.ok("CONFIG", "SET", "notify-keyspace-events", "KA")
            listener.ok("PSUBSCRIBE", "__keyspace*")
        keys = agree(context, links[0], links[1:], 4_000) + agree(context, links[0], links[1:], 3_000, MoreCommands)
        events = [collections.defaultdict(list), collections.defaultdict(list)]
        for link, listener, heard in zip(links, listeners, events, strict=True):
            link.ok("PUBLISH", "__keyspace", "end")
            while (message := listener.reply())[3] != b"end":
                heard[message[2]].append(message[3].replace(b"spop", b"srem"))
        for key, want in events[0].items():
            got = events[1][key]
            at = next((at for at, pair in enumerate(zip(want, got, strict=False)) if pair[0] != pair[1]), 0)
            require(want == got, f"{key}: want {want[max(at - 2, 0):at + 3]}, got {got[max(at - 2, 0):at + 3]}")
        for link in links:
            link.ok("SADD", "integers", 1, -70_000, 1 << 40)
            link.ok("RPUSH", "numbers", *(sign * (1 << bits) for sign in (1, -1) for bits in range(62)))
        for source, target in (links, links[::-1]):
            for key in [*keys, "words", "integers", "numbers"]:
                if dump := source.call("DUMP", key):
                    target.ok("RESTORE", f"{key}:restored", 0, dump, "REPLACE")
                    require(content(target, f"{key}:restored") == content(source, key), f"{key} is restored otherwise")


@check(timeout=60, shards=(1,))
def scans_and_random_choices(context):
    """A scan finds all that stays while the key grows and shrinks, and no member is picked more often than another."""
    with context.serve() as server, Connection(server.port) as link:
        for add, remove, scan, pick in (("HSET", "HDEL", "HSCAN", "HRANDFIELD"), ("SADD", "SREM", "SSCAN", "SRANDMEMBER"),
                                        ("ZADD", "ZREM", "ZSCAN", "ZRANDMEMBER")):
            def put(names, add=add):
                link.ok(add, add, *(arg for name in names for arg in {"HSET": (name, 1), "ZADD": (1, name)}.get(add, (name,))))

            staying = {b"%d" % number + b"." * (number % 5 * 70) for number in range(500)}
            put(staying)
            cursor, found = 0, set()
            for turn in range(10_000):
                cursor, some = link.ok(scan, add, cursor, "COUNT", 100)
                found.update(some)
                require(int(cursor) < 1 << 53, f"the cursor {cursor}")
                link.ok(remove, add, *(f"{turn - 3}:{number}" for number in range(300)))
                if cursor == b"0":
                    break
                put(f"{turn}:{number}" for number in range(300))
            require(staying <= found, f"{scan} has missed {len(staying - found)}")
            counts = collections.Counter(link.ok(pick, add, -110_000))
            mean = 110_000 / len(counts)
            deviation = sum((count - mean) ** 2 / mean for count in counts.values()) / len(counts)
            require(context.is_redis or staying <= set(counts) and deviation < 1.35, f"{pick}: {deviation:.2f}")



@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_remembered_count_follows_each_write(context):
    """With two keys, nothing is remembered."""
    def change_and_count(link, readers):
        for size in (100, 5_000):
            link.ok("PFADD", "{h}other", *range(size, 3 * size))
            value = link.ok("GET", "{h}other")
            for write in (("DEL", "{h}p"), ("PFADD", "{h}p", *range(size)), ("PFADD", "{h}p", *range(-40, 0)), ("EXPIRE", "{h}p", 99),
                          ("SETRANGE", "{h}p", 0, value), ("PFADD", "{h}p", *range(size)), ("SET", "{h}p", value, "KEEPTTL"),
                          ("EVAL", "for i = 1, 99 do redis.call('pfcount', KEYS[1]) redis.call('pfadd', KEYS[1], -i) end", 1, "{h}p"),
                          ("COPY", "{h}other", "{h}p", "REPLACE"), ("PFADD", "{h}other", *range(size)), ("PFMERGE", "{h}p", "{h}other")):
                link.ok(*write)
                link.ok("WAIT", len(readers) - 1, 5_000)
                counts = [reader.ok("PFCOUNT", *["{h}p"] * keys_count) for reader in readers for keys_count in (2, 1, 1)]
                require(len(set(counts)) == 1, f"after {write[0]} the counts are {counts}")

    with context.serve() as server, Connection(server.port) as link:
        change_and_count(link, [link])
    with Cluster(context, 2) as cluster, cluster.nodes[0].connect() as link, contextlib.ExitStack() as stack:
        readers = [stack.enter_context(node.connect()) for node in cluster.nodes]
        for reader in readers:
            reader.ok("READONLY")
        change_and_count(link, readers)
        cluster.verify()


@check(timeout=10, shards=(2,))
def only_large_sets_keep_the_sign_of_zero(context):
    with context.serve() as server, Connection(server.port) as link:
        for count, want in ((1, b"0"), (200, b"-0")):
            link.ok("DEL", "added")
            link.ok("ZADD", "added", *(word for member in range(1, count + 1) for word in ("-0", member)), 0, "plus")
            link.ok("ZUNIONSTORE", "negated", 1, "added", "WEIGHTS", -1)
            got = [link.ok("ZSCORE", "added", count), link.ok("ZSCORE", "negated", "plus")]
            require(got == [want, want], f"{count + 1} members: {got}")
