"""Fixtures for the tests of the simulators."""

import gc
from collections.abc import Iterator

import pytest


@pytest.fixture(autouse=True)
def _rare_garbage_collections() -> Iterator[None]:
    """Search for reference cycles rarely, because a simulation keeps most of its objects until it ends."""
    thresholds = gc.get_threshold()
    gc.set_threshold(200_000)
    yield
    gc.set_threshold(*thresholds)
