"""Multiple databases: all clients see a change to one at once, and the other databases are unaffected."""

import itertools
import sys
import time
from collections.abc import Callable

from checks import Context, check, parallel
from cluster import Cluster
from harness import Skip, metric, require, wait_until
from redis_py import equal, redis
from resp import Connection, ErrorReply, encode

KEYS = [f"key:{number}" for number in range(16)]
SWAPS = 300
MANY = 150_000


def fill(link: Connection, index: int, count: int, *options: object) -> None:
    """Writes `count` keys to a database, and leaves it selected."""
    link.ok("SELECT", index)
    for first in range(0, count, 10_000):
        numbers = range(first, min(first + 10_000, count))
        link.send(b"".join(encode("SET", number, index, *options) for number in numbers))
        require(all(link.reply() == b"OK" for _ in numbers), "a SET failed")


def keyspace(link: Connection) -> dict[str, tuple[int, int]]:
    """The counts of keys and of keys with a TTL in each database, from INFO."""
    lines = [line.split(":") for line in link.ok("INFO", "keyspace").decode().splitlines()[1:]]
    fields = {name: dict(field.split("=") for field in text.split(",")) for name, text in lines}
    return {name: (int(counts["keys"]), int(counts["expires"])) for name, counts in fields.items()}


def read_colours(port: int, seconds: float) -> int:
    """Reads all keys with MGET in a loop; returns the number of distinct colours seen."""
    seen, end = set(), time.monotonic() + seconds
    with Connection(port) as link:
        while time.monotonic() < end:
            values = set(link.ok("MGET", *KEYS))
            require(len(values) == 1, f"a part of a swap was seen: {values}")
            seen |= values
    return len(seen)


@check(timeout=60)
def swaps_are_seen_by_all(context: Context) -> None:
    """Once SWAPDB has replied, clients on every core see the swap; no client ever sees a partial swap."""
    with context.serve() as server, Connection(server.port) as swapper:
        links = [Connection(server.port) for _ in range(12)]
        for index, colour in enumerate(("blue", "green")):
            swapper.ok("SELECT", index)
            swapper.ok("MSET", *itertools.chain(*((key, colour) for key in KEYS)))
        for turn in range(SWAPS):
            swapper.ok("SWAPDB", 0, 1)
            want = (b"green", b"blue")[turn % 2]
            for link, key in zip(links, itertools.cycle(KEYS[turn % 5:])):
                link.send(encode("GET", key))
            got = {link.reply() for link in links}
            require(got == {want}, f"after swap {turn}: {got}")
        for link in links:
            link.close()
        readers = [(read_colours, (server.port, 1.0))] * 2
        seen = parallel(apply, [*readers, (swap, (server.port, 1.0))], 30)
        require(min(seen[:2]) == 2, f"the readers saw no swap: {seen}")


def apply(function: Callable[[int, float], int], arguments: tuple[int, float]) -> int:
    """Lets `parallel`, which takes one function, run different ones."""
    return function(*arguments)


def swap(port: int, seconds: float) -> int:
    """Swaps two databases in a loop; returns the number of swaps."""
    count, end = 0, time.monotonic() + seconds
    with Connection(port) as link:
        while time.monotonic() < end:
            link.ok("SWAPDB", 1, 0)
            count += 1
    return count


@check(timeout=60, shards=(1, 2), only="fulmar")
def one_is_flushed(context: Context) -> None:
    """FLUSHDB empties a database of any size at once and leaves the others; its memory is freed gradually."""
    with context.serve(return_memory_after=0) as server, Connection(server.port) as link:
        fill(link, 0, 1_000, "EX", 1_000)
        fill(link, 2, MANY)
        fill(link, 1, 500)
        equal(keyspace(link), {"db0": (1_000, 1_000), "db1": (500, 0), "db2": (MANY, 0)})
        link.ok("SELECT", 2)
        begun = time.monotonic()
        link.ok("FLUSHDB")
        context.note(f"FLUSHDB of {MANY} keys: {(time.monotonic() - begun) * 1e3:.1f} ms")
        equal(link.call("DBSIZE"), 0)
        fill(link, 2, 10)
        equal(keyspace(link), {"db0": (1_000, 1_000), "db1": (500, 0), "db2": (10, 0)})
        wait_until(lambda: metric(server, "items") == 1_510, 20, "what was flushed is removed")
        # Commands executed in chunks, and NO-TOUCH reads, take different code paths.
        equal(link.call("EXISTS", *range(1_500)), 10)
        link.ok("CLIENT", "NO-TOUCH", "ON")
        equal(link.call("MGET", 9, 10), [b"2", None])
        link.ok("SELECT", 0)
        link.ok("SWAPDB", 0, 2)
        equal(keyspace(link), {"db0": (10, 0), "db1": (500, 0), "db2": (1_000, 1_000)})
        link.ok("FLUSHALL")
        equal(keyspace(link), {})


@check(timeout=60, shards=(1, 4), only="fulmar")
def all_fit_into_little_memory(context: Context) -> None:
    """When memory is short, items are evicted from all databases, and no write is refused."""
    megabytes = 4 * context.configuration.shards
    with context.serve(max_memory=f"{megabytes}MiB") as server, Connection(server.port) as link:
        for turn, index in itertools.product(range(2), range(16)):
            link.ok("SELECT", index)
            values = [f"{turn}-{index}-{number}".ljust(300) for number in range(1_000)]
            link.send(b"".join(encode("SET", number, value) for number, value in enumerate(values)))
            replies = {link.reply() for _ in values}
            require(replies == {b"OK"}, f"database {index}: {replies}")
            require(link.ok("GET", 999) == values[999].encode(), f"database {index} lost its last key")
        require(len(keyspace(link)) > 1, "items of one database only are left")


@check(timeout=30)
def clients_of_frameworks(context: Context) -> None:
    """Laravel's cache and Magento's pages have their own databases: flushing one keeps the other and the sessions."""
    if redis is None:
        raise Skip("redis-py is not installed for this Python (pip install redis)")
    with context.serve() as server:
        url = f"redis://127.0.0.1:{server.port}"
        session, cache, pages = (redis.Redis.from_url(f"{url}/{index}", socket_timeout=10) for index in range(3))
        session.setex("laravel_session:1", 7200, "me")
        add = cache.register_script("return redis.call('exists',KEYS[1])<1 and redis.call('setex',KEYS[1],ARGV[2],ARGV[1])")
        release = cache.register_script(
            "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end")
        equal(add(["laravel_cache:a"], ["1", 60]), b"OK")
        equal(add(["laravel_cache:a"], ["2", 60]), None)
        with cache.pipeline(transaction=True) as many:
            many.setex("laravel_cache:b", 60, "b").setex("laravel_cache:c", 60, "c").execute()
        equal(cache.mget("laravel_cache:a", "laravel_cache:b", "laravel_session:1"), [b"1", b"b", None])
        equal(cache.set("laravel_cache:lock", "owner", ex=60, nx=True), True)
        equal([release(["laravel_cache:lock"], [owner]) for owner in ("other", "owner")], [0, 1])
        pages.setex("zc:k:page", 60, "<html>")
        equal(sorted(cache.scan_iter()), [b"laravel_cache:a", b"laravel_cache:b", b"laravel_cache:c"])
        equal(cache.flushdb(), True)
        equal((cache.dbsize(), session.dbsize(), pages.dbsize()), (0, 1, 1))
        equal(sorted(session.info("keyspace")), ["db0", "db2"])
        equal({one["db"] for one in session.client_list()}, {"0", "1", "2"})
        for link in (session, cache, pages):
            link.close()


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_cluster_has_one(context: Context) -> None:
    """Commands that involve another database are refused, as in Redis Cluster."""
    with Cluster(context, 1) as cluster, Connection(cluster.nodes[0].port) as link:
        link.ok("SELECT", 0)
        link.ok("SET", "a", "1")
        refused = ("SELECT 1", "SWAPDB 0 1", "MOVE a 1", "COPY a a DB 1", "EVAL return{redis.call('select',1)} 0")
        for line in refused:
            reply = link.call(*line.split())
            require(isinstance(reply, ErrorReply) and "is not allowed in cluster mode" in reply, f"{line}: {reply}")
        link.ok("FLUSHDB")
        require(link.call("DBSIZE") == 0, "FLUSHDB flushes all of it")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="databases"))
