"""Enumerates the write quorums of an ensemble."""

from collections.abc import Iterator, Sequence


def write_quorums[T](members: Sequence[T], write_quorum_size: int) -> Iterator[list[T]]:
    """Yield the members of the write quorums of the entries 0, 1, ... up to the ensemble size."""
    for start in range(len(members)):
        yield [members[(start + i) % len(members)] for i in range(write_quorum_size)]


def windows(ensemble_size: int, write_quorum_size: int, index: int) -> Iterator[list[int]]:
    """Yield the write quorums that include the position `index`, as lists of positions."""
    starts = (0,) if ensemble_size == write_quorum_size else range(index - write_quorum_size + 1, index + 1)
    for start in starts:
        yield [(start + i) % ensemble_size for i in range(write_quorum_size)]
