#!/usr/bin/env python3
"""Builds the container image, from a static binary if one is named, and runs it, with limits and without a network.

Uses podman's default seccomp profile, which forbids io_uring. Needs podman, runc, nsenter, redis-cli, curl, cargo, and
root to enter the container's network namespace. Images and containers live in a temporary directory.
"""

import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

MEMORY_BYTES = 512 << 20
START_SECONDS_MAX = 20
TOOLS = ("cargo", "podman", "runc", "nsenter", "redis-cli", "curl")
ROOT = Path(__file__).resolve().parents[2]
# This configuration needs neither systemd, overlayfs, nor limits above those of this process.
CONTAINERS_CONF = """
[containers]
default_ulimits = ["nofile={files}:{files}", "memlock={locked}:{locked}", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "runc"
tmp_dir = "{place}/tmp"
[engine.runtimes]
runc = ["{runc}"]
"""
STORAGE_CONF = """
[storage]
driver = "vfs"
graphroot = "{place}/images"
runroot = "{place}/run"
"""


def run(*command: str, expect: int = 0, seconds: float | None = 60) -> str:
    """Runs a command and returns its stdout and stderr; the exit code must be `expect`."""
    done = subprocess.run(command, check=False, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                          timeout=seconds)
    if done.returncode != expect:
        sys.exit(f"container.py: {' '.join(command)} ended with {done.returncode}:\n{done.stdout}")
    return done.stdout.strip()


class Container:
    """A server in its own container, on the default ports of an isolated network."""

    def __init__(self, *options: str) -> None:
        self.id = run("podman", "run", "--detach", "--network=none", "--memory=512m", "--cpus=0.5",
                      *options, "fulmar").splitlines()[-1]
        self.pid = run("podman", "inspect", "--format={{.State.Pid}}", self.id)
        deadline = time.monotonic() + START_SECONDS_MAX
        # The health check that the image declares.
        healthcheck = ("podman", "healthcheck", "run", self.id)
        while subprocess.run(healthcheck, check=False, capture_output=True).returncode != 0:
            if time.monotonic() > deadline:
                sys.exit(f"container.py: no answer after {START_SECONDS_MAX} s:\n{self.log()}")
            time.sleep(0.1)

    def client(self, *command: str) -> str:
        """Runs a client in the container's network namespace; returns its output."""
        return run("nsenter", f"--net=/proc/{self.pid}/ns/net", *command)

    def info(self, field: str, port: int = 6379) -> str | None:
        """A field of INFO."""
        lines = self.client("redis-cli", "-p", str(port), "INFO", "server").splitlines()
        return next((line.partition(":")[2] for line in lines if line.startswith(f"{field}:")), None)

    def log(self) -> str:
        return run("podman", "logs", self.id)

    def user(self) -> int:
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(status.split("Uid:")[1].split()[0])

    def stop(self) -> int:
        """Stops the container; returns its exit code."""
        run("podman", "stop", "--time=20", self.id)
        return int(run("podman", "inspect", "--format={{.State.ExitCode}}", self.id))


def check() -> Iterator[tuple[str, object, bool]]:
    """Yields (description, observed value, whether it is correct)."""
    server = Container()
    stored = server.client("redis-cli", "SET", "greeting", "hello")
    yield "SET", stored, stored == "OK"
    value = server.client("redis-cli", "GET", "greeting")
    yield "GET", value, value == "hello"
    value = server.client("curl", "-s", "http://127.0.0.1:8379/greeting")
    yield "GET over HTTP", value, json.loads(value) == {"value": "hello"}
    network = server.info("multiplexing_api")
    yield "by epoll under the default seccomp profile", network, network == "epoll"
    reasons = [line for line in server.log().splitlines() if "epoll, " in line]
    says_how = len(reasons) == 1 and "io_uring is not allowed" in reasons[0] and "seccomp profile" in reasons[0]
    yield "one line of the log says why, and how to get io_uring", reasons, says_how
    limit = server.client("redis-cli", "CONFIG", "GET", "maxmemory").split()[-1]
    yield "maxmemory is within the container's", limit, 0 < int(limit) <= MEMORY_BYTES
    shards = server.info("shards")
    yield "one shard for half a CPU", shards, shards == "1"
    user = server.user()
    yield "an ordinary user", user, user != 0
    notices = Path(f"/proc/{server.pid}/root/usr/share/doc/fulmar/THIRD-PARTY-NOTICES").read_text()
    holders = ("Lua.org", "Yann Collet", "Jens Axboe", "Leon Sorokin", "Tokio Contributors", "GNU C Library")
    unnamed = [holder for holder in holders if holder not in notices]
    yield "the notices of crates and of bundled code", unnamed, not unnamed
    code = server.stop()
    yield "exit code 0 after podman stop", code, code == 0

    other = Container("--security-opt=seccomp=unconfined", "--env=FULMAR_PORT=7000", "--env=FULMAR_CLUSTER=true",
                      "--env=FULMAR_ANNOUNCE=127.0.0.1")
    pong = other.client("redis-cli", "-p", "7000", "PING")
    yield "a node of a cluster on another port", pong, pong == "PONG"
    network = other.info("multiplexing_api", 7000)
    yield "by io_uring where it is allowed", (network, other.log()), network == "io_uring"
    code = other.stop()
    yield "exit code 0 of a node", code, code == 0

    # The static binary resolves names without /etc/nsswitch.conf. Nothing listens at that address.
    refused = run("podman", "run", "--rm", "--no-healthcheck", "--network=none", "--add-host=neighbour:127.0.0.1",
                  "fulmar", "ping", "--node=neighbour:7000", expect=3)
    yield "a name in /etc/hosts", refused, "refused" in refused


def main() -> None:
    missing = [tool for tool in TOOLS if shutil.which(tool) is None]
    missing += ["root"] if os.geteuid() != 0 else []
    if missing:
        sys.exit(f"container.py: needs {', '.join(missing)}")
    files, locked = (resource.getrlimit(limit)[1] for limit in (resource.RLIMIT_NOFILE, resource.RLIMIT_MEMLOCK))
    counts = {True: 0, False: 0}
    with tempfile.TemporaryDirectory(prefix="fulmar-container-") as place:
        for variable, text in (("CONTAINERS_CONF", CONTAINERS_CONF), ("CONTAINERS_STORAGE_CONF", STORAGE_CONF)):
            path = Path(place, variable.lower())
            path.write_text(text.format(place=place, files=files, locked=locked, runc=shutil.which("runc")))
            os.environ[variable] = str(path)
        try:
            run(str(ROOT / "cli/packaging/build-image"), "fulmar", *sys.argv[1:], seconds=None)
            for what, came, is_right in check():
                counts[is_right] += 1
                print(f"ok   {what}" if is_right else f"FAIL {what}: {came}", flush=True)
        finally:
            subprocess.run(("podman", "rm", "--all", "--force"), check=False, capture_output=True)
    print(f"{counts[True]} passed, {counts[False]} failed")
    sys.exit(counts[False] > 0)


if __name__ == "__main__":
    main()
