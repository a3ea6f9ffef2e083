"""Imports the ledgers of an archive into a cluster.

A ledger is created closed at the archived end, and `entry_loader` then stores its entries. Meanwhile, its
custom metadata holds a *marker*, which is a digest of the archived metadata. It proves that the ledger has no
entries other than those of the archive.

Invariants:

1. No client takes an unfinished ledger for a complete one. bkctl rejects it (`reject_unfinished_import`), and
   for other clients, a missing entry of a closed ledger is an error. If a bookie keeps the entries of an
   earlier ledger with that id, the metadata also has a random password until they are replaced.
2. An import that fails deletes the unfinished ledger that it has created. That of a killed import is
   completed by the next one. Releases up to 0.8.0 have left it open, or a recovery has closed it too early.
3. A ledger without the marker only receives the entries that it lacks. It is "there already" only if its
   bookies have returned all of them.
"""

import asyncio
import hashlib
import secrets
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, nullcontext, suppress
from dataclasses import astuple, dataclass, field, replace
from functools import cached_property, partial
from math import inf
from typing import TYPE_CHECKING, BinaryIO, Literal

from bkctl.client.reachability import probe_bookies
from bkctl.client.reader import FIRST_ENTRY_ID
from bkctl.client.replication import Replication, RequestedReplication
from bkctl.client.write.stalls import STALL_S_MIN, describe_blocked
from bkctl.errors import (
    BkctlError,
    BookiesUnreachableError,
    ConflictError,
    LedgerFencedError,
    MetadataStoreError,
    MetadataUnreachableError,
    NoSuchLedgerOnMetadataServerError,
    NotEnoughBookiesError,
)
from bkctl.formats import ledger_metadata
from bkctl.metadata.api import ITEMS_AT_ONCE
from bkctl.metadata.import_progress import ImportProgress
from bkctl.operations.files import FilePath
from bkctl.operations.ledgers.archive import ArchivedLedger, read_archive
from bkctl.operations.ledgers.archive_feed import LedgerFeed, read_feeds
from bkctl.operations.ledgers.create import check_placement
from bkctl.operations.ledgers.discard import discard_ledger
from bkctl.operations.ledgers.entry_loader import EntryLoader
from bkctl.operations.metadata.recording import without_undo
from bkctl.operations.progress import ProgressCallback, notify, report_step, warn
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.reader import ReplicaReader
from bkctl.runtime.tasks import ConcurrentMap, supervised
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import now_ms
from bkctl.types import IMPORTING_KEY, DigestType, LedgerId, LedgerMetadata, Segment, Versioned
from bkctl.wire.events import IdState

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper


ImportState = Literal["imported", "there already", "repaired", "failed", "can be imported"]
QuorumSizes = tuple[int | None, int | None, int | None]  # E, Qw and Qa; None keeps the archived value

_BYTES_AT_ONCE = 32 << 20  # of the ledgers that are imported concurrently, unless there are only two
_SHORT_DIGITS = 16  # of a marker that names a node, because the size of a listing is limited
_MARKER_PREFIX = b"closed:"  # without it, an import of 0.8.0 would take the closed ledger for a complete one


@dataclass(frozen=True, slots=True)
class ImportedLedger:
    """Reports the import of one ledger.

    Attributes:
        ledger_id: Its id in this cluster, or None if it has none.
        source_ledger_id: Its id in the archive.
        state: "imported"; "there already" if the bookies have returned its entries; "repaired" if they have
            received those that they lacked; "failed"; or "can be imported" after `check_ledger_archive`.
        entries: The number of its entries in the archive.
        payload_bytes: The total size of their payloads.
        error: Why the import failed, or None.
        snapshot: Whether the ledger was still open at its export, so that it may have had more entries later.
    """

    ledger_id: LedgerId | None
    source_ledger_id: LedgerId
    state: ImportState
    entries: int
    payload_bytes: int
    error: BkctlError | None
    snapshot: bool = False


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
        ledger_id,
        found.ledger_id,
        state,
        metadata.last_entry_id + 1,
        metadata.length,
        error,
        found.is_snapshot,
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
    feeds = read_feeds(read_archive(source))
    if (first := await anext(feeds, None)) is None:
        return LedgerImportResult(())
    records = _progress_of(client, first.source) if new_ids else None
    shared = _Shared(client, sizes, progress, records, dry_run=True)
    return await _ArchiveImport(shared, lambda _count, _detail: None).run(first, feeds)


@dataclass
class _Shared:
    """The options and the state that the ledgers of one import share.

    With `records`, each ledger gets a new id, and otherwise it keeps the archived one.
    """

    client: "BookKeeper"
    sizes: QuorumSizes
    progress: ProgressCallback | None
    records: ImportProgress | None
    dry_run: bool = False
    stored_s: float = -inf  # when bookies last confirmed entries
    unfinished: list[LedgerId] = field(default_factory=list)  # incomplete ledgers that were not deleted
    _marked: dict[bytes, LedgerId] | None = None
    _scanning: asyncio.Lock = field(default_factory=asyncio.Lock)

    @cached_property
    def reader(self) -> ReplicaReader:
        return ReplicaReader(partial(self.client.pool.channel, replication=True))

    async def raise_if_blocked(self) -> None:
        """Raise once an outage of the store has stalled the import, so that not each ledger waits anew."""
        store, loop = self.client.metadata.tree, asyncio.get_running_loop()
        while (blocked_s := min(store.outage.lasted_s, loop.time() - self.stored_s)) < STALL_S_MIN:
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
                    _marker_of(there): ledger_id
                    async for group in self.client.metadata.ledgers.scan(lambda _stray: None)
                    for ledger_id, there in group
                    if isinstance(there, LedgerMetadata) and IMPORTING_KEY in there.custom_metadata
                }
            return self._marked.get(marker)


def _marker_of(metadata: LedgerMetadata) -> bytes:
    return metadata.custom_metadata.get(IMPORTING_KEY, b"").removeprefix(_MARKER_PREFIX)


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

        def on_stored(count: int) -> None:
            self._shared.stored_s = asyncio.get_running_loop().time()
            self._update(len(self._outcomes), f"ledger {ledger_id}: {count_of(count, 'entry')}")

        try:
            for end in duplicates:
                await end.wait()
            async with supervised(feed.read):
                await target.run(feed.payloads(), on_stored)
                await feed.finish()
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
    """Imports one ledger, unless it has an `error` already."""

    def __init__(self, shared: _Shared, source: ArchivedLedger, turn: asyncio.Event | None) -> None:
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
        self._unfinished_id: LedgerId | None = None  # while the ledger has the marker
        self._ledger_id: LedgerId | None = None
        self._state: ImportState = "failed"
        self.error: BkctlError | None = None

    def outcome(self) -> ImportedLedger:
        return _outcome(self._source, self._ledger_id, self._state, self.error)

    async def run(self, payloads: AsyncIterable[list[bytes]], on_stored: Callable[[int], None]) -> None:
        """Import the ledger, or check in a dry run whether that would fail."""
        step = self._check if self._shared.dry_run else self._import
        try:
            if self.error is None:
                async with supervised(self._shared.raise_if_blocked):
                    self._state = await step(payloads, on_stored)
        except BkctlError as error:
            self.error = error
            await self.abandon()
        self.begun.set()

    async def abandon(self) -> None:
        """Delete the unfinished ledger if this import has created it, and otherwise report it."""
        if (ledger_id := self._unfinished_id) is None:
            return
        if self._is_creator and await discard_ledger(self._client, ledger_id, self._is_marked):
            self._ledger_id = None
        else:
            self._shared.unfinished.append(ledger_id)
        self._unfinished_id = None

    async def _check(
        self, payloads: AsyncIterable[list[bytes]], on_stored: Callable[[int], None]
    ) -> ImportState:
        if (found := await self._find_existing()) is None:
            with self._suggesting_new_ids():
                await check_placement(
                    self._client, self._replication(), self._custom_metadata(), self._progress, self._kept_id
                )
        elif not self._is_marked(found.value):
            await self._loader(found).load(payloads, on_stored)
        return "can be imported"

    async def _import(
        self, payloads: AsyncIterable[list[bytes]], on_stored: Callable[[int], None]
    ) -> ImportState:
        archived, found = self._source.metadata, await self._find_existing()
        await self._record_id()
        loader = self._loader(found := found or await self._create())
        self.begun.set()
        if not self._is_marked(found.value):
            await loader.load(payloads, on_stored)
            return "repaired" if loader.has_stored else "there already"
        self._unfinished_id = self._ledger_id
        if self._is_creator:
            await self._record_id()
        on_stored(0)
        await loader.update(self._begun)
        await loader.load(payloads, on_stored)
        await loader.update(
            lambda there: replace(
                there,
                password=archived.password or b"",
                ctime_ms=archived.ctime_ms,
                custom_metadata=archived.custom_metadata,
            )
        )
        self._unfinished_id = None
        return "imported"

    def _loader(self, found: Versioned[LedgerMetadata]) -> EntryLoader:
        assert self._ledger_id is not None
        shared, archived = self._shared, self._source.metadata
        reader = None if self._is_creator else shared.reader
        return EntryLoader(self._client, self._ledger_id, found, archived, reader, dry_run=shared.dry_run)

    def _begun(self, metadata: LedgerMetadata) -> LedgerMetadata:
        """Return the metadata as it is while the entries are stored."""
        archived = self._source.metadata
        marked = replace(metadata, custom_metadata=self._custom_metadata())
        return replace(
            marked, state=archived.state, last_entry_id=archived.last_entry_id, length=archived.length
        )

    def _custom_metadata(self) -> dict[str, bytes]:
        return {**self._source.metadata.custom_metadata, IMPORTING_KEY: _MARKER_PREFIX + self._marker}

    # -- existing ledgers --------------------------------------------------------------------------

    def _is_marked(self, there: LedgerMetadata) -> bool:
        return _marker_of(there) in (self._marker, self._digest)

    async def _find_existing(self) -> Versioned[LedgerMetadata] | None:
        """Return the archived ledger or an import of it, or None if one must be created.

        Raises ConflictError if it does not have the requested sizes, or another ledger has the wanted id.
        """
        source = self._source
        ledger_id = source.ledger_id if self._records is None else await self._recorded_id(self._records)
        if ledger_id is None:
            return None
        try:
            found = await self._client.metadata.ledgers.read(ledger_id)
        except NoSuchLedgerOnMetadataServerError:
            return None
        there = found.value
        is_copy = IMPORTING_KEY not in there.custom_metadata and source.is_copy_of(there)
        if self._is_marked(there) or (is_copy and source.has_end_of(there)):
            self._ledger_id = ledger_id
            self._require_sizes(there)
            return found
        if self._records is not None:
            return None
        self._ledger_id = ledger_id
        if is_copy and source.is_snapshot:
            raise ConflictError(
                f"ledger {ledger_id} exists, and the archive has only a snapshot of it; use --new-ids"
            )
        raise ConflictError(f"another ledger has the id {ledger_id}; use --new-ids")

    def _require_sizes(self, there: LedgerMetadata) -> None:
        sizes = _sizes_of(there)
        pairs = zip(self._shared.sizes, astuple(sizes), strict=True)
        if any(wanted not in (None, size) for wanted, size in pairs):
            is_own = self._records is not None or self._is_marked(there)
            remedy = "delete it first" if is_own else "use --new-ids for a copy with other sizes"
            raise ConflictError(
                f"ledger {self._ledger_id} exists with -E {sizes.ensemble_size} -Q {sizes.write_quorum_size}"
                f" -A {sizes.ack_quorum_size}, which an import cannot change; {remedy}"
            )

    async def _recorded_id(self, records: ImportProgress) -> LedgerId | None:
        """Return the new id that an earlier attempt has given to the ledger, if any."""
        if (record := await records.find(self._marker)) is None:
            return None
        if record.ledger_id is not None:
            return record.ledger_id
        # The attempt has ended during the creation, so only the marker identifies its ledger.
        return await self._shared.find_marked(self._marker)

    async def _record_id(self) -> None:
        if self._records is not None:
            await self._records.record(self._marker, self._ledger_id)

    # -- new ledgers -------------------------------------------------------------------------------

    def _replication(self) -> RequestedReplication:
        return RequestedReplication(*self._shared.sizes, _sizes_of(self._source.metadata))

    @contextmanager
    def _suggesting_new_ids(self) -> Iterator[None]:
        try:
            yield
        except (ConflictError, LedgerFencedError) as error:
            if self._records is not None:
                raise
            raise type(error)(f"{error} (--new-ids imports the ledger with a new id)") from error

    async def _create(self) -> Versioned[LedgerMetadata]:
        ledgers, ledger_id = self._client.metadata.ledgers, self._kept_id
        with (
            nullcontext() if ledger_id is None else ledgers.recreating(ledger_id),
            self._suggesting_new_ids(),
        ):
            try:
                metadata = await self._place(await self._choose_sizes())
            except NotEnoughBookiesError:  # nothing was created, so the next import need not search for it
                if self._records is not None:
                    await self._records.forget(self._marker)
                raise
            if ledger_id is None and self._turn is not None:  # new ids are requested in the archive's order
                await self._turn.wait()
            self.begun.set()
            self._ledger_id, created = await ledgers.create(
                metadata,
                ledger_id,
                creator_token=secrets.randbits(62) + 1,
                timeout_ms=self._client.settings.store_patience_ms,
            )
        self._is_creator = True
        return created

    async def _choose_sizes(self) -> Replication:
        requested, archived_size = self._replication(), self._source.metadata.ensemble_size
        chosen = await requested.choose(self._client.metadata.registration)
        sizes, name = chosen.sizes, f"ledger {self._source.ledger_id}"
        if chosen.shortfall:
            warn(self._progress, f"{name}: {chosen.shortfall}")
        elif requested.ensemble is None and sizes.ensemble_size < archived_size:
            notify(
                self._progress,
                f"the cluster has fewer than {archived_size} bookies, so the ensemble size of"
                f" {name} is {sizes.ensemble_size}",
            )
        return sizes

    async def _place(self, sizes: Replication) -> LedgerMetadata:
        """Return the metadata of the new ledger, after its bookies have deleted an earlier one."""
        archived, custom = self._source.metadata, self._custom_metadata()
        quorums, password = RoundRobinSchedule(*astuple(sizes)), archived.password or b""
        if self._kept_id is None:
            ensemble = await self._client._choose_ensemble(quorums, custom)
        else:
            plan = await self._client.reused_ids.prepare(self._kept_id, quorums, custom)
            ensemble = plan.ensemble
            if not {*ensemble}.isdisjoint(plan.bookies(IdState.STORED)):
                password = secrets.token_hex().encode()
        metadata = LedgerMetadata(
            ensemble_size=sizes.ensemble_size,
            write_quorum_size=sizes.write_quorum_size,
            ack_quorum_size=sizes.ack_quorum_size,
            segments=(Segment(FIRST_ENTRY_ID, ensemble),),
            digest_type=archived.digest_type or DigestType.CRC32C,
            password=password,
            ctime_ms=now_ms(),
        )
        return self._begun(metadata)


def _sizes_of(metadata: LedgerMetadata) -> Replication:
    return Replication(metadata.ensemble_size, metadata.write_quorum_size, metadata.ack_quorum_size)
