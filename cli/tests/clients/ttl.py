"""Expiry: no key is served after its deadline, none expires early, and expired keys are reclaimed.

All arithmetic is on this machine's monotonic clock, in a way that cannot raise a false alarm: a
value's deadline lies between `sent + ttl` and `answered + ttl`, whatever the scheduler does here.
"""

import random
import sys
import time

from checks import check, parallel, still_serves
from harness import Skip, require, wait_until
from resp import Connection, ErrorReply, bulk, encode

LATE_NS_MAX = 100_000
# The server counts whole milliseconds, so a deadline may be up to 1 ms early.
EARLY_NS_MAX = 1_000_000
# redis-server reads its clock once per turn of its loop and serves until the millisecond is over.
REFEREE_LATE_NS_MAX = 3_000_000
MS = 1_000_000


def hunt(port, name, seconds, late_max, form):
    """Writes keys with short TTLs and reads them until they expire; returns (reads, smallest margin in ns)."""
    generator = random.Random(name)
    end = time.monotonic() + seconds
    reads, closest = 0, 10**12
    with Connection(port) as link:
        link.ok("PING")
        while time.monotonic() < end:
            ttl_ms = generator.randint(2, 25)
            keys = [b"%s:%d" % (name.encode(), generator.getrandbits(40)) for _ in range(20)]
            writes = {"px": lambda key: encode("SET", key, "v", "PX", ttl_ms),
                      "psetex": lambda key: encode("PSETEX", key, ttl_ms, "v"),
                      "pexpire": lambda key: encode("SET", key, "v")
                      + encode("PEXPIRE", key, ttl_ms)}[form]
            sent = time.monotonic_ns()
            link.send(b"".join(map(writes, keys)))
            for _ in range(len(keys) * (2 if form == "pexpire" else 1)):
                require(not isinstance(link.reply(), ErrorReply), "a write failed")
            written = time.monotonic_ns()
            too_late = written + ttl_ms * MS + late_max
            too_early = sent + ttl_ms * MS - EARLY_NS_MAX
            alive = set(keys)
            while alive:
                key = generator.choice(list(alive))
                asked = time.monotonic_ns()
                got = link.call(*generator.choice(((b"GET", key), (b"MGET", key),
                                                   (b"GETRANGE", key, 0, -1), (b"EXISTS", key))))
                answered = time.monotonic_ns()
                reads += 1
                if got in (b"v", [b"v"], 1):
                    require(asked <= too_late, f"{form} {ttl_ms} ms: served "
                                               f"{(asked - too_late + late_max) / 1e6:.3f} ms "
                                               "after its deadline")
                    closest = min(closest, too_late - asked)
                else:
                    require(answered >= too_early, f"{form} {ttl_ms} ms: gone "
                                                   f"{(too_early - answered) / 1e6:.3f} ms early")
                    alive.discard(key)
    return reads, closest


def burden(port, seconds):
    """Sends large pipelines continuously, to lengthen the server's event loop iterations."""
    end = time.monotonic() + seconds
    payload = b"".join(encode("SET", f"burden:{i}", "x" * 50) + encode("GET", f"burden:{i}")
                       for i in range(500))
    replies = (b"+OK\r\n" + bulk(b"x" * 50)) * 500
    with Connection(port) as link:
        while time.monotonic() < end:
            link.send(payload)
            require(link.take(len(replies)) == replies, "a reply under load")
    return 0, 10**12


@check(timeout=40, measures=True)
def never_after_the_deadline(context):
    """Idle and under load: no key is served more than 0.1 ms after its deadline, or expires early."""
    late = REFEREE_LATE_NS_MAX if context.is_redis else LATE_NS_MAX
    seconds = 20 if context.long else 2
    with context.serve() as server:
        for loaded in (False, True):
            jobs = [(hunt, server.port, f"{form}{loaded}", seconds, late, form)
                    for form in ("px", "psetex", "pexpire")[:2 if loaded else 3]]
            jobs += [(burden, server.port, seconds)] * loaded
            results = parallel(lambda f, *arguments: f(*arguments), jobs, seconds + 15)
            context.note(f"{'under load' if loaded else 'alone'}: "
                         f"{sum(reads for reads, _ in results)} reads, last hit at least "
                         f"{min(closest for _, closest in results) / 1e6:.3f} ms before too late")


@check(timeout=30, shards=(1, 2), measures=True)
def deadlines_of_every_kind(context):
    """Keys expire on time whether the deadline is relative or absolute, set at once or later, removed or changed."""
    ending = ["pxat", "pexpireat", "getex", "psetex", "kept"]
    staying = ["persisted", "overwritten", "moved"]

    def is_judged(link):
        """False if a reply came too late to show that a key lives until its deadline."""
        started, soon = time.monotonic(), int(time.time() * 1000) + 300
        link.ok("SET", "pxat", "v", "PXAT", soon)
        link.ok("SET", "pexpireat", "v")
        link.ok("PEXPIREAT", "pexpireat", soon)
        link.ok("SET", "getex", "v")
        link.ok("GETEX", "getex", "PX", 300)
        link.ok("PSETEX", "psetex", 300, "v")
        link.ok("SET", "ex", "v", "EX", 1)
        link.ok("SET", "kept", "v", "PX", 300)
        link.ok("SET", "kept", "w", "KEEPTTL")
        link.ok("APPEND", "kept", "x")
        link.ok("SET", "persisted", "v", "PX", 300)
        link.ok("PERSIST", "persisted")
        link.ok("SET", "overwritten", "v", "PX", 300)
        link.ok("SET", "overwritten", "w")
        link.ok("SET", "moved", "v", "PX", 300)
        link.ok("PEXPIRE", "moved", 100_000)
        count = link.call("EXISTS", *ending, *staying)
        if time.monotonic() > started + 0.29:
            return False
        require(count == 8, "gone before the time")
        time.sleep(0.35)
        require(link.call("EXISTS", *ending) == 0, "there after the time")
        require(link.call("EXISTS", *staying) == 3, "gone without a deadline")
        count = link.call("EXISTS", "ex")
        if time.monotonic() > started + 0.99:
            return False
        require(count == 1, "a second is longer than that")
        time.sleep(0.75)
        require(link.call("EXISTS", "ex") == 0, "there after a second")
        return True

    with context.serve() as server, Connection(server.port) as link:
        wait_until(lambda: is_judged(link), 20, "a round that is answered before its deadlines")


def load_expiring(port, name, count, unix_ms):
    """Stores keys that all expire within one second after `unix_ms`."""
    # One format string is several times faster than encoding each argument.
    key_bytes = len(name) + 9
    form = (b"*5\r\n$3\r\nSET\r\n$%d\r\n%s:%%08d\r\n$8\r\nexpiring\r\n$4\r\nPXAT\r\n$13\r\n%%d\r\n"
            % (key_bytes, name.encode()))
    with Connection(port, timeout=30) as link:
        for start in range(0, count, 1000):
            link.send(b"".join([form % (i, unix_ms + i % 1000)
                                for i in range(start, start + 1000)]))
            require(link.take(5000) == b"+OK\r\n" * 1000, "SET failed")


def expired_keys(link):
    """The `expired_keys` field of INFO."""
    return int(link.ok("INFO", "stats").decode().split("expired_keys:")[1].split()[0])


def expiring_count(context):
    """The number of keys that expire within one second."""
    return 1_000_000 if context.long else 200_000


def load_in_time(server, link, count):
    """Loads keys that all expire in the second after the returned monotonic time."""
    for life in (3.0 + 6e-6 * count, 20.0, 45.0):
        first, due = int((time.time() + life) * 1000), time.monotonic() + life
        parallel(load_expiring, [(server.port, f"e{i}", count // 2, first) for i in range(2)], 60)
        if time.monotonic() < due - 1.0:
            held = link.call("DBSIZE")
            require(held == count, f"{held} of {count} keys: evicted before their time")
            return due
        # A slow or busy machine: the keys began to expire during loading.
        link.ok("FLUSHALL")
    raise Skip(f"loading {count} keys takes longer than {life} s here")


@check(timeout=150, shards=(2,), dispatch=("borrow",), measures=True)
def a_million_in_one_second(context):
    """Keys are reclaimed within 2 s of expiring (open_loop.py measures the effect on latency)."""
    count = expiring_count(context)
    with context.serve(max_memory="512MiB") as server, Connection(server.port) as link:
        due = load_in_time(server, link, count)
        time.sleep(max(0.0, due - time.monotonic()))
        # The last key expires at due + 1 s. (redis-server samples, and takes longer.)
        patience = 20.0 if context.is_redis else context.patience(2.0)
        while size := link.call("DBSIZE"):
            require(time.monotonic() < due + 1.0 + patience,
                    f"{size} keys left {patience} s after their end")
            time.sleep(0.01)
        context.note(f"reclaimed {time.monotonic() - due - 1:+.2f} s after the last deadline")
        wait_until(lambda: expired_keys(link) >= count, 10, f"expired_keys counts {count}")
        still_serves(server.port)


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="ttl"))
