#!/usr/bin/env python3
"""Takes a full cache of a real size through its operations, and measures what clients notice.

    drill.py --gib 4             three nodes with a replica; it needs memory for four, and disk for two snapshots
    drill.py --gib 16 --single   one server, which serves while it loads

Each node gets 2,000 requests a second, which is its part of 100,000 over 50. An empty server beside them gets as many, so its
latency shows the stalls of the machine.
"""

import argparse
import contextlib
import json
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "cli/tests/clients"))

from checks import Configuration, Context
from cluster import NO_ANSWER, Cluster, Node
from harness import Server, free_port, wait_until
from keeping.nodes import start_with_snapshots
from resp import Connection

RATE = 2_000
VALUE_BYTES, ITEM_BYTES = 1_000, 1_048
SECONDS_MAX = 1_800


class Operations:
    """What an operator does to a cluster. Each ends when all copies are complete."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def is_complete(self) -> bool:
        nodes = self.cluster.live()
        with contextlib.suppress(*NO_ANSWER, TypeError):
            status = json.loads(nodes[0].call("CLUSTER", "STATUS"))
            is_moving = any(value for value in status["moves"].values() if type(value) is int)
            return (sum(one["primaries"] > 0 for one in status["members"]) == len(nodes) and not is_moving
                    and not status["shortage"]["copies"] and all(node.is_ready() for node in nodes))
        return False

    def settle(self) -> None:
        for _ in range(2):
            time.sleep(0.5)
            wait_until(self.is_complete, SECONDS_MAX, "the copies are complete", 0.5)

    def stop(self, node: Node) -> None:
        node.signal(signal.SIGTERM)
        node.server.wait(SECONDS_MAX)

    def restart(self, node: Node) -> None:
        self.stop(node)
        node.start()
        self.settle()

    def join(self) -> None:
        self.cluster.make_node().start()
        self.settle()

    def rebuild(self) -> None:
        """Without the delay that lets a node return."""
        nodes = self.cluster.live()
        wait_until(lambda: len(nodes[0].status()["members"]) == len(nodes), 60, "the node is removed", 0.5)
        nodes[0].call("CLUSTER", "REBALANCE")
        self.settle()


@contextlib.contextmanager
def three_nodes(binary: Path, memory: str) -> Iterator[Operations]:
    context = Context(str(binary), None, Configuration(1, "borrow"), True, 1)
    with Cluster(context, 3, start=False, max_memory=memory, rebuild_delay=None, compression="off") as cluster:
        start_with_snapshots(cluster)
        yield Operations(cluster)
        for node in cluster.live():
            node.kill()


class Clients:
    """loadgen, at the cache and at the empty server."""

    def __init__(self, binary: Path, idle_port: int, port: int, nodes_count: int, keys_count: int) -> None:
        loadgen = binary.with_name("loadgen")
        self.idle = [loadgen, "--target", f"127.0.0.1:{idle_port}", "--keys", 1_000, "--rate", RATE]
        full = [loadgen, "--target", f"127.0.0.1:{port}", "--keys", keys_count, "--value-size", VALUE_BYTES, *["--cluster"][:nodes_count - 1]]
        subprocess.run([*map(str, full), "--prefill", "-n", "1", "-c", "8", "-P", "32"], stdout=subprocess.DEVNULL, check=True)
        self.full = [*full, "--rate", RATE * nodes_count, "--distribution", "zipf:0.9"]
        print("| step | took | hits | errors | p99 | p99.9 | p99 of the empty server |\n|---|---|---|---|---|---|---|")

    @contextlib.contextmanager
    def load(self, command: list[object]) -> Iterator[dict[str, Any]]:
        """The result is filled in at the end."""
        result: dict[str, Any] = {}
        with tempfile.NamedTemporaryFile() as report:
            words = [*command, "-d", SECONDS_MAX, "-c", 8, "-P", 64, "--json", report.name]
            with subprocess.Popen([*map(str, words)], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
                try:
                    yield result
                finally:
                    process.send_signal(signal.SIGINT)
            result |= json.load(report)["operations"][-1]

    def during(self, name: str, step: Callable[[], object]) -> None:
        with self.load(self.idle) as idle, self.load(self.full) as full:
            time.sleep(1)
            began = time.monotonic()
            step()
            seconds = time.monotonic() - began
        times = (f"{one['latency_ns'][rank] / 1e6:.1f} ms" for one, rank in ((full, "p99"), (full, "p99_9"), (idle, "p99")))
        print(f"| {name} | {seconds:.0f} s | {full['hit_ratio']:.1%} | {full['errors']} | {' | '.join(times)} |", flush=True)


def drill_cluster(binary: Path, limit: int, idle_port: int) -> None:
    with three_nodes(binary, str(limit)) as operations:
        first, second, third = operations.cluster.nodes
        clients = Clients(binary, idle_port, first.port, 3, 3 * limit // 2 // ITEM_BYTES)
        clients.during("at rest", lambda: time.sleep(15))
        clients.during("snapshot", lambda: second.call("SAVE", timeout=SECONDS_MAX))
        clients.during("restart", lambda: operations.restart(third))
        clients.during("join", operations.join)
        clients.during("kill", lambda: (second.kill(), time.sleep(2)))  # type: ignore[func-returns-value]
        clients.during("rebuild", operations.rebuild)


def drill_single(binary: Path, limit: int, idle_port: int) -> None:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as running:
        port = free_port()

        def start() -> Connection:
            running.callback(Server.start(str(binary), port=port, shards=1, max_memory=limit, compression="off",
                                          snapshot_dir=folder, serve_while_loading=True).kill)
            link = running.enter_context(Connection(port, SECONDS_MAX))
            wait_until(lambda: link.call("GET", "missing") is None, SECONDS_MAX, "it answers")
            return link

        link = start()
        clients = Clients(binary, idle_port, port, 1, limit // ITEM_BYTES)
        clients.during("at rest", lambda: time.sleep(15))
        clients.during("snapshot", lambda: link.ok("SAVE"))
        running.close()
        began = time.monotonic()
        link = start()
        print(f"| first answer | {time.monotonic() - began:.2f} s | | | | | |")
        clients.during("loading", lambda: wait_until(lambda: b"async_loading:0" in link.ok("INFO", "persistence"), SECONDS_MAX, "it has loaded", 0.5))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--fulmar", type=Path, default=ROOT / "target/release/fulmar", help="loadgen is beside it")
    parser.add_argument("--gib", type=float, default=4, help="the memory limit of a node")
    parser.add_argument("--single", action="store_true", help="one server instead of a cluster")
    options = parser.parse_args()
    idle = Server.start(str(options.fulmar.resolve()), shards=1, max_memory="64MiB")
    try:
        (drill_single if options.single else drill_cluster)(options.fulmar.resolve(), int(options.gib * 2**30), idle.port)
    finally:
        idle.kill()


if __name__ == "__main__":
    main()
