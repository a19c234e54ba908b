"""No port is more open than its operator knows."""

import pathlib
import subprocess
import tempfile
import urllib.error
import urllib.request

from certificates import Certificates
from checks import check, running
from cluster import Cluster
from harness import Server, free_port, require, wait_until
from redis_py import equal
from resp import Connection

ONCE = {"shards": (1,), "only": "fulmar"}


def output(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=10).stdout


def ports_of(server):
    lines = output("ss", "-HOltunp").splitlines()
    return {int(line.split()[4].rsplit(":", 1)[1]) for line in lines if f"pid={server.pid}," in line}


@check(timeout=30, **ONCE)
def a_converted_server_opens_no_other_port(context):
    for port in (free_port(), 0):
        with tempfile.TemporaryDirectory() as name:
            old, new, socket = (pathlib.Path(name, file) for file in ("redis.conf", "fulmar.toml", "socket"))
            old.write_text(f"port {port}\nunixsocket {socket}\nmaxmemory 64mb\n")
            new.write_text(output(context.server, "convert", old))
            with running(Server.spawn([context.server, "serve", "--config", new])) as server:
                wait_until(socket.exists, 10, "it listens")
                equal(output("redis-cli", "-s", socket, "PING"), "PONG\n", "the reply")
                equal(ports_of(server), {port} - {0}, "its ports")


@check(timeout=30, **ONCE)
def a_weaker_port_is_warned_about(context):
    with Certificates() as made:
        tls = {"tls_port": free_port(), "tls_cert_file": made.server.certificate, "tls_key_file": made.server.key,
               "tls_ca_cert_file": made.authority}
        private = {"unix_socket": f"{made.directory}/socket", "unix_socket_perm": "700"}
        for flags, is_weak in (({}, False), (tls, True), (private, True), (private | {"requirepass": "x"}, False)):
            with context.serve(**flags) as server:
                for text in (f"the RESP port {server.port}", f"the HTTP port {server.http_port}"):
                    equal(text in server.output("stderr"), is_weak, f"a warning of {text} with {flags}")


@check(timeout=30, **ONCE)
def tls_between_nodes_does_not_replace_their_secret(context):
    """A client's certificate is good enough to join, and would get it past the password."""
    with Certificates() as made:
        tls = {"tls_cluster": "only", "tls_cert_file": made.server.certificate, "tls_key_file": made.server.key,
               "tls_ca_cert_file": made.authority}
        for flags, is_weak in (({}, False), ({"requirepass": "x"}, True)):
            with Cluster(context, 1, start=False, cluster_secret_file=None, **tls, **flags) as cluster:
                node = cluster.nodes[0]
                node.start()
                with node.connect() as link:
                    link.call("PING")
                equal(bool(node.log_lines("the cluster port admits")), is_weak, f"a warning with {flags}")


@check(timeout=30, **ONCE)
def a_failed_login_is_logged_in_each_protocol(context):
    port = free_port()
    with context.serve(requirepass="sesame", memcached_port=port) as server, Connection(server.port) as link:
        for credentials in ("of-http:wrong-secret", "wrong-secret"):
            request = urllib.request.Request(f"http://127.0.0.1:{server.http_port}/key",
                                             headers={"Authorization": f"Bearer {credentials}"})
            try:
                urllib.request.urlopen(request, timeout=10)
            except urllib.error.HTTPError as error:
                equal(error.code, 401, "the status")
        wait_until(lambda: "a wrong password" in server.output("stderr"), 5, "the log tells")
        link.call("AUTH", "of-resp", "wrong-secret")
        with Connection(port) as memcached:
            memcached.send(b"set login 0 0 25\r\nof-memcached wrong-secret\r\n")
            memcached.fill()
        link.ok("AUTH", "sesame")
        entries = [dict(zip(entry[::2], entry[1::2], strict=True)) for entry in link.ok("ACL", "LOG")]
        equal(sum(entry[b"count"] for entry in entries if entry[b"reason"] == b"auth"), 4, "failed logins")
        require("wrong-secret" not in f"{entries}{server.output('stderr')}", "a password is logged")
