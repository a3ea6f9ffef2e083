"""A request leaves no objects that refer to each other, however it ends.

Only a search frees these, and it holds up the event loop. If they were old before, nothing ever frees them;
see `bkctl.runtime.python_gc`.
"""

from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from bkctl.errors import NoSuchLedgerError
from bkctl.formats import request_v2 as v2
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode as E
from bkctl.types import LedgerMetadata, Segment
from tests.support.embedded_bookie import KEY, OTHER_KEY, Wire, add, entry, fence, read, running_bookie
from tests.support.reference_cycles import cyclic_garbage
from tests.support.sweeps import sweep

pytestmark = pytest.mark.slow

OPEN, FENCED, UNKNOWN = 7, 8, 9
POLL = {"entryId": -1, "timeOut": 1, "flag": pb.ReadRequest.ENTRY_PIGGYBACK}
TIMES = 20

Ask = Callable[[Wire], Awaitable[int]]


def _v2(request: v2.AddRequest | v2.ReadRequest, code: E) -> tuple[Ask, int]:
    async def ask(wire: Wire) -> int:
        return (await wire.ask(request)).rc

    return ask, code.rc


def _v3(operation: int, status: int, **fields: object) -> tuple[Ask, int]:
    async def ask(wire: Wire) -> int:
        return (await wire.ask_v3(operation, **fields)).status

    return ask, status


REQUESTS = {
    "add": _v2(add(OPEN, 3, flags=v2.RECOVERY_ADD), E.EOK),
    "add with another key": _v2(add(OPEN, 4, key=OTHER_KEY), E.EUA),
    "add behind a fence": _v2(add(FENCED, 1), E.EFENCED),
    "v3 add behind a fence": _v3(
        pb.ADD_ENTRY, pb.EFENCED, ledgerId=FENCED, entryId=1, masterKey=KEY, body=entry(FENCED, 1)
    ),
    "read": _v2(read(OPEN, 0), E.EOK),
    "read of no entry": _v2(read(OPEN, 1), E.ENOENTRY),
    "read of no ledger": _v2(read(UNKNOWN, 0), E.ENOLEDGER),
    "fence": _v2(fence(FENCED), E.ENOENTRY),
    "v3 read of no entry": _v3(pb.READ_ENTRY, pb.ENOENTRY, ledgerId=OPEN, entryId=1),
    "v3 read of no ledger": _v3(pb.READ_ENTRY, pb.ENOLEDGER, ledgerId=UNKNOWN, entryId=0),
    "poll for an entry of other bookies": _v3(pb.READ_ENTRY, pb.EOK, ledgerId=OPEN, previousLAC=0, **POLL),
    "poll without news": _v3(pb.READ_ENTRY, pb.EOK, ledgerId=OPEN, previousLAC=9, **POLL),
    "LAC of an empty ledger": _v3(pb.READ_LAC, pb.ENOENTRY, ledgerId=FENCED),
    "entries of no ledger": _v3(pb.GET_LIST_OF_ENTRIES_OF_LEDGER, pb.ENOLEDGER, ledgerId=UNKNOWN),
}


@sweep("checked", ["false", "true"])
@pytest.mark.parametrize("name", REQUESTS)
async def test_a_request_leaves_no_cycle(tmp_path: Path, name: str, checked: str) -> None:
    ask, expected = REQUESTS[name]
    async with running_bookie(tmp_path, **{"bkctl.checkFirstAdds": checked}) as server:
        wire = await Wire.to(server)
        for entry_id in (0, 2, 3):
            assert (await wire.ask(add(OPEN, entry_id, flags=v2.RECOVERY_ADD))).rc == 0
        metadata = LedgerMetadata(1, 1, 1, (Segment(0, (server.bookie_id,)),))
        await server.store.ledgers.create(metadata, FENCED, creator_token=1)  # so that it may deny entries
        await wire.ask(fence(FENCED))
        wire = await Wire.to(server)  # the other one speaks v2 for good
        with cyclic_garbage() as left:
            answers = {await ask(wire) for _ in range(TIMES)}
    assert answers == {expected}
    assert left.total() < TIMES, left


async def test_a_read_whose_ledger_was_deleted_while_it_waited_leaves_no_cycle(tmp_path: Path) -> None:
    async with running_bookie(tmp_path) as server:
        with cyclic_garbage() as left:
            answers = {type((await server.reads.load([(UNKNOWN, 0)]))[0]) for _ in range(TIMES)}
    assert answers == {NoSuchLedgerError}
    assert left.total() < TIMES, left
