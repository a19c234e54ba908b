"""CONFIG: each parameter reports the value in effect, immutable ones reject changes, and the others are settings."""

import os
import resource
import sys
import tempfile
import time
from pathlib import Path

from bad_start import refuses
from certificates import Certificates
from checks import Context, check
from harness import free_port, require
from listening import config, reload, serving
from redis_py import equal
from resp import Connection, ErrorReply

CHANGED = {
    "busy-reply-threshold": "9", "client-output-buffer-limit": f"normal {7 << 20} 0 0 pubsub 1048576 0 5",
    "latency-monitor-threshold": "5", "loglevel": "verbose", "lua-time-limit": "9", "maxclients": "300",
    "maxmemory": str(64 << 20), "maxmemory-policy": "volatile-lru", "notify-keyspace-events": "xE",
    "protected-mode": "yes", "requirepass": "", "script-time-limit": "8", "compression": "off",
    "slowlog-log-slower-than": "-1", "slowlog-max-len": "5", "timeout": "100", "tracking-table-max-keys": "2000",
}
# As a setting, "verbose" is another word for "debug".
SET = {**CHANGED, "loglevel": "debug"}
# The parameters whose setting has another name: its key, and the value that means the same as in SET.
RENAMED = {
    "client-output-buffer-limit": ("pubsub_output_buffer_limit", "1mb 0 5"), "loglevel": ("log_level", "debug"),
    "lua-time-limit": ("busy_reply_threshold", "9"), "maxmemory": ("max_memory", "64MiB"),
    "maxmemory-policy": ("eviction", "volatile-lru"), "save": ("snapshot_every", "600"),
}


def parameters(link: Connection) -> dict[str, str]:
    """All parameters from CONFIG GET, but for those of Redis that are accepted and have no effect."""
    words = [word.decode() for word in link.ok("CONFIG", "GET", "*")]
    unneeded = ("active", "hash-", "hll-", "lazyfree-", "list-", "replica-lazy", "set-", "slave-lazy", "stream-", "zset-")
    return {name: value for name, value in zip(words[::2], words[1::2]) if not name.startswith(unneeded)}


@check(timeout=30, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def all_parameters(context: Context) -> None:
    """Each parameter reports its startup value; CONFIG SET either changes it or is rejected."""
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "fulmar.sock")
        with context.serve(max_memory="128MiB", max_value_size="5MiB", maxclients=200, eviction="s3-fifo", databases=5,
                           unix_socket=path, unix_socket_perm="750", compression=None,
                           client_output_buffer_limit="7MiB") as server, Connection(server.port) as link:
            expected = {
                "aclfile": "", "appendonly": "no", "bind": "127.0.0.1", "busy-reply-threshold": "5000",
                "compression": "auto", "compression-exempt": "", "availability-zone": "", "replica-read-only": "yes", "slave-read-only": "yes",
                "stop-writes-on-bgsave-error": "no", "tcp-keepalive": "300",
                "client-output-buffer-limit": f"normal {7 << 20} 0 0 pubsub 33554432 8388608 60",
                "cluster-enabled": "no", "databases": "5", "dbfilename": "cache.snapshot", "dir": "", "latency-monitor-threshold": "0", "loglevel": "notice",
                "lua-time-limit": "5000", "script-time-limit": "30000",
                "maxclients": "200", "maxmemory": str(128 << 20), "maxmemory-policy": "allkeys-s3-fifo",
                "notify-keyspace-events": "", "port": str(server.port), "protected-mode": "no", "proto-max-bulk-len": str(5 << 20), "requirepass": "", "save": "",
                "slowlog-log-slower-than": "10000", "slowlog-max-len": "128", "timeout": "0",
                "tls-auth-clients": "yes", "tls-auth-clients-user": "off", "tls-ca-cert-file": "", "tls-cert-file": "", "tls-cluster": "no",
                "tls-key-file": "", "tls-port": "0", "tls-replication": "no",
                "tracking-table-max-keys": "1000000", "unixsocket": path, "unixsocketperm": "750",
            }
            require(parameters(link) == expected, f"{parameters(link)}, not {expected}")
            link.ok("CONFIG", "SET", "proto-max-bulk-len", "5mb")
            for name, value in expected.items():
                link.ok("CONFIG", "SET", name, value)
                reply = link.call("CONFIG", "SET", name, CHANGED.get(name, "7"))
                if name in CHANGED:
                    require(reply == b"OK", f"{name}: {reply}")
                else:
                    cause = "Invalid save" if name == "save" else "can't set immutable config"
                    require(isinstance(reply, ErrorReply) and cause in reply, f"{name}: {reply}")
            require(parameters(link) == {**expected, **CHANGED}, f"{parameters(link)}")


def settings_for(values: dict[str, str]) -> dict[str, str]:
    """The settings, by key, that give parameters these values."""
    return dict(RENAMED.get(name, (name.replace("-", "_"), value)) for name, value in values.items())


def toml(settings: dict[str, str]) -> str:
    """The text of a configuration file."""
    return "".join(f"{key} = {value if value.lstrip('-').isdigit() else repr(value)}\n"
                   for key, value in settings.items())


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def all_are_settings(context: Context) -> None:
    """Whatever CONFIG SET can change has a flag, a variable and a key in the file."""
    with Certificates() as made, tempfile.TemporaryDirectory() as snapshots:
        want = {**SET, "requirepass": "sesame", "save": "600 0", "tls-cert-file": made.server.certificate,
                "tls-key-file": made.server.key, "tls-ca-cert-file": made.authority}
        settings = {**settings_for(want), "snapshot_dir": snapshots}
        variables = [f"FULMAR_{key.upper()}={value}" for key, value in settings.items()]
        for way, options in (("flags", settings), ("variables", {"wrapper": ["env", *variables]}),
                             ("file", {"config": made.file("fulmar.toml", toml(settings))})):
            options = {"max_memory": None, "client_output_buffer_limit": "7MiB", "tls_port": free_port(), **options}
            with context.serve(**options) as server, Connection(server.port) as link:
                link.ok("AUTH", "sesame")
                for name, value in parameters(link).items():
                    if name not in want:
                        reply = link.call("CONFIG", "SET", name, "7")
                        require("immutable" in str(reply), f"{name} can be changed, and has no known setting: {reply}")
                    elif name != "requirepass":
                        equal(value, want[name], f"{name} by {way}")


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def reloaded(context: Context) -> None:
    """The file's key events are published from the first command on; SIGHUP applies changed parameters."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "fulmar.toml")
        path.write_text('notify_keyspace_events = "E$"\n')
        with (context.serve(config=path, max_memory=None, client_output_buffer_limit="7MiB") as server,
              Connection(server.port) as link, Connection(server.port) as subscriber):
            subscriber.ok("PSUBSCRIBE", "__keyevent@0__:*")

            def require_events(kind: bytes) -> None:
                for key in (b"key:%d" % i for i in range(20)):
                    link.ok("SET", key, "v")
                    link.ok("DEL", key)
                    equal(subscriber.reply()[2:], [b"__keyevent@0__:" + kind, key], "the event")

            require_events(b"set")
            want = {**SET, "notify-keyspace-events": "gE"}
            del want["requirepass"]
            path.write_text(toml(settings_for(want)))
            reload(server, "notify_keyspace_events")
            # Each core applies the change within 0.1 s.
            time.sleep(0.3)
            require_events(b"del")
            path.write_text('timeout = 7\nnotify_keyspace_events = "?"\n')
            reload(server, "fulmar.toml, line 2,")
            # The file with a mistake has changed nothing.
            equal(want.items() - parameters(link).items(), set(), "values that SIGHUP has not applied")
            path.write_text("")
            reload(server, "maxclients 300 ->")
            link.ok("CONFIG", "SET", "maxmemory-policy", "noeviction")
            path.write_text('eviction = "allkeys-lru"\n')
            reload(server, "eviction lru -> lru")
            equal(parameters(link)["maxmemory-policy"], "allkeys-lru", "a new line with the default value")


@check(timeout=30, shards=(1,), only="fulmar")
def bad_settings(context: Context) -> None:
    """A value that CONFIG SET would refuse stops the start; the message names the flag, or the line."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "fulmar.toml")
        for key, value in (("notify_keyspace_events", "E?"), ("timeout", str(1 << 40)),
                           ("pubsub_output_buffer_limit", "1mb")):
            refuses(context, f"--{key.replace('_', '-')} {value.lower()}: ", **{key: value})
            path.write_text(toml({"maxclients": "50", key: value}))
            require(value in refuses(context, "fulmar.toml, line 2,", config=path), f"the value of {key} is not named")


@check(timeout=30, shards=(1,), only="fulmar")
def of_a_node_without_a_cluster(context: Context) -> None:
    """A node reports cluster-enabled even before it has joined its cluster."""
    nobody = f"127.0.0.1:{free_port()}"
    with serving(context, "--cluster", "--cluster-port", str(free_port()), "--join", nobody) as server:
        require(config(server.port, "cluster-enabled") == "yes", "cluster-enabled")


@check(timeout=30, shards=(1,), only="fulmar")
def most_clients(context: Context) -> None:
    """maxclients can be raised as far as the open-file limit allows; the error states the maximum."""
    def limit() -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, 2000))
    with context.serve(maxclients=10, preexec=limit) as server, Connection(server.port) as link:
        link.ok("CONFIG", "SET", "maxclients", 1000)
        reply = link.call("CONFIG", "SET", "timeout", 5, "maxclients", 5000)
        require(isinstance(reply, ErrorReply) and "'maxclients') - The operating system" in reply, str(reply))
        require(config(server.port, "timeout") == "0", "a part of a change that was refused")
        most = int(reply.rpartition(" ")[2])
        require(1000 < most < 2000, str(reply))
        link.ok("CONFIG", "SET", "maxclients", most)
        require(config(server.port, "maxclients") == str(most), "maxclients")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="parameters"))
