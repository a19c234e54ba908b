"""Listeners (several addresses, a Unix socket), reloading on SIGHUP, and service manager notifications."""

import contextlib
import os
import pty
import re
import shutil
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import time

from bad_start import refuses
from checks import check, running, still_serves
from harness import LIBC, START_SECONDS_MAX, Server, Skip, free_port, require, wait_until
from http_curl import curl
from redis_py import client, redis
from resp import Connection

CLONE_NEWNET = 0x40000000
LISTENING = re.compile(r"(?m)^(resp|http) listening on (\S+):(\d+)$")
# Reserved for documentation (RFC 5737), so no machine has this address.
MISSING = "192.0.2.1"


@contextlib.contextmanager
def serving(context, *arguments, variables=(), memory=("--max-memory", "256MiB")):
    """Runs a server with these arguments; its `places` lists its listeners as (service, host, port)."""
    command = ["env", *variables, context.server, "serve", *memory, "--port", "0",
               "--shards", str(context.configuration.shards), "--http-port", str(free_port()), *arguments]
    with running(Server.spawn(command)) as server:
        def greeting():
            require(server.is_alive(), f"ended at start:\n{server.log_tail()}")
            text = server.output("stdout")
            return "try: " in text and text

        text = wait_until(greeting, START_SECONDS_MAX, "a greeting")
        server.places = [(service, host.strip("[]"), int(port))
                         for service, host, port in LISTENING.findall(text)]
        server.port = next(port for service, _, port in server.places if service == "resp")
        server.http_port = next(port for service, _, port in server.places if service == "http")
        yield server


def config(port, name, **options):
    """A parameter's value, from CONFIG GET."""
    with Connection(port, **options) as link:
        return link.ok("CONFIG", "GET", name)[1].decode()


def has_ipv6():
    """Whether ::1 can be bound."""
    try:
        with socket.create_server(("::1", 0), family=socket.AF_INET6):
            return True
    except OSError:
        return False


# ---- addresses


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def several_addresses(context):
    """RESP and HTTP listen on each listed address that exists, configured by flag, environment or file."""
    listed = ["127.0.0.1", "127.0.0.2", "-::1", f"-{MISSING}"]
    hosts = ["127.0.0.1", "127.0.0.2"] + ["::1"] * has_ipv6()
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "fulmar.toml")
        with open(path, "w", encoding="ascii") as file:
            file.write(f"bind = {listed}\n")
        for arguments, variables in ((["--bind", ",".join(listed)], []),
                                     ([], ["FULMAR_BIND=" + " ".join(listed)]),
                                     (["--config", path], [])):
            with serving(context, *arguments, variables=variables) as server:
                want = [(service, host, port) for service, port in (("resp", server.port),
                                                                    ("http", server.http_port))
                        for host in hosts]
                require(server.places == want, f"{server.places}, not {want}")
                for host in hosts:
                    got = config(server.port, "bind", host=host)
                    require(got == " ".join(listed), f"CONFIG GET bind at {host}: {got}")
                    bracketed = f"[{host}]" if ":" in host else host
                    status, body = curl("-g", f"http://{bracketed}:{server.http_port}/nokey")
                    require(status == 404, f"HTTP at {host}: {status} {body}")


@check(timeout=30, shards=(1,), only="fulmar")
def addresses_that_cannot_be(context):
    """Startup fails if a required address is missing, none exists, or the port is taken on the second address."""
    for bind, word in ((MISSING, "no such address"), (f"-{MISSING}", "none of these addresses"),
                       (f"127.0.0.1,{MISSING}", "no such address")):
        refuses(context, word, command=[context.server, "serve", "--bind", bind, "--port", "0"])
    with socket.create_server(("127.0.0.2", 0)) as taken:
        port = str(taken.getsockname()[1])
        refuses(context, f"127.0.0.2:{port}", command=[
            context.server, "serve", "--bind", "127.0.0.1,127.0.0.2", "--port", port])


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def all_addresses(context):
    """0.0.0.0 and ::, together and separately, in a private network namespace."""
    if LIBC.unshare(CLONE_NEWNET) != 0 or not shutil.which("ip"):
        raise Skip("no network namespace here (it needs root and iproute2)")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True, timeout=10)
    for bind, hosts in (("0.0.0.0,::", ["127.0.0.1", "::1"]), ("* -::*", ["127.0.0.1", "::1"]),
                        ("::", ["127.0.0.1", "::1"]), ("::*", ["::1"]), ("*", ["127.0.0.1"])):
        if not has_ipv6() and ":" in bind:
            continue
        with serving(context, "--bind", bind) as server:
            for host in ("127.0.0.1", "::1"):
                with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
                    is_served = probe.connect_ex((host, server.port)) == 0
                require(is_served == (host in hosts), f"--bind {bind}: {host} served: {is_served}")
            require(config(server.port, "bind", host=hosts[0]) == bind.replace(",", " "), "CONFIG GET")


# ---- the Unix socket


def unix_connection(path):
    """A redis-py client for the Unix socket."""
    if redis is None:
        raise Skip("redis-py is not installed for this Python (pip install redis)")
    return redis.Redis(unix_socket_path=path, socket_timeout=10)


def output_of(*command):
    """Output of a tool that must succeed."""
    if not shutil.which(command[0]):
        raise Skip(f"{command[0]} is not installed")
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=30,
                          stdin=subprocess.DEVNULL)
    require(done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


@check(timeout=60, only="fulmar")
def unix_socket_clients(context):
    """redis-cli, redis-benchmark and redis-py over the Unix socket, beside TCP."""
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "fulmar.sock")
        with context.serve(unix_socket=path, unix_socket_perm="700") as server:
            require(output_of("redis-cli", "-s", path, "SET", "color", "red") == "OK\n", "SET")
            output = output_of("redis-benchmark", "-s", path, "-t", "set,get", "-n", "5000", "-c", "20",
                         "-P", "8", "-r", "1000", "-q")
            require(output.count("requests per second") == 2, output)
            with unix_connection(path) as link, client(server) as other:
                require(link.get("color") == b"red", "GET")
                link.set("long", b"x" * 1_000_000)
                require(other.get("long") == b"x" * 1_000_000, "a long value")
                info = link.client_info()
                require((info["addr"], info["laddr"], info["flags"]) == (f"{path}:0", f"{path}:0", "U"), info)
                flags = sorted(one["flags"] for one in other.client_list())
                require(flags == ["N", "U"], f"flags {flags}")
            require(config(server.port, "unixsocket") == path, "CONFIG GET unixsocket")
            require(config(server.port, "unixsocketperm") == "700", "CONFIG GET unixsocketperm")


@check(timeout=30, shards=(2, 4), dispatch=("borrow",), only="fulmar")
def unix_socket_spread(context):
    """With dedicated CPUs, connections are spread evenly over the cores."""
    shards = context.configuration.shards
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "fulmar.sock")
        with context.serve(unix_socket=path, cpus="0") as server:
            before = accepted(server)
            links = [unix_connection(path) for _ in range(13 * shards)]
            require(all(link.ping() for link in links), "no PONG")
            # The metrics request uses TCP, so the kernel chooses its core.
            spread = [now - then for now, then in zip(accepted(server), before)]
            context.note(f"{len(links)} connections: {spread}, with 1 over TCP")
            require(max(spread) <= 14 and sum(spread) <= len(links) + 1, f"spread {spread}")


def accepted(server):
    """The number of connections accepted by each core."""
    with Connection(server.http_port) as link:
        link.send(b"GET /-/metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        with contextlib.suppress(Exception):
            while True:
                link.fill()
        found = re.findall(rb"(?m)^fulmar_connections_accepted_total(\{[^}]*\}) (\d+)", link.buffer)
    return [int(count) for _, count in sorted(found)]


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def unix_socket_files(context):
    """A killed server's socket file is replaced; a running server's socket and regular files are left alone."""
    shards = context.configuration.shards
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "fulmar.sock")
        options = {"shards": shards, "max_memory": "256MiB", "unix_socket": path}
        killed = Server.start(context.server, **options)
        killed.kill()
        require(stat.S_ISSOCK(os.stat(path).st_mode), "the killed server's file is gone")
        with context.serve(unix_socket=path, unix_socket_perm="600"):
            require(stat.S_IMODE(os.stat(path).st_mode) == 0o600, oct(os.stat(path).st_mode))
            refuses(context, "in use", **options)
            require(unix_connection(path).ping(), "the living server's file is gone")
        require(not os.path.exists(path), "the file outlives its server")
        with open(path, "w", encoding="ascii") as file:
            file.write("precious")
        refuses(context, "not a socket", **options)
        with open(path, encoding="ascii") as file:
            require(file.read() == "precious", "a file was changed")
        os.remove(path)
        refuses(context, "no such file", **{**options, "unix_socket": f"{directory}/none/fulmar.sock"})
        refuses(context, "at most 107", **{**options, "unix_socket": path + "x" * 100})
        refuses(context, "--unix-socket", shards=shards, unix_socket_perm="700")


@check(timeout=30, shards=(1,), only="fulmar")
def protected_mode(context):
    """Without a password clients of other machines are refused; loopback is not."""
    if os.geteuid():
        raise Skip("needs root")
    # A client from this address does not count as a loopback client.
    address = "192.0.2.1"
    script = f'ip link set lo up && ip address add {address}/32 dev lo && exec "$0" "$@"'
    command = ["unshare", "--net", "sh", "-c", script, context.server, "serve", "--bind", f"127.0.0.1,{address}", "--port", "7000",
               "--http-port", "7001", "--shards", "1", "--max-memory", "64MiB", "--protected-mode", "yes"]
    with running(Server.spawn(command)) as server:
        wait_until(lambda: "try: " in server.output("stdout"), START_SECONDS_MAX, "a greeting")

        def ask(host, *words):
            inside = ["nsenter", f"--net=/proc/{server.process.pid}/ns/net"]
            return subprocess.run([*inside, *words, host], capture_output=True, text=True, timeout=10, check=False).stdout

        def cli(host, *words):
            return ask(host, "sh", "-c", 'redis-cli -p 7000 -h "$1" ' + " ".join(words), "sh")

        def http(host):
            return ask(f"http://{host}:7001/none", "curl", "-s", "-o", "/dev/null", "-w", "%{http_code}")

        require(cli("127.0.0.1", "PING") == "PONG\n", "loopback")
        require(cli(address, "PING").startswith("DENIED protected mode"), cli(address, "PING"))
        require([http("127.0.0.1"), http(address)] == ["404", "403"], "HTTP")
        cli("127.0.0.1", "CONFIG SET requirepass secret")
        require(cli(address, "-a secret PING") == "PONG\n", "with a password")
        require(http(address) == "401", "HTTP without the password")


# ---- SIGHUP


def reload(server, *words):
    """Sends SIGHUP and returns the new log output, which must contain `words`."""
    before = len(server.output("stderr"))
    server.signal(signal.SIGHUP)

    def logged():
        text = server.output("stderr")[before:]
        return all(word in text for word in words) and text

    return wait_until(logged, 5, f"{words} after SIGHUP:\n{server.log_tail()}")


@check(timeout=30, shards=(1,), only="fulmar")
def extreme_settings(context):
    with serving(context, "--tls-http-port", "0", "--client-output-buffer-limit", "0", "--maxclients", str(2**64 - 1)) as server:
        require(config(server.port, "client-output-buffer-limit").startswith(f"normal {64 << 20} "), "0 is not the default limit")


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def reloading(context):
    """A reload applies the settings that can change and logs the others; an invalid file changes nothing."""
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "fulmar.toml")

        def write(text):
            with open(path, "w", encoding="utf-8") as file:
                file.write(text)

        write("maxclients = 50\nhot_key_rps = 500\n")
        with serving(context, "--config", path, "--hot-copy-ms", "100") as server, Connection(server.port) as link:
            link.ok("SET", "color", "red")
            reload(server, "nothing to change")
            write("maxclients = 60\nhot_key_rps = 5\nhot_copy_ms = 7\nhttp_hosts = [\"cache.test\"]\n"
                  "eviction = \"s3-fifo\"\nport = 1\n")
            text = reload(server, "again")
            require("maxclients 50 -> 60, hot_key_rps 500 -> 5, http_hosts" in text, text)
            require(text.rstrip().endswith("eviction lru -> s3-fifo"), f"the flag --port goes before the file: {text}")
            require("hot_copy_ms" not in text, f"a flag goes before the file: {text}")
            require(config(server.port, "maxclients") == "60", "maxclients")
            url = f"http://127.0.0.1:{server.http_port}/color"
            require(curl("-H", "Host: cache.test", url)[0] == 200, "a host name that was added")
            heat(link)
            write("maxclients = 70\nhot_key_rps = \"many\"\n")
            reload(server, "reload failed", "line 2")
            write("maxclients = 70\nmax_value_size = \"1GiB\"\n")
            reload(server, "reload failed", "--max-value-size 1GiB")
            os.remove(path)
            reload(server, "reload failed", "cannot read")
            require(config(server.port, "maxclients") == "60", "a broken file changed something")
            link.ok("CONFIG", "SET", "maxclients", "55")
            write("maxclients = 60\n")
            reload(server, "hot_key_rps 5 -> 1000")
            require(config(server.port, "maxclients") == "55", "CONFIG SET was undone by an unchanged file")
            require(link.ok("GET", "color") == b"red", "the data are gone")
        write("max_memory = \"90MiB\"\ndispatch = \"borrow\"\n")
        with serving(context, "--config", path, memory=()) as server:
            write("max_memory = \"80MiB\"\ndispatch = \"message\"\n")
            text = reload(server, "max_memory -> 80MiB", "restart")
            require(text.rstrip().endswith("need a restart: dispatch"), text)
            require(config(server.port, "maxmemory") == str(80 << 20), "maxmemory")
            write("max_memory = \"1MiB\"\n")
            reload(server, "reload failed", "1MiB")
            write("eviction = \"noeviction\"\n")
            reload(server, "eviction lru -> noeviction", "max_memory")
            require(config(server.port, "maxmemory-policy") == "noeviction", "maxmemory-policy")


def heat(link):
    """Reads a key until it is hot, at a rate below the threshold that the server started with."""
    def is_hot():
        for _ in range(3):
            link.ok("GET", "color")
        return "color" in str(link.ok("HOTKEYS", "GET"))

    wait_until(is_hot, 15, "a hot key", interval=0.1)


@check(timeout=30, shards=(1,), only="fulmar")
def reloading_nothing(context):
    """Without a configuration file SIGHUP does nothing, even from a closed terminal; SIGTERM still works."""
    with context.serve() as server:
        reload(server, "no configuration file")
        still_serves(server.port)
    port = free_port()
    child, terminal = pty.fork()
    if child == 0:
        os.execv(context.server, [context.server, "serve", "--port", str(port), "--http-port", "0",
                                  "--shards", "1", "--max-memory", "64MiB"])
    try:
        shown = b""
        while b"try: " not in shown:
            shown += os.read(terminal, 4096)
        os.close(terminal)
        for _ in range(2):
            os.kill(child, signal.SIGHUP)
            still_serves(port)
        os.kill(child, signal.SIGTERM)
        ended = wait_until(lambda: [status for pid, status in [os.waitpid(child, os.WNOHANG)] if pid],
                           10, "its end")
        require(ended == [0], f"ended with {ended}")
    except BaseException:
        os.kill(child, signal.SIGKILL)
        raise


# ---- the service manager


@check(timeout=30, shards=(2,), dispatch=("borrow",), only="fulmar")
def notifying(context):
    """READY, RELOADING and STOPPING are sent to a notify socket with a path or an abstract name."""
    with tempfile.TemporaryDirectory() as directory:
        for name in (os.path.join(directory, "notify"), f"@fulmar-check-{os.getpid()}"):
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
                manager.bind(name.replace("@", "\0"))
                manager.settimeout(10)

                def told():
                    return dict(line.split("=", 1) for line in manager.recv(4096).decode().splitlines())

                with serving(context, variables=[f"NOTIFY_SOCKET={name}"]) as server:
                    message = told()
                    require(message["READY"] == "1" and f"127.0.0.1:{server.port}" in message["STATUS"], message)
                    before = time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
                    server.signal(signal.SIGHUP)
                    message = told()
                    after = time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
                    require(message["RELOADING"] == "1", message)
                    require(before <= int(message["MONOTONIC_USEC"]) <= after, message)
                    require(told()["READY"] == "1", "ready again")
                require(told()["STOPPING"] == "1", "stopping")
    with serving(context, variables=["NOTIFY_SOCKET=/nonexistent/notify"]) as server:
        still_serves(server.port)
        require("/nonexistent/notify" in server.output("stderr"), "a manager that is not there is not told of")


@check(timeout=30, shards=(1,), only="fulmar")
def notifying_of_a_drain(context):
    """A node drained over RESP reports STOPPING, as it does on a signal."""
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        name = os.path.join(directory, "notify")
        manager.bind(name)
        manager.settimeout(10)
        server = Server.spawn(["env", f"NOTIFY_SOCKET={name}", context.server, "serve", "--cluster", "--port", "0",
                               "--http-port", "0", "--shards", "1", "--max-memory", "64MiB"])
        try:
            port = re.search(r"RESP on 127.0.0.1:(\d+)", manager.recv(4096).decode())[1]
            with Connection(int(port)) as link:
                # The command fails until the node has founded its cluster.
                wait_until(lambda: link.call("CLUSTER", "DRAIN") == b"OK", 10, "a drain")
            require(b"STOPPING=1" in manager.recv(4096), "stopping")
            require(server.wait(10) == 0, "its end")
        finally:
            server.kill()


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="listening"))
