"""In the layout `whole`, each of three nodes answers as one redis-server does."""

import random
import re
from functools import partial

import differential
import random_commands
from checks import check
from cluster import Cluster
from harness import require
from redis_py import equal

ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
# Unlike the referee, a node has a replica and commands for its operators.
HAS_CLUSTER = re.compile(r"\b(CLUSTER|READONLY|READWRITE|ASKING|WAIT|ROLE)\b", re.IGNORECASE)
# A script runs at the primary, and counts the subscribers there.
COUNTS_SUBSCRIBERS = re.compile(r"EVAL.*\b(PUBLISH|PUBSUB)\b")


@check(timeout=400, **ONCE)
def cases(context):
    """The differential cases through the primary, the replica and the standby."""
    generator, differences = random.Random(context.seed), []
    kept = [case for case in differential.all_cases() if not any(HAS_CLUSTER.search(step.text) for step in case.steps)]
    with context.serve_referee(max_memory="256MiB") as server, Cluster(context, 3, max_memory="256MiB", layout="whole") as cluster:
        referee, (primary,) = differential.Side(server.port), cluster.owners()
        for node in cluster.nodes:
            subject = differential.Side(node.port)
            for number, case in enumerate(kept, node.index):
                if node is not primary and any(COUNTS_SUBSCRIBERS.search(step.text) for step in case.steps):
                    continue
                run, how = [(differential.run_stepwise, 2), (differential.run_stepwise, 3), (differential.run_pipelined, generator)][number % 3]
                differences += differential.run_undisturbed(context, case, partial(run, case, referee, subject, how))
            subject.end()
        cluster.verify()
    context.note(f"{len(kept)} of {len(differential.all_cases())} cases at each node, {len(differences)} differences")
    require(not differences, "\n".join(differences[:20]))


@check(timeout=120, **ONCE)
def random_pipelines(context):
    """One connection to each node, in several databases. Afterwards the replica has the same."""
    with Cluster(context, 3, layout="whole") as cluster:
        for node in cluster.nodes:
            equal((node.info("server")["redis_mode"], node.info("cluster")["cluster_enabled"]), ("standalone", "0"), "INFO")
            equal(node.call("CLUSTER", "SLOTS"), "ERR This instance has cluster support disabled", "the map")
        ports = [node.port for node in cluster.nodes]
        total = random_commands.run_rounds(context, 2 + context.seed % 2, context.seed, 20_000 if context.long else 600, ports)
        cluster.verify()
    context.note(f"{total} commands, seed {context.seed}")
