"""Containers without an engine, a DNS server for them, and what Kubernetes makes of the Helm chart.

A `Container` is the server as the image runs it: an unprivileged user, a read-only root directory with little more
than the binary, and a network namespace of cluster_network.py. `Site` holds the containers and a dnsmasq that has no
upstream server. `Release` starts and probes pods by the output of `helm template`, as the kubelet does.
"""

import base64
import http.client
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import time
from pathlib import Path

from cluster import NO_ANSWER
from cluster_network import CLONE_NEWNET, CLONE_NEWNS, HERE, MS_REC, Network, run
from harness import LIBC, Server, Skip, die_with_parent, require, wait_until
from resp import Connection

try:
    import yaml
except ImportError:
    yaml = None

PACKAGING = Path(__file__).resolve().parents[2] / "packaging"
CHART = str(PACKAGING / "helm/fulmar")
CLONE_NEWUTS, MS_BIND = 0x4000000, 0x1000
# As in the Dockerfile.
USER = 10001
WORKDIR = "/var/lib/fulmar"
IMAGE_ENVIRONMENT = {"PATH": "/usr/bin", "FULMAR_BIND": "0.0.0.0"}
NAMESPACE = "cache"
DOMAIN = f"{NAMESPACE}.svc.cluster.local"
SERVICE_ADDRESS = "10.96.0.7"


def tool(name, package):
    """The path of a program; skips the check if it is missing."""
    if path := shutil.which(name):
        return path
    raise Skip(f"{name} is not installed ({package})")


def helm(*arguments, values):
    """The output of helm with these values."""
    return run(tool("helm", "conda-forge: kubernetes-helm"), *arguments, "--values", "-", stdin=json.dumps(values))


def service_links(name, ports):
    """The variables that Kubernetes sets in every pod for a Service; `ports` maps names to numbers."""
    first = next(iter(ports.values()))
    links = {"SERVICE_HOST": SERVICE_ADDRESS, "SERVICE_PORT": first, "PORT": f"tcp://{SERVICE_ADDRESS}:{first}"}
    for label, port in ports.items():
        tcp = f"PORT_{port}_TCP"
        links |= {f"SERVICE_PORT_{label}": port, tcp: f"tcp://{SERVICE_ADDRESS}:{port}", f"{tcp}_PROTO": "tcp",
                  f"{tcp}_PORT": port, f"{tcp}_ADDR": SERVICE_ADDRESS}
    return {f"{name}_{key}".upper().replace("-", "_"): str(value) for key, value in links.items()}


class Site:
    """A network, its DNS server and its containers; a context manager."""

    def __init__(self, context):
        dnsmasq = tool("dnsmasq", "Debian: dnsmasq-base")
        self.context = context
        self.network = Network()
        self.directory = Path(tempfile.mkdtemp(prefix="fulmar-site-"))
        self.containers = []
        # Future contents of the DNS, oldest first: (time, records).
        self.pending = []
        self.records = self.directory / "records"
        self.records.touch()
        self.dns = Server.spawn([dnsmasq, "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts",
                                 "--local=/#/", f"--addn-hosts={self.records}", f"--listen-address={HERE}",
                                 "--bind-interfaces", "--log-facility=-"])
        wait_until(self._reloads, 15, "dnsmasq starts")

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        for container in self.containers:
            if container.server:
                if kind:
                    print(f"{container} ends:\n{container.server.log_tail(10)}", flush=True)
                container.server.kill()
        self.dns.kill()
        shutil.rmtree(self.directory, ignore_errors=True)

    def _reloads(self):
        require(self.dns.is_alive(), f"dnsmasq has ended:\n{self.dns.log_tail()}")
        return self.dns.output("stderr").count(f"read {self.records}")

    def publish(self, records, lag=0.0):
        """Replaces all DNS records by these (address, name) pairs: now, or in a `wait` after `lag` seconds."""
        self.pending.append((time.monotonic() + lag, records))
        self._step()

    def _step(self):
        while self.pending and self.pending[0][0] <= time.monotonic():
            self.records.write_text("".join(f"{address} {name}\n" for address, name in self.pending.pop(0)[1]))
            before = self._reloads()
            self.dns.signal(signal.SIGHUP)
            wait_until(lambda before=before: self._reloads() > before, 15, "dnsmasq reads its records")
        for container in self.containers:
            if container.is_wanted:
                require(container.server.is_alive(), f"{container} ended with {container.server.process.returncode}")

    def wait(self, lacks, seconds=15):
        """Waits until `lacks` returns no reason. Meanwhile the DNS catches up, and no server may end by itself."""
        seconds = self.context.patience(seconds)
        deadline = time.monotonic() + seconds
        while True:
            self._step()
            try:
                reason = lacks()
            except NO_ANSWER as error:
                reason = repr(error)
            if not reason:
                return
            require(time.monotonic() < deadline, f"after {seconds} s: {reason}")
            time.sleep(0.2)

    def sleep(self, seconds):
        """Lets time pass as in `wait`."""
        end = time.monotonic() + seconds
        self.wait(lambda: time.monotonic() < end, seconds + 15)

    def wait_cluster(self, containers):
        """Waits until they are one cluster with all copies; returns its id and its members' ids."""
        def lacks():
            for container in containers:
                status = container.status()
                if (not status["ready"] or status["provisional"] or status["shortage"]["copies"]
                        or [member["heard"] for member in status["members"]] != [True] * len(containers)):
                    return f"{container}: {status}"
            return None

        self.wait(lacks, 30)
        statuses = [container.status() for container in containers]
        ids = {(status["cluster"], *sorted(member["node"] for member in status["members"])) for status in statuses}
        require(len(ids) == 1, f"several clusters: {ids}")
        return ids.pop()


class Container:
    """A root directory and an address, and the server while it runs.

    `full_name` makes it a pod: the kubelet writes that name to /etc/hosts, and search domains to /etc/resolv.conf.
    """

    def __init__(self, site, name, environment=None, full_name=None):
        self.site, self.name, self.full_name = site, name, full_name
        self.environment = environment or {}
        self.root = site.directory / name
        self.number = self.address = self.server = None
        self.is_wanted = False
        # What clients need: a password, and (TLS context, name in the server's certificate).
        self.password = self.tls = None
        self.write("/usr/bin/fulmar", "")
        search = f"search {DOMAIN} svc.cluster.local cluster.local\noptions ndots:5\n" if full_name else ""
        self.write("/etc/resolv.conf", f"nameserver {HERE}\n{search}")
        self.add_volume(WORKDIR)
        self.move()
        site.containers.append(self)

    def __repr__(self):
        return f"{self.name}({self.address})"

    def write(self, path, text, mode=0o644, group=0):
        """Writes a file, by its path in the container."""
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(mode)
        os.chown(file, 0, group)

    def add_volume(self, path):
        """Makes a directory that the server may write to."""
        directory = self.root / path.lstrip("/")
        directory.mkdir(parents=True, exist_ok=True)
        os.chown(directory, USER, USER)

    def move(self):
        """Takes a new address; the old one goes silent."""
        if self.number is not None:
            run("ip", "link", "set", f"veth{self.number}", "down")
        self.number = self.site.network.add()
        self.address = self.site.network.address(self.number)
        own = f"{self.address} {self.full_name} {self.name}\n" if self.full_name else ""
        self.write("/etc/hosts", f"127.0.0.1 localhost\n::1 localhost\n{own}")

    def _enter(self):
        """Between fork and exec. The mounts exist in this process's own namespace only."""
        with open(f"/run/netns/node{self.number}") as namespace:
            require(LIBC.setns(namespace.fileno(), CLONE_NEWNET) == 0, "setns")
        require(LIBC.unshare(CLONE_NEWNS | CLONE_NEWUTS) == 0, "unshare")
        socket.sethostname(self.name)
        mounts = {self.site.context.server: self.root / "usr/bin/fulmar"}
        # The libraries are for a binary that is not static.
        for path in filter(os.path.exists, ("/dev", "/proc", "/sys", "/lib", "/lib64", "/usr/lib")):
            mounts[path] = self.root / path[1:]
            mounts[path].mkdir(exist_ok=True)
        for source, target in mounts.items():
            require(LIBC.mount(source.encode(), bytes(target), None, MS_BIND | MS_REC, None) == 0, f"mount {source}")
        os.chroot(self.root)
        os.chdir(WORKDIR)
        os.setgroups([])
        os.setgid(USER)
        os.setuid(USER)
        # Last, since a change of user clears it.
        die_with_parent()

    def _inside(self):
        return {"env": {**IMAGE_ENVIRONMENT, "HOSTNAME": self.name, **self.environment}, "preexec_fn": self._enter,
                "stdin": subprocess.DEVNULL}

    def start(self, *arguments):
        """Starts `fulmar` with these arguments."""
        command, directory = ["fulmar", *arguments], tempfile.mkdtemp(dir=self.site.directory)
        with open(f"{directory}/stdout", "wb") as out, open(f"{directory}/stderr", "wb") as err:
            process = subprocess.Popen(command, stdout=out, stderr=err, **self._inside())
        self.server, self.is_wanted = Server(process, command, directory, False), True

    def stop(self, number):
        """Sends a signal that is to end the server."""
        self.is_wanted = False
        self.server.signal(number)

    def log(self):
        """What the server has logged since its last start."""
        return self.server.output("stderr")

    def fails(self, *command):
        """Runs a command inside; returns why it failed, or None."""
        done = subprocess.run(command, capture_output=True, text=True, timeout=20, check=False, **self._inside())
        return f"{self}: {' '.join(command)}: exit code {done.returncode}: {done.stderr}" if done.returncode else None

    def connect(self, port=6379):
        """A client's connection."""
        link = Connection(port, 5, self.address)
        if self.tls:
            link.socket = self.tls[0].wrap_socket(link.socket, server_hostname=self.tls[1])
        if self.password:
            link.ok("AUTH", self.password)
        return link

    def status(self):
        """What `fulmar cluster status --json` prints."""
        with self.connect() as link:
            return json.loads(link.ok("CLUSTER", "STATUS"))


class Release:
    """The chart, installed as `fulmar`. `secrets` are those that exist already: name -> {key: text}."""

    def __init__(self, site, values, secrets, zones):
        if not yaml:
            raise Skip("PyYAML is not installed (pip install pyyaml)")
        rendered = helm("template", "fulmar", CHART, "--namespace", NAMESPACE, values=values)
        self.services, self.config_maps, links = {}, {}, {}
        for item in filter(None, yaml.safe_load_all(rendered)):
            name = item["metadata"]["name"]
            if item["kind"] == "StatefulSet":
                self.name, self.spec = name, item["spec"]
            elif item["kind"] == "Secret":
                secrets = {**secrets, name: {k: base64.b64decode(v).decode() for k, v in item["data"].items()}}
            elif item["kind"] == "ConfigMap":
                self.config_maps[name] = item["data"]
            elif item["kind"] == "Service":
                self.services[name] = item["spec"]
                links |= service_links(name, {port["name"]: port["port"] for port in item["spec"]["ports"]})
        template, headless = self.spec["template"], self.services[self.spec["serviceName"]]
        # `records` and the checks rely on these.
        require(headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"], "unready pods have no names")
        require(headless["selector"].items() <= template["metadata"]["labels"].items(), "the Service selects no pod")
        require(self.spec["podManagementPolicy"] == "Parallel", "the second pod waits for the first")
        (self.container,) = template["spec"]["containers"]
        if not template["spec"].get("enableServiceLinks", True):
            links = {}
        # These are set in any case.
        links |= service_links("kubernetes", {"https": 443})
        self.grace_seconds = template["spec"]["terminationGracePeriodSeconds"]
        self.nodes_host = f"{self.spec['serviceName']}.{DOMAIN}"
        self.pods = [self._pod(site, f"{self.name}-{index}", zones[index], links, secrets)
                     for index in range(self.spec["replicas"])]

    def _pod(self, site, name, zone, links, secrets):
        pod = Container(site, name, dict(links), f"{name}.{self.nodes_host}")
        fields = {"metadata.name": name, "metadata.namespace": NAMESPACE,
                  "metadata.labels['topology.kubernetes.io/zone']": zone}
        for entry in self.container["env"]:
            if "value" in entry:
                value = expand(entry["value"], pod.environment)
            elif reference := entry["valueFrom"].get("configMapKeyRef"):
                value = self.config_maps[reference["name"]][reference["key"]]
            else:
                value = fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            pod.environment[entry["name"]] = value
        spec = self.spec["template"]["spec"]
        group = spec["securityContext"]["fsGroup"]
        volumes = {volume["name"]: volume["secret"] for volume in spec["volumes"]}
        claims = [claim["metadata"]["name"] for claim in self.spec["volumeClaimTemplates"]]
        for mount in self.container["volumeMounts"]:
            if mount["name"] in claims:
                pod.add_volume(mount["mountPath"])
                continue
            volume = volumes[mount["name"]]
            for key, text in secrets[volume["secretName"]].items():
                pod.write(f"{mount['mountPath']}/{key}", text, volume["defaultMode"], group)
        return pod

    def start(self, pod):
        """Starts a pod's container."""
        pod.start(*(expand(word, pod.environment) for word in self.container["args"]))

    def records(self, pods):
        """The headless Service's DNS records for these pods."""
        return [(pod.address, name) for pod in pods for name in (pod.full_name, self.nodes_host)]

    def fails(self, pod, kind):
        """Runs the `readiness` or `liveness` probe; returns why it failed, or None."""
        probe = self.container[f"{kind}Probe"]
        if "exec" in probe:
            return pod.fails(*probe["exec"]["command"])
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        path, port = probe["httpGet"]["path"], probe["httpGet"]["port"]
        # The Host header is the pod's address.
        place, timeout = (pod.address, ports.get(port, port)), probe["timeoutSeconds"]
        if probe["httpGet"].get("scheme") == "HTTPS":
            # The kubelet verifies no certificate, and has none.
            trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            trust.check_hostname, trust.verify_mode = False, ssl.CERT_NONE
            link = http.client.HTTPSConnection(*place, timeout=timeout, context=trust)
        else:
            link = http.client.HTTPConnection(*place, timeout=timeout)
        try:
            link.request("GET", path)
            page = link.getresponse()
            return None if 200 <= page.status < 400 else f"{pod}: {path}: {page.status} {page.read()}"
        except OSError as error:
            return f"{pod}: {path}: {error!r}"
        finally:
            link.close()


def expand(text, environment):
    """Replaces each $(NAME) that is defined."""
    return re.sub(r"\$\((\w+)\)", lambda match: environment.get(match[1], match[0]), text)
