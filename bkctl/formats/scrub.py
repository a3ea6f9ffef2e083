"""The scrub status that a bookie reports. Field names are JSON keys, so they must not change."""

from dataclasses import dataclass

IDLE, SCRUBBING, WAITING, PAUSED, DISABLED = "idle", "scrubbing", "waiting", "paused", "disabled"
LEDGERS_MAX = 100  # in `ScrubStatus.unrepaired`
ENTRY_IDS_MAX = 20  # in `UnrepairedEntries.entry_ids`
INCIDENT_DAYS = 30  # how long corruption counts against a disk
_ENTRY_IDS_SHOWN = 5


@dataclass(frozen=True, slots=True)
class UnrepairedEntries:
    """The corrupt or missing replicas of one ledger that a bookie could not repair yet.

    Attributes:
        ledger_id: The ledger.
        count: The number of entries.
        entry_ids: The first 20 of them.
        lost: Whether all other bookies of some entry have responded, and none has an intact replica.
        reason: Why the last attempt failed.
    """

    ledger_id: int
    count: int
    entry_ids: tuple[int, ...]
    lost: bool
    reason: str

    def __str__(self) -> str:
        """Describe the entries for a message: 'entries 3, 7 of ledger 12'."""
        shown = ", ".join(map(str, self.entry_ids[:_ENTRY_IDS_SHOWN]))
        more = f" and {self.count - _ENTRY_IDS_SHOWN:,} more" if self.count > _ENTRY_IDS_SHOWN else ""
        return f"{'entry' if self.count == 1 else 'entries'} {shown}{more} of ledger {self.ledger_id}"


@dataclass(frozen=True, slots=True)
class ScrubStatus:
    """The state of scrubbing and repair on one bookie, over all its ledger directories.

    Attributes:
        state: `idle`, `scrubbing`, `waiting` (for the scrub hours), `paused` or `disabled`.
        period_s: The interval between passes; 0 if passes start only on request.
        scanned_bytes: The bytes of entry logs that the current pass has read.
        total_bytes: The bytes that it must read; 0 if no pass is in progress.
        last_pass_ms: When the last complete pass ended, in ms since 1970; 0 if there was none.
        overdue: Whether no pass has been completed for two periods, each rounded up to whole days if
            `hours` is set.
        passes: The complete passes since startup.
        read_bytes: The bytes of entry logs that were read since startup.
        corrupt_entries: The corrupt or missing replicas that were found since startup.
        repaired_entries: The replicas that were repaired since startup.
        unrepaired_entries: The replicas that are known to be corrupt or missing now; at most 10,000 for each
            directory.
        unrepaired: Those replicas, for at most 100 ledgers, beginning with lost entries.
        corrupt_logs: The entry logs that contain corrupt bytes and have not been rewritten yet.
        error: Why a pass cannot continue or was incomplete; otherwise empty.
        hours: When periodic passes read, such as `22:00-06:00 UTC`; empty if they read at any time.
    """

    state: str = IDLE
    period_s: int = 0
    scanned_bytes: int = 0
    total_bytes: int = 0
    last_pass_ms: int = 0
    overdue: bool = False
    passes: int = 0
    read_bytes: int = 0
    corrupt_entries: int = 0
    repaired_entries: int = 0
    unrepaired_entries: int = 0
    unrepaired: tuple[UnrepairedEntries, ...] = ()
    corrupt_logs: int = 0
    error: str = ""
    hours: str = ""
