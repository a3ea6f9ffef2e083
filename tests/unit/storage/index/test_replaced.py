"""An index whose disk was detached stays intact, and its errors name the right files."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from bkctl.storage.index.database import open_database, translate_errors

pytestmark = pytest.mark.own_index_processes


def files_in(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_closing_an_index_does_not_flush_it_to_the_directory_beneath_its_disk(tmp_path):
    current, detached = tmp_path / "current", tmp_path / "detached"
    current.mkdir()
    with closing(open_database(current / "ledgers", None, "write", current)) as database:
        database.put(b"key", b"value")
        database.sync()
        current.rename(detached)
        shutil.copytree(detached, current)
        beneath = files_in(current / "ledgers")
    assert files_in(current / "ledgers") == beneath
    with closing(open_database(detached / "ledgers", None, "write", detached)) as database:
        assert database.get([b"key"]) == [b"value"]


@pytest.mark.parametrize("opened", ["disk/current", "/tmp/bkctl-index-abc/0"])
def test_an_error_names_the_file_of_a_relative_directory(opened):
    expected = "IO error: disk/current/ledgers/CURRENT$"
    with pytest.raises(OSError, match=expected), translate_errors(Path("disk/current/ledgers")):
        raise RuntimeError(f"IO error: {opened}/ledgers/CURRENT")
