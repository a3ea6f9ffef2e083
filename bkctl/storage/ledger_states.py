"""The ledger states of one directory, and the changes that the next flush must store.

With a million ledgers, iterating over all of them would block the event loop for too long. Each change is
therefore recorded when it is made, and `ledger_ids` is meant for other threads.
"""

from array import array
from collections.abc import Callable
from typing import NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import IllegalOperationError
from bkctl.formats import index as fmt
from bkctl.formats.ledger_identity import MIXED, is_from_metadata, is_reuse
from bkctl.runtime.sharded_dict import ShardedDict
from bkctl.storage.flushed_ledgers import flag_repeated, note_flushed
from bkctl.storage.index import LedgersIndex
from bkctl.storage.index.keys import Keys
from bkctl.storage.ledger_descriptor import Descriptor, SharedStates, load_ledgers
from bkctl.storage.ledger_ids import LedgerIds, ascending_ids
from bkctl.storage.tombstones import Tombstones

_UNCHANGED = ShardedDict[fmt.LedgerData]()  # stays empty


class LedgerChanges(NamedTuple):
    """The ledger changes that one flush stores; see `LedgersIndex.write`."""

    changed: ShardedDict[fmt.LedgerData]
    deleted: set[int]
    new_tombstones: set[int]  # the deleted ledgers that leave a tombstone
    old_tombstones: list[int]  # the ledgers whose tombstone is removed


class LedgerStates[Directory]:
    """The part of `DirectoryStorage` that manages ledger states.

    Attributes:
        deletions: The number of durable deletions.
        in_question: The ledgers whose entries may not fit their identity. Flushes and first adds put them
            there, and `server.life_cycle.ledger_identifier` removes them.
    """

    def __init__(self, index: LedgersIndex) -> None:
        """Load the states from the index. Raises OSError or CorruptDataError if it cannot be read."""
        self._shared = SharedStates()
        self.ledgers = load_ledgers(cast(Directory, self), index, self._shared)
        self.tombstones = Tombstones(index.tombstones())
        self.retained: dict[
            int, Descriptor[Directory]
        ] = {}  # stored, but not in `ledgers`; see server.rollback.retained
        self.deletions = 0
        self.in_question: set[int] = set()
        self._ledger_ids = LedgerIds(self.ledgers)
        self._changed = ShardedDict[fmt.LedgerData]()
        self._deleted: set[int] = set()
        self._being_deleted: set[int] = set()  # by the flush in progress

    def create_ledger(
        self, ledger_id: int, master_key: bytes, identity: bytes | None = None
    ) -> Descriptor[Directory]:
        """Create a ledger that is unknown here (event loop).

        An empty `master_key` means that the key is unknown.

        If the ledger was fenced when it was deleted, it is fenced again.
        """
        assert ledger_id >= 0, ledger_id  # the index reserves negative keys for itself
        assert ledger_id not in self.ledgers, ledger_id
        fenced, master_key = ledger_id in self.tombstones, self._shared.key_of(master_key)
        data = self._shared.of(fmt.LedgerData(fenced, master_key, identity=identity))
        descriptor = Descriptor(cast(Directory, self), ledger_id, data)
        self.ledgers[ledger_id] = descriptor
        self._ledger_ids.add(ledger_id)
        self._changed[ledger_id] = data
        return descriptor

    def set_master_key(self, descriptor: Descriptor[Directory], master_key: bytes) -> None:
        """Set the master key if it is unknown, which means empty or all zeros (event loop).

        Raises IllegalOperationError if the ledger has a different key.
        """
        if not any(descriptor.master_key):
            descriptor.master_key = master_key
            self._note_change(descriptor)
        elif any(master_key) and master_key != descriptor.master_key:
            raise IllegalOperationError(f"ledger {descriptor.ledger_id} has a different master key")

    def set_identity(self, descriptor: Descriptor[Directory], identity: bytes) -> None:
        """Record which ledger the entries with this id belong to (event loop).

        If that seems to be another ledger, the stored entries become leftovers. The caller must therefore
        have verified that the metadata store is current.
        """
        before = descriptor.identity
        if before != identity:
            if identity != MIXED and is_reuse(before, identity) is not False:
                self.declare_leftovers(descriptor, 0)
            descriptor.identity = identity
            self._note_change(descriptor)

    def declare_leftovers(self, descriptor: Descriptor[Directory], first_entry_id: int) -> None:
        """Record that the entries from this id on may belong to an earlier ledger (event loop)."""
        descriptor.max_lac, descriptor.explicit_lac = -1, None  # they may be the earlier ledger's too
        self._set_leftovers(descriptor, range(first_entry_id, descriptor.highest_entry_id + 1))

    def shrink_leftovers(self, descriptor: Descriptor[Directory], entry_id: int, lac: int) -> None:
        """Record that the new ledger's writer has added an entry, and sent all up to `lac` (event loop)."""
        leftovers = descriptor.leftovers
        first = max(leftovers.start, lac + 1)
        if first == entry_id:
            first += 1
        self._set_leftovers(descriptor, range(first, leftovers.stop))

    def _set_leftovers(self, descriptor: Descriptor[Directory], leftovers: range) -> None:
        if descriptor.leftovers != leftovers:
            descriptor.leftovers = leftovers
            self._note_change(descriptor)

    def set_fenced(self, descriptor: Descriptor[Directory]) -> None:
        """Fence the ledger, so that it accepts only recovery adds (event loop)."""
        descriptor.fenced = True
        descriptor.writer_checked = False
        self._note_change(descriptor)

    def set_limbo(self, descriptor: Descriptor[Directory]) -> None:
        """Record that entries or a fence of the ledger may have been lost (event loop)."""
        descriptor.limbo = True
        descriptor.writer_checked = False
        self._note_change(descriptor)

    def clear_limbo(self, descriptor: Descriptor[Directory]) -> None:
        """Record that all lost data of the ledger has been restored (event loop)."""
        descriptor.limbo = False
        self._note_change(descriptor)

    def set_explicit_lac(self, descriptor: Descriptor[Directory], packet: bytes) -> None:
        """Store an explicit LAC packet as the client sent it (event loop)."""
        descriptor.explicit_lac = packet
        self._note_change(descriptor)

    def delete_ledger(self, ledger_id: int) -> None:
        """Delete a ledger's state, leaving a tombstone if it is fenced or in limbo (event loop)."""
        descriptor = self.ledgers[ledger_id]
        self._deleted.add(ledger_id)  # before it leaves `ledgers`, so that `is_stored` finds it
        del self.ledgers[ledger_id]
        if descriptor.fenced or descriptor.limbo:
            self.tombstones.add(ledger_id)
        self._changed.pop(ledger_id, None)

    def retain_ledger(self, ledger_id: int) -> None:
        """Hide a ledger from requests and from the garbage collector (event loop).

        This protects a ledger that a restored or older metadata store does not know, until an operator
        releases it. The index is not changed.
        """
        if ledger_id in self.ledgers:
            self.retained[ledger_id] = self.ledgers[ledger_id]  # first, so that `is_stored` finds it
            del self.ledgers[ledger_id]

    def end_retention(self, ledger_id: int) -> bool:
        """Undo `retain_ledger` (event loop). Return False if the ledger is not retained."""
        if ledger_id not in self.retained:
            return False
        self.ledgers[ledger_id] = self.retained[ledger_id]
        del self.retained[ledger_id]
        self._ledger_ids.add(ledger_id)
        return True

    def forget_ledgers(self) -> None:
        """Free the states of a directory that was closed, which refer to it (event loop)."""
        self.ledgers, self.retained = ShardedDict(), {}
        self._ledger_ids = LedgerIds(self.ledgers)

    def _note_change(self, descriptor: Descriptor[Directory]) -> None:
        self._changed[descriptor.ledger_id] = self._shared.of(descriptor.data)

    def _take_changes(self) -> LedgerChanges:
        """Return and reset the changes since the last call (event loop)."""
        changed = _UNCHANGED
        if self._changed:  # a new one costs a thousand dicts
            changed, self._changed = self._changed, ShardedDict()
        changes = LedgerChanges(changed, self._deleted, *self.tombstones.take_changes())
        self._being_deleted = self._deleted  # before the next line, as in `delete_ledger`
        self._deleted = set()
        return changes

    def _changes_are_durable(self) -> None:
        """Record that the result of the last `_take_changes` is durable (event loop)."""
        count, self._being_deleted = len(self._being_deleted), set()
        self.deletions += count

    # -- storage thread ----------------------------------------------------------------------------

    def flag_repeated(self, keys: Keys) -> bytes:
        """Return a byte for each key that is being flushed, which is 1 if the index may have it already."""
        return flag_repeated(keys, self.ledgers.parts, self._deleted)

    def note_flushed(self, keys: Keys, has_superseded: bool) -> None:
        """Record that these entries are durable; see `flushed_ledgers.note_flushed`."""
        doubtful = note_flushed(keys, self.ledgers.parts, self._deleted, has_superseded)
        self.in_question.update([each.ledger_id for each in doubtful if each.identity is not None])

    # -- any thread --------------------------------------------------------------------------------

    def ledger_ids(self) -> NDArray[np.int64]:
        """Return the ledger ids, ascending. This is too slow for the event loop; see `LedgerIds`."""
        return self._ledger_ids.ascending()

    def ledgers_in_limbo(self) -> NDArray[np.int64]:
        """Return the ids of the ledgers in limbo, ascending. This is too slow for the event loop."""
        return self._select(lambda ledger: bool(ledger.limbo))

    def unidentified_ledgers(self) -> NDArray[np.int64]:
        """Return the ids of the ledgers whose metadata was never read, ascending. This is slow."""
        return self._select(lambda ledger: not is_from_metadata(ledger.identity))

    def _select(self, is_chosen: Callable[[Descriptor[Directory]], bool]) -> NDArray[np.int64]:
        ledger_ids = self.ledger_ids()
        found = map(self.ledgers.get, map(int, ledger_ids))
        chosen = (ledger is not None and is_chosen(ledger) for ledger in found)
        return ledger_ids[np.fromiter(chosen, np.bool_, len(ledger_ids))]

    def journaled_identities(self) -> dict[int, bytes]:
        """Return the identities of the ledgers that were written since startup. No state may change."""
        found = map(self.ledgers.get, map(int, self.ledger_ids()))
        return {
            ledger.ledger_id: ledger.identity
            for ledger in found
            if ledger is not None and ledger.key_journaled and ledger.identity is not None
        }

    def stored_and_fenced(self) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
        """Return the ids of all ledgers, and of all fences and tombstones. The states must not change."""
        others = [*self.retained, *self._deleted, *self._being_deleted]
        stored = ascending_ids(self.ledger_ids(), array("q", others))
        found = (
            self.ledgers.get(ledger_id) or self.retained.get(ledger_id) for ledger_id in map(int, stored)
        )
        fenced = array("q", (ledger.ledger_id for ledger in found if ledger is not None and ledger.fenced))
        return stored, ascending_ids(fenced, array("q", self.tombstones.ledger_ids))

    def is_stored(self, ledger_id: int) -> bool:
        """Return whether the ledger is stored here, or its deletion is not yet durable.

        A result of True remains valid as long as `deletions` is unchanged.
        """
        return ledger_id in self.ledgers or ledger_id in self.retained or self.is_deletion_pending(ledger_id)

    def is_deletion_pending(self, ledger_id: int) -> bool:
        """Return whether the ledger was deleted but the index still has its entries."""
        return ledger_id in self._deleted or ledger_id in self._being_deleted
