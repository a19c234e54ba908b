"""Lua scripts, as in Redis 7: allowed calls, replies, errors, atomicity and resource limits."""

import collections
import contextlib
import itertools
import random
import re
import resource
import select
import sys
import time

import script_cases as cases
from checks import Context, check, parallel, still_serves
from cluster import Cluster, slot_of
from harness import CheckFailed, require, status_field, wait_until
from redis_py import client, equal, raises
from resp import Closed, Connection, ErrorReply, Expected, encode
from transaction_check import ACCOUNTS, FUNDS, execute, shuffled

try:
    import redis
except ImportError:
    redis = None

DIFFERENCES_SHOWN = 16
ROUNDS, ROUND_STEPS = 50, 25
FRESH = encode("FLUSHALL") + encode("MSET", "s", "str", "n", "10")
KILLED = "ERR Script killed by user with SCRIPT KILL... script: "
LATE = "ERR Script ended, since it ran for longer than script-time-limit allows. script: "
BUSY = "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
# The time limit for scripts, in milliseconds.
PATIENCE = 100


def evaluate(link, script, keys=(), *arguments):
    """Runs a script as clients do, with EVALSHA and then EVAL on NOSCRIPT; returns the reply."""
    reply = link.call("EVALSHA", cases.sha(script), len(keys), *keys, *arguments)
    if str(reply).startswith("NOSCRIPT"):
        reply = link.call("EVAL", script, len(keys), *keys, *arguments)
    return reply


# ---- fixed scripts

# Scripts with these substrings use features that differ on purpose or are missing: see docs/reference/scripts.md.
DIFFERENT = ("pairs(_G)", "pairs(cmsgpack)", "'markdown'")


def given(text):
    """The scripts that are compared."""
    return [script for script in cases.given(text) if not any(word in script[1] for word in DIFFERENT)]


class Side:
    """One of the two servers being compared."""

    def __init__(self, server, protocol=2):
        self.port, self.protocol, self.link = server.port, protocol, None

    def answer(self, payload, skipped=0):
        """The reply that follows `skipped` other replies, or a description of the failure."""
        try:
            if self.link is None:
                self.link = Connection(self.port)
                self.link.ok("HELLO", self.protocol)
            self.link.send(payload)
            return [self.link.frame() for _ in range(skipped + 1)][-1]
        except (Closed, CheckFailed, OSError) as failure:
            self.link = None
            return f"{type(failure).__name__}: {failure}"


@check(timeout=90, shards=(1, 2))
def dialogues(context):
    """Fixed scripts and scripting commands: the replies match redis-server's byte for byte."""
    differences = collections.defaultdict(dict)
    with context.serve_referee() as referee, context.serve() as server:
        def compare(group, command, fresh):
            want, got = (side.answer((FRESH if fresh else b"") + encode(*command), 2 * fresh) for side in sides)
            require(isinstance(want, bytes), f"the referee does not answer {command}: {want}")
            if want != got:
                text = f"{command} [{group}, RESP{protocol}]:\n  want {want!r:.300}\n  got  {got!r:.300}"
                differences[group].setdefault(str(command), text)
                require(server.is_alive(), f"the server ended:\n{text}")

        for protocol in (2, 3):
            sides = [Side(referee, protocol), Side(server, protocol)]
            for group, text in cases.GIVEN.items():
                for command in given(text):
                    compare(group, command, True)
            for side in sides:
                side.answer(FRESH + encode("SCRIPT", "FLUSH"), 2)
            for command in cases.commands():
                compare("commands about scripts", command, False)
    shown = [text for texts in differences.values()
             for text in [*texts.values()][:max(1, DIFFERENCES_SHOWN // len(differences))]]
    counts = {group: len(texts) for group, texts in differences.items()}
    require(not differences, "\n".join([*shown, f"so many differ: {counts}"]))


@check(timeout=60)
def pipelined(context):
    """The same scripts, pipelined between other commands and split at random: all replies arrive in order."""
    generator = random.Random(context.seed)
    with context.serve_referee() as referee, context.serve() as server:
        for group in cases.GIVEN:
            # redis-server's clock does not advance within a pipeline.
            scripts = [script for script in given(cases.GIVEN[group]) if "'px', 20" not in script[1]]
            payload = b"".join(FRESH + encode(*script) + encode("MGET", "s", "n", "k") for script in scripts)
            with Connection(referee.port) as model, Connection(server.port, timeout=20) as link:
                model.send(payload)
                want = b"".join(model.frame() for _ in range(4 * len(scripts)))
                cuts = (generator.choice((1, 7, 50, 1000, 20_000)) for _ in iter(int, 1))
                try:
                    link.exchange(payload, Expected().exact(want), cuts)
                except (CheckFailed, Closed) as failure:
                    raise CheckFailed(f"{group}: {failure}") from None


@check(timeout=30)
def known_to_all(context):
    """A script sent or loaded by one client can be called by SHA-1 on any core, until SCRIPT FLUSH."""
    with context.serve() as server, contextlib.ExitStack() as stack:
        links = [stack.enter_context(Connection(server.port)) for _ in range(12)]
        for number, link in enumerate(links):
            script = f"return redis.call('incrby', KEYS[1], {number})"
            if number % 2:
                equal(link.call("SCRIPT", "LOAD", script), cases.sha(script).encode())
            else:
                equal(link.call("EVAL", script, 1, f"first:{number}"), number)
            for other in links:
                equal(other.call("SCRIPT", "EXISTS", cases.sha(script)), [1], "SCRIPT EXISTS")
                for key in range(5):
                    equal(other.call("EVALSHA", cases.sha(script), 1, f"{number}:{id(other)}:{key}"), number, "EVALSHA")
            equal(link.call("SCRIPT", "FLUSH"), b"OK")
            for other in links:
                equal(str(other.call("EVALSHA", cases.sha(script), 1, "k"))[:9], "NOSCRIPT ", "after SCRIPT FLUSH")


@check(timeout=30, shards=(1, 2), dispatch=("borrow",))
def long_values(context):
    """Long and binary keys, arguments and values round-trip; redis.log writes to the server's log."""
    blob = bytes(range(256)) * 20_000
    with context.serve(max_memory="512MiB") as server, Connection(server.port) as link:
        script = "redis.call('set', KEYS[1], ARGV[1] .. ARGV[2]) return {KEYS[1], redis.call('get', KEYS[1]), #ARGV}"
        for key in (b"k", b"\0\r\n", blob[:1000]):
            equal(link.call("EVAL", script, 1, key, blob, b""), [key, blob, 2], f"a key of {len(key)} bytes")
            equal(link.call("GET", key), blob)
        many = [b"%d" % number for number in range(7000)]
        equal(link.call("EVAL", "return {#KEYS, #ARGV, redis.call('mset', unpack(ARGV))}", 7000, *many, *many),
              [7000, 7000, b"OK"])
        equal(link.call("EVAL", "return redis.call('mget', unpack(KEYS))", 7000, *many),
              [many[number + 1] if number % 2 == 0 else None for number in range(7000)])
        link.call("EVAL", "redis.log(redis.LOG_WARNING, 'mind', 'the gap') redis.log(redis.LOG_DEBUG, 'not this')", 0)
        wait_until(lambda: "mind the gap" in server.output("stdout") + server.output("stderr"), 5, "it is logged")
        require("not this" not in server.output("stdout") + server.output("stderr"), "LOG_DEBUG is logged")


# ---- scripts used by integrations


@check(timeout=30, shards=(1, 2), dispatch=("borrow",))
def integrations(context):
    """Locks and conditional updates succeed only with the right owner or value."""
    with context.serve() as server, Connection(server.port) as link:
        def does(name, keys, arguments, want):
            keys, arguments = keys.split(), arguments.split()
            reply = evaluate(link, cases.LOCKS[name], keys, *arguments)
            equal(reply, want, f"{name} {keys} {arguments} in RESP{protocol}")

        def lasts(key, low, high):
            left = link.call("PTTL", key)
            require(low < left <= high, f"{key} lasts {left} ms, not {low} to {high}")

        for protocol in (2, 3):
            link.ok("HELLO", protocol)
            link.ok("FLUSHALL")
            does("take", "lock", "ann 90000 new", b"OK")
            does("take", "lock", "bob 90000 new", None)
            does("take", "lock", "ann 80000 extend", b"OK")
            lasts("lock", 70_000, 80_000)
            does("take", "other", "ann 90000 extend", None)
            does("extend", "lock", "bob 500000", 0)
            does("extend by", "lock", "bob 500000", 0)
            does("extend or take", "lock", "bob 500000", 0)
            lasts("lock", 70_000, 80_000)
            does("extend by", "lock", "ann 20000", 1)
            lasts("lock", 90_000, 100_000)
            does("extend or take", "lock", "ann 60000", 1)
            lasts("lock", 50_000, 60_000)
            owner, left = evaluate(link, cases.LOCKS["look"], ["lock"])
            equal([owner, 50_000 < left <= 60_000], [b"ann", True], "look")
            does("release", "lock", "bob", 0)
            does("release or missing", "lock", "bob", 0)
            does("release", "lock", "ann", 1)
            does("release", "lock", "ann", 0)
            does("release or missing", "lock", "ann", -1)
            does("look", "lock", "", [None, -2])
            does("extend", "lock", "ann 9000", 0)
            does("extend or take", "lock", "bob 9000", 1)
            equal(link.call("GET", "lock"), b"bob")
            does("take all", "x y z", "ann 90000", 3)
            does("take all", "w z", "bob 90000", 0)
            equal(link.call("EXISTS", "w"), 0, "nothing is taken where one is not free")
            does("extend all", "x y lock", "ann 500000", 0)
            lasts("x", 80_000, 90_000)
            does("extend all", "x y z", "ann 500000", 3)
            lasts("z", 400_000, 500_000)
            does("release all", "x lock none y", "ann", 2)
            equal(link.call("MGET", "x", "y", "z", "lock"), [None, None, b"ann", b"bob"], "release all")
            link.ok("SET", "value", "old")
            does("change", "value", "wrong new", 0)
            does("change", "value", "old new EX 90", b"OK")
            lasts("value", 80_000, 90_000)
            does("change", "value", "new last", b"OK")
            equal(link.call("TTL", "value"), -1)
            does("change for a time", "value", "last timed 90000", 1)
            does("change for a time", "value", "last timed 500", 0)
            lasts("value", 80_000, 90_000)
            does("delete other", "value", "timed", None)
            does("delete other", "value", "else", 1)
            does("delete other", "value", "else", None)
            does("add", "value", "v 90", b"OK")
            does("add", "value", "w 90", None)
            does("count if there", "count", "5", None)
            equal(link.call("EXISTS", "count"), 0)
            link.ok("SET", "count", 5)
            does("count if there", "count", "-2", 3)
            link.ok("MSET", *(word for i in range(12_000) for word in (f"page:{i}", i)), "page:x:keep", 1, "pages", 1)
            does("delete by pattern", "", "page:1*", 3111)
            does("delete by pattern", "", "page:x*", 0)
            does("delete all of a pattern", "", "page:*", 12_001 - 3111)
            equal(link.call("EXISTS", "pages", "page:x:keep"), 1)
            # Two locks expire, and a third is extended in time.
            does("take", "short", "ann 600 new", b"OK")
            does("take all", "short2 short3", "ann 600", 2)
            does("extend", "short3", "ann 90000", 1)
            does("take", "short", "bob 90000 new", None)
            time.sleep(0.7)
            does("extend", "short", "ann 90000", 0)
            does("take", "short", "bob 90000 new", b"OK")
            does("release", "short", "ann", 0)
            does("release all", "short short2 short3", "ann", 1)


@check(timeout=30, shards=(1, 2), dispatch=("borrow",))
def rate_limits(context):
    """Rate limiters admit their quota in one window, and again in the next."""
    def asks(name, keys, *arguments):
        return evaluate(link, cases.LIMITS[name], [f"{key}:{protocol}" for key in keys.split()], *arguments)

    with context.serve() as server, Connection(server.port) as link:
        for protocol in (2, 3):
            link.ok("HELLO", protocol)
            equal([asks("window", "w", 2, cost) for cost in (1, 1, 3)], [1, 2, 5], "a window")
            for name, key, arguments in (("window in ms", "ms", [2000]), ("points", "points", [1, 2])):
                replies = [asks(name, key, *arguments) for _ in range(4)]
                equal([count for count, _ in replies], [1, 2, 3, 4], name)
                require(all(1000 < left <= 2000 for _, left in replies), f"{name}: {replies}")
            # 4 at once, then one each 2 s.
            replies = [asks("cell rate", "c", 4, 1, 2) for _ in range(5)]
            equal([reply[:2] for reply in replies], [[1, 3], [1, 2], [1, 1], [1, 0], [0, 0]], "the cell rate")
            require(1 < float(replies[4][2]) <= 2, f"when to ask again: {replies[4]}")
            require(5 <= link.call("TTL", f"c:{protocol}") <= 8, "its key lasts until all are allowed")
            # A window key without a TTL gets one.
            link.ok("SET", f"endless:{protocol}", 6)
            equal(asks("points", "endless", 1, 50), [7, 50_000], "points of an endless window")
            equal(asks("token bucket", "tokens stamp", 1, 30, 25), [1, 5], "a full bucket")
            reply = asks("token bucket", "tokens stamp", 1, 30, 25)
            require(reply[0] == 0 and 5 <= reply[1] <= 10, f"an empty bucket: {reply}")
            equal(link.call("EXISTS", f"tokens:{protocol}", f"stamp:{protocol}"), 2)
            time.sleep(2.1)
            equal([asks("window", "w", 2, 1), asks("window in ms", "ms", 2000)[0], asks("points", "points", 1, 2)[0]],
                  [1] * 3, "the next window")
            equal(asks("cell rate", "c", 4, 1, 2)[:2], [1, 0], "one more")


def count_with_locks(port, rounds):
    """Adds to a key in two steps, each time with redis-py's lock held."""
    link = redis.Redis(port=port, socket_timeout=20)
    for _ in range(rounds):
        with link.lock("lock", timeout=60, sleep=0.001, blocking_timeout=20):
            link.set("sum", int(link.get("sum") or 0) + 1)


@check(timeout=60, shards=(1, 2))
def integrations_themselves(context):
    """The actual scripts of redis-py's Lock, also under contention. For more packages, see integrations.py."""
    with context.serve() as server:
        r = client(server)
        mine, theirs = (r.lock("l", timeout=60, blocking_timeout=0) for _ in range(2))
        equal([mine.acquire(), theirs.acquire(), mine.owned()], [True, False, True])
        equal([mine.extend(40), 90 < r.ttl("l") <= 100], [True, True], "extend")
        equal([mine.extend(50, replace_ttl=True), 40 < r.ttl("l") <= 50], [True, True], "extend to")
        equal([mine.reacquire(), 50 < r.ttl("l") <= 60], [True, True], "reacquire")
        theirs.local.token = b"wrong"
        for attempt in (lambda: theirs.extend(900), theirs.reacquire, theirs.release):
            raises(redis.exceptions.LockNotOwnedError, attempt)
            theirs.local.token = b"wrong"
        equal(50 < r.ttl("l") <= 60, True, "a wrong owner changes nothing")
        mine.release()
        equal([r.exists("l"), theirs.acquire()], [0, True])
        parallel(count_with_locks, [(server.port, 150)] * 3, 40)
        equal([r.get("sum"), r.exists("lock")], [b"450", 0], "what was counted with the lock held")
        change = r.register_script("return redis.call('incrby', KEYS[1], ARGV[1])")
        with r.pipeline() as pipe:
            for _ in range(3):
                change(keys=["n"], args=[5], client=pipe)
            equal(pipe.execute(), [5, 10, 15], "a registered script in a transaction")


# ---- random scripts


class Twins:
    """Sends the same commands to redis-server and the server under test, in both protocols."""

    STATE = (("KEYS", "*"), ("MGET", *cases.KEYS, "made:x"), *(("PTTL", key) for key in cases.KEYS))

    def __init__(self, *servers):
        self.sides = {protocol: [Side(server, protocol) for server in servers] for protocol in (2, 3)}
        self.errors = 0

    def clear(self):
        """Flushes both servers."""
        for side in self.sides[2]:
            side.answer(encode("FLUSHALL"))

    def difference(self, protocol, *command):
        """How the servers' replies differ, or None."""
        want, got = (side.answer(encode(*command)) for side in self.sides[protocol])
        self.errors += want[:1] == b"-"
        if want != got and command[0] == "KEYS":
            want, got = (sorted(frame.splitlines()) for frame in (want, got))
        elif want != got and command[0] == "PTTL":
            # All expiry is in steps of 100 s.
            want, got = ((int(frame[1:]) + 50_000) // 100_000 for frame in (want, got))
        return None if want == got else f"{command[:2]}:\n  want {want!r:.600}\n  got  {got!r:.600}"

    def step(self, protocol, statements, keys, arguments):
        """Runs a random script; returns how the replies differ, or None."""
        return self.difference(protocol, "EVAL", cases.text_of(statements), len(keys), *keys, *arguments)

    def differ(self, steps):
        """Runs the scripts on empty servers; returns the first difference in replies or state, or None."""
        self.clear()
        differences = itertools.chain((self.step(*step) for step in steps),
                                      (self.difference(2, *command) for command in self.STATE))
        return next(filter(None, differences), None)


@check(timeout=90)
def random_scripts(context):
    """Random scripts on random keys: the same replies, and the same keys, values and expiry afterwards."""
    generator, rounds = cases.Generator(context.seed), ROUNDS * (20 if context.long else 1)
    with context.serve_referee() as referee, context.serve() as server:
        twins = Twins(referee, server)
        for _ in range(rounds):
            steps = [generator.step() for _ in range(ROUND_STEPS)]
            if text := twins.differ(steps):
                steps = cases.shortest(steps, twins.differ)
                told = [f"RESP{protocol}, keys {keys}, arguments {arguments}:\n{cases.text_of(statements)}"
                        for protocol, statements, keys, arguments in steps]
                raise CheckFailed("\n".join([twins.differ(steps) or text, "to see it:", *told]))
        context.note(f"{rounds * ROUND_STEPS} scripts, {twins.errors} of them ended with an error")


@check(timeout=60, shards=(1,), dispatch=("borrow",))
def random_decoding(context):
    """cjson, cmsgpack and struct decode random input to the same values or errors as in redis-server."""
    generator = random.Random(context.seed)
    with context.serve_referee() as referee, context.serve() as server:
        twins = Twins(referee, server)
        for script, parts in cases.DECODERS.items():
            for _ in range(50_000 if context.long else 1500):
                text = b"".join(generator.choices(parts, k=generator.choice((1, 2, 3, 5, 8))))
                difference = twins.difference(2, "EVAL", cases.SHOW + script, 0, text)
                require(not difference, f"{script} of {text!r}: {difference}")
        context.note(f"{twins.errors} inputs were refused")


# ---- atomicity

def call_of(script, accounts, *arguments, declared=True):
    """The command that runs a script on accounts."""
    if declared:
        return "EVAL", script, len(accounts), *accounts, *arguments
    return "EVAL", script, 0, *(arguments or [0]), *(name.partition(":")[2] for name in accounts)


def move(port, name, seconds, declared):
    """Moves amounts between two or three accounts: by scripts, alone and in transactions, and by INCRBY."""
    generator, moved, end = random.Random(name), 0, time.monotonic() + seconds
    links = [Connection(port) for _ in range(4)]
    while time.monotonic() < end:
        link = generator.choice(links)
        calls = [call_of(cases.MOVE, generator.sample(ACCOUNTS, generator.randint(2, 3)), generator.randint(1, 200),
                         declared=declared or generator.random() < 0.2) for _ in range(3)]
        kind = generator.randrange(4)
        if kind == 0:
            amount, (giver, taker) = generator.randint(1, 20), generator.sample(ACCOUNTS, 2)
            replies = execute(link, [("DECRBY", giver, amount), calls[0], ("INCRBY", taker, amount)])[1:2]
        elif kind == 1:
            replies = execute(link, calls)
        else:
            link.send(b"".join(encode(*call) for call in calls))
            replies = [link.reply() for _ in calls]
        require(set(replies) <= {0, 1}, f"{replies!r:.300}")
        moved += sum(replies)
    return moved


def audit(port, name, seconds, declared):
    """Reads all accounts with MGET, scripts and transactions: the total never changes."""
    generator, count, end = random.Random(name), 0, time.monotonic() + seconds
    links = [Connection(port) for _ in range(4)]
    while time.monotonic() < end:
        count += 1
        link, accounts, kind = generator.choice(links), shuffled(generator, ACCOUNTS), generator.randrange(4)
        if kind == 0:
            found = link.ok("MGET", *accounts)
        elif kind == 1:
            found = [link.call(*call_of(cases.SUM, accounts, declared=declared))]
        elif kind == 2:
            found = execute(link, [call_of(cases.SUM, accounts[:5], declared=declared), ("GET", accounts[5]),
                                   call_of(cases.SUM, accounts[6:], declared=declared)])
        elif declared:
            found = link.ok("EVAL_RO", "return redis.call('mget', unpack(KEYS))", len(accounts), *accounts)
        else:
            found = [link.call("EVAL", cases.SUM_OF_ALL, 0, generator.choice(("keys", "scan")))]
        wrong = [value for value in found if value is None or isinstance(value, ErrorReply)]
        require(not wrong, f"{wrong[:1]} in the place of an account")
        total = sum(map(int, found))
        require(total == FUNDS * len(ACCOUNTS), f"after {count} reads, way {kind}: {total} in all accounts")
    return count


def moves_and_audits(context, declared):
    """Runs transfers and audits concurrently for some seconds."""
    seconds = 60 if context.long else 4
    with context.serve() as server, Connection(server.port) as link:
        link.ok("MSET", *(word for name in ACCOUNTS for word in (name, FUNDS)))
        jobs = [(move, server.port, f"{context.seed} m{i}", seconds, declared) for i in range(3)]
        jobs += [(audit, server.port, f"{context.seed} a{i}", seconds, declared) for i in range(2)]
        counts = parallel(lambda f, *arguments: f(*arguments), jobs, seconds + 20)
        balances = [int(value) for value in link.ok("MGET", *ACCOUNTS)]
        equal([sum(balances), link.ok("DBSIZE")], [FUNDS * len(ACCOUNTS), len(ACCOUNTS)], f"{balances}")
        require(all(counts), f"nothing was moved or read: {counts}")
    context.note(f"{sum(counts[:3])} moves, read {sum(counts[3:])} times")


@check(timeout=45)
def atomic_under_load(context):
    """Scripts transfer amounts between declared keys on several shards: no reader sees a partial transfer."""
    moves_and_audits(context, True)


@check(timeout=45)
def keys_that_are_not_declared(context):
    """Scripts that find keys with KEYS or SCAN, or build them from arguments, are atomic too."""
    moves_and_audits(context, False)
    script = "for i = 1, ARGV[1] do redis.call(ARGV[2], ARGV[3] .. i, i) end return redis.call('dbsize')"
    with context.serve() as server, Connection(server.port) as link:
        equal(link.call("EVAL", script, 0, 3000, "set", "made:"), 3000)
        equal(link.call("MGET", "made:1", "made:3000"), [b"1", b"3000"])
        equal(evaluate(link, cases.LOCKS["delete by pattern"], [], "made:?00*"), 30, "SCAN and DEL")


# ---- bounds


@check(timeout=60)
def bounds_of_time(context):
    """A script that runs too long is aborted, so clients waiting for it get their replies in time."""
    endless = ("while true do end", "while true do pcall(function() while true do end end) end",
               "while true do redis.pcall('get', 'k') end", "coroutine.wrap(function() while true do end end)()",
               "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
               "while true do xpcall(function() while true do end end, tostring) end",
               "string.rep('x', 100):gsub('.', function() while true do end end)")
    with context.serve() as server, Connection(server.port) as link, contextlib.ExitStack() as stack:
        crowd = [stack.enter_context(Connection(server.port)) for _ in range(8)]
        equal(link.call("EVAL", "return redis.call('set', 'k', 'v')", 0), b"OK")
        with Connection(server.port) as hearing:
            hearing.ok("SUBSCRIBE", "begun")
            slow = """local function now() local time = redis.call('time') return time[1] + time[2] / 1e6 end
                local over = now() + 0.5
                redis.call('publish', 'begun', 1)
                while now() < over do end
                return redis.call('set', 'k', 'w')"""
            link.send(encode("EVAL", slow, 1, "k"))
            hearing.reply()
        equal([other.call("GET", "k") for other in crowd], [b"w"] * 8, "who waited for a script")
        equal(link.reply(), b"OK")
        equal(link.call("CONFIG", "SET", "script-time-limit", PATIENCE), b"OK")
        for script in endless:
            link.send(encode("EVAL", script, 0))
            started = time.monotonic()
            equal([other.call("GET", "k") for other in crowd], [b"w"] * 8, "meanwhile")
            context.target(time.monotonic() - started < 5, f"others waited for {script}")
            equal(link.reply(), f"{LATE}{cases.sha(script)}, on @user_script:1.", script)
            equal(link.call("GET", "k"), b"w", "the same client afterwards")
        equal(str(link.call("SCRIPT", "KILL"))[:8], "NOTBUSY ")
        # The rest of a transaction still runs.
        replies = execute(link, [("SET", "n", 5), ("EVAL", endless[0], 0), ("INCR", "n")])
        equal([replies[0], str(replies[1])[:len(LATE)], replies[2]], [b"OK", LATE, 6], "the transaction")
        # The script's client may already have disconnected.
        with Connection(server.port) as leaving:
            leaving.send(encode("EVAL", endless[0], 0))
        still_serves(server.port)


@check(timeout=120, shards=(1,), dispatch=("borrow",), only="fulmar")
def long_steps(context):
    """A script can be killed inside any function, and the memory that functions use counts towards its limit."""
    with context.serve(max_memory="512MiB") as server, Connection(server.port) as link, Connection(server.port) as other:
        other.ok("SUBSCRIBE", "begun")
        for script in cases.ENDLESS_STEPS:
            link.send(encode("EVAL", f"redis.call('publish', 'begun', '') {script}", 0))
            other.reply()
            time.sleep(0.1)
            with Connection(server.port) as killer:
                started = time.monotonic()
                equal(killer.call("SCRIPT", "KILL"), b"OK", script)
                equal(str(link.reply())[:len(KILLED)], KILLED, script)
                context.target(time.monotonic() - started < 0.5, f"{script} ends soon")
        # Stock Lua gives all of these the same hash.
        alike = [b"%05d%b" % (number, bytes(995)) for number in range(40_000)]
        equal(link.call("EVAL", "return #ARGV", 0, *alike), len(alike), "arguments that are alike")
        link.ok("CONFIG", "SET", "script-time-limit", 0)
        link.ok("SET", "long", bytes(4_000_000))
        link.send(b"".join(encode(*command) for command in [("MULTI",), ("EVAL", "for i = 1, 3e6 do end", 0),
                                                            *[("GET", "long")] * 50, ("EXEC",)]))
        equal(len([link.reply() for _ in range(53)][-1]), 51, "long values behind a long script")
        for script, want in cases.HUGE_STEPS:
            reply = link.call("EVAL", script, 0)
            require(want in str(reply), f"{script:.200}: {reply!r:.200}")
        peak = status_field(server.pid, "VmHWM") - status_field(server.pid, "RssFile")
        require(peak < 320 << 20, f"{peak >> 20} MiB were used")


@check(timeout=30)
def busy_and_killed(context):
    """Clients that need a long script's keys get BUSY. SCRIPT KILL aborts the script, and its client continues."""
    with context.serve() as server, Connection(server.port) as link, contextlib.ExitStack() as stack:
        crowd = [stack.enter_context(Connection(server.port)) for _ in range(8)]
        link.ok("CONFIG", "SET", "busy-reply-threshold", PATIENCE)
        for database in (0, 1):
            link.ok("SELECT", database)
            link.send(encode("EVAL", "while true do redis.call('get', KEYS[1]) end", 1, "k") + encode("INCR", "k"))
            wait_until(lambda: crowd[0].call("GET", "k") == BUSY, 10, "BUSY")
            for command in ("GET", "k"), ("MSET", "k", 1, "l", 2), ("DBSIZE",), ("EVAL", "", 1, "k"):
                equal([other.call(*command) for other in crowd], [BUSY] * 8, command[0])
            equal(crowd[0].call("SCRIPT", "KILL"), b"OK")
            equal(str(link.reply())[:len(KILLED)], KILLED)
            equal(link.reply(), 1, "the command behind the script")
            equal([other.call("GET", "k") for other in crowd], [b"1"] * 8, "afterwards")
        slow = [entry for entry in link.call("SLOWLOG", "GET", -1) if entry[3][0] == b"EVAL" and entry[3][1]]
        equal([entry[2] > PATIENCE * 900 for entry in slow], [True] * 2, "the slow log")


@check(timeout=30, only="fulmar")
def long_ones_in_multi(context):
    """A transaction stays atomic around long scripts, while others get BUSY and can kill them."""
    count = "for i = 1, 30000 do redis.call('incr', KEYS[1]) end redis.call('select', 2) return redis.call('dbsize')"
    blob = bytes(100_000)
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as other:
        link.ok("CONFIG", "SET", "busy-reply-threshold", PATIENCE)
        for protocol, is_leaving in (2, False), (3, False), (2, True):
            link.ok("HELLO", protocol)
            link.ok("FLUSHALL")
            link.ok("WATCH", "n")
            queue = [("SELECT", 1), ("SET", "n", 5), ("EVAL", "while true do end", 0), ("INCR", "n"),
                     ("EVAL", count, 1, "n"), ("SET", "blob", blob), ("PING",), ("MGET", "n", "blob")]
            link.send(b"".join(encode(*command) for command in [("MULTI",), *queue, ("EXEC",), ("GET", "n")]))
            equal([link.reply() for _ in queue], [b"OK"] + [b"QUEUED"] * (len(queue) - 1))
            link.reply()
            other.ok("SELECT", 1)
            wait_until(lambda: other.call("GET", "n") == BUSY, 10, "BUSY")
            if is_leaving:
                equal(other.call("CLIENT", "KILL", "TYPE", "normal"), 1)
            equal(other.call("SCRIPT", "KILL"), b"OK")
            seen = set()
            wait_until(lambda seen=seen: seen.add(other.call("GET", "n")) or b"30006" in seen, 10, "it has ended")
            equal(seen - {BUSY}, {b"30006"}, "what others have seen")
            if not is_leaving:
                replies = link.reply()
                equal(str(replies.pop(2))[:len(KILLED)], KILLED)
                equal([replies, link.reply()], [[b"OK", b"OK", 6, 0, b"OK", b"PONG", [b"30006", blob]], b"30006"])
        equal(other.call("STRLEN", "blob"), len(blob), "the rest of a client that has gone")


@check(timeout=30, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def a_transaction_has_one_time_limit(context: Context) -> None:
    """Endless scripts in one MULTI don't get the limit one after the other, which would time this check out."""
    endless = [("EVAL", "while true do end", 0)] * 400
    with context.serve() as server, Connection(server.port, timeout=30) as link:
        link.ok("CONFIG", "SET", "script-time-limit", 200, "busy-reply-threshold", 200)
        # With SELECT behind them they keep their core.
        for last in ("PING",), ("SELECT", 0):
            link.ok("CONFIG", "RESETSTAT")
            *replies, _ = execute(link, [*endless, last])
            equal({str(reply)[:16] for reply in replies}, {"ERR Script ended"})
            counts = re.search(rb"cmdstat_eval:calls=(\d+).*failed_calls=(\d+)", link.ok("INFO", "commandstats"))
            equal(counts and counts.groups(), (b"400", b"400"), "calls, and failed calls")


@check(timeout=60, shards=(1,), only="fulmar")
def tiny_ones_are_bounded(context: Context) -> None:
    """Scripts count with their bookkeeping, which is many times the length of a tiny text."""
    with context.serve() as server, Connection(server.port, timeout=30) as link:
        for start in range(0, 100_000, 1000):
            link.send(b"".join(encode("SCRIPT", "LOAD", f"return {start + number}") for number in range(1000)))
            digests = [link.reply() for _ in range(1000)]
        equal(link.ok("SCRIPT", "EXISTS", cases.sha("return 0"), digests[0]), [0, 1], "the oldest and a new one")


@check(timeout=30, only="fulmar")
def long_ones_with_tracking(context):
    """The script of a client with tracking or NO-TOUCH shares its core too, and what it reads late is tracked."""
    late = "for i = 1, 3e6 do end return redis.call('get', KEYS[1])"
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as other:
        for command in ("HELLO", 3), ("CLIENT", "TRACKING", "on", "NOLOOP"), ("CLIENT", "NO-TOUCH", "on"):
            link.ok(*command)
        link.ok("CONFIG", "SET", "busy-reply-threshold", PATIENCE)
        link.send(encode("EVAL", "while true do end", 1, "k"))
        wait_until(lambda: other.call("GET", "k") == BUSY, 10, "BUSY")
        other.ok("SCRIPT", "KILL")
        equal(str(link.reply())[:len(KILLED)], KILLED)
        equal(link.call("EVAL", late, 1, "alone"), None)
        equal(execute(link, [("EVAL", late, 1, "queued"), ("GET", "behind")]), [None, None])
        link.ok("MGET", "own")
        link.ok("EVAL", "for i = 1, 3e6 do end return redis.call('set', KEYS[1], 1)", 1, "own")
        for key in b"alone", b"queued", b"behind":
            other.ok("SET", key, 1)
            equal(link.reply(), [b"invalidate", [key]])


@check(timeout=60, shards=(2, 4), only="fulmar")
def streams_starve_nobody(context):
    """A command on all shards is served although long scripts overlap on them all the time, with one text or ever new ones."""
    script = "for i = 1, ARGV[1] do end return redis.call('incr', KEYS[1])"
    keys = [f"{number * 7919}key" for number in range(8)]
    for texts in itertools.repeat(script), (f"{script} + {number}" for number in itertools.count()):
        with context.serve() as server, Connection(server.port, timeout=30) as link, contextlib.ExitStack() as stack:
            for number, key in enumerate(keys):
                commands = (encode("EVAL", next(texts), 1, key, 1_000_000 + number * 370_000) for _ in range(300))
                stack.enter_context(Connection(server.port)).send(b"".join(commands))
            wait_until(lambda: any(link.ok("MGET", *keys)), 20, "they run")
            for _ in range(5):
                done = sum(int(count or 0) for count in link.ok("MGET", *keys))
            require(done < 600, f"five commands have waited for {done} scripts")


@check(timeout=60, shards=(2, 4), only="fulmar")
def streams_starve_no_script(context):
    """A long script on one shard gets its turns between streams of scripts on all shards."""
    keys = [f"{number * 7919}key" for number in range(16)]
    script = "for i = 1, 1e6 do end return redis.call('incr', KEYS[1])"
    with context.serve() as server, Connection(server.port, timeout=30) as link, contextlib.ExitStack() as stack:
        for _ in range(3):
            stack.enter_context(Connection(server.port)).send(encode("EVAL", script, len(keys), *keys) * 200)
        link.send(encode("EVAL", script, 1, keys[0]) * 10)
        counts = [link.reply() for _ in range(10)]
        require(counts[-1] < 400, f"it ran only as number {counts}")


@check(timeout=60, shards=(2, 4), only="fulmar")
def no_script_yields_to_itself(context):
    """A long script that has waited for its shards starts when they are free, ahead of a later command."""
    keys = [f"{number * 7919}key" for number in range(16)]
    script = "for i = 1, ARGV[1] do end return redis.call('incr', KEYS[1])"
    with context.serve() as server, contextlib.ExitStack() as stack:
        holder, waiter, hearing, link = (stack.enter_context(Connection(server.port)) for _ in range(4))
        hearing.call("SUBSCRIBE", "begun")
        overtaken = 0
        for _ in range(10):
            count = waiter.ok("EVAL", script, len(keys), *keys, 1_000_000)
            holder.send(encode("EVAL", "redis.call('publish', 'begun', 1) while true do end", len(keys), *keys))
            hearing.reply()
            waiter.send(encode("EVAL", script, len(keys), *keys, 1))
            time.sleep(0.02)
            wait_until(lambda: link.call("SCRIPT", "KILL") == b"OK", 10, "a script runs")
            holder.reply()
            time.sleep(0.02)
            overtaken += int(link.ok("GET", keys[0])) == count
            equal(waiter.reply(), count + 1)
        # Now and then the waiter's core has no CPU.
        require(overtaken < 8, f"{overtaken} of 10 scripts have left their shards unused")


@check(timeout=30, only="fulmar")
def others_go_on(context):
    """Endless scripts do not block other shards. A script that has written stops only at the time limit."""
    with context.serve() as server, Connection(server.port) as link, contextlib.ExitStack() as stack:
        crowd = [stack.enter_context(Connection(server.port)) for _ in range(3)]
        hearing = stack.enter_context(Connection(server.port))
        hearing.call("SUBSCRIBE", "begun")
        link.ok("CONFIG", "SET", "busy-reply-threshold", 0, "script-time-limit", 0)
        for other in crowd:
            other.send(encode("EVAL", "redis.call('publish', 'begun', 1) while true do end", 0))
            hearing.reply()
        count = "for i = 1, 5000 do redis.call('incr', KEYS[1]) end return redis.call('get', KEYS[1])"
        equal([link.call("EVAL", count, 1, key) for key in range(8)], [b"5000"] * 8, "other scripts")
        still_serves(server.port)
        equal(link.call("SCRIPT", "KILL"), b"OK")
        equal([str(other.reply())[:len(KILLED)] for other in crowd], [KILLED] * 3)
        crowd[0].send(encode("EVAL", "redis.call('set', KEYS[1], 1) while true do end", 1, "k"))
        wait_until(lambda: str(link.call("SCRIPT", "KILL")).startswith("UNKILLABLE "), 10, "UNKILLABLE")
        link.ok("CONFIG", "SET", "script-time-limit", 1)
        equal(str(crowd[0].reply())[:len(LATE)], LATE)
        # An endless script does not prevent shutdown either.
        link.ok("CONFIG", "SET", "script-time-limit", 0)
        crowd[0].send(encode("EVAL", "redis.call('publish', 'begun', 1) while true do end", 1, "k"))
        hearing.reply()


@check(timeout=60, shards=(1,), only="fulmar")
def long_in_a_cluster(context):
    """A node that runs a long script stays a member, and forwarded scripts can run long too."""
    script = ("local function ms() local t = redis.call('time') return t[1] * 1000 + t[2] / 1000 end "
              "local over = ms() + ARGV[1] while ms() < over do end return redis.call('incr', KEYS[1])")
    with Cluster(context, 3) as cluster:
        owner = cluster.owner_of("k")
        other = next(node for node in cluster.nodes if node is not owner)
        epoch = other.cluster_info()["cluster_current_epoch"]
        equal(other.call("EVAL", script, 1, "k", 20), 1, "sent on")
        with owner.connect() as link:
            equal([link.call("EVAL", script, 1, "k", 2000), link.call("WAIT", 1, 5000)], [2, 1])
        for node, ms in (owner, 1500), (other, 1500), (other, 0):
            with node.connect() as link:
                replies = execute(link, [("SET", "k", 5), ("EVAL", script, 1, "k", ms), ("INCR", "k")])
                equal([replies, link.call("WAIT", 1, 5000)], [[b"OK", 6, 7], 1], "a transaction")
        equal(other.cluster_info()["cluster_current_epoch"], epoch, "the epoch")
        cluster.verify()


@check(timeout=60, shards=(1,), only="fulmar")
def forwarded_in_a_cluster_keep_their_places(context):
    """Scripts that arrive together from another node don't each wait for all local clients."""
    command = encode("EVAL", "for i = 1, 5e5 do end return redis.call('incr', KEYS[1])", 1, "k")
    with Cluster(context, 2) as cluster, contextlib.ExitStack() as stack:
        owner = cluster.owner_of("k")
        link = stack.enter_context(next(node for node in cluster.nodes if node is not owner).connect())
        for _ in range(8):
            stack.enter_context(owner.connect()).send(command * 40)
        link.send(command * 12)
        counts = [link.reply() for _ in range(12)]
        require(counts[-1] - counts[0] < 60, f"they ran as numbers {counts}")


@check(timeout=90, shards=(1, 2), dispatch=("borrow",))
def bounds_of_memory(context):
    """A script that allocates forever fails with an error, and the server survives within its memory limit."""
    greedy = ["local s = 'x' while true do s = s .. s end"]
    if not context.is_redis:
        # These scripts would crash redis-server.
        greedy += ["local t = {} for i = 1, 1e9 do t[i] = {} end",
                   "local t = {} while true do t[#t + 1] = ('x'):rep(1000) .. #t end",
                   "local t = {} while true do t[#t + 1] = cjson.encode(t) end",
                   "local t = {} while true do t[#t + 1] = redis.call('keys', '*') end"]

    def limit():
        # Only the OS limits the memory of redis-server's scripts.
        resource.setrlimit(resource.RLIMIT_AS, (700 << 20, 700 << 20))

    with (context.serve(max_memory="128MiB", preexec=limit if context.is_redis else None) as server,
          Connection(server.port, timeout=30) as link):
        for number in range(1500):
            link.ok("SET", number, bytes(100_000))
        for script in greedy:
            equal(link.call("SET", "1", bytes(100_000)), b"OK")
            reply = link.call("EVAL", script, 0)
            require(isinstance(reply, ErrorReply) and "memory" in reply, f"{script}: {reply!r:.300}")
            equal(link.call("EVAL", "local t = {} for i = 1, 1000 do t[i] = i end return #t", 0), 1000, "afterwards")
            still_serves(server.port)
            require(link.ok("DBSIZE") > 0, "nothing is left")
        # Excludes the executable, which is larger in a debug build.
        peak = status_field(server.pid, "VmHWM") - status_field(server.pid, "RssFile")
        context.note(f"{peak >> 20} MiB at most with --max-memory 128MiB, base {(server.base_bytes or 0) >> 20} MiB")
        require(context.is_redis or peak <= (128 << 20) + (server.base_bytes or 0), "the limit is exceeded")


@check(timeout=30, shards=(1, 2), dispatch=("borrow",))
def bounds_of_depth(context):
    """Infinite recursion and infinitely nested replies give an error, and the server survives."""
    recursive = ("local function f(n) return 1 + f(n + 1) end return f(1)",
                 "local function f() return (string.gsub('a', 'a', f)) end return f()",
                 "local t = {} setmetatable(t, {__index = function(t, k) return t[k + 1] end}) return t[1]",
                 "local function f() return coroutine.wrap(f)() end return f()")
    nested = ("local t = {} t[1] = t return t", "local t = {map = {}} t.map.x = t return t",
              "local t = {} for i = 1, 1e5 do t = {t} end return t")
    deep = ("local function f(n) return n == 0 and 0 or 1 + f(n - 1) end return f(10000)",
            "local function f(n) if n == 0 then return 10000 end return f(n - 1) end return f(1e6)")
    with context.serve() as server, Connection(server.port) as link:
        for script in recursive:
            reply = link.call("EVAL", script, 0)
            require(isinstance(reply, ErrorReply) and "stack overflow" in reply, f"{script}: {reply!r:.300}")
        equal([link.call("EVAL", script, 0) for script in deep], [10_000] * 2, "recursion that ends")
        equal(link.call("EVAL", f"return {'(' * 300}1{')' * 300}", 0)[:26], "ERR Error compiling script")
        for protocol in (2, 3):
            link.ok("HELLO", protocol)
            for script in nested:
                link.send(encode("EVAL", script, 0) + encode("ECHO", "next"))
                frame = link.frame()
                require(frame.endswith(b"-ERR reached lua stack limit\r\n"), f"{script}: ends with {frame[-60:]!r}")
                equal(link.frame(), b"$4\r\nnext\r\n", "the next reply")
        still_serves(server.port)


# ---- transactions and users


def talk(server, commands, protocol):
    """Runs commands on one connection, or a second one for `other:`; returns the replies."""
    with Connection(server.port) as link, Connection(server.port) as other:
        link.ok("HELLO", protocol)
        replies = []
        for command in commands:
            asked, command = (other, command[1:]) if command[0] == "other:" else (link, command)
            asked.send(encode(*command))
            replies.append(asked.frame())
        return replies


@check(timeout=30, shards=(1, 2))
def in_multi_and_by_users(context):
    """Scripts with MULTI, WATCH and ACLs: the replies match redis-server's byte for byte."""
    with context.serve_referee() as referee, context.serve() as server:
        for side in (referee, server):
            with Connection(side.port) as link:
                for user in cases.USERS:
                    link.ok("ACL", "SETUSER", *user.split())
                link.ok("MSET", "a", 1, "b", 1, "r", 1, "w", 1)
        for protocol in (2, 3):
            for dialogue in cases.TALKS:
                wanted, got = (talk(side, dialogue, protocol) for side in (referee, server))
                for command, want, reply in zip(dialogue, wanted, got):
                    equal(reply, want, f"{command} of {dialogue} in RESP{protocol}")


# ---- in a cluster


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def in_a_cluster(context):
    """A script sent to any node runs on the owner of its keys, and its writes survive the loss of the owner."""
    write = ("redis.call('set', KEYS[1], ARGV[1], 'EX', 1000) redis.call('set', KEYS[1] .. ':gone', 1) "
             "redis.call('del', KEYS[1] .. ':gone') return redis.call('append', KEYS[1], '!')")
    read = "return redis.call('get', KEYS[1])"
    with Cluster(context, 3) as cluster, contextlib.ExitStack() as stack:
        links = [stack.enter_context(node.connect()) for node in cluster.nodes]
        slots = cluster.slots()
        keys = [f"{{{number}}}" for number in range(300)]
        owners = {key: slots[slot_of(key)] for key in keys}
        values = [b"%d!" % number for number in range(300)]
        require(len(set(owners.values())) == 3, "each node owns some")
        for number, key in enumerate(keys):
            equal(evaluate(links[number % 3], write, [key], number), len(values[number]), f"{key} by node {number % 3}")
        for link in links:
            equal([evaluate(link, read, [key]) for key in keys], values, "read by scripts")
            equal(link.call("DBSIZE"), 300, "DBSIZE, without what the scripts deleted")
            equal(str(link.call("EVALSHA", "f" * 40, 1, "k"))[:9], "NOSCRIPT ")
        # Clients load a script once, at the node that they are connected to.
        loaded = "return redis.call('strlen', KEYS[1])"
        equal(links[0].call("SCRIPT", "LOAD", loaded), cases.sha(loaded).encode())
        equal({links[0].call("EVALSHA", cases.sha(loaded), 1, key) for key in keys[100:]}, {4}, "a loaded script")
        for number, some in enumerate(([key] for key in keys[100:110]), 1):
            for queued in some, keys[110:120]:
                digest = links[0].ok("SCRIPT", "LOAD", f"{loaded} -- {number} {len(queued)}")
                equal(set(execute(links[0], [("EVALSHA", digest, 1, key) for key in queued])), {4}, "a loaded script in MULTI")
        # A replica answers scripts that only read, also long ones.
        equal(links[0].call("WAIT", 1, 10_000), 1, "the replica has the key")
        replica = next(replicas[0] for first, last, _, replicas in cluster.map() if first <= slot_of(keys[0]) <= last)
        with Connection(replica.replica_port) as link:
            for script in read, f"for i = 1, 3e6 do end {read}":
                equal(link.call("EVAL_RO", script, 1, keys[0]), values[0], "at a replica")
        # Several keys.
        here, there = keys[0], next(key for key in keys if owners[key] is not owners[keys[0]])
        both = "return {redis.call('get', KEYS[1]), redis.call('get', KEYS[2])}"
        for link in links:
            link.ok("MSET", f"{here}x", "x", f"{here}y", "y")
            equal(link.call("EVAL", both, 2, f"{here}x", f"{here}y"), [b"x", b"y"], "keys with one tag")
            equal(str(link.call("EVAL", both, 2, here, there))[:10], "CROSSSLOT ", "keys of two nodes")
            reply = link.call("EVAL", "return redis.call('get', ARGV[1])", 1, here, there)
            require(isinstance(reply, ErrorReply) or reply == link.call("GET", there), f"a key elsewhere: {reply!r}")
            equal(execute(link, [("SET", f"{here}x", "v"), ("EVAL", read, 1, f"{here}x")]), [b"OK", b"v"], "in MULTI")
        # The user's permissions are forwarded with the script.
        links[0].ok("ACL", "SETUSER", "reader", "on", "nopass", "~*", "+@all", "-set")
        with cluster.nodes[0].connect() as link:
            link.ok("AUTH", "reader", "")
            for some in [keys[:30], *([key] for key in keys[:30])]:
                for script in (read, write):
                    commands = [("EVAL", script, 1, key, 0) for key in some]
                    replies = [link.call(*command) for command in commands] + execute(link, commands)
                    if script == read:
                        equal(replies, links[0].call("MGET", *some) * 2, "what the user may do")
                    else:
                        require(all("can't run this command" in str(reply) for reply in replies), f"{replies}")
        # A client that has asked for the slot map is redirected to the owner.
        with cluster.nodes[0].connect() as link:
            link.ok("CLUSTER", "SLOTS")
            key = next(key for key in keys if owners[key] is not cluster.nodes[0])
            equal(link.call("EVAL", read, 1, key), f"MOVED {slot_of(key)} {owners[key].map_address}")
        equal([link.call("WAIT", 1, 10_000) for link in links], [1] * 3, "replicas that have what scripts wrote")
        cluster.verify()
        victim = owners[keys[7]]
        rest = [node for node in cluster.nodes if node is not victim]
        victim.kill()
        cluster.wait_ready(40, nodes=rest)
        for node in rest:
            with node.connect() as link:
                equal([link.call("GET", key) for key in keys], values, "after a loss")
                require(900 < link.call("TTL", keys[7]) <= 1000, "its expiry is there, too")
                equal(evaluate(link, read, [keys[7]]), b"7!", "a script that only the lost node may have known")


@check(timeout=90, shards=(1,), dispatch=("borrow",), only="fulmar")
def long_ones_in_a_cluster(context):
    """Forwarded writes stay in order behind a long script, and a failover does not wait for its end."""
    spin = ("local function ms() local t = redis.call('time') return t[1] * 1000 + t[2] / 1000 end "
            "local last = ms() + ARGV[1] while ms() < last do end return 1")
    with Cluster(context, 3) as cluster:
        other, owner, victim = cluster.nodes
        key = cluster.key_of(owner)
        with owner.connect() as runner, other.connect() as writer:
            writer.ok("SET", key, "first")
            runner.send(encode("EVAL", spin, 1, key, 200))
            time.sleep(0.02)
            writer.send(b"".join(encode("SET", key, number) for number in range(4)))
            equal([writer.reply() for _ in range(4)], [b"OK"] * 4)
            equal((runner.reply(), writer.call("GET", key)), (1, b"3"), "the last write")
            runner.send(encode("EVAL", "while true do end", 1, key))
            victim.kill()
            reply = str(runner.reply())
            require("it delayed a failover" in reply, reply)
        cluster.wait_ready(40, nodes=[other, owner])


@check(timeout=60, shards=(1,), dispatch=("borrow",), only="fulmar")
def wait_covers_undeclared_keys(context: Context) -> None:
    """WAIT does not confirm a script's write that no replica has."""
    with Cluster(context, 2) as cluster:
        owner, replica = cluster.nodes
        key = cluster.key_of(owner)
        with owner.connect() as link:
            replica.pause()
            try:
                link.ok("EVAL", "return redis.call('set', ARGV[1], 'v')", 0, key)
                equal(link.call("WAIT", 1, 50), 0)
            finally:
                replica.resume()
            equal(link.call("WAIT", 1, 10_000), 1)


@check(timeout=90, shards=(1,), dispatch=("borrow",), only="fulmar")
def a_long_one_ends_for_a_failover_that_others_decide(context: Context) -> None:
    """Three of five nodes need no vote of the script's node, but that node must take over its share."""
    with Cluster(context, 5) as cluster:
        victim = cluster.nodes[-1]
        heir = next(replicas[0] for _, _, primary, replicas in cluster.map() if primary is victim)
        key = cluster.key_of(heir)
        with heir.connect() as runner:
            victim.kill()
            time.sleep(0.5)
            runner.send(encode("EVAL", "while true do end", 1, key))
            wait_until(lambda: victim not in cluster.owners(heir), 20, "the script's node has the new topology")
            # If the failover came first, the script may not have begun yet.
            wait_until(lambda: heir.call("SCRIPT", "KILL") == b"OK" or select.select([runner.socket], [], [], 0)[0], 10, "the script ends")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_long_one_keeps_no_other_shard_paused(context: Context) -> None:
    """A join can't take ranges from a script's node. Writes to that node's other shard go on meanwhile."""
    with Cluster(context, 2) as cluster:
        owner, owners = cluster.nodes[0], cluster.slots()
        keys = [key for key in map(str, range(2000)) if owners[slot_of(key)] is owner]
        held, free = ([key for key in keys if slot_of(key) // 8 % 2 == shard] for shard in (0, 1))
        with owner.connect() as runner, owner.connect() as writer:
            writer.ok("CONFIG", "SET", "script-time-limit", 0)
            joiner = cluster.make_node()
            joiner.start()
            wait_until(lambda: joiner in cluster.owners(owner), 30, "primaries begin to move", 0.002)
            runner.send(encode("EVAL", "while true do end", 1, held[-1]))
            time.sleep(1)
            wait_until(lambda: {writer.call("SET", key, 1) for key in free[::20]} == {b"OK"}, 15, "writes succeed")
            for node in cluster.nodes:
                node.call("SCRIPT", "KILL")


@check(timeout=60, shards=(2,), only="fulmar")
def a_long_one_holds_up_no_link(context):
    """During an endless script, forwarded commands reach the other shard; the others wait, in their order."""
    with Cluster(context, 2, replicas=1) as cluster, contextlib.ExitStack() as stack:
        other, owner = cluster.nodes
        owners = cluster.slots()
        held, free = (next(key for key in map(str, itertools.count())
                           if owners[slot_of(key)] is owner and slot_of(key) // 8 % 2 == shard) for shard in (0, 1))
        runner, writer, local = (stack.enter_context(node.connect()) for node in (other, other, owner))
        local.ok("CONFIG", "SET", "busy-reply-threshold", 0)
        local.ok("SET", held, 7)
        writer.ok("SUBSCRIBE", "begun")
        runner.send(encode("EVAL", "redis.call('publish', 'begun', '') while true do end", 1, held))
        writer.reply()
        # Until its first time slice has ended, a command may still be sent to its shard.
        time.sleep(0.2)
        writer.ok("UNSUBSCRIBE")
        writer.send(encode("INCR", held) + encode("INCR", free))
        wait_until(lambda: local.call("GET", free) == b"1", 5, "the other shard is written")
        equal(local.call("WAIT", 2, 10), 0, "WAIT ends at its time-out")
        writer.send(encode("EVAL", "return redis.call('incr', ARGV[1])", 1, held, free) + encode("INCR", free))
        writer.send(encode("MULTI") + encode("INCR", held) + encode("EXEC"))
        # Longer than a command waits for a node that is not busy.
        time.sleep(3.2)
        local.ok("SCRIPT", "KILL")
        equal([writer.reply() for _ in range(7)], [8, 1, 2, 3, b"OK", b"QUEUED", [9]], "the replies")


@check(timeout=30, shards=(1,), dispatch=("borrow",), only="fulmar")
def a_killed_client_is_listed_while_its_command_runs(context):
    """A client that retries a write can tell from CLIENT LIST when the first attempt can no longer run."""
    with context.serve() as server, Connection(server.port) as runner, Connection(server.port) as link:
        number = runner.call("CLIENT", "ID")
        link.ok("SUBSCRIBE", "begun")
        runner.send(encode("EVAL", "redis.call('publish', 'begun', '') while true do end", 0))
        link.reply()
        link.ok("UNSUBSCRIBE")
        equal(link.call("CLIENT", "KILL", "ID", number), 1)
        require(runner.is_closed(), "it is still connected")
        for _ in range(10):
            require(link.call("CLIENT", "LIST", "ID", number), "not listed")
        link.ok("SCRIPT", "KILL")
        wait_until(lambda: not link.call("CLIENT", "LIST", "ID", number), 10, "it is gone")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="scripts"))
