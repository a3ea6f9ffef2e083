"""A bookie that lost data copies it back, entry by entry, and says "unknown" until it has."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bkctl.client.repair.entry_copier import EntryCopier
from bkctl.client.repair.peers import ClientPeers
from bkctl.client.settings import ClientSettings
from bkctl.errors import BkctlError, BookKeeperError, LedgerRecoveryError, NoSuchEntryError, WriteError
from bkctl.formats.availability import Availability
from bkctl.formats.entry import Digester, master_key
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.loss_record import LossRecord
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.bookie import Bookie
from bkctl.server.integrity import check as integrity_check
from bkctl.server.integrity.check import IntegrityCheck
from bkctl.server.integrity.preboot_check import LossAction, apply_loss_action
from bkctl.server.start_stop import BookieServer
from bkctl.types import (
    BookieId,
    DigestType,
    EntryId,
    LedgerId,
    LedgerMetadata,
    MetadataState,
    Segment,
    Versioned,
)
from tests.support.embedded_bookie import metadata_store, running_bookie
from tests.support.packing import pack_entries
from tests.support.polling import eventually_async

pytestmark = [pytest.mark.simulated, pytest.mark.slow]

ME, A, B, C = (BookieId(name) for name in ("bookie-1", "a:1", "b:1", "c:1"))
OPEN, IN_RECOVERY, CLOSED = MetadataState.OPEN, MetadataState.IN_RECOVERY, MetadataState.CLOSED
PASSWORD = b"secret"
DIGESTER = Digester(DigestType.CRC32C, PASSWORD)


def stored(ledger_id: int, entry_id: int, size: int = 20) -> bytes:
    payload = bytes([entry_id % 251]) * size
    (body,), _ = pack_entries(DIGESTER, ledger_id, entry_id, entry_id - 1, 0, [payload])
    return body


class FakePeers(ClientPeers):
    """Bookies that have every entry, but for what `answers` says: (bookie, ledger, entry) -> answer."""

    def __init__(self, size: int = 20) -> None:
        self.size = size
        self.answers: dict[tuple[BookieId, int, int], bytes | BookKeeperError] = {}
        self.down: set[BookieId] = set()
        self.recovered: list[int] = []
        self.ends: dict[int, int] = {}  # of ledgers that can be recovered
        self.asked: list[tuple[BookieId, int, tuple[int, ...]]] = []
        self.store: Any = None
        self._copier = EntryCopier(self, self, ClientSettings())  # type: ignore[arg-type]

    def quarantined(self) -> frozenset[BookieId]:
        return frozenset()

    def channel(self, bookie_id: BookieId, *, replication: bool) -> "FakePeer":
        assert replication
        return FakePeer(self, bookie_id)

    async def recover(self, ledger_id: LedgerId, metadata: Versioned[LedgerMetadata]) -> LedgerMetadata:
        self.recovered.append(ledger_id)
        if ledger_id not in self.ends:
            raise LedgerRecoveryError("too few bookies answer")
        closed = metadata.value.with_closed(EntryId(self.ends[ledger_id]), 0)
        await self.store.ledgers.write(ledger_id, closed, metadata.version)
        return closed

    async def close(self) -> None: ...


class FakePeer:
    """The channel to one of these bookies."""

    supports_batch_reads = False

    def __init__(self, peers: FakePeers, bookie_id: BookieId) -> None:
        self._peers = peers
        self._bookie_id = bookie_id

    async def read_entries(self, ledger_id: int, entry_ids: Sequence[int]) -> list[bytes | BookKeeperError]:
        peers, bookie_id = self._peers, self._bookie_id
        peers.asked.append((bookie_id, ledger_id, tuple(entry_ids)))
        if bookie_id in peers.down:
            raise WriteError("not there")
        return [
            peers.answers.get((bookie_id, ledger_id, entry_id)) or stored(ledger_id, entry_id, peers.size)
            for entry_id in entry_ids
        ]


def ledger(
    state: MetadataState, *ensembles: tuple[BookieId, ...], last: int = -1, **more: Any
) -> LedgerMetadata:
    segments = tuple(Segment(EntryId(10 * n), ensemble) for n, ensemble in enumerate(ensembles))
    found = LedgerMetadata(3, 3, 2, segments, state, 0, EntryId(last), password=PASSWORD)
    return replace(found, **more)


@asynccontextmanager
async def checked_bookie(
    directory: Path,
    metadata: MemoryStore,
    peers: FakePeers,
    ledgers: dict[int, LedgerMetadata] | None = None,
    **overrides: str,
) -> AsyncIterator[tuple[BookieServer, IntegrityCheck]]:
    """A bookie that starts when `ledgers` are there, and checks."""
    store = peers.store = await metadata_store(metadata)
    for ledger_id, described in (ledgers or {}).items():
        await store.ledgers.create(described, LedgerId(ledger_id), creator_token=1)
    try:
        async with running_bookie(directory, metadata=metadata, peers=lambda _: peers, **overrides) as server:
            assert server.integrity is not None
            yield server, server.integrity
    finally:
        await store.close()


async def whole(server: BookieServer, check: IntegrityCheck) -> None:
    await eventually_async(lambda: not server.storage.needs_integrity_check())
    # This wait comes last, because the check is also not running before it has started.
    await eventually_async(lambda: not check.status.running)


def in_limbo(server: BookieServer) -> list[int]:
    return sorted(
        d.ledger_id for directory in server.storage.directories for d in directory.ledgers.values() if d.limbo
    )


async def entries(server: BookieServer, ledger_id: int) -> dict[int, bytes]:
    ids = Availability.decode(await server.reads.availability(ledger_id))
    descriptor = server.bookie.ledger(ledger_id)
    cached = [server.reads.cached(descriptor, entry_id) for entry_id in ids]  # first: a flush may follow
    found = await server.reads.load([(ledger_id, entry_id) for entry_id in ids])
    return {n: c or f for n, c, f in zip(ids, cached, found, strict=True)}  # type: ignore[misc]


async def test_the_check_copies_the_missing_entries_unchanged_and_ends_limbo(tmp_path: Path) -> None:
    metadata, peers = MemoryStore(), FakePeers()
    ledgers = {
        1: ledger(CLOSED, (ME, A, B), last=9),
        2: ledger(CLOSED, (A, B, C), (A, ME, C), (A, B, C), last=24),
        3: ledger(CLOSED, (A, B, C), last=9),
    }
    async with checked_bookie(tmp_path, metadata, peers, ledgers) as (server, check):
        await whole(server, check)
        assert in_limbo(server) == []
        assert await entries(server, 1) == {n: stored(1, n) for n in range(10)}
        assert await entries(server, 2) == {n: stored(2, n) for n in range(10, 20)}
        assert server.storage.ledger(3) is None
        status = check.status
        assert (status.ledgers_done, status.ledgers_failed, status.entries_copied) == (2, 0, 20)
        assert status.bytes_copied == 20 * len(stored(1, 0))
        assert str(status) == ""
        assert not peers.recovered
    async with checked_bookie(tmp_path, metadata, peers) as (server, check):
        assert await entries(server, 1) == {n: stored(1, n) for n in range(10)}
        assert check.status.entries_copied == 0


async def test_only_entries_of_the_bookies_own_stripe_are_copied(tmp_path: Path) -> None:
    metadata, peers = MemoryStore(), FakePeers()
    striped = ledger(CLOSED, (A, ME, B), last=8, write_quorum_size=2)
    async with checked_bookie(tmp_path, metadata, peers, {1: striped}) as (server, check):
        await whole(server, check)
        assert sorted(await entries(server, 1)) == [0, 1, 3, 4, 6, 7]
        asked = {(peer, entry_id) for peer, _, ids in peers.asked for entry_id in ids}
        assert asked == {(A, 0), (A, 3), (A, 6), (B, 1), (B, 4), (B, 7)}


async def test_a_corrupt_replica_is_skipped_and_the_entry_is_copied_from_another_bookie(
    tmp_path: Path,
) -> None:
    metadata, peers = MemoryStore(), FakePeers()
    flipped = bytearray(stored(1, 3))
    flipped[-1] ^= 1
    for peer in (A, B):
        peers.answers[peer, 1, 4 if peer is A else 5] = stored(1, 6)  # another entry's
    peers.answers[A, 1, 3] = bytes(flipped)
    peers.answers[B, 1, 2] = NoSuchEntryError("no entry 2")
    described = ledger(CLOSED, (ME, A, B), last=9)
    async with checked_bookie(tmp_path, metadata, peers, {1: described}) as (server, check):
        await whole(server, check)
        assert await entries(server, 1) == {n: stored(1, n) for n in range(10)}


async def test_a_ledger_that_cannot_be_settled_stays_in_limbo_and_is_tried_again(tmp_path: Path) -> None:
    metadata, peers = MemoryStore(), FakePeers()
    denied = {(peer, 1, 3): NoSuchEntryError("no entry 3 of ledger 1 here") for peer in (A, B)}
    peers.answers.update(denied)
    ledgers = {n: ledger(CLOSED, (ME, A, B), last=9) for n in (1, 2)}
    async with checked_bookie(tmp_path, metadata, peers, ledgers) as (server, check):
        await eventually_async(lambda: check.status.ledgers_failed == 1 and not in_limbo(server)[1:])
        assert in_limbo(server) == [1]
        assert "entry 3 has no intact replica on a:1, b:1" in str(check.status)
        assert server.storage.needs_integrity_check()
        peers.answers.clear()
        await whole(server, check)
        assert in_limbo(server) == []
        assert await entries(server, 1) == {n: stored(1, n) for n in range(10)}


@pytest.mark.parametrize("other", ["is corrupt, too", "is down"])
async def test_a_lost_entry_blocks_no_other_and_limbo_ends_once_it_is_given_up(
    tmp_path: Path, other: str
) -> None:
    metadata, peers = MemoryStore(), FakePeers()
    peers.answers.update({(peer, 1, 3): stored(1, 3)[:-1] + b"?" for peer in (A, B)})
    peers.down = {B} if other == "is down" else set()
    ledgers = {1: ledger(CLOSED, (ME, A, B), (ME, B, A), last=19)}
    async with checked_bookie(tmp_path, metadata, peers, ledgers) as (server, check):
        await eventually_async(lambda: check.status.entries_copied == 19 and check.status.ledgers_failed == 1)
        assert in_limbo(server) == [1]
        found = await peers.store.ledgers.read(1)
        record = LossRecord.of(found.value).with_entries(EntrySet(1, [(3, 3)]), 0)
        await peers.store.ledgers.write(1, record.stored_in(found.value), found.version)
        await eventually_async(lambda: not in_limbo(server))
        await whole(server, check)
        assert await entries(server, 1) == {n: stored(1, n) for n in range(20) if n != 3}


async def test_a_ledger_stays_in_limbo_until_one_of_its_other_bookies_is_available(tmp_path: Path) -> None:
    metadata, peers = MemoryStore(), FakePeers()
    peers.down = {A, B}
    described = ledger(CLOSED, (ME, A, B), last=9)
    async with checked_bookie(tmp_path, metadata, peers, {1: described}) as (server, check):
        await eventually_async(lambda: check.status.ledgers_failed == 1)
        assert in_limbo(server) == [1]
        peers.down = {A}
        await whole(server, check)
        assert len(await entries(server, 1)) == 10


async def test_an_unresponsive_bookie_gets_only_one_request_for_a_segment(tmp_path: Path) -> None:
    metadata, peers = MemoryStore(), FakePeers(size=200_000)
    peers.down = {A}
    described = ledger(CLOSED, (ME, A, B), last=39)
    async with checked_bookie(tmp_path, metadata, peers, {1: described}) as (server, check):
        await whole(server, check)
        assert len(await entries(server, 1)) == 40
        assert [peer for peer, _, _ in peers.asked].count(A) == 1


async def test_a_ledger_that_is_not_closed_is_recovered_first(tmp_path: Path) -> None:
    metadata, peers = MemoryStore(), FakePeers()
    peers.ends = {1: 12, 2: -1}
    ledgers = {
        1: ledger(OPEN, (A, B, C), (A, ME, B)),
        2: ledger(IN_RECOVERY, (A, B, C)),  # the recovery may have written here
        3: ledger(OPEN, (ME, A, B)),
    }
    async with checked_bookie(tmp_path, metadata, peers, ledgers) as (server, check):
        await eventually_async(lambda: in_limbo(server) == [3] and check.status.ledgers_failed == 1)
        assert "too few bookies answer" in check.status.error
        assert await entries(server, 1) == {n: stored(1, n) for n in (10, 11, 12)}
        assert await entries(server, 2) == {}
        assert server.bookie.ledger(1).fenced
        peers.ends[3] = 4
        await whole(server, check)
        assert {1, 2, 3} == set(peers.recovered)


async def test_a_writer_that_continues_elsewhere_is_not_disturbed(tmp_path: Path) -> None:
    """Its earlier segments are copied; only where it came back it has to leave again first."""

    metadata, peers = MemoryStore(), FakePeers()
    left, back = ledger(OPEN, (ME, A, B), (A, B, C)), ledger(OPEN, (ME, A, B), (A, B, C), (A, ME, C))
    async with checked_bookie(tmp_path, metadata, peers, {1: left, 2: left}) as (server, check):
        await whole(server, check)
        for ledger_id in (1, 2):
            assert sorted(await entries(server, ledger_id)) == list(range(10))
            assert not server.bookie.ledger(ledger_id).fenced
        descriptor = server.bookie.ledger(2)
        descriptor.directory.set_limbo(descriptor)
        server.storage.set_needs_integrity_check(True)
        found = await server.store.ledgers.read(LedgerId(2))
        await server.store.ledgers.write(LedgerId(2), back, found.version)
    async with checked_bookie(tmp_path, metadata, peers) as (server, check):
        await eventually_async(lambda: check.status.ledgers_failed == 1)
        assert "its writer is still active" in check.status.error
        assert check.status.error.startswith(f"ledger {check.status.failed_ledger}: ")
        assert not peers.recovered
        found = await server.store.ledgers.read(LedgerId(2))
        closed = found.value.with_closed(EntryId(19), 0)
        await server.store.ledgers.write(LedgerId(2), closed, found.version)
        await whole(server, check)
        assert in_limbo(server) == []


async def test_a_writer_that_left_before_its_first_entry_is_not_fenced(tmp_path: Path) -> None:
    """When the bookie started without its data, the writer still counted on it."""

    metadata, peers = MemoryStore(), FakePeers()
    async with checked_bookie(tmp_path, metadata, peers, {1: ledger(OPEN, (C, A, B))}) as (server, check):
        apply_loss_action(server.storage, LedgerId(1), LossAction.FENCED, master_key(PASSWORD))
        server.storage.set_needs_integrity_check(True)
    async with checked_bookie(tmp_path, metadata, peers) as (server, check):
        await whole(server, check)
        assert (in_limbo(server), peers.recovered) == ([], [])
        assert server.bookie.ledger(1).fenced, "a fence is never forgotten"


async def test_a_deleted_ledger_is_left_to_the_garbage_collection(tmp_path: Path) -> None:
    metadata, peers = MemoryStore(), FakePeers()
    peers.down = {A, B}
    described = ledger(CLOSED, (ME, A, B), last=9)
    async with checked_bookie(tmp_path, metadata, peers, {1: described}) as (server, check):
        await eventually_async(lambda: check.status.ledgers_failed == 1)
        await server.store.ledgers.delete(LedgerId(1))
        waiting = "copied; waiting for a garbage collection of 1 deleted ledger"
        await eventually_async(lambda: check.status.ledgers_done == 1 and str(check.status).endswith(waiting))
        assert in_limbo(server) == [1]
        assert server.storage.needs_integrity_check()
        server.bookie.delete_ledger(1)
        await whole(server, check)
        assert server.storage.ledger(1) is None


async def test_a_check_that_another_implementation_began_is_completed(tmp_path: Path) -> None:
    """It has the flag set, and closed ledgers out of limbo that lack entries."""

    metadata, peers = MemoryStore(), FakePeers()
    async with checked_bookie(tmp_path, metadata, peers) as (server, check):
        server.storage.set_needs_integrity_check(True)
    described = ledger(CLOSED, (ME, A, B), last=9)
    async with checked_bookie(tmp_path, metadata, peers, {1: described}) as (server, check):
        await whole(server, check)
        assert await entries(server, 1) == {n: stored(1, n) for n in range(10)}


@pytest.mark.real_machine
async def test_a_ledger_that_exceeds_the_write_cache_is_copied_completely(tmp_path: Path) -> None:
    metadata, peers = MemoryStore(), FakePeers(size=200_000)
    described = ledger(CLOSED, (ME, A, B), last=49)
    small = {"dbStorage_writeCacheMaxSizeMb": "4", "bkctl.queuedAddBytesMax": str(1 << 20)}
    async with checked_bookie(tmp_path, metadata, peers, {1: described}, **small) as (server, check):
        await whole(server, check)
        found = await entries(server, 1)
        assert found == {n: stored(1, n, 200_000) for n in range(50)}


async def test_copying_is_limited_to_the_configured_rate(tmp_path: Path) -> None:
    metadata, peers = MemoryStore(), FakePeers(size=10_000)
    described = ledger(CLOSED, (ME, A, B), last=99)
    slow = {"bkctl.integrityBytesPerSecond": str(2_000_000)}
    now = asyncio.get_running_loop().time
    began: list[float] = []
    read = peers.read

    async def timed(*asked: Any) -> dict[EntryId, bytes]:
        began.append(now())
        return await read(*asked)

    peers.read = timed  # type: ignore[method-assign]
    async with checked_bookie(tmp_path, metadata, peers, {1: described}, **slow) as (server, check):
        await whole(server, check)
        assert now() - began[0] > 0.3  # 1 MB takes half a second


async def test_the_check_retries_while_the_metadata_store_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    metadata, peers = MemoryStore(), FakePeers()
    described = ledger(CLOSED, (ME, A, B), last=9)
    calls = 0

    async def failing(_ledgers: Any) -> AsyncIterator[Any]:
        nonlocal calls
        calls += 1
        if calls < 3:
            raise BkctlError("no metadata store")
        for nothing in ():
            yield nothing

    monkeypatch.setattr(integrity_check, "read_all_ledgers", failing)
    async with checked_bookie(tmp_path, metadata, peers, {1: described}) as (server, check):
        await whole(server, check)
        assert calls == 3


async def test_a_ledger_leaves_limbo_only_when_its_replicas_are_synced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    held: list[Any] = []
    completed = Bookie.completed
    monkeypatch.setattr(Bookie, "completed", lambda _bookie, tokens: held.extend(tokens))

    metadata, peers = MemoryStore(), FakePeers()
    described = ledger(CLOSED, (ME, A, B), last=9)
    async with checked_bookie(tmp_path, metadata, peers, {1: described}) as (server, check):
        await eventually_async(lambda: len(held) == 10)
        await asyncio.sleep(60)
        assert in_limbo(server) == [1]
        monkeypatch.setattr(Bookie, "completed", completed)
        server.bookie.completed(held)
        await whole(server, check)
        assert in_limbo(server) == []


async def test_a_check_remains_required_until_its_result_is_flushed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    metadata, peers = MemoryStore(), FakePeers()
    described = ledger(CLOSED, (ME, A, B), last=9)
    flush, failures = BookieServer.flush, 3
    seen: list[bool] = []

    async def failing(server: BookieServer) -> None:
        nonlocal failures
        if failures:
            failures -= 1
            seen.append(server.storage.needs_integrity_check())
            raise OSError("the disk is ill")
        await flush(server)

    monkeypatch.setattr(BookieServer, "flush", failing)
    async with checked_bookie(tmp_path, metadata, peers, {1: described}) as (server, check):
        await whole(server, check)
        assert seen == [True] * 3
