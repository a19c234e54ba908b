"""Intersections and differences of keys on several nodes, which are fetched in rounds."""

import itertools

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
