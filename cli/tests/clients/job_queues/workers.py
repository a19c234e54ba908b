"""Unmodified job queues with real workers: BullMQ, Celery, RQ and Sidekiq."""

import collections
import concurrent.futures
import contextlib
import importlib.util
import os
import re
import shutil
import signal
import sys
import time

from checks import check
from cluster import Cluster, Node, slot_of
from cluster_clients import npm_folder, run_tool
from harness import CheckFailed, Server, Skip, require, wait_until

HERE = os.path.dirname(os.path.abspath(__file__))
# Evicting a key without a TTL would lose jobs.
POLICY = "volatile-lru"
KILLED_JOBS = 2_000


class Library:
    """A library's worker, and the jobs that it was given."""

    def __init__(self, name, ports):
        self.name, self.count, (self.port, worker_port) = name, 0, ports
        sidekiq = ["env", f"PORT={worker_port}", "sidekiq", "-c", "2", "-r", f"{HERE}/jobs.rb"]
        self.worker = Server.spawn(sidekiq if name == "sidekiq" else self.command("work", worker_port))

    def command(self, action, port):
        if self.name == "sidekiq":
            return ["env", f"PORT={port}", "ruby", f"{HERE}/jobs.rb"]
        start = ["node", f"{HERE}/jobs.cjs", npm_folder()] if self.name == "bullmq" else [sys.executable, f"{HERE}/jobs.py", self.name]
        return [*start, action, str(port)]

    def add(self, count):
        self.count += count
        run_tool(*self.command("add", self.port), self.count - count, count, timeout=150 + count // 30)

    def done(self):
        return collections.Counter(map(int, re.findall(r"done (\d+)", self.worker.output("stdout"))))

    def wait_for(self, count):
        try:
            wait_until(lambda: len(self.done()) >= count, 60, f"{self.name} does {count} jobs")
        except CheckFailed as error:
            raise CheckFailed(f"{error}, only {len(self.done())}:\n{self.worker.log_tail()}") from None

    def finish(self, spoiled_max):
        """Each job must have been done once, but for so many."""
        self.wait_for(self.count - spoiled_max)
        done = self.done()
        require(done.total() - len(done) <= spoiled_max, f"{self.name} has repeated {done.most_common(3)}")


def require_libraries():
    if not shutil.which("sidekiq") or not all(map(importlib.util.find_spec, ("celery", "rq"))):
        raise Skip("ruby-sidekiq, celery or rq is not installed")


def libraries(names, ports):
    require_libraries()
    return [Library(name, ports) for name in names]


@contextlib.contextmanager
def adding(queues, count, spoiled_max=0):
    """Gives each queue jobs meanwhile, and then waits until they are done."""
    with concurrent.futures.ThreadPoolExecutor(len(queues)) as pool:
        results = pool.map(lambda one: one.add(count), queues)
        try:
            yield
        finally:
            # If a producer has failed, that is why the workers were idle.
            list(results)
    for one in queues:
        one.finish(spoiled_max)


@check(timeout=120, shards=(2,), dispatch=("borrow",))
def on_one_node(context):
    """10,000 jobs of each in the long form."""
    with context.serve(eviction=POLICY) as server:
        queues = libraries(("bullmq", "celery", "rq", "sidekiq"), (server.port, server.port))
        with adding(queues, 10_000 if context.long else 100):
            pass


@check(timeout=300, shards=(2,), dispatch=("borrow",), only="fulmar")
def while_nodes_change(context):
    """By plain connections, while the node that they don't use leaves and joins again."""
    with Cluster(context, 3, eviction=POLICY) as cluster:
        leaving = cluster.holders()[slot_of("jobs")][0]
        queues = libraries(("bullmq", "celery", "rq", "sidekiq"), [node.port for node in cluster.nodes if node is not leaving])
        with adding(queues, 10_000 if context.long else 300):
            for one in queues:
                one.wait_for(1)
            for _ in range(5 if context.long else 1):
                leaving.terminate()
                leaving.start()
                cluster.wait_ready(60)


@check(timeout=400, shards=(2,), dispatch=("borrow",), only="fulmar")
def when_a_node_is_killed(context):
    """Each library in turn works off a queue whose primary is killed. It goes on soon, and loses or repeats only a few jobs."""
    missed = []
    for name in ("bullmq", "celery", "rq", "sidekiq"):
        with Cluster(context, 3, eviction=POLICY) as cluster:
            victim = cluster.holders()[slot_of("jobs" if name != "sidekiq" else "queue:default")][0]
            queue, = libraries([name], [node.port for node in cluster.nodes if node is not victim])
            # The jobs are there, and replicated, before the worker takes any.
            queue.worker.process.send_signal(signal.SIGSTOP)
            adder = Server.spawn([*queue.command("add", queue.port), "0", str(KILLED_JOBS)])
            time.sleep(15)
            queue.worker.process.send_signal(signal.SIGCONT)
            queue.wait_for(KILLED_JOBS // 10)
            victim.kill()
            count, changed_at, pause = 0, time.monotonic(), 0
            while time.monotonic() - changed_at < 8:
                if (now := queue.done().total()) > count:
                    count, changed_at, pause = now, time.monotonic(), max(pause, time.monotonic() - changed_at)
                time.sleep(0.02)
            done = {number: times for number, times in queue.done().items() if number >= 0}
            lost, repeated = KILLED_JOBS - len(done), sum(done.values()) - len(done)
            context.note(f"{name}: a pause of {pause:.1f} s, {lost} not done, {repeated} repeated; "
                         f"the worker {'runs' if queue.worker.is_alive() else 'has ended: ' + queue.worker.log_tail()}")
            adder.kill()
            queue.worker.kill()
            context.target(pause <= 2, f"{name} has paused for {pause:.1f} s")
            if max(lost, repeated) > KILLED_JOBS // 100:
                missed.append(name)
    require(not missed, f"over 1 % of the jobs not done or repeated: {missed}")


@check(timeout=400, shards=(2,), dispatch=("borrow",), only="fulmar", alone=True)
def without_hash_tags(context):
    """In the layout `whole`, all four go on through drains of the primary, and through its kill."""
    os.environ["QUEUE"] = "jobs"
    with Cluster(context, 5, eviction=POLICY, layout="whole") as cluster:
        # Their connections don't reconnect, so they use a node that stays. The most senior members are chosen as replicas.
        junior = cluster.nodes[0].status()["members"][-1]
        port = cluster.node_at(junior["host"], junior["port"]).port
        queues = libraries(("bullmq", "celery", "rq", "sidekiq"), (port, port))

        def replace_primary(stop):
            primary, = cluster.owners()
            require(primary.port != port, "the clients' node has become the primary")
            stop(primary)
            primary.start()
            cluster.wait_ready(60)

        count = 3_000 if context.long else 300
        # A kill may take the last writes along.
        for stops, spoiled_max in (([Node.terminate] * 2, 0), ([Node.kill], 6)):
            before = queues[0].count
            with adding(queues, count, spoiled_max):
                for one in queues:
                    one.wait_for(before + 2)
                for stop in stops:
                    replace_primary(stop)
