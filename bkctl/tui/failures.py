"""Decides which bookies and ledgers are drawn in red, so that all screens agree."""

from bkctl.monitoring.snapshot import Bookie, LedgerRow, Snapshot
from bkctl.monitoring.under_replication import failing_bookies


def state_of(bookie: Bookie, snapshot: Snapshot) -> str:
    """Return a bookie's condition, or `maint` during maintenance, when its absence is not a failure."""
    return "maint" if bookie.in_maintenance(snapshot.taken_ms) else snapshot.condition_of(bookie)


class Failures:
    """The failed bookies and the under-replicated ledgers of one snapshot."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.bookies = frozenset(
            b.bookie_id for b in snapshot.bookies if state_of(b, snapshot) in ("down", "lost")
        )
        lost = (b.bookie_id for b in snapshot.bookies if state_of(b, snapshot) == "lost")
        self._missing = {*lost, *(() if snapshot.reaches_no_bookie else failing_bookies(snapshot))}
        self._known = None if snapshot.membership.value is None else {b.bookie_id for b in snapshot.bookies}
        replication = snapshot.replication.value
        markers = () if replication is None else replication.marks
        self._marked = {marker.ledger_id for marker in markers if marker.missing}

    def is_under_replicated(self, row: LedgerRow) -> bool:
        """Return whether a ledger has a marker, or replicas on a failed or removed bookie.

        The second test needs no auditor, and does not wait for one.
        """
        return row.ledger_id in self._marked or any(
            bookie_id in self._missing or (self._known is not None and bookie_id not in self._known)
            for bookie_id in (*row.bookies, *row.former_bookies)
        )
