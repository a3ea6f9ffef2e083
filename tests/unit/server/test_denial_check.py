"""A client that has not verified the bookie's identity gets a denial only if the ledger names it."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.formats.bookie_identity import BookieIdentity, encode_request
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.server import recent_deletions
from bkctl.server.denial_check import is_named_for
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
    monkeypatch.setattr(recent_deletions, "_KEPT_MAX", 1 if case == "many deleted since" else 2)
    metadata = in_recovery(["a", "b"]) if case == "created again elsewhere" else None
    async with bookie_with(tmp_path, metadata) as server:
        wire = await Wire.to(server)
        for ledger_id in (7, 8):
            await wire.ask(fence(ledger_id, key=OTHER_KEY if case == "another password" else KEY))
            server.bookie.delete_ledger(ledger_id)
        await asyncio.sleep(61 if case == "deleted long ago" else 59)
        assert await outcomes(server, 0) == {expected}


async def test_without_the_store_only_a_client_that_verified_the_identity_gets_a_denial(tmp_path):
    async with bookie_with(tmp_path, in_recovery([ME])) as server:
        server.store.tree.suspend()
        assert await outcomes(server, 0) == {UNKNOWN}
        wire = await Wire.to(server)
        wire.send(encode_request(BookieIdentity(ME)))
        await wire.frame()
        assert (await wire.ask(fence(7, 0))).rc == ResultCode.ENOENTRY.rc
        server.store.tree.resume()


@pytest.mark.parametrize(
    ("state", "second"), [(MetadataState.IN_RECOVERY, DENIED), (MetadataState.OPEN, UNKNOWN)]
)
async def test_one_lookup_serves_a_recovery_unless_the_ensemble_can_change(tmp_path, state, second):
    async with bookie_with(tmp_path, replace(in_recovery([ME]), state=state)) as server:
        assert await outcomes(server, -1) == {DENIED}
        server.store.tree.suspend()
        assert await outcomes(server, 0) == {second}
        server.store.tree.resume()


async def test_waiting_denials_block_no_other_request_and_survive_a_short_outage(tmp_path):
    async with bookie_with(tmp_path, in_recovery([ME])) as server:
        server.store.tree.suspend()
        wire = await Wire.to(server)
        wire.send(b"".join(fence(7, entry_id).encode() for entry_id in range(100)))
        assert (await wire.ask(add(8, 0, flags=v2.RECOVERY_ADD))).ledger_id == 8
        await asyncio.sleep(3)
        server.store.tree.resume()
        responses = [v2.decode_response(await wire.frame()) for _ in range(100)]
        assert {response.rc for response in responses} == {ResultCode.ENOENTRY.rc}
