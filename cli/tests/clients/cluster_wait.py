"""WAIT: writes confirmed by a replica survive their primary; other losses stay within the reported lag.

Writers set keys of their own, each key once, every other one followed by WAIT 1, while primaries
are killed at random. Afterwards each write that WAIT confirmed must be there. Of the others, one
may be lost only if it was acknowledged within the lag that the killed node published just before
(`lag_ms` in INFO replication: what a failover now would lose).
"""

import multiprocessing
import random
import signal
import sys
import time
import traceback

from checks import check
from cluster import NO_ANSWER, Cluster, slot_of
from cluster_data import is_error, read_all, value_of
from harness import die_with_parent, require, wait_until
from keeping.data import send_all
from resp import Connection, encode

WAIT_MS = 500
LAG_POLL_SECONDS = 0.02
# Allows for the delay between an acknowledgement, or a lag reading, and its timestamp here.
LAG_SLACK_SECONDS = 0.15


class Writer:
    """A process that writes until told to stop."""

    def __init__(self, cluster, number, plain):
        fork = multiprocessing.get_context("fork")
        self.pipe, theirs = fork.Pipe()
        self.confirmed = fork.Value("q", 0)
        self.process = fork.Process(target=self._run, args=(theirs, cluster, number, plain),
                                    daemon=True)
        self.process.start()
        theirs.close()

    def stop(self):
        """Its acknowledged writes: [(key, acknowledged at, confirmed by WAIT, owner's index)]."""
        self.pipe.send("stop")
        require(self.pipe.poll(30), "a writer hangs")
        is_ok, value = self.pipe.recv()
        self.process.join(5)
        require(is_ok, f"a writer: {value}")
        return value

    def _run(self, pipe, cluster, number, plain):
        die_with_parent()
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        try:
            pipe.send((True, self._write(pipe, cluster, number, plain)))
        except BaseException:  # the check reports it
            pipe.send((False, traceback.format_exc()))

    def _write(self, pipe, cluster, number, plain):
        generator, writes, links = random.Random(number), [], {}
        slots, count = self._map(cluster, generator, None), 0
        while not pipe.poll():
            count += 1
            key = b"w%d:%d" % (number, count)
            owner = slots[slot_of(key)]
            node = generator.choice(cluster.nodes) if plain or owner is None else owner
            try:
                if node not in links:
                    links[node] = Connection(node.port if plain else node.map_port, 1.5, node.host)
                reply = links[node].call("SET", key, value_of(key))
                now = time.monotonic()
                if is_error(reply):
                    slots = self._map(cluster, generator, slots)
                    continue
                confirmed = False
                if count % 2:
                    reply = links[node].call("WAIT", 1, WAIT_MS)
                    confirmed = isinstance(reply, int) and reply >= 1
                    self.confirmed.value += confirmed
                writes.append((key, now, confirmed, owner.index if owner else None))
            except NO_ANSWER:
                if node in links:
                    links.pop(node).close()
                slots = self._map(cluster, generator, slots)
        return writes

    @staticmethod
    def _map(cluster, generator, known):
        """The map of any node that answers."""
        time.sleep(0.02)
        for node in generator.sample(cluster.nodes, len(cluster.nodes)):
            try:
                slots = [None] * 16_384
                with node.connect(timeout=0.5) as link:
                    for first, last, primary, *_ in link.call("CLUSTER", "SLOTS"):
                        owner = cluster.node_at(primary[0].decode(), primary[1])
                        slots[first:last + 1] = [owner] * (last + 1 - first)
                return slots
            except (*NO_ANSWER, TypeError, ValueError, AttributeError):
                continue
        return known or [None] * 16_384


def published_lag(node, seconds):
    """The highest lag in ms that the node reports over `seconds`."""
    end, lags = time.monotonic() + seconds, []
    while time.monotonic() < end:
        lags.append(node.lag_ms())
        time.sleep(LAG_POLL_SECONDS)
    return max(lags)


@check(timeout=90, shards=(2,), dispatch=("borrow",))
def confirmed_writes_survive(context):
    """SET and WAIT 1 with primaries killed at random; plain clients and cluster clients."""
    wanted = 100_000 if context.long else 3000
    kills_min = 20 if context.long else 2
    generator = random.Random(context.seed)
    with Cluster(context, 3) as cluster:
        writers = [Writer(cluster, number, plain=number == 1 and not context.is_redis)
                   for number in range(2)]
        kills = []
        while len(kills) < kills_min or sum(w.confirmed.value for w in writers) < wanted:
            owners = cluster.slots()
            victim = generator.choice(owners)
            time.sleep(generator.uniform(0.3, 1.0))
            lag = published_lag(victim, 0.4)
            kills.append((victim.index, time.monotonic(), lag))
            victim.kill()
            rest = cluster.live()[0]
            wait_until(lambda: victim not in cluster.owners(cluster.live()[0]), 20,
                       f"{victim}'s ranges have other owners")
            time.sleep(generator.uniform(0.0, 0.5))
            victim.start()
            cluster.wait_ready(60, owners=None if not context.is_redis else
                               len(cluster.owners(rest)))
        writes = [write for writer in writers for write in writer.stop()]
        found = read_all(cluster, [key for key, *_ in writes])
    judge(context, writes, found, kills)


def judge(context, writes, found, kills):
    """Checks that every lost write was allowed to be lost."""
    confirmed = [write for write in writes if write[2]]
    wrong = [key for key, *_ in writes if found[key] not in (None, value_of(key))]
    lost = [write for write in writes if found[write[0]] is None]
    lost_confirmed = [write for write in lost if write[2]]
    context.note(f"{len(kills)} kills, {len(writes)} writes, {len(confirmed)} confirmed by WAIT, "
                 f"{len(lost)} others lost; published lags {[round(k[2], 1) for k in kills]} ms")
    require(not wrong, f"{len(wrong)} wrong values: {wrong[:3]}")
    require(not lost_confirmed, f"{len(lost_confirmed)} of {len(confirmed)} writes confirmed by "
                                f"WAIT are lost: {lost_confirmed[:3]}; kills {kills}")
    for write in lost:
        excuses = [lag for _, at, lag in kills
                   if at - lag / 1000 - LAG_SLACK_SECONDS <= write[1] <= at + LAG_SLACK_SECONDS]
        require(excuses, f"{write[0]!r} was acknowledged at {write[1]:.3f}, out of the published "
                         f"lag before each kill, and is lost: {kills}")


@check(timeout=60, shards=(2,), dispatch=("borrow",))
def counts_acknowledgements(context):
    """WAIT's reply and timeout, and the lag reported for a paused replica."""
    with Cluster(context, 3) as cluster:
        primary = cluster.owner_of("k")
        replica = next(replicas[0] for first, last, _, replicas in cluster.map()
                       if first <= slot_of("k") <= last)
        with primary.connect() as link:
            require(isinstance(link.call("WAIT", 0, 100), int), "WAIT without a write")
            require(link.call("SET", "k", "v") == b"OK", "SET")
            require(link.call("WAIT", 1, 8000) == 1, "WAIT 1")
            replica.pause()
            require(link.call("SET", "k", "w") == b"OK", "SET")
            started = time.monotonic()
            require(link.call("WAIT", 1, 200) == 0, "WAIT 1 while the replica stands still")
            waited = time.monotonic() - started
            require(waited >= 0.19, f"WAIT's time-out of 200 ms took only {waited:.3f} s")
            context.target(waited < 1.0, f"WAIT's time-out of 200 ms took {waited:.3f} s")
            lag = primary.lag_ms()
            replica.resume()
            require(lag >= 100, f"a replica that has not answered for 200 ms lags {lag} ms")
            require(link.call("WAIT", 1, 8000) == 1 or context.is_redis, "WAIT 1 afterwards")
        cluster.wait_ready()
        if not context.is_redis:
            names = [name for name in primary.metrics() if "lag" in name]
            require(names, "the metrics page has no lag")
            with primary.connect() as link:
                wait_until(lambda: link.call("SET", "k", "x") == b"OK" and primary.lag_ms() < 100,
                           10, "the lag is small again")


@check(timeout=60, shards=(1,), only="fulmar")
def a_script_without_keys_is_awaited_where_it_runs(context):
    with Cluster(context, 3) as cluster:
        asked, primary, stalled = cluster.nodes
        holders = cluster.holders()
        own, hidden = (next(key for key in range(9_999) if holders[slot_of(str(key))] == (primary, replica)) for replica in (asked, stalled))
        with asked.connect() as link:
            stalled.pause()
            send_all(link, [("MULTI",), ("SET", own, 1), ("EVAL", "return redis.call('SET', ARGV[1], 1)", 0, hidden), ("EXEC",)])
            count = link.call("WAIT", 1, 200)
            stalled.resume()
            require(count == 0, f"WAIT counts {count}")


@check(timeout=60, shards=(1,), only="fulmar")
def a_pop_after_a_failover_can_be_awaited(context):
    with Cluster(context, 3, layout="whole") as cluster:
        primary = cluster.owner_of("jobs")
        other = next(node for node in cluster.nodes if node is not primary)
        with other.connect(30) as worker:
            worker.send(encode("BLMOVE", "jobs", "taken", "LEFT", "LEFT", 0))
            time.sleep(0.2)
            primary.kill()
            wait_until(lambda: len(other.status()["members"]) == 2, 20, "a failover")
            cluster.operator("rebalance")
            other.call("RPUSH", "jobs", "job")
            require((worker.reply(), worker.call("WAIT", 1, 10_000)) == (b"job", 1), "the pop counts as lost")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def the_replica_port_writes_nothing(context):
    for layout in "spread", "whole":
        with Cluster(context, 2, layout=layout) as cluster:
            cluster.nodes[0].call("MSET", *range(200))
            owners = cluster.slots()
            for node in cluster.nodes:
                with Connection(node.replica_port) as link:
                    link.ok("READONLY")
                    for command in ("FLUSHALL",), ("FLUSHDB",), ("DELMATCH", "*"), ("EVAL", "return redis.call('FLUSHALL')", 0):
                        require(is_error(reply := link.call(*command)), f"{layout}, {command}: {reply}")
                    for key in range(0, 200, 2):
                        moved = f"MOVED {slot_of(str(key))} {owners[slot_of(str(key))].map_address}"
                        require((reply := link.call("DEL", key)) == moved, f"{layout}, DEL {key}: {reply}")
                        link.call("EVAL", "return redis.call('DEL', ARGV[1])", 0, key)
            require(cluster.nodes[0].call("DBSIZE") == 100, f"keys are gone in {layout}")


@check(timeout=60, shards=(2,), only="fulmar")
def a_write_id_covers_a_transaction(context):
    with context.serve() as server, Cluster(context, 1, replicas=0) as cluster:
        for port in server.port, cluster.nodes[0].port:
            with Connection(port) as link:
                link.call("CLUSTER", "SLOTS")
                send_all(link, [("WRITEID", 3, 1), ("MULTI",), ("INCR", "count"), ("EXEC",)])
                require((receipt := link.call("RECEIPT", "count", 3, 1)) == b"*1\r\n:1\r\n", f"the receipt is {receipt}")
                link.ok("WRITEID", 3, 2)
                require("takes no WRITEID" in link.call("DELMATCH", "*"), "DELMATCH is not refused")
                require(link.call("INCR", "count") == 2, "the id has stayed")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="cluster_wait"))
