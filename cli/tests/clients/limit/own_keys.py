"""On a full server, a transaction makes room with old keys, not with those that it has just written."""

import os
import time

from checks import check
from cluster import Cluster
from flash.cold import existing, flash_flags, info, write
from harness import require
from keeping.data import frames, send_all
from resp import Connection

ONCE = {"shards": (1,), "only": "fulmar"}
SCRIPT = "for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end"


def writes(keys, value):
    yield "MULTI", [("MULTI",), *(("SET", key, value) for key in keys), ("EXEC",)]
    yield "hashes", [("MULTI",), *(("HSET", key, "field", value) for key in keys), ("EXEC",)]
    yield "SETRANGE", [("MULTI",), *(("SETRANGE", key, len(value), "x") for key in keys), ("EXEC",)]
    yield "MSET", [("MSET", *(word for key in keys for word in (key, value)))]
    streamed = [*((key, value * 11) for key in keys[:120]), *((key, value[:place]) for place, key in enumerate(keys[120:]))]
    yield "MULTI with long values", [("MULTI",), *(("SET", *pair) for pair in streamed), ("EXEC",)]
    yield "MSET with long values", [("MSET", *(word for pair in streamed for word in pair))]
    yield "MULTI with all sizes", [("MULTI",), *(("SET", key, (value * 3)[:int(20 * 1.006**place)]) for place, key in enumerate(keys)), ("EXEC",)]
    yield "a script", [("EVAL", SCRIPT, len(keys), *keys, value)]


def keeps_own_keys(context, **flags):
    """The new keys have one hash tag, or the older keys have. Only in a cluster does a tag decide the shard."""
    value = os.urandom(9_000)
    with Cluster(context, 1, replicas=0, shards=8, **flags) as cluster, cluster.nodes[0].connect(60) as link:
        for old, new in ("", "{new}"), ("{old}", ""):
            keys = [f"app:{new}key:{number}" for number in range(1_200)]
            for name, commands in writes(keys, value):
                send_all(link, [("FLUSHALL",), *(("SET", f"app:{old}old:{number}", os.urandom(30_000)) for number in range(2_500))])
                # Keys of the last 0.2 s count as new too.
                time.sleep(0.4)
                send_all(link, commands)
                missing = list(frames(link, (("EXISTS", key) for key in keys))).count(b":0\r\n")
                require(missing == 0, f"{name} has lost {missing} of {len(keys)} keys like {keys[0]}")


@check(timeout=120, **ONCE)
def a_transaction_that_is_larger_than_its_shard_keeps_its_keys(context):
    keeps_own_keys(context, max_memory="64MiB")


@check(timeout=120, **ONCE)
def a_transaction_in_a_full_share_keeps_its_keys(context):
    keeps_own_keys(context, max_memory="256MiB", shares="app PREFIX app: MAX 64MiB")


@check(timeout=120, **ONCE)
def a_burst_leaves_the_other_shards_their_keys_on_flash(context):
    numbers = range(12_000)
    with flash_flags(max_memory="64MiB") as flags, Cluster(context, 1, replicas=0, shards=8, **flags) as cluster, cluster.nodes[0].connect(60) as link:
        write(link, numbers)
        time.sleep(0.4)
        send_all(link, [("SET", f"{{new}}key:{number}", os.urandom(9_000)) for number in range(20_000)])
        existing(link, numbers)
        require(info(link, "evicted_keys") == 0, "new keys were evicted")


@check(timeout=120, **ONCE)
def a_transaction_reuses_the_memory_of_its_buffer(context):
    """The keys and the command that brings them don't both fit."""
    keys = [f"new:{number}" for number in range(2_400)]
    with context.serve(max_memory="16MiB", compression="off") as server, Connection(server.port, 60) as link:
        send_all(link, [("SET", number, os.urandom(3_000)) for number in range(6_000)])
        time.sleep(0.4)
        send_all(link, [("MULTI",), *(("SET", key, os.urandom(3_000)) for key in keys), ("EXEC",)])
        require((count := link.ok("EXISTS", *keys)) == len(keys), f"{count} of {len(keys)} are left")
