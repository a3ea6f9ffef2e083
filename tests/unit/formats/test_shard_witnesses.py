"""Witnesses cover every shard, also after splits, and malformed ones are rejected."""

from contextlib import suppress
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bkctl.errors import CorruptDataError
from bkctl.formats import shard_witnesses as fmt
from bkctl.formats.oxia import key_hash
from bkctl.formats.shard_witnesses import Witness, WitnessLayout

PARENT = "/ledgers/witnesses/b1:3181"
NUMBERS = st.integers(0, 2**63 - 1)
NAMES = st.lists(st.integers(0, 10_000)).map(tuple)


def equal_shards(count):
    return tuple(range(*bounds) for bounds in pairwise(n * 2**32 // count for n in range(count + 1)))


def names_in(shard, names):
    return [name for name in names if key_hash(f"{PARENT}/{name}") in shard]


@pytest.mark.parametrize("count", [1, 3, 16])
def test_each_half_of_a_split_shard_inherits_an_edge(count):
    layout = fmt.choose_layout(PARENT, equal_shards(count))
    assert all(len(names_in(half, layout.edges)) == 1 for half in equal_shards(2 * count))
    assert fmt.needed_witnesses(PARENT, layout, equal_shards(2 * count)) == ([], ())


@pytest.mark.parametrize("count", [1, 3, 16])
def test_inner_witnesses_cover_three_splits_and_no_more(count):
    layout = fmt.choose_layout(PARENT, equal_shards(count))
    inner, unproven = fmt.needed_witnesses(PARENT, layout, equal_shards(8 * count))
    assert (sorted(inner), unproven) == (sorted(layout.inner), ())
    _, unproven = fmt.needed_witnesses(PARENT, layout, equal_shards(16 * count))
    assert len(unproven) == 8 * count
    assert not any(names_in(shard, layout.edges + layout.inner) for shard in unproven)


def test_a_shard_that_is_too_small_for_a_witness_is_unproven():
    shards = (range(10), range(10, 2**32))
    assert fmt.needed_witnesses(PARENT, fmt.choose_layout(PARENT, shards), shards) == ([], shards[:1])


@pytest.mark.parametrize(
    ("edge", "inner", "oldest"),
    [
        (Witness(7, 6, 0), Witness(1, 0, 0), 7),  # an inner witness is not rewritten for each generation
        (Witness(8, 7, 0), Witness(1, 0, 0), 7),  # the next generation was interrupted
        (Witness(5, 4, 0), Witness(1, 0, 0), 5),
        (None, Witness(1, 0, 0), 0),
        (Witness(7, 6, 0), None, 0),
    ],
)
def test_the_store_is_as_old_as_its_oldest_shard(edge, inner, oldest):
    found = {0: Witness(7, 6, 0), 1: edge, 2: inner}
    assert fmt.oldest_generation(7, WitnessLayout((0, 1), (2,)), found) == oldest


@pytest.mark.slow
@given(st.builds(WitnessLayout, NAMES, NAMES), st.builds(Witness, NUMBERS, NUMBERS, NUMBERS))
def test_both_formats_survive_a_round_trip(layout, witness):
    assert fmt.decode_layout(fmt.encode_layout(layout)) == layout
    assert fmt.decode_witness(fmt.encode_witness(witness)) == witness


def test_the_generation_of_an_earlier_release_has_no_witnesses():
    assert fmt.decode_layout(b"") == WitnessLayout()


@pytest.mark.parametrize(
    "data",
    [b"[]", b"{}", b"[" * 100_000, b'{"edges":[-1],"inner":[]}', b'{"edges":"..","inner":[]}', b"\xff"],
)
def test_a_malformed_layout_is_rejected(data):
    with pytest.raises(CorruptDataError):
        fmt.decode_layout(data)


@pytest.mark.slow
@given(st.binary() | st.text("0123456789 -").map(str.encode))
def test_arbitrary_bytes_are_decoded_or_rejected(data):
    with suppress(CorruptDataError):
        assert min(fmt.decode_witness(data)) >= 0
    with suppress(CorruptDataError):
        assert isinstance(fmt.decode_layout(data), WitnessLayout)
