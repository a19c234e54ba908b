"""Values on flash outlast a restart, and reach replicas, new nodes and exports."""

import os
import pathlib
import shutil
import subprocess

from checks import check
from cluster import Cluster
from compressed import values as similar
from flash.cold import (
    COUNT,
    MEMORY,
    ONCE,
    existing,
    file_of,
    flash_flags,
    info,
    present,
    push_out,
    value,
    wait_for,
    write,
)
from harness import require, wait_until
from keeping.data import loaded, send_all
from keeping.snapshots import crashing
from resp import Connection

SAMPLES = pathlib.Path(__file__).with_name("format-1")


def imported(context, snapshot, server):
    return subprocess.run([context.server, "import", snapshot, "--node", f"127.0.0.1:{server.port}"], capture_output=True, text=True, check=False)


@check(timeout=120, **ONCE)
def through_a_restart_and_an_import(context):
    with flash_flags() as flags:
        flags["snapshot_dir"], snapshot = flags["flash_dir"], file_of(flags).with_name("cache.snapshot")
        with context.serve(**flags) as server, loaded(server.port) as link:
            write(link, range(COUNT))
            kept = existing(link, range(COUNT))
        require(snapshot.stat().st_size < MEMORY, "the snapshot has the values of flash")
        with context.serve(**flags, shards=1) as server, loaded(server.port) as link:
            require(present(link, kept) == kept and info(link, "flash_demotions") < 100, "values are missing, or were written again")
        with context.serve() as server, Connection(server.port) as link:
            require(imported(context, snapshot, server).returncode == 0 and present(link, kept) == kept, "values are missing")
            file_of(flags).unlink()
            require("cache.flash" in (done := imported(context, snapshot, server)).stderr + done.stdout and done.returncode != 0, "nobody is told")
        with context.serve(**flags) as server, loaded(server.port) as link:
            require(link.ok("DBSIZE") == len(present(link, kept)) < COUNT / 2 and "are left out" in server.log_tail(), server.log_tail())


@check(timeout=120, **ONCE)
def a_crash_brings_back_only_the_snapshot(context):
    with flash_flags(flash_size="48MiB") as flags:
        flags["snapshot_dir"] = flags["flash_dir"]
        with crashing(context, **flags) as server, loaded(server.port) as link:
            write(link, range(COUNT))
            send_all(link, [*(("DEL", f"cold:{number}") for number in range(0, COUNT, 2)), ("SAVE",)])
            send_all(link, (("SET", f"cold:{number}", value(number)[::-1]) for number in range(COUNT)))
        with crashing(context, **flags) as server, loaded(server.port) as link:
            count, found = link.ok("DBSIZE"), present(link, range(COUNT))
            require({number % 2 for number in found} == {1}, "deleted keys are back")
            require(count == len(found), f"{count} keys exist, but {len(found)} have values")


@check(timeout=120, **ONCE)
def crashes_between_changes_of_size_leave_no_key_without_its_value(context):
    with flash_flags(flash_size="48MiB") as flags:
        flags["snapshot_dir"] = flags["flash_dir"]
        with crashing(context, **flags) as server, loaded(server.port) as link:
            write(link, range(COUNT))
            # The regions of the deleted values are reused first, and their neighbours stay.
            send_all(link, [("SAVE",), *(("DEL", f"cold:{number}") for number in range(3_000, 4_000))])
            write(link, range(COUNT, COUNT + COUNT // 4))
        # Each crash is to come before the next snapshot, so that must fail.
        file_of(flags).with_name("cache.snapshot.new").mkdir()
        counts = []
        for size in ("400MiB", "512MiB", "512MiB"):
            with crashing(context, **flags | {"flash_size": size}) as server, loaded(server.port) as link:
                require(link.call("SAVE") != b"OK", "SAVE")
                counts += [link.ok("DBSIZE"), len(present(link, range(COUNT)))]
        require(len(set(counts)) == 1 and counts[0] > COUNT / 4, f"the keys and the values at each start: {counts}")


@check(timeout=60, **ONCE)
def format_1_is_read(context):
    """It has a plain record, one with LZ4 alone, and some with a dictionary. Its zeros at the end are left out."""
    with flash_flags(flash_size="16MiB") as flags:
        shutil.copytree(SAMPLES, flags["flash_dir"], dirs_exist_ok=True)
        with file_of(flags).open("ab") as file:
            file.truncate(16 << 20)
        with context.serve(**flags, snapshot_dir=flags["flash_dir"]) as server, loaded(server.port) as link:
            require(present(link, [0]) == [0] and link.ok("GET", "repeated") == b"again " * 5_000, "values are missing")
            similar.require_all(link, "one", range(5))
            wait_for(link, "flash_reads", 7)
        with context.serve(**flags | {"flash_size": "128MiB"}, snapshot_dir=flags["flash_dir"]) as server, loaded(server.port) as link:
            write(link, range(1, COUNT))
            require(len(present(link, range(COUNT))) == COUNT, "values are missing in a larger file")
            similar.require_all(link, "one", range(5))


@check(timeout=120, **ONCE)
def the_file_shrinks_with_its_values(context):
    with flash_flags() as flags:
        flags["snapshot_dir"], numbers = flags["flash_dir"], list(range(COUNT))
        with context.serve(**flags) as server, loaded(server.port) as link:
            write(link, numbers * 2)
        with context.serve(**flags | {"flash_size": "80MiB"}) as server, loaded(server.port) as link:
            wait_until(lambda: file_of(flags).stat().st_size == 80 << 20, 30, "the file has shrunk")
            require(present(link, numbers) == numbers, "values are missing")


@check(timeout=120, **ONCE)
def compressed_values_stay_so(context):
    with flash_flags(**similar.MEMORY) as flags, context.serve(**flags) as server, Connection(server.port) as link:
        similar.write(link, "one", similar.FILLING)
        similar.wait_for_compression(link, 4)
        link.ok("CONFIG", "SET", "compression", "off")
        push_out(link)
        wait_for(link, "flash_items", 5_000)
        require(info(link, "flash_used_bytes") < 600 * info(link, "flash_items"), "they are not compressed")
        similar.require_all(link, "one", [number for number in similar.FILLING[:3_000] if link.ok("EXISTS", f"page:{number}")])


def hand_over(context, **layout):
    """From a node with flash to one without, and from that to a new one with flash."""
    with flash_flags() as flags, flash_flags() as later, Cluster(context, 1, **flags, **layout) as cluster:
        first, owners = cluster.nodes[0], 1 if layout else 2
        with first.connect() as link:
            write(link, range(COUNT))
            kept = existing(link, range(COUNT))
        second = cluster.make_node()
        second.flags.update(flash_dir="", max_memory="256MiB")
        second.start()
        cluster.wait_ready(90, owners=owners, copies=2)
        with second.connect() as link:
            send_all(link, (("EXPIRE", f"cold:{number}", 900) for number in kept[:500]))
            require(present(link, kept) == kept, "values are missing through another node")
        cluster.verify()
        first.terminate()
        with second.connect() as link:
            require(present(link, kept) == kept and link.ok("TTL", f"cold:{kept[0]}") > 0, "values are missing")
        third = cluster.make_node()
        third.flags.update(later, join=second.join_address)
        third.start()
        cluster.wait_ready(90, owners=owners, copies=2)
        second.terminate()
        with third.connect() as link:
            require(present(link, kept) == kept, "values are missing at the third node")


@check(timeout=150, **ONCE)
def nodes_with_and_without_flash(context):
    hand_over(context)


@check(timeout=150, **ONCE)
def nodes_of_the_layout_whole(context):
    hand_over(context, layout="whole")


@check(timeout=150, **ONCE)
def a_returning_replica_keeps_the_strings_that_were_edited_meanwhile(context):
    with flash_flags() as flags, Cluster(context, 3, start=False, layout="whole", max_memory="128MiB") as cluster:
        primary, replica, voter = cluster.nodes
        replica.flags.update(flags, snapshot_dir=flags["flash_dir"], max_memory="24MiB", shards=1)
        voter.flags["vote_only"] = True
        for node in cluster.nodes:
            node.start()
        cluster.wait_ready(owners=1)
        with primary.connect(60) as link:
            send_all(link, [*(("SET", number, os.urandom(5_000)) for number in range(7_000)), ("WAIT", 1, 30_000)])
            replica.terminate()
            send_all(link, [*(("APPEND", number, "x") for number in range(7_000)), *(("RENAME", number, -number) for number in range(1, 7_000, 3))])
            replica.start()
            cluster.wait_ready(90, owners=1)
            require(link.ok("APPEND", 0, "") and link.ok("WAIT", 1, 30_000) == 1, "the replica does not catch up")
        primary.kill()
        wait_until(lambda: cluster.owners() == [replica], 30, "the replica takes over", 0.1)
        with replica.connect(60) as link:
            lengths = [link.ok("STRLEN", -number if number % 3 == 1 else number) for number in range(7_000)]
        require(set(lengths) == {5_001}, f"{7_000 - lengths.count(5_001)} strings are missing or old")


@check(timeout=120, **ONCE)
def a_node_that_has_lost_its_file_is_filled_again(context):
    with flash_flags() as flags, Cluster(context, 2, start=False, max_memory="256MiB") as cluster:
        other, node = cluster.nodes
        node.flags.update(flags, snapshot_dir=flags["flash_dir"])
        cluster.start()
        with other.connect() as link:
            write(link, range(COUNT))
        node.terminate()
        file_of(flags).unlink()
        node.start()
        cluster.wait_ready(90, owners=2, copies=2)
        other.terminate()
        with node.connect() as link:
            require(len(present(link, range(COUNT))) == COUNT, "its cold values are missing")
