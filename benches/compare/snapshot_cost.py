#!/usr/bin/env python3
"""Compares snapshots with Valkey 9's: the times to save and to load, and what clients notice meanwhile.

The data are five million strings and a hash of ten million fields. For the times a server has both CPUs. For the
latencies it has CPU 0, loadgen has CPU 1, and the file is in /dev/shm: any writing to its disk can stall a virtual machine.
"""

import argparse
import contextlib
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import peers
from collections_cost import ROOT

sys.path.insert(0, str(ROOT / "cli/tests/clients"))

from harness import Server, free_port, status_field
from resp import Connection, encode

STEP = 1_000
LIMIT_MIB = 1_200
ROUNDS = 5
# A name and a value for each number. The widths are fixed, so that a command is quickly made.
STRING = (b"$13\r\nitem:%08d\r\n", b"$32\r\n%032x\r\n")
FIELD = (b"$14\r\nfield:%08d\r\n", b"$8\r\n%08x\r\n")

Figures = dict[str, float]


def scrambled(number: int) -> int:
    return number * 2_654_435_761 & 0xffff_ffff


def each(link: Connection, words: tuple[str, ...], forms: tuple[bytes, bytes], count: int) -> None:
    """Sends a command for each STEP numbers: with their values, or with the names alone and a check of the reply."""
    (name, value), is_read = forms, "GET" in words[0]
    head = b"*%d\r\n" % (len(words) + STEP * (1 if is_read else 2)) + encode(*words).split(b"\n", 1)[1]
    for start in range(0, count, STEP):
        numbers, both = range(start, start + STEP), name + value
        if is_read:
            link.send(head + b"".join([name % one for one in numbers]))
            want = b"*%d\r\n" % STEP + b"".join([value % scrambled(one) for one in numbers])
            assert link.take(len(want)) == want, f"{words[0]} differs from {start} on"
        else:
            link.send(head + b"".join([both % (one, scrambled(one)) for one in numbers]))
            assert link.frame()[0] in b"+:", f"{words[0]} is refused"


@contextlib.contextmanager
def serving(binary: str, folder: str, options: argparse.Namespace, cpus: str = "0,1") -> Iterator[tuple[Server, Connection]]:
    """Until it has loaded its data."""
    port, is_fulmar = free_port(), binary == options.fulmar
    own = ["serve", "--http-port", "0", "--snapshot-dir", folder, "--snapshot-max-age", "9999", "--max-memory", f"{LIMIT_MIB}MiB"]
    server = Server.spawn(["taskset", "-c", cpus, binary, *(own if is_fulmar else ["--dir", folder, "--save", ""]), "--port", str(port)])
    server.port = port
    try:
        while not server._accepts(port):
            time.sleep(0.005)
        with Connection(port, 600) as link:
            while link.call("PING") != b"PONG":
                time.sleep(0.01)
            yield server, link
    finally:
        server.kill()


def times(binary: str, folder: str, options: argparse.Namespace) -> Figures:
    with serving(binary, folder, options) as (_, link):
        each(link, ("MSET",), STRING, options.items)
        each(link, ("HSET", "hash"), FIELD, 2 * options.items)
        each(link, ("MGET",), STRING, options.items // 10)
        started = time.monotonic()
        link.ok("SAVE")
        saving = time.monotonic() - started
    started = time.monotonic()
    with serving(binary, folder, options) as (_, link):
        loading = time.monotonic() - started
        each(link, ("HMGET", "hash"), FIELD, 2 * options.items)
        each(link, ("MGET",), STRING, options.items)
        assert (link.ok("DBSIZE"), link.ok("HLEN", "hash")) == (options.items + 1, 2 * options.items)
    return {"saving, s": saving, "loading, s": loading,
            "the file, MiB": sum(path.stat().st_size for path in Path(folder).iterdir()) / 2**20}


def latencies(binary: str, folder: str, options: argparse.Namespace) -> Figures:
    """The medians of several rounds of writes and reads. A snapshot begins whenever the last has ended."""
    def measure(is_saving: bool) -> tuple[float, float]:
        command = ["taskset", "-c", "1", str(Path(options.fulmar).with_name("loadgen")), "--target", f"127.0.0.1:{server.port}",
                   "--rate", "10k", "--ratio", "1:1", "--duration", "4"]
        with tempfile.NamedTemporaryFile() as report:
            with subprocess.Popen([*command, "--json", report.name], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as load:
                while load.poll() is None:
                    link.call("BGSAVE" if is_saving else "PING")
                    link.ok("HSET", "hash", f"field:{time.monotonic_ns() % options.items:08}", "written")
                    time.sleep(0.02)
            row = next(row for row in json.load(report)["operations"] if row["name"] == "all")["latency_ns"]
        while b"rdb_bgsave_in_progress:1" in link.ok("INFO", "persistence"):
            time.sleep(0.1)
        return row["p99_9"] / 1e6, row["max"] / 1e6

    with serving(binary, folder, options, "0") as (server, link):
        rounds = [(*measure(False), *measure(True)) for _ in range(ROUNDS)]
        if binary == options.fulmar:
            print(f"Fulmar's peak was {status_field(server.pid, 'VmHWM') / 2**20:.0f} MiB, its limit {LIMIT_MIB} MiB", file=sys.stderr)
    titles = ("p99.9, ms", "slowest, ms", "p99.9 while saving, ms", "slowest while saving, ms")
    return {title: statistics.median(column) for title, column in zip(titles, zip(*rounds, strict=True), strict=True)}


def check_order(folder: str, options: argparse.Namespace) -> None:
    """The first tenth of the strings was read last."""
    with serving(options.fulmar, folder, options) as (_, link):
        link.ok("DEL", "hash")
        limit = LIMIT_MIB << 20
        while link.ok("DBSIZE") > options.items // 2:
            limit -= 4 << 20
            link.ok("CONFIG", "SET", "maxmemory", limit)
            time.sleep(0.1)
        time.sleep(1)
        by_age = [(number + options.items // 10) % options.items for number in range(0, options.items, options.items // 1_000)]
        kept = [link.ok("EXISTS", f"item:{number:08}") for number in by_age]
    print(f"{sum(kept)} of 1,000 samples were kept, {sum(kept[-sum(kept):])} of them among the newest {sum(kept)}", file=sys.stderr)


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--fulmar", default=str(ROOT / "target/release/fulmar"), help="loadgen is beside it")
    parser.add_argument("--items", type=int, default=5_000_000, help="a multiple of 100,000; the hash has twice as many fields")
    options = parser.parse_args()
    options.fulmar = os.path.abspath(options.fulmar)
    results = []
    for binary in (peers.binary("valkey") or sys.exit("valkey is missing"), options.fulmar):
        with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryDirectory(dir="/dev/shm") as in_memory:
            results.append(times(binary, folder, options))
            if binary == options.fulmar:
                check_order(folder, options)
            shutil.copytree(folder, in_memory, dirs_exist_ok=True)
            results[-1] |= latencies(binary, in_memory, options)
    print("| | Valkey | Fulmar | ratio |")
    for title, (theirs, ours) in ((title, [one[title] for one in results]) for title in results[0]):
        print(f"| {title} | {theirs:.2f} | {ours:.2f} | {ours / theirs:.2f}x |")


if __name__ == "__main__":
    main()
