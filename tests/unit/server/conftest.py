"""Runs the tests that are marked `simulated` on a simulated machine."""

import inspect
from collections.abc import Generator

import pytest

from tests.support.simulated_machine import simulated_machine


def pytest_configure(config: pytest.Config) -> None:
    for marker in (
        "simulated: its bookies run in virtual time; see tests/support/simulated_machine.py",
        "real_machine: exempts a test from the marker `simulated` of its module",
    ):
        config.addinivalue_line("markers", marker)


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """Supply the runner in which the hook of `tests/conftest.py` runs a coroutine test."""
    marker = pyfuncitem.get_closest_marker
    if not marker("simulated") or marker("real_machine") or not inspect.iscoroutinefunction(pyfuncitem.obj):
        return (yield)
    with simulated_machine() as runner:
        pyfuncitem.funcargs["runner"] = runner
        return (yield)
