"""Converts between arrays of ids and the keys and records of the locations index."""

import numpy as np
from numpy.typing import NDArray

from bkctl.formats.index import ENTRY_KEY_BYTES

RECORD = np.dtype([("ledger_id", ">i8"), ("entry_id", ">i8"), ("location", ">i8")])
NOT_INDEXED = -1  # in an array of locations
KEY = np.dtype(f"V{ENTRY_KEY_BYTES}")

Keys = NDArray[np.void]
"""Entry keys as a contiguous array of `KEY`, which needs no Python object for each."""


def pack_keys(ledger_ids: NDArray[np.int64], entry_ids: NDArray[np.int64]) -> Keys:
    """Return the index key of each entry."""
    ids = np.empty((len(ledger_ids), 2), ">i8")
    ids[:, 0], ids[:, 1] = ledger_ids, entry_ids
    return ids.view(KEY).ravel()


def entry_keys(ledger_ids: NDArray[np.int64], entry_ids: NDArray[np.int64]) -> list[bytes]:
    """Return the result of `pack_keys` as a list."""
    keys: list[bytes] = pack_keys(ledger_ids, entry_ids).tolist()
    return keys
