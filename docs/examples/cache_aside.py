"""Cache-aside with the guard: of all callers that miss a key, only one computes it."""

import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import redis

cache = redis.Redis.from_url(os.environ.get("REDIS_URL", "redis://127.0.0.1"), decode_responses=True)


def cached(key: str, compute: Callable[[], str], ttl: int = 60, grace: int = 30) -> str:
    """The key's value. For `grace` seconds after its TTL, others get the old one while it is computed again."""
    reply = cache.execute_command("GUARD", key, "WAIT", 3000)  # shorter than the socket's time-out
    if reply is None:
        raise TimeoutError(f"{key} is still being computed")
    state, *_, value = reply
    if state == "compute":
        value = compute()
        cache.execute_command("SETITEM", key, value, "EX", ttl, "GRACE", grace * 1000)
    return value


if __name__ == "__main__":
    rendered: list[str] = []

    def render() -> str:
        time.sleep(0.2)
        rendered.append("<h1>Welcome</h1>")
        return rendered[-1]

    cache.delete("example:page")
    with ThreadPoolExecutor(20) as pool:
        pages = list(pool.map(lambda _: cached("example:page", render), range(20)))
    print(f"{pages.count(rendered[0])} callers got the page, and {len(rendered)} rendered it")
