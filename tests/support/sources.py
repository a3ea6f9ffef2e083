"""Identifies a state of the sources, so that a resumed run never reuses the results of other code."""

import hashlib
from collections.abc import Collection
from pathlib import Path

_BUILT = {".pyc", ".so"}


def digest_of(*roots: Path, without: Collection[str] = ()) -> str:
    """Return a digest of these files and directories, except for build results and the names in `without`."""
    digest = hashlib.sha256()
    for root in roots:
        for path in (root, *sorted(root.rglob("*"))):
            if path.is_file() and not _BUILT.intersection(path.suffixes) and path.name not in without:
                digest.update(bytes(path.relative_to(root)) + b"\0" + path.read_bytes())
    return digest.hexdigest()[:16]
