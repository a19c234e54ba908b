"""Increments a key for ever through the Sentinel client of redis-py, and prints each result."""

import os
import sys
import time

import redis

sentinel = redis.Sentinel([("127.0.0.1", int(port)) for port in sys.argv[1:]], socket_timeout=5)
client, replica = sentinel.master_for("mymaster"), sentinel.slave_for("mymaster")
while True:
    time.sleep(0.02)
    try:
        print("wrote", client.incr("redis-py"), flush=True)
        if "READ_AT_REPLICA" in os.environ and (count := replica.get("redis-py")):
            print("read", count, flush=True)
    except redis.RedisError as error:
        print(error, file=sys.stderr)
