"""A directory without its reserve file does not affect the others."""

from bkctl.storage.fs import OsFs
from bkctl.storage.gc.reserve import RESERVE_NAME, ReserveFiles


def test_a_reserve_that_cannot_be_created_is_logged_and_skipped(tmp_path, caplog):
    ReserveFiles(OsFs(), [tmp_path / "missing", tmp_path], 4096).replenish()
    assert f"cannot create {tmp_path / 'missing' / RESERVE_NAME}" in caplog.text
    assert (tmp_path / RESERVE_NAME).stat().st_size == 4096
