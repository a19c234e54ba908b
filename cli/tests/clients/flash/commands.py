"""No client can tell that a value is on flash."""

import json
import re
import time
import urllib.request
from itertools import product

from checks import check
from flash.cold import (
    COUNT,
    MEMORY,
    ONCE,
    existing,
    flash_flags,
    info,
    present,
    push_out,
    value,
    wait_for,
    write,
)
from harness import free_port, require, status_field, wait_until
from keeping.data import frames, send_all
from pymemcache.client.base import Client
from resp import Connection, bulk

DIGEST = "return redis.sha1hex(redis.call('get', {}[1]))"
SORTING = "redis.setresp(3) return redis.call('sort', 'list', 'by', 'nosort', 'get', '*')"
SWAPPING = "return redis.call('swapdb', 0, 2)"
# K and L are keys of their own for each line.
LINES = """GET K; GET K; GET K|MGET K L none K|STRLEN K; TYPE K; OBJECT ENCODING K; EXISTS K|GETRANGE K 100 -100|APPEND K x|SETRANGE K 700 x
GETDEL K|GETEX K EX 900|GETSET K x|SET K x GET|SET K x NX|SET K x XX KEEPTTL|MSETNX K x L y|INCR K|INCRBYFLOAT K 1|EXPIRE K 900; PERSIST K
RENAME K L|RENAMENX K L|COPY K L REPLACE|MOVE K 1; SELECT 1; GET K; SELECT 0|BITCOUNT K|BITPOS K 1|GETBIT K 99|SETBIT K 99 1|BITOP XOR K K L
BITFIELD K INCRBY u8 8 1|PFADD K x|PFCOUNT K L|LPUSH K x|HGETALL K|SUNIONSTORE K none|DEL K|EVAL DECLARED 1 K|EVAL UNDECLARED 0 K
WATCH K; MULTI; APPEND K x; GET L; EXEC|MULTI; EVAL UNDECLARED 0 K; GET L; EXEC|SELECT 2; MULTI; SELECT 0; GET K; EXEC
MULTI; EVAL UNDECLARED 0 K; SELECT 0; EVAL UNDECLARED 0 L; CLIENT SETNAME K; EXEC; CLIENT GETNAME
DEL list; RPUSH list K L; EVAL SORTING 0|DEL list; RPUSH list K; MULTI; SORT list BY nosort GET *; SELECT 0; GET L; EXEC
DEL list; RPUSH list K L; SORT list BY nosort GET *|DEL list; RPUSH list K L; MULTI; SORT list BY nosort GET *; EXEC""".replace("\n", "|").split("|")
LENGTHS = (512, 4_070, 20_000)
# These commands meet their strings only in the middle of a transaction.
LATE_LINES = [f"SELECT 2; MULTI; EVAL SWAPPING 0; {line}; EXEC; SWAPDB 0 2; SELECT 0" for line in (*LINES, "COPY K L DB 1") if "MULTI" not in line]


def cases():
    for number, (line, length) in enumerate([*product(LINES, LENGTHS), *product(LATE_LINES, [600])]):
        words = {"K": f"k{number}", "L": f"l{number}", "DECLARED": DIGEST.format("KEYS"), "UNDECLARED": DIGEST.format("ARGV"), "SORTING": SORTING,
                 "SWAPPING": SWAPPING}
        pairs = {words["K"]: value(number, length), words["L"]: value(number + 1, length)}
        yield pairs, [[words.get(word, word) for word in command.split()] for command in f"{line}; MGET K L".split(";")]


@check(timeout=90, shards=(2,), only="fulmar")
def agree_with_redis(context):
    with (flash_flags() as flags, context.serve(**flags) as server, context.serve_referee() as referee, Connection(server.port) as link,
          Connection(referee.port) as other):
        for side in (link, other):
            send_all(side, (("SET", *pair) for pairs, _ in cases() for pair in pairs.items()))
        write(link, range(600))
        push_out(link)
        for pairs, commands in cases():
            if link.ok("EXISTS", *pairs) == 2:
                for command, want, got in zip(commands, frames(other, commands), frames(link, commands), strict=True):
                    require(got == want, f"{command} in {commands}: {got[:99]}, not {want[:99]}")
        wait_for(link, "flash_reads", 2 * len(LINES))


@check(timeout=90, **ONCE)
def moving_there_is_no_write(context):
    port, texts = free_port(), {f"text{length}": value(1, length) for length in (*LENGTHS, 100_000)}
    with flash_flags(memcached_port=port) as flags, context.serve(**flags) as server, Connection(server.port) as link, Connection(server.port) as watcher:
        memcached = Client(("127.0.0.1", port), default_noreply=False)
        memcached.set_many(texts, flags=7)

        def by_http():
            return [(page.read(), page.headers["ETag"]) for page in (urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/{key}") for key in texts)]

        readers = [by_http, lambda: memcached.gets_many(list(texts)), lambda: frames(link, (("DUMP", key) for key in texts))]
        before = [read() for read in readers]
        send_all(watcher, [("HELLO", 3), ("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "text"), ("WATCH", *texts)])
        for read, expected in zip(readers, before, strict=True):
            push_out(link)
            require(read() == expected, "a value or its version has changed")
        wait_for(link, "flash_hits", 2 * len(texts))
        require(frames(watcher, [("MULTI",), ("EXEC",)]) == [b"+OK\r\n", b"*0\r\n"], "the watcher has noticed")
        require(all(memcached.prepend(key, b"<") and memcached.get(key) == b"<" + text for key, text in texts.items()), "a value is wrong")


@check(timeout=90, **ONCE)
def only_what_is_needed_is_read(context):
    with flash_flags() as flags, context.serve(**flags) as server, Connection(server.port) as link:
        write(link, range(COUNT))
        keys = [f"cold:{number}" for number in existing(link, range(COUNT))]
        unread = [("STRLEN",), ("TTL",), ("EXPIRE", 900), ("TYPE",), ("SET", "x", "NX"), ("SET", "x"), ("DEL",)]
        send_all(link, ((name, key, *rest) for key, (name, *rest) in zip(keys, unread * 20, strict=False)))
        time.sleep(0.3)
        require(info(link, "flash_reads") == 0, "values were read")
        numbers = existing(link, range(1_000, COUNT))
        require(link.ok("MGET", *(f"cold:{number}" for number in numbers[:200])) == [value(number) for number in numbers[:200]], "MGET is wrong")
        require(frames(link, [("MULTI",), ("MGET", *keys), ("EXEC",)])[2].startswith(b"-OOM"), "more than the memory was read at once")
        require(present(link, numbers) == numbers, "values are missing")
        require(status_field(server.pid, "VmHWM") < MEMORY + server.base_bytes, "memory above the limit")
        tiers = json.load(urllib.request.urlopen(f"http://127.0.0.1:{server.http_port}/-/overview"))["tiers"]
        require([tier["name"] for tier in tiers if tier["keys"] and tier["hits"] and tier["written_bytes"] > MEMORY] == ["memory", "flash"], f"the page shows {tiers}")


@check(timeout=90, **ONCE)
def protected_keys_come_back(context):
    with flash_flags(eviction="volatile-lru") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        link.ok("SET", "lasting", value(0))
        write(link, range(300), "EX", 900)
        push_out(link)
        first, *rest = existing(link, range(300))
        link.ok("PERSIST", f"cold:{first}")
        require(all(link.ok("MEMORY", "USAGE", key) > 1_000 for key in ("lasting", f"cold:{first}")), "a key without a TTL is on flash")
        wait_for(link, "flash_items", 100)
        link.ok("SHARE", "SET", "kept", "PREFIX", "cold:", "MIN", "50%", "POLICY", "noeviction")
        wait_until(lambda: info(link, "flash_items") == 0, 15, "they are in memory")
        require(present(link, rest) == rest, "values are missing")


@check(timeout=90, **ONCE)
def protected_keys_without_room_are_not_overwritten(context):
    with flash_flags(flash_size="16MiB") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        write(link, range(1_000))
        push_out(link)
        link.ok("SHARE", "SET", "kept", "PREFIX", "cold:", "MAX", "2mb", "POLICY", "noeviction")
        kept = existing(link, range(1_000))
        send_all(link, [("SET", f"other:{number}", value(number)) for number in range(COUNT)])
        require(present(link, kept) == kept, "values are missing")
        wait_for(link, "flash_written_bytes", 32 << 20)


@check(timeout=60, **ONCE)
def the_lowest_memory_limit_has_room_beside_the_write_buffers(context):
    with flash_flags(max_memory="1GiB") as flags, context.serve(**flags) as server, Connection(server.port) as link:
        refusal = frames(link, [("CONFIG", "SET", "maxmemory", 1)])[0]
        link.ok("CONFIG", "SET", "maxmemory", re.search(rb"at least (\d+)", refusal)[1])
        write(link, range(100))
        require(len(present(link, range(100))) == 100, "values are missing")


@check(timeout=90, **ONCE)
def a_transaction_frees_what_it_has_read(context):
    with flash_flags() as flags, context.serve(**flags) as server, Connection(server.port) as link:
        write(link, range(COUNT))
        first = existing(link, range(COUNT))[0]
        script = "for i = 0, 3000 do redis.call('get', 'cold:' .. i) end return 1"
        reply = frames(link, [("MULTI",), ("EVAL", script, 0), ("GET", f"cold:{first}"), ("EXEC",)])[-1]
        require(reply == b"*2\r\n:1\r\n" + bulk(value(first)), f"the reply is {reply[:99]}")
        existing(link, range(COUNT))
