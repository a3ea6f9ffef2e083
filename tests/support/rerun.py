"""A pytest plugin that runs each failed test once more, to distinguish a regression from a race.

With `--rerun-failed`, each failed test runs alone in a new process after all workers have ended, so that
neither load nor another test affects it. The run fails whatever the second result is. Its output ends with:

    FAILED TWICE  tests/unit/wire/test_frames.py::test_a_frame_is_bounded
    FAILED ONCE   tests/integration/test_top.py::test_a_bookie_joins
"""

import os
import subprocess
import sys
from collections.abc import Generator

import pytest

SUMMARY_VARIABLE = "TEST_FAILURES_FILE"
"""Names a file to which the verdicts are appended, so that CI can repeat them at the end of its output."""

TESTS_MAX = 10  # more failures are rarely races, and would take long one after the other

# The other plugins alter the environment, and the second run must start as the first one did.
_ENVIRONMENT = dict(os.environ)

_ONCE, _TWICE, _NOT_RERUN = "FAILED ONCE", "FAILED TWICE", "NOT RERUN"
_ADVICE = """\
A test that failed only once has a race, or depends on load or on another test.
To reproduce that, run `make test-changed TESTS=PATH REPEAT=10`."""


class _Rerun:
    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._failed: list[str] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        test = _without_group(report.nodeid)
        if report.failed and test not in self._failed:  # its teardown may fail too
            self._failed.append(test)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_sessionfinish(self, exitstatus: int) -> Generator[None]:
        yield
        if not self._failed or exitstatus != pytest.ExitCode.TESTS_FAILED:  # not after Ctrl-C
            return
        terminal = self._config.get_terminal_writer()
        terminal.sep("=", "running each failed test again, alone")
        verdicts = set()
        for position, test in enumerate(self._failed):
            verdict = self._verdict_of(test) if position < TESTS_MAX else _NOT_RERUN
            verdicts.add(verdict)
            line = f"{verdict:<14}{test}"
            terminal.line(line, red=True)
            terminal.flush()
            if path := _ENVIRONMENT.get(SUMMARY_VARIABLE):
                with open(path, "a") as summary:
                    print(line, file=summary)
        if _ONCE in verdicts:
            terminal.line(_ADVICE)

    def _verdict_of(self, test: str) -> str:
        strict = ["--strict-tiers"] if self._config.getoption("strict_tiers") else []
        # By default, pytest would delete the files that the first run has kept for inspection.
        keep_files = ["-o", "tmp_path_retention_count=100"]
        code = subprocess.call(
            [sys.executable, "-m", "pytest", *strict, *keep_files, test],
            cwd=self._config.rootpath,
            env=_ENVIRONMENT,
            stdout=subprocess.DEVNULL,
        )
        if code == pytest.ExitCode.OK:
            return _ONCE
        is_unknown = code == pytest.ExitCode.USAGE_ERROR  # the id of a case may differ between runs
        return _NOT_RERUN if is_unknown else _TWICE


def _without_group(node_id: str) -> str:
    """Remove the `@group` that xdist appends to the id of a test."""
    has_group = node_id.rfind("@") > node_id.rfind("]")
    return node_id.rpartition("@")[0] if has_group else node_id


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rerun-failed", action="store_true", help="report whether a failed test fails again")


def pytest_configure(config: pytest.Config) -> None:
    is_worker = hasattr(config, "workerinput")
    if config.getoption("rerun_failed") and not is_worker:
        config.pluginmanager.register(_Rerun(config))
