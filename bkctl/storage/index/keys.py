"""Converts between arrays of ids and the keys and records of the locations index."""

import numpy as np
from numpy.typing import NDArray

from bkctl.formats.index import ENTRY_KEY_BYTES

RECORD = np.dtype([("ledger_id", ">i8"), ("entry_id", ">i8"), ("location", ">i8")])
NOT_INDEXED = -1  # in an array of locations


def entry_keys(ledger_ids: NDArray[np.int64], entry_ids: NDArray[np.int64]) -> list[bytes]:
    """Return the index key of each entry."""
    ids = np.empty((len(ledger_ids), 2), ">i8")
    ids[:, 0], ids[:, 1] = ledger_ids, entry_ids
    keys: list[bytes] = ids.view(f"V{ENTRY_KEY_BYTES}").ravel().tolist()
    return keys
