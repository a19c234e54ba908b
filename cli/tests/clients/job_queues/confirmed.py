"""Unmodified BullMQ, Sidekiq and redis-py's Lock go through kills and cuts, with `default CONFIRM replicas`."""

import contextlib
import itertools
import random
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import redis
from checks import check
from cluster import Cluster
from cluster_clients import npm_folder
from cluster_network import Network
from harness import Server, require, wait_until
from job_queues.workers import HERE, require_libraries
from returning.setup import by_role

LOCK, TTL, HELD = "lock:{jobs}", 3, 0.05
STRUCK_KEYS = (LOCK, "queue:default")


def spawn(library, action, node, *args):
    commands = {
        "bullmq": ["node", f"{HERE}/jobs.cjs", npm_folder(), action, str(node.port)],
        "sidekiq": ["sidekiq", "-c", "2", "-r", f"{HERE}/jobs.rb"] if action == "work" else ["ruby", f"{HERE}/jobs.rb"],
    }
    return Server.spawn(["env", f"SERVER={node.host}", f"PORT={node.port}", *commands[library], *map(str, args)])


def numbers(word, *processes):
    return {number for one in processes for number in re.findall(rf"{word} (\d+)\n", one.output("stdout"))}


def contend(node, is_over):
    """Returns the times for which it has held the lock."""
    client, spans = redis.Redis(node.host, node.port, socket_timeout=5), []
    while not is_over.wait(0.03):
        with contextlib.suppress(redis.RedisError):
            lock, asked = client.lock(LOCK, timeout=TTL), time.monotonic()
            if lock.acquire(blocking=False):
                got = time.monotonic()
                time.sleep(HELD)
                spans.append((got, min(time.monotonic(), asked + TTL)))
                lock.release()
    return [(start, end) for start, end in spans if start < end]


def strike(cluster, generator):
    victim = by_role(cluster, generator.choice(STRUCK_KEYS))[generator.choice((0, 0, 0, 1))]
    if generator.random() < 0.5:
        victim.kill()
        time.sleep(generator.uniform(0, 2))
        victim.start()
    else:
        cluster.network.partition([victim.index], [node.index for node in cluster.nodes if node is not victim])
        time.sleep(generator.uniform(0.5, 3))
        cluster.network.heal()


def lose_nothing(context, layout):
    """Each node has producers and wants the lock. The workers use one that only votes, since a job that BRPOP has taken dies with its node."""
    require_libraries()
    npm_folder()
    generator, is_over, owners = random.Random(context.seed), threading.Event(), 3 if layout == "spread" else 1
    flags = {"layout": layout, "eviction": "noeviction", "share": "default CONFIRM replicas"}
    with Cluster(context, 4, network=Network(), replicas=2, start=False, **flags) as cluster, ThreadPoolExecutor(3) as pool:
        *holders, voter = cluster.nodes
        voter.flags["vote_only"] = True
        for node in cluster.nodes:
            node.start()
        cluster.wait_ready(60, owners=owners)
        workers = {name: spawn(name, "work", voter) for name in ("bullmq", "sidekiq")}
        producers = {name: [spawn(name, "keep-adding", node, node.index * 10**6) for node in holders] for name in workers}
        contenders = [pool.submit(contend, node, is_over) for node in holders]
        try:
            wait_until(lambda: all(numbers("done", one) for one in workers.values()), 90, "the workers work", 0.5)
            for _ in range(50 if context.long else 4):
                strike(cluster, generator)
                cluster.wait_ready(60, owners=owners)
                time.sleep(1)
        finally:
            is_over.set()
        added = {name: numbers("added", *all_of_it) for name, all_of_it in producers.items()}
        for one in itertools.chain(*producers.values()):
            one.kill()
        spans = sorted(span for one in contenders for span in one.result())
        overlaps = sum(later[0] < earlier[1] for earlier, later in itertools.pairwise(spans))
        # BullMQ needs a minute to find a job whose worker has got an error.
        until = time.monotonic() + 100
        while (lost := sum(len(added[name] - numbers("done", workers[name])) for name in workers)) and time.monotonic() < until:
            time.sleep(1)
        context.note(f"confirmed jobs: { {name: len(jobs) for name, jobs in added.items()} }; the lock was held {len(spans)} times")
        require(lost == overlaps == 0 and len(spans) > 10, f"{lost} jobs are lost, and the lock had two holders {overlaps} times")


@check(timeout=400, shards=(1,), only="fulmar")
def in_spread(context):
    lose_nothing(context, "spread")


@check(timeout=400, shards=(2,), dispatch=("borrow",), only="fulmar")
def in_whole(context):
    lose_nothing(context, "whole")
