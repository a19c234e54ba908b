"""Sessions that end half an hour after their last use."""

import json
import os
import secrets

import redis

IDLE_SECONDS = 1800

cache = redis.Redis.from_url(os.environ.get("REDIS_URL", "redis://127.0.0.1"), decode_responses=True)


def log_in(user: str) -> str:
    """The token for the session's cookie."""
    token = secrets.token_hex(16)
    cache.set(f"session:{token}", json.dumps({"user": user}), ex=IDLE_SECONDS)
    return token


def load(token: str) -> dict[str, str] | None:
    """Reads the session and renews its TTL, in one command."""
    text = cache.getex(f"session:{token}", ex=IDLE_SECONDS)
    return json.loads(text) if isinstance(text, str) else None


def log_out(token: str) -> None:
    cache.delete(f"session:{token}")


if __name__ == "__main__":
    cookie = log_in("alice")
    print("logged in:", load(cookie))
    log_out(cookie)
    print("logged out:", load(cookie))
