"""Thousands of clients of a full server hold a little memory each. The process stays within its limit and its base."""

import collections
import contextlib
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

from certificates import Certificates
from checks import check
from cluster import fields
from harness import Skip, free_port, raise_nofile_limit, require, status_field
from keeping.data import send_all
from limit.long_values import SPIN, fill
from resp import Connection, encode

LIMIT = 48 << 20
PIPELINE = 12


@contextlib.contextmanager
def crowd(context, policy, count, is_encrypted=False):
    """Yields a connection to a full server, and as many of `count` sockets as it has admitted."""
    if not raise_nofile_limit(count + 200):
        raise Skip("the hard limit of open files is too low")
    with contextlib.ExitStack() as stack:
        pair, tls_port = stack.enter_context(Certificates()).server, free_port()
        tls = {"tls_port": tls_port, "tls_cert_file": pair.certificate, "tls_key_file": pair.key, "tls_auth_clients": "no"}
        server = stack.enter_context(context.serve(max_memory=LIMIT, eviction=policy, compression="off", **tls))
        fill(server.port, LIMIT, "long", "")
        first, links, client = stack.enter_context(Connection(server.port, 30)), [], ssl._create_unverified_context()
        before = status_field(server.pid, "VmHWM")
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            while len(links) < count:
                link = stack.enter_context(socket.create_connection(("127.0.0.1", tls_port if is_encrypted else server.port), 30))
                link = stack.enter_context(client.wrap_socket(link)) if is_encrypted else link
                link.sendall(encode("EXISTS", "k"))
                if link.recv(200) != b":0\r\n":
                    break
                links.append(link)
        idle = status_field(server.pid, "VmHWM")
        yield first, links
        peak, allowed = status_field(server.pid, "VmHWM"), LIMIT + server.base_bytes
        context.note(f"{policy}: {len(links)} clients, {(idle - before) // len(links)} B each; {before >> 20} to {peak >> 20} of {allowed >> 20} MiB")
        require(peak <= allowed, f"{peak >> 20} MiB, but {allowed >> 20} are allowed")


def write(first, links, value_bytes, pauses):
    """Sends a pipeline on each link, and counts the first words of the replies. An empty one stands for a closed connection."""
    if pauses:
        first.ok("CLIENT", "PAUSE", 60_000, "WRITE")
    for link in links:
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            link.sendall(encode("SET", "k", "v" * value_bytes) * PIPELINE)
    time.sleep(0.5)
    first.ok("CLIENT", "UNPAUSE")
    words = collections.Counter()
    for link in links:
        try:
            with link.makefile("rb") as replies:
                words.update(replies.readline()[:4].strip() for _ in range(PIPELINE))
        except (ConnectionError, ssl.SSLError):
            words[b""] += PIPELINE
    return words


@check(timeout=120, shards=(1, 2), dispatch=("borrow",), only="fulmar", alone=True)
def keys_make_room_for_them(context):
    with crowd(context, "allkeys-lru", 9_000) as (first, links):
        words = write(first, links, 300, pauses=True)
        require(words == {b"+OK": 9_000 * PIPELINE}, f"{words}")
        require(first.ok("DBSIZE") > 2_000, "too many keys were evicted")


@check(timeout=120, shards=(1, 2), dispatch=("borrow",), only="fulmar", alone=True)
def without_eviction_the_admitted_get_their_replies(context):
    for is_encrypted in (False, True):
        with crowd(context, "noeviction", 9_000, is_encrypted) as (first, links):
            require(400 < len(links) < 9_000, f"{len(links)} were admitted")
            words = write(first, links, 3_000, pauses=False)
            require(set(words) <= {b"+OK", b"-OOM"}, f"{words}")
            require(first.ok("EXPIRE", "piece", 100) == 1, "the reserve is gone")


@check(timeout=120, shards=(1, 2), dispatch=("borrow",), only="fulmar", alone=True)
def paused_commands_stay_in_their_sockets(context):
    for is_encrypted in (False, True):
        with crowd(context, "noeviction", 4_000, is_encrypted) as (first, links):
            keys_count = first.ok("DBSIZE")
            words = write(first, links, 6_000, pauses=True)
            context.note(f"{words}")
            require(set(words) <= {b"+OK", b"-OOM"}, f"{words}")
            require(first.ok("DBSIZE") >= keys_count, "keys are gone")


@check(timeout=120, shards=(1, 2), dispatch=("borrow",), only="fulmar", alone=True)
def held_commands_are_answered_before_a_stop(context):
    with contextlib.ExitStack() as stack:
        # Its end stops the server, which the copies of the sockets outlive.
        with crowd(context, "noeviction", 3_000) as (first, links):
            raise_nofile_limit(6_200)
            copies = [stack.enter_context(link.dup()) for link in links]
            first.ok("CLIENT", "PAUSE", 2_500, "WRITE")
            for link in links:
                link.sendall(encode("SREM", "k", "v" * 6_000))
            time.sleep(0.5)
        replies = collections.Counter(link.recv(200) for link in copies)
        require(set(replies) == {b":0\r\n"}, f"{replies}")


@check(timeout=120, shards=(2,), only="fulmar", alone=True)
def commands_behind_a_script_are_all_executed(context):
    keys = [f"missing:{number}" for number in range(400)]
    with crowd(context, "noeviction", 4_000) as (first, links):
        first.send(encode("EVAL", SPIN, 10, *range(10), 3))
        request = encode("EXISTS", *keys)
        for link in links:
            link.sendall(request)
        replies = collections.Counter(link.recv(200) for link in links)
        require(set(replies) == {b":0\r\n"}, f"{replies}")


@check(timeout=120, shards=(1, 2), dispatch=("borrow",), only="fulmar", alone=True)
def workers_without_room_to_wait_get_oom(context):
    queues = [f"queue:{number}" for number in range(40)]
    with crowd(context, "noeviction", 4_000) as (_, links):
        for link in links:
            link.sendall(encode("BLPOP", *queues, 3))
        words = collections.Counter(link.recv(200)[:4].strip() for link in links)
        require(set(words) == {b"*-1", b"-OOM"} and words[b"*-1"] > 200, f"{words}")


@check(timeout=120, shards=(1, 2), dispatch=("borrow",), only="fulmar", alone=True)
def transactions_without_room_to_wait_are_aborted(context):
    with crowd(context, "noeviction", 4_000) as (_, links):
        for link in links:
            link.sendall(encode("MULTI") + encode("SISMEMBER", "k", "v" * 9_000))
        time.sleep(0.5)
        outcomes = collections.Counter()
        for link in links:
            link.sendall(encode("EXEC"))
            with link.makefile("rb") as replies:
                outcomes[b" ".join(replies.readline()[:4].strip() for _ in range(3))] += 1
        require(set(outcomes) == {b"+OK +QUE *1", b"+OK -OOM -EXE"}, f"{outcomes}")


@check(timeout=120, shards=(1, 2), dispatch=("borrow",), only="fulmar", alone=True)
def a_message_for_all_evicts_little(context):
    with crowd(context, "allkeys-lru", 3_000) as (first, links):
        for link in links:
            link.sendall(encode("SUBSCRIBE", "all"))
            link.recv(100)
        keys_count = first.ok("DBSIZE")
        for text in "v" * 15_000, "v" * 70_000:
            first.ok("PUBLISH", "all", text)
            message = encode("message", "all", text)
            require(all(link.makefile("rb").read(len(message)) == message for link in links), "a message is wrong")
        require(first.ok("DBSIZE") > keys_count * 2 / 3, f"{first.ok('DBSIZE')} of {keys_count} keys are left")


def listen_to_evictions(first, links, how):
    """Replaces all keys by short ones, and lets the clients hear of each eviction."""
    for lap in range(30):
        first.ok("EVAL", "for n = 1, 10000 do redis.call('SET', ARGV[1] .. n, ARGV[2]) end", 0, f"{lap:032}:", "v" * 150)
    first.ok("CONFIG", "SET", "notify-keyspace-events", "Ee")
    for link in links:
        link.sendall(encode("HELLO", 3) + encode(*how))
        link.recv(1_000)


def read_until_pong(link):
    received = bytearray()
    while b"+PONG\r\n" not in (part := received[-6:] + link.recv(1 << 20)):
        require(len(part) > len(received[-6:]), "a client was disconnected")
        received[-6:] = part
    return received[:-6] + part.partition(b"+PONG\r\n")[0]


def evicted_count(link):
    return int(fields(link.ok("INFO", "stats"))["evicted_keys"])


TRACK, SUBSCRIBE = ("CLIENT", "TRACKING", "ON", "BCAST"), ("SUBSCRIBE", "__keyevent@0__:evicted")


@check(timeout=180, shards=(1, 2), dispatch=("borrow",), only="fulmar", alone=True)
def unread_messages_about_evictions_do_not_empty_the_cache(context):
    for how, count in (TRACK, 10), (TRACK, 100), (SUBSCRIBE, 10), (SUBSCRIBE, 100), (SUBSCRIBE, 500):
        with crowd(context, "allkeys-lru", count) as (first, links):
            listen_to_evictions(first, links, how)
            keys_count = first.ok("DBSIZE")
            for start in range(0, 150_000, 1_000):
                send_all(first, (("SET", f"{number:038}", "v" * 150) for number in range(start, start + 1_000)))
                require(first.ok("DBSIZE") > keys_count / (2 if how == TRACK else 5), f"{how}: {first.ok('DBSIZE')} of {keys_count} keys are left")


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar", alone=True)
def one_invalidation_stands_for_a_flood(context):
    with crowd(context, "allkeys-lru", 200) as (first, links):
        listen_to_evictions(first, links, TRACK)
        first.ok("SET", "long", "v" * (8 << 20))
        for link in links:
            link.sendall(encode("PING"))
            require(b"_\r\n" in read_until_pong(link), "a client has no invalidation of all keys")
        require(len(first.ok("CLIENT", "LIST").splitlines()) == 201, "clients were disconnected")


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar", alone=True)
def prompt_subscribers_get_all_events_of_a_large_write(context):
    with crowd(context, "allkeys-lru", 4) as (first, links), ThreadPoolExecutor(4) as pool:
        listen_to_evictions(first, links, SUBSCRIBE)
        before = evicted_count(first)
        counts = [pool.submit(lambda link=link: read_until_pong(link).count(b"message\r\n")) for link in links]
        first.ok("MSET", *(word for number in range(30_000) for word in (number, "v" * 200)))
        least = evicted_count(first) - before
        for link in links:
            link.sendall(encode("PING"))
        require(min(count.result() for count in counts) >= least > 20_000, f"{[count.result() for count in counts]} of {least} events")


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar", alone=True)
def a_slow_subscriber_gets_all_messages_before_its_pong(context):
    texts = [f"{number:01000}" for number in range(9_000)]
    with crowd(context, "noeviction", 1) as (first, (link,)):
        link.sendall(encode("SUBSCRIBE", "all"))
        link.recv(100)
        send_all(first, (("PUBLISH", "all", text) for text in texts))
        link.sendall(encode("PING"))
        time.sleep(0.4)
        expected, reader = b"".join(encode("message", "all", text) for text in texts) + encode("pong", ""), link.makefile("rb")
        for start in range(0, len(expected), 1 << 15):
            part = expected[start:start + (1 << 15)]
            require(reader.read(len(part)) == part, f"the messages differ after {start} bytes")
            time.sleep(0.01)


@check(timeout=120, shards=(1,), only="fulmar", alone=True)
def long_messages_are_bounded(context):
    with crowd(context, "allkeys-lru", 2) as (first, (subscriber, monitor)):
        subscriber.sendall(encode("SUBSCRIBE", "all"))
        subscriber.recv(100)
        first.ok("EVAL", "local text = string.rep('v', 1e6) for n = 1, 100 do redis.call('PUBLISH', 'all', text) end", 0)
        monitor.sendall(encode("MONITOR"))
        monitor.recv(100)
        first.ok("DEL", *[b"\0" * 16_000] * 600)
        require(monitor.makefile("rb").readline().endswith(b' more arguments)"\r\n'), "the line is not cut")


@check(timeout=120, shards=(2,), only="fulmar", alone=True)
def replies_from_another_core_are_bounded(context):
    elements = ["v" * 1_000] * 50
    with crowd(context, "allkeys-lru", 3_000) as (first, links):
        first.ok("RPUSH", "list", *elements)
        first.ok("CLIENT", "PAUSE", 1_000)
        for link in links:
            link.sendall(encode("LRANGE", "list", 0, -1))
        reply = encode(*elements)
        require(all(link.makefile("rb").read(len(reply)) == reply for link in links), "a reply is wrong")


@check(timeout=120, shards=(1,), only="fulmar", alone=True)
def finished_transactions_leave_nothing_behind(context):
    with crowd(context, "allkeys-lru", 5_000) as (_, links):
        expected = b"+OK\r\n+QUEUED\r\n*1\r\n:0\r\n"
        for link in links:
            link.sendall(encode("MULTI") + encode("SISMEMBER", "k", "v" * 15_000) + encode("EXEC"))
            require(link.makefile("rb").read(len(expected)) == expected, "a reply is wrong")


@check(timeout=120, shards=(1,), only="fulmar", alone=True)
def held_clients_are_not_idle(context):
    with crowd(context, "noeviction", 1_800) as (first, links):
        first.ok("CLIENT", "PAUSE", 6_000, "WRITE")
        for link in links:
            link.sendall(encode("SREM", "k", "v" * 9_000))
        first.ok("CONFIG", "SET", "timeout", 3)
        require({link.recv(200) for link in links} == {b":0\r\n"}, "a client was disconnected")


@check(timeout=120, shards=(1,), only="fulmar", alone=True)
def a_slow_user_holds_others_for_one_command(context):
    request = encode("SISMEMBER", "k", "v" * 3_000)
    with crowd(context, "noeviction", 1_800) as (first, (slow, other, *workers)):
        for link in workers:
            link.sendall(encode("BLPOP", *range(40), 0))
        first.ok("ACL", "SETUSER", "slow", "on", "nopass", "~*", "+@all", "commands-per-second=5")
        slow.sendall(encode("AUTH", "slow", "any") + request * 10 + encode("EXISTS", "k") * 1_000)
        require(slow.makefile("rb").read(5 + 4 * 12).endswith(b":0\r\n"), "it was not served")
        other.sendall(request)
        require(other.recv(200) == b":0\r\n", "the reply is wrong")


@check(timeout=60, shards=(1,), only="fulmar")
def one_client_that_only_reads_evicts_nothing(context):
    with context.serve(max_memory="32MiB", compression="off") as server, Connection(server.port, 60) as link:
        # One by one, so that they leave no memory of buffers free.
        for number in range(4_500):
            link.ok("SET", number, bytes(8_000))
        count = link.ok("DBSIZE")
        with Connection(server.port, 60) as reader:
            for command in [("MULTI",), *[("GET", "x" * 200)] * 250]:
                reader.ok(*command)
            time.sleep(0.4)
            require(link.ok("DBSIZE") == count, f"{count - link.ok('DBSIZE')} keys were evicted")
