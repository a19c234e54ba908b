#!/usr/bin/env python3
"""Counts the server's user-space instructions for a GET and a SET, with valgrind's callgrind.

    instructions.py target/release/fulmar            the counts; the profiles stay in the printed folder
    instructions.py --cluster BINARY                 of two nodes: forwarded, and a SET with a replica
    instructions.py --check BINARY                   fails if a count is 3 % above that in instructions.json
    instructions.py --record BINARY                  writes that file

The counts repeat to a fraction of a percent on any machine, so they show changes that no timing does. The recorded ones
are those of a release build with default settings, and hold for one compiler and architecture. Measure on an idle machine,
since the server takes its samples by the clock.
"""

import argparse
import binascii
import contextlib
import ctypes
import json
import os
import platform
import re
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

RECORD = Path(__file__).with_suffix(".json")
RISE_MAX = 1.03
CONNECTIONS_COUNT, KEYS_COUNT, VALUE = 16, 20_000, b"v" * 32
# The command, how many of it a client sends at a time, and how often.
LOADS = [(b"GET", 16, 200), (b"SET", 16, 200), (b"GET", 1, 800), (b"SET", 1, 800)]
REPLIES = {b"GET": b"$%d\r\n%b\r\n" % (len(VALUE), VALUE), b"SET": b"+OK\r\n"}


def forbid_prctl() -> None:
    """Makes rustix look for the vDSO in /proc. Under valgrind, the address that prctl gives is not mapped."""
    number = {"x86_64": 157, "aarch64": 167}[platform.machine()]
    load_number, jump_if_equal, end, refuse, allow = 0x20, 0x15, 0x06, 0x0005_0016, 0x7FFF_0000
    steps = [(load_number, 0, 0, 0), (jump_if_equal, 0, 1, number), (end, 0, 0, refuse), (end, 0, 0, allow)]
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    header = struct.pack("HP", len(steps), ctypes.addressof(program))
    prctl, no_new_privileges, seccomp, by_filter = ctypes.CDLL(None).prctl, 38, 22, 2
    if prctl(no_new_privileges, 1, 0, 0, 0) or prctl(seccomp, by_filter, header, 0, 0):
        raise OSError("seccomp is not available")


def free_port() -> int:
    """The next one is free, too: a node of a cluster needs it for its replicas."""
    while True:
        with socket.create_server(("127.0.0.1", 0)) as probe, contextlib.suppress(OSError):
            port = int(probe.getsockname()[1])
            socket.create_server(("127.0.0.1", port + 1)).close()
            return port


class Subject:
    """A server of one shard under callgrind, and its clients. It uses epoll, since valgrind has no io_uring."""

    def __init__(self, binary: str, folder: Path, stack: contextlib.ExitStack, *flags: str) -> None:
        self.port, self.folder, self.dumps_count, self.next_key = free_port(), folder, 0, 0
        self.keys = [b"key:%012d" % number for number in range(KEYS_COUNT)]
        folder.mkdir(exist_ok=True)
        self.process = subprocess.Popen(
            ["valgrind", "--quiet", "--tool=callgrind", f"--callgrind-out-file={folder}/profile", binary, "serve", "--port",
             str(self.port), "--http-port", "0", "--shards", "1", "--io", "epoll", "--max-memory", "64MiB", *flags],
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL if flags else None,
            preexec_fn=forbid_prctl)  # noqa: PLW1509 (there is no other thread)
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)
        self.links = [stack.enter_context(self.connect(self.port)) for _ in range(CONNECTIONS_COUNT)]

    def connect(self, port: int) -> socket.socket:
        deadline = time.monotonic() + 300
        while time.monotonic() < deadline and self.process.poll() is None:
            with contextlib.suppress(ConnectionRefusedError):
                return socket.create_connection(("127.0.0.1", port), 300)
            time.sleep(0.1)
        sys.exit("the server has not started")

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """What is sent meanwhile arrives in one turn, however fast the machine is."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)
        yield
        self.process.send_signal(signal.SIGCONT)

    def command(self, name: bytes) -> bytes:
        self.next_key = (self.next_key + 7_919) % len(self.keys)
        words = [name, self.keys[self.next_key]] + [VALUE] * (name == b"SET")
        return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)

    def run(self, name: bytes, depth: int, rounds: int) -> None:
        for _ in range(rounds):
            with self.stopped():
                for link in self.links:
                    link.sendall(b"".join(self.command(name) for _ in range(depth)))
            for link in self.links:
                missing = REPLIES[name] * depth
                while missing:
                    part = link.recv(len(missing))
                    if not part or not missing.startswith(part):
                        sys.exit(f"{name!r} was answered with {part!r}")
                    missing = missing[len(part):]

    def fill(self) -> None:
        self.run(b"SET", 16, len(self.keys) // (16 * CONNECTIONS_COUNT) + 1)
        # The census of the new keys goes by the clock, and would weigh fifty times too much under valgrind.
        time.sleep(0 if os.environ.get("FULMAR_SAMPLING") == "no" else 7)

    def count(self, name: bytes, depth: int, rounds: int, *others: "Subject") -> int:
        """Instructions per command, with those of other nodes."""
        for node in (self, *others):
            node.control("--zero")
        self.run(name, depth, rounds)
        return round(sum(node.dump() for node in (self, *others)) / (depth * rounds * CONNECTIONS_COUNT))

    def dump(self) -> int:
        self.control("--dump")
        self.dumps_count += 1
        profile = (self.folder / f"profile.{self.dumps_count}").read_text()
        return sum(map(int, re.findall(r"(?m)^totals: (\d+)", profile)))

    def own_slots(self) -> set[int]:
        with self.connect(self.port) as link:
            link.sendall(b"CLUSTER NODES\r\nQUIT\r\n")
            own = re.search(rb"myself,master.* connected(.*)", link.makefile("rb").read())
        runs = re.findall(rb"(\d+)-(\d+)", own[1] if own else b"")
        return {slot for first, last in runs for slot in range(int(first), int(last) + 1)}

    def control(self, flag: str) -> None:
        subprocess.run(["callgrind_control", flag, str(self.process.pid)], capture_output=True, check=True)


def measure(binary: str, folder: Path) -> dict[str, int]:
    with contextlib.ExitStack() as stack:
        subject = Subject(binary, folder, stack)
        subject.fill()
        return {f"{load[0].decode()}, P={load[1]}": subject.count(*load) for load in LOADS}


def measure_cluster(binary: str, folder: Path) -> dict[str, int]:
    with contextlib.ExitStack() as stack:
        def start(name: str, port: int, *flags: str) -> Subject:
            return Subject(binary, folder / name, stack, "--cluster", "--cluster-port", str(port), "--cluster-client-port", "0",
                           "--node-dir", f"{folder}/{name}/node", *flags)

        seed = free_port()
        asked, other = start("asked", seed), start("other", free_port(), "--join", f"127.0.0.1:{seed}")
        deadline = time.monotonic() + 300
        while not len(slots := asked.own_slots()) == len(other.own_slots()) == 8_192:
            if time.monotonic() > deadline:
                sys.exit("the nodes do not share the slots")
            time.sleep(1)
        asked.fill()
        own = {key for key in asked.keys if binascii.crc_hqx(key, 0) % 16_384 in slots}
        asked.keys = sorted(set(asked.keys) - own)
        forwarded = {f"forwarded {name.decode()}, P=16": asked.count(name, 16, 200, other) for name in REPLIES}
        asked.keys = sorted(own)
        return {**forwarded, "replicated SET, P=16": asked.count(b"SET", 16, 200, other)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    modes = parser.add_mutually_exclusive_group()
    for mode in ("--cluster", "--check", "--record"):
        modes.add_argument(mode, action="store_true")
    options = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="fulmar-instructions-"))
    counts = (measure_cluster if options.cluster else measure)(options.binary, folder)
    print(*(f"{load}: {count}" for load, count in counts.items()), f"profiles: {folder}", sep="\n")
    if not (options.check or options.record):
        return 0
    compiler = subprocess.run(["rustc", "--version"], capture_output=True, text=True, check=True).stdout.split()[1]
    build = f"rustc {compiler}, {platform.machine()}"
    if options.record:
        RECORD.write_text(json.dumps({"build": build, "counts": counts}, indent=2) + "\n")
    recorded = json.loads(RECORD.read_text())
    if recorded["build"] != build:
        print(f"not compared: the recorded counts are for {recorded['build']}")
        return 0
    risen = [load for load, count in counts.items() if count > recorded["counts"][load] * RISE_MAX]
    for load in risen:
        print(f"{load} took {recorded['counts'][load]} before; if the rise is meant, use --record", file=sys.stderr)
    return int(bool(risen))


if __name__ == "__main__":
    sys.exit(main())
