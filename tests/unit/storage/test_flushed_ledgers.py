"""A flush advances its ledgers, and reports those whose id may have been reused."""

import random
import struct
from typing import Any

import numpy as np
import pytest

import bkctl.storage.flushed_ledgers  # noqa: F401  (registers the Python form)
from bkctl import native
from bkctl.formats.index import LedgerData, entry_key
from bkctl.native.ledger_state import LedgerState
from bkctl.runtime.sharded_dict import ShardedDict
from bkctl.storage.index.keys import KEY
from bkctl.storage.ledger_descriptor import Descriptor


class Ledger(LedgerState):
    def __init__(self, flushed_entry_id: int, *, checked: bool = True) -> None:
        self.flushed_entry_id, self.writer_checked = flushed_entry_id, checked


@pytest.mark.parametrize(
    ("before", "entry_ids", "has_superseded", "is_doubtful"),
    [
        (-1, [0, 1], False, False),
        (-1, [0, 1], True, True),
        (5, [6, 8], True, False),
        (5, [4, 6], False, False),
        (5, [5, 6], False, True),
        (5, [0, 1], False, True),
    ],
)
def test_entry_ids_that_start_again_are_reported(
    loops: Any, before: int, entry_ids: list[int], has_superseded: bool, is_doubtful: bool
) -> None:
    ledger, keys = Ledger(before), np.array([entry_key(7, entry_id) for entry_id in entry_ids], KEY)
    assert loops.note_flushed(keys, ({7: ledger},), {7}, has_superseded) == []
    assert ledger.flushed_entry_id == before
    assert loops.note_flushed(keys, ({7: ledger},), set(), has_superseded) == [ledger] * is_doubtful
    assert ledger.flushed_entry_id == max(before, *entry_ids)


def random_flush(note_flushed: Any, seed: int) -> list[tuple[int, bool]]:
    draw, ledgers = random.Random(seed), ShardedDict[Ledger]()
    ledger_ids = [*range(0, 4000, 40), 1 << 32, 2**63 - 1]
    for ledger_id in draw.sample(ledger_ids, 90):
        ledgers[ledger_id] = Ledger(draw.randrange(-1, 9), checked=draw.random() < 0.9)
    ids = {(draw.choice(ledger_ids), draw.choice((*range(12), 2**63 - 1))) for _ in range(60 * seed)}
    keys = np.array([entry_key(*each) for each in sorted(ids)], KEY)
    doubtful = note_flushed(keys, ledgers.parts, set(draw.sample(ledger_ids, 9)), seed % 2 == 0)
    return [(ledger.flushed_entry_id, ledger in doubtful) for ledger in ledgers.values()]


@pytest.mark.parametrize("seed", range(10))
def test_random_flushes_agree_with_the_reference(loops: Any, seed: int) -> None:
    reference = native.python_implementations["note_flushed"]
    assert random_flush(loops.note_flushed, seed) == random_flush(reference, seed)


@pytest.mark.parametrize(("key_bytes", "shards"), [(17, ({},)), (16, ()), (16, ({0: "no ledger"},))])
def test_invalid_arguments_are_rejected(loops: Any, key_bytes: int, shards: object) -> None:
    with pytest.raises((ValueError, TypeError, AttributeError, ZeroDivisionError, struct.error)):
        loops.note_flushed(np.zeros(key_bytes, np.uint8), shards, set(), False)
    with pytest.raises((ValueError, TypeError, AttributeError, ZeroDivisionError, struct.error)):
        loops.flag_repeated(np.zeros(key_bytes, np.uint8), shards, set())


@pytest.mark.parametrize("seed", range(5))
def test_only_entries_that_may_be_indexed_are_flagged(loops: Any, seed: int) -> None:
    draw, ledgers = random.Random(seed), ShardedDict[Any]()
    for ledger_id in draw.sample(range(30), 25):
        ledger = ledgers[ledger_id] = Descriptor(None, ledger_id, LedgerData(False, b""))
        ledger.flushed_entry_id, ledger.initial_entry_id = draw.randrange(-1, 9), draw.choice((None, -1, 5))
    ids = sorted({(draw.randrange(30), draw.choice((*range(12), 2**63 - 1))) for _ in range(60 * seed)})
    flags = loops.flag_repeated(np.array([entry_key(*each) for each in ids], KEY), ledgers.parts, {3})
    assert [*flags] == [i != 3 and i in ledgers and ledgers[i].may_be_indexed(entry) for i, entry in ids]
