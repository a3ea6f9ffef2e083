"""Checks the runner of `make test-all` and of CI, with a script in place of make."""

import os
import re

import pytest

from tests.tools.conftest import Script
from tools.prerequisites import NEEDS, Prerequisite
from tools.suites import report, run_all, run_ci

pytestmark = pytest.mark.system

Capture = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def _targets(script: Script, monkeypatch: pytest.MonkeyPatch) -> None:
    script("bin/make", 'echo "$2 starts"; echo "$2 ends" >&2; test "$2" != bad')
    monkeypatch.setitem(NEEDS, "remote", [Prerequisite("a server", lambda: False)])


def rows(output: str) -> dict[str, str]:
    return dict(re.findall(r"(?m)^(\w+) +\d+ s  (.*)", output))


def test_all_suites_are_tried_and_listed_despite_a_failure(capfd: Capture) -> None:
    assert report(run_all(["bad", "remote", "good"])) == 1
    assert rows(capfd.readouterr().out) == {
        "bad": "failed",
        "remote": "could not run (missing: a server)",
        "good": "passed",
    }


def test_a_missing_tool_fails_only_ci(capfd: Capture) -> None:
    assert report(run_ci([["good"], ["remote"]])) == 1
    assert rows(capfd.readouterr().out) == {"tools": "failed (missing: a server)"}
    assert report(run_all(["good", "remote"])) == 0


@pytest.mark.parametrize(("second", "code"), [("other", 0), ("bad", 1)])
def test_concurrent_steps_keep_their_own_output_and_result(capfd: Capture, second: str, code: int) -> None:
    assert report(run_ci([["good", second], ["last"]])) == code
    output = capfd.readouterr().out
    assert rows(output)["last"] == "passed"
    for target in ("good", second):
        assert f"== make {target}\n{target} starts\n{target} ends\n" in output


def test_make_test_runs_without_root(capfd: Capture, script: Script, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{os.defpath}")
    script("bin/make", 'echo "$2 runs as $(id -u)"')
    assert report(run_ci([["test"]])) == 0
    assert re.search(r"(?m)^test runs as [1-9]", capfd.readouterr().out)
