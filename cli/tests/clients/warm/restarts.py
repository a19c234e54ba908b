"""A node that restarts is waited for, and gets only what has changed."""

import collections
import concurrent.futures
import os
import struct
import tempfile
import time
import zlib

from checks import check
from cluster import Cluster
from harness import free_port, require, wait_until
from keeping.data import frames, loaded, send_all
from keeping.nodes import start_with_snapshots
from resp import Connection

ONCE = {"shards": (1,), "only": "fulmar"}
COUNT, SIZE = 12_000, 3_000


def received_bytes(node):
    return int(node.info("stats")["total_net_input_bytes"])


@check(timeout=120, **ONCE)
def copies_that_were_rebuilt_are_not_sent_back(context):
    """Meanwhile one key in a hundred is written a hundred times."""
    with Cluster(context, 3, start=False, compression="off") as cluster:
        start_with_snapshots(cluster)
        first, _, third = cluster.nodes
        with first.connect() as link:
            send_all(link, (("SET", n, os.urandom(SIZE)) for n in range(COUNT)))
            third.terminate()
            third.server.wait(30)
            cluster.wait_ready(owners=2)
            send_all(link, (("SET", n % 120, os.urandom(SIZE)) for n in range(COUNT)))
        third.start()
        cluster.wait_ready()
        cluster.verify()
        share = received_bytes(third) / (COUNT * SIZE * 2 / 3)
        context.note(f"it received {share:.1%} of its data")
        require(share < 0.25, "it was filled anew")


@check(timeout=120, **ONCE)
def the_status_tells_the_time_left(context):
    with Cluster(context, 2) as cluster:
        cluster.operator("rebalance", "--limit", 8)
        cluster.make_node().start()
        wait_until(lambda: "seconds_left" in cluster.nodes[0].status()["moves"], 30, "there is an estimate")
        time.sleep(0.5)
        require("% filled, about" in (text := cluster.operator("status")), text)


@check(timeout=90, **ONCE)
def more_shards_lose_no_protected_key(context):
    flags = {"snapshot_dir": tempfile.mkdtemp(), "max_memory": "48MiB", "eviction": "noeviction", "port": free_port()}
    with context.serve(**flags) as server, loaded(server.port) as link:
        frames(link, [("SET", n, os.urandom(n % 6_000)) for n in range(20_000)])
        count = link.ok("DBSIZE")
    for memory, shards in (("48MiB", 1), ("96MiB", 8)):
        with context.serve(**flags | {"shards": 8, "max_memory": memory}) as server:
            wait_until(lambda: " of the snapshot's " in server.output("stderr"), 60, "it has loaded")
            with loaded(server.port) as link:
                require(link.ok("DBSIZE") == count < 20_000, server.log_tail())
                require(b"\nshards:%d\r" % shards in link.ok("INFO"), f"it has not {shards} shards")
    # To start again with fewer shards, it would have to read the pipe twice.
    piping = ["bash", "-c", 'exec "$@" --requirepass-file <(echo sesame)', "bash"]
    with context.serve(**flags | {"shards": 8}, wrapper=piping) as server:
        wait_until(lambda: " of the snapshot's " in server.output("stderr"), 60, "it has loaded")
        with Connection(server.port) as link:
            link.ok("AUTH", "sesame")


@check(timeout=90, **ONCE)
def a_collection_gets_only_its_changes(context):
    with Cluster(context, 2, start=False) as cluster:
        start_with_snapshots(cluster)
        first, second = cluster.nodes
        with first.connect() as link:
            send_all(link, (("RPUSH", n % 40, os.urandom(SIZE)) for n in range(4_000)))
            link.ok("WAIT", 1, 9_000)
            second.terminate()
            send_all(link, (("RPUSH", n, "new") for n in range(30)))
        second.start()
        cluster.wait_ready()
        require((count := received_bytes(second)) < 1_000 * SIZE, f"it received {count} bytes")
        cluster.verify()


@check(timeout=90, **ONCE)
def a_failover_can_be_undone_at_once(context):
    with Cluster(context, 2, rebuild_delay=60) as cluster:
        for node in cluster.nodes * 2:
            cluster.operator("failover", node=node)
            require(cluster.owners(node) == [node], f"{node} does not lead")


@check(timeout=90, **ONCE)
def a_collection_that_was_edited_while_it_was_saved_gets_only_its_changes(context):
    with Cluster(context, 2, start=False) as cluster:
        start_with_snapshots(cluster)
        first, second = cluster.nodes
        with first.connect() as link, concurrent.futures.ThreadPoolExecutor(1) as pool:
            send_all(link, (("RPUSH", n % 40, os.urandom(SIZE)) for n in range(COUNT)))
            saving = pool.submit(second.call, "SAVE", timeout=60)
            while not saving.done():
                send_all(link, (("RPUSH", n, "new") for n in range(40)))
            require(saving.result() == b"OK", f"SAVE: {saving.result()}")
            second.kill()
        second.start()
        cluster.wait_ready()
        with first.connect() as link:
            send_all(link, [*(("RPUSH", n, "last") for n in range(40)), ("WAIT", 1, 9_000)])
        require((count := received_bytes(second)) < 1_000 * SIZE, f"it received {count} bytes")
        cluster.verify()


def remove_stamps(path):
    """Gives their records the label of a flushed database, so that the file loads like one of release 0.3."""
    with open(path, "r+b") as file:
        data, numbers, at = bytearray(file.read()), collections.Counter(), 20
        label = b"\xff" * 8 + b"\x01"
        require(b"\xfd" + label in data, "the file has no stamps")
        while (header := struct.unpack_from("<HI", data, at))[0] != 0xFFFF:
            stream, length = header
            records = data[at + 10:at + 10 + length].replace(b"\xfd" + label, b"\xfc" + label)
            checksum = zlib.crc32(data[12:20] + struct.pack("<QQ", stream, numbers[stream]) + records)
            data[at + 6:at + 10 + length] = struct.pack("<I", checksum) + records
            numbers[stream] += 1
            at += 10 + length
        file.seek(0)
        file.write(data)


@check(timeout=90, **ONCE)
def a_collection_without_a_stamp_gets_only_its_changes(context):
    with Cluster(context, 2, start=False, layout="whole") as cluster:
        start_with_snapshots(cluster)
        (primary,) = cluster.owners()
        (replica,) = set(cluster.nodes) - {primary}
        with primary.connect() as link:
            send_all(link, [*(("RPUSH", n % 40, os.urandom(SIZE)) for n in range(4_000)), ("WAIT", 1, 9_000)])
            replica.terminate()
            remove_stamps(f"{replica.flags['snapshot_dir']}/cache.snapshot")
            send_all(link, (("RPUSH", n % 10, "meanwhile") for n in range(20)))
            replica.start()
            cluster.wait_ready()
            require((count := received_bytes(replica)) < 2_000 * SIZE, f"it has not caught up from its snapshot: {count} bytes")
            moves = (("LMOVE", n, n + 1, "LEFT", "RIGHT") for n in range(39))
            send_all(link, [("MULTI",), *moves, ("EXEC",), ("WAIT", 1, 9_000)])
        require((count := received_bytes(replica)) < 500 * SIZE, f"it received {count} bytes")
        cluster.verify()
