"""Five nodes under random faults: clients record a history (history_clients.py), and history_rules.py checks it.

A round injects faults, repairs them, and reads all keys through all nodes once they have settled. A seed
determines a cluster's flags and the schedules of its rounds; the next cluster uses the next seed. Node
failures are read from the logs, not from the schedule, so a failover caused by a busy machine counts like any
other.

    FULMAR_HISTORY_MINUTES=60 FULMAR_HISTORY_DIR=findings run.py --long cluster_history.random_faults

FULMAR_HISTORY_MINUTES  how long the long form keeps starting new clusters (default 2)
FULMAR_HISTORY_DIR      gets a line for each round as it ends, and the history and the logs of those with findings
FULMAR_HISTORY_STEPS    one schedule for all rounds, as findings print it: "drop 0123 4; wait 2.5"

Steps, where A and B are nodes, a digit each: `drop A B` (packets from A to B), `cut A B ...` (both ways), `loss PERCENT`,
`heal`, `kill A`, `term A`, `start A`, `pause A`, `resume A`, `wait SECONDS`.
"""

import collections
import contextlib
import itertools
import json
import os
import pathlib
import random
import re
import signal
import sys
import time

from checks import check
from cluster import NO_ANSWER, PROTECTED, Cluster
from cluster_network import Network
from harness import CheckFailed, require, wait_until
from history_clients import Recorder
from history_rules import OK, REFUSED, UNEXPECTED, UNKNOWN, Failure, History, Operation

MINUTES = float(os.environ.get("FULMAR_HISTORY_MINUTES", "2"))
DIRECTORY = os.environ.get("FULMAR_HISTORY_DIR")
STEPS = os.environ.get("FULMAR_HISTORY_STEPS")
SETTLE_SECONDS_MAX = 60
# The longest response gap of any node that was not stopped is added to this slack.
TTL_SLACK_SECONDS = 0.05
GONE = re.compile(r"node (\w{16}) .*(considered dead|no longer a member|has restarted)")
# In the second case the range begins empty, and takes each copy that returns until it has the newest.
OUTDATED = re.compile("ranges were restored from older or incomplete copies|no member had a complete copy of their ranges")
# A fault and its repair; a to e are the nodes in a random order.
FAULTS = {
    "link": ("cut {a} {b}", "heal"),
    "one way": ("drop {a} {b}", "heal"),
    "two links": ("cut {a} {b}{c}", "heal"),
    "deaf": ("drop {b}{c}{d}{e} {a}", "heal"),
    "mute": ("drop {a} {b}{c}{d}{e}", "heal"),
    "1|4": ("cut {a} {b}{c}{d}{e}", "heal"),
    "2|3": ("cut {a}{b} {c}{d}{e}", "heal"),
    "2|2|1": ("cut {a}{b} {c}{d} {e}", "heal"),
    "bridge": ("cut {a}{b} {c}{d}", "heal"),
    "loss": ("loss {percent}", "heal"),
    "kill": ("kill {a}", "start {a}"),
    "term": ("term {a}", "heal; start {a}"),
    "pause": ("pause {a}", "resume {a}"),
}
# The short form's rounds: each picks one fault from its tuple.
SHORT_ROUNDS = {"serve": [("link", "one way"), ("deaf", "mute", "1|4", "2|3")], "refuse": [("kill", "pause", "1|4")]}


def schedule(generator, names, shortest, longest):
    """The steps of these faults, which may overlap."""
    steps, repairs = [], []
    for name, victim in zip(names, generator.sample(range(5), 5)):
        others = generator.sample([node for node in range(5) if node != victim], 4)
        words = dict(zip("abcde", [victim, *others]), percent=generator.choice((10, 30, 50)))
        fault, repair = (text.format(**words) for text in FAULTS[name])
        steps += [f"wait {generator.uniform(0.3, 0.7):.2f}", fault, f"wait {generator.uniform(shortest, longest):.2f}"]
        (steps if generator.random() < 0.5 else repairs).append(repair)
    return "; ".join(steps + repairs)


def settled_epoch(cluster):
    """The epoch that all nodes have, if they are ready and lack no copy."""
    require(all(node.is_running for node in cluster.nodes), "a node has ended by itself")
    with contextlib.suppress(*NO_ANSWER):
        states = {tuple(info.get(f"cluster_{name}") for name in ("epoch", "ready", "provisional", "members_heard"))
                  for info in (node.info("cluster") for node in cluster.nodes)}
        epoch, *state = states.pop()
        if not states and state == ["1", "0", "5"] and not cluster.nodes[0].metrics()["fulmar_cluster_shortage_copies"]:
            return int(epoch)
    return None


def settle(cluster):
    """Waits until the nodes agree; returns their epoch."""
    return wait_until(lambda: settled_epoch(cluster), SETTLE_SECONDS_MAX, "the nodes settle", 0.1)


class Round:
    """One schedule, played on a cluster."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.recorder = Recorder(cluster, name, settle(cluster))
        self.numbers = {node.info("cluster")["cluster_node_id"]: node.index for node in cluster.nodes}
        self.old_logs, self.played = [], [f"0.000 is {time.time():.3f} since 1970"]
        self.leaving, self.left, self.stopped = set(), set(), set()
        self.earlier_takeovers = self.outdated_takeovers()

    def step(self, verb, *args):
        """Does one step of a schedule."""
        network = self.cluster.network
        self.played.append(f"{self.recorder.now():.3f} {verb} {' '.join(args)}")
        if verb == "wait":
            time.sleep(float(args[0]))
        elif verb == "loss":
            network.shake(int(args[0]) / 100)
        elif verb == "heal":
            network.heal()
            network.losses.clear()  # makes the next heal a no-op
        elif verb == "cut":
            network.partition(*([int(digit) for digit in side] for side in args))
        elif verb == "drop":
            for sender, receiver in itertools.product(*args):
                network.lose(int(sender), int(receiver))
        else:
            for digit in args[0]:
                self.step_of_node(verb, self.cluster.nodes[int(digit)])

    def step_of_node(self, verb, node):
        """Signals or starts a node."""
        self.stopped.add(node.index)
        if verb == "term":
            self.leaving.add(node.index)
            self.left.add(node.index)
            node.signal(signal.SIGTERM)
        elif verb == "start":
            code = node.server.wait(SETTLE_SECONDS_MAX)
            require(code == (0 if node.index in self.leaving else -signal.SIGKILL), f"{node} ended with {code}")
            self.leaving.discard(node.index)
            self.old_logs.append((node.index, node.server.output("stderr")))
            node.start()
        else:
            {"kill": node.kill, "pause": node.pause, "resume": node.resume}[verb]()

    def logs(self):
        """(node, log) of each process of this round."""
        return self.old_logs + [(node.index, node.server.output("stderr")) for node in self.cluster.nodes]

    def failures(self):
        """This round's node failures, from the logs. A graceful leave counts only if there is also a real failure."""
        failures, leaves = set(), set()
        for writer, log in self.logs():
            epoch = 0
            for event in map(json.loads, re.findall(r"(?m)^\{.*\}$", log)):
                if event.get("message") == "topology":
                    # A branch has the epoch of the topology that it comes from.
                    if event["epoch"] == epoch >= self.recorder.first_epoch:
                        failures.add(Failure(writer, epoch + 1))
                    epoch = event["epoch"]
                elif epoch > self.recorder.first_epoch and (gone := GONE.match(event.get("message", ""))):
                    node = self.numbers[gone[1]]
                    has_left = node in self.left and (gone[2] == "no longer a member" or node == writer)
                    (leaves if has_left else failures).add(Failure(node, epoch))
        return failures | leaves if failures else failures

    def outdated_takeovers(self):
        """How often each node has logged that it took over with outdated copies, or with none."""
        return collections.Counter(node for node, log in self.logs() for _ in OUTDATED.findall(log))

    def last_reads(self):
        """Reads all keys through all nodes; None if a read fails, copies differ or the cluster changed meanwhile."""
        epoch = settle(self.cluster)
        reads = self.recorder.read_all(epoch)
        try:
            self.cluster.verify()
        except CheckFailed as error:
            self.played.append(f"{self.recorder.now():.3f} {error}")
            return None
        return reads if settled_epoch(self.cluster) == epoch and all(op.outcome == OK for op in reads) else None

    def play(self, steps, linger):
        """Returns the history. Clients go on for `linger` seconds after the repair: TCP may deliver old data late."""
        with self.recorder as recorder:
            for step in [*steps.split(";"), "heal", f"wait {linger}"]:
                self.step(*step.split())
            settle(self.cluster)
        reads = wait_until(self.last_reads, 30, "all keys answer, and their copies are equal", 0.3)
        recorder.operations += reads
        silence = max((slow for node, slow in enumerate(recorder.slowest) if node not in self.stopped), default=1)
        return History(recorder.operations, self.failures(), recorder.primary, self.cluster.replicas,
                       TTL_SLACK_SECONDS + silence, frozenset(self.outdated_takeovers() - self.earlier_takeovers))

    def judge(self, steps, linger, totals):
        """Plays the round and updates `totals`; returns lines that describe the findings."""
        try:
            history = self.play(steps, linger)
        except NO_ANSWER as error:
            return [f"{error}; last step: {self.played[-1]}"[:600]]
        ops = [op for op in history.operations if not op.is_last]
        totals.update({"operations": len(ops), "safe": sum(map(history.is_safe, ops)),
                       "durable by WAIT alone": sum(history.is_confirmed(op) and not history.is_safe(op) for op in ops),
                       "unknown": sum(op.outcome == UNKNOWN for op in ops),
                       "redirected": sum("MOVED" in op.note for op in ops),
                       "last reads": len(history.operations) - len(ops),
                       "failed nodes": len({failure.node for failure in history.failures})})
        lines, findings = [], history.findings()
        for rule, involved in findings:
            key = involved[0].key
            primaries = {epoch: history.primary(key, epoch) for epoch in sorted(self.recorder.maps)
                         if history.primary(key, epoch) != history.primary(key, epoch - 1)}
            lines += [f"{rule}; primaries by epoch {primaries}", *(f"  {op}" for op in involved)]
        rules = dict(collections.Counter(finding.rule for finding in findings))
        return lines and [f"{rules}; failures (node, epoch) {sorted(map(tuple, history.failures))}", *lines]


def keep(name, lines):
    """Appends to a file of FULMAR_HISTORY_DIR."""
    if DIRECTORY:
        os.makedirs(DIRECTORY, exist_ok=True)
        with pathlib.Path(DIRECTORY, name).open("a") as file:
            file.writelines(f"{line}\n" for line in lines)


def rounds_of(context, network, seed, totals, faults):
    """Plays rounds on a new cluster until one has findings; yields that one's title."""
    generator = random.Random(seed)
    flags = {"minority": ("serve", "refuse")[seed % 2], "replicas": generator.choice((1, 2)),
             "shards": generator.choice((1, 2)), "rebuild_delay": generator.choice((1, 60))}
    if context.long:
        plans = [generator.choices(list(FAULTS), k=generator.choice((1, 1, 2, 3))) for _ in range(5)]
    else:
        plans = [[generator.choice(names)] for names in SHORT_ROUNDS[flags["minority"]]]
    network.heal()
    network.count = 0  # the namespaces are used again
    # Copies of hot keys may be stale by design.
    with Cluster(context, 5, network=network, start=False, log_format="json", **PROTECTED, **flags) as cluster:
        # Without --join the first node founds the cluster at once.
        first = cluster.nodes[0]
        cluster.flags["bootstrap_expect"] = first.flags["join"] = None
        for node in cluster.nodes:
            node.start()
        del first.flags["join"]
        if not context.long:
            # All copies are filled at once, which saves seconds.
            wait_until(lambda: first.call("CLUSTER", "REBALANCE", "LIMIT", 2048, timeout=30) == b"OK",
                       SETTLE_SECONDS_MAX, "there is a cluster", 0.05)
        for number, names in enumerate(plans):
            steps = STEPS or schedule(generator, names, *((0.05, 3.5) if context.long else (1.2, 2)))
            name = f"{seed}-{number}"
            title = f"seed {seed} round {number} ({', '.join(f'{k} {v}' for k, v in flags.items())}): {steps}"
            totals["rounds"] += 1
            faults.update(["given"] if STEPS else names)
            played = Round(cluster, name)
            lines = played.judge(steps, 2 if context.long else 1, totals)
            keep("rounds.txt", [f"{'FAIL' if lines else 'ok'} {title}", *lines[:1]])
            if lines:
                print(title, *lines[:9], sep="\n  ", flush=True)
                keep(f"{name}.txt", [title, *lines, *played.played, *played.recorder.operations])
                for node, log in played.logs():
                    keep(f"{name}-node{node}.log", [log])
                yield f"{title}\n  {lines[0][:120]}"
                break
        for node in cluster.nodes:
            node.kill()


@check(timeout=180 + MINUTES * 60 / 8, shards=(2,), dispatch=("borrow",), only="fulmar")
def random_faults(context):
    """No history breaks a rule, with either `--minority`."""
    network, began = Network(), time.monotonic()
    totals, faults, failed = collections.Counter(), collections.Counter(), []
    for seed in itertools.count(context.seed):
        try:
            failed.extend(rounds_of(context, network, seed, totals, faults))
        except NO_ANSWER as error:
            failed.append(f"seed {seed}, before a round: {error}")
        seconds = time.monotonic() - began
        if seconds >= MINUTES * 60 if context.long else seed > context.seed:
            break
    print(*failed, sep="\n")
    context.note(", ".join(f"{count:,} {name}" for name, count in totals.items()))
    context.note(f"{faults.total()} faults: {', '.join(f'{name} {count}' for name, count in faults.most_common())}")
    context.note(f"seeds {context.seed} to {seed} in {seconds:.0f} s, {len(failed)} rounds with findings; "
                 f"clients and judge took {time.process_time() / seconds:.2f} of a core")
    require(not failed, "--seed repeats a cluster's schedules")
    require(totals["safe"], "nothing could be judged")


@check(timeout=10, shards=(1,), only="fulmar")
def made_up_histories(_):
    """Each rule detects its violation, and accepts what the docs allow."""

    def op(command, value=None, **more):
        return {"command": command, "value": value, **more}

    a, b, get_a, get_b, nil = op("SET", "a"), op("SET", "b"), op("GET", "a"), op("GET", "b"), op("GET")
    one, unknown, later, last = op("INCR", 1), {"outcome": UNKNOWN}, {"epoch": 1}, {"is_last": True}
    # The rule, the operations (one a second, at node 0), and the nodes that fail in epoch 0. The primary is node 1.
    cases = [
        (None, [nil, a, get_a, b, get_b, op("DEL"), nil]),
        ("invented", [a, get_b]),
        ("invented", [get_a, a]),
        ("invented", [a | {"outcome": REFUSED}, get_a], 1),
        ("invented", [one, get_a]),
        ("old", [a, b, get_a]),
        ("old", [a, op("DEL"), get_a]),
        ("old", [a, b | unknown, get_b, get_a]),
        ("old", [a, b, get_a | later], 2),
        ("old", [a | {"node": 2}, b, get_a | later], 2),
        ("old", [a, b | later, get_a | later], 1),
        (None, [a, b, get_a | later], 1),
        (None, [a, b, get_a | later], 0),
        (None, [a, b, get_a | {"node": 2}], 2),
        (None, [a | unknown, b, get_a]),
        (None, [a | {"end": 9}, get_a, b, get_a]),
        (None, [a, nil | later, get_a | later], 1, 2),
        ("old", [a, nil | later, get_a | later], 1),
        ("old", [a, op("DEL") | later, get_a | later], 1, 2),
        ("lost", [a | later, nil | later], 1, 2),
        ("lost", [a, nil]),
        ("lost", [op("DEL"), a, nil]),
        ("lost", [a | {"ttl": 5}, nil]),
        (None, [a, nil | later], 1),
        ("wait", [a | {"copies": 1}, nil | later], 1),
        ("wait", [a, b | {"copies": 1}, get_a | later], 1),
        (None, [a | {"copies": 1}, nil | later], 1, 2),
        ("ttl", [a | {"ttl": 1}, get_a, get_a], 1),
        (None, [a | {"ttl": 1}, get_a | last, nil | last]),
        ("twice", [one, op("INCR", 3)], 1),
        ("twice", [one, op("INCR") | unknown, op("GET", "3")]),
        ("twice", [one, one | later, op("INCR", 3) | later], 1),
        (None, [one, op("INCR") | unknown, op("GET", "1"), op("INCR", 3)]),
        ("uncounted", [one, nil]),
        ("uncounted", [one | {"end": 9}, one]),
        (None, [one, one | later], 1),
        ("disagree", [a, b | unknown, get_a | last, get_b | last]),
        ("reply", [a | {"outcome": UNEXPECTED}]),
    ]
    for rule, steps, *failed in cases:
        ops = [Operation(**{"key": "k", "start": at, "end": at + 0.5, **step}) for at, step in enumerate(steps)]
        history = History(ops, {Failure(node, 1) for node in failed}, lambda *_: 1)
        found = [finding.rule for finding in history.findings()]
        require(found == ([rule] if rule else []), f"{found}, not {rule}, in {steps} with failures of {failed}")
    # Node 2 replaces node 1, which returns with the last write.
    ops = [Operation(key="k", start=at, end=at + 0.5, **step) for at, step in enumerate([a, b, get_a | later, get_b | later])]
    for outdated, rules in ((), ["old"]), ((0,), ["old"]), ((2,), []):
        history = History(ops, {Failure(1, 1)}, lambda _, epoch: 1 + epoch, outdated=frozenset(outdated))
        require([finding.rule for finding in history.findings()] == rules, f"not {rules} with outdated copies at {outdated}")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="cluster_history"))
