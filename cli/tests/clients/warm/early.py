"""--serve-while-loading."""

import os
import tempfile
import threading
import time

from checks import check
from harness import require, wait_until
from keeping.data import adding, fill, frames, loaded, require_same, send_all, state
from keeping.snapshots import crashing
from resp import Connection, decode

ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
COUNT = 400_000


def is_loading(link):
    return b"async_loading:1" in link.ok("INFO", "persistence")


def add_ballast(link, count):
    for first in range(0, count, 50_000):
        link.ok("EVAL", "for n = ARGV[1], ARGV[1] + 49999 do redis.call('SET', 'ballast:' .. n, n) end", 0, first)


@check(timeout=90, **ONCE)
def no_write_is_undone(context):
    """The oldest keys come last. A stop meanwhile loses neither them nor the writes."""
    flags = {"snapshot_dir": tempfile.mkdtemp(), "shares": "jobs PREFIX job: POLICY noeviction MAX 10%"}
    with context.serve(**flags) as server, loaded(server.port) as link:
        send_all(link, [*(("SET", key, "old") for key in ("set", "deleted", "expired", "queued", "kept", "job:1")),
                        ("HSET", "hash", "f", "old"), ("RPUSH", "list", "old"), ("SADD", "sorted", 1)])
        add_ballast(link, COUNT)
    with context.serve(serve_while_loading=True, **flags) as server, loaded(server.port) as link:
        writes = [("SET", "set", "new"), ("DEL", "deleted"), ("PEXPIRE", "expired", 1), ("HDEL", "hash", "f"),
                  ("MULTI",), ("DEL", "queued"), ("EXEC",), ("SORT", "sorted")]
        refused = [("GET", "job:1"), ("RPUSH", "list", "new"), ("BZPOPMIN", "jobs", 0.01), ("KEYS", "k*"), ("EVAL", "return 1", 0)]
        replies = frames(link, [*writes, *refused, ("GET", "kept"), ("INFO", "persistence")])
        require(not any(one.startswith(b"-") for one in replies[:len(writes)]), replies)
        # On a busy machine this client can come too late.
        if decode(replies[-2]) is None:
            require(all(one.startswith(b"-LOADING") for one in replies[len(writes):-2]), replies)
        context.note(f"the writes came {'before' if decode(replies[-2]) is None else 'after'} their keys")
    with context.serve(**flags) as server, loaded(server.port) as link:
        found = link.ok("MGET", "set", "deleted", "expired", "queued", "kept", "job:1")
        require(found == [b"new", None, None, None, b"old", b"old"], found)
        require(link.ok("DBSIZE") == COUNT + 5, "keys are missing, or have come back")


@check(timeout=90, **ONCE)
def a_snapshot_with_changes_ends_the_same(context):
    """It was written while keys were replaced, deleted and edited."""
    folder, saved = tempfile.mkdtemp(), threading.Event()

    def change(port):
        with Connection(port, 60) as link:
            for turn in range(2_000):
                send_all(link, [("SET", f"key:{turn % 50}", turn), ("DEL", f"key:{100 + turn}"), ("APPEND", "long", turn),
                                *adding("list", "list:3000:60", [turn], 60), ("SET", "replaced", f"{turn:x>30000}")])
                if saved.is_set():
                    return

    with crashing(context, snapshot_dir=folder) as server, loaded(server.port) as link:
        fill(link, 4_000)
        (writer := threading.Thread(target=change, args=(server.port,))).start()
        link.ok("SAVE")
        saved.set()
        writer.join()
    with crashing(context, snapshot_dir=folder) as server, loaded(server.port):
        want = state(server.port)
    with crashing(context, snapshot_dir=folder, shards=3, serve_while_loading=True) as server, loaded(server.port) as link:
        wait_until(lambda: not is_loading(link), 60, "it has loaded all")
        require_same(want, state(server.port), "read from its end")


@check(timeout=60, **ONCE)
def a_hash_whose_fields_have_expired_is_never_seen(context):
    """The newest keys come first, and the ballast keeps the server loading."""
    folder, hashes = tempfile.mkdtemp(), [f"hash:{number}" for number in range(100)]
    with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
        add_ballast(link, COUNT)
        send_all(link, [("HSET", "mixed", "lasting", "v"), *(("HSETEX", key, "PX", 1_500, "FIELDS", 1, "f", "v") for key in ("mixed", *hashes))])
    time.sleep(1.5)
    with context.serve(snapshot_dir=folder, serve_while_loading=True) as server, loaded(server.port) as link:
        while is_loading(link):
            require(link.ok("EXISTS", *hashes) == 0, "hashes exist without fields")
        require(link.ok("HKEYS", "mixed") == [b"lasting"] and link.ok("DBSIZE") == COUNT + 1, "other keys are left than expected")


@check(timeout=90, **ONCE)
def protected_keys_are_loaded_first_into_less_memory(context):
    flags, jobs = {"snapshot_dir": tempfile.mkdtemp(), "shares": "jobs PREFIX job: POLICY noeviction MAX 80%"}, [f"job:{number}" for number in range(6_000)]
    with context.serve(**flags, max_memory="256MiB") as server, loaded(server.port) as link:
        send_all(link, [*(("SET", job, os.urandom(4_000)) for job in jobs), *(("SETRANGE", f"page:{number}", 14 << 20, 1) for number in range(6))])
    with context.serve(**flags, max_memory="40MiB", serve_while_loading=True) as server, loaded(server.port) as link:
        require(link.call("EXISTS", *jobs) == len(jobs), "jobs are missing")
