"""Long values that are written all the time: a write costs what it changed, and no key holds up another.

Also what a drain or a failover says when it does lose writes, and the format level. Fulmar only.
"""

import contextlib
import itertools
import re
import signal
import sys
import threading
import time

from checks import check
from cluster import NO_ANSWER, Cluster, slot_of
from cluster_data import is_error, pipeline
from cluster_network import HERE, Network, run
from harness import require, wait_until

MIB = 1 << 20
WRITE_BYTES_MAX = 300
DRAIN_SECONDS_MAX = 5
# The age of the oldest write that SIGKILL may lose: the target, and the bound however busy the machine is.
LOSS_SECONDS_TARGET, LOSS_SECONDS_MAX = 0.1, 2.0
GAVE_UP = "drain gave up"
GAVE_UP_EXIT_CODE = 4


def three_nodes(context, **options):
    """A cluster with room for all long values on each core."""
    return Cluster(context, 3, max_memory="512MiB", **options)


def long_bytes(context):
    """The size of a long value."""
    return (30 if context.long else 8) * MIB


@contextlib.contextmanager
def repeating(step, rate):
    """Calls `step(0)`, `step(1)` ... in a thread, at most `rate` times a second."""
    stop = threading.Event()

    def repeat():
        started = time.monotonic()
        for number in itertools.count():
            if stop.wait(started + number / rate - time.monotonic()):
                return
            step(number)

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def require_replicated(context, node, *command):
    """Fails unless WAIT confirms this write."""
    seconds = context.patience(5)
    with node.connect(seconds + 5) as link:
        link.ok(*command)
        count = link.call("WAIT", 1, int(seconds * 1000))
    require(count == 1, f"WAIT after {command[0]} {command[1]} returns {count} after {seconds} s")


def kill_and_fail_over(cluster, node):
    """Returns when the others serve the node's ranges."""
    node.kill()
    wait_until(lambda: all(node not in cluster.owners(other) for other in cluster.live()), 20, "a failover", 0.05)


class Writes:
    """One plain client's writes to two bitmaps, a log, a table and small keys, all on the same two nodes.

    No write covers another, so each that was acknowledged can be looked for afterwards.
    """

    def __init__(self, cluster):
        self.cluster, self.context = cluster, cluster.context
        wait_until(lambda: not any(cluster.nodes[0].status()["moves"].values()), 30, "all ranges are in their places", 0.1)
        holders = cluster.holders()
        self.primary, self.replica = pair = holders[0]
        self.keys = [key for key in map(str, range(1000)) if holders[slot_of(key)] == pair]
        *self.bitmaps, self.log, self.table, self.page = self.keys[:5]
        self.bits = long_bytes(self.context) * 8
        # (when, the command that reads it back, that command's reply)
        self.acknowledged = []
        self.nodes = itertools.cycle([self.primary, *cluster.nodes])
        self.link = None
        for key in self.bitmaps:
            require_replicated(self.context, self.primary, "SETBIT", key, self.bits - 1, 0)
        for key in (self.log, self.table):
            require_replicated(self.context, self.primary, "SET", key, b"." * MIB)

    @contextlib.contextmanager
    def running(self):
        """Writes meanwhile. Two writes in three are SETBITs: 1,000 a second in the long form."""
        with repeating(self._write, 1500 if self.context.long else 450):
            self.wait_for(150)
            require(self.primary.call("SET", self.page, b"p" * 100_000) == b"OK", "SET of 100 kB")
            self.acknowledged.append((time.monotonic(), ("STRLEN", self.page), 100_000))
            self.wait_for(150)
            yield

    def wait_for(self, count):
        """Waits until `count` more writes are acknowledged."""
        goal = len(self.acknowledged) + count
        wait_until(lambda: len(self.acknowledged) >= goal, 30, f"{count} more writes are acknowledged")

    def _commands(self, number):
        """A write, the command that reads it back, and that command's reply."""
        turn, kind = divmod(number, 15)
        text, small = b"%07d\n" % turn, f"{{{self.keys[turn % len(self.keys)]}}}:{turn}"
        if kind < 10:
            key, bit = self.bitmaps[kind % 2], number * 104_729 % self.bits
            return ("SETBIT", key, bit, 1), ("GETBIT", key, bit), 1
        at, field = 16 * turn, ("i64", f"#{2 * turn + 1}")
        return [(("APPEND", self.log, text), None, text),
                (("SETRANGE", self.table, at, text), ("GETRANGE", self.table, at, at + 7), text),
                (("BITFIELD", self.table, "SET", *field, turn), ("BITFIELD", self.table, "GET", *field), [turn]),
                (("EXPIRE", self.bitmaps[0], 3600 + turn), ("EXISTS", self.bitmaps[0]), 1),
                (("SET", small, text), ("GET", small), text)][kind - 10]

    def _write(self, number):
        write, read, expected = self._commands(number)
        try:
            self.link = self.link or next(self.nodes).connect(5)
            reply = self.link.call(*write)
        except NO_ANSWER:
            if self.link:
                self.link.close()
            self.link = None
            return
        if not is_error(reply):
            read = read or ("GETRANGE", self.log, reply - len(expected), reply - 1)
            self.acknowledged.append((time.monotonic(), read, expected))

    def lost(self):
        """The acknowledged writes that are not there, oldest first."""
        with self.cluster.live()[0].connect(60) as link:
            replies = pipeline(link, [read for _, read, _ in self.acknowledged])
        return [write for write, reply in zip(self.acknowledged, replies, strict=True) if reply != write[2]]

    def require_intact(self):
        """Fails if a write is lost or the copies differ. The writes must have ended."""
        lost = self.lost()
        require(not lost, f"{len(lost)} of {len(self.acknowledged)} acknowledged writes are lost: {lost[:3]}")
        require(self.cluster.live()[0].call("TTL", self.bitmaps[0]) > 3000, "the bitmap's deadline is lost")
        self.cluster.verify()

    def require_confirmed(self):
        """Fails unless WAIT confirms a write to each kind of key."""
        commands = [("SET", f"{{{key}}}:waited", "v") for key in self.keys[:10]]
        commands += [("SETBIT", key, self.bits - 1, 1) for key in self.bitmaps]
        commands += [("APPEND", self.log, "waited\n"), ("SETRANGE", self.table, MIB - 6, "waited"),
                     ("SET", self.page, b"q" * 100_000)]
        for command in commands:
            require_replicated(self.context, self.primary, *command)


def bytes_between(cluster):
    """The bytes received so far, at both ends of all TCP connections between the nodes."""
    ends = [f"{end} = :{node.cluster_port}" for node in cluster.nodes for end in ("sport", "dport")]
    return sum(map(int, re.findall(r"bytes_received:(\d+)", run("ss", "-tinH", f"( {' or '.join(ends)} )"))))


@check(timeout=60, shards=(1,), only="fulmar", measures=True)
def a_write_costs_what_it_changed(context):
    """At most 300 B between nodes a write; WAIT returns 1 for any key; the copies are equal."""
    with three_nodes(context) as cluster:
        writes = Writes(cluster)
        with writes.running():
            sent, count = bytes_between(cluster), len(writes.acknowledged)
            writes.wait_for(15_000 if context.long else 600)
            each = (bytes_between(cluster) - sent) / (len(writes.acknowledged) - count)
            context.note(f"{each:.0f} B between nodes a write")
            require(0 < each <= WRITE_BYTES_MAX, f"a write costs {each:.0f} B between nodes")
            writes.require_confirmed()
        writes.require_intact()
        levels = [node.status().get("format_level") for node in cluster.nodes]
        require(levels == [4, 4, 4], f"a new cluster has the format levels {levels}")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar", measures=True)
def rolling_restart(context):
    """Each node is drained and restarted under the writes: exit code 0, no warning, nothing lost."""
    with three_nodes(context) as cluster:
        writes, drains = Writes(cluster), []
        with writes.running():
            for node in sorted(cluster.nodes, key=lambda node: node is not writes.primary):
                started = time.monotonic()
                node.terminate()
                drains.append(round(time.monotonic() - started, 1))
                require(not node.log_lines(GAVE_UP), f"{node} exits with 0 but logs {node.log_lines(GAVE_UP)}")
                node.start()
                cluster.wait_ready()
                writes.wait_for(150)
        context.note(f"drains of {drains} s, {len(writes.acknowledged)} writes")
        context.target(max(drains) <= DRAIN_SECONDS_MAX, f"a drain took {max(drains)} s")
        cluster.wait_still(cluster.nodes[0])
        writes.require_intact()


@check(timeout=60, shards=(1,), only="fulmar", measures=True)
def primary_killed(context):
    """SIGKILL loses only the last moment's writes."""
    with three_nodes(context) as cluster:
        writes = Writes(cluster)
        with writes.running():
            time.sleep(LOSS_SECONDS_MAX + 0.5)
            killed = time.monotonic()
            kill_and_fail_over(cluster, writes.primary)
        lost = writes.lost()
        age = killed - lost[0][0] if lost else 0
        text = f"{len(lost)} of {len(writes.acknowledged)} writes are lost, the oldest {age * 1000:.0f} ms old"
        require(age <= LOSS_SECONDS_MAX, text)
        context.note(text)
        context.target(age <= LOSS_SECONDS_TARGET, text)


@check(timeout=60, shards=(1,), only="fulmar")
def replica_restarted(context):
    """A replica is filled with values that change while they are sent."""
    with three_nodes(context, rebuild_delay=60) as cluster:
        writes = Writes(cluster)
        with writes.running():
            writes.replica.kill()
            writes.replica.start()
            context.note(f"ready after {cluster.wait_ready():.1f} s")
            writes.require_confirmed()
        cluster.wait_still(writes.primary)
        writes.require_intact()


@check(timeout=60, shards=(1,), only="fulmar")
def replaced_again_and_again(context):
    """A long value that SET replaces without a pause reaches the replica, whole."""
    repeats, versions = long_bytes(context) // 8, []

    def replace(number):
        with contextlib.suppress(*NO_ANSWER):
            if link.call("SET", "long", b"%08d" % number * repeats) == b"OK":
                versions.append(number)

    with three_nodes(context) as cluster:
        primary = cluster.owner_of("long")
        with primary.connect() as link, repeating(replace, 200):
            wait_until(lambda: len(versions) > 10, 15, "the value is replaced")
            for _ in range(3):
                confirmed = versions[-1]
                require_replicated(context, primary, "SET", "long", b"%08d" % confirmed * repeats)
                require_replicated(context, primary, "SET", "{long}small", confirmed)
            kill_and_fail_over(cluster, primary)
        value = cluster.live()[0].call("GET", "long")
        require(isinstance(value, bytes) and value == value[:8] * repeats, f"no whole value: {value!r:.60}")
        require(int(value[:8]) >= confirmed, f"version {int(value[:8])} is left; WAIT confirmed {confirmed}")


def write_what_no_copy_gets(cluster):
    """Pauses all nodes but the first, and writes a key there. Returns that node and the others."""
    node, *others = cluster.nodes
    key = cluster.key_of(node)
    with node.connect() as link:
        for other in others:
            other.pause()
        link.ok("SET", key, "only here")
    return node, others


@check(timeout=60, shards=(1,), only="fulmar")
def a_drain_that_gives_up(context):
    """With its followers paused, a node ends after --drain-timeout, and its log and exit code say what it lost."""
    seconds = 2
    with three_nodes(context, drain_timeout=seconds) as cluster:
        node, others = write_what_no_copy_gets(cluster)
        started = time.monotonic()
        node.signal(signal.SIGTERM)
        code = node.server.wait(context.patience(seconds + 2))
        took, lines = time.monotonic() - started, node.log_lines(GAVE_UP)
        require(code == GAVE_UP_EXIT_CODE, f"exit code {code} after {took:.1f} s")
        require(any(re.search(rf"WARN.*{GAVE_UP}.*[1-9]", line) for line in lines), f"no warning with numbers: {lines}")
        require(took >= seconds * 0.9, f"it gave up after only {took:.1f} s")
        context.note(f"after {took:.1f} s: {lines[0]}")
        for other in others:
            other.kill()


@check(timeout=60, shards=(1,), only="fulmar")
def the_senior_of_two_gives_up(context):
    """Its keys don't fit the other node, which is no quorum by itself. It takes itself out, so that the other serves on."""
    with Cluster(context, 2, replicas=0, max_memory="16MiB", eviction="noeviction", minority="refuse", drain_timeout=1) as cluster:
        senior, junior = cluster.nodes
        with senior.connect() as link:
            for number in range(500):
                link.call("SET", number, "v" * 60_000)
        senior.signal(signal.SIGTERM)
        require(senior.server.wait(context.patience(5)) == GAVE_UP_EXIT_CODE, "the loss is not reported")
        cluster.wait_ready(10)
        require(junior.call("FLUSHALL") == b"OK", "the junior takes no writes")


@check(timeout=60, shards=(1,), only="fulmar")
def a_second_signal(context):
    """The operator has asked for the loss, so it is logged, and the exit code stays 0."""
    with three_nodes(context) as cluster:
        node, others = write_what_no_copy_gets(cluster)
        node.signal(signal.SIGINT)
        node.terminate()
        require(node.log_lines(GAVE_UP), "no warning")
        for other in others:
            other.kill()


@check(timeout=30, shards=(1,), only="fulmar")
def the_only_member_stops(context):
    """It has nobody to hand over to, which is no failure."""
    with Cluster(context, 1, join=None, bootstrap_expect=None) as cluster:
        node, = cluster.nodes
        require(node.call("SET", "k", "v") == b"OK", "SET")
        node.terminate()
        require(not node.log_lines(GAVE_UP), f"it logs {node.log_lines(GAVE_UP)}")


@check(timeout=60, shards=(1,), only="fulmar")
def a_failover_says_what_it_lacks(context):
    """The primary is killed when the replica has only the first MiB of a long value."""
    with three_nodes(context, network=Network()) as cluster:
        primary, replica = cluster.holders()[slot_of("long")]
        before = [node.status().get("writes_behind") for node in cluster.nodes]
        nft = [*replica.wrapper, "nft"]
        # Heartbeats are datagrams, and pass.
        run(*nft, "-f", "-", stdin="table inet stall {\nchain input {\ntype filter hook input priority 0\n"
                                   f"ip saddr != {HERE} meta l4proto tcp quota over 1 mbytes counter drop\n}}\n}}\n")
        require(primary.call("SET", "long", b"x" * long_bytes(context)) == b"OK", "SET")
        wait_until(lambda: "packets 0 " not in run(*nft, "list table inet stall"), 15, "the value is on its way")
        primary.kill()
        run(*nft, "delete table inet stall")
        wait_until(lambda: cluster.owner_of("long", replica) is replica, 20, "a failover", 0.05)
        value = replica.call("GET", "long")
        require(value is None, f"a value that never arrived reads {value!r:.60}")
        wait_until(lambda: replica.log_lines("promoted"), 5, f"{replica} logs that it was promoted")
        require(before == [0, 0, 0], f"writes_behind before any failover: {before}")
        wait_until(lambda: any(node.status()["writes_behind"] for node in cluster.live()), 5,
                   "writes_behind counts the lost write", 0.1)


@check(timeout=90, shards=(1,), only="fulmar")
def format_level(context):
    """One member holds the cluster at level 1, where busy values still arrive; then it rises under the writes."""
    with three_nodes(context, start=False) as cluster:
        def levels():
            return [node.status().get("format_level") for node in cluster.nodes]

        holder = cluster.nodes[0]
        holder.flags["format_level"] = 1
        cluster.start()
        writes = Writes(cluster)
        with writes.running():
            writes.require_confirmed()
            require(levels() == [1, 1, 1], f"with --format-level 1 on {holder}: {levels()}")
            holder.terminate()
            del holder.flags["format_level"]
            holder.start()
            cluster.wait_ready()
            wait_until(lambda: levels() == [4, 4, 4], 15, "the format level rises", 0.1)
            writes.wait_for(150)
            writes.require_confirmed()
        cluster.wait_still(holder)
        writes.require_intact()


if __name__ == "__main__":
    from run import main
    sys.exit(main(module="cluster_long_values"))
