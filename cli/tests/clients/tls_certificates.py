"""The certificates that the usual `openssl` commands make: which are accepted, and `fulmar ping` with them."""

import base64
import itertools
import re
import ssl
import sys
from pathlib import Path

from bad_start import refuses
from certificates import KEYS, Certificates, Pair
from checks import check
from cluster import Cluster
from cluster_data import require_all, write_all
from cluster_network import run
from harness import free_port, require
from redis_py import equal
from tls import VERSIONS, TlsConnection, explained, output_of, refused, serving, trusting

ONCE = {"shards": (1,), "only": "fulmar"}


def files(pair, authority):
    """The settings of a server with this certificate and CA file."""
    return {"tls_cert_file": pair.certificate, "tls_key_file": pair.key, "tls_ca_cert_file": authority}


def joined(made, name, *paths):
    """One file with the contents of several."""
    return made.file(name, "".join(Path(path).read_text() for path in paths))


def one_file(made, key):
    """A self-signed certificate and its key, in the same file."""
    path = joined(made, f"all-{key}.pem", *made.issue("localhost", None, "self_signed", key=key))
    return Pair(path, path)


def require_served(server, pair, authority):
    """Fails unless a client with this certificate, which trusts `authority`, is served in each version of TLS."""
    for version in VERSIONS:
        trust = ssl.create_default_context(cafile=authority)
        trust.load_cert_chain(*pair)
        trust.minimum_version = trust.maximum_version = version
        with TlsConnection(server.tls_port, trust) as link:
            equal(link.call("PING"), b"PONG", f"{pair.certificate}, {version.name}")


@check(timeout=60, shards=(1,))
def version_1(context):
    """Version 1 at the server and at the client, with RSA and ECDSA."""
    with Certificates() as made:
        for key in KEYS:
            root = made.issue("root", None, "self_signed", key=key)
            own = made.issue("localhost", root, None, key=key)
            with serving(context, made, **files(own, root.certificate)) as server:
                for client_key in KEYS:
                    require_served(server, made.issue(client_key, root, None, key=client_key), root.certificate)


@check(timeout=60, shards=(1,))
def self_signed(context):
    """One self-signed file is the server's certificate, the client's and the CA."""
    with Certificates() as made:
        for key in KEYS:
            pair = one_file(made, key)
            with serving(context, made, **files(pair, pair.certificate)) as server:
                require_served(server, pair, pair.certificate)


@check(timeout=90, **ONCE)
def between_nodes(context):
    """Two nodes form a cluster with version 1, one RSA and one ECDSA, and with one self-signed file."""
    keys = [b"key:%d" % i for i in range(100)]
    with Certificates() as made:
        shared = one_file(made, "rsa")
        for flags in ([files(made.issue(key, made.root, None, key=key), made.authority) for key in KEYS],
                      [files(shared, shared.certificate)] * 2):
            with Cluster(context, 2, start=False, tls_cluster="only") as cluster:
                for node, own in zip(cluster.nodes, flags, strict=True):
                    node.flags = own
                cluster.start()
                write_all(cluster, keys, size=100, wait=1)
                require_all(cluster, keys, size=100, what=f"with {flags}")


def with_wrong_key(made, pair):
    """The same ECDSA certificate, and a key whose private half is another. OpenSSL compares only the public half."""
    first, *lines, last = Path(pair.key).read_text().splitlines()
    key = bytearray(base64.b64decode("".join(lines)))
    # In PKCS #8 for P-256, the private half is at bytes 36 to 67.
    key[50] ^= 1
    return Pair(pair.certificate, made.file("wrong.key", f"{first}\n{base64.encodebytes(key).decode()}{last}\n"))


@check(timeout=60, **ONCE)
def still_refused(context):
    """Version 1 and self-signed certificates are refused if expired, or if the CA file does not cover them."""
    with Certificates() as made:
        constrained = made.issue("constrained", None, "constrained")
        for key in KEYS:
            root, twin, expired = (made.issue(name, None, "self_signed", days, key, file) for name, days, file in
                                   (("root", 30, "root"), ("root", 30, "twin"), ("old", -1, "old")))
            right = made.issue("app", root, None)
            wrong = [(made.issue("app", twin, None, file="of-twin"), "version 1"),
                     (made.issue("app", root, None, days=-1, file="over"), "expired"),
                     (made.issue("app", constrained, None, file="of-constrained"), "version 1"),
                     (with_wrong_key(made, right), "signature"), (expired, "expired"), (twin, "certificate")]
            listed = joined(made, "listed.pem", root.certificate, expired.certificate, constrained.certificate)
            with serving(context, made, tls_ca_cert_file=listed) as server:
                for version, (pair, words) in itertools.product(VERSIONS, wrong):
                    print(f"{key}, {version.name}: {pair}")
                    explained(server, refused(server.tls_port, trusting(made, pair, version)), words)
                for pair in (right, root, made.issue("app", constrained, "named", file="named")):
                    require_served(server, pair, made.authority)


@check(timeout=30, **ONCE)
def unfit_keys(context):
    """A key of another certificate, or with a passphrase, stops the start: the message has the file and a command."""
    with Certificates() as made:
        locked = f"{made.directory}/locked.key"
        old = made.issue("localhost", made.root, None)

        def message(certificate, key):
            options = files(Pair(certificate, key), made.authority)
            return refuses(context, f"--tls-key-file {key.lower()}", tls_port=free_port(), **options)

        for pair, other in itertools.product((made.server, old), (made.client, made.renewed)):
            line = message(pair.certificate, other.key)
            require(pair.certificate in line and "`openssl " in line, line)
        for form in ([], ["-traditional"]):
            run("openssl", "pkey", "-in", made.server.key, "-aes128", "-passout", "pass:sesame", *form, "-out", locked)
            line = message(made.server.certificate, locked)
            require("passphrase" in line and f"`openssl pkey -in {locked} " in line, line)


# ---- tools


def ping(context, settings):
    """The exit code and errors of `fulmar ping`, in the environment of a server with these settings."""
    variables = [f"FULMAR_{name.upper()}={value}" for name, value in settings.items() if value is not None]
    code, _, errors = output_of("env", *variables, context.server, "ping")
    return code, errors


@check(timeout=60, **ONCE)
def pinged(context):
    """`fulmar ping` knows its own TLS-only server whatever the certificate is for, and takes no other for it."""
    with Certificates() as made:
        named, shared = made.issue("named", made.root, "named"), one_file(made, "ec")
        stranger = made.issue("named", made.issue("authority", None, "authority", file="twin"), "named", file="other")
        for own in (files(named, made.authority),
                    files(made.issue("only", made.root, "server_only"), made.authority),
                    {**files(named, None), "tls_auth_clients": "no"},
                    files(made.issue("old", made.root, None), made.authority),
                    files(shared, shared.certificate)):
            port = free_port()
            own = {"port": port, "tls_port": port, "tls_auth_clients": "yes", **own}
            # The other server refuses the client's certificate or does not, as the own one.
            for settings, want in ((own, 0), ({**own, **files(stranger, made.authority)}, 3)):
                with serving(context, made, **settings):
                    code, errors = ping(context, own)
                    require(code == want and (not want or "certificate" in errors), f"{settings}: {code} {errors}")


@check(timeout=60, **ONCE)
def names_at_nodes(context):
    """With --node, a certificate must have the node's name, in version 1 too."""
    with Certificates() as made:
        for pair, right, wrong in ((made.issue("named", made.root, "named"), None, "localhost"),
                                   (made.issue("localhost", made.root, None), "localhost", "127.0.0.1")):
            with Cluster(context, 1, start=False, tls_auth_clients="no", **files(pair, made.authority)) as cluster:
                port = cluster.nodes[0].flags["tls_port"] = free_port()
                cluster.nodes[0].start()
                cluster.wait_ready()
                for host in filter(None, (right, wrong)):
                    code, _, errors = output_of(context.server, "cluster", "status", "--tls-ca-cert-file",
                                                made.authority, "--node", f"rediss://{host}:{port}")
                    require(code == 0 if host == right else code == 3 and re.search("(?i)valid ?for ?name", errors),
                            f"{pair.certificate} at {host}: {code} {errors}")


if __name__ == "__main__":
    import run as runner
    sys.exit(runner.main(module="tls_certificates"))
