#!/usr/bin/env python3
"""Compares the server's CPU and memory in memcached's protocols with those of `memcached -t 1`.

Each server is pinned to CPU 0, and the client to CPU 1.
"""

import argparse
import contextlib
import os
import random
import socket
import statistics
import sys
import types
from collections.abc import Callable, Iterator

import peers
from collections_cost import ROOT
from subjects import start_by_port

sys.path.insert(0, str(ROOT / "cli/tests/clients"))

from harness import Server, cpu_ns, free_port, rss_bytes

KEYS_COUNT = 1_000_000
CONNECTIONS_COUNT = 50
VALUE = b"v" * 32

Request = Callable[[list[bytes]], bytes]
REQUESTS: dict[str, Request] = {
    "get": lambda keys: b"get %s\r\n" % b" ".join(keys),
    "mg": lambda keys: b"".join(b"mg %s v f\r\n" % key for key in keys),
    "set": lambda keys: b"".join(b"set %s 0 0 32\r\n%s\r\n" % (key, VALUE) for key in keys),
}


def key_of(number: int) -> bytes:
    return b"key:%012d" % number


@contextlib.contextmanager
def serving(binary: str) -> Iterator[Server]:
    if os.path.basename(binary) == "memcached":
        server = start_by_port(types.SimpleNamespace(kind="memcached", name=binary), binary, "0")
    else:
        server = Server.start(binary, shards=1, cpus="0", max_memory="1GiB", memcached_port=(port := free_port()))
        server.port = port
    try:
        yield server
    finally:
        server.kill()


def exchange(link: socket.socket, requests: bytes) -> bytes:
    link.sendall(requests + b"mn\r\n")
    replies = b""
    while not replies.endswith(b"MN\r\n"):
        replies += link.recv(1 << 20)
    return replies[:-4]


def fill(server: Server, flags: bytes) -> float:
    """Stores all keys, and returns the bytes of each beside key and value."""
    before = rss_bytes(server.pid)
    with socket.create_connection(("127.0.0.1", server.port)) as link:
        for start in range(0, KEYS_COUNT, 1_000):
            keys = map(key_of, range(start, start + 1_000))
            exchange(link, b"".join(b"ms %s 32 q %s\r\n%s\r\n" % (key, flags, VALUE) for key in keys))
    return (rss_bytes(server.pid) - before) / KEYS_COUNT - len(key_of(0) + VALUE)


def cpu_us(server: Server, request: Request, depth: int) -> float:
    """For each key."""
    requests = [request([key_of(random.randrange(KEYS_COUNT)) for _ in range(depth)]) for _ in range(20_000)]
    with contextlib.ExitStack() as stack:
        address = ("127.0.0.1", server.port)
        links = [stack.enter_context(socket.create_connection(address)) for _ in range(CONNECTIONS_COUNT)]
        reply_bytes, before = len(exchange(links[0], requests[0])), cpu_ns(server.pid)
        for start in range(0, len(requests), len(links)):
            for link, one in zip(links, requests[start:start + len(links)], strict=True):
                link.send(one)
            for link in links:
                link.recv(reply_bytes, socket.MSG_WAITALL)
        return (cpu_ns(server.pid) - before) / 1_000 / len(requests) / depth


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--fulmar", default=str(ROOT / "target/release/fulmar"))
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    binaries = [peers.binary("memcached") or sys.exit("no memcached"), os.path.abspath(options.fulmar)]
    os.sched_setaffinity(0, {0, 1})
    print("| | memcached | Fulmar | ratio |\n|---|---|---|---|")

    def show(name: str, theirs: float, ours: float) -> None:
        print(f"| {name} | {theirs:.2f} | {ours:.2f} | {ours / theirs:.2f}x |", flush=True)

    with serving(binaries[0]) as theirs, serving(binaries[1]) as ours:
        show("bytes an item, with flags and a version", fill(theirs, b"F1 c"), fill(ours, b"F1 c"))
    with serving(binaries[0]) as theirs, serving(binaries[1]) as ours:
        show("bytes an item", fill(theirs, b""), fill(ours, b""))
        os.sched_setaffinity(0, {1})
        for depth in (1, 16):
            for name, request in REQUESTS.items():
                rounds = [(cpu_us(theirs, request, depth), cpu_us(ours, request, depth)) for _ in range(options.rounds)]
                show(f"`{name}`, {depth} at a time, us a key", *map(statistics.median, zip(*rounds, strict=True)))


if __name__ == "__main__":
    main()
