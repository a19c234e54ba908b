"""The memory that a command reserves fits its reply, however uneven the elements are."""

import os

from checks import check
from harness import require, status_field
from keeping.data import send_all
from redis_py import equal
from resp import Connection

ONCE = {"shards": (1,), "only": "fulmar"}
MIB = 1 << 20


def fill(link, elements):
    """Stores the elements in their order in the list `l`, the sorted set `z` and the stream `x`."""
    link.ok("FLUSHALL")
    for rank in range(0, len(elements), 1_000):
        some = elements[rank:rank + 1_000]
        link.ok("RPUSH", "l", *some)
        link.ok("ZADD", "z", *(word for pair in enumerate(some, rank) for word in pair))
    send_all(link, [*(("XADD", "x", "*", "f", one) for one in elements), ("XGROUP", "CREATE", "x", "g", 0)])


@check(timeout=60, **ONCE)
def one_long_element_does_not_stand_for_the_others(context):
    count = 20_000
    with context.serve(max_memory="64MiB") as server, Connection(server.port) as link:
        fill(link, [os.urandom(2 * MIB), *range(1, count)])
        for key in "lzx":
            usage = link.ok("MEMORY", "USAGE", key)
            require(2 * MIB < usage < 4 * MIB, f"{key} is said to take {usage} bytes")
        equal(len(link.ok("SORT", "l", "ALPHA", "LIMIT", 0, 10)), 10, "SORT")
        equal(link.ok("ZUNIONSTORE", "d", 1, "z"), count, "ZUNIONSTORE")
        equal(len(link.ok("ZRANDMEMBER", "z", 3)), 3, "ZRANDMEMBER")
        equal(len(link.ok("XREADGROUP", "GROUP", "g", "c", "STREAMS", "x", ">")[0][1]), count, "XREADGROUP")
        equal(len(link.ok("LPOP", "l", count)), count, "LPOP")
        equal(len(link.ok("ZPOPMIN", "z", count)), 2 * count, "ZPOPMIN")


@check(timeout=60, **ONCE)
def one_long_element_is_not_overlooked(context):
    with context.serve(max_memory="64MiB") as server, Connection(server.port, 30) as link:
        fill(link, [0, os.urandom(4 * MIB), *range(2, 2_000)])
        for command in (("ZRANDMEMBER", "z", -200_000), ("XREAD", "STREAMS", *["x"] * 100, *[0] * 100),
                        ("ZUNIONSTORE", "d", 100, *["z"] * 100)):
            link.call(*command)
            peak = status_field(server.pid, "VmHWM")
            require(peak < 160 * MIB, f"{command[0]} took {peak // MIB} MiB")
            equal(link.ok("EXISTS", "l", "z", "x") > 0, True, f"keys after {command[0]}")


@check(timeout=60, **ONCE)
def a_search_for_a_few_places_needs_little_memory(context):
    places = [(13 + number % 400 / 2_000, 52 + number // 400 / 2_000, f"place:{number}") for number in range(150_000)]
    search = ("GEOSEARCH", "g", "FROMLONLAT", 13.10013, 52.10007, "BYRADIUS", 50, "km")
    with (context.serve(max_memory="24MiB") as server, context.serve_referee() as referee_server,
          Connection(server.port) as link, Connection(referee_server.port) as referee):
        for one in link, referee:
            send_all(one, [("GEOADD", "g", *(word for place in places[at:at + 500] for word in place))
                           for at in range(0, len(places), 500)])
        equal(len(link.ok(*search, "COUNT", 3, "ANY")), 3, "ANY")
        for options in (("COUNT", 10), ("ASC", "COUNT", 1_024), ("DESC", "COUNT", 10, "WITHDIST")):
            equal(link.ok(*search, *options), referee.ok(*search, *options), str(options))
