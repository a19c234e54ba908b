"""Small nodes, while the large ones are away."""

import contextlib
import os
import signal
import threading
import time

from checks import check
from cluster import Cluster
from harness import require, wait_until
from keeping.nodes import ONCE, start_with_snapshots
from redis_py import equal
from returning.late_copies import imported
from returning.setup import LAYOUTS, kept_file, saving_cluster, write

KEYS_COUNT = 9_000


@contextlib.contextmanager
def filled_cluster(context, **flags):
    """The first node can hold about half of the keys."""
    with Cluster(context, 3, start=False, rebuild_delay=1, **flags) as cluster:
        small = cluster.nodes[0]
        small.flags["max_memory"] = "24MiB"
        for node in cluster.nodes:
            node.flags["snapshot_dir"] = f"{node.directory}/snapshots"
            node.start()
        cluster.wait_ready()
        cluster.wait_still(small, 1)
        write(small, (("SET", number, os.urandom(4_000)) for number in range(KEYS_COUNT)), replicas=1)
        yield cluster


@check(timeout=120, **ONCE)
def what_a_stand_in_evicts_is_not_lost(context):
    with filled_cluster(context) as cluster:
        small, large, _ = cluster.nodes
        large.terminate()
        wait_until(lambda: int(small.info("stats")["evicted_keys"]) > 3_000, 30, "it stands in", 0.1)
        large.start()
        cluster.wait_ready()
        cluster.wait_still(small, 1)
        equal(small.call("DBSIZE"), KEYS_COUNT, "keys")
        cluster.verify()


@check(timeout=120, **ONCE)
def a_drain_onto_a_small_node_reports_the_loss(context):
    for layout in LAYOUTS:
        with filled_cluster(context, layout=layout) as cluster:
            _, first, last = cluster.nodes
            first.terminate()
            last.signal(signal.SIGTERM)
            require(last.server.wait(60) != 0, f"the drain exits with 0 in {layout}")
            last.start()
            cluster.wait_ready(owners=1)
            require(kept_file(last), f"its file is overwritten in {layout}")


def leave_to_small_node(cluster):
    small, *large = cluster.nodes
    for node in large:
        node.call("SAVE", timeout=30)
        node.kill()
        wait_until(lambda: len(small.status()["members"]) == len(cluster.live()), 20, "it is removed", 0.1)
    return small, large


@check(timeout=180, **ONCE)
def a_small_node_steps_down_for_keys_that_it_cannot_hold(context):
    for layout in LAYOUTS:
        with filled_cluster(context, layout=layout, eviction="noeviction") as cluster:
            write(cluster.nodes[0], [("RPUSH", "jobs", 1), ("HSET", "counts", "f", 1), ("HSET", "emptied", "f", 1)])
            small, large = leave_to_small_node(cluster)
            missing = (("DEL", f"missing:{number}") for number in range(3_000))
            write(small, [("DEL", "jobs", *range(1_000)), *missing, ("SET", "new", 1),
                          ("HSET", "counts", "f", 2), ("HSET", "emptied", "f", 2), ("HDEL", "emptied", "f")])
            for node in large:
                node.start()

            def has_all_keys(node=large[0]):
                seen = node.call("EXISTS", *range(0, 1_000, 10), timeout=30)
                require(not isinstance(seen, int) or seen == 0, f"{seen} deleted keys are back")
                return node.call("DBSIZE", timeout=30) == KEYS_COUNT - 1_000 + 2

            wait_until(has_all_keys, 60, f"the keys are merged in {layout}", 0.002)
            cluster.wait_ready(60)
            equal(small.call("MGET", 0, "new"), [None, b"1"], "the later writes")
            equal(small.call("EXISTS", "jobs", "emptied", *range(1_000)), 0, "deleted keys")
            equal((small.call("HGET", "counts", "f"), small.call("DBSIZE")), (b"2", KEYS_COUNT - 1_000 + 2), f"the keys in {layout}")


@check(timeout=120, **ONCE)
def a_stop_does_not_wait_for_merges_that_nobody_takes(context):
    with filled_cluster(context, layout="whole", eviction="noeviction", drain_timeout=60) as cluster:
        small, large = leave_to_small_node(cluster)
        for node in large:
            node.start()
        wait_until(lambda: large[0].log_lines("primaries to take the keys"), 20, "it merges", 0.1)
        for node in cluster.nodes:
            node.signal(signal.SIGTERM)
        for node in cluster.nodes:
            node.server.wait(20)
        for node in cluster.nodes:
            node.start()
        wait_until(lambda: small.call("DBSIZE") == KEYS_COUNT, 60, "all keys are back", 0.2)


@check(timeout=120, **ONCE)
def a_large_node_brings_back_what_its_replica_had_no_room_for(context):
    with saving_cluster(context, 3, layout="whole", eviction="noeviction", max_memory="24MiB") as cluster:
        large = cluster.nodes[0]
        large.terminate()
        large.flags["max_memory"] = "128MiB"
        large.start()
        cluster.wait_ready()
        wait_until(lambda: cluster.owners() == [large], 20, "the large node leads", 0.1)
        write(large, [*(("SET", number, os.urandom(4_000)) for number in range(KEYS_COUNT)), ("SAVE",)])
        large.kill()
        wait_until(lambda: cluster.owners() != [large], 20, "its replica takes over", 0.1)
        large.start()
        wait_until(lambda: large.call("DBSIZE") == KEYS_COUNT, 60, "all keys are back", 0.2)


@check(timeout=120, shards=(1,), only="fulmar")
def what_is_deleted_at_a_full_small_node_stays_gone(context):
    with Cluster(context, 2, start=False, layout="whole", eviction="noeviction", drain_timeout=6) as cluster:
        large, small = cluster.nodes
        small.flags["max_memory"] = "24MiB"
        start_with_snapshots(cluster)
        keys = [f"key:{number}" for number in range(8_000)]
        write(large, (("SET", key, os.urandom(4_000)) for key in keys))
        large.signal(signal.SIGTERM)
        large.server.wait(60)
        write(small, [("DEBUG", "SLEEP", 2), ("DEL", *keys[:100])])
        large.start()
        cluster.wait_ready(60, copies=0)
        equal([small.call("EXISTS", *keys[:100]), small.call("DBSIZE")], [0, len(keys) - 100], "deleted keys, and all")


def fail_over_to_small_node(cluster, prefix="key:"):
    """Kills a primary that has saved more keys than its replica can hold. Returns these keys."""
    large, small, voter = cluster.nodes
    small.flags["max_memory"], voter.flags["vote_only"] = "24MiB", True
    start_with_snapshots(cluster)
    keys = [f"{prefix}{number}" for number in range(8_000)]
    write(large, [*(("SET", key, os.urandom(4_000)) for key in keys), ("SAVE",)])
    large.kill()
    wait_until(lambda: cluster.owners() == [small], 20, "its replica takes over", 0.1)
    return keys


@check(timeout=120, shards=(1,), only="fulmar")
def a_successor_saves_the_writes_of_the_node_that_stepped_down(context):
    with Cluster(context, 3, start=False, layout="whole", eviction="noeviction", minority="refuse") as cluster:
        large, small, _ = cluster.nodes
        keys = fail_over_to_small_node(cluster)
        write(small, [("DEL", *keys[:100])])
        large.start()
        wait_until(lambda: large.info("persistence")["rdb_saves"] != "0", 40, "the large node saves", 0.2)
        for node in (large, small):
            node.kill()
        large.start()
        wait_until(lambda: large.call("DBSIZE") == len(keys) - 100, 40, "all other keys are back", 0.2)
        equal(large.call("EXISTS", *keys[:100]), 0, "deleted keys")


@check(timeout=120, shards=(1,), only="fulmar")
def the_keys_of_incomplete_copies_can_be_imported(context):
    with Cluster(context, 2, start=False, layout="whole", eviction="noeviction") as cluster:
        large, small = cluster.nodes
        small.flags["max_memory"] = "24MiB"
        start_with_snapshots(cluster)
        write(large, (("SET", f"{{one range}}{number}", os.urandom(4_000)) for number in range(8_000)))
        wait_until(lambda: "waiting for memory" in str(small.status()["waiting_for"]), 20, "it is full", 0.1)
        small.call("SAVE", timeout=30)
        with imported(context, cluster, f"{small.flags['snapshot_dir']}/cache.snapshot") as spare:
            require(spare.call("DBSIZE") > 3_000, "its keys are left out")
        large.call("FLUSHALL")


@check(timeout=120, shards=(1,), only="fulmar")
def a_file_is_kept_if_the_new_holder_of_its_keys_restarts_without_them(context):
    with saving_cluster(context, 2, replicas=0, eviction="noeviction") as cluster:
        first = cluster.nodes[0]
        write(first, [*(("SET", number, 1) for number in range(1_000)), ("SAVE",)])
        new = cluster.make_node()
        new.start()
        cluster.wait_ready(owners=3)
        cluster.wait_still(first, 1)
        new.kill()
        new.start()
        cluster.wait_ready(owners=3)
        require(first.call("DBSIZE") < 1_000 and kept_file(first), "the only file with these keys is overwritten")


@check(timeout=60, shards=(1,), only="fulmar")
def a_new_replica_lags_by_no_more_bytes_than_there_are(context):
    with Cluster(context, 1, eviction="noeviction", layout="whole") as cluster:
        large, small, lags = cluster.nodes[0], cluster.make_node(), []
        write(large, (("SET", number, os.urandom(4_000)) for number in range(KEYS_COUNT)))
        write(large, [("EVAL", "for i = 1, 20000 do redis.call('INCR', 'count:' .. i % 1000) end", 0)] * 20)
        small.flags |= {"max_memory": "24MiB", "bootstrap_expect": None}
        small.start()

        def is_nearly_full():
            lags.append(int(large.info("replication").get("replication_lag_bytes", 0)))
            return max(lags) > 0 and int(small.info("memory")["used_memory"]) > 18 << 20

        wait_until(is_nearly_full, 20, "it is being filled", 0.01)
        require(max(lags) <= int(large.info("memory")["used_memory"]), f"a lag of {max(lags)} bytes")
        for node in cluster.nodes:
            node.kill()


@check(timeout=120, shards=(1,), only="fulmar")
def a_cluster_stop_waits_for_a_node_that_steps_down(context):
    with Cluster(context, 3, start=False, layout="whole", eviction="noeviction", minority="refuse") as cluster:
        large, small, voter = cluster.nodes
        fail_over_to_small_node(cluster)
        large.start()
        wait_until(lambda: small.log_lines("leaves its ranges"), 30, "it steps down", 0.02)
        wait_until(lambda: cluster.owners(voter) == [large], 10, "the large node takes over", 0.002)
        small.pause()
        threading.Timer(0.4, small.resume).start()
        cluster.operator("stop", node=voter, timeout=60)
        equal([node.server.wait(10) for node in cluster.nodes], [0, 0, 0], "exit codes")


@check(timeout=120, shards=(1,), only="fulmar")
def a_node_that_is_stopped_as_it_steps_down_reports_no_loss(context):
    with Cluster(context, 3, start=False, layout="whole", eviction="noeviction", minority="refuse", drain_timeout=60) as cluster:
        large, small, _ = cluster.nodes
        keys = fail_over_to_small_node(cluster)
        write(small, [("DEL", *keys[:100])])
        large.start()
        wait_until(lambda: small.log_lines("leaves its ranges"), 30, "it steps down", 0.01)
        small.terminate()
        equal(large.call("DBSIZE", timeout=30), len(keys) - 100, "keys")


@check(timeout=120, shards=(1,), only="fulmar")
def a_node_that_is_stopped_as_it_steps_down_reports_unmerged_keys(context):
    with Cluster(context, 3, start=False, layout="whole", eviction="noeviction", minority="refuse", drain_timeout=60) as cluster:
        large, small, _ = cluster.nodes
        large.flags["max_value_size"] = "16KiB"
        keys = fail_over_to_small_node(cluster)
        # In many ranges, since the large node gets some ranges as a replica, which takes values of any length.
        too_long = [f"too long:{number}" for number in range(50)]
        write(small, [("DEL", *keys[:1_000]), *(("SET", key, os.urandom(20_000)) for key in too_long)])
        large.start()
        wait_until(lambda: small.log_lines("leaves its ranges"), 30, "it steps down", 0.01)
        small.signal(signal.SIGTERM)
        equal(small.server.wait(60), 4, "the exit code")
        missing_count = len(too_long) - large.call("EXISTS", *too_long, timeout=30)
        require(missing_count and small.log_lines(f"and {missing_count} writes to other ranges"), f"{missing_count} missing keys are not reported")


def fill_up(node, prefix):
    """Writes until the node is full. Returns the keys that it has taken."""
    keys = []
    with node.connect(timeout=30) as link:
        while link.call("SET", key := f"{prefix}{len(keys)}", os.urandom(4_000)) == b"OK":
            keys.append(key)
    return keys


@contextlib.contextmanager
def full_successor(context, prefix, deleted_count, new_count):
    """A full node has died, and its small replica has deleted old keys and taken new ones. Yields the cluster and both lists of keys."""
    with Cluster(context, 3, start=False, layout="whole", eviction="noeviction", minority="refuse", max_memory="40MiB") as cluster:
        large, small, voter = cluster.nodes
        small.flags["max_memory"], voter.flags["vote_only"] = "24MiB", True
        start_with_snapshots(cluster)
        old = fill_up(large, f"{prefix}old:")
        large.call("SAVE", timeout=30)
        large.kill()
        wait_until(lambda: cluster.owners() == [small], 20, "its replica takes over", 0.1)
        new = [f"{prefix}new:{number}" for number in range(new_count)]
        write(small, [("CONFIG", "SET", "maxmemory", 29 << 20), ("DEL", *old[:deleted_count]), *(("SET", key, os.urandom(4_000)) for key in new)])
        yield cluster, old, new
        large.call("FLUSHALL")


def return_and_serve(cluster, seconds):
    large, _, voter = cluster.nodes
    large.start()
    wait_until(lambda: cluster.owners(voter) == [large], 30, "the small node steps down", 0.1)
    wait_until(lambda: isinstance(large.call("DBSIZE", timeout=30), int), seconds, "the large node serves", 0.1)
    return large


@check(timeout=150, shards=(1,), only="fulmar")
def deletions_make_room_at_a_full_successor(context):
    """All keys are in one range, so no other range's merge makes room."""
    with full_successor(context, "{one range}", 2_500, 1_500) as (cluster, old, new):
        large = return_and_serve(cluster, 50)
        counts = [large.call("EXISTS", *keys, timeout=30) for keys in (old[:2_500], old[2_500:], new)]
        equal(counts, [0, len(old) - 2_500, len(new)], "the deleted, the other old and the new keys")


@check(timeout=150, shards=(1,), only="fulmar")
def a_successor_without_room_lets_clients_make_room(context):
    with full_successor(context, "", 100, 1_000) as (cluster, old, new):
        large = return_and_serve(cluster, 20)
        equal(large.call("EXISTS", *old[:100]), 0, "deleted keys")
        require(large.call("EXISTS", *new) < len(new), "all keys fit")
        write(large, [("DEL", *old[100:2_000])])
        wait_until(lambda: large.call("EXISTS", *new) == len(new), 20, "the other keys arrive", 0.1)


@check(timeout=150, shards=(1,), only="fulmar")
def deletions_make_room_after_an_interrupted_merge(context):
    """The successor forgets a merge after 10 s of silence."""
    with full_successor(context, "{one range}", 2_500, 3_000) as (cluster, old, _):
        large, small, _ = cluster.nodes
        large.start()
        wait_until(lambda: small.log_lines("leaves its ranges"), 30, "it steps down", 0.02)
        wait_until(lambda: large.status()["merged_keys"] > 0, 20, "the merge begins", 0.001)
        small.pause()
        time.sleep(11)
        small.resume()
        wait_until(lambda: large.call("EXISTS", *old[:2_500]) == 0, 20, "the deleted keys are gone", 0.1)


@check(timeout=120, shards=(1,), only="fulmar")
def many_deletions_in_one_range_cost_a_successor_no_other_key(context):
    """Their names take more than a 32nd of the memory that the successor has for names."""
    with Cluster(context, 3, start=False, layout="whole", eviction="noeviction", minority="refuse", max_memory="64MiB") as cluster:
        small = cluster.nodes[1]
        keys = fail_over_to_small_node(cluster, "{one range}key:")
        missing = (f"{{one range}}missing:{number}" for number in range(4_000))
        write(small, [("DEL", *keys[:1_000], *missing)])
        large = return_and_serve(cluster, 50)
        equal([large.call("EXISTS", *keys[:1_000]), large.call("DBSIZE")], [0, len(keys) - 1_000], "deleted keys, and all")
        large.call("FLUSHALL")
