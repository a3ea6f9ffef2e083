"""The meaning of unusual values in a writer's options."""

import asyncio
import math

import pytest

from bkctl.streams import WriterOptions
from tests.sim.streams.fault_free import play


@pytest.mark.parametrize("by_writer", [True, False])
@pytest.mark.parametrize(("hours", "kept"), [(-1, 3), (-math.inf, 3), (math.inf, 3), (0, 0)])
def test_only_a_retention_that_has_passed_deletes_records(hours, kept, by_writer):
    async def program(logs):
        for _ in range(3):
            async with await logs.writer("s") as writer:
                await writer.write(b"old")
        await asyncio.sleep(1)
        if by_writer:
            async with await logs.writer("s", options=WriterOptions(retention_hours=hours)) as writer:
                await writer.write(b"new")
        else:
            assert (await logs.upkeep("s").older_than(hours) is None) == bool(kept)
            await logs.upkeep("s").retain(hours)
        return [record.payload async for record in await logs.reader("s")]

    assert play(program, ticking=True).count(b"old") == kept


@pytest.mark.parametrize(("minutes", "segments"), [(math.inf, [1, 1]), (1e-9, [1, 2])])
def test_a_segment_ends_only_after_its_time(minutes, segments):
    async def program(logs):
        options = WriterOptions("lz4", segment_bytes=math.inf, segment_minutes=minutes)
        async with await logs.writer("s", options=options) as writer:
            for _ in segments:
                await writer.write(b"record")
                await asyncio.sleep(10)
        return [record.dlsn.segment async for record in await logs.reader("s")]

    assert play(program, ticking=True) == segments
