"""A replica, a new node and a loaded snapshot hold as much as their source."""

import pathlib
import shutil
import subprocess
import tempfile

from checks import check
from cluster import Cluster
from compressed.values import FILLING, MEMORY, ONCE, info, require_all, wait_for_compression, write
from harness import require
from keeping.data import loaded
from resp import Connection

COUNT = 64_000
SAMPLE = pathlib.Path(__file__).with_name("format-2.snapshot")


@check(timeout=120, **ONCE)
def through_a_restart(context):
    with tempfile.TemporaryDirectory() as folder:
        flags, file = {**MEMORY, "eviction": "noeviction", "snapshot_dir": folder}, pathlib.Path(folder, "cache.snapshot")
        with context.serve(**flags) as server, loaded(server.port) as link:
            require(link.ok("SAVE") and file.read_bytes()[8] == 1, "release 0.2 could not load a snapshot without compression")
            write(link, "one", range(COUNT))
        require(file.stat().st_size < 24 << 20, "the file is not compressed")
        with context.serve(**flags, shards=1) as server, loaded(server.port) as link:
            require_all(link, "one", range(COUNT))


@check(timeout=60, **ONCE)
def format_2_is_loaded_unless_damaged(context):
    with tempfile.TemporaryDirectory() as folder, context.serve() as target, Connection(target.port) as imported:
        subprocess.run([context.server, "import", SAMPLE, "--node", f"127.0.0.1:{target.port}"], check=True, capture_output=True)
        require_all(imported, "one", range(60))
        file = pathlib.Path(shutil.copy(SAMPLE, f"{folder}/cache.snapshot"))
        with context.serve(snapshot_dir=folder, eviction="noeviction", compression_exempt="page:1") as server, loaded(server.port) as link:
            require_all(link, "one", range(60))
            require(info(link, "compressed_keys") == 49, "not all but the exempt keys are compressed")
        # In a value, and in the dictionary.
        for place in (2_000, -2_000):
            content = bytearray(SAMPLE.read_bytes())
            content[place] ^= 1
            file.write_bytes(content)
            with context.serve(snapshot_dir=folder, eviction="noeviction") as server, loaded(server.port) as link:
                require(link.ok("DBSIZE") == 0 and "damaged" in server.log_tail(), "a damaged file was loaded")


@check(timeout=150, **ONCE)
def an_import_and_a_rewrite_lose_nothing(context):
    with tempfile.TemporaryDirectory() as folder, context.serve(**MEMORY, eviction="noeviction", snapshot_dir=folder) as server, loaded(server.port) as link:
        write(link, "one", range(COUNT))
        link.ok("SAVE")
        file = shutil.copy(f"{folder}/cache.snapshot", f"{folder}/copy.snapshot")
        link.ok("FLUSHALL")
        subprocess.run([context.server, "import", file, "--node", f"127.0.0.1:{server.port}"], check=True, capture_output=True)
        link.ok("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        wait_for_compression(link, 5.7)
        write(link, "one", range(COUNT))
        require_all(link, "one", range(COUNT))


def fill_new_node(context, **flags):
    with Cluster(context, 1, **MEMORY, **flags) as cluster:
        with cluster.nodes[0].connect(60) as link:
            write(link, "one", range(COUNT))
        cluster.make_node().start()
        cluster.wait_ready(90, owners=1 if "layout" in flags else 2, copies=2)
        cluster.verify()
        cluster.nodes[0].terminate()
        with cluster.nodes[1].connect(60) as link:
            require_all(link, "one", range(COUNT))


@check(timeout=150, **ONCE)
def new_nodes_evict_nothing(context):
    fill_new_node(context)


@check(timeout=150, **ONCE)
def new_nodes_of_the_layout_whole(context):
    fill_new_node(context, layout="whole", eviction="noeviction")


@check(timeout=60, **ONCE)
def nodes_wait_for_the_format_level(context):
    with Cluster(context, 1, **MEMORY, format_level=2) as cluster, cluster.nodes[0].connect() as link:
        write(link, "one", range(2 * len(FILLING)))
        require(info(link, "evicted_keys") > 0 and info(link, "compression_dictionaries") == 0, "it compresses beside older nodes")
