"""The writer that the tests against Apache BookKeeper disturb."""

import asyncio

import pytest

from bkctl.errors import LedgerFencedError
from tests.interop.busy_writer import BusyWriter
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant


async def test_a_fence_is_its_failure_also_if_no_add_was_pending() -> None:
    async with FakeCluster(3).client() as client:
        writing = await BusyWriter.start(client)
        await writing.acked(1)
        writer = writing.writer
        while writer.last_add_confirmed < writer.last_add_pushed:
            await asyncio.sleep(0)
        stored_by_two = writer.last_add_confirmed
        writer.add_failed(writer.metadata.last_segment.ensemble[2], stored_by_two, LedgerFencedError("late"))
        acked, failure = await writing.ended()
    assert acked == stored_by_two + 1
    assert isinstance(failure, LedgerFencedError)
