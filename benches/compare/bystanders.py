#!/usr/bin/env python3
"""Measures how a stalled subscriber, 100,000 channels and endless scripts affect other clients, versus redis-server.

    bystanders.py                    5 rounds
    bystanders.py --fulmar target/release/fulmar --check

Both servers run on CPU 0, and the clients on CPU 1. loadgen sends open-loop requests while 32 MB/s are published to one
channel: with no subscriber; with one that never reads and reconnects when dropped; and with a client subscribed to
100,000 other channels. fulmar also runs keyless scripts that loop forever or allocate until aborted; these would block
redis-server entirely. `--check` fails if fulmar's p99 exceeds 1.5 times that of the first case.
"""

import argparse
import contextlib
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time

from publish import CHANNEL, subscribe
from scenarios import ONE, REDIS
from subjects import ROOT, all_running

CASES = NOBODY, NEVER_READS, MANY = "no subscriber", "one that never reads", "100,000 channels"
SCRIPTS = {
    "an endless script": b"while true do end",
    "an endless pattern": b"string.find(('a'):rep(60), ('a*'):rep(20) .. 'b')",
    "a script that allocates a list": b"local t while true do t = {t} end",
    "a script that allocates a table": b"local t = {} while true do t[#t + 1] = {} end",
}
CHANNELS_COUNT = 100_000
BATCH_COUNT = 1_000
MESSAGE_BYTES = 16_000
MESSAGES_PER_SECOND = 2_000
RISE_MAX = 1.5


def subscribe_to_many(link: socket.socket) -> None:
    """Returns when all subscriptions are confirmed."""
    for first in range(0, CHANNELS_COUNT, BATCH_COUNT):
        link.sendall(b"SUBSCRIBE %b\r\n" % b" ".join(b"channel-%d" % (first + i) for i in range(BATCH_COUNT)))
        replies = b""
        while not replies.endswith(b":%d\r\n" % (first + BATCH_COUNT)):
            if not (piece := link.recv(1 << 16)):
                raise SystemExit("the subscriber was disconnected")
            replies += piece


def measure(port: int, case: str, options: argparse.Namespace) -> tuple[float, float, int]:
    """loadgen's p99 and maximum latency in microseconds, and how often the subscriber was disconnected."""
    message = f"*3\r\n$7\r\nPUBLISH\r\n${len(CHANNEL)}\r\n{CHANNEL}\r\n${MESSAGE_BYTES}\r\n{'x' * MESSAGE_BYTES}\r\n".encode()
    with contextlib.ExitStack() as stack:
        report = stack.enter_context(tempfile.NamedTemporaryFile())
        publisher = stack.enter_context(socket.create_connection(("127.0.0.1", port), 30))
        if case == MANY:
            subscribe_to_many(stack.enter_context(socket.create_connection(("127.0.0.1", port), 30)))
        elif case == NEVER_READS:
            stack.enter_context(subscribe(port, 1)[0])
        elif case in SCRIPTS:
            runner = stack.enter_context(socket.create_connection(("127.0.0.1", port), 30))
            runner.sendall(b'EVAL "%b" 0\r\n' % SCRIPTS[case] * 100)
            stack.callback(publisher.recv, 256)
            stack.callback(publisher.sendall, b"CLIENT KILL TYPE normal\r\nSCRIPT KILL\r\n")
        load = stack.enter_context(subprocess.Popen(
            [os.path.join(os.path.dirname(options.fulmar), "loadgen"), "--target", f"127.0.0.1:{port}",
             "--rate", options.rate, "--warmup", "200ms", "--duration", options.seconds, "--json", report.name],
            stdout=subprocess.DEVNULL))
        disconnections, due = 0, time.monotonic()
        while load.poll() is None:
            publisher.sendall(message)
            heard = publisher.recv(64)
            if not heard.startswith(b":"):
                raise SystemExit(f"PUBLISH: {heard!r}")
            if case == NEVER_READS and heard == b":0\r\n":
                disconnections += 1
                stack.enter_context(subscribe(port, 1)[0])
            due += 1 / MESSAGES_PER_SECOND
            time.sleep(max(0.0, due - time.monotonic()))
        if load.returncode != 0:
            raise SystemExit(f"loadgen ended with {load.returncode}")
        latency = next(row for row in json.load(report)["operations"] if row["name"] == "all")["latency_ns"]
    return latency["p99"] / 1e3, latency["max"] / 1e3, disconnections


def main() -> int:
    """Entry point."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--rate", default="10k", help="the others' requests a second")
    parser.add_argument("--seconds", default="2", help="of each case in each round")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--fulmar", default=os.path.join(ROOT, "target/release/fulmar"), help="loadgen is beside it")
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    options.fulmar, options.echo = os.path.abspath(options.fulmar), None
    figures: dict[tuple[str, str], list[tuple[float, float, int]]] = {}
    with all_running((REDIS, ONE), "0", options) as servers:
        os.sched_setaffinity(0, {1})
        for _ in range(options.rounds):
            for running in servers:
                for case in (*CASES, *(SCRIPTS if running.subject == ONE else ())):
                    figures.setdefault((running.subject.name, case), []).append(measure(running.port, case, options))
    medians = {key: statistics.median(p99 for p99, _, _ in rounds) for key, rounds in figures.items()}
    print("| server | beside | p99 us | min - max | longest us | disconnected |\n|---|---|---|---|---|---|")
    for (name, case), rounds in figures.items():
        p99s, longest, disconnections = zip(*rounds, strict=True)
        print(f"| {name} | {case} | {medians[name, case]:.0f} ({medians[name, case] / medians[name, NOBODY]:.2f}) | "
              f"{min(p99s):.0f} - {max(p99s):.0f} | {max(longest):.0f} | {sum(disconnections)} |")
    return int(options.check and any(medians[ONE.name, case] > RISE_MAX * medians[ONE.name, NOBODY]
                                     for case in (*CASES, *SCRIPTS)))


if __name__ == "__main__":
    sys.exit(main())
