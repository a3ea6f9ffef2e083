"""The actions that the replication state machines return for their drivers to execute.

A driver reports events by calling methods such as `stored` and `metadata_conflict`. Each call returns a list
of actions, which must be executed in order.
"""

from dataclasses import dataclass
from typing import NamedTuple

from bkctl.errors import BkctlError
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerMetadata, Versioned


class SendAdds(NamedTuple):
    """Send a bookie the v2 add frames of first..last, or of its stripe of that range."""

    bookie_id: BookieId
    first_entry_id: EntryId
    last_entry_id: EntryId
    frames: bytes


class Acked(NamedTuple):
    """The adds first..last have succeeded. Each add is reported once, in the order of the entry ids."""

    first_entry_id: EntryId
    last_entry_id: EntryId


@dataclass(frozen=True, slots=True)
class Failed:
    """The adds first..last have failed. The entries may still appear when the ledger is recovered."""

    first_entry_id: EntryId
    last_entry_id: EntryId
    error: BkctlError


@dataclass(frozen=True, slots=True)
class ChooseReplacements:
    """Choose a bookie outside `exclude` for each position in `failed`.

    The driver responds with `replacements_chosen` or `replacements_unknown`. If the change is `dispensable`,
    every entry reaches its ack quorum without it, so the driver should report no replacement rather than
    wait. A recovery always waits, and sets `has_quorum` instead.
    """

    failed: dict[BookieIndex, BookieId]
    exclude: frozenset[BookieId]
    dispensable: bool = False
    has_quorum: bool = False


@dataclass(frozen=True, slots=True)
class EnsembleChanged:
    """Entries from `first_entry_id` on go to `ensemble`. Pending adds are resent to `resent_to`."""

    first_entry_id: EntryId
    ensemble: tuple[BookieId, ...]
    resent_to: tuple[BookieId, ...]


@dataclass(frozen=True, slots=True)
class WriteMetadata:
    """Write the ledger's metadata with a compare-and-set.

    The driver responds with `metadata_written`, `metadata_conflict` or `metadata_failed`. If the outcome is
    unknown, it reads the metadata and reports a conflict, because the state machines recognize their own
    change.
    """

    metadata: LedgerMetadata
    version: int


@dataclass(frozen=True, slots=True)
class CloseDone:
    """The writer has finished. If `error` is None, the ledger is closed at its last add confirmed."""

    error: BkctlError | None


@dataclass(frozen=True, slots=True)
class ForcePoint:
    """The extent of a force: the acknowledged entries up to `entry_id`, and the ledger's length there.

    `stored_below` holds, for each bookie, the id below which it has responded, so that the force covers those
    entries.
    """

    entry_id: EntryId
    length: int
    ensemble: tuple[BookieId, ...]
    stored_below: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class FenceBookie:
    """Fence the ledger on a bookie by reading its last entry. The driver responds with `fenced`."""

    bookie_index: BookieIndex
    bookie_id: BookieId


@dataclass(frozen=True, slots=True)
class ReadForRecovery:
    """Read entries with the fencing and high-priority flags. The driver calls `entry_read` for each."""

    bookie_index: BookieIndex
    bookie_id: BookieId
    entry_ids: tuple[EntryId, ...]


@dataclass(frozen=True, slots=True)
class RecoveryDone:
    """The ledger is closed, or fenced if only fencing was requested."""

    metadata: Versioned[LedgerMetadata]


@dataclass(frozen=True, slots=True)
class RecoveryOutdated:
    """The ledger's segments changed, or its replicas differ. The recovery must restart from `current`."""

    current: Versioned[LedgerMetadata]


@dataclass(frozen=True, slots=True)
class RecoveryAborted:
    """The recovery failed. The ledger is unchanged or IN_RECOVERY, and retrying is safe."""

    error: BkctlError


Action = (
    SendAdds
    | Acked
    | Failed
    | ChooseReplacements
    | EnsembleChanged
    | WriteMetadata
    | CloseDone
    | FenceBookie
    | ReadForRecovery
    | RecoveryDone
    | RecoveryOutdated
    | RecoveryAborted
)
