"""Splits a block of v2 add frames into the parts that the bookies of an ensemble receive."""

from collections.abc import Iterator

from bkctl.formats.frame import LENGTH_BYTES
from bkctl.native import loop


def frames_in(block: bytes) -> Iterator[tuple[int, int]]:
    """Yield the start and end offset of every add frame in a block."""
    start = 0
    while start < len(block):
        end = start + LENGTH_BYTES + int.from_bytes(block[start : start + LENGTH_BYTES])
        yield start, end
        start = end


@loop
def split_stripes(
    block: bytes, first_entry_id: int, ensemble_size: int, write_quorum_size: int
) -> list[bytes]:
    """Return the frames of each stripe, for a block of consecutive entries.

    A striped ledger has one stripe for each ensemble position, which is empty if the block has no entry for
    it. Any other ledger has a single stripe, which all bookies receive.

    Raises:
        ValueError: The id or the sizes are invalid, or a block that must be split ends within a frame.
    """
    if first_entry_id < 0 or not 1 <= write_quorum_size <= ensemble_size:
        raise ValueError("split_stripes: invalid entry id or quorum")
    if ensemble_size == write_quorum_size:
        return [block]
    stripes: list[list[bytes]] = [[] for _ in range(ensemble_size)]
    for entry_id, (start, end) in enumerate(frames_in(block), first_entry_id):
        if end > len(block):
            raise ValueError("split_stripes: incomplete frame")
        frame = block[start:end]
        for replica in range(write_quorum_size):
            stripes[(entry_id + replica) % ensemble_size].append(frame)
    return [b"".join(frames) for frames in stripes]
