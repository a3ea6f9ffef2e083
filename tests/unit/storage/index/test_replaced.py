"""An index whose disk was detached stays intact, and its errors name the right files."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from bkctl.errors import BookieStartError
from bkctl.storage.fs import OsFs
from bkctl.storage.index.database import open_database, translate_errors

pytestmark = pytest.mark.own_index_processes


def files_in(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_an_index_does_not_flush_or_compact_to_the_directory_beneath_its_disk(tmp_path):
    current, detached, fs = tmp_path / "current", tmp_path / "detached", OsFs()
    current.mkdir()
    fs.pin(current)
    with closing(open_database(current / "ledgers", None, "write", current, fs.locate)) as database:
        database.put(b"early", b"value")
        database.flush()
        current.rename(detached)
        shutil.copytree(detached, current)
        beneath = files_in(current / "ledgers")
        database.put(b"late", b"value")
        database.compact_range(None, None)
        database.put(b"last", b"value")
    assert files_in(current / "ledgers") == beneath
    # Another program would try to use such a path. RocksDB only logs it.
    assert all(
        b"/proc/" not in data or "LOG" in name for name, data in files_in(detached / "ledgers").items()
    )
    with closing(open_database(detached / "ledgers", None, "write", detached)) as database:
        assert database.get([b"early", b"late", b"last"]) == [b"value"] * 3


def test_an_error_of_the_index_process_has_the_configured_path(tmp_path):
    (tmp_path / "ledgers").mkdir()
    (tmp_path / "ledgers/CURRENT").write_text("MANIFEST-000009\n")
    with pytest.raises(BookieStartError) as raised:
        open_database(tmp_path / "ledgers", None, "write", tmp_path)
    assert f"{tmp_path}/ledgers/MANIFEST-000009" in str(raised.value)
    assert "/proc/" not in str(raised.value)


@pytest.mark.parametrize("opened", ["disk/current", "/tmp/bkctl-index-abc/0"])
def test_an_error_names_the_file_of_a_relative_directory(opened):
    expected = "IO error: disk/current/ledgers/CURRENT$"
    with pytest.raises(OSError, match=expected), translate_errors(Path("disk/current/ledgers")):
        raise RuntimeError(f"IO error: {opened}/ledgers/CURRENT")
