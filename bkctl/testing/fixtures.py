"""The pytest plugin, which `pytest_plugins = ["bkctl.testing.fixtures"]` enables.

It has no entry point, because pytest would then load it in every project, and rewrite the assertions in all
modules of bkctl.
"""

from collections.abc import Iterator

import pytest

from bkctl import testing


@pytest.fixture
def bkctl_cluster() -> "Iterator[testing.BlockingTemporaryCluster]":
    """Provide a new cluster of three bookies, and delete it after the test."""
    with testing.BlockingTemporaryCluster() as cluster:
        yield cluster
