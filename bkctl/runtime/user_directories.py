"""Locates the directories in which bkctl keeps the files of a user."""

import os
import sys
from pathlib import Path
from typing import Literal

_BELOW_HOME = {"cache": ".cache", "config": ".config", "data": ".local/share", "state": ".local/state"}


def user_directory(kind: Literal["cache", "config", "data", "state"]) -> Path:
    """Return bkctl's directory of this kind, which need not exist.

    Almost every command needs one, so the usual case on Linux avoids the import of `platformdirs`.
    """
    base = os.environ.get(f"XDG_{kind.upper()}_HOME")
    if base is None:
        base = os.path.join(os.environ.get("HOME", ""), _BELOW_HOME[kind])
    if sys.platform == "linux" and os.path.isabs(base) and base == base.strip():
        return Path(base, "bkctl")
    import platformdirs

    return Path(getattr(platformdirs, f"user_{kind}_dir")("bkctl"))
