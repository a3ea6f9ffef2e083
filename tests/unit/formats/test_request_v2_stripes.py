"""Splitting a block of adds into stripes."""

import random
from typing import Any

import pytest

from bkctl.formats.entry import Digester
from bkctl.formats.request_v2 import frames_in
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieIndex, DigestType


@pytest.mark.slow
@pytest.mark.parametrize("size", range(1, 8))
def test_each_bookie_gets_the_frames_that_the_schedule_assigns_to_it(loops: Any, size: int) -> None:
    rng, digester = random.Random(size), Digester(DigestType.CRC32C, b"")
    for quorum in range(1, size + 1):
        schedule = RoundRobinSchedule(size, quorum, 1)
        for count in range(2 * size + 2):
            for first in (*range(size), 2**31 - 2, 2**63 - max(1, count)):
                payloads = [rng.randbytes(rng.randrange(40)) for _ in range(count)]
                block, _ = digester.pack_block(1, first, -1, 0, payloads)
                frames = {at: block[start:end] for at, (start, end) in enumerate(frames_in(block), first)}
                assert loops.split_stripes(block, first, size, quorum) == [
                    b"".join(
                        frames[at] for at in schedule.stored_on(BookieIndex(index), first, first + count)
                    )
                    for index in range(schedule.stripe_count)
                ]


@pytest.mark.parametrize("tail", [b"\0", b"\0\0\0", b"\0\0\0\2x", b"\xff\xff\xff\xff"])
def test_an_incomplete_frame_is_rejected(loops: Any, tail: bytes) -> None:
    with pytest.raises(ValueError, match="incomplete frame"):
        loops.split_stripes(b"\0\0\0\1x" + tail, 0, 3, 2)


@pytest.mark.parametrize("arguments", [(-1, 3, 2), (0, 0, 0), (0, 3, 0), (0, 2, 3), (0, -1, -2)])
def test_an_invalid_id_or_quorum_is_rejected(loops: Any, arguments: tuple[int, ...]) -> None:
    with pytest.raises(ValueError, match="invalid entry id or quorum"):
        loops.split_stripes(b"\0\0\0\1x", *arguments)
