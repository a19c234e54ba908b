"""Debian's go-redis, version 5. Its cluster client is left out, since it can't read the slot map of Redis 7."""

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

from checks import check
from harness import Server, Skip, wait_until
from sentinel.failover import ONCE, three_sentinels
from surroundings.clients import roles

GOPATH = "/usr/share/gocode"


@check(timeout=90, **ONCE)
def writes_while_nodes_fail_over(context):
    if not shutil.which("go") or not os.path.isdir(f"{GOPATH}/src/gopkg.in/redis.v5"):
        raise Skip("go-redis is not installed (Debian: golang-go, golang-gopkg-redis.v5-dev)")
    with three_sentinels(context, layout="whole", minority="refuse") as cluster, contextlib.ExitStack() as running:
        program = f"{cluster.directory}/writer"
        subprocess.run(["go", "build", "-o", program, Path(__file__).with_name("writer.go")], check=True,
                       env={**os.environ, "GOPATH": GOPATH, "GO111MODULE": "off", "GOCACHE": f"{program}.cache"})
        primary, _, standby = roles(cluster)
        ports = {"standalone": [standby.port], "sentinel": [node.flags["sentinel_port"] for node in cluster.nodes]}
        writers = {mode: Server.spawn([program, mode, *(f"127.0.0.1:{port}" for port in ports[mode])]) for mode in ports}
        for writer in writers.values():
            running.callback(writer.kill)

        def require_writes(when):
            for mode, writer in writers.items():
                count = writer.output("stdout").count("wrote") + 3
                wait_until(lambda w=writer, count=count: w.output("stdout").count("wrote") > count, 30, f"{mode} {when}")

        require_writes("writes at first")
        primary.kill()
        require_writes("writes after the kill")
