"""A failover among equal nodes that are full and may evict nothing loses no key for its new TTL."""

import random
import sys

from checks import check
from cluster import Cluster
from cluster_data import by_owner, is_error, pipeline
from harness import require, wait_until

ONCE = {"timeout": 120, "shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
FULL = {"max_memory": "32MiB", "eviction": "noeviction"}
BATCH = 500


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


def require_keys_after(context, layout, write, change):
    """Fills a primary, changes all its keys, and kills it. Each key must then still exist."""
    with Cluster(context, 3, layout=layout, **FULL) as cluster:
        # One hash tag, so that one replica has all keys.
        keys = [f"k{{a}}{number:06}" if layout == "spread" else f"k{number:06}" for number in range(150_000)]
        (primary,) = by_owner(cluster, [keys[0].encode()])
        with primary.connect(30) as link:
            keys = fill(link, write, keys)
            for some in batches(keys):
                pipeline(link, [change(key) for key in some])
                link.call("WAIT", 1, 10)
            link.call("WAIT", 1, 1000)
        primary.kill()
        with cluster.live()[0].connect(30) as link:
            wait_until(lambda: not is_error(link.call("DEL", keys[0] + "-")), 30, "the failover")
            lost = len(keys) - sum(link.ok("EXISTS", *some) for some in batches(keys))
        require(lost == 0, f"{lost} of {len(keys)} keys are lost")


@check(**ONCE)
def keys_that_get_a_ttl_survive(context):
    for layout in ("spread", "whole"):
        require_keys_after(context, layout, string, lambda key: ("EXPIRE", key, 900))


@check(**ONCE)
def small_collections_that_get_a_ttl_survive(context):
    require_keys_after(context, "spread", lambda key: ("RPUSH", key, *(random.randbytes(56) for _ in range(4))),
                       lambda key: ("EXPIRE", key, 900))


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="full_replicas"))
