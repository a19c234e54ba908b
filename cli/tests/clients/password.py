"""--requirepass: as in Redis, only clients with the password get in, and the password is never shown."""

import base64
import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from bad_start import refuses
from checks import check
from cluster import Cluster
from harness import Skip, fulmar_command, require, wait_until
from http_curl import curl
from listening import reload, serving
from redis_py import equal, raises
from resp import Closed, Connection, encode

try:
    import redis
    from redis.cluster import ClusterNode, RedisCluster
except ImportError:
    redis = None

PASSWORD = "open: sesame"
NOBODY = 65534
# Each dialogue uses its own connection. Replies must match redis-server's byte for byte, except HELLO's.
DIALOGUES = (
    [("GET", "k"), ("PING",), ("MULTI",), ("NOSUCH",), ("GET",), ("AUTH",), ("AUTH", "a", "b", "c"),
     ("AUTH", "wrong"), ("AUTH", "other", PASSWORD), ("AUTH", "default", "wrong"), ("GET", "k"),
     ("AUTH", PASSWORD), ("GET", "k"), ("PING",), ("AUTH", "wrong"), ("GET", "k"), ("RESET",), ("GET", "k"),
     ("AUTH", "default", PASSWORD), ("SET", "k", "v"), ("QUIT",)],
    [("HELLO",), ("HELLO", "3"), ("HELLO", "3", "AUTH", "default", "wrong"), ("HELLO", "4"), ("GET", "k"),
     ("HELLO", "2", "AUTH", "default", PASSWORD, "SETNAME", "n"), ("CLIENT", "GETNAME"), ("GET", "k")],
    [("SELECT", "0"), ("CLIENT", "SETNAME", "n"), ("COMMAND", "COUNT"), ("INFO",), ("QUIT",)],
)


def talk(port, dialogue):
    """The replies, and whether the connection ended."""
    replies = []
    with Connection(port) as link:
        try:
            for command in dialogue:
                link.send(encode(*command))
                frame = link.frame()
                replies.append(frame[:3] if command[0] == "HELLO" and frame[:1] in b"*%" else frame)
        except (Closed, ConnectionError):
            replies.append("closed")
    return replies


@check(timeout=30, shards=(1, 2), dispatch=("borrow",))
def as_redis_does(context):
    """AUTH, HELLO, RESET and unauthenticated commands get the same replies as from redis-server."""
    with context.serve_referee(requirepass=PASSWORD) as referee, context.serve(requirepass=PASSWORD) as server:
        for dialogue in DIALOGUES:
            wanted, got = talk(referee.port, dialogue), talk(server.port, dialogue)
            for command, *replies in zip(dialogue, wanted, got):
                equal(replies[1], replies[0], f"{command}")
            equal(len(got), len(wanted), f"replies to {dialogue}")
        # Redis closes the connection here; Fulmar does so only if the command arrives in pieces.
        equal(talk(server.port, [("MGET", *"abcdefghijkl")]), [b"-NOAUTH Authentication required.\r\n"])


@check(timeout=30, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def strangers_hold_nothing(context):
    """Long commands of clients without the password take no memory."""
    with context.serve(requirepass=PASSWORD, max_memory="64MiB") as server:
        with Connection(server.port) as link:
            link.send(b"*1000000\r\n" + b"$1000\r\n" + b"x" * 1000 + b"\r\n" + b"$1000\r\n")
            equal(link.frame(), b"-ERR Protocol error: unauthenticated multibulk length\r\n")
        with Connection(server.port) as link:
            link.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$50000000\r\n")
            equal(link.frame(), b"-ERR Protocol error: unauthenticated bulk length\r\n")
        with Connection(server.port) as link:
            link.send(encode("AUTH", PASSWORD) + encode("SET", "long", "x" * 100_000) + encode("STRLEN", "long"))
            equal([link.frame() for _ in range(3)], [b"+OK\r\n", b"+OK\r\n", b":100000\r\n"], "after AUTH, in one go")
            equal(link.ok("DBSIZE"), 1)


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def strangers_are_sent_away(context):
    """A client that fails to authenticate is disconnected and logged, but not once per attempt."""
    with (context.serve(requirepass=PASSWORD) as server, Connection(server.port) as inside,
          Connection(server.port, timeout=40) as silent, Connection(server.port, timeout=40) as guessing):
        inside.ok("AUTH", PASSWORD)
        equal({guessing.call("AUTH", number)[:9] for number in range(200)}, {"WRONGPASS"})
        for link in (silent, guessing):
            raises(Closed, link.fill)
        lines = server.output("stderr").count("{}:{}".format(*guessing.socket.getsockname()))
        require(1 <= lines <= 20, f"{lines} lines for 200 attempts")
        equal(inside.ok("PING"), b"PONG", "who gave it")


@check(timeout=30, shards=(1,), only="fulmar")
def open_metrics(context):
    """--open-metrics exempts the metrics page from authentication, but not the keys."""
    with context.serve(requirepass=PASSWORD, wrapper=("env", "FULMAR_OPEN_METRICS=true")) as server:
        equal([curl(f"http://127.0.0.1:{server.http_port}{path}")[0] for path in ("/-/metrics", "/key")], [200, 401])


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def over_http(context):
    """Basic and Bearer; health and readiness are open, keys and metrics are not."""
    with context.serve(requirepass=PASSWORD) as server:
        url = f"http://127.0.0.1:{server.http_port}"
        json = ("-H", "Content-Type: application/json", "-d", '{"value":"v"}')
        for path, *more in (("/key",), ("/key", *json), ("/-/metrics",), ("/key", "-H", "Authorization: Basic eA=="),
                            ("/key", "-u", "default:wrong"), ("/key", "-u", f"other:{PASSWORD}")):
            equal(curl(*more, url + path)[0], 401, f"{path} {more}")
        for path in ("/-/healthz", "/-/readyz"):
            equal(curl(url + path)[0], 200, path)
        basic = base64.b64encode(f"default:{PASSWORD}".encode()).decode()
        equal(curl("-H", f"Authorization: Basic {basic}", *json, f"{url}/key")[0], 204, "POST")
        equal(curl("-H", f"Authorization: Bearer {PASSWORD}", f"{url}/key")[0], 200, "GET")
        equal(curl("-u", f":{PASSWORD}", f"{url}/-/metrics")[0], 200, "metrics")


@check(timeout=30, shards=(1,), only="fulmar")
def shown_nowhere(context):
    """The password is not in the process list, log, INFO or CONFIG; `fulmar ping` reads it from the environment."""
    with context.serve(requirepass=PASSWORD) as server, Connection(server.port) as link:
        link.ok("AUTH", PASSWORD)
        with open(f"/proc/{server.pid}/cmdline", "rb") as file:
            arguments = file.read().split(b"\0")
        equal(arguments[arguments.index(b"--requirepass") + 1], b"*" * len(PASSWORD), "the process list")
        with Connection(server.port) as other:
            require("WRONGPASS" in str(other.call("AUTH", "not-the-one")), "a wrong password")
        wait_until(lambda: "a wrong password" in server.output("stderr"), 5, "it is logged")
        said = [link.ok("INFO", "everything"), link.ok("CONFIG", "GET", "*"), server.output("stderr").encode(),
                server.output("stdout").encode()]
        for text in said:
            require(b"sesame" not in (text if isinstance(text, bytes) else repr(text).encode()), f"{text!r:.300}")
        node = ["--node", f"127.0.0.1:{server.port}"]
        own, given = {"FULMAR_REQUIREPASS": PASSWORD}, {"FULMAR_PASSWORD": PASSWORD}
        # The local server's password is not sent to a node given with --node.
        for options, environment, code in (([], own, 0), ([], {}, 3), (node, own, 3), (node, given, 0)):
            done = subprocess.run([context.server, "ping", *options], timeout=10, check=False, capture_output=True,
                                  env={**os.environ, "FULMAR_PORT": str(server.port), **environment})
            equal(done.returncode, code, f"fulmar ping {options}: {done.stderr}")


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def changed_while_running(context):
    """CONFIG SET and SIGHUP change the password; authenticated clients stay authenticated."""
    directory = tempfile.TemporaryDirectory()
    path = os.path.join(directory.name, "fulmar.toml")

    def write(text):
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)

    write('requirepass = "first"\n')
    with directory, serving(context, "--config", path) as server, Connection(server.port) as inside:
        inside.ok("AUTH", "first")
        write('requirepass = "second"\n')
        text = reload(server, "requirepass")
        require("second" not in text and "first" not in text, text)
        equal(inside.ok("SET", "k", "v"), b"OK", "who was in")
        for word, right in (("first", False), ("second", True)):
            with Connection(server.port) as link:
                equal("WRONGPASS" in str(link.call("AUTH", word)), not right, word)
        inside.ok("CONFIG", "SET", "requirepass", "")
        with Connection(server.port) as link:
            equal(link.ok("GET", "k"), b"v", "without a password")
        equal(curl(f"http://127.0.0.1:{server.http_port}/k")[0], 200, "nor over HTTP")


@check(timeout=60, shards=(1,), only="fulmar")
def strangers_evict_nothing(context):
    """An unauthenticated client that sends and never reads causes no eviction."""
    with context.serve(requirepass=PASSWORD, max_memory="64MiB") as server, contextlib.ExitStack() as stack:
        link = stack.enter_context(Connection(server.port))
        link.ok("AUTH", PASSWORD)
        for number in range(5_500):
            link.ok("SET", number, bytes(10_000))
        for port, request in (server.port, b"PING\r\n"), (server.http_port, b"GET /k HTTP/1.1\r\nHost: localhost\r\n\r\n"):
            stranger = stack.enter_context(socket.create_connection(("127.0.0.1", port), 1))
            with contextlib.suppress(OSError):
                for _ in range(200):
                    stranger.sendall(request * (100_000 // len(request)))
            equal(link.call("DBSIZE"), 5_500, f"after {request}")


@check(timeout=30, shards=(1,), only="fulmar")
def changed_in_its_file(context):
    """SIGHUP reloads --requirepass-file, even without a configuration file; an invalid file changes nothing."""
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "password")

        def write(text):
            with open(path, "w", encoding="utf-8") as file:
                file.write(text)

        write("first\n")
        with context.serve(requirepass_file=path) as server, Connection(server.port) as link:
            for text, said, valid in (("second\n", "requirepass", "second"), ("", "one line", "second")):
                write(text)
                reload(server, said)
                require("WRONGPASS" in str(link.call("AUTH", "first")), "the old one")
                equal(link.call("AUTH", valid), b"OK")


@check(timeout=30, shards=(1,), only="fulmar")
def never_lost_by_accident(context):
    """Not by writing back what CONFIG GET shows, and not by moving it from the configuration to the ACL file."""
    with tempfile.TemporaryDirectory() as directory:
        config, users = Path(directory, "fulmar.toml"), Path(directory, "users.acl")
        config.write_text('requirepass = "old"')
        users.write_text("user default on >new ~* &* +@all")
        with context.serve(config=config, aclfile=users) as server, Connection(server.port) as link:
            link.ok("AUTH", "old")
            link.ok("CONFIG", "SET", *link.ok("CONFIG", "GET", "requirepass"))
            link.ok("AUTH", "old")
            config.write_text("")
            reload(server, "that password is removed")
            equal([link.call("AUTH", "default", word) == b"OK" for word in ("old", "new")], [False, True], "the passwords")


@check(timeout=30, shards=(1,), only="fulmar")
def given_through_a_pipe(context):
    """A pipe can be read only once, so SIGHUP must not take it for an empty file."""
    for flag, text in ("--config", 'requirepass = "sesame"'), ("--requirepass-file", "sesame"):
        with tempfile.TemporaryDirectory() as directory:
            os.mkfifo(path := Path(directory, "pipe"))
            threading.Thread(target=path.write_text, args=(text,), daemon=True).start()
            with serving(context, flag, path) as server:
                reload(server, "no configuration file")
                with Connection(server.port) as link:
                    require("NOAUTH" in str(link.call("GET", "key")), f"{flag}: it is open")
                    link.ok("AUTH", "sesame")


@check(timeout=30, shards=(1,), only="fulmar")
def an_empty_cluster_secret_gets_a_warning(context):
    with tempfile.NamedTemporaryFile() as secret, Cluster(context, 1, cluster_secret_file=secret.name) as cluster:
        require(cluster.nodes[0].log_lines("any node may join"), "there is no warning")


@check(timeout=30, shards=(1,), only="fulmar")
def space_in_its_file(context):
    """A trailing space is part of the password, and gets a warning at the start and at SIGHUP."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "password")
        path.write_text("sesame \n")
        with context.serve(requirepass_file=path) as server, Connection(server.port) as link:
            require("WRONGPASS" in str(link.call("AUTH", "sesame")), "without the space")
            equal(link.call("AUTH", "sesame "), b"OK", "with the space")
            log = server.output("stderr")
            warnings = [line for line in log.splitlines() if "WARN" in line and str(path) in line and "space" in line]
            require(len(warnings) == 1 and "sesame" not in log, log)
            path.write_text("second\r\n")
            require("space" not in reload(server, "requirepass"), "a warning without a space")
            path.write_text("third \n")
            reload(server, "requirepass", "space")


@check(timeout=30, shards=(1,), only="fulmar")
def unreadable_file(context):
    """The message has the command that lets the server's user read the file."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "password")
        path.write_text(PASSWORD)
        path.chmod(0)
        user = os.geteuid() or NOBODY
        # Another user may reach neither the binary nor the runner's directory by their paths.
        shutil.copy(context.server, f"{directory}/fulmar")
        os.chmod(directory, 0o755)

        def as_user():
            os.chdir(directory)
            os.setuid(user)

        refuses(context, f"chown {user} password", preexec=as_user,
                command=fulmar_command("./fulmar", {"requirepass_file": "password"}))


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def in_a_cluster(context):
    """Nodes forward commands without the password; redis-py's cluster client and `fulmar cluster` send it."""
    if redis is None:
        raise Skip("redis-py is not installed for this Python (pip install redis)")
    with Cluster(context, 3, start=False) as cluster:
        cluster.flags["requirepass_file"] = cluster.file("password", f"{PASSWORD}\n")
        for node in cluster.nodes:
            node.start()
        first = cluster.nodes[0]
        wait_until(lambda: all(node.http("/-/readyz")[0] == 200 for node in cluster.nodes), 25, "they are ready")

        def status_of(node):
            with node.connect() as link:
                link.ok("AUTH", PASSWORD)
                return json.loads(link.ok("CLUSTER", "STATUS"))

        def is_still():
            statuses = [status_of(node) for node in cluster.nodes]
            return len({one["epoch"] for one in statuses}) == 1 and not any(one["moves"]["to_fill"] + one["moves"]["to_hand_over"] for one in statuses)

        # Nodes are ready before the last primaries have moved, and DBSIZE asks them one after the other.
        wait_until(is_still, 25, "all ranges are in their places", 0.05)
        with RedisCluster(startup_nodes=[ClusterNode(first.host, first.port)], password=PASSWORD) as r:
            for i in range(100):
                equal(r.set(f"k{i}", i), True)
            equal(r.dbsize(target_nodes=RedisCluster.PRIMARIES), 100)
        plain = redis.Redis(host=first.host, port=first.port, password=PASSWORD)
        equal([plain.get(f"k{i}") for i in range(100)], [b"%d" % i for i in range(100)], "a plain client")
        raises(redis.AuthenticationError, redis.Redis(host=first.host, port=first.port).ping)
        require("shortage" in cluster.operator("status", "--password", PASSWORD), "status")
        cluster.operator("verify", "--password", PASSWORD)
        cluster.operator("status", exit_code=3)


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="password"))
