"""What `fulmar plan --node-flash` says holds on real nodes."""

import os
import re
import subprocess
import time

from checks import check
from cluster import Cluster
from flash.cold import ONCE, info
from harness import Skip, require, status_field
from keeping.data import frames, send_all
from resp import bulk

PLAN = "plan --data 1GB --rps 100 --value-size 1KiB --node-memory 224MiB --node-cores 1 --node-flash 1700MB"


@check(timeout=600, **ONCE)
def a_thousandth_of_the_terabyte(context):
    """Three nodes take all of it, and two keep it."""
    if not context.long:
        raise Skip("only with --long")
    plan = subprocess.run([context.server, *PLAN.split()], capture_output=True, text=True, check=True).stdout
    count, item_bytes, limit, size = re.search(r"(?s)^3 nodes.*items +(\d+) of (\d+) B.*--max-memory (\d+)MiB.*--flash-size (\w+)", plan).groups()
    count, noise = int(count), os.urandom(int(count) + 1_024)
    with Cluster(context, 3, start=False, shards=1, max_memory=f"{limit}MiB", flash_size=size) as cluster:
        for node in cluster.nodes:
            node.flags["flash_dir"] = node.directory
        cluster.start()
        with cluster.nodes[0].connect(60) as link:
            for start in range(0, count, 1_000):
                send_all(link, (("SET", f"{number:032}", noise[number:number + 1_024], "EX", 9_000) for number in range(start, min(count, start + 1_000))))
            cluster.nodes[2].kill()
            began = time.monotonic()
            cluster.wait_ready(300, owners=2, copies=2)
            context.note(f"all copies are back after {time.monotonic() - began:.0f} s")
            sample = range(0, count, 47)
            replies = frames(link, (("GET", f"{number:032}") for number in sample))
            found = sum(reply == bulk(noise[number:number + 1_024]) for number, reply in zip(sample, replies, strict=True)) / len(sample)
            metrics = cluster.nodes[0].http("/-/metrics")[1].decode()
            index, items = (float(re.search(rf"(?m)^fulmar_{name}{{.* (\S+)$", metrics)[1]) for name in ("index_bytes", "items"))
            cold_bytes = min(link.ok("MEMORY", "USAGE", f"{number:032}") or 999 for number in range(20)) + index / items
            resident = status_field(cluster.nodes[0].pid, "VmHWM") >> 20
            context.note(f"{found:.2%} are there; a node has {items:.0f} of {count} keys, {info(link, 'flash_used_bytes') / 2**30:.2f} GiB on flash and "
                         f"{resident} MiB resident; a cold key takes {cold_bytes:.1f} B of the planned {item_bytes}")
            require(found > 0.99 and items > 0.99 * count and cold_bytes <= int(item_bytes) and resident <= 224, "the plan does not hold")
