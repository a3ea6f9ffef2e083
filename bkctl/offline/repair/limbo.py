"""Puts ledgers in limbo in a stopped bookie's index, because it may have lost some of their data.

For a ledger in limbo, a bookie responds "data unknown" instead of "no such entry", until its integrity check
has compared the ledger with the other bookies. Apache BookKeeper may deny those entries, so every repair
calls `block_apache` before it installs an index with ledgers in limbo.

Source: upstream LedgerMetadataIndex, DataIntegrityCheckImpl.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import batched
from pathlib import Path

from bkctl.errors import BadInputError, BookieStartError, CorruptDataError
from bkctl.formats.index import FLAG_NEEDS_INTEGRITY_CHECK
from bkctl.offline.directories import BookieDirectories
from bkctl.storage.directory_record import load_record, write_to_journals
from bkctl.storage.fs import Fs
from bkctl.storage.index import LEDGERS_NAME, LedgersIndex

_BATCH_LEDGERS = 10_000


def block_apache(directories: BookieDirectories, fs: Fs) -> None:
    """Durably create the guard files, which a bkctl bookie removes once no ledger is in limbo.

    Raises BadInputError if the journal directories are unknown, CorruptDataError, or OSError.
    """
    if not directories.journals:
        raise BadInputError(
            "ledgers must be put in limbo, which the journal directories record too; add -j DIR, or give"
            " -c FILE"
        )
    record = load_record(fs, directories.journals, directories.ledgers)
    write_to_journals(fs, directories.journals, replace(record, epoch=record.epoch or 1), in_limbo=True)


def put_in_limbo(index_directory: Path, concerned: Collection[int] | None) -> int:
    """Durably put ledgers (None: all) of one `current` directory in limbo, and return their number.

    Unknown ledgers are skipped.

    Raises CorruptDataError, OSError.
    """
    with _opened(index_directory) as ledgers:
        known = ledgers.load()
        ids = sorted(known if concerned is None else known.keys() & set(concerned))
        for batch in batched(ids, _BATCH_LEDGERS):
            changed = {ledger_id: replace(known[ledger_id], limbo=True) for ledger_id in batch}
            ledgers.write(changed, [])
        ledgers.sync()
    return len(ids)


def require_integrity_check(first_index_directory: Path) -> None:
    """Make the bookie run the integrity check at its next startup. Its first directory holds the flag.

    Raises CorruptDataError, OSError.
    """
    with _opened(first_index_directory) as ledgers:
        ledgers.set_flags(ledgers.flags() | FLAG_NEEDS_INTEGRITY_CHECK)


@contextmanager
def _opened(index_directory: Path) -> Iterator[LedgersIndex]:
    try:
        ledgers = LedgersIndex.open(index_directory / LEDGERS_NAME)
    except BookieStartError as error:
        raise CorruptDataError(str(error)) from error
    try:
        yield ledgers
    finally:
        ledgers.close()
