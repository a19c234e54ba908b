"""The flash tier beside memcached's extstore, each alone in a control group with the same memory limit. Needs root.

    flash_cost.py target/release/fulmar DIRECTORY [--mib 256]

The data is ten times the memory, in values of 1 to 16 kB that don't shrink. All clients speak memcached's protocol. Servers run on
CPU 0 and clients on CPU 1.
"""

import argparse
import contextlib
import json
import mmap
import os
import pathlib
import random
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, cast

import peers
import redis
from instructions import free_port

LENGTHS = range(1_000, 16_001)
BLOCK = 4_096
# What a process may take beside its memory for items.
BASE_MIB = 64
# With its defaults it evicts much of what it could have written.
EXTSTORE = "ext_item_size=512,ext_wbuf_size=8,ext_max_sleep=10000,slab_automove_freeratio=0.10,ext_threads=4"


@contextlib.contextmanager
def control_group(number: int, limit: int) -> Iterator[pathlib.Path]:
    """One below this process's own."""
    own = dict(line.split(":", 2)[1:] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines())
    controller, name = ("memory", "memory.limit_in_bytes") if "memory" in own else ("", "memory.max")
    folder = pathlib.Path(f"/sys/fs/cgroup/{controller}{own[controller]}/flash-cost-{number}")
    folder.mkdir()
    try:
        (folder / name).write_text(str(limit))
        yield folder
    finally:
        folder.rmdir()


class Subject:
    """A server of one kind: flash, extstore, or memory for Fulmar without flash."""

    def __init__(self, kind: str, folder: pathlib.Path, options: argparse.Namespace) -> None:
        self.kind, self.folder, self.options, self.pid = kind, folder, options, 0
        self.port, self.resp_port = free_port(), free_port()
        self.count = 10 * (options.mib << 20) // int(statistics.mean(LENGTHS))

    def command(self) -> str:
        mib, file_mib = self.options.mib, self.options.mib * self.options.file_factor
        if self.kind == "extstore":
            return f"{peers.binary('memcached')} -u root -l 127.0.0.1 -p {self.port} -t 1 -m {mib} -o ext_page_size={min(64, file_mib // 64)},ext_path={self.folder}/file:{file_mib}M,{EXTSTORE}"
        flash = f"--flash-dir {self.folder} --flash-size {file_mib}MiB --snapshot-dir {self.folder}" * (self.kind == "flash")
        return f"{self.options.binary} serve --shards 1 --http-port 0 --port {self.resp_port} --memcached-port {self.port} --max-memory {mib}MiB {flash}"

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        with (control_group(self.port, (self.options.mib + BASE_MIB) << 20) as group,
              subprocess.Popen(["sh", "-c", f"echo $$ > {group}/cgroup.procs; exec taskset -c 0 {self.command()}"], stdout=subprocess.DEVNULL,
                               stderr=subprocess.DEVNULL) as process):
            try:
                self.pid = process.pid
                while process.poll() is None and not self.is_listening():
                    time.sleep(0.1)
                time.sleep(3)
                yield
            finally:
                process.terminate()

    def is_listening(self) -> bool:
        with socket.socket() as link:
            return link.connect_ex(("127.0.0.1", self.port)) == 0

    def figure(self, file: str, name: str) -> int:
        return int(pathlib.Path(f"/proc/{self.pid}/{file}").read_text().split(f"\n{name}:")[1].split()[0])

    def cpu_us(self) -> float:
        fields = pathlib.Path(f"/proc/{self.pid}/stat").read_text().split()
        return (int(fields[13]) + int(fields[14])) * 1e6 / os.sysconf("SC_CLK_TCK")

    def fill(self, values: list[bytes]) -> None:
        """With the keys of loadgen, at the pace of `--mb-per-second`."""
        numbers, due = random.Random(1).sample(range(self.count), self.count), time.monotonic()
        with socket.create_connection(("127.0.0.1", self.port)) as link:
            for number in numbers:
                value = values[number % len(values)]
                link.sendall(b"set key:%012d 0 0 %d noreply\r\n%b\r\n" % (number, len(value), value))
                due += len(value) / 1e6 / self.options.mb_per_second
                time.sleep(max(0.0, due - time.monotonic()))

    def load(self, flags: str) -> dict[str, Any]:
        """The results of loadgen's reads, and the server's microseconds for a hit."""
        with tempfile.NamedTemporaryFile() as results:
            before = self.cpu_us()
            subprocess.run([self.options.binary.with_name("loadgen"), "--protocol", "memcached", "--target", f"127.0.0.1:{self.port}", "--json",
                            results.name, *flags.split()], stdout=subprocess.DEVNULL, check=True)
            reads = max(json.load(results)["operations"], key=lambda one: one["count"])
        times = {f"{name}_us": round(reads["latency_ns"][name] / 1e3) for name in ("p50", "p99")}
        return {**times, "ratio": reads["hit_ratio"], "us": (self.cpu_us() - before) / max(1, reads["hits"])}


def direct_p99_us(file: pathlib.Path, length: int) -> float:
    """Of one read at a time, of the blocks that a value covers."""
    descriptor, buffer, times = os.open(file, os.O_RDONLY | os.O_DIRECT), memoryview(mmap.mmap(-1, 8 * BLOCK)), []
    os.sched_setaffinity(0, {0})
    for _ in range(10_000):
        block, within = divmod(random.randrange(length), BLOCK)
        room = buffer[:-(-(within + random.choice(LENGTHS)) // BLOCK) * BLOCK]
        began = time.perf_counter()
        os.preadv(descriptor, [room], block * BLOCK)
        times.append(time.perf_counter() - began)
    os.close(descriptor)
    os.sched_setaffinity(0, {1})
    return statistics.quantiles(times, n=100)[98] * 1e6


def measure(subject: Subject, values: list[bytes], file: str) -> None:
    def show(name: str, result: dict[str, Any]) -> None:
        print(f"{subject.kind:9}{name:28}hits {result['ratio']:7.2%}  {result['us']:6.1f} us of CPU a hit  p50 {result['p50_us']:6.0f} us  p99 {result['p99_us']:6.0f} us", flush=True)

    cold, seconds = f"--keys {subject.count} --values {file}", subject.options.seconds
    zipf = f"{cold} --distribution zipf:0.9 --rate {subject.options.rate}"
    with subject.serving():
        subject.fill(values)
        subject.load(f"{zipf} -d {seconds} --seed 2")
        written = subject.figure("io", "write_bytes")
        show("zipf, a write in 11", subject.load(f"{zipf} -d {seconds} --seed 3"))
        print(f"{subject.kind:9}writes {(subject.figure('io', 'write_bytes') - written) / seconds / 1e6:.1f} MB/s")
        # At the same time, since a hypervisor may stop all CPUs for its disk.
        with (bystander := Subject("memory", subject.folder, subject.options)).serving(), ThreadPoolExecutor() as pool:
            pool.submit(subject.load, f"{zipf} -d {seconds} --seed 4")
            own, other = pool.map(lambda one: one.load(f"--keys 100 --key-size 20 --prefill -c 4 --rate 500 -d {seconds}")["p99_us"], (subject, bystander))
            print(f"{subject.kind:9}hits in memory meanwhile: p99 {own} us, and {other} us at a server without flash")
        for seed in range(5, 8):
            show("uniform, one at a time", subject.load(f"{cold} --ratio 0:1 -c 1 -n 10000 --seed {seed}"))
            if subject.kind == "flash":
                print(f"{'direct':9}p99 {direct_p99_us(subject.folder / 'cache.flash', 8 * subject.options.mib << 20):.0f} us")
        show("in memory, one at a time", subject.load(f"--keys 100 --key-size 21 --values {file} --prefill --ratio 0:1 -c 1 -n 10000"))
        show("uniform, pipelines of 16", subject.load(f"{cold} --ratio 0:1 -c 4 -P 16 -n 100000 --seed 8"))
        print(f"{subject.kind:9}at most {subject.figure('status', 'VmHWM') >> 10} MiB resident")
        if subject.kind == "flash":
            print(f"{subject.kind:9}{cast(dict[str, Any], redis.Redis(port=subject.resp_port, protocol=2).info('flash'))}")
    with subject.serving():
        show("the same after a restart", subject.load(f"{cold} --ratio 0:1 -c 4 -P 16 -n 100000 --seed 8"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("directory")
    parser.add_argument("--kinds", default="flash,extstore")
    for name, default in {"mib": 256, "file-factor": 16, "mb-per-second": 80, "rate": 8_000, "seconds": 20}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options, rng = parser.parse_args(), random.Random(1)
    os.sched_setaffinity(0, {1})
    values = [rng.randbytes(rng.choice(LENGTHS)).translate(bytes.maketrans(b"\r\n", b"rn")) for _ in range(4_000)]
    with tempfile.NamedTemporaryFile() as file:
        pathlib.Path(file.name).write_bytes(b"\n".join(values))
        for kind in options.kinds.split(","):
            with tempfile.TemporaryDirectory(dir=options.directory) as folder:
                measure(Subject(kind, pathlib.Path(folder), options), values, file.name)


if __name__ == "__main__":
    main()
