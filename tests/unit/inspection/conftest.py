"""Keeps stalls of the machine out of all timeouts."""

from tests.support.virtual_time import steady_loops  # noqa: F401 # a fixture
