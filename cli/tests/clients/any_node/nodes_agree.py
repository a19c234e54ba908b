"""What one node is told holds at all of them when its reply is sent; and what tools and cluster clients ask for."""

import concurrent.futures
import contextlib
import time

from checks import check
from cluster import Cluster, fields, slot_of
from harness import Server, require, wait_until
from redis_py import equal
from resp import Connection, ErrorReply, encode


def pipeline(link, *commands):
    link.send(b"".join(encode(*command) for command in commands))
    return [link.reply() for _ in commands]


def scripts(links, keys):
    text = "return redis.call('incr', KEYS[1])"
    equal(links[0].call("EVAL", text, 1, keys[1]), 1, "EVAL for another node")
    digest = links[1].ok("SCRIPT", "LOAD", text)
    for link in links:
        require(all(isinstance(link.call("EVALSHA", digest, 1, key), int) for key in keys), "EVALSHA everywhere")
    links[2].ok("SCRIPT", "FLUSH")
    for link in links:
        require(all(link.call("EVALSHA", digest, 1, key).startswith("NOSCRIPT") for key in keys), "after SCRIPT FLUSH")


def transactions(links, keys, subscriber):
    subscriber.call("SUBSCRIBE", "channel")
    queue = [("SET", keys[1], "v"), ("CLIENT", "SETNAME", "named"), ("CLIENT", "ID"), ("PUBLISH", "channel", "m"),
             ("CONFIG", "SET", "timeout", 77), ("MGET", *keys[1:])]
    replies = pipeline(links[0], ("DEL", keys[2]), ("MULTI",), *queue, ("EXEC",))[-1]
    equal(replies, [b"OK", b"OK", links[0].ok("CLIENT", "ID"), 1, b"OK", [b"v", None]], "EXEC")
    equal(pipeline(links[0], ("CLIENT", "GETNAME"), ("CONFIG", "GET", "timeout")), [b"named", [b"timeout", b"77"]], "effects")
    equal(subscriber.reply(), [b"message", b"channel", b"m"], "the message")


def events(links, keys, subscriber):
    links[1].ok("CONFIG", "SET", "notify-keyspace-events", "E$")
    subscriber.call("SUBSCRIBE", "__keyevent@0__:set")
    for key in keys:
        links[2].ok("SET", key, 1)
    equal(sorted(subscriber.reply()[2].decode() for _ in keys), sorted(keys), "events of all nodes")


def rights(cluster, links, keys):
    for _ in range(20):
        links[0].ok("ACL", "SETUSER", "app", "reset", "on", "nopass", "+@all", "~*", "&*")
        with cluster.nodes[1].connect() as user, cluster.nodes[2].connect() as subscriber:
            user.ok("AUTH", "app", "any")
            pipeline(subscriber, ("AUTH", "app", "any"), ("SUBSCRIBE", "secret"))
            links[0].ok("ACL", "SETUSER", "app", "resetkeys", "~other", "resetchannels")
            read = user.call("EVAL", "return redis.call('get', KEYS[1])", 1, keys[2])
            require(isinstance(read, ErrorReply), f"a denied key was read: {read!r}")
            links[2].ok("PUBLISH", "secret", "m")
            require(subscriber.is_closed(), "the subscriber gets nothing more")
    links[0].ok("CONFIG", "SET", "requirepass", "new")
    for node in cluster.nodes:
        require(node.call("GET", "k").startswith("NOAUTH"), "the password applies at each node")
    links[0].ok("CONFIG", "SET", "requirepass", "")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def plain_clients(context):
    """Scripts, commands on the connection inside MULTI, keyspace events, and rights."""
    with Cluster(context, 3) as cluster, contextlib.ExitStack() as stack:
        cluster.wait_still(cluster.nodes[0])
        links = [stack.enter_context(node.connect()) for node in cluster.nodes]
        keys = [cluster.key_of(node) for node in cluster.nodes]
        subscriber = stack.enter_context(cluster.nodes[0].connect())
        scripts(links, keys)
        transactions(links, keys, subscriber)
        events(links, keys, subscriber)
        rights(cluster, links, keys)


@check(timeout=60, shards=(1,), only="fulmar")
def cluster_clients(context):
    """A replica runs a read-only transaction, and a subscriber is counted at one endpoint."""
    with Cluster(context, 2) as cluster, contextlib.ExitStack() as stack:
        cluster.wait_still(cluster.nodes[0])
        owner, other = cluster.nodes
        key = cluster.key_of(owner)
        equal(pipeline(stack.enter_context(owner.connect()), ("SET", key, "v"), ("WAIT", 1, 5_000)), [b"OK", 1], "SET")
        primary, replica, subscriber = (stack.enter_context(Connection(port))
                                        for port in (other.map_port, other.port + 1, other.map_port))
        equal(pipeline(replica, ("READONLY",), ("MULTI",), ("GET", key), ("EXEC",))[-1], [b"v"], "at the replica")
        subscriber.call("SUBSCRIBE", "channel")
        subscriber.call("PSUBSCRIBE", "other*")
        equal([link.ok("PUBSUB", "NUMSUB", "channel")[1] for link in (primary, replica)], [1, 0], "subscribers")
        equal([link.ok("PUBSUB", "NUMPAT") for link in (primary, replica)], [1, 0], "patterns")


@check(timeout=30, shards=(1,), only="fulmar")
def tools(context):
    """The commands and fields that monitoring tools and proxies ask for."""
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as other:
        equal(pipeline(link, ("ROLE",), ("MODULE", "LIST")), [[b"master", 0, []], []], "ROLE and MODULE LIST")
        link.send(encode("CLIENT", "REPLY", "SKIP") + encode("SET", "k", "v", "EX", 100))
        equal(link.call("RESTORE-ASKING", "copy", 0, link.ok("DUMP", "k")), b"OK", "after a skipped reply")
        require(b"client|reply" in link.ok("COMMAND", "LIST"), "subcommands are listed")
        require(b"movablekeys" in link.ok("COMMAND", "INFO", "eval_ro")[0][2], "EVAL_RO has movable keys")
        pipeline(link, ("NOSUCH",), ("INCR", "k"), ("GET",), ("EVAL", "return {err = 'ERR own'}", 0),
                 ("EVALSHA", "0" * 40, 0))
        link.ok("CLIENT", "PAUSE", 10_000, "WRITE")
        equal(other.call("EVAL_RO", "return 1", 0), 1, "a read-only script runs during a pause")
        other.send(encode("SET", "paused", 1))
        link.ok("DEBUG", "SLEEP", 0.3)
        wait_until(lambda: fields(link.ok("INFO", "clients"))["blocked_clients"] != "0", 10, "the write waits")
        info = fields(link.ok("INFO", "everything"))
        equal([info["errorstat_ERR"], info["errorstat_NOSCRIPT"], info["blocked_clients"]], ["count=4", "count=1", "1"], "INFO")
        require("latency_percentiles_usec_debug" in info and "avg_ttl=9" in info["db0"], f"{info}")
        pipeline(link, ("CLIENT", "UNPAUSE"), ("CONFIG", "SET", "slowlog-log-slower-than", 0), ("SLOWLOG", "RESET"))
        pipeline(link, *[("GET", "k")] * 5)
        equal([entry[3][0] for entry in link.ok("SLOWLOG", "GET")].count(b"GET"), 5, "slow commands")
    server = Server.start(context.server, shards=1, max_memory="16MiB")
    try:
        with Connection(server.port) as link:
            link.send(encode("SHUTDOWN", "NOSAVE"))
            equal(server.wait(10), 0, "the exit code of SHUTDOWN")
    finally:
        server.kill()


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_replica_lists_its_own_keys(context):
    """Those for which the slot map names it, since clients that prefer replicas scan there."""
    keys = [f"key:{number}".encode() for number in range(300)]
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as link:
        cluster.wait_still(cluster.nodes[0])
        equal(pipeline(link, *[("SET", key, 1) for key in keys], ("WAIT", 1, 15_000))[-1], 1, "WAIT")
        holders = cluster.holders()
        for node in cluster.nodes:
            own = sorted(key for key in keys if node in holders[slot_of(key)][1:])
            with Connection(node.replica_port) as replica:
                equal([sorted(replica.ok("KEYS", "*")), sorted(replica.ok("SCAN", 0, "COUNT", 10_000)[1])], [own, own], "keys")
                require(replica.ok("DBSIZE") == len(own) and replica.ok("RANDOMKEY") in own, "DBSIZE and RANDOMKEY")
                foreign = next(key for key in keys if node not in holders[slot_of(key)])
                equal(pipeline(replica, ("MULTI",), ("DBSIZE",), ("GET", foreign), ("EXEC",))[-1], [len(own), b"1"], "beside a forwarded read")


@check(timeout=60, shards=(1,), dispatch=("borrow",), only="fulmar")
def news_passes_a_backlog_of_forwarded_writes(context):
    with Cluster(context, 3, max_memory="64MiB") as cluster, concurrent.futures.ThreadPoolExecutor(1) as pool:
        near, busy, third = cluster.nodes
        writes = encode("SET", cluster.key_of(busy), "x" * 200_000) * 100
        with near.connect() as writer, busy.connect() as hog:
            hog.send(encode("EVAL", "while true do end", 1, cluster.key_of(busy)))
            time.sleep(0.1)
            sent = pool.submit(writer.send, writes)
            time.sleep(0.5)
            with near.connect() as loader:
                loader.send(encode("SCRIPT", "LOAD", "return 1"))
                time.sleep(0.1)
                busy.call("SCRIPT", "KILL")
                equal(third.call("SCRIPT", "EXISTS", loader.reply()), [1], "a script that another node has confirmed")
            sent.result()


@check(timeout=60, shards=(1,), only="fulmar")
def a_subscriber_that_becomes_plain_gets_the_events_of_all_nodes(context):
    with Cluster(context, 2) as cluster, cluster.nodes[0].connect() as link:
        other = cluster.nodes[1]
        key = cluster.key_of(other)
        other.call("CONFIG", "SET", "notify-keyspace-events", "E$")
        pipeline(link, ("HELLO", 3), ("READONLY",), ("SUBSCRIBE", "__keyevent@0__:set"), ("CLUSTER", "PLAIN"))
        other.call("SET", key, 1)
        equal(link.reply()[2], key.encode(), "the event")


def wait_for_events(node, classes, seconds):
    wait_until(lambda: node.call("CONFIG", "GET", "notify-keyspace-events")[1] == classes, seconds, "it has the setting", 0.2)


@check(timeout=60, shards=(1,), only="fulmar")
def a_restarted_node_gets_the_keyspace_events_of_the_others(context):
    with Cluster(context, 3) as cluster:
        first, _, last = cluster.nodes
        first.call("CONFIG", "SET", "notify-keyspace-events", "Ex")
        last.kill()
        last.start()
        wait_for_events(last, b"xE", 30)


@check(timeout=60, shards=(1,), only="fulmar")
def a_stalled_node_gets_the_keyspace_events_of_the_others(context):
    with Cluster(context, 3) as cluster:
        first, _, last = cluster.nodes
        first.call("CONFIG", "SET", "notify-keyspace-events", "Ex")
        last.pause()
        cluster.wait_ready(owners=2)
        first.call("CONFIG", "SET", "notify-keyspace-events", "E$")
        last.resume()
        wait_for_events(last, b"$E", 15)


@check(timeout=60, shards=(1,), only="fulmar")
def an_edited_file_gives_way_to_later_commands(context):
    """One node reads the edits only at its restart. It has got the later user, but was away for the later share."""
    with Cluster(context, 3, start=False) as cluster:
        first, _, last = cluster.nodes

        def edit(word, mib):
            return {"aclfile": cluster.file("users.acl", f"user app on >{word} ~* +@all\n"),
                    "config": cluster.file("fulmar.toml", f"shares = ['pages PREFIX page: MAX {mib}mb']")}

        def state(node):
            return node.call("AUTH", "app", "third"), b"pages PREFIX page: MAX 4mb" in node.call("SHARE", "LIST")[1]

        flags = edit("first", 1)
        for node in cluster.nodes:
            node.flags.update(flags)
        cluster.start()
        first.call("SHARE", "SET", "pages", "PREFIX", "page:", "MAX", "2mb")
        time.sleep(0.5)
        edit("second", 3)
        first.call("ACL", "LOAD")
        first.call("ACL", "SETUSER", "app", "resetpass", ">third")
        last.terminate()
        first.call("SHARE", "SET", "pages", "PREFIX", "page:", "MAX", "4mb")
        last.start()
        cluster.wait_ready()
        time.sleep(1)
        equal([state(node) for node in cluster.nodes], [(b"OK", True)] * 3, "the last password and the last rule")
