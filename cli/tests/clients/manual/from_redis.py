"""What a user of Redis brings along: a redis.conf, and the habit of redis-cli's hints."""

import subprocess
import tempfile
from pathlib import Path

from checks import check
from harness import Server, free_port, require, wait_until
from manual.pages import ONCE
from redis_py import equal
from resp import Connection


def printed(*command):
    return subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=20, check=False)


@check(timeout=30, **ONCE)
def each_directive_is_explained(context):
    """All that the newer Redis has."""
    with context.serve_newer_referee() as referee, Connection(referee.port) as link, tempfile.TemporaryDirectory() as folder:
        words, path = [word.decode() for word in link.ok("CONFIG", "GET", "*")], Path(folder, "redis.conf")
        path.write_text("".join(f'{name} "{value}"\n' for name, value in zip(words[::2], words[1::2], strict=True)) + "requirepass sesame\n")
        started = printed(context.server, "serve", "--config", path)
        equal(started.returncode, 1, "the exit code")
        equal([name for name in words[::2] if f", {name}" not in started.stderr], [], "directives without a line")
        equal([line for line in started.stderr.splitlines() if "unknown" in line or "sesame" in line], [], "lines")
        require('requirepass = "sesame"' in printed(context.server, "convert", path).stdout, "the password is lost")


@check(timeout=30, **ONCE)
def redis_cli_knows_the_arguments(context):
    with context.serve() as server, context.serve_referee() as referee:
        def usage(port, name):
            return printed("redis-cli", "-p", port, "help", *name.split()).stdout.strip().splitlines()[0]

        for name in ("MSET", "ZADD", "SCAN", "SORT", "LMPOP", "ZUNIONSTORE", "MEMORY USAGE"):
            equal(usage(server.port, name), usage(referee.port, name), name)
        require("key [IFVERSION versions] [IFNOTVERSION versions]" in usage(server.port, "GETITEM"), "a command that only Fulmar has")


@check(timeout=60, **ONCE)
def a_converted_server_takes_values_as_long_as_redis_does(context):
    """As far as its memory goes. With little, it still starts and serves."""
    for memory, fits in ("1gb", True), ("8mb", False):
        with tempfile.TemporaryDirectory() as folder:
            old, new, port = Path(folder, "redis.conf"), Path(folder, "fulmar.toml"), free_port()
            old.write_text(f'bind 127.0.0.1\nport {port}\nmaxmemory {memory}\nmaxmemory-policy allkeys-lru\nsave ""\n')
            equal((converted := printed(context.server, "convert", old)).returncode, 0, converted.stderr)
            new.write_text(converted.stdout)
            server = Server.spawn([context.server, "serve", "--config", new])
            try:
                wait_until(lambda port=port: "PONG" in printed("redis-cli", "-p", port, "PING").stdout, 10, "it answers")
                with Connection(port, 30) as link:
                    for command in ("SETBIT", "bits", 600_000_000, 1), ("SET", "long", bytes(70 << 20)):
                        equal((reply := link.call(*command)) in (0, b"OK"), fits, f"{command[0]} with {memory}: {reply}")
                    link.ok("SET", "short", 1)
            finally:
                server.kill()
