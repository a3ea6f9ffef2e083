"""Hung bookies delay `log list` only once."""

import asyncio
from types import SimpleNamespace

import pytest

from bkctl.cli.commands.log.record_counter import RecordCounter
from bkctl.metadata.drivers.memory import MemoryTree
from tests.unit.client.fake_cluster import FakePool


@pytest.mark.instant
async def test_open_segments_are_unknown_after_one_timeout_and_others_are_still_counted():
    async def count(segments):
        if not segments[0].completed:
            await asyncio.Event().wait()
        return 7

    client = SimpleNamespace(metadata=SimpleNamespace(tree=MemoryTree()), pool=FakePool({}))
    counter, loop = RecordCounter(1), asyncio.get_running_loop()
    start_s = loop.time()
    for completed, expected in (False, None), (False, None), (True, 7):
        records, error = await counter.count(
            SimpleNamespace(count=count, client=client), [SimpleNamespace(completed=completed)]
        )
        assert (records, error is None) == (expected, completed)
    assert round(loop.time() - start_s) == 1
