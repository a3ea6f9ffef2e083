"""A ledger's first normal add since the start waits for the store (B8 in docs/internals/invariants.md)."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import (
    BookKeeperError,
    LedgerFencedError,
    MetadataAccessError,
    MetadataUnreachableError,
    WriteError,
)
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.announced_spare import with_spare
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.metadata.store import MetadataStore
from bkctl.server.admission.fence_check import (
    ACCEPT_ALL,
    FenceCheck,
    FenceCheckPendingError,
    VerdictCallback,
    decide_verdict,
)
from bkctl.server.integrity.preboot_check import LossAction, apply_loss_action
from bkctl.server.start_stop import BookieServer
from bkctl.types import BookieId, DigestType, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.support.embedded_bookie import (
    KEY,
    OTHER_KEY,
    Wire,
    add,
    entry,
    fence,
    metadata_store,
    read,
    running_bookie,
)
from tests.support.polling import eventually_async

pytestmark = [pytest.mark.simulated, pytest.mark.slow]

ME = BookieId("bookie-1")
OTHER, THIRD, FOURTH = BookieId("bookie-2"), BookieId("bookie-3"), BookieId("bookie-4")
OPEN = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (ME,)),))
IN_RECOVERY = replace(OPEN, state=MetadataState.IN_RECOVERY)
CLOSED = OPEN.with_closed(EntryId(3), 30)
MOVED_AWAY = OPEN.with_segments((Segment(EntryId(0), (ME,)), Segment(EntryId(2), (OTHER,))))


def test_only_the_announced_spare_of_an_open_ledger_accepts_adds_outside_the_ensemble():
    announced = with_spare(OPEN, OTHER)
    assert decide_verdict(LedgerId(7), announced, OTHER).rejection is None
    assert isinstance(decide_verdict(LedgerId(7), announced, THIRD).rejection, WriteError)
    fenced = decide_verdict(LedgerId(7), with_spare(IN_RECOVERY, OTHER), OTHER)
    assert isinstance(fenced.rejection, LedgerFencedError)


class Cluster:
    """A bookie that checks, and the metadata store beside it."""

    def __init__(self, server: BookieServer, store: MetadataStore, wire: Wire) -> None:
        self.server = server
        self.store = store
        self.wire = wire

    async def make(self, ledger_id: int, metadata: LedgerMetadata = OPEN) -> None:
        await self.store.ledgers.create(metadata, LedgerId(ledger_id), creator_token=1)

    async def add(self, ledger_id: int, entry_id: int = 0, *, flags: int = 0) -> int:
        """The rc."""
        return int((await self.wire.ask(add(ledger_id, entry_id, flags=flags))).rc)


@asynccontextmanager
async def cluster(
    directory: Path, memory: MemoryStore | None = None, **overrides: str
) -> AsyncIterator[Cluster]:
    memory = memory or MemoryStore()
    settings = {"bkctl.checkFirstAdds": "true", **overrides}
    async with running_bookie(directory, metadata=memory, **settings) as server:
        store = await metadata_store(memory)
        try:
            yield Cluster(server, store, await Wire.to(server))
        finally:
            await store.close()


@pytest.mark.parametrize(
    ("metadata", "error"),
    [
        (OPEN, None),
        (MOVED_AWAY, WriteError),
        (IN_RECOVERY, LedgerFencedError),
        (CLOSED, LedgerFencedError),
        (None, LedgerFencedError),
    ],
)
def test_only_an_open_ledger_with_this_bookie_in_its_last_ensemble_takes_adds(
    metadata: LedgerMetadata | None, error: type[BookKeeperError] | None
) -> None:
    found = decide_verdict(LedgerId(7), metadata, ME)
    assert type(found.rejection) is (error or type(None))


STRIPED = LedgerMetadata(3, 2, 2, (Segment(EntryId(0), (ME, OTHER, THIRD)),))
ENDED = STRIPED.with_segments((*STRIPED.segments, Segment(EntryId(10), (THIRD, FOURTH, ME))))
GONE = STRIPED.with_segments((*STRIPED.segments, Segment(EntryId(10), (THIRD, FOURTH, OTHER))))


@pytest.mark.parametrize(
    ("metadata", "here"),
    [
        (OPEN, []),
        (IN_RECOVERY, []),
        (None, []),
        (CLOSED, [0, 1, 2, 3]),
        (MOVED_AWAY, [0, 1]),
        (replace(MOVED_AWAY, state=MetadataState.IN_RECOVERY), [0, 1]),
        (OPEN.with_closed(EntryId(-1), 0), []),
        (replace(CLOSED, segments=(Segment(EntryId(0), (OTHER,)),)), []),
        (MOVED_AWAY.with_closed(EntryId(1), 7), [0, 1]),
        (STRIPED.with_closed(EntryId(7), 70), [0, 2, 3, 5, 6]),
        (ENDED, [0, 2, 3, 5, 6, 8, 9]),
        (GONE, [0, 2, 3, 5, 6, 8, 9]),
        (ENDED.with_closed(EntryId(14), 70), [0, 2, 3, 5, 6, 8, 9, 10, 11, 13, 14]),
        (GONE.with_closed(EntryId(14), 70), [0, 2, 3, 5, 6, 8, 9]),
    ],
)
def test_an_entry_belongs_here_once_its_segment_ended_and_its_write_set_names_this_bookie(
    metadata: LedgerMetadata | None, here: list[int]
) -> None:
    verdict = decide_verdict(LedgerId(7), metadata, ME)
    assert [entry_id for entry_id in range(20) if verdict.belongs_here(entry_id)] == here


@pytest.mark.slow
@pytest.mark.parametrize(
    ("metadata", "rc"), [(OPEN, 0), (MOVED_AWAY, 101), (IN_RECOVERY, 104), (CLOSED, 104), (None, 104)]
)
async def test_the_state_and_ensemble_of_a_ledger_determine_the_result_of_its_first_add(
    tmp_path: Path, metadata: LedgerMetadata | None, rc: int
) -> None:
    async with cluster(tmp_path) as c:
        if metadata is not None:
            await c.make(7, metadata)
        assert await c.add(7, 4) == rc
        if rc:
            assert c.server.bookie.storage.ledger(7) is None, "a refused add leaves nothing behind"


@pytest.mark.slow
@pytest.mark.parametrize("known", ["unknown", "fenced", "limbo", "fenced, in limbo"])
async def test_a_closed_ledger_accepts_only_the_entries_up_to_its_end(tmp_path: Path, known: str) -> None:
    """In one run: an entry that comes late does not open the ledger to what is behind its end."""
    async with cluster(tmp_path) as c:
        await c.make(7, CLOSED)
        trace = {"unknown": LossAction.NOTHING, "limbo": LossAction.LIMBO}.get(known, LossAction.FENCED)
        apply_loss_action(c.server.bookie.storage, LedgerId(7), trace, KEY)
        if known == "fenced":
            c.server.bookie.storage.ledger(7).limbo = False
        for _ in range(2):
            c.wire.send(b"".join(add(7, entry_id).encode() for entry_id in (0, 1, 4, 3, 99, 2)))
            answers = [v2.decode_response(await c.wire.frame()) for _ in range(6)]
            found = {answer.entry_id: answer.rc for answer in answers}
            assert found == {0: 0, 1: 0, 2: 0, 3: 0, 4: ResultCode.EFENCED.rc, 99: ResultCode.EFENCED.rc}
        for entry_id in range(4):
            assert (await c.wire.ask(read(7, entry_id))).entry == entry(7, entry_id)
        assert (await c.wire.ask(read(7, 4))).rc


async def test_an_entry_of_an_earlier_segment_is_accepted_over_either_protocol(tmp_path: Path) -> None:
    """The ledger goes on elsewhere, or here: then the writer's other adds are taken as always."""
    async with cluster(tmp_path) as c:
        await c.make(7, MOVED_AWAY)
        await c.make(8, ENDED)
        assert [await c.add(7, entry_id) for entry_id in (1, 2, 0)] == [0, ResultCode.EIO.rc, 0]
        assert [await c.add(8, entry_id) for entry_id in (9, 10, 1)] == [0, 0, 0]
        wire = await Wire.to(c.server)
        for ledger_id, entry_id, rc in (
            (7, 1, ResultCode.EOK),
            (7, 2, ResultCode.EIO),
            (8, 2, ResultCode.EOK),
        ):
            late = {"ledgerId": ledger_id, "entryId": entry_id, "body": entry(ledger_id, entry_id)}
            for flags in (0, v3.DEFERRED_SYNC):
                answer = await wire.ask_v3(pb.ADD_ENTRY, masterKey=KEY, writeFlags=flags, **late)
                assert answer.addResponse.status == rc.status


async def test_a_ledger_that_is_closed_meanwhile_gets_its_replica_though_its_writer_has_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two of three bookies had answered: nobody waits for this one, and nobody will send the entry again."""
    async with cluster(tmp_path) as c:
        await c.make(7)
        store = SlowStore(c, monkeypatch)
        c.wire.send(add(7, 0).encode())
        await eventually_async(lambda: store.reads)
        await c.wire.close()
        await c.store.ledgers.write(LedgerId(7), OPEN.with_closed(EntryId(0), 7), 0)
        store.go_on.set()
        wire = await Wire.to(c.server)
        assert (await wire.ask(read(7, 0))).entry == entry(7, 0)


@pytest.mark.parametrize(
    ("allowed_bytes", "entry_bytes", "held_entries"), [(2500, 3000, 1), (1 << 20, 3000, 20), (8000, 100, 20)]
)
async def test_held_adds_wait_for_space_before_they_are_stored(
    tmp_path, monkeypatch, allowed_bytes, entry_bytes, held_entries
):
    async with cluster(tmp_path) as c:
        await c.make(7)
        store, backpressure = SlowStore(c, monkeypatch), c.server.bookie.backpressure
        backpressure.limit_adds({c.server.storage.directories[0]: allowed_bytes})
        for entry_id in range(20):
            c.wire.send(add(7, entry_id, bytes(entry_bytes)).encode())
            await asyncio.sleep(0.001)
        assert backpressure.blocked_writers == (held_entries < 20)
        store.go_on.set()
        await asyncio.sleep(0.01)
        assert c.server.bookie.received_adds == held_entries
        backpressure.limit_adds({})
        assert [v2.decode_response(await c.wire.frame()).rc for _ in range(20)] == [0] * 20


async def test_only_the_adds_that_are_still_held_for_a_directory_count_against_it(tmp_path, monkeypatch):
    async with cluster(tmp_path, ledgerDirectories=f"{tmp_path}/even,{tmp_path}/odd") as c:
        for ledger_id in (6, 7, 8):
            await c.make(ledger_id)
        assert (await c.wire.ask(add(6, 0, bytes(9000)))).rc == 0
        store, backpressure = SlowStore(c, monkeypatch), c.server.bookie.backpressure
        backpressure.limit_adds({c.server.storage.directory_for(8): 8000})
        c.wire.send(add(7, 0, bytes(9000)).encode())
        c.wire.send(add(8, 0, bytes(100)).encode())
        await asyncio.sleep(0.01)
        assert backpressure.blocked_writers == 0
        store.go_on.set()
        assert [v2.decode_response(await c.wire.frame()).rc for _ in range(2)] == [0, 0]


@pytest.mark.fault("F39")
async def test_a_wrong_password_adds_nothing_to_a_ledger_that_is_unknown_here(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as c:
        for ledger_id, metadata in ((7, OPEN), (8, CLOSED)):
            await c.make(ledger_id, replace(metadata, digest_type=DigestType.CRC32C, password=b""))
            assert (await c.wire.ask(add(ledger_id, 0, key=OTHER_KEY))).rc == ResultCode.EUA.rc
            assert await c.add(ledger_id) == 0


async def test_a_rejected_v3_add_gets_a_v3_response(tmp_path: Path) -> None:
    async with cluster(tmp_path) as c:
        await c.make(7, CLOSED)
        response = await c.wire.ask_v3(pb.ADD_ENTRY, ledgerId=7, entryId=4, masterKey=KEY, body=entry(7, 4))
        assert response.addResponse.status == ResultCode.EFENCED.status


async def test_pipelined_adds_wait_together_and_get_their_responses_in_order(tmp_path: Path) -> None:
    async with cluster(tmp_path) as c:
        await c.make(7)
        for entry_id in range(50):
            c.wire.send(add(7, entry_id).encode())
        answers = [v2.decode_response(await c.wire.frame()) for _ in range(50)]
        assert [(a.rc, a.entry_id) for a in answers] == [(0, entry_id) for entry_id in range(50)]


@pytest.mark.parametrize("version", [2, 3])
async def test_pipelined_adds_that_waited_are_journaled_as_a_run(tmp_path: Path, version: int) -> None:
    """One by one, 4,000 adds held the event loop for 0.3 s at the begin of each ledger."""
    async with cluster(tmp_path) as c:
        await c.make(7)
        if version == 2:
            frames = [add(7, entry_id).encode() for entry_id in range(500)]
        else:
            fields = {"ledgerId": 7, "masterKey": KEY}
            frames = [
                c.wire.v3_frame(pb.ADD_ENTRY, entryId=entry_id, body=entry(7, entry_id), **fields)
                for entry_id in range(500)
            ]
        c.wire.send(b"".join(frames))
        for _ in frames:
            answer = await c.wire.frame()
            assert (v2.decode_response(answer).rc if version == 2 else v3.decode_response(answer).status) == 0
        (journal,) = c.server.journals
        assert journal.appended <= 5


@pytest.mark.real_machine
async def test_held_adds_that_exceed_the_write_cache_are_all_stored(tmp_path: Path) -> None:
    payload = bytes(200_000)
    async with cluster(tmp_path, dbStorage_writeCacheMaxSizeMb="4") as c:
        await old_ledgers_known(c)  # so that the adds are accepted even if the lookup times out
        await c.make(7)
        c.wire.send(b"".join(add(7, entry_id, payload).encode() for entry_id in range(40)))
        answers = [v2.decode_response(await c.wire.frame()) for _ in range(40)]
        assert sorted((a.rc, a.entry_id) for a in answers) == [(0, entry_id) for entry_id in range(40)]
        for entry_id in range(40):
            assert (await c.wire.ask(read(7, entry_id))).entry[32:] == entry(7, entry_id, payload)[32:]


async def test_the_metadata_is_read_only_for_the_first_add_of_a_ledger(tmp_path: Path) -> None:
    async with cluster(tmp_path) as c:
        await c.make(7)
        assert await c.add(7) == 0
        await c.store.ledgers.delete(LedgerId(7))  # nobody looks again
        assert await c.add(7, 1) == 0


async def test_a_formatted_bookie_rejects_the_old_writer_of_a_closed_ledger(tmp_path: Path) -> None:
    """Upstream issue 4812: replaced bookies under the old addresses acknowledge to a stale writer."""
    memory = MemoryStore()
    async with cluster(tmp_path / "before", memory) as c:
        await c.make(7)
        assert await c.add(7) == 0
        await c.store.ledgers.write(LedgerId(7), OPEN.with_closed(EntryId(0), 7), 0)
        await c.store.cookies.delete(ME, 0)
    async with cluster(tmp_path / "formatted", memory) as c:
        assert await c.add(7, 1) == ResultCode.EFENCED.rc


async def test_a_bookie_that_was_unavailable_during_a_recovery_refuses_the_writer(tmp_path: Path) -> None:
    memory = MemoryStore()
    async with cluster(tmp_path, memory) as c:
        await c.make(7)
        assert await c.add(7) == 0
    store = await metadata_store(memory)
    await store.ledgers.write(LedgerId(7), OPEN.with_closed(EntryId(0), 7), 0)
    await store.close()
    async with cluster(tmp_path, memory) as c:
        assert await c.add(7, 1) == ResultCode.EFENCED.rc
        assert (await c.wire.ask(read(7, 0))).rc == 0


async def test_recovery_adds_are_not_checked_and_do_not_open_the_ledger_to_writers(tmp_path: Path) -> None:
    async with cluster(tmp_path) as c:
        await c.make(7, CLOSED)
        assert await c.add(7, 0, flags=v2.RECOVERY_ADD) == 0
        assert await c.add(7, 4) == ResultCode.EFENCED.rc


async def test_a_wrong_key_is_reported_before_the_metadata_is_read(tmp_path: Path) -> None:
    async with cluster(tmp_path) as c:
        await c.make(7, CLOSED)
        assert await c.add(7, 0, flags=v2.RECOVERY_ADD) == 0
        assert (await c.wire.ask(add(7, 1, key=OTHER_KEY))).rc == ResultCode.EUA.rc


class SlowStore:
    """The reads of a ledger's metadata wait, or fail."""

    def __init__(self, c: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self.go_on = asyncio.Event()
        self.error: Exception | None = None
        self.errors: dict[int, Exception] = {}  # of single ledgers
        self.reads = 0
        ledgers = c.server.store.ledgers
        real: Callable[..., Any] = ledgers.read_many

        async def slow(ledger_ids: list[LedgerId]) -> Any:
            self.reads += len(ledger_ids)
            await self.go_on.wait()
            for ledger_id in ledger_ids:
                if (error := self.errors.get(ledger_id, self.error)) is not None:
                    raise error
            async for group in real(ledger_ids):
                yield group

        monkeypatch.setattr(ledgers, "read_many", slow)


async def test_other_ledgers_of_the_connection_do_not_wait(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as c:
        await c.make(7)
        await c.make(8)
        assert await c.add(8) == 0
        store = SlowStore(c, monkeypatch)
        c.wire.send(add(7, 0).encode())
        assert (await c.wire.ask(add(8, 1))).ledger_id == 8
        store.go_on.set()
        answer = v2.decode_response(await c.wire.frame())
        assert (answer.ledger_id, answer.rc) == (7, 0)


async def test_a_fence_that_arrives_during_the_check_rejects_the_held_add(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as c:
        await c.make(7)
        await c.wire.identify()
        store = SlowStore(c, monkeypatch)
        c.wire.send(add(7, 0).encode())
        assert (await c.wire.ask(fence(7))).rc == ResultCode.ENOENTRY.rc
        store.go_on.set()
        assert v2.decode_response(await c.wire.frame()).rc == ResultCode.EFENCED.rc


@pytest.mark.fault("F38")
async def test_an_id_that_no_ledger_can_have_is_a_bad_request(tmp_path: Path) -> None:
    async with cluster(tmp_path) as c:
        assert await c.add(-5) == ResultCode.EBADREQ.rc


@pytest.mark.parametrize(("trouble", "rc"), [("corrupt", 101), ("denied", 0)])
async def test_a_failed_lookup_of_one_ledger_does_not_affect_the_others(tmp_path, monkeypatch, trouble, rc):
    async with cluster(tmp_path) as c:
        for ledger_id in (7, 8, 9):
            await c.make(ledger_id, IN_RECOVERY)
        store = SlowStore(c, monkeypatch)
        if trouble == "denied":
            store.errors[8] = MetadataAccessError("no permission")
        else:
            await c.store.tree.set("/ledgers/00/0000/L0008", b"no metadata", 0)
        c.wire.send(b"".join(add(ledger_id, 0).encode() for ledger_id in (7, 8, 9)))
        store.go_on.set()
        responses = [v2.decode_response(await c.wire.frame()) for _ in range(3)]
        assert {each.ledger_id: each.rc for each in responses} == {7: 104, 8: rc, 9: 104}


async def old_ledgers_known(c: Cluster) -> None:
    await eventually_async(lambda: c.server.known_fences.old is not None)


async def read_rc(wire, kind):
    """Read the first entry of ledger 7, and return the result code."""
    if kind == "v3":
        return (await wire.ask_v3(pb.READ_ENTRY, ledgerId=7, entryId=0)).status
    return (await wire.ask(read(7, 0) if kind == "v2" else v2.BatchReadRequest(0, 7, 0, 1, 10, 1000))).rc


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["v2", "batch", "v3"])
@pytest.mark.parametrize("metadata", [OPEN, CLOSED, None], ids=["open", "closed", "deleted"])
async def test_a_read_does_not_overtake_the_held_adds_of_a_new_ledger(tmp_path, monkeypatch, metadata, kind):
    async with cluster(tmp_path) as c:
        await old_ledgers_known(c)
        if metadata is not None:
            await c.make(7, metadata)
        store, loop = SlowStore(c, monkeypatch), asyncio.get_running_loop()
        c.wire.send(add(7, 0).encode())
        await eventually_async(lambda: store.reads)
        loop.call_later(0.05, store.go_on.set)
        async with asyncio.timeout(0.1):
            rc = await read_rc(await Wire.to(c.server), kind)
        assert (rc == 0) == (metadata is not None)


@pytest.mark.parametrize("reads", [1, pytest.param(200, marks=pytest.mark.system)])
async def test_reads_behind_held_adds_wait_briefly_and_delay_no_other_ledger(tmp_path, monkeypatch, reads):
    async with cluster(tmp_path) as c:
        await old_ledgers_known(c)
        await c.make(7)
        assert await c.add(7) == 0
        SlowStore(c, monkeypatch)
        c.wire.send(b"".join(add(each, 0).encode() + read(each, 0).encode() * reads for each in range(8, 48)))
        c.wire.send(add(7, 1).encode())
        loop = asyncio.get_running_loop()
        began_s, waited_s = loop.time(), {}
        for _ in range(40 * (1 + reads) + 1):
            response = v2.decode_response(await c.wire.frame())
            waited_s[response.ledger_id] = loop.time() - began_s
        assert waited_s[7] < 0.1
        assert max(waited_s.values()) < 0.5


@pytest.mark.parametrize("trouble", [None, MetadataUnreachableError("away")], ids=["slow", "away"])
async def test_a_new_ledger_accepts_adds_although_the_store_does_not_respond(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, trouble: BookKeeperError | None
) -> None:
    async with cluster(tmp_path) as c:
        await old_ledgers_known(c)
        await c.make(7)
        store = SlowStore(c, monkeypatch)
        store.error = trouble
        if trouble is not None:
            store.go_on.set()
        assert [await c.add(7, entry_id) for entry_id in range(3)] == [0, 0, 0]
        assert (await c.wire.ask(fence(7))).rc == 0
        assert await c.add(7, 3) == ResultCode.EFENCED.rc


WAITS = None
ELSEWHERE = OPEN.with_segments((Segment(EntryId(0), (OTHER,)),))


@pytest.mark.slow
@pytest.mark.fault("F12")
@pytest.mark.parametrize("outage", ["slow", "unreachable"])
@pytest.mark.parametrize("has_entries", [True, False])
@pytest.mark.parametrize(
    ("at_start", "afterwards", "without_store", "with_store"),
    [
        (OPEN, "", 0, 0),
        (with_spare(ELSEWHERE, ME), "", 0, 0),
        (OPEN, "fenced", 104, 104),
        (OPEN, "limbo", 101, 101),
        (CLOSED, "fenced", 104, 104),
        (OPEN, "tombstones dropped", WAITS, 0),
        (ELSEWHERE, "", WAITS, 101),  # the add may be meant for the bookie that had this address before
        (IN_RECOVERY, "", WAITS, 104),
        (CLOSED, "", WAITS, 104),
        (ELSEWHERE.with_closed(EntryId(3), 30), "", WAITS, 104),
    ],
)
async def test_after_a_restart_an_add_waits_for_the_store_only_if_the_bookie_cannot_decide(
    tmp_path, monkeypatch, outage, has_entries, at_start, afterwards, without_store, with_store
):
    memory = MemoryStore()
    async with cluster(tmp_path, memory) as c:
        await c.make(7)
        if has_entries:
            assert await c.add(7) == 0
        await c.store.ledgers.write(LedgerId(7), at_start, 0)
    async with cluster(tmp_path, memory) as c:
        if afterwards == "fenced":
            await c.wire.ask(fence(7))
        elif afterwards == "limbo":
            apply_loss_action(c.server.storage, LedgerId(7), LossAction.LIMBO, KEY)
        elif afterwards == "tombstones dropped":
            c.server.storage.directories[0].tombstones.forgotten_to = 7
        store = SlowStore(c, monkeypatch)
        if outage == "unreachable":
            store.error = MetadataUnreachableError("no connection")
            store.go_on.set()

        c.wire.send(add(7, 4).encode())
        if without_store is WAITS:
            with pytest.raises(TimeoutError):
                await c.wire.frame(timeout_s=40)
        else:
            assert v2.decode_response(await c.wire.frame(timeout_s=0.5)).rc == without_store
            c.wire.send(add(7, 5).encode())

        store.error = None
        store.go_on.set()
        assert v2.decode_response(await c.wire.frame(timeout_s=0.5)).rc == with_store


async def test_a_store_that_fails_for_a_moment_fails_no_add(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as c:
        await c.make(7)
        c.server.known_fences.old = None
        store = SlowStore(c, monkeypatch)
        store.go_on.set()
        store.error = MetadataUnreachableError("away")
        c.wire.send(add(7, 0).encode())
        await eventually_async(lambda: store.reads)
        store.error = None
        assert v2.decode_response(await c.wire.frame()).rc == 0


async def test_a_slow_lookup_of_one_ledger_delays_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as c:
        await c.make(7)
        store = SlowStore(c, monkeypatch)
        c.wire.send(add(7, 0).encode())
        await eventually_async(lambda: store.reads)
        late, store.go_on = store.go_on, asyncio.Event()
        store.go_on.set()
        assert await c.add(8) == ResultCode.EFENCED.rc, "there is no such ledger"
        late.set()
        assert v2.decode_response(await c.wire.frame()).rc == 0


async def test_an_add_to_a_fenced_ledger_waits_for_the_store_and_is_stored_if_it_belongs_here(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its ledger may have it for good, and a recovery that found the other copies sends no third one."""
    async with cluster(tmp_path) as c:
        await old_ledgers_known(c)
        await c.make(7)
        await c.wire.identify()
        store = SlowStore(c, monkeypatch)
        assert (await c.wire.ask(fence(7))).rc == ResultCode.ENOENTRY.rc
        assert await c.add(7, 0) == ResultCode.EFENCED.rc, "no answer in time"
        c.wire.send(add(7, 0).encode() + add(7, 4).encode())
        await asyncio.sleep(0.1)
        await c.store.ledgers.write(LedgerId(7), CLOSED, 0)
        store.go_on.set()
        answers = [v2.decode_response(await c.wire.frame()) for _ in range(2)]
        assert {answer.entry_id: answer.rc for answer in answers} == {0: 0, 4: ResultCode.EFENCED.rc}


class _Peer:
    def __init__(self) -> None:
        self.paused: set[str] = set()

    def pause(self, reason: str) -> None:
        self.paused.add(reason)

    def resume(self, reason: str) -> None:
        self.paused.discard(reason)


def test_a_peer_is_paused_when_the_held_adds_reach_their_byte_limit() -> None:
    asked: dict[int, VerdictCallback] = {}
    adds = FenceCheck(asked.__setitem__, held_bytes_max=100)
    peer, taken = _Peer(), []
    assert adds.hold(peer, LedgerId(7), 90, lambda: taken.append(90))
    assert not adds.hold(peer, LedgerId(7), 20, lambda: taken.append(20))
    assert peer.paused
    asked.pop(7)({7: ACCEPT_ALL})
    assert (taken, peer.paused) == ([90], set())
    assert adds.hold(peer, LedgerId(8), 1000, lambda: taken.append(1000)), "a single frame always fits"


def test_a_verdict_resumes_only_the_peers_that_fit() -> None:
    asked, attempts = {}, []
    check = FenceCheck(asked.__setitem__, held_bytes_max=1 << 20)

    class Writer(_Peer):
        def resume(self, reason: str) -> None:
            attempts.append(check.hold(self, LedgerId(id(self)), 100_000, lambda: None))

    for writer in [Writer() for _ in range(100)]:
        writer.resume("")
    while asked:
        ledger_id, then = asked.popitem()
        then({ledger_id: ACCEPT_ALL})
    assert sum(attempts) == 100
    assert len(attempts) <= 200


def test_a_verdict_applies_only_to_the_held_adds_of_its_own_ledger() -> None:
    asked: dict[int, VerdictCallback] = {}
    adds = FenceCheck(asked.__setitem__, held_bytes_max=100)

    def again() -> None:
        assert adds.check(LedgerId(7)) is ACCEPT_ALL
        with pytest.raises(FenceCheckPendingError):
            adds.check(LedgerId(8))

    adds.hold(_Peer(), LedgerId(7), 1, again)
    asked[7]({7: ACCEPT_ALL})
    with pytest.raises(FenceCheckPendingError):
        adds.check(LedgerId(7))


def test_ledgers_that_may_wait_long_leave_memory_for_the_others():
    check = FenceCheck(
        lambda *_: None, held_bytes_max=100_000, waits_briefly=lambda ledger_id: ledger_id == 8
    )
    while check.hold(_Peer(), LedgerId(7), 1000, lambda: None):
        pass
    assert check.hold(_Peer(), LedgerId(8), 40_000, lambda: None)
