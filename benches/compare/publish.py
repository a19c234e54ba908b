#!/usr/bin/env python3
"""Measures the cost of publishing to many subscribers, versus redis-server.

    publish.py                       1,000 subscribers, 5 rounds
    publish.py --fulmar target/release/fulmar --check

Both servers run on CPU 0, and the clients on CPU 1. In each round one client publishes without pipelining; the round
ends when every subscriber has every message. `--check` fails if fulmar is slower or needs more CPU.
"""

import argparse
import contextlib
import itertools
import os
import selectors
import socket
import statistics
import sys
import threading
import time

from scenarios import ONE, REDIS
from subjects import ROOT, Running, all_running

CHANNEL = "news"
MESSAGE = "x" * 32
WAIT_SECONDS_MAX = 60


def subscribe(port: int, count: int) -> list[socket.socket]:
    """Opens `count` connections subscribed to the channel."""
    subscribers = []
    for _ in range(count):
        link = socket.create_connection(("127.0.0.1", port), 30)
        link.sendall(f"SUBSCRIBE {CHANNEL}\r\n".encode())
        while not link.recv(4096).endswith(b":1\r\n"):
            pass
        link.setblocking(False)
        subscribers.append(link)
    return subscribers


def drain(subscribers: list[socket.socket], bytes_count: int, failures: list[str]) -> None:
    """Reads until the subscribers have received `bytes_count` bytes in total."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    with selectors.DefaultSelector() as selector:
        for link in subscribers:
            selector.register(link, selectors.EVENT_READ)
        while bytes_count > 0:
            if time.monotonic() > deadline:
                failures.append(f"{bytes_count} bytes have not come")
                return
            for key, _ in selector.select(1):
                assert isinstance(key.fileobj, socket.socket)
                bytes_count -= len(key.fileobj.recv(1 << 16))


def measure(running: Running, subscribers: list[socket.socket], messages_count: int) -> tuple[float, float]:
    """Server CPU time and wall time per delivered message, in microseconds."""
    frame = f"*3\r\n$7\r\nmessage\r\n${len(CHANNEL)}\r\n{CHANNEL}\r\n${len(MESSAGE)}\r\n{MESSAGE}\r\n"
    deliveries = messages_count * len(subscribers)
    failures: list[str] = []
    reader = threading.Thread(target=drain, args=(subscribers, deliveries * len(frame), failures))
    used, began = running.cpu_ns(), time.monotonic()
    reader.start()
    with socket.create_connection(("127.0.0.1", running.port), WAIT_SECONDS_MAX) as publisher:
        for _ in range(messages_count):
            publisher.sendall(f"PUBLISH {CHANNEL} {MESSAGE}\r\n".encode())
            heard = publisher.recv(64)
            if heard != b":%d\r\n" % len(subscribers):
                failures.append(f"PUBLISH reached {heard!r}")
                break
    reader.join()
    if failures:
        raise SystemExit(f"{running.subject.name}: {failures[0]}")
    passed = time.monotonic() - began
    return (running.cpu_ns() - used) / 1e3 / deliveries, passed * 1e6 / deliveries


def main() -> int:
    """Entry point."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--subscribers", type=int, default=1_000)
    parser.add_argument("--messages", type=int, default=300)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--fulmar", default=os.path.join(ROOT, "target/release/fulmar"))
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    options.fulmar, options.echo = os.path.abspath(options.fulmar), None
    with all_running((REDIS, ONE), "0", options) as servers, contextlib.ExitStack() as stack:
        os.sched_setaffinity(0, {1})
        subscribers = [subscribe(running.port, options.subscribers) for running in servers]
        for link in itertools.chain.from_iterable(subscribers):
            stack.enter_context(link)
        figures: list[list[tuple[float, float]]] = [[] for _ in servers]
        for _ in range(options.rounds):
            for place, running in enumerate(servers):
                figures[place].append(measure(running, subscribers[place], options.messages))
    medians = [[statistics.median(column) for column in zip(*rounds, strict=True)] for rounds in figures]
    for running, (cpu_us, us) in zip(servers, medians, strict=True):
        print(f"{running.subject.name}: {cpu_us:.2f} us of CPU and {us:.2f} us for a message to one subscriber")
    ratios = [own / redis for redis, own in zip(*medians, strict=True)]
    print(f"ratios: CPU {ratios[0]:.2f}, time {ratios[1]:.2f}")
    return int(options.check and max(ratios) > 1)


if __name__ == "__main__":
    sys.exit(main())
