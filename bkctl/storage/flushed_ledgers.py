"""Updates the ledgers of a flush, of which there may be as many as entries."""

import struct
from bisect import bisect_right
from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter
from typing import Any

from bkctl.native import loop
from bkctl.native.extension import NEIGHBOURS
from bkctl.native.ledger_state import LedgerState
from bkctl.storage.index.keys import Keys
from bkctl.storage.ledger_descriptor import Descriptor


def split_between_ledgers(keys: Keys, count: int) -> Iterator[Keys]:
    """Split ascending keys after every `count`, or as soon afterwards as a ledger ends."""
    while len(keys) > count:
        ledger_ids = keys.view(">i8")[::2]
        end = bisect_right(ledger_ids, ledger_ids[count - 1], count)
        yield keys[:end]
        keys = keys[end:]
    yield keys


@loop
def note_flushed[L: LedgerState](
    keys: Keys, ledgers: tuple[dict[int, L], ...], deleted: set[int], has_superseded: bool, /
) -> list[L]:
    """Raise each ledger's `flushed_entry_id`, and return the ledgers whose id may have been reused.

    Entries may be those of a new ledger with the same id if they came without a check of the metadata, or if
    the entry ids have started again.

    Args:
        keys: The flushed entries, ascending.
        ledgers: The shards of the directory's ledger dictionary.
        deleted: The ledgers that were deleted since these entries were added, and are therefore skipped.
        has_superseded: Whether the write cache had other records than those of `keys`.
    """
    doubtful = []
    for ledger_id, ids in groupby(struct.iter_unpack(">qq", keys.tobytes()), itemgetter(0)):
        ledger = ledgers[ledger_id // NEIGHBOURS % len(ledgers)].get(ledger_id)
        if ledger is None or ledger_id in deleted:
            continue
        before, entry_ids = ledger.flushed_entry_id, [entry_id for _, entry_id in ids]
        ledger.flushed_entry_id = max(before, *entry_ids)
        restarted = has_superseded if before < 0 else before in entry_ids or ledger.flushed_entry_id == before
        if restarted or not ledger.writer_checked:
            doubtful.append(ledger)
    return doubtful


@loop
def flag_repeated(keys: Keys, ledgers: tuple[dict[int, Descriptor[Any]], ...], deleted: set[int], /) -> bytes:
    """Return a byte for each key, which is 1 if the index may have it already, and otherwise 0.

    A writer's new entries thus need no lookup. The arguments are those of `note_flushed`, which must follow.
    """
    flags = bytearray()
    for ledger_id, group in groupby(struct.iter_unpack(">qq", keys.tobytes()), itemgetter(0)):
        ledger, ids = ledgers[ledger_id // NEIGHBOURS % len(ledgers)].get(ledger_id), [*group]
        if ledger is None or ledger_id in deleted or not ledger.may_be_indexed(ids[0][1]):
            flags += bytes(len(ids))
        else:
            flags.extend(ledger.may_be_indexed(entry_id) for _, entry_id in ids)
    return bytes(flags)
