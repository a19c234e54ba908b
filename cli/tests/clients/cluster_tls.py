"""Clusters with TLS: migrating a running cluster, and access by common clients, operator commands and loadgen."""

import json
import os
import shutil
import signal
import sys
import time

from certificates import Certificates
from checks import check
from cluster import Cluster
from cluster_clients import npm_folder
from cluster_data import require_all, write_all
from cluster_load import Load
from harness import Skip, require, wait_until
from redis_py import equal
from tls import npm_clients, output_of, refused, s_client, serving, trusting

try:
    import redis
except ImportError:
    redis = None

KEYS = [b"key:%d" % i for i in range(2000)]


def files(made):
    """The flags of a node with a certificate."""
    return {"tls_cert_file": made.server.certificate, "tls_key_file": made.server.key,
            "tls_ca_cert_file": made.authority}


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar")
def moved_from_plain(context):
    """Each node of a running cluster is started again with `--tls-cluster yes`, then with `only`: nothing is lost."""
    with Certificates() as made, Cluster(context, 3) as cluster:
        write_all(cluster, KEYS, size=100, wait=1)
        with Load(cluster, context.seed, rate=500) as load:
            for mode in ("yes", "only"):
                for node in cluster.nodes:
                    node.terminate()
                    node.flags = {**files(made), "tls_cluster": mode}
                    node.start()
                    cluster.wait_ready()
                    require_all(cluster, KEYS, size=100, what=f"{node} with {mode}")
            result = load.stop()
        context.note(f"{len(result.samples)} requests, {len(result.failures())} without an answer")
        equal(result.misses, 0, "keys of the load that were lost")
        for node in cluster.nodes:
            refused(node.cluster_port, trusting(made))
        cluster.verify()


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def operator(context):
    """`fulmar cluster --tls` reaches all nodes, with or without a plaintext port."""
    with (Certificates() as made,
          # Turn off the cluster-client port, which accepts both TLS and plaintext.
          Cluster(context, 3, start=False, tls_cluster="yes", cluster_client_port=0, **files(made)) as cluster):
        options = ("--tls", "--tls-ca-cert-file", made.authority,
                   "--tls-cert-file", made.client.certificate, "--tls-key-file", made.client.key)
        first, second, third = cluster.nodes
        for node in cluster.nodes:
            node.flags = {"tls_port": node.port, "port": 0 if node is third else node.port + 5}
            node.start(wait=False)

        def status():
            return json.loads(cluster.operator("status", "--json", *options, node=first))

        def is_complete():
            now = status()
            return len(now["members"]) == 3 and now["shortage"]["copies"] == 0

        for node in cluster.nodes:
            wait_until(node.listens, 15, f"{node} listens")
            wait_until(lambda node=node: node.http("/-/readyz")[0] == 200, 30, f"{node} is ready")
        wait_until(is_complete, 30, "all copies")
        require("2048 ranges are equal" in cluster.operator("verify", *options), "verify")
        cluster.operator("rebalance", *options)
        cluster.operator("failover", *options, node=second)
        cluster.operator("drain", *options, node=third, timeout=60)
        equal(len(status()["members"]), 2, "members after one has left")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_member_with_a_foreign_certificate_is_reported_and_replaced(context):
    """Only the restarted node notices it at first, since the other one still has its connections."""
    with Certificates() as made, Certificates() as foreign, Cluster(context, 3, start=False, tls_cluster="only") as cluster:
        healthy, _, odd = cluster.nodes

        def install(source):
            return {flag: shutil.copy(path, f"{made.authority}.{flag}") for flag, path in files(source).items()}

        def reported():
            with healthy.connect() as link:
                link.call("MGET", *KEYS[:50])
            return healthy.status()["unreachable"], healthy.metrics()["fulmar_cluster_members_unreachable"]

        for node in cluster.nodes:
            node.flags = install(made) if node is odd else files(made)
        cluster.start()
        name = odd.status()["node"]
        install(foreign)
        odd.server.signal(signal.SIGHUP)
        healthy.kill()
        healthy.start(wait=False)
        wait_until(healthy.listens, 15, "it listens again")
        wait_until(lambda: reported() == ([name], 1), 40, "the member is reported")
        require(f"no connection to {name}" in cluster.operator("status", node=healthy), "the status does not name it")
        wait_until(lambda: healthy.call("MGET", *KEYS[:50]) == [None] * 50, 30, "all keys are served")
        equal(len(healthy.status()["members"]), 2, "members")
        install(made)
        cluster.wait_ready(40)
        equal(reported(), ([], 0), "the report")


@check(timeout=90, shards=(1,), only="fulmar")
def no_member_is_replaced_if_no_certificate_is_valid(context):
    with Certificates() as made, Certificates() as foreign, Cluster(context, 3, start=False, tls_cluster="only") as cluster:
        for node in cluster.nodes:
            node.flags = files(made)
        cluster.start()
        for flag in "tls_cert_file", "tls_key_file":
            shutil.copy(files(foreign)[flag], files(made)[flag])
        for node in cluster.nodes:
            node.signal(signal.SIGHUP)
        # The first forwarded commands need new connections.
        for node in cluster.nodes:
            wait_until(lambda node=node: node.call("MGET", *KEYS[:50]) and len(node.status()["unreachable"]) == 2, 30, "the reports")
        time.sleep(10)
        require(not any(node.log_lines("gives up its ranges") for node in cluster.nodes), "a node has fallen silent")
        equal(len(cluster.nodes[0].status()["members"]), 3, "members")
        # They could not drain.
        for node in cluster.nodes:
            node.kill()


def start_with_tls_ports(cluster):
    """Starts the nodes with both TLS and plaintext ports."""
    for node in cluster.nodes:
        node.flags = {"tls_port": node.port + 5, "tls_http_port": node.port + 6}
    cluster.start()


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar")
def clients(context):
    """redis-cli, curl and openssl at each node, and three cluster clients, with and without a certificate."""
    if redis is None:
        raise Skip("redis-py is not installed for this Python (pip install redis)")
    folder = npm_folder()
    with Certificates() as made:
        for asked in ("yes", "optional"):
            with Cluster(context, 3, start=False, tls_cluster="only", tls_auth_clients=asked, **files(made)) as cluster:
                start_with_tls_ports(cluster)
                port = cluster.nodes[0].flags["tls_port"]
                npm_clients(folder, port, made, asked, "cluster")
                for pair, is_let_in in ((made.client, True), (None, asked != "yes")):
                    equal(redis_py_is_served(port, made, pair), is_let_in, f"redis-py, {asked}, {pair}")
                    for node in cluster.nodes:
                        tools(node, made, pair, is_let_in)


def redis_py_is_served(port, made, pair):
    """Whether redis-py's cluster client is accepted; fails the check on a wrong reply."""
    shown = {"ssl_certfile": pair.certificate, "ssl_keyfile": pair.key} if pair else {}
    try:
        client = redis.RedisCluster.from_url(f"rediss://127.0.0.1:{port}", ssl_ca_certs=made.authority, **shown)
    except redis.exceptions.RedisClusterException:
        return False
    with client:
        equal([client.set(key, key) and client.get(key) for key in KEYS[:50]], KEYS[:50], "redis-py")
    return True


def tools(node, made, pair, is_let_in):
    """Runs openssl, redis-cli and curl against this node, on a key that any node may own."""
    s_client(node.flags["tls_port"], made, pair, "-tls1_3", is_let_in)
    shown = ["--cacert", made.authority, *(["--cert", pair.certificate, "--key", pair.key] if pair else [])]
    # After READONLY, redis-cli gets redirections.
    for port in (node.flags["tls_port"], node.client_port):
        _, got, errors = output_of("redis-cli", "-c", "--tls", *shown, "-p", port,
                                   stdin=b"READONLY\nSET k at-%d\nGET k\n" % port)
        equal(got.endswith(b"at-%d\n" % port), is_let_in, f"redis-cli at {port} of {node}: {got!r} {errors}")
    _, got, errors = output_of("curl", "-sS", *shown, f"https://localhost:{node.flags['tls_http_port']}/k")
    equal(got and json.loads(got), {"value": f"at-{port}"} if is_let_in else b"", f"curl at {node}: {errors}")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def logins_of_tools(context):
    """`fulmar cluster` and loadgen (and so the client library) take credentials from a URL, flags or environment."""
    loadgen = [os.path.join(os.path.dirname(context.server), "loadgen"), "-n", 300, "-c", 2, "--timeout", 3]
    if not os.access(loadgen[0], os.X_OK):
        raise Skip("there is no loadgen beside the server")
    with Certificates() as made, Cluster(context, 3, start=False, tls_cluster="only", **files(made)) as cluster:
        start_with_tls_ports(cluster)
        first = cluster.nodes[0]
        first.call("ACL", "SETUSER", "ann", "on", ">a@b", "~*", "+@all")
        first.call("ACL", "SETUSER", "default", "off")
        wait_until(lambda: all("NOAUTH" in str(node.call("PING")) for node in cluster.nodes), 10, "all ask who it is")
        place = f"127.0.0.1:{first.flags['tls_port']}"
        shown = ["--tls-ca-cert-file", made.authority,
                 "--tls-cert-file", made.client.certificate, "--tls-key-file", made.client.key]
        variables = ["FULMAR_USER=ann", "FULMAR_PASSWORD=a@b", f"FULMAR_TLS_CA_CERT_FILE={made.authority}",
                     f"FULMAR_TLS_CERT_FILE={made.client.certificate}", f"FULMAR_TLS_KEY_FILE={made.client.key}"]
        for tool in ([context.server, "cluster", "verify", "--node"], [*loadgen, "--target"],
                     [*loadgen, "--cluster", "--target"]):
            for environment, login, is_let_in in (
                    ([], [f"rediss://ann:a%40b@{place}", *shown], True),
                    ([], [place, "--tls", "--user", "ann", "--password", "a@b", *shown], True),
                    (variables, [f"rediss://{place}"], True),
                    ([], [f"rediss://ann:wrong@{place}", *shown], False)):
                code, _, errors = output_of("env", *environment, *tool, *login)
                equal(code == 0, is_let_in, f"{tool} {login}: {errors}")


@check(timeout=30, shards=(1,), dispatch=("borrow",), only="fulmar")
def loadgen_checks_each_target_by_its_own_name(context):
    with Certificates() as made:
        pair = made.issue("second", made.root, "name_only")
        flags = {"tls_cert_file": pair.certificate, "tls_key_file": pair.key}
        with serving(context, made) as first, serving(context, made, **flags) as second:
            loadgen = [os.path.join(os.path.dirname(context.server), "loadgen"), "-n", 100, "-c", 2, "--tls", "--tls-ca-cert-file", made.authority,
                       "--tls-cert-file", made.client.certificate, "--tls-key-file", made.client.key]
            for host, is_right in ("localhost", True), ("127.0.0.1", False):
                code, _, errors = output_of(*loadgen, "--target", f"127.0.0.1:{first.tls_port},{host}:{second.tls_port}")
                equal(code == 0, is_right, f"{host}: {errors}")
                code, _, errors = output_of(*loadgen, "--cluster", "--target", f"{host}:{second.tls_port}")
                equal(code == 0, is_right, f"the library at {host}: {errors}")


if __name__ == "__main__":
    import run

    sys.exit(run.main(module="cluster_tls"))
