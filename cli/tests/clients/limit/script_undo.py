"""A script that runs out of memory loses nothing: its writes are undone, from the first stored data that it got."""

import random

from checks import check
from cluster import Cluster
from harness import require, wait_until
from limit.conservation import ONCE, SCRIPT, has_error, in_transaction, pad
from limit.full_memory import pipeline
from resp import Connection

FAILING = SCRIPT.replace("return replies", "return string.rep('x', 2^30)")
# Keys begin with `@`, and N is a small number.
WRITES = """GETDEL @text; GETSET @text N; SET @text N EX 9000; APPEND @text more; APPEND @new N; SETRANGE @text N xy;
    SETBIT @text 99999 1; BITFIELD @text SET u8 N 7 SET u8 800 7; INCR @number; INCRBYFLOAT @number 0.5; PFADD @new N;
    MSET @text N @list N; GETEX @text PXAT 1; EXPIRE @set 7000; PERSIST @list; PEXPIRE @hash 0; DEL @zset @stream;
    RENAME @list @new; RENAME @text @set; COPY @hash @new REPLACE; LPOP @list N; RPOP @list 999; LPUSH @list N N;
    LTRIM @list N -3; LREM @list 0 N; LSET @list N x; LINSERT @list AFTER N x; LMOVE @list @new LEFT RIGHT;
    SORT @list STORE @list; SPOP @set N; SADD @set xN; SMOVE @set @new N; SINTERSTORE @set @set @new; ZPOPMIN @zset N;
    ZADD @zset 7 N 8 N; ZREMRANGEBYRANK @zset N -1; ZUNIONSTORE @zset 2 @zset @set; HSET @hash N x N y; HDEL @hash N;
    HGETDEL @hash FIELDS 1 1; HEXPIRE @hash 8000 FIELDS 1 N; HPERSIST @hash FIELDS 1 1; XADD @stream MAXLEN N * f v;
    XDEL @stream N; XREADGROUP GROUP g c COUNT N STREAMS @stream >; XACK @stream g 1; XGROUP DESTROY @stream g"""
READS = """GET @text; GET @number; EXISTS @new; LRANGE @list 0 -1; SORT_RO @set ALPHA; ZRANGE @zset 0 -1 WITHSCORES;
    HLEN @hash; HMGET @hash 1 2 3 4 5; HEXPIRETIME @hash FIELDS 5 1 2 3 4 5; XINFO STREAM @stream FULL COUNT 0"""
NAMES = ("text", "number", "list", "set", "zset", "hash", "stream")


def commands_of(text, tag):
    return [one.replace("@", tag).split() for one in text.split(";")]


def fill(link, tag, count):
    adds = "APPEND @text some-text-N; INCR @number; RPUSH @list N; SADD @set N; ZADD @zset N N; HSET @hash N v; XADD @stream N f v"
    ends = """EXPIRE @list 50000; EXPIRE @text 50000; HEXPIRE @hash 900 FIELDS 1 1; XGROUP CREATE @stream g 0;
        XREADGROUP GROUP g c COUNT 2 STREAMS @stream >"""
    text = ";".join(adds.replace(" N", f" {number}") for number in range(1, count + 1))
    require(not has_error(pipeline(link, [("FLUSHALL",), *commands_of(f"{text};{ends}", tag)])), "the keys are made")


def state_of(link, tag):
    ttls = pipeline(link, [("TTL", tag + name) for name in NAMES])
    return pipeline(link, commands_of(READS, tag)), [round(ttl, -3) for ttl in ttls]


def fail_after_writes(link, tag, generator, after_each):
    writes = commands_of(WRITES, tag)
    for chosen in [[one] for one in writes] + [generator.choices(writes, k=5) for _ in range(100)]:
        chosen = [[generator.randint(1, 5) if word == "N" else word for word in one] for one in chosen]
        words = [word for one in [("GET", f"{tag}number"), *chosen] for word in (len(one), *one)]
        reply = link.call("EVAL", FAILING.replace("redis.call", "redis.pcall"), 1, f"{tag}number", *words)
        require("not enough memory" in reply, f"{chosen}: {reply}")
        after_each(chosen)


@check(timeout=60, **ONCE)
def each_write_is_undone(context):
    with context.serve() as server, Connection(server.port) as link:
        for count in (6, 600):
            fill(link, "", count)
            before = state_of(link, "")

            def compare(writes, before=before):
                require(state_of(link, "") == before, f"not undone: {writes}")

            fail_after_writes(link, "", random.Random(context.seed), compare)


@check(timeout=60, **ONCE)
def a_replica_follows_an_undo(context):
    with Cluster(context, 2) as cluster, cluster.nodes[0].connect() as link, cluster.nodes[0].connect() as replica:
        tag = f"{{{cluster.key_of(cluster.nodes[1])}}}"
        fill(link, tag, 600)
        before = state_of(link, tag)
        replica.ok("READONLY")

        def compare(writes):
            require(link.ok("WAIT", 1, 5_000) == 1 and state_of(replica, tag) == before, f"the replica after {writes}")

        fail_after_writes(link, tag, random.Random(context.seed), compare)


@check(timeout=60, **{**ONCE, "shards": (1,)})
def an_edit_that_was_not_stored_is_not_undone(context):
    """A small collection is edited in a copy, for which memory may lack in the end."""
    with context.serve(max_memory="16MiB", eviction="noeviction", compression="off") as server, Connection(server.port) as link:
        keys, refused_count = [f"stream:{number}" for number in range(100)], 0
        for number, key in enumerate(keys):
            adds = "; ".join(f"XADD @ {entry} f v" for entry in range(1, 6 + number % 16))
            pipeline(link, commands_of(f"{adds}; XGROUP CREATE @ g 0; XREADGROUP GROUP g c COUNT 5 STREAMS @ >; XDEL @ 2", key))
        pipeline(link, [("SET", number, "x" * 200) for number in range(70_000)])
        pipeline(link, [("RENAME", number, f"{number:0900}") for number in range(6_000)])
        claims = ["XAUTOCLAIM @ g NAME 0 0", "XREADGROUP GROUP g c STREAMS @ 0; XCLAIM @ g NAME 0 1", "XCLAIM @ g NAME 0 1 LASTID 99"]
        for number, key in enumerate(keys):
            reads = commands_of("XPENDING @ g; XINFO GROUPS @", key)
            commands, before = commands_of(claims[number % 3].replace("NAME", "w" * 300), key), pipeline(link, reads)
            if has_error(link.call("EVAL", SCRIPT, 1, key, *(word for one in commands for word in (len(one), *one)))):
                refused_count += 1
                require(pipeline(link, reads) == before, f"{claims[number % 3]} has changed the stream")
        require(refused_count > 50, f"only {refused_count} are refused")


def fail_after_swaps(link):
    """Each database has a list of the same name, and the script pops from them between its swaps."""
    for index in (2, 1, 0):
        pipeline(link, [("SELECT", index), ("RPUSH", "jobs", *(f"{index}{job}" for job in "abc"))])
    writes = "LPOP jobs; SWAPDB 0 1; LPOP jobs; SET new 1; SWAPDB 2 0; DEL jobs; SWAPDB 1 5; SELECT 5; LPOP jobs"
    reply = link.call("EVAL", FAILING, 0, *(word for one in commands_of(writes, "") for word in (len(one), *one)))
    require("not enough memory" in reply, f"it fails: {reply}")


def require_unswapped(link):
    for index in range(6):
        jobs = [f"{index}{job}".encode() for job in "abc" if index < 3]
        found = pipeline(link, [("SELECT", index), ("LRANGE", "jobs", 0, -1), ("EXISTS", "new")])
        require(found[1:] == [jobs, 0], f"database {index} has {found[1:]}")


@check(timeout=60, **ONCE)
def swaps_are_undone(context):
    with context.serve() as server, Connection(server.port) as link:
        fail_after_swaps(link)
        require_unswapped(link)


def fail_after_writes_to_stale_values(link, tag):
    """Returns the keys. Each has an expired value in its grace time, which one caller is computing anew."""
    writes = "SET @ new; DEL @; APPEND @ new; INCR @; RPUSH @ new; HSET @ new 1; SETITEM @ new; GUARD @ RENEW 0; COPY TAGother @"
    keys = []
    link.ok("SET", f"{tag}other", 1)
    for number, write in enumerate(writes.replace("TAG", tag).split(";")):
        keys.append(key := f"{tag}{number}")
        link.ok("SETITEM", key, "old", "PX", 1, "GRACE", 600_000)
        wait_until(lambda key=key: not link.ok("EXISTS", key), 5, "it expires")
        require(link.ok("GUARD", key, "LOCK", 600_000)[0] == b"compute", "a caller is chosen")
        words = [word for one in commands_of(f"GET {tag}other; {write}", key) for word in (len(one), *one)]
        reply = link.call("EVAL", FAILING, 1, key, *words)
        require("not enough memory" in reply, f"{write}: {reply}")
    return keys


def require_stale(link, keys):
    for key in keys:
        state, *_, value = link.ok("GUARD", key, "WAIT", 1)
        require((state, value, link.ok("EXISTS", key)) == (b"stale", b"old", 0), f"{key} is {state}, with {value}")


@check(timeout=60, **ONCE)
def a_stale_value_and_its_lock_are_put_back(context):
    with context.serve() as server, Connection(server.port) as link:
        require_stale(link, fail_after_writes_to_stale_values(link, ""))


@check(timeout=60, **ONCE)
def stale_values_leave_the_undo_log_to_live_ones(context):
    keys = [f"stale:{number}" for number in range(1_000)]
    with context.serve() as server, Connection(server.port) as link:
        pipeline(link, [("SET", "live", "old"), *(("SETITEM", key, "x" * 1_000, "PX", 1, "GRACE", 600_000) for key in keys)])
        wait_until(lambda: not link.ok("EXISTS", *keys), 5, "they expire")
        write = ("MSET", *(word for key in (*keys, "live") for word in (key, "new")))
        reply = link.call("EVAL", FAILING, 0, 2, "GET", "live", len(write), *write)
        require("not enough memory" in reply, f"it fails: {reply}")
        require(pipeline(link, [("GET", "live"), ("EXISTS", *keys)]) == [b"old", 0], "the MSET is not undone")


@check(timeout=60, **ONCE)
def a_replica_gets_a_stale_value_back(context):
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as link:
        keys = fail_after_writes_to_stale_values(link, f"{{{cluster.key_of(cluster.nodes[1])}}}")
        require(link.ok("WAIT", 1, 5_000) == 1, "the replica has the undo")
        cluster.nodes[1].kill()
        wait_until(lambda: not has_error(link.call("EXISTS", keys[0])), 30, "the replica takes over")
        require_stale(link, keys)


@check(timeout=60, **ONCE)
def a_job_stays_if_a_later_read_is_refused(context):
    script = "local job = redis.call('lpop', KEYS[1]) return {job, redis.call('lrange', KEYS[2], 0, -1)}"
    take = ("EVAL", script, 2, "jobs", "big")
    with context.serve(max_memory="32MiB", eviction="noeviction") as server, Connection(server.port) as link:
        pipeline(link, [("RPUSH", "jobs", "job"), *[("RPUSH", "big", "e" * 10_000)] * 3_500])
        require("OOM" in link.call(*take), "the read is refused")
        require(has_error(in_transaction(link, [take, ("DEL", "jobs")], ())), "also in a transaction")
        require(link.ok("LRANGE", "jobs", 0, -1) == [b"job"], "the job is lost")
        require("mistake" in link.call("EVAL", "redis.call('lpop', KEYS[1]) error('mistake')", 1, "jobs"), "it fails")
        require(link.ok("LLEN", "jobs") == 0, "other errors undo nothing, as in Redis")


@check(timeout=60, **ONCE)
def batches_that_outgrow_a_script_are_put_back(context):
    """It takes the jobs a few at a time, so nothing can be refused in advance."""
    batches = (
        "local batch = {redis.call('lpop', KEYS[1])}",
        "local batch = redis.call('lpop', KEYS[1], 1000) redis.call('incr', KEYS[2])",
        "local batch = redis.call('lrange', KEYS[1], 0, 99) redis.call('ltrim', KEYS[1], 100, -1)",
    )
    jobs = [b"%01000d" % number for number in range(12_000)]
    for batch in batches:
        script = f"""local all = {{}}
            while #all < tonumber(ARGV[1]) do {batch} for _, job in ipairs(batch) do all[#all + 1] = job end end
            return all"""
        with context.serve(max_memory="32MiB", eviction="noeviction") as server, Connection(server.port) as link:
            pipeline(link, [("RPUSH", "jobs", job) for job in jobs])
            pad(link, "", range(2_000))
            require("memory" in link.call("EVAL", script, 2, "jobs", "count", len(jobs)), "it exceeds its limit")
            taken = [job for _ in range(6) for job in link.ok("EVAL", script, 2, "jobs", "count", 2_000)]
            require(taken == jobs, f"jobs are lost by: {batch}")


@check(timeout=60, **ONCE)
def counters_beside_short_jobs_are_undone(context):
    script = """local all = {}
        for n = 1, 150000 do
            all[n] = redis.call('lpop', 'jobs') redis.call('incr', 'count') redis.call('hincrby', 'counts', 'jobs', 1)
        end
        return all"""
    with context.serve(max_memory="32MiB") as server, Connection(server.port, timeout=30) as link:
        pipeline(link, [("RPUSH", "jobs", *range(first, first + 1_000)) for first in range(0, 150_000, 1_000)])
        require("memory" in link.call("EVAL", script, 0), "it exceeds its limit")
        require(link.ok("LLEN", "jobs") == 150_000 and link.ok("DBSIZE") == 1, "it was undone only in part")


@check(timeout=60, **ONCE)
def many_writes_are_undone_while_memory_is_free(context):
    for take in ("redis.call('lpop', 'jobs')", "redis.call('lindex', 'jobs', 0) redis.call('ltrim', 'jobs', 1, -1)"):
        for write in ("redis.call('del', 'pad:' .. n)", "for i = 1, 50 do redis.call('set', n .. ':' .. i, 1) end"):
            with context.serve(max_memory="128MiB") as server, Connection(server.port) as link:
                link.ok("RPUSH", "jobs", "job")
                pad(link, "", range(600))
                script = f"local job = {take} for n = 0, 599 do {write} end return string.rep(job, 2^30)"
                require("not enough memory" in link.call("EVAL", script, 0), "it exceeds its limit")
                found = pipeline(link, [("LLEN", "jobs"), ("DBSIZE",)])
                require(found == [1, 601], f"{found} after: {script}")


@check(timeout=60, **ONCE)
def the_undo_log_takes_no_memory_that_keys_need(context):
    script = "redis.call('lpop', 'jobs') for n = 0, 1499 do redis.call('setrange', 'pad:' .. n, 0, ARGV[1]) end"
    with context.serve(max_memory="32MiB") as server, Connection(server.port) as link:
        link.ok("RPUSH", "jobs", "job")
        pipeline(link, [("SET", f"pad:{n}", random.randbytes(15_000)) for n in range(1_500)])
        link.ok("EVAL", script, 0, random.randbytes(15_000))
        require(link.ok("DBSIZE") == 1_500, "keys were evicted")


@check(timeout=60, **ONCE)
def a_large_key_that_was_not_read_stays_as_it_is(context):
    with context.serve() as server, Connection(server.port) as link:
        pipeline(link, [("RPUSH", "jobs", "job"), ("SETRANGE", "big", 900_000, "b")])
        link.call("EVAL", FAILING, 0, 2, "LPOP", "jobs", 3, "RENAME", "big", "moved")
        require(sorted(link.ok("KEYS", "*")) == [b"jobs", b"moved"], "the pop is undone, and the rename is not")
        link.call("EVAL", FAILING, 0, 2, "LPOP", "jobs", 3, "RENAME", "moved", "jobs")
        require(link.call("STRLEN", "jobs") == 900_001, "an undo has overwritten the large value")


@check(timeout=60, **ONCE)
def a_copy_stays_if_its_source_is_gone_for_good(context):
    with context.serve() as server, Connection(server.port) as link:
        for copy in (("COPY", "big", "moved"), ("BITOP", "OR", "moved", "big")):
            pipeline(link, [("FLUSHALL",), ("SET", "other", 1), ("SETRANGE", "big", 900_000, "b")])
            reply = link.call("EVAL", FAILING, 0, 2, "GET", "other", len(copy), *copy, 2, "DEL", "big")
            require("not enough memory" in reply, f"it fails: {reply}")
            require(link.call("STRLEN", "moved") == 900_001, f"the value is lost after {copy}")


def fail_after_reading_and_deleting(link, use):
    """Returns the lengths of `jobs`, `big` and `moved`."""
    script = f"""redis.call('lpop', 'jobs')
        for n = 0, 899 do local element = redis.call('lindex', 'big', n) {use} end
        redis.call('del', 'big') return string.rep('x', 2^30)"""
    pipeline(link, [("RPUSH", "jobs", "job"), *[("RPUSH", "big", b"%010000d" % n) for n in range(900)]])
    require("not enough memory" in link.call("EVAL", script, 0), "it exceeds its limit")
    return pipeline(link, [("LLEN", key) for key in ("jobs", "big", "moved")])


@check(timeout=60, **ONCE)
def a_copy_made_in_lua_stays_if_its_source_is_gone_for_good(context):
    with context.serve() as server, Connection(server.port) as link:
        found = fail_after_reading_and_deleting(link, "")
        require(found[0] == 1, f"the job is lost although nothing was copied: {found}")
        link.ok("FLUSHALL")
        found = fail_after_reading_and_deleting(link, "redis.call('rpush', 'moved', element)")
        require(sum(found[1:]) == 900, f"the list is lost: {found}")


@check(timeout=60, **ONCE)
def what_is_stored_stays_if_it_may_be_the_only_copy(context):
    with context.serve() as server, Connection(server.port) as link:
        for text in (
            "LPOP jobs; GETRANGE big 0 9; SET kept part; DEL big", "GETRANGE big 0 9; DEL big; SET kept part; LPOP jobs",
            "GETRANGE big 0 9; RENAME big other; SET kept part; DEL other", "LPOP jobs; FLUSHDB; SET kept job",
            "LPOP jobs; GETRANGE big 0 9; RPUSH kept part; EXPIRE kept 100; DEL big",
        ):
            pipeline(link, [("FLUSHALL",), ("RPUSH", "jobs", "job"), ("SETRANGE", "big", 900_000, "b")])
            reply = link.call("EVAL", FAILING, 0, *(word for one in commands_of(text, "") for word in (len(one), *one)))
            require("not enough memory" in reply, f"it fails: {reply}")
            require(link.call("EXISTS", "kept") == 1, f"the only copy is lost after {text}")
            require(link.call("LLEN", "jobs") == ("FLUSHDB" not in text), f"the job is not put back after {text}")


@check(timeout=60, **ONCE)
def a_job_stays_if_the_key_that_is_gone_was_not_copied(context):
    writes = commands_of("LPOP jobs; STRLEN big; SUNIONSTORE all some none; DEL big", "")
    with context.serve() as server, Connection(server.port) as link:
        pipeline(link, [("RPUSH", "jobs", "job"), ("SADD", "some", 1), ("SETRANGE", "big", 900_000, "b")])
        reply = link.call("EVAL", FAILING, 0, *(word for one in writes for word in (len(one), *one)))
        require("not enough memory" in reply, f"it fails: {reply}")
        found = pipeline(link, [("LLEN", "jobs"), ("SCARD", "some"), ("EXISTS", "all")])
        require(found == [1, 1, 0], f"not undone: {found}")


@check(timeout=60, **ONCE)
def a_script_that_keeps_nothing_drains_a_full_server(context):
    for script in (
        "while redis.call('lpop', 'jobs') do end",
        "while redis.call('lpop', 'jobs', 200) do end",
        "while #redis.call('lrange', 'jobs', 0, 199) > 0 do redis.call('ltrim', 'jobs', 200, -1) end",
    ):
        with context.serve(max_memory="48MiB", eviction="noeviction") as server, Connection(server.port, timeout=30) as link:
            pipeline(link, [("RPUSH", "jobs", b"%010000d" % number) for number in range(5_200)])
            require(link.call("EVAL", script, 0) is None and link.ok("DBSIZE") == 0, f"jobs are left by: {script}")
