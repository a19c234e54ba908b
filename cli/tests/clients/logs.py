"""The log: its formats, its levels, and how they change while the server runs."""

import datetime
import functools
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from typing import Any

from checks import Context, check, running
from harness import START_SECONDS_MAX, Server, free_port, fulmar_command, require, wait_until
from listening import config, reload, serving
from resp import Connection
from tls import listens


def objects(server: Server) -> list[dict[str, Any]]:
    """The parsed log lines, all of which must be JSON."""
    return [json.loads(line) for line in server.output("stderr").splitlines()]


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def json_lines(context: Context) -> None:
    """Every line is an object with time, level, message and fields, even when startup fails."""
    port = str(free_port())
    command = [context.server, "serve", "--log-format", "json", "--http-port", "0", "--max-memory"]
    with running(Server.spawn([*command, "64MiB", "--port", port])) as server:
        message = f"Serving RESP on 127.0.0.1:{port}"
        [started] = wait_until(lambda: [line for line in objects(server) if line["message"] == message],
                               START_SECONDS_MAX, message)
        require((started["level"], started["memory_bytes_max"]) == ("INFO", 64 << 20), started)
        age = time.time() - datetime.datetime.fromisoformat(started["timestamp"]).timestamp()
        require(abs(age) < START_SECONDS_MAX, started)
        require(server.output("stdout") == "", "lines that are no objects")
    failed = Server.spawn([*command, "1KiB"])
    require(failed.wait(10) == 1, "a start that cannot be")
    require([line["level"] for line in objects(failed)] == ["ERROR"], failed.output("stderr"))


@check(timeout=30, shards=(1,), only="fulmar")
def one_line_an_event(context: Context) -> None:
    """A line break in the text of redis.log begins no line in the log."""
    texts = [f"begun{end}ERROR forged" for end in ("\n", "\r", "\r\n", "\u2028")]
    for form in ("text", "json"):
        port = free_port()
        command = fulmar_command(context.server, {"port": port, "max_memory": "64MiB", "log_format": form})
        with running(Server.spawn(command)) as server:
            wait_until(functools.partial(listens, port), START_SECONDS_MAX, "it listens")
            with Connection(port) as link:
                for text in (*texts, "the last"):
                    link.ok("EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", 0, text.encode())
            wait_until(lambda: "the last" in server.output("stderr"), 5, "it is logged")
            lines = [line for line in server.output("stderr").splitlines() if "forged" in line]
            require(len(lines) == len(texts) and all("begun" in line for line in lines), f"{form}: {lines}")
            if form == "json":
                messages = [json.loads(line)["message"] for line in lines]
                require(all(map(str.endswith, messages, texts)), messages)


@check(timeout=60, shards=(1,), only="fulmar")
def levels(context: Context) -> None:
    """The level is set by flag, environment, file or FULMAR_LOG, and changed by CONFIG SET or SIGHUP."""
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "fulmar.toml")

        def write(level: str) -> None:
            with open(path, "w", encoding="ascii") as file:
                file.write(f'log_level = "{level}"\n')

        write("Notice")
        of_file = ["--config", path]
        for arguments, variables, want in (([], [], "notice"), ([], ["FULMAR_LOG=debug,fulmar=info"], "debug"),
                                           (of_file, ["FULMAR_LOG=debug"], "notice"),
                                           (of_file, ["FULMAR_LOG_LEVEL=trace"], "trace"),
                                           (["--log-level", "error"], ["FULMAR_LOG_LEVEL=trace"], "error")):
            with serving(context, *arguments, variables=variables) as server:
                require(config(server.port, "loglevel") == want, f"{arguments} {variables}")
        with serving(context, *of_file) as server, Connection(server.port) as link:
            reload(server, "nothing to change")
            link.ok("CONFIG", "SET", "loglevel", "warning")
            write("error")
            server.signal(signal.SIGHUP)
            wait_until(lambda: config(server.port, "loglevel") == "error", 5, "the file's level")
            require("log_level" not in server.output("stderr"), "more than errors are logged")
            write("debug")
            reload(server, "log_level error -> debug")


@check(timeout=30, shards=(1,), only="fulmar")
def levels_of_modules(context: Context) -> None:
    """FULMAR_LOG sets per-module levels, regardless of the global level."""
    of_others = "cannot notify"
    variables = ["NOTIFY_SOCKET=/nonexistent/notify"]
    with serving(context, "--log-level", "error", variables=[*variables, "FULMAR_LOG=fulmar::settings=info"]) as server:
        text = reload(server, "no configuration file")
        require(of_others not in text, text)
    with serving(context, variables=[*variables, "FULMAR_LOG=fulmar::settings=error"]) as server:
        reload(server, of_others)


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def tools_print_to_a_full_disk(context):
    """They exit with 3, and say why if they can."""
    with context.serve() as server, open("/dev/full", "wb") as full:
        for tool in (["ping"], ["drop", "a*"], ["share", "list"]):
            for errors in (subprocess.PIPE, full):
                done = subprocess.run([context.server, *tool, "--node", f"127.0.0.1:{server.port}"],
                                      stdout=full, stderr=errors, timeout=20, check=False)
                require(done.returncode == 3 and (errors is full or b"cannot print" in done.stderr), str(done))


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="logs"))
