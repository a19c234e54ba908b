"""A node is lost under load: how long its ranges return errors, and what data is lost.

The load (cluster_load.py) is 2,000 requests/s (500 in the short form) on 40 ranges, 80 % GET, and validates every
reply. The error window of the lost node's ranges must be at most 2 s at p99 and 1.2 s at the median; other
ranges must have no errors. Afterwards the remaining nodes rebuild the lost copies, the node comes back, and
the digests must be equal.
"""

import functools
import random
import sys
import time

from checks import check
from cluster import PROTECTED, Cluster, slot_of
from cluster_data import require_all, write_all
from cluster_load import Load, keys_of_ranges, percentile
from cluster_network import Network
from harness import require, wait_until

WINDOW_P99_MAX, WINDOW_MEDIAN_MAX = 2.0, 1.2
RESTART_SECONDS_MAX = 0.1
# All windows of a round come from one event, so the median needs at least this many rounds.
MEDIAN_ROUNDS_MIN = 10
# The short form runs on shared cores, where a scheduler stall is longer than the latency being measured.
LATENCY_SLACK_SECONDS = 0.25


def lose_one(context, cluster, generator, strike, mend, plain):
    """One round: steady load, the fault (`strike`), failover, rebuild, the repair (`mend`), full recovery.

    Returns the error windows, and the factor by which the other ranges' p99 grew during the fault.
    """
    steady, struck = (4, 4) if context.long else (1.5, 2.5)
    victim = generator.choice(cluster.owners())
    rest = [node for node in cluster.nodes if node is not victim]
    started = time.monotonic()
    rate = 2000 if context.long else 500
    with Load(cluster, generator.random(), rate, plain=plain, nodes=rest if plain else None) as load:
        time.sleep(steady)
        # Ranges may have been moving back to the victim until now.
        hit = load.ranges_of([victim], cluster.slots(rest[0]))
        others = [number for number in load.ranges if number not in hit]
        # Requests in flight at the fault were due slightly earlier.
        at = load.fault(hit) - 0.1
        strike(victim)
        time.sleep(struck)
        load.settled()
        settled = time.monotonic()
        require(victim not in cluster.owners(rest[0]), f"{victim} still owns something")
        rebuilt = 0.0 if context.is_redis else cluster.wait_ready(40, nodes=rest)
        mend(victim)
        whole = cluster.wait_ready(60, owners=None if not context.is_redis else
                                   len(cluster.owners(rest[0])))
        time.sleep(0.5)
        result = load.stop()
    cluster.verify()
    result.require_answered(context, "before the fault", until=at)
    result.require_answered(context, "after it was settled", settled)
    result.require_answered(context, "in ranges that were not hit", at, settled, others)
    require(result.misses == 0 or plain, f"{result.misses} keys lost")
    before = result.latency(0.99, until=at)
    meanwhile = result.latency(0.99, at, settled, others)
    windows = result.windows(hit, at, settled)
    context.note(f"{victim}, {'plain' if plain else 'cluster'} client: windows "
                 f"{percentile(windows, .5):.2f} s median, {max(windows):.2f} s most; other "
                 f"ranges' p99 {1000 * before:.1f} -> {1000 * meanwhile:.1f} ms; copies "
                 f"rebuilt {rebuilt:.1f} s later, whole again after {whole:.1f} s; round of {time.monotonic() - started:.0f} s")
    context.target(meanwhile <= 2 * before + LATENCY_SLACK_SECONDS,
                   f"other ranges' p99: {1000 * before:.1f} ms before, {1000 * meanwhile:.1f} ms after")
    return windows, meanwhile / before


def judge(context, rounds):
    """Checks the targets over all rounds."""
    ratio = percentile(sorted(ratio for _, ratio in rounds), 0.5)
    context.note(f"other ranges' p99 was {ratio:.2f} times that of before (median of the rounds)")
    context.target(ratio <= 2, f"other ranges' p99 was {ratio:.2f} times as long")
    windows = sorted(window for windows, _ in rounds for window in windows)
    median, p99 = percentile(windows, 0.5), percentile(windows, 0.99)
    context.note(f"{len(windows)} windows of errors: median {median:.2f} s, p99 {p99:.2f} s, most "
                 f"{windows[-1]:.2f} s")
    require(median > 0.0, "no range was hit: the fault did nothing")
    context.target(p99 <= WINDOW_P99_MAX, f"p99 of the windows {p99:.2f} s > {WINDOW_P99_MAX} s")
    # Redis's own timing is a matter of its settings.
    context.target(median <= WINDOW_MEDIAN_MAX or context.is_redis or len(rounds) < MEDIAN_ROUNDS_MIN,
                   f"median of the windows {median:.2f} s > {WINDOW_MEDIAN_MAX} s")


@check(timeout=60, shards=(2,), dispatch=("borrow",))
def the_judge_sees_flaws(context):
    """Tests the load's validator: it detects a lost value, a stale one, another key's, and one not yet written."""
    keys = {}

    def is_seen(load, text, word):
        """Overwrites every key of the load. The load may write them again before it reads one, so this is repeated."""
        for key, owner in keys.items():
            reply = owner.call("DEL", key) if text is None else owner.call("SET", key, text.replace(b"KEY", key))
            require(reply in (b"OK", 0, 1), f"{reply}")
        return any(word in flaw for flaw in load.ask("flaws"))

    with Cluster(context, 3) as cluster:
        slots = cluster.slots()
        for text, word, is_forgiven in (
                (None, "gave write 0", False), (None, "confirmed by WAIT", True),
                (b"KEY=1=xx", "acknowledged", False), (b"KEY=999999=x", "none's", False),
                (b"load=1=x", "another key's", True), (b"", "another key's", False)):
            load = Load(cluster, context.seed, rate=500, ranges=3, keys_per_range=1)
            keys = {key: slots[slot_of(key)] for key in keys_of_ranges(load.ranges, 1)}
            if is_forgiven:
                load.fault()
            wait_until(functools.partial(is_seen, load, text, word), 10, f"{text} is seen")
            load.stop()


@check(timeout=200, shards=(2,), dispatch=("borrow",))
def killed_under_load(context):
    """kill -9 of any one of five nodes, again and again, for cluster and plain clients."""
    rounds, generator = 50 if context.long else 2, random.Random(context.seed)
    with Cluster(context, 5) as cluster:
        done = []
        for number in range(rounds):
            plain = number % 2 == 1 and not context.is_redis
            done.append(lose_one(context, cluster, generator, lambda node: node.kill(),
                                 lambda node: node.start(), plain))
    judge(context, done)


@check(timeout=200, shards=(2,), dispatch=("borrow",))
def cut_off_under_load(context):
    """Like killed_under_load, but the node is isolated; it returns to a cluster that has moved on without it."""
    rounds, generator = 50 if context.long else 1, random.Random(context.seed)
    network = Network()
    with Cluster(context, 5, network=network, **PROTECTED) as cluster:
        done = []
        for number in range(rounds):
            plain = number % 2 == 1 and not context.is_redis
            done.append(lose_one(context, cluster, generator,
                                 lambda node: network.cut_off(node.index),
                                 lambda _: network.heal(), plain))
    judge(context, done)


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def the_log_tells_a_death_from_a_departure(context):
    with Cluster(context, 4) as cluster:
        *others, dying, leaving = cluster.nodes
        leaving.terminate()
        wait_until(lambda: all(node.log_lines("is no longer a member") for node in others), 30, "the departure is logged")
        require(not any(node.log_lines("is considered dead") for node in others), "a departure is logged as a death")
        dying.kill()
        wait_until(lambda: any(node.log_lines("is considered dead") for node in others), 10, "the death is logged")


@check(timeout=100, shards=(2,), dispatch=("borrow",))
def killed_and_back_at_once(context):
    """kill -9 and a restart within 100 ms, before the failure is detected: no replicated key is lost.

    The node comes back empty. Mistaking it for the old process would empty its replicas too, as happens in a
    Redis Cluster without persistence.
    """
    rounds, generator = 50 if context.long else 3, random.Random(context.seed)
    keys = [b"key:%d" % i for i in range(20_000 if context.long else 3000)]
    with Cluster(context, 5) as cluster:
        write_all(cluster, keys, size=100, wait=1)
        slowest = 0.0
        for number in range(rounds):
            victim = generator.choice(cluster.owners())
            started = time.monotonic()
            victim.kill()
            victim.start(wait=False)
            gone = time.monotonic() - started
            slowest = max(slowest, gone)
            context.target(gone < RESTART_SECONDS_MAX, f"started again after {gone:.3f} s")
            wait_until(victim.listens, 15, f"{victim} listens")
            cluster.wait_ready(60, owners=None if not context.is_redis else
                               len(cluster.owners()))
            require_all(cluster, keys, size=100, what=f"round {number}, {victim}")
            if not context.is_redis:
                other = generator.choice(cluster.nodes)
                require_all(cluster, keys, size=100, node=other, what=f"round {number}, by {other}")
                with other.connect() as link:
                    # A range that moves during DBSIZE is counted twice, or not at all.
                    wait_until(lambda: link.call("DBSIZE") == len(keys), 5, "the right DBSIZE")
        cluster.verify()
    context.note(f"{rounds} times, {len(keys)} keys, back after {slowest:.3f} s at most")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="cluster_failover"))
