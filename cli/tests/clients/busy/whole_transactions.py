"""A replica that is catching up has all writes of a transaction or none."""

import random

from checks import check
from cluster import Cluster
from harness import require, wait_until
from resp import encode

ACCOUNTS_COUNT = 1_000
MOVE = "redis.call('decr', KEYS[1]) redis.call('incr', KEYS[2])"
SUM = "local sum = 0 for _, value in ipairs(redis.call('mget', unpack(KEYS))) do sum = sum + (value or 0) end return sum"


def transfers(keys, chance):
    pairs = [chance.sample(keys, 2) for _ in range(3_000)]
    return b"".join(encode("EVAL", MOVE, 2, *pair) + encode("MULTI") + encode("DECR", pair[0]) + encode("INCR", pair[1]) + encode("EXEC")
                    for pair in pairs)


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def accounts_add_up_at_a_replica(context):
    with Cluster(context, 2, max_memory="128MiB", max_replica_lag_ms=2_000) as cluster:
        primary, replica = cluster.nodes
        tag = cluster.key_of(primary)
        keys, chance = [f"{{{tag}}}{number:0300}" for number in range(ACCOUNTS_COUNT)], random.Random(1)
        with primary.connect(30) as writer, replica.connect(30) as reader:
            reader.ok("READONLY")

            def has_caught_up(mark):
                total = reader.ok("EVAL_RO", SUM, len(keys), *keys)
                require(total == 0, f"the accounts add up to {total}")
                return reader.ok("GET", tag) == mark

            for mark in (b"1", b"2", b"3"):
                commands = encode("CLIENT", "REPLY", "OFF") + transfers(keys, chance) + encode("SET", tag, mark)
                # The script keeps the replica from applying anything.
                reader.send(encode("EVAL_RO", "for i = 1, 3e7 do end", 1, tag))
                writer.send(commands)
                reader.reply()
                wait_until(lambda mark=mark: has_caught_up(mark), 20, "the replica has all writes", 0)
