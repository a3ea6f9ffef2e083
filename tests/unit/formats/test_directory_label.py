"""Labels survive a round trip, and no corruption yields another label."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bkctl.errors import CorruptDataError
from bkctl.formats import directory_label as fmt
from bkctl.formats.directory_label import DirectoryLabel, PublishedLabels, Role

GENERATIONS = st.integers(0, 2**62 - 1)
POSITIONS = st.dictionaries(st.sampled_from(Role), st.integers(0, 2**31 - 1), min_size=1)


@given(st.builds(DirectoryLabel, POSITIONS, GENERATIONS, GENERATIONS))
def test_a_label_survives_a_round_trip(label):
    assert fmt.decode_label(fmt.encode_label(label)) == label


def test_every_truncation_and_every_flipped_bit_is_rejected():
    data = fmt.encode_label(DirectoryLabel({Role.LEDGER: 1}, 7, 6))
    flipped = [(int.from_bytes(data) ^ 1 << bit).to_bytes(len(data)) for bit in range(8 * len(data))]
    for corrupt in [*flipped, *(data[:size] for size in range(len(data)))]:
        with pytest.raises(CorruptDataError):
            fmt.decode_label(corrupt)


@pytest.mark.slow
@given(st.builds(PublishedLabels, GENERATIONS, st.dictionaries(st.text(), GENERATIONS)))
def test_the_node_survives_a_round_trip(published):
    assert fmt.decode_published(fmt.encode_published(published)) == published


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff",
        b"7",
        pytest.param(b"[" * 10_000, id="nested"),
        b'{"committed": 1}',
        b'{"committed": true, "joined": {}}',
        b'{"committed": 9223372036854775807, "joined": {}}',
        b'{"committed": 1, "joined": {"a": "1"}}',
    ],
)
def test_an_invalid_node_is_rejected(data):
    with pytest.raises(CorruptDataError):
        fmt.decode_published(data)


def test_an_index_may_move_to_its_own_disk():
    both = {Role.LEDGER: 1, Role.INDEX: 1}
    assert not fmt.positions_conflict({Role.INDEX: 1}, both)
    assert fmt.positions_conflict({Role.INDEX: 0}, both)
    assert fmt.positions_conflict({Role.JOURNAL: 1}, both)
