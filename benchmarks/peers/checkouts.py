"""Runs bkctl from a particular checkout, and identifies the code that it contains."""

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.support.sources import digest_of

_PROBE = "import bkctl.native as n; print(n.compiled is not None, n.__file__)"


@dataclass(frozen=True, slots=True)
class Checkout:
    """A checkout of bkctl. `digest` covers only the product's sources, so other commits do not change it."""

    python: tuple[str, ...]
    commit: str
    digest: str
    compiled: bool

    @property
    def program(self) -> tuple[str, ...]:
        return (*self.python, "-m", "bkctl")

    @classmethod
    def at(cls, root: Path) -> "Checkout":
        """Inspect the checkout at `root`. Raises AssertionError if bkctl cannot be imported from it."""
        root = root.resolve()
        own = root / ".venv" / "bin" / "python"
        # Without -P, the current directory's package would take precedence.
        python = ("env", f"PYTHONPATH={root}", str(own) if own.exists() else sys.executable, "-P")
        probe = subprocess.run([*python, "-c", _PROBE], capture_output=True, text=True, check=False)
        compiled, _, file = probe.stdout.strip().partition(" ")
        why = probe.stderr.strip()[-300:] or f"it imports {file}"
        assert Path(file).is_relative_to(root / "bkctl"), f"{root} is not a working checkout of bkctl: {why}"
        return cls(python, _commit(root), digest_of(root / "bkctl"), compiled == "True")


def _commit(root: Path) -> str:
    if not (root / ".git").exists():
        return "unknown"
    command = ["git", "-C", str(root), "describe", "--always", "--dirty", "--abbrev=12", "--match", ""]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip() or "unknown"
