"""Libraries of functions: beside redis-server, and in a cluster whose nodes change."""

from checks import check
from cluster import Cluster
from cluster_data import pipeline
from harness import require, wait_until
from redis_py import equal
from resp import Connection

COUNTER = """#!lua name=counter
local function add(keys, args) return redis.call('INCRBY', keys[1], args[1]) end
redis.register_function('add', add)"""
READER = """#!lua name=reader
redis.register_function{function_name='read', description='d', flags={'allow-stale', 'no-writes'},
    callback=function(keys, args) return redis.call(args[1] or 'GET', keys[1]) end}"""
WRONG = ["return 1", "#!lua\n", "#!lua name=a", "#!js name=a\n", "#!lua name=a-b\n", "#!lua name=a x=1\n", *(
    f"#!lua name=a\n{body}" for body in (
        "return 1", "foo bar", "while true do end", "redis.register_function('f')", "redis.register_function('f', 1)",
        "redis.register_function('add', function() end)", "redis.register_function{function_name='f'}",
        "redis.register_function{function_name='f', callback=function() end, flags={'x'}}"))]
CALLS = """FCALL add 1 k 5; FCALL ADD 1 k x; FCALL_RO add 1 k 1; FCALL_RO read 1 k; FCALL read 1 k DEL; FCALL none 0;
    FCALL add x; FCALL add 2 k; MULTI; FCALL add 1 k 1; EXEC; SCRIPT FLUSH; FCALL add 1 k 1; FUNCTION STATS; FUNCTION KILL;
    FUNCTION LIST LIBRARYNAME r* WITHCODE; FUNCTION LIST x; FUNCTION DELETE none; FUNCTION DELETE reader; FCALL read 1 k;
    FUNCTION RESTORE x; FUNCTION RESTORE x y; FUNCTION FLUSH x"""
COMMANDS = [
    ("FUNCTION", "LOAD", COUNTER), ("FUNCTION", "LOAD", COUNTER), ("FUNCTION", "LOAD", "REPLACE", COUNTER), ("FUNCTION", "LOAD", READER),
    *(("FUNCTION", "LOAD", text) for text in WRONG),
    *(line.split() for line in CALLS.split(";")),
    ("EVAL", "return {#KEYS, #ARGV}", 0),
    # A replaced library gives up the names that it no longer has, and can't take another's.
    ("FUNCTION", "LOAD", "REPLACE", COUNTER.replace("'add'", "'plus'")), ("FCALL", "add", 1, "k", 1), ("FCALL", "plus", 1, "k", 1),
    ("FUNCTION", "LOAD", COUNTER.replace("counter", "other")), ("FUNCTION", "LOAD", "REPLACE", COUNTER), ("FCALL", "plus", 1, "k", 1),
    ("FUNCTION", "STATS"), ("FUNCTION", "DELETE", "other"),
]


@check(timeout=60, shards=(2,), dispatch=("borrow",))
def same_as_redis(context):
    with (context.serve_referee() as referee, context.serve() as server, Connection(referee.port) as one, Connection(server.port) as other):
        for args in COMMANDS:
            equal(other.call(*args), one.call(*args), str(args))
        for source, target in ((one, other), (other, one)):
            dump = source.ok("FUNCTION", "DUMP")
            target.ok("FUNCTION", "FLUSH")
            target.ok("FUNCTION", "RESTORE", dump)
            equal(target.call("FUNCTION", "LIST", "WITHCODE"), source.call("FUNCTION", "LIST", "WITHCODE"), "restored")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_transaction_calls_no_code_that_it_has_replaced(context):
    def load_and_call(node, version):
        library = f"#!lua name=a\nredis.register_function('f', function() return {version} end)"
        with node.connect() as link:
            return pipeline(link, [("MULTI",), ("FUNCTION", "LOAD", "REPLACE", library), ("FCALL", "f", 1, "k"), ("EXEC",)])[-1]

    with Cluster(context, 2, layout="whole") as cluster:
        primary = cluster.owner_of("k")
        (other,) = set(cluster.nodes) - {primary}
        equal(load_and_call(primary, 1), [b"a", 1], "at the primary")
        loaded, called = load_and_call(other, 2)
        require(loaded == b"a" and "not executed" in str(called), f"through another node: {loaded}, {called}")
        equal(load_and_call(other, 2), [b"a", 2], "the same again")


@check(timeout=60, shards=(1,), only="fulmar")
def a_conflict_blocks_no_other_library(context):
    """Two nodes load a function of the same name before they have a quorum."""
    with Cluster(context, 3, start=False) as cluster:
        first, second, third = cluster.nodes
        for node, text in (first, COUNTER), (second, COUNTER.replace("counter", "other")):
            node.start()
            require(node.call("FUNCTION", "LOAD", text) in (b"counter", b"other"), "a node without a quorum")
        third.start()
        cluster.wait_ready()
        equal(third.call("FUNCTION", "LOAD", READER), b"reader", "another library")
        equal(len(third.call("FUNCTION", "LIST")), 3, "libraries")
        require("add already exists" in str(third.call("FUNCTION", "LOAD", COUNTER.replace("counter", "third"))), "a third one")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def reach_all_nodes(context):
    """Also one that was away; and a cluster client may send its library to each."""
    with Cluster(context, 3) as cluster:
        first, second, away = cluster.nodes
        with first.connect() as link, second.connect() as aware:
            link.ok("FUNCTION", "LOAD", COUNTER)
            equal([link.call("FCALL", "add", 1, key, 2) for key in range(30)], [2] * 30, "at all nodes")
            aware.ok("READONLY")
            equal(aware.call("FUNCTION", "LOAD", COUNTER), b"counter", "the same again")
            away.terminate()
            link.ok("FUNCTION", "LOAD", READER)
            link.ok("FUNCTION", "DELETE", "counter")
            away.start()
            cluster.wait_ready(60)
            with away.connect() as late:
                wait_until(lambda: late.call("FUNCTION", "LIST") == link.call("FUNCTION", "LIST"), 20, "it learns the libraries")
                equal([late.call("FCALL_RO", "read", 1, key) for key in range(30)], [b"2"] * 30, "after its return")
