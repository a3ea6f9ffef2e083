"""A client that has not verified the bookie's identity gets a denial only if the ledger names it."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import patch

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.server.admission.denial_check import ABANDONED_S, is_named_for
from bkctl.server.life_cycle import tracker
from bkctl.server.requests.connection import Connection
from bkctl.types import LedgerMetadata, MetadataState, Segment
from tests.support.embedded_bookie import KEY, OTHER_KEY, Wire, add, entry, fence, read, running_bookie

pytestmark = [pytest.mark.fault("F71"), pytest.mark.simulated]

ME = "bookie-1"
DENIED, DELETED, UNKNOWN = "denied", "deleted", "unknown"


def in_recovery(*ensembles, write_quorum_size=None):
    """Return the metadata of a ledger whose segments have ten entries each."""
    segments = tuple(Segment(10 * number, tuple(each)) for number, each in enumerate(ensembles))
    size = len(ensembles[0])
    metadata = LedgerMetadata(size, write_quorum_size or size, 1, segments)
    return replace(metadata, state=MetadataState.IN_RECOVERY)


@asynccontextmanager
async def bookie_with(directory, metadata):
    async with running_bookie(directory, **{"bkctl.checkFirstAdds": "true"}) as server:
        if metadata is not None:
            await server.store.ledgers.create(metadata, 7, creator_token=1)
        yield server


async def outcomes(server, entry_id):
    """Return the outcomes of the three kinds of fencing read."""
    wire, wire_v3 = await Wire.to(server), await Wire.to(server)
    plain = await wire.ask(fence(7, entry_id))
    batch = await wire.ask(v2.BatchReadRequest(v2.FENCING, 7, entry_id, 1, 10, 1000, KEY))
    response = await wire_v3.ask_v3(
        pb.READ_ENTRY, ledgerId=7, entryId=entry_id, masterKey=KEY, flag=pb.ReadRequest.FENCE_LEDGER
    )
    by_rc = {ResultCode.ENOENTRY.rc: DENIED, ResultCode.ENOLEDGER.rc: DELETED, ResultCode.EIO.rc: UNKNOWN}
    by_status = {pb.ENOENTRY: DENIED, pb.ENOLEDGER: DELETED, pb.EUNKNOWNLEDGERSTATE: UNKNOWN}
    return {by_rc[plain.rc], by_rc[batch.rc], by_status[response.status]}


@pytest.mark.parametrize(
    ("metadata", "entry_id", "named"),
    [
        (in_recovery([ME, "b"]), -1, True),
        (in_recovery([ME, "b"], ["c", "b"]), -1, False),
        (in_recovery([ME, "b"], ["c", "b"]), 9, True),
        (in_recovery([ME, "b"], ["c", "b"]), 10, False),
        (in_recovery([ME, "b", "c"], write_quorum_size=2), 1, False),
        (in_recovery([ME, "b", "c"], write_quorum_size=2), 2, True),
    ],
)
def test_only_the_write_set_of_an_entry_is_named_for_it(metadata, entry_id, named):
    assert is_named_for(metadata, ME, entry_id) is named


@pytest.mark.parametrize(
    ("metadata", "expected"),
    [
        (in_recovery([ME, "b"]), DENIED),
        (replace(in_recovery([ME, "b"]), state=MetadataState.OPEN), DENIED),
        (in_recovery(["a", "b"]), UNKNOWN),
        (in_recovery(["a", "b"]).with_closed(3, 30), UNKNOWN),  # it may be another cluster's ledger 7
        (None, UNKNOWN),
    ],
)
async def test_a_fencing_read_gets_a_denial_only_if_the_metadata_names_the_bookie(
    tmp_path, metadata, expected
):
    async with bookie_with(tmp_path, metadata) as server:
        assert await outcomes(server, 0) == await outcomes(server, -1) == {expected}
        assert server.storage.ledger(7).fenced


async def test_entries_that_a_recovery_has_sent_here_do_not_entitle_the_bookie_to_deny_others(tmp_path):
    async with bookie_with(tmp_path, in_recovery(["a", "b"])) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 0, flags=v2.RECOVERY_ADD))).rc == 0
        assert (await wire.ask(fence(7, 0))).entry == entry(7, 0)
        assert await outcomes(server, 1) == {UNKNOWN}
        assert (await wire.ask(read(7, 1))).rc == ResultCode.ENOENTRY.rc


@pytest.mark.slow
@pytest.mark.parametrize(
    ("case", "expected"),
    [
        ("just deleted", DELETED),
        ("another password", UNKNOWN),
        ("deleted long ago", UNKNOWN),
        ("many deleted since", UNKNOWN),
        ("created again elsewhere", UNKNOWN),
    ],
)
async def test_a_deleted_ledger_is_denied_only_briefly_and_only_with_its_password(
    tmp_path, monkeypatch, case, expected
):
    monkeypatch.setattr(tracker, "REMOVALS_KEPT_MAX", 1 if case == "many deleted since" else 2)
    metadata = in_recovery(["a", "b"]) if case == "created again elsewhere" else None
    async with bookie_with(tmp_path, metadata) as server:
        wire = await Wire.to(server)
        for ledger_id in (7, 8):
            await wire.ask(fence(ledger_id, key=OTHER_KEY if case == "another password" else KEY))
            server.bookie.delete_ledger(ledger_id)
        await asyncio.sleep(61 if case == "deleted long ago" else 59)
        assert await outcomes(server, 0) == {expected}


async def test_without_the_store_a_recovery_can_fence_and_a_verified_client_gets_every_denial(tmp_path):
    async with bookie_with(tmp_path, in_recovery([ME])) as server:
        server.store.tree.suspend()
        assert await outcomes(server, -1) == {DENIED}
        wire = await Wire.to(server)
        await wire.identify()
        assert (await wire.ask(fence(7, 0))).rc == ResultCode.ENOENTRY.rc
        server.store.tree.resume()


async def test_a_replaced_bookie_does_not_rely_on_the_ensemble_of_the_first_add(tmp_path):
    """Bookie "a" has replaced this one and has entry 10. A denial in its name would truncate the ledger."""
    async with bookie_with(tmp_path, replace(in_recovery([ME]), state=MetadataState.OPEN)) as server:
        wire = await Wire.to(server)
        for entry_id in range(10):
            assert (await wire.ask(add(7, entry_id))).rc == 0
        await server.store.ledgers.write(7, in_recovery([ME], ["a"]), 0)
        server.store.tree.suspend()
        asyncio.get_running_loop().call_later(20, server.store.tree.resume)
        assert await outcomes(server, 10) == {UNKNOWN}


async def test_the_denials_of_an_empty_ledger_share_the_lookup_of_their_own_recovery(tmp_path):
    async with bookie_with(tmp_path, in_recovery([ME])) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(fence(7))).rc == ResultCode.ENOENTRY.rc
        server.store.tree.suspend()
        wire.send(fence(7, 0).encode())
        assert v2.decode_response(await wire.frame(1)).rc == ResultCode.ENOENTRY.rc
        server.store.tree.resume()
        await server.store.ledgers.write(7, in_recovery(["a"]), 0)
        assert [(await wire.ask(fence(7, each))).rc for each in (-1, 0)] == [ResultCode.EIO.rc] * 2


def batch_fence(ledger_id, entry_id):
    return v2.BatchReadRequest(v2.FENCING, ledger_id, entry_id, 1, 10, 1000, KEY)


@pytest.mark.slow
@pytest.mark.fault("F12")
@pytest.mark.parametrize("request_of", [fence, batch_fence])
@pytest.mark.parametrize("outage_s", [3, 60, ABANDONED_S + 10])
async def test_waiting_denials_get_no_error_and_block_no_other_request(tmp_path, request_of, outage_s):
    async with bookie_with(tmp_path, in_recovery([ME])) as server:
        server.store.tree.suspend()
        wire = await Wire.to(server)
        wire.send(b"".join(request_of(7, entry_id).encode() for entry_id in range(100)))
        with pytest.raises(TimeoutError):
            await wire.frame(outage_s)
        assert (await wire.ask(add(8, 0, flags=v2.RECOVERY_ADD))).ledger_id == 8
        if outage_s > ABANDONED_S:
            assert server.listener.memory.held_bytes == 0
        server.store.tree.resume()
        if outage_s < ABANDONED_S:
            responses = [v2.decode_response(await wire.frame(1)) for _ in range(100)]
            assert {response.rc for response in responses} == {ResultCode.ENOENTRY.rc}


@pytest.mark.slow
async def test_a_mass_failover_waits_within_the_memory_budget_and_reads_in_batches(tmp_path):
    settings = {"bkctl.checkFirstAdds": "true", "bkctl.heldBytesMaxPerConnection": str(1 << 20)}
    async with running_bookie(tmp_path, **settings) as server:
        ledger_ids, tree = range(1500), server.store.tree
        for ledger_id in ledger_ids:
            await server.store.ledgers.create(in_recovery([ME]), ledger_id, creator_token=1)
        tree.suspend()
        wire = await Wire.to(server)
        wire.send(b"".join(fence(ledger_id, 0).encode() for ledger_id in ledger_ids))
        await asyncio.sleep(10)
        assert 2 << 20 < server.listener.memory.held_bytes < 2.2 * (1 << 20)
        with patch.object(tree, "get_many", wraps=tree.get_many) as get_many:
            tree.resume()
            responses = [v2.decode_response(await wire.frame()) for _ in ledger_ids]
        assert {response.rc for response in responses} == {ResultCode.ENOENTRY.rc}
        assert 0 < get_many.call_count < 50


async def test_the_fences_of_a_mass_failover_share_journal_wakeups_and_socket_writes(tmp_path):
    async with running_bookie(tmp_path) as server:
        wire, (journal,) = await Wire.to(server), server.journals
        with (
            patch.object(journal, "release_appends", wraps=journal.release_appends) as wake_journal,
            patch.object(Connection, "send", autospec=True, side_effect=Connection.send) as write,
        ):
            wire.send(b"".join(fence(ledger_id).encode() for ledger_id in range(320)))
            responses = [v2.decode_response(await wire.frame()) for _ in range(320)]
        assert {response.ledger_id for response in responses} == set(range(320))
        assert wake_journal.call_count == 5
        assert 0 < write.call_count <= 20


async def test_a_recovery_finds_the_last_entry_of_a_new_ledger_without_the_index(tmp_path):
    """These lookups run one at a time, and would limit the speed of a mass failover."""
    async with bookie_with(tmp_path, replace(in_recovery([ME]), state=MetadataState.OPEN)) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(add(7, 0))).rc == 0
        await server.flush()
        with patch.object(server.storage.directory_for(7).loader, "load_last_entry_id") as load:
            assert (await wire.ask(fence(7))).entry == entry(7, 0)
        load.assert_not_called()
