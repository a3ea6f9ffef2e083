"""A bookie's identity: its id, its address, and the cookies on disk and in the metadata store.

Source: upstream BookieImpl, LegacyCookieValidation, DataIntegrityCookieValidation. Upstream may write a new
cookie to any directory whose cookie does not match; bkctl writes it only to empty directories.
"""

import asyncio
import contextlib
import fcntl
import ipaddress
import logging
import os
import socket
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bkctl.config.bookie import BookieSettings, all_directories, configured_cookie
from bkctl.config.relative import find_unused
from bkctl.errors import BadInputError, BookieExitCode, BookieStartError, CorruptDataError, RefusedError
from bkctl.formats import bookie_id as bookie_id_format
from bkctl.formats import cookie as cookie_format
from bkctl.formats.cookie import Cookie
from bkctl.formats.directory_label import LABEL_NAME
from bkctl.metadata.cluster import read_instance_id, require_no_remains
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.advice import Command
from bkctl.runtime.connection_errors import reason
from bkctl.runtime.file_locks import lock_holder
from bkctl.runtime.paths import is_directory, path_exists
from bkctl.server.advertised_address import UnresolvedHostError, detect_host, ip_of, listening_ip
from bkctl.server.mounts import require_mounted
from bkctl.storage import modes
from bkctl.storage.fs import Fs, write_file
from bkctl.storage.pools import Cancel, run_alone, run_in
from bkctl.storage.storage_class import CHANGING_NAME
from bkctl.storage.unchecked import UNCHECKED
from bkctl.types import Address, BookieId

_VERSION = "VERSION"
_OLD_LAYOUT = (_VERSION, ".txn", ".idx", ".log")
_LOOKUP_INTERVAL_S = 1.0

log = logging.getLogger(__name__)


def bookie_address(settings: BookieSettings, port: int) -> Address:
    """Return the address that the bookie advertises to clients.

    Raises:
        BookieStartError: The host has no address, or a loopback address without allowLoopback.
    """
    host = settings.advertised_address or detect_host(settings)
    ip = ip_of(host)
    if ipaddress.ip_address(ip).is_loopback and not settings.allow_loopback:
        named = "" if ip == host else f"{host} resolves to "
        advice = "set advertisedAddress" if ip == host else "correct /etc/hosts, set advertisedAddress"
        raise BookieStartError(
            f"{named}{ip}, a loopback address that no other machine reaches; {advice}, or"
            " allowLoopback=true for a cluster on one machine",
            BookieExitCode.CONFIGURATION,
        )
    return Address(host, port)


async def wait_for_own_host(settings: BookieSettings) -> str:
    """Return the host to advertise, and wait for it to resolve, because a new pod's record can appear late.

    Raises BookieStartError as `bookie_address` does, but for a failed lookup only after the configured wait.
    """
    loop = asyncio.get_running_loop()
    deadline_s, has_failed = loop.time() + settings.address_wait_s, False
    while True:
        try:
            address = await run_alone(
                "own-address", bookie_address, settings, settings.port, on_cancel=Cancel.ABANDON
            )
            return address.host
        except UnresolvedHostError as error:
            if (left_s := deadline_s - loop.time()) <= 0:
                raise
            if not has_failed:
                log.warning("waiting up to %.0f s (bkctl.addressWaitSeconds), because %s", left_s, error)
            has_failed = True
        await asyncio.sleep(min(_LOOKUP_INTERVAL_S, left_s))


def listening_host(settings: BookieSettings) -> str:
    """Return the address to listen on, or "" for all. Raises BookieStartError if the interface has none."""
    if settings.listening_interface:
        return listening_ip(settings)
    try:
        loopback = ipaddress.ip_address(settings.advertised_address).is_loopback
    except ValueError:  # a host name, or empty
        return ""
    return settings.advertised_address if loopback else ""


def listening_endpoint(settings: BookieSettings) -> tuple[str, socket.AddressFamily, bool]:
    """Return the host to bind, its address family, and whether the socket serves both IPv4 and IPv6.

    Raises BookieStartError as `listening_host` does.
    """
    host = listening_host(settings)
    both = not host and socket.has_dualstack_ipv6()
    return host, socket.AF_INET6 if both or ":" in host else socket.AF_INET, both


def bind_port(settings: BookieSettings) -> socket.socket:
    """Bind and listen on the bookie's port. Raises BookieStartError if it is in use or not permitted."""
    host, family, both = listening_endpoint(settings)
    try:
        return socket.create_server((host, settings.port), family=family, backlog=1024, dualstack_ipv6=both)
    except OSError as error:
        problem = f"port {settings.port} cannot be used: {reason(error)}; stop its owner or set bookiePort"
        if pid := lock_holder(*(Path(each, "current") for each in settings.journal_directories)):
            problem = (
                f"it is already running as process {pid}; use that one, or stop it with Ctrl-C or SIGTERM"
            )
        elif (unused := find_unused(settings, names=settings.journal_directories)) and unused.home:
            problem = f"port {settings.port} cannot be used: {reason(error)}; {unused}"
        raise BookieStartError(problem, BookieExitCode.SERVER) from error


def bookie_id_of(settings: BookieSettings, address: Address) -> BookieId:
    """Return the configured bookie id, or else host:port.

    Raises BadInputError if the id is invalid, or would contain an IPv6 address, which the Java client cannot
    parse in an id.
    """
    if not settings.bookie_id and ":" in address.host:
        raise BadInputError(f"a bookie at the IPv6 address {address.host} needs a bookieId of its own")
    return bookie_id_format.parse(settings.bookie_id or str(address))


def current_directories(directories: Sequence[str]) -> list[Path]:
    """Return the `current` subdirectory of each directory, creating it if necessary.

    Raises:
        BookieStartError: A directory cannot be created or used, or holds data in an older layout.
    """
    currents = _usable_currents(directories)
    for current in currents:
        with _using(current.parent):
            modes.create_directories(current)
            with contextlib.suppress(OSError):  # it belongs to another user, or its disk is read-only
                modes.restrict(current, 0o770)  # Apache BookKeeper's files are readable for every user
    return currents


def _usable_currents(directories: Sequence[str]) -> list[Path]:
    """Return the same as `current_directories`, and raise the same errors, but create nothing."""
    currents = [Path(directory, "current") for directory in directories]
    for directory, current in zip(directories, currents, strict=True):
        with _using(directory):
            if is_directory(current):
                if not os.access(current, os.R_OK | os.W_OK | os.X_OK):
                    raise BookieStartError(f"{current} cannot be read and written: check its owner and mode")
            elif any(name.endswith(_OLD_LAYOUT) for name in _list(Path(directory))):
                raise BookieStartError(
                    f"{directory} holds data of an older layout: upgrade it first, with "
                    f"'{Command('bookie layout upgrade')}'"
                )
            elif not os.access(parent := _nearest_existing(current), os.W_OK | os.X_OK):
                raise BookieStartError(
                    f"cannot use directory {directory}: {parent.absolute()} cannot be written; check its"
                    " owner, mode and mount"
                )
    return currents


@contextlib.contextmanager
def _using(directory: Path | str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise BookieStartError(f"cannot use directory {directory}: {error.strerror or error}") from error


def _nearest_existing(path: Path) -> Path:
    return next(filter(path_exists, (path, *path.parents)))


def _list(directory: Path) -> set[str]:
    """Return the names in a directory, which need not exist yet. Raises OSError."""
    try:
        return set(os.listdir(directory))
    except FileNotFoundError:
        return set()


class DirectoryLocks:
    """This process's locks on `current` directories. RocksDB locks only its own directories."""

    def __init__(self) -> None:
        self._descriptors: dict[Path, int] = {}

    def acquire(self, current: Path) -> None:
        """Lock a directory. Raises BookieStartError if another process holds its lock, and OSError."""
        descriptor = os.open(current, os.O_RDONLY | os.O_CLOEXEC)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(descriptor)
            raise BookieStartError(f"{current} is in use by another bookie process") from error
        self._descriptors[current] = descriptor

    def acquire_all(self, currents: Iterable[Path]) -> None:
        """Lock those directories that are not locked yet under any of their paths. Raises as `acquire`."""
        for current in currents:
            status = current.stat()
            if not any(os.path.samestat(status, os.fstat(each)) for each in self._descriptors.values()):
                self.acquire(current)

    def release(self, current: Path) -> None:
        """Unlock a directory if it is locked, so that its disk can be unmounted."""
        if current in self._descriptors:
            with contextlib.suppress(OSError):
                os.close(self._descriptors.pop(current))

    def close(self) -> None:
        for current in list(self._descriptors):
            self.release(current)


@contextlib.contextmanager
def lock_directories(settings: BookieSettings) -> Iterator[DirectoryLocks]:
    """Lock those journal and ledger directories that exist. `create_directories` adds the others.

    Raises BookieStartError if another process holds a lock, or if a directory is unmounted or unusable.
    """
    _reject_quotes(settings)
    require_mounted(
        [*settings.journal_directories, *settings.ledger_directories, *settings.index_directories]
    )
    currents = _usable_currents([*settings.journal_directories, *settings.ledger_directories])
    check_separate_disks(settings)
    with contextlib.closing(DirectoryLocks()) as locks:
        locks.acquire_all(filter(is_directory, currents))
        yield locks


def create_directories(settings: BookieSettings, locks: DirectoryLocks) -> None:
    """Create and lock the missing directories. This follows the checks, so that a refusal leaves nothing.

    Raises BookieStartError, OSError.
    """
    current_directories(all_directories(settings))
    locked = [*settings.journal_directories, *settings.ledger_directories]
    locks.acquire_all(Path(name, "current") for name in locked)


def check_working_directory(settings: BookieSettings, bookie_id: BookieId, names: Iterable[str]) -> None:
    """Raise BookieStartError if the relative ones of `names` have the bookie's data below another directory.

    This also applies with `accept_empty` and `accept_missing`, because no disk has been lost.
    """
    if (unused := find_unused(settings, bookie_id, names)) and unused.home:
        raise BookieStartError(f"{unused}, or move that data away if it is obsolete")


def check_separate_disks(settings: BookieSettings) -> None:
    """Raise BookieStartError if directories share a disk although the settings forbid that."""
    if not settings.same_disk_allowed:
        for kind in (
            settings.journal_directories,
            (*settings.ledger_directories, *settings.index_directories),
        ):
            _reject_shared_disks(_usable_currents(kind))


def _reject_quotes(settings: BookieSettings) -> None:
    """Raise BookieStartError if a directory name is enclosed in quotes."""
    for key, directories in (
        ("journalDirectories", settings.journal_directories),
        ("ledgerDirectories", settings.ledger_directories),
        ("indexDirectories", settings.index_directories),
    ):
        for directory in directories:
            if directory[0] in "\"'" and not os.path.isdir(directory):
                where = settings.origins.get(key, "")
                raise BookieStartError(
                    f"{where}: {key}: write {directory} without quotes", BookieExitCode.CONFIGURATION
                )


def _reject_shared_disks(currents: Sequence[Path]) -> None:
    """Raise BookieStartError unless each directory is on its own file system."""
    disks: dict[int, Path] = {}
    for current in currents:
        other = disks.setdefault(_nearest_existing(current).stat().st_dev, current)
        if other != current:
            raise BookieStartError(
                f"{other} and {current} share a disk, and allowMultipleDirsUnderSameDiskPartition=false",
                BookieExitCode.CONFIGURATION,
            )


@dataclass(frozen=True, slots=True)
class CookieValidation:
    """The result of a successful `check_cookies`.

    Attributes:
        empty: The directories that join without any earlier content. They belong to the bookie only after
            `stamp_cookies`.
        known: Whether the metadata store has the bookie's cookie.
    """

    cookie: Cookie
    empty: tuple[Path, ...]
    known: bool


async def check_cookies(
    settings: BookieSettings,
    usable: BookieSettings,
    bookie_id: BookieId,
    store: MetadataStore,
    pool: Executor,
) -> CookieValidation:
    """Refuse to start on directories that belong to another bookie, or that have lost their content.

    Empty directories may join if the bookie is new, or was formatted together with its cookie. For a known
    bookie they may join only with `accept_empty`, or if an earlier startup had begun to accept them. The
    caller must call `mark_unchecked`, record the possible data loss, and then call `stamp_cookies`. Only the
    directories that `usable` lists are checked, which excludes those that are offline.

    Raises:
        BookieStartError: A cookie or directory does not match, or a key may have been lost with a shard.
    """
    master = configured_cookie(settings, bookie_id, await read_instance_id(store.tree, store.root))
    stored = await store.cookies.read(bookie_id)
    try:
        if not master.instance_id:
            await require_no_remains(store.tree, store.root, "INSTANCEID", RefusedError)
        if stored is None:  # with empty disks, a bookie that counts as new would deny its entries
            await store.shards.require_current(f"{bookie_id} has no cookie, but may not be new")
    except RefusedError as error:
        raise BookieStartError(str(error), BookieExitCode.METADATA) from error
    if stored is not None:
        _verify(master, stored.value, f"the cookie of {bookie_id} in the metadata store")
    check = partial(_check_directories, settings, usable, bookie_id, master, known=stored is not None)
    return await run_in(pool, check, on_cancel=Cancel.ABANDON)


def _check_directories(
    settings: BookieSettings, usable: BookieSettings, bookie_id: BookieId, master: Cookie, *, known: bool
) -> CookieValidation:
    everywhere = list(dict.fromkeys(_usable_currents(all_directories(usable))))
    stamped = [current for current in everywhere if is_stamped(current, master)]
    storage = (Path(name, "current") for name in (*usable.ledger_directories, *usable.index_directories))
    bare = [current for current in storage if is_bare(current)]
    empty = [current for current in everywhere if current not in stamped or current in bare]
    if stamped and not known:
        if len(stamped) < len(everywhere) or not all(map(is_bare, everywhere)):
            raise BookieStartError(
                f"the directories belong to {bookie_id} but the metadata store has no cookie of it: wrong "
                "metadata store, or the cookie was deleted, or lost with a shard of Oxia, while the data is "
                "still here. To restore the cookie: "
                f"{Command('cookie create', bookie_id, '--file', stamped[0] / _VERSION)}"
            )
        empty = everywhere  # the first startup was interrupted
    for current in empty:
        _check_empty(current, settings, usable, bookie_id, known=known)
    return CookieValidation(master, tuple(empty), known)


def is_bare(current: Path) -> bool:
    """Return whether a directory has a cookie, but no data. Raises OSError."""
    return _list(current) - {LABEL_NAME} == {_VERSION}


def is_stamped(current: Path, master: Cookie) -> bool:
    """Return whether the directory has this bookie's cookie. Raises BookieStartError for another one."""
    version = current / _VERSION
    if path_exists(current / UNCHECKED) or not path_exists(version):
        return False
    try:
        on_disk = cookie_format.decode(version.read_bytes())
    except CorruptDataError as error:
        raise BookieStartError(f"{version}: {error}") from error
    _verify(master, on_disk, str(version))
    return True


def _check_empty(
    current: Path, settings: BookieSettings, usable: BookieSettings, bookie_id: BookieId, *, known: bool
) -> None:
    """Raise BookieStartError unless the directory is empty and may join."""
    found = _list(current)
    if UNCHECKED in found or is_bare(current):
        return
    if CHANGING_NAME in found:
        raise BookieStartError(
            f"{current}: a conversion of the index was interrupted; run '{Command('index convert')}' again"
        )
    if found:
        raise BookieStartError(
            f"{current} has no VERSION file but is not empty: not a directory of this bookie; mount the"
            " right disk, or empty the directory if its content is not needed"
        )
    if known and not (settings.integrity_checking and settings.accept_empty):
        optional = len(settings.ledger_directories) > 1 and current.parent not in map(
            Path, settings.journal_directories
        )
        unused = None if current.is_absolute() else find_unused(usable, bookie_id)
        raise BookieStartError(
            f"{current.absolute()} has no VERSION file but {bookie_id} is known: "
            + (f"{unused}; otherwise " if unused else "")
            + "a disk is missing, empty or foreign;"
            " the bookie would deny entries that it stored there; mount the disk, or start with"
            " --accept-empty to copy its entries from the other bookies"
            + ", or with --accept-missing to run on the other ledger directories"
            * optional
        )


async def stamp_cookies(
    validation: CookieValidation, bookie_id: BookieId, store: MetadataStore, fs: Fs, pool: Executor
) -> None:
    """Write the cookie to the empty directories, which makes the bookie responsible for their content.

    After a crash, the next startup repeats all steps. Raises OSError, MetadataStoreError.
    """
    if not validation.known:
        await store.cookies.create(bookie_id, validation.cookie)
    await run_in(pool, _stamp_directories, validation, fs, on_cancel=Cancel.ABANDON)


def _stamp_directories(validation: CookieValidation, fs: Fs) -> None:
    for current in validation.empty:
        write_file(fs, current / _VERSION, cookie_format.encode(validation.cookie), sync=True)
    for current in validation.empty:
        with contextlib.suppress(FileNotFoundError):  # a directory may have two paths
            fs.unlink(current / UNCHECKED)
        fs.fsync_dir(current)


def _verify(master: Cookie, cookie: Cookie, where: str) -> None:
    found = cookie_format.differences(master, cookie, allow_expansion=False)
    if found:
        message = f"{where} does not match this bookie: {'; '.join(map(str, found))}"
        if not cookie_format.differences(master, cookie, allow_expansion=True):
            message += (
                f"; run '{Command('bookie expand')}', which adds directories to an empty bookie, and "
                "otherwise prints how to use the new disk (allowStorageExpansion has no effect)"
            )
        raise BookieStartError(message)
