"""Completes the futures that a stream's writer returns for single records."""

from typing import Any

from bkctl.formats.dlsn import Dlsn
from bkctl.native import loop


@loop
def settle_records(outcomes: list[Any], first: Dlsn) -> None:
    """Complete the futures of records that were stored in consecutive slots, starting at `first`.

    `outcomes` come from `new_outcome`. Those that are already done, for example cancelled, are skipped.
    """
    segment, entry_id, first_slot = first
    new = tuple.__new__  # Dlsn() costs three times as much
    for slot, outcome in enumerate(outcomes, first_slot):
        if not outcome.done():
            outcome.set_result(new(Dlsn, (segment, entry_id, slot)))
