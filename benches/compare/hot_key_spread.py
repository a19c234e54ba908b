#!/usr/bin/env python3
"""How evenly five nodes share the work for one hot key, beside Valkey's cluster.

    hot_key_spread.py target/release/fulmar

Reads: nine of ten GETs are for one key. Fulmar's client asks all nodes in turn, and Valkey's follows the slot map, as it must.
Counter: INCRs of that key through two other nodes of Fulmar. All commands come in pipelines of 50.
"""

import argparse
import binascii
import contextlib
import os
import random
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import peers
from cluster_price import Server
from collections_cost import Connection, cpu_ns, encode

NODES_COUNT, DEPTH, SLOTS_COUNT = 5, 50, 16_384
HOT, COLD, VALUE = b"hot", [b"key:%d" % number for number in range(1_000)], b"v" * 100
WARM_UP_SECONDS = 3


class Cluster:
    """Nodes of one core without replicas, and a connection to each."""

    def __init__(self, binary: str, is_peer: bool, port: int, stack: contextlib.ExitStack) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.nodes: list[Server] = []
        for index in range(NODES_COUNT):
            flags = ["--cluster-enabled", "yes", "--cluster-config-file", f"{index}.conf"] if is_peer else \
                ["--cluster", "--replicas", "0", "--node-dir", f"{folder}/{index}", *["--join", f"127.0.0.1:{port + 10_000}"] * (index > 0)]
            self.nodes.append(node := Server(binary, folder, port + 10 * index, 0, *flags, is_peer=is_peer))
            stack.callback(node.process.wait)
            stack.callback(node.process.kill)
            if is_peer:
                node.ask("CLUSTER", "ADDSLOTSRANGE", str(SLOTS_COUNT * index // NODES_COUNT), str(SLOTS_COUNT * (index + 1) // NODES_COUNT - 1))
                node.ask("CLUSTER", "MEET", "127.0.0.1", str(port))
        self.wait_until_even()
        self.links = [stack.enter_context(Connection(node.port)) for node in self.nodes]
        by_slot = {slot: index for index, node in enumerate(self.nodes) for slot in node.slots()}
        self.owners = {key: by_slot[binascii.crc_hqx(key, 0) % SLOTS_COUNT] for key in (HOT, *COLD)}
        for key, owner in self.owners.items():
            self.links[owner].ok("SET", key, VALUE)

    def wait_until_even(self) -> None:
        deadline = time.monotonic() + 90
        while not all(abs(len(node.slots()) - SLOTS_COUNT / NODES_COUNT) <= 8 and b"state:ok" in node.ask("CLUSTER", "INFO") for node in self.nodes):
            if time.monotonic() > deadline:
                raise SystemExit("the nodes do not share the slots")
            time.sleep(0.5)

    def measure(self, make_round: Callable[[], list[list[bytes]]], seconds: float) -> list[float]:
        """Each node's CPU, in microseconds for a command of the whole cluster. A round has the commands for each node."""
        rounds = [make_round() for _ in range(100)]
        for duration in WARM_UP_SECONDS, seconds:
            before, until, count = [cpu_ns(node.process.pid) for node in self.nodes], time.monotonic() + duration, 0
            while time.monotonic() < until:
                pipelines = list(zip(self.links, random.choice(rounds), strict=True))
                for link, commands in pipelines:
                    link.send(b"".join(commands))
                if any(link.frame().startswith(b"-") for link, commands in pipelines for _ in commands):
                    raise SystemExit("a command was refused")
                count += sum(len(commands) for _, commands in pipelines)
        return [(cpu_ns(node.process.pid) - was) / count / 1_000 for node, was in zip(self.nodes, before, strict=True)]


def compare(name: str, binary: str, options: argparse.Namespace) -> None:
    is_peer = name != "fulmar"
    with contextlib.ExitStack() as stack:
        cluster = Cluster(binary, is_peer, options.port + 100 * is_peer, stack)

        def reads() -> list[list[bytes]]:
            commands: list[list[bytes]] = [[] for _ in cluster.nodes]
            for number in range(NODES_COUNT * DEPTH):
                key = HOT if random.random() < 0.9 else random.choice(COLD)
                commands[cluster.owners[key] if is_peer else number // DEPTH].append(encode("GET", key))
            return commands

        used = cluster.measure(reads, options.seconds)
        print(f"{name}, reads: the busiest node has {max(used) / statistics.mean(used):.2f}x the mean CPU, {max(used):.2f} of {sum(used):.2f} us a read")
        if not is_peer:
            owner = cluster.owners[HOT]
            asked = [(owner + step) % NODES_COUNT for step in (1, 2)]
            cluster.links[owner].ok("DEL", HOT)
            used = cluster.measure(lambda: [[encode("INCR", HOT)] * DEPTH * (index in asked) for index in range(NODES_COUNT)], options.seconds)
            print(f"{name}, counter: the owner has {used[owner] / sum(used[index] for index in asked):.2f} of the other two's CPU")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--port", type=int, default=7700)
    options = parser.parse_args()
    compare("fulmar", os.path.abspath(options.binary), options)
    if valkey := peers.binary("valkey"):
        compare("valkey", valkey, options)


if __name__ == "__main__":
    main()
