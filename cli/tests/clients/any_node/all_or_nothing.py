"""A replica shows, and a failover keeps, all of a large transaction or none of it."""

import contextlib
import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor

from checks import check
from cluster import Cluster
from harness import require, wait_until
from keeping.data import send_all
from resp import Closed, Connection, encode

ONCE = {"timeout": 180, "shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
# Each transaction writes its number to the start of all keys of its kind.
NUMBERS = """local seen, numbers = {}, {}
for n = 0, ARGV[1] - 1 do
    local key = KEYS[1] .. n
    local start = redis.call('TYPE', key).ok == 'list' and redis.call('LINDEX', key, 0) or redis.call('GETRANGE', key, 0, 7)
    seen[tonumber(start:sub(1, 8)) or 0] = true
end
for number in pairs(seen) do table.insert(numbers, number) end
return numbers"""


def strings(length):
    return lambda keys, start: [("MSET", *(word for key in keys for word in (key, start.ljust(length))))]


def lists(keys, start):
    return [command for key in keys for command in (("RPUSH", f"{key}:new", *[start.ljust(1_000)] * 1_000), ("RENAME", f"{key}:new", key))]


def edits(keys, start):
    return [("SETRANGE", key, 0, start.ljust(9_000)) for key in keys]


# By kind: the number of keys, and the commands.
KINDS = {"long": (16, strings(1 << 20)), "medium": (512, strings(32 << 10)), "short": (5_000, strings(100)), "lists": (8, lists), "edits": (300, edits)}


def write(node, prefix, count, commands):
    """Until the node dies."""
    keys = [f"{prefix}{number}" for number in range(count)]
    with contextlib.suppress(OSError, Closed), node.connect(30) as link:
        for number in itertools.count(1):
            queue = [("MULTI",), *commands(keys, b"%8d" % number), ("EXEC",)]
            link.send(b"".join(encode(*command) for command in queue))
            for _ in queue:
                link.frame()


def whole_number(link, prefix, count, where):
    """That of the last transaction; 0 if there is none, or no answer."""
    numbers = link.call("EVAL_RO", NUMBERS, 1, prefix, count)
    if not isinstance(numbers, list):
        return 0
    require(len(numbers) == 1, f"{where}, {prefix} has parts of the transactions {numbers}")
    return numbers[0]


def kill_amid(cluster, prefix, count, commands):
    primary = cluster.owner_of(prefix)
    replica = next(node for node in cluster.nodes if node is not primary)
    with ThreadPoolExecutor(1) as pool, Connection(replica.replica_port, 30) as link:
        pool.submit(write, primary, prefix, count, commands)
        try:
            end = time.monotonic() + 60
            while whole_number(link, prefix, count, "at a replica") < 4:
                require(time.monotonic() < end, f"the replica does not get {prefix}")
            time.sleep(random.random() / 10)
        finally:
            primary.kill()
    with replica.connect(30) as link:
        wait_until(lambda: whole_number(link, prefix, count, "after the failover") >= 4, 30, "another node has taken over")
        link.ok("DEL", *(f"{prefix}{number}" for number in range(count)))
    require(not any(node.log_lines("parts of transactions") for node in cluster.live()), f"{prefix}: a failover is reported as inexact")
    primary.start()
    cluster.wait_ready()
    cluster.wait_still(replica, 0.3)


@check(**ONCE)
def on_one_hash_tag(context):
    with Cluster(context, 3, replicas=2, max_memory="256MiB") as cluster:
        for kind, how in KINDS.items():
            kill_amid(cluster, f"{{{kind}}}", *how)


@check(**ONCE)
def on_any_keys_of_the_layout_whole(context):
    with Cluster(context, 3, replicas=2, max_memory="256MiB", layout="whole") as cluster:
        for kind, how in KINDS.items():
            kill_amid(cluster, kind, *how)


@check(**ONCE)
def in_a_hash_that_does_not_fit_twice(context):
    """By many commands, and by one."""
    with Cluster(context, 2, max_memory="64MiB", eviction="noeviction") as cluster:
        primary = cluster.owner_of("hash")
        with primary.connect(30) as link, Connection(next(node for node in cluster.nodes if node is not primary).replica_port, 30) as replica:
            send_all(link, [*(("HSET", "hash", field, "a" * 1_000) for field in range(34_000)), ("WAIT", 1, 20_000)])
            for value, count in (b"b" * 1_000, 1), (b"c" * 1_000, 600):
                edits = [("HSET", "hash", *(word for field in range(start, start + count) for word in (field, value))) for start in range(0, 3_000, count)]
                send_all(link, [("MULTI",), *edits, ("EXEC",)])
                end = time.monotonic() + 20
                while (seen := set(replica.ok("HMGET", "hash", 0, 2_999))) != {value}:
                    require(len(seen) == 1 and None not in seen and time.monotonic() < end, "the replica has lost the hash, or has a part")
