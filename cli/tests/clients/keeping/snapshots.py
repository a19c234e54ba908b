"""One server's snapshots: restarts, crashes, damaged files and failing disks."""

import contextlib
import itertools
import os
import pathlib
import random
import resource
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.error
import urllib.request

from checks import check
from granted import mocking
from harness import Server, require, wait_until
from keeping.data import fill, frames, loaded, require_same, send_all, state
from redis_py import equal
from resp import Connection, encode

HERE = pathlib.Path(__file__).parent
ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
NOT_SAVED = 5


@contextlib.contextmanager
def crashing(context, **options):
    """A server that is killed at the end."""
    server = Server.start(context.server, **{"shards": 2, "max_memory": "256MiB", **options})
    try:
        yield server
    finally:
        server.kill()


@check(timeout=60, **ONCE)
def a_restart_keeps_all(context):
    """By SIGTERM and SHUTDOWN, with other numbers of shards, and by both kinds of file I/O."""
    folder = tempfile.mkdtemp()
    with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
        fill(link, 2_000)
        want = state(server.port)
        link.ok("SET", "brief", "x", "PX", 300)
    time.sleep(0.3)
    require(os.stat(f"{folder}/cache.snapshot").st_mode & 0o077 == 0, "others can read the snapshot")
    with crashing(context, snapshot_dir=folder, shards=3, io="epoll") as server, loaded(server.port) as link:
        require_same(want, state(server.port), "with three shards")
        link.send(encode("SHUTDOWN"))
        require(server.wait(15) == 0, server.log_tail())
    with context.serve(snapshot_dir=folder, shards=1) as server, loaded(server.port) as link:
        require_same(want, state(server.port), "with one shard")
        require(link.call("FCALL", "answer", 0) == 42, "the library is gone")


@check(timeout=30, **ONCE)
def a_hash_whose_fields_expired_meanwhile_is_gone(context):
    folder = tempfile.mkdtemp()
    with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
        send_all(link, (("HSETEX", number, "PX", 1_500, "FIELDS", 1, "f", "v") for number in range(20_000)))
    time.sleep(1.5)
    with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
        equal(link.ok("DBSIZE"), 0, "hashes without fields")


@check(timeout=30, **ONCE)
def many_snapshots_leave_nothing_open(context):
    """A server with --snapshot-every writes thousands."""
    with context.serve(snapshot_dir=tempfile.mkdtemp()) as server, loaded(server.port) as link:
        counts = [link.ok("SAVE") and len(os.listdir(f"/proc/{server.pid}/fd")) for _ in range(30)]
        require(counts[-1] < counts[0] + 10, f"descriptors: {counts}")


@check(timeout=30, **ONCE)
def a_backup_script_finds_the_file(context):
    """By the parameters of Redis."""
    with context.serve(snapshot_dir="") as server, loaded(server.port) as link:
        link.ok("CONFIG", "SET", "save", "")
        require("--snapshot-dir" in str(link.call("CONFIG", "SET", "save", "60 1")), "an OK without effect")
    with context.serve(snapshot_dir=tempfile.mkdtemp()) as server, loaded(server.port) as link:
        path = os.path.join(*(link.call("CONFIG", "GET", name)[1] for name in ("dir", "dbfilename")))
        for wrong in ("60", "0 1", "60 x"):
            require("Invalid save" in str(link.call("CONFIG", "SET", "save", wrong)), wrong)
        link.ok("CONFIG", "SET", "save", "3600 1 1 100")
        equal(link.call("CONFIG", "GET", "save"), [b"save", b"1 0"], "the period")
        wait_until(lambda: os.path.exists(path), 10, "a regular snapshot")
        link.ok("CONFIG", "SET", "save", "")
        link.ok("SAVE")
        equal(link.call("EVAL", "return redis.call('lastsave')", 0), link.call("LASTSAVE"), "LASTSAVE in a script")
        os.remove(path)
        time.sleep(1.5)
        require(not os.path.exists(path), "the regular snapshots go on")


@check(timeout=30, **ONCE)
def the_first_format_loads(context):
    """The file was written by two shards after `fill_as_the_sample`. It must never be written again."""
    folder = tempfile.mkdtemp()
    shutil.copy(HERE / "format-1.snapshot", f"{folder}/cache.snapshot")
    with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link, context.serve() as twin:
        with Connection(twin.port) as other:
            fill_as_the_sample(other)
        require_same(state(twin.port), state(server.port), "format 1")
        require(link.call("FCALL", "answer", 0) == 42, "the library is gone")


def fill_as_the_sample(link):
    fill(link, 20, large=50)
    send_all(link, [("DEL", "long", "bits", *link.ok("KEYS", "*:9000"), *link.ok("KEYS", "[lsz]*:600:0"))])
    year_2100_ms = 4_102_444_800_000
    send_all(link, [("PEXPIREAT", key, year_2100_ms, "XX") for key in link.ok("KEYS", "*")])
    send_all(link, [("HPEXPIREAT", f"hash:{name}", year_2100_ms, "FIELDS", 1, 1) for name in ("5:9", "50:60")])


@check(timeout=100, **ONCE)
def killed_while_saving(context):
    """Jobs move between lists of all shards meanwhile. After each start every job is in exactly one."""
    folder, rng, jobs_count = tempfile.mkdtemp(), random.Random(context.seed), 20_000
    lists, rounds = [f"jobs{number}" for number in range(8)], 150 if context.long else 4
    torn_count, generations = 0, set()
    with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
        send_all(link, (("RPUSH", lists[job % 8], f"{job:060}") for job in range(jobs_count)))
        send_all(link, (("SET", number, "x" * 200) for number in range(20_000)))
    for generation in range(rounds + 1):
        with crashing(context, snapshot_dir=folder) as server, loaded(server.port) as link:
            jobs = sorted(int(job) for name in lists for job in link.ok("LRANGE", name, 0, -1))
            require(jobs == list(range(jobs_count)), f"{len(jobs)} jobs, {len(set(jobs))} different:\n{server.log_tail()}")
            require(link.ok("EXISTS", *range(20_000)) == 20_000, "keys are missing")
            generations.add(link.ok("GET", "generation"))
            link.ok("SET", "generation", generation)
            started = time.monotonic()
            link.ok("SAVE")
            end = time.monotonic() + rng.uniform(0, 2) * (time.monotonic() - started)
            while time.monotonic() < end:
                link.ok("BGSAVE", "SCHEDULE")
                send_all(link, (("LMOVE", *rng.sample(lists, 2), "LEFT", "RIGHT") for _ in range(20)))
        torn_count += os.path.exists(f"{folder}/cache.snapshot.new")
    require(len(generations) == rounds + 1, "a snapshot that SAVE had confirmed was lost")
    context.note(f"{rounds + 1} kills, {torn_count} of them within a snapshot")


@check(timeout=30, **ONCE)
def old_and_damaged_files_are_left_alone(context):
    folder = tempfile.mkdtemp()
    path = pathlib.Path(folder, "cache.snapshot")
    with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
        send_all(link, (("SET", number, "x" * 200) for number in range(5_000)))
    whole = path.read_bytes()

    def start(count, text, **options):
        with crashing(context, snapshot_dir=folder, **options) as server, loaded(server.port) as link:
            require(link.ok("DBSIZE") == count and text in server.log_tail(), server.log_tail())

    start(5_000, "loaded 5000", snapshot_max_age=0)
    start(0, "writes may have followed it", snapshot_max_age=0)
    start(5_000, "keys that were deleted since then come back")
    middle = len(whole) // 2
    for content, text in ((whole[:middle], "its end is missing"), (b"REDIS0012" * 9, "not a snapshot of Fulmar"),
                          (whole[:8] + b"\x63" + whole[9:], "format version 99"),
                          (whole[:middle] + b"!" + whole[middle + 1:], "damaged at byte")):
        path.write_bytes(content)
        start(0, text)
        require(path.read_bytes() == content, "the file was changed")
    with context.serve(snapshot_dir=folder) as server:
        loaded(server.port).close()
    require(pathlib.Path(f"{path}.refused").read_bytes() == content, "the refused file was not kept")


@check(timeout=30, **ONCE)
def a_failing_disk_stops_nothing(context):
    """A limit on the size of files stands for a full disk, and a file in the folder's place for one that can't be used."""
    def limit_files():
        resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))

    folder = tempfile.mkdtemp()
    with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
        link.ok("SET", "kept", 1)
    for options in ({"snapshot_dir": folder, "preexec": limit_files}, {"snapshot_dir": f"{folder}/cache.snapshot/in"}):
        with crashing(context, **options) as server, loaded(server.port) as link:
            send_all(link, (("SET", number, "x" * 1_000) for number in range(3_000)))
            require(all(one.startswith(b"-ERR") for one in frames(link, [("SAVE",), ("SHUTDOWN",)])), "they succeeded")
            held = subprocess.run(["ls", "-l", f"/proc/{server.pid}/fd"], capture_output=True, text=True, check=False).stdout
            require("cache.snapshot.new" not in held, "the failed file is still open, and keeps the disk full")
            require(b"rdb_last_bgsave_status:err" in link.ok("INFO", "persistence"), "INFO hides it")
            require(link.ok("STRLEN", 7) == 1_000 and "cannot save a snapshot" in server.log_tail(), server.log_tail())
            link.close()
            server.signal(signal.SIGTERM)
            require(server.wait(15) == NOT_SAVED, server.log_tail())
    require(sorted(os.listdir(folder)) == ["cache.snapshot", "cache.snapshot.used"], f"left: {os.listdir(folder)}")
    with context.serve(snapshot_dir=folder) as server, loaded(server.port) as link:
        require(link.ok("KEYS", "*") == [b"kept"], "the previous snapshot is gone")


def injecting(path, call, fault):
    return ["strace", "-D", "-f", "-o", "/dev/null", "--seccomp-bpf", "-P", path, "-e", f"trace={call}", "-e", f"inject={call}:{fault}"]


def delayed(folder, call, micros, when="1+"):
    return injecting(f"{folder}/cache.snapshot" + ("" if call == "pread64" else ".new"), call, f"delay_enter={micros}:when={when}")


@check(timeout=60, **ONCE)
def no_fault_of_the_disk_or_the_clock_makes_a_used_snapshot_fresh(context):
    for fault in "the mark is not written", "the mark is not read", "the clock was ahead":
        folder = tempfile.mkdtemp()
        options, used = {"snapshot_dir": folder, "snapshot_max_age": 1}, f"{folder}/cache.snapshot.used"
        with context.serve(**options) as server, loaded(server.port) as link:
            link.ok("SET", "deleted", 1)
        wrapper = injecting(f"{used}.new", "write", "error=ENOSPC") if fault == "the mark is not written" else ()
        time.sleep(1)
        with crashing(context, **options, wrapper=wrapper) as server, loaded(server.port) as link:
            had_key = link.ok("DEL", "deleted")
        if fault == "the clock was ahead":
            pathlib.Path(folder, "cache.snapshot.current").write_text(f"{pathlib.Path(used).read_text().strip()} {1 << 42}\n")
        wrapper = injecting(used, "openat", "error=EIO:when=1") if fault == "the mark is not read" else ()
        with crashing(context, **options, wrapper=wrapper) as server, loaded(server.port) as link:
            require(not (had_key and link.ok("EXISTS", "deleted")), f"{fault}: the deleted key is back")


@check(timeout=30, **ONCE)
def a_failed_rename_or_sync_leaves_one_snapshot(context):
    folder = tempfile.mkdtemp()
    with crashing(context, snapshot_dir=folder, wrapper=injecting(folder, "fsync", "error=EINVAL")) as server, loaded(server.port) as link:
        for command in ("SET", "short", 1), ("SET", "long", "x" * 3_000_000), ("SAVE",), ("SAVE",):
            link.ok(*command)
    # It can't load the long value, so it must keep the file.
    wrapper = injecting(f"{folder}/cache.snapshot.new", "rename,renameat,renameat2", "error=ENOSPC")
    with crashing(context, snapshot_dir=folder, max_value_size="1MiB", wrapper=wrapper) as server, loaded(server.port) as link:
        require("No space left" in str(link.call("SAVE")), server.log_tail())
    with crashing(context, snapshot_dir=folder) as server, loaded(server.port) as link:
        equal(link.ok("DBSIZE"), 2, "the keys")


@check(timeout=30, **ONCE)
def a_full_or_read_only_file_system_is_named(context):
    folder = tempfile.mkdtemp()
    for option, cause in (("size=1m", "No space left"), ("ro", "Read-only file system")):
        wrapper = mocking(f"mount -o remount,{option} {folder}", folder)
        with crashing(context, snapshot_dir=folder, wrapper=wrapper) as server, loaded(server.port) as link:
            send_all(link, (("SET", number, "x" * 1_000) for number in range(3_000)))
            require(cause in str(link.call("SAVE")) and cause in server.log_tail(), server.log_tail())
            link.ok("FLUSHALL")
            equal(link.call("SAVE") == b"OK", option != "ro", "a snapshot without keys")


@check(timeout=60, **ONCE)
def a_disk_that_hangs_fails_the_save(context):
    """The first fsync takes 35 s: of one server at a SAVE, and of another at its stop."""
    def hanging():
        folder = tempfile.mkdtemp()
        return crashing(context, snapshot_dir=folder, wrapper=delayed(folder, "fsync", 35_000_000, when="1"))

    with hanging() as server, hanging() as stopped, loaded(server.port) as link:
        loaded(stopped.port).close()
        stopped.signal(signal.SIGTERM)
        for _ in range(4):
            require("the disk has not answered" in str(link.call("SAVE")), server.log_tail())
        require("has waited 10 s for the disk" in server.log_tail(), server.log_tail())
        wait_until(lambda: link.call("SAVE") == b"OK", 20, "it saves again")
        equal(stopped.wait(20), NOT_SAVED, "the exit code")


@check(timeout=60, **ONCE)
def a_slow_disk_holds_up_no_client(context):
    """strace delays each read of the snapshot, and each fsync."""
    folder = tempfile.mkdtemp()
    with crashing(context, snapshot_dir=folder, wrapper=delayed(folder, "fsync", 2_000_000)) as server, loaded(server.port) as link:
        send_all(link, (("SET", number, "x" * 1_000) for number in range(3_000)))
        link.ok("BGSAVE")
        count = 0
        while b"rdb_bgsave_in_progress:1" in link.ok("INFO", "persistence"):
            count = link.ok("INCR", "served")
        require(count > 20 and b"rdb_saves:1" in link.ok("INFO", "persistence"), f"{count} calls\n{server.log_tail()}")
    with crashing(context, snapshot_dir=folder, wrapper=delayed(folder, "pread64", 100_000)) as server:
        with Connection(server.port) as link:
            require(str(link.call("GET", 1)).startswith("LOADING"), "it does not say LOADING")
        try:
            status = urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/-/readyz").status
        except urllib.error.HTTPError as error:
            status = error.code
        require(status == 503, f"readyz is {status}")
        with loaded(server.port) as link:
            require(link.ok("DBSIZE") >= 3_000, "keys are missing")


@check(timeout=30, **ONCE)
def saving_evicts_nothing(context):
    """Not even while the file's first bytes wait for a slow disk."""
    folder = tempfile.mkdtemp()
    options = {"snapshot_dir": folder, "max_memory": "32MiB", "wrapper": delayed(folder, "openat", 500_000)}
    with crashing(context, **options) as server, loaded(server.port) as link:
        send_all(link, (("SET", number, "x" * 1_000) for number in range(40_000)))
        time.sleep(1)
        count = link.ok("DBSIZE")
        link.ok("SAVE")
        # Shards that are still evening out their memory evict a few pages.
        require(link.ok("DBSIZE") > count - 700, f"{link.ok('DBSIZE')} of {count} keys are left")


@check(timeout=60, **ONCE)
def a_full_server_comes_back_whole(context):
    """Collections must not take more memory after loading. A script that runs at the stop is finished first."""
    options = {"snapshot_dir": tempfile.mkdtemp(), "max_memory": "32MiB", "eviction": "noeviction"}
    move = ("local job = redis.call('LPOP', KEYS[1]) local start = redis.call('TIME')[1] "
            "while redis.call('TIME')[1] - start < 3 do end redis.call('RPUSH', KEYS[1], job .. ' done')")
    with context.serve(**options) as server, loaded(server.port) as link:
        link.ok("RPUSH", "jobs", "one", "two")
        for step in itertools.count():
            names = [f"{100 * step + number:0200}" for number in range(100)]
            pairs = [word for name in names for word in (int(name), name)]
            if any(one.startswith(b"-OOM") for one in frames(link, [("HSET", "hash", *pairs), ("ZADD", "sorted", *pairs)])):
                break
        counts = link.ok("HLEN", "hash"), link.ok("ZCARD", "sorted")
    with context.serve(**options) as server, loaded(server.port) as link:
        require((link.ok("HLEN", "hash"), link.ok("ZCARD", "sorted")) == counts, server.log_tail())
        link.ok("DEL", "hash")
        link.send(encode("EVAL", move, 1, "jobs"))
        time.sleep(0.3)
    with context.serve(**options) as server, loaded(server.port) as link:
        require(link.ok("LRANGE", "jobs", 0, -1) in ([b"two", b"one done"], [b"one", b"two"]), "the script was cut")


@check(timeout=60, **ONCE)
def a_sliding_ttl_does_not_restart_a_large_key(context):
    with crashing(context, snapshot_dir=tempfile.mkdtemp()) as server, loaded(server.port) as link:
        name = "n" * 200
        send_all(link, (("HSET", name, number, "v" * 500) for number in range(20_000)))
        link.ok("BGSAVE")

        def is_done():
            send_all(link, [("HSET", name, 1, 1), ("EXPIRE", name, random.randrange(900, 9_000))] * 20)
            return b"rdb_bgsave_in_progress:0" in link.ok("INFO", "persistence")

        wait_until(is_done, 20, "the snapshot ends", interval=0)
        require(b"rdb_last_bgsave_status:ok" in link.ok("INFO", "persistence"), server.log_tail())


@check(timeout=30, **ONCE)
def protected_keys_load_at_any_age(context):
    """SAVE wrote this file long ago. It has a list of three jobs."""
    old = (HERE / "old-jobs.snapshot").read_bytes()
    for options, count in (({"eviction": "noeviction"}, 3), ({"eviction": "volatile-lru"}, 3), ({}, 0),
                           ({"eviction": "noeviction", "snapshot_max_age": 60}, 0)):
        folder = pathlib.Path(tempfile.mkdtemp())
        (folder / "cache.snapshot").write_bytes(old)
        with context.serve(snapshot_dir=str(folder), **options) as server, loaded(server.port) as link:
            equal(link.ok("LLEN", "jobs"), count, f"jobs with {options}")
        require(count or old in [file.read_bytes() for file in folder.iterdir()], "the unused file is overwritten")


@check(timeout=30, **ONCE)
def a_crash_does_not_undo_a_flush(context):
    options = {"snapshot_dir": tempfile.mkdtemp(), "snapshot_every": 900}
    with crashing(context, **options) as server, loaded(server.port) as link:
        for command in ("SET", "key", 1), ("SAVE",), ("FLUSHALL",):
            link.ok(*command)
        wait_until(lambda: b"rdb_saves:1\r" not in link.ok("INFO", "persistence"), 10, "it saves")
    with crashing(context, **options) as server, loaded(server.port) as link:
        equal(link.ok("DBSIZE"), 0, "the keys after a crash")


@check(timeout=60, **ONCE)
def an_unchanged_server_writes_none_and_its_last_stays_young(context):
    options = {"snapshot_dir": tempfile.mkdtemp(), "snapshot_every": 1, "snapshot_max_age": 4}
    file = pathlib.Path(options["snapshot_dir"], "cache.snapshot")
    with crashing(context, **options) as server, loaded(server.port) as link:
        for change in ("SET", "key", 1, "EX", 7), ("MCTOUCH", "key", "mg", "T900"), ("SWAPDB", 0, 1):
            before = file.exists() and file.stat().st_mtime_ns
            link.ok(*change)
            time.sleep(3)
            require(file.stat().st_mtime_ns != before, f"{change} is not saved")
        written = file.stat().st_mtime_ns
        time.sleep(5)
        equal(file.stat().st_mtime_ns, written, "the time of the file")
    with crashing(context, **options) as server, loaded(server.port) as link:
        equal((link.ok("SELECT", 1), link.ok("GET", "key")), (b"OK", b"1"), "after a crash")


@check(timeout=60, **ONCE)
def a_scan_outlasts_a_restart(context):
    """With more shards, as many, and fewer."""
    folder, keys = tempfile.mkdtemp(), {b"key:%d" % number for number in range(2_000)}
    cursor, found = None, []
    for shards in (2, 3, 3, 1):
        with crashing(context, snapshot_dir=folder, shards=shards) as server, loaded(server.port) as link:
            if cursor is None:
                send_all(link, [("SET", key, 1) for key in keys])
            while cursor != b"0":
                cursor, more = link.ok("SCAN", cursor or 0, "COUNT", 100)
                found += more
            equal(len(keys - set(found)), 0, f"keys missed with {shards} shards")
            cursor, found = link.ok("SCAN", 0, "COUNT", 500)
            link.ok("SAVE")
