"""Commands on large keys run in steps. Their own keys wait, all others go on, and their results are those of Redis."""

import contextlib
import functools
import itertools
import select
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from checks import check
from cluster import Cluster, slot_of
from cluster_data import is_error, pipeline
from harness import require, wait_until
from keeping.data import all_keys
from resp import Connection, encode

COMMANDS = """
SUNIONSTORE @d @s @t; SORT @d; SINTERSTORE @d @s @t; SORT @d DESC; SDIFFSTORE @d @s @t; SORT @d ALPHA; SINTERCARD 2 @s @t
ZUNIONSTORE @d 2 @z @t WEIGHTS 2 3; ZRANGE @d 0 -1 WITHSCORES; ZINTER 2 @z @t AGGREGATE MAX WITHSCORES; ZDIFF 2 @z @t
ZRANGESTORE @d @z 5 -5; ZREMRANGEBYRANK @d 7 2500; ZPOPMAX @d 2100; ZRANGE @d 0 -1; ZREMRANGEBYSCORE @d -inf +inf; EXISTS @d
COPY @l @d; LREM @d -2500 1; LPOS @d 1 COUNT 0; RPOP @d 2200; LRANGE @d 0 -1; SORT @l LIMIT 9 3000 STORE @d; LRANGE @d 0 -1
XREADGROUP GROUP g c COUNT 3000 STREAMS @x >; XREADGROUP GROUP g c STREAMS @x 0; XAUTOCLAIM @x g e 0 0 COUNT 1500; XPENDING @x g
XGROUP DELCONSUMER @x g e; XREAD STREAMS @x 0
"""


def fill(link, count, prefix=""):
    for start in range(0, count, 1000):
        numbers = range(start, start + 1000)
        link.ok("SADD", prefix + "s", *numbers)
        link.ok("SADD", prefix + "t", *(n + count // 2 for n in numbers))
        link.ok("ZADD", prefix + "z", *(word for n in numbers for word in (n % 97, n)))
        link.ok("RPUSH", prefix + "l", *(n if n % 2 else 1 for n in numbers))


def has_reply(link):
    return bool(select.select([link.socket], [], [], 0)[0])


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar")
def same_as_redis(context):
    """Alone, in MULTI and in a script, through each node. The replicas end up the same."""
    forms = {"alone": lambda words: [words], "multi": lambda words: [["MULTI"], ["INCR", tag], words, ["INCR", tag], ["EXEC"]],
             "script": lambda words: [["EVAL", "return redis.call(unpack(ARGV))", 1, tag, *words]]}
    with context.serve_referee() as server, Connection(server.port) as referee, Cluster(context, 3) as cluster, contextlib.ExitStack() as stack:
        links = [stack.enter_context(node.connect(30)) for node in cluster.nodes]
        for name, form in forms.items():
            tag = f"{{{name}}}"
            for link in (referee, links[0]):
                fill(link, 6000, tag)
                pipeline(link, [("XADD", tag + "x", n, "f", n) for n in range(1, 9001)] + [("XGROUP", "CREATE", tag + "x", "g", 0)])
            for number, text in enumerate(COMMANDS.strip().replace("\n", "; ").replace("@", tag).split("; ")):
                got, wanted = (pipeline(link, form(text.split())) for link in (links[number % 3], referee))
                require(got == wanted, f"{text}: {str(got)[:200]}, in Redis {str(wanted)[:200]}")
            for key, read in (("z", ("ZRANGE", 0, -1)), ("x", ("XPENDING", "g")), ("x", ("XRANGE", "-", "+"))):
                for source, target in ((links[1], referee), (referee, links[2])):
                    target.ok("RESTORE", tag + "d", 0, source.ok("DUMP", tag + key), "REPLACE")
                    require(target.ok(read[0], tag + "d", *read[1:]) == source.ok(read[0], tag + key, *read[1:]), f"a restored {key} differs")
        cluster.verify()


@check(timeout=120, only="fulmar")
def only_their_own_keys_wait(context):
    with context.serve(max_memory="512MiB") as server, contextlib.ExitStack() as stack:
        long, waiting, other = (stack.enter_context(Connection(server.port, 60)) for _ in range(3))
        fill(long, 300_000)
        long.send(b"".join(encode(*one) for one in [["MULTI"], ["SET", "a", 1], ["ZUNIONSTORE", "d", 2, "z", "t"], ["SET", "a", 2], ["EXEC"]]))
        time.sleep(0.05)
        waiting.send(encode("GET", "a") + encode("ZCARD", "d"))
        for number in range(20):
            require(pipeline(other, [("SET", number, 1), ("GET", number)])[1] == b"1", "another key is wrong")
        require(not has_reply(waiting), "other keys have waited as long as those of the transaction")
        require([waiting.reply(), waiting.reply()] == [b"2", 450_000], "the transaction was seen in part")


@check(timeout=120, only="fulmar")
def writers_get_their_turn_between_them(context):
    """A pipeline of long commands starves neither the writers of its keys nor a script that may use any key."""
    with context.serve() as server, Connection(server.port, 60) as long, Connection(server.port, 60) as other, ThreadPoolExecutor() as pool:
        # On a busy machine, the short pipeline can end before this client has had its turns on a CPU.
        for count in 150, 1_500:
            long.ok("FLUSHALL")
            fill(long, 10_000)
            sizes = pool.submit(pipeline, long, [("SUNIONSTORE", "d", "s")] * count)
            while not other.ok("EXISTS", "d"):
                pass
            for number in range(3):
                other.ok("SADD", "s", f"new{number}")
                other.ok("EVAL", "return redis.call('SADD', 's', ARGV[1])", 0, f"newer{number}")
            require(sizes.result() == sorted(sizes.result()), "the set has shrunk")
            if sizes.result()[-1] == 10_006:
                break
        require(sizes.result()[-1] == 10_006, f"the sizes were {set(sizes.result())}")


@check(timeout=120, shards=(1, 2), only="fulmar")
def more_than_a_core_runs_at_once_take_turns(context):
    """With a limit, each finds out only after some work that it is long."""
    with context.serve() as server, Connection(server.port) as link, contextlib.ExitStack() as stack:
        fill(link, 3_000)
        clients = [stack.enter_context(Connection(server.port, 100)) for _ in range(200)]
        pipeline(link, [("COPY", key, f"{key}{number}") for number in range(len(clients)) for key in "st"])
        for number, client in enumerate(clients):
            client.send(encode("SINTERCARD", 2, f"s{number}", f"t{number}", "LIMIT", 5 * number) + encode("SINTERCARD", 1, "missing"))
        for number, client in enumerate(clients):
            replies = [client.reply(), client.reply()]
            require(replies == [5 * number or 1_500, 0], f"client {number} gets {replies}")


@check(timeout=120, only="fulmar")
def keys_expire_and_clients_leave_meanwhile(context):
    with context.serve(max_memory="512MiB") as server, Connection(server.port, 60) as link:
        fill(link, 200_000)
        replies = pipeline(link, [("PEXPIRE", "z", 20), ("ZUNIONSTORE", "d", 2, "z", "t"), ("ZCARD", "d")])
        require(replies[1:] in ([200_000] * 2, [300_000] * 2), f"a source has counted in part: {replies}")
        with Connection(server.port) as gone:
            gone.send(encode("ZREMRANGEBYRANK", "d", 1, -1))
            time.sleep(0.02)
        require(link.ok("ZCARD", "d") in (1, replies[2]), "a command has ended halfway with its client")


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar")
def a_replica_has_all_or_nothing(context):
    """The primary dies in the middle of a removal, which then happens once at its successor."""
    with Cluster(context, 3, max_memory="512MiB") as cluster:
        victim = cluster.owner_of("z")
        with next(node for node in cluster.nodes if node is not victim).connect(60) as link:
            fill(link, 300_000)
            link.ok("WAIT", 1, 30_000)
            link.send(encode("ZREMRANGEBYRANK", "z", 0, 249_999))
            time.sleep(0.06)
            victim.kill()
            reply = link.reply()
            require(not is_error(reply) and (reply, link.ok("ZCARD", "z")) == (250_000, 50_000), f"{reply}, and {link.ok('ZCARD', 'z')} are left")


@check(timeout=120, only="fulmar")
def a_transaction_keeps_its_keys(context):
    """They neither expire nor are evicted in its middle."""
    with context.serve(max_memory="48MiB") as server, Connection(server.port, 60) as link, Connection(server.port, 60) as other:
        fill(link, 40_000)
        queue = [("SET", "n", 10, "PX", 2), ("SET", "m", 20), ("PEXPIRE", "z", 2), *[("ZINTERCARD", 2, "z", "s")] * 20, ("INCR", "n"), ("INCR", "m")]
        pipeline(link, [("MULTI",), *queue])
        link.send(encode("EXEC"))
        for number in itertools.takewhile(lambda _: not has_reply(link), itertools.count()):
            other.call("SET", number, "x" * 100_000)
        require((replies := link.reply())[3:] == [40_000] * 20 + [11, 21], f"EXEC has answered {replies}")
        require(link.ok("EXISTS", "n", "z") == 0, "they have not expired afterwards")


def require_exact_lists(writer, reader, more_counts):
    fill(writer, 20_000, "{t}")
    writer.ok("SET", "{t}a", 1)
    counts = {"DBSIZE": lambda: reader.ok("DBSIZE"), "KEYS": lambda: len(reader.ok("KEYS", "*")), "SCAN": lambda: len(all_keys(reader))}
    for name, count in (counts | more_counts).items():
        pipeline(writer, [("MULTI",), ("DEL", "{t}a"), *[("ZINTERCARD", 2, "{t}z", "{t}s")] * 5, ("SET", "{t}a", 1)])
        writer.send(encode("EXEC"))
        while not has_reply(writer):
            require((found := count()) == 5, f"{name} has found {found} of 5 keys")
        require(writer.reply()[-1] == b"OK", "the transaction has failed")
    replies = pipeline(writer, [("ZUNIONSTORE", "{t}d", 1, "{t}z"), ("DBSIZE",)])
    require(replies == [20_000, 6], f"a write and the DBSIZE behind it: {replies}")


@check(timeout=120, shards=(2,), dispatch=("borrow",), only="fulmar")
def keys_are_not_listed_in_their_middle(context):
    """An export could otherwise leave out a key that a transaction rebuilds."""
    with context.serve() as server, Connection(server.port, 60) as writer, Connection(server.port, 60) as reader:
        require_exact_lists(writer, reader, {})
    for layout in "whole", "spread":
        with Cluster(context, 2, layout=layout) as cluster:
            owner = cluster.owner_of("t")
            (other,) = set(cluster.nodes) - {owner}
            for node in owner, other:
                with node.connect(60) as writer, node.connect(60) as reader:
                    writer.ok("FLUSHALL")
                    in_slot = {"COUNTKEYSINSLOT": lambda owner=owner: owner.call("CLUSTER", "COUNTKEYSINSLOT", slot_of("t"), timeout=60)}
                    require_exact_lists(writer, reader, in_slot)


@check(timeout=120, shards=(1, 2), only="fulmar")
def workers_that_are_woken_by_large_batches_get_them(context):
    """Not all of their long commands can begin at once, and those that had to wait were never woken again."""
    keys = [f"q{number}" for number in range(20)]
    with context.serve() as server, Connection(server.port, 60) as link, contextlib.ExitStack() as stack:
        workers = [stack.enter_context(Connection(server.port, 20)) for _ in keys]
        for push, take, count_in in (
            ("'RPUSH', key, n", lambda key: ("BLMPOP", 0, 1, key, "LEFT", "COUNT", 3_000), lambda reply: len(reply[1])),
            ("'ZADD', key, n, n", lambda key: ("BZMPOP", 0, 1, key, "MIN", "COUNT", 3_000), lambda reply: len(reply[1])),
            ("'XADD', key, '*', 'f', n", lambda key: ("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", key, ">"),
             lambda reply: len(reply[0][1])),
        ):
            for key, worker in zip(keys, workers):
                if "XADD" in push:
                    link.ok("XGROUP", "CREATE", key, "g", 0, "MKSTREAM")
                worker.send(encode(*take(key)))
            wait_until(lambda: b"blocked_clients:20" in link.ok("INFO", "clients"), 20, "the workers to block")
            link.ok("EVAL", f"for _, key in ipairs(KEYS) do for n = 1, 3000 do redis.call({push}) end end", len(keys), *keys)
            counts = [count_in(worker.reply()) for worker in workers]
            require(counts == [3_000] * len(keys), f"{take('q')}: {counts}")


def begin_transaction(link, probe, last, first=("PING",)):
    """Returns once a transaction with these two commands has locked its keys, and has much work left."""
    pipeline(link, [("MULTI",), first, ("PUBLISH", "begun", ""), *[("ZINTERCARD", 2, "z", "s")] * 40, last])
    link.send(encode("EXEC"))
    probe.reply()


@contextlib.contextmanager
def beside_a_transaction(context, clients_count):
    """Gives a function that begins a long transaction, that transaction's connection, and further ones."""
    with context.serve() as server, contextlib.ExitStack() as stack:
        long, probe, *others = (stack.enter_context(Connection(server.port, 100)) for _ in range(2 + clients_count))
        fill(long, 50_000)
        probe.ok("SUBSCRIBE", "begun")
        yield functools.partial(begin_transaction, long, probe), long, others


@check(timeout=120, only="fulmar")
def two_transactions_that_watch_each_other_do_not_both_succeed(context):
    with beside_a_transaction(context, 1) as (begin, long, [short]):
        for link in long, short:
            link.ok("WATCH", "a", "b")
        begin(("SET", "a", 1))
        second = pipeline(short, [("MULTI",), ("SET", "b", 1), ("EXEC",)])[-1]
        first = long.reply()
        require(first[-1] == b"OK" and second is None, f"the first has answered {first[-1]}, and the second {second}")


@check(timeout=120, only="fulmar")
def a_waiter_gets_what_a_long_transaction_pushes(context):
    """Its turn counted from the transaction's start, so it was over before the waiter could come."""
    with beside_a_transaction(context, 3) as (begin, long, [late, *waiters]):
        for key, is_early in itertools.product(("queue:p", "queue:q"), (False, True)):
            for count, waiter in enumerate(waiters, 1):
                waiter.send(encode("BLPOP", key, 0))
                wait_until(lambda count=count: b"blocked_clients:%d" % count in late.ok("INFO", "clients"), 20, "the waiter to block")
            push = ("RPUSH", key, "first", "second")
            begin(*((("PING",), push) if is_early else (push,)))
            require(late.call("LPOP", key) is None, "a later LPOP has taken a waiter's element")
            require([waiter.reply()[1] for waiter in waiters] == [b"first", b"second"], "the waiters were served out of order")
            long.reply()


@check(timeout=120, shards=(2, 4), only="fulmar")
def writes_that_wait_for_them_are_paused_too(context):
    """Those in a batch for another core had been admitted already."""
    with beside_a_transaction(context, 9) as (begin, long, [operator, *writers]):
        begin(("SET", "n", 0))
        for writer in writers:
            writer.send(encode("INCR", "n"))
        time.sleep(0.02)
        operator.ok("CLIENT", "PAUSE", 60_000, "WRITE")
        was_running = not has_reply(long)
        long.reply()
        time.sleep(0.3)
        require((count := operator.ok("GET", "n")) == b"0" or not was_running, f"{count} writes have run during the pause")
        operator.ok("CLIENT", "UNPAUSE")
        require(sorted(writer.reply() for writer in writers) == list(range(1, 9)), "the writes have not run after the pause")


@check(timeout=60, shards=(2,), dispatch=("message",), only="fulmar")
def a_pause_holds_no_earlier_write_of_its_own_client(context):
    with context.serve() as server, Connection(server.port, 10) as link:
        for _ in range(5):
            replies = pipeline(link, [*(("SET", key, 1) for key in range(40)), ("CLIENT", "PAUSE", 60_000, "WRITE")])
            require(replies == [b"OK"] * 41 and link.ok("DBSIZE") == 40, f"{replies}")
            link.ok("CLIENT", "UNPAUSE")


@check(timeout=120, shards=(1,), only="fulmar")
def a_delayed_flush_deletes_no_later_write(context):
    """It waits for the long commands, and so must the writes that come after its time."""
    with context.serve() as server, Connection(server.port, 60) as long, Connection(server.port, 60) as link, ThreadPoolExecutor() as pool:
        fill(long, 50_000)
        link.ok("SET", "old", 1)
        pipeline(long, [("MULTI",), *[("ZINTERCARD", 2, "z", "s")] * 400])
        link.ok("MCFLUSH", 1)
        transaction = pool.submit(long.call, "EXEC")
        time.sleep(1.4)
        link.ok("SET", "new", 1)
        transaction.result()
        time.sleep(0.3)
        require((values := link.ok("MGET", "old", "new")) == [None, b"1"], f"the old and the new key have {values}")


@check(timeout=60, shards=(1,), only="fulmar")
def a_long_transaction_counts_what_it_has_added(context):
    with Cluster(context, 2) as cluster, cluster.owner_of("seen").connect() as link:
        link.ok("PFADD", "seen", *range(8_000))
        for start in (10_000, 20_000):
            *_, (_, count) = pipeline(link, [("MULTI",), ("PFADD", "seen", *range(start, start + 500)), ("PFCOUNT", "seen"), ("EXEC",)])
        require(count == link.ok("PFCOUNT", "seen"), f"the second transaction has counted {count}")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def transactions_on_new_connections_let_others_have_all_keys(context):
    """Their locks overlap without end, unless they stand back for a command that waits."""
    has_replied = threading.Event()

    def work(number):
        while not has_replied.is_set():
            with Connection(server.port, 60) as own:
                own.send(encode("MULTI") + encode("ZUNIONSTORE", f"to:{number}", 1, f"set:{number}") + encode("EXEC"))
                [own.reply() for _ in range(3)]

    with context.serve() as server, Connection(server.port, 30) as link, ThreadPoolExecutor(6) as pool:
        for number in range(6):
            link.ok("SADD", f"set:{number}", *(f"m{member}" for member in range(20_000 + 5_000 * number)))
        workers = [pool.submit(work, number) for number in range(6)]
        try:
            time.sleep(0.5)
            for _ in range(5):
                link.ok("DBSIZE")
        finally:
            has_replied.set()
        [worker.result() for worker in workers]
