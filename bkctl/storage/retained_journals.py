"""Keeps the journal files that hold the unflushed records of an offline ledger directory.

Each file gets a hard link in its journal directory, which outlives the deletion of its usual name:

    bkctl-retained-<position of the directory>-<when it went offline, in ms>-<hex journal id>-<offset>

A link needs no free blocks, and does not depend on another ledger directory. No replay reads these names.
The empty file `bkctl-offline-<position>-<ms>` stays after their release, because the disk may return later.
Until then, `bkctl-identities-<position>-<ms>` lists which ledgers their records belong to, because the index
of the directory may not know that yet; see `formats.ledger_identity`.
"""

import errno
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.formats.journal import JournalRecord, Stop, file_name
from bkctl.formats.ledger_identity import LIST_BYTES_MAX, decode_identities, encode_identities
from bkctl.formats.small_files import LogMark
from bkctl.storage.fs import Fs, read_file, write_file
from bkctl.storage.journal.files import journal_ids, scan_untorn

_NAME = re.compile(r"bkctl-retained-([0-9]{1,9})-([0-9]{1,18})-([0-9a-f]{1,16})-([0-9]{1,18})")
_OFFLINE_NAME = re.compile(r"bkctl-offline-([0-9]{1,9})-([0-9]{1,18})")
_IDENTITIES_NAME = re.compile(r"bkctl-identities-([0-9]{1,9})-([0-9]{1,18})")
_NO_LINKS = frozenset((errno.EPERM, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP))
_COPY_BYTES = 4 << 20


class RetainedJournal(NamedTuple):
    """A journal file whose records from `offset` on may be missing in the ledger directory `number`."""

    number: int
    journal_id: int
    offset: int
    offline_ms: int
    path: Path


def retain_files(fs: Fs, journal: Path, mark: LogMark, number: int, offline_ms: int) -> None:
    """Durably retain a journal from `mark` on, for the ledger directory `number`. Raises OSError."""
    for journal_id in journal_ids(fs, journal):
        offset = mark.offset if journal_id == mark.journal_id else 0
        source = journal / file_name(journal_id)
        target = journal / f"bkctl-retained-{number}-{offline_ms}-{journal_id:x}-{offset}"
        if journal_id < mark.journal_id or fs.exists(target):
            continue
        try:
            fs.link(source, target)
        except OSError as error:
            if error.errno not in _NO_LINKS:
                raise
            _copy(fs, source, target)
    write_file(fs, journal / f"bkctl-offline-{number}-{offline_ms}", b"", sync=False)
    fs.fsync_dir(journal)


def offline_times(fs: Fs, journals: Sequence[Path], number: int) -> set[int]:
    """Return the times at which the ledger directory `number` has gone offline, in ms. Raises OSError."""
    matches = (_OFFLINE_NAME.fullmatch(name) for journal in journals for name in fs.listdir(journal))
    return {int(match[2]) for match in matches if match and int(match[1]) == number}


def write_identities(
    fs: Fs, journal: Path, number: int, offline_ms: int, identities: Mapping[int, bytes]
) -> None:
    """Durably store the identities for the files that will be retained. Raises OSError."""
    path = journal / f"bkctl-identities-{number}-{offline_ms}"
    write_file(fs, path, encode_identities(identities), sync=True)


def list_identities(fs: Fs, journals: Sequence[Path]) -> dict[Path, tuple[int, int]]:
    """Return the files of identities, each with its directory's position and time. Raises OSError."""
    return {
        journal / name: (int(match[1]), int(match[2]))
        for journal in journals
        for name in fs.listdir(journal)
        if (match := _IDENTITIES_NAME.fullmatch(name))
    }


def read_identities(fs: Fs, journals: Sequence[Path], number: int) -> dict[int, dict[int, bytes]]:
    """Return the readable identities of a ledger directory, by the time at which it went offline.

    Raises OSError if a journal directory cannot be listed.
    """
    found = {}
    for path, (owner, offline_ms) in list_identities(fs, journals).items():
        if owner == number:
            with suppress(OSError, CorruptDataError):
                found[offline_ms] = decode_identities(read_file(fs, path, LIST_BYTES_MAX))
    return found


def _copy(fs: Fs, source: Path, target: Path) -> None:
    temporary = target.with_name("bkctl-retained.new")
    with ExitStack() as exits:
        exits.callback(fs.close, reading := fs.open(source, os.O_RDONLY))
        exits.callback(fs.close, writing := fs.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC))
        try:
            for offset in range(0, fs.size(reading), _COPY_BYTES):
                fs.write(writing, fs.read(reading, _COPY_BYTES, offset), offset)
            fs.fsync(writing)
        except OSError:
            fs.unlink(temporary)  # the journal needs the space
            raise
    fs.rename(temporary, target)


def list_retained(fs: Fs, journals: Sequence[Path]) -> list[RetainedJournal]:
    """Return the retained files of these `current` directories, oldest first. Raises OSError."""
    return sorted(
        RetainedJournal(int(match[1]), int(match[3], 16), int(match[4]), int(match[2]), journal / name)
        for journal in journals
        for name in fs.listdir(journal)
        if (match := _NAME.fullmatch(name))
    )


def read_retained(fs: Fs, file: RetainedJournal, count: int) -> Iterator[JournalRecord]:
    """Yield the records of the file's ledger directory, one of `count`. Raises OSError, CorruptDataError."""
    for scan in scan_untorn(fs, file.path, file.offset):
        yield from (r for r in scan.records if r.ledger_id >= 0 and r.ledger_id % count == file.number)
        if scan.end is not None and scan.end.stop is Stop.BAD_RECORD:
            raise CorruptDataError(f"{file.path} is corrupt at byte {scan.end.position}: {scan.end.detail}")
