"""The increments of a hot counter are combined, and each client still gets its own result."""

import contextlib
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from checks import check
from cluster import Cluster
from cores.queues import counts_by_core
from harness import require, wait_until
from hot.copies import ONCE, owner_and_holder
from keeping.data import frames
from redis_py import equal
from resp import Connection, encode
from returning.setup import by_role

HIGHEST = 2 ** 63 - 1


def require_combined(node):
    wait_until(lambda: sum(counts_by_core(node.http_port, "combined_increments")), 5, "increments are combined")


def random_commands(rng):
    """Runs of increments, some of which overflow or meet other values."""
    for _ in range(300):
        key, start = rng.choice("abcdefgh"), rng.choice((0, HIGHEST - 9, -HIGHEST + 9, "text"))
        yield rng.choice((("DEL", key), ("SET", key, start), ("HSET", key + "h", "f", start), ("GET", key)))
        is_hash = rng.random() < 0.4
        for _ in range(rng.choice((2, 9, 40))):
            delta = rng.choice((*range(-9, 9), 2 ** 31, -2 ** 31, "x"))
            yield ("HINCRBY", key + "h", rng.choice("fffffffg"), delta) if is_hash else \
                rng.choice((("INCR", key), ("DECR", key), ("INCRBY", key, delta), ("DECRBY", key, delta)))


@check(timeout=60, **ONCE)
def replies_and_events_are_those_of_single_commands(context):
    commands = list(random_commands(random.Random(context.seed)))
    with context.serve(shards=1) as referee, Connection(referee.port) as link:
        expected = frames(link, commands)
    events_count = sum("CR" in command[0] and reply[:1] == b":" for command, reply in zip(commands, expected, strict=True))
    for kind in "single", "whole":
        with owner_and_holder(context, kind) as (_, listener, node, link):
            listener.ok("CONFIG", "SET", "notify-keyspace-events", "EA")
            listener.ok("PSUBSCRIBE", "*incrby")
            for command, reply, wanted in zip(commands, frames(link, commands), expected, strict=True):
                equal(reply, wanted, f"{kind}: {command}")
            link.ok("INCR", "last")
            equal([listener.reply()[3] for _ in range(events_count + 1)][-1], b"last", "the last event")
            require_combined(node)


@check(timeout=120, **ONCE)
def each_number_is_given_once_through_a_drain(context):
    with Cluster(context, 3) as cluster, ThreadPoolExecutor(8) as pool:
        (owner, *others), is_over = by_role(cluster, "hot"), threading.Event()

        def count(number):
            seen = []
            with others[number % 2].connect() as link:
                while not is_over.is_set():
                    seen += [int(reply[1:]) for reply in frames(link, [("INCR", "hot")] * (1 + 5 * number))]
            require(seen == sorted(seen), "a client's numbers are out of order")
            return seen

        results = pool.map(count, range(8))
        try:
            require_combined(others[0])
            owner.terminate()
        finally:
            is_over.set()
        numbers = sorted(number for seen in results for number in seen)
        require(numbers == list(range(1, len(numbers) + 1)), "a number is missing, or was given twice")


@check(timeout=60, **ONCE)
def unanswered_increments_happen_once_after_a_failover(context):
    with Cluster(context, 3) as cluster, contextlib.ExitStack() as stack:
        owner, _, node = by_role(cluster, "hot")
        links = [stack.enter_context(node.connect()) for _ in range(6)]
        for link in links:
            equal(frames(link, [("INCRBY", "hot", 0), ("WAIT", 1, 5_000)]), [b":0\r\n", b":1\r\n"], "the start")
        owner.pause()
        for link in links:
            link.send(encode("INCR", "hot") * 20)
        time.sleep(0.1)
        owner.kill()
        equal(sorted(link.reply() for link in links for _ in range(20)), list(range(1, 121)), "the numbers")
        require_combined(node)
