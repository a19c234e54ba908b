"""Network faults between nodes: partitions, one-way failures, and 30 % packet loss.

The nodes are in network namespaces (cluster_network.py); the clients reach all of them throughout.
The majority side must resume within 2 s and lose no acknowledged write; `--minority` sets the minority's
behaviour. After the heal all nodes must converge, with equal digests within 5 s. The short form checks the
order of these events, the long form also their timing.
"""

import concurrent.futures
import itertools
import random
import signal
import sys
import time

from checks import check
from cluster import PROTECTED, Cluster, slot_of
from cluster_data import is_error, read_all, value_of, write_all
from cluster_load import Load
from cluster_network import Network
from harness import STOP_SECONDS_MAX, require, wait_until
from resp import encode

WINDOW_MAX = 2.0
HEAL_SECONDS_MAX = 5.0


def keys_of(cluster, nodes, count, name):
    """`count` keys that `nodes` own."""
    slots, keys, number = cluster.slots(), [], 0
    while len(keys) < count:
        key, number = b"%b:%d" % (name, number), number + 1
        if slots[slot_of(key)] in nodes:
            keys.append(key)
    return keys


def majority_value(key, _):
    """What the majority writes."""
    return b"majority=" + key


def tell_all(node, commands):
    """Sends commands one by one to a node as a plain client; returns the replies."""
    with node.connect(timeout=5) as link:
        return [link.call(*command) for command in commands]


def full_syncs(cluster):
    """The number of full syncs of ranges, summed over all nodes."""
    figures = [value for node in cluster.live() for name, value in node.metrics().items()
               if "full_sync" in name]
    require(figures, "the metrics page counts no full syncs")
    return sum(figures)


def split_and_heal(context, minority_mode):
    """Partitions five nodes 2|3 for a while, then heals the network."""
    seconds, generator = 30 if context.long else 5, random.Random(context.seed)
    network = Network()
    # Two nodes never hold all three copies of a range, so returning nodes need no full sync.
    with Cluster(context, 5, network=network, minority=minority_mode, rebuild_delay=60,
                 replicas=2, **PROTECTED) as cluster:
        few = generator.sample(cluster.nodes, 2)
        many = [node for node in cluster.nodes if node not in few]
        base = keys_of(cluster, few, 200, b"base")
        fresh = keys_of(cluster, few, 100, b"fresh")
        write_all(cluster, base, wait=2)
        # The one replica that confirms a WAIT 1 may be cut off together with its primary.
        with Load(cluster, generator.random(), rate=1000, plain=True, nodes=many, replicas=2) as load:
            hit = load.ranges_of(few)
            time.sleep(1)
            at = load.fault(hit) - 0.1
            network.partition([node.index for node in few], [node.index for node in many])
            wait_until(lambda: all(node.provisional() for node in few), context.patience(4),
                       f"{few} say that they are provisional", 0.05)
            time.sleep(max(0.0, at + 3 - time.monotonic()))
            load.settled()
            settled = time.monotonic()
            require(not any(node.provisional() for node in many), "the majority is provisional")
            write_all_through(many[0], base)
            minority_acts(few, base, fresh, minority_mode)
            time.sleep(max(0.0, at + seconds - time.monotonic()))
            copied, healing = full_syncs(cluster), time.monotonic()
            network.heal()
            healed = time.monotonic()
            cluster.wait_ready(context.patience(HEAL_SECONDS_MAX))
            cluster.verify()
            took = time.monotonic() - healed
            time.sleep(0.5)
            result = load.stop()
        for node in cluster.nodes:
            found = read_all(cluster, base + fresh, node)
            wrong = [key for key in base if found[key] != majority_value(key, 0)]
            require(not wrong, f"{node} after the heal: {[(key, found[key]) for key in wrong[:3]]}")
            stray = [key for key in fresh if found[key] is not None]
            require(not stray, f"{node} kept what the minority alone wrote: {stray[:3]}")
        copied = full_syncs(cluster) - copied
        windows = result.windows(hit, at)
        context.note(f"{few} apart for {seconds} s: windows up to {max(windows):.2f} s, equal "
                     f"digests {took:.1f} s after the heal, {copied:.0f} full syncs")
        require(not result.unserved(hit, settled, healing), "ranges of the minority were not served before the heal")
        context.target(max(windows) <= WINDOW_MAX, f"a window of {max(windows):.2f} s")
        stayed = [number for number in load.ranges if number not in hit]
        result.require_answered(context, "in ranges that stayed", ranges=stayed)
        context.target(took <= HEAL_SECONDS_MAX, f"equal digests only {took:.1f} s after the heal")
        require(copied == 0, f"{copied:.0f} full syncs although the logs reach the fork")


def write_all_through(node, keys):
    """Overwrites keys on the majority's side."""
    replies = tell_all(node, [("SET", key, majority_value(key, 0)) for key in keys])
    require(set(replies) == {b"OK"}, f"the majority: {[r for r in replies if r != b'OK'][:1]}")


def minority_acts(few, base, fresh, mode):
    """Checks how the minority side handles reads and writes."""
    for node in few:
        reads = tell_all(node, [("GET", key) for key in base])
        old = sum(reply == value_of(key) for key, reply in zip(base, reads))
        wrong = [reply for key, reply in zip(base, reads)
                 if reply not in (value_of(key), b"divergent", None) and not is_error(reply)]
        require(not wrong, f"{node} reads {wrong[:2]}")
        writes = tell_all(node, [("SET", key, "divergent") for key in base[::2] + fresh])
        if mode == "serve":
            require(set(writes) == {b"OK"}, f"{node}: {[r for r in writes if r != b'OK'][:1]}")
            with node.connect() as link:
                link.ok("SET", fresh[0], "divergent")
                require(link.call("WAIT", 1, 300) == 0, "WAIT of a minority promises something")
                keys, count, (cursor, scanned) = link.ok("KEYS", "*"), link.ok("DBSIZE"), link.ok("SCAN", 0)
                while cursor != b"0":
                    cursor, more = link.ok("SCAN", cursor, "COUNT", 1_000)
                    scanned += more
                require(len(keys) == count >= len(fresh) and set(scanned) == set(keys), f"{node} lists other keys than it has")
        else:
            require(old > 0, f"{node} reads nothing of what it holds: {reads[:2]}")
            taken = [reply for reply in writes if not is_error(reply, "CLUSTERDOWN")]
            require(not taken, f"{node} answers a write {taken[:2]}")
            for key in base[:20]:
                *_, reply = tell_all(node, [("MULTI",), ("SET", key, "divergent"), ("EXEC",)])
                require(is_error(reply), f"{node} answers EXEC with {reply!r}")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def two_of_five_serve(context):
    """2|3 with `--minority serve`: both sides serve; the minority's writes are discarded afterwards."""
    split_and_heal(context, "serve")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def two_of_five_refuse(context):
    """2|3 with `--minority refuse`: the minority serves reads of its data and refuses writes."""
    split_and_heal(context, "refuse")


@check(timeout=60, shards=(2,), dispatch=("borrow",))
def one_way(context):
    """A node loses its outgoing, or its incoming, cluster traffic: its ranges stay served, and copies converge."""
    seconds, generator = 20 if context.long else 4, random.Random(context.seed)
    network = Network()
    with Cluster(context, 5, network=network, minority="refuse", **PROTECTED) as cluster:
        for way in ("mute", "deaf"):
            victim = generator.choice(cluster.owners())
            rest = [node for node in cluster.nodes if node is not victim]
            with Load(cluster, generator.random(), rate=1000, plain=not context.is_redis,
                      nodes=None if context.is_redis else rest) as load:
                hit = load.ranges_of([victim])
                time.sleep(1)
                at = load.fault(hit) - 0.1
                for other in rest:
                    pair = (victim.index, other.index)
                    network.lose(*(pair if way == "mute" else pair[::-1]))
                time.sleep(seconds)
                healing = time.monotonic()
                network.heal()
                cluster.wait_ready(40, owners=None if not context.is_redis else
                                   len(cluster.owners(rest[0])))
                load.settled()
                healed = time.monotonic()
                time.sleep(1)
                result = load.stop()
            cluster.verify()
            windows = result.windows(hit, at, healed)
            context.note(f"{victim} {way} for {seconds} s: windows up to {max(windows):.2f} s")
            result.require_answered(context, "after the heal", healed)
            # A Redis node acts on the messages it receives itself, not on a quorum's view.
            if not context.is_redis:
                require(not result.unserved(hit, healing - seconds / 2, healing), f"{way}: not served before the heal")
                context.target(max(windows) <= WINDOW_MAX, f"{way}: a window of {max(windows):.2f} s")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def order_when_a_quorum_returns(context):
    """An owner without a quorum refuses a forwarded write for good: it is not executed after the next command."""
    network = Network()
    with Cluster(context, 5, network=network, minority="refuse") as cluster:
        asked, *others, owner = cluster.nodes
        key, = keys_of(cluster, [owner], 1, b"key")
        with asked.connect() as link, owner.connect() as direct:
            require(link.call("SET", key, "old") == b"OK", "not stored")
            # Only `asked` has a quorum, and it reaches the owner, so there is no failover.
            network.partition(*([node.index] for node in [*others, owner]))
            wait_until(lambda: "CLUSTERDOWN" in str(direct.call("SET", key, "old")), 10, "the owner has no quorum")
            link.send(encode("SET", key, "new") + encode("GET", key))
            time.sleep(0.2)
            network.heal()
            written, read = link.reply(), link.reply()
            require(read == (b"new" if written == b"OK" else b"old"), f"SET: {written}, then GET: {read}")


def detours_of(node):
    """The metrics of the nodes that `node` reaches through a relay."""
    return [name for name in node.metrics() if name.startswith("fulmar_cluster_detour{")]


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def one_broken_pair(context):
    """Two nodes can't reach each other, but all others reach both: after half a second, requests to one for
    the other's keys are relayed through a third node, with the same guarantees."""
    seconds = 10 if context.long else 2.5
    network = Network()
    with Cluster(context, 4, network=network) as cluster:
        first, second = cluster.nodes[0], cluster.nodes[2]
        pairs = [(first, keys_of(cluster, [second], 20, b"far")),
                 (second, keys_of(cluster, [first], 20, b"near"))]
        for ways in ([(0, 2), (2, 0)], [(0, 2)], [(2, 0)]):
            before = {key: tell_all(node, [("INCR", key)])[0] for node, keys in pairs
                      for key in keys}
            for way in ways:
                network.lose(*way)
            waits, unknown = [], 0
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                for node, keys in pairs:
                    with node.connect(timeout=5) as link:
                        for key in keys:
                            began = time.monotonic()
                            reply = link.call("INCR", key)
                            waits.append(time.monotonic() - began)
                            if is_error(reply) and b"outcome is unknown" in bytes(str(reply), "ascii"):
                                unknown += 1
                                before[key] = tell_all(node, [("GET", key)])[0]
                                before[key] = int(before[key])
                                continue
                            require(reply == before[key] + 1, f"{key}: {reply} after {before[key]}")
                            before[key] = reply
            detours = [len(detours_of(node)) for node in cluster.nodes]
            network.heal()
            context.note(f"cut {ways}: {len(waits)} requests, longest {max(waits):.2f} s, {unknown} "
                         f"with an unknown outcome, nodes reached by way of others {detours}")
            context.target(max(waits) <= 1.0, f"a request took {max(waits):.2f} s")
            require(unknown <= 4, f"{unknown} outcomes are unknown")
            wait_until(lambda: not any(map(detours_of, cluster.nodes)),
                       10, "all are reached directly again")
        cluster.verify()


def epoch_of(node):
    """The epoch that `node` acts on."""
    return int(node.cluster_info()["cluster_current_epoch"])


def with_a_broken_pair(context, **flags):
    """Cuts each pair of three nodes in turn, for longer than a seal lasts."""
    network = Network()
    with Cluster(context, 3, network=network, replicas=2, **flags) as cluster:
        keys = {owner: keys_of(cluster, [owner], 1, b"key")[0] for owner in cluster.owners()}
        for pair in itertools.combinations(cluster.nodes, 2):
            cluster.wait_still(pair[0])
            epoch = epoch_of(pair[0])
            network.partition(*([node.index] for node in pair))
            end, longest = time.monotonic() + 4, 0
            while time.monotonic() < end:
                for node, key in itertools.product(pair, keys.values()):
                    began = time.monotonic()
                    replies = tell_all(node, [("SET", key, began), ("WAIT", 2, 4_000)])
                    require(replies == [b"OK", 2], f"{pair} are apart: {replies} from {node}")
                    longest = max(longest, time.monotonic() - began)
                time.sleep(0.05)
            decisions = epoch_of(pair[0]) - epoch
            context.note(f"{pair} apart: {decisions} decisions, WAIT took up to {longest:.2f} s")
            require(decisions == 0, f"{decisions} decisions while {pair} were apart; WAIT took up to {longest:.2f} s")
            network.heal()
            wait_until(lambda: not any(map(detours_of, cluster.nodes)), 10, "all are reached directly again")
        cluster.verify()


@check(timeout=90, shards=(1,), only="fulmar")
def a_broken_pair_of_three(context):
    """Neither accuses the other, since the third vouches for both. So replication between them goes on."""
    with_a_broken_pair(context)


@check(timeout=90, shards=(1,), only="fulmar")
def a_broken_pair_of_three_in_whole(context):
    """The same with a sole primary."""
    with_a_broken_pair(context, layout="whole")


@check(timeout=90, shards=(1,), only="fulmar")
def a_node_that_reaches_one_of_four(context):
    """It is removed once, and forwards its clients' commands until it reaches a quorum again."""
    network = Network()
    with Cluster(context, 5, network=network, rebuild_delay=60) as cluster:
        *far, near, lone = cluster.nodes
        keys = [keys_of(cluster, [owner], 1, b"key")[0] for owner in cluster.nodes]
        write_all(cluster, keys, wait=1)
        network.partition([lone.index], [node.index for node in far])
        wait_until(lambda: lone not in cluster.owners(near), 10, f"{lone} is removed", 0.02)
        time.sleep(1)
        epoch = epoch_of(near)
        time.sleep(4)
        decisions = epoch_of(near) - epoch
        require(decisions == 0, f"{decisions} decisions after the removal")
        values = [value_of(key) for key in keys]
        wait_until(lambda: tell_all(lone, [("GET", key) for key in keys]) == values, 10, f"{lone} forwards")
        network.heal()
        cluster.wait_ready()
        cluster.verify()


@check(timeout=90, shards=(1,), only="fulmar")
def a_removed_node_returns_beside_a_broken_pair(context):
    """Its own vote counts, so the cluster then survives the death of the node that it can't reach."""
    network = Network()
    with Cluster(context, 3, network=network, rebuild_delay=60, layout="whole", minority="refuse", replicas=2) as cluster:
        senior, middle, junior = cluster.nodes
        write_all(cluster, [b"key"], wait=2)
        network.partition([junior.index], [senior.index])
        junior.pause()
        wait_until(lambda: int(middle.cluster_info()["cluster_known_nodes"]) == 2, 10, f"{junior} is removed")
        junior.resume()
        wait_until(lambda: int(middle.cluster_info()["cluster_known_nodes"]) == 3, 15, f"{junior} is back")
        wait_until(junior.is_ready, 15, f"{junior} is ready")
        senior.kill()
        wait_until(lambda: middle.call("GET", "key") == value_of(b"key"), 10, "the failover")


@check(timeout=90, shards=(1,), only="fulmar")
def a_slow_transfer_does_not_time_out(context):
    """The command, and then the reply, takes 4 s to cross the network: longer than a silent node is waited for."""
    network, element = Network(), bytes(24 << 20)
    with Cluster(context, 2, network=network, max_memory="512MiB", replicas=0) as cluster:
        asked, owner = cluster.nodes
        [key] = keys_of(cluster, [owner], 1, b"far")
        with asked.connect(30) as link:
            network.slow_down(asked.index, "50mbit")
            link.ok("RPUSH", key, element)
            network.slow_down(asked.index, "10gbit")
            network.slow_down(owner.index, "50mbit")
            require(link.ok("LPOP", key) == element, "another element")


@check(timeout=60, shards=(1,), only="fulmar")
def writers_wait_as_soon_as_a_stall_is_over(context):
    """The link is slower than the writer, so the replica is far behind when it answers again."""
    network = Network()
    with Cluster(context, 2, network=network) as cluster, cluster.nodes[0].connect(30) as link:
        owner, replica = cluster.nodes
        commands = itertools.cycle(encode("SET", key, bytes(20_000)) for key in keys_of(cluster, [owner], 2_000, b"far"))

        def longest_wait(seconds):
            """Of the writes that begin within that time. They are paced to 20 MB/s."""
            longest, end = 0, time.monotonic() + seconds
            while (began := time.monotonic()) < end:
                link.send(b"".join(itertools.islice(commands, 10)))
                require([link.reply() for _ in range(10)] == [b"OK"] * 10, "a write has failed")
                longest = max(longest, time.monotonic() - began)
                time.sleep(max(0, began + 0.01 - time.monotonic()))
            return longest

        def wait_after_stall():
            require(link.call("WAIT", 1, 20_000) == 1, "the replica has not caught up")
            network.block_tcp(owner.index, replica.index)
            longest_wait(0.3)
            network.heal()
            return longest_wait(0.8)

        network.slow_down(owner.index, "80mbit")
        waits = [wait_after_stall() for _ in range(3)]
        context.note(f"the longest waits: {[round(one, 2) for one in waits]} s")
        require(max(waits) >= 0.2, "no write has waited for the replica")


@check(timeout=90, shards=(1,), only="fulmar")
def a_slow_reply_keeps_its_detour(context):
    """The node that receives it sends nothing for 8 s, which its relay must not take for silence."""
    network, element = Network(), bytes(48 << 20)
    with Cluster(context, 3, network=network, max_memory="512MiB", replicas=0) as cluster:
        asked, _, owner = cluster.nodes
        [key] = keys_of(cluster, [owner], 1, b"far")
        with asked.connect(30) as link, owner.connect(30) as direct:
            direct.ok("RPUSH", key, element)
            network.block_tcp(asked.index, owner.index)
            wait_until(lambda: link.call("LLEN", key) == 1 and detours_of(asked), 10, "a detour")
            network.slow_down(owner.index, "50mbit")
            require(link.ok("LPOP", key) == element, "another element")


@check(timeout=60, shards=(1,), only="fulmar")
def order_when_a_detour_ends(context):
    """Commands on the direct link don't overtake the same client's commands still queued at a slow relay."""
    network = Network()
    with Cluster(context, 3, network=network) as cluster:
        asked, relay, owner = cluster.nodes
        [key] = keys_of(cluster, [owner], 1, b"far")
        with asked.connect() as link:
            link.ok("SET", key, 0)
            network.lose(0, 2)
            link.ok("SET", key, 0)
            wait_until(lambda: detours_of(asked), 10, "a detour")
            network.heal()
            while detours_of(asked):
                relay.pause()
                for _ in range(40):
                    link.send(encode("INCR", key))
                    time.sleep(0.002)
                relay.resume()
                counts = [reply for reply in (link.reply() for _ in range(40)) if not is_error(reply)]
                require(counts and counts == sorted(counts), f"none, or out of order: {counts}")


@check(timeout=90, shards=(2,), dispatch=("borrow",), only="fulmar")
def what_a_deaf_node_asked_for(context):
    """A node that receives nothing from the others executes locally the writes it could not forward. After
    the heal, none of them overwrites a newer value."""
    network, rounds = Network(), 20 if context.long else 5
    with Cluster(context, 5, network=network, **PROTECTED) as cluster:
        deaf, other = cluster.nodes[2], cluster.nodes[0]
        for number in range(rounds):
            cluster.wait_ready(20)
            keys = keys_of(cluster, [node for node in cluster.nodes if node is not deaf], 60,
                           b"round:%d" % number)
            for sender in range(5):
                if sender != 2:
                    network.lose(sender, 2)
            time.sleep(0.4)
            links = [deaf.connect() for _ in keys]
            for link, key in zip(links, keys):
                link.send(encode("SET", key, "old"))
            for link in links:
                link.reply()
                link.close()
            for key in keys:
                require(other.call("SET", key, "new") == b"OK", "a write to the others")
            time.sleep(0.3)
            network.heal()
            time.sleep(1)
            cluster.wait_ready(20)
            for node in (deaf, other):
                with node.connect() as link:
                    old = [key for key in keys if link.call("GET", key) != b"new"]
                require(not old, f"round {number}: {len(old)} keys of {len(keys)} are old at {node}")


@check(timeout=60, shards=(2,), dispatch=("borrow",))
def a_third_of_all_packets(context):
    """30 % loss between all nodes: no failover, no error, nothing lost."""
    seconds, generator = 60 if context.long else 10, random.Random(context.seed)
    network = Network()
    with Cluster(context, 5, network=network) as cluster:
        before, epoch = cluster.slots(), cluster.nodes[0].cluster_info()["cluster_current_epoch"]
        with Load(cluster, generator.random(), rate=1000, waited_share=0.02) as load:
            time.sleep(1)
            network.shake(0.3)
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                time.sleep(0.5)
                for node in cluster.nodes:
                    info = node.cluster_info()
                    require(info["cluster_state"] == "ok", f"{node}: {info['cluster_state']}")
                    require(info["cluster_current_epoch"] == epoch,
                            f"{node}: epoch {info['cluster_current_epoch']}, it was {epoch}")
            network.heal()
            cluster.wait_ready(20)
            result = load.stop()
        require(cluster.slots() == before, "ranges have moved")
        # Writes wait for a silent replica for half a second, which is also the load's time-out.
        result.require_answered(context, "while packets were lost", late_share=0.005)
        cluster.verify()
    context.note(f"{seconds} s of 30 % loss, {len(result.samples)} requests without an error")


@check(timeout=60, shards=(1,), dispatch=("borrow",), only="fulmar")
def replicas_when_packets_are_lost(context):
    """30 % loss between all nodes: replicas acknowledge every write, most of them within a fraction of a second."""
    seconds, network = 40 if context.long else 8, Network()
    with Cluster(context, 5, network=network) as cluster:
        network.shake(0.3)
        end = time.monotonic() + seconds

        def write(number):
            """Writes one node's keys in sequence; returns how long each WAIT took."""
            node = cluster.nodes[number % 5]
            keys, waits = keys_of(cluster, [node], 100, b"lossy:%d" % number), []
            with node.connect(timeout=60) as link:
                while time.monotonic() < end:
                    link.ok("SET", keys[len(waits) % len(keys)], "x" * 200)
                    began = time.monotonic()
                    require(link.call("WAIT", 1, 1_000 * (seconds + 7)) == 1, "a replica has not caught up")
                    waits.append(time.monotonic() - began)
            return waits

        with concurrent.futures.ThreadPoolExecutor(60) as pool:
            writers = pool.map(write, range(60))
            # While packets are lost, the longest wait is a matter of luck.
            time.sleep(seconds)
            network.heal()
            waits = sorted(wait for some in writers for wait in some)
        cluster.wait_ready(20)
        cluster.verify()
    median, late = waits[len(waits) // 2], waits[len(waits) * 9 // 10]
    context.note(f"{len(waits)} writes: median {median:.2f} s, p90 {late:.2f}, at most {waits[-1]:.2f} s")
    context.target(median <= 0.5, f"the median is {median:.2f} s")


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def an_address_changes(context):
    """A node that restarts with a new address and its old directory is the same member."""
    network = Network()
    with Cluster(context, 3, network=network) as cluster:
        node = cluster.nodes[2]
        keys = [b"key:%d" % i for i in range(1000)]
        write_all(cluster, keys, wait=1)
        name = node.call("CLUSTER", "MYID")
        node.terminate()
        # A new namespace and address, but the old directory.
        number = network.add()
        node.host, node.wrapper = network.address(number), network.wrapper(number)
        node.start()
        cluster.wait_ready()
        require(node.call("CLUSTER", "MYID") == name, "it has another id")
        for other in cluster.nodes:
            found = read_all(cluster, keys, other)
            require(all(found[key] == value_of(key) for key in keys), f"{other} has lost keys")
            with other.connect() as link:
                text = link.call("CLUSTER", "NODES").decode()
            require(node.host in text, f"{other} does not know the new address:\n{text[:600]}")
        cluster.verify()


@check(timeout=60, shards=(2,), dispatch=("borrow",), only="fulmar")
def started_while_cut(context):
    """All nodes start at once during a partition: each side finds its own nodes first, and the others later."""
    network = Network()
    with Cluster(context, 5, network=network) as cluster:
        for node in cluster.nodes:
            node.kill()
        network.partition((1, 4), (0, 2, 3))
        for node in cluster.nodes:
            node.start(wait=False)
        time.sleep(3)
        network.heal()
        cluster.wait_ready(10)
        cluster.verify()


@check(timeout=120, shards=(1,), only="fulmar")
def a_member_behind_a_firewall_is_replaced(context):
    """Its heartbeats still arrive, and so do the connections that it opens itself."""
    network = Network()
    with Cluster(context, 3, network=network, **PROTECTED) as cluster:
        closed, asked, _ = cluster.nodes
        [key] = keys_of(cluster, [closed], 1, b"far")
        with asked.connect() as link:
            require((link.call("SET", key, 1), link.call("WAIT", 1, 10_000)) == (b"OK", 1), "the first write")
        network.close_port(closed.index, closed.cluster_port)
        began = time.monotonic()
        wait_until(lambda: asked.call("GET", key) == b"1", 45, "a failover")
        context.note(f"a failover after {time.monotonic() - began:.1f} s")
        require(asked.call("INCR", key) == 2, "a write at the new primary")
        epoch, end = asked.status()["epoch"], time.monotonic() + 8
        while time.monotonic() < end:
            require(is_error(reply := closed.call("GET", key)), f"the replaced node replies {reply}")
            require(len((status := asked.status())["members"]) == 2, f"it is back in epoch {status['epoch']}, after {epoch}")
            time.sleep(0.2)
        network.heal()
        cluster.wait_ready(30)
        require(closed.call("GET", key) == b"2", "the value after its return")
        cluster.verify()


@check(timeout=150, shards=(1,), only="fulmar")
def a_member_behind_a_firewall_is_replaced_after_another_failover(context):
    """It can't fetch the new topology, and the epoch keeps rising."""
    network = Network()
    with Cluster(context, 5, network=network, replicas=2, **PROTECTED) as cluster:
        closed, asked, *_, killed = cluster.nodes
        [key] = keys_of(cluster, [closed], 1, b"far")
        with asked.connect() as link:
            require((link.call("SET", key, 1), link.call("WAIT", 2, 10_000)) == (b"OK", 2), "the first write")
        network.close_port(closed.index, closed.cluster_port)
        asked.call("GET", key)
        killed.kill()
        wait_until(lambda: asked.call("GET", key) == b"1", 45, "a failover")
        network.heal()
        killed.start()
        cluster.wait_ready(60)


@check(timeout=120, shards=(1,), only="fulmar")
def a_member_that_opens_no_connection_is_replaced(context):
    """The others still reach it, but it can replicate nothing."""
    replace_primary_that_opens_no_connection(context, "spread")


@check(timeout=120, shards=(1,), only="fulmar")
def a_sole_primary_that_opens_no_connection_is_replaced(context):
    """It needs a connection to only one of the others."""
    replace_primary_that_opens_no_connection(context, "whole")


def replace_primary_that_opens_no_connection(context, layout):
    network = Network()
    with Cluster(context, 3, network=network, layout=layout, **PROTECTED) as cluster:
        closed = cluster.owners()[0]
        rest = [node for node in cluster.nodes if node is not closed]
        [key] = keys_of(cluster, [closed], 1, b"far")

        def is_confirmed():
            with rest[0].connect() as link:
                return link.call("SET", key, 1) == b"OK" and link.call("WAIT", 1, 500) == 1

        def is_replaced():
            with closed.connect() as link:
                link.send(encode("MSET", *range(40)))
            return len(rest[0].status()["members"]) == 2

        wait_until(is_confirmed, 15, "the first write")
        network.refuse_from(closed.index, rest)
        wait_until(is_replaced, 45, "a failover", interval=0.5)
        end = time.monotonic() + 8
        while time.monotonic() < end:
            require(is_error(reply := closed.call("GET", key)), f"the replaced node replies {reply}")
            require(len(rest[0].status()["members"]) == 2, "it is back")
            time.sleep(0.2)
        require(rest[0].call("INCR", key) == 2, "a write at the new primary")
        network.heal()
        cluster.wait_ready(30)
        cluster.verify()


@check(timeout=150, shards=(1,), only="fulmar")
def a_repair_replaces_no_member(context):
    """Connections that failed before a repair must not count against a healthy node."""
    network = Network()
    with Cluster(context, 3, network=network, **PROTECTED) as cluster:
        first, second, relay = cluster.nodes

        def forward_for(seconds):
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                for node in cluster.live():
                    with node.connect() as link:
                        link.send(encode("MSET", *range(40)))
                time.sleep(0.5)
            require(not any(node.log_lines("gives up its ranges") for node in cluster.nodes), "a node has fallen silent")

        for node in cluster.nodes:
            network.close_port(node.index, node.cluster_port)
        forward_for(20)
        for node in cluster.nodes:
            network.lose(None, node.index, 0)
            time.sleep(0.3)
        forward_for(10)
        cluster.wait_ready(30)
        network.block_tcp(first.index, second.index)
        network.block_tcp(second.index, first.index)
        forward_for(10)
        relay.kill()
        forward_for(12)
        relay.start()
        forward_for(12)
        network.heal()
        cluster.wait_ready(30)


@check(timeout=60, shards=(1,), only="fulmar")
def the_last_two_stop_as_a_partition_heals(context):
    """Heartbeats get through before the topology does, so the junior does not know yet that it was removed."""
    network = Network()
    with Cluster(context, 2, network=network, drain_timeout=60) as cluster:
        network.partition([0], [1])
        wait_until(lambda: any(len(node.status()["members"]) == 1 for node in cluster.nodes), 15, "the junior is removed", 0.1)
        network.block_tcp(0, 1)
        network.block_tcp(1, 0)
        # Until the old connection breaks, the senior's kernel would deliver the topology even after its exit.
        time.sleep(5)
        for node in cluster.nodes:
            node.signal(signal.SIGTERM)
        time.sleep(1)
        network.heal()
        codes = [node.server.wait(STOP_SECONDS_MAX) for node in cluster.nodes]
        require(codes == [0, 0], f"exit codes {codes}")


if __name__ == "__main__":
    import run
    sys.exit(run.main(module="cluster_partition"))
