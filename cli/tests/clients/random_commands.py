"""Random commands, pipelined to redis-server and to the server under test; replies compared.

Few keys and values are used, so that every command meets every state, and three connections, so that transactions and
WATCH interact. Expiry times are far in the future or already past; ttl.py tests timing. A mismatch prints the seed and
the most recent commands.
"""

import collections
import contextlib
import random
import sys

from checks import check
from harness import CheckFailed
from resp import Connection, Frames, decode, encode

KEYS = [b"a", b"b", b"c", b"d", b"e", b"", b"key:1", b"key:2", b"{tag}1", b"{tag}2", b"\x00\r\n"]
VALUES = [b"", b"0", b"1", b"-1", b"10", b"abc", b"3.5", b"1e3", b" 1", b"9223372036854775806",
          b"-9223372036854775808", b"x" * 100, b"y" * 5000, b"z" * 16384, b"w" * 16385,
          b"v" * 40000, b"\xff\x00\r\n", b"0.1", b"00", b"hello world"]
NUMBERS = [b"0", b"1", b"-1", b"5", b"100", b"-100", b"9223372036854775807",
           b"-9223372036854775808", b"9223372036854775808", b"abc", b"", b"1.5"]
BITS = [b"0", b"1", b"7", b"8", b"100", b"4000", b"131073", b"400000", b"-1"]
# redis-server 7.0's DUMP payloads for -5, 1000, 70000, 100 times `x` and `abc`; the last entry is corrupt.
DUMPS = [b'\x00\xc0\xfb\n\x00I\xc4\xc6\xf4\xd7&?h',
         b'\x00\xc1\xe8\x03\n\x00\x89\xd1G\x8e\xba\xc4\xb7d',
         b'\x00\xc2p\x11\x01\x00\n\x00\x01\xa4\x08\xfe\x950\x95\xa5',
         b'\x00\xc3\t@d\x01xx\xe0W\x00\x01xx\n\x00]\xb7\xf6c\xbb\x08b_',
         b'\x00\x03abc\n\x00\xd9\xac0=Ar\xa2\xe2', b'\x00\x03abc\n\x00\xd9\xac0=Ar\xa2\x00']
# TTLs that are long both as seconds and as milliseconds.
FAR = [b"1000000", b"1000000000"]
# Database indexes, mostly the first three.
INDEXES = [b"0", b"1", b"2"] * 5 + [b"15", b"16", b"-1", b"abc"]
REFUSED = [b"0", b"-1", b"abc", b"9223372036854775807"]
FLOATS = [b"0.1", b"0.2", b"-0.3", b"1.25", b"100", b"1e3", b"3.14159", b"-2.5", b"1e-5", b"abc"]
ROUNDS = 200
COMMANDS_PER_ROUND = 150
HISTORY_SHOWN = 25


class Generator:
    """Random commands from one seed; each is (arguments, how to compare the reply)."""

    def __init__(self, seed):
        self.random = random.Random(seed)

    def key(self):
        """One of few keys."""
        return self.random.choice(KEYS)

    def keys(self):
        """One to five keys, repeated ones too."""
        return [self.key() for _ in range(self.random.randint(1, 5))]

    def one(self, choices):
        """A random element of `choices`."""
        return self.random.choice(choices)

    def maybe(self, *arguments):
        """The arguments or nothing."""
        return list(arguments) if self.random.random() < 0.3 else []

    def pairs(self):
        """Keys and values in turn, sometimes one value short."""
        flat = [item for key in self.keys() for item in (key, self.one(VALUES))]
        return flat[:-1] if self.random.random() < 0.05 else flat

    def set_options(self):
        """SET options, usually a valid combination."""
        options = self.maybe(b"GET") + self.maybe(self.one((b"NX", b"XX")))
        options += self.maybe(self.one((b"EX", b"PX", b"ex")), self.one(FAR * 2 + REFUSED))
        options += self.maybe(b"KEEPTTL") if self.random.random() < 0.5 else []
        self.random.shuffle(options) if self.random.random() < 0.1 else None
        return options

    def bit_range(self):
        """An optional range for BITCOUNT or BITPOS. It is valid, since Redis 7.0 checks it only if the key has a string."""
        integers = NUMBERS[:NUMBERS.index(b"9223372036854775808")]
        return self.maybe(self.one(integers), self.one(integers), *self.maybe(self.one((b"BIT", b"byte"))))

    def fields(self):
        """Subcommands of BITFIELD."""
        for _ in range(self.random.randint(0, 4)):
            field = self.one((b"u1", b"i5", b"u8", b"i32", b"u63", b"i64")), self.one(BITS + [b"#0", b"#3"])
            # FAIL is omitted: it extends a value without writing to it, which does not count as a change.
            yield from self.maybe(b"OVERFLOW", self.one((b"WRAP", b"SAT")))
            # Redis saturates the most negative numbers to the maximum.
            number = self.one([number for number in NUMBERS if number != b"-9223372036854775808"])
            yield from (self.one((b"SET", b"INCRBY")), *field, number) if self.random.random() < 0.6 else (
                b"GET", *field)

    def command(self):
        """One command of any kind."""
        number, value = self.one(NUMBERS), self.one(VALUES)
        table = [
            (9, lambda: ([b"SET", self.key(), value, *self.set_options()], "exact")),
            (6, lambda: ([b"GET", self.key()], "exact")),
            (2, lambda: ([b"GETSET", self.key(), value], "exact")),
            (2, lambda: ([b"GETDEL", self.key()], "exact")),
            (2, lambda: ([b"GETEX", self.key(), *self.maybe(b"EX", self.one(FAR)),
                          *self.maybe(b"PERSIST")], "exact")),
            (2, lambda: ([b"SETNX", self.key(), value], "exact")),
            (1, lambda: ([b"SETEX", self.key(), self.one(FAR), value], "exact")),
            (1, lambda: ([b"PSETEX", self.key(), self.one(FAR + REFUSED), value], "exact")),
            (3, lambda: ([b"MGET", *self.keys()], "exact")),
            (3, lambda: ([b"MSET", *self.pairs()], "exact")),
            (2, lambda: ([b"MSETNX", *self.pairs()], "exact")),
            (2, lambda: ([b"STRLEN", self.key()], "exact")),
            (3, lambda: ([b"APPEND", self.key(), value], "exact")),
            (3, lambda: ([b"GETRANGE", self.key(), number, self.one(NUMBERS)], "exact")),
            (2, lambda: ([b"SETRANGE", self.key(), self.one((b"0", b"3", b"500", b"20000", b"-1")),
                          value], "exact")),
            (2, lambda: ([b"LCS", self.key(), self.key(), *self.maybe(b"IDX", *self.maybe(b"WITHMATCHLEN"))],
                         "exact")),
            (3, lambda: ([b"SETBIT", self.key(), self.one(BITS), self.one((b"0", b"1"))], "exact")),
            (1, lambda: ([b"GETBIT", self.key(), self.one(BITS)], "exact")),
            (2, lambda: ([b"BITCOUNT", self.key(), *self.bit_range()], "exact")),
            (2, lambda: ([b"BITPOS", self.key(), self.one((b"0", b"1")), *self.bit_range()], "exact")),
            (2, lambda: ([b"BITOP", self.one((b"AND", b"OR", b"XOR", b"NOT")), *self.keys(), self.key()], "exact")),
            (3, lambda: ([self.one((b"BITFIELD", b"BITFIELD_RO")), self.key(), *self.fields()], "exact")),
            (3, lambda: ([self.one((b"INCR", b"DECR")), self.key()], "exact")),
            (3, lambda: ([self.one((b"INCRBY", b"DECRBY")), self.key(), number], "exact")),
            (3, lambda: ([b"INCRBYFLOAT", self.key(), self.one(FLOATS)], "exact")),
            (3, lambda: ([self.one((b"DEL", b"UNLINK")), *self.keys()], "exact")),
            (2, lambda: ([self.one((b"EXISTS", b"TOUCH")), *self.keys()], "exact")),
            (1, lambda: ([b"TYPE", self.key()], "exact")),
            (3, lambda: ([self.one((b"EXPIRE", b"PEXPIRE")), self.key(),
                          self.one(FAR * 2 + REFUSED),
                          *self.maybe(self.one((b"NX", b"XX", b"nx")))], "exact")),
            (2, lambda: ([self.one((b"EXPIREAT", b"PEXPIREAT")), self.key(),
                          self.one((b"33177117420", b"33177117421", b"1")),
                          *self.maybe(self.one((b"GT", b"LT", b"xx")))], "exact")),
            (2, lambda: ([self.one((b"TTL", b"PTTL", b"EXPIRETIME", b"PEXPIRETIME")),
                          self.key()], "near")),
            (2, lambda: ([b"PERSIST", self.key()], "exact")),
            (2, lambda: ([b"RESTORE", self.key(), self.one((b"0", b"1000000", b"-1")), self.one(DUMPS),
                          *self.maybe(b"REPLACE")], "exact")),
            (1, lambda: ([b"KEYS", self.one((b"*", b"key:*", b"?", b"[a-c]", b"{*"))], "sorted")),
            (1, lambda: ([b"DBSIZE"], "exact")),
            (4, lambda: ([b"SELECT", self.one(INDEXES)], "exact")),
            (2, lambda: ([b"MOVE", self.key(), self.one(INDEXES)], "exact")),
            (2, lambda: ([b"COPY", self.key(), self.key(), *self.maybe(b"REPLACE"),
                          *self.maybe(b"DB", self.one(INDEXES))], "exact")),
            (1, lambda: ([b"SWAPDB", self.one(INDEXES), self.one(INDEXES)], "exact")),
            (3, lambda: ([b"MULTI"], "exact")),
            (4, lambda: ([b"EXEC"], "queued")),
            (1, lambda: ([b"DISCARD"], "exact")),
            (2, lambda: ([b"WATCH", *self.keys()], "exact")),
            (1, lambda: ([b"UNWATCH"], "exact")),
            (1, lambda: ([self.one((b"NOSUCH", b"GET", b"SET", b"EXPIRE"))], "exact")),
            (1, lambda: ([b"PING"], "exact")),
        ]
        if self.random.random() < 0.004:
            return [self.one((b"FLUSHALL", b"FLUSHDB"))], "exact"
        return self.random.choices([make for _, make in table], [w for w, _ in table])[0]()


def same(want, got, how, queued):
    """Whether two replies are equivalent, given that the servers run the command moments apart.

    `queued` has the `how` of each command queued on the connection so far; EXEC answers the last of them.
    """
    if want == got or how == "exact":
        return want == got
    return near(decode(want), decode(got), how, queued)


def near(want, got, how, queued=()):
    """Whether two values are equal, ignoring what `how` allows: the last digits of a time, or the order of keys."""
    if isinstance(want, list) and isinstance(got, list):
        if how == "sorted":
            return sorted(want) == sorted(got)
        if how == "queued":
            return len(want) == len(got) <= len(queued) and all(map(near, want, got, queued[-len(want):]))
    if how == "near" and type(want) is int and type(got) is int and want > 900 and got > 900:
        # 1,000,000 ms are 1,000 s or, a moment later, 999.
        return abs(want - got) <= (5000 if want > 50_000 else 2 if want <= 1000 else 0)
    return want == got


def run_rounds(context, protocol, seed, rounds, ports=None):
    """Random rounds; each sends a burst on one of three connections and compares. `ports`: of three nodes that run already."""
    generator = Generator(seed)
    total = 0
    with (context.serve_referee() as referee, contextlib.nullcontext() if ports else context.serve() as server):
        sides = [list(map(Connection, side)) for side in ([referee.port] * 3, ports or [server.port] * 3)]
        if protocol == 3:
            for connection in sides[0] + sides[1]:
                connection.ok("HELLO", 3)
        history = collections.deque(maxlen=HISTORY_SHOWN)
        queued = collections.defaultdict(list)
        for _ in range(rounds):
            which = generator.random.randrange(3)
            # Without a pause inside a burst, all of a connection's commands go as one pipeline.
            burst = [generator.command()
                     for _ in range(generator.random.randint(1, COMMANDS_PER_ROUND))]
            payload = b"".join(encode(*arguments) for arguments, _ in burst)
            want, got = (side[which].exchange(payload, Frames(len(burst))).frames
                         for side in sides)
            for (arguments, how), wanted, given in zip(burst, want, got):
                history.append((which, arguments))
                if wanted == b"+QUEUED\r\n":
                    queued[which].append(how)
                if not same(wanted, given, how, queued[which]):
                    raise CheckFailed(
                        f"seed {seed}, RESP{protocol}: want {wanted[:200]!r}, "
                        f"got {given[:200]!r} for the last of:\n"
                        + "\n".join(f"  {c}: {str(a)[:160]}" for c, a in history))
            total += len(burst)
        for connection in sides[0] + sides[1]:
            connection.close()
    return total


@check(timeout=60)
def random_resp2(context):
    """RESP2."""
    total = run_rounds(context, 2, context.seed, ROUNDS * (20 if context.long else 1))
    context.note(f"{total} commands, seed {context.seed}")


@check(timeout=60)
def random_resp3(context):
    """RESP3."""
    total = run_rounds(context, 3, context.seed + 1, ROUNDS * (20 if context.long else 1))
    context.note(f"{total} commands, seed {context.seed + 1}")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="random_commands"))
