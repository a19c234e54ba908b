"""Network faults: nodes in network namespaces of their own, and rules that drop packets.

`Network` moves this process into a fresh network and mount namespace, which is invisible from outside and
disappears with its last process, however that exits. It contains a bridge, used by this process and the
clients it starts, and one namespace per node, attached by a veth pair. The addresses exist in these
namespaces only.

    this process, 10.213.0.254 --- bridge --- veth --- [node 0, 10.213.0.1]
                                         \\-- veth --- [node 1, 10.213.0.2] ...

A fault is a rule of `nft` in the receiving node's namespace, so it is silent, as a broken switch
is: no reset, no ICMP. Make the network before any thread starts: threads keep their namespace.
"""

import os
import shutil
import subprocess

from harness import LIBC, CheckFailed, Skip, require

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
MS_REC, MS_PRIVATE = 0x4000, 0x40000
SUBNET = "10.213.0"
HERE = f"{SUBNET}.254"
NODES_MAX = 64


def run(*command, stdin=None):
    """Runs a command that must succeed; returns its stdout."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=20)
    require(done.returncode == 0, f"{' '.join(command)}: {done.stderr.strip()}\n{stdin or ''}")
    return done.stdout


class Network:
    """The bridge, the nodes' namespaces and the faults between them."""

    def __init__(self):
        for tool in ("ip", "nft"):
            if not shutil.which(tool):
                raise Skip(f"{tool} is not installed (Debian: iproute2, nftables)")
        if os.geteuid() != 0:
            raise Skip("network namespaces need root")
        if LIBC.unshare(CLONE_NEWNET | CLONE_NEWNS) != 0:
            raise Skip("network namespaces are not permitted here")
        self.count = 0
        # Active faults: receiver -> {sender: probability of packet loss}.
        self.losses = {}
        try:
            require(LIBC.mount(b"none", b"/", None, MS_REC | MS_PRIVATE, None) == 0, "mount /")
            os.makedirs("/run/netns", exist_ok=True)
            require(LIBC.mount(b"tmpfs", b"/run/netns", b"tmpfs", 0, None) == 0, "mount netns")
            run("ip", "link", "set", "lo", "up")
            run("ip", "link", "add", "bridge0", "type", "bridge")
            run("ip", "addr", "add", f"{HERE}/24", "dev", "bridge0")
            run("ip", "link", "set", "bridge0", "up")
            self.wrapper(self.add())
            self._apply(0, {HERE: 0.5, None: 0.5})
            self._apply(0, {})
        except Exception as error:
            raise Skip(f"no network of namespaces here: {error}") from None
        self.count = 0

    def add(self):
        """Adds a namespace for one more node; returns its number."""
        number, self.count = self.count, self.count + 1
        require(number < NODES_MAX, "too many nodes")
        name = f"node{number}"
        if not os.path.exists(f"/run/netns/{name}"):
            run("ip", "netns", "add", name)
            run("ip", "link", "add", f"veth{number}", "type", "veth", "peer", "name", "eth0",
                "netns", name)
            run("ip", "link", "set", f"veth{number}", "master", "bridge0", "up")
            run("ip", "-n", name, "addr", "add", f"{self.address(number)}/24", "dev", "eth0")
            for link in ("lo", "eth0"):
                run("ip", "-n", name, "link", "set", link, "up")
        return number

    @staticmethod
    def address(number):
        """The node's address."""
        return f"{SUBNET}.{number + 1}"

    @staticmethod
    def wrapper(number):
        """The prefix that runs a command in the node's namespace (it execs, so the pid stays the same)."""
        return ["ip", "netns", "exec", f"node{number}"]

    def lose(self, sender, receiver, chance=1.0):
        """Drops packets from `sender` to `receiver` with probability `chance`; 0 repairs the link.

        A `sender` of None means all senders, clients included.
        """
        losses = self.losses.setdefault(receiver, {})
        losses.pop(sender, None)
        if chance > 0:
            losses[sender] = chance
        self._apply(receiver, {None if number is None else self.address(number): chance
                               for number, chance in losses.items()})

    def block_tcp(self, sender, receiver):
        """Drops only TCP from `sender` to `receiver`, as a firewall may. Replaces the receiver's other faults."""
        self.losses[receiver] = {}
        self._apply(receiver, {f"{self.address(sender)} ip protocol tcp": 1})

    def close_port(self, receiver, port):
        """Drops TCP from all nodes to a port of `receiver`. Replaces its other faults."""
        self.losses[receiver] = {}
        self._apply(receiver, {f"{self.address(sender)} tcp dport {port}": 1 for sender in range(self.count)})

    def refuse_from(self, sender, nodes):
        """Drops TCP from `sender` to the cluster ports of `nodes`. Replaces their other faults."""
        for node in nodes:
            self.losses[node.index] = {}
            self._apply(node.index, {f"{self.address(sender)} tcp dport {node.cluster_port}": 1})

    def slow_down(self, sender, rate):
        """Limits all that `sender` sends to a rate such as `50mbit`."""
        try:
            run(*self.wrapper(sender), "tc", "qdisc", "replace", "dev", "eth0", "root", "tbf", "rate", rate,
                "burst", "256k", "latency", "30ms")
        except CheckFailed as error:
            raise Skip(f"no traffic shaping here: {error}") from None

    def _apply(self, receiver, losses):
        """Atomically replaces the rules in the receiver's namespace."""
        rules = ["table inet faults", "delete table inet faults", "table inet faults {",
                 "chain input {", "type filter hook input priority 0"]
        for address, chance in losses.items():
            source = f"ip saddr {address}" if address else 'iifname "eth0"'
            dice = "" if chance >= 1 else f"numgen random mod 1000 < {round(chance * 1000)}"
            rules.append(f"{source} {dice} drop")
        run(*self.wrapper(receiver), "nft", "-f", "-", stdin="\n".join([*rules, "}", "}", ""]))

    def cut_off(self, number):
        """Isolates a node: drops all packets to it, and its packets to the other nodes."""
        self.lose(None, number)
        for other in range(self.count):
            if other != number:
                self.lose(number, other)

    def partition(self, *sides):
        """Drops all packets between different sides; this process still reaches every node."""
        for side in sides:
            for other in sides:
                if side is not other:
                    for receiver in side:
                        for sender in other:
                            self.lose(sender, receiver)

    def shake(self, chance):
        """Each packet between nodes is lost with this chance (clients' are not)."""
        for receiver in range(self.count):
            for sender in range(self.count):
                if sender != receiver:
                    self.lose(sender, receiver, chance)

    def heal(self):
        """Removes all faults."""
        for receiver in list(self.losses):
            self.losses[receiver] = {}
            self._apply(receiver, {})
