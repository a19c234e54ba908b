"""Finds the servers that Fulmar is compared with.

Debian's Redis and memcached are taken from PATH. The newest Redis and Valkey are those that REDIS8 and VALKEY name, or
else conda-forge's, which micromamba installs below `target/peers`.
"""

import functools
import os
import shutil
import subprocess
from pathlib import Path

FOLDER = Path(__file__).resolve().parents[2] / "target/peers"
ON_PATH = {"redis": "redis-server", "memcached": "memcached"}
# The package, which has a program of the same name.
NEWEST = {"redis8": "redis-server", "valkey": "valkey-server"}


@functools.cache
def binary(kind: str) -> str | None:
    """The path of a peer's server; None if it is not to be had."""
    if kind in ON_PATH:
        return shutil.which(ON_PATH[kind])
    if given := os.environ.get(kind.upper()):
        return os.path.abspath(given)
    prefix = FOLDER / kind
    path = prefix / "bin" / NEWEST[kind]
    if not path.exists() and shutil.which("micromamba"):
        subprocess.run(["micromamba", "create", "--yes", "--quiet", "--prefix", prefix, "--channel", "conda-forge",
                        NEWEST[kind]], check=False, stdout=subprocess.DEVNULL)
    return str(path) if path.exists() else None
