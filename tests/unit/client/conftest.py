"""Provides a fake cluster, and keeps stalls of the machine out of all timeouts."""

from tests.support.virtual_time import steady_loops  # noqa: F401 # a fixture
from tests.unit.client.fake_cluster import cluster  # noqa: F401 # a fixture
