"""Stock cluster clients while their cluster changes: a node is killed, comes back, leaves, and a new one joins.

After each change they read all their keys, and count each once.
"""

import contextlib
import importlib.util
import json
import os
import subprocess
import sys

from checks import check
from cluster import Cluster
from cluster_clients import npm_folder, run_tool
from harness import Skip, die_with_parent, require
from redis_py import equal

HERE = os.path.dirname(os.path.abspath(__file__))
KEYS = 300
# The longest a client may go without a reply: a failover plus its own timeout.
GAP_SECONDS_MAX = 10.0


class Client:
    """A running client program: change_client.py or change_client.cjs."""

    def __init__(self, name, command):
        self.name = name
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                                        preexec_fn=die_with_parent)  # noqa: PLW1509

    def answer(self):
        """Its next JSON report. Some libraries also log to stdout."""
        line = next((line for line in self.process.stdout if line.startswith("{")), None)
        require(line, f"{self.name} has ended")
        return json.loads(line)

    def look(self):
        """Asks it for a report on the cluster."""
        self.process.stdin.write("look\n")
        self.process.stdin.flush()
        return self.answer()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.stdin.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(5)
        self.process.kill()
        self.process.wait()


def commands(node):
    """The client programs that this machine has: name -> command line."""
    found = {}
    for name, package in (("redis-py", "redis"), ("redis-py-asyncio", "redis"), ("glide", "glide")):
        if importlib.util.find_spec(package):
            found[name] = [sys.executable, f"{HERE}/change_client.py", name, node.host, str(node.port)]
    with contextlib.suppress(Skip):
        folder = npm_folder()
        for name in ("ioredis", "redis"):
            found[name] = ["node", f"{HERE}/change_client.cjs", folder, name, node.host, str(node.port)]
    return found


def require_truth(context, cluster, clients, keys_count, change):
    """Each client reads its keys and counts each once, and no command is forwarded."""
    forwards = sum(sent(node) for node in cluster.live())
    for client in clients:
        seen = client.look()
        for what, want in (("right", KEYS), ("scanned", KEYS), ("different", KEYS),
                           ("size", keys_count)):
            equal(seen[what], want, f"{client.name} after {change}, {what}: {seen}")
        context.target(seen["longest"] < GAP_SECONDS_MAX, f"{client.name} at {change}: {seen}")
        if seen["errors"]:
            context.note(f"{client.name} at {change}: {seen['errors']} errors, {seen['error'][0][:100]}")
    # A client that has just lost a node may use its seed's port for a moment. One that stayed there would send hundreds.
    forwards = sum(sent(node) for node in cluster.live()) - forwards
    require(forwards <= (5 if change == "a kill" else 0), f"{forwards} commands sent on after {change}")


def sent(node):
    """The number of commands that a node has forwarded."""
    return int(node.info("cluster")["cluster_forwards_sent"])


@check(timeout=150, shards=(2,), dispatch=("borrow",))
def clients_count_right(context):
    """redis-py, its asyncio client, valkey-glide, ioredis and node-redis through a kill, a return, a leave, a join."""
    with Cluster(context, 3) as cluster, contextlib.ExitStack() as running:
        clients = [running.enter_context(Client(name, command))
                   for name, command in commands(cluster.nodes[0]).items()]
        if not clients:
            raise Skip("no cluster client is installed")
        for client in clients:
            client.answer()
        keys_count = KEYS * len(clients)
        require_truth(context, cluster, clients, keys_count, "the start")
        _, second, third = cluster.nodes

        second.kill()
        cluster.wait_ready()
        # node-redis waits for a dead node to come back, unless another node redirects it to the new owner.
        others = [client for client in clients if client.name != "redis"]
        require_truth(context, cluster, others, keys_count, "a kill")
        second.start()
        settle(cluster)
        require_truth(context, cluster, clients, keys_count, "a return")
        third.terminate()
        settle(cluster)
        require_truth(context, cluster, clients, keys_count, "a leave")
        cluster.make_node().start()
        settle(cluster)
        require_truth(context, cluster, clients, keys_count, "a join")

        # redis-cli never asks for the slot map.
        keys = [f"{clients[0].name}:{i}" for i in range(50)]
        lines = "".join(f"WATCH {key}\nMULTI\nGET {key}\nEXEC\n" for key in keys)
        text = run_tool("redis-cli", "-c", "-h", second.host, "-p", second.port, stdin=lines.encode())
        equal([line for line in text.splitlines() if line in keys], keys, "WATCH by redis-cli -c")


def settle(cluster):
    """Waits until the cluster is ready and ranges have stopped moving."""
    cluster.wait_ready()
    cluster.wait_still(cluster.live()[0])


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="cluster_change"))
