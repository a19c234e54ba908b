#!/usr/bin/env python3
"""Compares the server CPU of all commands on data with that of Redis 8 and Valkey 9, at three sizes.
Those that work on whole collections also get a million elements.

    sweep.py --chart docs/reference/sweep.svg           all rows; fails if the server has a command that no row has
    sweep.py --only PF --sizes 1000           some of them

The servers take turns on CPU 0. One client sends each row up to 64 times in a pipeline. A figure is the lowest of its rounds.
"""

import argparse
import contextlib
import math
import os
import random
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import peers
import sweep_rows
from collections_cost import ROOT, Connection, Server, batches, cpu_ns, encode, send, serving

CATEGORIES = ("string", "bitmap", "hyperloglog", "keyspace", "hash", "set", "sortedset", "list", "stream", "geo")
DEPTH_MAX, PIPELINES_COUNT, KEYS_COUNT, END = 64, 8, 1_000, b"the end"
HUGE_SIZE = 1_000_000


class Result(NamedTuple):
    family: str
    title: str
    ratio: float


def contents(size: int) -> Iterator[Any]:
    """The commands that make the keys of sweep_rows.py."""
    chance = random.Random(size)
    yield from (["FLUSHALL"], ["FUNCTION", "LOAD", "REPLACE", sweep_rows.LIBRARY], ["SET", "o", bytes(10 * size)])
    yield from (["SET", key, chance.randbytes(10 * size)] for key in "bc")
    for number in range(KEYS_COUNT):
        yield from (["SET", f"k{number}", "value"], ["SET", f"e{number}", "value", "EX", 9999])
    for number in chance.sample(range(size), size):
        name, other = f"m{number}", f"m{number + size // 2}"
        yield from (["HSET", "h", f"f{number}", "value"], ["SADD", "s", name], ["SADD", "t", other], ["RPUSH", "l", number],
                    ["ZADD", "z", number, name], ["ZADD", "y", number, other], ["ZADD", "w", 0, name], ["PFADD", "p", name],
                    ["PFADD", "q", other], ["GEOADD", "g", str(10 + chance.random()), str(50 + chance.random()), name])
    yield from (["ZADD", "u", f"{1_800_000_000 + number}.123", f"m{number}"] for number in range(size))
    yield from (["XADD", "x", number + 1, "f", "value"] for number in range(size))
    yield from (["XGROUP", "CREATE", "x", "g", 0], ["XREADGROUP", "GROUP", "g", "c", "COUNT", 10, "STREAMS", "x", ">"])


def huge_contents(size: int) -> Iterator[Any]:
    """The same for the rows in HUGE."""
    yield ["FLUSHALL"]
    for numbers in batches(random.Random(size).sample(range(size), size)):
        yield from (["RPUSH", "l", *numbers], ["HSET", "h", *(word for number in numbers for word in (f"f{number}", "value"))])
        for plain, scored, shift in ("s", "z", 0), ("t", "y", size // 2):
            yield ["SADD", plain, *(f"m{number + shift}" for number in numbers)]
            yield ["ZADD", scored, *(word for number in numbers for word in (number, f"m{number + shift}"))]


class Subject(NamedTuple):
    server: Server
    link: Connection

    def word(self, text: str, size: int) -> bytes:
        if text == "@digest":
            return bytes(self.link.ok("SCRIPT", "LOAD", sweep_rows.SCRIPT))
        if text.startswith("@") and text != "@script":
            return bytes(self.link.ok("DUMP", text[1:]))
        return str({"N": size, "H": size // 2, "B": 10 * size, "@script": sweep_rows.SCRIPT}.get(text, text)).encode()

    def prepare(self, row: str, size: int) -> list[bytes]:
        """The row with many random numbers; none if the server lacks one of its commands."""
        commands = [[(self.word(text, size), "#" in text) for text in command.split()] for command in row.split("; ")]
        if None in self.link.ok("COMMAND", "INFO", *(words[0][0] for words in commands)):
            return []
        numbers = random.Random(row).choices(range(size), k=DEPTH_MAX * PIPELINES_COUNT if "#" in row else 1)
        rows: list[Any] = [[[word.replace(b"#", b"%d" % number) if varies else word for word, varies in words] for words in commands] for number in numbers]
        send(self.link, [["DEL", "d"], *rows[0]], DEPTH_MAX)
        return [b"".join(encode(*words) for words in one) for one in rows]

    def run(self, pipeline: bytes) -> None:
        self.link.send(pipeline + encode("ECHO", END))
        tail = b""
        while not tail.endswith(END + b"\r\n"):
            tail = tail[-16:] + (self.link.socket.recv(1 << 16) or sys.exit("a server has disconnected"))[-16:]

    def cpu_us(self) -> float:
        # The kernel updates the figure when the server goes to sleep.
        time.sleep(0.001)
        return float(cpu_ns(self.server.pid)) / 1_000

    def measure(self, rows: list[bytes], depth: int, seconds: float) -> float:
        """CPU for a row, in microseconds."""
        if not rows:
            return math.inf
        before, until, count = self.cpu_us(), time.monotonic() + seconds, 0
        while not count or time.monotonic() < until:
            self.run(b"".join(rows[(count + index) % len(rows)] for index in range(depth)))
            count += depth
        return (self.cpu_us() - before) / count


def require_all_commands(link: Connection) -> None:
    rows = [row for table in (sweep_rows.UNSIZED, sweep_rows.SIZED) for family in table.values() for row in family]
    named = {"|".join(command.lower().split()[:count]) for row in rows for command in row.split("; ") for count in (1, 2)}
    names = {name.decode() for category in CATEGORIES for name in link.ok("ACL", "CAT", category) if not name.endswith(b"|help")}
    if missing := names - named - set(" ".join(sweep_rows.LEFT_OUT.values()).split()):
        sys.exit(f"sweep_rows.py lacks {sorted(missing)}")


def sweep(subjects: list[Subject], table: dict[str, list[str]], size: int, options: argparse.Namespace) -> Iterator[Result]:
    chosen = [(family, row) for family, rows in table.items() for row in rows if any(part in row or part == family for part in options.only)]
    for subject in subjects if chosen else []:
        send(subject.link, (huge_contents if table is sweep_rows.HUGE else contents)(size), 1_000)
    for family, row in chosen:
        prepared = [(subject, subject.prepare(row, size)) for subject in subjects]
        depth = min(DEPTH_MAX, math.ceil(4_000 / max(1, min(subject.measure(rows, 1, 0) for subject, rows in prepared))))
        rounds = [[subject.measure(rows, depth, options.seconds) for subject, rows in prepared] for _ in range(options.rounds)]
        *theirs, ours = map(min, zip(*rounds, strict=True))
        title = row if table is sweep_rows.UNSIZED else f"{row} ({size:,})"
        print(f"| {title} | {' | '.join(f'{us:.2f}' for us in (*theirs, ours))} | {ours / min(theirs):.2f}x |", flush=True)
        yield Result(family, title, ours / min(theirs))


def chart(results: list[Result]) -> Iterator[str]:
    """A dot for each row, on a logarithmic scale."""
    families = list(dict.fromkeys(result.family for result in results))
    bottom = 56 + 26 * len(families)

    def left(ratio: float) -> int:
        return round(460 + 80 * min(3.2, max(-4.2, math.log2(ratio))))

    yield f'<svg xmlns="http://www.w3.org/2000/svg" width="740" height="{bottom + 30}" font-family="sans-serif" font-size="13">'
    yield '<rect width="100%" height="100%" fill="white"/>'
    yield '<text x="16" y="24" font-size="15">Server CPU of each command, relative to the better of Redis and Valkey: left is better</text>'
    for ratio in (0.125, 0.25, 0.5, 1, 2, 4, 8):
        yield f'<path d="M{left(ratio)} 44V{bottom}" stroke="{"black" if ratio == 1 else "#ddd"}"/>'
        yield f'<text x="{left(ratio)}" y="{bottom + 16}" text-anchor="middle">{ratio}x</text>'
    for number, family in enumerate(families):
        top = 62 + 26 * number
        dots = (f'<circle cx="{left(one.ratio)}" cy="{top}" r="4"/>' for one in results if one.family == family)
        yield f'<text x="16" y="{top + 4}">{family}</text><g fill="#1f6feb" fill-opacity=".4">{"".join(dots)}</g>'
    yield "</svg>\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--fulmar", default=str(ROOT / "target/release/fulmar"))
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 1_000, 50_000, HUGE_SIZE])
    parser.add_argument("--only", nargs="+", default=[""], help="these families, and the rows that contain one of these")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.015, help="of a round")
    parser.add_argument("--chart", type=Path)
    options = parser.parse_args()
    binaries = [*(peers.binary(kind) or sys.exit(f"{kind} is missing") for kind in peers.NEWEST), options.fulmar]
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(serving(binary, options)) for binary in binaries]
        subjects = [Subject(server, stack.enter_context(Connection(server.port, 60))) for server in servers]
        os.sched_setaffinity(0, {1})
        require_all_commands(subjects[-1].link)
        print(f"| microseconds | {' | '.join(peers.NEWEST)} | Fulmar | of the better one |")
        tables = [(sweep_rows.UNSIZED, KEYS_COUNT), *((sweep_rows.SIZED if size < HUGE_SIZE else sweep_rows.HUGE, size) for size in options.sizes)]
        results = [result for table, size in tables for result in sweep(subjects, table, size, options)]
    ratios = [result.ratio for result in results]
    print(f"{len(ratios)} rows, {sum(ratio > 1 for ratio in ratios)} above 1.0x, geometric mean {statistics.geometric_mean(ratios):.2f}x")
    if options.chart:
        options.chart.write_text("\n".join(chart(results)))


if __name__ == "__main__":
    main()
