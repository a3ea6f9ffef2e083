from struct import pack

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bkctl.errors import CorruptDataError
from bkctl.formats.availability import Availability, Group, encode_ids
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import EntryId


def _encoded(*groups: tuple[int, int, int, int], version: int = 0, count: int | None = None) -> bytes:
    head = pack(">ii56x", version, len(groups) if count is None else count)
    return head + b"".join(pack(">qqii", *group) for group in groups)


@pytest.mark.slow
@given(st.sets(st.integers(0, 200)))
def test_round_trip_and_membership(ids: set[int]) -> None:
    one_by_one = Availability.of(sorted(ids)).encode()
    together = encode_ids(np.array(sorted(ids), np.int64))
    assert len(together) <= len(one_by_one)
    for encoded in (one_by_one, together):
        availability = Availability.decode(encoded)
        assert list(availability) == sorted(ids)
        assert availability.entry_count == len(ids)
        assert {entry_id for entry_id in range(-2, 210) if entry_id in availability} == ids


@pytest.mark.parametrize(
    ("ensemble_size", "write_quorum_size", "index", "expected"),
    [
        (3, 2, 1, [Group(0, 2997, 2, 3)]),
        (3, 2, 0, [Group(0, 0, 1, 0), Group(2, 2996, 2, 3), Group(2999, 2999, 1, 0)]),
        (5, 1, 4, [Group(4, 2999, 1, 5)]),
        (3, 3, 2, [Group(0, 0, 3000, 0)]),
    ],
)
def test_the_list_of_a_striped_ledger_is_short(
    ensemble_size: int, write_quorum_size: int, index: int, expected: list[Group]
) -> None:
    schedule = RoundRobinSchedule(ensemble_size, write_quorum_size, 1)
    stored = [n for n in range(3000) if index in schedule.write_set(EntryId(n))]
    assert list(Availability.decode(encode_ids(np.array(stored, np.int64))).groups) == expected


@pytest.mark.parametrize("step", [2**31 - 1, 2**31])
def test_a_distance_that_no_group_can_hold(step: int) -> None:
    ids = [0, step, 2 * step, 3 * step]
    assert list(Availability.decode(encode_ids(np.array(ids, np.int64)))) == ids


@given(st.integers(0, 50), st.integers(1, 20), st.integers(1, 9), st.integers(0, 9))
def test_periodic_groups_mean_their_runs(first: int, runs: int, size: int, gap: int) -> None:
    period = size + gap
    group = Group(first, first + (runs - 1) * period, size, period if runs > 1 else 0)
    ids = [first + run * period + i for run in range(runs) for i in range(size)]
    availability = Availability.decode(_encoded(group))
    assert list(availability) == ids
    assert availability.entry_count == len(ids)
    assert [entry_id for entry_id in range(ids[-1] + 20) if entry_id in availability] == ids


def test_ids_up_to_the_last_of_64_bits() -> None:
    last = 2**63 - 1
    availability = Availability.decode(Availability.of([0, last]).encode())
    assert last in availability
    assert last - 1 not in availability


def test_descending_ids_are_a_mistake_of_the_caller() -> None:
    with pytest.raises(AssertionError):
        Availability.of([5, 3])


@pytest.mark.parametrize(
    "data",
    [
        b"",
        bytes(63),
        bytes(65),
        _encoded(version=1),
        _encoded(count=-1),
        _encoded(count=1),
        _encoded((0, 0, 1, 0), count=2**31 - 1),
        _encoded((0, 0, 0, 0)),
        _encoded((0, 0, -1, 0)),
        _encoded((-1, -1, 1, 0)),
        _encoded((5, 3, 1, 1)),
        _encoded((0, 6, 1, 0)),
        _encoded((0, 6, 1, -2)),
        _encoded((0, 6, 3, 2)),
        _encoded((0, 6, 1, 4)),
        _encoded((0, 0, 3, 0), (2, 2, 1, 0)),
    ],
)
def test_bytes_that_make_no_sense_are_refused(data: bytes) -> None:
    with pytest.raises(CorruptDataError, match="availability"):
        Availability.decode(data)
