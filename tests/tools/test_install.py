"""Checks the installers of tools and of Python packages, with scripts in place of apt-get, pip and uv."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.tools.conftest import Script
from tools.install import describe, provide
from tools.prerequisites import Prerequisite

pytestmark = pytest.mark.system

INSTALL_PYTHON = Path(__file__).parents[2] / "tools/install-python.sh"
NEEDED = [
    Prerequisite("present", lambda: True, debian=("unneeded",)),
    Prerequisite("A", Path("a").exists, debian=("a",)),
    Prerequisite("B", Path("b").exists, debian=("b",)),
    Prerequisite("C", Path("c").exists, pip=("c",)),
]


def test_root_installs_all_debian_packages_at_once_and_first(
    script: Script, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    script("bin/apt-get", 'echo "$*" >> calls; : > a; : > b')
    script("tools/install-python.sh", 'echo "pip $2" >> calls; : > c')
    for _ in range(2):
        assert provide(NEEDED) == []
    assert Path("calls").read_text() == "-qq update\n-qq install -y --no-install-recommends a b\npip c\n"


@pytest.mark.parametrize(("user", "apt"), [(1000, ": > a"), (0, "exit 100"), (0, None)])
def test_one_line_names_all_that_cannot_be_installed(
    script: Script, monkeypatch: pytest.MonkeyPatch, user: int, apt: str | None
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: user)
    if apt:
        script("bin/apt-get", apt)
    assert describe(provide(NEEDED * 2)) == "missing: A, B, C; on Debian, run as root: apt-get install a b"


@pytest.mark.parametrize(
    ("installers", "expected", "code"),
    [
        ({".venv/bin/uv": 0, ".venv/bin/pip": 0, "bin/uv": 0}, [".venv/bin/uv"], 0),
        ({".venv/bin/uv": 1, ".venv/bin/pip": 0}, [".venv/bin/uv", ".venv/bin/pip"], 0),
        ({".venv/bin/pip": 0, "bin/pip3": 0}, [".venv/bin/pip"], 0),
        ({"bin/pip3": 0}, ["bin/pip3"], 0),
        ({"bin/uv": 1}, ["bin/uv"], 1),
        ({}, [], 127),
    ],
)
def test_pip_installs_the_same_lock_file_unless_uv_has_succeeded(
    script: Script,
    monkeypatch: pytest.MonkeyPatch,
    installers: dict[str, int],
    expected: list[str],
    code: int,
) -> None:
    monkeypatch.setenv("PIP_INDEX_URL", "https://mirror.example/simple")
    for name, result in installers.items():
        script(name, f'echo {name} "$@"; exit {result}')
    done = subprocess.run(
        [INSTALL_PYTHON, "env", "--require-hashes", "-r", "lock"], capture_output=True, text=True
    )
    calls = done.stdout.splitlines()
    assert ([call.split()[0] for call in calls], done.returncode) == (expected, code)
    assert all(call.endswith(" --require-hashes -r lock") for call in calls)
    assert all("mirror.example" in call for call in calls if "/uv " in call)
