"""The state of a cluster at one moment as frozen dataclasses, shared by screens, JSON output and recordings.

Field names are JSON keys and part of the recording format, so they must not change. Units are bytes,
milliseconds and rates per second, and timestamps are wall time in ms since 1970. An unknown number is None,
never 0. Remote data is wrapped in a `Reading`, which records its age and the last error.
"""

import enum
from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field

from bkctl.errors import ConnectionFault
from bkctl.formats.disk_parts import Capacity, DiskUse, estimate_capacity
from bkctl.formats.events import Event as Event
from bkctl.formats.events import Severity as Severity
from bkctl.formats.scrub import ScrubStatus
from bkctl.runtime.text import strip_bookie_prefix


@dataclass(frozen=True, slots=True)
class Reading[T]:
    """The last value that was read successfully, and the outcome of later attempts.

    Attributes:
        value: None if it was never read, or if there is nothing to read.
        read_ms: when the value was read.
        error: why the last attempt failed, or None if it succeeded.
        failing_since_ms: the time of the first of the consecutive failures.
        fault: the cause of `error`, if it is a known kind of connection failure.
    """

    value: T | None = None
    read_ms: int | None = None
    error: str | None = None
    failing_since_ms: int | None = None
    fault: ConnectionFault | None = None

    def succeeded(self, value: T | None, now_ms: int) -> "Reading[T]":
        return Reading(value, now_ms)

    def failed(self, error: str, now_ms: int, fault: ConnectionFault | None = None) -> "Reading[T]":
        """Record a failure but keep the value, because stale data with a known age is better than none."""
        since_ms = now_ms if self.failing_since_ms is None else self.failing_since_ms
        return Reading(self.value, self.read_ms, error, since_ms, fault)

    def age_ms(self, now_ms: int) -> int | None:
        """Return the time since the value was read, or None if it was never read."""
        return None if self.read_ms is None else max(now_ms - self.read_ms, 0)


@dataclass(frozen=True, slots=True)
class Problem:
    """One finding of the health checks.

    Attributes:
        code: a stable identifier for programs.
        subject: the affected bookie or ledger; empty for the cluster as a whole.
        cause: the code of another problem of which this one is only a consequence.
    """

    code: str
    severity: Severity
    subject: str
    text: str
    cause: str = ""

    def is_muted(self, codes: Container[str]) -> bool:
        """Return whether muting `codes` hides this problem. METADATA_MIGRATED cannot be muted."""
        return self.code != "METADATA_MIGRATED" and (self.code in codes or self.cause in codes)


@dataclass(frozen=True, slots=True)
class ClusterIdentity:
    """Identifies a cluster. `instance_id` is None only for very old clusters, which have none."""

    metadata_uri: str
    instance_id: str | None = None
    layout: str = ""


@dataclass(frozen=True, slots=True)
class StoreState:
    """Indicates whether the metadata store is still the cluster's authoritative store.

    `migration_phase` and `migration_target` come from Pulsar's migration flag, and `migration_text` describes
    a migration that is running or completed. `migration_blockers` are the bkctl processes that cannot follow
    one. `refusing_bookies` do not start because the store or one of its shards is older than their data.
    `followed_uri` is the store in use, if the configured URI names the one that Pulsar has abandoned.
    `missing_parents` are the gaps in the ledger hierarchy, which only Oxia can have.
    """

    migration_phase: str = "NOT_STARTED"
    migration_target: str = ""
    migration_text: str = ""
    migration_blockers: tuple[str, ...] = ()
    refusing_bookies: tuple[str, ...] = ()
    followed_uri: str = ""
    missing_parents: tuple[str, ...] = ()

    @property
    def abandoned(self) -> bool:
        """Whether Pulsar has completed its migration to another store."""
        return self.migration_phase == "COMPLETED"


# -- bookies -----------------------------------------------------------------------------------------


class BookieState(enum.StrEnum):
    """The registration state of a bookie."""

    WRITABLE = "rw"
    READONLY = "ro"
    LOST = "lost"  # it has a cookie but is not registered


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A service endpoint from a bookie's registration."""

    protocol: str
    host: str
    port: int


@dataclass(frozen=True, slots=True)
class Space:
    """The combined disk space of a bookie's ledger directories. Use `reported` through `Bookie.capacity`."""

    total_bytes: int
    free_bytes: int
    reported: Capacity | None = None

    @property
    def used_ratio(self) -> float:
        return 0.0 if self.total_bytes <= 0 else 1 - self.free_bytes / self.total_bytes


@dataclass(frozen=True, slots=True)
class Operations:
    """The rates and latencies of one kind of request."""

    per_second: float | None = None
    bytes_per_second: float | None = None
    failed_per_second: float | None = None
    p50_ms: float | None = None
    p99_ms: float | None = None


@dataclass(frozen=True, slots=True)
class JournalStatistics:
    """The queue size, throughput and sync latency of a bookie's journals."""

    queue_length: int | None = None
    queue_bytes: int | None = None
    bytes_per_second: float | None = None
    sync_p50_ms: float | None = None
    sync_p99_ms: float | None = None


@dataclass(frozen=True, slots=True)
class CacheStatistics:
    """The usage of a bookie's write and read caches."""

    write_bytes: int | None = None
    write_bytes_max: int | None = None
    read_bytes: int | None = None
    read_bytes_max: int | None = None
    read_hit_ratio: float | None = None


def hit_ratio(hits: float | None, misses: float | None) -> float | None:
    """Return the cache hit ratio, or None if it is unknown or there were no reads."""
    return None if hits is None or misses is None or not hits + misses else hits / (hits + misses)


@dataclass(frozen=True, slots=True)
class DiskLoad:
    """The recent use of a directory's disk.

    Attributes:
        busy: the share of the time in which each activity, such as flush or read, had I/O in flight.
        held: the share in which the bookie held each activity back for a more important one.
        waited_ratio: the share in which writers were paused for this directory.
        bandwidth_bytes_per_second, operation_ms: the speed of the disk, as the bookie has measured it.
    """

    busy: Mapping[str, float] = field(default_factory=dict)
    held: Mapping[str, float] = field(default_factory=dict)
    written_bytes_per_second: float = 0.0
    waited_ratio: float = 0.0
    bandwidth_bytes_per_second: float | None = None
    operation_ms: float | None = None


@dataclass(frozen=True, slots=True)
class Bottleneck:
    """A resource that limits a bookie: flush, journal, gc_throttle, connection_memory, cpu_limit or reads.

    `saturated` means that the disk of the directory `path` is too slow for its adds.
    """

    resource: str
    path: str = ""
    saturated: bool = False
    text: str = ""
    remedy: str = ""


@dataclass(frozen=True, slots=True)
class MemoryStatistics:
    """A bookie's memory budget, and the part that holds its connections' requests and responses."""

    budget_bytes: int | None = None
    connection_bytes: int | None = None
    connection_bytes_max: int | None = None


@dataclass(frozen=True, slots=True)
class Directory:
    """One directory of a bookie.

    `kind` is ledgers, journal or index. `state` is rw, ro, failed, offline or restoring, and `reason`
    explains the states ro, failed and offline.

    Attributes:
        sync_ms: the median latency of its recent syncs.
        unsynced_age_ms: the age of a journal's oldest unsynced record; 0 if there is none.
        stuck: whether it is a journal that has stopped syncing, or a ledger directory that hangs.
        corruption_incidents: how often its entries were found corrupt in the last 30 days.
        corrupt_entries: the number of those entries.
        retained_journal_files: the journal files that hold what it had not flushed when it went offline.
        reserve_bytes: with less free space, it is full at any usage.
    """

    path: str
    kind: str = "ledgers"
    total_bytes: int | None = None
    free_bytes: int | None = None
    state: str = "rw"
    reason: str = ""
    sync_ms: float | None = None
    unsynced_age_ms: int | None = None
    stuck: bool = False
    corruption_incidents: int | None = None
    corrupt_entries: int | None = None
    retained_journal_files: int = 0
    reserve_bytes: int | None = None
    load: DiskLoad | None = None


@dataclass(frozen=True, slots=True)
class GcStatistics:
    """The state of a bookie's garbage collector. Fields that end in `_ago_ms` are relative to the report.

    Attributes:
        paused: the reasons why minor or major compactions do not start.
        error: the error of the last run.
        usage_histogram: the number of entry logs by share of live bytes, in ten buckets from 0-10 %.
        damaged_logs: the path of each corrupt entry log, with the reason why it is skipped.
        retained_ledgers: the number of ledgers that the metadata store does not know, and that the
            bookie keeps until an operator releases them.
        kept_logs: a warning for each directory that keeps entry logs for which its index cannot account.
        disks: the use of each file system; empty for Apache bookies and earlier releases.
    """

    phase: str | None = None
    compaction: str | None = None
    current_log: str | None = None
    last_run_ago_ms: int | None = None
    deleted_ledgers: int | None = None
    paused: tuple[str, ...] = ()
    error: str | None = None
    entry_log_count: int | None = None
    entry_log_bytes: int | None = None
    live_bytes: int | None = None
    reclaimed_bytes: int | None = None
    minor_count: int | None = None
    major_count: int | None = None
    last_minor_ago_ms: int | None = None
    last_major_ago_ms: int | None = None
    usage_histogram: tuple[int, ...] = ()
    damaged_logs: Mapping[str, str] = field(default_factory=dict)
    retained_ledgers: int | None = None
    kept_logs: tuple[str, ...] = ()
    disks: tuple[DiskUse, ...] = ()


@dataclass(frozen=True, slots=True)
class Certificate:
    """A certificate that a bookie presents, with the times of its expiry and of its due renewal.

    `fault` is why the bookie cannot use a newer one.
    """

    name: str
    ends_ms: int
    due_ms: int
    fault: str = ""


@dataclass(frozen=True, slots=True)
class BookieStatistics:
    """The statistics that a bookie reports about itself.

    Attributes:
        source: admin (gRPC) or http (/metrics).
        integrity: the progress of restoring lost entries from other bookies; empty if none are known to be
            lost.
        integrity_failed_ledger: the last ledger whose entries could not be restored, or None.
        certificate_ends_ms: when its TLS certificate expires; None if it has none or does not report it.
        certificate_due_ms: when that certificate is due for renewal.
        certificate_fault: why the bookie cannot use a newer certificate.
        scrub: None if the bookie does not scrub its disks.
        other_certificates: those for other purposes than its own port, and the CA certificates in its chains.
        internal_client_fault: why a bookie with the same settings would reject this bookie's client.
        recovery_adds_per_second: the adds of re-replication and ledger recovery. If it is known, the rates in
            `add` exclude them.
        fallback_reason: why the bookie runs without the C extension; empty if it uses it.
        bottlenecks: what limits its requests; always empty for Apache bookies and earlier releases.
        queued_reads: the reads that wait for a disk.
    """

    source: str
    version: str | None = None
    uptime_ms: int | None = None
    add: Operations = field(default_factory=Operations)
    read: Operations = field(default_factory=Operations)
    journal: JournalStatistics = field(default_factory=JournalStatistics)
    caches: CacheStatistics = field(default_factory=CacheStatistics)
    gc: GcStatistics = field(default_factory=GcStatistics)
    directories: tuple[Directory, ...] = ()
    readonly_reasons: tuple[str, ...] = ()
    connection_count: int | None = None
    ledger_count: int | None = None
    resident_bytes: int | None = None
    integrity: str = ""
    integrity_failed_ledger: int | None = None
    certificate_ends_ms: int | None = None
    certificate_due_ms: int | None = None
    certificate_fault: str = ""
    scrub: ScrubStatus | None = None
    other_certificates: tuple[Certificate, ...] = ()
    internal_client_fault: str = ""
    recovery_adds_per_second: float | None = None
    fallback_reason: str = ""
    bottlenecks: tuple[Bottleneck, ...] = ()
    queued_reads: int | None = None
    memory: MemoryStatistics = field(default_factory=MemoryStatistics)

    @property
    def unsynced_age_ms(self) -> int:
        """The age of the oldest unsynced record in any journal, or 0 if none is known."""
        return max((each.unsynced_age_ms or 0 for each in self.directories), default=0)


@dataclass(frozen=True, slots=True)
class Maintenance:
    """The maintenance of a bookie, which may have expired. The times are on the metadata store's clock."""

    since_ms: int
    until_ms: int
    holder: str = ""
    reason: str = ""

    def left_ms(self, now_ms: int) -> int:
        """Return the time until it expires, or 0 if it has expired."""
        return max(self.until_ms - now_ms, 0)


@dataclass(frozen=True, slots=True)
class Bookie:
    """One bookie with its registration, disk space and statistics.

    If the bookie offers neither the admin service nor HTTP, `statistics` has neither a value nor an error.
    """

    bookie_id: str
    state: BookieState
    endpoints: tuple[Endpoint, ...] = ()
    properties: Mapping[str, str] = field(default_factory=dict)
    has_cookie: bool = True
    space: Reading[Space] = field(default_factory=Reading)
    statistics: Reading[BookieStatistics] = field(default_factory=Reading)
    maintenance: Maintenance | None = None

    def in_maintenance(self, now_ms: int) -> bool:
        return self.maintenance is not None and self.maintenance.left_ms(now_ms) > 0

    @property
    def reachable(self) -> bool:
        """Whether the bookie responded to the last probe, or has not been probed yet."""
        return self.space.error is None

    @property
    def unreachable_reason(self) -> str:
        """Why the bookie is unreachable, without its name; empty if it is reachable."""
        return strip_bookie_prefix(self.space.error, self.bookie_id) if self.space.error else ""

    @property
    def current_statistics(self) -> BookieStatistics | None:
        """The bookie's statistics, or None if it no longer reports them."""
        failing = self.statistics.error is not None or self.condition in ("lost", "down")
        return None if failing else self.statistics.value

    @property
    def scrub(self) -> ScrubStatus | None:
        """The scrub status that the bookie reported last, or None if it reported none."""
        return None if self.statistics.value is None else self.statistics.value.scrub

    @property
    def version(self) -> str | None:
        """The bookie's software version, or None if it is unknown."""
        statistics = self.statistics.value
        return (None if statistics is None else statistics.version) or self.properties.get("version")

    @property
    def capacity(self) -> Capacity | None:
        """What the bookie still accepts, by its own report or else by an estimate."""
        if (space := self.space.value) is None:
            return None
        is_writable = self.state == "rw"
        return space.reported or estimate_capacity(
            space.total_bytes, space.free_bytes, is_writable=is_writable
        )

    @property
    def condition(self) -> str:
        """The state in one word: rw, ro, lost, or down (registered but unresponsive)."""
        return "down" if self.state is not BookieState.LOST and not self.reachable else self.state.value


# -- ledgers -----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class MissingLedger:
    """A ledger that does not exist, although a segment of `stream` needs it. `owner` names the segment."""

    ledger_id: int
    stream: str
    owner: str


@dataclass(frozen=True, slots=True)
class LedgerCounts:
    """The results of a scan of all ledgers.

    Attributes:
        open_ensemble_max: the largest ensemble size among open ledgers; 0 if there are none.
        open_write_quorum_max: the largest write quorum among open ledgers; 0 if there are none.
        one_rack: the ledgers that have all replicas of some entries in one rack; None if racks are unknown.
        complete: False if the scan stopped early or is still running.
        on_missing_bookies: the ledgers that use a bookie which was not registered when the scan began.
        by_lost_bookie: for each bookie that was lost at that time, the number of ledgers that use it.
        unreadable: the first ledgers whose entries or end cannot be read without those bookies.
        streams_error: why the streams could not be checked for `missing_stream_ledgers`.
        shared_host: the ledgers that have several replicas of some entries on one host.
        bookies_in_maintenance: those of the lost bookies that were in maintenance.
        only_in_maintenance: those of `on_missing_bookies` that miss no other bookies than these.
        blocked: those of the remaining ones that cannot be re-replicated.
        obstacle: the reason for one of them.
        exposed: the first ledgers that lack replicas on other bookies than those in maintenance.
        blocked_by_cause: the number of `blocked` ledgers for each cause.
        single_replica: the closed ledgers that have entries and a write quorum of 1.
        estimated_total: the approximate number of all ledgers, if the scan is incomplete.
        streams_checked: the streams that were read and those that were listed, if time ran out.
        stay_in_recovery: those of `in_recovery` that a second check did not find closed.
        importing: the ledgers whose import has not finished, which count for no other state.
        is_import_running: whether an import is running, which may be theirs.
    """

    ledgers: int = 0
    open: int = 0
    in_recovery: int = 0
    closed: int = 0
    damaged: int = 0  # ledgers whose metadata is corrupt
    closed_bytes: int = 0
    open_ensemble_max: int = 0
    open_write_quorum_max: int = 0
    one_rack: int | None = None
    complete: bool = False
    on_missing_bookies: int | None = None
    by_lost_bookie: Mapping[str, int] = field(default_factory=dict)
    unreadable: "tuple[ReplicationMarker, ...]" = ()
    missing_stream_ledgers: tuple[MissingLedger, ...] = ()
    streams_error: str = ""
    shared_host: int = 0
    bookies_in_maintenance: tuple[str, ...] = ()
    only_in_maintenance: int = 0
    blocked: int = 0
    obstacle: str = ""
    exposed: "tuple[ReplicationMarker, ...]" = ()
    blocked_by_cause: Mapping[str, int] = field(default_factory=dict)
    single_replica: int = 0
    estimated_total: int | None = None
    streams_checked: tuple[int, ...] = ()
    stay_in_recovery: int = 0
    importing: tuple[int, ...] = ()
    is_import_running: bool = False


@dataclass(frozen=True, slots=True)
class LedgerRow:
    """One row of the ledger table.

    `last_entry_id` and `length_bytes` are set for closed ledgers. `lac` is set for open ledgers, and comes
    from their bookies.
    """

    ledger_id: int
    state: str
    ensemble_size: int
    write_quorum_size: int
    ack_quorum_size: int
    segment_count: int
    bookies: tuple[str, ...]  # the last ensemble
    last_entry_id: int | None = None
    length_bytes: int | None = None
    ctime_ms: int | None = None
    owner: str = ""
    lac: int | None = None
    entries_per_second: float | None = None
    former_bookies: tuple[str, ...] = ()  # those that are only in earlier ensembles

    @property
    def stage(self) -> tuple[bool, bool]:
        """Orders the states as a ledger passes through them: open, in recovery, closed."""
        return self.state == "CLOSED", self.state == "IN_RECOVERY"


@dataclass(frozen=True, slots=True)
class LedgerQuery:
    """Selects a page of ledgers: `limit` matching rows, starting at `offset`.

    Attributes:
        state: OPEN, IN_RECOVERY or CLOSED; empty for any state.
        text: a filter expression (see `ledger_filter`).
        inverse: select the ledgers that do not match.
    """

    state: str = ""
    bookie_id: str = ""
    text: str = ""
    inverse: bool = False
    sort: str = "state"
    descending: bool = False
    offset: int = 0
    limit: int = 200


@dataclass(frozen=True, slots=True)
class LedgerPage:
    """The result of a `LedgerQuery`, from the same scan as the snapshot's `LedgerCounts`.

    `searched` is the number of ledgers to which the query was applied, or None if no other one can match.
    """

    query: LedgerQuery
    matched: int = 0
    rows: tuple[LedgerRow, ...] = ()
    searched: int | None = None


@dataclass(frozen=True, slots=True)
class SegmentView:
    """A segment with its inclusive entry range. `last_entry_id` is None while the segment is open."""

    first_entry_id: int
    last_entry_id: int | None
    bookies: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ReplicaView:
    """One bookie's share of a ledger: the number of expected and of stored entries in each bucket.

    `present` may be shorter than `expected` if the ledger has grown since the bookie was queried.
    `beyond_lac` counts the entries that the bookie is known to store after the LAC of an open ledger.
    """

    bookie_id: str
    lac: Reading[int] = field(default_factory=Reading)
    expected: tuple[int, ...] = ()
    present: Reading[tuple[int, ...]] = field(default_factory=Reading)
    beyond_lac: int = 0


@dataclass(frozen=True, slots=True)
class LedgerView:
    """One ledger in detail. Its entries up to `last_entry_id` are counted in buckets of `bucket_entries`.

    Attributes:
        segments: only the newest segments; `row.segment_count` is the total.
        last_entry_id: the last entry of a closed ledger, or else the highest reported LAC; -1 if there is
            none.
        beyond_lac: how far the entries on the bookies are known to extend after the LAC of an open ledger.
    """

    row: LedgerRow
    digest_type: str | None
    format_version: int
    custom_metadata: Mapping[str, str]
    segments: tuple[SegmentView, ...]
    replicas: tuple[ReplicaView, ...]
    last_entry_id: int
    bucket_entries: int
    metadata_version: int
    beyond_lac: int = 0


# -- replication -------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ReplicationMarker:
    """An under-replicated ledger.

    Attributes:
        missing: the bookies whose replicas are missing.
        worker: the replication worker that holds the ledger's lock, by the host name in the lock.
        worker_id: the id of that worker, as in `bkctl autorecovery workers`, if it is known.
        locked_ms: when it acquired the lock, on the metadata store's clock.
        length_bytes: the ledger's length, if it is closed.
        obstacle: why the ledger cannot be re-replicated, if that is known.
        unreadable: whether the reason is that no registered bookie has some of its entries or its end.
        bookies: the bookies of all its segments, if its metadata was read.
    """

    ledger_id: int
    missing: tuple[str, ...] = ()
    marked_ms: int | None = None
    worker: str | None = None
    locked_ms: int | None = None
    length_bytes: int | None = None
    obstacle: str = ""
    unreadable: bool = False
    owner: str = ""
    worker_id: str | None = None
    bookies: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Replication:
    """The state of autorecovery. `switched_off_ms` and `auditor_since_ms` use the metadata store's clock.

    Attributes:
        enabled: whether re-replication is enabled.
        audited: whether the cluster ever had an auditor. If not, the absence of markers means nothing.
        mark_count: the number of markers, including those that are not listed in `marks`.
        lock_count: the number of ledgers that are being re-replicated.
        worker_count: the number of replication workers.
        busy_count: the number of workers that hold a lock.
        complete: False if there are more markers than `mark_count`.
        configured_delay_s: the operator's delay, if a maintenance has raised `lost_bookie_delay_s`.
        deletions_paused: whether `gc pause --deletions` keeps moved replicas and deleted ledgers.
    """

    enabled: bool = True
    switched_off_ms: int | None = None
    auditor: str | None = None
    auditor_since_ms: int | None = None
    audited: bool = False
    lost_bookie_delay_s: int | None = None
    checked_all_ms: int | None = None
    mark_count: int = 0
    lock_count: int | None = None
    worker_count: int | None = None
    busy_count: int | None = None
    complete: bool = True
    marks: tuple[ReplicationMarker, ...] = ()
    configured_delay_s: int | None = None
    deletions_paused: bool = False

    @property
    def running(self) -> bool:
        """Whether a bkctl or Apache BookKeeper autorecovery process is running, which implies an auditor."""
        return self.auditor is not None


@dataclass(frozen=True, slots=True)
class SpaceNeed:
    """The disk space that the replacement of some replicas needs. Open ledgers are not included.

    Attributes:
        needed_bytes: the size of all replicas that can be copied from another one.
        missing_bytes: the part of that for which the permitted bookies lack space.
        no_target_bytes: the part for which no writable bookie is permitted, whatever its space.
        no_source_bytes: the size of the other replicas, which are the last ones of some entries.
        largest_bytes: the largest replica in `missing_bytes`, which must fit on one bookie.
        full_bookies: the bookies on which more space would help.
    """

    needed_bytes: int = 0
    missing_bytes: int = 0
    no_target_bytes: int = 0
    no_source_bytes: int = 0
    largest_bytes: int = 0
    full_bookies: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class SpaceForecast:
    """The space for re-replication, as of the last ledger scan.

    Attributes:
        repairs: for the replicas of lost bookies and offline directories.
        fullest_bookie: the bookie with the most bytes of closed ledgers.
        loss: for its replicas. Both are None while repairs are pending, and without closed ledgers.
        complete: False if more may be missing, because some ledgers or capacities were not read.
    """

    repairs: SpaceNeed = SpaceNeed()
    fullest_bookie: str | None = None
    loss: SpaceNeed | None = None
    complete: bool = False

    @property
    def absorbs_loss(self) -> bool | None:
        """Whether all replicas of the fullest bookie could be replaced, or None if that is unknown."""
        if self.loss is None:
            return None
        if self.loss.missing_bytes or self.loss.no_target_bytes or self.loss.no_source_bytes:
            return False
        return self.complete or None

    def figures(self) -> dict[str, int]:
        """Return the sizes by their names in JSON and metrics. An incomplete forecast never reports 0."""
        sizes = {
            f"{name}_{part}_bytes": getattr(need, f"{part}_bytes")
            for name, need in (("repair", self.repairs), ("loss", self.loss))
            if need is not None
            for part in ("needed", "missing")
        }
        return {name: size for name, size in sizes.items() if size or self.complete}


# -- streams -----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class StreamRow:
    """One DistributedLog stream.

    Attributes:
        state: written, idle, empty, ended or error.
        records: the number of records ever written to it.
        lag: how many records the slowest subscriber is behind.
    """

    name: str
    state: str
    writer: str | None = None
    segments: int | None = None
    records: int | None = None
    records_per_second: float | None = None
    lag: int | None = None
    slowest: str | None = None
    error: str | None = None


# -- the snapshot ------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The state of a cluster at the time `taken_ms`.

    `membership` holds the number of bookies and the time of that listing. `ledger` is set only if a ledger
    was selected. `busiest` lists the open ledgers with the highest write rates, if they were requested.
    """

    taken_ms: int
    refresh_ms: int
    identity: Reading[ClusterIdentity] = field(default_factory=Reading)
    membership: Reading[int] = field(default_factory=Reading)
    bookies: tuple[Bookie, ...] = ()
    counts: Reading[LedgerCounts] = field(default_factory=Reading)
    page: Reading[LedgerPage] = field(default_factory=Reading)
    ledger: Reading[LedgerView] | None = None
    replication: Reading[Replication] = field(default_factory=Reading)
    problems: tuple[Problem, ...] = ()
    events: tuple[Event, ...] = ()
    streams: Reading[tuple[StreamRow, ...]] = field(default_factory=Reading)
    store: Reading[StoreState] = field(default_factory=Reading)
    busiest: tuple[LedgerRow, ...] | None = None
    space_forecast: SpaceForecast = SpaceForecast()

    def bookie(self, bookie_id: str) -> Bookie | None:
        return next((bookie for bookie in self.bookies if bookie.bookie_id == bookie_id), None)

    def count(self, condition: str) -> int:
        """Return the number of bookies with the given condition: rw, ro, lost or down."""
        return sum(bookie.condition == condition for bookie in self.bookies)

    def describe_bookies(self) -> str:
        """Return the number of bookies in each condition. Those in maintenance count only as `maint`."""
        words = ["maint" if b.in_maintenance(self.taken_ms) else self.condition_of(b) for b in self.bookies]
        down, source = ((), " according to the metadata") if self.reaches_no_bookie else (("down",), "")
        shown = ("rw", "ro", *(("maint",) if "maint" in words else ()), *down, "lost")
        return ", ".join(f"{words.count(word)} {word}" for word in shown) + source

    @property
    def reaches_no_bookie(self) -> bool:
        """Whether the health checks have found that all registered bookies are unreachable from here."""
        return any(problem.code == "NO_BOOKIE_REACHABLE" for problem in self.problems)

    def condition_of(self, bookie: Bookie) -> str:
        """Return the condition to show to a person. If no bookie is reachable, it is the registration."""
        return bookie.state.value if bookie.reachable or self.reaches_no_bookie else bookie.condition

    @property
    def state(self) -> str:
        """The overall health: ok, degraded (warnings only) or unhealthy."""
        return state_of(self.problems)

    @property
    def pending_bookies(self) -> tuple[str, ...]:
        """The registered bookies whose first probe has neither succeeded nor failed yet."""
        return tuple(
            bookie.bookie_id
            for bookie in self.bookies
            if bookie.state is not BookieState.LOST
            and bookie.space.read_ms is None
            and bookie.space.error is None
        )


def state_of(problems: Iterable[Problem]) -> str:
    """Return the overall health for these problems: ok, degraded (warnings only) or unhealthy."""
    severities = {problem.severity for problem in problems}
    if Severity.ERROR in severities:
        return "unhealthy"
    return "degraded" if Severity.WARNING in severities else "ok"
