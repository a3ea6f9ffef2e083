"""Imports the ledgers of an archive into a cluster.

While a ledger is being imported, its custom metadata holds a *marker*, which is a digest of the archived
metadata. It proves that the ledger has no entries other than those of the archive.

Invariants:

1. The marker is removed only from a ledger that is closed at the archived end. Until then, readers reject the
   ledger (`reject_unfinished_import`), even if a recovery has closed it.
2. An import that fails deletes the incomplete ledger that it has created. That of a killed import is written
   again from its first entry, or is replaced by a ledger with a new id if it has been fenced.
3. A ledger without the marker is never changed.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from itertools import batched
from math import inf
from typing import TYPE_CHECKING, BinaryIO, Literal

from bkctl.client.reachability import probe_bookies
from bkctl.client.reader import FIRST_ENTRY_ID
from bkctl.client.replication import Replication, RequestedReplication
from bkctl.client.write.stalls import STALL_S_MIN, describe_blocked
from bkctl.client.writer import LedgerWriter
from bkctl.errors import (
    BkctlError,
    BookiesUnreachableError,
    ConflictError,
    CorruptDataError,
    LedgerFencedError,
    MetadataStoreError,
    MetadataUnreachableError,
    MetadataVersionError,
    NoSuchLedgerOnMetadataServerError,
    NotEnoughBookiesError,
)
from bkctl.formats import ledger_metadata
from bkctl.formats.ledger_identity import IMPORTING_KEY
from bkctl.metadata.api import ITEMS_AT_ONCE
from bkctl.metadata.import_progress import ImportProgress
from bkctl.operations.files import FilePath
from bkctl.operations.ledgers.appender import EntryAppender
from bkctl.operations.ledgers.archive import ArchivedLedger, read_archive
from bkctl.operations.ledgers.archive_feed import LedgerFeed, read_feeds
from bkctl.operations.ledgers.create import attach_writer, check_placement
from bkctl.operations.ledgers.discard import discard_ledger
from bkctl.operations.metadata.recording import without_undo
from bkctl.operations.progress import ProgressCallback, notify, report_step, warn
from bkctl.runtime.tasks import ConcurrentMap, supervised
from bkctl.runtime.text import count_of
from bkctl.runtime.threads import in_thread
from bkctl.types import DigestType, LedgerId, LedgerMetadata, MetadataState, Segment, Versioned

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper


ImportState = Literal["imported", "there already", "failed", "can be imported"]
QuorumSizes = tuple[int | None, int | None, int | None]  # E, Qw and Qa; None keeps the archived value

_REWRITES_AT_ONCE = 2_000  # bookies compare each with the stored entry, so a full pipeline could time out
_BYTES_AT_ONCE = 32 << 20  # of the ledgers that are imported concurrently, unless there are only two
_SHORT_DIGITS = 16  # of a marker that names a node, because the size of a listing is limited


@dataclass(frozen=True, slots=True)
class ImportedLedger:
    """Reports the import of one ledger.

    Attributes:
        ledger_id: Its id in this cluster, or None if it has none.
        source_ledger_id: Its id in the archive.
        state: "imported", "there already" or "failed"; or "can be imported" after `check_ledger_archive`.
        entries: The number of its entries in the archive.
        payload_bytes: The total size of their payloads.
        error: Why the import failed, or None.
    """

    ledger_id: LedgerId | None
    source_ledger_id: LedgerId
    state: ImportState
    entries: int
    payload_bytes: int
    error: BkctlError | None


@dataclass(frozen=True, slots=True)
class LedgerImportResult:
    """Reports an import, or the check of an archive.

    Attributes:
        ledgers: The outcome for each ledger, in the order of the archive.
    """

    ledgers: tuple[ImportedLedger, ...]

    @property
    def errors(self) -> tuple[BkctlError, ...]:
        """The errors of the ledgers that were not imported."""
        return tuple(each.error for each in self.ledgers if each.error is not None)


def check_archive(source: FilePath | BinaryIO) -> LedgerImportResult:
    """Read and verify a whole archive. Raises CorruptDataError or BadInputError."""
    complete = (found for found, _ in read_archive(source) if found.complete)
    return LedgerImportResult(tuple(_outcome(found, None, "can be imported") for found in complete))


def _outcome(
    found: ArchivedLedger, ledger_id: LedgerId | None, state: ImportState, error: BkctlError | None = None
) -> ImportedLedger:
    metadata = found.metadata
    return ImportedLedger(
        ledger_id, found.ledger_id, state, metadata.last_entry_id + 1, metadata.length, error
    )


async def import_ledgers(
    client: "BookKeeper",
    source: FilePath | BinaryIO,
    sizes: QuorumSizes,
    progress: ProgressCallback | None,
    *,
    new_ids: bool,
) -> LedgerImportResult:
    """Import each ledger of the archive, and continue after a ledger that fails."""
    async with AsyncExitStack() as stack:
        stack.enter_context(without_undo(client.metadata.tree))
        update = stack.enter_context(report_step(progress, "ledgers", None))
        feeds = read_feeds(read_archive(source))
        if (first := await anext(feeds, None)) is None:
            return LedgerImportResult(())
        records = _progress_of(client, first.source)
        stack.push_async_callback(_unlock, client, records)
        await records.lock(lambda: notify(progress, "waiting for another import of this archive"))
        shared = _Shared(client, sizes, progress, records if new_ids else None)
        stack.callback(shared.warn_unfinished)
        result = await _ArchiveImport(shared, update).run(first, feeds)
        if new_ids and not result.errors:
            try:
                await records.finish()
            except MetadataStoreError as error:  # the caller must still learn the new ids
                warn(progress, f"all ledgers are imported, but the record of the progress remains: {error}")
    return result


def _progress_of(client: "BookKeeper", first: ArchivedLedger) -> ImportProgress:
    """Return the progress of an archive. Its first ledger names it, because a pipe cannot be read ahead."""
    store, name = client.metadata, f"{first.ledger_id}-{first.metadata.ctime_ms or 0}"
    return ImportProgress(store.tree, store.root, name, client.settings.store_patience_ms)


async def _unlock(client: "BookKeeper", records: ImportProgress) -> None:
    with suppress(MetadataStoreError, TimeoutError):  # the lock also ends with the session
        await asyncio.wait_for(records.unlock(), client.settings.add_timeout_ms / 1000)


async def check_import(
    client: "BookKeeper",
    source: FilePath | BinaryIO,
    sizes: QuorumSizes,
    progress: ProgressCallback | None,
    *,
    new_ids: bool,
) -> LedgerImportResult:
    """Verify the archive, and report which of its ledgers could not be imported now."""
    shared = _Shared(client, sizes, progress, None)

    async def read_ledgers() -> AsyncIterator[ArchivedLedger]:
        complete = (found for found, _ in read_archive(source) if found.complete)
        while (found := await in_thread(next, complete, None)) is not None:
            if new_ids and shared.records is None:
                shared.records = _progress_of(client, found)
            yield found

    async def check(found: ArchivedLedger) -> ImportedLedger:
        try:
            await _LedgerImport(shared, found).check()
        except BkctlError as error:
            return _outcome(found, None, "failed", error)
        return _outcome(found, None, "can be imported")

    async with ConcurrentMap(check, read_ledgers(), ITEMS_AT_ONCE) as outcomes:
        return LedgerImportResult(tuple([each async for each in outcomes]))


@dataclass(slots=True)
class _Shared:
    """The options and the state that the ledgers of one import share.

    With `records`, each ledger gets a new id, and otherwise it keeps the archived one.
    """

    client: "BookKeeper"
    sizes: QuorumSizes
    progress: ProgressCallback | None
    records: ImportProgress | None
    appended_s: float = -inf  # when a writer last accepted entries
    unfinished: list[LedgerId] = field(default_factory=list)  # incomplete ledgers that were not deleted
    _marked: dict[bytes, LedgerId] | None = None
    _scanning: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def raise_if_blocked(self) -> None:
        """Raise once an outage of the store has stalled the import, so that not each ledger waits anew."""
        store, loop = self.client.metadata.tree, asyncio.get_running_loop()
        while (blocked_s := min(store.outage.lasted_s, loop.time() - self.appended_s)) < STALL_S_MIN:
            await asyncio.sleep(max(STALL_S_MIN - blocked_s, 1))
        raise MetadataUnreachableError(describe_blocked(store, blocked_s))

    def warn_unfinished(self) -> None:
        """Name all incomplete ledgers that remain, in one warning."""
        if ids := ", ".join(map(str, sorted(self.unfinished))):
            noun, whose = ("ledger", "its") if len(self.unfinished) == 1 else ("ledgers", "their")
            warn(self.progress, f"{noun} {ids} cannot be read until {whose} import is repeated")

    async def find_marked(self, marker: bytes) -> LedgerId | None:
        """Return the newest ledger that an earlier import has left with a marker. Calls share a scan."""
        async with self._scanning:
            if self._marked is None:
                self._marked = {
                    there.custom_metadata[IMPORTING_KEY]: ledger_id
                    async for group in self.client.metadata.ledgers.scan(lambda _stray: None)
                    for ledger_id, there in group
                    if isinstance(there, LedgerMetadata) and IMPORTING_KEY in there.custom_metadata
                }
            return self._marked.get(marker)


class _ArchiveImport:
    """Imports the ledgers of an archive concurrently. `update` receives their number and a description."""

    def __init__(self, shared: _Shared, update: Callable[[int, str], object]) -> None:
        self._shared = shared
        self._update = update
        self._outcomes: dict[int, ImportedLedger] = {}  # by position in the archive
        self._running: dict[LedgerFeed, asyncio.Event] = {}  # each event is set at the end of its import
        self._unreachable: BkctlError | None = None
        self._is_probing = False
        self._last_begun: asyncio.Event | None = None

    async def run(self, first: LedgerFeed, others: AsyncIterator[LedgerFeed]) -> LedgerImportResult:
        await self._import(first)  # alone, because all others would race to create the same parent nodes
        imports = ConcurrentMap(self._import, others, self._at_once, ordered=False, finish_started=True)
        async with imports:
            async for _ in imports:
                pass
        return LedgerImportResult(tuple(self._outcomes[number] for number in sorted(self._outcomes)))

    def _at_once(self) -> int:
        return ITEMS_AT_ONCE if sum(feed.read_bytes for feed in self._running) < _BYTES_AT_ONCE else 2

    async def _import(self, feed: LedgerFeed) -> None:
        ledger_id, target = feed.source.ledger_id, _LedgerImport(self._shared, feed.source, self._last_begun)
        self._last_begun = target.begun
        target.error = self._unreachable
        duplicates = [end for other, end in self._running.items() if other.source.ledger_id == ledger_id]
        self._running[feed] = asyncio.Event()
        try:
            for end in duplicates:
                await end.wait()
            async with supervised(feed.read):
                async for found, payloads in feed.steps():
                    await target.take(payloads, is_last=found.complete)
                    target.begun.set()
                    entries = count_of(found.next_entry_id, "entry")
                    self._update(len(self._outcomes), f"ledger {ledger_id}: {entries}")
                await feed.is_read.wait()
        except BaseException:
            await target.abandon()
            raise
        finally:
            target.begun.set()
            self._running.pop(feed).set()
        self._outcomes[feed.number] = target.outcome()
        if isinstance(target.error, NotEnoughBookiesError) and not (self._is_probing or self._unreachable):
            await self._probe()

    async def _probe(self) -> None:
        """Fail the remaining ledgers at once if no bookie is reachable, because each would stall too."""
        self._is_probing = True
        with suppress(MetadataStoreError):
            if unreachable := await probe_bookies(self._shared.client):
                self._unreachable = BookiesUnreachableError(str(unreachable))
        self._is_probing = False


class _LedgerImport:
    """Imports one ledger. After an `error`, its remaining entries are skipped."""

    def __init__(self, shared: _Shared, source: ArchivedLedger, turn: asyncio.Event | None = None) -> None:
        self.begun = asyncio.Event()
        self._turn = turn  # the `begun` of the previous ledger
        self._shared = shared
        self._client = shared.client
        self._source = source
        self._progress = shared.progress
        self._records = records = shared.records
        self._kept_id = source.ledger_id if records is None else None
        self._digest = self._marker = (
            hashlib.sha256(ledger_metadata.encode(source.metadata)).hexdigest().encode()
        )
        if records is not None:  # another archive may contain the same ledger
            scope = f"{records.archive} {source.ledger_id} ".encode()
            self._marker = hashlib.sha256(scope + self._digest).hexdigest()[:_SHORT_DIGITS].encode()
        self._is_creator = False
        self._fenced_id: LedgerId | None = None  # of an earlier attempt that this import replaces
        self._appender: EntryAppender | None = None
        self._writer: LedgerWriter | None = None
        self._ledger_id: LedgerId | None = None
        self._state: ImportState | None = None  # set once the ledger is complete
        self.error: BkctlError | None = None

    def outcome(self) -> ImportedLedger:
        return _outcome(self._source, self._ledger_id, self._state or "failed", self.error)

    async def check(self) -> None:
        """Raise the error with which the import would begin."""
        if await self._find_existing() is None:
            custom = {**self._source.metadata.custom_metadata, IMPORTING_KEY: self._marker}
            with self._suggesting_new_ids(LedgerFencedError), self._suggesting_new_ids(ConflictError):
                await check_placement(
                    self._client, self._replication(), custom, self._progress, self._kept_id
                )

    def _replication(self) -> RequestedReplication:
        metadata = self._source.metadata
        archived = Replication(metadata.ensemble_size, metadata.write_quorum_size, metadata.ack_quorum_size)
        return RequestedReplication(*self._shared.sizes, archived)

    async def take(self, payloads: list[bytes], *, is_last: bool) -> None:
        if self.error or self._state:
            return
        try:
            with self._suggesting_new_ids(LedgerFencedError):
                if not payloads:
                    async with supervised(self._shared.raise_if_blocked):
                        await self._begin()
                elif self._appender is not None:
                    await self._append(self._appender, payloads)
                    self._shared.appended_s = asyncio.get_running_loop().time()
                if is_last and not self._state:
                    await self._finish()
        except BkctlError as error:
            self.error = error
            await self.abandon()

    @contextmanager
    def _suggesting_new_ids(self, kind: type[BkctlError]) -> Iterator[None]:
        try:
            yield
        except kind as error:
            if self._records is not None:
                raise
            raise kind(f"{error} (--new-ids imports the ledger with a new id)") from error

    async def abandon(self) -> None:
        """Stop writing, and delete the ledger if this import has created it and it is incomplete."""
        writer, self._writer = self._writer, None
        if writer is None or self._state:
            return
        await writer.abort()
        if self._is_creator and await discard_ledger(self._client, writer.ledger_id, self._is_partial):
            self._ledger_id = None
        else:
            self._shared.unfinished.append(writer.ledger_id)

    # -- existing ledgers --------------------------------------------------------------------------

    def _is_marked(self, there: LedgerMetadata) -> bool:
        return there.custom_metadata.get(IMPORTING_KEY) in (self._marker, self._digest)

    def _is_complete(self, there: LedgerMetadata) -> bool:
        """Return whether this is the archived ledger or an import of it, with all its entries."""
        wanted = self._source.metadata
        has_end = there.closed and (there.last_entry_id, there.length) == (
            wanted.last_entry_id,
            wanted.length,
        )
        is_same = (there.password or b"", there.ctime_ms) == (wanted.password or b"", wanted.ctime_ms)
        return has_end and (is_same or self._is_marked(there))

    def _is_partial(self, there: LedgerMetadata) -> bool:
        return self._is_marked(there) and not self._is_complete(there)

    def _is_fenced_attempt(self, there: LedgerMetadata) -> bool:
        return self._is_partial(there) and there.state is not MetadataState.OPEN

    async def _find_existing(self) -> tuple[LedgerId, Versioned[LedgerMetadata]] | None:
        """Return the ledger that is complete or can be resumed, or None if one must be created.

        Raises ConflictError if the archived id is wanted, and a ledger that is neither has it.
        """
        ledger_id = (
            self._source.ledger_id if self._records is None else await self._recorded_id(self._records)
        )
        if ledger_id is None:
            return None
        try:
            found = await self._client.metadata.ledgers.read(ledger_id)
        except NoSuchLedgerOnMetadataServerError:
            return None
        if self._is_fenced_attempt(found.value):
            self._fenced_id = ledger_id
            obstacle = f"ledger {ledger_id} was fenced before its import finished"
        elif self._is_complete(found.value) or self._is_marked(found.value):
            return ledger_id, found
        else:
            obstacle = f"another ledger has the id {ledger_id}"
        if self._records is None:
            self._ledger_id = ledger_id
            raise ConflictError(f"{obstacle}; use --new-ids")
        return None

    async def _recorded_id(self, records: ImportProgress) -> LedgerId | None:
        """Return the new id that an earlier attempt has given to the ledger, if any."""
        if (record := await records.find(self._marker)) is None:
            return None
        if record.ledger_id is not None:
            return record.ledger_id
        # The attempt has ended during the creation, so only the marker identifies its ledger.
        return await self._shared.find_marked(self._marker)

    # -- writing -----------------------------------------------------------------------------------

    async def _begin(self) -> None:
        if (existing := await self._find_existing()) is not None:
            self._ledger_id = existing[0]
            await self._record_id()
            await self._resume(*existing)
        else:
            await self._record_id()
            try:
                await self._create_writer()
            except NotEnoughBookiesError:  # nothing was created, so the next import need not search for it
                if self._records is not None:
                    await self._records.forget(self._marker)
                raise
            await self._record_id()
        if self._writer is not None:
            self._writer._publishes_at_end = False  # readers reject an unfinished import
            self._appender = EntryAppender(self._writer, None, self._client.metadata.tree)

    async def _record_id(self) -> None:
        if self._records is not None:
            await self._records.record(self._marker, self._ledger_id)

    async def _create_writer(self) -> None:
        ledger_id = self._kept_id
        recreating = (
            nullcontext() if ledger_id is None else self._client.metadata.ledgers.recreating(ledger_id)
        )
        with recreating, self._suggesting_new_ids(ConflictError):
            self._writer = await self._create(ledger_id)
        self._ledger_id, self._is_creator = self._writer.ledger_id, True

    async def _create(self, ledger_id: LedgerId | None) -> LedgerWriter:
        metadata = self._source.metadata
        requested = self._replication()
        chosen = await requested.choose(self._client.metadata.registration)
        sizes, name = chosen.sizes, f"ledger {self._source.ledger_id}"
        if chosen.shortfall:
            warn(self._progress, f"{name}: {chosen.shortfall}")
        elif requested.ensemble is None and sizes.ensemble_size < metadata.ensemble_size:
            notify(
                self._progress,
                f"the cluster has fewer than {metadata.ensemble_size} bookies, so the ensemble size of"
                f" {name} is {sizes.ensemble_size}",
            )
        if ledger_id is None and self._turn is not None:  # new ids are requested in the archive's order
            await self._turn.wait()
        self.begun.set()
        return await self._client.create_ledger(
            ensemble_size=sizes.ensemble_size,
            write_quorum_size=sizes.write_quorum_size,
            ack_quorum_size=sizes.ack_quorum_size,
            digest_type=metadata.digest_type or DigestType.CRC32C,
            password=metadata.password or b"",
            custom_metadata={**metadata.custom_metadata, IMPORTING_KEY: self._marker},
            ledger_id=ledger_id,
        )

    async def _resume(self, ledger_id: LedgerId, found: Versioned[LedgerMetadata]) -> None:
        there = found.value
        if not self._is_marked(there):
            self._state = "there already"
        elif self._is_complete(there):
            await self._unmark(ledger_id)
        else:
            begun = replace(there, segments=(Segment(FIRST_ENTRY_ID, there.last_segment.ensemble),))
            stored = await self._client.metadata.ledgers.write(ledger_id, begun, found.version)
            self._writer = attach_writer(self._client, ledger_id, stored)

    async def _append(self, appender: EntryAppender, payloads: list[bytes]) -> None:
        if self._is_creator:
            await appender.append(payloads)
            return
        for batch in batched(payloads, _REWRITES_AT_ONCE):
            await appender.append(list(batch))
            await appender.finish()

    async def _finish(self) -> None:
        assert self._appender is not None
        assert self._writer is not None
        await self._appender.finish()
        await self._writer.close()
        if self._writer.length != self._source.metadata.length:
            raise CorruptDataError(
                f"ledger {self._writer.ledger_id} has {self._writer.length} bytes, but the archived one had"
                f" {self._source.metadata.length}"
            )
        if self._records is not None:
            for ledger_id in self._fenced_id, self._source.ledger_id:
                if ledger_id is not None:
                    await discard_ledger(self._client, ledger_id, self._is_fenced_attempt)
        await self._unmark(self._writer.ledger_id)

    async def _unmark(self, ledger_id: LedgerId) -> None:
        """Remove the import marker, and restore the archived creation time."""
        ledgers = self._client.metadata.ledgers
        while True:
            found = await ledgers.read(ledger_id)
            if not self._is_complete(found.value):
                raise ConflictError(f"ledger {ledger_id} was replaced during its import; use --new-ids")
            custom = {
                key: value for key, value in found.value.custom_metadata.items() if key != IMPORTING_KEY
            }
            whole = replace(found.value, custom_metadata=custom, ctime_ms=self._source.metadata.ctime_ms)
            try:
                await ledgers.write(ledger_id, whole, found.version)
            except MetadataVersionError:  # re-replication changed an ensemble in the meantime
                continue
            self._state = "imported"
            return
