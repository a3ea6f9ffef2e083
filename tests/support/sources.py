"""Identifies a state of the sources, so that a resumed run never reuses the results of other code."""

import hashlib
from pathlib import Path

_BUILT = {".pyc", ".so"}


def digest_of(*roots: Path) -> str:
    """Return a digest of these files and directories, except for build results."""
    digest = hashlib.sha256()
    for root in roots:
        for path in (root, *sorted(root.rglob("*"))):
            if path.is_file() and not _BUILT.intersection(path.suffixes):
                digest.update(bytes(path.relative_to(root)) + b"\0" + path.read_bytes())
    return digest.hexdigest()[:16]
