"""Acknowledges the recovery adds that a full directory need not store, because it already has their entries.

A recovery rewrites the tail of a ledger to bookies that mostly have it. Such an add is *redundant* if the
stored entry is intact and differs at most in its LAC and digest. The replica then equals what the add would
have left (B11), so the bookie writes nothing, and responds once the journal has synced all earlier records
(B5). In any doubt, it rejects the add as it would without this check.

Source: none. Upstream rejects all recovery adds without space, so a full cluster cannot close its ledgers.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from bkctl.errors import WriteError
from bkctl.formats.entry import Digester
from bkctl.formats.entry_versions import is_intact_version_of
from bkctl.server.admission.overwrite_check import ADD_OVERHEAD_BYTES, CurrentLedger, Lookup, is_in_service
from bkctl.server.life_cycle.table import Outcome, Request
from bkctl.server.life_cycle.tracker import LifeCycles
from bkctl.storage.directory_storage import LedgerDescriptor
from bkctl.types import LedgerId


@dataclass(slots=True)
class _Add:
    ledger: LedgerDescriptor
    entry_id: int
    entry: bytes
    then: Callable[[bool], None]
    digester: Digester | None = None


class RedundantAdds:
    """Compares recovery adds with the stored entries, on the event loop.

    Attributes:
        held_bytes: The memory of the adds that wait for a disk or for the metadata store.
    """

    def __init__(self, lookup: Lookup, life_cycles: LifeCycles) -> None:
        self.held_bytes = 0
        self._lookup = lookup
        self._life_cycles = life_cycles

    def check(
        self, ledger: LedgerDescriptor, entry_id: int, entry: bytes, then: Callable[[bool], None]
    ) -> None:
        """Call `then` with whether the add is redundant, possibly at once."""
        self.held_bytes += len(entry) + ADD_OVERHEAD_BYTES
        self._find(_Add(ledger, entry_id, entry, then))

    def _find(self, add: _Add) -> None:
        ledger, directory = add.ledger, add.ledger.directory
        stored = directory.cached_entry(ledger.ledger_id, add.entry_id)
        if stored is None and is_in_service(ledger) and ledger.may_be_indexed(add.entry_id):
            loader = directory.loader
            load = partial(loader.load_replaceable, ledger.ledger_id, [add.entry_id], len(add.entry))
            self._lookup.read_disk(directory, load, partial(self._on_loaded, add))
        else:
            self._compare(add, stored)

    def _on_loaded(self, add: _Add, result: dict[int, bytes | None] | WriteError) -> None:
        self._compare(add, None if isinstance(result, WriteError) else result.get(add.entry_id))

    def _compare(self, add: _Add, stored: bytes | None) -> None:
        ledger = add.ledger
        outcome = self._life_cycles.outcome(Request.CONFIRM, ledger.ledger_id, add.entry_id)
        if stored is None or not is_in_service(ledger) or outcome is not Outcome.ALLOW:
            self._finish(add, is_redundant=False)
        elif (is_same := is_intact_version_of(stored, add.entry, add.digester)) is None:
            self._lookup.read_store(LedgerId(ledger.ledger_id), partial(self._on_metadata, add))
        else:
            self._finish(add, is_redundant=is_same)

    def _on_metadata(self, add: _Add, current: CurrentLedger) -> None:
        if current.metadata is None or current.metadata.password is None:
            self._finish(add, is_redundant=False)
        else:
            add.digester = Digester.of(current.metadata)
            self._find(add)  # again, because the store may have taken long

    def _finish(self, add: _Add, *, is_redundant: bool) -> None:
        self.held_bytes -= len(add.entry) + ADD_OVERHEAD_BYTES
        add.then(is_redundant)
