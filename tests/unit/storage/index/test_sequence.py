"""An index that lacks changes which were synced is refused; no other is."""

import random
import shutil
from pathlib import Path

import pytest

from bkctl.errors import BookieStartError
from bkctl.formats import index as fmt
from bkctl.storage.index import LocationsIndex
from bkctl.storage.index.database import new_block_cache
from bkctl.storage.index.sequence import check_synced, record_synced


def opened(path: Path) -> LocationsIndex:
    return LocationsIndex.open(path, new_block_cache(8 << 20))


def log_of(index: Path) -> Path:
    return max(index.glob("*.log"))


@pytest.mark.slow
def test_an_index_opens_after_a_kill_at_any_point_of_random_work(tmp_path: Path) -> None:
    """Changes, syncs, deletions, compactions; a copy of the files at any time, as a kill would leave them."""
    rng = random.Random(4)
    path = tmp_path / "locations"
    for life in range(12):
        index = opened(path)
        for step in range(rng.randrange(1, 12)):
            keys = [fmt.entry_key(ledger, life * 100 + step) for ledger in range(3)]
            index.put(keys, [0x404] * 3)
            if rng.random() < 0.5:
                index.delete_ledgers([rng.randrange(3)])
            if rng.random() < 0.7:
                index.sync()
            if rng.random() < 0.3:
                index._database.flush()
            if rng.random() < 0.3:
                index._database.compact_range(None, None)
        if rng.random() < 0.7:
            shutil.copytree(path, tmp_path / "killed")
        index.close()
        if (tmp_path / "killed").exists():
            shutil.rmtree(path)
            (tmp_path / "killed").rename(path)


@pytest.mark.parametrize("left", [0.0, 0.5, 0.99])
def test_an_index_whose_log_lost_synced_changes_is_rejected_at_every_start(
    tmp_path: Path, left: float
) -> None:
    index = opened(tmp_path / "locations")
    for entry_id in range(20):
        index.put([fmt.entry_key(7, entry_id)], [0x404])
    index.sync()
    shutil.copytree(tmp_path / "locations", tmp_path / "killed")
    index.close()
    log = log_of(tmp_path / "killed")
    log.write_bytes(log.read_bytes()[: int(log.stat().st_size * left)])
    for _ in range(2):
        with pytest.raises(BookieStartError, match=r"20 changes were synced.*bkctl index rebuild"):
            opened(tmp_path / "killed")


def test_an_index_whose_log_lost_only_unsynced_changes_opens(tmp_path: Path) -> None:
    index = opened(tmp_path / "locations")
    index.put([fmt.entry_key(7, 0)], [0x404])
    index.sync()
    size_bytes = log_of(tmp_path / "locations").stat().st_size
    index.put([fmt.entry_key(7, 1)], [0x404])
    shutil.copytree(tmp_path / "locations", tmp_path / "killed")
    index.close()
    log = log_of(tmp_path / "killed")
    log.write_bytes(log.read_bytes()[:size_bytes])
    index = opened(tmp_path / "killed")
    assert list(index.entry_ids(7)) == [0]
    index.close()


@pytest.mark.parametrize("note", [None, b"", b"12x", b"\0" * 21])
def test_an_index_without_a_readable_sequence_number_is_accepted(tmp_path: Path, note: bytes | None) -> None:
    if note is not None:
        (tmp_path / "bkctl-synced").write_bytes(note)
    check_synced(tmp_path, 0)
    record_synced(tmp_path, 7)
    check_synced(tmp_path, 7)
    with pytest.raises(BookieStartError):
        check_synced(tmp_path, 6)
