"""A write cache's records are found where the journal has written them."""

import random
from array import array
from itertools import pairwise
from typing import Any

import numpy as np
import pytest

from bkctl.storage.journal.placements import journal_ranges


@pytest.mark.parametrize("seed", range(12))
def test_offsets_and_ranges_agree_with_a_model_of_the_journal(loops: Any, seed: int) -> None:
    draw, placements, records = random.Random(seed), array("q"), []
    position, journal_id, offset, ranges = 0, 1 << 40, 512, dict[int, tuple[int, int, int]]()
    for _ in range(1 + 5 * seed):
        if draw.random() < 0.1:
            journal_id, offset = journal_id + 1, 512
        offset += draw.choice((0, 0, 77))
        start, first = position, offset
        for size in draw.choices((36, 37, 1000), k=draw.randrange(1, 6)):
            records.append((position, size, journal_id, offset))
            position, offset = position + size, offset + size
        placements.extend((start, position, journal_id, first))
        ranges[journal_id] = journal_id, ranges.get(journal_id, (0, first))[1], offset
    assert [*journal_ranges(placements)] == [*ranges.values()]
    records.sort(key=lambda _: draw.randrange(1 + seed % 3))  # as if by ledger
    positions, sizes, journal_ids, offsets = np.array(records).T.copy()
    pieces = 1 + sum(one[3] + one[1] != other[3] for one, other in pairwise(records))
    expected = journal_ids.tobytes() + offsets.tobytes()
    assert loops.journal_offsets(placements, positions, sizes, pieces) == expected
    assert loops.journal_offsets(placements, positions, sizes, pieces - 1) is None


@pytest.mark.parametrize(
    ("position", "size", "is_found"),
    [
        *[(100, 100, True), (300, 49, True)],
        *[(-1, 36, False), (99, 36, False), (100, 101, False), (200, 36, False), (400, 36, False)],
        (300, 50, False),  # beyond the limit of an entry log
    ],
)
def test_a_record_must_lie_within_one_placement(loops: Any, position: int, size: int, is_found: bool) -> None:
    placements = array("q", (100, 200, 1, 512, 300, 400, 1, 2**31 - 50))
    found = loops.journal_offsets(placements, np.array([position]), np.array([size]), 1)
    assert (found is not None) == is_found


@pytest.mark.parametrize(("fields", "sizes"), [(0, 2), (5, 2), (4, 3)])
def test_arrays_of_wrong_lengths_are_rejected(loops: Any, fields: int, sizes: int) -> None:
    with pytest.raises((ValueError, IndexError)):
        loops.journal_offsets(array("q", range(fields)), np.arange(2), np.arange(sizes), 9)
