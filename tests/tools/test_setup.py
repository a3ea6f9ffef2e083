"""Runs the Makefile in a small checkout, with a script in place of the installer of Python packages."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.tools.conftest import Script

pytestmark = pytest.mark.system

ROOT = Path(__file__).parents[2]
MINOR = sys.version_info.minor
PYTHON = os.path.realpath(sys.executable)
HOST_PATH = os.environ["PATH"]
WITHOUT_SETUP = ("-o", ".venv/.ready", f"BIN='{Path(sys.executable).parent}'")


@pytest.fixture(autouse=True)
def _checkout(script: Script) -> None:
    script("tools/install-python.sh", "echo installed")
    Path("bkctl/native").mkdir(parents=True)
    for name in (
        "Makefile",
        "hatch_build.py",
        "pyproject.toml",
        "requirements.lock",
        "requirements-uv.lock",
        "tools/find-python.sh",
        "tools/venv.sh",
        "bkctl/native/__init__.py",
    ):
        shutil.copy(ROOT / name, name)
    shutil.copytree(ROOT / "tools/make", "tools/make")
    Path("ensurepip.py").write_text("raise ImportError")  # as on Debian, which also saves time
    for name in ("echo", "grep", "make", "rm", "sed", "seq", "touch"):
        Path("bin", name).symlink_to(shutil.which(name, path=HOST_PATH))
    Path("bin/python3").symlink_to(PYTHON)


def make(*arguments: str, fails: bool = False) -> str:
    done = subprocess.run(["make", *arguments], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert bool(done.returncode) is fails, done.stdout
    return done.stdout


def other_python() -> Path:
    """Create a second installation of this Python, which shares its libraries."""
    Path("other/bin").mkdir(parents=True)
    Path("other", sys.platlibdir).symlink_to(Path(sys.base_prefix, sys.platlibdir))
    return Path(shutil.copy(PYTHON, "other/bin/python3")).resolve()


def assert_created(output: str, python: Path | str) -> None:
    assert f"creating .venv with {python}\ninstalled" in output
    assert Path(".venv/bin/python").samefile(python)


@pytest.mark.parametrize("oldest", [MINOR - 2, MINOR + 1], ids=["too new", "too old"])
def test_the_supported_versions_are_named_if_python_is_outside_them(oldest: int) -> None:
    Path("pyproject.toml").write_text(f'requires-python = ">=3.{oldest},<3.{oldest + 2}"\n')
    assert f"needs CPython 3.{oldest} to 3.{oldest + 1}, but the PATH has none" in make("setup", fails=True)
    assert f"but python3 is Python 3.{MINOR}" in make("setup", "PYTHON=python3", fails=True)
    assert not Path(".venv").exists()


def test_a_single_supported_version_is_named_once() -> None:
    Path("pyproject.toml").write_text(f'requires-python = ">=3.{MINOR + 1},<3.{MINOR + 2}"\n')
    assert f"needs CPython 3.{MINOR + 1}, but" in make("setup", fails=True)


def test_a_versioned_name_is_used_if_python3_is_unsupported(script: Script) -> None:
    Path("bin/python3").rename(f"bin/python3.{MINOR}")
    script("bin/python3", "exit 1")
    assert_created(make("setup"), PYTHON)


def test_the_named_python_replaces_another_and_stays_until_it_is_deleted() -> None:
    make("setup")
    other = other_python()
    assert_created(make("setup", f"PYTHON={other}"), other)
    assert "typo cannot be run" in make("setup", "PYTHON=typo", fails=True)
    assert "installed" not in make("setup") + make("setup", f"PYTHON={other}")
    other.unlink()
    assert_created(make("setup"), PYTHON)


def test_a_moved_checkout_gets_a_new_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    make("setup")
    moved = Path.cwd().rename(tmp_path / "moved")
    monkeypatch.setenv("PATH", str(moved / "bin"))
    assert_created(make("setup"), PYTHON)


def test_an_environment_with_the_packages_of_another_version_is_replaced() -> None:
    make("setup")
    Path(f".venv/lib/python3.{MINOR}").rename(f".venv/lib/python3.{MINOR - 1}")
    assert_created(make("setup"), PYTHON)


def test_one_message_explains_that_there_is_no_installer() -> None:
    shutil.copy(ROOT / "tools/install-python.sh", "tools")
    assert make("setup", fails=True).count("lacks ensurepip") == 1


def test_the_default_tier_needs_no_working_compiler(script: Script) -> None:
    assert "--tier default" in make("test", "PYTEST=echo", *WITHOUT_SETUP)
    script("bin/cc", "exit 1")
    assert "warning: the C extension cannot be compiled" in make("test", "PYTEST=echo", *WITHOUT_SETUP)
    make("native", *WITHOUT_SETUP, fails=True)


def test_only_lint_fails_on_a_warning_or_without_a_compiler(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", HOST_PATH)
    Path("bkctl/native/module.c").write_text("char narrow(long value) { return value; }\n")
    make("native", *WITHOUT_SETUP)
    assert Path("bkctl/native/_loops.abi3.so").exists()
    lint = ("lint", "-o", "needs-lint", *WITHOUT_SETUP)
    assert "[-Werror" in make(*lint, fails=True)
    assert "cannot compile build/lint" in make(*lint, "CC=none", fails=True)
