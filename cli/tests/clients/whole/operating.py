"""The layout `whole` through kills, drains, stops and changes of the layout."""

import concurrent.futures
import contextlib
import itertools
import os
import random
import signal
import threading
import time

from checks import check
from cluster import Cluster, Node
from harness import STOP_SECONDS_MAX, require, wait_until
from keeping.snapshots import delayed
from memcached.wire import Link, three_nodes
from redis_py import equal
from resp import Closed, Connection, Frames, encode

ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
ACCOUNTS = [f"account:{number}" for number in range(20)]


def content(node):
    """The dump of each key, by database and key."""
    found = {}
    with node.connect() as link:
        for database in range(16):
            link.ok("SELECT", database)
            found.update({(database, key): link.ok("DUMP", key) for key in link.ok("KEYS", "*")})
    return found


@contextlib.contextmanager
def repeating(step):
    """Calls `step` again and again meanwhile."""
    is_over = threading.Event()

    def run():
        while not is_over.is_set():
            step()

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        result = pool.submit(run)
        try:
            yield
        finally:
            is_over.set()
        result.result()


@check(timeout=200, **ONCE)
def transactions_fail_over_whole(context):
    """Amounts move between the shards of a primary that is killed. The nodes have different numbers of cores."""
    generator = random.Random(context.seed)
    script = "redis.call('INCRBY', KEYS[1], ARGV[1]) redis.call('DECRBY', KEYS[2], ARGV[1]) return 1"
    payload = b"".join(encode("EVAL", script, 2, *generator.sample(ACCOUNTS, 2), generator.randrange(1_000)) for _ in range(500))

    def transfer(node):
        with contextlib.suppress(OSError, Closed, AssertionError), node.connect() as link:
            link.exchange(payload, Frames(500))

    with Cluster(context, 3, layout="whole", start=False) as cluster:
        cluster.nodes[1].flags["shards"] = 3
        cluster.start()
        for _ in range(30 if context.long else 2):
            primary, replica, *_ = cluster.holders()[0]
            with repeating(lambda node=primary: transfer(node)), repeating(lambda node=primary: transfer(node)):
                time.sleep(0.3 + generator.random() / 5)
                with Connection(replica.replica_port) as link:
                    wait_until(lambda link=link: link.call("EXISTS", *ACCOUNTS) == len(ACCOUNTS), 20, "the replica has all accounts")
                primary.kill()
            # Until its death is noticed, the others are ready with the old map.
            wait_until(lambda dead=primary: cluster.owners() != [dead], 20, "the replica takes over", 0.1)
            cluster.wait_ready()
            amounts = [int(amount) for amount in cluster.live()[0].call("MGET", *ACCOUNTS)]
            require(any(amounts) and sum(amounts) == 0, f"the accounts are {amounts}")
            primary.start()
            cluster.wait_ready()


@check(timeout=120, **ONCE)
def databases_outlive_their_primary(context):
    """Swapped and flushed ones, through a drain, a stop of the cluster and a kill."""
    with Cluster(context, 3, layout="whole", start=False) as cluster:
        for node in cluster.nodes:
            node.flags["snapshot_dir"] = node.directory
        cluster.start()

        def change(number):
            with cluster.nodes[number].connect() as link:
                for database in (0, 1, 15):
                    link.ok("SELECT", database)
                    link.ok("MSET", "k" * 16_383, database, f"long:{number}", str(database) * 100_000, "same", database)
                    link.ok("RPUSH", "list", database, number)
                for command in (("MOVE", "list", 4 + number), ("SWAPDB", 0, 1 + number), ("FLUSHDB",), ("SET", "after", number)):
                    link.ok(*command)
                equal(link.call("WAIT", 1, 10_000), 1, "WAIT")

        def stop_all(_):
            cluster.operator("stop")
            for node in cluster.nodes:
                equal(node.server.wait(STOP_SECONDS_MAX), 0, "the exit code")

        for number, stop in enumerate((lambda node: node.terminate(), stop_all, lambda node: node.kill())):
            change(number)
            primary, = cluster.owners()
            before = content(primary)
            stop(primary)
            for node in set(cluster.nodes) - set(cluster.live()):
                node.start()
            cluster.wait_ready()
            require(content(primary) == before, f"the keys differ after step {number}")
            cluster.verify()


@check(timeout=120, **ONCE)
def the_layout_changes_under_load(context):
    """No increment is lost or refused. A change that would lose keys is refused with the reason."""
    with Cluster(context, 3, layout="spread") as cluster, cluster.nodes[2].connect() as link, cluster.nodes[1].connect() as other:
        steps = itertools.count()

        def increment():
            turn, place = divmod(next(steps), len(ACCOUNTS))
            equal(link.call("INCR", ACCOUNTS[place]), turn + 1, "a counter")

        def change_to(layout):
            cluster.operator("layout", layout, timeout=60)
            cluster.flags["layout"] = layout
            cluster.wait_ready()
            require(f"layout:   {layout}" in cluster.operator("status"), "the status names another layout")

        for number in range(300):
            other.ok("SET", number, "x" * 100_000)
        other.ok("CONFIG", "SET", "maxmemory", "32mb")
        time.sleep(0.3)
        require("has room for" in cluster.operator("layout", "whole", exit_code=1), "no reason is given")
        other.ok("CONFIG", "SET", "maxmemory", "128mb")
        other.ok("FLUSHALL")
        with repeating(increment):
            change_to("whole")
            for command in (("SELECT", 3), ("SET", "a", 1), ("RENAME", "a", "b"), ("SWAPDB", 3, 4)):
                other.ok(*command)
            require("database 4 has keys" in cluster.operator("layout", "spread", exit_code=3), "no reason is given")
            other.ok("SELECT", 4)
            other.ok("FLUSHDB")
            change_to("spread")
            wait_until(lambda: "only database 0" in str(other.call("SET", "a", 1)), 5, "a client of another database is told")
        cluster.verify()


@check(timeout=120, **ONCE)
def commands_on_many_keys_in_a_hand_over(context):
    """KEYS misses none, and a long DEL is neither refused nor divided."""
    keys = [f"key:{number}" for number in range(3_000)]
    with Cluster(context, 2, layout="whole") as cluster, cluster.nodes[0].connect() as link:

        def fill_and_clear():
            link.ok("MSET", *(word for key in keys for word in (key, 1)))
            equal([len(link.ok("KEYS", "*")) for _ in range(3)], [len(keys)] * 3, "KEYS")
            equal(link.call("DEL", *keys), len(keys), "DEL")

        with repeating(fill_and_clear):
            for _ in range(20 if context.long else 2):
                heir, = set(cluster.nodes) - set(cluster.owners())
                with Connection(heir.replica_port) as replica:
                    replica.ok("CLUSTER", "FAILOVER")
                wait_until(lambda node=heir: cluster.owners() == [node], 20, "the hand-over")
                cluster.wait_ready()


@check(timeout=60, **ONCE)
def a_delayed_flush_outlives_its_primary(context):
    """Only the primary executes `flush_all 4`, and its successor deletes the keys."""
    with three_nodes(context, layout="whole") as cluster:
        primary, = cluster.owners()
        with Link(primary.memcached_port) as link:
            link.expect(b"set key 0 0 1\r\n1\r\nflush_all 4\r\n", b"STORED\r\nOK\r\n")
        primary.terminate()
        wait_until(lambda: cluster.live()[0].call("EXISTS", "key") == 0, 10, "the key is deleted")


@check(timeout=120, **ONCE)
def the_last_copy_is_waited_for(context):
    """No empty node takes over: neither from a primary that pauses, nor from one that comes back with a snapshot."""
    with three_nodes(context, with_snapshots=True, layout="whole", minority="refuse", rebuild_delay=60, snapshot_max_age=600) as cluster:
        for stop, resume in ((Node.pause, Node.resume), (Node.kill, Node.start)):
            primary, replica = cluster.holders()[0]
            equal([primary.call("SET", "key", stop.__name__), primary.call("SAVE")], [b"OK"] * 2, "the writes")
            stop(primary)
            replica.kill()
            replica.start()
            time.sleep(2.5)
            resume(primary)
            cluster.wait_ready()
            equal(replica.call("GET", "key"), stop.__name__.encode(), "the key")


@check(timeout=60, **ONCE)
def what_cannot_work_is_refused(context):
    """Clients would keep stale values, read a part of the keys, or write to the wrong database."""
    with Cluster(context, 3, layout="whole") as cluster:
        primary, replica = cluster.holders()[0]
        standby, = set(cluster.nodes) - {primary, replica}
        require("stands by" in standby.call("CLIENT", "TRACKING", "ON", "BCAST"), "a standby takes BCAST")
        with primary.connect() as writer, primary.connect() as plain, Connection(replica.replica_port) as reader:
            require(reader.call("EVAL", "#!lua\nreturn 1", 0).startswith("READONLY"), "a script that declares writes")
            for link, database in ((writer, 3), (plain, 0)):
                for command in (("MULTI",), ("SELECT", database), ("SET", "key", 1)):
                    link.ok(*command)
            cluster.operator("layout", "spread", timeout=60)
            equal(plain.call("EXEC"), [b"OK", b"OK"], "a transaction that selects database 0")
            for link, command in ((writer, "EXEC"), (reader, "DBSIZE")):
                with contextlib.suppress(Closed, ConnectionError):
                    require(False, f"{command} is answered with {link.call(command)}")


@check(timeout=60, **ONCE)
def a_loading_node_knows_the_changed_layout(context):
    """Clients select their database as soon as they connect."""
    with Cluster(context, 1, start=False) as cluster:
        node, folder = cluster.nodes[0], f"{cluster.directory}/snapshots"
        node.flags["snapshot_dir"] = folder
        cluster.start()
        cluster.operator("layout", "whole")
        # A core answers only between two reads of the snapshot, so that has many blocks.
        node.call("MSET", "key", 1, *(word for number in range(20) for word in (number, os.urandom(70_000))))
        node.terminate()
        node.wrapper = delayed(folder, "pread64", 50_000)
        node.start()
        equal((node.call("SELECT", 3), node.info("persistence")["loading"]), (b"OK", "1"), "SELECT, and whether it loads")
        wait_until(lambda: node.call("GET", "key") == b"1", 15, "it has loaded")


@check(timeout=60, **ONCE)
def no_key_is_stranded_by_a_change(context):
    """Writes that follow the request at once come before the decision."""
    with Cluster(context, 3, layout="whole") as cluster, cluster.owners()[0].connect() as link:
        link.ok("SET", "key", 1)
        link.ok("SELECT", 1)
        commands = [("CLUSTER", "LAYOUT", "SPREAD"), ("SET", "a", 1), ("RPUSH", "b", 1), ("SELECT", 0), ("MOVE", "key", 1), ("SWAPDB", 0, 1), ("GET", "key")]
        link.send(b"".join(encode(*command) for command in commands))
        equal([str(link.reply()).startswith("ERR") for _ in commands], [False, True, True, False, True, True, False], "which are refused")
        require("FORCE" in link.call("CLUSTER", "LAYOUT", "WHOLE"), "nobody has checked that the keys fit")
        for layout in ("spread", "whole"):
            cluster.operator("layout", layout, timeout=60)
        wait_until(lambda: link.call("MOVE", "key", 1) == 1, 5, "the databases are open again")


@check(timeout=90, shards=(1,), only="fulmar")
def a_node_that_only_votes_stops_at_once_behind_the_others(context):
    with Cluster(context, 2, start=False, layout="whole", replicas=0, drain_timeout=60) as cluster:
        holder, voter = cluster.nodes
        holder.flags["snapshot_dir"], voter.flags["vote_only"] = f"{cluster.directory}/snapshots", True
        for key in b"first", b"second":
            for node in cluster.nodes:
                node.start()
            cluster.wait_ready(owners=1)
            equal(voter.call("SET", key, 1), b"OK", "a write")
            equal(voter.call("GET", "first"), b"1", "the first key")
            for node in cluster.nodes:
                node.signal(signal.SIGTERM)
                equal(node.server.wait(STOP_SECONDS_MAX), 0, f"the exit code of {node}")


@check(timeout=60, shards=(1,), only="fulmar")
def a_node_that_only_votes_needs_no_room_for_the_keys(context):
    with Cluster(context, 3, start=False, layout="spread") as cluster:
        cluster.nodes[2].flags.update(max_memory="16MiB", vote_only=True)
        for node in cluster.nodes:
            node.start()
        cluster.wait_ready(owners=2)
        for number in range(200):
            cluster.nodes[0].call("SET", number, os.urandom(100_000))
        cluster.operator("layout", "whole", timeout=40)
