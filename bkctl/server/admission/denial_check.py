"""Checks in the metadata store whether this bookie may deny an entry to a fencing read.

A recovery closes a ledger at the first entry that enough bookies deny. The Java client never verifies which
bookie it has reached, so after an address has been reused, it would take this bookie's denial for that of
another one. The bookie therefore denies an entry only if the ledger's metadata names it for that entry, and
otherwise responds "unknown". Without metadata, it denies only a ledger that it has just deleted; see
`life_cycle.tracker`.

If the store does not respond, the read waits and gets no error, because Pulsar rewinds a subscription after
any failed recovery that has not timed out.

- The read of the *last* entry, with which a recovery fences, does not wait. Its denial only makes the
  recovery start at an earlier entry. The denials that decide the end are checked, and also fence.
- The ensemble that the bookie saw at the first add is no substitute for the store. The writer may since have
  replaced this bookie, unnoticed, with the very bookie that the client means to reach.

Clients that have verified the bookie's identity are exempt; see `formats.bookie_identity`.
"""

import asyncio
from collections.abc import Callable
from functools import partial

from bkctl.errors import BookKeeperError, DataUnknownError, MetadataSerializationError
from bkctl.metadata.store import MetadataStore
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.server.admission.metadata_lookup import Found, MetadataLookup
from bkctl.server.requests.rejection_log import RejectionLog
from bkctl.server.tasks import Spawn
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState

ABANDONED_S = 120.0  # four times Pulsar's read timeout; the read is then dropped to free its memory
_RECENT_S = 2.0
_RECENT_MAX = 5000

_NO_LEDGER = "this cluster has no such ledger"
_CORRUPT = "the ledger's metadata is corrupt"
_NOT_NAMED = "the ledger's metadata does not name this bookie, whose address may have been reused"

DenialCallback = Callable[[BookKeeperError | None], None]
"""Receives the error to send, or None if the read gets no response."""


def is_named_for(metadata: LedgerMetadata, bookie_id: BookieId, entry_id: int) -> bool:
    """Return whether the bookie is in the entry's write set, or for -1, in the last ensemble."""
    if entry_id < 0:
        return bookie_id in metadata.last_segment.ensemble
    ensemble = metadata.segment_at(entry_id).ensemble
    write_set = RoundRobinSchedule.of(metadata).write_set(EntryId(entry_id))
    return any(ensemble[index] == bookie_id for index in write_set)


class DenialCheck:
    """Checks the denials of one bookie."""

    def __init__(self, store: MetadataStore, bookie_id: BookieId, spawn: Spawn) -> None:
        self._lookup = MetadataLookup(store, spawn, needs_no_sync=_has_no_writer)
        self._bookie_id = bookie_id
        self._log = RejectionLog("responded 'unknown' to a fencing read from", "did so %s more times: %s")
        self._recent: dict[LedgerId, Found] = {}

    def note_metadata(self, ledger_id: LedgerId, found: Found) -> None:
        """Briefly keep what was read for a recovery's fence, so that its denials need no second read."""
        self._recent.pop(ledger_id, None)
        if _has_no_writer(found) and len(self._recent) < _RECENT_MAX:
            if not self._recent:
                asyncio.get_running_loop().call_later(_RECENT_S, self._recent.clear)
            self._recent[ledger_id] = found

    def check_now(
        self, peer: object, ledger_id: LedgerId, entry_id: int, denial: BookKeeperError
    ) -> BookKeeperError | None:
        """Return the result of `check` if the recovery's fence has read the metadata, and otherwise None."""
        found = self._recent.get(ledger_id)
        if found is None or entry_id < 0:  # each recovery begins with that read, which gets its own lookup
            return None
        return self._error(peer, ledger_id, entry_id, denial, found, just_deleted=False)

    def check(
        self,
        peer: object,
        ledger_id: LedgerId,
        entry_id: int,
        denial: BookKeeperError,
        then: DenialCallback,
        *,
        just_deleted: bool,
    ) -> None:
        """Read the metadata, and call `then` once, with `denial` if the entry may be denied to `peer`."""

        def on_found(found: Found) -> None:
            if entry_id < 0:
                self.note_metadata(ledger_id, found)
            then(self._error(peer, ledger_id, entry_id, denial, found, just_deleted=just_deleted))

        self._recent.pop(ledger_id, None)
        self._lookup.request(ledger_id, on_found, partial(_decide_without_store, entry_id, denial, then))

    def _error(
        self,
        peer: object,
        ledger_id: LedgerId,
        entry_id: int,
        denial: BookKeeperError,
        found: Found,
        *,
        just_deleted: bool,
    ) -> BookKeeperError:
        reason = self._objection(found, entry_id, just_deleted=just_deleted)
        if reason is None:
            return denial
        text = f"ledger {ledger_id} entry {entry_id}: {reason}"
        self._log.record(reason, peer, text)
        return DataUnknownError(text)

    def _objection(self, found: Found, entry_id: int, *, just_deleted: bool) -> str | None:
        """Return why the entry must not be denied, or None."""
        if isinstance(found, LedgerMetadata):
            return None if is_named_for(found, self._bookie_id, entry_id) else _NOT_NAMED
        if isinstance(found, MetadataSerializationError):
            return _CORRUPT
        return None if just_deleted else _NO_LEDGER


def _has_no_writer(found: Found) -> bool:
    """Return whether no writer can change the ensembles any more, as is the case during a recovery."""
    return isinstance(found, LedgerMetadata) and found.state is not MetadataState.OPEN


def _decide_without_store(
    entry_id: int, denial: BookKeeperError, then: DenialCallback, waited_s: float
) -> bool:
    if entry_id < 0:
        then(denial)
    elif waited_s >= ABANDONED_S:
        then(None)
    else:
        return False
    return True
