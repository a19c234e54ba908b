"""A rate limiter: so many requests in a window that begins with the first of them."""

import os

import redis

cache = redis.Redis.from_url(os.environ.get("REDIS_URL", "redis://127.0.0.1"))


def is_allowed(caller: str, limit: int = 5, seconds: int = 60) -> bool:
    """Counts a request. In a transaction, no counter is left without its TTL."""
    key, transaction = f"rate:{caller}", cache.pipeline(transaction=True)
    transaction.incr(key)
    transaction.expire(key, seconds, nx=True)
    count, _ = transaction.execute()
    return count <= limit


if __name__ == "__main__":
    cache.delete("rate:example")
    print(sum(is_allowed("example") for _ in range(8)), "of 8 requests were allowed")
