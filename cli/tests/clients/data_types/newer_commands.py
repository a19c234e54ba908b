"""What has changed or been added since Redis 7.0, beside redis-server 8."""

import contextlib
import itertools
import tempfile
import time

from checks import check
from cluster import Cluster
from data_types.agreement import agree
from data_types.more_commands import MoreCommands
from harness import require, wait_until
from redis_py import equal
from resp import Connection, encode


class NewerCommands(MoreCommands):
    """No deadline passes during a run."""

    types = "xxxnfb"
    templates = {  # noqa: RUF012
        "x": """XADD key later fields; XADD key later fields; XADD key later fields; XADD key references trimming later fields;
            XTRIM key trimming references; XGROUP CREATE key team id|$ MKSTREAM; XRANGE key - +; XPENDING key team;
            XREADGROUP GROUP team worker COUNT 1|3 [CLAIM 99999999] [NOACK] STREAMS key >; XACK key team ids;
            XDELEX key [references] counted; XACKDEL key team [references] counted""",
        "n": """INCREX key [BYINT amount] [LBOUND amount] [UBOUND amount] [SATURATE] [EXAT 9000000000|9000000001 [ENX]];
            INCREX key PERSIST; EXPIRETIME key; SET key amount IFEQ|IFNE amount [GET]; GET key""",
        "f": "INCREX key BYFLOAT 0.1|-2.5|3 [LBOUND -1.5|-INF] [UBOUND 0.3|7] [SATURATE]; GET key",
        "b": "SET key text; SETBIT key large 1; GET key; BITOP DIFF|DIFF1|ANDOR|ONE|AND|XOR near near [near [near]]",
    }
    of_any_type = "DEL near"
    odd = ()

    def references(self):
        return [self.random.choice(("KEEPREF", "DELREF", "ACKED"))]

    def counted(self):
        ids = self.ids()
        return ["IDS", str(len(ids)), *ids]

    def amount(self):
        return [str(self.random.choice((*range(-9, 10), 2**40)))]


def fields(reply):
    return [one if isinstance(one, dict) else dict(zip(one[::2], one[1::2], strict=True)) for one in reply]


@check(timeout=100, shards=(2,), dispatch=("borrow",), only="fulmar")
def same_as_redis(context):
    """Through three nodes, whose copies are equal afterwards."""
    with (context.serve_newer_referee(max_memory="256MiB") as server, Connection(server.port, 30) as referee,
          Cluster(context, 3) as cluster, contextlib.ExitStack() as stack):
        links = [stack.enter_context(node.connect(30)) for node in cluster.nodes]
        for key in agree(context, referee, links, 200_000 if context.long else 5_000, NewerCommands):
            if referee.call("TYPE", key) == b"stream":
                equal(*(fields(link.ok("XINFO", "GROUPS", key)) for link in (links[0], referee)), f"the groups of {key}")
        cluster.verify()


def require_same(context, beginnings, commands):
    """Each command on the key `k`, after each of the beginnings."""
    with (context.serve_newer_referee() as redis, Connection(redis.port) as referee,
          context.serve() as server, Connection(server.port) as link):
        for first, command in itertools.product(beginnings, commands):
            steps = ("DEL k", first, command, "GET k", "PERSIST k")
            equal(*([one.call(*step.split()) for step in steps] for one in (link, referee)), f"{first}; {command}")


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def set_with_two_conditions(context):
    conditions = ("NX", "XX", "IFEQ a", "IFEQ b", "IFNE a", "IFNE b", f"IFDEQ {0:016}", f"IFDNE {0:016}")
    commands = [f"SET k v {one} {two} {get}" for one, two, get in itertools.product(conditions, conditions, ("", "GET"))]
    require_same(context, ("DEL k", "SET k a", "RPUSH k a"), commands)


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def increx_with_infinite_bounds(context):
    lower, upper = (("", f"{name} inf", f"{name} -inf", f"{name} 3") for name in ("LBOUND", "UBOUND"))
    commands = [f"INCREX k BYFLOAT 1 {' '.join(words)}" for words in itertools.product(lower, upper, ("", "SATURATE", "EX 100"))]
    require_same(context, ("DEL k", "SET k 5", "SET k inf"), commands)


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def ranges_of_bits_are_checked_before_the_key(context):
    ranges = ("", "0", "x", "0 1", "0 x", "x 1", "0 1 BIT", "0 1 x", "0 x x", "0 1 BIT x")
    commands = [f"{start} {words}" for start, words in itertools.product(("BITCOUNT k", "BITPOS k 0", "BITPOS k 2"), ranges)]
    require_same(context, ("DEL k", "SET k a", "RPUSH k a"), commands)


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def consumers_that_ask_and_claim(context):
    """Asking in vain ends a consumer's idle time and no transaction. A blocked CLAIM gets what another has left undone."""
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as other:
        link.ok("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
        link.ok("XADD", "s", 1, "f", "v")
        read = ("XREADGROUP", "GROUP", "g", "first", "STREAMS", "s", ">")
        link.ok(*read)
        other.ok("WATCH", "s")
        time.sleep(0.2)
        link.ok(*read)
        other.ok("MULTI")
        equal(other.ok("EXEC"), [], "the transaction")
        [first] = fields(link.ok("XINFO", "CONSUMERS", "s", "g"))
        require(first[b"inactive"] - first[b"idle"] >= 199, f"{first}")
        other.send(encode("XREADGROUP", "GROUP", "g", "second", "CLAIM", 600, "BLOCK", 0, "STREAMS", "s", ">"))
        [[_, [[entry, _, idle, deliveries]]]] = other.reply()
        require((entry, deliveries) == (b"1-0", 1) and idle >= 600, f"{entry}, {idle}, {deliveries}")
        equal(link.ok("XPENDING", "s", "g")[3], [[b"second", b"1"]], "the owner")


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def blocked_claimers_take_turns(context):
    """New entries go to them in the order of their arrival. An entry that XCLAIM makes older goes to one whose idle time it has."""
    with context.serve() as server, Connection(server.port) as link, contextlib.ExitStack() as stack:
        link.ok("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
        workers = [stack.enter_context(Connection(server.port)) for _ in range(12)]
        for number, worker in enumerate(workers):
            idle_ms = 60_000 if number == 11 else 600_000
            if number == 11:
                for entry in range(1, 10):
                    link.ok("XADD", "s", entry, "f", "v")
                equal([one.reply()[0][1][0][0] for one in workers[:9]], [b"%d-0" % entry for entry in range(1, 10)], "their entries")
            worker.send(encode("XREADGROUP", "GROUP", "g", number, "COUNT", 1, "CLAIM", idle_ms, "BLOCK", 0, "STREAMS", "s", ">"))
            wait_until(lambda number=number: len(link.ok("XINFO", "CONSUMERS", "s", "g")) > number, 5, "it waits", 0.01)
        for entry, idle_ms, worker in (1, 59_800, workers[11]), (2, 700_000, workers[9]):
            link.ok("XCLAIM", "s", "g", 0, 0, entry, "IDLE", idle_ms)
            equal(worker.reply()[0][1][0][0], b"%d-0" % entry, "the claimed entry")


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def scripts_are_tracked_by_what_they_read(context):
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as other:
        link.ok("HELLO", 3)
        link.ok("CLIENT", "TRACKING", "ON")
        link.ok("EVAL", "return redis.call('GET', 'read')", 1, "declared")
        other.ok("SET", "declared", 1)
        other.ok("SET", "read", 1)
        equal(list(link.reply()), [b"invalidate", [b"read"]], "the first message")


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def settings_and_figures(context):
    """What deployment scripts send, and what dashboards read."""
    with (tempfile.TemporaryDirectory() as folder, context.serve(snapshot_dir=folder) as server, Connection(server.port) as link,
          Connection(server.port) as other):
        def shows(*lines):
            wait_until(lambda: set(lines) <= set(link.ok("INFO").decode().split()), 5, f"INFO has {lines}")

        link.ok("CONFIG", "SET", "hash-max-ziplist-value", "1kb", "lazyfree-lazy-expire", "YES")
        require("'yes' or 'no'" in str(link.call("CONFIG", "SET", "hash-max-listpack-value", 5, "activerehashing", 1)), "a wrong value")
        equal(link.ok("CONFIG", "GET", "hash-max-listpack-v*", "lazy*expire")[1::2], [b"1024", b"yes"], "the values")
        equal(link.ok("EVAL", "return redis.call('WAIT', 1, 0)", 0), 0, "WAIT in a script")
        link.ok("HSETEX", "h", "PX", 20, "FIELDS", 2, "a", 1, "b", 2)
        other.send(encode("BLPOP", "x", "y", "z", 0))
        shows("expired_subkeys:2", "total_blocking_keys:3", "number_of_cached_scripts:1")
        link.ok("SAVE")
        link.ok("MSET", "a", 1, "b", 2)
        link.ok("DEL", "none")
        shows("rdb_changes_since_last_save:2")
