"""Connections migrate between cores transparently, so that only as many cores serve as the load needs."""

import contextlib
import os
import subprocess
import sys
import threading
import time

from checks import check
from cluster_data import pipeline
from harness import CheckFailed, require, wait_until
from resp import Closed, Connection

KEYS = 50_000
CLIENTS = 24
BUSY = 0.2


def shares(pid, seconds=0.5):
    """The CPU time that each thread uses, as shares of a core, the largest first."""
    def read():
        used = {}
        for task in os.listdir(f"/proc/{pid}/task"):
            with open(f"/proc/{pid}/task/{task}/schedstat") as file:
                used[task] = int(file.read().split()[0])
        return used
    before, began = read(), time.monotonic()
    time.sleep(seconds)
    passed = (time.monotonic() - began) * 1e9
    return sorted(((now - before.get(task, 0)) / passed for task, now in read().items()), reverse=True)


def busy(pid):
    """The number of busy threads."""
    return sum(share >= BUSY for share in shares(pid))


def serves_alone(pid):
    """Whether one thread does nearly all the work."""
    used = shares(pid, 1)
    return used[1] < used[0] / 4


@contextlib.contextmanager
def work_that_gives_way():
    """Runs one low-priority busy loop per CPU."""
    command = ["nice", "-n", "19", sys.executable, "-c", "while True: pass"]
    running = [subprocess.Popen(command) for _ in os.sched_getaffinity(0)]
    try:
        yield
    finally:
        for process in running:
            process.kill()
            process.wait()


@check(timeout=120, shards=(2, 4), dispatch=("borrow",), only="fulmar", alone=True)
def cores_join_and_leave(context):
    """One core serves a light load; others join when it is saturated, and leave afterwards.

    Each client gets all its replies in order, even with requests in flight. Low-priority processes do not keep a core
    from joining.
    """
    rounds = 8 if context.long else 2
    with context.serve(cpus=None) as server, work_that_gives_way():
        with Connection(server.port) as link:
            for start in range(0, KEYS, 5000):
                replies = pipeline(link, [("SET", b"k%d" % i, b"v") for i in range(start, start + 5000)])
                require(replies == [b"OK"] * 5000, "a SET failed")
        is_heavy, is_over, failures = threading.Event(), threading.Event(), []

        def talk(number):
            try:
                with Connection(server.port, timeout=30) as link:
                    count = 0
                    while not is_over.is_set():
                        # Both single commands and pipelines.
                        depth = 1 + count % 7
                        commands = [("INCR", b"count%d" % number)] * depth
                        if is_heavy.is_set():
                            commands.append(("KEYS", b"none*"))
                        replies = pipeline(link, commands)
                        wanted = list(range(count + 1, count + 1 + depth)) + [[]] * (len(commands) - depth)
                        require(replies == wanted, f"{replies} instead of {wanted}")
                        count += depth
                        if not is_heavy.is_set():
                            time.sleep(0.01)
            except (CheckFailed, Closed, OSError) as error:
                failures.append(f"client {number}: {error!r}")

        clients = [threading.Thread(target=talk, args=(number,), daemon=True) for number in range(CLIENTS)]
        for client in clients:
            client.start()
        try:
            for _ in range(rounds):
                is_heavy.set()
                wait_until(lambda: failures or busy(server.pid) >= 2, 20, "a second core that serves")
                is_heavy.clear()
                wait_until(lambda: failures or serves_alone(server.pid), 20, "one core that serves a light load")
        finally:
            is_over.set()
            for client in clients:
                client.join(30)
        require(not failures, "; ".join(failures))


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="spread"))
