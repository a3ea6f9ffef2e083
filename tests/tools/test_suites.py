"""Checks the runner of `make test-all` and of CI, with a script in place of make."""

import os
import re
from pathlib import Path

import pytest

from tests.support.rerun import SUMMARY_VARIABLE
from tests.tools.conftest import Script
from tools.prerequisites import NEEDS, Prerequisite
from tools.suites import records_directory, report, run_all, run_ci

pytestmark = pytest.mark.system

Capture = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def _targets(script: Script, monkeypatch: pytest.MonkeyPatch) -> None:
    script("bin/make", 'echo "$2 starts"; echo "$2 ends" >&2; test "$2" != bad')
    monkeypatch.setitem(NEEDS, "remote", [Prerequisite("a server", lambda: False)])


def rows(output: str) -> dict[str, str]:
    return dict(re.findall(r"(?m)^(\w+) +\d+ s  (.*)", output))


def test_all_suites_are_tried_and_listed_despite_a_failure(capfd: Capture, tmp_path: Path) -> None:
    assert report(run_all(["bad", "remote", "good"], tmp_path)) == 1
    assert rows(capfd.readouterr().out) == {
        "bad": "failed",
        "remote": "could not run (missing: a server)",
        "good": "passed",
    }


def test_a_second_run_repeats_only_failed_suites_and_checks_of_the_manual(capfd, tmp_path):
    for expected in (["bad", "good", "docs"], ["bad", "docs"]):
        assert report(run_all(["bad", "good", "docs"], tmp_path)) == 1
        output = capfd.readouterr().out
        assert re.findall(r"(\w+) starts", output) == expected
    assert rows(output)["good"] == "passed (in an earlier run)"


@pytest.mark.parametrize(
    ("changed", "flags", "resumes"),
    [
        ("README.md", "s -- SEEDS=0:9", True),
        ("bkctl/loops.abi3.so", r" -- SUITES=sim\ cross SEEDS=0:9", True),
        ("README.md", "", False),
        ("bkctl/types.py", " -- SEEDS=0:9", False),
        ("bkctl/rules.yml", " -- SEEDS=0:9", False),
        ("requirements.lock", " -- SEEDS=0:9", False),
    ],
)
def test_results_count_only_for_the_same_product_and_variables(tmp_path, changed, flags, resumes):
    (tmp_path / "bkctl").mkdir()
    (tmp_path / "bkctl/types.py").write_text("old")
    before = records_directory(tmp_path, " -- SEEDS=0:9")
    (tmp_path / changed).write_text("new")
    assert (records_directory(tmp_path, flags) == before) == resumes


def test_a_missing_tool_fails_only_ci(capfd: Capture, tmp_path: Path) -> None:
    assert report(run_ci([["good"], ["remote"]])) == 1
    assert rows(capfd.readouterr().out) == {"tools": "failed (missing: a server)"}
    assert report(run_all(["good", "remote"], tmp_path)) == 0


@pytest.mark.parametrize(("second", "code"), [("other", 0), ("bad", 1)])
def test_concurrent_steps_keep_their_own_output_and_result(capfd: Capture, second: str, code: int) -> None:
    assert report(run_ci([["good", second], ["last"]])) == code
    output = capfd.readouterr().out
    assert rows(output)["last"] == "passed"
    for target in ("good", second):
        assert f"== make {target}\n{target} starts\n{target} ends\n" in output


def test_the_table_names_the_failed_tests_of_each_step(capfd: Capture, script: Script) -> None:
    script(
        "bin/make", f'test "$2" != bad || {{ echo "FAILED ONCE test_a" >> "${SUMMARY_VARIABLE}"; false; }}'
    )
    assert report(run_ci([["bad"], ["good"]])) == 1
    assert re.search(r"failed\n    FAILED ONCE test_a\ngood .* passed\nelapsed", capfd.readouterr().out)


def test_make_test_runs_without_root(capfd: Capture, script: Script, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{os.defpath}")
    script("bin/make", 'echo "$2 runs as $(id -u)"')
    assert report(run_ci([["test"]])) == 0
    assert re.search(r"(?m)^test runs as [1-9]", capfd.readouterr().out)
