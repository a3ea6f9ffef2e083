"""A cluster without sockets, with in-memory metadata and scripted bookies."""

import asyncio
import operator
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import islice
from typing import Any

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import LedgerReader
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.handshake import NO_CREDENTIALS
from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    ClientClosedError,
    LedgerFencedError,
    NoSuchEntryError,
    NoSuchLedgerError,
    RequestTimeoutError,
)
from bkctl.formats.availability import Availability
from bkctl.formats.disk_parts import Capacity
from bkctl.formats.entry import read_header
from bkctl.formats.entry_batch import CONSECUTIVE, EntryBatch
from bkctl.formats.request_v2 import ADD_PREFIX, RECOVERY_ADD, frames_in, pack_records
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.store import MetadataStore
from bkctl.quorum.pending import entries_in
from bkctl.replicas.space import stored_bytes
from bkctl.runtime.deadlines import Deadlines
from bkctl.types import BookieId, EntryId, LedgerId
from bkctl.wire.events import Contents, IdState, LongPollResponse


class FakeBookie:
    """`silent`: answers nothing. `down`: connections fail. `refuse`: the answer to every add."""

    def __init__(self) -> None:
        self.ledgers: dict[int, dict[int, bytes]] = {}
        self.explicit_lacs: dict[int, bytes] = {}
        self.fenced: set[int] = set()
        self.forced: list[int] = []
        self.silent = False
        self.timeout_s: float | None = None  # after which a request fails if the bookie is silent
        self.add_delay_s = 0.0
        self.before_4_17 = False
        self.supports_patterns = True
        self.lists = True  # else it leaves such requests unanswered, as Java's DbLedgerStorage does
        self.contents = Contents.UNKNOWN  # as from a bookie that does not compare identities
        self.down = False
        self.refuse: BookKeeperError | None = None
        self.copy_limit_bytes: int | None = 1 << 40  # for all that it stores; None: it reports no space
        self.garbage_bytes = self.deleted_bytes = 0
        self.unread = 0  # bytes that the bookie does not take from its socket
        self.blocks: list[list[int]] = []  # entry ids of every block that arrived
        self.reads: list[list[int]] = []
        self.changed = asyncio.Event()

    @property
    def used_bytes(self) -> int:
        return sum(stored_bytes(len(each), sum(map(len, each.values()))) for each in self.ledgers.values())

    def add(self, ledger_id: int, flags: int, entry_id: int, body: bytes) -> BookKeeperError | None:
        if self.refuse is not None:
            return self.refuse
        if ledger_id in self.fenced and not flags & RECOVERY_ADD:
            return LedgerFencedError("fenced")
        self.ledgers.setdefault(ledger_id, {})[entry_id] = body
        self.changed.set()
        self.changed = asyncio.Event()
        return None

    def read(self, ledger_id: int, entry_id: int) -> bytes | BookKeeperError:
        entries = self.ledgers.get(ledger_id)
        if entries is None:
            return NoSuchLedgerError("no such ledger")
        if entry_id == -1:
            entry_id = max(entries, default=-1)
        return entries.get(entry_id, NoSuchEntryError("no such entry"))

    def lac(self, ledger_id: int) -> int:
        return max((read_header(body).lac for body in self.ledgers.get(ledger_id, {}).values()), default=-1)


def _ledger_of(frames: bytes, start: int) -> int:
    return int.from_bytes(frames[start + ADD_PREFIX.size : start + ADD_PREFIX.size + 8])


class FakeChannel:
    def __init__(self, bookie_id: BookieId, bookie: FakeBookie) -> None:
        self._bookie_id = bookie_id
        self._bookie = bookie
        self._sinks: dict[int, Any] = {}
        self._asking: list[asyncio.Future[None]] = []
        self._loop = asyncio.get_running_loop()

    def attach_writer(self, ledger_id: int, sink: Any, *_adds: Any) -> None:
        self.attach(ledger_id, sink)

    def attach(self, ledger_id: int, sink: Any) -> None:
        assert self._sinks.setdefault(ledger_id, sink) is sink

    def detach(self, ledger_id: int) -> None:
        self._sinks.pop(ledger_id, None)

    @property
    def outstanding_bytes(self) -> int:
        return self._bookie.unread

    is_congested = False

    def are_adds_delayed(self, _submitted_s: float, _timeout_s: float) -> bool:
        return False

    is_response_delayed = are_adds_delayed
    round_trip_s = 0.0

    def is_read_delayed(self, _sent_s: float, _timeout_s: float, _now_s: float) -> bool:
        return False

    def send_adds(self, ledger_id: int, block: bytes) -> None:
        flags = [int.from_bytes(block[start + 6 : start + 8]) for start, _ in frames_in(block)]
        adds = [(f, *entry) for f, entry in zip(flags, entries_in(block), strict=True)]
        self._send(ledger_id, adds)

    def send_adds_of(self, ledger_ids: Sequence[int], frames: bytes) -> None:
        """One block for each ledger, however they came."""
        for ledger_id in ledger_ids:
            mine = [
                frames[start:end]
                for start, end in frames_in(frames)
                if _ledger_of(frames, start) == ledger_id
            ]
            self.send_adds(ledger_id, b"".join(mine))

    def send_deferred_adds(
        self, ledger_id: int, first_entry_id: int, bodies: Sequence[bytes], master_key: bytes
    ) -> None:
        adds = [(0, entry_id, body) for entry_id, body in enumerate(bodies, first_entry_id)]
        self._send(ledger_id, adds)

    def _send(self, ledger_id: int, adds: list[tuple[int, int, bytes]]) -> None:
        if self._bookie.add_delay_s:
            self._loop.call_later(self._bookie.add_delay_s, self._arrive, ledger_id, adds)
        else:
            self._loop.call_soon(self._arrive, ledger_id, adds)

    def _arrive(self, ledger_id: int, adds: list[tuple[int, int, bytes]]) -> None:
        bookie, sink = self._bookie, self._sinks.get(ledger_id)
        if bookie.down and sink is not None:
            sink.channel_lost(self._bookie_id, BookieHandleNotAvailableError("down"))
        if bookie.silent or bookie.down:
            return
        bookie.blocks.append([entry_id for _, entry_id, _ in adds])
        for flags, entry_id, body in adds:
            error = bookie.add(ledger_id, flags, entry_id, body)
            sink = self._sinks.get(ledger_id)
            if sink is not None and error is not None:
                sink.add_failed(self._bookie_id, entry_id, error)
            elif sink is not None:
                sink.adds_stored(self._bookie_id, entry_id, entry_id)

    async def _reached(self) -> None:
        await asyncio.sleep(0)
        if self._bookie.down:
            raise BookieHandleNotAvailableError("down")
        if self._bookie.silent and self._bookie.timeout_s is not None:
            await asyncio.sleep(self._bookie.timeout_s)
            raise RequestTimeoutError("does not respond")
        while self._bookie.silent:
            await self._bookie.changed.wait()

    async def read_entries(self, ledger_id: int, entry_ids: Sequence[int]) -> list[bytes | BookKeeperError]:
        if not entry_ids:
            return []
        self._bookie.reads.append(list(entry_ids))
        await self._reached()
        return [self._bookie.read(ledger_id, entry_id) for entry_id in entry_ids]

    def request_entry(self, ledger_id: int, entry_id: int, then: Callable[[Any], None], _take: Any) -> None:
        self._ask(ledger_id, [entry_id], then)

    def request_entries(self, ledger_id: int, entry_ids: Sequence[int], then: Callable[[Any], None]) -> None:
        """The second half of the answer comes a little later than the first."""

        def tell(answer: Any) -> None:
            if isinstance(answer, BookKeeperError):
                then(answer)
                return
            pairs = [*zip(entry_ids, answer, strict=True)]
            middle = len(pairs) // 2
            if middle:
                then(pairs[:middle])
            self._loop.call_soon(then, pairs[middle:])

        self._ask(ledger_id, entry_ids, tell)

    def _ask(self, ledger_id: int, entry_ids: Sequence[int], then: Callable[[Any], None]) -> None:
        async def ask() -> None:
            try:
                answer: Any = await self.read_entries(ledger_id, entry_ids)
            except BookKeeperError as error:
                answer = error
            then(answer)

        self._asking.append(asyncio.ensure_future(ask()))

    @property
    def supports_batch_reads(self) -> bool:
        return not self._bookie.before_4_17

    @property
    def supports_patterns(self) -> bool:
        return self._bookie.supports_patterns

    async def batch_read(
        self, ledger_id: int, first_entry_id: int, count_max: int, bytes_max: int, pattern=CONSECUTIVE
    ) -> EntryBatch:
        """Like a bookie: a prefix, here of at most 400 entries, and within `bytes_max`."""
        assert self.supports_batch_reads
        assert self.supports_patterns or pattern == CONSECUTIVE
        entry_ids = [*islice(pattern.entry_ids(first_entry_id), count_max)]
        self._bookie.reads.append(entry_ids)
        await self._reached()
        found: list[bytes] = []
        for entry_id in entry_ids[:400]:
            answer = self._bookie.read(ledger_id, entry_id)
            if isinstance(answer, BookKeeperError):
                if not found:
                    raise answer
                break
            bytes_max -= len(answer)
            if found and bytes_max < 0:
                break
            found.append(answer)
        return EntryBatch(pack_records(found))

    async def read_entry(
        self, ledger_id: int, entry_id: int, *, fence_key: bytes | None = None, high_priority: bool = False
    ) -> bytes:
        await self._reached()
        answer = self._bookie.read(ledger_id, entry_id)
        if fence_key is not None:
            self._bookie.fenced.add(ledger_id)
            self._bookie.ledgers.setdefault(ledger_id, {})
        if isinstance(answer, BookKeeperError):
            raise answer
        return answer

    async def contents(self, ledger_id: int, identity: bytes, *, evict: bool) -> Contents:
        await self._reached()
        return self._bookie.contents

    async def id_state(self, ledger_id: int, *, free: bool) -> IdState:
        await self._reached()
        if free:
            self._bookie.ledgers.pop(ledger_id, None)
            return IdState.REMOVED
        return IdState.REMOVABLE if self._bookie.ledgers.get(ledger_id) else IdState.UNUSED

    async def capacity(self, awaited_bytes: Sequence[int] = ()) -> Capacity:
        await self._reached()
        if (limit := self._bookie.copy_limit_bytes) is None:
            raise RequestTimeoutError("does not report its space")
        if awaited_bytes:
            self._bookie.deleted_bytes = 0
        unused = max(0, limit - self._bookie.used_bytes)
        collected = max(0, unused - self._bookie.deleted_bytes)
        left = max(0, collected - self._bookie.garbage_bytes)
        found = Capacity(1 << 41, left, left, (left,), reclaimable_copy_bytes=collected - left)
        found = replace(found, is_estimate=not self._bookie.lists)  # only Apache's bookies provide no lists
        return replace(found, pool_repair_bytes=(unused,)) if self._bookie.deleted_bytes else found

    async def list_entries(self, ledger_id: int, identity: bytes | None = None) -> Availability:
        await self._reached()
        if ledger_id not in self._bookie.ledgers:
            raise NoSuchLedgerError("no such ledger")
        if not self._bookie.lists:
            await asyncio.Event().wait()
        return Availability.of(sorted(self._bookie.ledgers[ledger_id]))

    async def read_last(
        self, ledger_id: int, *, fence_key: bytes | None = None, identity: bytes | None = None
    ) -> bytes:
        return await self.read_entry(ledger_id, -1, fence_key=fence_key)

    async def read_lac(self, ledger_id: int) -> tuple[bytes | None, bytes | None]:
        await self._reached()
        last = self._bookie.read(ledger_id, -1)
        packet = self._bookie.explicit_lacs.get(ledger_id)
        if isinstance(last, BookKeeperError) and packet is None:
            raise last
        return packet, None if isinstance(last, BookKeeperError) else last

    async def write_lac(self, ledger_id: int, lac: int, master_key: bytes, body: bytes) -> None:
        await self._reached()
        self._bookie.explicit_lacs[ledger_id] = body

    async def long_poll(self, ledger_id: int, previous_lac: int, timeout_ms: int) -> LongPollResponse:
        await self._reached()
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                while (lac := self._bookie.lac(ledger_id)) <= previous_lac:
                    await self._bookie.changed.wait()
        except TimeoutError:
            return LongPollResponse(-1, None, lac)
        body = self._bookie.ledgers[ledger_id].get(previous_lac + 1)
        return LongPollResponse(previous_lac + 1 if body else -1, body, lac)

    async def force_ledger(self, ledger_id: int) -> None:
        await self._reached()
        self._bookie.forced.append(ledger_id)


class FakePool:
    moved_s = float("-inf")
    credentials = NO_CREDENTIALS

    def __init__(self, bookies: dict[BookieId, FakeBookie]) -> None:
        self._bookies = bookies
        self._channels: dict[tuple[BookieId, bool, bool], FakeChannel] = {}
        self._closed = False
        self.deadlines = Deadlines(operator.call)

    def channel(
        self, bookie_id: BookieId, *, recovery: bool = False, replication: bool = False
    ) -> FakeChannel:
        if self._closed:
            raise ClientClosedError(f"bookie {bookie_id}: the client is closed")
        key = bookie_id, recovery, replication
        if key not in self._channels:
            self._channels[key] = FakeChannel(bookie_id, self._bookies[bookie_id])
        return self._channels[key]

    async def close(self) -> None:
        self._closed = True
        self.deadlines.clear()


class FakeCluster:
    """Bookies b1, b2, ...; `client` makes clients of it, each with a session of its own."""

    def __init__(self, count: int) -> None:
        self.bookies = {BookieId(f"b{i}"): FakeBookie() for i in range(1, count + 1)}
        self._store = MemoryStore()

    async def _metadata(self) -> MetadataStore:
        return await MetadataStore.open("memory://", create=True, tree=MemoryTree(self._store))

    @asynccontextmanager
    async def client(self, **settings: Any) -> AsyncIterator[BookKeeper]:
        settings.setdefault("explicit_lac_interval_ms", 0)  # a test decides when its entries are confirmed
        metadata = await self._metadata()
        for bookie_id in self.bookies:
            path = f"{metadata.root}/available/{bookie_id}"
            if await metadata.tree.exists(path) is None:
                await metadata.tree.create(path, parents=True)
        async with BookKeeper(metadata, FakePool(self.bookies), ClientSettings(**settings)) as client:
            yield client

    @asynccontextmanager
    async def reader(self, ledger_id: LedgerId, **settings: Any) -> AsyncIterator[LedgerReader]:
        """Open a ledger with a new client that has these settings."""
        async with self.client(**settings) as client:
            yield await client.open_ledger(ledger_id)

    async def closed_ledger(self, count: int = 100, **options: int) -> LedgerId:
        """A ledger of `payloads(count)`; `options` of `create_ledger`."""
        async with self.client() as client:
            async with await client.create_ledger(**options) as ledger:
                await ledger.append_many(payloads(count))
            return ledger.ledger_id

    def delay_adds(self, delay_s: float) -> None:
        for bookie in self.bookies.values():
            bookie.add_delay_s = delay_s

    def holders(self, ledger_id: int, entry_id: int) -> set[BookieId]:
        return {b for b, bookie in self.bookies.items() if entry_id in bookie.ledgers.get(ledger_id, {})}


@pytest.fixture
def cluster() -> FakeCluster:
    """Three bookies."""
    return FakeCluster(3)


def payloads(count: int, first: int = 0) -> list[bytes]:
    return [b"payload of entry %d" % EntryId(first + i) for i in range(count)]
