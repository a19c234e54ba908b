"""The guarantees of each eviction policy, and changing the memory limit while clients write."""

import contextlib
import itertools
import sys
import threading
import time
from functools import partial

from checks import Context, check
from harness import require, rss_bytes, wait_until
from memory import BASE_BYTES_DEFAULT, pipelined, used_memory
from resp import Connection, ErrorReply, encode

OOM = "OOM command not allowed when used memory > 'maxmemory'."
MIB = 1 << 20


def flood(link: Connection, count: int, *options: object) -> int:
    """Sets new keys with values of three sizes; returns how many were refused with OOM."""
    refused = 0
    for start in range(0, count, 1000):
        link.send(b"".join(encode("SET", f"page:{start + i}", b"x" * (40, 500, 3000)[i % 3], *options)
                           for i in range(1000)))
        for _ in range(1000):
            reply = link.reply()
            require(reply == b"OK" or reply == OOM, f"SET: {reply!r}")
            refused += reply != b"OK"
    return refused


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def locks_survive(context: Context) -> None:
    """With volatile-*, set by flag or at run time, keys without a TTL are never evicted, and other writes succeed."""
    locks = [f"lock:{i}" for i in range(2000)]
    for policy, is_flag in (("volatile-lru", True), ("volatile-ttl", False), ("volatile-lfu", False)):
        with (context.serve(max_memory="16MiB", eviction=policy if is_flag else "lru") as server,
              Connection(server.port, timeout=30) as link):
            flood(link, 20_000, "EX", 600)
            pipelined(link, [encode("SET", lock, "me") for lock in locks], 5)
            if not is_flag:
                link.ok("CONFIG", "SET", "maxmemory-policy", policy)
            told = "volatile-lru" if policy == "volatile-lfu" else policy
            # Cache libraries that store tags in separate keys check this field.
            lines = link.ok("INFO", "memory").decode().splitlines()
            require(f"maxmemory_policy:{told}" in lines, f"{policy}: {lines}")
            refused = flood(link, 60_000, "EX", 600)
            require(refused == 0, f"{policy}: {refused} writes were refused")
            require(link.ok("EXISTS", *locks) == len(locks), f"{policy}: a lock is gone")
            evicted = link.ok("INFO", "stats").decode().partition("evicted_keys:")[2].partition("\r\n")[0]
            require(int(evicted) > 10_000, f"{policy}: only {evicted} were evicted")


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def writes_are_refused(context: Context) -> None:
    """With noeviction no key is lost. Commands that need memory get Redis's error; all others still work."""
    with (context.serve(max_memory="16MiB", eviction="noeviction") as server,
          context.serve_referee() as referee, Connection(server.port, timeout=30) as link,
          Connection(referee.port) as theirs):
        refused = flood(link, 30_000)
        held = link.ok("DBSIZE")
        require(refused and held == 30_000 - refused, f"{held} keys of 30000, {refused} refused")
        theirs.ok("SET", "page:0", b"x" * 40)
        theirs.ok("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "1")
        long, keys = b"x" * 3000, itertools.count()
        # The buffers of the flood return their memory at the next ticks.
        for _ in range(3):
            time.sleep(0.15)
            # One refusal shows only that one shard is full.
            # MSET also takes a part of the reserve.
            while b"OK" in [link.call(name, f"more:{next(keys)}", long) for name in ("SET", "MSET") * 50]:
                pass
        for command in (("SET", "new", long), ("MSET", "new", long), ("SETNX", "new", long), ("GETSET", "new", long),
                        ("APPEND", "new", long), ("SETRANGE", "new", 5, long), ("GET", "page:0"), ("TTL", "page:0"),
                        ("EXISTS", "new"), ("CONFIG", "GET", "maxmemory-policy"), ("DEL", "page:0"), ("PING",)):
            replies = link.call(*command), theirs.call(*command)
            require(replies[0] == replies[1], f"{command[:2]}: {replies}")
        keys = [f"page:{i}" for i in range(15_000)]
        gone = sum(link.ok("DEL", *keys[start:start + 1000]) for start in range(0, len(keys), 1000))
        require(gone > 1000, f"{gone} were deleted")
        wait_until(lambda: link.call("SET", "new", long) == b"OK", 5, "there is room again")
        # From now on any key can be evicted.
        link.ok("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        wait_until(lambda: flood(link, 20_000) == 0, 10, "nothing is refused any more")


@check(timeout=60, shards=(2, 4), dispatch=("borrow",), only="fulmar")
def long_writes_are_refused_at_once(context: Context) -> None:
    """With volatile-lru and no TTL anywhere, long values fill the node, and then wait for no memory that can't come."""
    with context.serve(max_memory="32MiB", eviction="volatile-lru") as server, Connection(server.port) as link:
        # About 450 fit. If each of the others waited a second, the check would time out.
        replies = [link.call("SET", key, bytes(72_000)) for key in range(1000)]
        require(set(replies) == {b"OK", OOM}, f"{set(replies)}")
        require(replies.index(OOM) > 300, f"only {replies.index(OOM)} were stored before the first was refused")


@check(timeout=60, shards=(1, 2, 4), dispatch=("borrow",), only="fulmar")
def limit_changes(context: Context) -> None:
    """The limit goes down and up while clients write: memory use follows, and no write fails."""
    with (context.serve(max_memory="128MiB", return_memory_after=1) as server, contextlib.ExitStack() as stack,
          Connection(server.port) as link):
        base = server.base_bytes or BASE_BYTES_DEFAULT
        is_over = threading.Event()
        problems = []

        def write(number: int) -> None:
            with Connection(server.port, timeout=30) as writer:
                position = 0
                while not is_over.is_set():
                    keys = range(position, position + 200)
                    batch = [encode("SET", f"{number}:{key}", b"x" * (key % 2000)) for key in keys]
                    writer.send(b"".join(batch))
                    problems.extend(reply for reply in (writer.reply() for _ in batch) if reply != b"OK")
                    position += len(batch)

        writers = [threading.Thread(target=write, args=(number,)) for number in range(2)]
        stack.callback(lambda: [writer.join() for writer in writers])
        stack.callback(is_over.set)
        for writer in writers:
            writer.start()
        wait_until(lambda: used_memory(link) > 100 * MIB, 30, "it is full")
        slowest = 0.0

        def has_followed(limit: int) -> bool:
            nonlocal slowest
            started = time.monotonic()
            used = used_memory(link)
            slowest = max(slowest, time.monotonic() - started)
            return limit * 3 // 4 < used <= limit

        for limit in (32, 128, 64, 256):
            link.ok("CONFIG", "SET", "maxmemory", f"{limit}mb")
            require(link.ok("CONFIG", "GET", "maxmemory")[1] == b"%d" % (limit * MIB), "it tells the new limit")
            wait_until(partial(has_followed, limit * MIB), 30, f"used_memory is below {limit} MiB and not far from it")
            if limit == 32:
                wait_until(lambda: rss_bytes(server.pid) < 32 * MIB + base, 10, "the system has the rest")
        context.note(f"INFO took {slowest * 1000:.0f} ms at most meanwhile")
        require(not problems, f"{len(problems)} writes failed: {problems[:1]}")
        for value, reason in (("0", "at least"), ("1mb", "at least"), ("1000000gb", "at most"), ("lots", "memory value")):
            reply = link.call("CONFIG", "SET", "maxmemory", value)
            require(isinstance(reply, ErrorReply) and reason in reply, f"{value}: {reply}")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="eviction"))
