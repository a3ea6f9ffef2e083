"""Checks `make help`, and the script that installs the locked packages."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def test_help_describes_every_target_that_a_page_names():
    printed = subprocess.check_output(["make", "--no-print-directory", "help"], cwd=ROOT, text=True)
    described = dict(line.split(maxsplit=1) for line in printed.splitlines())
    assert described["test"] == "the main test suite, fast tests first"
    pages = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", ROOT / "DESIGN.md", *ROOT.glob("docs/**/*.md")]
    named = {name for page in pages for name in re.findall(r"`make ([a-z][a-z0-9-]*)", page.read_text())}
    assert named - described.keys() == set()


@pytest.mark.parametrize(("uv_code", "expected"), [(0, ["uv"]), (1, ["uv", "pip"]), (None, ["pip"])])
def test_pip_installs_the_same_lock_file_unless_uv_has_succeeded(tmp_path, monkeypatch, uv_code, expected):
    monkeypatch.setenv("PIP_INDEX_URL", "https://mirror.example/simple")
    tools = tmp_path / ".venv/bin"
    for directory in (tools, tmp_path / "tools"):
        directory.mkdir(parents=True)
    script = shutil.copy(ROOT / "tools/install-python.sh", tmp_path / "tools")
    for name, code in {"pip": 0, "uv": uv_code}.items():
        if code is not None:
            (tools / name).write_text(f'#!/bin/sh\necho {name} "$@"\nexit {code}\n')
            (tools / name).chmod(0o755)
    calls = subprocess.check_output([script, "env", "--require-hashes", "-r", "lock"], text=True).splitlines()
    assert [call.split()[0] for call in calls] == expected
    assert all(call.endswith(" --require-hashes -r lock") for call in calls)
    assert all("mirror.example" in call for call in calls if call.startswith("uv"))
