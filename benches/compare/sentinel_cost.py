"""The layout `whole` beside Valkey with a replica and three Sentinels: the CPU of a replicated SET, and the time of a failover.

    sentinel_cost.py target/release/fulmar [--rounds 5] [--failovers 5]

A failover lasts from `kill -9` of the primary until the master that a Sentinel names takes a write. Valkey's Sentinels get
`down-after-milliseconds 800`, which is Fulmar's time-out; their default is 30,000. The CPU is that of the primary and the replica together.
"""

import argparse
import contextlib
import os
import pathlib
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any, cast

import peers
import redis
from cluster_price import REQUESTS, Server, keys_of, load


def wait_for(condition: Callable[[], object]) -> None:
    until = time.monotonic() + 60
    while time.monotonic() < until:
        with contextlib.suppress(redis.RedisError):
            if condition():
                return
        time.sleep(0.005)
    raise SystemExit("the servers do not settle")


def client(port: int) -> redis.Redis:
    return redis.Redis("127.0.0.1", port, socket_timeout=1, retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0), protocol=2)


def master_of(sentinel: redis.Redis) -> dict[str, Any]:
    return cast(dict[str, Any], sentinel.sentinel_master("mymaster"))


@contextlib.contextmanager
def deployment(binary: str, is_peer: bool, port: int, shards: int) -> Iterator[tuple[list[Server], redis.Redis]]:
    """The primary and its replica, and a Sentinel that outlives the primary."""
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as running:
        directory, servers = pathlib.Path(name), []

        def stop_later(process: subprocess.Popen[bytes]) -> None:
            running.callback(process.wait)
            running.callback(process.kill)

        for number in range(2 if is_peer else 3):
            if is_peer:
                flags = ["--repl-diskless-sync-delay", "0", *(["--replicaof", "127.0.0.1", str(port)] if number else [])]
            else:
                flags = ["--cluster", "--layout", "whole", "--sentinel-port", str(port + 30 + number), "--node-dir", str(number),
                         *(["--join", f"127.0.0.1:{port + 10_000}"] if number else [])]
            servers.append(Server(binary, directory, port + 10 * number, min(number, 1), *flags, is_peer=is_peer, shards=shards))
            stop_later(servers[-1].process)
            if number:
                wait_for(lambda: b"state=online" in servers[0].ask("INFO", "replication"))
        for number in range(3 if is_peer else 0):
            file = directory / f"sentinel{number}.conf"
            file.write_text(f"bind 127.0.0.1\nport {port + 30 + number}\nsentinel monitor mymaster 127.0.0.1 {port} 2\n"
                            "sentinel down-after-milliseconds mymaster 800\nsentinel failover-timeout mymaster 3000\n")
            stop_later(subprocess.Popen([binary, str(file), "--sentinel"], stdout=subprocess.DEVNULL))
        sentinel = client(port + 32)
        wait_for(lambda: [master_of(sentinel)[field] for field in ("num-slaves", "num-other-sentinels")] == [1, 2])
        time.sleep(2 + random.random())
        yield servers[:2], sentinel


def failover_seconds(servers: list[Server], sentinel: redis.Redis) -> float:
    servers[0].process.kill()
    started = time.monotonic()
    servers[0].process.wait()
    wait_for(lambda: client(master_of(sentinel)["port"]).set("key", 1))
    return time.monotonic() - started


def set_us(servers: list[Server], pipeline: int) -> float:
    before, requests = sum(server.cpu_seconds() for server in servers), 2 * REQUESTS[pipeline]
    load(servers[0].port, "set", requests, pipeline, 32, keys_of(None))
    return (sum(server.cpu_seconds() for server in servers) - before) / requests * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--failovers", type=int, default=5)
    parser.add_argument("--shards", type=int, default=1, help="of each node; they share its CPU")
    parser.add_argument("--port", type=int, default=7600)
    options = parser.parse_args()
    if not (valkey := peers.binary("valkey")):
        raise SystemExit("Valkey is not to be had; see peers.py")
    subjects = {"Fulmar": (os.path.abspath(options.binary), False, options.port, options.shards), "Valkey": (valkey, True, options.port + 40, 1)}
    for name, subject in subjects.items() if options.failovers else ():
        times = []
        for _ in range(options.failovers):
            with deployment(*subject) as deployed:
                times.append(failover_seconds(*deployed))
        print(f"failover, {name}: median {statistics.median(times):.2f} s, at most {max(times):.2f} s", flush=True)
    with deployment(*subjects["Fulmar"]) as (own, _), deployment(*subjects["Valkey"]) as (peer, _):
        os.sched_setaffinity(0, {1})
        for pipeline in REQUESTS:
            rounds = [(set_us(own, pipeline), set_us(peer, pipeline)) for _ in range(options.rounds)]
            own_us, peer_us = map(statistics.median, zip(*rounds, strict=True))
            print(f"SET, {pipeline} in a pipeline: Fulmar {own_us:.2f} us, Valkey {peer_us:.2f} us, {own_us / peer_us:.2f}x", flush=True)


if __name__ == "__main__":
    main()
