"""Deep pipelines of the heaviest commands lose nothing, and a kill loses only its last moments."""

import contextlib
import itertools
import os
import signal
import subprocess
import sys
import threading
import time

from checks import check
from cluster import Cluster
from harness import require, wait_until
from resp import Closed, ErrorReply, encode

WINDOW_SECONDS = 0.25
UNION = "return redis.call('sunionstore', KEYS[1], KEYS[2])"


class Writer(threading.Thread):
    """Sends pipelines of writes that each make a key of `size` elements. It checks and deletes a key two rounds later."""

    def __init__(self, node, prefix, depth, write, measure, size):
        super().__init__(daemon=True)
        self.link, self.prefix, self.depth = node.connect(300), prefix, depth
        self.write, self.measure, self.size = write, measure, size
        self.confirmed, self.faults, self.count, self.goes_on = {}, [], 0, True
        self.start()

    def run(self):
        keys = (f"{self.prefix}:{n}" for n in itertools.count())
        try:
            while self.goes_on:
                batch = list(itertools.islice(keys, self.depth))
                self.link.send(b"".join(encode(*self.write(key)) for key in batch))
                for key in batch:
                    if isinstance(reply := self.link.reply(), ErrorReply):
                        return self.faults.append(f"{self.write(key)[0]}: {reply}")
                    self.confirmed[key] = time.monotonic()
                    self.count += 1
                if old := list(self.confirmed)[:-self.depth]:
                    if lost := self.missing(self.link, old):
                        return self.faults.append(f"{lost[:3]} are lost")
                    self.confirmed = {key: self.confirmed[key] for key in batch}
                    self.link.call("DEL", *old)
        except (Closed, OSError) as error:
            self.faults.append(repr(error))

    def missing(self, link, keys):
        link.send(b"".join(encode(self.measure, key) for key in keys))
        sizes = {key: link.reply() for key in keys}
        self.faults += [f"{self.measure}: {size}" for size in sizes.values() if isinstance(size, ErrorReply)]
        return [key for key, size in sizes.items() if size != self.size]


def start_writers(cluster, owner, entry, large):
    tag, members = "{" + cluster.key_of(owner) + "}", range(500)
    with owner.connect(60) as link:
        link.ok("SADD", tag + "set", *range(20_000))
        for first in range(0, large, 5_000):
            link.ok("ZADD", tag + "zset", *(word for n in range(first, first + 5_000) for word in (n * 7919 % large, n)))
    depth = max(4, large // 3_400)
    return lambda: [
        Writer(owner, tag + "a", depth, lambda key: ("SUNIONSTORE", key, tag + "set"), "SCARD", 20_000),
        Writer(entry, tag + "b", 2, lambda key: ("ZUNIONSTORE", key, 2, tag + "zset", tag + "set"), "ZCARD", large),
        Writer(entry, tag + "c", depth // 2, lambda key: ("SORT", tag + "set", "STORE", key), "LLEN", 20_000),
        Writer(owner, tag + "d", depth // 2, lambda key: ("EVAL", UNION, 2, key, tag + "set"), "SCARD", 20_000),
        Writer(entry, tag + "e", 200, lambda key: ("SADD", key, *members), "SCARD", len(members)),
    ]


@contextlib.contextmanager
def overloaded(context, seconds):
    """Three nodes and their writers after that time. The long form adds two busy processes, and larger keys."""
    with Cluster(context, 3, max_memory="2GiB", eviction="noeviction", drain_timeout=120) as cluster:
        nodes, large = cluster.nodes, 400_000 if context.long else 20_000
        starts = [start_writers(cluster, node, nodes[index - 1], large) for index, node in enumerate(nodes)]
        epoch = nodes[0].status()["epoch"]
        hogs = [subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(2 * context.long)]
        try:
            writers = [writer for start in starts for writer in start()]
            end = time.monotonic() + (float(os.environ.get("FULMAR_OVERLOAD_SECONDS", seconds)) if context.long else 3)
            while not (faults := [fault for one in writers for fault in one.faults]) and time.monotonic() < end:
                time.sleep(0.5)
            require(not faults, f"on healthy machines: {faults}")
            require(not any(node.log_lines(f"epoch={epoch + 1} ") for node in nodes), "the topology has changed")
            context.note(f"confirmed by each writer: {[writer.count for writer in writers]}")
            yield cluster, writers
        finally:
            for hog in hogs:
                hog.kill(), hog.wait()


def times_of_lost(cluster, writers):
    """Stops the writers. When each write was confirmed whose result is missing."""
    for writer in writers:
        writer.goes_on = False
    for writer in writers:
        writer.join()
    with cluster.nodes[0].connect(300) as link:
        return [one.confirmed[key] for one in writers for key in one.missing(link, list(one.confirmed))]


@check(timeout=300, dispatch=("borrow",), only="fulmar")
def overloaded_then_killed(context):
    with overloaded(context, 600) as (cluster, writers):
        killed_at = time.monotonic()
        cluster.nodes[1].kill()
        time.sleep(2)
        lost = times_of_lost(cluster, writers)
        age = killed_at - min(lost, default=killed_at)
        context.note(f"{len(lost)} writes are lost; the oldest was confirmed {age * 1000:.0f} ms before the kill")
        require(age <= WINDOW_SECONDS, "the loss is older than the window")


@check(timeout=300, shards=(1,), only="fulmar")
def overloaded_then_drained(context):
    with overloaded(context, 20) as (cluster, writers):
        started = time.monotonic()
        cluster.nodes[1].signal(signal.SIGTERM)
        require(cluster.nodes[1].server.wait(150) == 0, "the drain has failed")
        context.note(f"drained in {time.monotonic() - started:.1f} s; {[one.faults for one in writers if one.faults]}")
        require(not times_of_lost(cluster, writers), "confirmed writes are lost")


@check(timeout=120, shards=(1,), only="fulmar")
def a_script_keeps_its_turn_while_replicas_lag(context):
    """It needs a key that long reads lock by turns, and a stream of writes often holds it back."""
    with Cluster(context, 2, max_memory="1GiB", max_replica_lag_ms=10) as cluster, cluster.nodes[0].connect(60) as link:
        owner, tag = cluster.nodes[0], "{" + cluster.key_of(cluster.nodes[0]) + "}"
        for first in range(0, 100_000, 5_000):
            link.ok("SADD", tag + "set", *range(first, first + 5_000))
        readers = [Writer(owner, tag + name, 2, lambda _: ("SORT_RO", tag + "set", "LIMIT", 0, 1), "EXISTS", 0) for name in "abc"]
        writer = Writer(owner, tag + "d", 50, lambda key: ("SADD", key, *range(500)), "SCARD", 500)
        script = Writer(owner, tag + "e", 1, lambda key: ("EVAL", "redis.call('sadd', KEYS[1], 1)", 2, key, tag + "set"), "SCARD", 1)
        wait_until(lambda: min(one.count for one in readers) >= 24, 100, "the reads go on")
        context.note(f"{script.count} scripts beside {[one.count for one in readers]} reads")
        require(script.count >= 12, "the script starves")
        require(not times_of_lost(cluster, [*readers, writer, script]), "confirmed writes are lost")
