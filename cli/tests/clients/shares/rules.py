"""How rules are made, refused, spread, kept and shown."""

import json
import pathlib
import signal
import subprocess
import tempfile

from checks import check
from cluster import Cluster, fields
from harness import Server, metric, require, wait_until
from keeping.data import frames, loaded
from listening import config, reload
from resp import Connection
from shares.tenants import JOBS, MEMORY, ONCE, SHOP, rules, share, write

REFUSED = {
    "a MIN 1%": "needs a PREFIX or a DB", "a/b DB 1": "letters, digits", "a DB 1 MIN": "MIN takes a size", "a DB 1 MIN 101%": "MIN takes a size",
    "a PREFIX a:*": "without a *", "a DB 1 DB 1": "twice", "a DB 20": "out of range", "a DB 1 SIZE 1": "none of", "a DB 1 POLICY x": "one of",
    "a PREFIX shop:": "both have the prefix", "a DB 1 MIN 31%": "add up to 81%", "a DB 1 MIN 9% MAX 8%": "above its MAX", "a DB 1 MAX 30": "less than 1mb",
    "a DB 1 POLICY noeviction": "needs a MIN or a MAX", "a DB 1 MIN 1% MAX 40% POLICY noeviction": "counts with its MAX", "default DB 1": "only MIN, MAX and CONFIRM",
}


@check(timeout=30, **ONCE)
def what_cannot_be_kept_is_refused(context):
    with context.serve(**MEMORY, shares=f"{SHOP}; {JOBS}") as server, Connection(server.port) as link:
        for text, reason in REFUSED.items():
            require(reason in (reply := share(link, f"SET {text}")), f"{text}: {reply}")
        require(rules(link) == ["default", JOBS, SHOP], "a refused rule has changed something")
        require(share(link, "SET a DB 1 MIN 8MiB MAX 90%") == b"OK", "a rule that fits")
        for pair in (("maxmemory", "16mb"), ("maxmemory-policy", "noeviction")):
            require("add up to" in link.call("CONFIG", "SET", *pair), f"{pair} breaks the rules")
        require([share(link, "DEL a") for _ in range(2)] == [1, 0], "DEL")


@check(timeout=30, **ONCE)
def a_confined_user_sees_its_policy_and_changes_nothing(context):
    with context.serve(shares=f"{SHOP}; {JOBS}; one DB 1 MIN 5% POLICY volatile-ttl") as server, Connection(server.port) as admin:
        for patterns, database, policy in (("~bull:*", 0, "noeviction"), ("~bull:* ~shop:*", 0, "allkeys-lru"), ("~b*", 0, "allkeys-lru"), ("~*", 1, "volatile-ttl")):
            admin.ok("ACL", "SETUSER", "app", "reset", "on", "nopass", "+@all", "-@admin", "+config|get", *patterns.split())
            with Connection(server.port) as link:
                link.ok("AUTH", "app", "any")
                link.ok("SELECT", database)
                seen = {fields(link.ok("INFO"))["maxmemory_policy"], link.ok("CONFIG", "GET", "maxmemory-policy")[1].decode()}
                require(seen == {policy}, f"{patterns} sees {seen}")
                require(all("NOPERM" in share(link, text) for text in ("DEL shop", "SET a DB 2")), "no administrator")


@check(timeout=60, **ONCE)
def commands_outlive_restarts_until_the_file_is_edited(context):
    with tempfile.TemporaryDirectory() as folder:
        file = pathlib.Path(folder, "fulmar.toml")
        file.write_text(f"shares = {[SHOP, JOBS]}")
        with context.serve(config=file, snapshot_dir=folder) as server:
            for words, code in (("set shop --prefix s: --db 2 --max 64MiB", 0), ("del jobs", 0), ("del jobs", 1), ("set a", 3), ("list", 0)):
                done = subprocess.run([context.server, "share", *words.split(), "--node", f"127.0.0.1:{server.port}"], capture_output=True, text=True, check=False)
                require(done.returncode == code, f"{words}: {done}")
            require("64MiB" in done.stdout, done.stdout)
        with context.serve(config=file, snapshot_dir=folder) as server, loaded(server.port) as link:
            require(rules(link) == ["default", "shop PREFIX s: DB 2 MAX 64mb"], f"after a restart: {rules(link)}")
            file.write_text(f"shares = {['shop DB 3', JOBS]}")
            server.signal(signal.SIGHUP)
            wait_until(lambda: rules(link) == ["default", "shop DB 3"], 10, "the edited rule holds")


@check(timeout=60, **ONCE)
def a_reload_changes_the_policy_only_with_the_shares(context):
    with tempfile.TemporaryDirectory() as folder:
        file = pathlib.Path(folder, "fulmar.toml")
        file.write_text("eviction = 'noeviction'")
        with context.serve(config=file) as server, Connection(server.port) as link:
            link.ok("SHARE", "SET", "shop", "PREFIX", "shop:", "MIN", "50%")
            file.write_text("eviction = 'lru'\nshares = ['jobs PREFIX job: MIN 40% POLICY noeviction']")
            reload(server, "not applied")
            require(config(server.port, "maxmemory-policy") == "noeviction", "the jobs are not protected")
            link.ok("SHARE", "DEL", "shop")
            reload(server, "eviction noeviction -> lru, shares")
            require(config(server.port, "maxmemory-policy") == "allkeys-lru" and len(rules(link)) == 2, "the second reload")


@check(timeout=60, **ONCE)
def save_fails_if_they_cannot_be_written(context):
    with tempfile.TemporaryDirectory() as folder, context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
        link.ok("SHARE", "SET", "shop", "DB", 3)
        file = pathlib.Path(folder, "shares.records")
        file.unlink()
        file.mkdir()
        require("the rules of the shares" in str(reply := link.call("SAVE")), f"SAVE: {reply}")
        file.rmdir()
        link.ok("SAVE")


@check(timeout=60, **ONCE)
def bgsave_and_a_stop_fail_if_they_cannot_be_written(context):
    with tempfile.TemporaryDirectory() as folder:
        server = Server.start(context.server, shards=2, max_memory="256MiB", snapshot_dir=folder)
        try:
            with loaded(server.port) as link:
                link.ok("SHARE", "SET", "shop", "DB", 3)
                file = pathlib.Path(folder, "shares.records")
                file.unlink()
                file.mkdir()
                link.ok("BGSAVE")
                wait_until(lambda: b"rdb_last_bgsave_status:err" in link.ok("INFO", "persistence"), 10, "INFO shows the failure")
                require(b"cannot save a snapshot" in server.log_tail().encode(), "the log says nothing")
            server.signal(signal.SIGTERM)
            require((code := server.wait(30)) == 5, f"exit code {code}")
        finally:
            server.kill()


@check(timeout=60, **ONCE)
def a_snapshot_saves_them_again(context):
    with tempfile.TemporaryDirectory() as folder:
        with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
            link.ok("SHARE", "SET", "shop", "DB", 3)
            pathlib.Path(folder, "shares.records").unlink()
        with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
            require(rules(link) == ["default", "shop DB 3"], f"after a restart: {rules(link)}")


@check(timeout=90, **ONCE)
def all_nodes_get_them(context):
    def rules_of(node):
        with node.connect() as link:
            return rules(link)

    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as link:
        link.ok("SHARE", "SET", *SHOP.split())
        require(all(rules_of(node) == ["default", SHOP] for node in cluster.nodes), "the OK came too early")
        with cluster.nodes[1].connect() as small:
            small.ok("CONFIG", "SET", "maxmemory", "48mb")
        require("on another node" in share(link, "SET big PREFIX big: MIN 30mb") and rules(link) == ["default", SHOP], "a rule that one node can't keep")
        cluster.nodes[2].terminate()
        require([share(link, text) for text in ("DEL shop", f"SET {JOBS}")] == [1, b"OK"], "without a node")
        cluster.nodes[2].start()
        wait_until(lambda: rules_of(cluster.nodes[2]) == ["default", JOBS], 20, "the node has caught up")


@check(timeout=30, **ONCE)
def older_nodes_could_not_keep_them(context):
    with Cluster(context, 1, format_level=2) as cluster, cluster.nodes[0].connect() as link:
        require("format level 3" in share(link, f"SET {SHOP}"), "it was accepted")


@check(timeout=60, **ONCE)
def the_figures_tell_who_would_gain(context):
    """The small share lacks much more than the 1 MiB that it may borrow in a burst."""
    with context.serve(**MEMORY, shares=f"{SHOP}; small PREFIX small: MAX 8mb") as server, Connection(server.port) as link:
        def is_shown():
            for prefix, count in ("shop:", 1_500), ("small:", 6_000):
                write(link, prefix, count)
                frames(link, (("GET", f"{prefix}{number}") for number in range(count)))
            _, shop, small = json.loads(link.ok("OVERVIEW"))["shares"]
            return shop["hit_ratio"] == 1 and shop["evictions"] == 0 < small["evictions"] and 0.5 < (small["hit_ratio"] or 0) < 0.8 < small["doubled_hit_ratio"]

        wait_until(is_shown, 30, "the overview has both")
        wait_until(lambda: all(metric(server, f"share_{name}_total") == metric(server, f"{name}_total") > 0 for name in ("hits", "misses", "evicted_items")), 10, "the metrics agree")
