"""Preconditions for changing a bookie's files: no process uses them, and all directories are given.

bkctl's bookies lock their journal and ledger directories, while Apache BookKeeper's lock only the RocksDB
databases in them. Both kinds of lock are held during a change, so that no bookie can start meanwhile.

Source: upstream EmbeddedServer. Upstream's tools do not check whether a bookie is running.
"""

import fcntl
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bkctl.errors import BadInputError, RefusedError
from bkctl.formats.cookie import Cookie, split_directories
from bkctl.formats.directory_label import Role, describe_positions, positions_conflict
from bkctl.formats.directory_record import ServiceState
from bkctl.offline.cookies import read_version
from bkctl.offline.directories import CURRENT, BookieDirectories
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import path_exists

_DATABASES = ("ledgers", "locations")


@contextmanager
def exclusive_access(
    directories: BookieDirectories, *, databases: bool, allow_offline: bool = False
) -> Iterator[None]:
    """Hold the locks that a bookie takes. Pass `databases=False` if the caller opens RocksDB itself.

    With `allow_offline`, directories may be offline, provided that all disks are mounted.

    Raises RefusedError if a process uses one of the directories or one is offline, or OSError.
    """
    require_unused(directories, allow_offline=allow_offline)
    with locked(directories.all_directories(), databases=directories.indexes if databases else ()):
        yield


def require_unused(directories: BookieDirectories, *, allow_offline: bool = False) -> None:
    """Run the checks of `exclusive_access` without taking a lock."""
    users = directories.users()
    if users:
        raise RefusedError(f"{users[0]}; stop the bookie first")
    if not (
        allow_offline
        and all(os.path.exists(each / "VERSION") for each in (*directories.ledgers, *directories.indexes))
    ):
        require_no_state(directories, ServiceState.OFFLINE)


def require_no_state(directories: BookieDirectories, state: ServiceState) -> None:
    """Raise RefusedError if one of the bookie's ledger directories is in this state."""
    if numbers := directories.record().numbers(state):
        raise RefusedError(
            f"the bookie's ledger directory number {numbers[0]} (counting from 0) is {state}, so its files "
            f"are incomplete; start the bookie, and continue when '{Command('disk list')}' shows it as "
            "online"
        )


@contextmanager
def locked(currents: Iterable[Path], *, databases: Iterable[Path] = ()) -> Iterator[None]:
    """Hold a bookie's locks on the `current` directories, and on the RocksDB indexes in `databases`.

    Raises RefusedError if another process holds one of them, or OSError.
    """
    with ExitStack() as held:
        for directory in {each.resolve(): each for each in currents}.values():  # one may have two roles
            _lock(held, directory, os.O_RDONLY, fcntl.flock)
        for directory in databases:
            for path in (directory / name / "LOCK" for name in _DATABASES):
                if path_exists(path):
                    _lock(held, path, os.O_RDWR, fcntl.lockf)
        yield


def _lock(held: ExitStack, path: Path, flags: int, lock: Callable[[int, int], object]) -> None:
    descriptor = os.open(path, flags | os.O_CLOEXEC)
    held.callback(os.close, descriptor)
    try:
        lock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        raise RefusedError(f"{path} is in use by a process; stop the bookie first") from error


def check_all_directories_given(directories: BookieDirectories, *, journals: bool) -> None:
    """Check that these are all of the bookie's ledger and index directories, and optionally journals.

    They must be in the bookie's order, because that determines where a ledger is stored. The names come from
    the cookie. If none of its directories exists on this machine, they are assumed to have been moved here,
    and only their number is compared.

    Raises BadInputError if they differ, and NotFoundError, CorruptDataError or OSError if there is no
    readable cookie.
    """
    for directory in directories.all_directories():
        if directory.name != CURRENT:
            raise BadInputError(f"{directory} is not the 'current' of a bookie's directory")
    check_cookie(read_version(directories.ledgers[0])[0], directories, journals=journals)
    _check_labels(Role.LEDGER, directories.ledgers)
    _check_labels(Role.INDEX, directories.indexes)
    _check_labels(Role.JOURNAL, directories.journals if journals else ())


def _check_labels(role: Role, currents: Sequence[Path]) -> None:
    from bkctl.storage.directory_label import read_label
    from bkctl.storage.fs import OsFs

    for number, current in enumerate(currents):
        if (label := read_label(OsFs(), current)) and positions_conflict({role: number}, label.positions):
            raise BadInputError(
                f"{current.parent} should be {role} directory {number} but holds"
                f" {describe_positions(label.positions)} (counting from 0): correct the mounts, or the order"
                " of the directories"
            )


def check_cookie(cookie: Cookie, directories: BookieDirectories, *, journals: bool) -> None:
    """Check the directories against the given cookie, as `check_all_directories_given` does."""
    _compare("ledger", "-l", split_directories(cookie.ledger_dirs), directories.ledgers)
    _compare("index", "-i", split_directories(cookie.effective_index_dirs), directories.indexes)
    if cookie.effective_index_dirs != cookie.ledger_dirs and directories.indexes == directories.ledgers:
        raise BadInputError(
            f"the bookie has separate index directories ({_names(cookie.effective_index_dirs)}): specify"
            " them with -i, or give -c FILE"
        )
    if journals:
        _compare("journal", "-j", cookie.journal_dirs.split(","), directories.journals)


def _compare(kind: str, option: str, known: Sequence[str], given: Sequence[Path]) -> None:
    here = [Path(name).resolve() for name in known]
    moved = not any(path_exists(path) for path in here)
    if len(here) != len(given) or (not moved and here != [path.parent for path in given]):
        raise BadInputError(
            f"the bookie's {kind} directories are {', '.join(known)}: specify all of them in this order with"
            f" {option}, or give -c FILE"
        )


def _names(stored: str) -> str:
    return ", ".join(split_directories(stored))
