"""Atomic replacement of files."""

import pytest

from bkctl.runtime.files import replace_file


@pytest.mark.parametrize("sync", [True, False])
def test_a_rejected_replacement_leaves_only_the_old_private_file(tmp_path, sync):
    path = tmp_path / "number"
    replace_file(path, "1", sync=sync)
    with pytest.raises(ValueError, match="two"):
        replace_file(path, b"two", check=lambda new: int(new.read_text()), sync=sync)
    assert (list(tmp_path.iterdir()), path.read_text(), path.stat().st_mode & 0o777) == ([path], "1", 0o600)
