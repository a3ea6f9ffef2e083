"""Writes the entries of an entry log to stdout, to one new file, or to one file per entry.

An error leaves no new file behind, and existing files are never changed.
"""

import os
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

from bkctl.errors import BadInputError, ConflictError, RefusedError
from bkctl.operations.ledgers.framing import Framing, frame_entries
from bkctl.runtime.files import open_private
from bkctl.runtime.paths import is_directory

Groups = Iterable[tuple[list[int], list[bytes]]]  # (entry ids, payloads)

_NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_EXCL


def uses_file_per_entry(to: Path | None, log: Path, framing: Framing) -> bool:
    """Return whether each entry gets its own file, which is the case if `to` is a directory.

    Raises BadInputError, RefusedError if `to` belongs to the bookie, and ConflictError if the file exists.
    """
    per_file = to is not None and is_directory(to)
    if framing is Framing.FILE and not per_file:
        raise BadInputError("--entry-per file needs an existing directory as --to")
    if to is None:
        return False
    directory = to if per_file else to.parent
    if not is_directory(directory):
        raise BadInputError(f"cannot write {to}: there is no directory {directory}")
    if directory.resolve() == log.resolve().parent and directory.resolve().name == "current":
        raise RefusedError(f"{directory} is the bookie's own directory; choose another destination")
    if not per_file and os.path.lexists(to):
        raise ConflictError(f"{to} exists; nothing is overwritten, so choose another file")
    return per_file


def write_stream(to: Path | None, groups: Groups, framing: Framing) -> int:
    """Write all entries to stdout or to one new file, and return their number."""
    if to is None:
        sys.stdout.flush()
        return _write_framed(sys.stdout.buffer.write, groups, framing)
    try:
        descriptor = open_private(to, _NEW_FILE)
    except FileExistsError:
        raise ConflictError(f"{to} exists; nothing is overwritten, so choose another file") from None
    try:
        with open(descriptor, "wb") as file:
            return _write_framed(file.write, groups, framing)
    except BaseException:
        to.unlink()
        raise


def write_files(to: Path, ledger_id: int, groups: Groups) -> int:
    """Write each entry to `LEDGER-ENTRY.entry`, zero-padded so that names sort. Return their number."""
    made: list[Path] = []
    try:
        for entry_ids, payloads in groups:
            for entry_id, payload in zip(entry_ids, payloads, strict=True):
                path = to / f"{ledger_id}-{entry_id:019}.entry"
                try:
                    descriptor = open_private(path, _NEW_FILE)
                except FileExistsError:
                    raise ConflictError(f"{path} exists; nothing is overwritten") from None
                made.append(path)
                with open(descriptor, "wb") as file:
                    file.write(payload)
    except BaseException:
        for path in made:
            path.unlink()
        raise
    return len(made)


def _write_framed(write: Callable[[bytes], object], groups: Groups, framing: Framing) -> int:
    count = 0
    for entry_ids, payloads in groups:
        if framing is Framing.LINE:
            for entry_id, payload in zip(entry_ids, payloads, strict=True):
                if b"\n" in payload:
                    raise BadInputError(f"entry {entry_id} contains a newline; use --entry-per len")
        write(frame_entries(payloads, framing))
        count += len(payloads)
    return count
