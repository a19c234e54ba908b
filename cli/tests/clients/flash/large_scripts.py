"""Lua copies a script's arguments all at once. On a full server, that must not outrun the disk."""

import os
from concurrent.futures import ThreadPoolExecutor

from checks import check
from flash.cold import flash_flags, info
from harness import require
from keeping.data import frames, send_all
from resp import Connection

SCRIPT = "for place, key in ipairs(KEYS) do redis.call('SET', key, ARGV[place]) end"


@check(timeout=200, shards=(2,), only="fulmar")
def several_clients_at_once_evict_nothing(context):
    """Scripts may be refused, since the clients' commands together are as large as the memory."""
    def send(client):
        values = [os.urandom(8_000) for _ in range(1_200)]
        with Connection(server.port, 60) as link:
            for lap in range(6):
                frames(link, [("EVAL", SCRIPT, len(values), *(f"{{{client}.{lap}}}{number}" for number in range(len(values))), *values)])

    with flash_flags(max_memory="64MiB", flash_size="1GiB") as flags, context.serve(**flags) as server, Connection(server.port, 60) as link:
        send_all(link, [("SET", number, os.urandom(8_000)) for number in range(9_000)])
        with ThreadPoolExecutor(6) as pool:
            list(pool.map(send, range(6)))
        require(link.ok("DBSIZE") > 20_000, "most scripts were refused")
        require(info(link, "evicted_keys") == 0, f"{info(link, 'evicted_keys')} keys were evicted")
