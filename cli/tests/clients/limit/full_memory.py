"""A full memory tears nothing, and the clients that hold the most are the ones that go."""

import collections
import contextlib
import itertools
import os
import socket
import tempfile
import time

from checks import check
from cluster import Cluster
from harness import require, status_field, wait_until
from keeping.data import loaded
from keeping.migration import peer
from memory import used_memory
from resp import Connection, ErrorReply, encode

MOVE = "local old = redis.call('get', KEYS[1]) redis.call('del', KEYS[1]) return redis.call('set', KEYS[2], old .. ARGV[1])"
LOCK = "redis.call('set', KEYS[1], 1) redis.call('set', KEYS[2], ARGV[1]) return redis.call('pexpire', KEYS[1], 1e6)"


def pipeline(link, commands):
    link.send(b"".join(encode(*command) for command in commands))
    return [link.reply() for _ in commands]


def fill(link, bytes_count, value="f" * 1_000):
    """Writes new keys until that much is written, or one is refused."""
    for batch in range(bytes_count // len(value) // 1_000):
        if pipeline(link, [("SET", f"fill:{batch}:{n}", value) for n in range(1_000)])[-1] != b"OK":
            return


def fill_with_numbers(link):
    """Writes keys from 0 up until all shards refuse them, and returns how many there are. A TTL makes each of them larger."""
    for first in itertools.count(0, 200):
        if b"OK" not in pipeline(link, [("SET", n, os.urandom(110)) for n in range(first, first + 200)]):
            return link.ok("DBSIZE")


def use_up_reserve(link):
    """Gives those keys longer names, and then TTLs, far beyond the first refusal."""
    for command_of in (lambda key: ("RENAME", key, f"{key:0300}"), lambda key: ("EXPIRE", key, 900)):
        replies = [reply for first in range(0, 30_000, 200) for reply in pipeline(link, list(map(command_of, range(first, first + 200))))]
        require(any(isinstance(reply, ErrorReply) and "OOM" in reply for reply in replies), "the reserve is not used up")


@check(timeout=120, dispatch=("borrow",), only="fulmar")
def refused_whole_or_run_whole(context):
    """Scripts, transactions and MSET under noeviction, until the reserve is used up."""
    with context.serve(max_memory="32MiB") as server, Connection(server.port) as link:
        link.ok("CONFIG", "SET", "maxmemory-policy", "noeviction")
        link.ok("DEBUG", "SLEEP", 0.2)
        pipeline(link, [("SET", f"from:{n}", n) for n in range(200)])
        fill(link, 40 << 20)
        ends = collections.Counter()
        for n, length in zip(range(200), itertools.cycle((30, 1_000, 15_000, 15_000, 9_000))):
            one, two, value = f"one:{n}", f"two:{n}", "v" * length
            for way, commands in {
                "script": [("EVAL", LOCK, 2, one, two, value)],
                "transaction": [("MULTI",), ("SET", one, 1, "EX", 1_000), ("SET", two, value), ("EXEC",)],
                "MSET": [("MSET", one, 1, two, value)],
            }.items():
                reply = pipeline(link, commands)[-1]
                is_refused = isinstance(reply, ErrorReply)
                require(not is_refused or "OOM command not allowed" in reply, f"{way}: {reply}")
                require(link.ok("DEL", one, two) == (0 if is_refused else 2), f"{way} {n} is torn: {reply}")
                ends[way, is_refused] += 1
            reply = link.call("EVAL", MOVE, 2, f"from:{n}", f"to:{n}", value)
            require(link.ok("EXISTS", f"from:{n}", f"to:{n}") == 1, f"value {n} is lost: {reply}")
            ends["move", reply != b"OK"] += 1
        pairs = [word for n in range(60) for word in (f"size:{n}", "v" * int(1.18 ** n))]
        store = "for n = 1, #ARGV, 2 do redis.call('set', ARGV[n], ARGV[n + 1]) end"
        for batch, command in itertools.product(range(1, 12), (("MSET", *pairs), ("EVAL", store, 0, *pairs))):
            link.ok("DEL", *[f"fill:{batch}:{n}" for n in range(100 * batch)])
            link.call(*command)
            require(link.ok("DEL", *pairs[::2]) in (0, 60), f"{command[0]} of many sizes is torn")
        require(len(ends) == 8, f"each is both run and refused: {ends}")
        require(link.call("EVAL", "return redis.call('del', KEYS[1])", 1, "fill:0:0") == 1, "a script can delete")
        require(pipeline(link, [("MULTI",), ("DEL", "fill:0:1"), ("EXEC",)])[-1] == [1], "so can a transaction")
        link.ok("CONFIG", "SET", "maxmemory", "48mb")
        require(link.call("SET", "new", "v" * 8_000_000) == b"OK", "a higher limit holds at once")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def renames_and_ttls_are_refused_whole(context):
    """A transaction that needs no memory still runs, and a restart loads all keys."""
    def execute(*commands):
        return pipeline(link, [("MULTI",), *commands, ("EXEC",)])[-1]

    flags = {"max_memory": "16MiB", "eviction": "noeviction", "snapshot_dir": tempfile.mkdtemp()}
    with context.serve(**flags) as server, loaded(server.port) as link:
        link.ok("SET", "timed", 1, "EX", 900)
        link.ok("SADD", "jobs", 1, 2)
        keys = range(fill_with_numbers(link) - 1_000, 30_000, -1)
        use_up_reserve(link)
        require(execute(("SMOVE", "jobs", "done", 3), ("GETEX", "timed")) == [0, b"1"], "one that fits is refused")
        ends = collections.Counter()
        for key, command in zip(keys[:20_000], itertools.cycle(("EXPIRE", "RENAME"))):
            reply = execute(("DEL", "missing"), (command, key, 900 if command == "EXPIRE" else f"{key:0900}"))
            require("EXECABORT" in str(reply) or "OOM" not in str(reply), f"it is torn: {reply}")
            ends[isinstance(reply, list)] += 1
        require(ends[False], "none was refused")
        harmless = [("DEL", "jobs"), ("EXPIRE", "timed", 800), ("RENAME", "missing", "other")]
        require(execute(*harmless)[:2] == [1, 1], "one that needs no memory is refused")
        count = link.ok("DBSIZE")
    with context.serve(**flags) as server, loaded(server.port) as link:
        require(link.ok("DBSIZE") == count, f"{link.ok('DBSIZE')} of {count} keys are loaded")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_transaction_that_makes_many_sizes_is_not_torn(context):
    """Each new size takes a page. Many keys of one size need few."""
    with context.serve(max_memory="16MiB", eviction="noeviction") as server, Connection(server.port) as link:
        fill_with_numbers(link)
        renames = [("RENAME", key, str(key).rjust(40 * key, "x")) for key in range(1, 100)]
        for commands in (renames, [("SET", 0, "x"), *renames]):
            reply = pipeline(link, [("MULTI",), *commands, ("EXEC",)])[-1]
            require("EXECABORT" in str(reply), f"it has begun: {str(reply)[-200:]}")
        reply = pipeline(link, [("MULTI",), *(("EXPIRE", key, 900) for key in range(2_000)), ("EXEC",)])[-1]
        require(reply == [1] * 2_000, f"keys of one size get no TTL: {str(reply)[-200:]}")
        cheap = [*(("EXPIRE", f"missing:{key}", 900) for key in range(300)), *(("GETEX", key, "EX", 800) for key in range(300))]
        for first in (("EXPIRE", 2_000, 900), ("SELECT", 0)):
            reply = pipeline(link, [("MULTI",), first, *cheap, ("EXEC",)])[-1]
            require("OOM" not in str(reply), f"one that needs no memory is refused: {str(reply)[-200:]}")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_script_alone_in_a_transaction_leaves_half_of_the_reserve(context):
    with context.serve(max_memory="16MiB", eviction="noeviction") as server, Connection(server.port) as link:
        fill(link, 20 << 20)
        for n in range(3_000):
            if pipeline(link, [("MULTI",), ("EVAL", LOCK, 2, f"one:{n}", f"two:{n}", "v" * 1_000), ("EXEC",)])[-1] != [1]:
                break
        require(used_memory(link) < (16 << 20) - (512 << 10), "the scripts have taken the reserve")
        require(link.ok("EXISTS", f"one:{n}", f"two:{n}") == 0, "the last one is torn")


@check(timeout=60, shards=(4,), dispatch=("borrow",), only="fulmar")
def swaps_with_empty_databases_stay_within_the_limit(context):
    with context.serve(max_memory="32MiB", eviction="noeviction") as server, Connection(server.port) as link:
        fill(link, 40 << 20)
        count = link.ok("DBSIZE")
        for index in [*range(1, 16), 1]:
            link.ok("SWAPDB", 0, index)
        require(link.ok("DBSIZE") == count, "the keys are not back")
        wait_until(lambda: used_memory(link) <= 32 << 20, 2, "the memory is within the limit")


@check(timeout=60, shards=(1,), only="fulmar")
def a_script_that_has_begun_renames_for_as_long_as_it_can_store(context):
    script = """for count = 1, 1e5 do
            if redis.pcall('SET', 'new' .. count, ARGV[1]).err then return 'SET' end
            if redis.pcall('RENAME', 'a', 'ab').err or redis.pcall('RENAME', 'ab', 'a').err then return 'RENAME' end
        end"""
    with context.serve(max_memory="16MiB", eviction="noeviction") as server, Connection(server.port) as link:
        link.ok("MSET", "a", 1, "b", 1)
        fill_with_numbers(link)
        reply = link.call("EVAL", script, 0, os.urandom(3_000))
        require(reply == b"SET", f"the first to fail: {reply}")


@check(timeout=60, shards=(1,), only="fulmar")
def workers_go_on_when_pending_entries_have_used_up_the_reserve(context):
    """Their transaction must run, although its second write needs memory."""
    read = ("XREADGROUP", "GROUP", "group", "worker", "COUNT", 100, "STREAMS", "stream", ">")
    with context.serve(max_memory="8MiB", eviction="noeviction") as server, Connection(server.port) as link:
        link.ok("XGROUP", "CREATE", "stream", "group", "$", "MKSTREAM")
        for first in range(1, 30_000, 1_000):
            pipeline(link, [("XADD", "stream", n, "job", "x") for n in range(first, first + 1_000)])
        fill_with_numbers(link)
        while isinstance(reply := link.call(*read), list):
            pass
        require(isinstance(reply, ErrorReply), "the reserve is not used up")
        for first in range(1, 3_000, 200):
            replies = pipeline(link, [("MULTI",), ("XACK", "stream", "group", *range(first, first + 200)), read, ("EXEC",)])[-1]
            require(replies[0] == 200, f"nothing is acknowledged: {replies}")
        require(isinstance(replies[1], list), f"no entries are delivered: {replies[1]}")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_swap_stays_within_the_limit_when_the_reserve_is_used_up(context):
    with context.serve(max_memory="16MiB", eviction="noeviction", snapshot_dir=tempfile.mkdtemp()) as server:
        with Connection(server.port) as link:
            fill_with_numbers(link)
            use_up_reserve(link)
        with Connection(server.port) as link:
            link.ok("SWAPDB", 0, 1)
            link.ok("DEBUG", "SLEEP", 0.2)
            wait_until(lambda: used_memory(link) <= 16 << 20, 3, "the memory is within the limit")


@check(timeout=60, shards=(4,), dispatch=("borrow",), only="fulmar")
def moves_to_new_databases_stay_within_the_limit(context):
    with context.serve(max_memory="32MiB", eviction="noeviction") as server, Connection(server.port) as link:
        fill(link, 40 << 20)
        moves = [("MOVE", f"fill:0:{n}", 1 + n % 15) for n in range(300)]
        require(1 in pipeline(link, moves), "no key has moved")
        link.ok("DEBUG", "SLEEP", 0.2)
        wait_until(lambda: used_memory(link) <= 32 << 20, 2, "the memory is within the limit")


def require_limit_after(context, *commands_of, length=110):
    """Fills a server, and sends each command for each key. Each key stays, under one name or the other."""
    with context.serve(max_memory="8MiB", eviction="noeviction") as server, Connection(server.port) as link:
        numbers = range((8 << 20) // (length + 20))
        batches = [numbers[first:first + 1_000] for first in numbers[::1_000]]
        count = sum(pipeline(link, [("SET", n, os.urandom(length)) for n in batch]).count(b"OK") for batch in batches)
        for command_of, batch in itertools.product(commands_of, batches):
            pipeline(link, [command_of(n) for n in batch])
        left = sum(pipeline(link, [("SELECT", index), ("DBSIZE",)])[1] for index in range(16))
        require(left == count, f"{left} of {count} keys are left")
        # A full server makes no room for its clients' buffers, and the last move of a long value may keep a few pages.
        wait_until(lambda: used_memory(link) <= (8 << 20) + (512 << 10), 2, "the memory is within the limit")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def renames_to_longer_names_stay_within_the_limit(context):
    require_limit_after(context, lambda n: ("RENAME", n, f"{n:0300}"))
    require_limit_after(context, lambda n: ("RENAME", n, f"{n:015000}"), length=40_000)


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def moves_stay_within_the_limit_when_the_reserve_is_used_up(context):
    require_limit_after(context, lambda n: ("EXPIRE", n, 900), lambda n: ("MOVE", n, 1 + n % 15))


@check(timeout=60, shards=(4,), dispatch=("borrow",), only="fulmar")
def new_long_values_displace_old_short_ones(context):
    """In whichever shard they are. A script takes nothing from the keys, and can walk all of them."""
    with context.serve(max_memory="256MiB") as server, Connection(server.port, timeout=30) as link:
        fill(link, 300 << 20, "f" * 800)
        count = link.ok("DBSIZE")
        link.ok("EVAL", "return 1", 0)
        wait_until(lambda: link.ok("DBSIZE") > count * 0.99, 1, "the keys stay")
        walk = "local n = 0 for _, key in ipairs(redis.call('keys', '*')) do n = n + #key end return n"
        require(link.ok("EVAL", walk, 0) > 250_000 * 10, "it walks all keys")
        for n in range(21):
            link.ok("SET", f"long:{n}", "v" * 5_000_000)
        require(link.ok("EXISTS", *[f"long:{n}" for n in range(21)]) == 21, "all long values stay")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def the_stuck_subscriber_goes(context):
    """Not the one that reads. And a pipeline gets all of its own limit, whatever the number of shards."""
    with (context.serve(max_memory="64MiB", pubsub_output_buffer_limit="0 0 0") as server,
          contextlib.ExitStack() as stack):
        stuck, healthy, publisher = (stack.enter_context(Connection(server.port)) for _ in range(3))
        # Otherwise the kernel may take half of the messages.
        stuck.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        for link in (stuck, healthy):
            link.call("SUBSCRIBE", "channel")
        for _ in range(60):
            receivers = pipeline(publisher, [("PUBLISH", "channel", "m" * 10_000)] * 100)[-1]
            for _ in range(100):
                healthy.frame()
        require(receivers == 1 and "holds the most" in server.output("stderr"), f"{receivers} receivers")
    with context.serve(max_memory="256MiB") as server, Connection(server.port, timeout=30) as link:
        require(len(pipeline(link, [("ECHO", "e" * 10_000)] * 5_500)) == 5_500, "55 MB are sent before any is read")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_client_with_no_evict_goes_last(context):
    """Although it holds more than the other one."""
    with (context.serve(max_memory="64MiB", pubsub_output_buffer_limit="0 0 0") as server,
          contextlib.ExitStack() as stack):
        spared, other, publisher = (stack.enter_context(Connection(server.port)) for _ in range(3))
        spared.ok("CLIENT", "NO-EVICT", "ON")
        spared.send(encode("SUBSCRIBE", "both", "spared"))
        other.call("SUBSCRIBE", "both")
        wait_until(lambda: publisher.ok("PUBLISH", "spared", "") == 1, 15, "it has subscribed")
        pipeline(publisher, [("PUBLISH", "spared", "m" * 10_000)] * 800)
        both = [("PUBLISH", "both", "m" * 10_000)] * 20
        wait_until(lambda: pipeline(publisher, both)[-1] < 2, 30, "one of them is disconnected")
        require(publisher.ok("PUBLISH", "spared", "") == 1, "the wrong one is disconnected")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_stored_union_evicts_for_no_reply(context):
    """It needs room for the result and for one copy of the members, 10 MB each."""
    with context.serve(max_memory="64MiB") as server, Connection(server.port) as link:
        fill(link, 70 << 20)
        pipeline(link, [("SADD", key, *(f"{key}{batch:099}{n:0100}" for n in range(100))) for key in "ab" for batch in range(250)])
        before = link.call("DBSIZE")
        require(link.call("SUNIONSTORE", "union", "a", "b") == 50_000, "the union is not whole")
        evicted = before - link.call("DBSIZE")
        context.note(f"{evicted} of {before} keys evicted")
        require(evicted < 30_000, f"{evicted} of {before} keys of 1 kB were evicted")


def list_more_than_fits(link, count):
    for start in range(0, count, 200):
        link.ok("MSET", *(word for number in range(start, start + 200) for word in (f"{number}:".ljust(900, "x"), 1)))
    before, reply = link.ok("DBSIZE"), link.call("KEYS", "*")
    require(str(reply)[:3] == "OOM" and link.ok("DBSIZE") > 0.94 * before, f"{str(reply)[:20]}, and {link.ok('DBSIZE')} of {before} keys")
    require(len(link.ok("KEYS", "*77:*")) > count / 200, "a shorter list is refused")


@check(timeout=60, shards=(1,), only="fulmar")
def a_huge_list_of_keys_evicts_little(context):
    with context.serve(max_memory="32MiB") as server, Connection(server.port) as link:
        list_more_than_fits(link, 32_000)
    with Cluster(context, 2, replicas=0, max_memory="32MiB") as cluster, cluster.nodes[0].connect(40) as link:
        list_more_than_fits(link, 56_000)


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_compressed_payload_needs_room_for_its_content(context):
    with peer(context.referee, tempfile.mkdtemp()) as source, context.serve(max_memory="32MiB") as server, Connection(server.port) as link:
        source.link.ok("HSET", "hash", "n" * 50_000_000, "v" * 50_000_000)
        source.link.ok("XADD", "stream", "*", *[1] * 1_000_000)
        source.link.ok("HSET", "fits", "short", "v" * 1_500_000, "long", "v" * 4_000_000)
        link.ok("MSET", *(word for number in range(20) for word in (number, os.urandom(500_000))))
        for key in "hash", "stream":
            reply = link.call("RESTORE", key, 0, source.link.ok("DUMP", key))
            require(str(reply)[:3] == "OOM" and link.ok("DBSIZE") == 20, f"{key}: {reply}, and {link.ok('DBSIZE')} keys")
        link.ok("RESTORE", "fits", 0, source.link.ok("DUMP", "fits"))
        require(link.ok("HMGET", "fits", "short", "long") == [b"v" * 1_500_000, b"v" * 4_000_000], "wrong values")
        require(status_field(server.pid, "VmHWM") < (32 << 20) + server.base_bytes, "memory above the limit")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def short_commands_reserve_their_long_buffers(context):
    repeat = "local s, t = ('x'):rep(1e6), {} for i = 1, 60 do t[i] = s end return redis.call('xadd', KEYS[1], '*', unpack(t))"
    with context.serve(max_memory="64MiB") as server, Connection(server.port) as link:
        pipeline(link, [("SETBIT", "bits1", 55 << 23, 1), ("RPUSH", "list", 1)])
        for command in ("BITOP", "ONE", "to", "bits1", "bits1"), ("SORT", "list", "GET", "bits*"), ("EVAL", repeat, 1, "stream"):
            reply, peak = link.call(*command), status_field(server.pid, "VmHWM")
            require("OOM" in str(reply) and peak < (64 << 20) + server.base_bytes, f"{command[0]}: {str(reply)[:40]}, {peak >> 20} MiB")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def idle_clients_keep_no_uncounted_memory(context):
    with context.serve(max_memory="64MiB") as server, Connection(server.port) as link, contextlib.ExitStack() as stack:
        link.ok("ACL", "SETUSER", "default", "resetchannels", *(f"&{number:016000}" for number in range(200)))
        before = used_memory(link)
        for number in range(40):
            idle = stack.enter_context(Connection(server.port))
            idle.ok("CLIENT", "TRACKING", "ON", "BCAST", *(word for part in "abcd" for word in ("PREFIX", f"{part}{number:016000}")))
            link.ok("ACL", "SETUSER", "default", "+get" if number % 2 else "+set")
            time.sleep(0.05)
        wait_until(lambda: used_memory(link) > before + 40 * 64_000 * 3, 5, "the prefixes count")
        require(status_field(server.pid, "VmRSS") < (64 << 20) + server.base_bytes, "old versions of the user stay")


@check(timeout=60, shards=(1,), only="fulmar")
def bitop_evicts_no_operand_for_its_buffer(context):
    with context.serve(max_memory="96MiB", eviction="volatile-ttl") as server, Connection(server.port) as link:
        for number in range(600):
            link.ok("SET", number, os.urandom(100_000), "EX", 9_000)
        for key, bit in ("a", 14 << 23), ("b", 13 << 23):
            pipeline(link, [("SETBIT", key, bit, 1), ("EXPIRE", key, 100)])
        pipeline(link, [("BITOP", "OR", "to", "a", "b")])
        require(link.ok("BITCOUNT", "to") == 2, "an operand has counted as empty")


@check(timeout=60, shards=(1,), only="fulmar")
def bitop_is_refused_if_only_its_operands_could_make_room(context):
    with context.serve(max_memory="96MiB", eviction="volatile-ttl") as server, Connection(server.port) as link:
        pipeline(link, [("SETBIT", "a", 14 << 23, 1), ("SETBIT", "b", 13 << 23, 1)])
        for number in range(900):
            link.call("SET", number, os.urandom(100_000))
        link.ok("DEL", *range(20))
        *before, reply, count = pipeline(link, [("EXPIRE", "a", 100), ("EXPIRE", "b", 100), ("BITOP", "OR", "to", "a", "b"), ("BITCOUNT", "to")])
        require(before == [1, 1] and (str(reply)[:3] == "OOM" or count == 2), f"an operand has counted as empty: {before}, {reply}, {count}")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_million_arguments_stay_within_the_limit(context):
    for command in (("PUNSUBSCRIBE", *[""] * 1_000_000), ("ZUNION", 1_000_000, *"z" * 1_000_000), ("ACL", "SETUSER", "u", *["()"] * 1_000_000),
                    ("XREAD", "STREAMS", *"s" * 500_000, *"0" * 500_000)):
        with context.serve(max_memory="64MiB", compression="off") as server, Connection(server.port, 60) as link:
            fill(link, 70 << 20)
            pipeline(link, [("ZADD", "z", 1, "a"), ("XADD", "s", "*", "a", 1)])
            reply, peak = link.call(*command), status_field(server.pid, "VmHWM")
            context.note(f"{command[0]}: {str(reply)[:20]}, {peak >> 20} MiB")
            require(peak < (64 << 20) + server.base_bytes, f"{command[0]}: {str(reply)[:40]}, {peak >> 20} MiB")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_result_that_cannot_fit_its_share_evicts_nothing(context):
    script = "local s, t = ('x'):rep(1e6), {} for i = 1, 20 do t[i] = s end return redis.call('xadd', KEYS[1], '*', unpack(t))"
    with context.serve(max_memory="128MiB", shares="j PREFIX j: MAX 8mb POLICY noeviction") as server, Connection(server.port) as link:
        fill(link, 140 << 20)
        link.ok("SETBIT", "bits", 20 << 23, 1)
        for command in ("BITOP", "NOT", "j:k", "bits"), ("EVAL", script, 1, "j:k"):
            before, reply, after = link.ok("DBSIZE"), link.call(*command), link.ok("DBSIZE")
            require("OOM" in str(reply) and after > before * 0.95, f"{command[0]}: {str(reply)[:40]}, {before} keys before and {after} after")
