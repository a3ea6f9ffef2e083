from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class DescribeRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Description(_message.Message):
    __slots__ = ("bookie_id", "address", "version", "instance_id", "pid", "uptime_s", "mode", "directories", "settings", "endpoints", "log_level", "build", "fallback_reason")
    BOOKIE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_ID_FIELD_NUMBER: _ClassVar[int]
    PID_FIELD_NUMBER: _ClassVar[int]
    UPTIME_S_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    DIRECTORIES_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    ENDPOINTS_FIELD_NUMBER: _ClassVar[int]
    LOG_LEVEL_FIELD_NUMBER: _ClassVar[int]
    BUILD_FIELD_NUMBER: _ClassVar[int]
    FALLBACK_REASON_FIELD_NUMBER: _ClassVar[int]
    bookie_id: str
    address: str
    version: str
    instance_id: str
    pid: int
    uptime_s: float
    mode: Mode
    directories: _containers.RepeatedCompositeFieldContainer[Directory]
    settings: _containers.RepeatedCompositeFieldContainer[Setting]
    endpoints: _containers.RepeatedCompositeFieldContainer[Endpoint]
    log_level: str
    build: str
    fallback_reason: str
    def __init__(self, bookie_id: _Optional[str] = ..., address: _Optional[str] = ..., version: _Optional[str] = ..., instance_id: _Optional[str] = ..., pid: _Optional[int] = ..., uptime_s: _Optional[float] = ..., mode: _Optional[_Union[Mode, _Mapping]] = ..., directories: _Optional[_Iterable[_Union[Directory, _Mapping]]] = ..., settings: _Optional[_Iterable[_Union[Setting, _Mapping]]] = ..., endpoints: _Optional[_Iterable[_Union[Endpoint, _Mapping]]] = ..., log_level: _Optional[str] = ..., build: _Optional[str] = ..., fallback_reason: _Optional[str] = ...) -> None: ...

class Endpoint(_message.Message):
    __slots__ = ("id", "protocol", "host", "port")
    ID_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    id: str
    protocol: str
    host: str
    port: int
    def __init__(self, id: _Optional[str] = ..., protocol: _Optional[str] = ..., host: _Optional[str] = ..., port: _Optional[int] = ...) -> None: ...

class Setting(_message.Message):
    __slots__ = ("key", "value", "origin", "automatic")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    AUTOMATIC_FIELD_NUMBER: _ClassVar[int]
    key: str
    value: str
    origin: str
    automatic: bool
    def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ..., origin: _Optional[str] = ..., automatic: _Optional[bool] = ...) -> None: ...

class Mode(_message.Message):
    __slots__ = ("state", "read_only_reasons", "high_priority_writes")
    class State(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        STATE_UNSPECIFIED: _ClassVar[Mode.State]
        STARTING: _ClassVar[Mode.State]
        WRITABLE: _ClassVar[Mode.State]
        READ_ONLY: _ClassVar[Mode.State]
        STOPPING: _ClassVar[Mode.State]
    STATE_UNSPECIFIED: Mode.State
    STARTING: Mode.State
    WRITABLE: Mode.State
    READ_ONLY: Mode.State
    STOPPING: Mode.State
    STATE_FIELD_NUMBER: _ClassVar[int]
    READ_ONLY_REASONS_FIELD_NUMBER: _ClassVar[int]
    HIGH_PRIORITY_WRITES_FIELD_NUMBER: _ClassVar[int]
    state: Mode.State
    read_only_reasons: _containers.RepeatedScalarFieldContainer[str]
    high_priority_writes: bool
    def __init__(self, state: _Optional[_Union[Mode.State, str]] = ..., read_only_reasons: _Optional[_Iterable[str]] = ..., high_priority_writes: _Optional[bool] = ...) -> None: ...

class Directory(_message.Message):
    __slots__ = ("kind", "path", "total_bytes", "free_bytes", "error", "state", "reason", "restoring", "sync_ms", "unsynced_age_ms", "stuck", "corruption_incidents", "corrupt_entries", "retained_journal_files", "reserve_bytes", "load")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        KIND_UNSPECIFIED: _ClassVar[Directory.Kind]
        JOURNAL: _ClassVar[Directory.Kind]
        LEDGER: _ClassVar[Directory.Kind]
        INDEX: _ClassVar[Directory.Kind]
    KIND_UNSPECIFIED: Directory.Kind
    JOURNAL: Directory.Kind
    LEDGER: Directory.Kind
    INDEX: Directory.Kind
    KIND_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    RESTORING_FIELD_NUMBER: _ClassVar[int]
    SYNC_MS_FIELD_NUMBER: _ClassVar[int]
    UNSYNCED_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    STUCK_FIELD_NUMBER: _ClassVar[int]
    CORRUPTION_INCIDENTS_FIELD_NUMBER: _ClassVar[int]
    CORRUPT_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    RETAINED_JOURNAL_FILES_FIELD_NUMBER: _ClassVar[int]
    RESERVE_BYTES_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    kind: Directory.Kind
    path: str
    total_bytes: int
    free_bytes: int
    error: str
    state: str
    reason: str
    restoring: bool
    sync_ms: float
    unsynced_age_ms: int
    stuck: bool
    corruption_incidents: int
    corrupt_entries: int
    retained_journal_files: int
    reserve_bytes: int
    load: DiskLoad
    def __init__(self, kind: _Optional[_Union[Directory.Kind, str]] = ..., path: _Optional[str] = ..., total_bytes: _Optional[int] = ..., free_bytes: _Optional[int] = ..., error: _Optional[str] = ..., state: _Optional[str] = ..., reason: _Optional[str] = ..., restoring: _Optional[bool] = ..., sync_ms: _Optional[float] = ..., unsynced_age_ms: _Optional[int] = ..., stuck: _Optional[bool] = ..., corruption_incidents: _Optional[int] = ..., corrupt_entries: _Optional[int] = ..., retained_journal_files: _Optional[int] = ..., reserve_bytes: _Optional[int] = ..., load: _Optional[_Union[DiskLoad, _Mapping]] = ...) -> None: ...

class DiskLoad(_message.Message):
    __slots__ = ("busy", "held", "written_bytes_per_s", "waited_share", "bandwidth_bytes_per_s", "operation_ms")
    class BusyEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: float
        def __init__(self, key: _Optional[str] = ..., value: _Optional[float] = ...) -> None: ...
    class HeldEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: float
        def __init__(self, key: _Optional[str] = ..., value: _Optional[float] = ...) -> None: ...
    BUSY_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    WAITED_SHARE_FIELD_NUMBER: _ClassVar[int]
    BANDWIDTH_BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    OPERATION_MS_FIELD_NUMBER: _ClassVar[int]
    busy: _containers.ScalarMap[str, float]
    held: _containers.ScalarMap[str, float]
    written_bytes_per_s: float
    waited_share: float
    bandwidth_bytes_per_s: float
    operation_ms: float
    def __init__(self, busy: _Optional[_Mapping[str, float]] = ..., held: _Optional[_Mapping[str, float]] = ..., written_bytes_per_s: _Optional[float] = ..., waited_share: _Optional[float] = ..., bandwidth_bytes_per_s: _Optional[float] = ..., operation_ms: _Optional[float] = ...) -> None: ...

class Bottleneck(_message.Message):
    __slots__ = ("resource", "path", "saturated", "text", "remedy")
    RESOURCE_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    SATURATED_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    REMEDY_FIELD_NUMBER: _ClassVar[int]
    resource: str
    path: str
    saturated: bool
    text: str
    remedy: str
    def __init__(self, resource: _Optional[str] = ..., path: _Optional[str] = ..., saturated: _Optional[bool] = ..., text: _Optional[str] = ..., remedy: _Optional[str] = ...) -> None: ...

class MemoryStats(_message.Message):
    __slots__ = ("budget_bytes", "connection_bytes", "connection_bytes_max")
    BUDGET_BYTES_FIELD_NUMBER: _ClassVar[int]
    CONNECTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    CONNECTION_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    budget_bytes: int
    connection_bytes: int
    connection_bytes_max: int
    def __init__(self, budget_bytes: _Optional[int] = ..., connection_bytes: _Optional[int] = ..., connection_bytes_max: _Optional[int] = ...) -> None: ...

class ListLedgerDirectoriesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class LedgerDirectories(_message.Message):
    __slots__ = ("directories",)
    DIRECTORIES_FIELD_NUMBER: _ClassVar[int]
    directories: _containers.RepeatedCompositeFieldContainer[LedgerDirectory]
    def __init__(self, directories: _Optional[_Iterable[_Union[LedgerDirectory, _Mapping]]] = ...) -> None: ...

class LedgerDirectory(_message.Message):
    __slots__ = ("number", "count", "path", "index_path", "state", "reason", "changed_ms", "ledgers", "released")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    INDEX_PATH_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    CHANGED_MS_FIELD_NUMBER: _ClassVar[int]
    LEDGERS_FIELD_NUMBER: _ClassVar[int]
    RELEASED_FIELD_NUMBER: _ClassVar[int]
    number: int
    count: int
    path: str
    index_path: str
    state: str
    reason: str
    changed_ms: int
    ledgers: int
    released: bool
    def __init__(self, number: _Optional[int] = ..., count: _Optional[int] = ..., path: _Optional[str] = ..., index_path: _Optional[str] = ..., state: _Optional[str] = ..., reason: _Optional[str] = ..., changed_ms: _Optional[int] = ..., ledgers: _Optional[int] = ..., released: _Optional[bool] = ...) -> None: ...

class TakeDirectoryOfflineRequest(_message.Message):
    __slots__ = ("path", "reason", "dry_run")
    PATH_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    path: str
    reason: str
    dry_run: bool
    def __init__(self, path: _Optional[str] = ..., reason: _Optional[str] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class BringDirectoryOnlineRequest(_message.Message):
    __slots__ = ("path", "keep_data", "force", "dry_run")
    PATH_FIELD_NUMBER: _ClassVar[int]
    KEEP_DATA_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    path: str
    keep_data: bool
    force: bool
    dry_run: bool
    def __init__(self, path: _Optional[str] = ..., keep_data: _Optional[bool] = ..., force: _Optional[bool] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class WatchStatsRequest(_message.Message):
    __slots__ = ("interval_ms", "once")
    INTERVAL_MS_FIELD_NUMBER: _ClassVar[int]
    ONCE_FIELD_NUMBER: _ClassVar[int]
    interval_ms: int
    once: bool
    def __init__(self, interval_ms: _Optional[int] = ..., once: _Optional[bool] = ...) -> None: ...

class Operation(_message.Message):
    __slots__ = ("per_s", "bytes_per_s", "latency", "total", "total_bytes", "failed_total")
    PER_S_FIELD_NUMBER: _ClassVar[int]
    BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    LATENCY_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    FAILED_TOTAL_FIELD_NUMBER: _ClassVar[int]
    per_s: float
    bytes_per_s: float
    latency: Latency
    total: int
    total_bytes: int
    failed_total: int
    def __init__(self, per_s: _Optional[float] = ..., bytes_per_s: _Optional[float] = ..., latency: _Optional[_Union[Latency, _Mapping]] = ..., total: _Optional[int] = ..., total_bytes: _Optional[int] = ..., failed_total: _Optional[int] = ...) -> None: ...

class Latency(_message.Message):
    __slots__ = ("count", "mean_ms", "p50_ms", "p95_ms", "p99_ms", "p999_ms", "max_ms")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    MEAN_MS_FIELD_NUMBER: _ClassVar[int]
    P50_MS_FIELD_NUMBER: _ClassVar[int]
    P95_MS_FIELD_NUMBER: _ClassVar[int]
    P99_MS_FIELD_NUMBER: _ClassVar[int]
    P999_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_MS_FIELD_NUMBER: _ClassVar[int]
    count: int
    mean_ms: float
    p50_ms: float
    p95_ms: float
    p99_ms: float
    p999_ms: float
    max_ms: float
    def __init__(self, count: _Optional[int] = ..., mean_ms: _Optional[float] = ..., p50_ms: _Optional[float] = ..., p95_ms: _Optional[float] = ..., p99_ms: _Optional[float] = ..., p999_ms: _Optional[float] = ..., max_ms: _Optional[float] = ...) -> None: ...

class Stats(_message.Message):
    __slots__ = ("uptime_s", "interval_s", "mode", "adds", "reads", "fences", "journals", "ledger_directories", "write_cache", "read_cache", "checkpoint", "checkpoints_failed_total", "gc", "directories", "connections", "paused_connections", "ledgers", "rss_bytes", "cpu_s", "integrity", "certificate_ends_ms", "certificate_due_ms", "certificate_fault", "integrity_failed_ledger", "scrub", "other_certificates", "internal_client_fault", "add_coalescing_active", "coalesced_adds_total", "recovery_adds", "bottlenecks", "queued_reads", "memory")
    UPTIME_S_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_S_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    ADDS_FIELD_NUMBER: _ClassVar[int]
    READS_FIELD_NUMBER: _ClassVar[int]
    FENCES_FIELD_NUMBER: _ClassVar[int]
    JOURNALS_FIELD_NUMBER: _ClassVar[int]
    LEDGER_DIRECTORIES_FIELD_NUMBER: _ClassVar[int]
    WRITE_CACHE_FIELD_NUMBER: _ClassVar[int]
    READ_CACHE_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINTS_FAILED_TOTAL_FIELD_NUMBER: _ClassVar[int]
    GC_FIELD_NUMBER: _ClassVar[int]
    DIRECTORIES_FIELD_NUMBER: _ClassVar[int]
    CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    PAUSED_CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    LEDGERS_FIELD_NUMBER: _ClassVar[int]
    RSS_BYTES_FIELD_NUMBER: _ClassVar[int]
    CPU_S_FIELD_NUMBER: _ClassVar[int]
    INTEGRITY_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_ENDS_MS_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_DUE_MS_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_FAULT_FIELD_NUMBER: _ClassVar[int]
    INTEGRITY_FAILED_LEDGER_FIELD_NUMBER: _ClassVar[int]
    SCRUB_FIELD_NUMBER: _ClassVar[int]
    OTHER_CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    INTERNAL_CLIENT_FAULT_FIELD_NUMBER: _ClassVar[int]
    ADD_COALESCING_ACTIVE_FIELD_NUMBER: _ClassVar[int]
    COALESCED_ADDS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    RECOVERY_ADDS_FIELD_NUMBER: _ClassVar[int]
    BOTTLENECKS_FIELD_NUMBER: _ClassVar[int]
    QUEUED_READS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FIELD_NUMBER: _ClassVar[int]
    uptime_s: float
    interval_s: float
    mode: Mode
    adds: Operation
    reads: Operation
    fences: Operation
    journals: _containers.RepeatedCompositeFieldContainer[JournalStats]
    ledger_directories: _containers.RepeatedCompositeFieldContainer[LedgerDirectoryStats]
    write_cache: CacheStats
    read_cache: CacheStats
    checkpoint: Latency
    checkpoints_failed_total: int
    gc: GcStatus
    directories: _containers.RepeatedCompositeFieldContainer[Directory]
    connections: int
    paused_connections: int
    ledgers: int
    rss_bytes: int
    cpu_s: float
    integrity: str
    certificate_ends_ms: int
    certificate_due_ms: int
    certificate_fault: str
    integrity_failed_ledger: int
    scrub: ScrubStatus
    other_certificates: _containers.RepeatedCompositeFieldContainer[Certificate]
    internal_client_fault: str
    add_coalescing_active: bool
    coalesced_adds_total: int
    recovery_adds: Operation
    bottlenecks: _containers.RepeatedCompositeFieldContainer[Bottleneck]
    queued_reads: int
    memory: MemoryStats
    def __init__(self, uptime_s: _Optional[float] = ..., interval_s: _Optional[float] = ..., mode: _Optional[_Union[Mode, _Mapping]] = ..., adds: _Optional[_Union[Operation, _Mapping]] = ..., reads: _Optional[_Union[Operation, _Mapping]] = ..., fences: _Optional[_Union[Operation, _Mapping]] = ..., journals: _Optional[_Iterable[_Union[JournalStats, _Mapping]]] = ..., ledger_directories: _Optional[_Iterable[_Union[LedgerDirectoryStats, _Mapping]]] = ..., write_cache: _Optional[_Union[CacheStats, _Mapping]] = ..., read_cache: _Optional[_Union[CacheStats, _Mapping]] = ..., checkpoint: _Optional[_Union[Latency, _Mapping]] = ..., checkpoints_failed_total: _Optional[int] = ..., gc: _Optional[_Union[GcStatus, _Mapping]] = ..., directories: _Optional[_Iterable[_Union[Directory, _Mapping]]] = ..., connections: _Optional[int] = ..., paused_connections: _Optional[int] = ..., ledgers: _Optional[int] = ..., rss_bytes: _Optional[int] = ..., cpu_s: _Optional[float] = ..., integrity: _Optional[str] = ..., certificate_ends_ms: _Optional[int] = ..., certificate_due_ms: _Optional[int] = ..., certificate_fault: _Optional[str] = ..., integrity_failed_ledger: _Optional[int] = ..., scrub: _Optional[_Union[ScrubStatus, _Mapping]] = ..., other_certificates: _Optional[_Iterable[_Union[Certificate, _Mapping]]] = ..., internal_client_fault: _Optional[str] = ..., add_coalescing_active: _Optional[bool] = ..., coalesced_adds_total: _Optional[int] = ..., recovery_adds: _Optional[_Union[Operation, _Mapping]] = ..., bottlenecks: _Optional[_Iterable[_Union[Bottleneck, _Mapping]]] = ..., queued_reads: _Optional[int] = ..., memory: _Optional[_Union[MemoryStats, _Mapping]] = ...) -> None: ...

class Certificate(_message.Message):
    __slots__ = ("name", "ends_ms", "due_ms", "fault")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ENDS_MS_FIELD_NUMBER: _ClassVar[int]
    DUE_MS_FIELD_NUMBER: _ClassVar[int]
    FAULT_FIELD_NUMBER: _ClassVar[int]
    name: str
    ends_ms: int
    due_ms: int
    fault: str
    def __init__(self, name: _Optional[str] = ..., ends_ms: _Optional[int] = ..., due_ms: _Optional[int] = ..., fault: _Optional[str] = ...) -> None: ...

class JournalStats(_message.Message):
    __slots__ = ("directory", "queued_bytes", "bytes_per_s", "syncs_per_s", "sync", "write", "group_bytes_mean", "total_bytes", "total_syncs", "journal_id", "offset")
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    QUEUED_BYTES_FIELD_NUMBER: _ClassVar[int]
    BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    SYNCS_PER_S_FIELD_NUMBER: _ClassVar[int]
    SYNC_FIELD_NUMBER: _ClassVar[int]
    WRITE_FIELD_NUMBER: _ClassVar[int]
    GROUP_BYTES_MEAN_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    TOTAL_SYNCS_FIELD_NUMBER: _ClassVar[int]
    JOURNAL_ID_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    directory: str
    queued_bytes: int
    bytes_per_s: float
    syncs_per_s: float
    sync: Latency
    write: Latency
    group_bytes_mean: float
    total_bytes: int
    total_syncs: int
    journal_id: int
    offset: int
    def __init__(self, directory: _Optional[str] = ..., queued_bytes: _Optional[int] = ..., bytes_per_s: _Optional[float] = ..., syncs_per_s: _Optional[float] = ..., sync: _Optional[_Union[Latency, _Mapping]] = ..., write: _Optional[_Union[Latency, _Mapping]] = ..., group_bytes_mean: _Optional[float] = ..., total_bytes: _Optional[int] = ..., total_syncs: _Optional[int] = ..., journal_id: _Optional[int] = ..., offset: _Optional[int] = ...) -> None: ...

class LedgerDirectoryStats(_message.Message):
    __slots__ = ("directory", "ledgers", "write_cache_used_bytes", "write_cache_capacity_bytes", "flushing")
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    LEDGERS_FIELD_NUMBER: _ClassVar[int]
    WRITE_CACHE_USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    WRITE_CACHE_CAPACITY_BYTES_FIELD_NUMBER: _ClassVar[int]
    FLUSHING_FIELD_NUMBER: _ClassVar[int]
    directory: str
    ledgers: int
    write_cache_used_bytes: int
    write_cache_capacity_bytes: int
    flushing: bool
    def __init__(self, directory: _Optional[str] = ..., ledgers: _Optional[int] = ..., write_cache_used_bytes: _Optional[int] = ..., write_cache_capacity_bytes: _Optional[int] = ..., flushing: _Optional[bool] = ...) -> None: ...

class CacheStats(_message.Message):
    __slots__ = ("used_bytes", "capacity_bytes", "hits_total", "misses_total")
    USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    CAPACITY_BYTES_FIELD_NUMBER: _ClassVar[int]
    HITS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    MISSES_TOTAL_FIELD_NUMBER: _ClassVar[int]
    used_bytes: int
    capacity_bytes: int
    hits_total: int
    misses_total: int
    def __init__(self, used_bytes: _Optional[int] = ..., capacity_bytes: _Optional[int] = ..., hits_total: _Optional[int] = ..., misses_total: _Optional[int] = ...) -> None: ...

class LedgerFilter(_message.Message):
    __slots__ = ("id_min", "id_max", "fenced", "limbo")
    ID_MIN_FIELD_NUMBER: _ClassVar[int]
    ID_MAX_FIELD_NUMBER: _ClassVar[int]
    FENCED_FIELD_NUMBER: _ClassVar[int]
    LIMBO_FIELD_NUMBER: _ClassVar[int]
    id_min: int
    id_max: int
    fenced: bool
    limbo: bool
    def __init__(self, id_min: _Optional[int] = ..., id_max: _Optional[int] = ..., fenced: _Optional[bool] = ..., limbo: _Optional[bool] = ...) -> None: ...

class ListLedgersRequest(_message.Message):
    __slots__ = ("filter", "page_count", "limit")
    FILTER_FIELD_NUMBER: _ClassVar[int]
    PAGE_COUNT_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    filter: LedgerFilter
    page_count: int
    limit: int
    def __init__(self, filter: _Optional[_Union[LedgerFilter, _Mapping]] = ..., page_count: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class LedgerPage(_message.Message):
    __slots__ = ("ledgers",)
    LEDGERS_FIELD_NUMBER: _ClassVar[int]
    ledgers: _containers.RepeatedCompositeFieldContainer[Ledger]
    def __init__(self, ledgers: _Optional[_Iterable[_Union[Ledger, _Mapping]]] = ...) -> None: ...

class Ledger(_message.Message):
    __slots__ = ("ledger_id", "last_entry_id", "last_add_confirmed", "fenced", "limbo", "explicit_lac", "directory", "size_bytes", "recovery_adds")
    LEDGER_ID_FIELD_NUMBER: _ClassVar[int]
    LAST_ENTRY_ID_FIELD_NUMBER: _ClassVar[int]
    LAST_ADD_CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    FENCED_FIELD_NUMBER: _ClassVar[int]
    LIMBO_FIELD_NUMBER: _ClassVar[int]
    EXPLICIT_LAC_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    RECOVERY_ADDS_FIELD_NUMBER: _ClassVar[int]
    ledger_id: int
    last_entry_id: int
    last_add_confirmed: int
    fenced: bool
    limbo: bool
    explicit_lac: bool
    directory: str
    size_bytes: int
    recovery_adds: str
    def __init__(self, ledger_id: _Optional[int] = ..., last_entry_id: _Optional[int] = ..., last_add_confirmed: _Optional[int] = ..., fenced: _Optional[bool] = ..., limbo: _Optional[bool] = ..., explicit_lac: _Optional[bool] = ..., directory: _Optional[str] = ..., size_bytes: _Optional[int] = ..., recovery_adds: _Optional[str] = ...) -> None: ...

class GetLedgerRequest(_message.Message):
    __slots__ = ("ledger_id",)
    LEDGER_ID_FIELD_NUMBER: _ClassVar[int]
    ledger_id: int
    def __init__(self, ledger_id: _Optional[int] = ...) -> None: ...

class FlushRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FlushReply(_message.Message):
    __slots__ = ("took_ms",)
    TOOK_MS_FIELD_NUMBER: _ClassVar[int]
    took_ms: float
    def __init__(self, took_ms: _Optional[float] = ...) -> None: ...

class TriggerGcRequest(_message.Message):
    __slots__ = ("minor", "major", "force", "keep_deleted")
    MINOR_FIELD_NUMBER: _ClassVar[int]
    MAJOR_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    KEEP_DELETED_FIELD_NUMBER: _ClassVar[int]
    minor: bool
    major: bool
    force: bool
    keep_deleted: bool
    def __init__(self, minor: _Optional[bool] = ..., major: _Optional[bool] = ..., force: _Optional[bool] = ..., keep_deleted: _Optional[bool] = ...) -> None: ...

class TriggerGcReply(_message.Message):
    __slots__ = ("started",)
    STARTED_FIELD_NUMBER: _ClassVar[int]
    started: bool
    def __init__(self, started: _Optional[bool] = ...) -> None: ...

class GetGcStatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PauseGcRequest(_message.Message):
    __slots__ = ("minor", "major")
    MINOR_FIELD_NUMBER: _ClassVar[int]
    MAJOR_FIELD_NUMBER: _ClassVar[int]
    minor: bool
    major: bool
    def __init__(self, minor: _Optional[bool] = ..., major: _Optional[bool] = ...) -> None: ...

class ResumeGcRequest(_message.Message):
    __slots__ = ("minor", "major")
    MINOR_FIELD_NUMBER: _ClassVar[int]
    MAJOR_FIELD_NUMBER: _ClassVar[int]
    minor: bool
    major: bool
    def __init__(self, minor: _Optional[bool] = ..., major: _Optional[bool] = ...) -> None: ...

class GcStatus(_message.Message):
    __slots__ = ("phase", "compaction", "current_log", "last_run_ago_s", "last_minor_ago_s", "last_major_ago_s", "minor_paused_by", "major_paused_by", "damaged_logs", "error", "runs_total", "minor_compactions_total", "major_compactions_total", "deleted_ledgers_total", "deleted_logs_total", "compacted_logs_total", "copied_entries_total", "copied_bytes_total", "reclaimed_bytes_total", "closed_logs", "closed_log_bytes", "live_bytes", "retained_ledgers", "usage_histogram", "skipped", "kept_logs", "disks", "requested", "next_run_in_s", "grace_period_s", "grace_ledgers")
    class DamagedLogsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PHASE_FIELD_NUMBER: _ClassVar[int]
    COMPACTION_FIELD_NUMBER: _ClassVar[int]
    CURRENT_LOG_FIELD_NUMBER: _ClassVar[int]
    LAST_RUN_AGO_S_FIELD_NUMBER: _ClassVar[int]
    LAST_MINOR_AGO_S_FIELD_NUMBER: _ClassVar[int]
    LAST_MAJOR_AGO_S_FIELD_NUMBER: _ClassVar[int]
    MINOR_PAUSED_BY_FIELD_NUMBER: _ClassVar[int]
    MAJOR_PAUSED_BY_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_LOGS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    RUNS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    MINOR_COMPACTIONS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    MAJOR_COMPACTIONS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    DELETED_LEDGERS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    DELETED_LOGS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    COMPACTED_LOGS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    COPIED_ENTRIES_TOTAL_FIELD_NUMBER: _ClassVar[int]
    COPIED_BYTES_TOTAL_FIELD_NUMBER: _ClassVar[int]
    RECLAIMED_BYTES_TOTAL_FIELD_NUMBER: _ClassVar[int]
    CLOSED_LOGS_FIELD_NUMBER: _ClassVar[int]
    CLOSED_LOG_BYTES_FIELD_NUMBER: _ClassVar[int]
    LIVE_BYTES_FIELD_NUMBER: _ClassVar[int]
    RETAINED_LEDGERS_FIELD_NUMBER: _ClassVar[int]
    USAGE_HISTOGRAM_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    KEPT_LOGS_FIELD_NUMBER: _ClassVar[int]
    DISKS_FIELD_NUMBER: _ClassVar[int]
    REQUESTED_FIELD_NUMBER: _ClassVar[int]
    NEXT_RUN_IN_S_FIELD_NUMBER: _ClassVar[int]
    GRACE_PERIOD_S_FIELD_NUMBER: _ClassVar[int]
    GRACE_LEDGERS_FIELD_NUMBER: _ClassVar[int]
    phase: str
    compaction: str
    current_log: str
    last_run_ago_s: float
    last_minor_ago_s: float
    last_major_ago_s: float
    minor_paused_by: _containers.RepeatedScalarFieldContainer[str]
    major_paused_by: _containers.RepeatedScalarFieldContainer[str]
    damaged_logs: _containers.ScalarMap[str, str]
    error: str
    runs_total: int
    minor_compactions_total: int
    major_compactions_total: int
    deleted_ledgers_total: int
    deleted_logs_total: int
    compacted_logs_total: int
    copied_entries_total: int
    copied_bytes_total: int
    reclaimed_bytes_total: int
    closed_logs: int
    closed_log_bytes: int
    live_bytes: int
    retained_ledgers: int
    usage_histogram: _containers.RepeatedScalarFieldContainer[int]
    skipped: str
    kept_logs: _containers.RepeatedScalarFieldContainer[str]
    disks: _containers.RepeatedCompositeFieldContainer[DiskUse]
    requested: bool
    next_run_in_s: float
    grace_period_s: float
    grace_ledgers: int
    def __init__(self, phase: _Optional[str] = ..., compaction: _Optional[str] = ..., current_log: _Optional[str] = ..., last_run_ago_s: _Optional[float] = ..., last_minor_ago_s: _Optional[float] = ..., last_major_ago_s: _Optional[float] = ..., minor_paused_by: _Optional[_Iterable[str]] = ..., major_paused_by: _Optional[_Iterable[str]] = ..., damaged_logs: _Optional[_Mapping[str, str]] = ..., error: _Optional[str] = ..., runs_total: _Optional[int] = ..., minor_compactions_total: _Optional[int] = ..., major_compactions_total: _Optional[int] = ..., deleted_ledgers_total: _Optional[int] = ..., deleted_logs_total: _Optional[int] = ..., compacted_logs_total: _Optional[int] = ..., copied_entries_total: _Optional[int] = ..., copied_bytes_total: _Optional[int] = ..., reclaimed_bytes_total: _Optional[int] = ..., closed_logs: _Optional[int] = ..., closed_log_bytes: _Optional[int] = ..., live_bytes: _Optional[int] = ..., retained_ledgers: _Optional[int] = ..., usage_histogram: _Optional[_Iterable[int]] = ..., skipped: _Optional[str] = ..., kept_logs: _Optional[_Iterable[str]] = ..., disks: _Optional[_Iterable[_Union[DiskUse, _Mapping]]] = ..., requested: _Optional[bool] = ..., next_run_in_s: _Optional[float] = ..., grace_period_s: _Optional[float] = ..., grace_ledgers: _Optional[int] = ...) -> None: ...

class DiskUse(_message.Message):
    __slots__ = ("paths", "total_bytes", "free_bytes", "live_bytes", "garbage_bytes", "moved_bytes", "retained_bytes", "journal_bytes", "index_bytes", "other_bytes", "pressure", "examined", "due_bytes", "due_in_s", "obstacle", "obstacle_text", "sufficient_settings")
    class SufficientSettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PATHS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    LIVE_BYTES_FIELD_NUMBER: _ClassVar[int]
    GARBAGE_BYTES_FIELD_NUMBER: _ClassVar[int]
    MOVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    RETAINED_BYTES_FIELD_NUMBER: _ClassVar[int]
    JOURNAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    INDEX_BYTES_FIELD_NUMBER: _ClassVar[int]
    OTHER_BYTES_FIELD_NUMBER: _ClassVar[int]
    PRESSURE_FIELD_NUMBER: _ClassVar[int]
    EXAMINED_FIELD_NUMBER: _ClassVar[int]
    DUE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DUE_IN_S_FIELD_NUMBER: _ClassVar[int]
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    OBSTACLE_TEXT_FIELD_NUMBER: _ClassVar[int]
    SUFFICIENT_SETTINGS_FIELD_NUMBER: _ClassVar[int]
    paths: _containers.RepeatedScalarFieldContainer[str]
    total_bytes: int
    free_bytes: int
    live_bytes: int
    garbage_bytes: int
    moved_bytes: int
    retained_bytes: int
    journal_bytes: int
    index_bytes: int
    other_bytes: int
    pressure: float
    examined: bool
    due_bytes: int
    due_in_s: float
    obstacle: str
    obstacle_text: str
    sufficient_settings: _containers.ScalarMap[str, str]
    def __init__(self, paths: _Optional[_Iterable[str]] = ..., total_bytes: _Optional[int] = ..., free_bytes: _Optional[int] = ..., live_bytes: _Optional[int] = ..., garbage_bytes: _Optional[int] = ..., moved_bytes: _Optional[int] = ..., retained_bytes: _Optional[int] = ..., journal_bytes: _Optional[int] = ..., index_bytes: _Optional[int] = ..., other_bytes: _Optional[int] = ..., pressure: _Optional[float] = ..., examined: _Optional[bool] = ..., due_bytes: _Optional[int] = ..., due_in_s: _Optional[float] = ..., obstacle: _Optional[str] = ..., obstacle_text: _Optional[str] = ..., sufficient_settings: _Optional[_Mapping[str, str]] = ...) -> None: ...

class GetScrubStatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StartScrubRequest(_message.Message):
    __slots__ = ("bytes_per_s",)
    BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    bytes_per_s: int
    def __init__(self, bytes_per_s: _Optional[int] = ...) -> None: ...

class PauseScrubRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ResumeScrubRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ScrubStatus(_message.Message):
    __slots__ = ("state", "period_s", "scanned_bytes", "total_bytes", "last_pass_ms", "overdue", "passes", "read_bytes", "corrupt_entries", "repaired_entries", "unrepaired_entries", "unrepaired", "corrupt_logs", "error", "hours")
    STATE_FIELD_NUMBER: _ClassVar[int]
    PERIOD_S_FIELD_NUMBER: _ClassVar[int]
    SCANNED_BYTES_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    LAST_PASS_MS_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_FIELD_NUMBER: _ClassVar[int]
    PASSES_FIELD_NUMBER: _ClassVar[int]
    READ_BYTES_FIELD_NUMBER: _ClassVar[int]
    CORRUPT_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    REPAIRED_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    UNREPAIRED_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    UNREPAIRED_FIELD_NUMBER: _ClassVar[int]
    CORRUPT_LOGS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    HOURS_FIELD_NUMBER: _ClassVar[int]
    state: str
    period_s: int
    scanned_bytes: int
    total_bytes: int
    last_pass_ms: int
    overdue: bool
    passes: int
    read_bytes: int
    corrupt_entries: int
    repaired_entries: int
    unrepaired_entries: int
    unrepaired: _containers.RepeatedCompositeFieldContainer[UnrepairedEntries]
    corrupt_logs: int
    error: str
    hours: str
    def __init__(self, state: _Optional[str] = ..., period_s: _Optional[int] = ..., scanned_bytes: _Optional[int] = ..., total_bytes: _Optional[int] = ..., last_pass_ms: _Optional[int] = ..., overdue: _Optional[bool] = ..., passes: _Optional[int] = ..., read_bytes: _Optional[int] = ..., corrupt_entries: _Optional[int] = ..., repaired_entries: _Optional[int] = ..., unrepaired_entries: _Optional[int] = ..., unrepaired: _Optional[_Iterable[_Union[UnrepairedEntries, _Mapping]]] = ..., corrupt_logs: _Optional[int] = ..., error: _Optional[str] = ..., hours: _Optional[str] = ...) -> None: ...

class UnrepairedEntries(_message.Message):
    __slots__ = ("ledger_id", "count", "entry_ids", "lost", "reason")
    LEDGER_ID_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    ENTRY_IDS_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    ledger_id: int
    count: int
    entry_ids: _containers.RepeatedScalarFieldContainer[int]
    lost: bool
    reason: str
    def __init__(self, ledger_id: _Optional[int] = ..., count: _Optional[int] = ..., entry_ids: _Optional[_Iterable[int]] = ..., lost: _Optional[bool] = ..., reason: _Optional[str] = ...) -> None: ...

class GetRetainedLedgersRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RetainedLedgers(_message.Message):
    __slots__ = ("count", "ledger_ids")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    LEDGER_IDS_FIELD_NUMBER: _ClassVar[int]
    count: int
    ledger_ids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, count: _Optional[int] = ..., ledger_ids: _Optional[_Iterable[int]] = ...) -> None: ...

class ReleaseLedgersRequest(_message.Message):
    __slots__ = ("count",)
    COUNT_FIELD_NUMBER: _ClassVar[int]
    count: int
    def __init__(self, count: _Optional[int] = ...) -> None: ...

class SetReadOnlyRequest(_message.Message):
    __slots__ = ("read_only",)
    READ_ONLY_FIELD_NUMBER: _ClassVar[int]
    read_only: bool
    def __init__(self, read_only: _Optional[bool] = ...) -> None: ...

class ReloadConfigRequest(_message.Message):
    __slots__ = ("dry_run",)
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    dry_run: bool
    def __init__(self, dry_run: _Optional[bool] = ...) -> None: ...

class ConfigReload(_message.Message):
    __slots__ = ("file", "changes", "warnings")
    FILE_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    file: str
    changes: _containers.RepeatedCompositeFieldContainer[SettingChange]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, file: _Optional[str] = ..., changes: _Optional[_Iterable[_Union[SettingChange, _Mapping]]] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class SettingChange(_message.Message):
    __slots__ = ("key", "before", "value", "state", "origin")
    KEY_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    key: str
    before: str
    value: str
    state: str
    origin: str
    def __init__(self, key: _Optional[str] = ..., before: _Optional[str] = ..., value: _Optional[str] = ..., state: _Optional[str] = ..., origin: _Optional[str] = ...) -> None: ...

class SetLogLevelRequest(_message.Message):
    __slots__ = ("level",)
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    level: str
    def __init__(self, level: _Optional[str] = ...) -> None: ...

class LogLevel(_message.Message):
    __slots__ = ("level",)
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    level: str
    def __init__(self, level: _Optional[str] = ...) -> None: ...
