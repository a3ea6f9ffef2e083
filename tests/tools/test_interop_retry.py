"""Checks which failures of interop tests are retried, by running pytest on sample tests."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.apache import JavaError, JvmCrashError
from tests.interop.retry import is_java_failure

_CONFTEST = """
from pathlib import Path
from tests.interop.retry import JavaRetry

def pytest_configure(config):
    config.pluginmanager.register(JavaRetry(Path(__file__).parent))
"""
_SAMPLES = """
import sys
import pytest
from tests.interop.apache import JavaError
from tests.support.bookie_process import BookieProcess

attempts = []

def attempt(name):
    attempts.append(name)
    return attempts.count(name)

def java_fails(name):
    if attempt(name) == 1:
        raise JavaError("NullPointerException", 0, name)

@pytest.fixture(scope="module")
def cluster():
    return attempt("cluster")

@pytest.fixture(scope="module")
def failing_cluster():
    java_fails("setup")

def test_once(cluster):
    java_fails("once")
    assert cluster == 2, "the retry has new fixtures"

def test_setup(failing_cluster):
    pass

def test_always():
    attempt("always")
    raise JavaError("NullPointerException", 0, "always")

def test_assertion():
    assert attempt("assertion") > 1

def test_crash(tmp_path):
    bookie = BookieProcess("unused", tmp_path, "b1")
    bookie.program = [sys.executable, "-c", "raise SystemExit(1)"]
    bookie.start(wait=False)
    bookie.process.wait()
    bookie.kill()
    java_fails("crash")

def test_counts():
    assert [attempts.count(name) for name in ("always", "assertion", "crash")] == [2, 1, 1]
"""


@pytest.mark.system
def test_only_failures_inside_java_are_retried_once_and_printed(tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text(_CONFTEST)
    (tmp_path / "test_samples.py").write_text(_SAMPLES)
    command = [sys.executable, "-m", "pytest", "-rA", "-n", "1", f"--basetemp={tmp_path}/tmp", str(tmp_path)]
    out = subprocess.run(
        command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False
    ).stdout

    def listed(word: str) -> set[str]:
        return set(re.findall(rf"(?m)^{word} \S*::test_(\w+)", out))

    assert listed("RETRIED") == {"once", "setup", "always"}, out
    assert listed("PASSED") == {"once", "setup", "counts"}, out
    assert listed("FAILED") == {"always", "assertion", "crash"}, out
    assert "::test_once - NullPointerException (0): once" in out


@pytest.mark.parametrize(
    ("error", "is_retried"),
    [
        (JavaError("NullPointerException", 0, ""), True),
        (JvmCrashError("b1"), True),
        (JavaError("BKDigestMatchException", -5, ""), False),
        (JavaError("IllegalStateException", 0, "an empty batch at 7"), False),
        (AssertionError("no answer to read"), False),
        (TimeoutError(), False),
    ],
)
def test_failures_that_bkctl_can_cause_are_not_retried(error: Exception, is_retried: bool) -> None:
    assert is_java_failure(error) is is_retried


def test_a_java_failure_during_cleanup_does_not_hide_a_failed_assertion() -> None:
    error = JavaError("NullPointerException", 0, "")
    error.__context__ = AssertionError("entries differ")
    assert not is_java_failure(error)
