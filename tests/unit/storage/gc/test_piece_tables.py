"""The pieces that flushes note are those of their records, and need a bounded amount of memory."""

import numpy as np

from bkctl.formats import entry_log as fmt
from bkctl.formats.index import entry_key
from bkctl.storage.gc.piece_tables import PieceTables
from bkctl.storage.index.keys import KEY

SIZE = 8192


def add(tables, *records):
    """Add records of SIZE bytes, each given as its ledger, its log and its number in that log."""
    keys = np.array([entry_key(ledger_id, n) for n, (ledger_id, *_) in enumerate(records)], KEY)
    locations = [fmt.pack_location(log_id, at(number) + fmt.SIZE_BYTES) for _, log_id, number in records]
    tables.add_copies(keys, np.array(locations, np.int64), np.full(len(records), SIZE))


def at(number):
    return fmt.FIRST_POSITION + number * SIZE


def rows(tables, log_id):
    pieces = tables.get(log_id, trusts_flushes=True)
    return None if pieces is None else pieces.tolist()


def test_a_flush_continues_one_log_and_begins_another():
    tables = PieceTables(1 << 20)
    add(tables, (1, 7, 0), (1, 7, 1), (2, 7, 2))
    add(tables)
    add(tables, (2, 7, 3), (3, 7, 4), (3, 8, 0), (4, 8, 1))
    assert rows(tables, 7) == [(at(0), at(2), 1), (at(2), at(4), 2), (at(4), at(5), 3)]
    assert rows(tables, 8) == [(at(0), at(1), 3), (at(1), at(2), 4)]
    assert tables.get(8, trusts_flushes=False) is None


def test_the_least_recently_changed_table_is_dropped_and_not_continued():
    tables = PieceTables(600)
    add(tables, (1, 1, 0), (1, 2, 0))
    tables.keep(1, tables.get(1, trusts_flushes=True))
    add(tables, (1, 3, 0))
    add(tables, (1, 2, 1))
    assert [rows(tables, log_id) is not None for log_id in (1, 2, 3)] == [True, False, True]
