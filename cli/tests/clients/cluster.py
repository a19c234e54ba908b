"""A cluster under test: starts, kills, pauses and queries node processes.

`Cluster` starts fulmar's nodes, or, when the server under test is redis-server, a Redis Cluster of
as many primaries and their replicas (which is how the checks are developed and shown to fail).
Nodes listen on loopback, or each in a network namespace of its own (cluster_network.py). All die
with the thread that started them, so call everything from the main thread.

What the nodes print and report is read here and nowhere else: `Node.is_ready`, `Cluster.map`,
`Node.lag_ms`, `Node.provisional`.
"""

import binascii
import contextlib
import itertools
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request

from harness import STOP_SECONDS_MAX, CheckFailed, Server, fillable, has_listener, port_blocks, require, size_bytes, state, wait_until
from resp import Closed, Connection

SLOTS = 16_384
RANGE_SLOTS = 8
READY_SECONDS_MAX = 25.0
# On a busy machine one step of a move can take a second. Some never end, for example to a full node.
MOVES_STUCK_SECONDS = 3.0
# The blocks of ports that were given to a node.
GIVEN = set()
NAMESPACE_PORT = 7000
# Nodes use the default port for cluster clients, as most users do. A configured one also changes which port they announce.
CLIENT_PORT_OFFSET = 10_001
SECRET = "what-the-nodes-know"
REDIS_NODE_TIMEOUT_MS = 500
# For checks that count lost writes. Evictable keys become misses when a deposed primary returns that had written them.
PROTECTED = {"eviction": "noeviction"}
NO_ANSWER = (OSError, Closed, CheckFailed)


def slot_of(key):
    """The slot of a key: CRC16 of it or of its {hash tag}."""
    key = key.encode() if isinstance(key, str) else key
    start = key.find(b"{")
    end = key.find(b"}", start + 1)
    if start >= 0 and end > start + 1:
        key = key[start + 1:end]
    return binascii.crc_hqx(key, 0) % SLOTS


def free_block():
    """The first of ten loopback ports, of which those of a node are free for TCP and UDP. So are its ports for cluster clients.

    No block is returned twice: a node binds its ports only when it starts, so an earlier block may look free.
    """
    left = [first for first in port_blocks() if first not in GIVEN]
    for first in random.sample(left, len(left)):
        with contextlib.ExitStack() as probes, contextlib.suppress(OSError):
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                for port in *range(first, first + 5), *range(first + CLIENT_PORT_OFFSET, first + CLIENT_PORT_OFFSET + 3):
                    probe = probes.enter_context(socket.socket(socket.AF_INET, kind))
                    probe.bind(("127.0.0.1", port))
            GIVEN.add(first)
            return first
    raise CheckFailed("no free ports")


def fields(text):
    """Parses `name:value` lines into a dict."""
    require(isinstance(text, bytes), f"no lines but {text!r}")
    lines = text.decode("latin-1").splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line and line[0] != "#")


class Node:
    """One node: its addresses, its directory, and its process while it runs."""

    def __init__(self, cluster, index, first_port=None):
        self.cluster = cluster
        self.index = index
        network = cluster.network
        self.host = network.address(index) if network else "127.0.0.1"
        self.wrapper = network.wrapper(index) if network else []
        first_port = first_port or (NAMESPACE_PORT if network else free_block())
        self.port, self.replica_port, self.cluster_port, self.http_port = range(first_port, first_port + 4)
        self.client_port = cluster.flags.get("cluster_client_port") or self.port + CLIENT_PORT_OFFSET
        self.directory = f"{cluster.directory}/node{index}"
        self.flags = {}
        self.server = None

    def __repr__(self):
        return f"node{self.index}({self.host}:{self.port})"

    @property
    def address(self):
        """Where clients reach it."""
        return (self.host, self.port)

    @property
    def map_port(self):
        """The port that the slot map advertises to cluster clients."""
        return self.port if self.cluster.is_redis else self.client_port

    @property
    def map_address(self):
        """The advertised address, as it appears in MOVED."""
        return f"{self.host}:{self.map_port}"

    @property
    def join_address(self):
        """Where nodes reach it."""
        return f"{self.host}:{self.cluster_port}"

    @property
    def pid(self):
        """The server's pid, also under `ip netns exec`, which execs the server."""
        return self.server.pid

    @property
    def is_running(self):
        """Whether there is a process, paused or not."""
        return self.server is not None and self.server.is_alive()

    @property
    def is_paused(self):
        """Whether it is stopped by SIGSTOP."""
        return self.is_running and state(self.pid) == "T"

    # ---- its process

    def command(self):
        """The command line."""
        cluster = self.cluster
        if cluster.is_redis:
            return [cluster.binary, "--bind", self.host, "--port", str(self.port),
                    "--cluster-enabled", "yes", "--cluster-port", str(self.cluster_port),
                    "--cluster-config-file", f"{self.directory}/nodes.conf", "--dir",
                    self.directory, "--cluster-node-timeout", str(REDIS_NODE_TIMEOUT_MS),
                    "--cluster-require-full-coverage", "no", "--save", "",
                    "--protected-mode", "no", "--repl-diskless-sync-delay", "0",
                    "--maxmemory", str(size_bytes(cluster.flags["max_memory"])),
                    "--maxmemory-policy", "allkeys-lru"]
        flags = {"bind": self.host, "announce": self.host, "port": self.port,
                 "http_port": self.http_port, "cluster_port": self.cluster_port,
                 "node_dir": self.directory, **cluster.flags, **self.flags}
        command = [cluster.binary, "serve", "--cluster"]
        for name, value in flags.items():
            if value is not None:
                command += ["--" + name.replace("_", "-"), *([] if value is True else [str(value)])]
        return command

    def start(self, wait=True):
        """Starts its process; by default waits until clients can connect."""
        require(not self.is_running, f"{self} runs already")
        os.makedirs(self.directory, exist_ok=True)
        if self.server is not None:
            self.server.kill()
        self.server = Server.spawn([*self.wrapper, *self.command()],
                                   is_redis=self.cluster.is_redis)
        if wait:
            wait_until(self.listens, 15, f"{self} listens")

    def listens(self):
        """Whether clients can connect; fails the check if it has ended."""
        require(self.is_running, f"{self} ended with {self.server.process.returncode}:\n"
                                 f"{self.server.log_tail()}")
        with socket.socket() as probe:
            return probe.connect_ex(self.address) == 0 and has_listener(self.pid, self.port)

    def signal(self, number):
        """Sends a signal to its process."""
        self.server.signal(number)

    def kill(self):
        """SIGKILL; returns when it is gone."""
        self.signal(signal.SIGKILL)
        self.server.process.wait(10)

    def pause(self):
        """SIGSTOP; returns when the process has stopped."""
        self.signal(signal.SIGSTOP)
        wait_until(lambda: state(self.pid) == "T", 5, f"{self} stands still", 0.001)

    def resume(self):
        """SIGCONT."""
        self.signal(signal.SIGCONT)

    def terminate(self):
        """SIGTERM; it must end in time, with exit code 0."""
        self.signal(signal.SIGTERM)
        code = self.server.wait(STOP_SECONDS_MAX)
        require(code == 0, f"{self}: exit code {code} after SIGTERM:\n{self.server.log_tail()}")

    # ---- queries

    def connect(self, timeout=10.0):
        """A connection to it."""
        return Connection(self.port, timeout, self.host)

    def call(self, *args, timeout=5.0):
        """One command on a connection of its own."""
        with self.connect(timeout) as link:
            return link.call(*args)

    def info(self, section):
        """The fields of a section of INFO."""
        return fields(self.call("INFO", section))

    def call_cluster(self, *args):
        """A subcommand of CLUSTER. In the layout `whole`, only the port for cluster clients shows the map."""
        with Connection(self.client_port if "layout" in self.cluster.flags else self.port, 5.0, self.host) as link:
            return link.call("CLUSTER", *args)

    def cluster_info(self):
        """The fields of CLUSTER INFO."""
        return fields(self.call_cluster("INFO"))

    def status(self):
        """What `fulmar cluster status --json` prints."""
        return json.loads(self.cluster.operator("status", "--json", node=self))

    def has_moves(self):
        """Whether ranges have yet to be copied or handed over."""
        if self.cluster.is_redis:
            return False
        moves = json.loads(self.call_cluster("STATUS"))["moves"]
        return not moves["paused"] and moves["to_fill"] + moves["to_hand_over"] > 0

    def log_lines(self, text):
        """The lines with `text` that its latest process has logged."""
        output = self.server.output("stdout") + self.server.output("stderr")
        return [line for line in output.splitlines() if text in line]

    def http(self, path, data=None, timeout=5.0, method=None):
        """The status and body of a request."""
        url = f"http://{self.host}:{self.http_port}{path}"
        request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
        try:
            with urllib.request.urlopen(request, timeout=timeout) as page:
                return page.status, page.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()

    def metrics(self):
        """The metrics page: name with labels -> value."""
        lines = self.http("/-/metrics")[1].decode().splitlines()
        pairs = (line.rsplit(" ", 1) for line in lines if line and line[0] != "#")
        return {name: float(value) for name, value in pairs}

    def is_ready(self):
        """Whether it serves its ranges and its replicas are in sync."""
        return self.lacks() is None

    def lacks(self):
        """Why it is not ready; None when it is."""
        try:
            info = self.cluster_info()
            for name, want in (("cluster_state", "ok"), ("cluster_slots_ok", str(SLOTS))):
                if info.get(name) != want:
                    return f"{self}: {name} is {info.get(name)}"
            if not self.cluster.is_redis:
                status, text = self.http("/-/readyz")
                return None if status == 200 else f"{self}: readyz {status} {text[:200]}"
            info = self.info("replication")
            if info["role"] == "slave" and (info["master_link_status"] != "up"
                                            or int(info["master_sync_in_progress"])):
                return f"{self} is not synced"
            return None
        except NO_ANSWER as error:
            return f"{self}: {error!r:.300}"

    def lag_ms(self):
        """The replication lag from INFO replication: how many ms of writes a failover would lose now.

        The worst replica of `slave0:ip=...,state=online,offset=...,lag=...`: `lag_ms` where it is
        reported, otherwise Redis's `lag` in whole seconds, plus one for rounding.
        """
        lags = [0.0]
        for name, value in self.info("replication").items():
            if name.startswith(("slave", "replica")) and "=" in value:
                parts = dict(part.split("=", 1) for part in value.split(","))
                require("lag_ms" in parts or self.cluster.is_redis, f"{name}:{value} has no lag_ms")
                lags.append(float(parts["lag_ms"]) if "lag_ms" in parts
                            else 1000.0 * (int(parts["lag"]) + 1))
        return max(lags)

    def provisional(self):
        """Whether it reports that it is running without a quorum."""
        info = {**self.info("cluster"), **self.cluster_info()}
        return any("provisional" in name and value.strip() not in ("0", "no")
                   for name, value in info.items())


class Cluster:
    """Nodes that know each other; use it as a context manager.

    `count` is the number of nodes that own ranges. Redis runs its replicas as extra processes: `nodes` lists
    all nodes, `owners()` those that own slots now. `flags` are fulmar's.
    """

    def __init__(self, context, count, network=None, replicas=1, start=True, **flags):
        self.context = context
        self.binary = context.server
        self.is_redis = context.is_redis
        self.network = network
        self.count = count
        self.replicas = min(replicas, count - 1)
        self.started = start
        self.directory = tempfile.mkdtemp(prefix="fulmar-cluster-")
        self.nodes = []
        configuration = context.configuration
        self.flags = {"max_memory": "128MiB", "shards": configuration.shards,
                      "replicas": replicas, "rebuild_delay": 1, **fillable(flags)}
        if configuration.shards > 1:
            self.flags.setdefault("dispatch", configuration.dispatch)
        self.flags.setdefault("cluster_secret_file", self.file("secret", SECRET))

    def file(self, name, text):
        """Writes a file in the cluster's directory; returns its path."""
        path = f"{self.directory}/{name}"
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)
        return path

    def __enter__(self):
        try:
            total = self.count * (1 + self.replicas if self.is_redis else 1)
            for _ in range(total):
                self.make_node()
            names = ",".join(node.join_address for node in self.nodes)
            self.flags.setdefault("join", names)
            self.flags.setdefault("bootstrap_expect", self.count)
            if self.started:
                self.start()
        except BaseException:
            self.__exit__(CheckFailed, None, None)
            raise
        return self

    def make_node(self):
        """A node that is not started yet."""
        if self.network:
            self.network.add()
        self.nodes.append(Node(self, len(self.nodes)))
        return self.nodes[-1]

    def start(self):
        """Starts all nodes and waits until they are one cluster."""
        for node in self.nodes:
            node.start(wait=False)
        for node in self.nodes:
            wait_until(node.listens, 15, f"{node} listens")
        if self.is_redis:
            self._create_redis_cluster()
        self.wait_ready()
        if not self.is_redis:
            # Replicas are in sync before the last primaries have moved to their final nodes.
            self.wait_still(self.nodes[0], 0.3)

    def _create_redis_cluster(self):
        places = [f"{node.host}:{node.port}" for node in self.nodes]
        done = subprocess.run(["redis-cli", "--cluster", "create", *places, "--cluster-replicas",
                               str(self.replicas), "--cluster-yes"],
                              capture_output=True, timeout=60, check=False)
        require(done.returncode == 0, f"redis-cli --cluster create: {done.stdout.decode()}")

    def __exit__(self, kind, *_):
        running = [node for node in self.nodes if node.is_running]
        try:
            if kind is None:
                for node in running:
                    node.resume()
                    node.signal(signal.SIGTERM)
                for node in running:
                    code = node.server.wait(STOP_SECONDS_MAX)
                    require(code == 0, f"{node}: exit code {code} after SIGTERM:\n"
                                       f"{node.server.log_tail()}")
            elif not self.is_redis:
                for node in self.nodes:
                    if node.server:
                        print(f"{node} ends:\n{node.server.log_tail(12)}", flush=True)
        finally:
            for node in self.nodes:
                if node.server:
                    node.server.kill()
            shutil.rmtree(self.directory, ignore_errors=True)

    # ---- slot ownership

    def live(self):
        """Nodes that run and are not paused."""
        return [node for node in self.nodes if node.is_running and not node.is_paused]

    def node_at(self, host, port):
        """The node with this address, on any of its RESP ports."""
        for node in self.nodes:
            cores = range(node.client_port + 1, node.client_port + 3) if self.flags.get("core_ports") else ()
            if node.host == host and port in (node.port, node.replica_port, node.client_port, *cores):
                return node
        raise CheckFailed(f"{host}:{port} is no node of this cluster")

    def map(self, ask=None):
        """A node's slot map, from CLUSTER SLOTS: [(first slot, last slot, primary, [replicas])]."""
        entries = (ask or self.live()[0]).call_cluster("SLOTS")
        require(isinstance(entries, list), f"CLUSTER SLOTS: {entries}")
        return [(first, last, *self._places(places)) for first, last, *places in entries]

    def _places(self, places):
        nodes = [self.node_at(place[0].decode(), place[1]) for place in places]
        return nodes[0], nodes[1:]

    def slots(self, ask=None):
        """The primary of each slot; None for an unassigned slot."""
        table = [None] * SLOTS
        for first, last, primary, _ in self.map(ask):
            table[first:last + 1] = [primary] * (last + 1 - first)
        return table

    def owners(self, ask=None):
        """The nodes that own slots."""
        return sorted(set(self.slots(ask)) - {None}, key=lambda node: node.index)

    def key_of(self, node: Node) -> str:
        """A key whose primary is `node`."""
        owners = self.slots()
        return next(key for key in map(str, itertools.count()) if owners[slot_of(key)] is node)

    def holders(self, ask=None):
        """The primary and the replicas of each slot, as one tuple."""
        return {slot: (primary, *replicas) for first, last, primary, replicas in self.map(ask)
                for slot in range(first, last + 1)}

    def owner_of(self, key, ask=None):
        """The primary of a key's slot."""
        return self.slots(ask)[slot_of(key)]

    def lacks(self, owners=None, copies=None, nodes=None):
        """None if all live nodes (or `nodes`) are ready, agree on the map and lack no replica; else the reason.

        `owners` is the expected number of primaries, `copies` of replicas per slot; by default, the most possible.
        """
        live = nodes or self.live()
        for node in live:
            if reason := node.lacks():
                return reason
        try:
            maps = [self.map(node) for node in live]
        except NO_ANSWER as error:
            return f"CLUSTER SLOTS: {error!r:.300}"
        if len({str(_canonical(entries)) for entries in maps}) != 1:
            return "the nodes' maps differ"
        # A node that was ready in a branch may have been deposed since.
        if reason := next(filter(None, map(Node.lacks, live)), None):
            return reason
        covered = sum(last + 1 - first for first, last, *_ in maps[0])
        if covered != SLOTS:
            return f"{covered} slots are served"
        if owners is None:
            owners = 1 if self.flags.get("layout") == "whole" else min(self.count, len(live))
        copies = min(self.replicas if copies is None else copies, len(live) - 1)
        primaries = {primary for _, _, primary, _ in maps[0]}
        if len(primaries) != owners:
            return f"{primaries} own everything, not {owners} nodes"
        bare = [entry for entry in maps[0] if len(set(entry[3]) - {entry[2]}) < copies]
        return f"{len(bare)} entries of the map lack a copy, as {bare[0]}" if bare else None

    def wait_ready(self, seconds=READY_SECONDS_MAX, **how):
        """Waits until `lacks` finds no problem; returns the seconds that it took."""
        started = time.monotonic()
        while reason := self.lacks(**how):
            require(time.monotonic() < started + seconds, f"after {seconds} s: {reason}")
            time.sleep(0.1)
        return time.monotonic() - started

    def wait_still(self, node, seconds=0.5):
        """Waits until the epoch has not changed for `seconds`, or for longer if moves are due: ranges have stopped moving."""
        end = time.monotonic() + READY_SECONDS_MAX
        epoch, since = None, time.monotonic()
        while (still := time.monotonic() - since) < seconds or (still < MOVES_STUCK_SECONDS and node.has_moves()):
            require(time.monotonic() < end, "the epoch does not stand still")
            now = node.cluster_info()["cluster_current_epoch"]
            if now != epoch:
                epoch, since = now, time.monotonic()
            time.sleep(0.05)

    # ---- the operator's command

    def operator(self, *args, node=None, timeout=30, exit_code=0):
        """Output of `fulmar cluster ... --node HOST:PORT`."""
        node = node or self.live()[0]
        command = [self.binary, "cluster", *map(str, args), "--node", f"{node.host}:{node.port}"]
        done = subprocess.run(command, capture_output=True, timeout=timeout, text=True,
                              stdin=subprocess.DEVNULL, check=False)
        text = done.stdout + done.stderr
        require(done.returncode == exit_code,
                f"{' '.join(command)}: exit code {done.returncode}\n{text[-2000:]}")
        return text

    def verify(self):
        """Fails unless the copies' digests are equal (`fulmar cluster verify`)."""
        if not self.is_redis:
            return self.operator("verify")
        for _, _, primary, replicas in self.map():
            sizes = [primary.call("DBSIZE"), *(node.call("DBSIZE") for node in replicas)]
            require(len(set(sizes)) == 1, f"{primary} and its replicas hold {sizes} keys")
        return ""


def _canonical(entries):
    """Normalises a slot map: merges adjacent entries with the same nodes, and sorts the replicas."""
    joined = []
    for first, last, primary, replicas in sorted(entries, key=lambda entry: entry[0]):
        nodes = (primary.index, sorted(node.index for node in replicas))
        if joined and joined[-1][2:] == nodes and joined[-1][1] == first - 1:
            joined[-1] = (joined[-1][0], last, *nodes)
        else:
            joined.append((first, last, *nodes))
    return joined
