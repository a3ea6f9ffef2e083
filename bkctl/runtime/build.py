"""Identifies the installed code, so that two builds of one version can be distinguished."""

import hashlib
import os
from contextlib import suppress
from functools import cache
from pathlib import Path


@cache
def build_id() -> str:
    """Return the hash of this installation's sources, as they were at the first call.

    A commit id would not do, because images and sdists are built without git, and a checkout can be edited.
    """
    return hash_sources(Path(__file__).parents[1])


def hash_sources(package: Path) -> str:
    """Hash the relative paths and the contents of the readable Python and C files below `package`."""
    digest = hashlib.sha256()
    for directory, children, names in os.walk(package):
        children[:] = sorted(set(children) - {"__pycache__"})
        for path in sorted(f"{directory}/{name}" for name in names if name.endswith((".py", ".c", ".h"))):
            with suppress(OSError), open(path, "rb", buffering=0) as file:
                digest.update(os.fsencode(path.removeprefix(str(package))) + b"\0" + file.read() + b"\0")
    return digest.hexdigest()[:8]
