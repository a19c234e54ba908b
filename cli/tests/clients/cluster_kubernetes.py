"""Nodes under host names: the Helm chart's pods, the Compose file's containers, and names that come and go."""

import json
import random
import re
import signal
from pathlib import Path

from certificates import Certificates
from checks import check
from cluster_data import value_of
from cluster_network import run
from cluster_pods import CHART, DOMAIN, NAMESPACE, PACKAGING, Container, Release, Site, helm, service_links, tool
from harness import require
from redis_py import equal
from resp import Connection, encode
from tls import trusting

KEYS = [b"key:%d" % i for i in range(1000)]
SMALL = {"shards": 1, "max_memory": "128MiB"}
SERVE = ("serve", "--shards", "1", "--max-memory", "128MiB")
OPTIONAL_SERVICES = {"sentinel": {"enabled": True, "names": ["jobs", "mymaster"]}, "memcached": {"enabled": True}}
DNS_LAG_SECONDS = 2.0
ONCE = {"shards": (1,), "only": "fulmar"}


def call_all(container, commands):
    """The replies to one pipeline."""
    with container.connect() as link:
        link.send(b"".join(encode(*command) for command in commands))
        return [link.reply() for _ in commands]


def write_keys(container):
    """Sets all keys through one node."""
    equal(set(call_all(container, [("SET", key, value_of(key)) for key in KEYS])), {b"OK"}, f"SET at {container}")


def require_keys(container, when):
    """Fails unless all keys can be read through one node."""
    replies = call_all(container, [("GET", key) for key in KEYS])
    wrong = [reply for key, reply in zip(KEYS, replies, strict=True) if reply != value_of(key)]
    require(not wrong, f"{when}: {len(wrong)} of {len(KEYS)} keys are wrong at {container}: {wrong[:3]}")


def require_optional_ports(container):
    """Fails unless Sentinel and memcached answer at their usual ports."""
    with container.connect(26379) as link:
        equal(link.ok("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1], b"6379", "the master's port")
    with Connection(11211, 5, container.address) as link:
        if container.tls:
            link.socket = container.tls[0].wrap_socket(link.socket, server_hostname=container.tls[1])
        # With a password, the first `set` is the login.
        link.send(b"set k 0 0 14\r\ndefault sesame\r\n")
        equal(link.socket.recv(100), b"STORED\r\n", "memcached's set")


# ---- the chart


def wait_probe(site, release, pods, kind):
    """Waits until the probe succeeds for each pod."""
    for pod in pods:
        site.wait(lambda pod=pod: release.fails(pod, kind), 30)


def install(site, release, order):
    """The pods run before any name exists, and then the names appear one by one. Returns the cluster's ids."""
    for pod in order:
        release.start(pod)
    wait_probe(site, release, order, "liveness")
    site.sleep(1)
    for pod in order:
        require(release.fails(pod, "readiness"), f"{pod} is ready although it cannot have met the others")
    for count in range(1, len(order) + 1):
        site.publish(release.records(order[:count]), lag=count - 1)
    wait_probe(site, release, order, "readiness")
    ids = site.wait_cluster(order)
    site.wait(lambda: site.pending)
    return ids


def roll(site, release):
    """A rolling update, which waits for nothing but the readiness probe."""
    for pod in reversed(release.pods):
        pod.stop(signal.SIGTERM)
        site.wait(lambda pod=pod: pod.server.is_alive() and f"{pod} ignores SIGTERM", release.grace_seconds)
        equal(pod.server.process.returncode, 0, f"exit code of {pod}")
        pod.move()
        release.start(pod)
        site.publish(release.records(release.pods), DNS_LAG_SECONDS)
        wait_probe(site, release, [pod], "readiness")
        require_keys(pod, "after its restart")


def cut_power(site, release, order):
    """All pods are killed at once, and return one by one at new addresses."""
    for pod in order:
        pod.stop(signal.SIGKILL)
    for pod in order:
        pod.server.wait(15)
        pod.move()
    for count, pod in enumerate(order, 1):
        release.start(pod)
        site.publish(release.records(order[:count]), DNS_LAG_SECONDS)
        # The kubelet would kill a pod that fails this while it waits for the others.
        wait_probe(site, release, [pod], "liveness")
        site.sleep(0.5)
    wait_probe(site, release, order, "readiness")


def live_through(site, release):
    """Installation, a rolling update and a power cut: it stays the same cluster of the same nodes."""
    pods, dice = release.pods, random.Random(site.context.seed)
    ids = install(site, release, dice.sample(pods, len(pods)))
    write_keys(pods[0])
    roll(site, release)
    equal(site.wait_cluster(pods), ids, "the cluster and its members after the update")
    cut_power(site, release, dice.sample(pods, len(pods)))
    equal(site.wait_cluster(pods), ids, "the cluster and its members after the power cut")
    write_keys(pods[0])
    for pod in pods:
        require_keys(pod, "after the power cut")


@check(timeout=150, **ONCE)
def chart(context):
    """The chart's defaults, with pods that have no zone label."""
    with Site(context) as site:
        live_through(site, Release(site, {"settings": SMALL}, {}, zones=["", "", ""]))


@check(timeout=150, **ONCE)
def chart_with_whole_copies(context):
    """The same in the layout `whole`."""
    with Site(context) as site:
        release = Release(site, {"settings": SMALL, "layout": "whole"}, {}, zones=["", "", ""])
        live_through(site, release)
        equal(call_all(release.pods[1], [("MOVE", KEYS[0], 1)]), [1], "MOVE")


@check(timeout=90, **ONCE)
def chart_update_beside_a_dead_pod(context):
    """Under the policy Parallel, an update begins although another pod is not ready. The drain must save the only copies."""
    with Site(context) as site:
        release = Release(site, {"settings": SMALL, "snapshots": {"enabled": False}, "flash": {"enabled": True, "fileSize": "16MiB"}, **OPTIONAL_SERVICES}, {}, zones=["", "", ""])
        dead, survivor, updated = release.pods
        install(site, release, release.pods)
        equal([release.services[f"fulmar-{name}"]["ports"][0]["port"] for name in OPTIONAL_SERVICES], [26379, 11211], "the Services")
        require_optional_ports(survivor)
        equal(call_all(survivor, [*(("SET", key, value_of(key)) for key in KEYS), ("WAIT", 1, 4_000)])[-1], 1, "WAIT")
        dead.stop(signal.SIGKILL)
        updated.stop(signal.SIGTERM)
        site.wait(updated.server.is_alive, release.grace_seconds)
        equal(updated.server.process.returncode, 0, "exit code of the updated pod")
        require_keys(survivor, "with two of three pods gone")


def release_with_tls(site, made, auth_clients):
    """TLS, a password and zones. The certificate names the Services, but no pod, no address and not localhost."""
    names = [f"DNS:{service}{suffix}" for service in ("fulmar", "fulmar-nodes")
             for suffix in ("", f".{NAMESPACE}", f".{NAMESPACE}.svc", f".{DOMAIN}")]
    with open(made.configuration, "a") as file:
        file.write(f"[services]\nbasicConstraints = CA:FALSE\nsubjectAltName = {', '.join(names)}\n")
    pair = made.issue("fulmar", made.root, kind="services")
    files = {"tls.crt": pair.certificate, "tls.key": pair.key, "ca.crt": made.authority}
    secrets = {"tls": {key: Path(path).read_text() for key, path in files.items()}, "auth": {"password": "sesame"}}
    values = {"settings": SMALL, "tls": {"existingSecret": "tls", "authClients": auth_clients},
              "auth": {"existingSecret": "auth"}, **OPTIONAL_SERVICES}
    release = Release(site, values, secrets, zones=["a", "b", "c"])
    for pod in release.pods:
        pod.password, pod.tls = "sesame", (trusting(made, made.client), f"fulmar.{DOMAIN}")
    return release


@check(timeout=150, **ONCE)
def chart_with_tls(context):
    """Clients need a certificate, so the probes run `fulmar ping`."""
    with Site(context) as site, Certificates() as made:
        release = release_with_tls(site, made, "yes")
        require("exec" in release.container["readinessProbe"], "the probe runs no command")
        live_through(site, release)
        equal(sorted(member["zone"] for member in release.pods[0].status()["members"]), ["a", "b", "c"], "zones")


@check(timeout=60, **ONCE)
def chart_with_https_probes(context):
    """Clients need no certificate, so the kubelet probes by HTTPS."""
    with Site(context) as site, Certificates() as made:
        release = release_with_tls(site, made, "no")
        equal(release.container["readinessProbe"]["httpGet"]["scheme"], "HTTPS", "the probe")
        site.publish(release.records(release.pods))
        for pod in release.pods:
            release.start(pod)
        for kind in ("liveness", "readiness"):
            wait_probe(site, release, release.pods, kind)
        require_optional_ports(release.pods[0])


@check(timeout=30, **ONCE)
def chart_lint(context):
    """`helm lint` passes with the defaults and with all options."""
    everything = {
        "nodes": 5, "replicas": 2, "settings": SMALL, "image": {"tag": "1", "pullSecrets": [{"name": "registry"}]},
        "auth": {"existingSecret": "auth"}, "clusterSecret": {"existingSecret": "nodes"},
        "tls": {"existingSecret": "tls", "authClients": "yes"}, "zones": {"whenUnsatisfiable": "DoNotSchedule"},
        "storage": {"className": "fast"}, "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
        "podAnnotations": {"a": "b"}, "podLabels": {"c": "d"}, "nodeSelector": {"e": "f"},
        "tolerations": [{"operator": "Exists"}], "priorityClassName": "high", **OPTIONAL_SERVICES,
    }
    for values in ({}, everything):
        helm("lint", "--strict", CHART, values=values)
    rendered = helm("template", CHART, values={"settings": {"shares": ["a DB 1", "b DB 2"]}})
    require('"a DB 1;b DB 2"' in rendered, "a list of shares is not joined as FULMAR_SHARES takes it")
    rendered = helm("template", CHART, values={"image": {"tag": 20260109}, "settings": {"compression": False, "sampling": False}})
    for wanted in (":20260109\n", r'COMPRESSION\s+value: "off"', r'SAMPLING\s+value: "no"'):
        require(re.search(wanted, rendered), f"an unquoted value is not rendered as {wanted}")


# ---- the Compose file


@check(timeout=60, **ONCE)
def compose(context):
    """The file is valid, and its containers become healthy as one cluster. A name exists once its container runs."""
    program = tool("docker-compose", "conda-forge: docker-compose")
    services = json.loads(run(program, "-f", str(PACKAGING / "compose.yaml"), "config", "--format", "json"))["services"]
    equal(len(services), 3, "services")
    with Site(context) as site:
        nodes = [Container(site, name, service["environment"]) for name, service in services.items()]
        records = []
        for node in random.Random(context.seed).sample(nodes, len(nodes)):
            service = services[node.name]
            records += [(node.address, name) for name in (node.name, *service["networks"]["default"]["aliases"])]
            site.publish(records)
            node.start(*service.get("command") or ["serve"])
            site.sleep(0.3)
        site.wait_cluster(nodes)
        for node in nodes:
            site.wait(lambda node=node: node.fails(*services[node.name]["healthcheck"]["test"][1:]))
        write_keys(nodes[0])
        require_keys(nodes[1], "in a new cluster")
        require_optional_ports(nodes[2])


# ---- names


def start_node(container, *flags, announce=None):
    """Starts a node that listens on all addresses, as in the image."""
    container.start(*SERVE, "--cluster", "--announce", announce or container.address, *flags)


@check(timeout=60, **ONCE)
def announced_name(context):
    """With a name in --announce, peers learn a node's real address and not 0.0.0.0."""
    with Site(context) as site:
        first, second = nodes = [Container(site, name) for name in ("first", "second")]
        site.publish([(node.address, node.name) for node in nodes])
        start_node(first, announce="first")
        start_node(second, "--join", "first:16379", announce="second")
        site.wait(lambda: "has joined" not in first.log() and "nobody has joined")
        equal(re.findall(r"at (\S+) has joined", first.log()), [f"{second.address}:16379"], "who has joined")
        site.wait_cluster(nodes)
        require("0.0.0.0" not in first.log() + second.log(), "0.0.0.0 is in a log")


@check(timeout=60, **ONCE)
def late_seed_name(context):
    """A node whose seed's name does not resolve says so, and joins once it does."""
    with Site(context) as site:
        seed, node = Container(site, "seed"), Container(site, "node")
        start_node(seed)
        start_node(node, "--join", "late.test:16379")
        site.wait(lambda: not re.search(r"(?m)^(?=.*late\.test).*(WARN|resol)", node.log()) and "the log says nothing")
        site.publish([(seed.address, "late.test")])
        site.wait_cluster([seed, node])


@check(timeout=60, **ONCE)
def second_address(context):
    """`--node NAME:PORT` tries all addresses of the name."""
    with Site(context) as site:
        *nodes, operator = [Container(site, name) for name in ("one", "other", "operator")]
        site.publish([(node.address, "both.test") for node in nodes])
        # The resolver sorts addresses and the DNS server rotates them, so each node has its turn and is asked twice.
        for node in nodes:
            start_node(node)
            site.wait(lambda node=node: not node.status()["ready"])
            for _ in range(2):
                equal(operator.fails("fulmar", "cluster", "status", "--node", "both.test:6379"), None, f"only {node}")
            node.stop(signal.SIGKILL)
            node.server.wait(15)


@check(timeout=60, **ONCE)
def reload_without_seed_name(context):
    """SIGHUP applies a new password while a seed's name is gone."""
    with Site(context) as site:
        seed, node = Container(site, "seed"), Container(site, "node")
        site.publish([(seed.address, "seed.test")])
        node.password = "old"
        node.write("/etc/password", node.password)
        start_node(seed)
        start_node(node, "--join", "seed.test:16379", "--requirepass-file", "/etc/password")
        site.wait(lambda: len(node.status()["members"]) < 2 and "it has not joined")
        site.publish([])
        node.password = "new"
        node.write("/etc/password", node.password)
        node.server.signal(signal.SIGHUP)
        site.wait(lambda: node.connect().close())


@check(timeout=60, **ONCE)
def service_variables(context):
    """Variables such as FULMAR_PORT=tcp://..., which Kubernetes sets for Services, leave the default ports in place."""
    # Not the default numbers: a Service's port says nothing about the pod's.
    links = {**service_links("fulmar", {"resp": 7000}), **service_links("fulmar-cluster", {"nodes": 7001}),
             **service_links("fulmar-http", {"http": 80})}
    with Site(context) as site:
        single, node = Container(site, "single", links), Container(site, "node", links)
        single.start(*SERVE)
        start_node(node)
        for container in (single, node):
            site.wait(lambda container=container: container.fails("fulmar", "ping"))
        equal(re.findall(r"listening on \S+:(\d+)", single.server.output("stdout")), ["6379", "8379"], "ports")
        site.wait(lambda: not node.status()["ready"])
        (member,) = node.status()["members"]
        equal((member["port"], member["http_port"], member["cluster_port"]), (6379, 8379, 16379), "a node's ports")
