"""A memcached client that shows the bytes, and servers for it."""

import contextlib
import shutil
import socket
import struct

from cluster import Cluster
from harness import Server, Skip, free_port, require, wait_until

ONCE = {"shards": (2,), "dispatch": ("borrow",), "only": "fulmar"}
HEADER = struct.Struct(">BBHBBHIIQ")
NO_OPERATION = 0x0A
LAST = 0xFFFFFFFF


def packet(opcode, key=b"", extras=b"", value=b"", version=0, opaque=0):
    body = extras + key + value
    return HEADER.pack(0x80, opcode, len(key), len(extras), 0, 0, len(body), opaque, version) + body


class Link(contextlib.AbstractContextManager):
    """One connection, to a port or over a socket. It speaks either text or binary."""

    def __init__(self, where):
        self.socket = socket.create_connection(("127.0.0.1", where), 20) if isinstance(where, int) else where
        self.file = self.socket.makefile("rb")

    def __exit__(self, *_):
        self.file.close()
        self.socket.close()

    def line(self, request):
        """The first line of the reply."""
        self.socket.sendall(request)
        return self.file.readline()

    def text(self, requests):
        """All replies to these lines."""
        self.socket.sendall(requests + b"mn\r\n")
        replies = bytearray()
        while not replies.endswith(b"MN\r\n"):
            require(more := self.file.read1(1 << 20), f"closed after {bytes(replies[-200:])}")
            replies += more
        return bytes(replies[:-4])

    def response(self):
        """(opcode, status, opaque, version, extras, key, value)"""
        require(len(header := self.file.read(HEADER.size)) == HEADER.size, "closed")
        magic, opcode, key, extras, kind, status, length, opaque, version = HEADER.unpack(header)
        require((magic, kind) == (0x81, 0), f"no response: {header}")
        body = self.file.read(length)
        return opcode, status, opaque, version, body[:extras], body[extras:extras + key], body[extras + key:]

    def binary(self, packets):
        """All responses to these packets."""
        self.socket.sendall(packets + packet(NO_OPERATION, opaque=LAST))
        responses = []
        while (response := self.response())[2] != LAST:
            responses.append(response)
        return responses

    def expect(self, requests, want):
        got = self.text(requests)
        require(got == want, f"{requests[:200]}: {got[:200]} instead of {want[:200]}")

    def version_of(self, key):
        return int(self.text(b"mg %s c\r\n" % key).split(b" c")[1].split()[0])


@contextlib.contextmanager
def serve(context, **options):
    """A server with a `memcached_port`."""
    port = free_port()
    with context.serve(memcached_port=port, **options) as server:
        server.memcached_port = port
        yield server


@contextlib.contextmanager
def three_nodes(context, with_snapshots=False, **flags):
    """A cluster whose nodes have a `memcached_port`."""
    with Cluster(context, 3, start=False, **flags) as cluster:
        for node in cluster.nodes:
            node.memcached_port = node.flags["memcached_port"] = node.port + 5
            node.flags["snapshot_dir"] = f"{node.directory}/snapshots" if with_snapshots else None
        cluster.start()
        yield cluster


@contextlib.contextmanager
def referee():
    """The port of a real memcached."""
    if not shutil.which("memcached"):
        raise Skip("no memcached")
    port = free_port()
    server = Server.spawn(["memcached", "-u", "nobody", "-l", "127.0.0.1", "-p", str(port), "-t", "1", "-m", "256"])
    try:
        wait_until(lambda: server._accepts(port), 15, "memcached listens")
        yield port
    finally:
        server.kill()
