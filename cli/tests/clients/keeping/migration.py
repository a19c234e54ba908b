"""`fulmar import` and `fulmar export`, with real servers. OTHER_REDISES may name more of them, separated by colons."""

import bz2
import contextlib
import dataclasses
import itertools
import os
import pathlib
import random
import signal
import subprocess
import tempfile
import time

from checks import Context, check
from cluster import Cluster, slot_of
from data_types.commands import Commands
from data_types.more_commands import MoreCommands
from harness import Server, free_port, require, wait_until
from keeping.data import LIBRARY, fill, frames, loaded, require_same, send_all, state
from resp import Connection, ErrorReply

ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}


def referees(context):
    others = [os.environ.get("NEWER_REDIS", ""), *os.environ.get("OTHER_REDISES", "").split(":")]
    return [context.referee, *filter(os.path.exists, others)]


@dataclasses.dataclass
class Peer:
    port: int
    link: Connection
    name: str
    has_field_ttls: bool


@contextlib.contextmanager
def peer(binary, folder, *flags):
    port = free_port()
    server = Server.spawn([binary, "--port", str(port), "--bind", "127.0.0.1", "--dir", folder, "--save", "",
                           "--repl-diskless-sync-delay", "0", *flags], is_redis=True)
    try:
        wait_until(lambda: not server.is_alive() or server._accepts(port), 15, "it listens")
        require(server.is_alive(), server.log_tail())
        with loaded(port) as link:
            info = dict(line.split(":", 1) for line in link.ok("INFO", "server").decode().splitlines() if ":" in line)
            name = f"Valkey {info['valkey_version']}" if "valkey_version" in info else f"Redis {info['redis_version']}"
            yield Peer(port, link, name, not isinstance(link.call("HTTL", "none", "FIELDS", 1, "a"), ErrorReply))
    finally:
        server.kill()


def tool(context, port, *args, exit_code=0):
    done = subprocess.run([context.server, *map(str, args), "--node", f"127.0.0.1:{port}"], capture_output=True,
                          text=True, timeout=600, check=False)
    require(done.returncode == exit_code, f"{args}: exit code {done.returncode}\n{done.stdout}{done.stderr[-2_000:]}")
    return done.stdout + done.stderr


@check(timeout=100, **ONCE)
def there_and_back(context):
    """A dump, PSYNC and SCAN give the same keys, and the source loads their export."""
    for binary in referees(context):
        folder = tempfile.mkdtemp()
        with context.serve() as server, Connection(server.port) as link:
            with peer(binary, folder) as source:
                fill(source.link, 300)
                source.link.ok("SAVE")
                want, url = state(source.port, source.has_field_ttls), f"redis://127.0.0.1:{source.port}"
                has_functions = source.link.call("FCALL", "answer", 0) == 42
                for way in ([f"{folder}/dump.rdb"], ["--from", url], ["--from", url]):
                    send_all(link, [("FLUSHALL",), ("FUNCTION", "FLUSH")])
                    require(f"imported {len(want)} keys" in tool(context, server.port, "import", *way), "a wrong count")
                    require_same(want, state(server.port, source.has_field_ttls), f"{source.name}, {way}")
                    require((link.call("FCALL", "answer", 0) == 42) == has_functions, "the library is missing")
                    if way[0] == "--from":
                        source.link.ok("ACL", "SETUSER", "default", "-psync")
            if has_functions:
                own = "valkey-9" if source.name.startswith("Valkey") else "redis-7.4"
                for name in ["redis-7.0", *[own] * source.has_field_ttls]:
                    loses = source.has_field_ttls and name != own
                    tool(context, server.port, "export", f"{folder}/dump.rdb", "--format", name, exit_code=int(loses))
                    with peer(binary, folder) as back:
                        require_same(state(server.port, name == own), state(back.port, name == own), f"{back.name}, {name}")
                        require(back.link.call("FCALL", "answer", 0) == 42, "the library is missing")
        context.note(f"{source.name}: {len(want)} keys")


@check(timeout=60, **ONCE)
def what_is_lacking_or_damaged_is_named(context):
    with context.serve_newer_referee() as source, Connection(source.port) as link, context.serve(databases=1) as server:
        send_all(link, [
            ("ARSET", "array", 3, "a", 12, 1.5), ("VADD", "vectors", "VALUES", 2, 1, 0, "a"), ("SET", "fine", 1),
            ("XADD", "jobs", "IDMP", "ann", "one", "*", "f", "v"), ("XADD", "jobs", "9999999999999-1", "f", "v"),
            ("XGROUP", "CREATE", "jobs", "g", 0), ("XREADGROUP", "GROUP", "g", "bob", "STREAMS", "jobs", ">"),
            ("XNACK", "jobs", "g", "FAIL", "IDS", 1, "9999999999999-1"), ("SELECT", 2), ("SET", "far", 1), ("SAVE",),
        ])
        path, target = pathlib.Path(source.directory, "dump.rdb"), Connection(server.port)
        whole = path.read_bytes()
        for content, text in ((whole[:-20], "ends too early"), (whole.replace(b"fine", b"fire"), "checksum is wrong"),
                              (bz2.compress(whole), "unpack it first"), (b"", "not an RDB file")):
            path.write_bytes(content)
            require(text in tool(context, server.port, "import", path, exit_code=3), f"it does not say: {text}")
        require(target.ok("DBSIZE") == 0, "keys of a damaged file were stored")
        path.write_bytes(whole)
        report = tool(context, server.port, "import", path, exit_code=1)
        for text in ("imported 2 keys", '1 ("array"): Fulmar does not support the type array', "the type vectorset", "no database 2"):
            require(text in report, report)
        require(target.ok("XAUTOCLAIM", "jobs", "g", "eve", 3_600_000, 0, "JUSTID")[1] == [b"9999999999999-1"],
                "the released entry can't be claimed")
        target.close()


@check(timeout=30, **ONCE)
def a_forbidden_database_is_named(context):
    with peer(context.referee, tempfile.mkdtemp()) as source, context.serve() as server:
        send_all(source.link, [("SET", "near", 1), ("ACL", "SETUSER", "ann", "on", ">a", "~*", "+@all", "-select")])
        scan = ("import", "--scan", "--from", f"redis://ann:a@127.0.0.1:{source.port}")
        tool(context, server.port, *scan)
        send_all(source.link, [("SELECT", 3), ("SET", "far", 1)])
        report = tool(context, server.port, *scan, exit_code=1)
        require("database 3" in report and "NOPERM" in report, report)
        source.link.ok("ACL", "SETUSER", "default", "-select")
        follower = following(context, source.port, server.port, "--scan")
        wait_until(lambda: is_following(follower), 15, "it follows")
        source.link.ok("SET", "far", 2)
        follower.signal(signal.SIGINT)
        require(follower.wait(15) == 1 and '1 ("database 3' in follower.output("stdout"), follower.log_tail())


@check(timeout=30, **ONCE)
def a_failover_of_the_source_is_an_error(context):
    """The old primary still answers, but may lack the new one's writes."""
    with context.serve_referee() as old, context.serve_referee() as new, context.serve() as server, Connection(old.port) as link:
        follower = following(context, old.port, server.port, "--scan")
        wait_until(lambda: is_following(follower), 15, "it follows")
        link.ok("REPLICAOF", "127.0.0.1", new.port)
        require(follower.wait(15) == 3 and "failover" in follower.output("stderr"), follower.log_tail())


@check(timeout=30, **ONCE)
def an_interrupted_import_leaves_no_half(context):
    with peer(context.referee, tempfile.mkdtemp()) as source, context.serve() as server, Connection(server.port) as link:
        send_all(source.link, (("RPUSH", "long", os.urandom(1_000)) for _ in range(3_000)))
        importer = following(context, source.port, server.port, "--rate", "128KiB")
        wait_until(lambda: link.ok("LLEN", "long"), 15, "it has begun")
        importer.signal(signal.SIGINT)
        require(importer.wait(15) == 130 and not link.ok("EXISTS", "long"), importer.log_tail())


def following(context, source_port, port, *flags):
    return Server.spawn([context.server, "import", "--from", f"redis://127.0.0.1:{source_port}", "--follow",
                         "--node", f"127.0.0.1:{port}", *flags])


def is_following(follower):
    require(follower.is_alive(), follower.log_tail())
    return "following" in follower.output("stderr")


def switch(follower):
    follower.signal(signal.SIGINT)
    require(follower.wait(120) == 0, follower.log_tail())
    return follower.output("stdout").strip()


@check(timeout=200, **ONCE)
def followed_under_load(context):
    """Random commands, and sessions that are prolonged just in time while the copy is behind. A million keys in the
    long form."""
    count, rng = 1_000_000 if context.long else 3_000, random.Random(context.seed)
    for binary, right in itertools.product(referees(context) if context.long else [context.referee], ("+psync", "-psync")):
        generators = [Commands(context.seed), MoreCommands(context.seed)]
        # The link is cut below, perhaps while the copy is megabytes behind.
        with peer(binary, tempfile.mkdtemp(), "--repl-backlog-size", "256mb") as source, context.serve(max_memory="1GiB") as server:
            fill(source.link, count)
            source.link.ok("ACL", "SETUSER", "default", right)

            def load(link=source.link, generators=generators):
                commands = [one.next() for one in generators for _ in range(20)]
                frames(link, [args for args in commands if args[0][0] != "B" and "BLOCK" not in args])
                sessions = [f"session:{number}" for number in range(20)]
                frames(link, [one for key in sessions for one in (("HINCRBY", key, rng.random(), 1), ("PEXPIRE", key, 700))])
                frames(link, [("UNLINK", f"key:{rng.randrange(count)}"), ("MOVE", f"key:{rng.randrange(count)}", 1),
                              ("EVAL", "redis.call('INCR', 'scripted')", 0), ("MULTI",), ("INCR", "a"), ("INCR", "b"),
                              ("EXEC",), ("SET", f"new:{rng.random()}", "x", "EX", 3_600)])
                time.sleep(0.01)
                return sessions

            load()
            follower = following(context, source.port, server.port, "--rate", "20MiB" if context.long else "600KiB")
            while not is_following(follower):
                load()
            steps_count = 3_000 if context.long else 60
            for step in range(steps_count):
                sessions = load()
                if step == 30:
                    source.link.ok("CLIENT", "KILL", "TYPE", "replica")
                    source.link.ok("SWAPDB", 1, 2)
                if step == steps_count * 3 // 4:
                    # As if it had been evicted. No eviction comes between the import's TOUCH and its write, so neither may this.
                    with Connection(server.port) as link:
                        last = source.link.ok("GET", "scripted")
                        wait_until(lambda link=link, last=last: link.ok("GET", "scripted") == last, 60, "the last INCR has arrived")
                        link.ok("DEL", "scripted")
            send_all(source.link, (("PERSIST", key) for key in sessions))
            context.note(f"{source.name}, {right}: {switch(follower)}")
            require_same(state(source.port, source.has_field_ttls), state(server.port, source.has_field_ttls), source.name)


PROLONGED_IN_TIME = """
MSETEX 2 @a 1 @b 2 PX 900; PEXPIRE @a 900000; PERSIST @b
MSETEX 1 @a 10 PX 900; INCR @a; PERSIST @a
HSETEX @a PX 900 FIELDS 1 f 10; HINCRBY @a f 1; HPERSIST @a FIELDS 1 f
HSET @a k 1; HSETEX @a PX 900 FIELDS 1 f 10; HSETEX @a FXX PX 900000 FIELDS 1 f 11
HSET @a k 1; HSETEX @a PX 900 FIELDS 1 f 10; HINCRBY @a f 1; RENAME @a @b; HPERSIST @b FIELDS 1 f
HSET @a k 1; HSETEX @a PX 900 FIELDS 1 f 10; HINCRBYFLOAT @a f 1.5; HPEXPIRE @a 900000 GT FIELDS 1 f
HSET @a f 1 k 1; PEXPIRE @a 900000; HPEXPIRE @a 900 FIELDS 1 f; HDEL @a k; HSET @a g 1
RPUSH @a 1; SET @w1 x PX 900; SORT @a GET @w* STORE @b
"""


@check(timeout=60, **ONCE)
def followed_with_a_lag_above_the_ttls(context):
    """The target lets such keys and fields expire on arrival, although the source has used or prolonged them."""
    with context.serve_newer_referee() as source, context.serve() as server, Connection(source.port) as link:
        link.ok("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        follower = following(context, source.port, server.port)
        wait_until(lambda: is_following(follower), 15, "it follows")
        follower.signal(signal.SIGSTOP)
        for number, line in enumerate(PROLONGED_IN_TIME.strip().splitlines()):
            send_all(link, [text.split() for text in line.replace("@", f"{number}:").split("; ")])
        time.sleep(1.2)
        follower.signal(signal.SIGCONT)
        switch(follower)
        require_same(state(source.port, True), state(server.port, True), "after the switch")


@check(timeout=60, **ONCE)
def a_swap_during_a_scan_is_an_error(context):
    with context.serve() as source, context.serve() as server, Connection(source.port) as link, tempfile.TemporaryDirectory() as folder:
        for database in 1, 0:
            send_all(link, [("SELECT", database), *(("SET", f"{database}:{number}", os.urandom(100)) for number in range(2_000))])
        own, other = f"127.0.0.1:{source.port}", f"127.0.0.1:{server.port}"
        for args in ("export", f"{folder}/dump.rdb", "--node", own), ("import", "--from", own, "--scan", "--node", other):
            link.ok("CONFIG", "RESETSTAT")
            copier = Server.spawn([context.server, *args, "--rate", "200KiB"])
            wait_until(lambda: b"cmdstat_dump" in link.ok("INFO", "commandstats"), 15, "it reads keys")
            link.ok("SWAPDB", 0, 1)
            require(copier.wait(30) == 3 and "SWAPDB" in copier.output("stderr") and not os.listdir(folder), copier.log_tail())


@check(timeout=60, **ONCE)
def followed_without_psync(context):
    """Also through the changes for which tracking names no key. The target's own keys stay."""
    for start_source in (context.serve_referee, context.serve):
        with start_source() as source, context.serve() as server, Connection(source.port) as link, Connection(server.port) as target:
            send_all(link, [("MSET", "a", 1, "b", 1), ("SELECT", 1), ("SET", "c", 1), ("SELECT", 0)])
            target.ok("SET", "own", 1)
            follower = following(context, source.port, server.port, "--scan")
            for commands, want in (
                ([], "a b own"),
                ([("RENAME", "a", "d"), ("SELECT", 2), ("SET", "own", 2), ("SELECT", 0)], "b d own"),
                ([("SWAPDB", 0, 1)], "c own"),
                ([("CLIENT", "KILL", "TYPE", "normal"), ("RENAME", "c", "e")], "e own"),
                ([("FLUSHDB",)], "own"),
                ([("XADD", "jobs", "*", "f", "v"), ("SET", "large", os.urandom(2 << 20))], "jobs large own"),
            ):
                send_all(link, commands)
                wait_until(lambda want=want, follower=follower: is_following(follower)
                           and sorted(target.ok("KEYS", "*")) == want.encode().split(), 15, f"the target has {want}")
            send_all(link, [("XGROUP", "CREATE", "jobs", "g", 0), ("XREADGROUP", "GROUP", "g", "ann", "STREAMS", "jobs", ">"),
                            ("APPEND", "large", "x"), ("FUNCTION", "LOAD", LIBRARY)])
            switch(follower)
            require(target.ok("GETDEL", "own") == b"1" and target.ok("FCALL", "answer", 0) == 42, "a key or the library")
            require_same(state(source.port, False), state(server.port, False), "after the switch")


@check(timeout=100, **ONCE)
def from_a_cluster_to_a_cluster(context):
    of_redis = Context(context.referee, context.referee, context.configuration, context.long, context.seed)
    with Cluster(of_redis, 3, replicas=0) as source, Cluster(context, 3) as target:
        for node in source.nodes:
            node.call("CONFIG", "SET", "cluster-node-timeout", 60_000)
        source.wait_ready()
        owners = source.slots()

        def write(name, *rest):
            for node in source.nodes:
                with node.connect() as link:
                    send_all(link, ((name, key, *rest) for key in map(str, range(900)) if owners[slot_of(key)] is node))

        write("RPUSH", "a", "b")
        for flags in ([], ["--scan"]):
            follower = following(context, source.nodes[1].port, target.nodes[0].port, *flags)
            wait_until(lambda follower=follower: is_following(follower), 30, "it follows")
            write("LPUSH", "c")
            switch(follower)
            want = {name: value for node in source.nodes for name, value in state(node.port, False).items()}
            require_same(want, state(target.nodes[2].port, False), f"the clusters, {flags}")
        report = tool(context, target.nodes[1].port, "export", f"{target.directory}/dump.rdb")
        require("exported 900 keys" in report, report)
        giver, taker = owners[0], owners[-1]
        giver.call("CLUSTER", "SETSLOT", 0, "MIGRATING", taker.call("CLUSTER", "MYID"))
        report = tool(context, target.nodes[0].port, "import", "--from", f"redis://127.0.0.1:{taker.port}", exit_code=3)
        require("resharding" in report, report)
