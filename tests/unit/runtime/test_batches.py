"""Splitting work into batches."""

from bkctl.runtime.batches import batched


def test_every_item_is_in_one_batch_and_no_batch_is_empty():
    assert [list(batched(range(n), 2)) for n in (0, 2, 3)] == [[], [[0, 1]], [[0, 1], [2]]]


def test_items_are_consumed_one_batch_at_a_time():
    items = iter(range(5))
    assert (next(batched(items, 2)), next(items)) == ([0, 1], 2)
