"""Lua copies a script's arguments all at once. On a full server, that must not outrun the disk."""

import os
from concurrent.futures import ThreadPoolExecutor

from checks import check
from flash.cold import flash_flags, info
from flash.disk import injecting
from flash.full_share import SET_ALL
from harness import require
from keeping.data import frames, send_all
from keeping.snapshots import crashing
from resp import Connection


@check(timeout=300, shards=(2,), only="fulmar")
def several_clients_at_once_evict_nothing(context):
    """A script may get OOM before it begins, since the clients' commands together are as large as the memory."""
    def send(client):
        values = [os.urandom(8_000) for _ in range(1_200)]
        scripts = (("EVAL", SET_ALL, len(values), *(f"{{{client}.{lap}}}{number}" for number in range(len(values))), *values) for lap in range(4))
        with Connection(server.port, 60) as link:
            return {frames(link, [script])[0] for script in scripts}

    for delay in "1ms", "50ms":
        with (flash_flags(max_memory="64MiB", flash_size="1GiB") as flags, crashing(context, **injecting(flags, "pwrite64", f"delay_enter={delay}")) as server,
              Connection(server.port, 60) as link):
            send_all(link, [("SET", number, os.urandom(8_000)) for number in range(9_000)])
            with ThreadPoolExecutor(6) as pool:
                replies = set().union(*pool.map(send, range(6)))
            require(all(reply.startswith((b"$-1", b"-OOM")) for reply in replies), f"a script failed halfway: {replies}")
            require(link.ok("DBSIZE") > 20_000, "most scripts were refused")
            require(info(link, "evicted_keys") == 0, f"with {delay} for a write, {info(link, 'evicted_keys')} keys were evicted")
