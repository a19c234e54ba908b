"""Increments a key for ever through the Sentinel client of redis-py, and prints each result."""

import sys
import time

import redis

client = redis.Sentinel([("127.0.0.1", int(port)) for port in sys.argv[1:]], socket_timeout=5).master_for("mymaster")
while True:
    time.sleep(0.02)
    try:
        print("wrote", client.incr("redis-py"), flush=True)
    except redis.RedisError as error:
        print(error, file=sys.stderr)
