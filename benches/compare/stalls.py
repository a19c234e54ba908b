#!/usr/bin/env python3
"""Measures how long a command on keys of two million elements keeps another client of its core waiting.

    stalls.py target/release/fulmar                  all commands; fails above 10 ms
    stalls.py redis-server --only SORT --multi       some of them, each in a transaction

The server has one core. A second client sends one GET after the other. A wait is the server's CPU time between two of its replies,
from the moment at which the GET was sent.
"""

import argparse
import ctypes
import multiprocessing
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from typing import Any

WAIT_MS_MAX = 10.0
END = b"the end"

# N is the number of elements, and H half of it. `X=key;` makes a copy to be changed, and `@key` is that key's dump.
COMMANDS = """
SMEMBERS s; SUNION s t; SINTER s t; SDIFF s t; SINTERCARD 2 s t; SUNIONSTORE d s t; SINTERSTORE d s t; SDIFFSTORE d s t
SRANDMEMBER s H; SRANDMEMBER s -N; SRANDMEMBER s 200000; SSCAN s 0 COUNT N; X=s SPOP X H
ZRANGE z 0 -1 WITHSCORES; ZREVRANGEBYSCORE z +inf -inf; ZRANGESTORE d z 0 -1; ZCOUNT z 0 N; ZRANDMEMBER z H WITHSCORES
ZUNION 2 z t; ZINTER 2 z t WITHSCORES; ZDIFF 2 z t; ZINTERCARD 2 z t; ZSCAN z 0 COUNT N
ZUNIONSTORE d 2 z t; ZINTERSTORE d 2 z t; ZDIFFSTORE d 2 z t
X=z ZREMRANGEBYRANK X 1 -2; X=z ZREMRANGEBYSCORE X 0 H; X=z ZREMRANGEBYLEX X - +; X=z ZPOPMIN X H; X=z BZMPOP 0 1 X MAX COUNT H
HGETALL h; HKEYS h; HVALS h; HRANDFIELD h H WITHVALUES; HSCAN h 0 COUNT N
LRANGE l 0 -1; LPOS l none; LPOS l 1 COUNT 0; LINSERT l BEFORE none x; X=l LREM X 0 1; X=l LTRIM X 5 H; X=l LPOP X H; X=l LMPOP 1 X RIGHT COUNT N
SORT l; SORT s ALPHA DESC LIMIT 0 10; SORT_RO s BY w* GET g*; SORT z STORE d
GEOSEARCH g FROMLONLAT 10 50 BYRADIUS 900 km ASC WITHDIST; GEOSEARCHSTORE d g FROMLONLAT 10 50 BYBOX 900 900 km
XRANGE x - +; XREAD STREAMS x 0; X=x XTRIM X MAXLEN 1; X=x XREADGROUP GROUP g c NOACK STREAMS X >; XREADGROUP GROUP g c STREAMS x >
XREADGROUP GROUP g c STREAMS x 0; XREADGROUP GROUP g c COUNT 10 CLAIM 1 STREAMS x >; XPENDING x g; XPENDING x g - + N
XINFO STREAM x FULL COUNT 0; XAUTOCLAIM x g other 0 0 COUNT H; X=x XTRIM X MAXLEN H DELREF; X=x XGROUP DELCONSUMER X g c; X=x XGROUP DESTROY X g
DUMP s; DUMP z; DUMP h; DUMP l; DUMP x; RESTORE d 0 @s; RESTORE d 0 @z; RESTORE d 0 @h; RESTORE d 0 @l; RESTORE d 0 @x
COPY z d; X=z RENAME X d; X=z MOVE X 1; X=z DEL X; X=z SET X v; X=z PEXPIRE X 1; MEMORY USAGE z
BITCOUNT b; BITPOS b 1; BITOP XOR d b b; FLUSHALL
"""


class Client:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 600)

    def send(self, commands: Iterable[Iterable[object]]) -> bytearray:
        """All replies, unparsed."""
        out, replies = [], bytearray()
        for command in [*commands, ["ECHO", END]]:
            words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
            out += [b"*%d\r\n" % len(words), *(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)]
        self.socket.sendall(b"".join(out))
        while not replies.endswith(END + b"\r\n"):
            replies += self.socket.recv(1 << 20) or sys.exit("the server has closed the connection")
        return replies

    def dump(self, key: str) -> bytes:
        head, _, rest = self.send([["DUMP", key]]).partition(b"\r\n")
        return bytes(rest[:int(head[1:])])


def fill(client: Client, count: int) -> None:
    elements: dict[str, Callable[[int], tuple[object, ...]]] = {
        "SADD s": lambda n: (n,), "SADD t": lambda n: (n + count // 2,), "ZADD z": lambda n: (n, n), "HSET h": lambda n: (n, n),
        "RPUSH l": lambda n: (n * 7919 % count if n % 2 else 1,), "GEOADD g": lambda n: (9 + n % 1999 / 999, 49 + n / count, n),
    }
    for start in range(0, count, 1000):
        numbers = range(start, start + 1000)
        client.send([*head.split(), *(word for n in numbers for word in element(n))] for head, element in elements.items())
        client.send(["XADD", "x", n + 1, "f", n] for n in numbers)
    client.send([["XGROUP", "CREATE", "x", "g", 0], ["SETBIT", "b", 8 * count - 1, 1]])


def cpu_clock(pid: int) -> Callable[[], float]:
    clock = ctypes.c_int()
    ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock))
    return lambda: time.clock_gettime(clock.value)


def stand_by(port: int, pid: int, longest: Any) -> None:
    """Sends GETs for ever, and keeps the longest wait in `longest`."""
    if os.geteuid() == 0:
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    link, cpu_seconds = Client(port).socket, cpu_clock(pid)
    while True:
        link.sendall(b"GET other\r\n")
        since = cpu_seconds()
        link.recv(64)
        longest.value = max(longest.value, cpu_seconds() - since)
        time.sleep(0.0003)


def measure(client: Client, text: str, options: argparse.Namespace, longest: Any) -> tuple[float, float]:
    """The command's seconds, and the longest wait in milliseconds."""
    words = text.split()
    client.send([["DEL", "d", "X"]])
    if words[0].startswith("X="):
        client.send([["COPY", words.pop(0)[2:], "X"]])
    numbers = {"N": options.elements, "-N": -options.elements, "H": options.elements // 2}
    command = [client.dump(word[1:]) if word[0] == "@" else numbers.get(word, word) for word in words]
    time.sleep(0.2)
    longest.value, since = 0.0, time.monotonic()
    reply = client.send([["MULTI"], command, ["EXEC"]] if options.multi else [command])
    seconds = time.monotonic() - since
    if (b"\r\n" + reply[:40]).count(b"\r\n-"):
        print(f"{text}: {bytes(reply[:100])!r}", file=sys.stderr)
    time.sleep(0.1)
    return seconds, longest.value * 1000


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server")
    parser.add_argument("--elements", type=int, default=2_000_000)
    parser.add_argument("--only", action="append", help="the commands that contain this")
    parser.add_argument("--multi", action="store_true")
    options = parser.parse_args()
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    flags = ["serve", "--shards", "1", "--max-memory", "6GiB", "--max-value-size", "512MiB", "--http-port", "0"] if "fulmar" in options.server else ["--save", ""]
    server = subprocess.Popen([options.server, *flags, "--port", str(port)], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        time.sleep(1)
        client, longest, waits = Client(port), multiprocessing.RawValue("d"), []
        fill(client, options.elements)
        bystander = multiprocessing.Process(target=stand_by, args=(port, server.pid, longest), daemon=True)
        bystander.start()
        print("| command | takes, s | another client waits, ms |\n|---|---:|---:|")
        for text in COMMANDS.strip().replace("\n", "; ").split("; "):
            if not options.only or any(word in text for word in options.only):
                seconds, wait_ms = measure(client, text, options, longest)
                waits.append(wait_ms)
                print(f"| `{text}` | {seconds:.2f} | {wait_ms:.1f} |", flush=True)
        bystander.kill()
        return int(max(waits) > WAIT_MS_MAX)
    finally:
        server.kill()


if __name__ == "__main__":
    sys.exit(main())
