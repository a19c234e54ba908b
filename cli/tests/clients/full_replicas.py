"""A replica that is full and may evict nothing keeps what it has confirmed, and catches up when there is room."""

import contextlib
import itertools
import random
import sys

from checks import check
from cluster import Cluster
from cluster_data import by_owner, is_error, pipeline
from harness import require, wait_until

ONCE = {"timeout": 120, "shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
FULL = {"max_memory": "32MiB", "eviction": "noeviction"}
BATCH = 500
JOBS = 100


def batches(keys):
    return (keys[start:start + BATCH] for start in range(0, len(keys), BATCH))


def fill(link, write, keys):
    """The keys that are stored and confirmed before the memory is full."""
    stored = []
    for some in batches(keys):
        replies = pipeline(link, [write(key) for key in some])
        if link.call("WAIT", 1, 2000) != 1 or all(map(is_error, replies)):
            return stored
        stored += [key for key, reply in zip(some, replies) if not is_error(reply)]
    return require(False, "the memory is not full")


def string(key):
    return "SET", key, random.randbytes(236)


def count_keys(link, keys):
    return sum(link.ok("EXISTS", *some) for some in batches(keys))


def require_keys_after(context, layout, write, change, count=count_keys):
    """Fills a primary, changes all its keys, and kills it. Each key must then still exist."""
    with Cluster(context, 3, layout=layout, **FULL) as cluster:
        # One hash tag, so that one replica has all keys.
        keys = [f"k{{a}}{number:06}" if layout == "spread" else f"k{number:06}" for number in range(150_000)]
        (primary,) = by_owner(cluster, [keys[0].encode()])
        with primary.connect(30) as link:
            keys = fill(link, write, keys)
            # The second change meets an old value that the replica has kept.
            for some in batches(2 * keys):
                pipeline(link, [change(key) for key in some])
                link.call("WAIT", 1, 10)
            link.call("WAIT", 1, 1000)
        primary.kill()
        with cluster.live()[0].connect(30) as link:
            wait_until(lambda: not is_error(link.call("DEL", keys[0] + "-")), 30, "the failover")
            lost = len(keys) - count(link, keys)
        require(lost == 0, f"{lost} of {len(keys)} keys are lost")


@check(**ONCE)
def keys_that_get_a_ttl_survive(context):
    for layout in ("spread", "whole"):
        require_keys_after(context, layout, string, lambda key: ("EXPIRE", key, 900))


@check(**ONCE)
def small_collections_that_get_a_ttl_survive(context):
    require_keys_after(context, "spread", lambda key: ("RPUSH", key, *(random.randbytes(56) for _ in range(4))),
                       lambda key: ("EXPIRE", key, 900))


@check(**ONCE)
def jobs_that_scripts_move_survive_in_whole(context):
    """The producers' scripts take half of the primary's reserve, and the workers' scripts some more."""
    push = "return redis.call('RPUSH', 'waiting', ARGV[1])"
    move = "local job = redis.call('LPOP', 'waiting') if job then redis.call('HSET', 'active', ARGV[1], job) end"
    numbers = itertools.count()
    require_keys_after(context, "whole", lambda _: ("EVAL", push, 1, "waiting", random.randbytes(500)),
                       lambda _: ("EVAL", move, 2, "waiting", "active", f"job:{next(numbers):06}"),
                       lambda link, _: link.ok("LLEN", "waiting") + link.ok("HLEN", "active"))


@contextlib.contextmanager
def larger_primary(context):
    """Yields a link to the first node, which has twice the others' memory, and a key of that node."""
    with Cluster(context, 3, start=False, layout="spread", **FULL) as cluster:
        primary = cluster.nodes[0]
        primary.flags["max_memory"] = "64MiB"
        cluster.start()
        with primary.connect(30) as link:
            yield cluster, link, f"{{{cluster.key_of(primary)}}}jobs"


@contextlib.contextmanager
def overfull_queue(context, push, other_bytes=0):
    """Pushes jobs until the smaller replica confirms no more, and then some. Yields how many it has confirmed, too."""
    with larger_primary(context) as (cluster, link, key):
        link.ok("SET", key + "-other", random.randbytes(other_bytes))
        for confirmed in range(0, 100_000, JOBS):
            pipeline(link, push(key, range(confirmed, confirmed + JOBS)))
            if link.call("WAIT", 1, 3000) != 1:
                break
        require(confirmed > 10 * JOBS and link.ok("EXISTS", key), f"only {confirmed} jobs are confirmed")
        pipeline(link, push(key, range(confirmed + JOBS, confirmed + 2 * JOBS)))
        # Meanwhile the replica asks for the whole queue.
        require(link.call("WAIT", 1, 3000) == 0, "the replica is not full")
        yield cluster, link, key, confirmed


def job():
    return random.randbytes(1000)


def push_list(key, numbers):
    return [("RPUSH", key, *(job() for _ in numbers))]


def push_hash(key, numbers):
    return [("HSET", key, *(part for number in numbers for part in (number, job())))]


def push_stream(key, numbers):
    return [("XADD", key, "*", "job", job()) for _ in numbers]


def count_after_failover(cluster, command, *keys):
    cluster.nodes[0].kill()
    with cluster.live()[0].connect(30) as link:
        wait_until(lambda: not is_error(link.call("DEL", keys[0] + "-")), 30, "the failover")
        return link.ok(command, *keys)


@check(**ONCE)
def confirmed_jobs_survive(context):
    for push, command, step in ((push_list, "LLEN", JOBS), (push_hash, "HLEN", JOBS), (push_stream, "XLEN", 1)):
        with overfull_queue(context, push) as (cluster, _, key, confirmed):
            count = count_after_failover(cluster, command, key)
            require(count >= confirmed, f"{command} is {count}, but {confirmed} jobs were confirmed")
            require(count % step == 0, f"{command} is {count}: a part of a command was applied")


@check(**ONCE)
def thousands_of_queues_that_outgrow_the_replica_survive(context):
    """They are more than the replica waits for at a time."""
    with larger_primary(context) as (cluster, link, key):
        keys = [f"{key}:{number}" for number in range(4_000)]
        pipeline(link, [("RPUSH", one, *range(200)) for one in keys])
        require(link.call("WAIT", 1, 10_000) == 1, "the queues are not confirmed")
        for some in batches(12 * keys):
            pipeline(link, [("RPUSH", one, job()) for one in some])
            link.call("WAIT", 1, 10)
        require(link.call("WAIT", 1, 3000) == 0, "the replica is not full")
        count = count_after_failover(cluster, "EXISTS", *keys)
        require(count == len(keys), f"{count} of {len(keys)} queues are left")


@check(**ONCE)
def queues_that_shrink_make_room_for_a_thousand_others(context):
    """The replica is already waiting for as many values as it can when they shrink."""
    with larger_primary(context) as (_, link, key):
        shrinking, growing = ([f"{key}:{name}:{number}" for number in range(1_200)] for name in "ab")
        for some in batches(shrinking):
            pipeline(link, [("RPUSH", one, *(random.randbytes(100) for _ in range(200))) for one in some])
        require(link.call("WAIT", 1, 10_000) == 1, "the queues are not confirmed")
        for some in batches(12 * growing + shrinking):
            pipeline(link, [("RPUSH", one, job()) for one in some])
            link.call("WAIT", 1, 10)
        require(link.call("WAIT", 1, 1000) == 0, "the replica is not full")
        pipeline(link, [("LTRIM", one, -5, -1) for one in shrinking])
        wait_until(lambda: link.call("WAIT", 1, 1000) == 1, 60, "the replica catches up")


@check(**ONCE)
def a_replica_catches_up_when_the_queue_fits_again(context):
    """The queue never fits beside its old value."""
    for make_room in (lambda key: ("LTRIM", key, 4_000, -1), lambda key: ("DEL", key + "-other")):
        with overfull_queue(context, push_list, other_bytes=4 << 20) as (cluster, link, key, _):
            link.ok(*make_room(key))
            wait_until(lambda: link.call("WAIT", 1, 1000) == 1, 40, "the replica catches up")
            wanted = link.ok("LLEN", key)
            count = count_after_failover(cluster, "LLEN", key)
            require(count == wanted, f"{count} of {wanted} jobs are left")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="full_replicas"))
