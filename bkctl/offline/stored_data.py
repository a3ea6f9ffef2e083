"""Determines whose data is in the directories that are about to be erased."""

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from bkctl.errors import BkctlError
from bkctl.formats import bookie_history
from bkctl.formats.bookie_history import GenerationRecord
from bkctl.formats.small_files import LOST_AND_FOUND
from bkctl.offline import entry_logs, journals
from bkctl.offline.cookies import version_source
from bkctl.runtime.paths import is_regular_file
from bkctl.storage.fs import OsFs
from bkctl.storage.gc.log_usage import trusted_ledgers_map
from bkctl.types import BookieId

_ENTRY_FILES = (".log", ".compacted", ".idx", ".sst")  # entry logs, and the indexes that locate entries
_UNREADABLE = (OSError, BkctlError)  # a bad sector must not prevent a format


@dataclass(slots=True)
class StoredData:
    """What some directories hold.

    Attributes:
        owners: The distinct bookie ids and instance ids of their readable cookies.
        may_have_entries: False only if they are known to hold no entry.
        may_retain_ledgers: Whether they may hold ledgers that the metadata store has lost.
        generations: Their records of the metadata store that their bookie has last used.
        ledger_ids: The ledgers in their entry logs and newest journal files, as far as those are readable.
    """

    owners: list[tuple[BookieId, str | None]] = field(default_factory=list)
    may_have_entries: bool = False
    may_retain_ledgers: bool = False
    generations: list[GenerationRecord] = field(default_factory=list)
    ledger_ids: set[int] = field(default_factory=set)


def identify_data(directories: Sequence[Path]) -> StoredData:
    """Examine everything that `erase` would delete, which may include the directories of other bookies."""
    data = StoredData()
    errors: list[OSError] = []
    for directory in directories:
        for parent, children, names in os.walk(directory, onerror=errors.append):
            children[:] = [name for name in children if name != LOST_AND_FOUND]
            for name in names:
                _examine_file(data, Path(parent, name))
            data.may_have_entries |= Path(parent, "current").is_symlink()
            with suppress(OSError):
                if "current" in children and (cookie := version_source(parent).cookie):
                    data.owners.append((BookieId(cookie.bookie_id), cookie.instance_id))
    data.owners = [*dict.fromkeys(data.owners)]
    data.may_have_entries |= bool(errors)
    return data


def _examine_file(data: StoredData, file: Path) -> None:
    data.may_have_entries = data.may_have_entries or _may_have_entries(file)
    if file.name == bookie_history.RETAINED_NAME:
        data.may_retain_ledgers |= _may_list_ledgers(file)
    with suppress(*_UNREADABLE):
        if file.parent.name != "current" or not is_regular_file(file):
            return
        if file.name == bookie_history.GENERATION_NAME:
            data.generations.append(bookie_history.decode_record(_read_history(file)))
        elif file.suffix == ".log":
            mapped = trusted_ledgers_map(OsFs(), file)
            data.ledger_ids.update(mapped or (entry.ledger_id for entry in entry_logs.entries(file)))
        elif file.suffix == ".txn" and journals.is_newest(file):
            data.ledger_ids.update(record.ledger_id for record in journals.records(file))


def _read_history(file: Path) -> bytes:
    with file.open("rb") as opened:
        return opened.read(min(file.stat().st_size, bookie_history.IDS_BYTES_MAX))


def _may_list_ledgers(file: Path) -> bool:
    try:
        return bookie_history.decode_ids(_read_history(file)).size > 0
    except _UNREADABLE:
        return True


def _may_have_entries(file: Path) -> bool:
    try:
        if file.suffix == ".txn":
            return file.stat().st_size > 0 and any(True for _ in journals.records(file))
        return file.suffix in _ENTRY_FILES and file.stat().st_size > 0
    except _UNREADABLE:
        return True
