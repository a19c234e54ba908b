"""A transaction shares its core during a long command, whatever commands follow."""

from checks import check
from cluster import Cluster
from harness import require, wait_until
from keeping.data import frames
from resp import Connection, encode

LONG = ("EVAL", "for i = 1, 2e6 do end return 1", 0)
ENDLESS = ("EVAL", "redis.call('publish', 'begun', 1) while true do end", 0)
SORT = ("SORT", "list", "LIMIT", 0, 1)
# What follows the long command L, and what follows EXEC.
LINES = """SELECT 1; SET k one; SELECT 0; L; SELECT 1; GET k|GET k
CLIENT SETNAME a; L; CLIENT GETNAME; UNWATCH|CLIENT GETNAME
CONFIG SET slowlog-max-len 7|CONFIG GET slowlog-max-len
ACL SETUSER reader on >word +@all -set ~*; AUTH reader word; L; SET k v|ACL WHOAMI
SUBSCRIBE news|PING
HELLO 3; HGETALL none; L; HGETALL none; HELLO 2|HGETALL none
CLIENT TRACKING ON|CLIENT GETREDIR""".splitlines()


def transaction(*commands):
    return [("MULTI",), *commands, ("EXEC",)]


@check(timeout=60, only="fulmar")
def change_their_connections_as_short_ones_do(context):
    def replies(first, line):
        rest, after = line.split("|")
        with Connection(server.port) as link:
            own_id = b"id\r\n:%d" % link.ok("CLIENT", "ID")
            queue = transaction(first, *(first if text == "L" else text.split() for text in rest.split("; ")))
            return [reply.replace(own_id, b"") for reply in frames(link, [*queue, after.split()])]

    with context.serve() as server, Connection(server.port) as other:
        other.ok("RPUSH", "list", *range(50_000))
        other.ok("RPUSH", "short", 0)
        for long, short in ((LONG, ("EVAL", "return 1", 0)), (SORT, ("SORT", "short"))):
            for line in LINES:
                got, want = replies(long, line), replies(short, line)
                require(got == want, f"{line}: {got[-2:]}, not {want[-2:]}")


@check(timeout=60, only="fulmar")
def end_although_their_clients_are_killed(context):
    with context.serve() as server, Connection(server.port) as link, Connection(server.port) as other, Connection(server.port) as hearing:
        hearing.ok("SUBSCRIBE", "begun")
        own_id = link.ok("CLIENT", "ID")
        queue = transaction(ENDLESS, ("SELECT", 1), ("SET", "k", "v"), ("CLIENT", "TRACKING", "ON"), ("SUBSCRIBE", "news"))
        link.send(b"".join(encode(*command) for command in queue))
        hearing.reply()
        other.ok("CLIENT", "KILL", "ID", own_id)
        # Another core can see the script only once its first time slice is over.
        wait_until(lambda: other.call("SCRIPT", "KILL") == b"OK", 10, "the script is killed")
        other.ok("SELECT", 1)
        require(other.ok("GET", "k") == b"v", "the rest was not executed")
        wait_until(lambda: other.ok("PUBLISH", "news", 1) == 0 and b"tracking_clients:0" in other.ok("INFO", "clients"), 10, "nothing of it is left")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def tell_their_news_to_the_cluster(context):
    with Cluster(context, 2) as cluster, cluster.nodes[0].connect() as link:
        for number, node in enumerate(cluster.nodes):
            frames(link, transaction(("SET", cluster.key_of(node), 1), LONG, ("ACL", "SETUSER", f"user{number}"), ("CLIENT", "SETNAME", number)))
            require(cluster.nodes[1].call("ACL", "GETUSER", f"user{number}"), "the other node lacks the user")
            require(link.ok("CLIENT", "GETNAME") == b"%d" % number, "the name is lost")


@check(timeout=60, only="fulmar")
def apply_their_own_changes_of_rights(context):
    writes = [("SET", "k", 1), ("EVAL", "return redis.call('set', 'k', 1)", 0)]
    with context.serve() as server, Connection(server.port) as link:
        link.ok("ACL", "SETUSER", "reader", "on", "nopass", "+@all", "-set", "~*")
        for change in (("AUTH", "reader", "x"), ("ACL", "SETUSER", "writer", "-set")):
            for first in ([change], [change, LONG], [LONG, change], [LONG, change, LONG]):
                link.ok("ACL", "SETUSER", "writer", "on", "nopass", "+@all", "~*")
                link.ok("AUTH", "writer", "x")
                frames(link, transaction(*first, *writes))
                require(link.ok("GET", "k") is None, f"it has written after {first}")


@check(timeout=60, only="fulmar")
def track_what_they_ask_for(context):
    with context.serve() as server, Connection(server.port) as link:
        frames(link, [("HELLO", 3), ("CLIENT", "TRACKING", "ON", "OPTIN"), *transaction(LONG, ("CLIENT", "CACHING", "YES"), LONG, ("GET", "k"))])
        require(b"invalidate" in b"".join(frames(link, [("SET", "k", 1), ("PING",)])), "the key is not tracked")


@check(timeout=60, only="fulmar")
def are_not_idle(context):
    with context.serve(timeout=1, script_time_limit=2_500) as server, Connection(server.port) as link:
        require(frames(link, transaction(ENDLESS, ("PING",)))[-1].endswith(b"+PONG\r\n"), "the reply is wrong")
