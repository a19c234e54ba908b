"""No client can tell that a value is compressed."""

import time
import urllib.request

import random_commands
from checks import check
from compressed.values import FILLING, MEMORY, ONCE, info, value, wait_for_compression, write
from harness import free_port, require, status_field, wait_until
from keeping.data import frames, send_all
from pymemcache.client.base import Client
from resp import Connection, encode

LENGTHS = (128, 300, 1_024, 2_000, 4_070, 4_090, 9_000, 16_384)
MORE = [("DUMP",), ("RENAME", "a"), ("OBJECT", "ENCODING"), ("PFADD", "x"), ("PFCOUNT",), ("LPUSH", "x"), ("HGETALL",),
        ("EVAL", "return redis.sha1hex(redis.call('get', KEYS[1]) or '')", 1)]


def wait_for_keys(link, lengths):
    deadline = time.monotonic() + 30
    while plain := {key: (used, length) for key, length in lengths.items() if (used := link.ok("MEMORY", "USAGE", key)) >= length}:
        require(time.monotonic() < deadline, f"not compressed within 30 s, with their memory and length: {plain}")
        time.sleep(0.01)


@check(timeout=120, **ONCE)
def commands_agree_with_redis(context):
    """Each burst begins with compressed keys. The keys that make the memory short change their kind halfway."""
    generator, kind, rounds = random_commands.Generator(context.seed), "one", 600 if context.long else 24
    with (context.serve(**MEMORY, hot_key_rps=0) as server, context.serve_referee() as referee, Connection(server.port) as link,
          Connection(referee.port) as other, Connection(server.port) as filler):
        other.ok("CONFIG", "SET", "rdbcompression", "no")
        filler.ok("SELECT", 9)
        for number in range(rounds):
            if number % (rounds // 2) == 0:
                # If a lesson drew one of the old values, these keys would rightly keep the old dictionary.
                for side in (link, other):
                    frames(side, [("DISCARD",), *(one for index in (0, 1, 2, 15) for one in (("SELECT", index), ("DEL", *random_commands.KEYS)))])
                write(filler, kind := f"kind {number}", FILLING)
                wait_for_compression(filler)
            lengths = {key: generator.one(LENGTHS) for key in random_commands.KEYS}
            for side in (link, other):
                frames(side, [("DISCARD",), ("UNWATCH",), ("SELECT", 0), *(("SET", key, value(kind, number, n)) for key, n in lengths.items())])
            wait_for_keys(link, lengths)
            name, *rest = generator.one(MORE)
            burst = [([name, *rest, generator.key()] if name in ("OBJECT", "EVAL") else [name, generator.key(), *rest], "exact")]
            burst += [one for one in (generator.command() for _ in range(40)) if one[0][0] not in (b"FLUSHALL", b"LCS")]
            queued = []
            for (command, how), want, got in zip(burst, *(frames(side, (one[0] for one in burst)) for side in (other, link)), strict=True):
                queued += [how] * (want == b"+QUEUED\r\n")
                # A payload ends with its version, and a checksum of that.
                end = -12 if command[0] == "DUMP" else None
                require(random_commands.same(want[:end], got[:end], how, queued), f"{str(command)[:99]}: {got[:99]}, not {want[:99]}, {info(filler, 'evicted_keys')} evictions")


@check(timeout=90, **ONCE)
def compressing_is_no_write(context):
    port, texts = free_port(), {f"text{length}": value("one", 1, length) for length in LENGTHS}
    with context.serve(**MEMORY | {"compression": "off"}, memcached_port=port) as server, Connection(server.port) as link:
        memcached = Client(("127.0.0.1", port), default_noreply=False)

        def seen():
            pages = [urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/{key}") for key in texts]
            return ([(page.read(), page.headers["ETag"]) for page in pages], memcached.gets_many(list(texts)),
                    [memcached.raw_command(f"mg {key} s f c") for key in texts], frames(link, (("DUMP", key) for key in texts)))

        memcached.set_many(texts, flags=7)
        write(link, "one", FILLING)
        before = seen(), info(link, "rdb_changes_since_last_save")
        with Connection(server.port) as watcher:
            send_all(watcher, [("HELLO", 3), ("CONFIG", "SET", "notify-keyspace-events", "KEA"), ("PSUBSCRIBE", "*"),
                               ("CLIENT", "TRACKING", "ON", "BCAST"), ("WATCH", *texts)])
            require(info(link, "compressed_keys") == 0, "it compresses though that is off")
            link.ok("CONFIG", "SET", "compression", "auto")
            wait_for_compression(link)
            wait_for_keys(link, {key: len(text) for key, text in texts.items()})
            require((seen(), info(link, "rdb_changes_since_last_save")) == before, "something has changed")
            require(frames(watcher, [("MULTI",), ("EXEC",)]) == [b"+OK\r\n", b"*0\r\n"], "the watcher has noticed")
        for key, text in texts.items():
            require(memcached.prepend(key, b"<") and memcached.append(key, b">") and memcached.get(key) == b"<%b>" % text, key)


@check(timeout=90, **ONCE)
def a_reply_of_twice_the_memory(context):
    """Its values are decompressed as they are sent, even if they were flushed meanwhile."""
    count = 64_000
    with context.serve(**MEMORY) as server, Connection(server.port, 60) as link:
        write(link, "one", range(count))
        link.send(encode("MULTI") + encode("MGET", *(f"page:{number}" for number in range(count))) + encode("FLUSHALL") + encode("EXEC"))
        require([link.reply() for _ in range(4)][3][0] == [value("one", number) for number in range(count)], "values are missing")
        require(status_field(server.pid, "VmHWM") < (48 << 20) + server.base_bytes, "memory above the limit")
        wait_until(lambda: info(link, "compression_dictionaries") + info(link, "used_memory_compression") == 0, 15, "the dictionaries go")
