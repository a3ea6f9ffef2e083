"""Builds ledger directories and reads their indexes."""

from collections.abc import Iterable, Sequence
from pathlib import Path

from bkctl.formats import entry_log
from bkctl.formats.index import LedgerData
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.indexes import DbIndex, entry_of
from bkctl.storage.index import LedgersIndex, LocationsIndex
from bkctl.storage.index.database import new_block_cache

KEY = b"k" * 20


def disk(tmp_path: Path, logs: Sequence[bytes], ledgers: Iterable[int] = (5, 6)) -> Path:
    """The `current` of a directory with these logs; its index of locations is right, where logs are whole."""
    current = tmp_path / "ledgers" / "current"
    current.mkdir(parents=True)
    bookie_of(current)
    index = LedgersIndex.open(current / "ledgers")
    index.write({ledger_id: LedgerData(False, KEY) for ledger_id in ledgers}, [])
    index.close()
    locations = LocationsIndex.open(current / "locations", new_block_cache(8 << 20))
    for log_id, data in enumerate(logs):
        (current / f"{log_id:x}.log").write_bytes(data)
        for entry in entry_log.scan(lambda at, size, data=data: data[at : at + size], len(data)):
            locations.put([entry.entry[:16]], [entry_log.pack_location(log_id, entry.position)])
    locations.close()
    return current


def bookie_of(*currents: Path) -> BookieDirectories:
    """Return a bookie with these ledger directories, and a journal directory beside the first one."""
    journal = currents[0].parents[1] / "journal" / "current"
    journal.mkdir(parents=True, exist_ok=True)
    return BookieDirectories((journal,), currents, currents)


def places(current: Path) -> dict[tuple[int, int], int]:
    with DbIndex(current, current).locations() as locations:
        return {entry_of(r)[:2]: entry_of(r)[2] for batch in locations.records() for r in batch}


def known(current: Path) -> dict[int, LedgerData]:
    return {
        i: d for i, d in DbIndex(current, current).ledgers() if i is not None and isinstance(d, LedgerData)
    }
