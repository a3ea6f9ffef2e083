"""Bookies of older releases, which close the connection or ignore a request that they do not know."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.capabilities import Release
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookieHandleNotAvailableError, ClientClosedError, RequestTimeoutError
from bkctl.formats import request_v3
from bkctl.formats.availability import Availability
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.request_v2 import (
    AddRequest,
    AddResponse,
    BatchReadRequest,
    BatchReadResponse,
    ReadRequest,
    ReadResponse,
    pack_records,
)
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, EntryId, LedgerId
from tests.support.polling import eventually_async
from tests.unit.client.fake_bookie import HANG_UP, FakeBookie
from tests.unit.client.fake_cluster import payloads

pytestmark = pytest.mark.instant

_SINCE = {pb.READ_LAC: 5, pb.WRITE_LAC: 5, pb.GET_BOOKIE_INFO: 5, pb.GET_LIST_OF_ENTRIES_OF_LEDGER: 10}


class OlderBookie(FakeBookie):
    """Stores entries; `release` is the x of Apache BookKeeper 4.x, whose requests it knows."""

    def __init__(self, release: int) -> None:
        super().__init__()
        self.release = release
        self.answer = self._answer
        self.entries: dict[tuple[int, int], bytes] = {}
        self.lists = True  # or it says nothing, as with DbLedgerStorage

    def _answer(self, request: Any) -> bytes | None:
        if isinstance(request, AddRequest):
            ids = int.from_bytes(request.body[:8]), int.from_bytes(request.body[8:16])
            self.entries[ids] = request.body
            return AddResponse(0, *ids).encode()
        if isinstance(request, ReadRequest):
            ids = request.ledger_id, request.entry_id
            entry = self.entries[max(self.entries)] if request.entry_id == -1 else self.entries.get(ids)
            rc = ResultCode.ENOENTRY.rc if entry is None else 0
            return ReadResponse(rc, request.ledger_id, request.entry_id, entry or b"").encode()
        if isinstance(request, BatchReadRequest):
            return self._batch(request) if self.release >= 17 else self._unknown()
        if self.release < _SINCE.get(request.header.operation, 0):
            return self._unknown()
        return self._answer_v3(request)

    def _unknown(self) -> bytes | None:
        return HANG_UP if self.release >= 5 else None

    def _batch(self, request: BatchReadRequest) -> bytes:
        first, found = request.entry_id, []
        while (entry := self.entries.get((request.ledger_id, first + len(found)))) is not None:
            found.append(entry)
        records = pack_records(found[: request.count_max])
        rc = 0 if found else ResultCode.ENOENTRY.rc
        return BatchReadResponse(rc, request.ledger_id, first, request.request_id, records).encode()

    def _answer_v3(self, request: Any) -> bytes | None:
        fields: dict[str, Any] = {}
        if request.header.operation == pb.GET_LIST_OF_ENTRIES_OF_LEDGER and not self.lists:
            return None
        if request.header.operation == pb.GET_LIST_OF_ENTRIES_OF_LEDGER:
            ledger_id = request.getListOfEntriesOfLedgerRequest.ledgerId
            ids = sorted(entry_id for ledger, entry_id in self.entries if ledger == ledger_id)
            fields = {"availabilityOfEntriesOfLedger": Availability.of(ids).encode()}
        elif request.header.operation == pb.READ_ENTRY:
            return request_v3.encode_response(request, ResultCode.ENOENTRY)
        return request_v3.encode_response(request, ResultCode.EOK, **fields)

    def has_responded(self, kind: type) -> int:
        return sum(isinstance(request, kind) for request in self.requests)


@asynccontextmanager
async def serving(
    *bookies: OlderBookie, read_timeout_ms: int = 60_000, **settings: int
) -> AsyncIterator[BookKeeper]:
    """A client of a cluster of these bookies, each on a socket of its own."""
    by_id = {BookieId(f"b{number}"): bookie for number, bookie in enumerate(bookies)}

    async def resolve(bookie_id: BookieId) -> BookieTarget:
        target = await by_id[bookie_id].address(bookie_id)
        return target if by_id[bookie_id].release >= 11 else BookieTarget(target.address)

    async with AsyncExitStack() as stack:
        for bookie in bookies:
            stack.callback((await bookie.listen()).close)
        metadata = await MetadataStore.open("memory://", create=True, tree=MemoryTree(MemoryStore()))
        for bookie_id in by_id:
            await metadata.tree.create(f"{metadata.root}/available/{bookie_id}", parents=True)
        pool = BookiePool(resolve, connect_timeout_ms=60_000, read_timeout_ms=read_timeout_ms)
        # The order of the ensemble is fixed, because it decides which bookie receives a batch read.
        client = BookKeeper(metadata, pool, ClientSettings(**settings), shuffle=list.sort)
        yield await stack.enter_async_context(client)


async def written(client: BookKeeper) -> LedgerId:
    count = len(await client.metadata.registration.writable())
    async with await client.create_ledger(
        ensemble_size=count, write_quorum_size=count, ack_quorum_size=count
    ) as ledger:
        await ledger.append_many(payloads(100))
    return ledger.ledger_id


async def read_all(client: BookKeeper, ledger_id: LedgerId) -> None:
    reader = await client.open_ledger(ledger_id)
    assert [entry.payload for entry in await reader.read(EntryId(0), EntryId(99))] == payloads(100)


@pytest.mark.parametrize("at_once", [True, False])
async def test_probing_an_old_bookie_for_batch_reads_happens_once_and_disturbs_no_writer(
    at_once: bool,
) -> None:
    bookies = [OlderBookie(16) for _ in range(3)]
    async with serving(*bookies) as client:
        ledger_id = await written(client)
        writer = await client.create_ledger(ack_quorum_size=3)
        await writer.append_many(payloads(100))
        if at_once:
            adds = writer.append_many(payloads(100, 100))
            await asyncio.gather(adds, *(read_all(client, ledger_id) for _ in range(12)))
        else:
            for _ in range(12):
                await read_all(client, ledger_id)
                await writer.append_many(payloads(1))
        assert len(writer.metadata.segments) == 1
        assert not bookies[0].connections[0].is_closing()
        # The first is asked again, to be sure that it is the request that the bookie hangs up at.
        assert {0, 2} >= {bookie.has_responded(BatchReadRequest) for bookie in bookies} != {0}


@pytest.mark.parametrize(("before", "after"), [(16, 17), (17, 16)])
async def test_the_capabilities_of_a_bookie_are_probed_again_after_it_restarts(
    before: int, after: int
) -> None:
    bookie = OlderBookie(before)
    async with serving(bookie) as client:
        ledger_id = await written(client)
        await read_all(client, ledger_id)
        assert await is_asked_for_batches(client, ledger_id, bookie) is (before == 17)
        bookie.release = after
        for connection in bookie.connections:
            connection.abort()
        await eventually_async(lambda: not client.pool.channel(BookieId("b0"))._connections())
        await read_all(client, ledger_id)
        assert await is_asked_for_batches(client, ledger_id, bookie) is (after == 17)


async def is_asked_for_batches(client: BookKeeper, ledger_id: LedgerId, bookie: OlderBookie) -> bool:
    """Or for single entries: never for both."""
    bookie.requests.clear()
    await read_all(client, ledger_id)
    (kind,) = {type(request) for request in bookie.requests if not isinstance(request, pb.Request)}
    return kind is BatchReadRequest


async def test_probing_an_old_bookie_for_entry_lists_happens_once_and_fails_no_deferred_add() -> None:
    """Both are v3 requests."""
    bookies = [OlderBookie(9) for _ in range(3)]
    async with serving(*bookies) as client:
        writer = await client.create_ledger(deferred_sync=True)
        await writer.append_many(payloads(10))
        channel = client.pool.channel(writer.metadata.segments[0].ensemble[0])
        asked = []
        for _ in range(3):
            lists = [channel.list_entries(writer.ledger_id) for _ in range(4)]
            for error in await asyncio.gather(*lists, return_exceptions=True):
                assert isinstance(error, BookieHandleNotAvailableError)
                assert "older than 4.10" in str(error)
            asked.append(sum(len(bookie.requests) for bookie in bookies))
        assert asked[0] == asked[2]
        assert await channel.read_lac(writer.ledger_id)
        await writer.append_many(payloads(10, 10))
        await writer.force()
        assert len(writer.metadata.segments) == 1


async def test_a_bookie_that_rejects_new_connections_is_not_mistaken_for_an_older_one() -> None:
    bookie = OlderBookie(18)
    async with serving(bookie) as client:
        ledger_id = await written(client)
        bookie.full = True
        await read_all(client, ledger_id)
        with pytest.raises(BookieHandleNotAvailableError, match=r"connection (closed|lost)"):
            await client.pool.channel(BookieId("b0")).list_entries(ledger_id)
        bookie.full = False
        assert len(list(await client.pool.channel(BookieId("b0")).list_entries(ledger_id))) == 100
        assert await is_asked_for_batches(client, ledger_id, bookie)


async def test_a_bookie_that_ignores_newer_requests_is_probed_once_and_then_gets_plain_reads() -> None:
    """Bookies before 4.5 pass over what they do not know."""
    silent, newer = OlderBookie(4), OlderBookie(17)
    settings = {"speculative_read_timeout_ms": 20, "explicit_lac_interval_ms": 0}  # only reads shall probe
    async with serving(silent, newer, read_timeout_ms=100, **settings) as client:
        ledger_id = await written(client)
        channel = client.pool.channel(BookieId("b0"))
        # A probe whose plain read times out decides nothing, and only a later read starts the next one.
        while not channel._capabilities.too_old_for(Release.BATCH_READS):
            await read_all(client, ledger_id)  # the newer one is faster
            assert silent.has_responded(BatchReadRequest)
        silent.requests.clear()
        await asyncio.gather(*(read_all(client, ledger_id) for _ in range(4)))
        assert silent.has_responded(ReadRequest) > 0 == silent.has_responded(BatchReadRequest)
        for _ in range(2):
            assert await channel.read_lac(ledger_id) == (None, silent.entries[ledger_id, 99])
        operations = [
            request.header.operation for request in silent.requests if isinstance(request, pb.Request)
        ]
        assert operations.count(pb.READ_LAC) == 2  # the first one and its trial


async def test_a_timeout_of_an_entry_list_does_not_make_a_bookie_count_as_older() -> None:
    bookie = OlderBookie(18)
    bookie.lists = False
    async with serving(bookie, read_timeout_ms=50) as client:
        ledger_id = await written(client)
        for _ in range(2):
            with pytest.raises(RequestTimeoutError):
                await client.pool.channel(BookieId("b0")).list_entries(ledger_id)
        assert await is_asked_for_batches(client, ledger_id, bookie)


async def test_a_request_that_waits_for_a_probe_fails_if_the_client_is_closed() -> None:
    async with serving(OlderBookie(4), read_timeout_ms=100) as client:
        channel = client.pool.channel(BookieId("b0"))
        asked = [asyncio.create_task(channel.batch_read(LedgerId(0), 0, 1, 1))]
        await eventually_async(lambda: bool(channel._capabilities._probes))
        asked.append(asyncio.create_task(channel.batch_read(LedgerId(0), 0, 1, 1)))
        await asyncio.sleep(0)
        await client.pool.close()
        errors = await asyncio.gather(*asked, return_exceptions=True)
        assert [type(error) for error in errors] == [RequestTimeoutError, ClientClosedError]
