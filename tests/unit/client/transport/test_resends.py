"""Every kind of read survives one dropped connection, and is not sent a third time."""

import asyncio

import pytest

from bkctl.errors import BookieHandleNotAvailableError, BookKeeperError, NoSuchLedgerError
from bkctl.formats import request_v3
from bkctl.formats.request_v2 import BatchReadRequest, BatchReadResponse, ReadRequest
from bkctl.formats.result_code import ResultCode
from tests.unit.client.fake_bookie import B1, HANG_UP, kind_answer, serving


async def collect(request, count):
    """Return the first `count` results that a request passes to its callback, or raise its error."""
    responses, found = asyncio.Queue(), []
    request(responses.put_nowait)
    while len(found) < count:
        if isinstance(response := await responses.get(), BookKeeperError):
            raise response
        found += response
    return found


READS = {
    "read_entry": lambda channel: channel.read_entry(1, 2),
    "read_entries": lambda channel: channel.read_entries(1, [1, 2, 3]),
    "request_entry": lambda channel: collect(
        lambda then: channel.request_entry(1, 2, then, lambda _: False), 1
    ),
    "request_entries": lambda channel: collect(lambda then: channel.request_entries(1, [1, 2, 3], then), 3),
    "fencing read": lambda channel: channel.read_last(1, fence_key=b"key"),
    "batch_read": lambda channel: channel.batch_read(1, 2, 5, 1000),
    "read_lac": lambda channel: channel.read_lac(1),
    "list_entries": lambda channel: channel.list_entries(1),
    "bookie_info": lambda channel: channel.bookie_info(),
}


@pytest.mark.parametrize("drops", [1, 2])
@pytest.mark.parametrize("name", READS)
async def test_a_read_is_sent_once_more_after_its_connection_was_dropped(name, drops):
    hang_ups = []

    def respond(request):
        is_plain = isinstance(request, ReadRequest)
        if hang_ups and (not is_plain or request.entry_id == 2):  # in the middle of a group
            return hang_ups.pop()
        if is_plain:
            return kind_answer(request)
        if isinstance(request, BatchReadRequest):
            return BatchReadResponse(
                ResultCode.ENOLEDGER.rc, request.ledger_id, request.entry_id, request.request_id
            ).encode()
        return request_v3.encode_response(request, ResultCode.ENOLEDGER)

    async def outcome():
        try:
            return await READS[name](pool.channel(B1))
        except (NoSuchLedgerError, BookieHandleNotAvailableError) as error:
            return type(error)

    async with serving() as (bookie, pool):
        bookie.answer = respond
        expected = await outcome()
        assert expected is not BookieHandleNotAvailableError
        hang_ups += [HANG_UP] * drops
        assert await outcome() == (expected if drops == 1 else BookieHandleNotAvailableError)
        assert not hang_ups
