"""Keeps stalls of the machine out of the drivers' timeouts."""

from tests.support.virtual_time import steady_loops  # noqa: F401 # a fixture
