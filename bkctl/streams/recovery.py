"""Takes over a stream by recovering its open log segments, and starts and completes new ones.

Source: upstream BKLogWriteHandler.
"""

import asyncio
import logging
from contextlib import suppress
from functools import partial

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.replication import ChosenReplication, Replication, RequestedReplication
from bkctl.client.writer import LedgerWriter
from bkctl.errors import (
    BkctlError,
    CorruptDataError,
    IncorrectParameterError,
    NoSuchLedgerOnMetadataServerError,
    NotEnoughBookiesError,
    NotFoundError,
    StreamTakenError,
)
from bkctl.formats.log_record import StoredRecord
from bkctl.formats.log_segment import LogSegment
from bkctl.metadata.api import SessionState
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.runtime.timestamps import now_ms
from bkctl.streams import transactions
from bkctl.streams.continuation import Continuation
from bkctl.streams.lock import WriterLock
from bkctl.streams.options import LedgerShape as LedgerShape  # a released name
from bkctl.streams.positions import last_record
from bkctl.streams.retention import Upkeep
from bkctl.streams.segments import complete_segment, sorted_segments
from bkctl.streams.store import StreamStore, stream_taken_error
from bkctl.streams.transactions import StreamVersions
from bkctl.types import DigestType, LedgerId

_ATTEMPTS = 5  # the previous writer may start another segment before it is fenced
_BOOKIES_POLL_S = 2.0

log = logging.getLogger(__name__)


class StreamLedgers:
    """Manages the ledgers and the metadata nodes of one stream on behalf of its writer."""

    def __init__(self, store: StreamStore, client: BookKeeper, name: str, shape: LedgerShape) -> None:
        self.name = name
        self.continuation: Continuation | None = None  # set once the writer is open
        self._store = store
        self._paths = store.paths(name)
        self._client = client
        self._shape = shape
        self._versions: StreamVersions
        self._segments: list[LogSegment] = []  # only the most recent segments
        self._allocated: LedgerWriter | None = None  # the ledger of the next segment
        self._unused: LedgerWriter | None = None  # the newest ledger, until `begin` returns it
        self._unrecorded: list[LedgerId] = []  # unused ledgers that no later writer may find
        self._replication: ChosenReplication | None = None  # that of the newest ledger

    @property
    def max_txid(self) -> int:
        return self._versions.max_txid.value

    @property
    def store_is_connected(self) -> bool:
        return self._store.tree.session_state is SessionState.CONNECTED

    @property
    def newest(self) -> LogSegment | None:
        return self._segments[-1] if self._segments else None

    # -- taking over ---------------------------------------------------------------------------------

    async def take_over(self, lock: WriterLock, *, accept_lost: bool = False) -> None:
        """Fence the previous writer, and complete the segments that it left open.

        A segment whose ledger was deleted is completed only with `accept_lost`. DistributedLog's Java writers
        delete an empty ledger before its node and may crash in between, but the ledger may also have had
        records.

        Raises:
            StreamTakenError: Another writer is taking over concurrently.
            BkctlError: A ledger could not be recovered.
        """
        for attempt in range(1, _ATTEMPTS + 1):
            try:
                self._versions = await self._store.versions(self.name)
                await self._commit(transactions.claim(self._paths, self._versions))
                await self._complete_all(accept_lost=accept_lost)
                return
            except StreamTakenError:
                if attempt == _ATTEMPTS:
                    raise
                await lock.check()

    async def _complete_all(self, *, accept_lost: bool) -> None:
        first = self._versions.highest.value - 1
        nodes = await self._store.nodes(self.name, first)
        if any(not node.segment.completed and node.segment.number < first for node in nodes):
            nodes = await self._store.nodes(self.name)
        self._segments = sorted_segments(node.segment for node in nodes)
        names = {node.segment.number: node.name for node in nodes}
        for place, segment in enumerate(self._segments):
            if not segment.completed:
                await self._recover(place, names[segment.number], accept_lost=accept_lost)

    async def _recover(self, place: int, node_name: str, *, accept_lost: bool = False) -> None:
        """Recover the ledger of the open segment at `place` in `_segments`, and complete the segment."""
        segment = self._segments[place]
        last = None
        try:
            async with await self._client.open_ledger(segment.ledger_id, self._shape.password) as reader:
                last = await last_record(reader, segment)
        except NoSuchLedgerOnMetadataServerError as error:
            if not accept_lost:
                raise CorruptDataError(
                    f"stream {self.name}: ledger {segment.ledger_id} of segment {segment.number} was "
                    "deleted; restore it with `bkctl undo`, or write with --accept-lost"
                ) from error
        done = complete_segment(segment, last, self._segments, now_ms())
        change = transactions.complete(self._paths, self._versions, node_name, done)
        await self._commit(change)
        self._segments[place] = done
        log.info("stream %s: segment %d was left open and has been completed", self.name, segment.number)

    async def _commit(self, change: transactions.Change) -> None:
        """Execute a transaction. A continuing writer waits for its result, on which all later ones rest."""
        commit = partial(self._store.commit, self.name, change)
        try:
            self._versions = await commit()
        except STORE_UNAVAILABLE as error:
            if self.continuation is None or not self.continuation.tolerates(error):
                raise
            self._versions = await self.continuation.retry(partial(commit, unsure=True))

    # -- continuing after a failure ------------------------------------------------------------------

    async def recover_own(self, lock: WriterLock) -> None:
        """Complete this writer's open segment, if it has one. A failed call may be repeated.

        Unlike `take_over`, this adopts no version and no segment from the store. It therefore cannot fence a
        successor, and also notices one that has already left.

        Raises:
            StreamTakenError: Another writer has opened the stream, or holds its lock.
            BkctlError: The ledger could not be recovered.
        """
        await self._require_unchanged()
        await lock.check()
        if (segment := self.newest) is not None and not segment.completed:
            try:
                await self._recover(-1, segment.name)
            except CorruptDataError:
                await self._require_unchanged()  # a successor may have deleted the ledger meanwhile
                raise

    async def _require_unchanged(self) -> None:
        if await self._store.versions(self.name) != self._versions:
            raise stream_taken_error(self.name)
        if (segment := self.newest) is not None and not segment.completed:
            # A Java writer deletes an empty segment without changing a version.
            exists = partial(self._store.tree.exists, self._paths.segment(segment.name))
            if await self._store.call(exists) is None:
                raise stream_taken_error(self.name)

    async def allocate_reachable(self) -> None:
        """Create the ledger for the next `begin`, and raise BookKeeperError unless its bookies respond.

        Bookies that were killed or cut off remain registered, and a segment on them would stay empty.
        """
        await self.allocate()
        assert self._allocated is not None
        ledger_id = self._allocated.ledger_id
        try:
            reader = await self._client.open_ledger_no_recovery(ledger_id, self._shape.password)
        except NoSuchLedgerOnMetadataServerError:
            await self._require_unchanged()  # a successor deletes the unused ledger
            raise
        await reader.close()

    # -- segments ------------------------------------------------------------------------------------

    async def allocate(self) -> None:
        """Create the ledger for the next `begin`. Raises NotEnoughBookiesError without any change."""
        self._allocated = await self._new_ledger()

    async def begin(self, first_txid: int, first_number: int) -> tuple[LogSegment, LedgerWriter]:
        """Start the next log segment. A stream's first segment gets the number `first_number`."""
        highest = self._versions.highest.value
        newest = self.newest
        if newest is not None and highest > newest.number:
            await self._fill(highest, newest)
        number = max(first_number, highest + 1, newest.number + 1 if newest else 0)
        writer, self._allocated = self._allocated or await self._new_ledger(), None
        segment = LogSegment(writer.ledger_id, number, first_txid)
        await self._commit(transactions.start(self._paths, self._versions, segment))
        self._segments = [*self._segments[-1:], segment]
        self._unused = None
        return segment, writer

    @property
    def has_shortfall(self) -> bool:
        """Whether the newest ledger has fewer bookies than usual, because of an outage."""
        return self._replication is not None and bool(self._replication.shortfall)

    async def wait_for_more_bookies(self) -> None:
        """Wait until a new ledger would have a larger ensemble than the newest one."""
        assert self._replication is not None
        while True:
            await asyncio.sleep(_BOOKIES_POLL_S)
            with suppress(BkctlError):  # the current segment does not need the metadata store
                chosen = await self._choose_replication()
                if chosen.sizes.ensemble_size > self._replication.sizes.ensemble_size:
                    return

    async def _choose_replication(self) -> ChosenReplication:
        shape = self._shape
        ensemble, write_quorum, ack_quorum = (
            shape.ensemble_size,
            shape.write_quorum_size,
            shape.ack_quorum_size,
        )
        if ensemble is not None and write_quorum is not None and ack_quorum is not None:
            return ChosenReplication(Replication(ensemble, write_quorum, ack_quorum))
        requested, store = RequestedReplication(ensemble, write_quorum, ack_quorum), self._client.metadata
        retry = store.ledgers.retry_policy(self._client.settings.store_patience_ms)
        if self._replication is None:
            return await retry.call(lambda: requested.choose(store.registration))
        previous = self._replication.sizes
        return await retry.call(lambda: requested.choose_next(store.registration, previous, self._can_place))

    async def _can_place(self, sizes: Replication) -> bool:
        try:
            await self._client.chooser.ensemble(sizes, {})
        except NotEnoughBookiesError, IncorrectParameterError:
            return False
        return True

    async def _new_ledger(self) -> LedgerWriter:
        self._allocated = None
        if self._unused is not None:  # of an attempt that has failed
            await self._unused.abort()
        chosen = await self._choose_replication()
        writer = await self._client.create_ledger(
            ensemble_size=chosen.sizes.ensemble_size,
            write_quorum_size=chosen.sizes.write_quorum_size,
            ack_quorum_size=chosen.sizes.ack_quorum_size,
            digest_type=DigestType.CRC32,
            password=self._shape.password,
        )
        if chosen.shortfall:
            log.warning("stream %s: %s, until other bookies return", self.name, chosen.shortfall)
        elif self.has_shortfall:
            log.warning("stream %s: full replication resumes with ledger %d", self.name, writer.ledger_id)
        self._replication = chosen
        self._unused = writer
        self._unrecorded.append(writer.ledger_id)
        await self._record_allocation(writer.ledger_id)
        self._unrecorded.remove(writer.ledger_id)
        with suppress(*STORE_UNAVAILABLE):  # the next segment or `release` tries again
            await self._delete_unrecorded()
        return writer

    async def _record_allocation(self, ledger_id: LedgerId | None) -> None:
        """Replace the allocated ledger. Success proves that no segment has started with the previous one."""
        previous = self._versions.allocation.value
        await self._commit(transactions.allocate(self._paths, self._versions, ledger_id))
        if previous is not None:
            self._unrecorded.append(previous)

    async def _delete_unrecorded(self) -> None:
        for ledger_id in self._unrecorded.copy():
            try:
                await self._client.delete_ledger(ledger_id)
            except NoSuchLedgerOnMetadataServerError:
                pass
            except STORE_UNAVAILABLE:
                raise
            except BkctlError as error:
                log.warning("stream %s: cannot delete its unused ledger %d: %s", self.name, ledger_id, error)
            self._unrecorded = [each for each in self._unrecorded if each != ledger_id]

    async def release(self) -> None:
        """Delete the ledgers that were created for a segment that never started."""
        if self._unused is not None:
            await self._unused.abort()
        if self._unused is not None or self._unrecorded:
            await self._store.clean_up(self._delete_unused)

    async def _delete_unused(self) -> None:
        if self._versions.allocation.value is not None:
            # Otherwise the segment has started after all, or the ledger is left to the stream's new owner.
            with suppress(StreamTakenError, NotFoundError):
                known, stored = self._versions, await self._store.versions(self.name)
                if (stored.allocation, stored.highest.value) == (known.allocation, known.highest.value):
                    self._versions = stored  # a cancelled completion may have changed the other versions
                await self._record_allocation(None)
        await self._delete_unrecorded()

    async def _fill(self, number: int, newest: LogSegment) -> None:
        """Recreate segment `number`, which a Java writer deleted because it was empty, as an empty one.

        DistributedLog would reuse the number, but readers that know it would then skip the new segment.
        """
        if number != newest.number + 1:
            raise CorruptDataError(
                f"stream {self.name}: its newest segment is {newest.number}, but {number} was written"
            )
        writer = await self._new_ledger()
        await writer.close()
        empty = LogSegment(writer.ledger_id, number, newest.last_txid)
        done = complete_segment(empty, None, self._segments, now_ms())
        ops, after = transactions.complete(self._paths, self._versions, None, done)
        release, after = transactions.allocate(self._paths, after, None)
        await self._commit(([*ops, *release], after))
        self._segments = [done]

    async def retain(self, hours: float) -> None:
        """Delete expired segments. A failure is only logged, because the next segment retries it."""
        try:
            for segment in await Upkeep(self._store, self._client, self.name).retain(hours):
                log.info("stream %s: deleted expired segment %d", self.name, segment.number)
        except BkctlError as error:
            log.warning("stream %s: cannot delete its expired segments: %s", self.name, error)

    async def complete(
        self, segment: LogSegment, writer: LedgerWriter, last: tuple[int, StoredRecord] | None
    ) -> None:
        """Close the ledger of the current segment and mark it completed. `last` is its last record."""
        await writer.close()
        done = complete_segment(segment, last, self._segments, now_ms())
        await self._commit(transactions.complete(self._paths, self._versions, segment.name, done))
        self._segments = [done]
