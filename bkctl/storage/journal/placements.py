"""Finds the records of a write cache in the journal files, from the cache's `placements`.

These are flattened (start, end, journal id, offset) tuples, in the order of both the cache and the journal.
"""

from array import array
from bisect import bisect_right
from collections.abc import Iterator

import numpy as np
from numpy.typing import NDArray

from bkctl.native import loop

_FIELDS = 4
_OFFSET_MAX = 2**31 - 1  # of an entry log


def journal_ranges(placements: "array[int]") -> Iterator[tuple[int, int, int]]:
    """Yield the id of each journal file, the start of its first record and the end of its last one."""
    journal_ids, first = placements[2::_FIELDS], 0
    while first < len(journal_ids):
        following = bisect_right(journal_ids, journal_ids[first], first)
        start, end, journal_id, offset = placements[(following - 1) * _FIELDS : following * _FIELDS]
        yield journal_id, placements[first * _FIELDS + 3], offset + end - start
        first = following


@loop
def journal_offsets(
    placements: "array[int]", positions: NDArray[np.int64], sizes: NDArray[np.int64], pieces_max: int, /
) -> bytes | None:
    """Return the journal ids of these records, followed by their offsets, as int64.

    There must be a placement. Returns None if a record has none or ends beyond the limit of an entry log, or
    if the records form more than `pieces_max` contiguous pieces in the journal.

    Example: the cache holds the records a, b and c of 100 bytes each, at 0, 100 and 200. The journal wrote a
    and b in one group commit at 5,000, and c at 6,000. The placements are therefore (0, 200, journal, 5000)
    and (200, 300, journal, 6000), and the offsets 5,000, 5,100 and 6,000. These are two pieces, because c
    does not directly follow b.
    """
    starts, ends, journal_ids, offsets = np.array(placements, np.int64).reshape(-1, _FIELDS).T
    placement = np.searchsorted(starts, positions, side="right") - 1
    found = offsets[placement] + positions - starts[placement]
    if ((placement < 0) | (positions + sizes > ends[placement]) | (found + sizes > _OFFSET_MAX)).any():
        return None
    if np.count_nonzero(found != np.append(-1, found + sizes)[:-1]) > pieces_max:
        return None
    return np.concatenate((journal_ids[placement], found)).tobytes()
