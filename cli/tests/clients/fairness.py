"""Commands on very many keys do not make other clients wait."""

import math
import select
import sys
import threading

from bad_input import probe_latency
from checks import check, still_serves
from harness import require, wait_until
from resp import Connection, encode

KEYS_COUNT = 300_000
# Run in one go, each of these commands blocked others for hundreds of milliseconds; they are now interleaved
# with other commands. The remaining latency is mostly this check's, which shares the machine.
LONGEST_PING_SECONDS = 0.06
NAMES = [f"k{number}" for number in range(KEYS_COUNT)]
COMMANDS = {"KEYS": ["KEYS", "*"], "MGET": ["MGET", *NAMES], "EXISTS": ["EXISTS", *NAMES],
            "DEL": ["DEL", *NAMES]}
# Another client creates and deletes these, always all at once.
MARKS = [f"mark{number}" for number in range(100)]
KEYS_PER_MARK = 500


def fill(link, count):
    """Writes `count` keys with pipelined MSETs."""
    for start in range(0, count, 1000):
        pairs = [word for number in range(start, start + 1000) for word in (f"k{number}", "v")]
        link.send(encode("MSET", *pairs))
    for _ in range(0, count, 1000):
        require(link.reply() == b"OK", "MSET")


@check(timeout=120, shards=(1, 2), only="fulmar", measures=True)
def others_go_on_during_long_commands(context):
    """KEYS, MGET, EXISTS and DEL of very many keys are interleaved with another client's commands."""
    with (context.serve(max_memory="256MiB") as server, Connection(server.port, timeout=60) as link,
          Connection(server.port) as other):
        for name in COMMANDS:
            wait_until(lambda name=name: 0 < marks_seen(link, other, name) < len(MARKS), 20,
                       f"another client is served during {name}")
        require(link.call("DBSIZE") == 0, "DEL left some")
        if context.long:
            time_pings(context, server, link)
        still_serves(server.port)


def marks_seen(link, other, name):
    """How many marks a command on all keys finds: none or all, unless the other client was interleaved with it."""
    count, keys = len(MARKS) * KEYS_PER_MARK, []
    if link.call("DBSIZE") == 0:
        fill(link, count)
    for start, mark in zip(range(0, count, KEYS_PER_MARK), MARKS):
        keys += [mark, *NAMES[start:start + KEYS_PER_MARK]]
    link.send(encode(name, *(["*"] if name == "KEYS" else keys)) + encode("PING"))
    while not link.buffer.endswith(b"+PONG\r\n"):
        other.ok("MSET", *(word for mark in MARKS for word in (mark, "v")))
        other.ok("DEL", *MARKS)
        if select.select([link.socket], [], [], 0)[0]:
            link.fill()
    reply, _ = link.reply(), link.reply()
    found = sum(item is not None for item in reply) if isinstance(reply, list) else reply
    require(found in range(count, len(keys) + 1), f"{name} of {count} keys and the marks: {found}")
    return found - count


def time_pings(context, server, link):
    """Occasional PINGs are answered quickly during commands on 300,000 keys."""
    longest = dict.fromkeys(COMMANDS, math.inf)
    # Another process on these CPUs can spoil one measurement, but hardly all three.
    for _ in range(3):
        fill(link, KEYS_COUNT)
        longest = {name: min(longest[name], longest_ping(server, link, name)) for name in COMMANDS}
        require(link.call("DBSIZE") == 0, "DEL left some")
        context.note("longest PING in ms during " + ", ".join(
            f"{name}: {seconds * 1000:.1f}" for name, seconds in longest.items()))
        if max(longest.values()) < LONGEST_PING_SECONDS:
            break
    context.target(max(longest.values()) < LONGEST_PING_SECONDS, "a command stopped others")


def longest_ping(server, link, name):
    """The worst PING latency during one command on all keys."""
    data, worst = encode(*COMMANDS[name]), []
    prober = threading.Thread(target=lambda: worst.append(probe_latency(server.port, 1.0)))
    prober.start()
    link.send(data)
    # Not decoded while the PINGs are timed: that takes this process a second.
    received = link.frame()
    prober.join()
    kind = b":" if name in ("EXISTS", "DEL") else b"*"
    require(received.startswith(kind + b"%d\r\n" % KEYS_COUNT), f"{name}: {received[:20]!r}")
    require(worst, f"no PING during {name}")
    return worst[0]


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="fairness"))
