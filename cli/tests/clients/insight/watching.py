"""The live page in Chromium, `fulmar top` in tmux, and the files for Prometheus and Grafana."""

import contextlib
import os
import pathlib
import re
import shutil
import subprocess
import tempfile

from checks import check
from cluster import Cluster
from cluster_clients import run_tool
from harness import Skip, require, wait_until
from insight.prefixes import fill, page
from memcached.wire import ONCE
from redis_py import equal
from resp import Connection

HERE = pathlib.Path(__file__).parent
MONITORING = HERE.parents[2] / "packaging/monitoring"
MARKUP = '<img src=x onerror="fail()"><b>&amp;'


@contextlib.contextmanager
def browsing(server, **options):
    """The live page. It must log no error, and load nothing from elsewhere."""
    chromium = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    try:
        from playwright.sync_api import sync_playwright
    except ImportError:
        chromium = None
    if not chromium:
        raise Skip("no Chromium or no Playwright")
    origin, problems = f"http://127.0.0.1:{server.http_port}/", []
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=chromium) as browser:
        tab = browser.new_page(**options)
        tab.on("pageerror", problems.append)
        tab.on("console", lambda message: problems.append(message.text) if "Content Security" in message.text else None)
        tab.on("request", lambda request: request.url.startswith(origin) or problems.append(request.url))
        tab.goto(f"{origin}-/")
        yield tab
        equal([problems, tab.locator("img, b").count()], [[], 0], "the page")


def store_markup(link):
    fill(link, "user:%d:cart", range(500))
    link.ok("CONFIG", "SET", "slowlog-log-slower-than", 0)
    link.ok("SET", MARKUP, bytes(100_000))
    link.call("LCS", MARKUP, MARKUP, "LEN", "WRONG")


@check(timeout=60, **ONCE)
def page_of_one_server(context):
    with context.serve(requirepass="secret") as server, Connection(server.port) as link:
        link.ok("AUTH", "secret")
        store_markup(link)
        login, phone = {"username": "default", "password": "secret"}, {"width": 360, "height": 700}
        with browsing(server, http_credentials=login, viewport=phone, color_scheme="dark") as tab:
            for place in ("#prefixes", "#treemap", "#biggest"):
                tab.locator(place).get_by_text(MARKUP).wait_for()
            require(tab.evaluate("document.documentElement.scrollWidth") <= 360, "it is wider than a phone")
            while tab.locator(":focus").all_inner_texts() != ["keys"]:
                tab.keyboard.press("Tab")
            tab.keyboard.press("Enter")
            equal(tab.locator("#prefixes td").first.inner_text(), "user:*:cart", "sorted by keyboard")
            tab.route("**/overview", lambda route: route.abort())
            tab.get_by_text("The figures are old").wait_for()


@check(timeout=100, **ONCE)
def three_nodes_through_a_kill(context):
    """Also all that needs a cluster's metrics."""
    with Cluster(context, 3, start=False, rebuild_delay=600) as cluster:
        first, _, third = cluster.nodes
        for node in cluster.nodes:
            node.flags.update(zone=f"rack{node.index}", snapshot_dir=f"{node.directory}/snapshots")
        cluster.start()
        with first.connect() as link:
            store_markup(link)
            link.call("WAIT", 1, 10_000)
            # For the curve.
            fill(link, "read:%d", range(5_000))
            for _ in range(20):
                link.call("MGET", *(f"read:{number}" for number in range(5_000)))
        with browsing(first) as tab:
            tab.get_by_text("Nothing is at risk").wait_for()
            tab.get_by_text("5.5 k keys on 3 nodes").wait_for()
            equal([tab.locator(".zone").count(), tab.locator(".node meter").count()], [3, 3], "zones and nodes")
            third.kill()
            tab.get_by_text("The loss of another node could lose keys").wait_for()
            tab.get_by_text("5.5 k keys on 2 nodes").wait_for()
            tab.locator("#prefixes").get_by_text(MARKUP).wait_for()
        metrics = page(first, "metrics")
        kinds = {"counter": ["_total"], "histogram": ["_bucket"], "gauge": [""], "info": []}
        known = {name + end for name, kind in re.findall(r"(?m)^# TYPE (\S+) (\S+)", metrics) for end in kinds[kind]}
        # It exists only during a detour.
        known.add("fulmar_cluster_detour")
        for file in MONITORING.iterdir():
            equal(set(re.findall(r"fulmar_\w+", file.read_text())) - known, set(), f"unknown metrics in {file.name}")


@check(timeout=30, **ONCE)
def rules(_):
    run_tool("promtool", "check", "rules", MONITORING / "alerts.yml")
    run_tool("promtool", "test", "rules", HERE / "alerts_test.yml")


@check(timeout=60, **ONCE)
def top(context):
    tmux = ["tmux", "-S", f"{tempfile.mkdtemp()}/socket", "-f", os.devnull]

    def shows(text):
        wait_until(lambda: text in run_tool(*tmux, "capture-pane", "-p"), 20, text, 0.1)

    with context.serve() as server, Connection(server.port) as link:
        store_markup(link)
        link.ok("SET", "\x1b[2Jclear", bytes(9_000))
        run_tool(*tmux, "new-session", "-d", "-x", 120, "-y", 30, f"{context.server} top --node 127.0.0.1:{server.port}; echo ended $?; sleep 60")
        try:
            shows("user:*:cart")
            run_tool(*tmux, "send-keys", "s", "Down", "Tab", "Tab", "Tab")
            shows(r"\u{1b}[2Jclear")
            shows(MARKUP)
            run_tool(*tmux, "resize-window", "-x", 12, "-y", 4)
            run_tool(*tmux, "send-keys", "Tab", "Tab", "q")
            shows("ended 0")
            for name in ("HUP", "INT", "TERM"):
                script = f"timeout --foreground --preserve-status -s {name} 3 {context.server} top --node 127.0.0.1:{server.port}"
                run_tool(*tmux, "respawn-pane", "-k", f"{script}; echo {name} $?; sleep 60")
                shows(f"{name} 0")
                equal(run_tool(*tmux, "display-message", "-p", "#{alternate_on}").strip(), "0", f"the screen after SIG{name}")
        finally:
            subprocess.run([*tmux, "kill-server"], check=False)
