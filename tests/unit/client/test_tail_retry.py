"""How `tail` handles failed long polls."""

from unittest.mock import AsyncMock, Mock

import pytest

from bkctl.errors import ReadError
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant


async def test_tail_gives_up_only_after_five_consecutive_failures(monkeypatch):
    async with FakeCluster(3).client() as client, await client.create_ledger() as ledger:
        reader = await client.open_ledger_no_recovery(ledger.ledger_id)
        failure, polled = ReadError("no bookie responded"), Mock()
        poll = AsyncMock(side_effect=[*[failure] * 4, polled, *[failure] * 5])
        monkeypatch.setattr(type(reader), "poll", poll)
        tail = reader.tail()
        assert await anext(tail) is polled.entry
        with pytest.raises(ReadError):
            await anext(tail)
        assert [call.args[0] for call in poll.await_args_list] == [0] * 5 + [1] * 5
