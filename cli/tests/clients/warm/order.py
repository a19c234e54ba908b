"""The order of use outlasts copies, restarts, exports and imports."""

import os
import tempfile
import time

from checks import check
from cluster import Cluster
from flash.cold import flash_flags
from flash.laps import flood
from harness import require, wait_until
from keeping.data import adding, frames, loaded, send_all
from keeping.migration import tool
from returning.setup import saving_cluster

ONCE = {"shards": (1,), "only": "fulmar"}
DAY = 86_400


def existing(link, keys):
    return [key for key, reply in zip(keys, frames(link, (("EXISTS", key) for key in keys)), strict=True) if reply == b":1\r\n"]


def write(link, prefix, count):
    """Strings and hashes."""
    send_all(link, (("HSET", f"{prefix}{n}", "f", os.urandom(950)) if n % 4 == 0 else ("SET", f"{prefix}{n}", os.urandom(1_000))
                    for n in range(count)))


def fill_and_read(link, count):
    """Returns how many keys fit, and the fifth of them that was read."""
    write(link, "old:", count)
    kept = existing(link, [f"old:{n}" for n in range(count)])
    popular = kept[len(kept) // 5::4]
    time.sleep(0.7)
    for _ in range(2):
        send_all(link, (("TOUCH", key) for key in popular))
        frames(link, (("HGET", key, "f") if int(key[4:]) % 4 == 0 else ("GET", key) for key in popular))
        time.sleep(0.4)
    return len(kept), popular


def require_kept(link, popular):
    count = len(existing(link, popular))
    require(count >= 0.95 * len(popular), f"{count} of the {len(popular)} most recently read keys are left")


@check(timeout=90, **ONCE)
def a_rebuild_keeps_the_read_keys(context):
    with Cluster(context, 3, max_memory="24MiB") as cluster, cluster.nodes[0].connect() as link:
        room, popular = fill_and_read(link, 32_000)
        cluster.nodes[2].kill()
        cluster.wait_ready(owners=2)
        write(link, "new:", room // 3)
        require_kept(link, popular)


@check(timeout=60, **ONCE)
def a_restart_keeps_what_s3_fifo_has_learned(context):
    flags = {"snapshot_dir": tempfile.mkdtemp(), "max_memory": "16MiB", "eviction": "allkeys-s3-fifo"}
    with context.serve(**flags) as server, loaded(server.port) as link:
        room, popular = fill_and_read(link, 16_000)
    with context.serve(**flags) as server, loaded(server.port) as link:
        write(link, "new:", 2 * room)
        require_kept(link, popular)


@check(timeout=90, **ONCE)
def a_node_loads_the_ages_of_a_share_with_its_own_policy(context):
    with saving_cluster(context, 2, shares="old PREFIX old: MAX 40% POLICY volatile-lru") as cluster:
        first, second = cluster.nodes
        with first.connect() as link:
            link.ok("SET", "new", 1)
            ages, dump = {f"old:{number}": DAY for number in range(300)}, link.ok("DUMP", "new")
            send_all(link, (("RESTORE", key, 900_000, dump, "IDLETIME", DAY) for key in ages))
        second.terminate()
        second.start()
        cluster.wait_ready()
        with second.connect() as link:
            require_ages(link, ages, "after a restart")


@check(timeout=120, **ONCE)
def a_new_node_keeps_the_read_keys_on_its_flash(context):
    with flash_flags(max_memory="16MiB", flash_size="72MiB") as flags, Cluster(context, 1, max_memory="256MiB") as cluster:
        with cluster.nodes[0].connect() as link:
            flood(link, "old", range(3_000))
            time.sleep(1)
            popular = [f"old:{number}" for number in range(0, 3_000, 2)]
            link.ok("TOUCH", *popular)
            time.sleep(1)
        new = cluster.make_node()
        new.flags.update(flags)
        new.start()
        cluster.wait_ready(60, owners=2, copies=2)
        cluster.nodes[0].terminate()
        with new.connect() as link:
            flood(link, "new", range(1_800))
            require_kept(link, popular)
            # Now a few of the read keys must go as well, but only after the others.
            flood(link, "new", range(1_800, 2_100))
            require(3_300 < link.ok("DBSIZE") < 4_200, f"it holds {link.ok('DBSIZE')} keys")
            unread_count = len(existing(link, [f"old:{number}" for number in range(1, 3_000, 2)]))
            require(unread_count <= max(0, link.ok("DBSIZE") - 3_600), f"{unread_count} unread keys have displaced others")


def restore_aged(link):
    """Keys of all kinds, each a day older than the one before."""
    send_all(link, [("SET", "short", 1), ("SET", "long", "x" * 300_000), *adding("hash", "small", range(3), 9),
                    *adding("zset", "large", range(9_000), 60)])
    ages = {key: DAY * days for days, key in enumerate(("short", "long", "small", "large"), 1)}
    # Under other names, since replicas hear of the reads only later.
    send_all(link, [("RESTORE", f"old:{key}", 0, link.ok("DUMP", key), "IDLETIME", age) for key, age in ages.items()])
    return {f"old:{key}": age for key, age in ages.items()}


def require_ages(link, ages, what):
    found = {key: link.ok("OBJECT", "IDLETIME", key) for key in ages}
    require(all(abs(found[key] - age) < 600 for key, age in ages.items()), f"{what}: {found}")


@check(timeout=60, **ONCE)
def files_keep_idle_times(context):
    folder = tempfile.mkdtemp()
    with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
        ages = restore_aged(link)
        tool(context, server.port, "export", f"{folder}/dump.rdb")
    with context.serve(snapshot_dir=folder, shards=2) as server, loaded(server.port) as link:
        require_ages(link, ages, "after a restart")
        for name in ("dump.rdb", "cache.snapshot"):
            link.ok("FLUSHALL")
            tool(context, server.port, "import", f"{folder}/{name}")
            require_ages(link, ages, name)


@check(timeout=90, **ONCE)
def replicas_get_idle_times(context):
    """The first with the writes, and the next by a full sync."""
    with Cluster(context, 3, layout="whole") as cluster:
        def role(node):
            return next((one["primaries"], one["replicas"]) for one in node.status()["members"] if cluster.node_at(one["host"], one["port"]) is node)
        standby, replica, primary = sorted(cluster.nodes, key=role)
        with primary.connect() as link:
            ages = restore_aged(link)
        primary.terminate()
        wait_until(lambda: role(standby) == (0, 2_048), 30, "the standby is filled")
        replica.terminate()
        wait_until(lambda: role(standby) == (2_048, 0), 30, "the standby leads")
        with standby.connect() as link:
            require_ages(link, ages, "after two drains")


@check(timeout=90, **ONCE)
def an_export_is_no_use(context):
    """Each key is local for one of the exports, and forwarded for the other."""
    with Cluster(context, 2) as cluster, cluster.nodes[0].connect() as link:
        ages = restore_aged(link)
        for node in cluster.nodes:
            tool(context, node.port, "export", f"{node.directory}/dump.rdb")
        time.sleep(0.6)
        require_ages(link, ages, "at the primaries")
        cluster.nodes[1].terminate()
        require_ages(link, ages, "at the former replica")


@check(timeout=60, **ONCE)
def no_touch_covers_transactions_and_all_nodes(context):
    with Cluster(context, 2) as cluster, cluster.nodes[0].connect() as link:
        keys = [cluster.key_of(node) for node in cluster.nodes]
        link.ok("SET", "model", 1)
        dump = link.ok("DUMP", "model")
        for mode, name, age in ("ON", "MGET", DAY), ("OFF", "MGET", 0), ("ON", "TOUCH", 0):
            link.ok("CLIENT", "NO-TOUCH", mode)
            for commands in [("MULTI",), (name, *keys), ("EXEC",)], [(name, *keys)], [(name, *[key] * 1_100) for key in keys]:
                link.ok("DEL", *keys)
                send_all(link, [("RESTORE", key, 0, dump, "IDLETIME", DAY) for key in keys])
                frames(link, commands)
                require_ages(link, dict.fromkeys(keys, age), f"NO-TOUCH {mode}, {commands!s:.80}")


@check(timeout=60, **ONCE)
def no_touch_inside_multi_covers_all_nodes(context):
    with Cluster(context, 2) as cluster, cluster.nodes[0].connect() as link:
        before, between, behind = ([f"{{{cluster.key_of(node)}}}{number}" for node in cluster.nodes] for number in range(3))
        link.ok("SET", "model", 1)
        dump = link.ok("DUMP", "model")
        # With WATCH, this node runs its part first.
        for first in ("UNWATCH",), ("WATCH", before[0]):
            link.ok("DEL", *before, *between, *behind)
            send_all(link, [("RESTORE", key, 0, dump, "IDLETIME", DAY) for key in before + between + behind])
            send_all(link, [first, ("MULTI",), ("MGET", *before), ("CLIENT", "NO-TOUCH", "ON"), ("MGET", *between),
                            ("CLIENT", "NO-TOUCH", "OFF"), ("MGET", *behind)])
            require((reply := link.ok("EXEC")) == [[b"1"] * 2, b"OK"] * 2 + [[b"1"] * 2], f"EXEC: {reply}")
            require_ages(link, dict.fromkeys(before + behind, 0) | dict.fromkeys(between, DAY), f"after {first[0]}")


@check(timeout=60, **ONCE)
def the_first_keys_are_not_older_than_the_server(context):
    with context.serve() as server, loaded(server.port) as link:
        send_all(link, (("SET", number, os.urandom(2_000)) for number in range(500)))
        seconds = [link.ok("OBJECT", "IDLETIME", number) for number in range(0, 200, 20)]
        require(max(seconds) < 60, f"just written: {seconds}")


@check(timeout=120, **ONCE)
def commands_without_effect_keep_their_keys(context):
    """At the primary, and at its replica."""
    uses = {
        "SET K 1": ["SET K 2 NX", "SETNX K 2", "SET K 2 IFEQ 3", "EXPIRE K 9 XX", "PERSIST K", "SETBIT K 0 0",
                    "MSETNX K 2", "RENAMENX source K", "COPY source K"],
        "SADD K a": ["SADD K a", "SREM K b", "SMOVE K other b"], "ZADD K 1 a": ["ZADD K 1 a"], "PFADD K a": ["PFADD K a"],
        "HSET K a 1": ["HSETNX K a 2", "HSETEX K FNX FIELDS 1 a 2"], "XADD K 1 a b": ["XREAD STREAMS K 1"],
    }
    keys = {use: first for first, all_uses in uses.items() for use in all_uses}

    def command(text, key):
        return [key if word == "K" else word for word in text.split()]

    with Cluster(context, 3, layout="whole", max_memory="16MiB") as cluster:
        (primary,) = cluster.owners()
        other = next(node for node in cluster.nodes if node is not primary)
        with primary.connect() as link:
            send_all(link, [command(first, key) for key, first in {**keys, "unused": "SET K 1", "source": "SET K 1"}.items()])
            for lap in range(30):
                send_all(link, (("SET", f"{lap}:{number}", os.urandom(number % 100)) for number in range(10_000)))
                time.sleep(0.1)
                require(existing(link, keys) == list(keys), f"the primary has only {existing(link, keys)}")
                frames(link, [command(use, use) for use in keys])
            require(not existing(link, ["unused"]), "nothing was evicted")
        primary.kill()
        wait_until(lambda: other.call("SET", "probe", 1) == b"OK", 20, "a failover")
        with other.connect() as link:
            require(existing(link, keys) == list(keys), f"the replica has only {existing(link, keys)}")
