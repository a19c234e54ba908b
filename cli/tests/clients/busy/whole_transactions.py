"""A replica that is catching up has all writes of a transaction or none."""

import concurrent.futures
import random

from checks import check
from cluster import Cluster
from harness import require, wait_until
from resp import encode

ACCOUNTS_COUNT = 2_000
MOVE = "redis.call('decr', KEYS[1]) redis.call('incr', KEYS[2])"
# Keeps the replica from applying anything, so that it lags.
STALL = "for i = 1, 2e7 do end"
SUM = """local sum = 0
for number = 0, ARGV[2] - 1 do sum = sum + (redis.call('get', ARGV[1] .. number) or 0) end
return sum"""


def transfers(keys, chance):
    pairs = [chance.sample(keys, 2) for _ in range(15_000)]
    return b"".join(encode("EVAL", MOVE, 2, *pair) + encode("MULTI") + encode("DECR", pair[0]) + encode("INCR", pair[1]) + encode("EXEC")
                    for pair in pairs)


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def accounts_add_up_at_a_replica(context):
    with Cluster(context, 2, max_memory="128MiB", max_replica_lag_ms=2_000) as cluster, concurrent.futures.ThreadPoolExecutor(1) as pool:
        primary, replica = cluster.nodes
        tag = cluster.key_of(primary)
        prefix = f"{{{tag}}}" + "x" * 100
        keys, chance = [f"{prefix}{number}" for number in range(ACCOUNTS_COUNT)], random.Random(1)
        with primary.connect(30) as writer, replica.connect(30) as reader:
            reader.ok("READONLY")

            def has_caught_up():
                reader.send(encode("EVAL_RO", STALL, 1, tag) + encode("EVAL_RO", SUM, 1, tag, prefix, ACCOUNTS_COUNT) * 20)
                _, *totals = [reader.reply() for _ in range(21)]
                require(set(totals) == {0}, f"the accounts add up to {totals}")
                return reader.ok("EXISTS", tag)

            pool.submit(writer.send, encode("CLIENT", "REPLY", "OFF") + transfers(keys, chance) + encode("SET", tag, 1))
            wait_until(has_caught_up, 60, "the replica has all writes", 0)
