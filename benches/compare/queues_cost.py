#!/usr/bin/env python3
"""Compares job queues, streams and fields that expire with those of Redis 8 and Valkey 9.

Each server is pinned to CPU 0, and the clients to CPU 1. BullMQ is the one that the black-box checks install.
"""

import argparse
import contextlib
import json
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import peers
from collections_cost import ROOT, Words, batches, send, serving

sys.path.insert(0, str(ROOT / "cli/tests/clients"))

from cluster_clients import npm_folder
from harness import Server, cpu_ns, rss_bytes
from resp import Connection, encode

ELEMENTS_COUNT = 1_000_000
PUSHES_COUNT = 20_000
JOBS_COUNT = 5_000

Figures = dict[str, float]


def hand_over(server: Server, blocked_count: int) -> tuple[float, float]:
    """The server's CPU for LPUSH with BRPOP, and the median time from the push to the waiter's reply, in microseconds."""
    with contextlib.ExitStack() as stack:
        pusher, *waiters = (stack.enter_context(Connection(server.port, 30)) for _ in range(blocked_count + 1))
        pop, push, times = encode("BRPOP", "queue", 0), encode("LPUSH", "queue", "job"), []
        for number, waiter in enumerate(waiters):
            # Each has its own turn, so that their order is known.
            waiter.send(pop)
            while b"blocked_clients:%d\r" % (number + 1) not in pusher.call("INFO", "clients"):
                pass
        before = cpu_ns(server.pid)
        for number in range(PUSHES_COUNT):
            waiter, since = waiters[number % blocked_count], time.perf_counter_ns()
            pusher.send(push)
            waiter.frame()
            times.append(time.perf_counter_ns() - since)
            waiter.send(pop)
            pusher.frame()
            time.sleep(0.0001)
        return (cpu_ns(server.pid) - before) / PUSHES_COUNT / 1000, statistics.median(times) / 1000


def blocking(server: Server, _: argparse.Namespace) -> Figures:
    cpu, latency = hand_over(server, 1)
    return {"CPU of LPUSH with BRPOP, us": cpu, "push to reply, 1 blocked, us": latency,
            "push to reply, 10,000 blocked, us": hand_over(server, 9_990)[1]}


@contextlib.contextmanager
def bullmq(server: Server, *action: str) -> Iterator[subprocess.Popen[bytes]]:
    script = ROOT / "cli/tests/clients/job_queues/jobs.cjs"
    with subprocess.Popen(["node", script, npm_folder(), action[0], str(server.port), *action[1:]], stdout=subprocess.DEVNULL) as node:
        try:
            yield node
        finally:
            node.kill()


def jobs(server: Server, options: argparse.Namespace) -> Figures:
    def p99() -> float:
        with tempfile.NamedTemporaryFile() as report:
            subprocess.run([Path(options.fulmar).with_name("loadgen"), "--target", f"127.0.0.1:{server.port}", "--rate", "2k",
                            "--duration", "3", "--json", report.name], check=True, capture_output=True, timeout=60)
            return float(next(row for row in json.load(report)["operations"] if row["name"] == "all")["latency_ns"]["p99"]) / 1000

    with bullmq(server, "work"):
        before = cpu_ns(server.pid)
        with bullmq(server, "add", "0", str(JOBS_COUNT)) as adder:
            adder.wait(300)
        cpu, alone = (cpu_ns(server.pid) - before) / JOBS_COUNT / 1000, p99()
        with bullmq(server, "add", "0", "1000000"):
            return {"CPU of a BullMQ job, us": cpu, "p99 of GET and SET alone, us": alone, "beside a busy queue, us": p99()}


def growth(server: Server, commands: Iterator[Words]) -> float:
    with Connection(server.port, 60) as link:
        time.sleep(0.5)
        before = rss_bytes(server.pid)
        send(link, commands, 20)
        return float(rss_bytes(server.pid) - before) / ELEMENTS_COUNT


def stream(server: Server, _: argparse.Namespace) -> Figures:
    def fill(key: str) -> Iterator[Words]:
        return (["XADD", key, "*", "event", "completed", "jobId", number] for number in range(ELEMENTS_COUNT))

    return {"a stream's entry, B": growth(server, fill("first")), "the same in a second stream, B": growth(server, fill("second"))}


def fields(server: Server, _: argparse.Namespace) -> Figures:
    def fill(key: str, *options: str | int) -> Iterator[Words]:
        for some in batches(list(range(ELEMENTS_COUNT))):
            yield ["HSETEX", key, *options, "FIELDS", len(some), *(word for number in some for word in (f"{number:010}", "v" * 20))]

    # The first growth includes what a server takes once.
    growth(server, fill("first"))
    plain = growth(server, fill("plain"))
    return {"a field's TTL in one hash, B": growth(server, fill("timed", "EX", 9_999)) - plain}


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--fulmar", default=str(ROOT / "target/release/fulmar"), help="loadgen is beside it")
    options = parser.parse_args()
    options.fulmar = str(Path(options.fulmar).resolve())
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    binaries = [*(peers.binary(kind) or sys.exit(f"{kind} is missing") for kind in peers.NEWEST), options.fulmar]
    print(f"| | {' | '.join(peers.NEWEST)} | Fulmar | of the better one |")
    measures: tuple[Callable[[Server, argparse.Namespace], Figures], ...] = (blocking, jobs, stream, fields)
    for measure in measures:
        results = []
        for binary in binaries:
            os.sched_setaffinity(0, {0, 1})
            with serving(binary, options) as server:
                os.sched_setaffinity(0, {1})
                results.append(measure(server, options))
        for title in results[0]:
            figures = [one[title] for one in results]
            print(f"| {title} | {' | '.join(f'{one:.1f}' for one in figures)} | {figures[-1] / min(figures[:-1]):.2f}x |", flush=True)


if __name__ == "__main__":
    main()
