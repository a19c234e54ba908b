"""The manual's links and references."""

import os
import re
from pathlib import Path

from checks import REGISTRY, check
from cluster import Cluster
from cluster_network import Network
from harness import require, wait_until
from redis_py import equal
from resp import Connection

ROOT = Path(__file__).resolve().parents[4]
GENERATED = "<!-- Generated"
ONCE = {"shards": (1,), "only": "fulmar"}
METRICS_HEAD = f"""{GENERATED} by `FULMAR_WRITE_DOCS=1 cli/tests/clients/run.py manual.pages.metrics`. -->
# Metrics

`/-/metrics` on the HTTP port serves one node's metrics in the OpenMetrics format; see also the [alerts](../tasks/watch.md#alerts). A metric with the label `core` has one value for each core; add them up to get the node's total.
`fulmar_cluster_*` metrics exist only in a cluster, and `fulmar_snapshot_*` metrics only if snapshots are on. Some metrics with labels, such as those for prefixes and hot keys, are absent until there is something to report.

An *item* is a key with its value. A node counts the items that it holds as a replica too, so a sum over all nodes counts each copy.
A *follower* is a node to which a primary sends its writes: a replica, or a node whose copy is still being filled. The *topology* is the cluster's record of its members and of which nodes hold each range.
A *pattern* is a key name with `*` [in place of the parts that vary](../tasks/watch.md#what-fills-the-cache). [Concepts](../concepts.md) explains the other terms.

- Hit ratio: `sum(rate(fulmar_hits_total[5m])) / sum(rate(fulmar_hits_total[5m]) + rate(fulmar_misses_total[5m]))`.
- Memory in use: `sum(fulmar_memory_used_bytes) / sum(fulmar_memory_limit_bytes)`.
- Replica lag: `max(fulmar_cluster_replication_lag_milliseconds)`. Primaries report the lag; the label `follower` is the id of the lagging node, as shown by `fulmar cluster status`.

| name | type | labels | meaning |
|---|---|---|---|
"""


def written_pages():
    """The manual without its generated pages and the internals."""
    pages = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
    return [page for page in pages if page.parent.name != "internals" and not page.read_text().startswith(GENERATED)]


def prose(page):
    return re.sub(r"(?ms)^```.*?^```", "", page.read_text())


def anchors(page):
    return {re.sub(r"\]\(.*?\)|[^\w -]", "", title).lower().replace(" ", "-") for title in re.findall(r"(?m)^#+ (.*)", prose(page))}


@check(timeout=20, **ONCE)
def links(context):
    """Each link leads somewhere, and each page is linked."""
    docs, broken, linked = set(ROOT.glob("docs/**/*.md")), [], set()
    for page in [*docs, *ROOT.glob("*.md"), *ROOT.glob("net/**/README.md"), ROOT / "cli/tests/clients/README.md"]:
        for path, anchor in re.findall(r"\]\((?!http)([^)#\s]*)#?([^)\s]*)\)", prose(page)):
            target = (page.parent / path).resolve() if path else page
            linked |= {target} - {page}
            if not target.exists() or anchor and anchor not in anchors(target):
                broken.append(f"{page.relative_to(ROOT)}: {path}#{anchor}")
    require(not broken, "\n".join(broken))
    equal(docs - linked, set(), "pages without a link")


@check(timeout=20, **ONCE)
def each_guarantee_is_held(context):
    checkers = "".join(path.read_text() for path in ROOT.glob("net/sim/src/**/*.rs"))
    rows = [line for line in (ROOT / "docs/guarantees.md").read_text().splitlines() if line.startswith("| ")]
    holders = {name.strip(" `") for row in rows for name in row.split("|")[-2].split(",")} - {"tested by"}
    equal({name for name in holders if name not in REGISTRY and f'"{name}"' not in checkers}, set(), "unknown checks")


@check(timeout=20, **ONCE)
def settings_name_all_that_config_set_changes(context):
    named = set(re.findall(r"`CONFIG SET ([a-z-]+)`", (ROOT / "docs/reference/settings.md").read_text()))
    with context.serve() as server, Connection(server.port) as link:
        link.ok("AUTH", "default", "any")
        words = [word.decode() for word in link.ok("CONFIG", "GET", "*")]
        changeable = {name for name in words[::2] if "immutable" not in str(link.call("CONFIG", "SET", name, "?"))}
    without_effect = r"lazy|^active|-max-(listpack|ziplist|intset|bytes|entries)|compress-depth"
    # A second name, and what needs a server with TLS.
    expected = {"lua-time-limit", "tls-cert-file", "tls-key-file", "tls-ca-cert-file"}
    equal(named ^ {name for name in changeable if not re.search(without_effect, name)}, expected, "what only one side has")


def metrics_page(text):
    rows = []
    for name, meaning, kind, samples in re.findall(r"(?m)^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n((?:[^#].*\n)*)", text):
        labels = ", ".join(f"`{label}`" for label in dict.fromkeys(re.findall(r'[{,](\w+)="', samples)))
        suffix = {"counter": "_total", "info": "_info"}.get(kind, "")
        rows.append(f"| `{name}{suffix}` | {kind} | {labels} | {meaning} |\n")
    return METRICS_HEAD + "".join(sorted(rows))


@check(timeout=90, **ONCE)
def metrics(context):
    """The page has what a node shows that has snapshots, flash, followers, a detour, traffic and a hot key."""
    network, page = Network(), ROOT / "docs/reference/metrics.md"
    with Cluster(context, 3, network=network, start=False, hot_key_rps=20) as cluster:
        node = cluster.nodes[0]
        node.flags.update(snapshot_dir=node.directory, flash_dir=node.directory, flash_size="16MiB")
        cluster.start()
        own, far, texts = cluster.key_of(node), cluster.key_of(cluster.nodes[2]), []
        network.lose(0, 2)

        def has_all():
            with node.connect() as link:
                for _ in range(50):
                    link.call("INCR", own)
                link.call("MGET", *(f"{{{own}}}:{number}" for number in range(10_000)))
                link.call("GET", far)
            texts.append(node.http("/-/metrics")[1].decode())
            return all(f"_{name}{{" in texts[-1] for name in ("detour", "hot_key_reads", "prefix_bytes", "estimated_hit_ratio"))

        wait_until(has_all, 30, "all metrics have values")
        network.heal()
    if "FULMAR_WRITE_DOCS" in os.environ:
        page.write_text(metrics_page(texts[-1]))
    require(page.read_text() == metrics_page(texts[-1]), "metrics.md is out of date; run this check with FULMAR_WRITE_DOCS=1")


@check(timeout=20, **ONCE)
def each_alert_has_a_remedy(context):
    alerts = re.findall(r"alert: (\w+)", (ROOT / "cli/packaging/monitoring/alerts.yml").read_text())
    equal(set(re.findall(r"(?m)^\| `(Fulmar\w+)`", (ROOT / "docs/tasks/troubleshoot.md").read_text())), set(alerts), "the alerts")
