"""Adds ledger directories to a bookie: checks that its data allows it, and updates its cookies.

A ledger is stored in directory `id % count`. Adding directories changes that result, and since nothing moves
the ledger, the bookie would no longer find it. Every ledger must therefore keep its directory. In practice
this means that the bookie has no ledgers: it is new, or it was decommissioned and garbage-collected. New
directories must be listed after the old ones, because the first one holds the storage flags.

Tombstones of fenced and deleted ledgers stay where they are. That is safe, because a bookie checks the
metadata store before a ledger's first add.

Source: upstream LegacyCookieValidation with allowStorageExpansion, which accepts any new directory and then
fails to find ledgers.
"""

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from bkctl.config.bookie import BookieSettings, all_directories, configured_cookie
from bkctl.config.relative import find_unused
from bkctl.errors import ConflictError, CorruptDataError, NotFoundError
from bkctl.formats import cookie as cookie_format
from bkctl.formats.cookie import Cookie, split_directories
from bkctl.offline.cookies import VERSION_NAME, read_version
from bkctl.offline.directories import CURRENT, BookieDirectories
from bkctl.offline.indexes import find_indexes
from bkctl.runtime.paths import is_directory, path_exists
from bkctl.storage.fs import OsFs, copy_file, write_atomically
from bkctl.storage.journal.files import read_last_marks, replay

_SHOWN = 3
_NEW_VERSION = f"{VERSION_NAME}.new"  # left by an interrupted `write_atomically`


@dataclass(frozen=True, slots=True)
class Expansion:
    """A planned change from the `old` cookie to the `new` one.

    `added` lists the new directories as configured. `stamped` lists the `current` directories that already
    have the new cookie from an earlier attempt.
    """

    old: Cookie
    new: Cookie
    added: tuple[str, ...]
    stamped: tuple[Path, ...]

    @property
    def done(self) -> bool:
        return not self.added


def plan(settings: BookieSettings, stored: Cookie, instance_id: str | None) -> Expansion:
    """Plan the change from the cookie `stored` in the metadata store to the directories in `settings`.

    Raises:
        ConflictError: A cookie or a directory is not as expected, so nothing may be changed.
        NotFoundError, CorruptDataError, OSError: A cookie cannot be read.
    """
    new = configured_cookie(settings, stored.bookie_id, instance_id)
    _check_grown(new, stored, "the cookie in the metadata store")
    known = _known(stored)
    configured = all_directories(settings)
    old, stamped = stored, []
    for name in configured:
        current = Path(name, CURRENT)
        try:
            cookie, data = read_version(current)
        except NotFoundError:
            if name in known:
                if (unused := find_unused(settings, stored.bookie_id)) and unused.home:
                    raise ConflictError(str(unused)) from None
                raise ConflictError(
                    f"{name} belongs to {stored.bookie_id} and has no VERSION: its disk is missing or empty"
                ) from None
            _check_empty(current)
            continue
        if data == cookie_format.encode(new):
            stamped.append(current)
            continue
        _check_grown(new, cookie, f"{current / VERSION_NAME}")
        if name not in known:
            raise ConflictError(
                f"{current / VERSION_NAME} belongs to another bookie or is old: {name} is not new"
            )
        old = cookie
    added = () if cookie_format.encode(stored) == cookie_format.encode(new) else _added(configured, known)
    left = [name for name in configured if Path(name, CURRENT) not in stamped]
    return Expansion(old, new, added or tuple(left), tuple(stamped))


def misplaced_ledgers(directories: BookieDirectories, old_count: int, new_count: int) -> list[int]:
    """Return a few of the ledgers in the old `directories` that would map to another directory.

    Raises CorruptDataError, BookieStartError or OSError if the ledgers cannot be read.
    """
    if old_count == new_count:
        return []
    moved = (i for i in _ledgers(directories) if i % old_count != i % new_count)
    return sorted(set(islice(moved, _SHOWN)))


def apply(expansion: Expansion, settings: BookieSettings, stamp: str) -> list[Path]:
    """Write the new cookie to all directories, new ones first, and return the backups of the old cookies.

    After a crash, `plan` finds the remaining work. Raises OSError.
    """
    fs, data, backups = OsFs(), cookie_format.encode(expansion.new), []
    known = _known(expansion.old)
    for name in sorted(all_directories(settings), key=lambda name: name in known):
        current = Path(name, CURRENT)
        if current in expansion.stamped:
            continue
        fs.mkdir(current)
        version = current / VERSION_NAME
        if path_exists(version):
            backup = current / f"{VERSION_NAME}.BACKUP-{stamp}"
            copy_file(version, backup)
            backups.append(backup)
        write_atomically(fs, version, data)
    return backups


def ledger_directories(cookie: Cookie) -> list[str]:
    """Return the cookie's ledger directories."""
    return split_directories(cookie.ledger_dirs)


def index_directories(cookie: Cookie) -> list[str]:
    """Return the cookie's index directories, or its ledger directories if it has no separate ones."""
    return split_directories(cookie.effective_index_dirs)


def _known(cookie: Cookie) -> set[str]:
    return {*cookie.journal_dirs.split(","), *ledger_directories(cookie), *index_directories(cookie)}


def _added(configured: Sequence[str], known: set[str]) -> tuple[str, ...]:
    return tuple(name for name in configured if name not in known)


def _check_grown(new: Cookie, old: Cookie, where: str) -> None:
    """Raise ConflictError unless `new` only appends ledger or index directories to the old ones."""
    found = cookie_format.differences(new, old, allow_expansion=True)
    if found:
        raise ConflictError(f"{where} does not match this bookie: {'; '.join(map(str, found))}")
    pairs = (
        ("ledgerDirectories", new.ledger_dirs, old.ledger_dirs),
        ("indexDirectories", new.effective_index_dirs, old.effective_index_dirs),
    )
    for key, ours, theirs in pairs:
        before = split_directories(theirs)
        if split_directories(ours)[: len(before)] != before:
            raise ConflictError(
                f"{key}: new directories must come after the old ones, {','.join(before)}: their order"
                " determines where a ledger is stored"
            )
    if (new.index_dirs is None) != (old.index_dirs is None):
        raise ConflictError("indexDirectories: a bookie cannot add or remove separate index directories")


def _check_empty(current: Path) -> None:
    for directory in (current.parent, current):
        if is_directory(directory):
            found = [
                name for name in os.listdir(directory) if name not in (CURRENT, _NEW_VERSION, "lost+found")
            ]
            if found:
                raise ConflictError(f"{directory} is not empty ({found[0]}…): a new directory must be empty")


def _ledgers(directories: BookieDirectories) -> Iterator[int]:
    """Yield every ledger in the indexes, and in the journal records after the log marks."""
    for index in find_indexes(directories):
        for ledger_id, data in index.ledgers():
            if ledger_id is None or isinstance(data, Exception):
                raise CorruptDataError(
                    f"{index.directory}: the index is corrupt at ledger {ledger_id}: {data}"
                )
            yield ledger_id
    fs, count = OsFs(), len(directories.journals)
    for number, journal in enumerate(directories.journals):
        mark = read_last_marks(fs, directories.ledgers, number, count)
        for records in replay(journal, fs, mark):
            yield from (record.ledger_id for record in records)
