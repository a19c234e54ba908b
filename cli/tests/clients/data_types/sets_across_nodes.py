"""Intersections and differences of keys on several nodes, which are fetched in rounds."""

import itertools
import random

from checks import check
from cluster import Cluster
from harness import require
from redis_py import equal
from resp import Connection


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def same_as_on_one_server(context):
    with (context.serve() as server, Connection(server.port) as single, Cluster(context, 3) as cluster,
          cluster.nodes[0].connect() as link):
        def both(*args):
            replies = [one.call(*args) for one in (link, single)]
            equal(*(sorted(one) if args[0] in ("SINTER", "SDIFF") and isinstance(one, list) else str(one) for one in replies), f"{args[:6]}")

        tags, keys = itertools.cycle(map(cluster.key_of, cluster.nodes)), ["none"]
        for step in (1, 5, 7, 400):
            keys += [f"{{{next(tags)}}}s{step}", f"{{{next(tags)}}}z{step}"]
            both("SADD", keys[-2], *range(0, 1_000, step), f"only in {step}")
            both("ZADD", keys[-1], *(word for member in range(0, 1_000, step) for word in (member / 10 + step, member)))

        both("SINTER", keys[7], keys[1], keys[3])
        counts = b"".join(node.call("INFO", "commandstats") for node in cluster.nodes)
        require(b"cmdstat_smismember" in counts, "the large sets were read whole")
        for chosen in [*itertools.permutations(keys, 2), *itertools.combinations(keys[::-1], 3)]:
            both("SINTER", *chosen)
            both("SDIFF", *chosen)
            both("ZINTER", len(chosen), *chosen, "WITHSCORES")
            both("ZDIFF", len(chosen), *chosen, "WITHSCORES")
            both("ZINTERCARD", len(chosen), *chosen, "LIMIT", 150)
        equal([single.ok("SINTERCARD", 1, keys[1], "LIMIT", limit) for limit in (1, 600, 5_000)], [1, 600, 1_001], "limits")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_large_key_less_many_short_ones(context):
    """The short keys are not asked for each member of the large one; their own members are looked up instead."""
    generator = random.Random(context.seed)
    names = [b"", *(b"%d" % number for number in range(2_000)), *(b"a long common start %d" % number for number in range(2_000))]
    operands = {f"key:{index}": generator.sample(names, size) for index, size in enumerate([3_000, 750, 751, 1, *[20] * 40, 2_000])}
    left = sorted(set(operands["key:0"]).difference(*list(operands.values())[1:]))
    with (context.serve() as server, Connection(server.port) as single, Cluster(context, 2) as cluster,
          cluster.nodes[0].connect() as spread):
        for link in (single, spread):
            for key, members in operands.items():
                link.ok("SADD", key, *members)
                link.ok("ZADD", f"z{key}", *(word for member in members for word in (len(member), member)))
            equal(sorted(link.ok("SDIFF", *operands, "missing")), left, "SDIFF")
            ranked = [f"z{key}" if index % 3 == 0 else key for index, key in enumerate(operands)]
            equal(link.ok("ZDIFF", len(ranked), *ranked), sorted(left, key=len), "ZDIFF")
        equal(single.ok("SDIFFSTORE", "key:4", *operands), len(left), "SDIFFSTORE")
        equal(single.ok("SMISMEMBER", "key:4", *left), [1] * len(left), "the stored members")
