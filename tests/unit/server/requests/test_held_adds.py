"""The limits and the order of held adds. `tests/sim/test_first_adds.py` compares their results."""

import asyncio
import shutil

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.formats.ledger_identity import identity_of
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.admission.fence_check import HELD_OVERHEAD_BYTES
from bkctl.server.requests.connection_memory import ConnectionLimits
from bkctl.storage.write_cache import WriteCache
from bkctl.types import LedgerMetadata, Segment
from tests.sim.first_adds import OPEN, CheckingBookie, add_frame
from tests.support.embedded_bookie import (
    OTHER_KEY,
    Wire,
    add,
    entry,
    read,
    remove_labels,
    running_bookie,
)


def interleaved(number, ledger_ids, entries, size_bytes=7):
    return b"".join(add_frame(number, each, n, size_bytes) for n in range(entries) for each in ledger_ids)


@pytest.mark.parametrize("number", [0, 1], ids=["v2", "v3"])
@pytest.mark.parametrize(("directories", "journals", "runs"), [(1, 1, 1), (2, 1, 2), (2, 3, 6)])
async def test_a_release_makes_two_appends_for_each_directory_and_journal(
    number, directories, journals, runs
):
    twin = CheckingBookie(directories, journals)
    twin.receive(number, interleaved(number, range(12), 3))
    twin.release(dict.fromkeys(range(12), OPEN))
    assert sum(journal.appended for journal in twin.journals) == 2 * runs
    twin.sync()
    assert [twin.entry_ids(each) for each in range(12)] == [[0, 1, 2]] * 12
    assert twin.connections[number].account.held_bytes == 0


@pytest.mark.parametrize("is_coalescing", [False, True])
async def test_a_release_leaves_the_hold_of_the_coalescer_as_it_was(is_coalescing):
    twin = CheckingBookie()
    twin.receive(0, add_frame(0, 7, 0))
    if is_coalescing:
        twin.bookie.hold_appends()
    twin.release({7: OPEN})
    assert twin.bookie.holds_appends == is_coalescing


async def test_the_adds_of_a_paused_connection_do_not_overtake_its_held_ones():
    twin = CheckingBookie(limits=ConnectionLimits(1 << 20, held_bytes_max=1000))
    twin.bookie.store_replica(8, OPEN.master_key, entry(8, 0), lambda: None)
    twin.receive(0, add_frame(0, 7, 0))
    twin.receive(0, add_frame(0, 8, 1, 600))
    twin.receive(0, add_frame(0, 7, 1, 400) + add_frame(0, 7, 2, 500))
    assert twin.connections[0].paused
    twin.release({8: OPEN, 7: OPEN})
    twin.sync()
    assert twin.entry_ids(7) == [0, 1, 2]

    twin.receive(0, add_frame(0, 9, 0, 600))
    twin.receive(0, add_frame(0, 9, 1, 400) + add_frame(0, 9, 2, 500))
    twin.bookie.store_replica(9, OPEN.master_key, entry(9, 50), lambda: None)  # so that it is not new
    twin.release({9: OPEN})
    twin.sync()
    assert twin.entry_ids(9) == [50, 0, 1, 2]


async def test_a_burst_stays_within_the_memory_of_the_fence_check():
    twin = CheckingBookie(held_bytes_max=11 * HELD_OVERHEAD_BYTES)
    twin.receive(0, interleaved(0, range(15), 1))
    assert (len(twin.asked), twin.connections[0].paused) == (10, True)
    twin.release(dict.fromkeys(range(15), OPEN))
    twin.sync()
    assert [twin.entry_ids(each) for each in range(15)] == [[0]] * 15


async def test_a_burst_does_not_carry_an_oversized_add_past_the_frame_limit():
    twin = CheckingBookie(limits=ConnectionLimits(1000))
    twin.receive(0, add_frame(0, 7, 0) + add_frame(0, 8, 0, 2000))
    assert [*twin.asked] == [7]
    assert [v2.decode_response(each[4:]).rc for each in twin.responses[0]] == [ResultCode.EBADREQ.rc]


async def test_a_frame_that_has_partly_arrived_is_not_completed_from_the_shared_buffer():
    twin, frames = CheckingBookie(), interleaved(0, (7, 8), 1)
    twin.connections[0].get_buffer(-1)[: len(frames)] = frames
    twin.receive(0, frames[:-1])
    assert [*twin.asked] == [7]


@pytest.mark.slow
async def test_a_large_burst_yields_to_other_connections():
    twin = CheckingBookie()
    twin.receive(0, interleaved(0, range(400), 1))
    assert len(twin.asked) == 256
    await asyncio.sleep(0)
    assert len(twin.asked) == 400


async def test_no_ledger_waits_for_the_large_entry_of_another():
    twin = CheckingBookie()
    (directory,) = twin.storage.directories
    directory.active = WriteCache(5000)
    twin.receive(0, add_frame(0, 6, 0, 2000) + add_frame(0, 7, 0, 3500) + add_frame(0, 8, 0))
    twin.release(dict.fromkeys((6, 7, 8), OPEN))
    twin.sync()
    assert [twin.entry_ids(each) for each in (6, 7, 8)] == [[0], [], [0]]


async def test_held_adds_wait_for_a_full_write_cache():
    twin = CheckingBookie()
    (directory,) = twin.storage.directories
    directory.active = WriteCache(5000)
    twin.receive(0, interleaved(0, range(4), 2, 1000))
    twin.release(dict.fromkeys(range(4), OPEN))
    assert (twin.bookie.received_adds, twin.connections[0].paused) == (4, True)
    directory.active = WriteCache(5000)
    twin.bookie.resume_writers()
    twin.sync()
    assert [twin.entry_ids(each) for each in range(4)] == [[0, 1]] * 4
    assert twin.connections[0].account.held_bytes == 0


async def test_a_peer_that_changes_its_protocol_version_costs_no_other_peer_its_adds():
    twin = CheckingBookie()
    twin.receive(1, add_frame(1, 7, 0))
    twin.receive(0, add_frame(0, 8, 0))
    twin.receive(1, read(9, 0).encode())
    twin.release({7: OPEN, 8: OPEN})
    twin.sync()
    assert (twin.connections[1].closed, twin.entry_ids(8)) == (True, [0])


@pytest.mark.slow
@pytest.mark.simulated
async def test_a_replay_restores_the_keys_identities_and_entries_of_a_burst(tmp_path):
    memory, settings, identities = MemoryStore(), {"bkctl.checkFirstAdds": "true"}, {}
    async with running_bookie(tmp_path / "running", metadata=memory, **settings) as server:
        ledgers, wire = server.store.ledgers, await Wire.to(server)
        for ledger_id in range(20):
            metadata = LedgerMetadata(1, 1, 1, (Segment(0, ("bookie-1",)),))
            await ledgers.create(metadata, ledger_id, creator_token=ledger_id + 1)
            identities[ledger_id] = identity_of((await ledgers.read(ledger_id)).value)
        wire.send(b"".join(add(each, 0).encode() for each in identities))
        assert [v2.decode_response(await wire.frame()).rc for _ in identities] == [0] * 20
        await server.guard.advance()
        shutil.copytree(tmp_path / "running", tmp_path / "crashed")
    shutil.rmtree(tmp_path / "running")
    (tmp_path / "crashed").rename(tmp_path / "running")
    remove_labels(tmp_path / "running", memory)
    async with running_bookie(tmp_path / "running", metadata=memory, **settings) as server:
        assert {each: server.storage.ledger(each).identity for each in identities} == identities
        wire = await Wire.to(server)
        for ledger_id in identities:
            assert (await wire.ask(read(ledger_id, 0))).entry == entry(ledger_id, 0)
            assert (await wire.ask(add(ledger_id, 1, key=OTHER_KEY))).rc == ResultCode.EUA.rc
