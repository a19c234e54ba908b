"""What is compared: scenarios and limits, as data.

A subject is one server as it is started: its kind, and for fulmar its shards and dispatch mode.
"""

import dataclasses


KEYS_COUNT = 1_000_000
VALUE_BYTES = 32


@dataclasses.dataclass(frozen=True)
class Subject:
    """A server to measure."""

    kind: str  # "redis", "redis8", "valkey", "fulmar", "memcached" or "echo"
    shards: int = 1  # for Redis and Valkey: I/O threads
    dispatch: str = "borrow"
    io: str = "uring"

    @property
    def is_redis(self) -> bool:
        """Whether it takes redis-server's settings."""
        return self.kind in ("redis", "redis8", "valkey")

    @property
    def name(self):
        """The name shown in the tables."""
        if self.kind != "fulmar":
            names = {"redis": "Debian's Redis", "redis8": "Redis 8", "valkey": "Valkey 9", "echo": "bare echo"}
            return names.get(self.kind, self.kind) + f", {self.shards} I/O threads" * (self.shards > 1)
        shards = f"{self.shards} shard" + ("s" if self.shards > 1 else "")
        words = [f"fulmar, {shards}"] + [self.dispatch] * (self.shards > 1)
        return ", ".join(words + ["epoll"] * (self.io == "epoll"))


@dataclasses.dataclass(frozen=True)
class Scenario:
    """Subjects under one kind of load. `client`: "redis-benchmark", "closed-loop" or "handshakes"."""

    name: str
    title: str
    pipeline: int
    requests: int
    client: str
    server_cpus: str
    client_cpus: str
    subjects: tuple
    operations: tuple = ("get", "set")
    connections: int = 50
    keys_count: int = KEYS_COUNT
    value_bytes: int = VALUE_BYTES
    tls: bool = False


REDIS, MEMCACHED, ECHO, ONE = (Subject("redis"), Subject("memcached"), Subject("echo"),
                               Subject("fulmar"))
EPOLL = Subject("fulmar", io="epoll")
NEWEST = REDIS8, VALKEY = Subject("redis8"), Subject("valkey")
# Stands for the one of NEWEST that has needed less CPU.
BETTER = Subject("the better of Redis 8 and Valkey 9")
# The control needs no shard, so any rise in its cost comes from the setup, not from reaching a shard.
CONTROL = "ping_mbulk"
P1_REQUESTS, P16_REQUESTS = 200_000, 2_000_000
# Operations by EVALSHA: the script, its key and its arguments.
SCRIPTS = {
    # The key exists and has another owner, so every round sees the same state.
    "compare-and-delete": (
        "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0",
        "key:__rand_int__", "owner"),
    "window": (
        "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end return n",
        "window:__rand_int__", "60"),
    # Counts like the fixed window of the `limits` package.
    "window-by-amount": (
        "local amount = tonumber(ARGV[2]) local n = redis.call('incrby', KEYS[1], amount) "
        "if tonumber(n) == amount then redis.call('expire', KEYS[1], ARGV[1]) end return n",
        "amount:__rand_int__", "60", "1"),
}
SHORT_SCRIPTS = tuple(SCRIPTS)
# These spend most of their time in Lua.
SCRIPTS |= {
    "cell-rate": (
        "local time = redis.call('time') local now = time[1] + time[2] / 1000000 "
        "local due = math.max(now, tonumber(redis.call('get', KEYS[1]) or 0)) + ARGV[1] "
        "redis.call('set', KEYS[1], due, 'ex', math.ceil(due - now)) return {1, tostring(due - now)}",
        "rate:__rand_int__", "2"),
    "json": (
        """local new = '{"name":"Ann Example","visits":0,"roles":["reader","editor"]}' """
        "local user = cjson.decode(redis.call('get', KEYS[1]) or new) user.visits = user.visits + 1 "
        "redis.call('set', KEYS[1], cjson.encode(user)) return string.match(user.name, '^%a+')",
        "user:__rand_int__"),
}


def scenarios(shards, modes):
    """All scenarios; the two-shards ones for these shard counts and dispatch modes."""
    several = tuple(Subject("fulmar", count, mode) for count in shards
                    for mode in (modes if count > 1 else [ONE.dispatch]))
    several = (*NEWEST, Subject("redis8", 2), Subject("valkey", 2), *several)
    apart = {"server_cpus": "0", "client_cpus": "1"}
    shared = {"server_cpus": "0,1", "client_cpus": "0,1", "operations": ("get", "set", CONTROL)}
    alone, beside = (*NEWEST, REDIS, ONE, EPOLL, ECHO), (*NEWEST, ONE, MEMCACHED)
    encrypted = {"subjects": (REDIS, ONE), "tls": True, **apart}
    scripted = {"subjects": (*NEWEST, ONE), "operations": SHORT_SCRIPTS, "keys_count": 10_000, **apart}
    return (
        Scenario("p1", "One core, unpipelined", 1, P1_REQUESTS, "redis-benchmark",
                 subjects=alone, **apart),
        Scenario("p16", "One core, pipeline of 16", 16, P16_REQUESTS, "redis-benchmark",
                 subjects=alone, **apart),
        Scenario("long", "One core, values of 100 kB", 1, 20_000, "redis-benchmark",
                 subjects=(*NEWEST, ONE, EPOLL), operations=("set", "get"), keys_count=1_000,
                 value_bytes=100_000, **apart),
        Scenario("two-shards-p1", "Shards on cores shared with the client, unpipelined", 1,
                 P1_REQUESTS, "redis-benchmark", subjects=several, **shared),
        Scenario("two-shards-p16", "Shards on cores shared with the client, pipeline of 16", 16,
                 P16_REQUESTS, "redis-benchmark", subjects=several, **shared),
        Scenario("memcached-p1", "One core beside memcached, unpipelined, client closed_loop.py",
                 1, P1_REQUESTS, "closed-loop", subjects=beside, **apart),
        Scenario("memcached-p16", "One core beside memcached, batches of 16, client closed_loop.py",
                 16, P16_REQUESTS, "closed-loop", subjects=beside, **apart),
        Scenario("tls-p1", "TLS, one core, unpipelined", 1, 150_000, "redis-benchmark", **encrypted),
        Scenario("tls-p16", "TLS, one core, pipeline of 16", 16, 1_500_000, "redis-benchmark", **encrypted),
        Scenario("tls-handshakes", "TLS 1.3, one core, a handshake (P-256 certificate) and a PING", 1, 500,
                 "handshakes", operations=("full", "resumed"), connections=8, **encrypted),
        Scenario("scripts-p1", "EVALSHA, one core, unpipelined", 1, 80_000, "redis-benchmark", **scripted),
        Scenario("scripts-p16", "EVALSHA, one core, pipeline of 16", 16, 500_000, "redis-benchmark", **scripted),
        Scenario("lua-p16", "EVALSHA of longer scripts, one core, pipeline of 16", 16, 200_000, "redis-benchmark",
                 **(scripted | {"operations": ("cell-rate", "json")})),
    )


# (scenario, subject, compared with, largest ratio of CPU per operation)
RATIO_LIMITS = (("p1", ONE, BETTER, 0.88), ("p16", ONE, BETTER, 0.62), ("p1", ONE, ECHO, 1.15),
                ("p1", EPOLL, BETTER, 1.00), ("p16", EPOLL, BETTER, 0.70),
                ("long", ONE, BETTER, 1.00), ("tls-p1", ONE, REDIS, 0.90), ("tls-p16", ONE, REDIS, 0.60),
                ("tls-handshakes", ONE, REDIS, 1.00))
# (scenarios, subject, compared with, largest mean of their ratios of CPU per operation)
MEAN_LIMITS = ((("scripts-p1", "scripts-p16"), ONE, VALKEY, 0.80),)
# (scenario, subject, compared with, largest rise in CPU microseconds per operation)
RISE_LIMITS = (("two-shards-p1", Subject("fulmar", 2, "borrow"), ONE, 0.8),
               ("two-shards-p16", Subject("fulmar", 2, "borrow"), ONE, 0.2))
