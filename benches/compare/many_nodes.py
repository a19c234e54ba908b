#!/usr/bin/env python3
"""Runs a large local cluster (one shard per node, 2 replicas) through startup, idling, kills and a rolling restart.

    many_nodes.py --nodes 50
    many_nodes.py --nodes 100 --steps idle,kill1

The cluster has settled when all nodes are ready and hear each other in one epoch that has no missing copies and then
lasts for 2 s, which are not counted. Before each fault a key is written to each range and confirmed by WAIT. The exit
code is 1 if a key that had a surviving copy is lost, or if something takes longer than `--patience`.
"""

import argparse
import contextlib
import itertools
import random
import signal
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "cli/tests/clients"))

from checks import Configuration, Context
from cluster import NO_ANSWER, RANGE_SLOTS, SLOTS, Cluster, Node, slot_of
from cluster_data import is_error, read_all, value_of, write_all
from cluster_load import keys_of_ranges
from harness import cpu_ns, raise_nofile_limit, require, rss_bytes, wait_until

REPLICAS = 2
# One more than the number of nodes killed at once.
JOIN_TARGETS = 6
STILL_SECONDS = 2
STEPS = ("idle", "kill1", "kill5", "rolling")


def info_of(node: Node) -> dict[str, str]:
    """INFO cluster; empty if the node does not answer."""
    with contextlib.suppress(*NO_ANSWER):
        return node.info("cluster")
    return {}


def is_whole(node: Node) -> bool:
    """Whether the node is ready and reports no missing copy."""
    with contextlib.suppress(*NO_ANSWER):
        return node.is_ready() and node.metrics()["fulmar_cluster_shortage_copies"] == 0
    return False


class Bench:
    """The steps, on one cluster."""

    def __init__(self, cluster: Cluster, patience: float, seed: int) -> None:
        self.cluster, self.patience, self.random = cluster, patience, random.Random(seed)
        self.nodes: list[Node] = cluster.nodes
        self.keys: list[bytes] = keys_of_ranges(range(SLOTS // RANGE_SLOTS), 1)
        self.lost = 0

    def agreed_epoch(self) -> str | None:
        """The epoch in which all nodes are ready, or None. Stops at the first node that is not."""
        wanted = {"cluster_epoch": info_of(self.nodes[0]).get("cluster_epoch"), "cluster_ready": "1",
                  "cluster_provisional": "0", "cluster_members_heard": str(len(self.nodes))}
        agree = all(wanted.items() <= info_of(node).items() for node in self.nodes)
        return wanted["cluster_epoch"] if agree and is_whole(self.nodes[0]) else None

    def settle(self) -> str:
        """Waits until the cluster has settled; says how long that took."""
        began = since = time.monotonic()
        epoch = None
        while epoch is None or time.monotonic() < since + STILL_SECONDS:
            require(time.monotonic() < began + self.patience, f"not settled within {self.patience} s")
            time.sleep(0.25)
            if (now := self.agreed_epoch()) != epoch:
                epoch, since = now, time.monotonic()
        return f"settled {since - began:.1f} s after the last start, in epoch {epoch}"

    def start(self, nodes: list[Node]) -> None:
        """Starts nodes at once."""
        began = time.monotonic()
        for node in nodes:
            node.start(wait=False)
        print(f"{len(nodes)} started in {time.monotonic() - began:.1f} s: {self.settle()}", flush=True)

    def idle(self, seconds: float) -> None:
        """Measures CPU time without client requests."""
        epoch = self.agreed_epoch()
        before = [cpu_ns(node.pid) for node in self.nodes]
        time.sleep(seconds)
        shares = [(cpu_ns(node.pid) - ns) / 1e9 / seconds for node, ns in zip(self.nodes, before)]
        print(f"idle for {seconds:g} s: {sum(shares) / len(shares):.2%} of a core a node, at most {max(shares):.2%}; "
              f"at most {max(rss_bytes(node.pid) for node in self.nodes) >> 20} MiB; "
              f"epoch {epoch} to {self.agreed_epoch()}", flush=True)

    def missing(self, node: Node) -> set[bytes]:
        """Reads through one node until no key gives an error; returns the keys that lost their value."""
        keys, end = self.keys, time.monotonic() + self.patience
        found: dict[bytes, object] = {}
        while True:
            found.update(read_all(self.cluster, keys, node))
            keys = [key for key in keys if is_error(found[key])]
            if not keys:
                return {key for key in self.keys if found[key] != value_of(key)}
            require(time.monotonic() < end, f"{len(keys)} keys do not answer: {found[keys[0]]}")
            time.sleep(0.02)

    def kill(self, count: int) -> None:
        """Kills random nodes at once, and starts them again."""
        write_all(self.cluster, self.keys, wait=REPLICAS)
        asked, *victims = self.random.sample(self.nodes, count + 1)
        slots = {slot for first, last, primary, replicas in self.cluster.map()
                 if {primary, *replicas} <= set(victims) for slot in range(first, last + 1)}
        without_copy = {key for key in self.keys if slot_of(key) in slots}
        missing = self.missing(asked)
        began = time.monotonic()
        for node in victims:
            node.signal(signal.SIGKILL)
        for node in victims:
            node.server.wait(self.patience)
        missing |= self.missing(asked)
        print(f"{count} killed: all keys answer after {time.monotonic() - began:.2f} s; "
              f"{len(missing - without_copy)} of {len(self.keys)} lost, and {len(missing & without_copy)} of the "
              f"{len(without_copy)} whose copies were all killed", flush=True)
        self.start(victims)
        if later := self.missing(asked) - missing:
            print(f"{len(later)} more keys lost after their return", flush=True)
        self.lost += len((missing | later) - without_copy)

    def rolling(self) -> None:
        """Restarts each node as described in docs/tasks/upgrade.md."""
        write_all(self.cluster, self.keys, wait=REPLICAS)
        times = [time.monotonic()]
        for node in self.nodes:
            node.signal(signal.SIGTERM)
            require(node.server.wait(self.patience) == 0, f"{node} failed:\n{node.server.log_tail()}")
            node.start()
            wait_until(lambda node=node: is_whole(node), self.patience, f"{node} is ready and no copy is missing", 0.1)
            times.append(time.monotonic())
        settled, lost = self.settle(), len(self.missing(self.nodes[0]))
        print(f"rolling restart: {times[-1] - times[0]:.1f} s, at most "
              f"{max(end - start for start, end in itertools.pairwise(times)):.1f} s a node; "
              f"{lost} of {len(self.keys)} keys lost; {settled}", flush=True)
        self.lost += lost

    def describe(self) -> None:
        """Prints which nodes are in which state."""
        states: dict[str, list[int]] = {}
        for node in self.nodes:
            info, names = info_of(node), ("epoch", "members", "members_heard", "ready", "provisional")
            state = ", ".join(f"{name} {info.get('cluster_' + name)}" for name in names)
            states.setdefault(state if node.is_running else "not running", []).append(node.index)
        for state, numbers in states.items():
            print(f"  {state}: nodes {numbers}")


def main() -> int:
    """Runs the steps that are asked for."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--fulmar", type=Path, default=Path(__file__).resolve().parents[2] / "target/release/fulmar")
    parser.add_argument("--nodes", type=int, default=50)
    parser.add_argument("--steps", default=",".join(STEPS), help="default: %(default)s")
    parser.add_argument("--bootstrap-expect", type=int, help="default: the first node starts without --join")
    parser.add_argument("--idle-seconds", type=float, default=10)
    parser.add_argument("--patience", type=float, default=120, help="seconds for each wait")
    parser.add_argument("--seed", type=int, default=1, help="chooses who is killed")
    options = parser.parse_args()
    steps = options.steps.split(",")
    if not set(steps) <= set(STEPS):
        parser.error(f"the steps are {', '.join(STEPS)}")
    if options.nodes < (11 if "kill5" in steps else 3):
        parser.error("a majority must survive: 3 nodes at least, 11 for kill5")
    raise_nofile_limit(16_384)
    context = Context(str(options.fulmar.resolve()), None, Configuration(1, "borrow"), True, options.seed)
    with Cluster(context, options.nodes, replicas=REPLICAS, start=False, rebuild_delay=None,
                 max_memory="64MiB", bootstrap_expect=options.bootstrap_expect) as cluster:
        cluster.flags["join"] = ",".join(node.join_address for node in cluster.nodes[:JOIN_TARGETS])
        if not options.bootstrap_expect:
            cluster.nodes[0].flags["join"] = None
        bench = Bench(cluster, options.patience, options.seed)
        try:
            bench.start(cluster.nodes)
            cluster.nodes[0].flags.clear()
            for step in steps:
                if step == "idle":
                    bench.idle(options.idle_seconds)
                elif step == "rolling":
                    bench.rolling()
                else:
                    bench.kill(int(step.removeprefix("kill")))
        except NO_ANSWER as error:
            print(error)
            bench.describe()
            return 1
        finally:
            for node in cluster.live():
                node.kill()
    return 1 if bench.lost else 0


if __name__ == "__main__":
    sys.exit(main())
