"""Decides from the state of its disks whether a bookie is read-only, and which adds it rejects.

- A full ledger directory makes the bookie read-only (readOnlyModeOnAnyDiskFullEnabled, the default). With
  that disabled, only adds to that directory's ledgers are rejected as read-only, and their writers replace
  the bookie, because a ledger's id permanently determines its directory. The bookie then becomes read-only
  when all ledger directories are full.
- A full journal or index directory always makes the bookie read-only. So do a directory that has failed or
  is stuck, a journal without space, and failing checkpoints; in these cases recovery adds are rejected too.
- A directory that has gone offline rejects the adds of its own ledgers only; see `server.directories`.
- Reads always continue, including reads from other directories when one has failed.

Disks are checked every diskCheckInterval, and more often as free space shrinks, so that no disk can fill up
between two checks.

Source: upstream LedgerDirsManager, BookieStateManager.
"""

from collections.abc import Iterable, Sequence

from bkctl.config.bookie import BookieSettings
from bkctl.server.disk_monitor import DirectoryReport, DirectoryRole, DirectoryState

_BYTES_PER_S_MAX = 2 << 30  # upper bound on the rate at which a bookie fills a disk
_INTERVAL_S_MIN = 0.1
_UNFLUSHED_SHARE = 0.25  # of the headroom; a journal keeps several write caches, and a replay copies them


def reason_prefixes(reasons: Iterable[str]) -> frozenset[str]:
    """Return the reasons without their details, which contain constantly changing figures."""
    return frozenset(reason.partition(": ")[0] for reason in reasons)


def journal_key(number: int) -> str:
    """Return the key under which a stalled journal is passed to `set_reason`."""
    return f"journal {number}"


class ReadOnlyPolicy:
    """Maintains the reasons for being read-only. Used on the event loop.

    `reasons` is empty while the bookie is writable. `reports` has the results of the last disk check.
    """

    def __init__(self, settings: BookieSettings) -> None:
        self._settings = settings
        self.reasons: set[str] = {"forceReadOnlyBookie"} if settings.force_read_only else set()
        self._by_subject: dict[str, str] = {}  # subject -> its current reason
        self._severe: set[str] = set()  # subjects that also rule out recovery adds
        self.reports: Sequence[DirectoryReport] = ()

    def reconfigure(self, settings: BookieSettings) -> None:
        self._settings = settings

    @property
    def recovery_adds(self) -> bool:
        """Whether high-priority adds may be accepted while the bookie is read-only."""
        return not self._severe

    @property
    def lacks_only_space(self) -> bool:
        """Whether each reason for being read-only is a full directory."""
        return self.reasons <= {each.reason for each in self.reports if each.state is DirectoryState.FULL}

    @property
    def _measured(self) -> list[DirectoryReport]:
        return [report for report in self.reports if report.state is not DirectoryState.OFFLINE]

    @property
    def next_check_s(self) -> float:
        """The delay until the next disk check."""
        headroom = min(map(self._bytes_until_next_limit, self._measured), default=0)
        return min(
            self._settings.disk_check_interval_ms / 1000, max(_INTERVAL_S_MIN, headroom / _BYTES_PER_S_MAX)
        )

    def spare_cache_bytes(self) -> list[int]:
        """Return by how much each ledger directory's write cache may grow, so that no disk fills up."""
        ledgers = [report for report in self.reports if report.role is DirectoryRole.LEDGERS]
        others = [report for report in self._measured if report.role is not DirectoryRole.LEDGERS]
        headrooms = (
            min(self._bytes_until_next_limit(each) if each.accepts_adds else 0 for each in (report, *others))
            for report in ledgers
        )
        return [max(0, int(_UNFLUSHED_SHARE * headroom / len(ledgers))) for headroom in headrooms]

    def _bytes_until_next_limit(self, report: DirectoryReport) -> float:
        floor_bytes: float = report.reserve_bytes
        if report.accepts_adds and report.role is not DirectoryRole.JOURNAL:
            floor_bytes = max(floor_bytes, (1 - self._settings.disk_usage_max) * report.total_bytes)
        return report.usable_bytes - floor_bytes

    def set_reason(self, subject: str, reason: str | None, *, severe: bool = True) -> bool:
        """Set the read-only reason for `subject`, or clear it with None.

        Return whether it changed.
        """
        old = self._by_subject.pop(subject, None)
        self._severe.discard(subject)
        if old is not None:
            self.reasons.discard(old)
        if reason is not None:
            self._by_subject[subject] = reason
            self.reasons.add(reason)
            if severe:
                self._severe.add(subject)
        return reason != old

    def apply_reports(self, reports: Sequence[DirectoryReport]) -> str | None:
        """Apply the disk monitor's reports. Return a reason if the bookie must stop, and otherwise None."""
        self.reports = reports
        ledgers = [report for report in reports if report.role is DirectoryRole.LEDGERS]
        any_counts = self._settings.read_only_on_any_disk_full or not any(r.accepts_adds for r in ledgers)
        for report in reports:
            failed = report.state is DirectoryState.FAILED
            counts = failed or report.role is not DirectoryRole.LEDGERS or any_counts
            reason = report.reason if counts and report.reason else None
            self.set_reason(f"{report.role} {report.path}", reason, severe=failed)
            if reason is not None and not self._settings.read_only_mode_enabled:
                return f"{reason}, and readOnlyModeEnabled=false"
        return None
