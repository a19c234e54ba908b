"""Commands on many shards stay whole and get their turn, and nobody starves beside them."""

import contextlib
import os
import random
import tempfile
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from checks import check
from cluster import Cluster
from cluster_data import pipeline
from harness import raise_nofile_limit, require, rss_bytes, status_field, wait_until
from keeping.nodes import ONCE
from redis_py import equal
from resp import Connection, encode
from returning.setup import by_role

KEYS = [f"key:{number}" for number in range(40)]


@contextlib.contextmanager
def repeating(port, count, work):
    """So many clients call `work` again and again. Yields all their results so far."""
    results, is_over = [], threading.Event()

    def repeat(number):
        with Connection(port, 60) as link:
            while not is_over.is_set():
                results.append(work(link, number))

    with ThreadPoolExecutor(count) as pool:
        tasks = [pool.submit(repeat, number) for number in range(count)]
        try:
            wait_until(lambda: len(results) >= count, 60, "the clients work")
            yield results
        finally:
            is_over.set()
        for task in tasks:
            task.result()


def transact(link, commands):
    return pipeline(link, [("MULTI",), *commands, ("EXEC",)])[-1]


@check(timeout=120, **ONCE)
def busy_cores_starve_no_command(context):
    with context.serve(shards=8, dispatch="message") as server, Connection(server.port, 20) as link:
        pipeline(link, [("SET", f"bits:{number}", os.urandom(500_000)) for number in range(48)])
        with repeating(server.port, 48, lambda one, number: pipeline(one, [("BITCOUNT", f"bits:{number}")] * 100)):
            for count in range(1, 4):
                equal(transact(link, [("INCR", key) for key in KEYS]), [count] * len(KEYS), "EXEC")
                equal(link.ok("MGET", *KEYS), [b"%d" % count] * len(KEYS), "MGET")
                equal(link.ok("EVAL", "return redis.call('EXISTS', unpack(KEYS))", len(KEYS), *KEYS), len(KEYS), "EVAL")
                equal(link.ok("DBSIZE"), 48 + len(KEYS), "DBSIZE")


def counts_by_core(http_port, name):
    with urllib.request.urlopen(f"http://127.0.0.1:{http_port}/-/metrics") as page:
        return [float(line.split()[-1]) for line in sorted(page) if f"{name}_total{{".encode() in line]


def require_whole_commands(port, readers):
    """Clients change all keys together at `port`, while these connections read them."""
    def change(link, number):
        if number == 0:
            require(link.ok("DEL", *KEYS) in (0, len(KEYS)), "DEL finds a part")
            link.ok("MSET", *(word for key in KEYS for word in (key, 7)))
        else:
            equal(len(set(transact(link, [("INCR", key) for key in KEYS]))), 1, "different counts")

    with repeating(port, 3, change):
        for link in readers * 500:
            equal(len(set(link.ok("MGET", *KEYS))), 1, "different values")
            require(link.ok("EXISTS", *KEYS) in (0, len(KEYS)), "EXISTS finds a part")


@check(timeout=60, **ONCE)
def split_commands_are_never_seen_in_part(context):
    for eviction in ("allkeys-lru", "noeviction"):
        with context.serve(shards=8, dispatch="message", eviction=eviction) as server, Connection(server.port) as link:
            require_whole_commands(server.port, [link])


@check(timeout=120, **ONCE)
def other_nodes_see_split_commands_whole(context):
    with Cluster(context, 2, layout="whole", shards=6, dispatch="message") as cluster:
        primary, replica = by_role(cluster)
        with replica.connect() as forwarding, Connection(replica.replica_port, 30) as local:
            require_whole_commands(primary.port, [forwarding, local, local])
        cluster.verify()


@check(timeout=120, **ONCE)
def the_parts_of_each_node_are_split(context):
    with Cluster(context, 2, shards=4, dispatch="message") as cluster, cluster.nodes[0].connect() as link:
        for length in (1, 3_000, 100_000):
            values = [os.urandom(length) for _ in KEYS]
            pairs = [word for pair in zip(KEYS, values, strict=True) for word in pair]
            replies = pipeline(link, [("MSET", *pairs), ("MGET", *KEYS), ("DEL", *KEYS[5:]), ("EXISTS", *KEYS)])
            require(replies == [b"OK", values, len(KEYS) - 5, 5], f"wrong replies with values of {length} bytes")
        for node in cluster.nodes:
            require(any(counts_by_core(node.http_port, "split_commands")), f"{node} has split no command")
        cluster.verify()


@check(timeout=120, **ONCE)
def writes_are_split_beside_flash(context):
    with tempfile.TemporaryDirectory() as folder, context.serve(shards=4, dispatch="message", max_memory="48MiB", flash_dir=folder,
                                                                flash_size="256MiB") as server, Connection(server.port, 30) as link:
        old = os.urandom(8_000)
        for key in [*KEYS, *range(8_000)]:
            link.ok("SET", key, old if key in KEYS else os.urandom(8_000))
        link.ok("MSET", *(word for key in KEYS[:15] for word in (key, "new")))
        equal(link.ok("DEL", *KEYS[15:30]), 15, "DEL")
        equal(sum(counts_by_core(server.http_port, "split_commands")), 2, "split commands")
        transact(link, [("APPEND", key, "!") for key in KEYS[30:]])
        require(link.ok("MGET", *KEYS) == [b"new"] * 15 + [None] * 15 + [old + b"!"] * 10, "wrong values")


@check(timeout=120, **ONCE)
def time_stands_still_in_a_split_transaction(context):
    def near_deadline(link, number):
        keys = [f"{number}:{key}" for key in KEYS[:16]]
        ms = random.randrange(1, 8)
        begin, then = random.choice([(("PEXPIRE", ms), ("PERSIST",)), (("PEXPIRE", 99_000), ("PTTL",)),
                                     (("HPEXPIRE", ms, "FIELDS", 1, "field"), ("HGET", "field"))])
        transact(link, [(name, key, *rest) for key in keys for name, *rest in (("HSET", "field", 1), begin)])
        replies = transact(link, [(then[0], key, *then[1:]) for key in keys])
        require(len(set(replies)) == 1, f"{then[0]} gives {replies}")

    with context.serve(shards=8, dispatch="message") as server, repeating(server.port, 2, near_deadline), \
            Connection(server.port) as link:
        for _ in range(500):
            near_deadline(link, "main")


@check(timeout=60, **ONCE)
def a_client_that_is_killed_during_a_split_command_goes(context):
    with context.serve(shards=8, dispatch="message") as server, Connection(server.port) as link:
        for _ in range(30):
            with Connection(server.port) as victim:
                victim.send(encode("EXISTS", *KEYS) * 1_000)
                victim.reply()
                link.ok("CLIENT", "KILL", "TYPE", "normal")
        wait_until(lambda: b"connected_clients:1\r" in link.ok("INFO", "clients"), 10, "all are gone", 0.1)


@check(timeout=60, **ONCE)
def a_split_transaction_moves_a_large_key_to_another_share(context):
    with context.serve(shards=8, dispatch="message") as server, Connection(server.port) as link:
        link.ok("SHARE", "SET", "other", "DB", 1)
        link.ok("SADD", "large", *(f"member:{number}" for number in range(10_000)))
        link.ok("DEBUG", "SLEEP", 0.3)
        equal(transact(link, [*(("INCR", key) for key in KEYS), ("MOVE", "large", 1)]), [1] * (len(KEYS) + 1), "EXEC")


@check(timeout=120, **ONCE)
def many_split_reads_stay_within_the_limit(context):
    raise_nofile_limit(4_000)
    with context.serve(shards=8, dispatch="message", max_memory="64MiB") as server, contextlib.ExitStack() as stack:
        links, value = [stack.enter_context(Connection(server.port, 60)) for _ in range(1_500)], bytes(3_500)
        pipeline(links[-1], [("SET", number, value) for number in range(100)])
        command = encode("MGET", *range(100))
        for link in links:
            link.send(command)
        require(all(link.reply() == [value] * 100 for link in links), "a reply is wrong")
        peak_mib = status_field(server.process.pid, "VmHWM") >> 20
        require(peak_mib <= 64 + 24 + 8 * 12, f"{peak_mib} MiB were resident")


@check(timeout=120, **ONCE)
def spare_batches_do_not_grow_with_the_pairs_of_cores(context):
    shards_count = 32
    with context.serve(shards=shards_count, dispatch="message", max_memory="256MiB") as server, Connection(server.port) as link:
        pipeline(link, [("SET", number, os.urandom(15_000)) for number in range(500)])
        before = rss_bytes(server.process.pid)
        for _ in range(200):
            with Connection(server.port) as reader:
                for _ in range(6):
                    misses = [("GET", f"missing:{number}") for number in random.sample(range(500), random.randrange(80))]
                    pipeline(reader, misses + [("GET", number) for number in random.sample(range(500), 3)] * 16)
        grown_mib = (rss_bytes(server.process.pid) - before) >> 20
        require(grown_mib <= 5 * shards_count, f"reads have left {grown_mib} MiB")
        context.note(f"reads have left {grown_mib} MiB")


@check(timeout=120, **ONCE)
def long_commands_take_turns(context):
    """On one key, and on more keys than a core has room for. Each client always has its next command ready."""
    for shards, count, keys_count in ((4, 8, 1), (1, 24, 24)):
        with context.serve(shards=shards, dispatch="message") as server, contextlib.ExitStack() as stack:
            links = [stack.enter_context(Connection(server.port, 60)) for _ in range(count)]
            pipeline(links[0], [("RPUSH", key, *range(20_000)) for key in range(keys_count)])
            links[0].ok("CLIENT", "PAUSE", 300)
            for number, link in enumerate(links):
                link.send((encode("SORT", number % keys_count, "LIMIT", 0, 1) + encode("EVAL", "return redis.call('INCR', KEYS[1])", 1, "turns")) * 10)
            first_turns = [[link.reply() for _ in range(20)][1] for link in links]
            require(max(first_turns) <= 4 * count, f"the clients' first turns are {first_turns}")


@check(timeout=120, **ONCE)
def save_and_delmatch_end_beside_long_commands(context):
    with tempfile.TemporaryDirectory() as directory, context.serve(shards=6, snapshot_dir=directory) as server, \
            Connection(server.port, 60) as link:
        pipeline(link, [("ZADD", key, *(word for number in range(8_000) for word in (1, number))) for key in range(4)])
        with repeating(server.port, 8, lambda one, number: one.ok("ZUNIONSTORE", f"sum:{number}", 1, number % 4)) as replies:
            for command, count_max in ((("SAVE",), 100), (("DELMATCH", "nothing*"), 500)):
                before = len(replies)
                link.ok(*command)
                context.note(f"{len(replies) - before} long commands have passed {command[0]}")
                require(len(replies) - before < count_max, f"{len(replies) - before} long commands have passed {command[0]}")


@check(timeout=60, **ONCE)
def a_core_sleeps_while_its_batches_wait(context):
    with context.serve(shards=4, dispatch="message") as server, contextlib.ExitStack() as stack:
        links = [stack.enter_context(Connection(server.port, 30)) for _ in range(100)]
        links[0].send(encode("EVAL", "while true do redis.call('GET', KEYS[1]) end", 1, "held" * 200))
        links[1].ok("DEBUG", "SLEEP", 0.2)
        for link in links[2:]:
            link.send(encode("GET", "held" * 200) * 128)

        def turns():
            links[1].ok("DEBUG", "SLEEP", 1)
            return counts_by_core(server.http_port, "turns")

        before = turns()
        counts = [new - old for old, new in zip(before, turns(), strict=True)]
        links[1].ok("SCRIPT", "KILL")
        context.note(f"turns in a second: {counts}")
        require(sorted(counts)[-2] < 500, f"the cores have taken {counts} turns")


@check(timeout=120, **ONCE)
def a_drain_ends_beside_long_commands(context):
    with Cluster(context, 3, layout="whole") as cluster:
        primary, _, standby = by_role(cluster)
        primary.call("ZADD", "today", *(word for number in range(50_000) for word in (1, number)), timeout=30)
        with repeating(standby.port, 3, lambda link, total: link.call("ZUNIONSTORE", total, 2, total, "today")) as replies:
            primary.terminate()
        equal(sum(int(standby.call("ZSCORE", total, 1) or 0) for total in range(3)), replies.count(50_000), "confirmed sums")


@check(timeout=60, **ONCE)
def a_transaction_that_deletes_its_user_gets_its_reply(context):
    with context.serve() as server, Connection(server.port, 30) as link:
        link.ok("ACL", "SETUSER", "setup", "on", ">sesame", "~*", "+@all")
        link.ok("AUTH", "setup", "sesame")
        equal(transact(link, [("ACL", "DELUSER", "setup"), ("EVAL", "for i = 1, 30000000 do end return 2", 0)]), [1, 2], "EXEC")
        require(link.is_closed(), "the connection stays")
