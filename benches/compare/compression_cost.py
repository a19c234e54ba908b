"""Compression beside Valkey and beside `--compression off`: items, hits, the CPU of a GET, and writes at full speed.

    compression_cost.py target/release/fulmar FILE... [--parts items,change,reads,writes,pipe]

Each FILE has a value on each line; there should be tens of thousands. Servers run on CPU 0 and clients on CPU 1.
"""

import argparse
import contextlib
import itertools
import json
import os
import pathlib
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from typing import Any, cast

import peers
import redis
from instructions import free_port

BATCH = 200


class Subject:
    """A running server."""

    def __init__(self, options: argparse.Namespace, port: int) -> None:
        self.options, self.port, self.client = options, port, redis.Redis("127.0.0.1", port, protocol=2)

    def info(self) -> dict[str, Any]:
        return cast(dict[str, Any], self.client.info())

    def cpu_seconds(self) -> float:
        info = self.info()
        return float(info["used_cpu_sys"] + info["used_cpu_user"])

    def count(self) -> int:
        return cast(int, self.client.dbsize())

    def settle(self) -> None:
        """Waits until it is idle."""
        before = -1.0
        while (now := self.cpu_seconds()) > before + 0.03:
            before = now
            time.sleep(0.5)

    def write(self, values: list[bytes], numbers: range) -> None:
        """At the pace of `--mb-per-second`."""
        due = time.monotonic()
        for start in numbers[::BATCH]:
            pairs = {f"item:{number}": values[number % len(values)] for number in range(start, start + BATCH)}
            self.client.mset(cast(Any, pairs))
            due += sum(map(len, pairs.values())) / 1e6 / self.options.mb_per_second
            time.sleep(max(0.0, due - time.monotonic()))

    def hit_ratio(self, values: list[bytes], requests: list[int]) -> float:
        """Of the second half. A miss is followed by a write."""
        misses = []
        for start in range(0, len(requests), BATCH):
            numbers = requests[start:start + BATCH]
            found = cast(list[bytes | None], self.client.mget(f"item:{number}" for number in numbers))
            if any(one not in (None, values[number % len(values)]) for number, one in zip(numbers, found, strict=True)):
                raise SystemExit("a wrong value")
            missed = {f"item:{number}": values[number % len(values)] for number, one in zip(numbers, found, strict=True) if one is None}
            misses.append(len(missed))
            if missed:
                self.client.mset(cast(Any, missed))
        return 1 - statistics.mean(misses[len(misses) // 2:]) / BATCH

    def load(self, file: pathlib.Path, flags: str) -> dict[str, Any]:
        """The results of loadgen, and the server's microseconds for a request."""
        with tempfile.NamedTemporaryFile() as results:
            before = self.cpu_seconds()
            subprocess.run([self.options.binary.with_name("loadgen"), "--target", f"127.0.0.1:{self.port}", "--values", file, "--json",
                            results.name, *flags.split()], stdout=subprocess.DEVNULL, check=True)
            figures = max(json.load(results)["operations"], key=lambda one: one["count"])
        return {**figures, "us": (self.cpu_seconds() - before) * 1e6 / figures["count"]}


@contextlib.contextmanager
def serving(kind: str, options: argparse.Namespace) -> Iterator[Subject]:
    """`kind` is valkey, or a value of --compression."""
    port, limit = free_port(), str(options.mib << 20)
    if kind == "valkey":
        command = [peers.binary(kind), "--save", "", "--bind", "127.0.0.1", "--maxmemory", limit, "--maxmemory-policy", "allkeys-lru"]
    else:
        command = [options.binary, "serve", "--shards", str(options.shards), "--http-port", "0", "--max-memory", limit, "--compression", kind]
    with subprocess.Popen(["taskset", "-c", options.cpus, *map(str, command), "--port", str(port)], stdout=subprocess.DEVNULL,
                          stderr=subprocess.DEVNULL) as process:
        try:
            time.sleep(0.5)
            yield Subject(options, port)
        finally:
            process.kill()


def read(file: pathlib.Path, options: argparse.Namespace) -> tuple[list[bytes], int]:
    """The values, and how many of them are as large as the memory."""
    values = file.read_bytes().splitlines()
    return values, (options.mib << 20) * len(values) // sum(map(len, values))


def items(file: pathlib.Path, options: argparse.Namespace) -> None:
    """After seven times the memory was written; then zipf 0.9 over ten times the memory."""
    values, count = read(file, options)
    sums = list(itertools.accumulate(rank ** -0.9 for rank in range(1, 10 * count + 1)))
    requests, found = random.Random(1).choices(range(10 * count), cum_weights=sums, k=20 * count), {}
    for kind in ("auto", "valkey"):
        with serving(kind, options) as subject:
            subject.write(values, range(7 * count))
            found[kind] = subject.count(), subject.hit_ratio(values, requests), subject.info()["used_memory_rss"] >> 20
    own, peer = found.values()
    print(f"{file.name}: {own[0]:,} items, {own[0] / peer[0]:.2f}x; hits {own[1]:.1%} against {peer[1]:.1%}; resident {own[2]} and {peer[2]} MiB")


def change(file: pathlib.Path, options: argparse.Namespace) -> None:
    """The keys keep their prefix. A turnover ends when all keys before it are evicted."""
    with serving("auto", options) as subject:
        earlier = options.files[options.files.index(file) - 1]
        values, count = read(earlier, options)
        subject.write(values, range(end := 7 * count))
        (values, count), counts = read(file, options), []
        for _ in range(3):
            start = end
            while end - start < subject.count():
                subject.write(values, range(end, end := end + 10 * BATCH))
            counts.append(f"{subject.count():,} items (ratio {subject.info()['compression_ratio']})")
    print(f"from {earlier.name} to {file.name}, after each turnover:", ", ".join(counts))


def reads(file: pathlib.Path, options: argparse.Namespace) -> None:
    """Of as many keys as make the memory short."""
    keys = f"--keys {read(file, options)[1] * 78 // 100} --verify --ratio 0:1"
    with serving("auto", options) as own, serving("valkey", options) as peer:
        peer.client.config_set("maxmemory", 0)
        for subject in (own, peer):
            subject.load(file, f"{keys} --prefill -n 1000")
            subject.settle()
        for depth in (1, 16):
            rounds = [[one.load(file, f"{keys} -P {depth} -d 2")["us"] for one in (own, peer)] for _ in range(options.rounds)]
            own_us, peer_us = map(statistics.median, zip(*rounds, strict=True))
            print(f"{file.name}: GET, P={depth}: {own_us:.2f} us against {peer_us:.2f}, {statistics.median(a / b for a, b in rounds):.2f}x;",
                  f"{own.info()['compressed_keys'] / own.count():.0%} compressed")


def writes(file: pathlib.Path, options: argparse.Namespace) -> None:
    """Into a full cache. The server that waits for its turn must not compress meanwhile, so each run has a new one."""
    for shape in ("-c 1 -P 1", "-c 50 -P 1", "-c 50 -P 16"):
        rounds = []
        for _ in range(options.rounds):
            runs = []
            for kind in ("auto", "off"):
                with serving(kind, options) as subject:
                    subject.load(file, "--keys 100000000 --ratio 1:0 -P 16 -d 1")
                    run = subject.load(file, f"--keys 100000000 --seed 2 --ratio 1:0 {shape} -d 3")
                    runs.append((run["per_second"], run["latency_ns"]["p99_9"], subject.count()))
            rounds.append([own / other for own, other in zip(*runs, strict=True)])
        rate, tail, count = map(statistics.median, zip(*rounds, strict=True))
        print(f"{file.name}: SET {shape}: throughput {rate:.2f}x, p99.9 {tail:.2f}x, items {count:.2f}x of off")


def pipe(file: pathlib.Path, options: argparse.Namespace) -> None:
    """Seven times the memory through `redis-cli --pipe`, beside a slow fill."""
    values, count = read(file, options)
    with serving("auto", options) as subject:
        subject.write(values, range(7 * count))
        slow_count = subject.count()
    with tempfile.NamedTemporaryFile() as commands:
        for key, value in zip((b"item:%d" % number for number in range(7 * count)), itertools.cycle(values)):
            commands.write(b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(key), key, len(value), value))
        runs: dict[str, list[tuple[int, float]]] = {"auto": [], "off": [], "valkey": []}
        for kind in list(runs) * options.rounds:
            with serving(kind, options) as subject:
                commands.seek(0)
                subprocess.run(["redis-cli", "-p", str(subject.port), "--pipe"], stdin=commands, stdout=subprocess.DEVNULL, check=True)
                runs[kind].append((subject.count(), subject.cpu_seconds() * 1e6 / (7 * count)))
    (kept, own_us), (_, off_us), (_, peer_us) = (map(statistics.median, zip(*some, strict=True)) for some in runs.values())
    print(f"{file.name}: --pipe leaves {kept / slow_count:.1%} of a slow fill's items; a SET takes {own_us:.2f} us,",
          f"{own_us / peer_us:.2f}x of Valkey's and {own_us / off_us:.2f}x of off")


def main() -> None:
    parts = {part.__name__: part for part in (items, change, reads, writes, pipe)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("files", type=pathlib.Path, nargs="+")
    parser.add_argument("--parts", default=",".join(parts))
    parser.add_argument("--mib", type=int, default=64, help="the memory limit")
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--cpus", default="0", help="of the servers")
    parser.add_argument("--mb-per-second", type=float, default=25)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if not peers.binary("valkey"):
        raise SystemExit("Valkey is not to be had; see peers.py")
    os.sched_setaffinity(0, {1})
    for name, file in itertools.product(options.parts.split(","), options.files):
        parts[name](file, options)


if __name__ == "__main__":
    main()
