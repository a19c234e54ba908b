#!/usr/bin/env python3
"""Measures latency with default settings when clients share the server's CPUs, alternating with redis-server.

    shared_cpus.py                   5 rounds

loadgen runs an open loop: at steady rates, at the same rates while another process keeps CPU 0 busy, and in one-second
steps after an idle second. The figures are medians of the rounds.
"""

import argparse
import collections
import contextlib
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "cli/tests/clients"))

from harness import Server, cpu_ns

RATES = {"steady": (5_000, 20_000, 50_000), "busy neighbour": (5_000, 20_000, 50_000), "steps": (1_000, 100_000)}
IDLE_SECONDS = 5


def measure(loadgen: Path, port: int, rate: int, *more: str) -> tuple[float, float]:
    """The mean and p99 of one second, in microseconds."""
    with tempfile.NamedTemporaryFile() as report:
        subprocess.run([loadgen, "--target", f"127.0.0.1:{port}", "--rate", str(rate), "--warmup", "0", "--duration", "1",
                        "--json", report.name, *more], capture_output=True, check=True, timeout=60)
        latency = next(row for row in json.load(report)["operations"] if row["name"] == "all")["latency_ns"]
    return latency["mean"] / 1e3, latency["p99"] / 1e3


def compare(case: str, loadgen: Path, ports: list[int], rounds: int) -> None:
    """Prints the rows of one case."""
    figures = collections.defaultdict(list)
    with contextlib.ExitStack() as stack:
        if case == "busy neighbour":
            neighbour = subprocess.Popen(["taskset", "-c", "0", sys.executable, "-c", "while True: pass"])
            stack.callback(stack.enter_context(neighbour).kill)
        for port in ports * rounds:
            time.sleep(case == "steps")
            for rate in RATES[case]:
                figures[port, rate].append(measure(loadgen, port, rate))
    for rate in RATES[case]:
        ours, theirs = (map(statistics.median, zip(*figures[port, rate], strict=True)) for port in ports)
        cells = [f"{one:,.0f} / {other:,.0f} ({one / other:.2f}x)" for one, other in zip(ours, theirs, strict=True)]
        print(f"| {case} | {rate:,} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--fulmar", type=Path, default=ROOT / "target/release/fulmar", help="loadgen is beside it")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    loadgen = options.fulmar.resolve().with_name("loadgen")
    with contextlib.ExitStack() as stack:
        servers = []
        for binary in options.fulmar.resolve(), shutil.which("redis-server") or sys.exit("redis-server is missing"):
            servers.append(Server.start(str(binary)))
            stack.callback(servers[-1].kill)
            measure(loadgen, servers[-1].port, 1_000, "--prefill")
        print("| load | requests/s | mean us, Fulmar / redis-server | p99 us |\n|---|---|---|---|")
        for case in RATES:
            compare(case, loadgen, [server.port for server in servers], options.rounds)
        before = cpu_ns(servers[0].pid)
        time.sleep(IDLE_SECONDS)
        print(f"idle: {(cpu_ns(servers[0].pid) - before) / 1e9 / IDLE_SECONDS:.2%} of a core")


if __name__ == "__main__":
    main()
