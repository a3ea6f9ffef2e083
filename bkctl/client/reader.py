"""The handle for reading a ledger; the asyncio driver of `quorum.reads` and `quorum.lac`.

A range of entries is split into batches that each lie within one segment, and `RangeReader` reads each batch
from the bookies. `ReadAhead` limits their size, and `ReadDispatcher` provides faster paths for single
entries.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import groupby
from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple, Self, cast

from bkctl.client.arguments import INT, NON_NEGATIVE_INT, WAIT, whole_limit
from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.read.long_poll import LongPoll
from bkctl.client.read.ranges import RangeReader
from bkctl.client.read.read_ahead import ReadAhead
from bkctl.client.read.tail import Tail, TailPosition
from bkctl.client.settings import ClientSettings
from bkctl.client.statistics import ClientCounters, count_error
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    ClientClosedError,
    DataUnknownError,
    EntryGivenUpError,
    IncorrectParameterError,
    MetadataStoreError,
    NoSuchLedgerOnMetadataServerError,
    ReadError,
    RequestTimeoutError,
    TooManyRequestsError,
    UnauthorizedAccessError,
    UnconfirmedEndError,
    given_up_error,
)
from bkctl.formats.entry import Digester, read_header
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.loss_record import KEY as LOSS_RECORD_KEY
from bkctl.formats.loss_record import LossRecord
from bkctl.metadata.ledgers import LedgerManager
from bkctl.quorum.lac import NEGATIVE, Coverage, LacCoverage, lac_of_response
from bkctl.quorum.reads import Entry, SegmentRead, changed_ensemble, entry_ids_between
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.quorum.spans import Extent, ReadLimits
from bkctl.runtime import running_time
from bkctl.runtime.advice import Command
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.ending import twin, when_dropped
from bkctl.runtime.tasks import ConcurrentMap
from bkctl.types import (
    IMPORTING_KEY,
    INVALID_ENTRY_ID,
    BookieId,
    BookieIndex,
    EntryId,
    LedgerId,
    LedgerMetadata,
    MetadataState,
    Versioned,
)

if TYPE_CHECKING:
    from bkctl.client.read.dispatcher import ReadDispatcher

FIRST_ENTRY_ID = EntryId(0)
FIRST_BATCH_ENTRIES = 16  # `read` requests this many at once until the size of the entries is known
POLL_TIMEOUT_MS = 2_000  # of each long poll while tailing a ledger
CONFIRMATION_MS = 3_000  # three times the default interval of a writer's explicit LACs
_RECHECK_S, _RECHECK_S_MAX = 0.005, 0.25  # of the LAC, while `read_end` waits
_RETRY_S = 1  # of a follower during an outage
_POLLED_BOOKIE_WAIT_S = 0.1  # after this time, the idle writer of a stream informs the other bookies too
_OUTAGE = (
    BookieHandleNotAvailableError,
    DataUnknownError,
    ReadError,
    RequestTimeoutError,
    TooManyRequestsError,
)

log = logging.getLogger(__name__)


class PollResult(NamedTuple):
    """The result of `LedgerReader.poll`.

    Attributes:
        last_add_confirmed: The reader's last add confirmed, which may have advanced even without an entry.
        entry: The requested entry, or None if it was not received.
    """

    last_add_confirmed: EntryId
    entry: Entry | None


class LedgerReader:
    """A read handle, returned by `BookKeeper.open_ledger` or `BookKeeper.open_ledger_no_recovery`.

    Every entry is verified against its digest, and another replica is tried if one fails. While the ledger is
    not closed, the reader watches its metadata and returns only confirmed entries. Use it as an async context
    manager, or call `close`.

    Attributes:
        ledger_id: The id of the ledger.
        deleted: Whether the reader has observed the deletion of the ledger.
    """

    def __init__(
        self,
        ledger_id: LedgerId,
        metadata: Versioned[LedgerMetadata],
        digester: Digester,
        *,
        pool: BookiePool,
        ledgers: LedgerManager,
        chooser: BookieWatcher,
        settings: ClientSettings,
        counters: ClientCounters | None = None,
    ) -> None:
        self.ledger_id = ledger_id
        self._metadata = metadata
        self._digester = digester
        self._pool = pool
        self._ledgers = ledgers
        self._settings = settings
        self._meter = (counters or ClientCounters()).reads
        self._schedule = RoundRobinSchedule.of(metadata.value)
        self._lac = INVALID_ENTRY_ID
        self._last_stored = INVALID_ENTRY_ID  # the highest entry that a bookie has shown with its LAC
        self._snapshot_end: EntryId | None = None  # its value when every ack quorum had last responded
        self._entry_bytes = 0  # average size of recent entries, for sizing batches
        self._has_queried_lac = False
        self._in_outage = False  # whether a follower has logged that it waits
        self._refresh_failed = False  # whether entries may have moved unnoticed during a store outage
        self._segments = RangeReader(ledger_id, self._schedule, digester, pool, chooser, settings)
        self._dispatcher: ReadDispatcher | None = None  # refers to this reader, so `close` releases it
        self._given_up: EntrySet | None = None
        self._stopped = False
        self._changes: set[asyncio.Future[Any]] = set()  # completed when the metadata changes
        self._stop_following: list[Callable[[], object]] = []
        self._client: object = None  # keeps a dropped client open
        self.deleted = False
        self._apply_metadata()

    @property
    def metadata(self) -> LedgerMetadata:
        """The ledger's metadata as last read from the metadata store."""
        return self._metadata.value

    @property
    def closed(self) -> bool:
        """Whether the ledger is closed, so that its end is final. This is not the state of the reader."""
        return self.metadata.closed

    @property
    def last_add_confirmed(self) -> EntryId:
        """The last entry known to be readable, or -1. It is final if the ledger is closed.

        This does not contact the bookies; `read_last_add_confirmed` does.
        """
        return self._lac

    @property
    def length(self) -> int:
        """The total payload size in bytes if the ledger is closed, and 0 otherwise."""
        return self.metadata.length if self.closed else 0

    # -- metadata --------------------------------------------------------------------------------

    async def follow(self) -> None:
        """Start watching the ledger's metadata, until it is closed or deleted or this reader is closed.

        `BookKeeper.open_ledger_no_recovery` and `tail` call this automatically.
        """
        if not self.closed and not self._stop_following:
            inner = twin(self)
            unwatch = await self._ledgers.watch(self.ledger_id, inner._metadata_changed)
            self._stop_following += unwatch, when_dropped(self, inner._stop)
            if self._stopped:
                self._unfollow()

    def _metadata_changed(self, metadata: Versioned[LedgerMetadata] | None) -> None:
        if metadata is None:
            self.deleted = True
        elif metadata.version > self._metadata.version:
            self._metadata = metadata
            self._apply_metadata()
        else:
            return
        self._wake_polls()
        if self.closed or self.deleted:
            self._unfollow()

    async def _read_metadata(self) -> Versioned[LedgerMetadata]:
        retry = self._ledgers.retry_policy(self._settings.read_timeout_ms)
        return await retry.call(partial(self._ledgers.read, self.ledger_id))

    def _wake_polls(self) -> None:
        for change in self._changes:
            if not change.done():
                change.set_result(None)

    def _apply_metadata(self) -> None:
        if self._dispatcher is not None:
            self._dispatcher.update_metadata(self.metadata)
        if LOSS_RECORD_KEY in self.metadata.custom_metadata:
            self._given_up = LossRecord.of(self.metadata).entries
        if self.closed:
            self._lac = self.metadata.last_entry_id
        else:  # earlier segments were confirmed before the last segment started
            self._advance(EntryId(self.metadata.last_segment.first_entry_id - 1))

    def _advance(self, lac: EntryId) -> None:
        if not self.closed:
            self._lac = max(self._lac, lac)

    def _unfollow(self) -> None:
        while self._stop_following:
            self._stop_following.pop()()

    # -- entries ---------------------------------------------------------------------------------

    async def read(self, first: int, last: int) -> list[Entry]:
        """Read a range of confirmed entries.

        Args:
            first: The id of the first entry.
            last: The id of the last entry, inclusive.

        Returns:
            All entries of the range, in order. The result is never partial.

        Raises:
            IncorrectParameterError: The range does not satisfy `0 <= first <= last`.
            ReadError: `last` is beyond `last_add_confirmed`.
            EntryGivenUpError: An entry is unreadable, and `bkctl ledger accept-loss` has given it up.
            BookKeeperError: No replica of an entry could be read. The subclass gives the reason, such as
                `NoSuchEntryError`, `DigestMatchError` or `BookieHandleNotAvailableError`.
        """
        if type(first) is not int or type(last) is not int:
            first, last = _checked_range(first, last)
        if first == last and 0 <= first <= self._lac and self._dispatcher is not None:
            return [await self._dispatcher.read(first)]  # type: ignore[arg-type]
        self._require_confirmed(first, last)
        return await self.read_unconfirmed(first, last)

    def _require_confirmed(self, first: int, last: int) -> None:
        _checked_range(first, last)
        if last > self._lac:
            text = f"ledger {self.ledger_id}: entry {last} is not confirmed; the LAC is {self._lac}"
            if (why := LossRecord.of(self.metadata).explain_end(self._lac)) is not None:
                raise given_up_error(ReadError, f"{text}; {why}")
            raise ReadError(text)

    async def read_unconfirmed(self, first: int, last: int) -> list[Entry]:
        """Read a range of entries, even beyond the last add confirmed.

        An unconfirmed entry may be excluded from the ledger when it is closed or recovered. The errors are
        those of `read`, except that the range is not checked against `last_add_confirmed`.

        Args:
            first: The id of the first entry.
            last: The id of the last entry, inclusive.

        Returns:
            All entries of the range, in order.
        """
        first, last = _checked_range(first, last)
        if first == last and not self._stopped:
            if self._dispatcher is None:
                from bkctl.client.read.dispatcher import ReadDispatcher  # commands read only ranges

                inner = twin(self)
                when_dropped(self, inner._stop)
                self._dispatcher = ReadDispatcher(
                    self.metadata, self._segments, inner._advance, inner._finish_read, self._meter
                )
            return [await self._dispatcher.read(first)]
        if last - first < self._batch_entries and self._batch_end(first, last) == last:
            return self._digester.unpack(Entry, await self._read_batch(entry_ids_between(first, last)))
        found: list[Entry] = []
        async with aclosing(self._batches_of(first, last)) as batches:
            async for batch in batches:
                found += self._digester.unpack(Entry, batch)
        return found

    async def entries(
        self,
        first: int = FIRST_ENTRY_ID,
        last: int | None = None,
    ) -> AsyncGenerator[Entry]:
        """Iterate over a range of confirmed entries, with a read-ahead that is limited in bytes.

        Args:
            first: The id of the first entry.
            last: The id of the last entry, inclusive. By default, the iteration includes every acknowledged
                entry; see `read_end`. It is empty if `last` is less than `first`.

        Yields:
            The entries in order.

        Raises:
            UnconfirmedEndError: `last` is None, and acknowledged entries may follow those that were returned.
            BookKeeperError: The range is not confirmed, or an entry cannot be read; see `read`.
        """
        async with aclosing(self.batches(first, last)) as batches:
            async for batch in batches:
                for entry in batch:
                    yield entry

    async def batches(
        self, first: int = FIRST_ENTRY_ID, last: int | None = None
    ) -> AsyncGenerator[list[Entry]]:
        """Iterate over the same entries as `entries` in batches, which is faster than one by one.

        Args:
            first: The id of the first entry.
            last: The id of the last entry; see `entries`.

        Yields:
            Non-empty lists of consecutive entries, in order.

        Raises:
            BookKeeperError: The range is not confirmed, or an entry cannot be read; see `read`.
        """
        async with aclosing(self._confirmed_batches(first, last)) as batches:
            async for batch in batches:
                yield self._digester.unpack(Entry, batch)

    async def payloads(
        self, first: int = FIRST_ENTRY_ID, last: int | None = None
    ) -> AsyncGenerator[list[bytes]]:
        """Iterate over only the payloads of the same batches as `batches`, which is the fastest way to read.

        Args:
            first: The id of the first entry.
            last: The id of the last entry; see `entries`.

        Yields:
            Non-empty lists with the payloads of consecutive entries, in order.

        Raises:
            BookKeeperError: The range is not confirmed, or an entry cannot be read; see `read`.
        """
        async with aclosing(self._confirmed_batches(first, last)) as batches:
            async for batch in batches:
                yield self._digester.payloads(batch)

    def _confirmed_batches(self, first: int, last: int | None) -> AsyncGenerator[Sequence[bytes]]:
        if (
            last is None
            and (self._snapshot_end is None or self._snapshot_end > self._lac)
            and not self.closed
        ):
            return self._batches_to_end(INT("first", first))
        first, last = INT("first", first), self._lac if last is None else INT("last", last)
        if first <= last:
            self._require_confirmed(first, last)
        return self._batches_of(first, last)

    async def _batches_to_end(self, first: int) -> AsyncGenerator[Sequence[bytes]]:
        """Yield the entries up to `read_end`. The confirmed ones neither wait for it nor fail with it."""
        last = self._lac
        async with aclosing(self._confirmed_batches(first, last)) as batches:
            async for batch in batches:
                yield batch
        first = max(first, last + 1)
        if self._snapshot_end is not None and first > self._snapshot_end and not self.closed:
            return
        async with aclosing(self._confirmed_batches(first, await self.read_end())) as batches:
            async for batch in batches:
                yield batch

    async def _batches_of(
        self, first: int, last: int, previous: Extent | None = None
    ) -> AsyncGenerator[Sequence[bytes]]:
        """Yield the range as verified batches, and read ahead. `previous` describes the entries before it."""
        settings = self._settings
        if first <= last and not self._schedule.striped and not settings.parallel_reads:
            prefix = await self._read_prefix(first, min(last, first + settings.read_batch_entries - 1))
            first, previous = first + len(prefix), self._extent_of(prefix)
            yield prefix
            del prefix
        if first <= last:
            limits = ReadLimits(
                settings.read_batch_entries, settings.read_batch_bytes, settings.read_ahead_batches
            )
            ahead = ReadAhead(
                self.metadata, limits, self._read_batch, self._extent_of, batch_end=self._batch_end
            )
            async with aclosing(ahead.batches(range(first, last + 1), previous=previous)) as batches:
                async for batch in batches:
                    yield batch

    async def _read_prefix(self, first: int, last: int) -> Sequence[bytes]:
        """Read one or more entries from `first` on, in one round trip and within `read_batch_bytes`."""
        before, entry_ids = self.metadata, entry_ids_between(first, self._batch_end(first, last))
        began_ns = self._meter.now_ns()
        read = await self._segments.read_prefix(before.segment_at(entry_ids[0]).ensemble, entry_ids)
        return await self._check_batch(before, read, began_ns)

    def _extent_of(self, batch: Sequence[bytes]) -> Extent:
        last = read_header(batch[-1])
        return Extent(last.entry_id, last.length, len(batch), self._digester.payload_bytes(batch))

    @property
    def _batch_entries(self) -> int:
        """The number of entries per batch, based on the size of recent entries."""
        if not self._entry_bytes:
            return FIRST_BATCH_ENTRIES
        fitting = max(1, self._settings.read_batch_bytes // self._entry_bytes)
        return min(fitting, self._settings.read_batch_entries)

    def _batch_end(self, first: int, end: int) -> EntryId:
        """Return the last of first..end that may share a batch with `first`. No batch spans segments."""
        if self._given_up and (lost := self._given_up.within(first, end)) and lost.first > first:
            end = lost.first - 1  # so the caller gets the entries before the error
        for segment in self.metadata.segments:
            if first < segment.first_entry_id <= end:
                return EntryId(segment.first_entry_id - 1)
        return EntryId(end)

    async def _read_batch(self, ids: Sequence[int]) -> Sequence[bytes]:
        """Read entries of one segment. The ids must be ascending."""
        before, entry_ids = self.metadata, cast("Sequence[EntryId]", ids)
        began_ns = self._meter.now_ns()
        read = await self._segments.read(before.segment_at(entry_ids[0]).ensemble, entry_ids)
        return await self._check_batch(before, read, began_ns)

    async def _finish_read(self, before: LedgerMetadata, read: SegmentRead, began_ns: int) -> list[Entry]:
        is_final = len(read.entry_ids) == 1  # the dispatcher retries each entry of a failed group
        return self._digester.unpack(
            Entry, await self._check_batch(before, read, began_ns, is_final=is_final)
        )

    async def _check_batch(
        self, before: LedgerMetadata, read: SegmentRead, began_ns: int, *, is_final: bool = True
    ) -> Sequence[bytes]:
        """Return the entries of a read, which is retried if its ensemble has changed since `before`."""
        entry_ids = read.entry_ids
        first, last = entry_ids[0], entry_ids[-1]
        # An unconfirmed entry may not exist yet. A confirmed one must, but may have moved to other bookies.
        if read.error is not None and not (isinstance(read.error, NEGATIVE) and last > self._lac):
            ensemble = await self._moved(before, first, last)
            if self.metadata.segment_at(first) != self.metadata.segment_at(last):  # the segment was split
                parts = [list(part) for _, part in groupby(entry_ids, self.metadata.segment_at)]
                return [entry for part in parts for entry in await self._read_batch(part)]
            if ensemble is not None:
                log.info(
                    "ledger %d: entries %d to %d have moved to other bookies", self.ledger_id, first, last
                )
                read = await self._segments.read(ensemble, entry_ids)
        if read.error is not None:
            if is_final:
                count_error(self._meter, self._explained(read.error, read.failed_entry_id))
            raise self._explained(read.error, read.failed_entry_id)
        size = self._digester.payload_bytes(read.verified())
        self._meter.record(began_ns, len(read.entry_ids), size)
        self._entry_bytes = max(1, size // len(entry_ids))
        self._advance(read.last_add_confirmed)
        return read.verified()

    def _explained(self, error: BookKeeperError, entry_id: int) -> BookKeeperError:
        """Return a new error, because raising the one that the read holds would create a reference cycle."""
        if self._given_up and entry_id in self._given_up:
            why = LossRecord.of(self.metadata).explain(entry_id)
            return given_up_error(type(error), f"ledger {self.ledger_id}: {why}")
        return type(error)(*error.args)

    async def _moved(
        self, before: LedgerMetadata, first: EntryId, last: EntryId
    ) -> tuple[BookieId, ...] | None:
        """Return the new ensemble of the entries first..last if it differs from `before`, or None.

        This reads the metadata again, because that of a closed ledger is not watched.
        """
        try:
            self._metadata_changed(await self._read_metadata())
            self._refresh_failed = False
        except NoSuchLedgerOnMetadataServerError:
            self._metadata_changed(None)
        except MetadataStoreError as error:
            self._refresh_failed = True
            log.info("ledger %d: cannot refresh its metadata: %s", self.ledger_id, error)
        return changed_ensemble(before, self.metadata, first, last)

    # -- last add confirmed ----------------------------------------------------------------------

    async def read_last_add_confirmed(self) -> EntryId:
        """Read the last add confirmed from the bookies, and update `last_add_confirmed`.

        The call waits until every possible ack quorum includes a bookie that has responded. For a closed
        ledger, it returns the last entry without contacting the bookies.

        Returns:
            The last add confirmed, or -1 if no entry is known to be confirmed.

        Raises:
            ReadError: Too few bookies reported their last add confirmed.
            RequestTimeoutError: Too few bookies responded in time.
            UnauthorizedAccessError: A bookie denied access.
        """
        if self.closed:
            return self._lac
        coverage = await self._query_lac()
        if coverage.state is not Coverage.COVERED:
            raise self._lac_failure(coverage.error)
        self._advance(coverage.last_add_confirmed)
        return self._lac

    async def read_end(self, wait_ms: float = CONFIRMATION_MS) -> EntryId:
        """Return the last entry of a snapshot that leaves out no acknowledged entry.

        The snapshot has every entry that was acknowledged before this reader was opened, or before its latest
        `read_last_add_confirmed`. If bookies store entries after the last add confirmed, the call waits until
        their writer confirms them or the ledger is closed. It neither fences nor disturbs the writer.

        Args:
            wait_ms: How long the last add confirmed may stay the same meanwhile, in milliseconds.

        Returns:
            The updated `last_add_confirmed`.

        Raises:
            UnconfirmedEndError: The entries stay unconfirmed. `BookKeeper.open_ledger` recovers them.
            BookKeeperError: Too few bookies responded; see `read_last_add_confirmed`.
        """
        wait_s = left_s = WAIT("wait_ms", wait_ms) / 1000
        unconfirmed = await self._unconfirmed_ids()
        backoff, clock = Backoff(_RECHECK_S, _RECHECK_S_MAX), asyncio.get_running_loop().time
        while not self.closed and self._lac + 1 in unconfirmed:
            before, delay_s = self._lac, min(left_s, backoff.take())
            await asyncio.sleep(delay_s)
            asked_s = clock()
            await self.read_last_add_confirmed()
            # A slow response is older than it seems, so it uses up no more of the wait than a delay does.
            spent_s = delay_s + min(clock() - asked_s, _RECHECK_S_MAX)
            if self._lac > before:
                left_s = wait_s
            elif (left_s := left_s - spent_s) <= 0:
                await self._reject_unconfirmed(unconfirmed[-1])
                break
        return self._lac

    async def _unconfirmed_ids(self) -> range:
        """Return the entries of the snapshot after the LAC. Any of them may have been acknowledged."""
        if self._snapshot_end is None:
            await self.read_last_add_confirmed()
        if self.closed or self._snapshot_end is None:
            return range(0)
        return range(self._lac + 1, self._snapshot_end + 1)

    async def _reject_unconfirmed(self, last: int) -> None:
        """Raise UnconfirmedEndError, unless it turns out that the LAC is the last acknowledged entry."""
        ledger_id, first = self.ledger_id, self._lac + 1
        self._metadata_changed(await self._read_metadata())  # a closed reader has no watch
        if self.closed or self._lac >= last:
            return
        ensemble = self.metadata.last_segment.ensemble
        read = await self._segments.read(ensemble, entry_ids_between(self._lac + 1, self._lac + 1))
        if isinstance(read.error, NEGATIVE):  # a writer acknowledges its entries in order
            return
        entries = f"entry {last}" if first == last else f"entries {first} to {last}"
        recover = Command("ledger recover", ledger_id)
        if self.metadata.state is MetadataState.IN_RECOVERY:
            why = f"its recovery has not finished; finish it with '{recover}'"
        else:
            why = f"its writer has not confirmed that; if the writer has ended, run '{recover}'"
        raise UnconfirmedEndError(f"ledger {ledger_id} may also have acknowledged {entries}, but {why}")

    async def _query_lac(self) -> LacCoverage:
        """Collect responses until they cover every ack quorum.

        The first query also waits briefly for the one bookie to which an idle writer sends its LAC.
        Otherwise, a new reader could see fewer entries than an earlier one.
        """
        coverage = LacCoverage(self._schedule)
        is_first, self._has_queried_lac = not self._has_queried_lac, True
        with suppress(TimeoutError):
            async with running_time.timeout(None) as limit, aclosing(self._lac_responses()) as responses:
                async for index, lac in responses:
                    if isinstance(lac, BookKeeperError):
                        coverage.failed(index, lac)
                    else:
                        coverage.record_response(index, lac)
                    if coverage.state is Coverage.PENDING:
                        continue
                    if not (is_first and coverage.lacks_polled_bookie):
                        break
                    if limit.when() is None:
                        channel = self._pool.channel(self.metadata.last_segment.ensemble[index])
                        limit.reschedule(asyncio.get_running_loop().time() + lac_wait_s(channel.round_trip_s))
        if coverage.state is Coverage.COVERED:
            self._snapshot_end = self._last_stored
        return coverage

    async def _await_lower_bound(self) -> None:
        """Read the last add confirmed from the bookies that respond, and wait if none does."""
        while not self.closed and not self.deleted:
            coverage = await self._query_lac()
            if coverage.has_lower_bound:
                self._advance(coverage.last_add_confirmed)
                break
            if not self._is_outage(coverage.error):
                raise self._lac_failure(coverage.error)
            await self._back_off(coverage.error)
        self._in_outage = False

    def _is_outage(self, error: BookKeeperError | None) -> bool:
        """Return whether a follower waits after `error`."""
        if isinstance(error, EntryGivenUpError):
            return False
        return isinstance(error, _OUTAGE) or (isinstance(error, NEGATIVE) and self._refresh_failed)

    async def _back_off(self, error: BookKeeperError | None) -> None:
        """Wait before a follower tries again during an outage."""
        level = logging.INFO if self._in_outage else logging.WARNING
        log.log(level, "ledger %d: waiting for its bookies: %s", self.ledger_id, error)
        self._in_outage = True
        if not self._stopped:
            change = asyncio.get_running_loop().create_future()
            self._changes.add(change)
            try:
                await asyncio.wait([change], timeout=_RETRY_S)
            finally:
                self._changes.discard(change)
        if self._stopped:
            raise self._closed_error()

    async def try_read_last_add_confirmed(self) -> EntryId:
        """Read the last add confirmed without waiting for a quorum of responses.

        The call returns as soon as one bookie reports a higher value, and succeeds if any bookie responds.
        The result may therefore be lower than that of `read_last_add_confirmed`.

        Returns:
            The updated `last_add_confirmed`.

        Raises:
            ReadError: All bookies failed.
            RequestTimeoutError: All bookies failed, the last one with a timeout.
            UnauthorizedAccessError: All bookies failed, the last one by denying access.
        """
        if self.closed:
            return self._lac
        responded, failure = False, None
        async with aclosing(self._lac_responses()) as responses:
            async for _index, lac in responses:
                if not isinstance(lac, BookKeeperError):
                    if lac > self._lac:
                        self._advance(lac)
                        return self._lac
                    responded = True
                elif isinstance(lac, NEGATIVE):
                    responded = True
                else:
                    failure = lac
        if not responded:
            raise self._lac_failure(failure)
        return self._lac

    async def _lac_responses(self) -> AsyncGenerator[tuple[BookieIndex, EntryId | BookKeeperError]]:
        """Yield the LAC or error of each bookie in the last ensemble, in the order of their responses."""
        ensemble = self.metadata.last_segment.ensemble

        async def request(index: int) -> tuple[BookieIndex, EntryId | BookKeeperError]:
            try:
                packet, last = await self._pool.channel(ensemble[index]).read_lac(self.ledger_id)
                lac = lac_of_response(self._digester, self.ledger_id, packet, last)
            except BookKeeperError as error:
                return BookieIndex(index), error
            if last:
                self._last_stored = max(self._last_stored, EntryId(read_header(last).entry_id))
            return BookieIndex(index), lac

        async with ConcurrentMap(request, range(len(ensemble)), len(ensemble), ordered=False) as responses:
            async for response in responses:
                yield response

    async def poll(self, entry_id: int, timeout_ms: int) -> PollResult:
        """Wait until an entry is confirmed, using a long poll.

        The call may return early without the entry, when the last add confirmed advances or the metadata
        changes, and it returns at once if the ledger is closed or deleted. `tail` wraps it in a loop.

        Args:
            entry_id: The entry to wait for.
            timeout_ms: The longest time to wait, in milliseconds.

        Returns:
            The current last add confirmed, and the entry if it was received.

        Raises:
            IncorrectParameterError: `entry_id` is negative.
            ReadError: No bookie reported its last add confirmed.
            RequestTimeoutError: No bookie responded. An entry that is not confirmed within `timeout_ms` is
                not an error.
            UnauthorizedAccessError: A bookie denied access.
            ClientClosedError: The reader is closed.
        """
        if self._stopped:
            raise self._closed_error()
        if type(entry_id) is not int or type(timeout_ms) is not int or entry_id < 0 or timeout_ms < 0:
            entry_id = NON_NEGATIVE_INT("entry_id", entry_id)
            timeout_ms = whole_limit(WAIT("timeout_ms", timeout_ms))
        if entry_id <= self._lac:
            return PollResult(self._lac, (await self.read(entry_id, entry_id))[0])
        if self.closed or self.deleted:
            return PollResult(self._lac, None)
        ensemble = self.metadata.last_segment.ensemble
        poll = LongPoll(
            self._pool,
            self._digester,
            self._schedule,
            ensemble,
            self.ledger_id,
            EntryId(entry_id),
            timeout_ms,
        )
        self._changes.add(poll.over)
        try:
            await poll.over
        finally:
            self._changes.discard(poll.over)
            poll.stop()
        if self._stopped:
            raise self._closed_error()
        self._advance(poll.lac)
        if poll.error is not None:
            raise self._lac_failure(poll.error)
        if poll.entry is None or entry_id > self._lac:
            return PollResult(self._lac, None)
        self._meter.count += 1  # without a latency, because the poll has waited for the writer
        self._meter.bytes += len(poll.entry.payload)
        return PollResult(self._lac, poll.entry)

    def _lac_failure(self, cause: BookKeeperError | None) -> BookKeeperError:
        """Count a failed read of the last add confirmed, and return the error for the caller."""
        error = _read_failure(self.ledger_id, cause)
        count_error(self._meter, error)
        return error

    def tail(self, first: int = FIRST_ENTRY_ID) -> AsyncGenerator[Entry]:
        """Iterate over entries as they are confirmed, until the ledger is closed or deleted.

        It returns every entry that any bookie reports as confirmed. While bookies or the metadata store are
        unavailable, it waits without a limit of its own. After a cancelled or failed `anext`, the same
        iterator resumes at the next entry. The iterator raises those errors of `read` and `poll` that
        waiting cannot resolve, including `ClientClosedError` once this reader is closed, and
        `NoSuchLedgerOnMetadataServerError` if a deletion leaves confirmed entries unread.

        Args:
            first: The id of the first entry.

        Returns:
            An asynchronous iterator over the entries, in order.
        """
        return Tail(self._tail, first)

    async def _tail(self, position: TailPosition) -> AsyncGenerator[Entry]:
        async with aclosing(self._tail_batches(position.next_id)) as batches:
            async for batch in batches:
                for entry in batch:
                    if self._stopped:
                        raise self._closed_error()
                    position.next_id += 1
                    yield entry
        position.ended = True

    async def _tail_batches(self, next_id: int) -> AsyncGenerator[list[Entry]]:
        next_id = NON_NEGATIVE_INT("first", next_id)
        await self.follow()
        previous: Extent | None = None
        singly_until = next_id  # after a failed batch, single reads return the entries before the cause
        while not self.deleted and not (self.closed and next_id > self._lac):
            if self._stopped:
                raise self._closed_error()
            in_batches = singly_until <= next_id < self._lac
            try:
                if in_batches:
                    _checked_range(next_id, self._lac)
                    async with aclosing(self._batches_of(next_id, self._lac, previous)) as batches:
                        async for batch in batches:
                            if self._stopped:
                                raise self._closed_error()
                            next_id, previous = next_id + len(batch), self._extent_of(batch)
                            yield self._digester.unpack(Entry, batch)
                elif (entry := (await self.poll(next_id, POLL_TIMEOUT_MS)).entry) is not None:
                    next_id, previous = next_id + 1, Extent(next_id, entry.length, 1, len(entry.payload))
                    yield [entry]
                self._in_outage = False
            except BookKeeperError as error:
                if in_batches and self._is_outage(error):
                    singly_until = min(self._lac + 1, next_id + self._settings.read_batch_entries)
                elif self._is_outage(error):
                    await self._back_off(error)
                    singly_until = next_id + 1
                else:
                    raise
        if next_id <= self._lac:
            raise NoSuchLedgerOnMetadataServerError(
                f"ledger {self.ledger_id} was deleted before its entry {next_id} was read"
            )

    # -- closing ---------------------------------------------------------------------------------

    async def close(self) -> None:
        """Stop watching the metadata, and interrupt `tail` and `poll` with `ClientClosedError`.

        The ledger is not affected, and `read` continues to work.
        """
        self._stop()

    def _stop(self) -> None:
        self._stopped = True
        self._unfollow()
        self._wake_polls()
        if self._dispatcher is not None:
            self._dispatcher.release()
            self._dispatcher = None

    def _closed_error(self) -> ClientClosedError:
        return ClientClosedError(f"ledger {self.ledger_id}: the reader was closed")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


def lac_wait_s(round_trip_s: float) -> float:
    """Return how long a new reader waits for a further bookie's LAC, which may need a new connection."""
    return _POLLED_BOOKIE_WAIT_S + 2 * round_trip_s


def _checked_range(first: int, last: int) -> tuple[EntryId, EntryId]:
    if type(first) is not int or type(last) is not int:
        first, last = INT("first", first), INT("last", last)
    if not 0 <= first <= last:
        raise IncorrectParameterError(f"entries {first}..{last}: need 0 <= first <= last")
    return EntryId(first), EntryId(last)


def _read_failure(ledger_id: LedgerId, error: BookKeeperError | None) -> BookKeeperError:
    if isinstance(error, ClientClosedError | RequestTimeoutError | UnauthorizedAccessError):
        return error
    return ReadError(f"ledger {ledger_id}: too few bookies reported its last add confirmed: {error}")


def reject_unfinished_import(ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
    """Raise ReadError if an import has created the ledger and has not completed it."""
    if IMPORTING_KEY in metadata.custom_metadata:
        raise ReadError(
            f"ledger {ledger_id} may be incomplete, because its import has not finished; wait for "
            f"'{Command('ledger import')}', run it again, or delete the ledger"
        )
