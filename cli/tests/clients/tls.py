"""TLS 1.2 and 1.3: common clients, fragmented records, invalid certificates, and certificate rotation under load."""

import concurrent.futures
import contextlib
import functools
import http.client
import itertools
import json
import os
import random
import re
import resource
import shutil
import signal
import socket
import ssl
import struct
import subprocess
import sys
import threading
import time

from bad_start import refuses
from certificates import Certificates, Pair
from checks import check, parallel, still_serves
from cluster import Cluster
from cluster_clients import body, npm_folder, replicated, survives
from connections import connected_clients
from harness import CheckFailed, Skip, free_port, require, wait_until
from http_curl import curl
from redis_py import equal, raises
from resp import Closed, Connection, ErrorReply, bulk, encode

try:
    import redis
    from redis.backoff import NoBackoff
    from redis.cluster import ClusterNode, RedisCluster
    from redis.retry import Retry
except ImportError:
    redis = None

HERE = os.path.dirname(os.path.abspath(__file__))
VERSIONS = (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)
AUTH_CLIENTS = ("yes", "no", "optional")
# A record holds at most 16 KiB.
SIZES = (0, 16_384, 16_385, 5_000_000)
CROWD = 300
HANDSHAKE_SECONDS_MAX = 10.0
# The server must notice a changed file within this time.
CHANGED_FILE_SECONDS_MAX = 20.0
ENDED = (ssl.SSLError, ConnectionError, Closed)


def trusting(made, pair=None, version=None):
    """A client's TLS context: the trusted CA and, optionally, its certificate and TLS version."""
    trust = ssl.create_default_context(cafile=made.authority)
    if pair:
        trust.load_cert_chain(*pair)
    if version:
        trust.minimum_version = trust.maximum_version = version
    return trust


class TlsConnection(Connection):
    """A TLS connection with all methods of a plain one except `exchange`."""

    def __init__(self, port, trust, session=None):
        super().__init__(port)
        self.socket = trust.wrap_socket(self.socket, server_hostname="localhost", session=session)


def place_of(link):
    """The client's address, as the server sees it."""
    return "{}:{}".format(*link.socket.getsockname())


@contextlib.contextmanager
def serving(context, made, **options):
    """Runs a server with both a TLS port and a plain port."""
    options = {"tls_port": free_port(), "tls_cert_file": made.server.certificate, "tls_key_file": made.server.key,
               "tls_ca_cert_file": made.authority, **options}
    with context.serve(**options) as server:
        server.tls_port = options["tls_port"]
        # redis-server opens the plain port first.
        wait_until(lambda: listens(server.tls_port), 5, "the port for TLS")
        yield server


def listens(port):
    """Whether a connection is accepted."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def refused(port, trust, session=None):
    """Fails if the client is accepted; returns the client's address."""
    with Connection(port) as link:
        place = place_of(link)
        with contextlib.suppress(*ENDED):
            link.socket = trust.wrap_socket(link.socket, server_hostname="localhost", session=session)
            raise CheckFailed(f"let in: {link.call('PING')!r}")
    return place


def each_client(made, auth_clients):
    """Yields (version, client certificate or None, whether the client must be accepted)."""
    for version, pair in itertools.product(VERSIONS, (None, made.client)):
        yield version, pair, pair is not None or auth_clients != "yes"


# ---- clients


@check(timeout=60, shards=(1, 2))
def clients(context):
    """redis-py and a raw client, with and without a certificate, for each value of tls-auth-clients."""
    if redis is None:
        raise Skip("redis-py is not installed for this Python (pip install redis)")
    with Certificates() as made:
        for auth_clients in AUTH_CLIENTS:
            with serving(context, made, tls_auth_clients=auth_clients) as server:
                for version, pair, is_let_in in each_client(made, auth_clients):
                    trust = trusting(made, pair, version)
                    if is_let_in:
                        raw_client(server.tls_port, trust, version)
                    else:
                        refused(server.tls_port, trust)
                for pair in (None, made.client):
                    files = {"ssl_certfile": pair.certificate, "ssl_keyfile": pair.key} if pair else {}
                    r = redis.Redis(host="localhost", port=server.tls_port, socket_timeout=10, ssl=True,
                                    ssl_ca_certs=made.authority, retry=Retry(NoBackoff(), 0), **files)
                    if pair or auth_clients != "yes":
                        redis_py_client(r)
                    else:
                        raises(redis.ConnectionError, r.ping)
                    r.close()
                still_serves(server.port)


def raw_client(port, trust, version):
    """Round-trips values of all sizes and pipelines, and expects close_notify at the end."""
    with TlsConnection(port, trust) as link:
        equal(link.socket.version(), version.name.replace("_", "."), "version")
        for size in SIZES:
            equal(link.ok("SET", size, body(size)), b"OK")
            require(link.ok("GET", size) == body(size), f"{size} B")
        link.send(b"".join(encode("SET", f"k{i}", i) + encode("GET", f"k{i}") for i in range(500)))
        equal([link.reply() for _ in range(1000)], [x for i in range(500) for x in (b"OK", b"%d" % i)], "a pipeline")
        # More than the socket buffers hold, sent to a slow reader.
        link.send(encode("GET", SIZES[-1]) * 4)
        time.sleep(0.1)
        for _ in range(4):
            require(link.reply() == body(SIZES[-1]), "a long reply among others")
        link.socket.suppress_ragged_eofs = False
        link.send(encode("QUIT"))
        equal(link.reply(), b"OK", "QUIT")
        equal(link.socket.recv(1), b"", "close_notify")


def redis_py_client(r):
    """Round-trips values of all sizes and a pipeline with redis-py."""
    for size in SIZES:
        equal(r.set("k", body(size)), True)
        require(r.get("k") == body(size), f"{size} B by redis-py")
    pipe = r.pipeline(transaction=False)
    for i in range(500):
        pipe.set(f"k{i}", i).get(f"k{i}")
    equal(pipe.execute(), [x for i in range(500) for x in (True, b"%d" % i)], "a pipeline of redis-py's")


def output_of(*command, stdin=b""):
    """The exit code, output and errors of a tool."""
    if not shutil.which(command[0]):
        raise Skip(f"{command[0]} is not installed")
    done = subprocess.run(list(map(str, command)), input=stdin, capture_output=True, timeout=30, check=False)
    return done.returncode, done.stdout, done.stderr.decode("utf-8", "replace")


@check(timeout=60, shards=(1, 2), dispatch=("borrow",))
def tools(context):
    """redis-cli, redis-benchmark and openssl s_client, with and without a certificate."""
    with Certificates() as made:
        for auth_clients in AUTH_CLIENTS:
            with serving(context, made, tls_auth_clients=auth_clients) as server:
                for version, pair, is_let_in in each_client(made, auth_clients):
                    option = "-" + version.name.lower().replace("v", "")
                    s_client(server.tls_port, made, pair, option, is_let_in)
                s_client(server.tls_port, made, made.client, "-tls1_1", False)
                for pair in (None, made.client):
                    files = ["--tls", "--cacert", made.authority]
                    files += ["--cert", pair.certificate, "--key", pair.key] if pair else []
                    redis_tools(["-h", "localhost", "-p", server.tls_port, *files], pair or auth_clients != "yes")
                still_serves(server.port)


def s_client(port, made, pair, option, is_let_in):
    """Round-trips a value with `openssl s_client`, which verifies the server."""
    command = ["openssl", "s_client", "-connect", f"127.0.0.1:{port}", "-CAfile", made.authority,
               "-verify_return_error", "-verify_ip", "127.0.0.1", "-quiet", option, "-cipher", "DEFAULT@SECLEVEL=0"]
    command += ["-cert", pair.certificate, "-key", pair.key] if pair else []
    value = body(100_000)
    code, got, errors = output_of(*command, stdin=encode("SET", "k", value) + encode("GET", "k") + encode("QUIT"))
    if is_let_in:
        require(code == 0 and got == b"+OK\r\n" + bulk(value) + b"+OK\r\n", f"{option}: {code} {got[:100]!r} {errors}")
    else:
        require(got == b"", f"{option} let in: {code} {got[:100]!r} {errors}")


def redis_tools(place, is_let_in):
    """redis-cli with values of all sizes and a pipeline, and a run of redis-benchmark."""
    if not is_let_in:
        code, got, errors = output_of("redis-cli", *place, "PING")
        require(code != 0 and b"PONG" not in got, f"let in: {code} {got!r} {errors}")
        return
    for size in SIZES:
        equal(output_of("redis-cli", *place, "-x", "SET", "k", stdin=body(size))[:2], (0, b"OK\n"), f"SET of {size} B")
        require(output_of("redis-cli", *place, "GET", "k")[:2] == (0, body(size) + b"\n"), f"GET of {size} B")
    pipeline = b"".join(encode("SET", f"k{i}", i) for i in range(1000))
    code, got, errors = output_of("redis-cli", *place, "--pipe", stdin=pipeline)
    require(code == 0 and b"errors: 0, replies: 1000" in got, f"--pipe: {got!r} {errors}")
    code, got, errors = output_of("redis-benchmark", *place, "-t", "set,get", "-n", 5000, "-c", 20, "-P", 8, "-q")
    require(code == 0 and got.count(b"requests per second") == 2, f"redis-benchmark: {got!r} {errors}")


@check(timeout=30, shards=(1,), only="fulmar")
def pinged(context):
    """`fulmar ping` reaches a TLS-only server, using the server's environment variables."""
    with Certificates() as made:
        port = free_port()
        with serving(context, made, port=port, tls_port=port):
            environment = {"FULMAR_PORT": str(port), "FULMAR_TLS_PORT": str(port),
                           "FULMAR_TLS_CA_CERT_FILE": made.authority,
                           "FULMAR_TLS_CERT_FILE": made.server.certificate, "FULMAR_TLS_KEY_FILE": made.server.key}
            done = subprocess.run([context.server, "ping"], timeout=10, check=False, capture_output=True,
                                  env={**os.environ, **environment})
            equal((done.returncode, done.stdout), (0, b"PONG\n"), done.stderr)


@check(timeout=120, shards=(2,), dispatch=("borrow",))
def node_clients(context):
    """ioredis and node-redis, with and without a certificate (npm, in target/npm)."""
    folder = npm_folder()
    with Certificates() as made:
        for auth_clients in AUTH_CLIENTS:
            with serving(context, made, tls_auth_clients=auth_clients) as server:
                npm_clients(folder, server.tls_port, made, auth_clients)


def npm_clients(folder, port, made, auth_clients, kind="plain"):
    """Runs tls_client.cjs with single-node or `cluster` clients."""
    for name in ("ioredis", "redis"):
        code, got, errors = output_of("node", f"{HERE}/tls_client.cjs", folder, name, port,
                                      made.authority, *made.client, kind)
        require(code == 0, f"{name}, tls-auth-clients {auth_clients}: {got!r} {errors}")
        reports = [json.loads(line) for line in got.splitlines()]
        for report, (*who, is_let_in) in zip(reports, each_client(made, auth_clients), strict=True):
            right = report == {"asked": 1008, "right": 1008} if is_let_in else "refused" in report
            require(right, f"{name}, tls-auth-clients {auth_clients}, {who}: {report}")


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def https(context):
    """curl, with and without a certificate; the plain HTTP port is unaffected."""
    port = free_port()
    with Certificates() as made:
        for auth_clients in AUTH_CLIENTS:
            with serving(context, made, tls_auth_clients=auth_clients, tls_http_port=port) as server:
                url = f"https://localhost:{port}"
                for version, pair, is_let_in in each_client(made, auth_clients):
                    number = version.name[-3:].replace("_", ".")
                    options = ["--cacert", made.authority, f"--tlsv{number}", "--tls-max", number]
                    options += ["--cert", pair.certificate, "--key", pair.key] if pair else []
                    if not is_let_in:
                        raises(CheckFailed, functools.partial(curl, *options, f"{url}/-/healthz"))
                        continue
                    for size in (0, 16_384, 16_385, 900_000):
                        value = json.dumps({"value": "x" * size}).encode()
                        equal(curl(*options, "-H", "Content-Type: application/json", "--data-binary", "@-",
                                   f"{url}/key", stdin=value)[0], 204, f"POST of {size} B")
                        status, got = curl(*options, f"{url}/key")
                        require((status, json.loads(got)) == (200, {"value": "x" * size}), f"GET of {size} B")
                    trust = trusting(made, pair, version)
                    trust.set_alpn_protocols(["h2", "http/1.1"])
                    kept = http.client.HTTPSConnection("localhost", port, timeout=10, context=trust)
                    for path in ("/-/healthz", "/key", "/-/metrics"):
                        kept.request("GET", path)
                        with kept.getresponse() as answer:
                            equal((answer.status, len(answer.read()) > 0), (200, True), f"{path} on a kept connection")
                    equal(kept.sock.selected_alpn_protocol(), "http/1.1", "ALPN")
                    kept.close()
                equal(curl(f"http://127.0.0.1:{server.http_port}/key")[0], 200, "plain HTTP")
                with Connection(port) as link:
                    link.send(b"GET /key HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    await_end(link)
                    require(b" 200 " not in link.buffer, "plain HTTP is answered at the port for HTTPS")
                still_serves(server.port)


# ---- bytes on the wire


class Pieces:
    """A TLS client that sends its ciphertext in pieces of the given sizes, and the rest unsplit."""

    def __init__(self, port, trust, sizes=()):
        self.link = Connection(port)
        self.sizes, self.left = iter(sizes), 0
        self.sent = 0
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = trust.wrap_bio(self.incoming, self.outgoing, server_hostname="localhost")
        self.until_done(self.tls.do_handshake)

    def until_done(self, step):
        """Retries `step` until it has received enough input; returns its result."""
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                self.flush()
                self.link.fill()
                self.incoming.write(self.link.buffer)
                self.link.buffer.clear()

    def flush(self):
        """Sends the pending bytes, pausing so that the server reads each piece separately."""
        data = self.outgoing.read()
        while data:
            self.left = self.left or next(self.sizes, 1 << 30)
            piece, data = data[:self.left], data[self.left:]
            self.link.send(piece)
            self.left -= len(piece)
            self.sent += len(piece)
            if data:
                time.sleep(0.0005)

    def write(self, data):
        """Encrypts, and sends nothing yet."""
        while data:
            data = data[self.tls.write(data):]

    def ask(self, commands, replies):
        """Sends `commands`; fails unless the answer is `replies`."""
        self.write(commands)
        got = b""
        while len(got) < len(replies):
            got += self.until_done(lambda: self.tls.read(1 << 16))
        require(got == replies, f"{got[:300]!r}, not {replies[:300]!r}")


@check(timeout=120, shards=(2,), dispatch=("borrow",))
def records(context):
    """The ciphertext, including the handshake, is split at each offset, into single bytes, and at random."""
    chooser = random.Random(context.seed)
    few = [("SET", "k", "v"), ("GET", "k"), ("NOSUCH",)]
    long = [*few, ("SET", "long", body(100_000)), ("GET", "long"), ("STRLEN", "long"), ("GET", "long")]
    with Certificates() as made, serving(context, made, tls_auth_clients="optional") as server:
        few, long = (plain_dialogue(server.port, commands) for commands in (few, long))
        for version in VERSIONS:
            trust, known = trusting(made, None, version), trusting(made, made.client, version)
            total = converse(server.tls_port, trust, few, itertools.repeat(1))
            # Single bytes have covered every offset; the short form tries only some offsets as the sole split.
            step = 1 if context.long else 5
            for cut in range(chooser.randint(1, step), total, step):
                converse(server.tls_port, trust, few, [cut])
            for _ in range(30 if context.long else 10):
                largest = chooser.choice((1000, 20_000, 200_000))
                converse(server.tls_port, known, long, iter(functools.partial(chooser.randint, 1, largest), None))
            context.note(f"{version.name}: cut at each of {total} bytes")


def plain_dialogue(port, commands):
    """The commands' bytes, and those of the replies over a plain connection."""
    replies = []
    with Connection(port) as link:
        for command in commands:
            link.send(encode(*command))
            replies.append(link.frame())
    return b"".join(encode(*command) for command in commands), b"".join(replies)


def converse(port, trust, dialogue, sizes):
    """Runs the dialogue on a new TLS connection; returns the number of bytes sent."""
    client = Pieces(port, trust, sizes)
    with client.link:
        client.ask(*dialogue)
    return client.sent


def explained(server, place, words):
    """Waits until Fulmar logs the client's address and why its connection was closed."""
    if not server.is_redis:
        wait_until(lambda: any(place in line and re.search(words, line.lower())
                               for line in server.output("stderr").splitlines()),
                   5, f"a log line with {place} and one of {words}")


def await_end(link):
    """Reads until the server closes the connection."""
    with contextlib.suppress(*ENDED):
        while True:
            link.fill()


def has_ended(link):
    """Whether the server has closed the connection."""
    link.socket.setblocking(False)
    try:
        return not link.socket.recv(1 << 16)
    except BlockingIOError:
        return False
    except ConnectionError:
        return True


@check(timeout=60, shards=(1, 2), dispatch=("borrow",))
def wrong_certificates(context):
    """Expired, untrusted and missing (if required) certificates are rejected; other clients are unaffected."""
    with Certificates() as made:
        for auth_clients in ("yes", "optional"):
            with (serving(context, made, tls_auth_clients=auth_clients) as server,
                  TlsConnection(server.tls_port, trusting(made, made.client)) as other):
                wrong = [(made.expired, "expired"), (made.of_other_authority, "unknown|issuer|authority")]
                wrong += [(None, "no certificate|without a certificate")] if auth_clients == "yes" else []
                for version, (pair, words) in itertools.product(VERSIONS, wrong):
                    explained(server, refused(server.tls_port, trusting(made, pair, version)), words)
                    equal(other.ok("PING"), b"PONG", "a client that is in")
                wait_until(lambda: connected_clients(server) == 2, 5, "those sent away are gone")
                still_serves(server.port)


@check(timeout=60, shards=(1, 2), dispatch=("borrow",))
def wrong_words(context):
    """Plaintext sent to the TLS port, TLS sent to the plain port, and disconnects without close_notify."""
    with (Certificates() as made, serving(context, made) as server,
          TlsConnection(server.tls_port, trusting(made, made.client)) as other):
        for data in (encode("PING"), b"PING\r\n", b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"):
            with Connection(server.tls_port) as link:
                link.send(data)
                await_end(link)
                require(b"PONG" not in link.buffer, f"{data!r} is answered")
                explained(server, place_of(link), "plain|no tls|not tls|without tls|not encrypted")
            equal(other.ok("PING"), b"PONG", "a client that is in")
        with Connection(server.port) as link:
            link.send(hello(trusting(made)))
            if not server.is_redis:  # It waits for the end of the line.
                await_end(link)
                explained(server, place_of(link), "tls")
            equal(other.ok("PING"), b"PONG", "a client that is in")
        ends_without_a_word(server, trusting(made, made.client))
        equal(other.ok("MGET", "whole", "half"), [b"v", None], "what those who left have written")
        wait_until(lambda: connected_clients(server) == 2, 5, "all others are gone")
        still_serves(server.port)


def hello(trust):
    """The bytes of a ClientHello."""
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        trust.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
    return outgoing.read()


def ends_without_a_word(server, trust):
    """Clients that leave without close_notify, as most do: between commands, by a reset, and within a record."""
    for is_reset in (False, True):
        with TlsConnection(server.tls_port, trust) as link:
            link.ok("SET", "whole", "v")
            if is_reset:
                link.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client = Pieces(server.tls_port, trust)
    with client.link:
        client.ask(encode("PING"), b"+PONG\r\n")
        client.write(encode("SET", "half", "v"))
        client.link.send(client.outgoing.read()[:-1])


@check(timeout=60, shards=(1, 2), dispatch=("borrow",))
def half_a_handshake(context):
    """An unfinished handshake times out, even if bytes keep trickling in."""
    with (Certificates() as made, serving(context, made) as server,
          TlsConnection(server.tls_port, trusting(made, made.client)) as other):
        if server.is_redis:  # Its limit is that of idle clients, which is off by default.
            other.ok("CONFIG", "SET", "timeout", 2)
        first = hello(trusting(made))
        links = {count: Connection(server.tls_port) for count in (0, 1, 5, len(first) - 1, len(first))}
        for count, link in links.items():
            link.send(first[:count])
        slow, unsent = Connection(server.tls_port), iter(first)
        places = [place_of(link) for link in (*links.values(), slow)]
        started = time.monotonic()
        ended, answers_count = {}, 0
        while len(ended) < len(places):
            seconds = time.monotonic() - started
            left = [count for count in (*links, "slow") if count not in ended]
            require(seconds < HANDSHAKE_SECONDS_MAX + context.patience(1),
                    f"after {seconds:.0f} s still there: {left} bytes")
            equal(other.ok("PING"), b"PONG", "a client that is in")
            context.target(time.monotonic() - started < seconds + 2, "a client that is in waits for the handshakes")
            with contextlib.suppress(ConnectionError):
                slow.send(bytes([next(unsent)]))
            ended.update({count: seconds for count in left if has_ended(links.get(count, slow))})
            answers_count += not ended
            time.sleep(0.1)
        require(answers_count > 2, "a client that is in is not answered until handshakes end")
        context.note("ended after " + ", ".join(f"{seconds:.1f} s" for seconds in ended.values()))
        for place in places:
            explained(server, place, "handshake|time")
        still_serves(server.port)


@check(timeout=60, shards=(1, 2), dispatch=("borrow",))
def broken_records(context):
    """A malformed handshake closes only its own connection."""
    generator = random.Random(context.seed)
    with Certificates() as made, serving(context, made) as server:
        first = hello(trusting(made))
        broken = [b"\x16\x03\x01\0\x04" + b"\xff" * 4, b"\x16\x03\x01\0\x10\x01\0\0\x04" + b"\xaa" * 12]
        for _ in range(300):
            changed = bytearray(first)
            for _ in range(generator.randint(1, 4)):
                changed[generator.randrange(len(changed))] = generator.randrange(256)
            broken.append(bytes(changed[:generator.randint(1, len(changed))]))
        for data in broken:
            with Connection(server.tls_port) as link:
                link.send(data)
                link.socket.shutdown(socket.SHUT_WR)
                with contextlib.suppress(ConnectionError):
                    while link.socket.recv(10_000):
                        pass
            require(server.is_alive(), f"the server ended with {data.hex()}")
        with TlsConnection(server.tls_port, trusting(made, made.client)) as link:
            equal(link.ok("PING"), b"PONG", "another client")


# ---- new certificates


def presented(port, trust):
    """The certificate that a new client is shown."""
    with TlsConnection(port, trust) as link:
        equal(link.ok("PING"), b"PONG")
        return link.socket.getpeercert(True)


def first_of(pair):
    """The first certificate of a file, as `presented` gives it."""
    with open(pair.certificate, encoding="ascii") as file:
        return ssl.PEM_cert_to_DER_cert(file.read().partition(ssl.PEM_FOOTER)[0] + ssl.PEM_FOOTER)


def put(source, target):
    """Atomically replaces `target` with a copy of `source`."""
    shutil.copy(source, f"{target}.new")
    os.replace(f"{target}.new", target)


def go_on(port, trust, name, done, is_new_each_time):
    """Runs SET and GET until `done`, on one connection or a new one each time; returns the number of rounds."""
    link = TlsConnection(port, trust)
    for count in itertools.count():
        if done.is_set():
            link.close()
            return count
        if is_new_each_time:
            link.close()
            link = TlsConnection(port, trust)
        equal(link.ok("SET", name, f"{count}" * 1000), b"OK")
        equal(link.ok("GET", name), b"%d" % count * 1000, f"{name} at {count}")


@check(timeout=60, shards=(1, 2), dispatch=("borrow",))
def reload_under_load(context):
    """CONFIG SET of a certificate and key: no connection closes or fails, and new ones get the new certificate."""
    with Certificates() as made, serving(context, made) as server, Connection(server.port) as operator:
        trust, done = trusting(made, made.client), threading.Event()
        live = Pair(made.file("live.crt", ""), made.file("live.key", ""))

        def use(pair, shown):
            """Sets `pair` and checks several connections, since each core may have its own copy."""
            reply = operator.call("CONFIG", "SET", "tls-cert-file", pair.certificate, "tls-key-file", pair.key)
            for _ in range(4):
                require(presented(server.tls_port, trust) == first_of(shown), f"{pair} set, {shown} not shown")
            return reply

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            loads = [pool.submit(go_on, server.tls_port, trust, f"k{i}", done, i % 4 == 0) for i in range(8)]
            try:
                for _ in range(5):
                    for pair in (made.renewed, made.server):
                        equal(use(pair, pair), b"OK", "CONFIG SET")
                        for source, target in zip(pair, live):
                            put(source, target)
                        equal(use(live, pair), b"OK", "the same names, other files")
                for wrong in (Pair(made.server.certificate, made.client.key), Pair("/nonexistent.crt", live.key),
                              Pair(made.configuration, live.key)):
                    reply = use(wrong, made.server)
                    require(isinstance(reply, ErrorReply), f"{wrong}: {reply!r}")
                    equal(operator.ok("CONFIG", "GET", "tls-cert-file")[1].decode(), live.certificate, "what is in use")
            finally:
                done.set()
            counts = [load.result() for load in loads]
        context.note(f"commands meanwhile: {counts}")
        require(min(counts) > 1, f"too few to show anything: {counts}")


@check(timeout=90, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def changed_files(context):
    """Changed files are reloaded with or without SIGHUP, but only once certificate and key match."""
    with Certificates() as made:
        live = Pair(made.file("live.crt", ""), made.file("live.key", ""))
        for source, target in zip(made.server, live):
            put(source, target)
        with serving(context, made, tls_cert_file=live.certificate, tls_key_file=live.key) as server:
            trust = trusting(made, made.client)

            def shown(pair):
                return presented(server.tls_port, trust) == first_of(pair)

            with TlsConnection(server.tls_port, trust) as inside:
                put(made.renewed.certificate, live.certificate)
                server.signal(signal.SIGHUP)
                end = time.monotonic() + 2
                while time.monotonic() < end:
                    require(shown(made.server), "a certificate without its key")
                    time.sleep(0.05)
                wait_until(lambda: live.certificate in server.output("stderr"), 5, "a log line that names the file")
                put(made.renewed.key, live.key)
                server.signal(signal.SIGHUP)
                wait_until(lambda: shown(made.renewed), 5, "the new certificate after SIGHUP")
                for source, target in zip(made.server, live):
                    put(source, target)
                started = time.monotonic()
                wait_until(lambda: shown(made.server), CHANGED_FILE_SECONDS_MAX, "the new one without a signal", 0.1)
                context.note(f"seen after {time.monotonic() - started:.1f} s")
                limits = resource.prlimit(server.pid, resource.RLIMIT_NOFILE)
                resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
                for source, target in zip(made.renewed, live):
                    put(source, target)
                time.sleep(2.5)
                resource.prlimit(server.pid, resource.RLIMIT_NOFILE, limits)
                wait_until(lambda: shown(made.renewed), CHANGED_FILE_SECONDS_MAX, "the new one once files can be opened", 0.1)
                equal(inside.ok("PING"), b"PONG", "who was in")


@check(timeout=30, shards=(1, 2), dispatch=("borrow",))
def another_authority(context):
    """After the CA changes, a client of the old CA cannot get in by resuming a session."""
    with Certificates() as made, serving(context, made) as server, Connection(server.port) as operator:
        for version in VERSIONS:
            operator.ok("CONFIG", "SET", "tls-ca-cert-file", made.authority)
            trust, new = trusting(made, made.client, version), trusting(made, made.of_other_authority, version)
            refused(server.tls_port, new)
            with TlsConnection(server.tls_port, trust) as inside:
                equal(inside.ok("PING"), b"PONG")
                operator.ok("CONFIG", "SET", "tls-ca-cert-file", made.other_authority)
                for _ in range(4):
                    refused(server.tls_port, trust, inside.socket.session)
                    presented(server.tls_port, new)
                equal(inside.ok("PING"), b"PONG", "who was in")


# ---- many clients


@check(timeout=90, shards=(1, 2), dispatch=("borrow",), alone=True)
def many_connect(context):
    """300 clients connect at once, then resume their sessions; an existing client is served throughout."""
    with Certificates() as made, serving(context, made) as server:
        trusts = [trusting(made, made.client, version) for version in VERSIONS]
        # Separate processes, so that neither side delays the other.
        (reused, seconds), (longest, answers) = parallel(
            lambda function: function(server.tls_port, trusts), [(come_at_once,), (ask_until_done,)], 60)
        context.note(f"{CROWD} in {seconds[0]:.2f} s, then in {seconds[1]:.2f} s; the longest of {answers} waits "
                     f"meanwhile: {longest * 1000:.0f} ms")
        equal(reused, [[0, 0], [CROWD // 2] * 2], "sessions taken up in TLS 1.2 and 1.3, at first and then")
        context.target(longest < 5, f"no answer for {longest:.2f} s")
        wait_until(lambda: connected_clients(server) == 1, 5, "all are gone")


def come_at_once(port, trusts):
    """Connects CROWD clients twice; returns each round's resumed sessions per TLS version, and its seconds."""
    start, sessions = threading.Barrier(CROWD), [None] * CROWD
    reused, seconds = [], []

    def come(number):
        start.wait(20)
        link = TlsConnection(port, trusts[number % 2], sessions[number])
        equal(link.ok("SET", f"k{number}", number), b"OK")
        equal(link.ok("GET", f"k{number}"), b"%d" % number)
        return link

    with concurrent.futures.ThreadPoolExecutor(CROWD) as pool:
        for _ in range(2):
            started = time.monotonic()
            links = list(pool.map(come, range(CROWD)))
            seconds.append(time.monotonic() - started)
            reused.append([sum(link.socket.session_reused for link in links[i::2]) for i in range(2)])
            sessions = [link.socket.session for link in links]
            links[0].ok("SET", "done", len(seconds))
            for link in links:
                link.close()
    return reused, seconds


def ask_until_done(port, trusts):
    """Pings on an established connection; returns the longest wait and the number of replies."""
    longest, answers, end = 0.0, 0, time.monotonic() + 50
    with TlsConnection(port, trusts[1]) as link:
        while link.ok("GET", "done") != b"2":
            asked = time.monotonic()
            equal(link.ok("PING"), b"PONG")
            longest, answers = max(longest, time.monotonic() - asked), answers + 1
            require(asked < end, "the others are not done")
            time.sleep(0.002)
    return longest, answers


# ---- startup


@check(timeout=30, shards=(1,))
def files_of_editors(context):
    """Files with CRLF, a byte-order mark, surrounding text or no final newline are accepted."""
    with Certificates() as made:
        for number, change in enumerate((lambda text: text.replace("\n", "\r\n"), lambda text: "\ufeff" + text,
                                         lambda text: f"Issued to: server\n\n{text}\n# end\n", str.rstrip)):
            files = []
            for name, path in zip(("tls_cert_file", "tls_key_file", "tls_ca_cert_file"),
                                  (*made.server, made.authority)):
                with open(path, encoding="ascii") as file:
                    files.append((name, made.file(f"{number}-{name}", change(file.read()))))
            with serving(context, made, **dict(files)) as server:
                presented(server.tls_port, trusting(made, made.client))


@check(timeout=60, shards=(1,), only="fulmar")
def bad_start(context):
    """Missing, mismatched or invalid files: the error message names the file."""
    with Certificates() as made:
        right = {"tls_port": free_port(), "tls_cert_file": made.server.certificate, "tls_key_file": made.server.key,
                 "tls_ca_cert_file": made.authority, "shards": 1}
        other = made.file("no-pem.txt", "-----BEGIN NOTHING\n")
        empty = made.file("empty.pem", "")
        missing = f"{made.directory}/missing.pem"
        for option in ("tls_cert_file", "tls_key_file", "tls_ca_cert_file"):
            for path in (missing, other, empty, made.directory):
                refuses(context, path.lower(), **{**right, option: path})
            if option != "tls_ca_cert_file":
                refuses(context, "--" + option.replace("_", "-"), **{**right, option: None})
        # Mismatched keys, of the same type and of another type.
        for pair in (made.client, made.renewed):
            refuses(context, pair.key.lower(), **{**right, "tls_key_file": pair.key})
        refuses(context, made.server.key.lower(), **{**right, "tls_cert_file": made.server.key})
        refuses(context, "--tls-ca-cert-file", **{**right, "tls_ca_cert_file": None})
        with socket.create_server(("127.0.0.1", 0)) as taken:
            refuses(context, "in use", **{**right, "tls_port": taken.getsockname()[1]})
        with serving(context, made, tls_ca_cert_file=None, tls_auth_clients="no") as server:
            presented(server.tls_port, trusting(made))


# ---- nodes


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def nodes(context):
    """Three nodes that speak TLS to each other serve a cluster client over TLS, also after one has died."""
    if redis is None:
        raise Skip("redis-py is not installed for this Python (pip install redis)")
    with (Certificates() as made,
          Cluster(context, 3, start=False, tls_cluster="yes", tls_ca_cert_file=made.authority,
                  tls_cert_file=made.server.certificate, tls_key_file=made.server.key) as cluster):
        for node in cluster.nodes:
            node.flags["tls_port"] = free_port()
        cluster.start()
        for node in cluster.nodes:
            with TlsConnection(node.cluster_port, trusting(made, made.server)) as link:
                require(link.socket.getpeercert(True) == first_of(made.server), f"the cluster port of {node}")
            refused(node.cluster_port, trusting(made))
        first = cluster.nodes[0]
        with RedisCluster(startup_nodes=[ClusterNode(first.host, first.flags["tls_port"])], socket_timeout=10, ssl=True,
                          ssl_ca_certs=made.authority, ssl_certfile=made.client.certificate,
                          ssl_keyfile=made.client.key) as r:
            keys = [f"key:{i}" for i in range(300)]
            for key in keys:
                equal(r.set(key, key), True)
            equal([r.get(key) for key in keys], [key.encode() for key in keys], "GET")
            equal(r.set("long", body(1_000_000)), True)
            require(r.get("long") == body(1_000_000), "a long value")
            equal(r.dbsize(target_nodes=RedisCluster.PRIMARIES), len(keys) + 1, "DBSIZE")
            replicated(cluster)
            cluster.owners()[1].kill()
            wait_until(lambda: all(survives(r, key) for key in keys), 20, "all keys are read again")
            cluster.wait_ready(60)
            equal(r.set("after", "v"), True)
            equal(r.get("after"), b"v")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="tls"))
