"""A forwarded write happens once, whatever becomes of its link and its primary."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait

from checks import check
from cluster import Cluster
from cluster_data import is_error, pipeline
from harness import require
from resp import Connection, encode
from returning.setup import by_role


async def read_reply(reader):
    line = await reader.readline()
    require(line[:1] in (b":", b"$", b"*"), f"a client got {line}")
    return None if line[1:3] == b"-1" else int(await reader.readline() if line[:1] == b"$" else line[1:])


async def work(port, tag, is_over):
    """Counts, pushes the round's number and moves it. Returns the moved numbers."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    moved, count = [], 0
    while not is_over.is_set():
        writer.write(encode("INCR", tag) + encode("RPUSH", tag + "todo", len(moved)) + encode("BLMOVE", tag + "todo", tag + "done", "LEFT", "RIGHT", 0.01))
        before, count = count, await read_reply(reader)
        require(count <= before + 1, f"{tag} went from {before} to {count}")
        await read_reply(reader)
        moved.append(await read_reply(reader))
    writer.close()
    return moved


@check(timeout=1500, shards=(2,), dispatch=("borrow",), only="fulmar")
def through_kills(context):
    """Clients of one node, while the other two are killed in turn."""
    clients_count, kills_count = (1000, 100) if context.long else (50, 2)
    tags, is_over = [f"{{{number}}}" for number in range(clients_count)], threading.Event()

    async def work_all(port):
        return await asyncio.gather(*(work(port, tag, is_over) for tag in tags))

    with Cluster(context, 3, max_memory="512MiB") as cluster, cluster.nodes[0].connect(60) as link, ThreadPoolExecutor() as pool:
        workers = pool.submit(asyncio.run, work_all(cluster.nodes[0].port))
        try:
            for number in range(kills_count):
                if wait([workers], 0.5).done:
                    break
                victim = cluster.nodes[1 + number % 2]
                victim.kill()
                time.sleep(number % 3 * 0.6)
                victim.start()
                cluster.wait_ready(120)
        finally:
            is_over.set()
        rounds_count = lost_count = 0
        for tag, moved in zip(tags, workers.result(), strict=True):
            todo, done = ([*map(int, link.ok("LRANGE", tag + name, 0, -1))] for name in ("todo", "done"))
            require(0 < len(set(todo + done)) == len(todo + done), f"{tag} has no job, or one twice")
            require(set(done) <= set(moved), f"{tag}: a job was moved without a reply")
            rounds_count, lost_count = rounds_count + len(moved), lost_count + len(moved) - len(todo + done)
        context.note(f"{3 * rounds_count} commands, {kills_count} kills, {lost_count} confirmed pushes had not reached their replica")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_repeated_long_script_that_is_refused_stays_unknown(context):
    """Its forwarding node becomes the primary and runs it. OOM would say that the lost primary has written nothing."""
    # Well above the 1 ms of a long script, and far below the seconds that a forwarded command may take.
    script = "for _ = 1, 2e6 do end return redis.error_reply(ARGV[1])"
    with Cluster(context, 3) as cluster:
        primary, replica, _ = by_role(cluster)
        with replica.connect(30) as refused, replica.connect(30) as failing:
            for link in (refused, failing):
                link.ok("SET", "key", 0)
            primary.pause()
            refused.send(encode("EVAL", script, 1, "key", "OOM no room"))
            failing.send(encode("EVAL", script, 1, "key", "ERR its own"))
            replies = [str(refused.reply()), str(failing.reply())]
            primary.kill()
        # The second shows that they were repeated, and did not just time out.
        require(replies[0].startswith("ERR outcome is unknown") and replies[1] == "ERR its own", f"the scripts got {replies}")


@check(timeout=30, only="fulmar")
def a_client_asks_for_its_receipt(context):
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as other:
        pipeline(link, [("WRITEID", 7, 1), ("INCR", "n"), ("INCR", "n"), ("WRITEID", 8, 1), ("MSET", "a", 1, "b", 2, "c", 3)])
        require(other.ok("RECEIPT", "n", 7, 1) == b":1\r\n", "the id is not that of the next command alone")
        require(other.ok("RECEIPT", "c", 8, 1) == b"+OK\r\n", "a later key has no receipt")
        require(other.ok("RECEIPT", "n", 7, 2) > 1000, "a write that never came is not cancelled")
        late = pipeline(link, [("WRITEID", 7, 2), ("INCR", "n"), ("GET", "n")])
        require(is_error(late[1]) and late[2] == b"2", f"a cancelled write was executed: {late}")
        pipeline(link, [("SET", "long", "x" * 20_000), ("WRITEID", 7, 3), ("GETDEL", "long")])
        require("unknown" in other.call("RECEIPT", "long", 7, 3), "a long reply is not unknown")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def watch_sees_a_key_that_came_and_went(context):
    with Cluster(context, 2) as cluster, cluster.nodes[0].connect() as link, cluster.nodes[1].connect() as other:
        key = cluster.key_of(cluster.nodes[1])
        for between, wanted in (([("DEL", key)], [0]), ([("SET", key, 1), ("DEL", key)], None)):
            link.ok("WATCH", key)
            pipeline(other, between)
            require(pipeline(link, [("MULTI",), ("DEL", key), ("EXEC",)])[-1] == wanted, f"EXEC is wrong after {between}")


@check(timeout=60, shards=(1,), dispatch=("borrow",), only="fulmar")
def one_of_two_watchers_wins_after_a_stall(context):
    """The first must renew its reservation, for which the second is waiting on the same link."""
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as first, cluster.nodes[0].connect() as second, ThreadPoolExecutor() as pool:
        keys = [cluster.key_of(node) for node in cluster.nodes[1:]]
        for stalled in cluster.nodes[1:]:
            for link in (first, second):
                pipeline(link, [("WATCH", *keys), ("MULTI",), *(("INCR", key) for key in keys)])
            stalled.pause()
            calls = [pool.submit(link.call, "EXEC") for link in (first, second)]
            time.sleep(0.55)
            stalled.resume()
            replies = [call.result() for call in calls]
            require(None in replies and all(reply is None or isinstance(reply, list) for reply in replies), f"EXEC got {replies}")
