"""Unmodified packages built on Redis: caches, sessions, locks, rate limiters and task results.

Each is used as an application would use it: through its own API and, where it matters, by two clients at once. In a
cluster the two connect to different nodes. The commands of other packages are in cases/integrations.txt.
"""

import concurrent.futures
import contextlib
import functools
import importlib.util
import itertools
import os
import shutil
import sys
import time
import urllib.error
import urllib.request

from checks import check, parallel
from cluster import Cluster
from cluster_clients import npm_folder, run_tool
from harness import Server, Skip, free_port, require, wait_until
from redis_py import equal, raises

try:
    import redis
    from redis.cluster import RedisCluster
except ImportError:
    redis = None

HERE = os.path.dirname(os.path.abspath(__file__))
PYTHON_PACKAGES = ("celery", "django", "django_redis", "limits", "redis")
PHP_PACKAGES = ("Symfony/Component/Cache", "Symfony/Component/Lock", "Illuminate/Cache", "Illuminate/Redis")
VISITS = 40
# The lifetime of an idle session, in seconds.
LIFETIME = 3


def url(port):
    """The URL of the server on `port`."""
    return f"redis://127.0.0.1:{port}"


# ---- Python


def django_caches(ports):
    """Django's built-in cache and django-redis, configured through the `CACHES` setting."""
    from django.conf import settings
    from django.core.cache import caches
    backends = {"django": "django.core.cache.backends.redis.RedisCache", "django-redis": "django_redis.cache.RedisCache"}
    # Writes go to the first location, reads to the others.
    settings.configure(CACHES={name: {"BACKEND": backend, "LOCATION": [url(port) for port in ports], "KEY_PREFIX": name}
                               for name, backend in backends.items()})
    for name in backends:
        cache, page = caches[name], {"title": "Fulmar", "body": "x" * 100_000}
        cache.set("short", 1, timeout=1)
        cache.set("page", page, timeout=60)
        equal([cache.get("page"), cache.get("none", "nothing"), "page" in cache], [page, "nothing", True], name)
        equal([cache.add("page", 1), cache.add("new", 1, timeout=60)], [False, True], f"{name}, add")
        equal([cache.incr("new", 5), cache.decr("new")], [6, 5], f"{name}, incr")
        raises(ValueError, functools.partial(cache.incr, "none"))
        equal(cache.get_or_set("made", lambda: "once"), "once")
        equal(cache.get_or_set("made", lambda: "twice"), "once", f"{name}, get_or_set")
        many = {f"user:{i}": i for i in range(30)}
        cache.set_many(many, timeout=60)
        equal(cache.get_many([*many, "none"]), many, f"{name}, get_many")
        cache.delete_many(list(many)[10:])
        equal(len(cache.get_many(many)), 10, f"{name}, delete_many")
        equal([cache.touch("page", 1), cache.touch("none", 1)], [True, False], f"{name}, touch")
        equal([cache.delete("new"), cache.delete("new")], [True, False], f"{name}, delete")
        wait_until(lambda: not cache.get_many(["short", "page"]), 10, f"{name}: short lives end")  # noqa: B023
    cache.set("page", 1, timeout=60)
    equal([50 < cache.ttl("page") <= 60, sorted(cache.keys("user:*"))], [True, sorted(list(many)[:10])], "django-redis")
    equal([cache.delete_pattern("user:*"), list(cache.iter_keys("user:*"))], [10, []], "delete_pattern")
    excludes(lambda: cache.lock("lock", timeout=60, blocking_timeout=0))


def locks(kind, ports):
    """redis-py's lock, used by clients of different nodes."""
    clients = itertools.cycle([kind(host="127.0.0.1", port=port) for port in (ports[0], ports[-1])])
    excludes(lambda: next(clients).lock(f"lock:{kind.__name__}", timeout=60, blocking_timeout=0))


def excludes(make):
    """A redis-py lock has one holder at a time, and only the holder can release it."""
    mine, theirs = make(), make()
    equal([mine.acquire(), theirs.acquire(), mine.owned(), theirs.owned()], [True, False, True, False], "a lock")
    equal([mine.extend(30), mine.reacquire()], [True, True], "to extend it")
    # The lease expires, and the other client takes the lock.
    mine.extend(0.3, replace_ttl=True)
    wait_until(theirs.acquire, 10, "a lease ends")
    raises(redis.exceptions.LockNotOwnedError, mine.release)
    equal([theirs.owned(), make().acquire()], [True, False], "a lock whose last owner comes late")
    theirs.release()
    equal(make().acquire(), True, "a released lock")


def rate_limits(storages):
    """`limits` (used by Flask-Limiter and slowapi): two clients share one quota, which is renewed later."""
    from limits import parse
    from limits.storage import storage_from_string
    from limits.strategies import FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter
    # Other jobs use the same servers.
    prefix = storages[0].partition(":")[0]
    clients = [storage_from_string(storage, key_prefix=prefix) for storage in (storages[0], storages[-1])]
    equal([client.check() for client in clients], [True, True], "to connect")
    three = parse("3 per 2 seconds")
    for kind in (FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter):
        here, there = map(kind, clients)
        hits = [limiter.hit(three, kind.__name__) for limiter in (here, there, here, there, here)]
        equal(hits, [True] * 3 + [False] * 2, kind.__name__)
        # Within the millisecond of its first hit, a sliding window says that it resets at once.
        time.sleep(0.005)
        left = here.get_window_stats(three, kind.__name__)
        require(left.remaining == 0 and 0 < left.reset_time - time.time() <= 2.1, f"{kind.__name__}: {left}")
        equal(there.hit(three, kind.__name__, "another"), True, "another client")
        wait_until(functools.partial(there.hit, three, kind.__name__), 5, "it is allowed again")
        here.clear(three, kind.__name__)
        equal(there.test(three, kind.__name__, cost=3), True, "after clear")
    if len(storages) == 1:
        require(clients[0].reset() > 0, "reset deletes what was counted")


def celery_results(ports, prefix=""):
    """Celery stores task results, and the caller waits for them through another node."""
    from celery import Celery, chord, group
    from celery.contrib.testing.worker import start_worker
    shop, worker = (Celery("shop", broker="memory://", backend=url(port), set_as_current=False)
                    for port in (ports[0], ports[-1]))
    for app in (shop, worker):
        app.conf.result_backend_transport_options = {"global_keyprefix": prefix}

    @worker.task(name="divide")
    def divide(a, b):
        return a / b

    @worker.task(name="join")
    def join(parts):
        return " ".join(f"{part:g}" for part in parts)

    def ask(a, b):
        return shop.signature("divide", (a, b))

    with start_worker(worker, perform_ping_check=False):
        equal(ask(6, 4).delay().get(timeout=10), 1.5, "a result")
        equal(group([ask(i, 1) for i in range(20)], app=shop)().get(timeout=10), list(range(20)), "a group's results")
        # A chord's script has several keys, so in a cluster they need a hash tag.
        if prefix:
            joined = chord([ask(i, 2) for i in range(4)], shop.signature("join"), app=shop)()
            equal(joined.get(timeout=10), "0 0.5 1 1.5", "a chord")
        raises(ZeroDivisionError, lambda: ask(1, 0).delay().get(timeout=10))
        result = ask(1, 1).delay()
        equal([result.get(timeout=10), result.state, result.forget(), result.state], [1, "SUCCESS", None, "PENDING"])


# ---- PHP


def sessions(ports, handler="redis"):
    """PHP sessions: requests to two web servers share a session, and no update is lost."""
    places = {"redis": "tcp://127.0.0.1:{}", "rediscluster": "seed[]=127.0.0.1:{}&timeout=5&read_timeout=5"}
    settings = {"session.save_handler": handler, "session.gc_maxlifetime": LIFETIME, "redis.session.locking_enabled": 1,
                "redis.session.lock_retries": -1}
    machines = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    for machine, port in zip(machines, (ports[0], ports[-1])):
        settings["session.save_path"] = places[handler].format(port)
        flags = [word for name, value in settings.items() for word in ("-d", f'{name}="{value}"')]
        Server.spawn(["php", *flags, "-S", machine, f"{HERE}/session.php"])

    def visit(number, cookie="", query=""):
        request = urllib.request.Request(f"http://{machines[number % 2]}/{query}", headers={"Cookie": cookie})
        with urllib.request.urlopen(request, timeout=10) as page:
            return page.read().decode(), (page.headers["Set-Cookie"] or "").partition(";")[0]

    def serves(number):
        with contextlib.suppress(urllib.error.URLError):
            return visit(number)

    for number in range(2):
        wait_until(functools.partial(serves, number), 10, "PHP serves")
    count, cookie = visit(0)
    equal(count, "1", "a new session")
    # Sessions in a cluster are not locked by this version of phpredis.
    with concurrent.futures.ThreadPoolExecutor(4 if handler == "redis" else 1) as browser:
        counts = browser.map(lambda number: int(visit(number, cookie)[0]), range(VISITS))
        equal(sorted(counts), list(range(2, VISITS + 2)), "visits of one session")
    equal([visit(0, cookie, "?leave")[0], visit(1, cookie)[0]], [f"{VISITS + 2}", "1"], "a session that is left")
    time.sleep(LIFETIME + 0.2)
    equal(visit(0, cookie)[0], "1", "a session that has expired")


def locks_and_tags(ports):
    """Runs tags.php. Symfony refuses a server that may evict its tags, which have no TTL."""
    for port in ports:
        redis.Redis(port=port, host="127.0.0.1").config_set("maxmemory-policy", "volatile-lru")
    run_tool("php", f"{HERE}/data_types/tags.php", ports[0], ports[-1], timeout=40)


# ---- npm


def npm(kind, ports):
    """Runs integrations.cjs with single-node (`plain`) or cluster clients."""
    run_tool("node", f"{HERE}/integrations.cjs", npm_folder(), kind, *ports, timeout=40)


# ----


def require_packages():
    """Skips the check unless all packages are installed."""
    missing = [name for name in PYTHON_PACKAGES if not importlib.util.find_spec(name)]
    if missing:
        raise Skip(f"not installed for this Python: {', '.join(missing)}")
    if not shutil.which("php") or "redis" not in run_tool("php", "-m").split():
        raise Skip("php-cli and php-redis are not installed")
    if not all(os.path.isdir(f"/usr/share/php/{folder}") for folder in PHP_PACKAGES):
        raise Skip("php-symfony-cache, php-symfony-lock, php-illuminate-cache and php-illuminate-redis are not installed")
    npm_folder()


def at_work(jobs):
    """Runs all jobs concurrently."""
    parallel(lambda job, *arguments: job(*arguments), jobs, 50)


def plain_jobs(ports):
    """The jobs whose clients are not cluster-aware."""
    return [(django_caches, ports), (locks, redis.Redis, ports), (rate_limits, [url(port) for port in ports]),
            (celery_results, ports), (celery_results, ports, "{celery}"),
            (sessions, ports), (locks_and_tags, ports), (npm, "plain", ports)]


@check(timeout=60, shards=(2,), dispatch=("borrow",))
def one_node(context):
    """All packages against one server."""
    require_packages()
    with context.serve() as server:
        at_work(plain_jobs([server.port]))


@check(timeout=90, shards=(2,), dispatch=("borrow",))
def three_nodes(context):
    """All packages against a cluster: with cluster clients where available, and with plain clients."""
    require_packages()
    with Cluster(context, 3) as cluster:
        ports = [node.port for node in cluster.nodes[:3]]
        places = ",".join(f"127.0.0.1:{port}" for port in ports)
        jobs = [(locks, RedisCluster, ports), (rate_limits, [f"redis+cluster://{places}"]),
                (sessions, ports, "rediscluster"), (npm, "cluster", ports)]
        # Redis Cluster answers plain clients with MOVED.
        at_work(jobs if context.is_redis else jobs + plain_jobs(ports))


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="integrations"))
