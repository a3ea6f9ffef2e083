"""Infers what a directory without a label is, from its files and from the ledgers in them.

Apache BookKeeper and earlier releases write no labels, but a ledger's id determines its directories. Whatever
is unreadable here is no evidence, and the component that opens it later reports the error.
"""

from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from struct import Struct

from bkctl.errors import CorruptDataError
from bkctl.formats import index as index_format
from bkctl.formats import journal as journal_format
from bkctl.formats.directory_label import Role
from bkctl.storage.entry_log import EntryLocation, EntryLogReader, log_ids
from bkctl.storage.fs import Fs
from bkctl.storage.index import LOCATIONS_NAME, open_locations_offline
from bkctl.storage.journal.files import journal_ids, scan_file

_LEDGERS_SAMPLED = 32
_INDEX_RECORD = Struct(">3q")  # ledger id, entry id, location
_ENTRY_ID_MAX = (1 << 63) - 1


def sample_contents(fs: Fs, currents: Sequence[Path]) -> dict[Path, dict[Role, set[int]]]:
    """Return the roles that the files of each `current` directory show, with some ledger ids. Blocks."""
    contents: dict[Path, dict[Role, set[int]]] = {current: {} for current in currents}
    indexed: list[EntryLocation] = []
    for current, roles in contents.items():
        with suppress(OSError, CorruptDataError):
            if fs.exists(current / LOCATIONS_NAME / "CURRENT"):
                sample = _sample_index(current)
                roles[Role.INDEX] = {entry.ledger_id for entry in sample}
                indexed += sample
    for current, roles in contents.items():
        with suppress(OSError, CorruptDataError):
            if log_ids(current, fs):  # only indexed entries count, because logs also hold deleted ledgers
                roles[Role.LEDGER] = _ledgers_in_logs(fs, current, indexed)
        with suppress(OSError, CorruptDataError):
            if ids := journal_ids(fs, current):
                records = next(scan_file(fs, current / journal_format.file_name(ids[-1]))).records
                roles[Role.JOURNAL] = {record.ledger_id for record in records if record.ledger_id >= 0}
    return contents


def _sample_index(current: Path) -> list[EntryLocation]:
    """Return the first entry of each of the first few ledgers."""
    sample, key = list[EntryLocation](), b""
    with open_locations_offline(current, isolated=True) as index:
        while len(sample) < _LEDGERS_SAMPLED:
            if len(record := index.packed_records(key, None, 1)) != _INDEX_RECORD.size:
                break
            ledger_id, entry_id, location = _INDEX_RECORD.unpack(record)
            sample.append(EntryLocation(location, ledger_id, entry_id))
            key = index_format.entry_key(ledger_id, _ENTRY_ID_MAX)
    return sample


def _ledgers_in_logs(fs: Fs, current: Path, entries: Sequence[EntryLocation]) -> set[int]:
    ledger_ids = set()
    with closing(EntryLogReader(current, fs)) as reader:
        for entry in entries:
            with suppress(OSError, CorruptDataError):
                reader.exact_entry(entry)
                ledger_ids.add(entry.ledger_id)
    return ledger_ids
