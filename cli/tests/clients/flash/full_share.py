"""Large writes to a share at its maximum lose no keys while the flash file has room."""

import contextlib
import os
import time

from checks import check
from cluster import Cluster
from flash.cold import flash_flags, info
from harness import require, wait_until
from keeping.data import send_all
from resp import Connection
from shares.tenants import listed

ONCE = {"shards": (4,), "only": "fulmar"}
SET_ALL = "for place, key in ipairs(KEYS) do redis.call('SET', key, ARGV[place]) end"
FLAGS = {"max_memory": "96MiB", "shares": "app PREFIX app: MAX 24MiB"}
# The neighbour's keys leave the share only a few MiB.
TIGHT = {"max_memory": "48MiB", "shares": "app PREFIX app: MAX 10MiB;kept PREFIX kept: MIN 36MiB", "compression": "off"}


def pairs(prefix, count, length=3_000):
    return [(f"{prefix}:{number}", os.urandom(length)) for number in range(count)]


def mset(prefix, count):
    return ("MSET", *(word for pair in pairs(prefix, count) for word in pair))


@contextlib.contextmanager
def full_share(context, count=9_000, length=3_000):
    with flash_flags(**FLAGS) as flags, context.serve(**flags) as server, Connection(server.port, 60) as link:
        send_all(link, [("SET", *pair) for pair in pairs("app:old", count, length)])
        yield link


@check(timeout=120, **ONCE)
def large_writes_of_each_kind_evict_nothing(context):
    with full_share(context) as link:
        link.ok("SET", "source", os.urandom(6 << 20))
        for commands in ([("MULTI",), ("INCR", "counter"), mset("app:a", 4_000), ("EXEC",)], [mset("app:b", 4_000)],
                         [("SETRANGE", "app:range", 6 << 20, "x"), ("DEL", "app:range")], [("COPY", "source", "app:copy"), ("DEL", "app:copy")]):
            send_all(link, commands)
            require(info(link, "evicted_keys") == 0, f"{commands[0][0]} has evicted {info(link, 'evicted_keys')} keys")
        wait_until(lambda: listed(link)["app"]["bytes"] <= 24 << 20, 20, "the share is back at its maximum")


@check(timeout=120, shards=(2,), only="fulmar")
def a_transaction_that_edits_values_on_flash_evicts_nothing(context):
    with flash_flags(max_memory="32MiB") as flags, context.serve(**flags) as server, Connection(server.port, 60) as link:
        old = pairs("old", 35_000, 1_500)
        send_all(link, [("SET", *pair) for pair in old])
        plain, selecting = [("MULTI",)], [("SELECT", 1), ("MULTI",), ("SELECT", 0)]
        for lap, start in enumerate([plain, plain, selecting, selecting]):
            edited = old[4_500 * lap:][:4_500]
            send_all(link, [*start, *(("APPEND", key, "x") for key, _ in edited), ("EXEC",)])
            require(info(link, "evicted_keys") == 0, f"{info(link, 'evicted_keys')} keys were evicted")
            require(all(link.ok("GET", key) == value + b"x" for key, value in edited[::50]), "an edit is missing")


@check(timeout=120, **ONCE)
def a_write_that_stores_nothing_there_costs_the_share_nothing(context):
    """These values are too short for flash."""
    with full_share(context, 50_000, 300) as link:
        send_all(link, [("MSET", "app:old:0", "new", *mset("other", 2_500)[1:]), ("MSETNX", *mset("app:new", 2_500)[1:], "app:old:0", "x")])
        require(link.ok("DBSIZE") == 52_500, f"{link.ok('DBSIZE')} keys are left")


@check(timeout=120, **ONCE)
def a_long_value_stays_while_the_share_shrinks(context):
    with full_share(context) as link:
        for lap in range(4):
            link.ok("SET", "app:long", os.urandom(15 << 20))
            time.sleep(0.5)
            require(link.ok("DEL", "app:long") == 1, f"lap {lap}: the newest key was evicted")
            require(info(link, "evicted_keys") == 0, f"lap {lap}: {info(link, 'evicted_keys')} keys were evicted")
            send_all(link, [("SET", *pair) for pair in pairs(f"app:{lap}", 6_000)])


@check(timeout=120, **ONCE)
def keys_on_flash_stay_while_buffers_take_most_of_the_share(context):
    """The neighbour's last writes need pages too."""
    with flash_flags(**TIGHT) as flags, context.serve(**flags) as server, Connection(server.port, 60) as link:
        send_all(link, [("SET", *pair) for pair in pairs("kept:old", 62_000, 450) + pairs("app:old", 6_000)])
        for lap in range(3):
            time.sleep(0.3)
            send_all(link, [mset(f"app:{lap}", 1_500), *(("SET", *pair) for pair in pairs(f"kept:{lap}", 100))])
        require(info(link, "evicted_keys") == 0, f"{info(link, 'evicted_keys')} keys were evicted")


@check(timeout=120, **ONCE)
def keys_on_flash_stay_while_a_transaction_is_open(context):
    with flash_flags(**TIGHT) as flags, context.serve(**flags) as server, Connection(server.port, 60) as link, Connection(server.port, 60) as other:
        send_all(link, [("SET", *pair) for pair in pairs("kept:old", 62_000, 450) + pairs("app:old", 40_000, 1_000)])
        send_all(other, [("MULTI",), *(("SET", *pair) for pair in pairs("app:new", 1_400))])
        for lap in range(10):
            time.sleep(1)
            send_all(link, [("SET", *pair) for pair in pairs(f"app:{lap}", 300, 1_000)])
        other.ok("EXEC")
        require(info(link, "evicted_keys") == 0, f"{info(link, 'evicted_keys')} keys were evicted")


@check(timeout=120, shards=(1,), only="fulmar")
def keys_on_flash_stay_at_a_replica_that_forwards_a_large_script(context):
    with Cluster(context, 2, start=False, shards=2, layout="whole", flash_size="256MiB", **TIGHT) as cluster:
        for node in cluster.nodes:
            node.flags["flash_dir"] = f"{node.directory}/flash"
        cluster.start()
        with cluster.nodes[0].connect(60) as link, cluster.nodes[1].connect(60) as other:
            send_all(link, [("SET", *pair) for pair in pairs("kept:old", 65_000, 450) + pairs("app:old", 6_000)])
            for lap, one in enumerate((link, other) * 2):
                keys, values = zip(*pairs(f"app:{lap}", 1_150), strict=True)
                send_all(one, [("EVAL", SET_ALL, len(keys), *keys, *values), ("WAIT", 1, 9_000)])
            evicted = [info(one, "evicted_keys") for one in (link, other)]
            require(evicted == [0, 0], f"keys were evicted: {evicted}")


@check(timeout=120, shards=(1,), only="fulmar")
def a_replica_keeps_large_transactions_too(context):
    with Cluster(context, 2, start=False, shards=2, flash_size="256MiB", **FLAGS) as cluster:
        for node in cluster.nodes:
            node.flags["flash_dir"] = f"{node.directory}/flash"
        cluster.start()
        with cluster.nodes[0].connect(60) as link, cluster.nodes[1].connect() as other:
            for lap in range(6):
                send_all(link, [mset(f"app:{{tag}}{lap}", 2_500), ("WAIT", 1, 9_000)])
            skipped = [info(one, "flash_skipped") for one in (link, other)]
            require(skipped == [0, 0], f"values were evicted: {skipped}")
