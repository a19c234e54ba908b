"""Shares with CONFIRM replicas whose replica is full before their primary."""

import contextlib
import itertools
import signal
from concurrent.futures import ThreadPoolExecutor

from checks import check
from cluster import Cluster
from cluster_data import is_error
from harness import require, wait_until
from keeping.nodes import ONCE
from limit.full_memory import pipeline
from redis_py import equal
from returning.setup import by_role

QUEUE, ACTIVE = "{t}:queue", "{t}:active"
# A job grows as it moves.
MOVE = "local job = redis.call('lpop', KEYS[1]) return job and redis.call('hset', KEYS[2], job:sub(1, 8), job .. job)"
PUSH = "return redis.call('rpush', KEYS[1], ARGV[1])"


def job(number):
    return b"%08d" % number + b"." * 1_000


def run_until_refused(link, commands, depth):
    """Returns how many have succeeded."""
    done_count = 0
    while True:
        replies = pipeline(link, list(itertools.islice(commands, depth)))
        errors = [reply for reply in replies if not isinstance(reply, int) and reply != b"OK"]
        done_count += len(replies) - len(errors)
        if errors:
            equal([error for error in errors if "OOM" not in str(error)], [], "errors other than OOM")
            return done_count


@contextlib.contextmanager
def crowded_replica(context, **flags):
    """The replica of `{t}` also holds 16 MB that its primary does not hold. Yields the key that has them, too."""
    with Cluster(context, 3, max_memory="48MiB", **flags) as cluster:
        cluster.wait_still(cluster.nodes[0], 1)
        primary, replica, third = by_role(cluster, QUEUE)
        ballast = next(key for key in map("{{{}}}:ballast".format, range(99)) if by_role(cluster, key)[2] is primary)
        with third.connect(30) as link:
            for _ in range(160):
                link.ok("RPUSH", ballast, *map(job, range(100)))
        yield cluster, primary, replica, ballast


@check(timeout=150, shards=(1, 2), only="fulmar")
def producers_are_refused_and_no_moved_job_is_lost(context):
    for flags in (
        {"eviction": "noeviction", "share": "default CONFIRM replicas"},
        {"eviction": "noeviction", "share": "jobs PREFIX { MAX 28MiB CONFIRM replicas"},
        {"share": "jobs PREFIX { MAX 75% POLICY noeviction CONFIRM replicas"},
    ):
        with crowded_replica(context, **flags) as (cluster, primary, replica, _), primary.connect(30) as link:
            count = run_until_refused(link, (("RPUSH", QUEUE, job(number)) for number in itertools.count()), 200)
            require(count > 8_000, f"only {count} jobs fit with {flags}")
            count += run_until_refused(link, (("EVAL", PUSH, 1, QUEUE, job(number)) for number in itertools.count(99_000)), 20)
            for store in (
                [("SET", "{t}", 1)], [("MULTI",), ("DEL", QUEUE), ("SET", "{t}", job(0) * 100), ("EXEC",)],
                [("EVAL", "redis.call('incr', KEYS[1]) redis.call('rpush', ARGV[1], ARGV[2])", 1, "cache{t}", QUEUE, job(0) * 100)],
            ):
                require("OOM" in str(reply := pipeline(link, store)[-1]), f"{store} got {reply} with {flags}")
            equal(link.call("LMOVE", QUEUE, QUEUE, "LEFT", "RIGHT"), job(0), "a move")
            moved_count = run_until_refused(link, itertools.repeat(("EVAL", MOVE, 2, QUEUE, ACTIVE)), 50)
            require(moved_count > 100, f"only {moved_count} jobs were moved with {flags}")
            equal([link.call("EVAL", "return #redis.call('rpop', KEYS[1])", 1, QUEUE), len(link.ok("RPOP", QUEUE))], [1_008] * 2, "pops")
            primary.kill()
            wait_until(lambda replica=replica: len(replica.status()["members"]) == 2, 15, "the replica takes over", 0.1)
            equal([replica.call("HLEN", ACTIVE), replica.call("LLEN", QUEUE)], [moved_count, count - moved_count - 2], f"jobs with {flags}")
            for node in cluster.live():
                node.kill()


@check(timeout=100, shards=(1, 2), only="fulmar")
def long_writes_at_the_same_time_do_not_overrun_the_replica(context):
    def push(node, length):
        with node.connect(30) as link:
            return run_until_refused(link, itertools.repeat(("RPUSH", QUEUE, b"." * length)), 20_000_000 // length)

    for length, clients_count in (100_000, 1), (2_000_000, 3):
        with crowded_replica(context, eviction="noeviction", share="default CONFIRM replicas") as (_, primary, _, _), ThreadPoolExecutor(3) as pool:
            count = sum(pool.map(push, [primary] * clients_count, [length] * clients_count))
            require(count * length > 20_000_000, f"only {count} values of {length} bytes fit")
            equal([primary.call("LLEN", QUEUE), len(primary.call("LPOP", QUEUE))], [count, length], "the queue")


@check(timeout=60, **ONCE)
def a_transaction_with_a_script_is_refused_whole(context):
    with crowded_replica(context, eviction="noeviction", share="default CONFIRM replicas") as (_, primary, _, _), primary.connect(30) as link:
        run_until_refused(link, itertools.repeat(("RPUSH", QUEUE, job(0))), 200)
        # Arguments of many sizes make the script's own estimate far larger than the transaction.
        push = ("EVAL", PUSH, 1, QUEUE, job(0), *(b"." * (40 << power) for power in range(8)))
        while isinstance(reply := pipeline(link, [("MULTI",), ("INCR", "{t}"), push, ("EXEC",)])[-1], list):
            require(isinstance(reply[1], int), f"it is torn: {reply}")
        require("OOM" in reply, f"it gets {reply}")


@check(timeout=60, **ONCE)
def an_equal_replica_refuses_nothing_that_its_primary_takes(context):
    flags = {"layout": "whole", "eviction": "noeviction", "share": "jobs PREFIX { MAX 20MiB CONFIRM replicas"}
    with Cluster(context, 2, **flags) as cluster, by_role(cluster, QUEUE)[0].connect(30) as link:
        for store, remove in [("SET", "DEL"), ("RPUSH", "LPOP")] * 6:
            link.ok(store, QUEUE, b"." * 12_000_000)
            link.ok(remove, QUEUE)
        link.ok("MSET", "{t}:lock", "a", "{t}:taken", 0)
        run_until_refused(link, itertools.repeat(("RPUSH", QUEUE, job(0))), 200)
        for count in range(1, 50):
            replies = pipeline(link, [("SET", "{t}:lock", "b", "XX"), ("MULTI",), ("LPOP", QUEUE), ("INCR", "{t}:taken"), ("EXEC",)])
            equal([replies[0], replies[-1]], [b"OK", [job(0), count]], "a worker's replies")


@check(timeout=60, shards=(1, 2), only="fulmar")
def writes_go_on_when_the_replica_has_room_again(context):
    with crowded_replica(context, eviction="noeviction", share="default CONFIRM replicas") as (_, primary, _, ballast), primary.connect(30) as link:
        keys = [f"{{t}}:{number}" for number in range(50_000)]
        for make_room in [("LTRIM", ballast, 5_000, -1)], [("DEL", key) for key in keys[:9_000:2]]:
            run_until_refused(link, (("SET", key, job(0)) for key in keys), 200)
            pipeline(link, make_room)
            wait_until(lambda: link.call("SET", "{t}", 1) == b"OK", 10, f"a write is taken after {make_room[0]}", 0.05)


@check(timeout=60, **ONCE)
def a_share_that_is_full_at_the_replica_stops_no_other(context):
    with crowded_replica(context, eviction="noeviction", share="jobs PREFIX { MAX 20MiB CONFIRM replicas") as (_, primary, _, _), primary.connect(30) as link:
        for name in "early", "late":
            link.ok("SHARE", "SET", name, "PREFIX", name, "MAX", "4MiB", "CONFIRM", "replicas")
        run_until_refused(link, itertools.repeat(("RPUSH", QUEUE, job(0))), 200)
        equal([link.call("SET", f"{name}{{t}}", 1) for name in ("early", "late", "other")], [b"OK"] * 3, "their writes")
        require(is_error(link.call("RPUSH", QUEUE, job(0)), "OOM"), "the full share takes a write")


@check(timeout=120, **ONCE)
def workers_go_on_while_the_new_copies_of_a_drain_do_not_fit(context):
    queues = [f"{{{number}}}" for number in range(100)]
    with Cluster(context, 3, max_memory="32MiB", eviction="noeviction", share="default CONFIRM replicas") as cluster:
        first, second, leaver = cluster.nodes
        cluster.wait_still(first, 1)
        with first.connect(30) as link:
            for queue, _ in itertools.product(queues, range(3)):
                link.ok("RPUSH", queue, *map(job, range(100)))
            leaver.server.signal(signal.SIGTERM)
            wait_until(lambda: all("memory" in str(node.status()["waiting_for"]) for node in (first, second)), 15, "the others are full")
            for queue in queues:
                equal(link.call("LMOVE", queue, queue, "LEFT", "RIGHT"), job(0), f"a move in {queue}")
            for queue, _ in itertools.product(queues, range(2)):
                equal(len(link.ok("LPOP", queue, 100)), 100, f"jobs from {queue}")
            # Now the copies fit.
            equal(leaver.server.wait(15), 0, "the exit code")
            for queue in queues:
                equal(link.call("RPOP", queue), job(0), f"the last job of {queue}")
        cluster.verify()
