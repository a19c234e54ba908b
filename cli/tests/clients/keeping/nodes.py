"""A cluster's snapshots."""

import os
import re
import shutil
import signal
import subprocess
import time

from checks import check
from cluster import Cluster, Node
from harness import require, wait_until
from keeping.data import fill, loaded, require_same, send_all, state
from resp import encode

ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}


def start_with_snapshots(cluster):
    for node in cluster.nodes:
        node.flags["snapshot_dir"] = f"{node.directory}/snapshots"
    cluster.start()


def master_of(node):
    return node.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")


def senior_first(cluster):
    return sorted(cluster.nodes, key=lambda node: node.port != int(master_of(node)[1]))


def save_and_cut_power(cluster):
    for act in (lambda node: node.call("SAVE"), Node.pause, Node.kill):
        for node in cluster.nodes:
            act(node)


@check(timeout=100, **ONCE)
def stopped_and_started(context):
    """All nodes, of which one keeps an old snapshot; a single one, which must bring back no deleted key; all by signals."""
    with Cluster(context, 3, start=False, rebuild_delay=600) as cluster:
        start_with_snapshots(cluster)
        first, second, third = cluster.nodes
        second.call("SAVE")
        os.mkdir(obstacle := f"{second.directory}/snapshots/cache.snapshot.new")
        with first.connect() as link:
            fill(link, 2_000, has_databases=False)
        want = state(first.port)
        cluster.wait_still(first)
        require("nothing was stopped" in cluster.operator("stop", exit_code=3), "a node can't save")
        require(first.call("PING") == second.call("PING") == third.call("PING"), "a node has stopped")
        wait_until(lambda: first.call("DEL", "none") == 0, 10, "writes go on")
        # As if the disk had failed only after that test.
        cluster.wait_still(first)
        wait_until(lambda: sum(node.call("CLUSTER", "FREEZE") for node in cluster.nodes) == 0, 10, "the replicas have all writes")
        for node in cluster.nodes:
            with node.connect() as link:
                link.send(encode("SHUTDOWN", "FORCE"))
        require([node.server.wait(30) for node in cluster.nodes] == [0, 5, 0], "wrong exit codes")
        os.rmdir(obstacle)
        for node in (third, first, second):
            node.start()
        cluster.wait_ready()
        require_same(want, state(second.port), "after the stop")
        require(second.call("FCALL", "answer", 0) == 42, "the library is gone")

        third.call("SAVE")
        third.kill()
        cluster.wait_ready(owners=2, copies=0)
        with first.connect() as link:
            send_all(link, (("DEL", f"key:{number}") for number in range(0, 2_000, 7)))
        want = state(first.port)
        third.start()
        cluster.wait_ready()
        require(third.log_lines("loaded"), "it has not loaded its snapshot")
        cluster.verify()
        require_same(want, state(third.port), "after the return")

        for node in cluster.nodes:
            node.signal(signal.SIGTERM)
        require([node.server.wait(30) for node in cluster.nodes] == [0, 0, 0], "a node has failed")
        cluster.start()
        require_same(want, state(first.port), "after the signals")


def received_bytes(node):
    """What the node's open TCP connections have received."""
    sockets = subprocess.run(["ss", "-HOtinp"], capture_output=True, text=True, check=True, timeout=10).stdout
    own = "".join(line for line in sockets.splitlines() if f"pid={node.pid}," in line)
    return sum(map(int, re.findall(r"bytes_received:(\d+)", own)))


@check(timeout=100, **ONCE)
def a_returning_node_fetches_what_has_changed(context):
    """After a kill and after a drain, beside a return without the snapshot."""
    with Cluster(context, 3, start=False, rebuild_delay=600) as cluster:
        start_with_snapshots(cluster)
        first, _, third = cluster.nodes
        with first.connect() as link:
            send_all(link, (("SET", number, os.urandom(1_000)) for number in range(40_000)))

        def returns_after(stop):
            cluster.wait_still(first)
            third.call("SAVE", timeout=30)
            stop()
            cluster.wait_ready(owners=2, copies=0)
            with first.connect() as link:
                send_all(link, (("SET", number, os.urandom(1_000)) for number in range(400)))
            third.start()
            cluster.wait_ready()
            cluster.wait_still(first)
            fetched = received_bytes(third)
            cluster.verify()
            return fetched

        killed, drained = returns_after(third.kill), returns_after(third.terminate)
        whole = returns_after(lambda: (third.kill(), shutil.rmtree(third.flags["snapshot_dir"])))
        context.note(f"with 1 % changed it received {killed >> 10} KiB after a kill, {drained >> 10} KiB after a drain, {whole >> 10} KiB without a snapshot")
        require(max(killed, drained) < whole / 4, f"{killed} and {drained} of {whole} bytes")


@check(timeout=100, **ONCE)
def a_lone_node_waits_for_the_other_snapshots(context):
    """After a power cut it would otherwise go on alone after 10 s, and empty its ranges."""
    with Cluster(context, 3, start=False) as cluster:
        start_with_snapshots(cluster)
        with cluster.nodes[0].connect() as link:
            send_all(link, (("SET", number, number) for number in range(300)))
        want = state(cluster.nodes[0].port)
        save_and_cut_power(cluster)
        cluster.nodes[0].start()
        time.sleep(12)
        for node in cluster.nodes[1:]:
            node.start()
        cluster.wait_ready()
        require_same(want, state(cluster.nodes[1].port), "after the power cut")


@check(timeout=100, **ONCE)
def a_node_without_its_snapshot_waits(context):
    """The senior of two nodes is a quorum by itself. It would otherwise go on after 10 s, and empty all ranges."""
    with Cluster(context, 2, start=False) as cluster:
        start_with_snapshots(cluster)
        senior, junior = senior_first(cluster)
        with senior.connect() as link:
            send_all(link, (("SET", number, number) for number in range(300)))
        want = state(senior.port)
        cluster.operator("stop")
        require([node.server.wait(30) for node in cluster.nodes] == [0, 0], "a node has failed")
        shutil.rmtree(senior.flags["snapshot_dir"])
        # The other has not served with its snapshot, so that still counts at any age.
        junior.flags |= {"snapshot_max_age": 0, "snapshot_every": 1}
        for stop in (junior.kill, junior.terminate):
            junior.start()
            wait_until(lambda: junior.log_lines("loaded 300"), 10, "the junior loads its snapshot")
            time.sleep(1.5)
            stop()
            require(not junior.log_lines("saved a snapshot"), "the stop's snapshot was replaced")
        senior.start()
        time.sleep(12)
        junior.start()
        cluster.wait_ready()
        require_same(want, state(senior.port), "after the stop")
        require(not any(node.log_lines("keys are lost") for node in cluster.nodes), "a false alarm")

        cluster.wait_still(senior)
        cluster.operator("stop")
        for node in cluster.nodes:
            node.server.wait(30)
            shutil.rmtree(node.flags["snapshot_dir"])
        cluster.start()
        require(any(node.log_lines("keys are lost") for node in cluster.nodes), "the loss is not logged")


@check(timeout=60, **ONCE)
def a_stop_outlasts_a_change_of_the_topology(context):
    with Cluster(context, 3, start=False) as cluster:
        start_with_snapshots(cluster)
        senior, _, junior = senior_first(cluster)
        joiner = cluster.make_node()
        joiner.flags["snapshot_dir"] = f"{joiner.directory}/snapshots"
        junior.call("CLIENT", "PAUSE", 1_200)
        with subprocess.Popen([context.server, "cluster", "stop", "--node", f"{senior.host}:{senior.port}"],
                              stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as tool:
            time.sleep(0.2)
            joiner.start()
            require(tool.wait(30) == 0, tool.stderr.read())
        require([node.server.wait(30) for node in cluster.nodes[:3]] == [0, 0, 0], "wrong exit codes")
        joiner.server.kill()


@check(timeout=90, **ONCE)
def a_stop_leaves_no_stalled_node_behind(context):
    """A node stalls once the saves have begun, for long enough to be removed."""
    with Cluster(context, 3, start=False, max_memory="512MiB") as cluster:
        start_with_snapshots(cluster)
        first, _, last = senior_first(cluster)
        with first.connect(30) as link:
            send_all(link, (("SET", number, os.urandom(100_000)) for number in range(2_000)))
        with subprocess.Popen([context.server, "cluster", "stop", "--node", f"{first.host}:{first.port}"],
                              stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as tool:
            wait_until(lambda: last.info("persistence")["rdb_bgsave_in_progress"] == "1", 10, "it saves", 0.001)
            last.pause()
            wait_until(lambda: first.cluster_info()["cluster_known_nodes"] == "2", 10, "it is removed")
            last.resume()
            is_stopped = tool.wait(60) == 0
        for node in cluster.nodes:
            require(node.server.wait(30) == 0 if is_stopped else node.call("PING") == b"PONG", f"{node} differs from the others")


@check(timeout=60, **ONCE)
def a_refused_stop_pauses_nothing(context):
    """One node has no snapshots."""
    with Cluster(context, 2, start=False) as cluster:
        first = cluster.nodes[0]
        first.flags["snapshot_dir"] = f"{first.directory}/snapshots"
        cluster.start()
        done = subprocess.run([context.server, "cluster", "stop", "--node", f"{first.host}:{first.port}"],
                              capture_output=True, text=True, timeout=30, check=False)
        require(done.returncode != 0 and "snapshots are off" in done.stderr, done.stderr)
        require("cmdstat_cluster|freeze" not in str(first.call("INFO", "commandstats")), "writes were paused")


@check(timeout=100, **ONCE)
def a_good_snapshot_comes_late(context):
    """After a power cut the senior of two nodes starts first, and its file is damaged."""
    with Cluster(context, 2, start=False) as cluster:
        start_with_snapshots(cluster)
        senior, junior = senior_first(cluster)
        with senior.connect() as link:
            send_all(link, [*(("SET", number, number) for number in range(300)), ("WAIT", 1, 5_000)])
        save_and_cut_power(cluster)
        os.truncate(f"{senior.flags['snapshot_dir']}/cache.snapshot", 100)
        senior.start()
        time.sleep(13)
        junior.start()
        cluster.wait_ready()
        require(senior.call("DBSIZE") == 300, "keys are lost")


@check(timeout=100, **ONCE)
def stopped_one_by_one_without_an_alarm(context):
    with Cluster(context, 3, start=False) as cluster:
        start_with_snapshots(cluster)
        with cluster.nodes[0].connect() as link:
            send_all(link, (("SET", number, number) for number in range(300)))
        for node in cluster.nodes:
            node.terminate()
        cluster.start()
        require(cluster.nodes[0].call("DBSIZE") == 300, "keys are lost")
        require(not any(node.log_lines("keys are lost") for node in cluster.nodes), "a false alarm")


@check(timeout=30, **ONCE)
def a_pause_counts_toward_the_age_of_a_snapshot(context):
    """The node saves before it has learnt of the writes that it has missed."""
    with Cluster(context, 2, start=False) as cluster:
        start_with_snapshots(cluster)
        senior, paused = senior_first(cluster)
        key = cluster.key_of(paused)
        with paused.connect() as link:
            require(link.call("SET", key, "outdated") == b"OK", "SET")
            paused.pause()
            senior.kill()
            link.send(encode("SAVE"))
            time.sleep(3)
            paused.resume()
            require(link.reply() == b"OK", "SAVE")
        require_too_old(context, paused, key)


def require_too_old(context, node, key):
    """Fails if a start after the node's crash would load the key, with a limit of 3 s."""
    node.kill()
    with context.serve(snapshot_dir=node.flags["snapshot_dir"], snapshot_max_age=3) as server, loaded(server.port) as link:
        require(link.call("GET", key) is None, "the outdated key is loaded")


@check(timeout=30, **ONCE)
def refusing_writes_counts_toward_the_age_of_a_snapshot(context):
    """The node can't know what the other side writes meanwhile."""
    with Cluster(context, 2, start=False, minority="refuse") as cluster:
        start_with_snapshots(cluster)
        senior, junior = senior_first(cluster)
        key = cluster.key_of(junior)
        require(junior.call("SET", key, "outdated") == b"OK", "SET")
        senior.kill()
        wait_until(junior.provisional, 15, "it misses its quorum")
        time.sleep(3)
        require(junior.call("SAVE") == b"OK", "SAVE")
        require_too_old(context, junior, key)


@check(timeout=30, **ONCE)
def saving_again_does_not_make_loaded_keys_new(context):
    """The node has restarted, and nobody has brought it up to date."""
    with Cluster(context, 2, start=False) as cluster:
        start_with_snapshots(cluster)
        _, junior = senior_first(cluster)
        key = cluster.key_of(junior)
        require(junior.call("SET", key, "outdated") == b"OK", "SET")
        save_and_cut_power(cluster)
        time.sleep(3)
        junior.start()
        wait_until(lambda: junior.log_lines("topology epoch"), 15, "it has loaded its snapshot")
        require(junior.call("SAVE") == b"OK", "SAVE")
        require_too_old(context, junior, key)
