"""Random commands on hashes, sets, sorted sets and lists, right and wrong, with sizes on both sides of each threshold."""

import random

TYPES = "hszl"
SCORES = ["0", "1", "-1", "2", "3", "1.5", "-2.25", "1e3", "0.1", "inf", "-inf", "+inf", "1e17", "3.0e-7", "12345678901234"]
ODD = ["", "x", "nan", "1e999", "-0", "01", "9223372036854775807", "-9223372036854775808", "0", "-1", "LIMIT", "WITHSCORES"]
# In the order of their rarity: a leaf's entries end at 254 B, a packed collection at 3,840 B, an ordinary argument at 16 KiB.
LENGTHS = [0] * 40 + [20] * 12 + [120, 126, 238, 244, 250, 1_000, 3_830, 17_000, 70_000]

# Each word is a placeholder of `Commands`, or stands for itself. `a|b` is one of them, and [..] may be left out.
TEMPLATES = {
    "h": """HSET key pairs; HSET key name text; HMSET key pairs; HSETNX key name text; HDEL key names; HGET key name;
        HMGET key names; HEXISTS key name; HSTRLEN key name; HLEN key; HGETALL key; HKEYS key; HVALS key;
        HINCRBY key name index; HINCRBYFLOAT key name score; HRANDFIELD key [index [WITHVALUES]]""",
    "s": """SADD key names; SADD key name; SREM key names; SMOVE key near name; SCARD key; SISMEMBER key name;
        SMISMEMBER key names; SMEMBERS key; SRANDMEMBER key [index]; SPOP key [count]; SUNION|SINTER|SDIFF key [far [far]];
        SUNIONSTORE|SINTERSTORE|SDIFFSTORE key near [near]; SINTERCARD 2 key far [LIMIT count]""",
    "z": """ZADD key [NX|XX] [GT|LT] [CH] scored; ZADD key scored; ZADD key [NX|XX|GT|LT] INCR score name; ZINCRBY key score name;
        ZREM key names; ZPOPMIN|ZPOPMAX key [count]; ZMPOP 2 key near MIN|MAX [COUNT count]; ZCARD key; ZSCORE key name;
        ZMSCORE key names; ZRANK|ZREVRANK key name; ZRANDMEMBER key [index [WITHSCORES]]; ZCOUNT key bound bound;
        ZRANGE key index index [REV] [WITHSCORES]; ZREVRANGE key index index [WITHSCORES];
        ZRANGE key bound bound BYSCORE [REV] [LIMIT index index] [WITHSCORES];
        ZRANGEBYSCORE|ZREVRANGEBYSCORE key bound bound [WITHSCORES] [LIMIT index index];
        ZRANGESTORE near key index index [REV]; ZRANGESTORE near key bound bound BYSCORE [LIMIT count index];
        ZREMRANGEBYRANK key index index; ZREMRANGEBYSCORE key bound bound;
        ZUNION|ZINTER|ZDIFF 2 key far [WEIGHTS score score] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]; ZINTERCARD 2 key far [LIMIT count];
        ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE key 2 near near [WEIGHTS score score] [AGGREGATE SUM|MIN|MAX];
        ZADD words equal; ZREM words names; ZLEXCOUNT words word word; ZRANGE words word word BYLEX [REV] [LIMIT index index];
        ZRANGEBYLEX|ZREVRANGEBYLEX words word word [LIMIT count index]; ZREMRANGEBYLEX words word word""",
    "l": """LPUSH|RPUSH key names; LPUSH|RPUSH key name; LPUSHX|RPUSHX key names; LPOP|RPOP key [count]; LLEN key;
        LMPOP 2 key near LEFT|RIGHT [COUNT count]; LMOVE key near LEFT|RIGHT LEFT|RIGHT; RPOPLPUSH key near;
        LINSERT key BEFORE|AFTER name name; LSET key index name; LREM key index name; LTRIM key count -1|-2|-50|index;
        LINDEX key index; LRANGE key index index; LRANGE key 0 -1; LPOS key name [RANK index] [COUNT count] [MAXLEN count]""",
}
OF_ANY_TYPE = """DEL key; TYPE key; EXISTS key; EXPIRE key 9999; PERSIST key; RENAME|RENAMENX key near; COPY key near [REPLACE];
    GET|GETDEL|STRLEN|INCR|BITCOUNT|GETEX key; MGET key far; SET key text [NX|XX] [GET]; APPEND|GETSET key text; SETBIT key 1 1;
    SETRANGE key 1 text; GETRANGE key 0 1; INCRBYFLOAT key 1.5; BITFIELD key GET u8 0; BITOP OR key near; LCS key near LEN"""


def expand(generator, words):
    """Takes the words up to a closing bracket, and leaves out some of the parts in brackets."""
    chosen = []
    for word in words:
        if word == "]":
            break
        if word == "[":
            inner = expand(generator, words)
            chosen += inner if generator.random() < 0.5 else []
        else:
            chosen.append(generator.choice(word.split("|")))
    return chosen


class Commands:
    """Keys that a command writes together have one hash tag, so the same commands suit a cluster."""

    templates, types, of_any_type, odd = TEMPLATES, TYPES, OF_ANY_TYPE, ODD

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.kind, self.group, self.names_count = "h", 0, 10

    def all_keys(self):
        return [f"{{{group}}}{kind}{number}" for group in range(4) for kind in sorted(set(self.types)) for number in range(2)]

    def next(self):
        """The arguments of a command."""
        choose = self.random.choice
        self.kind, self.group = choose(self.types), self.random.randrange(4)
        self.names_count = (6, 40, 140, 2_000)[self.group]
        templates = self.of_any_type if self.random.random() < 0.02 else self.templates[self.kind]
        words = expand(self.random, iter(choose(templates.split(";")).replace("[", "[ ").replace("]", " ]").split()))
        args = [arg for word in words for arg in (getattr(self, word)() if word.islower() and word != "u8" else [word])]
        # Keys stay where they are, or writes could span nodes.
        plain = [at for at, arg in enumerate(args) if at > 2 and not arg.startswith("{") and not args[at - 1].startswith("{")]
        # A blocking command with a timeout of 0 would never end.
        if plain and self.odd and args[1] != "words" and args[0][0] != "B" and "BLOCK" not in args and self.random.random() < 0.03:
            at = choose(plain)
            args[at:] = choose([[choose(self.odd), *args[at + 1:]], [], [*args[at:], choose(self.odd)]])
        # They take an option only since 7.2.
        if args[0] in ("ZRANK", "ZREVRANK") and self.odd:
            args = args[:3]
        # Redis refuses the lowest rank only since 7.2.
        if args[0] == "LPOS":
            args = [arg.replace("-9223372036854775808", "-9223372036854775807") for arg in args]
        return args

    def _key(self, group):
        kind = self.random.choice(TYPES) if self.random.random() < 0.02 else self.kind
        return [f"{{{group}}}{kind}{self.random.randrange(2)}"]

    def key(self):
        return self._key(self.group)

    near = key

    def far(self):
        return self._key(self.random.randrange(4))

    def words(self):
        """The sorted set in which all scores are equal."""
        return ["words"]

    def name(self):
        number = self.random.randrange(self.names_count)
        length = LENGTHS[number * 7 % len(LENGTHS)] if number > 20 else 0
        return [str(number) + "." * (length if length < 5_000 or number % 7 == 0 else 3)]

    def text(self):
        length = self.random.choice(LENGTHS[:50 + 4 * self.group])
        return [str(self.random.randrange(-5, 50)) + "." * length]

    def _many(self, *parts):
        count = self.random.choice((1, 2, 3, 5, self.names_count // 8 + 1))
        return [arg for _ in range(count) for part in parts for arg in part()]

    def names(self):
        return self._many(self.name)

    def pairs(self):
        return self._many(self.name, self.text)

    def scored(self):
        return self._many(self.score, self.name)

    def equal(self):
        return self._many(lambda: ["0"], self.name)

    def score(self):
        return [self.random.choice(SCORES) if self.random.random() < 0.5 else str(self.random.randrange(1, 400) / 4)]

    def bound(self):
        return [self.random.choice(("", "", "(")) + self.score()[0]]

    def word(self):
        return [self.random.choice("+-") if self.random.random() < 0.1 else self.random.choice("([") + self.name()[0]]

    def index(self):
        reach = self.random.choice((3, self.names_count))
        return [str(self.random.randint(-reach, reach))]

    def count(self):
        return [str(self.random.choice((0, 1, 1, 2, 3, self.names_count // 20)))]
