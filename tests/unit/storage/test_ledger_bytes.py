"""The bytes of each ledger in an entry log, counted in little memory."""

from collections import Counter

import numpy as np
from hypothesis import given, settings
from hypothesis import strategies as st

from bkctl.formats.index import entry_key
from bkctl.storage.index.keys import KEY
from bkctl.storage.ledger_bytes import LedgerBytes

RECORDS = st.lists(st.tuples(st.integers(0, 400), st.integers(0, 3), st.integers(4, 100)), min_size=1)


@settings(max_examples=25)
@given(st.lists(RECORDS, max_size=6))
def test_the_bytes_of_each_ledger_agree_with_a_counter_after_random_flushes(
    flushes: list[list[tuple[int, int, int]]],
) -> None:
    counted, expected = LedgerBytes(), Counter[int]()
    for records in flushes:
        records.sort()
        counted.add(np.array([entry_key(*r[:2]) for r in records], KEY), np.array([r[2] for r in records]))
        for ledger_id, _, size in records:
            expected[ledger_id] += size
    assert [*counted.items()] == sorted(expected.items())
    assert [*counted] == sorted(expected)
    assert (len(counted), counted.total) == (len(expected), expected.total())
    assert all(counted[ledger_id] == size for ledger_id, size in expected.items())
    assert 401 not in counted


def test_memory_grows_with_the_ledgers_and_not_with_the_flushes() -> None:
    counted, keys = LedgerBytes(), [entry_key(ledger_id, 0) for ledger_id in range(1000)]
    for _ in range(50):
        counted.add(np.array(keys, KEY), np.full(len(keys), 8))
        assert sum(len(ledger_ids) for ledger_ids, _ in (counted._known, *counted._new)) <= 2 * len(keys)
    assert counted[999] == 400


def test_a_flush_with_more_records_than_one_step_is_counted_completely() -> None:
    counted, keys = LedgerBytes(), [entry_key(number // 3, number) for number in range(9_000)]
    counted.add(np.array(keys, KEY), np.arange(len(keys)))
    assert dict(counted.items()) == {ledger_id: 9 * ledger_id + 3 for ledger_id in range(3_000)}
