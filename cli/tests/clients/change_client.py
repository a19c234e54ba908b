"""A cluster client at work while its cluster changes: change_client.py redis-py|redis-py-asyncio|glide HOST PORT.

It writes its keys, then reads them in a loop. For each line on stdin it prints a line of JSON with what it
sees now (`look`) and what has happened since the last one. cluster_change.py reads this output and
change_client.cjs's.
"""

import asyncio
import json
import sys
import time

KEYS = 300
WATCHED = 20


class RedisPy:
    """redis-py's synchronous client, with the same async interface as the others."""

    def __init__(self, host, port):
        from redis.cluster import ClusterNode, RedisCluster
        self.primaries = RedisCluster.PRIMARIES
        self.client = RedisCluster(startup_nodes=[ClusterNode(host, port)], socket_timeout=5)

    async def set(self, key, value):
        self.client.set(key, value)

    async def get(self, key):
        return self.client.get(key)

    async def scan(self):
        return list(self.client.scan_iter(count=100, target_nodes=self.primaries))

    async def dbsize(self):
        return self.client.dbsize(target_nodes=self.primaries)

    async def watch(self, key):
        """Sets a key to its current value, in a transaction that watches it."""
        self.client.transaction(lambda pipe: self._same(pipe, key), key)

    @staticmethod
    def _same(pipe, key):
        value = pipe.get(key)
        pipe.multi()
        pipe.set(key, value)


class RedisPyAsyncio:
    """redis-py's asyncio client; WATCH is not tested with it."""

    watch = None

    def __init__(self, host, port):
        from redis.asyncio.cluster import ClusterNode, RedisCluster
        self.primaries = RedisCluster.PRIMARIES
        self.client = RedisCluster(startup_nodes=[ClusterNode(host, port)], socket_timeout=5)
        self.set, self.get = self.client.set, self.client.get

    async def scan(self):
        return [key async for key in self.client.scan_iter(count=100, target_nodes=self.primaries)]

    async def dbsize(self):
        return await self.client.dbsize(target_nodes=self.primaries)


class Glide:
    """valkey-glide."""

    watch = None

    def __init__(self, host, port):
        import glide
        self.glide = glide
        self.config = glide.GlideClusterClientConfiguration([glide.NodeAddress(host, port)],
                                                            request_timeout=5000)
        self.client = None

    async def set(self, key, value):
        if self.client is None:
            self.client = await self.glide.GlideClusterClient.create(self.config)
        await self.client.set(key, value)

    async def get(self, key):
        return await self.client.get(key)

    async def scan(self):
        cursor, found = self.glide.ClusterScanCursor(), []
        while not cursor.is_finished():
            cursor, keys = await self.client.scan(cursor, count=100)
            found += keys
        return found

    async def dbsize(self):
        return await self.client.dbsize()


async def look(client, keys):
    """The client's view of the cluster. It reads its keys first, so that it learns of topology changes."""
    right = 0
    for key in keys:
        right += await client.get(key) == key.encode()
    scanned = [key for key in await client.scan() if key.decode() in keys]
    seen = {"right": right, "scanned": len(scanned), "different": len(set(scanned)), "size": await client.dbsize()}
    if client.watch:
        for key in list(keys)[:WATCHED]:
            await client.watch(key)
    return seen


async def work(name, host, port):
    """Reads until stdin ends."""
    client = {"redis-py": RedisPy, "redis-py-asyncio": RedisPyAsyncio, "glide": Glide}[name](host, int(port))
    keys = dict.fromkeys(f"{name}:{i}" for i in range(KEYS))
    for key in keys:
        await client.set(key, key)
    print("{}", flush=True)
    asked = asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline)
    errors, longest, last = [], 0.0, time.monotonic()
    while True:
        for key in keys:
            try:
                require(await client.get(key) == key.encode(), f"a wrong value of {key}")
                now = time.monotonic()
                longest, last = max(longest, now - last), now
            except Exception as error:  # noqa: BLE001 - every client error is reported
                errors.append(repr(error)[:200])
            await asyncio.sleep(0.001)
            if asked.done():
                break
        else:
            continue
        if not asked.result():
            return
        seen = await look(client, keys)
        print(json.dumps({**seen, "longest": longest, "errors": len(errors), "error": errors[-1:]}), flush=True)
        asked = asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline)
        errors, longest, last = [], 0.0, time.monotonic()


def require(condition, text):
    """Raises ValueError unless `condition` holds."""
    if not condition:
        raise ValueError(text)


if __name__ == "__main__":
    asyncio.run(work(*sys.argv[1:]))
