"""CLIENT PAUSE at a primary also holds the commands that other nodes forward to it."""

import itertools
import time

from checks import check
from client_control import is_silent
from cluster import Cluster
from harness import require, wait_until
from redis_py import equal
from resp import encode

ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}


def primary_and_other(cluster):
    primary = cluster.owner_of("{a}")
    return primary, next(node for node in cluster.nodes if node is not primary)


@check(timeout=90, **ONCE)
def forwarded_writes_wait_for_the_end(context):
    writes = [[("INCR", "{a}count")] * 3, [("EVAL", "return redis.call('INCR', KEYS[1])", 1, "{a}script")],
              [("MULTI",), ("INCR", "{a}multi"), ("EXEC",)]]
    for layout in ("whole", "spread"):
        with Cluster(context, 3, layout=layout) as cluster:
            primary, other = primary_and_other(cluster)
            with primary.connect() as operator, other.connect() as reader, other.connect() as first, other.connect() as second, \
                    other.connect() as third:
                operator.ok("CLIENT", "PAUSE", 60_000, "WRITE")
                equal(reader.call("GET", "{a}count"), None, "a read during the pause")
                for link, commands in zip((first, second, third), writes):
                    link.send(b"".join(encode(*args) for args in commands))
                # Longer than a forwarded command waits for anything else.
                time.sleep(4)
                require(is_silent(first) and is_silent(second), "a write has a reply")
                equal(operator.ok("EXISTS", "{a}count", "{a}script", "{a}multi"), 0, "the written keys")
                operator.ok("CLIENT", "UNPAUSE")
                equal([link.reply() for link, commands in zip((first, second, third), writes) for _ in commands],
                      [1, 2, 3, 1, b"OK", b"QUEUED", [1]], "the replies")
                operator.ok("CLIENT", "PAUSE", 1_000)
                reader.send(encode("GET", "{a}count"))
                require(is_silent(reader), "a read has a reply")
                equal(reader.reply(), b"3", "the reply after the pause")


@check(timeout=60, **ONCE)
def a_worker_that_has_gone_takes_no_job(context):
    with Cluster(context, 2, layout="whole") as cluster:
        primary, other = primary_and_other(cluster)
        with primary.connect() as operator, other.connect() as patient:
            operator.ok("RPUSH", "jobs", "first", "second")
            operator.ok("CLIENT", "PAUSE", 60_000, "WRITE")
            pop, script = encode("LPOP", "jobs"), encode("EVAL", "return redis.call('LPOP', KEYS[1])", 1, "jobs")
            push = encode("RPUSH", "jobs", "pushed")
            requests = [encode("BLPOP", "jobs", 0), pop, pop + encode("QUIT"), pop * 3_000, script, push + pop * 300, pop + push]
            for queue in pop, encode("PING") + pop, encode("LRANGE", "jobs", 0, 0) + encode("LTRIM", "jobs", 1, -1):
                requests.append(encode("MULTI") + queue + encode("EXEC"))
            for node in primary, other:
                for request in requests:
                    with node.connect() as worker:
                        worker.send(request)
                        # Unread replies would make its close a reset.
                        while not is_silent(worker):
                            require(worker.reply() in (b"OK", b"QUEUED"), "a write has a reply")
                with node.connect() as worker:
                    number = worker.ok("CLIENT", "ID")
                    worker.send(encode("BLPOP", "jobs", 0))
                    require(is_silent(worker), "a pop has a reply")
                    (operator if node is primary else patient).ok("CLIENT", "KILL", "ID", number)
            patient.send(encode("BLPOP", "jobs", 0))
            time.sleep(0.5)
            operator.ok("CLIENT", "UNPAUSE")
            equal(patient.reply(), [b"jobs", b"first"], "the job of the worker that has stayed")
            time.sleep(0.2)
            equal(operator.ok("LRANGE", "jobs", 0, -1), [b"second"] + [b"pushed"] * 4, "the other jobs")


@check(timeout=60, **ONCE)
def a_stopping_node_does_not_take_its_workers_for_gone(context):
    with Cluster(context, 3, layout="whole") as cluster:
        primary, other = primary_and_other(cluster)
        with primary.connect() as operator, other.connect() as worker:
            operator.ok("RPUSH", "jobs", "first")
            operator.ok("CLIENT", "PAUSE", 1_500, "WRITE")
            worker.send(encode("LPOP", "jobs"))
            require(is_silent(worker), "a pop has a reply")
            other.terminate()
            equal(worker.reply(), b"first", "the job")


@check(timeout=60, **ONCE)
def a_write_that_cannot_wait_is_refused(context):
    with Cluster(context, 2, layout="whole") as cluster:
        primary, other = primary_and_other(cluster)
        with primary.connect() as operator, other.connect() as link:
            operator.ok("CLIENT", "PAUSE", 60_000, "WRITE")
            require("TRYAGAIN" in str(reply := link.call("SET", "long", "x" * 5_000_000)), reply)
            operator.ok("CLIENT", "UNPAUSE")
            equal(link.call("EXISTS", "long"), 0, "the refused key")


@check(timeout=60, **ONCE)
def paused_writes_follow_a_failover(context):
    with Cluster(context, 3, replicas=2, layout="whole") as cluster:
        primary, other = primary_and_other(cluster)
        with primary.connect() as operator, other.connect(30) as link:
            operator.ok("CLIENT", "PAUSE", 600_000, "WRITE")
            link.send(encode("INCR", "count") * 3)
            require(is_silent(link), "a write has a reply")
            cluster.operator("failover", node=other)
            wait_until(lambda: cluster.owner_of("count") is not primary, 20, "there is another primary")
            equal([link.reply() for _ in range(3)], [1, 2, 3], "the replies")


@check(timeout=60, **ONCE)
def a_worker_that_has_gone_during_wait_takes_no_job(context):
    with Cluster(context, 2, layout="whole") as cluster:
        for node, filler in itertools.product(cluster.nodes, (0, 80)):
            with node.connect() as link:
                link.ok("RPUSH", "jobs", "job")
                with node.connect() as worker:
                    worker.ok("SET", "key", 1)
                    worker.send(encode("WAIT", 2, 1_000) + encode("BLPOP", "jobs", 0) + encode("SET", "key", "x" * 1_000) * filler)
                    require(is_silent(worker), "WAIT has a reply")
                wait_until(lambda: b"blocked_clients:0" in link.ok("INFO", "clients"), 5, "it has gone")
                time.sleep(0.2)
                equal(link.ok("LPOP", "jobs"), b"job", f"through {node}, before {filler} commands")
