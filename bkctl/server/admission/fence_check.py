"""Checks on each ledger's first add after startup whether its writer has been fenced.

A bookie can miss a fence if it was formatted and kept its address, or was unavailable during a ledger
recovery. It would then acknowledge adds from the old writer that no reader will ever see (upstream issue
4812). After each startup, a ledger's first normal add therefore waits while the bookie reads the ledger's
metadata. So does an add with which the entry ids begin again, because a new ledger may have the same id.

An entry *belongs here* if its write set includes this bookie and its segment is closed, so that the write set
can no longer change. The bookie always stores such an entry. This case is common: a writer closes its ledger
after two of three bookies have responded, while the third is still waiting for the metadata.

For all other entries, the metadata decides:

| Ledger in the metadata store | Result of the add |
|---|---|
| OPEN, this bookie in its last ensemble or announced as its spare | accepted; later adds are not checked |
| OPEN, this bookie not in its last ensemble | EIO, so that a legitimate writer changes its ensemble |
| IN_RECOVERY, CLOSED or deleted | EFENCED |
| no response in time | accepted if the bookie knows all fences (see `fence_lookup`); otherwise it waits |

If the ledger is fenced or in limbo on this bookie, every add is checked, and only entries that belong here
are accepted.

Only adds to the ledger in question wait, up to a byte limit, and recovery adds never wait. A held add is
processed as if it had just arrived, so a fence that arrived in the meantime applies to it.

Upstream makes no such check, and trusts the first master key that it receives.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import NamedTuple

from bkctl.errors import BookKeeperError, LedgerFencedError, WriteError
from bkctl.formats.announced_spare import is_announced
from bkctl.formats.entry import master_key
from bkctl.formats.ledger_identity import identity_of
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.server.peer import Pausable, PausedPeers
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId, LedgerMetadata, MetadataState

HELD_OVERHEAD_BYTES = 4096  # memory charged per held add, for its lookup and bookkeeping


class AddVerdict(NamedTuple):
    """The decision on which normal adds of a ledger are accepted.

    Attributes:
        rejection: The error for entries that do not belong here, or None if all are accepted.
        finished: The closed segments that include this bookie, as (first entry, end, ensemble position).
        master_key: The ledger's master key, or None if its metadata has no password.
        identity: The ledger's identity, or None if its metadata was not read.
        first_entry_id: This bookie's first entry of the last segment that includes it, or None.
    """

    rejection: BookKeeperError | None = None
    finished: tuple[tuple[int, int, BookieIndex], ...] = ()
    schedule: RoundRobinSchedule | None = None  # set if there are closed segments
    master_key: bytes | None = None
    identity: bytes | None = None
    first_entry_id: int | None = None

    def belongs_here(self, entry_id: int) -> bool:
        """Return whether this bookie must store the entry, regardless of its sender."""
        return self.schedule is not None and any(
            first <= entry_id < end and index in self.schedule.write_set(EntryId(entry_id))
            for first, end, index in self.finished
        )


ACCEPT_ALL = AddVerdict()
"""The verdict that accepts all normal adds, unless the ledger is fenced or in limbo on this bookie."""

VerdictCallback = Callable[[Mapping[LedgerId, AddVerdict]], None]
"""Receives the verdicts that have just become known, on the event loop. Each request gets one verdict."""


class FenceCheckPendingError(Exception):
    """The ledger has no verdict yet. The add is not rejected, but must be passed to `FenceCheck.hold`."""

    def __init__(self, ledger_id: LedgerId) -> None:
        super().__init__(f"ledger {ledger_id} is not checked yet")
        self.ledger_id = ledger_id


def accepts_writer(metadata: LedgerMetadata, bookie_id: BookieId) -> bool:
    """Return whether the ledger is open, and its writer may send new entries to this bookie."""
    if metadata.state is not MetadataState.OPEN:
        return False
    return bookie_id in metadata.last_segment.ensemble or is_announced(metadata, bookie_id)


def decide_verdict(ledger_id: LedgerId, metadata: LedgerMetadata | None, bookie_id: BookieId) -> AddVerdict:
    """Decide which normal adds `bookie_id` may accept. `metadata` is None if the ledger was deleted.

    Raises IncorrectParameterError if the metadata is inconsistent.
    """
    if metadata is None:
        return AddVerdict(LedgerFencedError(f"ledger {ledger_id} is deleted"))
    rejection: BookKeeperError | None = None
    if metadata.state is not MetadataState.OPEN:
        rejection = LedgerFencedError(f"ledger {ledger_id} is {metadata.state.name}")
    elif not accepts_writer(metadata, bookie_id):
        rejection = WriteError(f"{bookie_id} is not in the last ensemble of ledger {ledger_id}")
    finished: tuple[tuple[int, int, BookieIndex], ...] = ()
    if rejection is not None or len(metadata.segments) > 1:
        finished = tuple(
            (segment.first_entry_id, end, BookieIndex(segment.ensemble.index(bookie_id)))
            for segment, end in metadata.finished_segments()
            if bookie_id in segment.ensemble
        )
    schedule = RoundRobinSchedule.of(metadata) if finished else None
    key = None if metadata.password is None else master_key(metadata.password)
    return AddVerdict(
        rejection, finished, schedule, key, identity_of(metadata), _first_entry_id(metadata, bookie_id)
    )


def _first_entry_id(metadata: LedgerMetadata, bookie_id: BookieId) -> int | None:
    for segment in reversed(metadata.segments):
        if bookie_id in segment.ensemble:
            distance = (segment.ensemble.index(bookie_id) - segment.first_entry_id) % metadata.ensemble_size
            return segment.first_entry_id + max(0, distance - metadata.write_quorum_size + 1)
    return None


class FenceCheck:
    """Holds adds while their ledger's metadata is being read. `ask` starts that read.

    The verdicts that become known together form one *release*, which processes the adds that waited for them.
    A verdict is valid only until the end of its release, because the metadata may change.

    A ledger for which `waits_briefly` is false gets only half of the memory, so that it cannot block the
    others during an outage.
    """

    def __init__(
        self,
        ask: Callable[[LedgerId, VerdictCallback], None],
        *,
        held_bytes_max: int,
        waits_briefly: Callable[[LedgerId], bool] = lambda _ledger_id: True,
    ) -> None:
        self._waits_briefly = waits_briefly
        self._lookup = ask
        self._held_bytes_max = held_bytes_max
        self._held_bytes = 0  # including the overhead
        self._held: dict[LedgerId, list[tuple[int, Callable[[], None]]]] = {}  # (size, retry) of each add
        self._paused = PausedPeers("adds of unchecked ledgers")
        self._watched: dict[LedgerId, asyncio.Event] = {}
        self._valid: dict[int, AddVerdict] = {}
        self._finish: Callable[[], None] | None = None

    @property
    def free_bytes(self) -> int:
        """The memory that adds of any ledger may still take. Each `hold` also takes HELD_OVERHEAD_BYTES."""
        return self._held_bytes_max // 2 - self._held_bytes

    def has_verdict(self, ledger_id: int) -> bool:
        """Return whether the release that is in progress has reached this ledger."""
        return ledger_id in self._valid

    def check(self, ledger_id: LedgerId) -> AddVerdict:
        """Return the current verdict. Raises FenceCheckPendingError if the add must be held."""
        if ledger_id not in self._valid:
            raise FenceCheckPendingError(ledger_id)
        return self._valid[ledger_id]

    def hold(self, peer: Pausable, ledger_id: LedgerId, size: int, again: Callable[[], None]) -> bool:
        """Call `again` once the verdict is known. If too much is held, pause the peer and return False."""
        charged_bytes = size + HELD_OVERHEAD_BYTES
        total_bytes, bytes_max = self._held_bytes + charged_bytes, self._held_bytes_max
        fits = total_bytes <= bytes_max // 2 or (total_bytes <= bytes_max and self._waits_briefly(ledger_id))
        if self._held_bytes and not fits:
            self._paused.pause(peer)
            return False
        self._held_bytes = total_bytes
        held = self._held.setdefault(ledger_id, [])
        held.append((charged_bytes, again))
        if len(held) == 1:
            self._lookup(ledger_id, self._release)
        return True

    def watch_held(self, ledger_id: LedgerId) -> asyncio.Event | None:
        """Return an event that is set when the ledger's held adds are processed, or None if it has none."""
        return self._watched.setdefault(ledger_id, asyncio.Event()) if ledger_id in self._held else None

    def finish_with(self, finish: Callable[[], None]) -> None:
        """Call `finish` as the last step of the release that is in progress."""
        assert self._finish is None
        self._finish = finish

    def _release(self, verdicts: Mapping[LedgerId, AddVerdict]) -> None:
        try:
            for ledger_id, verdict in verdicts.items():
                held = self._held.pop(ledger_id)
                if (processed := self._watched.pop(ledger_id, None)) is not None:
                    processed.set()  # its waiters run after this call
                self._valid[ledger_id] = verdict
                for charged_bytes, again in held:
                    self._held_bytes -= charged_bytes
                    again()
        finally:
            finish, self._finish = self._finish, None
            try:
                if finish is not None:
                    finish()
            finally:
                self._valid.clear()
        # If every paused peer tried again after each release, the work would be quadratic.
        self._paused.resume_while(lambda: self._held_bytes <= self._held_bytes_max * 7 // 8)
