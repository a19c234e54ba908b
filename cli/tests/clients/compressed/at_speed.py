"""What fits compressed stays, however fast it is written."""

import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from checks import check
from compressed.values import FILLING, MEMORY, ONCE, info, require_all, value, wait_for_compression
from harness import require, wait_until
from keeping.data import frames, send_all
from resp import Connection, encode

# Twice the memory.
MANY = range(64_000)


def pipe_commands(link, commands):
    """As `redis-cli --pipe` does. No write may be refused."""
    threading.Thread(target=link.send, args=(b"".join(encode(*one) for one in commands),), daemon=True).start()
    refused = sum(link.frame().startswith(b"-") for _ in commands)
    require(not refused, f"{refused} of {len(commands)} writes like {commands[0][:2]} were refused")


def pipe(link, kind, numbers, prefix="page"):
    pipe_commands(link, [("SET", f"{prefix}:{number}", value(kind, number)) for number in numbers])


@check(timeout=120, **ONCE)
def from_the_start_again_and_after_a_flush(context):
    for eviction in ("lru", "noeviction"):
        with context.serve(**MEMORY, eviction=eviction) as server, Connection(server.port, 60) as link:
            for before, kind in ("PING", "one"), ("PING", "one"), ("PING", "two"), ("FLUSHALL", "one"):
                link.ok(before)
                pipe(link, kind, MANY)
                require(link.ok("DBSIZE") == len(MANY), f"{eviction}, {before}, {kind}: {link.ok('DBSIZE')} keys are left")
            require_all(link, "one", MANY[::9])


@check(timeout=120, **ONCE)
def of_many_sizes_into_many_shards(context):
    lengths = [int(200 * 80 ** (number % 997 / 997)) for number in range(45_000)]
    with context.serve(max_memory="160MiB", compression=None, shards=16) as server, Connection(server.port, 60) as link:
        send_all(link, [("SET", f"page:{number}", value("one", number % 9_970, length)) for number, length in enumerate(lengths)])
        require(link.ok("DBSIZE") == len(lengths), f"{link.ok('DBSIZE')} keys are left")


@check(timeout=60, **ONCE)
def many_shards_begin_while_there_is_room_for_their_tables(context):
    with context.serve(max_memory="160MiB", compression=None, shards=16) as server, Connection(server.port, 60) as link:
        send_all(link, [("SET", f"page:{number}", value("one", number % 997, 1_500)) for number in range(60_000)])
        require(info(link, "used_memory") < 125 << 20, "it is too full for this check")
        wait_until(lambda: info(link, "compressed_keys"), 15, "it compresses")


@check(timeout=120, **ONCE)
def in_a_share_beside_noise(context):
    shares, numbers = "kept PREFIX kept: MIN 10mb POLICY noeviction;small PREFIX small: MIN 10mb MAX 10mb", range(12_000)
    with context.serve(max_memory="128MiB", compression=None, shares=shares) as server, Connection(server.port, 60) as link:
        for noise in ("zip", "png"):
            pipe(link, "noise", MANY, noise)
            for prefix in ("kept", "small"):
                pipe(link, "one", numbers, prefix)
                require_all(link, "one", numbers, prefix)


@check(timeout=120, **ONCE)
def by_large_commands_into_a_share(context):
    numbers = range(20_000)
    for count in 300, 1_500:
        with context.serve(max_memory="256MiB", compression=None, shares="pages PREFIX page: MAX 20mb POLICY noeviction") as server, \
                Connection(server.port, 60) as link:
            batches = [numbers[start:start + count] for start in numbers[::count]]
            send_all(link, [("MSET", *(word for number in batch for word in (f"page:{number}", value("one", number)))) for batch in batches])
            require_all(link, "one", numbers)


@check(timeout=120, **ONCE)
def a_large_command_without_room_is_refused_whole(context):
    with context.serve(max_memory="256MiB", compression=None, shares="pages PREFIX page: MAX 14mb POLICY noeviction") as server, \
            Connection(server.port, 60) as link:
        for start in range(0, len(MANY), 1_500):
            batch = range(start, start + 1_500)
            link.send(encode("MSET", *(word for number in batch for word in (f"page:{number}", value("one", number)))))
            if link.frame().startswith(b"-OOM"):
                break
        require(link.ok("DBSIZE") == start >= 15_000, f"{link.ok('DBSIZE')} keys after {start} were confirmed")
        pipe(link, "one", batch)
        require_all(link, "one", range(batch.stop))


@check(timeout=120, **ONCE)
def when_a_limit_is_lowered(context):
    for command in ("CONFIG", "SET", "maxmemory", "24mb"), ("SHARE", "SET", "pages", "PREFIX", "page:", "MAX", "20mb"):
        with context.serve(max_memory="96MiB", compression=None, shares="pages PREFIX page:") as server, Connection(server.port, 60) as link:
            pipe(link, "one", FILLING)
            link.ok(*command)
            wait_until(lambda: info(link, "used_memory") <= 24 << 20, 30, "the limit holds")
            require_all(link, "one", FILLING)


@check(timeout=120, **ONCE)
def when_all_are_edited_or_renamed(context):
    with context.serve(**MEMORY) as server, Connection(server.port, 60) as link:
        pipe(link, "one", MANY)
        for command in ("APPEND", "page:{}", "x"), ("RENAME", "page:{}", "new:{}"), ("MOVE", "new:{}", "1"):
            wait_for_compression(link)
            pipe_commands(link, [[word.format(number) for word in command] for number in MANY])
            require(not info(link, "evicted_keys"), f"{command[0]} has evicted {info(link, 'evicted_keys')} keys")


@check(timeout=60, **ONCE)
def a_renamed_string_stays_compressed(context):
    with context.serve(**MEMORY, eviction="noeviction") as server, Connection(server.port, 60) as link:
        pipe(link, "one", FILLING)
        wait_for_compression(link)
        count, numbers = info(link, "compressed_keys"), FILLING[:1_000]
        # Nothing is compressed within a transaction.
        pipe_commands(link, [("MULTI",), *(("RENAME", f"page:{number}", f"next:{number}") for number in numbers), ("INFO",)])
        left = int(link.ok("EXEC")[-1].split(b"\ncompressed_keys:")[1].split()[0])
        require(left >= count, f"{left} of {count} strings are compressed")
        require_all(link, "one", numbers, "next")


@check(timeout=60, **ONCE)
def a_full_server_renames_compressed_strings(context):
    with context.serve(max_memory="32MiB", compression=None, eviction="noeviction") as server, Connection(server.port, 60) as link:
        numbers = range(20_000)
        pipe(link, "one", numbers)
        wait_for_compression(link)
        frames(link, (("SET", f"noise:{number}", value("noise", number, 20_000)) for number in range(1_700)))
        pipe_commands(link, [("MULTI",), *(("RENAME", f"page:{number}", f"next:{number}") for number in numbers[:3_000])])
        replies = link.ok("EXEC")
        require(replies.count(b"OK") == 3_000, f"{replies.count(b'OK')} of 3000 keys were renamed")
        require_all(link, "one", numbers[:3_000], "next")


@check(timeout=120, **ONCE)
def after_a_restart_with_less_memory(context):
    for eviction in ("lru", "noeviction"):
        with tempfile.TemporaryDirectory() as folder:
            with context.serve(max_memory="256MiB", snapshot_dir=folder) as server, Connection(server.port, 60) as link:
                pipe(link, "one", MANY)
                link.ok("SAVE")
            with context.serve(**MEMORY, snapshot_dir=folder, eviction=eviction) as server, Connection(server.port, 60) as link:
                wait_until(lambda: not info(link, "loading"), 30, "it has loaded")
                require(link.ok("DBSIZE") == len(MANY), f"{eviction}: {link.ok('DBSIZE')} keys are left")
                require_all(link, "one", MANY[::9])


@check(timeout=120, **ONCE)
def through_many_connections(context):
    def load(start):
        with Connection(server.port, 60) as own:
            pipe(own, "one", MANY[start::30])

    with context.serve(max_memory="96MiB", compression=None) as server, Connection(server.port) as link, ThreadPoolExecutor(30) as pool:
        list(pool.map(load, range(30)))
        require(link.ok("DBSIZE") == len(MANY), f"{link.ok('DBSIZE')} keys are left")


@check(timeout=120, **ONCE)
def within_one_script(context):
    script = "for n = 0, ARGV[1] - 1 do redis.call('SET', 'page:' .. n, ARGV[2 + n % 500]) end"
    for eviction in ("lru", "noeviction"):
        with context.serve(**MEMORY, eviction=eviction) as server, Connection(server.port, 60) as link:
            link.ok("EVAL", script, 0, len(MANY), *(value("one", number) for number in range(500)))
            require(link.ok("DBSIZE") == len(MANY), f"{eviction}: {link.ok('DBSIZE')} keys are left")
            require_all(link, "one", range(500))


@check(timeout=120, shards=(1, 2), dispatch=("borrow",), only="fulmar")
def a_large_write_starts_compression_before_memory_is_short(context):
    pairs = [word for number in range(5_000, 7_300) for word in (f"page:{number}", value("one", number))]
    for command in ("MSET", *pairs), ("SET", "page:long", "v" * 5_000_000), ("RPUSH", "page:list", *pairs):
        with context.serve(max_memory="256MiB", compression=None, shares="pages PREFIX page: MAX 14mb POLICY noeviction") as server, \
                Connection(server.port, 60) as link:
            pipe(link, "one", range(4_300))
            # A tick finds that there is no need to compress.
            time.sleep(0.3)
            link.ok(*command)
