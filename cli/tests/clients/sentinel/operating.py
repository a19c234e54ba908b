"""The Sentinel port with TLS, without a password, before its node has joined, and as an operator uses it."""

import time

from certificates import Certificates
from checks import check
from cluster import Cluster
from cluster_tls import files
from harness import free_port, has_listener, require, wait_until
from redis_py import equal
from resp import Connection, encode
from sentinel.failover import ONCE, ask, fields, master_of, three_sentinels
from tls import trusting


@check(timeout=90, **ONCE)
def any_sentinel_fails_over_and_counts_the_dead(context):
    with three_sentinels(context, layout="whole") as cluster:
        for count, node in enumerate(cluster.nodes, 1):
            old = master_of(cluster)
            equal(old.call("INCR", "count"), count, "the writes so far")
            wait_until(lambda node=node: ask(node, "SENTINEL", "REPLICAS", "mymaster"), 20, "it knows a replica")
            ask(node, "SENTINEL", "FAILOVER", "mymaster")
            wait_until(lambda old=old: master_of(cluster) is not old, 20, "there is another master")
            cluster.wait_ready()
        master_of(cluster).kill()
        node = cluster.live()[0]

        def flags():
            return sorted(fields(one)["flags"] for one in ask(node, "SENTINEL", "SENTINELS", "mymaster"))

        wait_until(lambda: master_of(cluster).is_running, 20, "a live master")
        wait_until(lambda: flags() == [b"s_down,sentinel,disconnected", b"sentinel"], 10, "the dead one is listed")
        equal(fields(ask(node, "SENTINEL", "MASTER", "mymaster"))["num-other-sentinels"], b"2", "the count")


@check(timeout=120, **ONCE)
def a_failover_outwaits_a_long_script(context):
    with three_sentinels(context, layout="whole", script_time_limit=25_000) as cluster:
        (_, _, primary, (replica,)), = cluster.map()
        with primary.connect(60) as link:
            link.send(encode("EVAL", "redis.call('SET', 'a', 1) while true do end", 0))
            time.sleep(0.5)
            ask(replica, "SENTINEL", "FAILOVER", "mymaster")
            require("script-time-limit" in str(reply := link.reply()), reply)
        wait_until(lambda: master_of(cluster) is replica, 20, "there is another master")


@check(timeout=30, **ONCE)
def a_sentinel_answers_during_a_pause(context):
    with context.serve(sentinel_port=(port := free_port())) as server, Connection(port, 10) as link, Connection(server.port) as main:
        main.ok("CLIENT", "PAUSE", 600_000, "ALL")
        equal(int(link.ok("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1]), server.port, "the master")
        equal(link.ok("PING"), b"PONG", "the reply to PING")
        main.ok("CLIENT", "UNPAUSE")


@check(timeout=60, **ONCE)
def a_replica_has_all_keyspace_events(context):
    with three_sentinels(context, layout="whole", notify_keyspace_events="KA") as cluster:
        (_, _, primary, (replica,)), = cluster.map()
        with Connection(replica.replica_port, 10) as listener:
            listener.ok("SUBSCRIBE", "__keyspace@0__:a")
            primary.call("SET", "a", 1)
            primary.call("DEL", "a")
            equal([listener.reply()[2] for _ in range(2)], [b"set", b"del"], "the events")


@check(timeout=30, **ONCE)
def a_joining_node_sends_clients_on(context):
    with Cluster(context, 3, start=False, sentinel_port=(port := free_port())) as cluster:
        cluster.nodes[0].start()
        wait_until(lambda: has_listener(cluster.nodes[0].pid, port), 15, "the Sentinel port listens")
        with Connection(port) as link:
            equal(link.ok("SENTINEL", "MASTERS"), [], "MASTERS")
            require("IDONTKNOW" in str(reply := link.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")), reply)


@check(timeout=30, **ONCE)
def an_open_sentinel_answers_only_its_questions(context):
    port = free_port()
    with context.serve(sentinel_port=port, open_sentinel=True, requirepass="sesame") as server, Connection(port) as link, Connection(server.port) as main:
        equal(int(link.ok("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1]), server.port, "the master")
        require(b"used_memory" not in link.ok("INFO", "everything"), "INFO tells too much")
        for line in ("GET a", "KEYS *", "SYNC", "MONITOR", "PUBLISH a b", "CONFIG GET *", "CLIENT LIST", "CLIENT TRACKING ON BCAST", "SENTINEL FAILOVER mymaster"):
            require("NOAUTH" in str(reply := link.call(*line.split())), f"{line}: {reply}")
        require("NOAUTH" in str(main.call("SENTINEL", "MASTERS")), "the RESP port is open")
        link.ok("PSUBSCRIBE", "*")
        main.ok("AUTH", "sesame")
        main.ok("PUBLISH", "news", "secret")
        equal(link.ok("PING"), [b"pong", b""], "what a listener gets next")


@check(timeout=30, **ONCE)
def an_application_cannot_announce_a_new_master(context):
    port = free_port()
    with context.serve(sentinel_port=port) as server, Connection(port) as link, Connection(server.port) as main:
        link.ok("SUBSCRIBE", "+switch-master")
        equal(main.ok("PUBLISH", "+switch-master", "mymaster 127.0.0.1 1 127.0.0.1 2"), 0, "its receivers")
        equal(link.ok("PING"), [b"pong", b""], "what a listener gets next")


@check(timeout=120, **ONCE)
def tls_clients_are_given_tls_ports(context):
    """With and without a plaintext port, and TLS between the nodes."""
    for has_plain, tls_cluster in (True, "no"), (True, "yes"), (False, "no"), (False, "only"):
        with (Certificates() as made,
              Cluster(context, 3, start=False, layout="whole", tls_cluster=tls_cluster, tls_auth_clients="no", **files(made)) as cluster):
            for node in cluster.nodes:
                node.flags = {"tls_port": node.port + 6 * has_plain, "port": node.port * has_plain, "sentinel_port": node.port + 5}
                node.start()
            for is_encrypted in {True, not has_plain}:
                def call(port, *args, is_encrypted=is_encrypted):
                    with Connection(int(port)) as link:
                        if is_encrypted:
                            link.socket = trusting(made).wrap_socket(link.socket, server_hostname="localhost")
                        return link.call(*args)

                def ports(kind, call=call):
                    reply = call(cluster.nodes[0].port + 5, "SENTINEL", *kind)
                    return [fields(one)["port"] for one in reply] if isinstance(reply, list) else []

                for kind, role in (["REPLICAS", "mymaster"], b"slave"), (["MASTERS"], b"master"), (["SENTINELS", "mymaster"], b"sentinel"):
                    wait_until(lambda kind=kind, ports=ports: ports(kind), 30, f"it names {kind}")
                    equal({call(port, "ROLE")[0] for port in ports(kind)}, {role}, f"{has_plain=}, {tls_cluster=}, {is_encrypted=}")


@check(timeout=90, **ONCE)
def a_dead_replica_stays_listed(context):
    """An exporter's alert compares the number of replicas with that of the good ones."""
    up, down = b"slave", b"s_down,slave,disconnected"
    with three_sentinels(context, layout="whole", replicas=2) as cluster:
        master = master_of(cluster)
        heir, victim = (node for node in cluster.nodes if node is not master)

        def listed(name="flags"):
            return {int(one["port"]): one[name] for one in map(fields, ask(master, "SENTINEL", "REPLICAS", "mymaster"))}

        def require_flags(of_heir, of_victim):
            wait_until(lambda: listed() == {heir.replica_port: of_heir, victim.replica_port: of_victim}, 20, f"{of_heir} and {of_victim}")
            equal(fields(ask(master, "SENTINEL", "MASTER", "mymaster"))["num-slaves"], b"2", "num-slaves")
            require(b",slaves=2," in ask(master, "INFO", "sentinel"), "INFO counts otherwise")

        master.call("SET", "key", 1)
        victim.kill()
        require_flags(up, down)
        victim.start()
        require_flags(up, up)
        offset = master.info("replication")["master_repl_offset"].encode()
        wait_until(lambda: set(listed("slave-repl-offset").values()) == {offset}, 10, "they have the master's offset")
        equal(set(listed("slave-priority").values()), {b"100"}, "priorities")
        cluster.wait_ready()
        victim.kill()
        require_flags(up, down)
        ask(master, "SENTINEL", "FAILOVER", "mymaster")
        wait_until(lambda: master_of(cluster) is heir, 20, "the live replica takes over")
        ask(master, "SENTINEL", "RESET", "*")
        require(victim.replica_port not in listed(), "it is listed after RESET")
