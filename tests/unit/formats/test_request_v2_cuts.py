"""Cutting a block of adds at frame boundaries."""

import pytest

from bkctl import native
from bkctl.formats.entry import Digester
from bkctl.types import DigestType

BLOCK, _ = Digester(DigestType.CRC32C, b"").pack_block(7, 10, 9, 0, [b"", bytes(36), bytes(6)])


@pytest.mark.parametrize("kind", [bytes, bytearray])
@pytest.mark.parametrize(
    ("start", "bytes_max", "expected"),
    [
        (0, 0, (64, 64, 7, 10)),
        (0, 163, (64, 64, 7, 10)),
        (0, 164, (164, 100, 7, 11)),
        (64, 1000, (234, 100, 7, 12)),
        (234, 1000, (234, 0, -1, -1)),
    ],
)
def test_a_cut_has_the_frames_that_fit_but_at_least_one(loops, kind, start, bytes_max, expected):
    assert loops.cut_adds(kind(BLOCK), start, bytes_max) == expected


def test_incomplete_and_misaligned_frames_end_with_the_block(loops):
    for size in range(len(BLOCK)):
        for block in BLOCK[:size], BLOCK[size:]:
            found = loops.cut_adds(block, 0, 1000)
            assert (found[0], found) == (
                len(block),
                native.python_implementations["cut_adds"](block, 0, 1000),
            )


@pytest.mark.parametrize("start", [-1, len(BLOCK) + 1])
def test_an_offset_outside_the_block_is_rejected(loops, start):
    with pytest.raises(ValueError, match="invalid offset"):
        loops.cut_adds(BLOCK, start, 1)
