"""Clients that record their operations on a cluster, and watchers that record its epochs and slot maps."""

import concurrent.futures
import itertools
import math
import random
import threading
import time

from cluster import NO_ANSWER, fields, slot_of
from cluster_data import is_error, pipeline
from history_rules import OK, REFUSED, UNEXPECTED, UNKNOWN, Operation
from resp import Connection

PLAIN_CLIENTS_PER_NODE, CLUSTER_CLIENTS = 4, 6
THINK_SECONDS = 0.03
# Longer than the 3 s for which nodes retry.
REPLY_SECONDS_MAX = 6
TAGS = range(40)
# The weight of each kind of key: overwritten, also deleted, written once, written once with a TTL, counter.
KINDS = {"set": 8, "del": 2, "once": 1, "ttl": 4, "incr": 3}


def outcome_of(reply):
    """What a reply says about whether its command was executed."""
    if not is_error(reply):
        return OK
    if is_error(reply, "MOVED", "TRYAGAIN", "CLUSTERDOWN"):
        return REFUSED
    return UNKNOWN if reply.startswith("ERR outcome is unknown") else UNEXPECTED


class Recorder:
    """One round's clients and watchers, a thread each, on keys of its own; use it as a context manager."""

    def __init__(self, cluster, name, epoch):
        self.cluster, self.name, self.first_epoch = cluster, name, epoch
        self.operations, self.expiring = [], []
        self.epochs = [epoch] * cluster.count
        self.slowest = [0.0] * cluster.count
        self.maps = {}
        self.numbers = itertools.count()
        self.began = time.monotonic()
        self.stopped = threading.Event()
        self.pool = concurrent.futures.ThreadPoolExecutor(64)
        self.tasks = []

    def __enter__(self):
        nodes = self.cluster.nodes
        homes = nodes * PLAIN_CLIENTS_PER_NODE + [None] * CLUSTER_CLIENTS
        self.tasks += [self.pool.submit(self.watch, node) for node in nodes]
        self.tasks += [self.pool.submit(Client(self, number, home).run) for number, home in enumerate(homes)]
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.pool.shutdown()
        for task in self.tasks:
            task.result()

    def now(self):
        """Seconds since the round began."""
        return time.monotonic() - self.began

    def primary(self, key, epoch):
        """The index of a key's primary in a committed topology; None if no watcher saw that epoch's map."""
        return self.maps.get(epoch, {}).get(slot_of(key))

    def watch(self, node):
        """Tracks a node's epoch, and records its longest response gap."""
        while not self.stopped.is_set():
            try:
                with node.connect(REPLY_SECONDS_MAX) as link:
                    while not self.stopped.is_set():
                        began = self.now()
                        self.look(node, link)
                        time.sleep(0.04)
                        self.slowest[node.index] = max(self.slowest[node.index], self.now() - began)
            except NO_ANSWER:
                # After a restart the node may have an older epoch.
                self.epochs[node.index] = self.first_epoch
                time.sleep(0.04)

    def look(self, node, link):
        """Records a node's epoch, and the slot map if the epoch is new."""
        info = link.call("CLUSTER", "INFO")
        epoch = int(fields(info).get("cluster_current_epoch", 0))
        self.epochs[node.index] = max(epoch, self.first_epoch)
        if epoch in self.maps or fields(info).get("cluster_provisional") != "0":
            return
        self.maps[epoch] = primaries = {}  # so that the other watchers don't ask, too
        entries, after = pipeline(link, [("CLUSTER", "SLOTS"), ("CLUSTER", "INFO")])
        if after != info or is_error(entries):
            self.maps.pop(epoch, None)
            return
        numbers = {other.host.encode(): other.index for other in self.cluster.nodes}
        for slot in (slot_of(str(tag)) for tag in TAGS):
            primaries[slot] = next((numbers.get(at[0]) for first, last, at, *_ in entries
                                    if first <= slot <= last), None)

    def read_all(self, epoch):
        """The last reads: each key through each node."""
        keys, reads = sorted({op.key for op in self.operations}), []
        for node in self.cluster.nodes:
            with node.connect(30) as link:
                start, replies, end = self.now(), pipeline(link, [("GET", key) for key in keys]), self.now()
            reads += [Operation("GET", key, reply.decode() if isinstance(reply, bytes) else reply, start, end,
                                node.index, epoch, outcome_of(reply), is_last=True)
                      for key, reply in zip(keys, replies)]
        return reads


class Client:
    """A plain client of the node `home`, or a cluster client if that is None. It retries only after MOVED."""

    def __init__(self, recorder, number, home):
        self.recorder, self.cluster, self.home = recorder, recorder.cluster, home
        self.random = random.Random(f"{recorder.name}/{number}")
        self.links, self.owners = {}, {}

    def run(self):
        """Sends random operations until the round is over."""
        while not self.recorder.stopped.is_set():
            self.choose()
            time.sleep(self.random.uniform(0, 2 * THINK_SECONDS))
        for link in self.links.values():
            link.close()

    def choose(self):
        """One random operation."""
        recorder, dice = self.recorder, self.random.random()
        kind, = self.random.choices(list(KINDS), KINDS.values())
        tag, other = self.random.sample(TAGS, 2)
        key, value = f"{{{tag}}}{recorder.name}:{kind}", f"v{next(recorder.numbers)}"
        if kind == "once" and dice > 0.7 and self.home:
            self.ask("MSET", {f"{{{one}}}{recorder.name}:once{value}": value for one in self.random.sample(TAGS, 6)})
        elif kind == "once":
            self.ask("SET", {key + value: value}, wait=dice < 0.7)
        elif kind == "ttl" and dice < 0.85 and recorder.expiring:
            self.ask("GET", {self.random.choice(recorder.expiring[-80:]): None})
        elif kind == "ttl":
            recorder.expiring.append(key + value)
            self.ask("SET", {key + value: value}, ms=self.random.randint(200, 2500))
        elif dice < 0.65:
            self.ask("INCR" if kind == "incr" else "GET", {key: None})
        elif kind == "incr":
            self.ask("GET", {key: None})
        elif dice < 0.8 and kind == "del":
            self.ask("DEL", {key: None})
        elif dice < 0.72:
            second = f"{{{other if self.home else tag}}}{recorder.name}:del"
            self.ask("MSET", {key: value, second: value + "b"})
        else:
            self.ask("SET", {key: value}, wait=dice > 0.92)

    def ask(self, command, values, ms=None, wait=False):
        """Sends a command for keys and their values, and records each attempt."""
        recorder, slot = self.recorder, slot_of(next(iter(values)))
        args = [part for pair in values.items() for part in pair if part] + (["PX", ms] if ms else [])
        for _ in range(4):
            node = self.home or self.owners.pop(slot, None) or self.random.choice(self.cluster.nodes)
            epoch, start = recorder.epochs[node.index], recorder.now()
            outcome, reply = self.call(node, command, *args)
            end, copies = recorder.now(), 0
            if outcome == OK:
                self.owners[slot] = node
                if command in ("GET", "INCR"):
                    values = {args[0]: reply.decode() if isinstance(reply, bytes) else reply}
                if wait:
                    waited, count = self.call(node, "WAIT", self.cluster.replicas, 100)
                    copies = count if waited == OK else 0
            is_moved = is_error(reply, "MOVED")
            note = ("(plain)" if self.home else "(cluster)") + ("" if outcome == OK else f" {reply}")
            recorder.operations.extend([
                Operation(command, key, value, start, end, node.index, epoch,
                          UNEXPECTED if is_moved and self.home else outcome, ms / 1000 if ms else math.inf, copies,
                          note=note) for key, value in values.items()])
            if not is_moved:
                return
            self.owners[slot] = next((to for to in self.cluster.nodes if to.map_address == reply.split()[-1]), None)

    def call(self, node, *args):
        """The outcome and the reply of a command."""
        try:
            if node not in self.links:
                port = node.port if self.home else node.client_port
                self.links[node] = Connection(port, REPLY_SECONDS_MAX, node.host)
            reply = self.links[node].call(*args)
        except NO_ANSWER as error:
            if node not in self.links:
                return REFUSED, error
            self.links.pop(node).close()
            return UNKNOWN, error
        return outcome_of(reply), reply
