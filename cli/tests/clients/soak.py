"""Five full nodes with compression, flash and shares, under mixed load and random operations.

The long form takes SOAK_MINUTES, by default 45. The first node is never restarted, so that its leaks add up.
"""

import os
import random
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from checks import check
from cluster import Cluster
from compressed.values import ONCE, value
from harness import cpu_ns, require, rss_bytes, wait_until
from keeping.data import frames
from resp import Closed, decode

MEMORY_MIB, BASE_MIB = 32, 24 + 2 * 12
SHARES = "jobs PREFIX job: MIN 10% POLICY noeviction CONFIRM replicas;carts PREFIX cart: MIN 5% MAX 10%"
KEYS_COUNT = 100_000
PASSING = (b"-TRYAGAIN", b"-CLUSTERDOWN", b"-NOREPLICAS", b"-LOADING", b"-ERR outcome is unknown")
# A kill may lose the writes that were confirmed so many seconds before it.
LOSS_SECONDS = 3


def text_of(number, version):
    return b"%d %d " % (number, version) + value("one" if number % 2 else "noise", number % 997)


class Application:
    """Reads pages and writes those that miss, edits carts, and counts jobs. Only it writes its keys."""

    def __init__(self, cluster, seed):
        self.cluster, self.rng = cluster, random.Random(seed)
        # By page: its last version, and when that was confirmed; None if it was not.
        self.pages = {}
        self.kills = []
        self.jobs_confirmed = self.jobs_sent = self.reads = self.hits = self.requests = 0
        self.is_ending = threading.Event()

    def call(self, link, commands):
        self.requests += len(commands)
        replies = frames(link, commands)
        errors = [(args[:2], reply) for args, reply in zip(commands, replies, strict=True) if reply[:1] == b"-" and not reply.startswith(PASSING)]
        require(not errors, f"refused: {errors[:3]}")
        return [None if reply[:1] == b"-" else decode(reply) for reply in replies]

    def write(self, link, numbers):
        versions = {number: self.pages.get(number, (0,))[0] + 1 for number in numbers}
        self.pages.update((number, (version, None)) for number, version in versions.items())
        commands = [("SET", f"page:{number}", text_of(number, version), "EX", 7_200 if number % 10 else 20) for number, version in versions.items()]
        replies = zip(versions.items(), self.call(link, commands), strict=True)
        self.pages.update((number, (version, time.monotonic())) for (number, version), reply in replies if reply)

    def verify(self, number, text):
        (last, confirmed_at), version = self.pages[number], int(text.split(b" ", 2)[1])
        require(text == text_of(number, version), f"page {number} is damaged")
        may_be_lost = confirmed_at is None or any(abs(at - confirmed_at) < LOSS_SECONDS for at in self.kills)
        if version != last and not (version < last and may_be_lost):
            # A stall explains a failover that no operation has caused.
            stalls = [f"\n{node}: {line[:100]}" for node in self.cluster.nodes for line in node.log_lines("has stalled")[-5:]]
            require(False, f"page {number} has version {version}, not {last}; the last stalls: {''.join(stalls) or 'none'}")

    def step(self, link):
        numbers = [int(KEYS_COUNT * self.rng.random() ** 4) for _ in range(60)]
        texts = self.call(link, [("GET", f"page:{number}") for number in numbers])
        missed = [number for number, text in zip(numbers, texts, strict=True) if text is None]
        for number, text in zip(numbers, texts, strict=True):
            if text is not None:
                self.verify(number, text)
        self.reads, self.hits = self.reads + len(numbers), self.hits + len(numbers) - len(missed)
        self.write(link, missed + numbers[:6])
        cart, item = f"cart:{numbers[0]}", numbers[1] % 200
        self.jobs_sent += 1
        *_, items, count = self.call(link, [
            ("HSET", cart, item, text_of(item, 0)), ("ZINCRBY", "ranking", 1, numbers[2] % 5_000), ("XADD", "events", "MAXLEN", 1_000, "*", "page", item),
            ("HGETALL", cart), ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "job:count")])
        require(not items or items[1::2] == [text_of(int(one), 0) for one in items[::2]], f"{cart} is damaged")
        if count is not None:
            require(self.jobs_confirmed < count <= self.jobs_sent, f"job {count} follows job {self.jobs_confirmed}")
            self.jobs_confirmed = self.jobs_sent = count

    def run(self):
        while not self.is_ending.is_set():
            node = self.rng.choice(self.cluster.nodes)
            try:
                with node.connect(30) as link:
                    for _ in range(5):
                        self.step(link)
                        time.sleep(0.02)
            except (OSError, Closed) as error:
                require(node.index > 0, f"{node} has dropped its client: {error}")


def operate(cluster, application, rng):
    node, operation = rng.choice(cluster.nodes[1:]), rng.choice(["kill", "restart", "failover", "save", "shrink"])
    if operation == "kill":
        application.kills.append(time.monotonic())
        node.kill()
    elif operation == "restart":
        cluster.operator("drain", node=node, timeout=120)
        wait_until(lambda: not node.is_running, 60, f"{node} has saved")
    elif operation == "failover":
        cluster.operator("failover", node=node, timeout=120)
    elif operation == "save":
        require(cluster.nodes[0].call("SAVE", timeout=60) == b"OK", "the snapshot has failed")
    else:
        for mib in MEMORY_MIB * 3 // 4, MEMORY_MIB:
            require(node.call("CONFIG", "SET", "maxmemory", f"{mib}mb") == b"OK", "the limit is refused")
            time.sleep(2)
    if not node.is_running:
        node.start()
    wait_until(lambda: not cluster.lacks() and not any(node.status()["moves"].values()), 180, f"it settles after a {operation}", 1)


def measure(cluster, application, seconds):
    """While no operation runs."""
    def counts():
        return sum(cpu_ns(node.pid) for node in cluster.nodes), application.requests, application.hits, application.reads

    before, pid = counts(), cluster.nodes[0].pid
    time.sleep(seconds)
    cpu, requests, hits, reads = (now - then for now, then in zip(counts(), before, strict=True))
    require(all(rss_bytes(node.pid) >> 20 <= MEMORY_MIB + BASE_MIB for node in cluster.nodes), "a node is above its limit")
    return {"MiB": rss_bytes(pid) / 2 ** 20, "descriptors": len(os.listdir(f"/proc/{pid}/fd")),
            "misses in %": 100 - 100 * hits / max(reads, 1), "us a request": cpu / 1_000 / max(requests, 1)}


@check(timeout=600, **ONCE)
def all_stays_right_and_level(context):
    minutes = float(os.environ.get("SOAK_MINUTES", "45")) if context.long else 0.5
    flags = {"max_memory": f"{MEMORY_MIB}MiB", "compression": None, "shares": SHARES, "flash_size": "16MiB", "snapshot_every": 120}
    with Cluster(context, 5, start=False, **flags) as cluster, ThreadPoolExecutor() as pool:
        for node in cluster.nodes:
            node.flags = {"snapshot_dir": node.directory, "flash_dir": node.directory}
        cluster.start()
        application, rng, samples = Application(cluster, context.seed), random.Random(context.seed), []
        with cluster.nodes[0].connect(60) as link:
            for start in reversed(range(0, KEYS_COUNT, 500)):
                application.write(link, range(start, start + 500))
        info = cluster.nodes[0].info("all")
        require(all(int(info[name]) for name in ("evicted_keys", "compressed_keys", "flash_written_bytes")), "it is not full")
        load, end = pool.submit(application.run), time.monotonic() + 60 * minutes
        try:
            while (time.monotonic() < end or len(samples) < 3) and not load.done():
                operate(cluster, application, rng)
                samples.append(measure(cluster, application, 20 if context.long else 3))
        finally:
            application.is_ending.set()
        load.result()
        third = len(samples) // 3
        context.note(f"{application.requests} requests, {len(samples)} operations, {len(application.kills)} of them kills")
        for name, growth_max in {"MiB": 1.1, "descriptors": 1.2, "misses in %": 1.2, "us a request": 1.5}.items():
            first, last = (statistics.median(one[name] for one in part) for part in (samples[:third], samples[-third:]))
            context.note(f"{name}: {first:.1f} in the first third, {last:.1f} in the last")
            require(last <= growth_max * first or not context.long, f"{name} has grown from {first:.1f} to {last:.1f}")
