"""The intervals, timeouts and limits of the cluster poller."""

from dataclasses import dataclass
from typing import Any

PROBE_ATTEMPTS = 2  # a bookie is unreachable only after this many probes have timed out
RESPONSE_MS = 3_000
STREAMS_EVERY_MS = 5_000
SYNC_SLOW_MS = 1_000  # 99th percentile of a journal's syncs, for which every add waits
NO_RATES = 0  # as the interval of statistics: only the health checks use them
_SCAN_MS = 5_000  # a single snapshot counts the ledgers that it has read by then
_RATES_MS = 250  # between the two responses from which rates are computed
_BUDGET_MS_MIN = 300
_SETUP_ROUND_TRIPS = 12  # the lookup, a proxy, TCP, TLS, SASL, the identity check and the request itself
_TRAVEL_S_MAX = 6.0  # beyond that, the store is slow rather than distant


def travel_s(round_trip_s: float) -> float:
    """Return the time that the distance adds to a first request, which does not count against the peer."""
    return min(_SETUP_ROUND_TRIPS * round_trip_s, _TRAVEL_S_MAX)


def budget_of(timeout_s: float | None) -> int | None:
    """Return the time in ms that a single snapshot may take."""
    return None if timeout_s is None else max(_BUDGET_MS_MIN, int(timeout_s * 1000))


def for_single_snapshot(budget_ms: int | None) -> dict[str, Any]:
    """Return the fields of PollerSettings for a snapshot that fits into the budget, or takes a few seconds.

    The ledger scan gets the time after the session opens. Bookies respond during and after the scan.
    """
    return {
        "refresh_ms": _RATES_MS,
        "rates": False,
        "timeout_ms": RESPONSE_MS if budget_ms is None else budget_ms // 6,
        "scan_ms_max": _SCAN_MS if budget_ms is None else budget_ms * 2 // 5,
        "lac_rows_max": 0,
        "history_every_ms": 60_000,  # it shows how long a lost bookie has been down
    }


@dataclass(frozen=True, slots=True)
class PollerSettings:
    """Configures a `ClusterPoller`. `refresh_wait_ms` is how long a refresh waits for slow responses."""

    refresh_ms: int = 2_000
    refresh_wait_ms: int = 700
    timeout_ms: int = 3_000  # the silence after which a read fails
    replication_every_ms: int = 5_000
    entries_every_ms: int = 10_000  # between two entry listings of the selected ledger
    scan_pause_ms: int = 4_000  # the least time between two ledger scans; see `LedgerScanner`
    scan_ms_max: int | None = None  # a scan stops after this time and is reported as incomplete
    slice_pause_ms: int = 5
    ledgers: bool = True  # scan the ledger metadata
    lac_rows_max: int = 24  # open ledgers on the page whose LAC is read at each refresh
    busiest_max: int = 0  # open ledgers in `Snapshot.busiest`; twice as many LACs are read at each refresh
    at_once: int = 64  # requests to bookies, apart from the probes
    watches: bool = False  # cache the metadata until it changes, for continuous polling
    statistics: bool = True  # read the bookies' statistics
    rates: bool = True  # False does not wait for a second sample of them, unless a health check needs it
    replication: bool = True  # read the state of autorecovery
    streams_every_ms: int | None = None  # None disables reading the streams
    history_every_ms: int | None = None  # None disables reading the history of events

    @property
    def statistics_interval_ms(self) -> int:
        """The interval at which bookies are asked to send statistics, or NO_RATES."""
        return self.refresh_ms if self.rates else NO_RATES
