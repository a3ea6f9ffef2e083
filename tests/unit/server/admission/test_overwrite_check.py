"""An add never replaces a stored entry with another payload (I27), and all other adds still work."""

import asyncio
import errno
from contextlib import AsyncExitStack, ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import product
from unittest.mock import AsyncMock, patch

import pytest

from bkctl.admin.metrics.bookie import BookieMetrics
from bkctl.errors import MetadataUnreachableError
from bkctl.formats import request_v2 as v2
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.admission.overwrite_lookup import OverwriteLookup
from bkctl.server.gc.removals import Removal
from bkctl.storage.entry_log import EntryLogReader
from bkctl.storage.index import LocationsIndex
from bkctl.types import DigestType
from tests.support.embedded_bookie import (
    KEY,
    OTHER_KEY,
    Wire,
    fence,
    peers_of,
    read,
    running_bookie,
)
from tests.support.reference_cycles import cyclic_garbage
from tests.support.sweeps import sweep
from tests.unit.server.gc_world import ME, described, world
from tests.unit.server.word_entries import (
    CHECKED,
    FENCED,
    OK,
    PLACES,
    PROTOCOLS,
    STORED,
    add_all,
    content,
    create,
    entries,
    move_entries,
    write_old,
)

pytestmark = [pytest.mark.fault("F86"), pytest.mark.simulated, pytest.mark.slow]


def spy(name):
    return patch.object(OverwriteLookup, name, autospec=True, side_effect=getattr(OverwriteLookup, name))


@contextmanager
def slow_disk():
    """Read at once, but deliver the results only at the end of the block."""
    results = []
    with patch.object(OverwriteLookup, "read_disk", lambda _, __, load, then: results.append((then, load()))):
        yield
    for then, result in results:
        then(result)


async def held(wire, bodies):
    adding = asyncio.create_task(add_all(wire, bodies))
    await asyncio.sleep(3)
    assert not adding.done()
    return adding


@dataclass
class Case:
    """Adds to a ledger that has the entries `STORED`."""

    adds: str
    results: list[str]
    content: str = STORED
    reuses_id: bool = False


CASES = {
    "in order": Case("old5 old7", [OK] * 2, f"{STORED} old5 old7"),
    "resend": Case("old3 old4 old5", [OK] * 3, f"{STORED} old5"),
    "another LAC": Case("old3* old4*", [OK] * 2),
    "out of order": Case("old7 old2 old5", [OK] * 3, "old0 old1 old2 old3 old4 old5 old7"),
    "twice in a run": Case("old5 old5", [OK] * 2, f"{STORED} old5"),
    "second writer": Case("new0 new1 new2 new3 new4 new5", [FENCED] * 6),
    "last entry": Case("new4", [FENCED]),
    "another LAC and payload": Case("new3*", [FENCED]),
    "after a resend": Case("old0 new1 new5", [OK, FENCED, FENCED]),
    "conflict in a run": Case("old5 new5 new6", [FENCED, OK, FENCED], f"{STORED} old5"),
    "conflict in a gap": Case("old2 new2", [FENCED, OK], "old0 old1 old2 old3 old4"),
    "reuse": Case("new0 new1 new2 new3 new4 new5", [OK] * 6, "new0 new1 new2 new3 new4 new5", True),
    "reuse out of order": Case("new4* new2* new0 new1*", [OK] * 4, "new0 new1 new2 new4", True),
    "reuse with an equal entry": Case("old0 new1", [OK] * 2, "old0 new1", True),
    "conflict after a reuse": Case("new0 new1 bad1", [OK, FENCED, OK], "new0 new1", True),
}


@pytest.mark.slow
@sweep(("place", "protocol", "digest"), product(PLACES, PROTOCOLS, DigestType), every=7)
async def test_every_kind_of_add_wherever_the_entry_is(tmp_path, place, protocol, digest):
    piece_bytes = "1" if place == "journal as entry log" else "0"
    async with world(tmp_path, **CHECKED | {"bkctl.journalPieceBytesMin": piece_bytes}) as w:
        for ledger_id in range(len(CASES)):
            await write_old(w, ledger_id, digest)
        await move_entries(w, place)
        wire = await Wire.to(w.server)
        for ledger_id, (name, case) in enumerate(CASES.items()):
            if case.reuses_id:
                await asyncio.sleep(1)
                await create(w, ledger_id, digest, token=2, custom_metadata={"owner": b"new"})
            with spy("read_store") as store, spy("read_disk") as disk:
                assert await add_all(wire, entries(case.adds, ledger_id, digest), protocol) == case.results, (
                    name
                )
            assert await content(w, ledger_id, digest) == case.content, name
            has_other_mac = "*" in case.adds and digest is DigestType.MAC and not case.reuses_id
            differs = FENCED in case.results or has_other_mac
            assert store.called == differs, name
            if name == "in order":
                assert disk.call_count == (place in ("restart", "replay"))
        rejected = sum(case.results.count(FENCED) for case in CASES.values())
        assert f"bkctl_conflicting_adds {rejected}\n" in BookieMetrics(w.server.view).text()
        await wire.close()
        await w.wire.close()  # it has written the earlier ledgers of the reused ids
        await asyncio.sleep(1)
        assert not any(w.server.storage.ledger(each).watched for each in w.held())
        assert (w.server.bookie.overwrites.held_bytes, w.server.bookie.adds_in_progress) == (0, 0)
        await move_entries(w, "replay")
        for ledger_id, (name, case) in enumerate(CASES.items()):
            assert await content(w, ledger_id, digest) == case.content, name


@pytest.mark.slow
@pytest.mark.parametrize("place", ["active cache", "restart"])
@pytest.mark.parametrize("noticed", [True, False])
async def test_a_writer_from_an_older_store_replaces_nothing(tmp_path, place, noticed):
    async with world(tmp_path, **CHECKED) as w:
        older = w.snapshot()
        await write_old(w)
        await w.rewrite(7, described([ME], last=4))
        await asyncio.sleep(1)
        await move_entries(w, place)
        current = w.snapshot()
        w.go_back(older)
        await create(w, token=2)
        if noticed:
            assert await add_all(w.wire, entries("new0 new1")) == [FENCED] * 2
            await w.stop()
            w.go_back(current)
            await w.start(**CHECKED)
        else:
            refused = AsyncMock(side_effect=MetadataUnreachableError("refused"))
            with patch.multiple(w.server.guard, advance=refused, verify=refused):
                adding = await held(w.wire, entries("new0 new1"))
                w.go_back(current)
            assert await adding == [FENCED] * 2
        for words in ("new0", "new5"):
            assert await add_all(await Wire.to(w.server), entries(words)) == [FENCED]
        assert await content(w) == STORED


async def test_a_conflict_affects_neither_the_first_writer_nor_other_ledgers(tmp_path, caplog):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await write_old(w, 8)
        second = await Wire.to(w.server)
        with patch.object(w.server.guard, "advance", side_effect=MetadataUnreachableError("paused")):
            second.send(v2.AddRequest(0, KEY, *entries("new0")).encode())
            assert await add_all(second, entries("old5", 8)) == [OK]
            assert await add_all(w.wire, entries("old4 old5")) == [OK] * 2
        assert v2.decode_response(await second.frame()).rc == ResultCode.EFENCED.rc
        assert await add_all(second, entries("old6", 8) + entries("new7")) == [OK, FENCED]
        assert await add_all(w.wire, entries("old6")) == [OK]
        assert await content(w) == f"{STORED} old5 old6"
        assert caplog.text.count("rejected a second writer of ledger 7") == 1
        await create(w, token=2)
        assert await add_all(second, entries("new0 new7")) == [OK] * 2


@pytest.mark.slow
@pytest.mark.parametrize("before", ["active cache", "entry log"])
@pytest.mark.parametrize("place", ["entry log", "restart", "replay"])
@pytest.mark.parametrize("first", ["old0", "new0"])
async def test_the_replacement_of_leftovers_continues_after_a_flush_or_a_restart(
    tmp_path, before, place, first
):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await move_entries(w, before)
        await asyncio.sleep(1)
        await create(w, token=2, ctime_ms=1)  # with this clock, the old entries are not provably older
        assert await add_all(w.wire, entries(first)) == [OK]
        await move_entries(w, place)
        await asyncio.sleep(5)  # the bookie identifies the new ledger
        assert await add_all(w.wire, entries("new1 new3 new5")) == [OK] * 3
        for words in ("old1", "old5"):
            assert await add_all(await Wire.to(w.server), entries(words)) == [FENCED]
        assert await content(w) == f"{first} new1 new3 old4 new5"


@pytest.mark.parametrize("event", ["deletion", "undo", "restore"])
async def test_only_a_new_ledger_makes_entries_replaceable(tmp_path, event):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await asyncio.sleep(1)
        await w.store.ledgers.delete(7)
        if event != "deletion":
            await create(w, token=1 if event == "undo" else 2)
        with patch.object(w.server.guard, "provably_predates_a_restore", return_value=event == "restore"):
            assert await add_all(w.wire, entries("new0")) == [FENCED]
        assert await add_all(w.wire, entries("old3* old5"), flags=v2.RECOVERY_ADD) == [OK] * 2


@pytest.mark.slow
@sweep(
    ("digest", "offset"),
    product((DigestType.CRC32C, DigestType.CRC32, DigestType.MAC), (-4, -1, 7, 15, 23, 31, 33, 60)),
    every=3,
)
async def test_a_resend_replaces_a_corrupt_replica(tmp_path, digest, offset):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w, digest=digest)
        await w.stop()
        (body,), (log,) = entries("old3", digest=digest), tmp_path.glob("ledgers/current/*.log")
        data = bytearray(log.read_bytes())
        data[data.index(body) + offset] ^= 0x08
        log.write_bytes(data)
        await w.start(**CHECKED, **{"bkctl.scrubEnabled": "false"})
        with spy("read_store") as store:
            assert await add_all(w.wire, [body]) == [OK]
        assert digest is DigestType.MAC or not store.called
        assert await content(w, digest=digest) == STORED


@pytest.mark.parametrize(
    "call", [(LocationsIndex, "last_entry_id"), (LocationsIndex, "get"), (EntryLogReader, "read_windows")]
)
async def test_a_failed_lookup_replaces_nothing_and_ends_no_writer(tmp_path, call):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await move_entries(w, "restart")
        with patch.object(*call, side_effect=OSError(errno.EMFILE, "too many files")):
            assert await add_all(w.wire, entries("new0 new5")) == ["EIO"] * 2
        assert await add_all(w.wire, entries("old4")) == [OK]
        assert await content(w) == STORED


@pytest.mark.parametrize("wait", ["read_store", "confirm"])
@pytest.mark.parametrize("error", [errno.EIO, errno.ENOENT])
async def test_a_conflict_stands_if_the_stored_entry_is_destroyed_during_the_wait(tmp_path, wait, error):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await move_entries(w, "restart")
        start_waiting, directory = getattr(OverwriteLookup, wait), w.server.storage.directory_for(7)
        with ExitStack() as stack:

            def destroy_and_wait(*arguments, **named):
                stack.enter_context(patch.object(type(directory), "cached_entry", return_value=None))
                stack.enter_context(
                    patch.object(EntryLogReader, "read_windows", side_effect=OSError(error, ""))
                )
                stack.enter_context(
                    patch.object(EntryLogReader, "exact_entry", side_effect=OSError(error, ""))
                )
                start_waiting(*arguments, **named)

            with patch.object(OverwriteLookup, wait, destroy_and_wait):
                assert await add_all(w.wire, entries("new0")) == [FENCED]
        assert await content(w) == STORED


@pytest.mark.parametrize("event", ["add", "recovery add", "fence", "limbo", "deletion", "full cache"])
async def test_a_held_add_respects_what_happens_during_its_disk_read(tmp_path, event):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await w.server.flush()
        ledger, read_disk = w.server.storage.ledger(7), OverwriteLookup.read_disk
        with slow_disk():
            adding = await held(await Wire.to(w.server), entries("new2"))
            if event == "fence":
                await w.wire.ask(fence(7))
            elif event == "limbo":
                ledger.directory.set_limbo(ledger)
            elif event == "deletion":
                w.server.bookie.delete_ledger(7)
            elif event == "full cache":
                ledger.directory.active.used = ledger.directory.active.capacity
            else:
                flags = v2.RECOVERY_ADD if event == "recovery add" else 0
                with patch.object(OverwriteLookup, "read_disk", read_disk):
                    assert await add_all(w.wire, entries("old2"), flags=flags) == [OK]
                await w.server.flush()
        assert await adding == [{"limbo": "EIO", "deletion": "EIO", "full cache": OK}.get(event, FENCED)]


async def test_held_adds_are_bounded_and_leave_no_cycles(tmp_path):
    bodies = entries(" ".join(f"old{entry_id}" for entry_id in range(2000)))
    async with world(tmp_path, **{"bkctl.queuedAddBytesMax": str(1 << 20)}) as w:
        await add_all(w.wire, bodies[:1500])
        await w.server.flush()
        with cyclic_garbage() as garbage:
            with slow_disk():
                adding = await held(w.wire, bodies)
                assert 1 << 20 <= w.server.bookie.overwrites.held_bytes < (1 << 20) + 2000
            assert await adding == [OK] * 2000
        assert not garbage.keys() & {"HeldAdd", "_Writer"}
        assert not w.server.storage.ledger(7).watched


@pytest.mark.slow
@pytest.mark.parametrize(("token", "result"), [(2, OK), (1, FENCED)], ids=["reused ids", "second writers"])
async def test_many_ledgers_share_their_verifications_of_the_store(tmp_path, token, result):
    async with world(tmp_path, **CHECKED) as w:
        ledger_ids, guard = range(40), w.server.guard
        for ledger_id in ledger_ids:
            await write_old(w, ledger_id)
            await asyncio.sleep(0.01)
            await create(w, ledger_id, token=token)
        with patch.object(guard, "advance", wraps=guard.advance) as advance:
            results = await add_all(w.wire, [entries("new0", ledger_id)[0] for ledger_id in ledger_ids])
        assert set(results) == {result}
        assert advance.call_count <= 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ack_quorum", "on_peers", "expected"),
    [
        (2, ["new", "new"], OK),
        (2, ["new"], OK),
        (1, ["new", "new"], FENCED),
        (3, ["new", "old"], OK),
        (2, ["new", "old"], FENCED),
        (2, ["new", None], FENCED),
        (1, ["new", None], FENCED),
        (2, ["old", "old"], FENCED),
        (1, [], FENCED),
    ],
)
async def test_the_other_replicas_decide_about_the_late_adds_of_a_deleted_ledger(
    tmp_path, ack_quorum, on_peers, expected
):
    """A paused bookie processes these adds after the reuse of the id, so they get the new identity."""
    names, memory = [f"bookie-{number}" for number in range(len(on_peers) + 1)], MemoryStore()
    async with AsyncExitStack() as stack:
        start = partial(running_bookie, metadata=memory, peers=peers_of, **CHECKED)
        servers = [await stack.enter_async_context(start(tmp_path / name, bookieId=name)) for name in names]
        metadata = replace(described(names), ack_quorum_size=ack_quorum)
        await servers[0].store.ledgers.create(metadata, 7, creator_token=2)
        slow, *peers = [await Wire.to(server) for server in servers]
        assert await add_all(slow, entries("old0 old1")) == [OK] * 2

        adding = asyncio.create_task(add_all(slow, entries("new0 new1 new2")))
        await asyncio.sleep(1)
        for wire, word in zip(peers, on_peers, strict=True):
            if word is not None:
                assert await add_all(wire, entries(f"{word}0")) == [OK]
        assert await adding == [expected] * 3
        stored = [(await slow.ask(read(7, entry_id))).entry for entry_id in (0, 1)]
        assert stored == entries("new0 new1" if expected == OK else "old0 old1")


async def test_a_held_add_that_is_rejected_does_not_expose_a_leftover_to_a_recovery(tmp_path):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await w.server.flush()
        await asyncio.sleep(1)
        await create(w, token=2, ctime_ms=1)  # with this clock, the old entries are not provably older
        with slow_disk():
            adding = await held(await Wire.to(w.server), entries("new0"))
            await w.wire.ask(fence(7))
        assert await adding == [FENCED]
        assert await w.read(7, 0, fencing=True) == "EUNKNOWNLEDGERSTATE"


# -- recovery adds without space (B5, B10, B11) ---------------------------------------------------

RECOVERY, READ_ONLY = v2.RECOVERY_ADD | v2.HIGH_PRIORITY, "EREADONLY"
NO_RESERVE = CHECKED | {"minUsableSizeForHighPriorityWrites": str(1 << 62)}


async def use_up_space(w):
    """Make a bookie with `NO_RESERVE` read-only, so that it has no space for recovery adds."""
    await w.server.mode.set_read_only(True)
    await w.server.disk_checks.check()
    assert not w.server.storage.directories[0].accepts_recovery_adds


@pytest.mark.slow
@pytest.mark.parametrize("digest", DigestType)
@pytest.mark.parametrize("place", ["active cache", "flushing cache", "entry log", "replay"])
async def test_without_space_exactly_the_recovery_adds_of_stored_entries_succeed(tmp_path, place, digest):
    async with world(tmp_path, **NO_RESERVE) as w:
        await write_old(w, digest=digest)
        await move_entries(w, place, NO_RESERVE)
        await use_up_space(w)
        cache = w.server.storage.directories[0].active
        used = cache.used
        adds = entries("old0 old1* old2 new3 old4* old5", digest=digest)
        assert await add_all(w.wire, adds, flags=RECOVERY) == [OK, OK, READ_ONLY, READ_ONLY, OK, READ_ONLY]
        for flags in (0, v2.RECOVERY_ADD, v2.HIGH_PRIORITY):
            assert await add_all(w.wire, adds[:1], flags=flags) == [READ_ONLY]
        assert (await w.wire.ask(v2.AddRequest(RECOVERY, OTHER_KEY, adds[0]))).rc == ResultCode.EUA.rc
        assert (cache.used, w.server.bookie.adds_in_progress) == (used, 0)
        assert await content(w, digest=digest) == STORED


@pytest.mark.parametrize("digest", [DigestType.CRC32C, DigestType.MAC])
@pytest.mark.parametrize("position", [16, 33, -1], ids=["lac", "digest", "payload"])
async def test_without_space_a_corrupt_replica_does_not_stand_for_a_recovery_add(tmp_path, position, digest):
    async with world(tmp_path, **NO_RESERVE) as w:
        await create(w, digest=digest)
        (intact,) = entries("old0", digest=digest)
        corrupt = bytearray(intact)
        corrupt[position] ^= 1
        assert await add_all(w.wire, [bytes(corrupt)]) == [OK]
        await use_up_space(w)
        assert await add_all(w.wire, [intact], flags=RECOVERY) == [READ_ONLY]


@pytest.mark.parametrize("doubt", ["DELETION_PENDING", "HAND_OFF_PENDING", "leftover", "failing disk"])
async def test_without_space_a_replica_that_may_not_last_does_not_stand_for_a_recovery_add(tmp_path, doubt):
    async with world(tmp_path, **NO_RESERVE) as w:
        await write_old(w)
        await use_up_space(w)
        if doubt == "leftover":
            ledger = w.server.storage.ledger(7)
            ledger.directory.declare_leftovers(ledger, 0)
        elif doubt == "failing disk":
            w.server.mode.policy.set_reason("checkpoints", "checkpoints fail")
            w.server.mode.apply()
        else:
            w.server.bookie.removals.set_pending(Removal[doubt], [7])
        assert await add_all(w.wire, entries("old0"), flags=RECOVERY) == [READ_ONLY]


async def test_without_space_a_recovery_add_waits_for_the_sync_of_its_entry(tmp_path):
    async with world(tmp_path, **NO_RESERVE) as w:
        await write_old(w)
        await use_up_space(w)
        journal = w.server.journals[0]
        with patch.object(journal, "append") as append:
            w.wire.send(v2.AddRequest(RECOVERY, KEY, entries("old0")[0]).encode())
            with pytest.raises(TimeoutError):
                await w.wire.frame(5)
        assert not append.call_args.kwargs, "the token is not deferred"
        journal.append(*append.call_args.args)
        assert v2.decode_response(await w.wire.frame()).rc == 0
