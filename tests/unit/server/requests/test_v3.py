"""Invalid and uncommon requests of protocol v3."""

from contextlib import asynccontextmanager

from bkctl.formats.pb import wire_pb2 as pb
from tests.support.embedded_bookie import KEY, Wire, add, entry, running_bookie


@asynccontextmanager
async def bookie_with_entries(tmp_path):
    async with running_bookie(tmp_path) as server:
        wire = await Wire.to(server)
        for entry_id in range(2):
            assert (await wire.ask(add(7, entry_id))).rc == 0
        yield server


async def test_invalid_requests_are_rejected_and_change_nothing(tmp_path):
    async with bookie_with_entries(tmp_path) as server:
        wire = await Wire.to(server)
        recovery = {"masterKey": KEY, "flag": pb.AddRequest.RECOVERY_ADD}
        poll = {"previousLAC": -1, "timeOut": 600_000, "flag": pb.ReadRequest.ENTRY_PIGGYBACK}
        for operation, fields, status in (
            (pb.ADD_ENTRY, {"entryId": 2, "body": entry(7, 2)[:20], **recovery}, pb.EBADREQ),
            (pb.ADD_ENTRY, {"entryId": -0x2000, "body": entry(7, -0x2000), **recovery}, pb.EBADREQ),
            (pb.WRITE_LAC, {"lac": 1, "masterKey": KEY, "body": b"short"}, pb.EBADREQ),
            (pb.READ_ENTRY, {"entryId": 0, "flag": pb.ReadRequest.FENCE_LEDGER}, pb.EUA),
            (pb.READ_ENTRY, {"entryId": 0, **poll}, pb.EBADREQ),
        ):
            assert (await wire.ask_v3(operation, ledgerId=7, **fields)).status == status, fields
        found = (await wire.ask_v3(pb.READ_LAC, ledgerId=7)).readLacResponse
        assert (found.lacBody, found.lastEntryBody) == (b"", entry(7, 1))
        assert (await wire.ask(add(7, 2))).rc == 0


async def test_a_long_poll_without_piggyback_returns_the_requested_entry(tmp_path):
    async with bookie_with_entries(tmp_path) as server:
        wire = await Wire.to(server)
        response = await wire.ask_v3(pb.READ_ENTRY, ledgerId=7, entryId=1, previousLAC=-1, timeOut=600_000)
        assert (response.readResponse.body, response.readResponse.maxLAC) == (entry(7, 1), 0)


async def test_an_explicit_lac_is_readable_on_a_bookie_without_entries_of_the_ledger(tmp_path):
    async with bookie_with_entries(tmp_path) as server:
        wire, packet = await Wire.to(server), (8).to_bytes(8) + (3).to_bytes(8)
        assert (
            await wire.ask_v3(pb.WRITE_LAC, ledgerId=8, lac=3, masterKey=KEY, body=packet)
        ).status == pb.EOK
        response = await wire.ask_v3(pb.READ_LAC, ledgerId=8)
        assert (response.status, response.readLacResponse.lacBody) == (pb.EOK, packet)
