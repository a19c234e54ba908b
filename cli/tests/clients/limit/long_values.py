"""Many clients move long values at once, in each way there is. The process stays within its limit and its base.

The short form tries each way once. The long form tries each with 20 and 200 clients under each policy.
"""

import collections
import contextlib
import itertools
import json
import signal
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

from certificates import Certificates
from checks import check
from cluster import Cluster
from harness import Skip, free_port, raise_nofile_limit, require, size_bytes, status_field
from resp import Connection, encode

POLICIES = ("allkeys-lru", "allkeys-s3-fifo", "volatile-lru", "volatile-ttl", "noeviction")
PIECE = b"p" * 10_000
SPIN = "local s = redis.call('time')[1] while redis.call('time')[1] - s < ARGV[1] + 0 do end"
REFUSALS = (b"-OOM", b"-EXECABORT", b"-TRYAGAIN", b"-ERR outcome is unknown", b"HTTP/1.1 503", b"HTTP/1.1 507")


def exchange(port, request, lines_before, bytes_count, is_encrypted=False):
    """Sends a request and drops its reply: some lines and then `bytes_count` bytes. Returns "done" or the refusal."""
    with contextlib.ExitStack() as stack:
        link = stack.enter_context(socket.create_connection(("127.0.0.1", port), 120))
        if is_encrypted:
            link = stack.enter_context(ssl._create_unverified_context().wrap_socket(link))
        link.sendall(request)
        replies = stack.enter_context(link.makefile("rb"))
        for _ in range(lines_before):
            line = replies.readline()
            require(line, "the connection was closed")
            if line.startswith(REFUSALS) or b"not enough memory" in line:
                return line.split()[0].decode()
            require(not line.startswith((b"-", b"$-1")), f"{line[:200]!r}")
        while bytes_count > 0:
            got = len(replies.read1(1 << 20))
            require(got, "the reply is incomplete")
            bytes_count -= got
    return "done"


class Ways:
    """Each method returns what one client does."""

    def __init__(self, server, value, key):
        self.server, self.value, self.key, self.count = server, value, key, len(value) // len(PIECE)

    def resp(self, request, lines_before=1, bytes_count=0):
        return lambda: exchange(self.server.port, request, lines_before, bytes_count)

    def get(self):
        return self.resp(encode("GET", self.key), 1, len(self.value))

    def tls(self):
        return lambda: exchange(self.server.tls_port, encode("GET", self.key), 1, len(self.value), is_encrypted=True)

    def http_get(self):
        request = f"GET /{self.key} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()
        return lambda: exchange(self.server.http_port, request, 1, len(self.value))

    def dump(self):
        return self.resp(encode("DUMP", self.key), 1, len(self.value))

    def script(self):
        return self.resp(encode("EVAL", "return redis.call('get', KEYS[1])", 1, self.key), 1, len(self.value))

    def mget(self):
        return self.resp(encode("MGET", *["piece"] * self.count), 2, len(self.value))

    def multi(self):
        return self.resp(encode("MULTI") + encode("SET", "k", PIECE) * self.count + encode("EXEC"), self.count + 2)

    def mset(self):
        return self.resp(encode("MSET", *["k", PIECE] * self.count))

    def set(self):
        return self.resp(encode("SET", self.key, self.value))

    def http_post(self):
        body = json.dumps({"value": self.value.decode()}).encode()
        head = f"POST /{self.key} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        request = f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body
        return lambda: exchange(self.server.http_port, request, 1, 0)

    def restore(self):
        with Connection(self.server.port, timeout=60) as link:
            return self.resp(encode("RESTORE", self.key, 0, link.ok("DUMP", self.key), "REPLACE"))

    def publish(self):
        return self.resp(encode("PUBLISH", "channel", self.value))


ALONE = ("get", "tls", "http_get", "dump", "script", "mget", "multi", "mset", "set", "http_post", "restore", "publish")
# These copy nothing, so none may be refused.
NEVER_REFUSED = {"get", "tls", "http_get", "dump", "mget"}


def fill(port, limit, key, value):
    """Fills the memory with keys, of which the long one is the youngest and has no TTL."""
    with Connection(port, timeout=60) as link:
        link.ok("MSET", key, value, "piece", PIECE)
        for batch in range(limit // 4_000_000 + 2):
            link.send(b"".join(encode("SET", f"{batch}:{n}", "v" * 4_000, "EX", 3_600) for n in range(1_000)))
            for _ in range(1_000):
                link.frame()
            if link.ok("TOUCH", key, "piece") < 2:
                # S3-FIFO may evict an item that is alone in its class, although it is used.
                link.ok("MSET", key, value, "piece", PIECE)


def listen(link):
    """Drops all that a subscriber gets."""
    with contextlib.suppress(OSError):
        while link.socket.recv(1 << 20):
            pass


def move(ways, way, clients_count):
    """How the requests of all clients ended."""
    with ThreadPoolExecutor(clients_count + 3) as pool, contextlib.ExitStack() as stack:
        for _ in range(3 * (way == "publish")):
            link = stack.enter_context(Connection(ways.server.port, timeout=120))
            link.call("SUBSCRIBE", "channel")
            stack.callback(link.socket.shutdown, socket.SHUT_RDWR)
            pool.submit(listen, link)
        client = getattr(ways, way)()
        return collections.Counter(pool.map(lambda _: client(), range(clients_count)))


def trials(context, ways):
    """The memory limit, the value, and the way, policy and number of clients of each trial."""
    if context.long:
        return "128MiB", b"v" * 20_000_000, itertools.product(ways, POLICIES, (20, 200))
    return "48MiB", b"v" * 6_000_000, zip(ways, itertools.cycle(POLICIES), itertools.repeat(20))


def judge(context, trial, ends, peak, allowed):
    way, policy, _ = trial
    context.note(f"{trial}: {peak >> 20} of {allowed >> 20} MiB, {dict(ends)}")
    require(peak <= allowed, f"{trial}: {peak >> 20} MiB, but {allowed >> 20} are allowed")
    require(ends["done"] > 0 or policy == "noeviction", f"{trial}: all were refused")
    require(way not in NEVER_REFUSED or set(ends) == {"done"}, f"{trial}: {dict(ends)}")


@check(timeout=600, dispatch=("borrow",), only="fulmar")
def at_one_server(context):
    """By RESP, TLS and HTTP, in and out."""
    limit, value, all_trials = trials(context, ALONE)
    with Certificates() as certificates:
        pair = certificates.server
        for trial in all_trials:
            tls = {"tls_port": free_port(), "tls_cert_file": pair.certificate, "tls_key_file": pair.key}
            with context.serve(max_memory=limit, eviction=trial[1], tls_auth_clients="no", **tls) as server:
                server.tls_port = tls["tls_port"]
                fill(server.port, size_bytes(limit), "long", value)
                ends = move(Ways(server, value, "long"), trial[0], trial[2])
                judge(context, trial, ends, status_field(server.pid, "VmHWM"), size_bytes(limit) + server.base_bytes)


@check(timeout=60, shards=(1,), only="fulmar")
def a_script_reads_a_string_beyond_the_room_for_replies(context):
    with context.serve(max_memory="64MiB") as server:
        value = b"v" * 10_000_000
        fill(server.port, 64 << 20, "long", value)
        require(Ways(server, value, "long").script()() == "done", "it was refused")


@check(timeout=30, shards=(1, 2), only="fulmar")
def an_offset_beyond_the_limit_evicts_nothing(context):
    with context.serve(max_memory="32MiB") as server, Connection(server.port) as link:
        link.ok("MSET", *range(2_000))
        for command in ("SETRANGE", "far", 40 << 20, "x"), ("SETBIT", "far", 320 << 20, 1), ("BITFIELD", "far", "SET", "u8", 320 << 20, 1):
            require("OOM" in str(link.call(*command)), f"{command[0]} is not refused")
            require(link.ok("DBSIZE") == 1_000, f"{command[0]} has left {link.ok('DBSIZE')} keys")


@check(timeout=120, shards=(1,), only="fulmar")
def by_a_crowd(context):
    """The short buffers of many clients add up, too."""
    for trial in ("mget", "volatile-lru", 200), ("mset", "noeviction", 200):
        with context.serve(max_memory="96MiB", eviction=trial[1]) as server:
            value = b"v" * 10_000_000
            fill(server.port, 96 << 20, "long", value)
            ends = move(Ways(server, value, "long"), trial[0], trial[2])
            judge(context, trial, ends, status_field(server.pid, "VmHWM"), (96 << 20) + server.base_bytes)


@check(timeout=120, shards=(1,), only="fulmar")
def into_a_full_server_that_falls_behind(context):
    """A script has the shard, and one idle connection after another has megabytes in its socket."""
    with context.serve(max_memory="48MiB", eviction="noeviction") as server, contextlib.ExitStack() as stack:
        value = b"v" * 6_000_000
        fill(server.port, 48 << 20, "long", value)
        first, *links = (stack.enter_context(Connection(server.port, 30)) for _ in range(31))
        pool = stack.enter_context(ThreadPoolExecutor(len(links)))
        first.send(encode("EVAL", SPIN, 1, "long", 4))
        for link in links:
            time.sleep(0.03)
            server.signal(signal.SIGSTOP)
            pool.submit(link.send, encode("SET", "long", value))
            time.sleep(0.03)
            server.signal(signal.SIGCONT)
        ends = collections.Counter(link.frame()[:4] for link in links)
        judge(context, ("set", "noeviction", len(links)), ends, status_field(server.pid, "VmHWM"), (48 << 20) + server.base_bytes)


@check(timeout=60, shards=(1,), only="fulmar")
def the_pipelines_of_a_waiting_crowd_stay_in_their_sockets(context):
    raise_nofile_limit(4_000)
    with context.serve(max_memory="48MiB") as server, contextlib.ExitStack() as stack:
        fill(server.port, 48 << 20, "long", "")
        first, *links = (stack.enter_context(Connection(server.port, 30)) for _ in range(1_200))
        keys_count = first.ok("DBSIZE")
        first.ok("CLIENT", "PAUSE", 60_000, "WRITE")
        for link in links:
            link.send(encode("SET", "k", "v" * 3_000) * 25)
        time.sleep(0.5)
        first.ok("CLIENT", "UNPAUSE")
        require({link.frame() for link in links for _ in range(25)} == {b"+OK\r\n"}, "a write has failed")
        judge(context, ("set", "lru", len(links)), {"done": len(links)}, status_field(server.pid, "VmHWM"), (48 << 20) + server.base_bytes)
        require(first.ok("DBSIZE") > keys_count / 2, f"{first.ok('DBSIZE')} of {keys_count} keys are left")


@check(timeout=30, shards=(1,), only="fulmar")
def idle_nodes_leave_room_in_their_base(context):
    """Each of a node's two threads has 4 MiB of receive buffers, which must not be resident before they are used."""
    with Cluster(context, 1) as cluster:
        resident = status_field(cluster.nodes[0].pid, "RssAnon")
        context.note(f"{resident >> 10} KiB")
        with open("/sys/kernel/mm/transparent_hugepage/enabled") as setting:
            if "[always]" in setting.read():
                raise Skip("huge pages make untouched memory resident")
        require(resident < 10 << 20, "that is too much")


@check(timeout=600, shards=(1, 2, 8), dispatch=("borrow",), only="fulmar")
def through_other_nodes(context):
    """Forwarded in both directions, published to other nodes, and replicated."""
    limit, value, all_trials = trials(context, ("get", "set", "publish"))
    allowed = size_bytes(limit) + ((24 + 12 * context.configuration.shards) << 20)
    for way, policy, clients_count in all_trials:
        with Cluster(context, 2, max_memory=limit, eviction=policy) as cluster:
            entry, owner = cluster.nodes
            key = cluster.key_of(owner)
            fill(owner.port, size_bytes(limit), key, value)
            ends = move(Ways(entry, value, key), way, clients_count)
            peak = max(status_field(node.pid, "VmHWM") for node in cluster.nodes)
            judge(context, (f"forwarded {way}", policy, clients_count), ends, peak, allowed)


@check(timeout=30, shards=(1,))
def a_command_in_steps_is_answered_behind_a_delayed_value(context):
    """A script delays a long value at its first 4 KiB. The command behind the value then needs more than one turn."""
    sent = encode("SET", "k", "v" * 20_000) + encode("EXISTS", *["k"] * 5_000)
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as other:
        other.send(encode("EVAL", SPIN, 1, "k", 2))
        for part in (sent[:4_096], sent[4_096:-6]):
            time.sleep(0.2)
            link.send(part)
        require(link.frame() == b"+OK\r\n", "the value is stored")
        time.sleep(0.2)
        link.send(sent[-6:])
        require(link.frame() == b":5000\r\n", "the keys are counted")


@check(timeout=60, shards=(1,), only="fulmar")
def a_forwarded_value_has_two_copies_at_most(context):
    """Also if it is the first command on its link."""
    with Cluster(context, 2, replicas=0, max_memory="96MiB") as cluster, cluster.nodes[0].connect(30) as link:
        own, foreign = map(cluster.key_of, cluster.nodes)
        keys = [f"{{{own}}}{number}" for number in range(1_000)]
        for key in keys:
            link.ok("SET", key, bytes(100_000))
        before = status_field(cluster.nodes[0].pid, "VmHWM")
        link.ok("SET", foreign, bytes(30 << 20))
        grown, kept = status_field(cluster.nodes[0].pid, "VmHWM") - before, link.ok("EXISTS", *keys)
        require(grown < 20 << 20 and kept > 150, f"{grown >> 20} MiB more, {kept} keys left")


@check(timeout=20, shards=(1,), only="fulmar")
def a_pipeline_goes_on_behind_a_forwarded_value(context):
    """The last part of long replies is short. If their owner then slept until a tick, this would take 50 s."""
    with Cluster(context, 2, replicas=0, hot_key_rps=0) as cluster, cluster.nodes[0].connect() as link:
        key, value = cluster.key_of(cluster.nodes[1]), b"v" * 20_000
        link.ok("SET", key, value)
        for _ in range(500):
            link.send(encode("GET", key) * 20)
            require(all(link.reply() == value for _ in range(20)), "another value")
