"""A pytest plugin that compares the CPU time of `make test` with its budget.

The time includes the tests' subprocesses, but not the collection, which every worker repeats.
"""

from collections.abc import Generator
from typing import Any

import pytest

from tests.support import cpu_time
from tests.support.tiers import runs_whole_default_tier

BUDGET_S = 300  # standard seconds
_TOLERANCE = 1.5  # the calibration covers the interpreter's speed, but not the kernel's
_ADVICE = "make the new tests cheaper, mark them `system`, or select again with `make default-tier`"


class _Budget:
    def __init__(self) -> None:
        self._clock = cpu_time.CpuClock()
        self._used_s = 0.0

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self, session: pytest.Session) -> Generator[None, object, object]:
        start_s = self._clock.read()
        try:
            return (yield)
        finally:
            used_s = self._clock.standard_s_since(start_s)
            if hasattr(session.config, "workeroutput"):
                session.config.workeroutput["used_s"] = used_s
            elif not session.config.pluginmanager.has_plugin("dsession"):  # a run without workers
                self._used_s = used_s

    def pytest_runtest_logfinish(self) -> None:
        self._clock.calibrate_if_due()

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        self._used_s += getattr(node, "workeroutput", {}).get("used_s", 0)  # a crashed worker has no output

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.config.getoption("strict_tiers") and self._used_s > BUDGET_S * _TOLERANCE:
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        line = f"CPU budget: {self._used_s:.0f} of {BUDGET_S} standard seconds"
        if self._used_s > BUDGET_S:
            terminalreporter.write_line(f"{line}; {_ADVICE}", red=True)
        else:
            terminalreporter.write_line(line)


def pytest_configure(config: pytest.Config) -> None:
    if runs_whole_default_tier(config):
        config.pluginmanager.register(_Budget())
