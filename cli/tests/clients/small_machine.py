"""Unprivileged users, small machines and containers: the server either works or says in one line what to do.

Each server runs as an ordinary user in a read-only working directory. Restrictions apply only to the child process:
nothing on the machine is changed.
"""

import contextlib
import copy
import errno
import json
import os
import platform
import resource
import shutil
import sys
import tempfile
import urllib.error
import urllib.request

from bad_start import AUDIT_ARCH, forbid_io_uring, refuses
from checks import check, still_serves
from granted import by_default, joining, outlives_twice_its_memory, real_group
from harness import Skip, die_with_parent, fulmar_command, require, wait_until
from resp import Connection

# "nobody", which owns no files; any unused UID would do.
ORDINARY_USER = 65534
WRITABLE = "writable"
A_NODE = ("env", "FULMAR_CLUSTER=true")


@contextlib.contextmanager
def ordinary_user(context):
    """Yields a context with a copy of the server that an ordinary user can run, and a factory for `preexec` hooks.

    A hook runs the given steps with the checks' privileges, then switches to that user. In the working directory the
    user can write only to WRITABLE.
    """
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(context.server, f"{folder}/fulmar")
        os.mkdir(f"{folder}/{WRITABLE}")
        if os.geteuid() == 0:
            os.chown(f"{folder}/{WRITABLE}", ORDINARY_USER, ORDINARY_USER)
        os.chmod(folder, 0o555)

        def becoming(*steps):
            def become():
                for step in steps:
                    step()
                # Relative paths work even if the user cannot access the parent directories.
                os.chdir(folder)
                if os.geteuid() == 0:
                    os.setgroups([])
                    os.setgid(ORDINARY_USER)
                    os.setuid(ORDINARY_USER)
                    die_with_parent()  # the kernel forgets it when the user changes

            return become

        theirs = copy.copy(context)
        theirs.server = "./fulmar"
        yield theirs, becoming


def locked_memory(kibibytes):
    """`ulimit -l`, for a child before exec."""
    return lambda: resource.setrlimit(resource.RLIMIT_MEMLOCK, (kibibytes << 10, kibibytes << 10))


def is_ready(server):
    """Whether /-/readyz succeeds; a new node has to found its cluster first."""
    with contextlib.suppress(urllib.error.HTTPError):
        return urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/-/readyz", timeout=5).status == 200


def serves(server):
    """Checks that RESP and HTTP work. Returns the log line that explains the fallback to epoll, or None."""
    wait_until(lambda: is_ready(server), 10, "readyz")
    still_serves(server.port)
    with Connection(server.port) as link:
        require(link.call("SET", "greeting", "hello") == b"OK", "SET")
        require(link.call("GET", "greeting") == b"hello", "GET")
        info = link.call("INFO", "server").decode()
    with urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/greeting", timeout=5) as reply:
        value = json.load(reply)
        require(value == {"value": "hello"}, f"HTTP: {value}")
    reasons = [line for line in server.output("stderr").splitlines() if "epoll" in line]
    if "\r\nmultiplexing_api:io_uring\r\n" in info:
        require(not reasons, f"served by io_uring, and the log says {reasons}")
        return None
    require("\r\nmultiplexing_api:epoll\r\n" in info, info)
    # No reason is logged if epoll was requested.
    if not reasons and os.environ.get("FULMAR_IO") == "epoll":
        return None
    require(len(reasons) == 1, f"{len(reasons)} lines say why by epoll:\n{server.log_tail()}")
    return reasons[0]


@check(timeout=60, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def epoll_serves_where_io_uring_is_forbidden(context):
    """io_uring_setup answers EPERM (container profiles, sysctl) or ENOSYS (old kernels)."""
    if platform.machine() not in AUDIT_ARCH:
        raise Skip(f"no seccomp filter for {platform.machine()}")
    with ordinary_user(context) as (theirs, becoming):
        for error in (errno.EPERM, errno.ENOSYS):
            without = becoming(lambda error=error: forbid_io_uring(error))
            with theirs.serve(preexec=without, io="auto") as server:
                why = serves(server)
                require(why and "io_uring is not allowed here" in why and "seccomp" in why, f"says {why}")


@check(timeout=60, shards=(1,), only="fulmar")
def locked_memory_is_short(context):
    """Too little locked memory for one shard's ring; then enough for one but, on newer kernels, not sixteen."""
    with ordinary_user(context) as (theirs, becoming):
        # With 4 KiB, as when the user's other processes have locked the rest, no ring can be created.
        for kib in 4, 64:
            with theirs.serve(preexec=becoming(locked_memory(kib)), io="auto") as server:
                why = serves(server)
                require(why and "ulimit -l" in why, f"says {why} with {kib} KiB")
        with theirs.serve(preexec=becoming(locked_memory(512)), io="auto", shards=16) as server:
            why = serves(server)
            require(why is None or "ulimit -l" in why, f"says {why}")


@check(timeout=60, shards=(4,), dispatch=("borrow",), only="fulmar")
def address_space_is_short(context):
    """`ulimit -v` leaves room for the memory limit, but not for each shard to have all of it."""
    with ordinary_user(context) as (theirs, becoming):
        limited = becoming(lambda: resource.setrlimit(resource.RLIMIT_AS, (3 << 30, 3 << 30)))
        with theirs.serve(preexec=limited, max_memory="1GiB") as server:
            serves(server)


@check(timeout=60, shards=(1, 2), dispatch=("borrow", "message"), only="fulmar")
def one_cpu_is_enough(context):
    """On one CPU the default is one shard, but more are allowed."""
    cpu = min(os.sched_getaffinity(0))
    with ordinary_user(context) as (theirs, becoming):
        on_one = becoming(lambda: os.sched_setaffinity(0, {cpu}))
        with theirs.serve(preexec=on_one, cpus=None) as server:
            serves(server)
        with theirs.serve(preexec=on_one, cpus=None, shards=None) as server:
            serves(server)
            require("by default: 1 shard " in str(by_default(server)), f"{by_default(server)}")


@check(timeout=60, shards=(1,), only="fulmar")
def a_thread_is_refused(context):
    """`ulimit -u`, applied after switching user, since the user's other processes count towards it."""
    with ordinary_user(context) as (theirs, becoming):
        for io in "uring", "epoll":
            command = ["prlimit", "--nproc=1", *fulmar_command(theirs.server, {"io": io})]
            refuses(theirs, "ulimit -u", command=command, preexec=becoming())


@check(timeout=60, shards=(1,), only="fulmar")
def a_node_needs_a_directory_to_write_to(context):
    """The default of --node-dir is in the working directory; the refusal names the flag."""
    with ordinary_user(context) as (theirs, becoming):
        command = [*A_NODE, *fulmar_command(theirs.server, {"max_memory": "64MiB"})]
        refuses(theirs, "--node-dir", command=command, preexec=becoming())
        with theirs.serve(wrapper=A_NODE, preexec=becoming(), node_dir=f"{WRITABLE}/node") as server:
            serves(server)


@check(timeout=240, shards=(1,), only="fulmar")
def a_small_group_is_enough_by_epoll_and_for_a_node(context):
    """A 256 MiB cgroup is enough, including the kernel's socket buffers, whose size depends on the back end."""
    with ordinary_user(context) as (theirs, becoming):
        for wrapper, options in ((), {}), (A_NODE, {"node_dir": f"{WRITABLE}/node"}):
            with real_group() as folders:
                within = becoming(joining(folders), locked_memory(64))
                with theirs.serve(wrapper=wrapper, preexec=within, io="auto", shards=None, max_memory=None,
                                  **options) as server:
                    require(serves(server), "not by epoll")
                    outlives_twice_its_memory(context, server)


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="small_machine"))
