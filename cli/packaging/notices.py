#!/usr/bin/env python3
"""Prints the licence notices of all libraries that are linked into fulmar and loadgen.

The texts come from the libraries' own sources. That includes the C code bundled in crates, whose notices a crate's
metadata does not mention. It fails if it finds no text for a library.
"""

import argparse
import json
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Crate = dict[str, Any]
# A library, and one text that goes with it.
Notice = tuple[str, str]

ROOT = Path(__file__).resolve().parents[2]
LICENCE_FILE = re.compile(r"(?i)((un)?licen[cs]e|copying|copyright|notice)(?!.*\.rs$)")
UNLINKED_FOLDERS = {"contrib", "debian", "examples", "programs", "tests"}
# These two offer a choice, and Fulmar takes the permissive licence in the file beside.
NOT_CHOSEN = ("liburing/COPYING*", "zstd/COPYING")
HEAD = """Fulmar's binaries contain the libraries below. Each text follows the libraries that it applies to.
The source of a crate is at https://crates.io/crates/NAME/VERSION."""
GLIBC = """Copyright (C) Free Software Foundation, Inc., and others.

This binary is statically linked with the GNU C Library, whose source is at https://sourceware.org/glibc/.
To use another version of it, build Fulmar from its source with cli/packaging/build-image.

"""
LGPL_FILES = ("/usr/share/common-licenses/LGPL-2.1", "/usr/share/licenses/glibc/COPYING.LIB",
              "/usr/share/licenses/spdx/LGPL-2.1-or-later.txt")


def output_of(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout.strip()


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace").strip("\n")


def mit_licence(holders: str) -> str:
    terms = read(ROOT / "LICENSE-MIT")
    return f"Copyright (c) {holders}\n\n{terms[terms.index('Permission is'):]}"


def licence_comment(path: Path) -> str:
    """The MIT licence in a comment of a source file."""
    (comment,) = [text for text in re.findall(r"(?s)/\*.*?\*/", read(path)) if "Permission is" in text]
    return re.sub(r"(?m)^/?\*+[!/]? ?", "", comment).strip()


def crate_notices(crate: Crate) -> Iterator[Notice]:
    folder = Path(crate["manifest_path"]).parent
    title = f"{crate['name']} {crate['version']}"
    named = [path.relative_to(folder) for path in folder.rglob("*") if LICENCE_FILE.match(path.name) and path.is_file()]
    files = [path for path in named if UNLINKED_FOLDERS.isdisjoint(path.parts) and not any(map(path.match, NOT_CHOSEN))]
    for path in sorted(files):
        yield f"{title} ({path.parent if path.parent.name else crate['license']})", read(folder / path)
    if all(path.parent.name for path in files):
        if "MIT" not in (crate["license"] or "").split(" OR "):
            sys.exit(f"notices.py: {title} has no licence file, and does not offer the MIT licence")
        yield f"{title} ({crate['license']})", mit_licence(", ".join(crate["authors"]) or f"the authors of {title}")


def all_notices(is_static: bool) -> Iterator[Notice]:
    tree = output_of("cargo", "tree", "--locked", "--package=fulmar", "--edges=normal,no-proc-macro", "--prefix=none")
    linked = set(re.findall(r"(?m)^(\S+) v(\S+)", tree))
    host = output_of("rustc", "--print=host-tuple")
    metadata = output_of("cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={host}")
    for crate in json.loads(metadata)["packages"]:
        if crate["source"] and (crate["name"], crate["version"]) in linked:
            yield from crate_notices(crate)
        elif crate["name"] == "lua-src":
            (header,) = Path(crate["manifest_path"]).parent.glob("lua-5.1*/lua.h")
            yield f"{header.parent.name} (MIT)", licence_comment(header)
    yield "uPlot (MIT)", licence_comment(ROOT / "net/node/src/session/page/uplot.min.js")
    yield "Rust's standard library (MIT OR Apache-2.0)", mit_licence("The Rust Project Contributors")
    if is_static and host.endswith("-gnu"):
        terms = next((read(path) for path in map(Path, LGPL_FILES) if path.exists()), None)
        link = "The licence is at https://www.gnu.org/licenses/old-licenses/lgpl-2.1.html."
        yield f"{output_of('getconf', 'GNU_LIBC_VERSION')} (LGPL-2.1-or-later)", GLIBC + (terms or link)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--static", action="store_true", help="for a binary that contains the C library")
    libraries = defaultdict(set)
    for library, text in all_notices(parser.parse_args().static):
        libraries[text].add(library)
    sections = ["\n".join(["=" * 80, *sorted(names), "-" * 80, text]) for text, names in libraries.items()]
    sys.stdout.buffer.write("\n\n".join([HEAD, *sections]).encode() + b"\n")


if __name__ == "__main__":
    main()
