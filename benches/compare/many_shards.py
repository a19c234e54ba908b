#!/usr/bin/env python3
"""Measures how long commands on many shards take beside a GET, while other clients saturate all shards.

    many_shards.py target/release/fulmar --shards 2 16 64

The load is pipelines of BITCOUNT, which keep the server busy and the clients idle. All commands are tried from the same
connections. With fewer CPUs than shards the cores take turns, so only the ratios mean something. It needs redis-py.
"""

import argparse
import os
import random
import statistics
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import redis
from instructions import free_port

KEYS = [f"key:{number}" for number in range(10_000)]
BITMAPS_COUNT, LOADERS_COUNT, PROBERS_COUNT = 256, 48, 8
SCRIPT = "for n = 1, #KEYS do redis.call('INCR', KEYS[n]) end"


def transact(client: redis.Redis) -> object:
    transaction = client.pipeline()
    for key in random.sample(KEYS, 10):
        transaction.incr(key)
    return transaction.execute()


PROBES: dict[str, Callable[[redis.Redis], object]] = {
    "GET": lambda client: client.get(random.choice(KEYS)),
    "MGET of 100": lambda client: client.mget(random.sample(KEYS, 100)),
    "EXEC of 10": transact,
    "script of 10": lambda client: client.eval(SCRIPT, 10, *random.sample(KEYS, 10)),
}


def load(port: int, end: float) -> None:
    pipeline = redis.Redis(port=port, socket_timeout=None).pipeline(transaction=False)
    while time.monotonic() < end:
        key = f"bits:{random.randrange(BITMAPS_COUNT)}"
        for _ in range(20):
            pipeline.bitcount(key)
        pipeline.execute()


def probe(port: int, end: float, taken_ms: dict[str, list[float]]) -> None:
    client = redis.Redis(port=port, socket_timeout=None)
    client.ping()
    while time.monotonic() < end:
        for name in random.sample(list(PROBES), len(PROBES)):
            time.sleep(random.random() / 10)
            if (began := time.monotonic()) < end:
                PROBES[name](client)
                taken_ms[name].append(1_000 * (time.monotonic() - began))


def measure(port: int, seconds: float) -> dict[str, list[float]]:
    client = redis.Redis(port=port)
    client.mset(dict.fromkeys(KEYS, 1))
    for number in range(BITMAPS_COUNT):
        client.set(f"bits:{number}", os.urandom(1_000_000))
    taken_ms: dict[str, list[float]] = {name: [] for name in PROBES}
    end = time.monotonic() + seconds
    with ThreadPoolExecutor(LOADERS_COUNT + PROBERS_COUNT) as pool:
        tasks = [pool.submit(load, port, end) for _ in range(LOADERS_COUNT)]
        for task in tasks + [pool.submit(probe, port, end, taken_ms) for _ in range(PROBERS_COUNT)]:
            task.result()
    return taken_ms


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--shards", type=int, nargs="+", default=[2, 16, 64])
    parser.add_argument("--seconds", type=float, default=20)
    arguments = parser.parse_args()
    cpus = ",".join(map(str, os.sched_getaffinity(0)))
    for shards in arguments.shards:
        port = free_port()
        flags = f"--port {port} --http-port {port + 1} --shards {shards} --cpus {cpus} --max-memory 1GiB".split()
        with subprocess.Popen([arguments.binary, "serve", *flags], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
            try:
                time.sleep(2)
                taken_ms = measure(port, arguments.seconds)
            finally:
                server.kill()
        for name, ms in taken_ms.items():
            if ms:
                print(f"{shards:3} shards  {name:13} {len(ms):5} times  mean {statistics.mean(ms):8.1f} ms"
                      f"  p99 {sorted(ms)[len(ms) * 99 // 100]:8.1f} ms")


if __name__ == "__main__":
    main()
