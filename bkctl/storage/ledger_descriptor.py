"""The in-memory state of one ledger on a bookie. `ledger_states` creates and owns these objects."""

import gc
from typing import TYPE_CHECKING, Any
from weakref import ref

from bkctl.formats import index as fmt
from bkctl.native.ledger_state import LedgerState
from bkctl.runtime.python_gc import MANY_OBJECTS
from bkctl.runtime.sharded_dict import ShardedDict

if TYPE_CHECKING:
    from bkctl.storage.index import LedgersIndex

_STATES_MAX = 1000
_ENTRY_ID_MAX = (1 << 63) - 1


class Descriptor[Directory](LedgerState):  # a DirectoryStorage, whose module imports this one
    """The state of one ledger. Only the event loop changes it, except that flushes set `flushed_entry_id`.

    Attributes:
        explicit_lac: The explicit LAC packet, as the client sent it.
        identity: See `server.life_cycle.ledger_identifier`; None or provisional until the metadata is read.
        limbo: Whether the bookie may have lost data of the ledger; see `formats.index.LedgerData`.
        key_journaled: Whether the master key is in the journal or the index.
        max_lac: The highest LAC received; None until it is loaded, and -1 if there is none.
        initial_entry_id: No entry above both this and `flushed_entry_id` is indexed; None until it is known.
        highest_entry_id: No entry above this is stored. Without `initial_entry_id`, it is the largest id.
        leftovers: The ids of the entries that may belong to an earlier ledger with this id.
        watched: Whether `server.admission.overwrite_check` must see who adds to the ledger.
        added_ns: The monotonic time of the last add, or 0 if there was none since the state was loaded.
        writer: The connection whose add was last checked against the metadata, if any.
    """

    __slots__ = (
        "directory",
        "explicit_lac",
        "identity",
        "initial_entry_id",
        "ledger_id",
        "leftovers",
        "writer",
    )

    def __init__(self, directory: Directory, ledger_id: int, data: fmt.LedgerData) -> None:
        self.directory = directory
        self.ledger_id = ledger_id
        self.master_key = data.master_key
        self.fenced = data.fenced
        self.explicit_lac = data.explicit_lac
        self.limbo = data.limbo
        self.identity = data.identity
        self.key_journaled = False
        self.max_lac = None
        self.flushed_entry_id = -1  # the highest entry id flushed since startup
        self.writer_checked = False  # if True, all normal adds are accepted; see server.admission.fence_check
        self.initial_entry_id: int | None = None
        self.highest_entry_id = _ENTRY_ID_MAX
        self.leftovers = data.leftovers
        self.watched = False
        self.added_ns = 0
        self.writer: ref[Any] | None = None

    def may_be_indexed(self, entry_id: int) -> bool:
        """Return whether the disk may have an entry that the write caches do not have."""
        return self.initial_entry_id is None or entry_id <= max(self.initial_entry_id, self.flushed_entry_id)

    @property
    def data(self) -> fmt.LedgerData:
        return fmt.LedgerData(
            self.fenced, self.master_key, self.explicit_lac, self.limbo, self.identity, self.leftovers
        )


class SharedStates:
    """Interns ledger states and master keys, since a cluster has many ledgers but few keys."""

    def __init__(self) -> None:
        self._states: dict[tuple[object, ...], fmt.LedgerData] = {}
        self._keys: dict[bytes, bytes] = {}

    def of(self, data: fmt.LedgerData) -> fmt.LedgerData:
        """Return the shared object for this state, or `data` itself if no other ledger can have it."""
        if data.explicit_lac is not None or data.identity is not None:
            return data
        if len(self._states) == _STATES_MAX:
            self._states.clear()  # common states are soon added again
        return self._states.setdefault((data.fenced, data.master_key, data.limbo), data)

    def key_of(self, master_key: bytes) -> bytes:
        """Return the shared object for this master key."""
        if len(self._keys) == _STATES_MAX:
            self._keys.clear()
        return self._keys.setdefault(master_key, master_key)


def load_ledgers[Directory](
    directory: Directory, index: "LedgersIndex", shared: SharedStates
) -> ShardedDict[Descriptor[Directory]]:
    """Load every ledger from the index.

    Python's cyclic garbage collector is disabled meanwhile, and a large result is frozen, because with a
    million ledgers each collection would block the event loop for 200 ms.
    """
    was_disabled = not gc.isenabled()
    gc.disable()
    try:
        ledgers: ShardedDict[Descriptor[Directory]] = ShardedDict()
        for ledger_id, data in index.states():
            ledgers[ledger_id] = descriptor = Descriptor(directory, ledger_id, data)
            descriptor.master_key = shared.key_of(data.master_key)
        if len(ledgers) >= MANY_OBJECTS:
            gc.freeze()
        return ledgers
    finally:
        if not was_disabled:
            gc.enable()
