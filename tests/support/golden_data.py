"""Loads the golden data: test vectors, and files and captures written by Apache BookKeeper 4.18.

`tests/golden/data/apache-4.18.0-SNAPSHOT.tar.xz` contains bookie directories, znode dumps, wire captures and
shell output, and its README.md explains how each was created. It is unpacked once per process into a
temporary directory.
"""

import json
import tarfile
import tempfile
from functools import cache
from pathlib import Path
from typing import Any

DATA = Path(__file__).parents[1] / "golden" / "data"


@cache
def vectors(name: str) -> Any:
    """Load `vectors-<name>.json`, where `name` is wire, storage or metadata."""
    return json.loads((DATA / f"vectors-{name}.json").read_text())


def _writable(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Let the owner change copies of a read-only member, also in a Python without extraction filters."""
    member.mode |= 0o200
    return member


@cache
def _unpacked() -> tempfile.TemporaryDirectory[str]:
    directory = tempfile.TemporaryDirectory(prefix="bkctl-golden-", ignore_cleanup_errors=True)
    with tarfile.open(DATA / "apache-4.18.0-SNAPSHOT.tar.xz") as archive:
        archive.extractall(directory.name, map(_writable, archive))
    return directory


def fixture_path(*parts: str) -> Path:
    """Return the path of a golden file. The files are shared, so a test must copy those that it changes."""
    path = Path(_unpacked().name, "apache-4.18.0-SNAPSHOT", *parts)
    assert path.exists(), f"golden data is missing: {path}"
    return path
