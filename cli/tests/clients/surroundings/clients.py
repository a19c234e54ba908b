"""Stand-ins for the clients of Java, Go and .NET: what each sends unasked, and what its parser demands.

They follow the clients' sources, whose files the docstrings name. Each way to connect is a method of `Client`.
"""

import contextlib
import re

from checks import check
from cluster import SLOTS, fields, slot_of
from harness import CheckFailed, require, wait_until
from redis_py import equal
from resp import Connection, ErrorReply
from sentinel.failover import ONCE, ask, master_of, three_sentinels

KEYS = [f"key:{number}" for number in range(40)]
NODE_LINE = re.compile(r"(\w{40}) [\d.]+:(\d+)@\S+ (myself,)?(master|slave) (\S+) \d+ \d+ \d+ connected((?: [\d-]+)*)")


def record(reply):
    """A map of either protocol, with text in place of bytes."""
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
    return {name.decode(): value.decode() if isinstance(value, bytes) else value for name, value in pairs}


def ports_by_slots(link):
    """Each slot with the ports of its primary and replicas, from CLUSTER SLOTS."""
    for first, last, *nodes in link.ok("CLUSTER", "SLOTS"):
        require(all(2 <= len(node) <= 4 and node[0] for node in nodes), f"the nodes of a range: {nodes}")
        ports = [node[1] for node in nodes]
        yield from ((slot, ports) for slot in range(first, last + 1))


def ports_by_nodes(link):
    """The same from CLUSTER NODES, where a replica belongs to one primary."""
    text = link.ok("CLUSTER", "NODES").decode()
    lines = [NODE_LINE.fullmatch(line) for line in text.splitlines()]
    require(all(lines) and text.count("myself") == 1, f"CLUSTER NODES: {text}")
    for line in lines:
        ports = [int(line[2]), *(int(other[2]) for other in lines if other[5] == line[1])]
        for bounds in (span.split("-") for span in line[6].split()):
            yield from ((slot, ports) for slot in range(int(bounds[0]), int(bounds[-1]) + 1))


class Client(contextlib.ExitStack):
    """What all have in common. It closes its connections at the end."""

    name = None
    greeting = ()
    # What it asks a Sentinel besides the master's address, and how it listens there.
    questions = ()
    subscription = "SUBSCRIBE +switch-master"
    slot_map = staticmethod(ports_by_slots)

    def connect(self, port, mode, role="master"):
        link = self.enter_context(Connection(port))
        for command in self.greeting:
            link.ok(*command.split())
        if self.name:
            link.call("CLIENT", "SETINFO", "LIB-NAME", self.name)
        self.inspect(link, mode, role)
        return link

    def inspect(self, link, mode, role):
        """What it finds out about a new connection."""

    def write(self, link, key):
        link.ok("SET", key, key)

    def use(self, key, primary, *replicas):
        self.write(primary, key)
        for link in (primary, *replicas):
            wait_until(lambda link=link: link.ok("GET", key) == key.encode(), 5, "a written key is read")

    def standalone(self, port, mode="standalone"):
        self.use("key", self.connect(port, mode))

    def replicated(self, port, replicas, mode="standalone"):
        self.use("key", self.connect(port, mode), *(self.connect(replica, mode, "slave") for replica in replicas))

    def sentinel(self, port, replicas, mode="standalone"):
        link = self.connect(port, "sentinel", "sentinel")
        _, master = link.ok("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
        for question in self.questions:
            reply = link.ok("SENTINEL", question, "mymaster")
            named = list(map(record, [reply] if question == "MASTER" else reply))
            require(all(isinstance(value, str) for one in named for value in one.values()), f"not all text: {named}")
            ports = [int(one["port"]) for one in named if one["ip"] and not re.search("_down|disconn", one["flags"])]
            if question == "SENTINELS":
                equal(len([self.connect(other, "sentinel", "sentinel") for other in ports]), 2, question)
            else:
                equal(ports, [int(master)] if question == "MASTER" else replicas, question)
        if self.subscription:
            link.ok(*self.subscription.split())
        Client.replicated(self, int(master), replicas, mode)

    def cluster(self, port):
        slots = sorted(self.slot_map(self.connect(port, "cluster")))
        require([slot for slot, _ in slots] == list(range(SLOTS)), "the map has holes or overlaps")
        links = {}
        for key in KEYS:
            ports = slots[slot_of(key)][1]
            require(len(ports) > 1, f"{key} has no replica")
            for new in set(ports) - set(links):
                links[new] = self.connect(new, "cluster", "master" if new == ports[0] else "slave")
                if new != ports[0]:
                    links[new].ok("READONLY")
            self.use(key, *map(links.get, ports))


class Jedis(Client):
    """JedisSentinelPool, JedisClusterInfoCache."""

    name = "jedis"


class Lettuce(Client):
    """RedisHandshake, ReplicaTopologyProvider, RoleParser, SentinelTopologyProvider, NodeTopologyView."""

    name = "Lettuce"
    greeting = ("HELLO 3",)
    questions = ("MASTER", "REPLICAS")
    subscription = "PSUBSCRIBE *"
    slot_map = staticmethod(ports_by_nodes)

    def inspect(self, link, mode, role):
        link.call("CLIENT", "MAINT_NOTIFICATIONS", "on")
        said = link.ok("ROLE")
        equal(said[0].decode(), role, "ROLE")
        if role == "slave":
            info = fields(link.ok("INFO"))
            equal((info.get("master_host"), info.get("master_port")), (said[1].decode(), str(said[2])), "INFO and ROLE")
            require(mode != "cluster" or info.get("master_repl_offset") != "0", "a replica at offset 0 gets no reads")

    def replicated(self, port, replicas):
        """It finds the replicas by itself, and skips a line that has other characters."""
        info = self.connect(port, "standalone").ok("INFO", "replication").decode()
        lines = re.findall(r"(?m)^slave\d+:([A-Za-z0-9,=.:]+)\r$", info)
        equal([int(re.search(r"port=(\d+)", line)[1]) for line in lines], replicas, "replicas in INFO")
        super().replicated(port, replicas)


class NamelessLettuce(Lettuce):
    """A release from before CLIENT SETINFO."""

    name = None


class SpringData(Lettuce):
    """On top of Lettuce: Converters, RedisServer, KeyspaceEventMessageListener."""

    name = "Lettuce(spring-data-redis_v4.1.0)"

    def inspect(self, link, mode, role):
        super().inspect(link, mode, role)
        require(b"\\" not in link.ok("INFO"), "INFO is read as Java's properties, where a backslash escapes")
        if role == "sentinel":
            master, = map(record, link.ok("SENTINEL", "MASTERS"))
            numbers = ("quorum", "num-slaves", "config-epoch", "down-after-milliseconds", "failover-timeout",
                       "parallel-syncs", "last-ok-ping-reply")
            equal([name for name in numbers if not master.get(name, "").isdigit()], [], "missing in SENTINEL MASTERS")
        elif not record(link.ok("CONFIG", "GET", "notify-keyspace-events"))["notify-keyspace-events"]:
            link.ok("CONFIG", "SET", "notify-keyspace-events", "EA")


class Redisson(Client):
    """CommandAsyncService, and the connection managers for Replicated, Sentinel and Cluster."""

    greeting = ("PING",)
    questions = ("SLAVES", "SENTINELS")
    subscription = None
    slot_map = staticmethod(ports_by_nodes)

    def inspect(self, link, mode, role):
        if mode == "standalone":
            equal(fields(link.ok("INFO", "replication"))["role"], role, "role")

    def write(self, link, key):
        """As it takes a lock: a script, and a wait for as many replicas as INFO counts."""
        link.ok("WAIT", 0, 0)
        if isinstance(probe := link.call("WAITAOF", 0, 0, 0), ErrorReply):
            require(probe.startswith("ERR unknown command 'WAITAOF'"), probe)
        info = fields(link.ok("INFO", "all"))
        equal(info.get("aof_enabled", "0"), "0", "aof_enabled")
        link.ok("EVAL", "return redis.call('SET', KEYS[1], KEYS[1])", 1, key)
        count = int(info["connected_slaves"])
        equal(link.ok("WAIT", count, 3000), count, "WAIT for connected_slaves")

    def standalone(self, port, mode="standalone"):
        """With a single server it does not wait."""
        super().write(self.connect(port, mode), "key")


class GoRedis(Client):
    """Version 9: sentinel.go, command.go."""

    name = "go-redis(,go1.24.0)"
    greeting = ("HELLO 3",)
    questions = ("SENTINELS", "REPLICAS")
    subscription = "SUBSCRIBE +switch-master +replica-reconf-done"


class Rueidis(Client):
    """pipe.go, sentinel.go, cluster.go. It turns tracking on everywhere, even at a Sentinel."""

    name = "rueidis"
    greeting = ("HELLO 3", "CLIENT TRACKING ON OPTIN")
    questions = ("SENTINELS", "REPLICAS")
    subscription = "SUBSCRIBE +sentinel +slave -sdown +sdown +switch-master +reboot"

    @staticmethod
    def slot_map(link):
        """The replicas of a primary's first range stand for all its ranges."""
        first = {}
        return [(slot, first.setdefault(ports[0], ports)) for slot, ports in ports_by_slots(link)]

    def inspect(self, link, mode, role):
        equal(link.ok("ROLE")[0].decode(), role, "ROLE")

    def standalone(self, port, mode="standalone"):
        """It tries every server as a cluster first."""
        if mode == "cluster":
            self.cluster(port)
            return
        link = self.connect(port, mode)
        equal(link.call("CLUSTER", "SLOTS"), "ERR This instance has cluster support disabled", "CLUSTER SLOTS")
        self.use("key", link)


class StackExchange(Client):
    """ServerEndPoint, ResultProcessor, ConnectionMultiplexer.Sentinel."""

    name = "SE.Redis"
    greeting = ("CLIENT SETNAME host(SE.Redis-v2.8)", "CLIENT ID")
    questions = ("REPLICAS", "SENTINELS")
    subscription = "SUBSCRIBE +switch-master +sentinel"
    slot_map = staticmethod(ports_by_nodes)

    def inspect(self, link, mode, role):
        """Several replies set the mode and the role, and the latest counts. So all must agree."""
        hello = record(link.ok("HELLO", 3))
        equal((hello["mode"], fields(link.ok("INFO", "server"))["redis_mode"]), (mode, mode), "mode in HELLO and INFO")
        equal(isinstance(link.call("SENTINEL", "MASTERS"), list), mode == "sentinel", "SENTINEL MASTERS is answered")
        if mode != "sentinel":
            roles = hello["role"].replace("replica", "slave"), fields(link.ok("INFO", "replication"))["role"]
            equal(roles, (role, role), "role in HELLO and INFO")
            equal(isinstance(link.call("CLUSTER", "NODES"), bytes), mode == "cluster", "CLUSTER NODES is answered")
            for name, pattern in (("timeout", r"\d+"), ("databases", r"\d+"), ("replica-read-only", "yes")):
                require(re.fullmatch(pattern, record(link.ok("CONFIG", "GET", name)).get(name, "")), f"CONFIG GET {name}")

    def standalone(self, port, mode="standalone"):
        """It has no setting for a cluster, but notices one."""
        (self.cluster if mode == "cluster" else super().standalone)(port)

    def sentinel(self, port, replicas, mode="standalone"):
        if mode == "cluster":
            link = self.connect(port, "sentinel", "sentinel")
            self.cluster(int(link.ok("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1]))
        else:
            super().sentinel(port, replicas)


CLIENTS = (Jedis, Lettuce, SpringData, Redisson, GoRedis, Rueidis, StackExchange)


def require_all(*ways, clients=CLIENTS):
    """Lets each client connect in each way, given as (place, method, arguments...), and reports all that fail."""
    failures = []
    for kind in clients:
        for place, method, *arguments in ways:
            try:
                with kind() as client:
                    getattr(client, method)(*arguments)
            except CheckFailed as error:
                failures.append(f"{kind.__name__}, {method} at {place}: {error}")
    require(not failures, "\n".join(failures))


def roles(cluster):
    """The primary, the replica and the standby in the layout `whole`."""
    (_, _, primary, (replica,)), = cluster.map()
    standby, = set(cluster.nodes) - {primary, replica}
    return primary, replica, standby


def sentinel_port(cluster):
    """That of a node which has learned the others' too."""
    port, *others = (node.flags["sentinel_port"] for node in cluster.nodes)
    wait_until(lambda: {int(record(one)["port"]) for one in ask(cluster.nodes[0], "SENTINEL", "SENTINELS", "mymaster")}
               == set(others), 10, "the Sentinels know each other")
    return port


@check(timeout=30, shards=(2,), dispatch=("borrow",))
def one_server(context):
    with context.serve() as server:
        require_all(("the server", "standalone", server.port), ("the server", "replicated", server.port, []))


@check(timeout=60, **ONCE)
def spread_nodes(context):
    with three_sentinels(context) as cluster:
        node = master_of(cluster)
        with Connection(node.replica_port) as link:
            require(fields(link.ok("INFO")).get("master_repl_offset") != "0", "Lettuce shuns a new cluster's replicas")
        require_all(("the RESP port", "standalone", node.port, "cluster"), ("the RESP port", "cluster", node.port),
                    ("its port", "sentinel", sentinel_port(cluster), [], "cluster"))


@check(timeout=60, **ONCE)
def whole_nodes(context):
    with three_sentinels(context, layout="whole", minority="refuse") as cluster:
        primary, replica, standby = roles(cluster)
        replicas = [replica.replica_port]
        require_all(("the primary", "standalone", primary.port), ("the standby", "standalone", standby.port),
                    ("the primary", "replicated", primary.port, replicas),
                    ("the standby", "replicated", standby.port, replicas),
                    ("its port", "sentinel", sentinel_port(cluster), replicas))
        # StackExchange would see a mix of modes: the replica port is standalone until it gets READONLY.
        require_all(("the cluster client port", "cluster", primary.client_port),
                    clients=[kind for kind in CLIENTS if kind is not StackExchange])
        names = set(re.findall(r"(\w+)=", primary.info("replication")["slave0"]))
        require(names >= {"ranges", "incomplete", "lag_entries", "lag_bytes", "lag_ms"}, f"scripts find only {names}")


@check(timeout=60, **ONCE)
def nodes_with_the_fields_of_redis(context):
    """A setting serves the clients that give no name."""
    with three_sentinels(context, layout="whole", replication_info="redis") as cluster:
        primary, replica, _ = roles(cluster)
        require_all(("the primary", "replicated", primary.port, [replica.replica_port]), clients=[NamelessLettuce])
