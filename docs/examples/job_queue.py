"""A job queue that survives a worker's crash. For real jobs, choose a policy that evicts none: ../tasks/queues.md."""

import os
from collections.abc import Iterator

import redis

# The hash tag keeps the queue and its workers' lists on one node of a spread cluster.
WAITING = "{example}:waiting"

cache = redis.Redis.from_url(os.environ.get("REDIS_URL", "redis://127.0.0.1"), decode_responses=True)


def jobs(worker: str) -> Iterator[str]:
    """Jobs, until none has come for a second. Each stays in the worker's own list until it asks for the next."""
    taken = f"{WAITING}:{worker}"
    while job := cache.lindex(taken, 0) or cache.blmove(WAITING, taken, 1, "LEFT", "RIGHT"):
        yield str(job)
        cache.lpop(taken)


if __name__ == "__main__":
    cache.rpush(WAITING, "mail 1", "mail 2", "mail 3")
    next(jobs("worker-1"))  # It takes a job and crashes.
    print("done:", ", ".join(jobs("worker-1")))
