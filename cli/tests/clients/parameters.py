"""CONFIG: each parameter reports the value in effect, and immutable ones reject changes."""

import os
import resource
import sys
import tempfile

from checks import Context, check
from harness import free_port, require
from listening import config, serving
from resp import Connection, ErrorReply

CHANGED = {
    "busy-reply-threshold": "9", "client-output-buffer-limit": f"normal {7 << 20} 0 0 pubsub 1048576 0 5",
    "latency-monitor-threshold": "5", "loglevel": "verbose", "lua-time-limit": "9", "maxclients": "300",
    "maxmemory": str(64 << 20), "maxmemory-policy": "volatile-lru", "notify-keyspace-events": "xE",
    "protected-mode": "yes", "requirepass": "", "script-time-limit": "8",
    "slowlog-log-slower-than": "-1", "slowlog-max-len": "5", "timeout": "100", "tracking-table-max-keys": "2000",
}


def parameters(link: Connection) -> dict[str, str]:
    """All parameters, from CONFIG GET."""
    words = [word.decode() for word in link.ok("CONFIG", "GET", "*")]
    return dict(zip(words[::2], words[1::2]))


@check(timeout=30, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def all_parameters(context: Context) -> None:
    """Each parameter reports its startup value; CONFIG SET either changes it or is rejected."""
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "fulmar.sock")
        with context.serve(max_memory="128MiB", max_value_size="5MiB", maxclients=200, eviction="s3-fifo", databases=5,
                           unix_socket=path, unix_socket_perm="750",
                           client_output_buffer_limit="7MiB") as server, Connection(server.port) as link:
            expected = {
                "aclfile": "", "appendonly": "no", "bind": "127.0.0.1", "busy-reply-threshold": "5000",
                "client-output-buffer-limit": f"normal {7 << 20} 0 0 pubsub 33554432 8388608 60",
                "cluster-enabled": "no", "databases": "5", "latency-monitor-threshold": "0", "loglevel": "notice",
                "lua-time-limit": "5000", "script-time-limit": "30000",
                "maxclients": "200", "maxmemory": str(128 << 20), "maxmemory-policy": "allkeys-s3-fifo",
                "notify-keyspace-events": "", "port": str(server.port), "protected-mode": "no", "proto-max-bulk-len": str(5 << 20), "requirepass": "", "save": "",
                "slowlog-log-slower-than": "10000", "slowlog-max-len": "128", "timeout": "0",
                "tls-auth-clients": "yes", "tls-auth-clients-user": "off", "tls-ca-cert-file": "", "tls-cert-file": "", "tls-cluster": "no",
                "tls-key-file": "", "tls-port": "0", "tls-replication": "no",
                "tracking-table-max-keys": "1000000", "unixsocket": path, "unixsocketperm": "750",
            }
            require(parameters(link) == expected, f"{parameters(link)}, not {expected}")
            for name, value in expected.items():
                link.ok("CONFIG", "SET", name, value)
                reply = link.call("CONFIG", "SET", name, CHANGED.get(name, "7"))
                if name in CHANGED:
                    require(reply == b"OK", f"{name}: {reply}")
                else:
                    require(isinstance(reply, ErrorReply) and "can't set immutable config" in reply, f"{name}: {reply}")
            require(parameters(link) == {**expected, **CHANGED}, f"{parameters(link)}")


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
