"""A short command that asks for very much stays within the memory limit, on one server and across nodes."""

import contextlib
import os
import re
import time

from checks import check
from cluster import Cluster
from cluster_data import is_error
from harness import metric, require, rss_bytes, status_field, wait_until
from keeping.data import send_all
from redis_py import equal
from resp import Connection, encode

ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
MIB = 1 << 20
# With the fixed base, and the code of a debug build.
LIMIT, PEAK_MAX = "64MiB", 150 * MIB


def require_modest_peak(pid, what):
    peak = status_field(pid, "VmHWM")
    require(peak < PEAK_MAX, f"{what} took {peak // MIB} MiB")


def transaction(link, commands):
    send_all(link, [("MULTI",), *commands])
    return link.call("EXEC")


def tags_by_node(cluster):
    """A hash tag of each node."""
    holders, first = cluster.holders(), cluster.nodes[0]
    tags = {holders[first.call_cluster("KEYSLOT", f"{{{number}}}")][0].index: f"{{{number}}}" for number in range(40)}
    return [tags[node.index] for node in cluster.nodes]


@check(timeout=60, **ONCE)
def commands_on_the_server(context):
    library = ("#!lua name=l{0}\nlocal d = 'x' for i = 1, 10 do d = d .. d end "
               "for i = 1, 1000 do redis.register_function{{function_name = 'f{0}_' .. i, callback = function() end, description = d}} end")
    with context.serve(max_memory=LIMIT) as server, Connection(server.port, 30) as link:
        require(is_error(link.call("COMMAND", "INFO", *["client"] * 50_000), "ERR"), "COMMAND INFO")
        equal(link.ok("CONFIG", "GET", *["*"] * 60_000), link.ok("CONFIG", "GET", "*"), "CONFIG GET")
        equal(len(link.ok("CONFIG", "GET", "MAXCLIENTS", "maxclient*")), 2, "one parameter under two names")
        replies = [link.call("FUNCTION", "LOAD", library.format(number)) for number in range(20)]
        require(replies[0] == b"l0" and is_error(replies[-1], "ERR"), f"libraries of 1,000 functions: {replies[-1]}")
        link.ok("FUNCTION", "FLUSH")
        link.ok("FUNCTION", "LOAD", "#!lua name=long\nredis.register_function('f', function() end) --" + "x" * 1_000_000)
        replies = transaction(link, [("FUNCTION", "LIST", "WITHCODE")] * 300)
        require(is_error(replies[-1], "ERR", "OOM"), "FUNCTION LIST in a transaction")
        require_modest_peak(server.pid, "a command on the server")


@check(timeout=60, **ONCE)
def a_script_that_is_too_long_for_the_cache_drops_no_other(context):
    with context.serve() as server, Connection(server.port, 30) as link:
        digest = link.ok("SCRIPT", "LOAD", "return 1")
        link.call("SCRIPT", "LOAD", "return 2 --" + "x" * (17 * MIB))
        equal(link.ok("SCRIPT", "EXISTS", digest), [1], "the short script")


@check(timeout=60, **ONCE)
def a_long_message_is_not_copied_for_each_reader(context):
    message = os.urandom(3 * MIB)
    with context.serve(max_memory=LIMIT) as server, contextlib.ExitStack() as stack:
        link, monitor, *subscribers = (stack.enter_context(Connection(server.port, 30)) for _ in range(62))
        for number, subscriber in enumerate(subscribers):
            subscriber.ok("PSUBSCRIBE", f"[c{number}]*")
        link.ok("SET", "key", 1)
        equal(link.ok("PUBLISH", "c", message), len(subscribers), "receivers")
        for number, subscriber in enumerate(subscribers):
            require(subscriber.reply() == [b"pmessage", b"[c%d]*" % number, b"c", message], f"message {number}")
        equal(link.ok("EXISTS", "key"), 1, "the key")
        monitor.ok("MONITOR")
        link.ok("EVAL", "return 1", 0, b"\x01" * (10 * MIB))
        line = monitor.reply()
        require(line.endswith(b'more bytes)"') and len(line) < 1.1 * MIB, f"the monitor's line has {len(line)} bytes")
        require_modest_peak(server.pid, "a message")


@check(timeout=120, **ONCE)
def reads_across_nodes(context):
    with Cluster(context, 3, max_memory=LIMIT) as cluster, cluster.nodes[0].connect(60) as link:
        own, other, third = tags = tags_by_node(cluster)
        members = [f"{number:01000}" for number in range(400)]
        small = [f"{other}small:{number}" for number in range(300)]
        for name, commands in {
            "SUNION": [("SUNION", other, *[own + "set"] * 800)],
            "SINTER": [("SINTER", own + "set", *small)],
            "SINTERCARD": [("MULTI",), ("SINTERCARD", 801, own + "set", *[other + "set"] * 800), ("EXEC",)],
            "MGET of its own": [("MGET", other + "text", *[own + "text"] * 800)],
            "MGET of others": [("MGET", own + "text", *[other + "text", third + "text"] * 400)],
            **{f"{count} GETs": [("MULTI",), *[("GET", tag + "text") for tag in tags] * count, ("EXEC",)] for count in (270, 150, 100)},
        }.items():
            send_all(link, [*(("SADD", tag + "set", *members) for tag in tags),
                            *(("SET", tag + "text", os.urandom(400_000)) for tag in tags),
                            *(("SADD", key, *range(810)) for key in small if name == "SINTER")])
            link.send(b"".join(encode(*command) for command in commands))
            reply = [link.reply() for _ in commands][-1]
            if name.startswith("SINTER"):
                equal(reply, [] if name == "SINTER" else [400], name)
            require_modest_peak(cluster.nodes[0].pid, name)
            time.sleep(0.3)


@check(timeout=60, **ONCE)
def the_parts_of_a_transaction_leave_no_memory_behind(context):
    """One node's long reply is complete before the other's begins."""
    with Cluster(context, 3, max_memory=LIMIT) as cluster, cluster.nodes[0].connect(60) as link:
        (asked, _, late), tags = cluster.nodes, tags_by_node(cluster)
        send_all(link, [("SET", tag, os.urandom(400_000)) for tag in tags])
        link.ok("MGET", *tags)
        idle = rss_bytes(asked.pid)
        for count in 150, 180, 100, 150:
            send_all(link, [("MULTI",), *[("GET", tag) for tag in tags] * count])
            late.pause()
            link.send(encode("EXEC"))
            time.sleep(0.4)
            late.resume()
            link.reply()
        # The limit, and what replies may borrow.
        require((grown := (status_field(asked.pid, "VmHWM") - idle) // MIB) < 64 + 24, f"it has grown by {grown} MiB")


@check(timeout=120, **ONCE)
def set_algebra_on_many_keys_of_several_nodes(context):
    keys = [f"set:{number}" for number in range(10_000)]
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect(60) as link:
        send_all(link, [("SADD", key, key, "common") for key in keys])
        equal(link.ok("SINTER", *keys, *keys[:9]), [b"common"], "SINTER")
        equal(len(link.ok("SUNION", *keys)), len(keys) + 1, "SUNION")
        equal(link.ok("ZUNION", 4, *keys[:2] * 2, "WEIGHTS", 1, 2, 4, 8, "WITHSCORES"),
              [b"set:0", b"5", b"set:1", b"10", b"common", b"15"], "keys that are named twice")


@check(timeout=60, **ONCE)
def subscriptions_in_a_transaction_across_nodes(context):
    with Cluster(context, 3) as cluster, context.serve() as single:
        own, other, _ = tags_by_node(cluster)
        commands = [("MULTI",), ("MSET", own, 1, other, 1), ("SUBSCRIBE", "x", "y", "z"), ("INCR", other), ("UNSUBSCRIBE", "x"),
                    ("UNSUBSCRIBE", "y"), ("PSUBSCRIBE", "a", "b"), ("MGET", own, other), ("PUNSUBSCRIBE",), ("INCR", other),
                    ("PUNSUBSCRIBE", "c", "d"), ("UNSUBSCRIBE",), ("DEL", own, other), ("EXEC",), ("ECHO", "end")]
        for version in 2, 3:
            replies = []
            for port in cluster.nodes[0].port, single.port:
                with Connection(port) as link:
                    link.ok("HELLO", version)
                    link.send(b"".join(encode(*command) for command in commands))
                    # Patterns are left in any order.
                    replies.append(repr(list(iter(link.reply, b"end"))).replace("b'a'", "b'b'"))
            equal(*replies, f"the replies in RESP{version}")


@check(timeout=120, **ONCE)
def what_fits_is_answered_across_nodes(context):
    with Cluster(context, 2, max_memory=LIMIT, replicas=0) as cluster, cluster.nodes[0].connect(60) as link:
        own, other = tags = tags_by_node(cluster)
        send_all(link, [("RPUSH", own + "list", os.urandom(28_000)) for _ in range(1_000)])
        first, popped, last = transaction(link, [("INCR", other), ("LPOP", own + "list", 1_000), ("INCR", own)])
        equal((first, len(popped), last), (1, 1_000, 1), "a transaction with a long reply")
        keys = [f"{tag}{number}" for number in range(3_500) for tag in tags]
        send_all(link, [("SET", key, os.urandom(20_000)) for key in keys])
        link.ok("SADD", own + "set", *(f"{number:01000}" for number in range(400)))
        # The buffers of the forwarded load can still cost keys, and only the reads are to be judged.
        time.sleep(1)
        count = link.ok("DBSIZE")
        equal(sum(map(len, link.ok("MGET", *keys[-300:]))), 6 * 10**6, "MGET on full nodes")
        equal(len(link.ok("SUNION", other + "none", *[own + "set"] * 50)), 400, "SUNION on full nodes")
        require(link.ok("DBSIZE") > count * 0.97, "the reads have evicted keys")


@check(timeout=120, **ONCE)
def commands_that_must_not_empty_a_full_cache(context):
    with context.serve(max_memory=LIMIT) as server, Connection(server.port, 30) as link:
        send_all(link, [("SET", f"{number:015000}", os.urandom(100)) for number in range(4_500)])
        send_all(link, [("RPUSH", "list", 1), ("SET", "value:1", os.urandom(MIB))])
        count = link.ok("DBSIZE")
        require(is_error(link.call("BLPOP", *range(100_000), 1), "OOM"), "BLPOP on 100,000 keys")
        require(is_error(link.call("SORT", "list", "LIMIT", 0, 1, *["GET", "value:*"] * 250), "OOM"), "SORT")
        cursor, seen = None, set()
        while cursor != b"0":
            cursor, keys = link.ok("SCAN", cursor or 0, "COUNT", 10_000)
            seen.update(map(hash, keys))
        left = link.ok("DBSIZE")
        require(len(seen) >= left > count * 3 // 4, f"of {count} keys, {left} are left and {len(seen)} were listed")
        require_modest_peak(server.pid, "one of the commands")


@check(timeout=60, **ONCE)
def names_patterns_and_watched_keys_are_counted(context):
    with context.serve(max_memory=LIMIT) as server, contextlib.ExitStack() as stack:
        link, subscriber, watcher, *named = (stack.enter_context(Connection(server.port, 30)) for _ in range(203))

        def require_counted(megabytes, what):
            wait_until(lambda: int(re.search(rb"used_memory:(\d+)", link.ok("INFO", "memory"))[1]) > megabytes * 10**6, 5, what)

        for one in named:
            one.ok("CLIENT", "SETNAME", "n" * 16_000)
        require_counted(6, "the names are counted")
        for number in range(20_000):
            subscriber.ok("PSUBSCRIBE", f"user:{number}:*")
        require_counted(15, "the patterns are counted")
        watcher.ok("WATCH", *(f"{number:015000}" for number in range(400)))
        require_counted(21, "the watched keys are counted")
        require(metric(server, "memory_used_bytes") > 21 * 10**6, "the metric leaves them out")


@check(timeout=60, **ONCE)
def users_and_the_slow_log_are_counted_and_bounded(context):
    for policy in "allkeys-lru", "noeviction":
        with context.serve(max_memory="32MiB", eviction=policy) as server, Connection(server.port, 30) as link:
            for number in range(2_500):
                link.call("SET", number, os.urandom(15_000))
            keys_count = link.ok("DBSIZE")
            link.ok("CONFIG", "SET", "slowlog-log-slower-than", 0, "slowlog-max-len", 10_000)
            send_all(link, [("EXISTS", *["k" * 128] * 31)] * 10_000)
            logged = link.ok("SLOWLOG", "LEN")
            link.ok("CONFIG", "SET", "slowlog-log-slower-than", -1)
            replies = [link.call("ACL", "SETUSER", f"user{number}", "~" + "k" * 16_000) for number in range(1_000)]
            require(is_error(replies[-1], "OOM"), f"the last user: {replies[-1]}")
            link.ok("ACL", "SETUSER", "user0", ">password")
            counts = logged, replies.count(b"OK")
            if policy == "noeviction":
                require(128 < counts[0] < 300 and 50 < counts[1] < 100, f"entries and users on a full server: {counts}")
                continue
            require(1_200 < counts[0] < 1_700 and 450 < counts[1] < 530, f"entries and users: {counts}")
            wait_until(lambda keys_count=keys_count: link.ok("DBSIZE") < keys_count * 0.6, 5, "keys make room")


@check(timeout=60, **ONCE)
def long_listings_are_refused_on_a_full_server(context):
    with context.serve(max_memory=LIMIT) as server, contextlib.ExitStack() as stack:
        link, *named = (stack.enter_context(Connection(server.port, 30)) for _ in range(401))
        for one in named:
            for setter in ("SETNAME",), ("SETINFO", "LIB-NAME"), ("SETINFO", "LIB-VER"):
                one.ok("CLIENT", *setter, "n" * 16_000)
        send_all(link, [("ACL", "SETUSER", f"user{number}", "~" + "k" * 16_000) for number in range(1_000)])
        send_all(link, [("SET", number, os.urandom(4_000)) for number in range(16_000)])
        for command in ("CLIENT", "LIST"), ("ACL", "LIST"), ("COMMAND", "GETKEYSANDFLAGS", "DEL", *["k"] * 500_000):
            require(is_error(link.call(*command), "OOM"), " ".join(command[:2]))


@check(timeout=120, **ONCE)
def a_union_of_many_similar_sets_needs_little_memory(context):
    """Like the visitors of each day. Redis gives the results."""
    days = [f"day:{day}" for day in range(200)]
    commands = [("SUNIONSTORE", "all", *days), ("SCARD", "all"), ("ZUNIONSTORE", "all", len(days), *days, "WEIGHTS", *range(len(days))),
                ("ZRANGE", "all", 0, -1, "WITHSCORES"), ("ZUNION", len(days), *days, "AGGREGATE", "MAX", "WITHSCORES")]
    with (context.serve(max_memory="32MiB") as server, context.serve_referee() as referee_server,
          Connection(server.port, 60) as link, Connection(referee_server.port) as referee):
        for one in link, referee:
            send_all(one, [("SADD", key, *range(10 * day, 10 * day + 5_000)) for day, key in enumerate(days)])
        for command in commands:
            require(link.call(*command) == referee.ok(*command), f"{command[0]} differs")
        equal(sorted(link.ok("SUNION", *days)), sorted(referee.ok("SUNION", *days)), "SUNION")
        equal(link.ok("DBSIZE"), len(days) + 1, "keys")


@check(timeout=120, **ONCE)
def a_full_cache_computes_modest_replies(context):
    with context.serve(max_memory=LIMIT) as server, Connection(server.port, 60) as link:
        for command in ("SUNION", "set"), ("SINTER", "set", "set"), ("ZUNION", 1, "set"), ("SORT_RO", "set"):
            send_all(link, [("SET", number, os.urandom(20_000)) for number in range(3_500)])
            send_all(link, [("SADD", "set", *range(start, start + 1_000)) for start in range(0, 180_000, 1_000)])
            count = link.ok("DBSIZE")
            equal(len(link.ok(*command)), 180_000, command[0])
            require(link.ok("DBSIZE") > count * 0.8, f"{command[0]} has left {link.ok('DBSIZE')} of {count} keys")
        send_all(link, [("SET", number, os.urandom(20_000)) for number in range(3_500)])
        send_all(link, [("SADD", "set", *range(start, start + 1_000)) for start in range(0, 180_000, 1_000)])
        count = link.ok("DBSIZE")
        require(is_error(link.call("SORT", "set", *("GET", "#") * 4), "OOM"), "a sort that can't fit")
        require(link.ok("DBSIZE") > count * 0.95, f"the refused sort has left {link.ok('DBSIZE')} of {count} keys")
        send_all(link, [("SET", "weight:1", os.urandom(4_000)), *[("RPUSH", "ones", *[1] * 1_000)] * 30])
        require(is_error(link.call("SORT", "ones", "BY", "weight:*", "ALPHA", "LIMIT", 0, 10), "OOM"), "120 MB of weights")
        require(link.ok("DBSIZE") > count * 0.8, f"the weights have left {link.ok('DBSIZE')} of {count} keys")


@check(timeout=120, **ONCE)
def many_short_replies_evict_as_little_as_a_long_one(context):
    value, count = os.urandom(10_000), 5_000
    with context.serve(max_memory=LIMIT) as server, Connection(server.port, 60) as link:

        def refill():
            send_all(link, [("SET", number, os.urandom(20_000)) for number in range(3_500)])
            send_all(link, [("DEL", "list", "stream"), ("RPUSH", "list", value), ("XADD", "stream", "*", "field", value)])
            return link.ok("DBSIZE")

        def require_kept(keys_count, what):
            time.sleep(0.3)
            require(link.ok("DBSIZE") > keys_count * 0.9, f"{what} has left {link.ok('DBSIZE')} of {keys_count} keys")

        read, script = ("LRANGE", "list", 0, -1), ("EVAL", "return redis.call('lindex', KEYS[1], 0)", 1, "list")
        # A slow script suspends its transaction.
        slow = ("EVAL", "local sum = 0 for n = 1, 2e6 do sum = sum + n end return 1", 0)
        cases = {"reads": [read] * count, "scripts": [script] * count, "suspended reads": [slow, *[read] * 50] * (count // 50)}
        link.ok("CLIENT", "SETNAME", "n" * 1_000)
        cases |= {word: [("CLIENT", word)] * 30_000 for word in ("INFO", "GETNAME")}
        for what, commands in cases.items():
            keys_count = refill()
            *replies, deleted = transaction(link, [*commands, ("DEL", "list")])
            require(not any(is_error(reply, "OOM") for reply in replies[:1_000]), "the first replies are served")
            require(is_error(replies[-1], "OOM") and is_error(deleted, "OOM"), f"the last replies: {deleted}")
            require_kept(keys_count, f"a transaction of {what}")
        keys_count = refill()
        equal(len(link.ok("XREAD", "STREAMS", *["stream"] * 1_000, *[0] * 1_000)), 1_000, "streams in 10 MB")
        require(is_error(link.call("XREAD", "STREAMS", *["stream"] * count, *[0] * count), "OOM"), "50 MB of entries")
        require_kept(keys_count, "XREAD")
        link.ok("GEOADD", "places", 13.361389, 38.115556, "a")
        equal(len(link.ok("GEOPOS", "places", *"a" * 100_000)), 100_000, "positions in 6 MB")
        require(is_error(link.call("GEOPOS", "places", *"a" * 400_000), "OOM"), "23 MB of positions")
        require_kept(keys_count, "GEOPOS")


@check(timeout=60, **ONCE)
def the_queue_of_a_key_is_counted_once(context):
    used = []
    for is_shared in True, False:
        with context.serve() as server, Connection(server.port) as link, contextlib.ExitStack() as stack:
            for worker in range(100):
                keys = (f"{0 if is_shared else worker}:{number}" for number in range(100))
                stack.enter_context(Connection(server.port)).send(encode("BLPOP", *keys, 0))
            wait_until(lambda link=link: b"blocked_clients:100" in link.ok("INFO", "clients"), 10, "all wait")
            time.sleep(0.3)
            used.append(int(link.ok("INFO", "memory").split(b"used_memory:")[1].split()[0]))
    require(4_000_000 < used[1] - used[0] < 6_000_000, f"100 shared queues, and 10,000 others: {used}")
