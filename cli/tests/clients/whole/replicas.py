"""A replica has what its primary has, although its clock or its limits would say otherwise."""

import contextlib
import os
import time

from checks import check
from cluster import Cluster
from harness import require
from keeping.data import send_all
from redis_py import equal
from resp import Connection
from whole.as_redis import ONCE


@contextlib.contextmanager
def pair(context, **second_flags):
    """Yields a connection to the primary, one to the replica, and the replica."""
    with Cluster(context, 2, start=False, layout="whole", max_memory="256MiB") as cluster:
        cluster.nodes[1].flags.update(second_flags)
        cluster.start()
        primary, replica = cluster.nodes
        require(cluster.owner_of("key") is primary, "the first node is not the primary")
        with primary.connect(60) as link, Connection(replica.replica_port, 60) as copy:
            yield link, copy, replica


@check(timeout=60, **ONCE)
def a_key_that_expires_during_its_transaction_is_gone(context):
    with pair(context) as (link, copy, _):
        send_all(link, [("SADD", "{a}big", *range(start, start + 10_000)) for start in range(0, 300_000, 10_000)])
        for ttl_ms in (2, 5, 10, 20):
            link.ok("HSET", "{a}key", "field", 1)
            send_all(link, [("MULTI",), ("PEXPIRE", "{a}key", ttl_ms), ("SUNIONSTORE", "{a}all", "{a}big", "{a}big"), ("EXEC",)])
            equal(link.ok("WAIT", 1, 20_000), 1, "WAIT")
            time.sleep(0.1)
            equal(copy.ok("PTTL", "{a}key"), -2, f"the replica's TTL after {ttl_ms} ms")


@check(timeout=60, **ONCE)
def keys_that_were_renewed_in_time_return_to_a_late_replica(context):
    keys = [f"session:{number}" for number in range(3_000)]
    with pair(context) as (link, copy, replica):
        end = time.time() + 3
        send_all(link, [one for key in keys for one in (("HSET", key, "field", 1), ("PEXPIREAT", key, int(end * 1_000)))])
        link.ok("WAIT", 1, 2_000)
        time.sleep(max(0, end - 0.3 - time.time()))
        replica.pause()
        send_all(link, [("PEXPIRE", key, 600_000) for key in keys])
        time.sleep(max(0, end + 0.05 - time.time()))
        replica.resume()
        equal(link.ok("WAIT", 1, 20_000), 1, "WAIT")
        equal(copy.ok("EXISTS", *keys), link.ok("EXISTS", *keys), "the replica's keys")


@check(timeout=60, **ONCE)
def a_replica_takes_values_above_its_own_limit(context):
    """As while the limit is raised node by node."""
    value = os.urandom(2 << 20)
    with pair(context, max_value_size="1MiB") as (link, copy, _):
        send_all(link, [("RPUSH", "list", *range(1_000)), ("WAIT", 1, 9_000), ("SET", "text", value), ("RPUSH", "list", value)])
        equal(link.ok("WAIT", 1, 20_000), 1, "WAIT")
        require(copy.ok("GET", "text") == copy.ok("LINDEX", "list", -1) == value, "the replica lacks a value")
