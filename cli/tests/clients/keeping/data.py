"""Data of all types, and the comparison of two servers key by key."""

import re

from harness import require, wait_until
from resp import Connection, ErrorReply, decode, encode

READS = {b"hash": ("HGETALL",), b"set": ("SMEMBERS",), b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
         b"list": ("LRANGE", 0, -1), b"stream": ("XRANGE", "-", "+"), b"string": ("GET",)}
GROUP_FIELDS = (b"name", b"pending", b"last-delivered-id", b"consumers")
LIBRARY = "#!lua name=kept\nredis.register_function('answer', function() return 42 end)"
HOUR_MS = 3_600_000
STEP = 1_000


def frames(link, commands):
    """The replies to commands, undecoded."""
    commands, replies = list(commands), []
    for start in range(0, len(commands), STEP):
        link.send(b"".join(encode(*one) for one in commands[start:start + STEP]))
        replies += [link.frame() for _ in commands[start:start + STEP]]
    return replies


def send_all(link, commands):
    errors = [one for one in frames(link, commands) if one.startswith(b"-")]
    require(not errors, f"refused: {errors[:3]}")


def adding(kind, key, numbers, width):
    """The commands that add elements; of width 0 they are integers."""
    for start in range(0, len(numbers), 100):
        texts = [(number, f"{number:x>{width}}" if width else number - 70) for number in numbers[start:start + 100]]
        if kind == "stream":
            yield from (("XADD", key, f"{number + 1}-1", f"f{number % 3}", text) for number, text in texts)
        else:
            words = {"hash": [one for number, text in texts for one in (number, text)],
                     "zset": [one for number, text in texts for one in (number / 8, text)]}
            name = {"hash": "HSET", "zset": "ZADD", "set": "SADD", "list": "RPUSH"}[kind]
            yield (name, key, *words.get(kind, [text for _, text in texts]))


def fill(link, count, large=3_000, has_databases=True):
    """So many small keys, and some in each encoding."""
    kinds = ("hash", "set", "zset", "list", "stream")
    for first in range(0, count, 10_000):
        commands = []
        for number in range(first, min(count, first + 10_000)):
            key = f"key:{number}"
            commands += [("SET", key, f"{number:x>40}")] if number % 2 else adding(kinds[number % 5], key, range(3), 9)
            commands += [("PEXPIRE", key, HOUR_MS + number)] if number % 3 == 0 else []
        send_all(link, commands)
    for kind in kinds:
        for size, width in ((5, 0), (600, 0), (5, 9), (5, 9_000), (large, 60)):
            send_all(link, adding(kind, f"{kind}:{size}:{width}", range(size), width))
    stream = f"stream:{large}:60"
    send_all(link, [
        ("SET", "", ""), ("SET", b"\0\xff\r\n", -12345), ("SET", "long", "ab" * 400_000), ("SETBIT", "bits", 99_999, 1),
        ("ZADD", "ends", "-inf", "a", "inf", "b"), ("PEXPIRE", f"hash:{large}:60", HOUR_MS),
        ("XDEL", stream, "2-1"), ("XGROUP", "CREATE", stream, "g", 0), ("XGROUP", "CREATE", "empty", "g", "$", "MKSTREAM"),
        ("XREADGROUP", "GROUP", "g", "ann", "COUNT", 7, "STREAMS", stream, ">"),
    ])
    # Older servers refuse these.
    frames(link, [("FUNCTION", "LOAD", LIBRARY),
                  *(("HPEXPIRE", f"hash:{name}", HOUR_MS, "FIELDS", 1, 1) for name in ("5:9", f"{large}:60"))])
    if has_databases:
        send_all(link, [("SELECT", 3), ("SET", "key:1", "in another database"), ("SELECT", 0)])


def plain(name, frame):
    """A reply without what servers choose freely: the order of elements, and the digits of scores."""
    value = decode(frame)
    if name in ("HGETALL", "ZRANGE"):
        pairs = list(zip(value[::2], value[1::2], strict=True))
        return sorted(pairs) if name == "HGETALL" else [(member, float(score) + 0.0) for member, score in pairs]
    return sorted(value) if name == "SMEMBERS" else value


def contents(link, keys, has_field_ttls):
    """For each key its value, and its deadlines."""
    kinds = [decode(one) for one in frames(link, (("TYPE", key) for key in keys))]
    reads = [("PFCOUNT",) if b"}p" in key else READS.get(kind, ("TYPE",)) for key, kind in zip(keys, kinds, strict=True)]
    values = frames(link, ((name, key, *rest) for key, (name, *rest) in zip(keys, reads, strict=True)))
    more = {b"stream": lambda key: ("XINFO", "GROUPS", key)}
    if has_field_ttls:
        more[b"hash"] = lambda key: ("HPEXPIRETIME", key, "FIELDS", 2, 0, 1)
    details = iter(frames(link, (more[kind](key) for key, kind in zip(keys, kinds, strict=True) if kind in more)))
    times = frames(link, (one for key in keys for one in (("TIME",), ("PTTL", key))))
    for at, (kind, read, value) in enumerate(zip(kinds, reads, values, strict=True)):
        detail, deadlines = decode(next(details)) if kind in more else [], []
        if kind == b"stream":
            # Redis does not replicate each consumer that a random command creates.
            names = GROUP_FIELDS[:-1] if keys[at].startswith(b"{") else GROUP_FIELDS
            detail = [[group[group.index(name) + 1] for name in names] for group in detail]
        else:
            detail, deadlines = [], detail
        if keys[at].endswith(b"}text"):
            # It may have become a HyperLogLog, whose header has a cached count only in Redis.
            value = re.sub(rb"(HYLL.{4}).{8}", rb"\1" + bytes(8), value, flags=re.DOTALL)
        (seconds, micros), ttl = decode(times[2 * at]), decode(times[2 * at + 1])
        deadline = ttl if ttl < 0 else 1_000 * int(seconds) + int(micros) // 1_000 + ttl
        yield (kind, plain(read[0], value), detail), [deadline, *deadlines]


def all_keys(link):
    keys, cursor = set(), None
    while cursor != b"0":
        cursor, some = link.ok("SCAN", cursor or 0, "COUNT", 5_000)
        keys.update(some)
    return keys


def state(port, has_field_ttls=True):
    """By database and key: a hash of its value, and its deadlines."""
    found = {}
    with Connection(port, 60) as link:
        for database in range(4):
            if isinstance(link.call("SELECT", database), ErrorReply):
                break
            keys = sorted(all_keys(link))
            for start in range(0, len(keys), 20_000):
                some = keys[start:start + 20_000]
                for key, (value, deadlines) in zip(some, contents(link, some, has_field_ttls), strict=True):
                    found[database, key] = (hash(repr(value)), deadlines)
    return found


def require_same(want, got, what):
    """Deadlines are read at slightly different times."""
    def is_same(one, two):
        return one and two and one[0] == two[0] and all(abs(a - b) < 5_000 and (a < 0) == (b < 0)
                                                        for a, b in zip(one[1], two[1], strict=True))
    wrong = [(name, want.get(name), got.get(name)) for name in want.keys() | got.keys()
             if not is_same(want.get(name), got.get(name))]
    require(want and not wrong, f"{what}: {len(wrong)} of {len(want)} keys differ, such as {wrong[:5]}")


def loaded(port):
    """A connection to a server that has loaded its data."""
    link = Connection(port, 60)
    wait_until(lambda: link.call("PING") == b"PONG", 60, "it has loaded its data")
    return link
