"""A hash, a sorted set and a list of ten million elements (fewer in the short form), which are written all the time."""

import contextlib
import itertools
import signal
import time

from checks import check
from cluster import Cluster, slot_of
from cluster_data import is_error, pipeline
from cluster_long_values import WRITE_BYTES_MAX, bytes_between, repeating
from harness import require, wait_until
from resp import Connection, encode

KEYS = HASH, SORTED, LIST = "{large}hash", "{large}sorted", "{large}list"
READS = {HASH: ("HGETALL",), SORTED: ("ZRANGE", 0, -1), LIST: ("LRANGE", 0, -1)}
ROUNDS_PER_BATCH = 10
MEMORY = "4GiB"


class Large:
    """The three keys. Each round changes one element of each, so that a key's content tells the number of its rounds."""

    def __init__(self, context, connect):
        self.context, self.connect, self.count = context, connect, 10_000_000 if context.long else 60_000
        self.rounds, self.longest, self.errors = 0, 0.0, []
        with connect() as link:
            for start in range(0, self.count, 1000):
                names = [b"%08d" % number for number in range(start, start + 1000)]
                link.ok("HSET", HASH, *(word for name in names for word in (name, b"0")))
                link.ok("ZADD", SORTED, *(word for name in names for word in (name, name)))
                link.ok("RPUSH", LIST, *names)

    def name(self, turn):
        return b"%08d" % (turn * 7919 % self.count)

    @contextlib.contextmanager
    def written(self):
        """10,000 writes a second in the long form."""
        def write(_):
            turns = range(self.rounds, min(self.rounds + ROUNDS_PER_BATCH, self.count - 1))
            commands = [command for turn in turns for command in (
                ("HINCRBY", HASH, self.name(turn), 1), ("ZADD", SORTED, -1 - turn, self.name(turn)),
                ("LMOVE", LIST, LIST, "LEFT", "RIGHT"))]
            started = time.monotonic()
            self.errors += filter(is_error, pipeline(link, commands))
            self.longest, self.rounds = max(self.longest, time.monotonic() - started), turns.stop

        self.longest = 0.0
        with self.connect() as link, repeating(write, (10_000 if self.context.long else 2_000) / 3 / ROUNDS_PER_BATCH):
            self.wait_for(20)
            yield
        require(not self.errors, f"writes have failed: {self.errors[:3]}")

    def wait_for(self, rounds):
        goal = self.rounds + rounds
        wait_until(lambda: self.rounds >= goal, 30, "the writes go on", 0.01)

    def read(self, key, connect=None, copy=None):
        """The undecoded reply, in parts. If the key's `copy` is read instead, the same pipeline deletes that."""
        name, *rest = READS[key]
        with (connect or self.connect)() as link:
            link.send(encode(name, copy or key, *rest) + encode("DEL", copy or "none") + encode("ECHO", "end"))
            parts = []
            while not b"".join(parts[-2:]).endswith(b"end\r\n"):
                parts.append(link.socket.recv(1 << 16))
                require(parts[-1], "the connection was closed")
            return parts

    def rounds_in(self, key, parts):
        """Fails unless a reply is the key as it was after some number of rounds. Returns that."""
        words = b"".join(parts).split(b"\r\n")[2:-4:2]
        names = words[::2] if key == HASH else words
        require(len(names) == len(set(names)) == self.count, f"{key} has {len(names)} elements: {parts[0][:80]}")
        if key == LIST:
            require(names == [b"%08d" % ((int(names[0]) + at) % self.count) for at in range(self.count)], "the list is torn")
            return int(names[0])
        if key == HASH:
            changed = {name for name, value in zip(names, words[1::2], strict=True) if value != b"0"}
            require(changed == set(map(self.name, range(len(changed)))), "the hash is torn")
            return len(changed)
        rounds = names.index(self.name(0)) + 1
        require(names[:rounds] == [self.name(turn) for turn in reversed(range(rounds))], "the sorted set is torn")
        require(names[rounds:] == sorted(names[rounds:]), "the sorted set is out of order")
        return rounds

    def copy_and_read(self, copies, connect=None):
        """Copies each key while it is written, and renames the copy. That must be a state that existed."""
        for key in KEYS:
            with self.written(), (connect or self.connect)() as link:
                before = self.rounds
                commands = [("COPY", key, copies[0]), *(("RENAME", *pair) for pair in itertools.pairwise(copies))]
                replies = pipeline(link, [*commands, ("EXISTS", *copies)])
                require(replies == [1, *[b"OK"] * (len(copies) - 1), 1], f"{replies}")
                parts = self.read(key, connect, copies[-1])
            require(before <= self.rounds_in(key, parts) <= self.rounds, f"the copy of {key} is of another time")
            self.context.note(f"COPY, RENAME and {READS[key][0]}: writes waited at most {self.longest * 1000:.0f} ms")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def copied_and_renamed(context):
    """Within a shard and between shards. A copy that is abandoned gives its memory back, and one that is overtaken ends."""
    with context.serve(max_memory=MEMORY) as server, Connection(server.port, 120) as link:
        large = Large(context, lambda: Connection(server.port, 120))
        large.copy_and_read("abcd")
        with Connection(server.port, 120) as other:
            other.send(encode("COPY", LIST, "copy"))
            replies = pipeline(link, [("PING",), ("DEL", LIST), ("RPUSH", LIST, "new")])
            require(replies == [b"PONG", 1, 1] and other.reply() in (0, 1), f"{replies}")
            require(link.call("LLEN", "copy") in (0, 1, large.count), "a copy is of neither list")
            other.send(encode("COPY", SORTED, "abandoned"))
            link.ok("DEL", *KEYS, "copy")
            other.reply()
        link.ok("DEL", "abandoned")
        wait_until(lambda: b"used_memory_dataset:0\r" in link.call("INFO", "memory"), 20, "the memory is free")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def through_another_node(context):
    """The owner takes steps for a forwarded command too, and the client's next commands don't overtake it."""
    with Cluster(context, 2, max_memory=MEMORY, replicas=0) as cluster:
        owner = cluster.owner_of(HASH)
        other, = set(cluster.nodes) - {owner}
        large = Large(context, lambda: owner.connect(120))
        large.copy_and_read(["{large}a", "{large}b"], lambda: other.connect(120))
        require(not any(node.log_lines("considered dead") for node in cluster.nodes), "a node has stalled")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def read_whole_and_dropped(context):
    """A whole read is a state that existed, and others are served meanwhile. So they are when the keys go."""
    with context.serve(max_memory=MEMORY) as server, Connection(server.port, 60) as link:
        large = Large(context, lambda: Connection(server.port, 60))
        for key in KEYS:
            with large.written():
                before, parts = large.rounds, large.read(key)
            require(before <= large.rounds_in(key, parts) <= large.rounds, f"{key} is of another time")
            context.note(f"{READS[key][0]}: writes waited at most {large.longest * 1000:.0f} ms")
        with Connection(server.port, 60) as reader:
            reader.send(encode("LRANGE", LIST, 0, 59_999))
            link.ok("LTRIM", LIST, 0, 9)
            require(len(reader.reply()) in (10, 60_000), "a read is neither before a cut nor after it")
        started = time.monotonic()
        replies = pipeline(link, [("MOVE", HASH, 1), ("SELECT", 1), ("DEL", HASH), ("SELECT", 0), ("PEXPIRE", SORTED, 1)])
        require(replies == [1, b"OK", 1, b"OK", 1], f"{replies}")
        longest = time.monotonic() - started
        while link.call("MEMORY", "USAGE", SORTED) or time.monotonic() - started < (5 if context.long else 0.2):
            asked = time.monotonic()
            link.ok("LLEN", LIST)
            longest = max(longest, time.monotonic() - asked)
        context.note(f"MOVE, DEL and expiry: a command waited at most {longest * 1000:.1f} ms")


@check(timeout=90, shards=(1,), only="fulmar")
def moved_while_written(context):
    """Their primary is drained, so that a third node gets them: no failover, nothing lost, and small writes stay small."""
    with Cluster(context, 3, max_memory=MEMORY, drain_timeout=300) as cluster:
        primary, replica = cluster.holders()[slot_of(HASH)]
        large = Large(context, lambda: replica.connect(60))
        cluster.verify()
        with large.written():
            started = time.monotonic()
            primary.signal(signal.SIGTERM)
            require(primary.server.wait(300) == 0, "the drain has failed")
            cluster.wait_ready(300)
            context.note(f"moved in {time.monotonic() - started:.1f} s; writes waited at most {large.longest * 1000:.0f} ms")
        require(not any(node.log_lines("considered dead") for node in cluster.nodes), "there was a failover")
        cluster.verify()
        owner = cluster.owner_of(HASH)
        large.connect, sent, rounds = lambda: owner.connect(60), bytes_between(cluster), large.rounds
        with large.written():
            large.wait_for(500)
        each = (bytes_between(cluster) - sent) / (large.rounds - rounds) / 3
        require(0 < each <= WRITE_BYTES_MAX, f"a write costs {each:.0f} B between nodes")
        context.note(f"{each:.0f} B between nodes a write")
        cluster.verify()
        last, = set(cluster.live()) - {owner}
        for key in KEYS:
            parts = large.read(key, lambda: replica_link(last))
            require(large.rounds_in(key, parts) == large.rounds, f"{key} has lost writes")


def replica_link(node):
    link = node.connect(60)
    link.ok("READONLY")
    return link
