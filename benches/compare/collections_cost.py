#!/usr/bin/env python3
"""Compares hashes, sets, sorted sets and lists with those of Redis 8 and Valkey 9.

    collections_cost.py memory             resident bytes an element, fresh and after many replacements
    collections_cost.py cpu                server CPU a command, 16 in a pipeline
    collections_cost.py cpu --elements 10000000 --alone

Each server is pinned to CPU 0, and loadgen to CPU 1.
"""

import argparse
import contextlib
import itertools
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

import peers

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "cli/tests/clients"))

from harness import Server, cpu_ns, rss_bytes
from resp import Connection, encode

Words = list[bytes | str | int]
BATCH_COUNT = 500


class Shape(NamedTuple):
    """Keys of 16 bytes with `per_key` elements each; 0 puts all into one key."""

    title: str
    kind: str
    per_key: int
    name_bytes: int
    value_bytes: int
    share: float = 1.0

    def name(self, number: int) -> bytes:
        return b"%0*x" % (self.name_bytes, number)

    def add(self, key: bytes, numbers: Iterable[int]) -> Words:
        value = b"v" * self.value_bytes
        words: Words = [{"hash": "HSET", "set": "SADD", "zset": "ZADD", "list": "RPUSH"}[self.kind], key]
        for number in numbers:
            if self.kind == "zset":
                words.append(random.getrandbits(40))
            words += {"hash": (self.name(number), value), "list": (value,)}.get(self.kind, (self.name(number),))
        return words

    def replace(self, key: bytes, held: list[int], places: Iterable[int], fresh: Iterator[int]) -> list[Words]:
        """Commands that put new elements at these places. `held` has the number of each element."""
        if self.kind == "list":
            return [["LSET", key, place, b"w" * self.value_bytes] for place in places]
        old = {place: held[place] for place in places}
        for place in old:
            held[place] = next(fresh)
        remove = {"hash": "HDEL", "set": "SREM", "zset": "ZREM"}[self.kind]
        return [[remove, key, *map(self.name, old.values())], self.add(key, (held[place] for place in old))]


SHAPES = (
    Shape("hashes of 10 fields", "hash", 10, 7, 20),
    Shape("hashes of 4 fields of 200 B", "hash", 4, 7, 200, share=0.4),
    Shape("one hash", "hash", 0, 10, 20),
    Shape("sets of 1,000", "set", 1000, 16, 0),
    # Long enough that the 4 MiB which Fulmar makes resident ahead of their use don't decide the result.
    Shape("one list", "list", 0, 0, 20, share=10),
    Shape("one sorted set", "zset", 0, 16, 0),
    Shape("sorted sets of 50", "zset", 50, 16, 0),
)
# For each loadgen type and number of elements in a key (0: all), the commands and the flags that send them.
WRITE, READ, RANGE = ("--ratio", "1:0"), ("--ratio", "0:1"), ("--ratio", "0:1", "--ranges")
LOADS: dict[tuple[str, int], dict[str, tuple[str, ...]]] = {
    ("hash", 10): {"HSET, small": WRITE, "HGET, small": READ, "HGETALL, small": RANGE},
    ("hash", 0): {"HSET": WRITE, "HGET": READ},
    ("set", 0): {"SADD": WRITE, "SISMEMBER": READ},
    ("list", 0): {"LPUSH": WRITE, "RPOP": READ},
    ("sorted-set", 0): {"ZADD": WRITE, "ZRANK": READ, "ZRANGE BYSCORE": RANGE},
}


@contextlib.contextmanager
def serving(binary: str, options: argparse.Namespace) -> Iterator[Server]:
    if binary == options.fulmar:
        server = Server.start(binary, shards=1, cpus="0", max_memory="4GiB")
    else:
        server = Server.start(binary, wrapper=("taskset", "-c", "0"))
    try:
        yield server
    finally:
        server.kill()


def batches(numbers: list[int]) -> Iterator[list[int]]:
    return (numbers[start:start + BATCH_COUNT] for start in range(0, len(numbers), BATCH_COUNT))


def send(link: Connection, commands: Iterable[Words], at_once: int) -> None:
    rest = iter(commands)
    while batch := list(itertools.islice(rest, at_once)):
        link.send(b"".join(encode(*words) for words in batch))
        if errors := [frame for frame in (link.frame() for _ in batch) if frame.startswith(b"-")]:
            sys.exit(errors[0].decode())


def bytes_per_element(binary: str, shape: Shape, options: argparse.Namespace) -> list[float]:
    """When filled; for Fulmar also after half of the elements were replaced, ten times over."""
    count = int(options.elements * shape.share)
    per_key, fresh = shape.per_key or count, itertools.count()
    keys = {b"key:%012d" % key: list(itertools.islice(fresh, per_key)) for key in range(count // per_key)}
    at_once = max(1, BATCH_COUNT // per_key)
    with serving(binary, options) as server, Connection(server.port, 60) as link:
        # Fulmar makes some pages resident ahead of their use, when it starts as well as later.
        time.sleep(0.5)
        before = rss_bytes(server.pid)
        send(link, (shape.add(key, some) for key, held in keys.items() for some in batches(held)), at_once)
        figures = [(rss_bytes(server.pid) - before) / count]
        if binary == options.fulmar:
            for _ in range(options.replacements):
                send(link, (command for key, held in keys.items()
                            for places in batches(random.sample(range(per_key), per_key // 2))
                            for command in shape.replace(key, held, places, fresh)),
                     BATCH_COUNT if shape.kind == "list" else at_once)
            figures.append((rss_bytes(server.pid) - before) / count)
    return figures


def memory(others: list[str], options: argparse.Namespace) -> Iterator[tuple[str, list[float], str]]:
    for shape in SHAPES:
        ours, replaced = bytes_per_element(options.fulmar, shape, options)
        theirs = [bytes_per_element(binary, shape, options)[0] for binary in others]
        yield shape.title, [*theirs, ours], f" {replaced / ours:.2f}x after replacements |"


def cpu(others: list[str], options: argparse.Namespace) -> Iterator[tuple[str, list[float], str]]:
    def load(server: Server, kind: str, per_key: int, requests: int, *flags: str) -> float:
        before, per_key = cpu_ns(server.pid), per_key or options.elements
        subprocess.run(["taskset", "-c", "1", Path(options.fulmar).with_name("loadgen"), "--pipeline", "16",
                        "--target", f"127.0.0.1:{server.port}", "--type", kind, "--elements", str(per_key),
                        "--keys", str(options.elements // per_key), "--value-size", "20", "--requests", str(requests),
                        *flags], check=True, capture_output=True, timeout=600)
        return float(cpu_ns(server.pid) - before) / requests / 1000

    for (kind, per_key), commands in LOADS.items():
        with contextlib.ExitStack() as stack:
            servers = [stack.enter_context(serving(binary, options)) for binary in (*others, options.fulmar)]
            for server in servers:
                load(server, kind, per_key, 1, "--prefill")
            # Another seed gives other values and scores.
            rounds = [{(name, server.pid): load(server, kind, per_key, options.requests, "--seed", str(seed), *flags)
                       for name, flags in commands.items() for server in servers}
                      for seed in range(2, 2 + options.rounds)]
        for name in commands:
            yield name, [statistics.median(one[name, server.pid] for one in rounds) for server in servers], ""


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=("memory", "cpu"))
    parser.add_argument("--fulmar", default=str(ROOT / "target/release/fulmar"), help="loadgen is beside it")
    parser.add_argument("--elements", type=int, default=1_000_000)
    parser.add_argument("--requests", type=int, default=400_000, help="of each round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--replacements", type=int, default=10, help="of half of the elements")
    parser.add_argument("--alone", action="store_true", help="without the other servers")
    options = parser.parse_args()
    options.fulmar = str(Path(options.fulmar).resolve())
    kinds = [] if options.alone else list(peers.NEWEST)
    others = [peers.binary(kind) or sys.exit(f"{kind} is missing") for kind in kinds]
    print(f"| | {' | '.join([*kinds, 'Fulmar'])} | of the better one |")
    ratios = []
    for title, figures, more in {"memory": memory, "cpu": cpu}[options.what](others, options):
        ratios.append(figures[-1] / min(figures[:-1] or figures))
        print(f"| {title} | {' | '.join(f'{figure:.2f}' for figure in figures)} | {ratios[-1]:.2f}x |{more}", flush=True)
    print(f"geometric mean: {statistics.geometric_mean(ratios):.2f}x")


if __name__ == "__main__":
    main()
