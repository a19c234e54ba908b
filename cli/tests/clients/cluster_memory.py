"""A cluster at its memory limit: keys that are read survive eviction, on their primary and their replicas."""

import contextlib
import random
import select
import socket
import sys
import time

from checks import check
from cluster import Cluster, slot_of
from cluster_data import by_owner, is_error, pipeline, value_of
from cluster_resync import Memory
from harness import require, wait_until
from resp import Connection, encode

VALUE_BYTES = 1000
HIT_RATIO_MIN = 0.98


def hits(replies):
    """The number of non-nil replies."""
    return sum(reply is not None for reply in replies)


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar")
def what_is_read_outlives_its_primary(context):
    """Hot keys are only read while others are written over and over; then their primary dies."""
    generator = random.Random(context.seed)
    hot = [b"hot:%d" % i for i in range(10_000)]
    with Cluster(context, 3, max_memory="64MiB") as cluster, Memory(cluster):
        links = {node: node.connect(timeout=60) for node in cluster.nodes}
        mine, number = by_owner(cluster, hot), 0
        for owner, keys in mine.items():
            pipeline(links[owner], [("SET", key, value_of(key, VALUE_BYTES)) for key in keys])
        # Three times what the cluster has room for.
        while number < 240_000:
            cold = [b"cold:%d" % i for i in range(number, number + 8000)]
            number += len(cold)
            for owner, keys in by_owner(cluster, cold).items():
                pipeline(links[owner], [("SET", key, value_of(key, VALUE_BYTES)) for key in keys])
                pipeline(links[owner], [("GET", key) for key in mine[owner]])
        for owner, keys in mine.items():
            found = hits(pipeline(links[owner], [("GET", key) for key in keys]))
            require(found == len(keys), f"{owner} has {found} of {len(keys)} hot keys")
        victim = generator.choice(cluster.owners())
        lost = mine[victim]
        evicted = {node: int(node.info("stats")["evicted_keys"]) for node in cluster.nodes}
        require(min(evicted.values()) > 20_000, f"not full: {evicted}")
        victim.kill()
        rest = next(node for node in cluster.nodes if node is not victim)
        wait_until(lambda: victim not in cluster.owners(rest), 10, "a failover")
        ratio = hits(pipeline(links[rest], [("GET", key) for key in lost])) / len(lost)
        context.note(f"{ratio:.4f} of the {len(lost)} hot keys of {victim} are there; "
                     f"evicted before: {list(evicted.values())}")
        require(ratio >= HIT_RATIO_MIN, f"{ratio:.4f} of the hot keys are left")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def locks_outlive_their_primary(context):
    """With volatile-lru, keys without a TTL are not evicted from replicas either."""
    locks = [b"lock:%d" % i for i in range(5000)]
    with Cluster(context, 3, max_memory="32MiB", eviction="volatile-lru") as cluster:
        links = {node: node.connect(timeout=60) for node in cluster.nodes}
        for owner, keys in by_owner(cluster, locks).items():
            pipeline(links[owner], [("SET", key, "me") for key in keys])
        for number in range(0, 120_000, 8000):
            pages = [b"page:%d" % i for i in range(number, number + 8000)]
            for owner, keys in by_owner(cluster, pages).items():
                pipeline(links[owner], [("SET", key, value_of(key, VALUE_BYTES), "EX", 600) for key in keys])
        evicted = [int(node.info("stats")["evicted_keys"]) for node in cluster.nodes]
        require(min(evicted) > 10_000, f"not full: {evicted}")
        victim = cluster.owners()[0]
        victim.kill()
        rest = next(node for node in cluster.nodes if node is not victim)
        wait_until(lambda: victim not in cluster.owners(rest), 10, "a failover")
        found = hits(pipeline(links[rest], [("GET", key) for key in locks]))
        require(found == len(locks), f"{found} of {len(locks)} locks are left")


@check(timeout=60, shards=(4,), dispatch=("borrow",), only="fulmar")
def one_tag_has_the_memory_of_all_shards(context):
    """Keys with one hash tag share a shard, which gets the memory the others do not need, free memory at once."""
    count, value = 147_000, bytes(1000)
    with Cluster(context, 1, replicas=0, max_memory="256MiB") as cluster, cluster.nodes[0].connect() as link:
        for tag, share in ((b"app", 0.9), (b"shop", 0.7)):
            keys = [b"{%s}:%d" % (tag, i) for i in range(count)]
            for start in range(0, count, 7000):
                pipeline(link, [("SET", key, value) for key in keys[start:start + 7000]])
                # Memory that is in use moves ten times a second, which a fast machine would outrun.
                time.sleep(0.1 if tag == b"shop" else 0)
            found = sum(pipeline(link, [("EXISTS", *keys[start:start + 700]) for start in range(0, count, 700)]))
            context.note(f"{found} of the newest {count} are there")
            require(found >= share * count, f"{found} of {count} keys of the tag {tag} are there")
        # The other shards have little memory left, yet a value of the maximum size fits in each.
        long = bytes(63 << 20)
        for i in range(8):
            require(link.call("SET", b"long:%d" % i, long) == b"OK", "a long value finds no room")
            require(link.call("STRLEN", b"long:%d" % i) == len(long), "a long value is gone")


@check(timeout=60, shards=(1,), only="fulmar")
def removals_reach_what_only_a_replica_has(context):
    """The primary has evicted a key, so a command finds nothing to remove. A failover must not bring that back."""
    cases = [("SET k v", "PEXPIRE k 1"), ("SET k v", "SET k new XX"), ("SADD k a b", "SREM k a"), ("HSET k a 1", "HDEL k a"),
             ("ZADD k 1 a", "ZREMRANGEBYSCORE k 0 1"), ("RPUSH k a", "LPOP k"), ("SADD k a", "SMOVE k {tag}other a")]
    keys = [f"{{tag}}{number}" for number in range(len(cases))]
    first, second = ([[key if word == "k" else word for word in case[turn].split()] for key, case in zip(keys, cases)]
                     for turn in range(2))
    with Cluster(context, 2, max_memory="128MiB") as cluster:
        primary, replica = cluster.holders()[slot_of("tag")]
        with primary.connect(30) as link, replica.connect(30) as copy:
            copy.ok("READONLY")
            pipeline(link, [*first, ("WAIT", 1, 0), ("CONFIG", "SET", "maxmemory", "16mb")])
            for start in range(0, 400_000, 5_000):
                if link.call("EXISTS", *keys):
                    pipeline(link, [("SET", f"{{tag}}:{number}", "x" * (number % 40)) for number in range(start, start + 5_000)])
            require([one.call("EXISTS", *keys) for one in (link, copy)] == [0, len(keys)], "only the replica should have them")
            pipeline(link, [*second, ("WAIT", 1, 0)])
            require(copy.call("EXISTS", *keys) == 0, "the replica has kept some")


@check(timeout=60, shards=(1,), only="fulmar")
def popped_elements_pass_a_crowded_node(context):
    """Slow readers hold much of a node's memory. Replies that are the only copy of their elements still get through."""
    with Cluster(context, 2, max_memory="128MiB", replicas=0) as cluster, contextlib.ExitStack() as stack:
        other, = set(cluster.nodes) - {cluster.owner_of("tag")}
        links = {f"{{tag}}{number}": stack.enter_context(other.connect(30)) for number in range(6)}
        for key, link in links.items():
            pipeline(link, [("RPUSH", key, b"x" * 1_000_000)] * 10)
        for key, link in links.items():
            link.send(encode("LPOP", key, 10))
        time.sleep(1)
        lengths = [len(link.reply()) for link in links.values()]
        require(lengths == [10] * len(links), f"{lengths}")


@check(timeout=90, shards=(1,), only="fulmar")
def long_pops_at_the_same_moment_evict_little(context):
    """Each reply fits the full node that forwards it, but all together don't. Those that find no room remove nothing."""
    keys, element = [f"{{tag}}{number}" for number in range(8)], bytes(1_000_000)
    with Cluster(context, 2, max_memory="64MiB", replicas=0) as cluster, contextlib.ExitStack() as stack:
        owner = cluster.owner_of("tag")
        (other,) = set(cluster.nodes) - {owner}
        direct, plain, *links = (stack.enter_context(node.connect(30)) for node in [owner] + [other] * (1 + len(keys)))
        own = by_owner(cluster, [b"page:%d" % number for number in range(16_000)])[other]
        for start in range(0, len(own), 100):
            pipeline(plain, [("SET", key, bytes(10_000)) for key in own[start : start + 100]])
        for is_blocked in (False, True):
            before = plain.call("EXISTS", *own)
            if is_blocked:
                for key, link in zip(keys, links):
                    link.send(encode("BLMPOP", 0, 1, key, "LEFT", "COUNT", 6))
                wait_until(lambda: int(other.info("clients")["blocked_clients"]) == len(keys), 15, "blocked clients")
            for key in keys:
                direct.call("RPUSH", key, *[element] * 6)
            if not is_blocked:
                for key, link in zip(keys, links):
                    link.send(encode("LPOP", key, 6))
            sockets = [link.socket for link in links]
            wait_until(lambda all=sockets: len(select.select(all, [], [], 0)[0]) == len(all), 30, "all replies")
            replies = [link.reply() for link in links]
            after = plain.call("EXISTS", *own)
            require(after > 0.8 * before, f"{after} of {before} keys are left")
            require(any(isinstance(reply, list) for reply in replies), "all were refused")
            for key, link, reply in zip(keys, links, replies):
                if isinstance(reply, list):
                    popped = reply[1] if is_blocked else reply
                else:
                    require("OOM" in str(reply), f"{reply}")
                    popped = link.call("LPOP", key, 6)
                require(popped == [element] * 6 and not direct.call("EXISTS", key), f"{key} was not popped whole")


@check(timeout=60, shards=(1,), only="fulmar")
def a_blocked_pop_is_not_refused_for_elements_that_are_gone(context):
    """Unread replies leave no room for the long elements that wake it. They are deleted while it waits for that."""
    elements = [bytes(1_000_000)] * 5
    with Cluster(context, 2, max_memory="64MiB", replicas=0, eviction="noeviction") as cluster, contextlib.ExitStack() as stack:
        owner = cluster.owner_of("jobs")
        (other,) = set(cluster.nodes) - {owner}
        direct, worker = (stack.enter_context(node.connect(30)) for node in (owner, other))
        tag, number = cluster.key_of(other), 0
        while worker.call("SET", f"{{{tag}}}{number}", bytes(100_000)) == b"OK":
            number += 1
        while not direct.call("EXISTS", "jobs"):
            idle = stack.enter_context(other.connect(30))
            direct.call("RPUSH", "jobs", *elements)
            idle.send(encode("LPOP", "jobs", 5))
            require(select.select([idle.socket], [], [], 15)[0], "no reply")
        direct.call("DEL", "jobs")
        worker.send(encode("BLMPOP", 0, 1, "jobs", "LEFT", "COUNT", 5))
        wait_until(lambda: other.info("clients")["blocked_clients"] == "1", 15, "a blocked client")
        pipeline(direct, [("RPUSH", "jobs", *elements), ("DEL", "jobs"), ("RPUSH", "jobs", "short")])
        require((reply := worker.reply()) == [b"jobs", [b"short"]], f"{reply!s:.80}")
        worker.send(encode("BLMPOP", 0.5, 1, "jobs", "LEFT", "COUNT", 5))
        wait_until(lambda: other.info("clients")["blocked_clients"] == "1", 15, "a blocked client")
        direct.call("RPUSH", "jobs", *elements)
        time.sleep(0.1)
        direct.call("DEL", "jobs")
        require(select.select([worker.socket], [], [], 1.5)[0], "its timeout is late")
        require((reply := worker.reply()) is None, f"{reply!s:.80}")


@check(timeout=60, shards=(1,), only="fulmar")
def a_pop_that_is_sent_again_keeps_its_place(context):
    """A long pop is forwarded twice. Neither its client's next command nor a later blocked client overtakes it."""
    first, second = b"1" * 2_000_000, b"2" * 2_000_000
    with Cluster(context, 2, max_memory="64MiB", replicas=0) as cluster, contextlib.ExitStack() as stack:
        owner = cluster.owner_of("jobs")
        (other,) = set(cluster.nodes) - {owner}
        direct, *links = (stack.enter_context(node.connect(30)) for node in (owner, other, other))
        for count, link in enumerate(links, 1):
            link.send(encode("BLPOP", "jobs", 0))
            wait_until(
                lambda count=count: int(other.info("clients")["blocked_clients"]) == count, 15, "a blocked client"
            )
        for link, element in zip(links, (first, second)):
            direct.call("RPUSH", "jobs", element)
            require(link.reply() == [b"jobs", element], "it has got another element")
        direct.call("RPUSH", "jobs", first, second)
        links[0].send(encode("LPOP", "jobs"))
        links[0].send(encode("LLEN", "jobs"))
        require([links[0].reply(), links[0].reply()] == [first, 1], "the pop was overtaken")
        direct.call("RPUSH", "jobs", first)
        require(links[1].call("RPOP", "jobs") == first, "it has got another element")
        require("failed_calls=0" in owner.info("commandstats")["cmdstat_rpop"], "the first attempt counts as a failure")


@check(timeout=60, shards=(1,), only="fulmar")
def a_client_that_stops_pipelining_gets_reservations_again(context):
    """A pop with a reservation is forwarded twice, so its owner counts two calls."""
    element = bytes(2_000_000)
    with Cluster(context, 2, max_memory="64MiB", replicas=0) as cluster:
        owner = cluster.owner_of("jobs")
        (other,) = set(cluster.nodes) - {owner}
        with owner.connect(30) as direct, other.connect(30) as link:
            direct.call("RPUSH", "jobs", "short", element)
            require(link.call("LLEN", "jobs") == 2, "the list is not there")
            owner.pause()
            for command in ("LPOP", "LLEN"):
                link.send(encode(command, "jobs"))
                time.sleep(0.1)
            owner.resume()
            require([link.reply(), link.reply(), link.call("LLEN", "jobs")] == [b"short", 1, 1], "wrong replies")
            require(link.call("RPOP", "jobs") == element, "it has got another element")
            calls = owner.info("commandstats")["cmdstat_rpop"]
            require(calls.startswith("calls=2,"), f"nothing was reserved: {calls}")


@check(timeout=60, shards=(1,), only="fulmar", alone=True)
def a_long_command_and_a_long_reply_pass_each_other(context):
    """Each is more than the sockets between two nodes hold, so one node has to read while it still sends."""
    value = bytes(48 << 20)
    with Cluster(context, 2, max_memory="512MiB", replicas=0) as cluster:
        owner = cluster.owner_of("tag")
        (other,) = set(cluster.nodes) - {owner}
        with other.connect(30) as link:
            link.ok("SET", "{tag}old", value)
            commands = encode("GET", "{tag}old") + encode("SET", "{tag}new", value)
            owner.pause()
            link.send(commands)
            owner.resume()
            replies = [link.reply(), link.reply()]
            require(replies == [value, b"OK"], f"{[reply[:80] for reply in replies]}")


@check(timeout=90, shards=(1,), only="fulmar", alone=True)
def long_replies_to_writes_wait_for_their_readers(context):
    """They could reach the full node that forwards them much faster than its clients read them."""
    keys, element = [f"{{tag}}{number}" for number in range(12)], bytes(1_000_000)
    with Cluster(context, 2, max_memory="32MiB", replicas=0) as cluster, contextlib.ExitStack() as stack:
        owner = cluster.owner_of("tag")
        (other,) = set(cluster.nodes) - {owner}
        direct, plain = (stack.enter_context(node.connect(30)) for node in (owner, other))
        direct.ok("CONFIG", "SET", "maxmemory", "256mb")
        own = by_owner(cluster, [b"page:%d" % number for number in range(8_000)])[other]
        for name, commands_for in {
            "a pipeline": lambda key: [("LPOP", key, 5), ("LPOP", key)],
            "a transaction": lambda key: [("MULTI",), ("LPOP", key, 5), ("EXEC",)],
            "a script": lambda key: [("EVAL", "return redis.call('LPOP', KEYS[1], 5)", 1, key)],
            "GETDEL": lambda key: [("GETDEL", key)],
        }.items():
            for start in range(0, len(own), 100):
                pipeline(plain, [("SET", key, bytes(10_000)) for key in own[start : start + 100]])
            for key in keys:
                direct.ok(*(("SET", key, element * 5) if name == "GETDEL" else ("RPUSH", key, *[element] * 5)))
            before = plain.call("EXISTS", *own)
            links = {link.socket: link for link in (stack.enter_context(other.connect(30)) for _ in keys)}
            for key, link in zip(keys, links.values()):
                link.send(b"".join(encode(*command) for command in commands_for(key)))
            while links:
                ready = select.select(list(links), [], [], 30)[0]
                require(ready, f"{name}: no reply")
                link = links[ready[0]]
                link.fill()
                # The replies before that of EXEC come at once.
                if len(link.buffer) > len(b"+OK\r\n+QUEUED\r\n"):
                    time.sleep(0.04)
                    replies = [link.frame() for _ in commands_for("")]
                    require(sum(map(len, replies)) > 5 * len(element), f"{name}: {[one[:80] for one in replies]}")
                    del links[link.socket]
            after = plain.call("EXISTS", *own)
            context.note(f"{name}: {after} of {before} keys are left")
            require(after > before / 3, f"{name}: {after} of {before} keys are left")


@check(timeout=120, shards=(1,), only="fulmar")
def unread_replies_to_writes_do_not_add_up(context):
    """One client after another leaves a long reply unread at a full node. The later ones are refused, and remove nothing."""
    value = bytes(7_000_000)
    for name, command in {
        "GETDEL": ("GETDEL", "tag"),
        "a script": ("EVAL", "return redis.call('GETDEL', KEYS[1])", 1, "tag"),
    }.items():
        with Cluster(context, 2, max_memory="256MiB", replicas=0) as cluster, contextlib.ExitStack() as stack:
            owner = cluster.owner_of("tag")
            (other,) = set(cluster.nodes) - {owner}
            direct, plain = (stack.enter_context(node.connect(30)) for node in (owner, other))
            tag = cluster.key_of(other)
            own = [f"{{{tag}}}{number}" for number in range(2_800)]
            for key in own:
                plain.ok("SET", key, bytes(100_000))
            before, links = plain.call("EXISTS", *own), []
            while not direct.call("EXISTS", "tag") and len(links) < 24:
                direct.ok("SET", "tag", value)
                links.append(stack.enter_context(other.connect(30)))
                links[-1].send(encode(*command))
                require(select.select([links[-1].socket], [], [], 15)[0], f"{name}: no reply")
            after = plain.call("EXISTS", *own)
            require(after > 0.55 * before, f"{name}: {after} of {before} keys are left after {len(links)} replies")
            require("OOM" in str(links.pop().reply())[:80], f"{name}: the last one was not refused")
            require(all(link.reply() == value for link in links), f"{name}: a value was lost")
            wait_until(lambda link=plain, command=command: link.call(*command) == value, 15, "room for the reply")


def flood(context, clients_count, depth, short_pops_count):
    """Clients pipeline long pops through a full node, and read late. Returns how many were refused."""
    element = bytes(1_000_000)
    with Cluster(context, 2, max_memory="128MiB", replicas=0, eviction="noeviction") as cluster, contextlib.ExitStack() as stack:
        owner = cluster.owner_of("jobs")
        (other,) = set(cluster.nodes) - {owner}
        direct, plain, *links = (stack.enter_context(node.connect(30)) for node in (owner, other, *[other] * clients_count))
        direct.ok("CONFIG", "SET", "maxmemory", "1gb")
        tag = cluster.key_of(other)
        pipeline(plain, [("SET", f"{{{tag}}}{number}", bytes(100_000)) for number in range(1_400)])
        for _ in range(clients_count * depth):
            direct.ok("RPUSH", "jobs", element)
        for link in links * short_pops_count:
            link.call("LPOP", "{jobs}none")
        for link in links:
            link.send(encode("LPOP", "jobs") * depth)
        time.sleep(1.5)
        excess_mib = (int(other.info("memory")["used_memory"]) >> 20) - 128
        context.note(f"{excess_mib} MiB above the limit")
        require(excess_mib < 60, f"{excess_mib} MiB above the limit")
        direct.ok("RPUSH", "{jobs}short", bytes(100_000))
        require(plain.call("EVAL", "return redis.call('LPOP', KEYS[1])", 1, "{jobs}short") == bytes(100_000), "another client was refused")
        replies = [link.frame() for link in links for _ in range(depth)]
        refused = [reply for reply in replies if len(reply) < len(element)]
        require(all(reply.startswith(b"-OOM") for reply in refused), f"{set(refused)}")
        require(direct.call("LLEN", "jobs") == len(refused), "a job was lost")
        return len(refused)


@check(timeout=60, shards=(1,), only="fulmar")
def unread_replies_lose_no_job(context):
    """Their replies take over half of the memory, at which a client with other replies is disconnected."""
    element = bytes(500_000)
    claim = "redis.call('LTRIM', KEYS[1], 1, -1) return redis.call('GET', KEYS[2])"
    transaction = encode("MULTI") + encode("LTRIM", "jobs", 1, -1) + encode("GET", "{jobs}long") + encode("EXEC")
    with Cluster(context, 2, max_memory="64MiB", replicas=0) as cluster, contextlib.ExitStack() as stack:
        owner = cluster.owner_of("jobs")
        (other,) = set(cluster.nodes) - {owner}
        direct = stack.enter_context(owner.connect(30))
        direct.ok("CONFIG", "SET", "maxmemory", "512mb")
        direct.ok("MSET", "{jobs}data", element, "{jobs}long", element * 10)
        for name, clients_count, depth, request, replies_count in [
            ("pops", 1, 120, encode("LPOP", "jobs"), 1),
            ("scripts that write first", 3, 120, encode("EVAL", claim, 2, "jobs", "{jobs}data"), 1),
            ("transactions that write first", 30, 1, transaction, 4),
        ]:
            direct.ok("DEL", "jobs")
            pipeline(direct, [("RPUSH", "jobs", element if name == "pops" else "id")] * (clients_count * depth))
            links = [stack.enter_context(other.connect(30)) for _ in range(clients_count)]
            for link in links * 20:
                link.call("LPOP", "{jobs}none")
            for link in links:
                link.send(request * depth + encode("PING"))
            time.sleep(2)
            received_count = sum(len(link.frame()) > len(element) for link in links for _ in range(depth * replies_count + 1))
            left_count = direct.call("LLEN", "jobs")
            context.note(f"{name}: {received_count} received, {left_count} refused")
            require(received_count + left_count == clients_count * depth, f"{name}: a job was lost")


@check(timeout=60, shards=(1,), only="fulmar")
def a_pipeline_of_long_pops_waits_for_its_reader(context):
    require(flood(context, 1, 200, short_pops_count=0) == 0, "pops were refused")


@check(timeout=90, shards=(1, 2), only="fulmar", alone=True)
def long_pops_that_were_sent_already_are_refused(context):
    """After short replies, whole pipelines are at the primary before the first long reply is known."""
    require(flood(context, 3, 128, short_pops_count=20) > 0, "no pop was refused")


class NarrowConnection(Connection):
    """The kernel buffers as little for it as on a real network."""

    def __init__(self, port):
        self.timeout, self.socket, self.buffer = 30, socket.socket(), bytearray()
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1_400)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 14)
        self.socket.settimeout(self.timeout)
        self.socket.connect(("127.0.0.1", port))


@check(timeout=180, shards=(1, 2), only="fulmar", alone=True)
def a_crowd_that_does_not_read_takes_bounded_memory(context):
    """Each client alone stays within what any client may leave unread."""
    pop = encode("LPOP", "jobs")
    script = encode("EVAL", "return redis.call('LPOP', KEYS[1])", 1, "jobs")
    for name, request, length, clients_count, depth, gap_seconds in [
        ("scripts at once", script, 900_000, 300, 1, 0),
        ("scripts one by one", script, 900_000, 300, 1, 0.004),
        ("pops with offers", pop, 250_000, 800, 1, 0),
        ("pipelines of short pops", pop, 15_000, 300, 60, 0),
    ]:
        with Cluster(context, 2, max_memory="64MiB", replicas=0, eviction="noeviction") as cluster, contextlib.ExitStack() as stack:
            owner = cluster.owner_of("jobs")
            (other,) = set(cluster.nodes) - {owner}
            direct, plain = (stack.enter_context(node.connect(30)) for node in (owner, other))
            links = [stack.enter_context(NarrowConnection(other.port)) for _ in range(clients_count)]
            direct.ok("CONFIG", "SET", "maxmemory", "1gb")
            tag = cluster.key_of(other)
            pipeline(plain, [("SET", f"{{{tag}}}{number}", bytes(100_000)) for number in range(700)])
            for _ in links:
                direct.ok("RPUSH", "jobs", *[bytes(length)] * depth)
            for link in links * (depth // 4):
                link.call("LPOP", "{jobs}none")
            for link in links:
                link.send(request * depth)
                time.sleep(gap_seconds)
            time.sleep(2.5)
            excess_mib = (int(other.info("memory")["used_memory"]) >> 20) - 64
            context.note(f"{name}: {excess_mib} MiB above the limit")
            require(excess_mib < 80, f"{name}: {excess_mib} MiB above the limit")
            direct.ok("RPUSH", "{jobs}short", "job")
            require(plain.call("LPOP", "{jobs}short") == b"job", f"{name}: another client was refused")
            replies = pipeline(plain, [("WATCH", "{jobs}short"), ("MULTI",), ("LLEN", "{jobs}short"), ("EXEC",)])
            # A node whose own clients' buffers are this large may queue nothing after MULTI.
            require(replies[0] == b"OK" and (is_error(replies[2], "OOM") or replies[3] == [0]), f"{name}: a read got {replies}")
            refused = [reply for link in links for _ in range(depth) if len(reply := link.frame()) < length]
            require(all(reply.startswith(b"-OOM") for reply in refused), f"{name}: {set(refused)}")
            require(direct.call("LLEN", "jobs") == len(refused), f"{name}: a job was lost")


@check(timeout=60, shards=(1,), only="fulmar")
def a_bulk_load_holds_up_no_other_client_of_its_node(context):
    """Its primary is busy, so its commands keep all the room for forwarded ones."""
    with Cluster(context, 3, max_memory="16MiB") as cluster:
        gateway, busy, other = cluster.nodes
        bulk_key, key = cluster.key_of(busy), cluster.key_of(other)
        with gateway.connect() as loader, gateway.connect() as link, busy.connect() as operator:
            operator.send(encode("EVAL", "while true do end", 1, bulk_key))
            time.sleep(0.2)
            loader.socket.settimeout(1)
            with contextlib.suppress(TimeoutError):
                loader.socket.sendall(encode("SET", bulk_key, "x" * 50_000) * 200)
            time.sleep(0.5)
            require(link.call("SET", key, 1) == b"OK", "a single command")
            require(pipeline(link, [("MULTI",), ("INCR", key), ("EXEC",)])[-1] == [2], "a transaction")
            require(link.call("SET", key, bytes(500_000)) == b"OK", "a long command")
            require(not select.select([loader.socket], [], [], 0)[0], "they have waited for the busy node")
            busy.kill()


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="cluster_memory"))
