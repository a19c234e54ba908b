"""Real HAProxy and prometheus-redis-exporter, set up as for Redis, follow a failover and a partition."""

import contextlib
import csv
import re
import shutil
import socket
import time
import urllib.request

from checks import check
from cluster import NO_ANSWER, Cluster
from cluster_network import Network
from harness import Server, Skip, free_port, require, wait_until
from redis_py import equal
from resp import Connection
from sentinel.failover import ONCE
from surroundings.clients import roles

SENTINEL_PORT = 26379
DEFAULTS = """
global
    maxconn 100
defaults
    mode tcp
    timeout connect 1s
    timeout client 30s
    timeout server 30s
listen stats
    mode http
    bind 127.0.0.1:{port}
    stats uri /
"""
POOL = r"""
listen {role}
    bind 127.0.0.1:{port}
    balance roundrobin
    option tcp-check
    tcp-check send PING\r\n
    tcp-check expect string +PONG
    tcp-check send info\ replication\r\n
    tcp-check expect string role:{role}
    {more}
    tcp-check send QUIT\r\n
    tcp-check expect string +OK
    default-server check inter 300ms on-marked-down shutdown-sessions
"""
# As with Redis, a replica that is cut off is still a replica.
LINK_IS_UP = r"""tcp-check send info\ replication\r\n
    tcp-check expect string master_link_status:up"""


@contextlib.contextmanager
def serving(port, *command):
    """Runs a program that listens at `port`."""
    if not shutil.which(command[0]):
        raise Skip(f"{command[0]} is not installed")
    program = Server.spawn(command)

    def listens():
        require(program.is_alive(), program.log_tail())
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        wait_until(listens, 15, f"{command[0]} listens")
        yield
    finally:
        program.kill()


def page(port, path):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=20) as response:
        return response.read().decode()


def becomes(observe, want, what):
    """Waits for a value. A failure shows the last one."""
    deadline = time.monotonic() + 15
    while (got := observe()) != want and time.monotonic() < deadline:
        time.sleep(0.1)
    equal(got, want, what)


def whole(context):
    return Cluster(context, 3, Network(), layout="whole", minority="refuse", sentinel_port=SENTINEL_PORT)


def faults(cluster):
    """Kills a primary and cuts another off, and repairs each. Yields the stage, and the nodes that serve in it."""
    yield "at first", cluster.nodes
    victim = roles(cluster)[0]
    victim.kill()
    wait_until(lambda: cluster.owners() != [victim], 20, "there is a new primary", 0.1)
    cluster.wait_ready()
    yield "after a kill", cluster.live()
    victim.start()
    cluster.wait_ready()
    cluster.wait_still(victim)
    victim, *others = roles(cluster)
    cluster.network.partition([victim.index], [node.index for node in others])
    wait_until(lambda: cluster.owners(others[0]) != [victim], 20, "the majority has a new primary", 0.1)
    cluster.wait_ready(nodes=others)
    yield "in a partition", others
    cluster.network.heal()
    cluster.wait_ready()
    cluster.wait_still(victim)
    yield "after the partition", cluster.nodes


@check(timeout=90, **ONCE)
def haproxy_follows_the_nodes(context):
    """It sends clients to all nodes that can serve them, and to no other."""
    with whole(context) as cluster:
        stats, writes, reads = free_port(), free_port(), free_port()
        text = DEFAULTS.format(port=stats) + POOL.format(role="master", port=writes, more="")
        text += "".join(f"    server {node.index} {node.host}:{node.port}\n" for node in cluster.nodes)
        text += POOL.format(role="slave", port=reads, more=LINK_IS_UP)
        text += "".join(f"    server {node.index} {node.host}:{node.replica_port}\n" for node in cluster.nodes)

        def in_use():
            return {(row["# pxname"], int(row["svname"])) for row in csv.DictReader(page(stats, "/;csv").splitlines())
                    if row["svname"].isdigit() and row["status"].startswith("UP")}

        def call(port, *command):
            with contextlib.suppress(*NO_ANSWER), Connection(port) as link:
                return link.call(*command)

        with serving(stats, "haproxy", "-db", "-f", cluster.file("haproxy.cfg", text)):
            for stage, nodes in faults(cluster):
                becomes(in_use, {(pool, node.index) for pool in ("master", "slave") for node in nodes}, f"pools {stage}")
                equal([call(writes, "SET", "stage", stage) for _ in range(6)], [b"OK"] * 6, f"writes {stage}")
                becomes(lambda: {call(reads, "GET", "stage") for _ in range(6)}, {stage.encode()}, f"reads {stage}")


class Exporter:
    """The metrics of one exporter, which scrapes any node on request."""

    def __init__(self, port):
        self.port = port

    def values(self, address, name, **labels):
        text = page(self.port, "/scrape?target=redis://{}:{}".format(*address))
        return [float(value) for found, value in re.findall(rf"(?m)^redis_{name}(\{{.*\}})? (\S+)$", text)
                if all(f'{label}="{want}"' in found for label, want in labels.items())]

    def shows(self, address, name, value, **labels):
        becomes(lambda: self.values(address, name, **labels), [value], f"{name} {labels} at {address}")

    def offset(self, primary):
        values = self.values(primary, "master_repl_offset")
        require(values, "there is no master_repl_offset")
        return values[0]

    def shows_replication(self, primary, replica):
        """The offset grows by a write, and the replica catches up."""
        self.shows(primary, "instance_info", 1, role="master")
        self.shows(primary, "connected_slaves", 1)
        self.shows(replica, "master_link_up", 1, master_host=primary[0], master_port=primary[1])
        before = self.offset(primary)
        with Connection(primary[1], host=primary[0]) as link:
            link.ok("INCR", "writes")
        wait_until(lambda: self.offset(primary) > before, 10, "the offset grows", 0.1)
        becomes(lambda: [self.offset(primary) - one for one in self.values(primary, "connected_slave_offset_bytes")],
                [0], "the lag in bytes")
        self.shows(primary, "connected_slave_lag_seconds", 0, slave_ip=replica[0], slave_port=replica[1])
        for name in ("slave_repl_offset", "master_last_io_seconds_ago"):
            require(self.values(replica, name, master_host=primary[0]), f"the replica has no {name}")


@check(timeout=90, **ONCE)
def the_exporter_follows_the_nodes(context):
    """It has the metrics for the usual alerts: lag, a broken link, a dead server, a missing Sentinel."""
    with whole(context) as cluster:
        exporter = Exporter(free_port())
        with serving(exporter.port, "prometheus-redis-exporter", "-redis.addr=",
                     f"-web.listen-address=127.0.0.1:{exporter.port}"):
            for stage, nodes in faults(cluster):
                print(stage, flush=True)
                (_, _, primary, (replica,)), = cluster.map(nodes[0])
                exporter.shows_replication(primary.address, (replica.host, replica.replica_port))
                sentinel = replica.host, SENTINEL_PORT
                exporter.shows(sentinel, "sentinel_master_status", 1, master_address=f"{primary.host}:{primary.port}")
                exporter.shows(sentinel, "sentinel_master_ok_slaves", 1)
                exporter.shows(sentinel, "sentinel_master_ok_sentinels", len(nodes))
                exporter.shows(sentinel, "sentinel_master_sentinels", 3)
                for lost in set(cluster.nodes) - set(nodes):
                    exporter.shows(lost.address, "master_link_up" if lost.is_running else "up", 0)
                    if lost.is_running:
                        info = lost.info("replication")
                        require(info.get("master_host") and info.get("master_port"), f"no master is named: {info}")
                        equal((info["role"], lost.call("ROLE")[0]), ("slave", b"slave"), "INFO and ROLE")
