"""The list of a directory's ledgers, beside the dict that has them."""

from bkctl.storage.ledger_ids import LedgerIds, ascending_ids

CHUNK = 4096


def test_ledgers_that_come_and_go_are_listed_in_order() -> None:
    others = range(10, 10 + CHUNK - 3)
    ledgers = dict.fromkeys([*others, 5, 1, 9, 7])
    ids = LedgerIds(ledgers)
    assert ids.ascending().tolist() == [1, 5, 7, 9, *others]
    del ledgers[1], ledgers[7]
    for ledger_id in (3, 2, 8):
        ledgers[ledger_id] = None
        ids.add(ledger_id)
    assert ids.ascending().tolist() == [2, 3, 5, 8, 9, *others]


def test_a_ledger_that_was_created_again_is_listed_once() -> None:
    ledgers = dict.fromkeys([4, 5, 6])
    ids = LedgerIds(ledgers)
    for _ in range(CHUNK):
        ids.add(5)
    assert ids.ascending().tolist() == [4, 5, 6]


def test_deleted_ledgers_take_no_memory() -> None:
    ledgers = dict.fromkeys(range(3 * CHUNK))
    ids = LedgerIds(ledgers)
    ledgers.clear()
    assert ids.ascending().tolist() == []
    assert [len(chunk) for chunk in ids._full] == [0, 0, 0]


def test_a_directory_without_ledgers_lists_no_ids() -> None:
    assert LedgerIds({}).ascending().tolist() == []
    assert ascending_ids(LedgerIds({}).ascending()).tolist() == []
