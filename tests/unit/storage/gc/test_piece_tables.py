"""The pieces that flushes note are those of their records, and need a bounded amount of memory."""

from unittest.mock import patch

import numpy as np

from bkctl.formats import entry_log as fmt
from bkctl.formats.index import entry_key
from bkctl.storage.gc import piece_tables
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


def test_a_flush_continues_one_log_and_begins_another():
    tables = PieceTables()
    add(tables, (1, 7, 0), (1, 7, 1), (2, 7, 2))
    add(tables)
    add(tables, (1, 7, 3), (1, 8, 0), (3, 8, 1))
    assert tables.take(7).tolist() == [(at(0), at(2), 1), (at(2), at(3), 2), (at(3), at(4), 1)]
    assert tables.take(8).tolist() == [(at(0), at(1), 1), (at(1), at(2), 3)]
    assert tables.take(8) is None


def test_the_least_recently_used_table_is_dropped_and_not_continued():
    tables = PieceTables()
    with patch.object(piece_tables, "_BYTES_MAX", 600):
        add(tables, (1, 1, 0), (1, 2, 0))
        tables.keep(1, tables.take(1))
        add(tables, (1, 3, 0))
        add(tables, (1, 2, 1))
    assert [tables.take(log_id) is not None for log_id in (1, 2, 3)] == [True, False, True]
