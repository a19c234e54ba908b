"""With memory full, what went in equals what came out plus what is left."""

import collections
import contextlib
import itertools
import os
import time

from checks import check
from cluster import Cluster
from harness import require, wait_until
from limit.full_memory import pipeline
from memory import used_memory
from resp import Connection, ErrorReply, encode

ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
POLICIES = ("noeviction", "allkeys-lru", "allkeys-s3-fifo", "volatile-lru", "volatile-ttl")
ELEMENTS_COUNT = 60
# K is the key, T a target, N the number of elements, E the first, and ALL their numbers. After a `;` comes a command
# that removes what the one before it has read.
TAKERS = {
    "string": [
        "GETDEL K", "GETSET K x", "SET K x GET", "GETEX K PXAT 1", "RENAME K T", "GET K; DELEX K",
        "GET K; DELIFEQ K E", "GET K; MSET K x",
    ],
    "list": [
        "LPOP K N", "RPOP K N", "LMPOP 1 K LEFT COUNT N", "BLMPOP 1 1 K RIGHT COUNT N", "BLPOP K 1", "BRPOP K 1",
        "LMOVE K T LEFT RIGHT", "BLMOVE K T RIGHT LEFT 1", "RPOPLPUSH K T", "BRPOPLPUSH K T 1", "RENAME K T",
        "RENAMENX K T", "MOVE K 1", "SORT K ALPHA STORE K", "LINDEX K 0; LREM K 0 E", "LINDEX K 0; LSET K 0 x",
        *(f"LRANGE K 0 -1; {end}" for end in ("LTRIM K 1 0", "DEL K", "UNLINK K", "EXPIRE K 0", "PEXPIREAT K 1")),
    ],
    "set": [
        "SPOP K N", "SPOP K 40", "SMOVE K T E", "SUNIONSTORE K K", "SMEMBERS K; DEL K",
        "SORT_RO K ALPHA LIMIT 0 1; SREM K E",
    ],
    "zset": [
        "ZPOPMIN K N", "ZPOPMAX K N", "ZMPOP 1 K MIN COUNT N", "BZMPOP 1 1 K MAX COUNT N", "BZPOPMIN K 1",
        "BZPOPMAX K 1", "ZRANGESTORE K K 0 -1", "ZRANGE K 0 0; ZREM K E",
        *(f"ZRANGE K 0 -1; ZREMRANGEBY{end}" for end in ("RANK K 0 -1", "SCORE K 0 0", "LEX K - +")),
    ],
    "hash": [
        "HGETDEL K FIELDS N ALL", "HGETEX K PXAT 1 FIELDS N ALL", "HGETALL K; HDEL K ALL",
        "HVALS K; HEXPIRE K 0 FIELDS N ALL",
    ],
    "stream": ["XRANGE K - +; XTRIM K MAXLEN 0", "XRANGE K - +; XDEL K ALL", "XRANGE K - +; XADD K MAXLEN 1 * f x"],
    "group": ["XREADGROUP GROUP g c NOACK STREAMS K >", "XREADGROUP GROUP g c STREAMS K >; XACK K g ALL"],
}
# How an element with the number I is added, and how all are read.
KINDS = {
    "string": ("SET K E", "GET K"),
    "list": ("RPUSH K E", "LRANGE K 0 -1"),
    "set": ("SADD K E", "SMEMBERS K"),
    "zset": ("ZADD K 0 E", "ZRANGE K 0 -1"),
    "hash": ("HSET K I E", "HVALS K"),
    "stream": ("XADD K I f E", "XRANGE K - +"),
    "group": ("XADD K I f E", "XREADGROUP GROUP g c NOACK STREAMS K >"),
}
SCRIPT = """local replies, at = {}, 1
while ARGV[at] do
    replies[#replies + 1] = redis.call(unpack(ARGV, at + 1, at + ARGV[at]))
    at = at + ARGV[at] + 1
end
return replies"""


def spelled(text, **words):
    numbers = range(1, ELEMENTS_COUNT + 1)
    return [one for word in text.split() for one in (numbers if word == "ALL" else [words.get(word, word)])]


def leaves(reply):
    return [leaf for part in reply for leaf in leaves(part)] if isinstance(reply, list) else [reply]


def has_error(reply):
    return any(isinstance(leaf, ErrorReply) for leaf in leaves(reply))


def alone(link, commands, _keys):
    first = link.call(*commands[0])
    return [first, *([] if has_error(first) else pipeline(link, commands[1:]))]


def in_transaction(link, commands, _keys):
    return pipeline(link, [("MULTI",), *commands, ("EXEC",)])[-1]


def in_script(link, commands, keys):
    return link.call("EVAL", SCRIPT, 2, *keys, *(word for one in commands for word in (len(one), *one)))


def pad(link, tag, numbers):
    pipeline(link, [("SETRANGE", f"{tag}pad:{number}", 15_000, "p") for number in numbers])


def take_all(link, owner, tag, policy, key_bytes, limit_mib):
    """Sends each taker over `link`. `owner` leads to the server that has the keys. Returns how they ended."""
    keys, ends = (f"{tag}from", f"{tag}to"), collections.Counter()
    spare = range(key_bytes // 7_000 + 100)
    owner.ok("CONFIG", "SET", "maxmemory-policy", policy)
    pad(owner, tag, range(limit_mib * 72))
    cases = [(kind, text) for kind, texts in TAKERS.items() for text in texts if not tag or "MOVE K 1" not in text]
    if policy.startswith("allkeys") and key_bytes > limit_mib << 17:
        # The buffers for so long an argument evict the key before the command runs.
        cases.remove(("string", "GET K; DELIFEQ K E"))
    for (kind, text), way in itertools.product(cases, (alone, in_transaction, in_script)):
        count, (add, read) = 1 if kind == "string" else ELEMENTS_COUNT, KINDS[kind]
        elements = [(b"%03d" % number).ljust(key_bytes // count, b"e") for number in range(count)]
        words = {"K": keys[0], "T": keys[1], "N": count, "E": elements[0]}
        if not policy.startswith("allkeys"):
            owner.ok("DEL", *(f"{tag}pad:{number}" for number in spare))
            # Their memory comes back in steps.
            owner.ok("CONFIG", "SET", "maxmemory", f"{4 * limit_mib}mb")
        adds = [spelled(add, K=keys[0], I=number, E=one) for number, one in enumerate(elements, 1)]
        added = pipeline(owner, adds + [("XGROUP", "CREATE", keys[0], "g", 0)] * (kind == "group"))
        require(not has_error(added), f"{policy}: no room for the {kind} before {text}")
        owner.ok("CONFIG", "SET", "maxmemory", f"{limit_mib}mb")
        pad(owner, tag, spare)

        reply = way(link, [spelled(part, **words) for part in text.split(";")], keys)

        owner.ok("CONFIG", "SET", "maxmemory", f"{4 * limit_mib}mb")
        reads = [*(spelled(read, K=key) for key in keys), ("DEL", *keys)]
        left = leaves(pipeline(owner, reads if tag else [("SELECT", 1), *reads, ("SELECT", 0), *reads]))
        owner.ok("CONFIG", "SET", "maxmemory", f"{limit_mib}mb")
        what = f"{policy}, {way.__name__}, {text}: {str(reply)[:120]}"
        out = [] if "T" in text.split() else leaves(reply)
        copies = collections.Counter(left + out)
        # A read may be delivered although the removal after it is refused.
        require(all(1 <= copies[one] <= 1 + has_error(reply) for one in elements), f"lost or doubled: {what}")
        require(not has_error(reply) or "OOM" in str(reply), what)
        ends["refused" if has_error(reply) else "run"] += 1
    owner.ok("FLUSHALL")
    return dict(ends)


@check(timeout=100, **ONCE)
def each_taker_under_each_policy(context):
    """The long form adds keys that are larger than all the memory for replies."""
    for key_bytes, limit_mib in [(300_000, 32), *[(21_000_000, 96)] * context.long]:
        flags = {"max_memory": f"{limit_mib}MiB", "max_value_size": "24MiB"}
        with context.serve(**flags) as server, Connection(server.port, timeout=30) as link:
            for policy in POLICIES:
                context.note(f"{policy}, {key_bytes} bytes: {take_all(link, link, '', policy, key_bytes, limit_mib)}")


@check(timeout=100, **ONCE)
def each_taker_between_two_full_nodes(context):
    with Cluster(context, 2, replicas=0, max_memory="32MiB", eviction="noeviction") as cluster:
        near, far = (f"{{{cluster.key_of(node)}}}" for node in cluster.nodes)
        with cluster.nodes[0].connect() as link, cluster.nodes[1].connect() as owner:
            pad(link, near, range(2_400))
            context.note(str(take_all(link, owner, far, "noeviction", 300_000, 32)))


@check(timeout=60, **{**ONCE, "shards": (1,)})
def a_long_reply_evicts_next_to_nothing(context):
    """With several shards, moving memory between them would evict keys as well."""
    with context.serve(max_memory="64MiB") as server, Connection(server.port, timeout=30) as link:
        pad(link, "", range(5_000))
        pipeline(link, [("SADD", "set", "m" * 1_000), *[("RPUSH", "list", "e" * 10_000)] * 2_400])
        # A node learns at its next tick that it has a large key.
        time.sleep(0.3)
        count = link.ok("DBSIZE")
        require("OOM" in link.call("SRANDMEMBER", "set", -40_000), "a mistaken count is refused")
        require(len(link.ok("LRANGE", "list", 0, -1)) == 2_400, "a long read is sent in steps")
        require(len(link.ok("DUMP", "list")) > 24_000_000, "so is a dump")
        reply = in_transaction(link, [("LRANGE", "list", 0, -1), ("DEL", "list")], ())
        require(link.ok("LLEN", "list") == 2_400 or len(reply[0]) == 2_400, "the batch is lost")
        require(link.ok("DBSIZE") > count * 0.95, f"{link.ok('DBSIZE')} of {count} keys are left")


@check(timeout=60, **{**ONCE, "shards": (1,)})
def a_long_reply_outlives_its_key(context):
    """There is no memory to copy the reply, so it is read from the value while the client receives it."""
    elements = [b"%010000d" % number for number in range(2_200)]
    changes = ["DEL list", "SET list x", "PEXPIRE list 1", "RENAME list other", "MOVE list 1", "SWAPDB 0 1"]
    with context.serve(max_memory="96MiB") as server, Connection(server.port, timeout=30) as link:
        for change in changes:
            link.ok("FLUSHALL")
            pad(link, "", range(7_500))
            pipeline(link, [("RPUSH", "list", element) for element in elements])
            # A node learns at its next tick that it has a large key.
            time.sleep(0.3)
            with Connection(server.port, timeout=30) as reader:
                reader.send(encode("LRANGE", "list", 0, -1))
                reader.fill()
                link.ok(*change.split())
                pad(link, "later", range(500))
                require(reader.reply() == elements, f"the reply has changed by {change}")


@check(timeout=60, **ONCE)
def a_full_server_is_drained(context):
    with context.serve(max_memory="32MiB", eviction="noeviction") as server, Connection(server.port) as link:
        pipeline(link, [("XGROUP", "CREATE", "jobs", "g", 0, "MKSTREAM"), ("SADD", "set", *range(1_000))])
        while not has_error(pipeline(link, [("XADD", "jobs", "*", "f", "v" * 2_000)] * 500)):
            pass
        pipeline(link, [("SET", number, "x" * (number % 300)) for number in range(10_000)])
        for command in (("SMOVE", "set", "other", 7), ("RENAME", "set", "renamed"), ("EXPIRE", "renamed", 900)):
            link.ok(*command)
        while batch := link.ok("XREADGROUP", "GROUP", "g", "c", "COUNT", 500, "STREAMS", "jobs", ">"):
            ids = [entry[0] for entry in batch[0][1]]
            require(link.ok("XACK", "jobs", "g", *ids) == link.ok("XDEL", "jobs", *ids) == len(ids), "a batch")
        require(link.ok("XLEN", "jobs") == 0, "jobs are left")


@check(timeout=30, **ONCE)
def a_command_with_an_overlong_element_stores_none(context):
    with context.serve(max_value_size="64KiB") as server, Connection(server.port) as link:
        for text in ("HSET K a 1 b E", "HSETEX K EX 90 FIELDS 2 a 1 E 2", "SADD K a E", "ZADD K 1 a 2 E", "GEOADD K 1 1 a 2 2 E", "RPUSH K a E",
                     "XGROUP CREATE K E 0 MKSTREAM"):
            reply = link.call(*("e" * 70_000 if word == "E" else word for word in text.split()))
            require(has_error(reply) and link.ok("EXISTS", "K") == 0, f"{text}: {reply}, or the key exists")


@check(timeout=60, **ONCE)
def a_refused_command_has_changed_nothing(context):
    """These commands may use the reserve, which ends in the middle of one of them."""
    keys, numbers = range(300), range(1, 2_001)
    fields = ("FIELDS", len(numbers), *numbers)
    with contextlib.ExitStack() as stack:
        def full(*commands):
            server = stack.enter_context(context.serve(max_memory="12MiB", eviction="noeviction", compression="off"))
            link = stack.enter_context(Connection(server.port))
            for key in keys:
                pipeline(link, [(name, key, *rest) for name, *rest in commands])
                link.call("XGROUP", "CREATE", key, "g", 0)
            pipeline(link, [("SET", f"pad:{number}", "p" * 1_000) for number in range(12_000)])
            return link

        def has_consumer(key, name):
            return any(one[1] == name for one in link.ok("XINFO", "CONSUMERS", key, "g"))

        link, refused_count = full(("HSET", *(word for number in numbers for word in (number, "v")))), 0
        for key in keys:
            link.ok("WATCH", key)
            is_refused = has_error(link.call("HEXPIRE", key, 900, *fields))
            is_unchanged = pipeline(link, [("MULTI",), ("EXEC",)])[1] == []
            require(is_unchanged or not is_refused, "a refused command has aborted a WATCH")
            refused_count += is_refused
            count = sum(seconds > 0 for seconds in link.ok("HTTL", key, *fields))
            require(count == (0 if is_refused else link.ok("HLEN", key)), f"{count} fields have a TTL")
        require(0 < refused_count < len(keys), f"{refused_count} are refused")
        require(not has_error(link.call("HEXPIRE", 0, 999, *fields)), "TTLs can't be renewed")

        keys, numbers = range(600), range(1, 101)
        link, refused_count = full(*(("XADD", number, "f", "v") for number in numbers)), 0
        for key in keys:
            reply = link.call("XCLAIM", key, "g", "first", 0, *numbers, "FORCE", "JUSTID")
            refused_count += has_error(reply) or len(reply) < len(numbers)
            require(link.ok("XPENDING", key, "g")[0] == (0 if has_error(reply) else len(reply)), "entries are claimed unseen")
            require(not (has_error(reply) and has_consumer(key, b"first")), "a refused XCLAIM has created its consumer")
        require(refused_count > 0, "all are claimed")
        for key in keys:
            reply = link.call("XAUTOCLAIM", key, "g", "second", 0, 0, "JUSTID")
            owned = [entry[0] for entry in link.ok("XPENDING", key, "g", "-", "+", 100, "second")]
            left = [entry[0] for entry in link.ok("XPENDING", key, "g", "-", "+", 1, "first")]
            require(not owned if has_error(reply) else reply[:2] == [(left or [b"0-0"])[0], owned], f"{reply}, but it owns {owned}")
            require(not (has_error(reply) and has_consumer(key, b"second")), "a refused XAUTOCLAIM has created its consumer")
        for key in keys:
            reply = link.call("XREADGROUP", "GROUP", "g", "third", "STREAMS", key, ">")
            require(not (has_error(reply) and has_consumer(key, b"third")), "a refused XREADGROUP has created its consumer")


@check(timeout=60, **{**ONCE, "shards": (4,)})
def a_rename_is_whole_beside_a_script_that_takes_all_memory(context):
    """In some rounds they have different cores and shards."""
    script = """local function now() local time = redis.call('time') return time[1] + time[2] / 1e6 end
        local element, stop = string.rep('e', 8000), now() + 0.1
        while now() < stop do redis.pcall('rpush', KEYS[1], element) end
        redis.call('del', KEYS[1])"""
    with context.serve(max_memory="32MiB", eviction="noeviction") as server, Connection(server.port) as link:
        pipeline(link, [("SADD", 0, *(b"%0200d" % (first + n) for n in range(100))) for first in range(0, 25_000, 100)])
        pad(link, "", range(2_400))
        for number in range(24):
            with Connection(server.port) as other:
                other.send(encode("EVAL", script, 1, f"list:{number}"))
                time.sleep(0.01)
                reply = link.call("RENAME", number, number + 1)
                other.reply()
            if has_error(reply) and link.ok("SCARD", number) == 25_000:
                reply = link.call("RENAME", number, number + 1)
            counts = [link.ok("SCARD", key) for key in (number, number + 1)]
            require(counts == [0, 25_000], f"round {number}: {counts} members after {reply}")


@check(timeout=60, **{**ONCE, "shards": (4,)})
def a_script_gets_no_memory_that_a_rename_frees(context):
    """The names 7 and 8 belong to different shards. In some rounds the script has a third, and another core."""
    script = """local function now() local time = redis.call('time') return time[1] + time[2] / 1e6 end
        local element, stop = string.rep('e', 8000), now() + 0.15
        while now() < stop do redis.pcall('rpush', KEYS[1], element) end"""
    with context.serve(max_memory="32MiB", eviction="noeviction") as server, Connection(server.port) as link:
        pipeline(link, [("SADD", 7, *(b"%0200d" % (first + n) for n in range(100))) for first in range(0, 50_000, 100)])
        link.ok("SET", "gap", "g" * 2_000_000)
        pad(link, "", range(2_400))
        link.ok("DEL", "gap")
        for number in range(24):
            with Connection(server.port) as other:
                other.send(encode("EVAL", script, 1, f"list:{number}"))
                time.sleep(0.02)
                link.ok("RENAME", 7 + number % 2, 8 - number % 2)
                other.reply()
            used = used_memory(link)
            require(used < 33 << 20, f"round {number}: {used} bytes are used")
            link.ok("DEL", f"list:{number}")
            wait_until(lambda: used_memory(link) < 31 << 20, 5, "the list is freed")


@check(timeout=30, **ONCE)
def approximate_trimming_goes_by_bytes(context):
    with context.serve() as server, Connection(server.port) as link:
        pipeline(link, [("XADD", "frames", "MAXLEN", "~", 10, "*", "f", "v" * 70_000)] * 60)
        require(10 <= link.ok("XLEN", "frames") <= 11, f"{link.ok('XLEN', 'frames')} entries are kept")


@check(timeout=60, **ONCE)
def a_pop_is_refused_if_its_clients_node_has_no_room(context):
    with Cluster(context, 2, replicas=0, max_memory="48MiB", max_value_size="32MiB", eviction="noeviction") as cluster:
        near, far = (f"{{{cluster.key_of(node)}}}" for node in cluster.nodes)
        with cluster.nodes[0].connect(timeout=30) as link, cluster.nodes[1].connect() as owner:
            owner.ok("CONFIG", "SET", "maxmemory", "600mb")
            pad(link, near, range(3_600))
            pipeline(owner, [("SETRANGE", f"{far}text", 30_000_000, "t"), *[("RPUSH", far, "e" * 10_000)] * 3_000])
            time.sleep(0.3)
            takers = [("LPOP", far, 3_000), ("BLMPOP", 1, 1, far, "LEFT", "COUNT", 3_000), ("GETDEL", f"{far}text")]
            takers += [("SET", f"{far}text", "x", "GET"), ("SORT", far, "ALPHA"), ("SORT", far, "BY", "stores")]
            for taker, way in itertools.product(takers, (alone, in_transaction, in_script)):
                reply = way(link, [taker], (far, f"{far}text"))
                require(has_error(reply) and "OOM" in str(reply), f"{way.__name__}, {taker}: {str(reply)[:80]}")
                require(owner.ok("LLEN", far) == 3_000 and owner.ok("EXISTS", f"{far}text"), f"{taker} has removed")
            batches = pipeline(link, [("LPOP", far, 500)] * 2)
            require(len(leaves(batches)) == 1_000, "shorter replies are delivered")


@check(timeout=60, **ONCE)
def a_script_gets_no_memory_for_what_it_has_stored(context):
    script = "local all = {} for n = 1, 9000 do redis.call('set', 'k', n .. ARGV[1]) all[n] = redis.call('getdel', 'k') end"
    with context.serve(max_memory="32MiB") as server, Connection(server.port) as link:
        require("memory" in str(link.call("EVAL", script, 0, "v" * 10_000)), "it has taken 90 MB")


@check(timeout=60, **ONCE)
def a_script_with_allow_oom_writes_when_full(context):
    body = "return redis.call('setrange', KEYS[1], 15000, 'v')"
    with context.serve(max_memory="32MiB", eviction="noeviction") as server, Connection(server.port) as link:
        pad(link, "", range(2_400))
        require(any(has_error(link.call("EVAL", body, 1, number)) for number in range(500)), "it is never full")
        require(any(has_error(link.call("EVAL", f"#!lua\n{body} -- allow-oom", 1, f"other:{number}")) for number in range(9)), "a comment counts as the flag")
        link.ok("EVAL", f"#!lua flags=allow-oom\n{body}", 1, "key")


@check(timeout=60, **ONCE)
def only_a_registered_flag_lets_a_function_write_when_full(context):
    body = "return redis.call('setrange', KEYS[1], 15000, 'v')"
    with context.serve(max_memory="32MiB", eviction="noeviction") as server, Connection(server.port) as link:
        for name, flags in ("plain", ""), ("flagged", "'allow-oom'"):
            registration = f"redis.register_function{{function_name='{name}', callback=function(KEYS) {body} end, flags={{{flags}}}}}"
            link.ok("FUNCTION", "LOAD", f"#!lua name={name}\n{registration} -- allow-oom")
        pad(link, "", range(2_400))
        require(any(has_error(link.call("EVAL", body, 1, number)) for number in range(500)), "it is never full")
        require(any(has_error(link.call("FCALL", "plain", 1, f"other:{number}")) for number in range(9)), "a comment counts as the flag")
        link.ok("FCALL", "flagged", 1, "key")


@check(timeout=100, **ONCE)
def a_rename_to_another_shard_evicts_little(context):
    with context.serve(max_memory="128MiB", shards=8) as server, Connection(server.port, timeout=30) as link:
        pipeline(link, [("RPUSH", "big", *["e" * 1_000] * 100)] * 320)
        for part in range(160):
            pipeline(link, [("TOUCH", "big"), *(("SET", f"{part}:{number}", "x" * 4_000) for number in range(200))])
        # A shard that was just filled would take its memory from the others anyway.
        time.sleep(0.3)
        count = link.ok("DBSIZE")
        link.ok("RENAME", "big", "other")
        require(link.ok("DBSIZE") > count * 0.85, f"{link.ok('DBSIZE')} of {count} keys are left")


@check(timeout=60, **ONCE)
def a_long_string_stays_if_its_new_share_is_too_small(context):
    value = os.urandom(6 << 20)
    with context.serve(max_memory="64MiB", shares="small PREFIX small: MAX 4MiB") as server, Connection(server.port) as link:
        link.ok("SET", "long", value)
        require("OOM" in str(link.call("RENAME", "long", "small:long")), "it is renamed")
        require(link.ok("GET", "long") == value, "the string is lost")


@check(timeout=60, **ONCE)
def a_long_string_is_renamed_without_room_for_a_copy(context):
    """Some of the names belong to the shard of the last one."""
    value = os.urandom(12_345_678)
    for eviction in ("lru", "noeviction"):
        with context.serve(max_memory="48MiB", max_value_size="16MiB", eviction=eviction) as server, \
                Connection(server.port, timeout=30) as link:
            link.ok("SET", "name:0", value, "EX", 900)
            for part in range(60):
                pipeline(link, [("TOUCH", "name:0"), *(("SET", f"{part}:{number}", "x" * 3_000) for number in range(200))])
            count = link.ok("DBSIZE")
            for number in range(12):
                link.ok("RENAME", f"name:{number}", f"name:{number + 1}")
            require(link.ok("MOVE", "name:12", 1) == 1, "it has not moved")
            require(link.ok("DBSIZE") > count * 0.9, f"{eviction}: {link.ok('DBSIZE')} of {count} keys are left")
            wait_until(lambda: used_memory(link) <= 48 << 20, 2, "the memory is within the limit")
            link.ok("SELECT", 1)
            require(link.ok("GET", "name:12") == value and link.ok("TTL", "name:12") > 0, "the string has changed")
