"""A temporary cluster reports mistakes before it starts a bookie, and leaves no files."""

import math
import tempfile

import pytest

from bkctl.errors import BadInputError, IllegalOperationError
from bkctl.testing import BlockingTemporaryCluster, TemporaryCluster
from tests.support.child_site import fixed_disk


@pytest.mark.parametrize("form", [TemporaryCluster, BlockingTemporaryCluster])
@pytest.mark.parametrize("count", [0, -1, 101, 1.5, math.inf, "3", None])
def test_an_invalid_number_of_bookies_is_rejected(form, count):
    with pytest.raises(BadInputError, match=r"bookies.* between 1 and 100"):
        form(count)


async def test_a_cluster_must_be_entered_before_its_use():
    cluster = TemporaryCluster()
    with pytest.raises(IllegalOperationError, match="async with"):
        await cluster.start()
    await cluster.close()


@pytest.mark.parametrize(
    ("name", "message"), [("", "only 100 MiB are free"), ("a,b", "contains ','"), ("missing", "No such file")]
)
def test_an_unusable_temporary_directory_is_reported(tmp_path, monkeypatch, name, message):
    disk = fixed_disk.describe(tmp_path, total_bytes=500 << 30, free_bytes=100 << 20)
    monkeypatch.setenv(fixed_disk.VARIABLE, disk)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / name))
    with pytest.raises(BadInputError, match=f"{message}.*TMPDIR"):
        BlockingTemporaryCluster()
    assert list(tmp_path.iterdir()) == []
