"""Runs these tests on a laptop's disk: 500 GiB, of which other files take 96 %."""

import pytest

from tests.integration.conftest import bkctl  # noqa: F401 # a fixture
from tests.support.child_site import fixed_disk


@pytest.fixture(autouse=True)
def _nearly_full_disk(tmp_path, monkeypatch):
    disk = fixed_disk.describe(tmp_path, total_bytes=500 << 30, free_bytes=20 << 30)
    monkeypatch.setenv(fixed_disk.VARIABLE, disk)
