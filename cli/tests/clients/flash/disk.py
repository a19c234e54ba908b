"""A disk that is damaged, full, failing or hung costs hits, and nothing else."""

import concurrent.futures
import random
import subprocess
import time

from checks import check
from cluster import Cluster
from flash.cold import COUNT, ONCE, existing, file_of, flash_flags, info, present, value, wait_for, write
from harness import require, wait_until
from keeping.snapshots import crashing
from resp import Connection, encode


def injecting(flags, call, what):
    """The threads of epoll make system calls that strace can change. The first one of the process is for the header."""
    wrapper = ["strace", "-D", "-f", "-o", "/dev/null", "--seccomp-bpf", "-P", str(file_of(flags)), "-e", f"trace={call}", "-e", f"inject={call}:{what}:when=2+"]
    return {**flags, "io": "epoll", "wrapper": wrapper}


def wait_for_line(server, text):
    wait_until(lambda: text in server.log_tail(), 10, f"the log says '{text}'")


@check(timeout=90, **ONCE)
def the_file_is_private_bounded_and_checked(context):
    with flash_flags(flash_size="20000000") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        write(link, range(COUNT))
        status = file_of(flags).stat()
        require(status.st_mode & 0o777 == 0o600 and status.st_size <= 20_000_000, f"the file is {status}")
        for more, text in ([flags["flash_dir"], "16MiB"], "another server"), ([f"{flags['flash_dir']}/other", "900TiB"], "lower --flash-size"):
            second = subprocess.run([context.server, "serve", "--port", "0", "--http-port", "0", "--flash-dir", more[0], "--flash-size", more[1]],
                                    capture_output=True, text=True, timeout=20, check=False)
            require(second.returncode == 1 and text in second.stderr, second.stderr)
        with file_of(flags).open("r+b") as file:
            for place in random.Random(1).sample(range(4_096, status.st_size), 1_000):
                file.seek(place)
                file.write(b"?")
        found = present(link, range(COUNT))
        wait_for(link, "flash_failed_reads", 100)
        require(link.ok("DBSIZE") <= len(found), "the keys of bad records stay")
        wait_for_line(server, "a record is damaged")


@check(timeout=90, **ONCE)
def errors_are_misses(context):
    for call, error, line in ("pread64", "EIO", "cannot read"), ("pwrite64", "ENOSPC", "No space left"):
        with flash_flags() as flags, crashing(context, **injecting(flags, call, f"error={error}")) as server, Connection(server.port) as link:
            write(link, range(COUNT))
            if call == "pwrite64":
                wait_until(lambda: link.ok("DBSIZE") < COUNT / 2, 10, "the keys without values are gone")
            require(COUNT / 4 < len(present(link, range(COUNT))) < COUNT / 2, "not just the values in memory are left")
            wait_for_line(server, line)


@check(timeout=90, **ONCE)
def memory_is_served_while_the_disk_hangs(context):
    with (flash_flags() as flags, crashing(context, **injecting(flags, "pread64", "delay_enter=12s")) as server, Connection(server.port) as link,
          Connection(server.port) as waiting):
        write(link, range(COUNT))
        cold = existing(link, range(COUNT))[:100]
        waiting.send(encode("MGET", *(f"cold:{number}" for number in cold)))
        require(link.ok("GET", f"cold:{COUNT - 1}") == value(COUNT - 1), "a value in memory is missing")
        replies = waiting.reply()
        require(None in replies and all(one in (None, value(number)) for one, number in zip(replies, cold, strict=True)), "they are no misses")
        wait_for_line(server, "does not answer in time")


@check(timeout=90, **ONCE)
def writers_wait_for_a_slow_disk_but_not_for_a_hung_one(context):
    for delay, keeps_all in ("100ms", True), ("12s", False):
        with flash_flags() as flags, crashing(context, **injecting(flags, "pwrite64", f"delay_enter={delay}")) as server, Connection(server.port) as link:
            write(link, range(COUNT))
            require((link.ok("DBSIZE") == COUNT) == keeps_all, f"with {delay} for a write, {link.ok('DBSIZE')} keys are left")


def evicted_at_a_replica(context, layout, delay, read=lambda _: None):
    """Only the replica has flash, and each of its writes takes so long. `read` is called with it until a load has ended."""
    with flash_flags() as flags, Cluster(context, 3 if layout == "whole" else 2, start=False, layout=layout, max_memory="256MiB") as cluster:
        primary, replica, *voters = cluster.nodes
        slow = injecting(flags, "pwrite64", f"delay_enter={delay}")
        replica.wrapper = slow.pop("wrapper")
        replica.flags.update(slow)
        for voter in voters:
            voter.flags["vote_only"] = True
        for node in cluster.nodes:
            node.start()
        cluster.wait_ready(owners=2 - len(voters))
        with primary.connect(60) as link, concurrent.futures.ThreadPoolExecutor(1) as pool:
            load = pool.submit(lambda: (write(link, range(COUNT)), link.ok("WAIT", 1, 30_000)))
            while not load.done():
                read(replica)
                time.sleep(0.01)
            require(load.result()[1] == 1, "the replica does not catch up")
        with replica.connect() as link:
            require(info(link, "flash_items") > 0, "nothing has gone to flash")
            return info(link, "evicted_keys")


@check(timeout=120, **ONCE)
def primaries_wait_for_the_slow_disk_of_a_replica_but_not_for_a_crawling_one(context):
    for layout, delay, keeps_all in ("whole", "50ms", True), ("spread", "50ms", True), ("whole", "700ms", False):
        count = evicted_at_a_replica(context, layout, delay)
        require((count == 0) == keeps_all, f"in {layout}, with {delay} for a write, the replica has evicted {count} keys")


@check(timeout=90, **ONCE)
def reads_at_a_replica_do_not_outrun_its_disk(context):
    def read(replica):
        with Connection(replica.map_port) as link:
            link.ok("READONLY")
            reply = link.call("EXISTS", "nothing")
            require(reply == 0 or str(reply).startswith("MOVED"), f"the replica answers {reply}")

    require((count := evicted_at_a_replica(context, "whole", "25ms", read)) == 0, f"the replica has evicted {count} keys")


@check(timeout=90, **ONCE)
def the_write_limit_holds(context):
    began = time.monotonic()
    with flash_flags(flash_write_limit="1MB") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        write(link, range(COUNT))
        wait_for(link, "flash_written_bytes", 900_000)
        require(info(link, "flash_written_bytes") < (time.monotonic() - began + 1.2) * 1e6, "it has written more")
