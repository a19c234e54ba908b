"""Cgroup limits: the defaults follow them, and a full cache is not OOM-killed. On a machine with several CPU
sockets, each shard's memory is made resident on the shard's socket.

System files are mocked in a private mount namespace of the server. The one real cgroup is nested in this
process's cgroup, so the checks' limits also apply to the server; it is removed at the end.
"""

import binascii
import contextlib
import itertools
import os
import subprocess
import sys

from checks import check, still_serves
from harness import Skip, require, wait_until
from resp import Connection, encode

MOCKED = {
    "version 2": "echo 536870912 >memory.max; echo '50000 100000' >cpu.max",
    "version 1": "mkdir memory cpu; echo 536870912 >memory/memory.limit_in_bytes; "
                 "echo 50000 >cpu/cpu.cfs_quota_us; echo 100000 >cpu/cpu.cfs_period_us",
}
GROUP_BYTES = 256 << 20
PERIOD_US = 100_000


def mocking(files, folder="/sys/fs/cgroup"):
    """A command prefix under which `folder` holds only the files that the script `files` creates."""
    if subprocess.run(["unshare", "-m", "true"], capture_output=True, check=False).returncode:
        raise Skip("no mount namespace to be had here; run the checks as root")
    script = f'set -e; mount -t tmpfs none {folder}; cd {folder}; {files}; exec "$@"'
    return ["unshare", "-m", "bash", "-c", script, "bash"]


@contextlib.contextmanager
def real_group():
    """Yields cgroup folders for a process to join; their parents allow GROUP_BYTES of memory and half a CPU."""
    own = {}
    with open("/proc/self/cgroup", encoding="utf-8") as file:
        for line in file:
            _, controllers, path = line.rstrip("\n").split(":", 2)
            own.update(dict.fromkeys(controllers.split(","), path))
    if "memory" in own and "cpu" in own:
        limits = {"memory": {"memory.limit_in_bytes": GROUP_BYTES},
                  "cpu": {"cpu.cfs_period_us": PERIOD_US, "cpu.cfs_quota_us": PERIOD_US // 2}}
    else:
        limits = {"": {"memory.max": GROUP_BYTES, "cpu.max": f"{PERIOD_US // 2} {PERIOD_US}"}}
    made = []
    try:
        try:
            for controller, files in limits.items():
                outer = f"/sys/fs/cgroup/{controller}{own.get(controller)}/fulmar-checks-{os.getpid()}"
                for folder in (outer, f"{outer}/inner"):
                    os.mkdir(folder)
                    made.append(folder)
                for name, value in files.items():
                    with open(f"{outer}/{name}", "w", encoding="ascii") as file:
                        file.write(str(value))
        except OSError as error:
            raise Skip(f"no control group with limits to be had here: {error}") from None
        yield [folder for folder in made if folder.endswith("/inner")]
    finally:
        for folder in reversed(made):
            wait_until(lambda folder=folder: is_removed(folder), 10, f"{folder} is removed")


def is_removed(folder):
    """Tries to remove a cgroup, which fails while one of its processes is still exiting."""
    with contextlib.suppress(OSError):
        os.rmdir(folder)
    return not os.path.exists(folder)


def by_default(server):
    """The line of the start-up banner that explains the defaults."""
    lines = server.output("stdout").splitlines()
    return next((line for line in lines if line.startswith("by default: ")), None)


@check(timeout=60, shards=(1,), only="fulmar")
def defaults_follow_the_control_group(context):
    """Limits of 512 MiB and half a CPU, in cgroup v1 and v2 files."""
    for version, files in MOCKED.items():
        wrapper = mocking(files)
        with (context.serve(wrapper=wrapper, shards=None, max_memory=None) as server,
              Connection(server.port) as link):
            require(link.call("CONFIG", "GET", "maxmemory")[1] == b"%d" % (256 << 20),
                    f"{version}: not half of the memory")
            require(b"\r\nshards:1\r\n" in link.call("INFO", "server"), f"{version}: not one shard")
            require(by_default(server) == "by default: 1 shard (a CPU quota of 0.5), 256MiB (half "
                    "of the 512MiB that the control group allows)", f"{version}: {by_default(server)}")
        for limit in "500MiB", "1GiB":
            with context.serve(wrapper=wrapper, shards=3, max_memory=limit) as server:
                require(by_default(server) is None, f"{version}: {by_default(server)}")
                require("lower --max-memory" in server.output("stderr"), f"{version}: no warning")


def joining(folders):
    """For a child before exec: it and its threads are in these groups from now on."""

    def join():
        for folder in folders:
            with open(f"{folder}/cgroup.procs", "w", encoding="ascii") as file:
                file.write("0")

    return join


def outlives_twice_its_memory(context, server):
    """50 clients write twice the group's memory to a server with its defaults."""
    require("(a CPU quota of 0.5), 128MiB (half of the 256MiB" in str(by_default(server)), f"{by_default(server)}")
    value = os.urandom(20_000)
    links = [Connection(server.port, timeout=60) for _ in range(50)]
    batches = 2 * GROUP_BYTES // len(value) // 100
    for batch in range(batches):
        link = links[batch % len(links)]
        link.send(b"".join(encode("SET", f"{batch}:{i}", value) for i in range(100)))
        require(link.take(500) == b"+OK\r\n" * 100, "SET failed")
    still_serves(server.port)
    kept = links[0].call("DBSIZE")
    require(kept < batches * 100, "nothing was evicted")
    context.note(f"{batches * 100} values of {len(value)} B written, {kept} kept")


@check(timeout=120, shards=(1,), only="fulmar")
def a_full_cache_outlives_its_control_group_s_limit(context):
    """The server runs as the same user as the checks, with io_uring if available."""
    with (real_group() as folders,
          context.serve(preexec=joining(folders), shards=None, max_memory=None) as server):
        outlives_twice_its_memory(context, server)


def thread_named(server, name):
    """The id of a server's thread."""
    for task in os.listdir(f"/proc/{server.pid}/task"):
        with open(f"/proc/{server.pid}/task/{task}/comm", encoding="ascii") as file:
            if file.read().strip() == name:
                return int(task)
    return None


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def memory_is_made_resident_on_the_socket_of_its_shard(context):
    """Two mocked sockets of one CPU each; values go to one shard, then to the other."""
    cpus = sorted(os.sched_getaffinity(0))[:2]
    if len(cpus) < 2:
        raise Skip("one CPU has one socket")
    files = "; ".join(f"mkdir node{cpu}; echo {cpu} >node{cpu}/cpulist" for cpu in cpus)
    wrapper = mocking(files, "/sys/devices/system/node")
    with (context.serve(wrapper=wrapper, cpus=",".join(map(str, cpus))) as server,
          Connection(server.port) as link):
        thread = wait_until(lambda: thread_named(server, "populate"), 10, "the thread starts")
        for shard, cpu in enumerate(cpus):
            # Key -> slot -> range of 8 slots -> core.
            names = (name for name in map(str, itertools.count())
                     if binascii.crc_hqx(name.encode(), 0) % 16384 // 8 % 2 == shard)
            for name in itertools.islice(names, 16):
                require(link.call("SET", name, bytes(1 << 20)) == b"OK", "SET")
            wait_until(lambda cpu=cpu: os.sched_getaffinity(thread) == {cpu}, 10,
                       f"memory of shard {shard} is made resident on CPU {cpu}")


@check(timeout=30, shards=(1,), dispatch=("borrow",), only="fulmar")
def prefaulting_keeps_its_priority(context):
    """With a lower one the thread would hold the lock on the address space for seconds on a busy machine."""
    with context.serve() as server:
        thread = wait_until(lambda: thread_named(server, "populate"), 10, "the thread starts")
        wait_until(lambda: os.sched_getscheduler(thread) == os.SCHED_BATCH, 10, "it does not interrupt the cores")
        own, main = (os.getpriority(os.PRIO_PROCESS, one) for one in (thread, server.pid))
        require(own == main, f"its niceness is {own}, not {main}")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="granted"))
