"""A client that is killed, or that loses the right to a channel, is gone when the reply comes."""

from checks import check
from cluster import Cluster
from harness import require
from resp import Connection


@check(timeout=30, shards=(2,), dispatch=("borrow",))
def gone_at_once(context):
    """Neither PUBLISH nor CLIENT LIST counts it."""
    with context.serve() as server, Connection(server.port) as link:
        for command in ("ACL", "SETUSER", "guest", "resetchannels"), ("CLIENT", "KILL", "USER", "guest"):
            link.ok("ACL", "SETUSER", "guest", "on", ">secret", "+@all", "&news")
            with Connection(server.port) as guest:
                guest.ok("AUTH", "guest", "secret")
                guest.call("SUBSCRIBE", "news")
                link.ok(*command)
                require(link.ok("PUBLISH", "news", "late") == 0, f"it is counted after {command[1]}")
                clients = link.ok("CLIENT", "LIST")
                require(b"user=guest" not in clients and b"cmd=client|list" in clients, str(clients))


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def gone_from_other_nodes(context):
    with Cluster(context, 2) as cluster, cluster.nodes[0].connect() as operator, cluster.nodes[1].connect() as link:
        for _ in range(5):
            operator.ok("ACL", "SETUSER", "guest", "on", ">secret", "+@all", "&news")
            with cluster.nodes[1].connect() as guest:
                guest.ok("AUTH", "guest", "secret")
                guest.call("SUBSCRIBE", "news")
                operator.ok("ACL", "SETUSER", "guest", "resetchannels")
                require(link.ok("PUBLISH", "news", "late") == 0, "it is counted")
