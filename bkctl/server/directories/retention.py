"""Retains, applies and releases the journal records that an offline directory has not flushed.

Every disk that comes online receives them. They are released only when it has been restored, because an
operator may still exchange an empty replacement for the old disk. A file is released earlier if no ledger in
it needs this bookie any more. An offline directory accepts nothing, so its records do not grow.
"""

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from bkctl.errors import (
    BkctlError,
    CorruptDataError,
    DigestMatchError,
    MetadataSerializationError,
    NoSuchLedgerOnMetadataServerError,
)
from bkctl.formats.directory_record import DirectoryRecord, ServiceState
from bkctl.formats.entry import Digester
from bkctl.formats.index import entry_key
from bkctl.formats.journal import JournalRecord, RecordKind
from bkctl.formats.small_files import LogMark
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import wait_for
from bkctl.server.rollback.deletions import Deletions
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.directory_record import read_copy
from bkctl.storage.directory_storage import DirectoryStorage, LedgerDescriptor
from bkctl.storage.fs import Fs
from bkctl.storage.ledger_storage import flush_now
from bkctl.storage.pools import Cancel, run_in
from bkctl.storage.retained_journals import (
    RetainedJournal,
    list_identities,
    list_retained,
    offline_times,
    read_identities,
    read_retained,
    retain_files,
    write_identities,
)
from bkctl.types import LedgerId

log = logging.getLogger(__name__)

_CHECK_S_MIN, _CHECK_S_MAX = 5.0, 300.0  # between attempts to release files; the interval doubles
_LAC = slice(8, 16)  # in an explicit LAC packet


@dataclass(slots=True)
class RetainedLedger:
    """A ledger id with retained records.

    Attributes:
        master_key: Empty if no record has it.
        identities: Its identity, if known, for each time at which the directory went offline with records.
    """

    master_key: bytes = b""
    identities: dict[int, bytes | None] = field(default_factory=dict)


class JournalRetention:
    """Manages one bookie's retained journal files. `record` returns the current states of its directories."""

    def __init__(
        self,
        fs: Fs,
        pool: Executor,
        mark_thread: Executor,
        journals: Sequence[str],
        record: Callable[[], DirectoryRecord],
    ) -> None:
        """`retain` is a step of a checkpoint, so it runs on `mark_thread`, which has a deadline."""
        self._pool = pool
        self._mark_thread = mark_thread
        self._fs = fs
        self._journals = [Path(path, "current") for path in journals]
        self._record = record
        self._ledgers: dict[RetainedJournal, set[int]] = {}
        self._wake = asyncio.Event()
        self.file_counts = Counter[int]()
        """The number of retained files for each ledger directory, as of the last `release`."""

    async def save_identities(self, number: int, storage: DirectoryStorage) -> None:
        """Store the identities of the ledgers that `storage` may not have flushed before it went offline.

        A failure must not keep it in service. Its records then count as unidentified.
        """
        offline_ms = self._record().entries[number].since_ms

        def save() -> None:
            if identities := storage.journaled_identities():
                for journal in self._journals:
                    write_identities(self._fs, journal, number, offline_ms, identities)

        try:
            await run_in(self._pool, save, on_cancel=Cancel.ABANDON)
        except OSError as error:
            log.warning("cannot record the identities of the unflushed ledgers: %s", error)

    async def retain(self, number: int, marks: Sequence[LogMark]) -> None:
        """Durably retain an offline directory's records after these log marks. Raises OSError."""
        offline_ms = self._record().entries[number].since_ms
        for journal, mark in zip(self._journals, marks, strict=True):
            link = partial(retain_files, self._fs, journal, mark, number, offline_ms)
            await run_in(self._mark_thread, link, on_cancel=Cancel.ABANDON)
        self.request_release()

    # -- applying ----------------------------------------------------------------------------------

    def offline_since_ms(self, number: int, current: Path) -> int:
        """Return when this disk left service, even if others have served since. Blocks. Raises OSError."""
        latest_ms = self._record().entries[number].since_ms
        try:
            own = read_copy(self._fs, current)
        except CorruptDataError:
            return latest_ms
        joined_ms = 0 if own is None else own.joined(number)
        times = offline_times(self._fs, self._journals, number)
        return min((each for each in times if each >= joined_ms), default=latest_ms)

    def ledgers(self, number: int) -> dict[int, RetainedLedger]:
        """Return the ledgers that have retained records. Blocks. Raises OSError."""
        identities = read_identities(self._fs, self._journals, number)
        ledgers = defaultdict[int, RetainedLedger](RetainedLedger)
        for file, record in self._records(number):
            ledger = ledgers[record.ledger_id]
            if record.kind is RecordKind.LEDGER_KEY:
                ledger.master_key = record.value
            if file.offline_ms not in ledger.identities:
                ledger.identities[file.offline_ms] = identities.get(file.offline_ms, {}).get(record.ledger_id)
        return dict(ledgers)

    def apply(
        self,
        number: int,
        directory: DirectoryStorage,
        digesters: Mapping[int, Digester],
        is_obsolete: Callable[[int, int], bool],
    ) -> None:
        """Store the records of the ledgers that a joining directory has in limbo. Blocks.

        `is_obsolete` receives a ledger id and the time at which its record was retained. Fences come from the
        directory record. The caller must flush the directory. Raises OSError, CorruptDataError.
        """
        for file, record in self._records(number):
            descriptor = directory.ledgers.get(record.ledger_id)
            if descriptor is not None and not is_obsolete(record.ledger_id, file.offline_ms):
                with suppress(DigestMatchError):  # torn or corrupt; a ledger in limbo does not deny it
                    _store(descriptor, record, digesters.get(record.ledger_id))

    def _records(self, number: int) -> Iterator[tuple[RetainedJournal, JournalRecord]]:
        for file in list_retained(self._fs, self._journals):
            if file.number == number:
                try:
                    for record in read_retained(self._fs, file, len(self._record().entries)):
                        yield file, record
                except FileNotFoundError:
                    continue  # it has just been released
                except (OSError, CorruptDataError) as error:
                    log.error("other bookies must provide the rest of %s: %s", file.path, error)

    # -- releasing ---------------------------------------------------------------------------------

    def request_release(self) -> None:
        """Check soon which files are still needed."""
        self._wake.set()

    async def run(self, deletions: Deletions) -> None:
        """Release files on request, and at growing intervals while any remain, until cancelled."""
        backoff = Backoff(_CHECK_S_MIN, _CHECK_S_MAX)
        while True:
            self._wake.clear()
            remaining = True
            try:
                remaining = await self.release(deletions)
            except (BkctlError, OSError) as error:
                log.warning("cannot release the retained journal files, retrying: %s", error)
            await wait_for(self._wake, backoff.take() if remaining else None)
            if self._wake.is_set():
                backoff.reset()

    async def release(self, deletions: Deletions) -> bool:
        """Delete the files that are not needed, and return whether any remain. Raises BkctlError, OSError."""
        needed: set[tuple[int, int]] = set()
        files = await run_in(self._pool, list_retained, self._fs, self._journals, on_cancel=Cancel.ABANDON)
        self.file_counts = counts = Counter(file.number for file in files)
        for file in files:
            if await self._is_needed(file, deletions):
                needed.add((file.number, file.offline_ms))
            else:
                with suppress(FileNotFoundError):
                    await run_in(self._pool, self._fs.discard, file.path, on_cancel=Cancel.ABANDON)
                self._ledgers.pop(file, None)
                counts[file.number] -= 1
        await self._delete_identities({(file.number, file.offline_ms) for file in files} - needed)
        return bool(needed)

    async def _delete_identities(self, released: set[tuple[int, int]]) -> None:
        """Delete the identities of these positions and times, and those of directories that are online."""
        found = await run_in(self._pool, list_identities, self._fs, self._journals, on_cancel=Cancel.ABANDON)
        online = self._record().numbers(ServiceState.ONLINE)
        for path, (number, offline_ms) in found.items():
            if number in online or (number, offline_ms) in released:
                with suppress(FileNotFoundError):
                    await run_in(self._pool, self._fs.unlink, path, on_cancel=Cancel.ABANDON)

    async def _is_needed(self, file: RetainedJournal, deletions: Deletions) -> bool:
        if file.number in self._record().numbers(ServiceState.ONLINE):
            return False
        if (ledger_ids := self._ledgers.get(file)) is None:
            try:
                ledger_ids = await run_in(self._pool, self._ledger_ids, file, on_cancel=Cancel.ABANDON)
            except (OSError, CorruptDataError) as error:
                log.debug("%s is kept, because it cannot be read: %s", file.path, error)
                return True
            self._ledgers[file] = ledger_ids
        if not ledger_ids:
            return False
        if not deletions.may_delete:
            return True
        guard = deletions.guard
        await guard.verify()
        for ledger_id in ledger_ids:
            if await _needs_replica(LedgerId(ledger_id), guard):
                return True
        await guard.advance()  # as before every deletion, so that an older store is detected
        return False

    def _ledger_ids(self, file: RetainedJournal) -> set[int]:
        return {record.ledger_id for record in read_retained(self._fs, file, len(self._record().entries))}


async def _needs_replica(ledger_id: LedgerId, guard: StoreGuard) -> bool:
    """Return whether a ledger may depend on this bookie. A restored store does not prove the contrary."""
    try:
        # A worker names the bookie that it has copied to only afterwards, and then removes the marker.
        marker = await guard.store.underreplication.read_marker(ledger_id)
        metadata = (await guard.store.ledgers.read(ledger_id)).value
    except NoSuchLedgerOnMetadataServerError:
        return guard.history.record is None or bool(guard.history.record.restore_ids)
    except CorruptDataError, MetadataSerializationError:
        return True
    return (
        marker is not None
        or not metadata.closed
        or any(guard.bookie_id in segment.ensemble for segment in metadata.segments)
        or guard.predates_a_restore(metadata)
    )


def _store(descriptor: LedgerDescriptor, record: JournalRecord, digester: Digester | None) -> None:
    """Store an entry or an explicit LAC. Raises DigestMatchError, OSError, CorruptDataError."""
    directory, ledger_id, entry_id = descriptor.directory, record.ledger_id, record.entry_id
    if record.kind is RecordKind.ENTRY:
        key = entry_key(ledger_id, entry_id)
        if digester is not None:
            digester.open_entry(record.body, ledger_id, entry_id)
        elif directory.is_unflushed(key) or directory.loader.locations([key]) != [None]:
            return  # an unverified record replaces nothing
        while not directory.active.put(ledger_id, entry_id, record.body):
            flush_now(directory)
    elif record.kind is RecordKind.EXPLICIT_LAC:
        if digester is not None:
            digester.open_lac(record.value, ledger_id)
        if not descriptor.explicit_lac or _lac_of(descriptor.explicit_lac) < _lac_of(record.value):
            directory.set_explicit_lac(descriptor, record.value)


def _lac_of(packet: bytes) -> int:
    return int.from_bytes(packet[_LAC], signed=True)
