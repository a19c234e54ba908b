"""Random commands on streams, places and estimates, sorting, and blocking pops that don't wait long."""

from data_types.commands import Commands

TEMPLATES = {
    "x": """XADD key later fields; XADD key later fields; XADD key later fields; XADD key [NOMKSTREAM] trimming later fields;
        XADD key id fields; XLEN key; XDEL key ids; XTRIM key trimming; XRANGE|XREVRANGE key end end [COUNT count]; XRANGE key - +;
        XSETID key later [ENTRIESADDED large] [MAXDELETEDID id]; XREAD [COUNT count] [BLOCK 1] STREAMS key near id|$ id;
        XGROUP CREATE key team id|$ [MKSTREAM] [ENTRIESREAD count]; XGROUP SETID key team id|$ [ENTRIESREAD count];
        XGROUP CREATECONSUMER|CREATECONSUMER|DELCONSUMER key team worker; XGROUP rarely key team; XACK key team ids;
        XREADGROUP GROUP team worker [COUNT count] [NOACK] STREAMS key >|>|id; XREADGROUP GROUP team worker COUNT 3 STREAMS key >;
        XREADGROUP GROUP team worker COUNT 1 STREAMS key near > id; XPENDING key team [[IDLE 0|99999999] end end count [worker]];
        XCLAIM key team worker 0|0|99999999 ids [IDLE 5] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id];
        XAUTOCLAIM key team worker 0|0|99999999 end [COUNT count] [JUSTID]; XINFO STREAM key [FULL [COUNT count]];
        XINFO GROUPS key; XINFO CONSUMERS key team""",
    "g": """GEOADD key [NX|XX] [CH] places; GEOADD key places; GEODIST key name name [unit]; GEOHASH|GEOPOS key names; ZREM key name;
        GEOSEARCH key centre area [ASC|DESC] [COUNT count] shown; GEOSEARCH key centre area ASC [WITHDIST];
        GEOSEARCHSTORE near key centre area [COUNT count]; GEORADIUS|GEORADIUS_RO key point length unit shown [COUNT count] [DESC];
        GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO key name length unit shown; GEORADIUS key point length unit STORE near""",
    "p": "PFADD key names; PFADD key unique; PFADD key [name]; PFCOUNT key [near]; PFCOUNT key; PFMERGE key [near [near]]",
    "q": """RPUSH key numbers; RPUSH key numbers; LPUSH key name; SET weight score; HSET record rank score; LTRIM key 0 50;
        SORT|SORT_RO key [BY pattern] [LIMIT index index] [GET pattern|# [GET pattern]] [ASC|DESC]; SORT key ALPHA [DESC] [STORE near];
        BLPOP|BRPOP key far far moment; BLMOVE key near LEFT|RIGHT LEFT|RIGHT moment; BRPOPLPUSH key near moment;
        BLMPOP moment 2 key far LEFT|RIGHT [COUNT count]""",
    "r": """ZADD key scored; ZADD key scored; SORT key [BY NOSORT] [LIMIT count index] [DESC] ALPHA; BZPOPMIN|BZPOPMAX key far moment;
        BZMPOP moment 2 key far MIN|MAX [COUNT count]""",
}


class MoreCommands(Commands):
    """Ids are given, since those that servers make differ."""

    templates = TEMPLATES
    types = "xxxggpqr"
    of_any_type = "DEL near; TYPE key; EXPIRE key 9999; RENAME near near; COPY near near [REPLACE]; LLEN|XLEN|ZCARD key"
    # No number overflows: Redis 7.0 keeps that `errno`, and then refuses a valid SORT.
    odd = ("", "x", "0", "-1", "1-", "(", "1-x", "COUNT")

    def __init__(self, seed):
        super().__init__(seed)
        self.clock, self.ahead = 1, [["SET", f"{{{group}}}text", "x"] for group in range(4)]

    def next(self):
        if not self.ahead:
            args = super().next()
            # Before Redis 7.2, a read or a claim that found nothing did not create its consumer.
            keys = [arg for arg in args[4:] if arg.startswith("{") and args[0] == "XREADGROUP"]
            keys += args[1:2] if args[0] in ("XCLAIM", "XAUTOCLAIM") else []
            self.ahead = [args, *(["XGROUP", "CREATECONSUMER", key, *args[2:4]] for key in keys)]
        return self.ahead.pop()

    def _key(self, group):
        """Each key keeps its kind, since places and estimates are not just any sorted sets and strings."""
        return [f"{{{group}}}{self.kind}{self.random.randrange(2)}"]

    def near(self):
        return self._key(self.group)

    def key(self):
        return [f"{{{self.group}}}text"] if self.random.random() < 0.02 else self.near()

    def moment(self):
        return ["0.001"]

    # ---- streams

    def later(self):
        self.clock += self.random.choice((0, 1, 1))
        return [f"{self.clock}-{self.random.choice('**01')}"]

    def id(self):
        ms = max(self.clock - int(self.random.expovariate(1 / 80)), 0)
        return [f"{ms}{self.random.choice(('', '-0', '-1'))}"]

    def ids(self):
        return [one for _ in range(self.random.choice((1, 3, 30))) for one in self.id()]

    def end(self):
        return [self.random.choice(("-", "+", "(" + self.id()[0], *self.id()))]

    def fields(self):
        names = self.random.choice((["a"], ["a", "b"], ["a", "a"], self.name(), [*self.name(), "c"]))
        return [word for name in names for word in (name, *self.text())]

    def trimming(self):
        kept = self.random.choice((0, self.names_count, self.names_count, 1000))
        return self.random.choice((["MAXLEN", str(kept)], ["MAXLEN", "=", str(kept)], ["MINID", str(max(self.clock - 20 * kept, 0))]))

    def large(self):
        return [str(self.random.randrange(2000))]

    def team(self):
        return [self.random.choice(("g", "g", "g", "other", "a" * 300))]

    def worker(self):
        return [self.random.choice(("w", "worker", "", "b" * 300))]

    def rarely(self):
        return ["DESTROY" if self.random.random() < 0.2 else "HELP"]

    # ---- places

    def point(self):
        # Redis misses some places in circles that reach a pole from near it, so the wide group keeps away from there.
        longitude, latitude, reach = ((13, 38, 0.1), (179.9, 0, 0.3), (-70, 84, 1.1), (0, 0, 60))[self.group]
        return [f"{(middle + self.random.uniform(-reach, reach) + 180) % 360 - 180:.6f}" for middle in (longitude, latitude)]

    def places(self):
        return self._many(self.point, self.name)

    def unit(self):
        return [self.random.choice(("m", "km", "KM", "km", "mi", "ft"))]

    def length(self):
        return [f"{self.random.uniform(0, (20, 60, 200, 4000)[self.group]):.2f}"]

    def centre(self):
        return self.random.choice((["FROMMEMBER", *self.name()], ["FROMLONLAT", *self.point()]))

    def area(self):
        return self.random.choice((["BYRADIUS"], ["BYBOX", *self.length()])) + self.length() + self.unit()

    def shown(self):
        return self.random.sample(("WITHDIST", "WITHHASH", "WITHCOORD"), self.random.randrange(4))

    # ---- estimates and sorting

    def unique(self):
        return [str(self.random.random()) for _ in range(self.names_count // 4)]

    def numbers(self):
        return self._many(lambda: [str(self.random.randrange(20))])[:30]

    def weight(self):
        return [f"{{{self.group}}}weight:{self.random.randrange(20)}"]

    def record(self):
        return [f"{{{self.group}}}record:{self.random.randrange(20)}"]

    def rank(self):
        return ["rank"]

    def pattern(self):
        return [self.random.choice((f"{{{self.group}}}weight:*", f"{{{self.group}}}record:*->rank", "nosort"))]
