"""Prefixes and the curve, against what the check itself has stored and read."""

import base64
import collections
import contextlib
import itertools
import json
import random
import time
import urllib.request

from checks import check
from cluster import Cluster
from harness import Skip, require, wait_until
from memcached.wire import ONCE
from redis_py import equal
from resp import Connection, ErrorReply, encode

NAMES = ("cart", "feed", "geo", "jobs", "quota")
FORMS = ("%s:%%d", "user:%%d:%s", "{shop:%%d}/%s", "api/v2/%s/%%d")
PATTERNS = [form % name for form in FORMS for name in NAMES]


def page(server, path="prefixes", login=None):
    headers = {"Authorization": b"Basic " + base64.b64encode(login)} if login else {}
    with urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{server.http_port}/-/{path}", headers=headers)) as response:
        return response.read().decode() if path == "metrics" else json.load(response)


def send(link, commands):
    """The replies, in batches of commands that are encoded or not."""
    commands = iter(commands)
    while batch := list(itertools.islice(commands, 2_000)):
        link.send(b"".join(one if isinstance(one, bytes) else encode(*one) for one in batch))
        yield from (link.reply() for _ in batch)


def fill(link, form, numbers, value=b""):
    for start in range(0, len(numbers), 500):
        link.ok("MSET", *(word for number in numbers[start:start + 500] for word in (form % number, value)))


@check(timeout=60, **ONCE)
def twenty_patterns(context):
    """Among them one with few and long values. The long form has ten million keys."""
    total = 10_000_000 if context.long else 100_000
    counts = {form: total * (index + 1) // 190 for index, form in enumerate(PATTERNS[:-1])} | {PATTERNS[-1]: total // 10_000}
    with context.serve(max_memory="3GiB" if context.long else "256MiB") as server, Connection(server.port, 60) as link:
        sizes = {}
        for index, (form, count) in enumerate(counts.items()):
            fill(link, form, range(count), bytes(200_000 if form == PATTERNS[-1] else 10 + index % 7 * 30))
            sizes[form] = count * sum(link.call("MEMORY", "USAGE", form % random.randrange(count)) for _ in range(50)) / 50
        since, ratios = time.monotonic(), {form: (index + 1) / 21 for index, form in enumerate(PATTERNS)}
        reads = [form % (random.randrange(counts[form]) + total * (turn % 21 > index))
                 for turn in range(21 * 50) for index, form in enumerate(PATTERNS)]
        random.shuffle(reads)
        batches = [encode("TOUCH", *reads[start:start + 1_000]) for start in range(0, len(reads), 1_000)]

        def errors():
            found = {one["prefix"].replace("*", "%d"): one for one in page(server)["prefixes"]}
            if set(found) != set(PATTERNS) or None in (one["hit_ratio"] for one in found.values()):
                return 100, 100
            whole = sum(one["bytes"] for one in found.values()) or 1
            return (100 * max(abs(found[form]["bytes"] / whole - size / sum(sizes.values())) for form, size in sizes.items()),
                    100 * max(abs(found[form]["hit_ratio"] - ratio) for form, ratio in ratios.items()))

        while (worst := errors()) and (worst[0] > 2 or worst[1] > 3 or context.long and time.monotonic() < since + 9):
            require(time.monotonic() < since + context.patience(10) * (1 if context.long else 3), f"off by {worst} points")
            list(send(link, batches * 5))
        context.note(f"after {time.monotonic() - since:.0f} s memory is off by {worst[0]:.1f} points, hit ratios by {worst[1]:.1f}")
        require(page(server)["biggest"][0]["key"].startswith("api/v2/quota/"), "the biggest key")


@check(timeout=120, **ONCE)
def curve(context):
    """Against servers with half and twice the memory. A shard's test has the short form."""
    if not context.long:
        raise Skip("only with --long")
    count, script = 2_000_000, "for _, key in ipairs(ARGV) do if not redis.call('GET', key) then redis.call('SET', key, KEYS[1]) end end"
    weights = list(itertools.accumulate((rank + 1) ** -0.9 for rank in range(count)))
    for name, shift in (("zipf", 0), ("shifting", 150)):
        with contextlib.ExitStack() as stack:
            servers = [stack.enter_context(context.serve(max_memory=f"{mib}MiB")) for mib in (32, 64, 128)]
            links = [stack.enter_context(Connection(server.port)) for server in servers]
            for turn in range(4_000):
                keys = [rank + turn * shift for rank in random.choices(range(count), cum_weights=weights, k=1_000)]
                command = encode("EVAL", script, 1, "v" * 200, *(f"key:{key}" for key in keys))
                for link in links:
                    link.send(command + encode("CONFIG", "RESETSTAT") * (turn == 2_000))
                for link in links:
                    [link.reply() for _ in range(1 + (turn == 2_000))]
            time.sleep(1.2)
            estimates = {point["factor"]: point["hit_ratio"] for point in page(servers[1])["curve"]}
            for factor, link in zip((0.5, 1, 2), links, strict=True):
                stats = dict(line.split(b":") for line in link.call("INFO", "stats").split() if b":" in line)
                real = 1 / (1 + int(stats[b"keyspace_misses"]) / int(stats[b"keyspace_hits"]))
                context.note(f"{name}, {factor}x: {100 * estimates[factor]:.1f} % estimated, {100 * real:.1f} % real")
                require(abs(real - estimates[factor]) <= 0.03, "off by more than 3 points")


@check(timeout=60, **ONCE)
def all_nodes_within_a_users_rights(context):
    with Cluster(context, 3) as cluster, cluster.nodes[0].connect() as link:
        first, second, _ = cluster.nodes
        link.ok("ACL", "SETUSER", "guest", "on", ">word", "~open:*", "+get", "+info", "+slowlog|get")
        link.ok("CONFIG", "SET", "slowlog-log-slower-than", 0)
        fill(link, "open:%d", range(900))
        list(send(link, (("HSETEX", f'secret"\n:{number}', "EX", 900, "FIELDS", 1, "a", "b" * 999) for number in range(90))))
        link.call("HGETALL", cluster.key_of(first) + "secret")

        def keys(*asked):
            # If the miss above was sampled, its pattern is listed without keys.
            return +collections.Counter({one["prefix"]: one["keys"] for one in page(second, *asked)["prefixes"]})

        wait_until(lambda: keys() == {"open:*": 900, 'secret"\\n:*': 90}, 15, "each key is counted once", 0.2)
        require(0 < keys("prefixes?scope=node")["open:*"] < 500, "one node's share")
        equal(keys("prefixes", b"guest:word"), {"open:*": 900}, "a guest's prefixes")
        for path in ("overview", "metrics"):
            require("secret" in str(page(first, path)) and "secret" not in str(page(first, path, b"guest:word")), f"a guest's {path}")
        link.ok("AUTH", "guest", "word")
        require(b"open:*" in repr(reply := link.call("PREFIXES")).encode() and "secret" not in repr(reply), reply)
        link.ok("AUTH", "default", "")
        link.ok("MULTI")
        require(isinstance(link.call("PREFIXES"), ErrorReply), "in a transaction")


@check(timeout=30, **ONCE)
def turned_off(context):
    with context.serve(sampling="no") as server, Connection(server.port) as link:
        fill(link, "key:%d", range(100))
        wait_until(lambda: page(server, "overview")["now"]["used_bytes"] and page(server, "overview")["keys"] == 100, 10, "figures")
        equal([page(server)[field] for field in ("sampling", "prefixes", "curve")], [False, [], []])
