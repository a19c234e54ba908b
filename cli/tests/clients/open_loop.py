"""Open-loop latency, measured by loadgen, while the server is stopped and while a million keys expire."""

import json
import os
import signal
import subprocess
import sys
import time

from checks import check, still_serves
from harness import Skip, require, wait_until
from resp import Connection
from ttl import expiring_count, load_in_time

RATE = 10_000
KEYS_COUNT = 10_000
STOP_SECONDS = 0.5
# This target is for the long form on a dedicated machine; the short form shares its machine with builds.
SLOWER_NS_MAX = 2_000_000


class OpenLoop:
    """A running loadgen: `RATE` requests a second at a server for some seconds."""

    def __init__(self, context, server, seconds):
        binary = os.path.join(os.path.dirname(context.server), "loadgen")
        if not os.access(binary, os.X_OK):
            raise Skip(f"{binary} is not there")
        self.requests = int(RATE * seconds)
        self.report = os.path.join(server.directory, "loadgen.json")
        self.process = subprocess.Popen(
            [binary, "--target", f"127.0.0.1:{server.port}", "--rate", str(RATE),
             "--duration", str(seconds), "--keys", str(KEYS_COUNT), "--prefill", "--verify",
             "--ratio", "1:9", "--seed", str(context.seed), "--json", self.report,
             "--grace", "15"],
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def latencies(self, seconds):
        """Waits for loadgen to exit; returns the latencies in ns. Fails unless every request was answered."""
        try:
            printed, _ = self.process.communicate(timeout=seconds)
        finally:
            self.process.kill()
        require(self.process.returncode == 0, f"loadgen failed:\n{printed}")
        with open(self.report) as file:
            figures = json.load(file)
        total = next(row for row in figures["operations"] if row["name"] == "all")
        require(total["count"] == self.requests and total["errors"] == 0,
                f"{total['count']} of {self.requests} answered, {total['errors']} errors")
        return total["latency_ns"]


def shown(latency):
    """Percentiles in ms, for a note."""
    return "/".join(f"{latency[name] / 1e6:.2f}" for name in ("p50", "p99", "p99_9", "max"))


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar", measures=True)
def a_stop_is_seen_as_long_as_it_was(context):
    """SIGSTOP for 500 ms: requests due during the stop are up to 500 ms late, and none is lost."""
    with context.serve() as server, Connection(server.port) as link:
        load = OpenLoop(context, server, 4.0)
        wait_until(lambda: b"keyspace_hits:0\r" not in link.ok("INFO", "stats"), 15, "the load begins")
        time.sleep(0.5)
        server.signal(signal.SIGSTOP)
        stopped = time.monotonic()
        time.sleep(STOP_SECONDS)
        server.signal(signal.SIGCONT)
        stopped = time.monotonic() - stopped
        latency = load.latencies(30)
        context.note(f"stopped for {stopped * 1000:.0f} ms: p50/p99/p99.9/max {shown(latency)} ms")
        # An eighth of all requests were due meanwhile.
        for name in ("p99", "p99_9", "max"):
            late = latency[name] / 1e9 / stopped
            require(latency[name] / 1e9 > 0.75 * STOP_SECONDS, f"{name} is only {late:.2f} of the stop")
            context.target(late < 1.25, f"{name} is {late:.2f} of the stop")
        context.target(latency["p50"] < 20e6, "the server did not catch up")
        still_serves(server.port)


@check(timeout=240, shards=(2,), dispatch=("borrow",), only="fulmar", measures=True)
def a_million_keys_end_unnoticed(context):
    """Latency does not rise while a million keys expire, and the keys are gone within 2 s."""
    with context.serve(max_memory="512MiB") as server, Connection(server.port) as link:
        quiet = OpenLoop(context, server, 4.0 if context.long else 0.5).latencies(30)
        link.ok("FLUSHALL")
        due = load_in_time(server, link, expiring_count(context))
        time.sleep(max(0.0, due - 0.5 - time.monotonic()))
        load = OpenLoop(context, server, 4.0 if context.long else 2.0)
        time.sleep(max(0.0, due + 1.0 - time.monotonic()))
        wait_until(lambda: link.call("DBSIZE") <= KEYS_COUNT, context.patience(2), "they are gone", 0.1)
        busy = load.latencies(30)
    context.note(f"p50/p99/p99.9/max ms: {shown(quiet)} without, {shown(busy)} while expiring; "
                 f"over 1 ms: {quiet['over_1ms']} and {busy['over_1ms']}")
    slower_ns = busy["p99_9"] - quiet["p99_9"]
    context.target(slower_ns < SLOWER_NS_MAX, f"p99.9 is {slower_ns / 1e6:.2f} ms longer while expiring")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="open_loop"))
