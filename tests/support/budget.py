"""A pytest plugin that compares the CPU time of `make test` with its budget, and names the costliest modules.

The time includes the tests' subprocesses, but not the collection, which every worker repeats. A fixture that
several modules share counts for the first one that uses it.
"""

from collections import Counter
from collections.abc import Generator
from typing import Any

import pytest

from tests.support import cpu_time
from tests.support.tiers import runs_whole_default_tier

BUDGET_S = 300  # standard seconds
_TOLERANCE = 1.5  # the calibration covers the interpreter's speed, but not the kernel's
_ADVICE = "make the new tests cheaper, or mark a module or its costliest tests `slow`"


class _Budget:
    def __init__(self) -> None:
        self._clock = cpu_time.CpuClock()
        self._last_reading_s = 0.0
        self._cpu_s = Counter[str]()  # of this process, by module
        self._used_s = Counter[str]()  # of all workers, by module, in standard seconds

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self, session: pytest.Session) -> Generator[None, object, object]:
        self._last_reading_s = self._clock.read()
        try:
            return (yield)
        finally:
            used_s = {module: self._clock.in_standard_s(cpu_s) for module, cpu_s in self._cpu_s.items()}
            if hasattr(session.config, "workeroutput"):
                session.config.workeroutput["used_s"] = used_s
            else:
                self._used_s.update(used_s)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, object, object]:
        result = yield
        self._clock.calibrate_if_due()
        if nextitem is None or nextitem.path != item.path:
            reading_s = self._clock.read()
            self._cpu_s[item.nodeid.partition("::")[0]] += reading_s - self._last_reading_s
            self._last_reading_s = reading_s
        return result

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        self._used_s.update(getattr(node, "workeroutput", {}).get("used_s"))  # a crashed worker has no output

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.config.getoption("strict_tiers") and self._used_s.total() > BUDGET_S * _TOLERANCE:
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(
        self, terminalreporter: pytest.TerminalReporter, config: pytest.Config
    ) -> None:
        line = f"CPU budget: {self._used_s.total():.0f} of {BUDGET_S} standard seconds"
        if self._used_s.total() > BUDGET_S:
            terminalreporter.write_line(f"{line}; {_ADVICE}", red=True)
        else:
            terminalreporter.write_line(line)
        for module, used_s in self._used_s.most_common(config.getoption("costliest")):
            terminalreporter.write_line(f"{used_s:6.1f}  {module}")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--costliest", type=int, default=5, help="how many modules the CPU budget names")


def pytest_configure(config: pytest.Config) -> None:
    if runs_whole_default_tier(config):
        config.pluginmanager.register(_Budget())
