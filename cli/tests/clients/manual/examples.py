"""Runs the manual's shell examples as they are printed, a page at a time, in a network of their own.

Each command of a `sh` block must succeed. One of a `console` block must print what is shown, where `...` stands for anything.
A `python` block is added to the file that its first line names.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from checks import check
from cluster_network import Network, run
from harness import require
from manual.pages import ONCE, ROOT, written_pages

# Blocks with these build packages or need other machines, so only their syntax is checked.
ELSEWHERE = re.compile(r"(?m)^ *(cargo|podman|docker|helm|ssh) ")
# What the reader has done before the block that has these words, with the functions of shell.sh.
BEFORE = {
    "README.md": {"SET greeting": "fulmar serve"},
    "getting-started.md": {"cluster status": "settled 127.0.0.1:70{0,1,2}1"},
    "back-up.md": {"SAVE": "ready 127.0.0.1:6379", "cluster stop": "three_nodes"},
    "cluster.md": {"cluster status": "settled 10.0.0.{1,2,3}:6379"},
    "confirm.md": {"SHARE SET jobs": "three_nodes"},
    "layouts.md": {"cluster layout": "three_nodes"},
    "move-in.md": {"convert": "old_servers; three_nodes --layout whole --sentinel-port 26379"},
    "secure.md": {"openssl": "stop"},
    "shares.md": {"SHARE SET shop": "fulmar serve"},
    "size.md": {"loadgen": "old_servers; fulmar serve"},
    "watch.md": {"prefixes": "fulmar serve"},
    "http.md": {"greeting": "fulmar serve; echo picture > logo.png"},
}


def script_of(page):
    """The page's commands, and what those of its `console` blocks print into numbered files."""
    lines, outputs, before = [], [], dict(BEFORE.get(page.name, {}))
    for kind, block in re.findall(r"(?ms)^```(sh|console|python)\n(.*?)^```", page.read_text()):
        lines += [before.pop(words) for words in list(before) if words in block]
        if ELSEWHERE.search(block):
            run("bash", "-n", stdin=block)
        elif kind == "python":
            lines.append(f"cat >> {block.split()[1]} <<'END'\n{block}END")
        elif kind == "sh":
            lines.append(block)
        else:
            for command, output in re.findall(r"(?m)^\$ (.*)\n((?:[^$].*\n)*)", block):
                lines.append(f"{'! ' * output.startswith('(error)')}{command} > output-{len(outputs)}")
                outputs.append((command, output.removeprefix("(error)").strip()))
    require(not before, f"{page.name} has no block for {before}")
    return "\n".join(lines), outputs


@check(timeout=180, **ONCE)
def as_printed(context):
    Network()
    run("ip", "addr", "add", "10.0.0.1/24", "dev", "lo")
    path = ":".join([str(Path(context.server).resolve().parent), str(Path(sys.executable).parent), os.environ["PATH"]])
    for page in written_pages():
        script, outputs = script_of(page)
        with tempfile.TemporaryDirectory() as home:
            Path(home, "docs").symlink_to(ROOT / "docs")
            done = subprocess.run(["bash", "-c", f"{Path(__file__).with_name('shell.sh').read_text()}\nset -v\n{script}"], cwd=home,
                                  env={**os.environ, "PATH": path, "HOME": home}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=90, check=False)
            require(done.returncode == 0, f"{page.name}:\n{done.stdout[-2_000:]}")
            for number, (command, shown) in enumerate(outputs):
                printed = Path(home, f"output-{number}").read_text().strip()
                require(re.fullmatch(".*".join(map(re.escape, shown.split("..."))), printed, re.DOTALL), f"{page.name}: {command} prints\n{printed}")
