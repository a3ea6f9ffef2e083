"""A pytest plugin that records the CPU time or the branches of each candidate for the default tier.

These need separate runs, because tracing slows some tests down much more than others. Only the test's own
process is traced. Tests that already have a record do not run, so that an interrupted run can be resumed.
"""

from collections.abc import Generator

import coverage
import pytest

from tests.support import cpu_time, deferred
from tests.support.tiers import id_of
from tools.default_tier.records import Records
from tools.default_tier.selection import TEST_S_MAX


class _Times:
    """Records each test's own time, and separately that of the fixtures that it shares with others."""

    def __init__(self) -> None:
        self._records = Records("times")
        self._clock = cpu_time.CpuClock()
        self._shared_s = 0.0
        self._fixtures: dict[pytest.FixtureDef, tuple[str, float]] = {}

    def needs(self, test: str) -> bool:
        return test not in self._records

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef, request: pytest.FixtureRequest
    ) -> Generator[None, object, object]:
        if fixturedef.scope == "function":
            return (yield)
        start_s = self._clock.read()
        value = yield
        used_s = self._clock.standard_s_since(start_s)
        self._shared_s += used_s
        name = f"{request.node.nodeid}::{fixturedef.argname}[{request.param_index}]"
        self._fixtures[fixturedef] = name, used_s
        return value

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Function) -> Generator[None, object, object]:
        self._clock.calibrate_if_due()
        self._shared_s = 0.0
        start_s = self._clock.read()
        result = yield
        own_s = self._clock.standard_s_since(start_s) - self._shared_s
        used = (definitions[-1] for definitions in item._fixtureinfo.name2fixturedefs.values())
        shared = dict(self._fixtures[each] for each in used if each in self._fixtures)
        self._records.append(id_of(item), (own_s, shared))
        return result


class _Branches:
    """Records the jumps between lines of bkctl that each test takes."""

    def __init__(self) -> None:
        self._records = Records("branches")
        self._times = Records("times")
        self._measured = set(self._records)
        self._coverage = coverage.Coverage(data_file=None, config_file=False, branch=True, include="bkctl/*")
        self._coverage.set_option("run:core", "ctrace")  # sys.monitoring reports each branch only once

    def needs(self, test: str) -> bool:
        if test in self._measured or test not in self._times:
            return False
        own_s, _ = self._times[test]
        return own_s <= TEST_S_MAX or deferred.is_required(test)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self) -> Generator[None, object, object]:
        with self._coverage.collect():
            return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        result = yield
        # The contexts of coverage.py would insert tens of millions of rows into SQLite.
        taken = {}
        for path, arcs in self._coverage._collector.data.copy().items():
            if arcs:
                taken[path.rpartition("/bkctl/")[2]] = list(arcs)
                arcs.clear()
        self._records.append(id_of(item), taken)
        return result


MEASUREMENTS = {"times": _Times, "branches": _Branches}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--measure", choices=MEASUREMENTS, help="what to record for `make default-tier`")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    measurement = MEASUREMENTS[config.getoption("measure")]()
    config.pluginmanager.register(measurement)
    items[:] = [item for item in items if measurement.needs(id_of(item))]
