"""Random commands to Fulmar and to memcached, whose replies must be the same bytes.

Two kinds of numbers can't be. Versions must correspond one to one, and times to live may differ by the second in which
memcached counts. Counters keep their length, since memcached pads one that shrinks with spaces.
"""

import base64
import collections
import random
import re
import struct
import time

from checks import check
from harness import require
from memcached.wire import ONCE, Link, packet, referee, serve, three_nodes

NUMBERS = re.compile(rb"(?m)(?<= c)(\d+)|(?<= t)(\d+)|(?<=^VALUE )(\S+ \d+ \d+ )(\d+)")
MALFORMED = [
    b"", b" ", b"bogus", b"GET a", b"get", b"gets  ", b"gat", b"gat x a", b"gat 5", b"set a", b"set a 0 0", b"set a x 0 1",
    b"set a 0 x 1", b"set a 0 0 -1", b"set a 0 0 1 2 3 4", b"cas a 0 0 1", b"cas a 0 0 1 x", b"incr a", b"incr a x",
    b"incr a -1", b"decr a 99999999999999999999", b"incr a x noreply", b"touch a", b"touch a x", b"delete", b"delete a 1",
    b"delete a 0 0", b"delete a b c d", b"verbosity", b"verbosity 0", b"verbosity 0 noreply", b"flush_all x", b"stats bogus",
    b"mg", b"mg a !", b"mg a v v", b"mg a Tx", b"mg a Nx", b"mg a O" + b"o" * 33, b"mg !!! b", b"ms", b"ms a", b"ms a x",
    b"ms a 1 MX\r\nx", b"ms a 1 Fx\r\nx", b"ms a 1 MSS\r\nx", b"ms a 1 Cx\r\nx", b"ms a 1\r\nxyz", b"set a 0 0 1\r\nxyz",
    b"md", b"md a !", b"md a Cx", b"ma", b"ma a Dx", b"ma a MX", b"ma a Jx", b"me", b"mx a",
    *(verb + b" " + b"k" * 251 + rest for verb, rest in
      [(b"delete", b""), (b"touch", b" 1"), (b"incr", b" 1"), (b"mg", b" v"), (b"md", b""), (b"ma", b"")]),
]


class Commands:
    """Each command is made for both sides at once, since their versions differ."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.later = int(time.time()) + 50_000
        self.ours, self.theirs = {0: 0}, {0: 0}
        self.seen = collections.defaultdict(list)

    def pick(self, *choices):
        return self.random.choice(choices)

    def key(self):
        number = self.random.randrange(12)
        return self.pick(b"word%d", b"word%d", b"count%d", b"word%d".ljust(249, b"k"), b"w\xc3\xb6rd%d") % number

    def value(self, key):
        if key.startswith(b"count"):
            return b"%d" % self.random.randrange(3 * 10**11, 7 * 10**11)
        length = self.pick(1, 9, 70, 1_000) if self.random.randrange(200) else self.pick(1_025, 20_000, 70_000)
        return self.pick(b"", b"v\r\nEND\r\n", *[b"v" + self.random.randbytes(length // 2).hex().encode()] * 8)

    def ttl(self):
        return self.pick(0, 0, 1_000, 5_000, 2_592_000, self.later)

    def any_ttl(self):
        return self.ttl() if self.random.randrange(12) else self.pick(-1, 2_592_001)

    def client_flags(self):
        return self.pick(0, 0, 1, 65_536, 2**32 - 1)

    def version(self, key):
        """Most often the last that was seen of this key."""
        theirs = self.pick(*self.seen[key][-1:] * 3, *self.seen[key][-3:], 1)
        return self.ours.get(theirs, theirs), theirs

    def text(self, key):
        quiet, value, version = self.pick(b"", b"", b"", b" noreply"), self.value(key), self.version(key)
        stores = [b"set", b"add", b"replace", b"cas"] + ([] if key.startswith(b"count") else [b"append", b"prepend"])
        keys = b" ".join([key] + [self.key() for _ in range(self.pick(0, 0, 1, 15))])
        verb = self.pick(*stores, b"set", b"get", b"gets", b"gets", b"gat", b"gats", b"touch", b"incr", b"decr", b"delete")
        if verb in stores:
            head = b"%s %s %d %d %d" % (verb, key, self.client_flags(), self.any_ttl(), len(value))
            return [b"%s%s%s\r\n%s\r\n" % (head, b" %d" % own * (verb == b"cas"), quiet, value) for own in version]
        rest = {
            b"get": keys, b"gets": keys, b"gat": b"%d %s" % (self.ttl(), keys), b"gats": b"%d %s" % (self.ttl(), keys),
            b"touch": b"%s %d%s" % (key, self.any_ttl(), quiet), b"delete": key + self.pick(b"", b" 0") + quiet,
        }.get(verb, b"%s %d%s" % (key, self.random.randrange(1_000), quiet))
        return [b"%s %s\r\n" % (verb, rest)] * 2

    def meta(self, key):
        verb, value, version = self.pick(b"mg", b"mg", b"ms", b"ms", b"md", b"ma"), self.value(key), self.version(key)
        ttl, creates = b"T%d" % self.ttl(), b"N%d" % self.ttl()
        modes = b"SER" if key.startswith(b"count") else b"SERAP"
        choices = {
            b"mg": [b"v", b"c", b"f", b"s", b"t", b"u", ttl, creates, b"R%d" % self.pick(3_000, 100_000)],
            b"ms": [b"c", b"C", b"I", ttl, b"F%d" % self.client_flags(), b"M%c" % self.pick(*modes)],
            b"md": [b"C", b"I", ttl],
            b"ma": [b"v", b"c", b"t", b"C", creates, b"D%d" % self.random.randrange(1_000), b"M%c" % self.pick(*b"I+D-")],
        }[verb] + [b"k", b"q", b"O%d" % self.random.randrange(100)]
        flags = self.random.sample(choices, self.random.randrange(len(choices)))
        if key.startswith(b"count") and verb != b"ma":
            # Whether memcached's `incr` keeps a mark depends on the replies that it has yet to send.
            flags = [flag for flag in flags if flag[:1] not in b"INR"]
        if verb == b"ma":
            flags = [flag for flag in flags if key.startswith(b"count") or flag != creates] + [b"J500000000000"]
        if {b"t", ttl, creates} <= set(flags):
            # Between the two, memcached shows a time that the item never has.
            flags.append(flags.pop(flags.index(b"t")))
        if not self.random.randrange(10):
            # memcached remembers how a key was written, so these are keys of their own. N, MA and MP make it forget.
            is_counter = key.startswith(b"count")
            key, flags = base64.b64encode(key[:20] + b" \n\0"), [*flags, b"b"]
            flags = [flag for flag in flags if flag not in (b"C", b"I", b"MA", b"MP", creates)]
            if verb == b"mg" and is_counter:
                # So does `ma`, while memcached holds the item for a reply.
                flags = [flag for flag in flags if flag != b"k"]
        head, tail = ([verb, key, b"%d" % len(value)], value + b"\r\n") if verb == b"ms" else ([verb, key], b"")
        return [b" ".join(head + [b"C%d" % own if flag == b"C" else flag for flag in flags]) + b"\r\n" + tail for own in version]

    def rare(self, key):
        """Errors, and commands that leave nothing behind."""
        number, delta = self.pick(0, 9, 2**63, 2**64 - 1), self.pick(0, 1, 10, 2**64 - 1)
        extreme = b"set x 0 0 %d\r\n%d\r\n%s x %d\r\ndelete x\r\n" % (len(str(number)), number, self.pick(b"incr", b"decr"), delta)
        padded = b"set x 0 0 20002\r\n5 %s\r\nincr x 1\r\ndelete x\r\n" % (b"x" * 20_000)
        first_read = b"ms x 1\r\nx\r\nmg x h u\r\nmg x h\r\nmg x h\r\nmd x\r\n"
        # As with marks, memcached loses this time to live if it has yet to send the value.
        touch = b"ms x 1\r\n1\r\nma x T%d t v\r\nmg x t\r\nmd x\r\n" % self.ttl()
        flush = [b"flush_all\r\n", b"flush_all 0 noreply\r\n"] * (not self.random.randrange(5))
        return [self.pick(extreme, padded, first_read, touch, *flush, *[self.pick(*MALFORMED) + b"\r\n"] * 8)] * 2

    def binary(self, key):
        extends = [] if key.startswith(b"count") else [0x0E, 0x0F, 0x19, 0x1A]
        gets, touches, stores = [0x00, 0x09, 0x0C, 0x0D], [0x1C, 0x1D, 0x1E, 0x23, 0x24], [0x01, 0x02, 0x03, 0x11, 0x12, 0x13]
        counts = [0x05, 0x06, 0x15, 0x16]
        opcode = self.pick(*gets, *gets, *touches, *stores, *extends, *counts, 0x04, 0x14, 0x0A, 0x55)
        extras, value, version = b"", b"", self.pick((0, 0), (0, 0), self.version(key))
        if opcode in stores:
            extras, value = struct.pack(">II", self.client_flags(), self.ttl()), self.value(key)
        elif opcode in extends:
            value = self.value(key)
        elif opcode in touches:
            extras = struct.pack(">I", self.ttl())
        elif opcode in counts:
            ttl = self.pick(self.ttl(), 2**32 - 1) if key.startswith(b"count") else 2**32 - 1
            extras = struct.pack(">QQI", self.random.randrange(1_000), 5 * 10**11, ttl)
        opaque = self.random.randrange(2**31)
        return [packet(opcode, key * (opcode not in (0x0A, 0x55)), extras, value, own, opaque) for own in version]

    def corresponds(self, key, ours, theirs):
        if key and theirs and theirs not in self.ours:
            self.seen[key].append(theirs)
        return self.ours.setdefault(theirs, ours) == ours and self.theirs.setdefault(ours, theirs) == theirs

    def is_same_text(self, key, ours, theirs):
        ours, theirs = NUMBERS.split(ours), NUMBERS.split(theirs)
        if len(ours) != len(theirs):
            return False
        for at, (our, their) in enumerate(zip(ours, theirs, strict=True)):
            if at % 5 in (0, 3) or None in (our, their):
                is_same = our == their
            elif at % 5 == 2:
                is_same = abs(int(our) - int(their)) <= 2
            else:
                is_same = self.corresponds(key if at % 5 == 1 else ours[at - 1].split()[0], int(our), int(their))
            if not is_same:
                return False
        return True

    def is_same_binary(self, key, ours, theirs):
        return len(ours) == len(theirs) and all(
            our[:3] + our[4:] == their[:3] + their[4:] and self.corresponds(key, our[3], their[3])
            for our, their in zip(ours, theirs, strict=True))


def compare(context, ports, count):
    commands, history, failures = Commands(context.seed), collections.defaultdict(list), []
    with referee() as port:
        sides = [[(Link(own), Link(own)) for own in ports], [(Link(port), Link(port))]]
        # No item has version 1 from here on.
        sides[1][0][0].text(b"set x 0 0 0\r\n\r\ndelete x\r\n")
        while count > 0 and len(failures) < 5:
            key, is_binary = commands.key(), not commands.random.randrange(3)
            makers = [commands.binary] if is_binary else [commands.text, commands.meta] * 8 + [commands.rare]
            batch = [commands.pick(*makers)(key) for _ in range(commands.pick(1, 1, 2, 12))]
            requests = [b"".join(side) for side in zip(*batch, strict=True)]
            links = [commands.pick(*side)[is_binary] for side in sides]
            send, is_same = (Link.binary, commands.is_same_binary) if is_binary else (Link.text, commands.is_same_text)
            ours, theirs = map(send, links, requests)
            if not is_same(key * (b" b" not in requests[0]), ours, theirs):
                failures.append("\n".join(f"{name:9} {short(what)}" for name, what in [
                    *(("before", one) for one in history[key][-2:]), ("sent", requests[1]), ("fulmar", ours), ("memcached", theirs)]))
                for side in sides:
                    side[0][0].text(b"flush_all\r\n")
            history[key] = [*history[key][-1:], requests[1]]
            count -= len(batch)
    require(not failures, f"seed {context.seed}:\n" + "\n\n".join(failures))


def short(what):
    return re.sub(r"k{20,}|[0-9a-f]{24,}", "~", repr(what))


@check(timeout=120, **ONCE)
def one_server(context):
    with serve(context) as server:
        compare(context, [server.memcached_port], 100_000)


@check(timeout=120, **ONCE)
def any_of_three_nodes(context):
    """Without copies of hot keys, which may be stale."""
    with three_nodes(context) as cluster:
        compare(context, [node.memcached_port for node in cluster.nodes], 100_000 if context.long else 10_000)
