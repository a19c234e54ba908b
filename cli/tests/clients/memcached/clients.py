"""Unmodified memcached clients. Each gets two ports, which in a cluster belong to different nodes."""

import base64
import itertools
import os
import time

from checks import check
from cluster_clients import run_tool
from harness import Skip, require
from memcached.wire import ONCE, Link, referee, serve, three_nodes
from redis_py import equal

HERE = os.path.dirname(os.path.abspath(__file__))
PAGE = {"title": "Fulmar", "body": os.urandom(100_000)}


def pymemcache_clients(ports):
    from pymemcache import serde
    from pymemcache.client import Client, HashClient
    one, other = (Client(("127.0.0.1", port), serde=serde.pickle_serde, default_noreply=False) for port in ports)
    many = {f"many{number}": number for number in range(3_000)}
    equal([one.set("page", PAGE, 60), one.set_many(many), other.get("page"), other.get_many([*many, "none"])],
          [True, [], PAGE, many], "pymemcache")
    _, token = one.gets("page")
    equal([other.cas("page", "new", token), one.cas("page", "lost", token), one.cas("none", "x", token), one.get("page")],
          [True, False, None, "new"], "pymemcache, cas")
    equal([one.append("page", "er"), one.prepend("page", "re"), other.get("page"), one.incr("many7", 3), other.get("many7")],
          [True, True, "renewer", 10, 10], "pymemcache, changes")
    require(one.stats()[b"get_hits"] > 0 and one.version().startswith(b"1.6."), "pymemcache, stats")
    spread = HashClient([("127.0.0.1", port) for port in ports], serde=serde.pickle_serde)
    equal([len(spread.get_many(many)), one.flush_all(), spread.get_many(many)], [3_000, True, {}], "pymemcache, hashing")


def pylibmc_clients(ports):
    import pylibmc
    for is_binary in (False, True):
        one, other = (pylibmc.Client([f"127.0.0.1:{port}"], binary=is_binary, behaviors={"cas": True}) for port in ports)
        many, name = {f"many{number}": number for number in range(500)}, f"pylibmc, binary: {is_binary}"
        equal([one.set("page", PAGE, 60), one.set_multi(many), other.get("page"), other.get_multi([*many, "none"])],
              [True, [], PAGE, many], name)
        _, token = one.gets("page")
        equal([other.cas("page", "new", token), one.cas("page", "lost", token), one.add("page", 1), one.touch("page", 9)],
              [True, False, False, True], name)
        equal([one.incr("many7", 3), other.decr("many7", 20), one.delete("many7"), other.delete("many7")], [10, 0, True, False], name)
        require(int(one.get_stats()[0][1]["limit_maxbytes"]) > 0, f"{name}, stats")
        equal([one.flush_all(), other.get("page")], [True, None], name)


def django_caches(ports):
    from django.conf import settings
    from django.core.cache import caches
    names = ("PyMemcacheCache", "PyLibMCCache")
    settings.configure(CACHES={name: {"BACKEND": f"django.core.cache.backends.memcached.{name}", "KEY_PREFIX": name,
                                      "LOCATION": [f"127.0.0.1:{port}" for port in ports]} for name in names})
    for name in names:
        cache = caches[name]
        cache.set("page", PAGE, timeout=60 * 86_400)
        equal([cache.get("page"), cache.get("none", "nothing"), cache.add("page", 1), cache.add("n", 1)], [PAGE, "nothing", False, True], name)
        equal([cache.incr("n", 9), cache.decr("n"), cache.touch("n", None), cache.touch("none")], [10, 9, True, False], name)
        equal([cache.set_many({"a": 1, "b": None}), cache.get_many(["a", "c"]), cache.get_or_set("c", 3)], [[], {"a": 1}, 3], name)
        cache.clear()
        equal(cache.get("page"), None, name)


def use_all(ports):
    try:
        pymemcache_clients(ports)
        pylibmc_clients(ports)
        django_caches(ports)
    except ImportError as error:
        raise Skip(str(error)) from None
    run_tool("php", f"{HERE}/clients.php", *ports)
    run_tool("ruby", f"{HERE}/clients.rb", *ports)


@check(timeout=60, **ONCE)
def one_server(context):
    with serve(context) as server:
        use_all([server.memcached_port] * 2)


@check(timeout=60, **ONCE)
def three_nodes_alike(context):
    with three_nodes(context) as cluster:
        use_all([node.memcached_port for node in cluster.nodes[:2]])


@check(timeout=60, **ONCE)
def import_and_loadgen(context):
    """The source keeps its stale item for a client to compute."""
    binary_key, long = base64.b64encode(b"a %\n\xff"), os.urandom(300_000)
    with referee() as port, Link(port) as source, serve(context) as server, Link(server.memcached_port) as target:
        for protocol, where in itertools.product(("memcached", "meta"), (port, server.memcached_port)):
            run_tool(f"{os.path.dirname(context.server)}/loadgen", "--target", f"127.0.0.1:{where}", "--protocol", protocol, "--keys", 2_000,
                     "--prefill", "--verify", "--ttl", "1h", "--requests", 2_000, "--warmup", 0, "--pipeline", 4)
        target.text(b"flush_all\r\n")
        source.text(b"ms %s 1 b F4294967295\r\nx\r\nms long%% %d T%d\r\n%s\r\n" % (binary_key, len(long), time.time() + 5_000_000, long)
                    + b"ms stale 1\r\nx\r\nmd stale I\r\nmg pending N100\r\n")
        report = run_tool(context.server, "import", "--from", f"memcached://not:needed@127.0.0.1:{port}", "--node", f"127.0.0.1:{server.port}")
        require("2002 keys" in report, report)
        read = b"mg %s b v f t\r\nmg long%% v f\r\n" % binary_key
        target.expect(read + b"mg stale\r\nmg pending\r\n", source.text(read) + b"EN\r\nEN\r\n")
        require(abs(int(target.text(b"mg long% t\r\n")[4:]) - 5_000_000) < 60, "a long time to live")
        source.expect(b"mg stale\r\n", b"HD X W\r\n")
