#!/usr/bin/env python3
"""Compares a full cluster's hit ratio with that of one ideal LRU list, through a rolling restart, joins, a drain and a rebuild.

A client reads keys by zipf and stores those that miss. The list gets the same keys. It grows when a join begins, and shrinks only when
the copies of a removed node are rebuilt. The exit code is 1 if it leads by more than two points in any ten seconds.
"""

import argparse
import itertools
import os
import random
import sys
import time
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from drill import ITEM_BYTES, ROOT, VALUE_BYTES, Operations, three_nodes

# isort: split
# `drill` adds the directory of these modules to sys.path.
from cluster import Node
from keeping.data import frames

PIPELINE = 200
EXPONENT = 0.9
# For each key that fits three nodes.
KEYS_PER_ITEM = 10
WINDOW_SECONDS = 10
POINTS_MAX = 2
VALUE = os.urandom(VALUE_BYTES)


class Traffic:
    """The client and the ideal list."""

    def __init__(self, keys_count: int) -> None:
        self.weights = list(itertools.accumulate((rank + 1) ** -EXPONENT for rank in range(keys_count)))
        self.random = random.Random(1)
        self.ideal: OrderedDict[int, None] = OrderedDict()
        self.room = keys_count
        self.is_changing = False
        self.leads: list[float] = []

    def window(self, node: Node) -> tuple[float, float]:
        """The percentages of hits of the cluster and of the list."""
        count, hits, ideal_hits, end = 0, 0, 0, time.monotonic() + WINDOW_SECONDS
        with node.connect(60) as link:
            while time.monotonic() < end:
                keys = self.random.choices(range(len(self.weights)), cum_weights=self.weights, k=PIPELINE)
                replies = frames(link, [("GET", key) for key in keys])
                missed = [key for key, reply in zip(keys, replies, strict=True) if len(reply) < VALUE_BYTES]
                frames(link, [("SET", key, VALUE) for key in missed])
                count, hits = count + PIPELINE, hits + PIPELINE - len(missed)
                ideal_hits += sum(key in self.ideal for key in keys)
                for key in keys:
                    self.ideal[key] = self.ideal.pop(key, None)
                while len(self.ideal) > self.room:
                    self.ideal.popitem(last=False)
        return 100 * hits / count, 100 * ideal_hits / count

    def windows(self, name: str, node: Node) -> None:
        """Until the cluster has been still for one."""
        is_last = False
        while not is_last:
            is_last = not self.is_changing
            hits, ideal = self.window(node)
            self.leads.append(ideal - hits)
            print(f"| {name} | {hits:.1f} % | {ideal:.1f} % | {hits - ideal:+.1f} |", flush=True)

    def during(self, name: str, node: Node, step: Callable[[], object]) -> None:
        self.is_changing = True
        with ThreadPoolExecutor() as pool:
            client = pool.submit(self.windows, name, node)
            try:
                step()
            finally:
                self.is_changing = False
            client.result()


def run(operations: Operations, traffic: Traffic) -> None:
    first, second, third = operations.cluster.nodes
    while len(traffic.ideal) <= 1.5 * (room := first.call("DBSIZE")):
        traffic.window(first)
    traffic.room = room

    def remove(end: Callable[[Node], None]) -> None:
        end(operations.cluster.live()[1])
        operations.rebuild()
        traffic.room = room

    print("| ten seconds of | hits | ideal | difference |\n|---|---|---|---|")
    traffic.windows("rest", first)
    traffic.during("two restarts", first, lambda: [*map(operations.restart, (second, third))])
    traffic.during("the third restart", second, lambda: operations.restart(first))
    for name, step in (("drain", lambda: remove(operations.stop)), ("kill and rebuild", lambda: remove(Node.kill))):
        traffic.room = room * 4 // 3
        traffic.during("join", first, operations.join)
        traffic.during(name, first, step)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--fulmar", type=Path, default=ROOT / "target/release/fulmar")
    parser.add_argument("--mib", type=int, default=128, help="the memory limit of a node")
    options = parser.parse_args()
    traffic = Traffic(KEYS_PER_ITEM * 3 * (options.mib << 20) // 2 // ITEM_BYTES)
    with three_nodes(options.fulmar.resolve(), f"{options.mib}MiB") as operations:
        run(operations, traffic)
    return int(max(traffic.leads) > POINTS_MAX)


if __name__ == "__main__":
    sys.exit(main())
