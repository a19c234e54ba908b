"""A client that is killed, or that loses the right to a channel, is gone when the reply comes."""

from checks import check
from cluster import Cluster
from cluster_network import Network
from harness import require, wait_until
from resp import Connection, encode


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


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_node_that_was_away_edits_what_the_cluster_has(context):
    """Its first commands after a stall and after a restart bring back no password, and find all users, shares and libraries."""
    library = "#!lua name=library\nredis.register_function('one', function() return 1 end)"
    with Cluster(context, 3, rebuild_delay=600) as cluster, cluster.nodes[0].connect() as operator:
        away = cluster.nodes[2]
        for stalls in True, False:
            operator.ok("ACL", "SETUSER", "ann", "on", ">leaked", "+@all")
            early = away.connect()
            away.pause() if stalls else away.kill()
            cluster.wait_ready(owners=2, copies=0)
            operator.ok("ACL", "SETUSER", "ann", "resetpass", ">new")
            operator.ok("ACL", "SETUSER", "bob")
            operator.ok("SHARE", "SET", "jobs", "PREFIX", "job:")
            operator.ok("FUNCTION", "LOAD", library)
            if not stalls:
                early.close()
                away.start()
                early = away.connect()
            with early:
                early.send(encode("ACL", "SETUSER", "ann", "~*") + encode("ACL", "DELUSER", "bob")
                           + encode("SHARE", "DEL", "jobs") + encode("FUNCTION", "DELETE", "library"))
                away.resume()
                replies = [early.frame() for _ in range(4)]
            require(replies == [b"+OK\r\n", b":1\r\n", b":1\r\n", b"+OK\r\n"], f"{replies}")
            cluster.wait_ready()
            for node in cluster.nodes:
                require("WRONGPASS" in str(node.call("AUTH", "ann", "leaked")), f"the password is back at {node}")


@check(timeout=90, shards=(1,), only="fulmar")
def both_sides_of_a_partition_revoke_a_password(context):
    """Both revocations hold, and each password can be granted again."""
    network = Network()
    with Cluster(context, 3, network=network) as cluster:
        first, _, cut_off = cluster.nodes

        def are_valid(*passwords):
            return all((node.call("AUTH", "ann", one) == b"OK") == (one in passwords) for node in cluster.nodes for one in "abc")

        first.call("ACL", "SETUSER", "ann", "on", ">a", ">b", ">c")
        network.partition((0, 1), (2,))
        wait_until(cut_off.provisional, 20, "the node misses its quorum")
        first.call("ACL", "SETUSER", "ann", "<a")
        cut_off.call("ACL", "SETUSER", "ann", "<b")
        network.heal()
        wait_until(lambda: are_valid("c"), 30, "only the third password is valid")
        cluster.wait_ready()
        cut_off.call("ACL", "SETUSER", "ann", ">a")
        require(are_valid("a", "c"), "the first password is not valid again")
