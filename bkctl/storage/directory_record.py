"""Reads and writes the copies of a bookie's directory record; see `formats.directory_record`.

A record is durable once every journal directory and one ledger directory have it. No startup can then miss
it: a bookie does not start without its journals, except by putting all their ledgers in limbo.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from bkctl.errors import CorruptDataError
from bkctl.formats import directory_record as fmt
from bkctl.formats.directory_record import DirectoryEntry, DirectoryRecord, ServiceState
from bkctl.formats.journal import GUARD_NAME
from bkctl.runtime.text import count_of
from bkctl.storage.fs import Fs, read_file, write_file


def read_copy(fs: Fs, current: Path) -> DirectoryRecord | None:
    """Return the copy in one `current` directory, or None. Raises OSError, CorruptDataError."""
    try:
        return fmt.decode(read_file(fs, current / fmt.RECORD_NAME, fmt.RECORD_BYTES_MAX))
    except FileNotFoundError, NotADirectoryError:
        return None


def load_record(fs: Fs, journals: Sequence[Path], ledgers: Sequence[Path]) -> DirectoryRecord:
    """Return the newest copy in these `current` directories, or epoch 0 if there is none.

    A directory that the journals' copies call offline is not accessed. Raises CorruptDataError if the state
    of the directories cannot be determined.
    """
    errors: list[str] = []
    record = newest_copy(fs, journals, errors)
    guarded = any(fs.exists(current / GUARD_NAME) for current in journals)
    offline = record.numbers(ServiceState.OFFLINE)
    other = newest_copy(fs, [current for n, current in enumerate(ledgers) if n not in offline], errors)
    record = other if other.epoch > record.epoch else record
    if guarded and not record.epoch:
        raise CorruptDataError(
            f"a ledger directory was offline or incomplete, but no {fmt.RECORD_NAME} file records which"
            f"{''.join(f' ({error})' for error in errors[:1])}; restore that file, or empty the journal"
            " directories and start with --accept-empty, which checks every ledger"
        )
    if len(record.entries) == len(ledgers):
        return record
    if not record.all_online:
        raise CorruptDataError(
            f"{count_of(len(ledgers), 'ledger directory is', 'ledger directories are')} configured, but the"
            f" bookie had {len(record.entries)}, and one of them is not online; restore ledgerDirectories"
        )
    return DirectoryRecord(record.epoch, (DirectoryEntry(),) * len(ledgers))


def newest_copy(fs: Fs, currents: Sequence[Path], errors: list[str]) -> DirectoryRecord:
    """Return the newest readable copy, or an empty record. Failures are appended to `errors`."""
    record = DirectoryRecord(0, ())
    for current in currents:
        try:
            found = read_copy(fs, current)
        except (OSError, CorruptDataError) as error:
            errors.append(f"{current / fmt.RECORD_NAME}: {error}")
            continue
        if found is not None and found.epoch > record.epoch:
            record = found
    return record


def write_copy(fs: Fs, current: Path, record: DirectoryRecord) -> None:
    """Replace the copy in one `current` directory, atomically and durably. Raises OSError."""
    path, data, stored = current / fmt.RECORD_NAME, fmt.encode(record), b""
    with suppress(OSError):
        stored = read_file(fs, path, len(data) + 1)
    if stored != data:  # a bookie must be able to start on a full disk
        temporary = current / f"{fmt.RECORD_NAME}.new"
        write_file(fs, temporary, data, sync=True)
        fs.rename(temporary, path)
    fs.fsync_dir(current)


def write_to_journals(fs: Fs, journals: Sequence[Path], record: DirectoryRecord, in_limbo: bool) -> None:
    """Write the journal directories' copies, and create or remove their guard files. Raises OSError."""
    for current in journals:
        write_copy(fs, current, record)
        if in_limbo or not record.all_online:
            write_file(fs, current / GUARD_NAME, b"", sync=True)
        elif fs.exists(current / GUARD_NAME):
            fs.unlink(current / GUARD_NAME)
            fs.fsync_dir(current)
