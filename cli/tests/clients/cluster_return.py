"""After a power cut: a node alone answers and says what it waits for, and any quorum finds itself.

The nodes have the README's flags: the first has no --join, and the others name only the first. Fulmar only.
"""

import concurrent.futures
import contextlib
import json
import re
import sys
import time

from checks import check
from cluster import NO_ANSWER, Cluster, Node
from cluster_data import is_error, pipeline, require_all, write_all
from harness import require, wait_until
from resp import Connection, ErrorReply, encode
from tls import output_of

# 3 s, and the way here.
ANSWER_SECONDS_MAX = 3.2
# How long restarted members wait for all the others before they act.
GRACE_SECONDS = 10
RETURN_SECONDS_MAX = 15
WAITING = "waiting for"


@contextlib.contextmanager
def three_nodes(context, **flags):
    """A running cluster, started as in the README."""
    with Cluster(context, 3, start=False, join=None, bootstrap_expect=None, rebuild_delay=None, announce=None,
                 cluster_secret_file=None, **flags) as cluster:
        for node in cluster.nodes[1:]:
            node.flags["join"] = cluster.nodes[0].join_address
        cluster.start()
        yield cluster


def cut_power(cluster):
    """Kills all nodes. They are paused first, so that none sees another die."""
    for node in cluster.nodes:
        node.pause()
    for node in cluster.nodes:
        node.kill()


class Questions:
    """Commands of every kind for a node that is alone, each on a connection of its own that stays open."""

    def __init__(self, cluster, node):
        self.context, self.node = cluster.context, node
        self.own, self.foreign = cluster.key_of(node), cluster.key_of(cluster.nodes[node.index - 1])
        self.links, self.refused = [], []
        self.subscriber, self.published = None, 0

    def _questions(self, port):
        """(the key that it writes, commands)"""
        for command in [("FLUSHALL",), ("DBSIZE",), ("KEYS", "*"), ("SCAN", 0), ("WAIT", 1, 1000),
                        ("PUBLISH", "news", "x"), ("MGET", self.own, self.foreign)]:
            yield None, [command]
        for tag in (self.own, self.foreign):
            plain, queued, scripted, put = (f"{{{tag}}}{port}:{number}" for number in range(4))
            yield None, [("GET", tag)]
            yield plain, [("SET", plain, "x")]
            yield queued, [("MULTI",), ("SET", queued, "x"), ("EXEC",)]
            yield scripted, [("EVAL", "return redis.call('SET', KEYS[1], 'x')", 1, scripted)]
            if port == self.node.port:
                yield None, [("HTTP", "GET", tag, None)]
                yield put, [("HTTP", "PUT", put, b'{"value": "x"}')]

    def _ask(self, port, commands):
        """The last reply and the seconds that it took; infinite if there is none."""
        started, patience = time.monotonic(), self.context.patience(ANSWER_SECONDS_MAX + 1)
        try:
            if commands[0][0] == "HTTP":
                _, method, key, body = commands[0]
                status, text = self.node.http("/" + key.replace("{", "%7B").replace("}", "%7D"), body, patience, method)
                require(status in (200, 204, 404, 503), f"HTTP {method}: {status} {text}")
                reply = ErrorReply(text) if status == 503 else status
            else:
                self.links.append(link := Connection(port, patience))
                link.send(b"".join(encode(*command) for command in commands))
                reply = [link.reply() for _ in commands][-1]
        except NO_ANSWER as error:
            return error, float("inf")
        return reply, time.monotonic() - started

    def ask(self):
        """Sends all at once, to both RESP ports and by HTTP; fails unless each is answered."""
        self.subscriber = self.node.connect(self.context.patience(ANSWER_SECONDS_MAX))
        self.subscriber.ok("SUBSCRIBE", "news")
        asked = [(port, *question) for port in (self.node.port, self.node.client_port)
                 for question in self._questions(port)]
        with concurrent.futures.ThreadPoolExecutor(len(asked)) as pool:
            answers = list(pool.map(lambda question: self._ask(question[0], question[2]), asked))
        silent = []
        for (port, key, commands), (reply, seconds) in zip(asked, answers, strict=True):
            if seconds == float("inf"):
                silent.append(f"port {port}, {commands}: {reply}")
            elif key and is_error(reply):
                self.refused.append(key)
            elif commands[0][0] == "PUBLISH":
                self.published += not is_error(reply)
        require(not silent, f"{len(silent)} of {len(asked)} commands are not answered:\n" + "\n".join(silent))
        longest = max(seconds for _, seconds in answers)
        self.context.note(f"{len(asked)} commands answered within {longest:.2f} s, {len(self.refused)} writes refused")
        self.context.target(longest <= ANSWER_SECONDS_MAX, f"an answer took {longest:.2f} s")

    def require_none_runs_late(self):
        """Waits until the node takes writes; fails if a command runs then that was answered before."""
        wait_until(lambda: self.node.call("SET", self.own, "kept") == b"OK", 2 * RETURN_SECONDS_MAX, "a write", 0.05)
        time.sleep(0.5)
        require(self.node.call("GET", self.own) == b"kept", "FLUSHALL ran after its reply")
        with self.node.connect() as link:
            found = [key for key in self.refused if link.ok("EXISTS", key)]
        require(not found, f"written after an error reply: {found}")
        for link in self.links:
            with link:
                require(link.call("PING") == b"PONG", "a command has a second reply")
        with self.subscriber as link:
            link.send(encode("PING"))
            heard = sum(1 for _ in iter(link.reply, [b"pong", b""]))
        require(heard <= self.published, "PUBLISH ran after an error reply")


def require_says_it_waits(cluster, node):
    """Fails unless the log, `status`, readyz and `ping --ready` say what the node waits for."""
    wait_until(lambda: node.log_lines(WAITING), cluster.context.patience(3), f"{node} logs what it waits for")
    text, reason = cluster.operator("status", node=node), node.status().get("waiting_for")
    require(WAITING in text and not re.search(r"\bready\b", text), f"status says:\n{text}")
    require(isinstance(reason, str) and reason, f"waiting_for is {reason!r}")
    status, body = node.http("/-/readyz")
    require(status == 503 and json.loads(body)["waiting_for"].startswith(WAITING), f"readyz says {status} {body}")
    code, _, errors = output_of(cluster.binary, "ping", "--ready", "--node", f"{node.host}:{node.port}")
    require(code == 3 and WAITING in errors, f"ping --ready: exit code {code}: {errors}")


def require_forgets_clients(context, node, key):
    """Fails if clients stay counted that closed without waiting for their replies."""
    def count():
        return int(node.info("clients")["connected_clients"])

    before = count()
    for _ in range(50):
        with node.connect() as link:
            link.send(encode("SET", key, "x"))
            time.sleep(0.002)
    wait_until(lambda: count() <= before, context.patience(ANSWER_SECONDS_MAX), "closed clients are not counted", 0.1)


def require_whole(cluster, names):
    """Fails unless the nodes are again the members that they were, wait for nothing, and replicate."""
    cluster.wait_ready()
    require(names_of(cluster) == names, f"the cluster and its nodes were {names}, and are {names_of(cluster)}")
    keys = [b"key:%d" % number for number in range(100)]
    cluster.wait_still(cluster.nodes[0], 0.3)
    write_all(cluster, keys, wait=1)
    for node in cluster.nodes:
        require_all(cluster, keys, node=node, what=f"by {node}")
        reason = node.status().get("waiting_for", "missing")
        require(reason is None, f"{node} is ready, and waiting_for is {reason}")


def names_of(cluster):
    """Each node's name for the cluster and for itself."""
    return [(status["cluster"], status["node"]) for status in map(Node.status, cluster.nodes)]


def start_elsewhere(cluster):
    """Starts the first node with its directory, on other ports."""
    cluster.nodes[0].server.kill()
    cluster.nodes[0] = Node(cluster, 0)
    cluster.nodes[0].start()


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar", measures=True)
def alone_and_refusing(context):
    """`--minority refuse`: one node answers everything, and refuses writes until the others are back."""
    with three_nodes(context, minority="refuse") as cluster:
        node, names = cluster.nodes[0], names_of(cluster)
        questions = Questions(cluster, node)
        cut_power(cluster)
        node.start()
        started = time.monotonic()
        questions.ask()
        require_forgets_clients(context, node, questions.own)
        require_says_it_waits(cluster, node)
        time.sleep(max(0, started + GRACE_SECONDS + 1.5 - time.monotonic()))
        with node.connect(context.patience(2 * ANSWER_SECONDS_MAX)) as link:
            replies = pipeline(link, [("SET", key, "x") for key in (questions.own, questions.foreign)])
        require(all(map(is_error, replies)), f"without a quorum, SET returns {replies}")
        require_says_it_waits(cluster, node)
        for other in cluster.nodes[1:]:
            other.start()
        cluster.wait_ready()
        questions.require_none_runs_late()
        require_whole(cluster, names)


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar", measures=True)
def a_pipeline_in_the_minority(context):
    """Commands that need a silent node are refused at once, so their waits don't add up."""
    with three_nodes(context, minority="refuse") as cluster:
        node, *others = cluster.nodes
        foreign = cluster.key_of(others[0])
        for other in others:
            other.pause()
        for other in others:
            other.kill()
        wait_until(lambda: node.status()["refuses_writes"], 10, "it finds that it has no quorum", 0.1)
        commands = [("GET", foreign), ("DBSIZE",)] * 3
        with node.connect(context.patience(ANSWER_SECONDS_MAX)) as link:
            link.send(b"".join(encode(*command) for command in commands))
            replies = [link.reply() for _ in commands]
        require(all(is_error(reply, "CLUSTERDOWN") for reply in replies), f"replies: {replies}")
        node.kill()


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar", measures=True)
def a_pipeline_right_after_a_kill(context):
    """Only the first of several commands on dead nodes waits its full time."""
    with three_nodes(context, minority="refuse") as cluster:
        node, *others = cluster.nodes
        own, *foreign = (cluster.key_of(one) for one in cluster.nodes)
        commands = [("MGET", own, key) for key in foreign] * 3
        with node.connect(context.patience(ANSWER_SECONDS_MAX)) as link:
            for other in others:
                other.pause()
            for other in others:
                other.kill()
            link.send(b"".join(encode(*command) for command in commands))
            first = link.reply()
            started = time.monotonic()
            replies = [first] + [link.reply() for _ in commands[1:]]
        took = time.monotonic() - started
        require(all(is_error(reply, "TRYAGAIN") or is_error(reply, "CLUSTERDOWN") for reply in replies), f"replies: {replies}")
        require(took < 1, f"the others took {took:.1f} s more")
        node.kill()


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar", measures=True)
def alone_and_serving(context):
    """`--minority serve`: one node answers everything, then founds a branch, which can be adopted."""
    with three_nodes(context, minority="serve") as cluster:
        node = cluster.nodes[2]
        questions, name = Questions(cluster, node), node.status()["cluster"]
        cut_power(cluster)
        node.start()
        started = time.monotonic()
        questions.ask()
        wait_until(lambda: node.status()["branch_founder"], 2 * RETURN_SECONDS_MAX, f"{node} founds a branch", 0.2)
        took = time.monotonic() - started
        require(took >= GRACE_SECONDS - 2, f"it gave the others only {took:.1f} s")
        context.target(took <= GRACE_SECONDS + 3, f"a branch only after {took:.1f} s")
        questions.require_none_runs_late()
        require([node.call("FLUSHALL"), node.call("DBSIZE")] == [b"OK", 0], "the branch waits for the dead")
        require(node.call("MSET", questions.own, "kept", questions.foreign, "kept") == b"OK", "the branch refuses a dead node's key")
        require(node.log_lines("without a quorum"), "the log does not tell of the branch")
        cluster.operator("adopt", node=node)
        wait_until(lambda: node.status()["cluster"] != name and not node.provisional(), 10, "a new cluster", 0.1)
        cluster.wait_ready()
        require(node.call("MGET", questions.own, questions.foreign) == [b"kept"] * 2, "the branch's writes are lost")
        require(node.status()["lost_ranges"] > 0, "the ranges of the other side do not count as lost")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar", measures=True)
def without_the_first(context):
    """The second and third find each other although their --join is dead; then the first comes, at a new address."""
    with three_nodes(context) as cluster:
        names, others = names_of(cluster), cluster.nodes[1:]
        cut_power(cluster)
        for node in others:
            node.start()
        started = time.monotonic()
        wait_until(lambda: all(node.http("/-/readyz")[0] == 200 for node in others), 2 * RETURN_SECONDS_MAX,
                   "two of three are ready", 0.1)
        took = time.monotonic() - started
        context.note(f"two of three are ready after {took:.1f} s")
        context.target(took <= RETURN_SECONDS_MAX, f"two of three are ready only after {took:.1f} s")
        require(not any(node.provisional() for node in others), "a quorum is provisional")
        keys = [b"meanwhile:%d" % number for number in range(100)]
        write_all(cluster, keys)
        start_elsewhere(cluster)
        require_whole(cluster, names)
        require_all(cluster, keys, node=cluster.nodes[0], what="after the first node's return")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def the_first_at_a_new_address(context):
    """The first node starts before the others, with no --join and where nobody looks for it."""
    with three_nodes(context) as cluster:
        names = names_of(cluster)
        cut_power(cluster)
        start_elsewhere(cluster)
        time.sleep(1)
        for node in cluster.nodes[1:]:
            node.start()
        require_whole(cluster, names)


@check(timeout=90, shards=(1,), only="fulmar")
def a_refusing_side_is_adopted(context):
    """Two of five are left, and keep the keys that they have."""
    with Cluster(context, 5, minority="refuse") as cluster:
        left = cluster.nodes[3:]
        keys = [cluster.key_of(node) for node in left]
        require(left[0].call("MSET", keys[0], "kept", keys[1], "kept") == b"OK", "MSET")
        for node in cluster.nodes[:3]:
            node.kill()
        # The dead still count as heard.
        cluster.operator("adopt", node=left[1])
        wait_until(lambda: all(len(node.status()["members"]) == 2 for node in left), 10, "a cluster of two")
        wait_until(lambda: [left[0].call("APPEND", key, "") for key in keys] == [4, 4], 10, "the keys can be written")


@check(timeout=90, shards=(1,), only="fulmar")
def an_adopted_side_takes_back_a_restarted_node(context):
    """The new cluster has another name, which the restarted node reads from its directory. The ids of Sentinels contain it, too."""
    with Cluster(context, 5, minority="refuse") as cluster:
        stays, restarts = cluster.nodes[3:]
        for node in cluster.nodes[:3]:
            node.kill()
        cluster.operator("adopt", node=stays)
        cluster.wait_ready(owners=2)
        ports = [one[one.index(b"port") + 1] for one in stays.call("SENTINEL", "SENTINELS", "mymaster")]
        require(len(ports) == len(set(ports)), f"a Sentinel is listed twice: {ports}")
        restarts.kill()
        restarts.start()
        cluster.wait_ready(owners=2)


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="cluster_return"))
