"""Scans and blocked clients miss nothing, on whichever nodes their keys are."""

from checks import check
from cluster import Cluster
from harness import require, wait_until
from redis_py import equal
from resp import Connection, encode

NAMES = [b"name:%d" % number for number in range(3_000)]


def scan(link, command, cursor, seen, count_max):
    """Goes on until the end, or until that many names are seen."""
    while True:
        cursor, names = link.ok(*command, cursor, "COUNT", 100)
        require(int(cursor) < 2**53, f"the cursor {cursor}")
        seen.update(name for name in names if name.startswith(b"name:"))
        if cursor == b"0" or len(seen) >= count_max:
            return cursor


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def scans_through_a_restart(context):
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as link:
        victim = cluster.nodes[1]
        tag = f"{{{cluster.key_of(victim)}}}"
        link.ok("MSET", *(word for name in NAMES for word in (name, 1)))
        link.ok("HSET", f"{tag}h", *(word for name in NAMES for word in (name, 1)))
        link.ok("ZADD", f"{tag}z", *(word for name in NAMES for word in (1, name)))
        link.ok("SADD", f"{tag}s", *NAMES)
        equal(link.ok("WAIT", 1, 5_000), 1, "the replicas")
        scans = [(command, set(), share) for share in (500, 1_500, 2_500)
                 for command in (["SCAN"], ["HSCAN", f"{tag}h"], ["ZSCAN", f"{tag}z"], ["SSCAN", f"{tag}s"])]
        cursors = [scan(link, command, 0, seen, share) for command, seen, share in scans]
        require(b"0" not in cursors, "a scan has ended early")
        victim.kill()
        victim.start()
        cluster.wait_ready()
        equal(link.ok("EXISTS", *NAMES), len(NAMES), "the keys after the restart")
        for (command, seen, share), cursor in zip(scans, cursors, strict=True):
            if cursor != b"0":
                scan(link, command, cursor, seen, len(NAMES) + 1)
            equal(len(seen), len(NAMES), f"{command} that was at {share}")

        listing = "return redis.call('KEYS', ARGV[1])"
        require("only its own node" in str(link.call("EVAL", listing, 1, tag, "name:*")), "KEYS in a script")
        equal(len(link.ok("EVAL", listing, 1, tag, f"{tag}*")), 3, "the keys of one hash tag")
        for flush in ["FLUSHALL"], ["FLUSHDB"], ["MCFLUSH", 0]:
            require("only its own node" in str(link.call("EVAL", "return redis.call(unpack(ARGV))", 0, *flush)), f"{flush} in a script")
        equal(link.ok("EXISTS", *NAMES), len(NAMES), "the keys after the refused flushes")


@check(timeout=60, shards=(2,), only="fulmar")
def blocked_clients_come_first(context):
    """Before the writer's next command, and in the order of their keys."""
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as waiter, cluster.nodes[1].connect() as writer:
        def is_blocked():
            return b"blocked_clients:1" in cluster.nodes[0].call("INFO", "clients")

        for key in map(cluster.key_of, cluster.nodes):
            for wait, write in ((("BLPOP", key, 3), ("RPUSH", key, "job")), (("BZPOPMIN", key, 3), ("ZADD", key, 1, "job")),
                                (("XREAD", "BLOCK", 3_000, "STREAMS", key, "$"), ("XADD", key, "*", "job", 1))):
                waiter.send(encode(*wait))
                wait_until(is_blocked, 5, "it waits")
                writer.send(encode(*write) + encode("DEL", key))
                writer.reply(), writer.reply()
                require("job" in str(waiter.reply()), f"{wait} has missed its element")

        queues = NAMES[:40]
        for queue in queues[5::3]:
            writer.ok("RPUSH", queue, "job")
        equal([waiter.ok("BLPOP", *queues, 1)[0] for _ in queues[5::3]], queues[5::3], "the order")

        for source in (f"{{{number}}}" for number in range(9)):
            waiter.send(encode("BLMOVE", source, source + "taken", "LEFT", "LEFT", 3))
            wait_until(is_blocked, 5, "it waits")
            writer.send(encode("RPUSH", source, "job") + encode("LLEN", source + "taken"))
            equal([writer.reply(), writer.reply(), waiter.reply()], [1, 1, b"job"], "BLMOVE's destination")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_large_operand_is_asked_for_members(context):
    with Cluster(context, 2) as cluster, cluster.nodes[0].connect() as link:
        small, large = map(cluster.key_of, cluster.nodes)
        link.ok("ZADD", small, 1, 7, 1, "other")
        link.ok("ZADD", large, *(number // 2 for number in range(1_000)))
        for version in (2, 3):
            link.ok("HELLO", version)
            equal([link.call(name, 2, small, large) for name in ("ZINTER", "ZDIFF")], [[b"7"], [b"other"]], f"RESP{version}")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_job_is_stored_before_its_push(context):
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as link, cluster.nodes[2].connect() as worker:
        own, job, queue = map(cluster.key_of, cluster.nodes)
        cluster.nodes[1].pause()
        link.send(b"".join(encode(*words) for words in (["MULTI"], ["INCR", own], ["INCR", job], ["RPUSH", queue, "id"], ["EXEC"])))
        early = worker.ok("BLPOP", queue, 0.1)
        cluster.nodes[1].resume()
        equal([early, [link.reply() for _ in range(5)][-1]], [None, [1, 1, 1]], "the worker's pop, and EXEC")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def keys_while_ranges_move(context):
    """KEYS has each key once, also those of a range that takes several pages."""
    names = sorted(NAMES + [b"{tag}%d" % number for number in range(12_000)])
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as link:
        link.ok("MSET", *(word for name in names for word in (name, 1)))
        for node in cluster.nodes * 2:
            with Connection(node.replica_port) as replica:
                replica.call("CLUSTER", "FAILOVER")
            for _ in range(5):
                found = sorted(link.ok("KEYS", "*"))
                require(found == names, f"{len(found)} keys, {len(set(found))} different ones, of {len(names)}")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def keys_inside_multi_while_ranges_move(context):
    """Each key is listed once, or KEYS is refused."""
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as link:
        link.ok("MSET", *(word for name in NAMES for word in (name, 1)))

        def is_exact():
            link.send(encode("MULTI") + encode("KEYS", "*") + encode("EXEC"))
            reply = [link.reply() for _ in range(3)][-1]
            found = reply[0] if isinstance(reply, list) else reply
            if isinstance(found, list):
                require(sorted(found) == sorted(NAMES), f"{len(found)} keys, {len(set(found))} different ones, of {len(NAMES)}")
                return True
            require(found.startswith("TRYAGAIN"), found)
            return False

        for node in cluster.nodes:
            with Connection(node.replica_port) as replica:
                replica.send(encode("CLUSTER", "FAILOVER"))
                for _ in range(200):
                    is_exact()
                replica.reply()
        wait_until(is_exact, 20, "KEYS is answered")
