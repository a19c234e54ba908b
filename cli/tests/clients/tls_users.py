"""Authentication by the name in a client certificate."""

import sys

from certificates import Certificates
from checks import check
from harness import free_port, require, wait_until
from http_curl import curl
from redis_py import equal
from resp import Connection, ErrorReply
from tls import VERSIONS, TlsConnection, place_of, serving, trusting

PASSWORD = "open: sesame"


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def by_common_name(context):
    """A certificate logs its client in as the user it names, over RESP and HTTP and in resumed sessions."""
    port = free_port()
    with (Certificates() as made,
          serving(context, made, requirepass=PASSWORD, tls_auth_clients="optional", tls_auth_clients_user="CN",
                  tls_http_port=port, log_level="debug") as server,
          Connection(server.port) as operator):
        operator.ok("AUTH", PASSWORD)
        equal(operator.ok("CONFIG", "GET", "tls-auth-clients-user"), [b"tls-auth-clients-user", b"CN"])
        operator.ok("ACL", "SETUSER", "app", "on", "~app:*", "+@read", "+acl|whoami")
        for version in VERSIONS:
            trust = trusting(made, made.client, version)
            with TlsConnection(server.tls_port, trust) as link:
                session = as_app(link, operator)
            with TlsConnection(server.tls_port, trust, session) as link:
                require(link.socket.session_reused, f"{version.name}: no session was resumed")
                as_app(link, operator)
                link.ok("AUTH", "default", PASSWORD)
                equal(link.ok("ACL", "WHOAMI"), b"default", "a password counts for more")
                link.ok("RESET")
                equal(link.call("GET", "app:k"), "NOAUTH Authentication required.", "RESET")
        with TlsConnection(server.tls_port, trusting(made)) as link:
            equal(link.call("GET", "app:k"), "NOAUTH Authentication required.", "without a certificate")
        wait_until(lambda: 'authenticated as user "app"' in server.output("stderr"), 5, "the log tells of it")

        certificate = ("--cert", made.client.certificate, "--key", made.client.key)
        for path, options, status in (
                ("app:k", certificate, 404), ("other", certificate, 403), ("app:k", (), 401),
                ("other", (*certificate, "-u", f":{PASSWORD}"), 404), ("app:k", (*certificate, "-u", ":wrong"), 401)):
            equal(curl("--cacert", made.authority, *options, f"https://localhost:{port}/{path}")[0], status, path)

        with TlsConnection(server.tls_port, trusting(made, made.client)) as link:
            equal(link.ok("ACL", "WHOAMI"), b"app")
            operator.ok("ACL", "DELUSER", "app")
            require(link.is_closed(), "the connection of a deleted user")


def as_app(link, operator):
    """Fails unless the connection is authenticated as `app`; returns its TLS session."""
    equal(link.ok("ACL", "WHOAMI"), b"app")
    clients = operator.ok("CLIENT", "LIST").decode().splitlines()
    (line,) = (line for line in clients if f" addr={place_of(link)} " in line)
    require(" user=app " in line, f"CLIENT LIST: {line}")
    equal(link.ok("GET", "app:k"), None)
    reply = link.call("GET", "other")
    require(isinstance(reply, ErrorReply) and reply.startswith("NOPERM"), f"another key: {reply}")
    return link.socket.session


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def without_such_a_user(context):
    """If a certificate names an unknown or disabled user, the client stays the default user, and this is logged."""
    with (Certificates() as made,
          serving(context, made, tls_auth_clients_user="cn") as server,
          Connection(server.port) as operator):
        for rules in (None, ("off", "+@all")):
            operator.ok("ACL", "LOG", "RESET")
            if rules:
                operator.ok("ACL", "SETUSER", "app", *rules)
            with TlsConnection(server.tls_port, trusting(made, made.client)) as link:
                equal(link.ok("ACL", "WHOAMI"), b"default")
            (entry,) = operator.ok("ACL", "LOG")
            entry = dict(zip(entry[::2], entry[1::2]))
            equal((entry[b"reason"], entry[b"username"], entry[b"object"]), (b"tls-cert", b"app", b""), "ACL LOG")
        wait_until(lambda: server.output("stderr").count('names the user "app"') == 2, 5, "two lines of the log")


if __name__ == "__main__":
    import run

    sys.exit(run.main(module="tls_users"))
