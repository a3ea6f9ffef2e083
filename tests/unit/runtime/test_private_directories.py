"""The directories of a user's files are private, whatever the umask allows."""

import os

from bkctl.runtime.files import create_private_directory


def test_new_parents_are_private_too(tmp_path):
    before = os.umask(0)
    try:
        for _ in range(2):
            create_private_directory(tmp_path / "state/bkctl/changes")
    finally:
        os.umask(before)
    assert [path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")] == [0o700] * 3
