"""The best copy wins, whenever its node returns."""

import contextlib
import os
import shutil
import signal
import subprocess
import time

from checks import check
from cluster import Cluster, Node
from harness import require, wait_until
from keeping.data import fill, loaded, require_same, state
from keeping.nodes import ONCE, senior_first, start_with_snapshots
from keeping.snapshots import crashing
from redis_py import equal
from returning.setup import LAYOUTS, by_role, kept_file, saving_cluster, total, write


def kill_at_once(*nodes):
    for act in (Node.pause, Node.kill):
        for node in nodes:
            act(node)


def save_and_kill(*nodes):
    for node in nodes:
        node.call("SAVE", timeout=30)
    kill_at_once(*nodes)


def go_on_without(cluster, *nodes):
    save_and_kill(*nodes)
    wait_until(lambda: total(cluster, "lost_ranges") > 0, 20, "the others go on", 0.1)
    cluster.wait_ready()


def bring_back(cluster, *nodes):
    for node in nodes:
        node.start()
    cluster.wait_ready()


def begin_queue_anew(cluster):
    """Returns a dead node whose snapshot has an old job, and one that has taken a new job since."""
    late, other, _ = by_role(cluster, "jobs")
    write(late, [("RPUSH", "jobs", "old")])
    go_on_without(cluster, late)
    write(other, [("RPUSH", "jobs", "new")])
    return late, other


@contextlib.contextmanager
def imported(context, cluster, path):
    """A spare server with the keys of a snapshot."""
    require(path, "no file was kept")
    with context.serve() as spare:
        subprocess.run([context.server, "import", path, "--node", f"127.0.0.1:{spare.port}"],
                       capture_output=True, timeout=30, check=False)
        yield Node(cluster, 9, spare.port)


@check(timeout=100, **ONCE)
def a_late_node_brings_back_what_was_not_written_since(context):
    """Keys of each type and size. A single server gets the same writes, and shows what must be there."""
    for layout in LAYOUTS:
        with saving_cluster(context, 3, layout=layout, replicas=0) as cluster, context.serve() as single:
            late, other, _ = by_role(cluster, "long")
            referee = Node(cluster, 9, single.port)
            for node in (late, referee):
                with node.connect() as link:
                    fill(link, 2_000, has_databases=layout == "whole")
            go_on_without(cluster, late)
            for node in (other, referee):
                write(node, [*(("DEL", f"key:{number}") for number in range(1, 200, 2)),
                             *(("SET", f"key:{number}", "newer") for number in range(201, 400, 2)),
                             ("DELMATCH", "key:1???"), ("SET", "new", 1)])
            bring_back(cluster, late)
            require_same(state(single.port), state(other.port), layout)
            equal((total(cluster, "unmerged_keys"), kept_file(late)), (0, None), "a false alarm")


@check(timeout=100, **ONCE)
def an_export_tells_of_the_keys_of_an_absent_node(context):
    def export(node):
        command = [context.server, "export", "-", "--node", f"127.0.0.1:{node.port}"]
        done = subprocess.run(command, capture_output=True, timeout=30, check=False)
        return done.returncode, b"whose nodes have failed" in done.stderr, b"old-job" in done.stdout

    for replicas in (0, 1):
        with saving_cluster(context, 3, replicas=replicas) as cluster:
            late, other, _ = by_role(cluster, "jobs")
            write(late, [("RPUSH", "jobs", "old-job")], replicas)
            save_and_kill(late)
            wait_until(lambda node=other: len(node.status()["members"]) == 2, 20, "the others go on", 0.1)
            cluster.wait_ready()
            equal(export(other), (0, False, True) if replicas else (1, True, False), f"with {replicas} replicas")
            bring_back(cluster, late)
            wait_until(lambda node=other: export(node) == (0, False, True), 20, "a whole export", 0.5)
            if not replicas:
                go_on_without(cluster, late)
                wait_until(lambda node=other: export(node)[0] == 1, 20, "the node is missed again", 0.5)
                write(other, [("FLUSHALL",)])
                equal(export(other), (0, False, False), "after FLUSHALL")


@check(timeout=100, **ONCE)
def merged_keys_stay_on_some_disk(context):
    with saving_cluster(context, 3, layout="whole", replicas=0, eviction="noeviction") as cluster:
        late, *others = by_role(cluster)
        write(late, (("SET", number, 1) for number in range(300)))
        go_on_without(cluster, late)
        bring_back(cluster, late)
        save_and_kill(late)
        for node in others:
            node.kill()
        bring_back(cluster, *cluster.nodes)
        equal(late.call("DBSIZE"), 300, "keys")


@check(timeout=100, **ONCE)
def a_file_is_kept_if_the_primary_cannot_save_its_keys(context):
    with saving_cluster(context, 3, layout="whole", replicas=0, eviction="noeviction") as cluster:
        late, *others = by_role(cluster)
        write(late, (("SET", number, 1) for number in range(300)))
        go_on_without(cluster, late)
        for node in others:
            os.mkdir(f"{node.flags['snapshot_dir']}/cache.snapshot.new")
        bring_back(cluster, late)
        with imported(context, cluster, kept_file(late)) as spare:
            equal(spare.call("DBSIZE"), 300, "keys in the kept file")
        for node in cluster.nodes:
            node.kill()


@check(timeout=100, **ONCE)
def a_stop_reports_late_keys_that_wait_for_room(context):
    with saving_cluster(context, 3, layout="whole", replicas=0, eviction="noeviction", max_memory="24MiB") as cluster:
        late, other, _ = by_role(cluster)
        write(late, (("SET", f"old:{number}", os.urandom(4_000)) for number in range(3_500)))
        go_on_without(cluster, late)
        new_keys = [f"new:{number}" for number in range(3_500)]
        write(other, (("SET", key, os.urandom(4_000)) for key in new_keys))
        late.start()
        wait_until(lambda: other.call("DBSIZE") > 4_000, 20, "the first keys are merged", 0.1)
        late.signal(signal.SIGTERM)
        code = late.server.wait(40)
        require(other.call("DBSIZE") < 7_000, "there was room for all")
        write(other, [("DEL", *new_keys)])
        bring_back(cluster, late)
        equal((code, other.call("DBSIZE")), (4, 3_500), "the exit code, and the keys after the next start")
        late.terminate()


@check(timeout=100, **ONCE)
def late_keys_stay_old_in_a_snapshot_with_new_ones(context):
    """The node takes writes for some ranges, while its late keys of others wait for room."""
    with saving_cluster(context, 3, replicas=0, eviction="noeviction", max_memory="24MiB") as cluster:
        late, other, _ = by_role(cluster)
        old_keys = [f"{{key}}old:{number}" for number in range(3_500)]
        write(late, (("SET", key, os.urandom(4_000)) for key in old_keys))
        go_on_without(cluster, late)
        write(other, (("SET", f"{{key}}new:{number}", os.urandom(4_000)) for number in range(3_500)))
        time.sleep(4)
        late.start()
        wait_until(lambda: late in cluster.owners(ask=other), 30, "it is a primary again", 0.1)
        new_key = cluster.key_of(late)
        write(late, [("SET", new_key, 1), ("SAVE",)])
        require(not late.is_ready(), "it has caught up")
        late.kill()
        with crashing(context, snapshot_dir=late.flags["snapshot_dir"], snapshot_max_age=4) as server, loaded(server.port) as link:
            equal([link.ok("EXISTS", new_key), link.ok("EXISTS", *old_keys)], [1, 0], "the new keys, and the old ones")


@check(timeout=100, **ONCE)
def keys_that_arrived_before_a_wait_for_room_are_not_unmerged(context):
    """Workers pop the first queues while the others wait. Only the queue that was begun anew counts, and only once."""
    old_keys, new_keys = ([f"{{a}}{age}:{number}" for number in range(3_500)] for age in ("old", "new"))
    with saving_cluster(context, 3, layout="whole", replicas=0, eviction="noeviction", max_memory="24MiB") as cluster:
        late, other, _ = by_role(cluster)
        write(late, (("RPUSH", key, "first", os.urandom(4_000)) for key in [*old_keys, "{a}jobs"]))
        go_on_without(cluster, late)
        write(other, [("RPUSH", "{a}jobs", "new"), *(("SET", key, os.urandom(4_000)) for key in new_keys)])
        late.start()
        counts = [0]

        def is_stuck():
            counts.append(other.call("DBSIZE"))
            return 3_600 < counts[-2] == counts[-1] < 7_000

        wait_until(is_stuck, 30, "the merge waits for room", 0.5)
        arrived = other.call("KEYS", "{a}old:*")[:50]
        write(other, [*(("LPOP", key) for key in arrived), ("DEL", *new_keys)])
        cluster.wait_ready()
        equal(other.call("EXISTS", *old_keys), 3_500, "the queues")
        equal({other.call("LLEN", key) for key in arrived}, {1}, "the jobs that are left")
        wait_until(lambda: total(cluster, "unmerged_keys") > 0, 10, "the old jobs are counted", 0.1)
        equal(total(cluster, "unmerged_keys"), 1, "unmerged keys")


@check(timeout=100, **ONCE)
def a_flush_holds_against_a_late_node(context):
    with saving_cluster(context, 3, layout="whole", replicas=0, eviction="noeviction") as cluster:
        late, other, _ = by_role(cluster)
        write(late, [("RPUSH", "flushed", 1), ("SELECT", 1), ("RPUSH", "kept", 1)])
        go_on_without(cluster, late)
        write(other, [("FLUSHDB",)])
        bring_back(cluster, late)
        equal(list(state(other.port)), [(1, b"kept")], "the keys")


@check(timeout=100, **ONCE)
def a_lock_keeps_no_late_key_out(context):
    with saving_cluster(context, 3, layout="whole", replicas=0, eviction="noeviction") as cluster:
        late, other, _ = by_role(cluster)
        write(late, [("MSET", "lapsed", "old", "held", "old")])
        go_on_without(cluster, late)
        write(other, [("GUARD", "lapsed", "LOCK", 1), ("GUARD", "held", "LOCK", 60_000)])
        bring_back(cluster, late)
        equal(other.call("MGET", "lapsed", "held"), [b"old", b"old"], "the keys")


@check(timeout=100, **ONCE)
def an_undone_script_loses_no_late_key_silently(context):
    with saving_cluster(context, 3, layout="whole", replicas=0, eviction="noeviction") as cluster:
        late, other, _ = by_role(cluster)
        write(late, [("SET", "count", 7), ("RPUSH", "jobs", "old")])
        go_on_without(cluster, late)
        write(other, [("SET", "read", 1)])
        script = "redis.call('GET', KEYS[1]) redis.call('INCR', KEYS[2]) redis.call('LPOP', KEYS[3]) return #string.rep('x', 1e9)"
        with other.connect() as link:
            require("memory" in str(reply := link.call("EVAL", script, 3, "read", "count", "jobs")), f"the script: {reply}")
        bring_back(cluster, late)
        equal((other.call("LRANGE", "jobs", 0, -1), total(cluster, "unmerged_keys")), ([b"old"], 1), "the jobs, and the unmerged count")


@check(timeout=100, **ONCE)
def a_watch_keeps_no_late_key_out(context):
    with saving_cluster(context, 3, replicas=0) as cluster:
        late, *others = by_role(cluster)
        write(late, [("SET", "key", "old")])
        go_on_without(cluster, late)
        for node in others:
            write(node, [("WATCH", "key"), ("MULTI",), ("GET", "key"), ("EXEC",)])
        bring_back(cluster, late)
        equal(late.call("GET", "key"), b"old", "the key")


@check(timeout=100, **ONCE)
def a_deadline_in_the_past_holds_against_a_late_node(context):
    with saving_cluster(context, 3, layout="whole", replicas=0, eviction="noeviction") as cluster:
        late, other, _ = by_role(cluster)
        write(late, (("SET", key, 1) for key in ("a", "b", "c", "kept")))
        go_on_without(cluster, late)
        write(other, [("EXPIRE", "a", 0), ("PEXPIREAT", "b", 1), ("GETEX", "c", "EXAT", 1), ("EXPIRE", "kept", 0, "XX")])
        bring_back(cluster, late)
        equal(other.call("KEYS", "*"), [b"kept"], "the keys")


@check(timeout=100, **ONCE)
def a_file_with_unmerged_jobs_is_kept(context):
    with saving_cluster(context, 3, replicas=0, eviction="noeviction") as cluster:
        late, other = begin_queue_anew(cluster)
        bring_back(cluster, late)
        equal(other.call("LRANGE", "jobs", 0, -1), [b"new"], "the queue")
        wait_until(lambda: late.log_lines("keys are lost"), 10, "the loss is logged")
        require("unmerged: 1 keys" in cluster.operator("status", node=late), "the status does not tell")
        late.kill()
        bring_back(cluster, late)
        with imported(context, cluster, kept_file(late)) as spare:
            equal(spare.call("LRANGE", "jobs", 0, -1), [b"old"], "the kept file")


@check(timeout=100, **ONCE)
def a_merge_waits_until_its_file_is_marked_as_kept(context):
    with saving_cluster(context, 3, replicas=0, eviction="noeviction") as cluster:
        late, _ = begin_queue_anew(cluster)
        obstacle = f"{late.flags['snapshot_dir']}/cache.snapshot.keep.new"
        os.mkdir(obstacle)
        late.start()
        wait_until(lambda: len(late.log_lines("cannot write")) > 1 or late.log_lines("keys are lost"), 30, "it tries again")
        late.kill()
        os.rmdir(obstacle)
        bring_back(cluster, late)
        with imported(context, cluster, kept_file(late)) as spare:
            equal(spare.call("LRANGE", "jobs", 0, -1), [b"old"], "the kept file")


@check(timeout=100, **ONCE)
def unmerged_keys_that_were_only_in_memory_are_saved(context):
    with saving_cluster(context, 3, replicas=0, eviction="noeviction", max_memory="64MiB") as cluster:
        late, other, _ = by_role(cluster, "jobs")
        write(late, [("RPUSH", "jobs", "old"), ("SET", "{jobs}untouched", 1)])
        late.pause()
        wait_until(lambda: len(other.status()["members"]) == 2, 20, "the others go on", 0.1)
        write(other, [("RPUSH", "jobs", "new"), *(("DEL", f"{{jobs}}{number:0500}") for number in range(10_000))])
        obstacle = f"{late.flags['snapshot_dir']}/cache.snapshot.new"
        os.mkdir(obstacle)
        late.resume()
        wait_until(lambda: late.log_lines("cannot save"), 20, "the first attempt fails")
        late.call("DEBUG", "SLEEP", 2, timeout=30)
        os.rmdir(obstacle)
        wait_until(lambda: late.log_lines("keys are lost"), 30, "the loss is logged")
        with imported(context, cluster, kept_file(late)) as spare:
            equal([spare.call("LRANGE", "jobs", 0, -1), spare.call("GET", "{jobs}untouched")], [[b"old"], b"1"], "the kept file")


@check(timeout=100, **ONCE)
def deleted_keys_stay_gone_after_too_many_writes_to_remember(context):
    keys = [f"{{a}}{number}" for number in range(200)]
    for command, restored_count in ((("SET", 1), 100), (("DEL",), 0)):
        with saving_cluster(context, 3, replicas=0, eviction="noeviction", max_memory="64MiB") as cluster:
            late, other, _ = by_role(cluster, "a")
            write(late, (("SET", key, 1) for key in keys))
            go_on_without(cluster, late)
            flood = ((command[0], f"{{a}}{number:0500}", *command[1:]) for number in range(10_000))
            write(other, [("DEL", *keys[:50]), *flood, ("DEL", *keys[50:100])])
            bring_back(cluster, late)
            equal([other.call("EXISTS", *keys[:100]), other.call("EXISTS", *keys[100:])], [0, restored_count], "deleted keys, and others")
            equal(kept_file(late) is None, restored_count > 0, "the file is overwritten")


@check(timeout=100, **ONCE)
def a_snapshot_has_the_deletions_of_all_gaps(context):
    with saving_cluster(context, 3, layout="whole", replicas=0, eviction="noeviction") as cluster:
        late, *others = by_role(cluster)
        write(late, (("SET", number, 1) for number in range(3_000)))
        go_on_without(cluster, late)
        write(others[0], [("DEL", *range(1_000)), *(("SET", f"{number:0100}", 1) for number in range(10_000))])
        cluster.operator("stop", node=others[0])
        for node in others:
            node.server.wait(30)
        bring_back(cluster, *others)
        bring_back(cluster, late)
        equal([late.call("EXISTS", *range(1_000)), late.call("DBSIZE")], [0, 12_000], "deleted keys, and all")


@check(timeout=100, **ONCE)
def a_gap_outlasts_a_further_failover(context):
    """Both copies die, and then the node that went on empty. Its replica still knows what was deleted."""
    with saving_cluster(context, 5, layout="whole") as cluster:
        late = by_role(cluster)[:2]
        write(late[0], (("SET", number, "old") for number in range(300)), replicas=1)
        go_on_without(cluster, *late)
        primary, replica, *_ = by_role(cluster)
        write(primary, [("DEL", *range(100))], replicas=1)
        primary.kill()
        wait_until(lambda: cluster.owners() == [replica], 20, "the replica takes over", 0.1)
        bring_back(cluster, *late)
        equal(replica.call("MGET", *range(300)), [None] * 100 + [b"old"] * 200, "the values")
        cluster.verify()


@check(timeout=100, **ONCE)
def a_late_copy_brings_its_deletions_against_a_later_one(context):
    with saving_cluster(context, 5, layout="whole", replicas=0) as cluster:
        dead = []
        for command in (("MSET", "deleted", 1, "first", 1), ("DEL", "deleted")):
            dead.extend(cluster.owners())
            write(dead[-1], [command])
            save_and_kill(dead[-1])
            wait_until(lambda: cluster.owners() != dead[-1:], 20, "another goes on", 0.1)
            cluster.wait_ready()
        for node in reversed(dead):
            bring_back(cluster, node)
        equal(dead[0].call("MGET", "deleted", "first"), [None, b"1"], "the values")


@check(timeout=100, **ONCE)
def what_cannot_be_stored_is_counted(context):
    """A value above the new primary's limit, and a queue of a database that was swapped."""
    with Cluster(context, 3, start=False, layout="whole", replicas=0, eviction="noeviction") as cluster:
        late, *others = cluster.nodes
        for node in others:
            node.flags["max_value_size"] = "64KiB"
        start_with_snapshots(cluster)
        write(late, [("SET", "long", os.urandom(100_000)), ("SET", "short", 1), ("SELECT", 1), ("RPUSH", "jobs", 1)])
        go_on_without(cluster, late)
        write(others[0], [("SWAPDB", 1, 2)])
        bring_back(cluster, late)
        wait_until(lambda: total(cluster, "unmerged_keys") == 2, 10, "both are counted", 0.1)
        require(kept_file(late) and late.call("GET", "short") == b"1", "the file or the other key is gone")


@check(timeout=100, **ONCE)
def the_newer_snapshot_wins_although_it_comes_last(context):
    with saving_cluster(context, 5, layout="whole", eviction="noeviction") as cluster:
        newer, older, other, *_ = by_role(cluster)
        write(newer, [("MSET", "deleted", 1, "replaced", 1)], replicas=1)
        older.call("SAVE")
        write(newer, [("DEL", "deleted"), ("SET", "replaced", 2)])
        older.pause()
        go_on_without(cluster, newer)
        older.kill()
        for node in (older, newer):
            bring_back(cluster, node)
        equal(other.call("MGET", "deleted", "replaced"), [None, b"2"], "the values")


@check(timeout=100, **ONCE)
def what_the_last_of_two_has_saved_alone_counts(context):
    for layout in LAYOUTS:
        with saving_cluster(context, 2, layout=layout, eviction="noeviction") as cluster:
            senior, junior = senior_first(cluster)
            write(senior, (("SET", number, "old") for number in range(200)), replicas=1)
            save_and_kill(senior)
            wait_until(junior.provisional, 15, "the junior serves alone", 0.1)
            write(junior, [("DEL", *range(100)), *(("SET", number, "new") for number in range(200, 300))])
            save_and_kill(junior)
            bring_back(cluster, senior, junior)
            equal(senior.call("MGET", *range(300)), [None] * 100 + [b"old"] * 100 + [b"new"] * 100, layout)


@check(timeout=100, **ONCE)
def deletions_come_back_through_two_gaps(context):
    with saving_cluster(context, 2, layout="whole") as cluster:
        senior, junior = senior_first(cluster)
        write(senior, [("MSET", "deleted", 1, "kept", 1)], replicas=1)
        senior.call("SAVE")
        write(senior, [("DEL", "deleted")], replicas=1)
        senior.pause()
        save_and_kill(junior)
        senior.kill()
        bring_back(cluster, senior)
        write(senior, [("SET", "{deleted}new", 1)])
        save_and_kill(senior)
        bring_back(cluster, senior, junior)
        equal(senior.call("MGET", "deleted", "kept", "{deleted}new"), [None, b"1", b"1"], "the values")


@check(timeout=100, **ONCE)
def saved_writes_of_a_branch_are_kept_or_counted(context):
    with saving_cluster(context, 3) as cluster:
        *others, last = cluster.nodes
        write(last, (("SET", number, "old") for number in range(200)), replicas=1)
        save_and_kill(*others)
        wait_until(last.provisional, 15, "it serves alone", 0.1)
        write(last, (("SET", number, 1) for number in range(200)))
        save_and_kill(last)
        bring_back(cluster, *cluster.nodes)
        equal(set(last.call("MGET", *range(200))), {b"1", None}, "the values")
        equal(last.call("DBSIZE") + total(cluster, "writes_given_up"), 200, "keys, and writes that were given up")
        require(kept_file(last), "its file is overwritten")


@check(timeout=100, **ONCE)
def a_copy_that_went_on_empty_replaces_no_older_queue(context):
    with saving_cluster(context, 5, layout="whole", replicas=0, eviction="noeviction") as cluster:
        dead = []
        for age in ("old", "new"):
            dead.extend(cluster.owners())
            write(dead[-1], [("RPUSH", "jobs", age), ("HSET", "states", age, 1), ("MSET", age, 1, "both", age)])
            save_and_kill(dead[-1])
            wait_until(lambda: cluster.owners() != dead[-1:], 20, "another goes on", 0.1)
            cluster.wait_ready()
        for node in dead:
            bring_back(cluster, node)
        equal(dead[0].call("MGET", "old", "new", "both"), [b"1", b"1", b"new"], "the values")
        equal(dead[0].call("LRANGE", "jobs", 0, -1), [b"old"], "the queue")
        equal(dead[0].call("HKEYS", "states"), [b"old"], "the protected hash")
        require(kept_file(dead[1]), "the new job is lost")


@check(timeout=100, **ONCE)
def two_of_three_nodes_reboot(context):
    """Their snapshots count although the third has lived on."""
    with saving_cluster(context, 3, minority="refuse", eviction="noeviction") as cluster:
        *rebooted, third = cluster.nodes
        write(third, (("SET", number, number) for number in range(3_000)), replicas=1)
        save_and_kill(*rebooted)
        bring_back(cluster, *rebooted)
        equal(third.call("DBSIZE"), 3_000, "keys")
        wait_until(lambda: total(cluster, "rolled_back_ranges") > 0, 10, "it tells that later writes may be lost", 0.1)
        equal(total(cluster, "lost_ranges"), 0, "lost ranges")


@check(timeout=100, **ONCE)
def snapshots_beat_a_half_filled_standby(context):
    with saving_cluster(context, 3, layout="whole", minority="refuse", eviction="noeviction") as cluster:
        primary, replica, standby = by_role(cluster)
        write(primary, (("SET", number, os.urandom(3_000)) for number in range(20_000)), replicas=1)
        replica.call("SAVE", timeout=30)
        empty_bytes = int(standby.info("memory")["used_memory"])
        save_and_kill(primary)
        wait_until(lambda: int(standby.info("memory")["used_memory"]) > empty_bytes + 5e6, 20, "it is being filled")
        replica.kill()
        bring_back(cluster, primary, replica)
        equal(standby.call("DBSIZE"), 20_000, "keys")


@check(timeout=100, **ONCE)
def replicas_stand_in_for_a_blank_ssd(context):
    values = [os.urandom(8_000) for _ in range(5_000)]
    with Cluster(context, 2, start=False, max_memory="32MiB", flash_size="256MiB") as cluster:
        for node in cluster.nodes:
            node.flags["flash_dir"] = f"{node.directory}/flash"
        start_with_snapshots(cluster)
        first = cluster.nodes[0]
        for start in range(0, len(values), 50):
            write(first, (("SET", number, values[number]) for number in range(start, start + 50)), replicas=1)
        cluster.operator("stop")
        equal([node.server.wait(30) for node in cluster.nodes], [0, 0], "exit codes")
        shutil.rmtree(first.flags["flash_dir"])
        cluster.start()
        with first.connect() as link:
            found = sum(link.call("GET", number) == value for number, value in enumerate(values))
        require(found >= 0.99 * len(values), f"only {found} values are left")


@check(timeout=100, **ONCE)
def ranges_that_have_moved_are_saved_soon(context):
    with saving_cluster(context, 2, replicas=0, snapshot_every=3_600) as cluster:
        staying, leaving = cluster.nodes
        write(staying, [*(("SET", number, 1) for number in range(300)), ("SAVE",)])
        leaving.terminate()
        count = staying.info("persistence")["rdb_saves"]
        wait_until(lambda: staying.info("persistence")["rdb_saves"] != count, 15, "it saves", 0.2)
        staying.kill()
        bring_back(cluster, staying)
        equal(staying.call("DBSIZE"), 300, "keys")


@check(timeout=100, **ONCE)
def a_moved_range_stays_in_a_snapshot_until_its_new_holder_has_saved_it(context):
    def items(node):
        return sum(value for name, value in node.metrics().items() if name.split("{")[0] == "fulmar_items")

    for cuts_power in (True, False):
        with saving_cluster(context, 1, replicas=0, snapshot_every=3_600) as cluster:
            old, new, cluster.count = cluster.nodes[0], cluster.make_node(), 2
            write(old, [*(("SET", number, 1) for number in range(300)), ("SAVE",)])
            new.flags |= {"snapshot_dir": f"{new.directory}/snapshots", "bootstrap_expect": None}
            bring_back(cluster, new)
            cluster.wait_still(old)
            equal([old.call("DBSIZE"), len(old.call("KEYS", "*"))], [300, 300], "keys after the move")
            if cuts_power:
                old.call("SAVE")
                kill_at_once(old, new)
                bring_back(cluster, old, new)
                equal(old.call("DBSIZE"), 300, "keys after the power cut")
            else:
                wait_until(lambda nodes=(old, new): sum(map(items, nodes)) == 300, 20, "the moved keys are freed", 0.2)
                require(not kept_file(old), "a file was kept")


@check(timeout=100, **ONCE)
def a_restart_does_not_overwrite_the_only_file_of_a_moved_range(context):
    with saving_cluster(context, 1, replicas=0, snapshot_every=3_600) as cluster:
        old, new, cluster.count = cluster.nodes[0], cluster.make_node(), 2
        write(old, [("SET", "key", 1), ("SAVE",)])
        new.flags |= {"snapshot_dir": f"{new.directory}/snapshots", "bootstrap_expect": None}
        bring_back(cluster, new)
        shutil.rmtree(new.flags["snapshot_dir"])
        os.symlink("/dev/null", new.flags["snapshot_dir"])
        cluster.wait_still(old)
        old.kill()
        bring_back(cluster, old)
        require(kept_file(old), "the file is gone, although the new holder can't save")
        kill_at_once(old, new)
