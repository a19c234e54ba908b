"""Hot keys are detected and listed with their rates, and dropped when they cool down."""

import random
import re
import sys
import time

from checks import check
from http_curl import curl
from harness import require, wait_until
from resp import Connection, encode

HOT = b"a \"hot\" key\n"
SHOWN = 'a \\"hot\\" key\\n'
# Allowed relative error of a reported rate: the machine is shared, and a rate covers only the last few seconds.
TOLERANCE = 0.3
# A threshold that the clients reach on a busy machine too.
LOW_RPS = 200


def threshold(context):
    """The value of --hot-key-rps: the default in the long form, which enforces timing targets."""
    return None if context.long else LOW_RPS


def pairs(reply):
    """A flat array as a dictionary."""
    return dict(zip(reply[::2], reply[1::2]))


def load(link, generator, seconds):
    """Half of the requests go to one key, a tenth of them writes. Returns its reads and writes per second."""
    reads = writes = 0
    started = time.monotonic()
    while time.monotonic() < started + seconds:
        writing = generator.random() < 0.1
        hot = encode("SET", HOT, "v") if writing else encode("GET", HOT)
        link.send(b"".join(hot + encode("GET", "key:%d" % generator.randrange(10**6))
                           for _ in range(50)))
        for _ in range(100):
            link.reply()
        reads, writes = reads + 50 * (not writing), writes + 50 * writing
        time.sleep(0.002)
    took = time.monotonic() - started
    return reads / took, writes / took


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar", measures=True)
def found_and_forgotten(context):
    """HOTKEYS GET, INFO and /-/metrics list a key within two seconds, and not when it has cooled."""
    generator = random.Random(context.seed)
    with context.serve() as server, Connection(server.port) as link:
        listed = pairs(link.call("HOTKEYS", "GET"))
        require(listed[b"by-reads-per-second"] == [], "hot at once")
        require(listed[b"tracking-active"] == 1 and listed[b"hot-key-rps"] == 1000
                and listed[b"hot-copy-ms"] == 250, str(listed))
    with context.serve(hot_key_rps=threshold(context)) as server, Connection(server.port) as link:
        metrics = f"http://127.0.0.1:{server.http_port}/-/metrics"
        link.ok("SET", HOT, "v")
        wait_until(lambda: load(link, generator, 0.1) and HOT in pairs(link.call("HOTKEYS", "GET"))[b"by-reads-per-second"],
                   context.patience(2), "it is found", 0)
        rates = load(link, generator, 5 if context.long else 2)
        cooled = time.monotonic()
        listed = pairs(link.call("HOTKEYS", "GET"))
        for name, rate in zip((b"by-reads-per-second", b"by-writes-per-second"), rates):
            hot = pairs(listed[name])
            require(list(hot) == [HOT], f"{name}: {hot}")
            require(rate / 10 < hot[HOT] < rate * 10, f"{name}: {hot[HOT]}, but {rate:.0f}")
            context.target(abs(hot[HOT] / rate - 1) < TOLERANCE, f"{name}: {hot[HOT]}, but {rate:.0f}")
        require(listed[b"by-reads-per-second"][1] > listed[b"by-writes-per-second"][1], str(listed))
        text = link.call("INFO", "hotkeys").decode()
        require(f"hot0:key={SHOWN},reads_per_second=" in text, text)
        status, text = curl(metrics)
        require(status == 200, text[:200])
        labels = re.findall(rb'fulmar_hot_key_reads{core="\d+",key="(.*)"}', text)
        require(labels == [rb'a \"hot\" key\\n'], str(labels))
        context.note(f"{rates[0]:.0f} reads/s, {rates[1]:.0f} writes/s; listed "
                     f"{[pairs(listed[name])[HOT] for name in (b'by-reads-per-second', b'by-writes-per-second')]}")
        wait_until(lambda: not pairs(link.call("HOTKEYS", "GET"))[b"by-reads-per-second"], context.patience(5),
                   "it cools")
        require(time.monotonic() > cooled + 1.5, "it cooled at once")
        require(b"fulmar_hot_key_reads{" not in curl(metrics)[1], "still in the metrics")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar", measures=True)
def turned_off(context):
    """--hot-key-rps 0: nothing is listed."""
    with context.serve(hot_key_rps=0) as server, Connection(server.port) as link:
        link.ok("SET", HOT, "v")
        load(link, random.Random(context.seed), 2)
        listed = pairs(link.call("HOTKEYS", "GET"))
        require(listed[b"tracking-active"] == 0 and not listed[b"by-reads-per-second"], str(listed))


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="hot_keys"))
