"""Fixtures that isolate the build's programs from this checkout and this machine."""

from collections.abc import Callable
from pathlib import Path

import pytest

Script = Callable[[str, str], None]


@pytest.fixture
def script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Script:
    """Change to a new directory whose `bin` is the whole PATH, and return a writer of shell scripts."""
    directory = tmp_path / "with space"
    (directory / "bin").mkdir(parents=True)
    monkeypatch.chdir(directory)
    monkeypatch.setenv("PATH", str(directory / "bin"))
    for name in ("MAKEFLAGS", "MAKELEVEL", "PYTHON", "CC", "CFLAGS"):  # of the make that runs these tests
        monkeypatch.delenv(name, raising=False)

    def write(name: str, commands: str) -> None:
        path = Path(name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)  # it may be a link to a real program
        path.write_text(f"#!/bin/sh\n{commands}\n")
        path.chmod(0o755)

    return write
