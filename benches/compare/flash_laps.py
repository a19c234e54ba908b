"""A flash file that is written many times over, beside memcached's extstore. Needs root.

    flash_laps.py target/release/fulmar DIRECTORY [--percent 70,200] [--laps 10]

The data is so many percent of the file. Reads and overwrites follow zipf 0.9, and a miss is followed by a write. Every tenth write has a TTL.
Fulmar runs until its file has been written --laps times, and extstore gets the same requests, at most --mb-per-second of writes.
"""

import argparse
import itertools
import os
import pathlib
import random
import statistics
import tempfile
import time

from flash_cost import LENGTHS, Subject
from pymemcache.client.base import Client

BATCH = 100
TTL_SECONDS = 30


class Traffic:
    """Knows each key's value and deadline."""

    def __init__(self, subject: Subject, count: int) -> None:
        self.client, self.options = Client(("127.0.0.1", subject.port), no_delay=True), subject.options
        self.rng, self.noise, self.due = random.Random(1), os.urandom(1 << 20), 0.0
        self.keys = [f"key:{number}" for number in range(count)]
        self.sums = list(itertools.accumulate(rank ** -0.9 for rank in range(1, count + 1)))
        self.known: dict[str, tuple[slice, float]] = {}
        self.written_bytes = self.reads = self.lost = 0

    def write(self, key: str) -> None:
        start, length, ttl = random.randrange(1_000_000), random.choice(LENGTHS), TTL_SECONDS * (random.randrange(10) == 0)
        self.known[key] = slice(start, start + length), time.monotonic() + (ttl - 2 if ttl else 1e9)
        self.client.set(key, self.noise[start:start + length], ttl)
        self.written_bytes += length
        self.due = max(self.due, time.monotonic() - 0.01) + length / 1e6 / self.options.mb_per_second
        if (pause := self.due - time.monotonic()) > 0:
            time.sleep(pause)

    def read(self, keys: list[str]) -> None:
        found = self.client.get_many(keys)
        self.reads += len(keys)
        for key in set(keys):
            place, deadline = self.known[key]
            if key not in found:
                self.lost += time.monotonic() < deadline
                self.write(key)
            elif found[key] != self.noise[place]:
                raise SystemExit("a wrong value")

    def batch(self) -> None:
        keys = self.rng.choices(self.keys, cum_weights=self.sums, k=BATCH)
        self.read(keys[self.options.write_percent:])
        for key in keys[:self.options.write_percent]:
            self.write(key)


def measure(subject: Subject, percent: int, batches_max: int | None) -> int:
    """Returns the number of batches."""
    file_bytes = subject.options.mib * subject.options.file_factor << 20
    with subject.serving():
        traffic = Traffic(subject, file_bytes * percent // 100 // int(statistics.mean(LENGTHS)))
        for key in traffic.rng.sample(traffic.keys, len(traffic.keys)):
            traffic.write(key)
        count = 0
        while count < batches_max if batches_max else subject.figure("io", "write_bytes") < subject.options.laps * file_bytes:
            traffic.batch()
            count += 1
        hits, written, cpu_us = 1 - traffic.lost / traffic.reads, subject.figure("io", "write_bytes"), subject.cpu_us()
        for start in range(0, len(traffic.keys) * (percent < 100), BATCH):
            traffic.read(traffic.keys[start:start + BATCH])
        print(f"{subject.kind:9}{percent:4} %: hits {hits:.2%}, {traffic.lost} live values missed; the file was written {written / file_bytes:.1f} times,",
              f"{written / traffic.written_bytes:.2f} B for each of the clients'; {cpu_us / count / BATCH:.1f} us a request", flush=True)
    return count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("directory")
    parser.add_argument("--percent", default="70,200")
    parser.add_argument("--kinds", default="flash,extstore")
    for name, default in {"mib": 64, "file-factor": 8, "mb-per-second": 80, "laps": 10, "write-percent": 30}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    os.sched_setaffinity(0, {1})
    for percent in map(int, options.percent.split(",")):
        count = None
        for kind in options.kinds.split(","):
            with tempfile.TemporaryDirectory(dir=options.directory) as folder:
                count = measure(Subject(kind, pathlib.Path(folder), options), percent, count)


if __name__ == "__main__":
    main()
