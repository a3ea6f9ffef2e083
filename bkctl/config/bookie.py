"""A bookie's settings, read from Apache BookKeeper's `bk_server.conf` keys and validated once.

Settings keep their upstream keys, so that operators can reuse their files. The Java `.properties` file is
read first, and flags and `--set key=value` override it.

Source: upstream ServerConfiguration.
"""

import difflib
import os
import pwd
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from math import ceil
from pathlib import Path

from bkctl.config import fields as config_fields
from bkctl.config import file as config_file
from bkctl.config import migration, system_properties, upstream_keys
from bkctl.config.daily_window import DailyWindow
from bkctl.config.fields import AUTO, Auto, is_auto, nominal
from bkctl.config.fields import setting as _setting
from bkctl.config.file import ALIASES, ConfigValues
from bkctl.config.likely_mistakes import store_warnings, value_warnings
from bkctl.config.security import SecuritySettings, remove_unsupported_provider
from bkctl.errors import BadInputError
from bkctl.formats.cookie import Cookie, make_cookie
from bkctl.formats.service_uri import DEFAULT_ROOT, from_zk_servers, is_oxia

MIB = 1 << 20
LOG_LEVELS = ("debug", "info", "warning", "error")

# Write caches of 32 MiB give no higher throughput, and cost each bookie 46 MiB more.
_ARENA_MIB = 12  # half of the default write cache: one half fills while the other is flushed

_OXIA_SESSION_MS = 30_000  # Oxia takes 13 s to replace a frozen leader


@dataclass(frozen=True, slots=True)
class SettingsSource:
    """What settings were loaded from, so that a reload can repeat that.

    Attributes:
        file: The absolute path of the configuration file.
        directory: The working directory, if origins are relative to it.
        overrides, origins: As for `load_bookie_settings`.
        overridden: The file's text for each key that an option, the environment or an earlier line overrides.
        values: The parsed values by field name, without the defaults.
    """

    file: Path | None = None
    directory: str = ""
    overrides: Mapping[str, str] = field(default_factory=dict)
    origins: Mapping[str, str] = field(default_factory=dict)
    overridden: Mapping[str, str] = field(default_factory=dict)
    values: Mapping[str, object] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class BookieSettings(SecuritySettings):
    """All settings of a bookie. Directories are kept as written, because cookies compare them as text.

    `make settings` generates the settings reference from the text below each field.
    """

    metadata_uri: str = _setting("metadataServiceUri", "")
    """The metadata store: `zk+hierarchical://host:2181;host2:2181/ledgers`, or `sqlite:///path` for a cluster
    on one machine.
    """
    zk_timeout_ms: int = _setting("zkTimeout", 10_000, low=1_000, high=2**31 - 1)
    """The timeout of the metadata store session in ms. A bookie that is unresponsive for this long loses its
    registration. On Oxia, the default is 30000.
    """

    bookie_id: str = _setting("bookieId", "")
    """The bookie's id in the cluster. Empty: its address and port."""
    port: int = _setting("bookiePort", 3181, low=0, high=65535)
    """The port for clients. 0 picks a free port."""
    advertised_address: str = _setting("advertisedAddress", "")
    """The host that clients connect to. Empty: this machine's address."""
    address_wait_s: int = _setting("bkctl.addressWaitSeconds", 60, low=0)
    """The seconds for which a starting bookie waits until its own host name resolves."""
    host: str = _setting("bkctl.host", "")
    """A name for this machine, if it runs several bookies. Bookies with the same name
    [never get two replicas of an entry](../admin/placement.md#hosts). Empty: bookies with the same address
    get them only if there is no other choice.
    """
    listening_interface: str = _setting("listeningInterface", "")
    """Listen only on this network interface, such as `eth0`, and advertise its address."""
    allow_loopback: bool = _setting("allowLoopback", False)
    """Allow a loopback address, which only clients on this machine can reach."""
    use_host_name: bool = _setting("useHostNameAsBookieID", False)
    """Advertise the host name instead of the IP address."""
    use_short_host_name: bool = _setting("useShortHostName", False)
    """With `useHostNameAsBookieID`, omit the domain from the host name."""
    permitted_users: tuple[str, ...] = _setting("permittedStartupUsers", ())
    """The system users that may start the bookie. Empty: any user."""

    journal_directories: tuple[str, ...] = _setting("journalDirectories", ("/tmp/bk-txn",))
    """The journal directories, where each add is synced before it is acknowledged. If this key is not set,
    `journalDirectory` is used. A new bookie needs one of them, because the default applies only if that
    directory already has a cookie.
    """
    ledger_directories: tuple[str, ...] = _setting("ledgerDirectories", ("/tmp/bk-data",))
    """The directories for entry logs. A new bookie needs this key, because the default applies only if that
    directory already has a cookie.
    """
    index_directories: tuple[str, ...] = _setting("indexDirectories", ())
    """The index directories, one for each of `ledgerDirectories`. Empty: the ledger directories."""
    same_disk_allowed: bool = _setting("allowMultipleDirsUnderSameDiskPartition", True)
    """`false` refuses to start if two directories of the same kind share a disk."""

    frame_bytes_max: int = _setting("nettyMaxFrameSizeBytes", 5 * MIB, low=1024, high=1 << 30)
    """The maximum size of a request in bytes, which also limits the size of an entry."""
    batch_read_bytes_max: int = _setting("maxBatchReadSize", 5 * MIB, low=1)
    """The maximum size of a batch read response in bytes."""
    memory_bytes_max: int = _setting("bkctl.memoryBytesMax", 0, low=0)
    """The total of the [memory budget](limits.md#the-memory-budget) in bytes. 0: the container's limit, or a
    share of the machine.
    """
    queued_add_bytes_max: int | Auto[int] = _setting("bkctl.queuedAddBytesMax", Auto(64 * MIB), low=MIB)
    """The bytes of adds that may wait for a journal. Above this, the bookie stops reading from clients.
    `auto`: 64 MiB, or less with a small memory budget.
    """
    connections_max: int = _setting("bkctl.connectionsMax", 10_000, low=1)
    """The maximum number of connections. Further ones are closed, as are those that would use the last
    quarter of the file descriptors.
    """
    held_bytes_max: int | Auto[int] = _setting("bkctl.heldBytesMax", Auto(256 * MIB), low=16 * MIB)
    """The memory in bytes for all connections together; at least four times `nettyMaxFrameSizeBytes`.
    `auto`: 256 MiB, or less with a small memory budget.
    """
    held_bytes_max_each: int = _setting("bkctl.heldBytesMaxPerConnection", 12 * MIB, low=MIB)
    """The memory in bytes for one connection. One request and one response are always allowed."""
    unsent_bytes_high: int = _setting("serverWriteBufferHighWaterMark", 512 << 10, low=1)
    """The bookie stops reading from a client that has this many bytes of unread responses."""
    unsent_bytes_low: int = _setting("serverWriteBufferLowWaterMark", 384 << 10, low=0)
    """The bookie resumes reading from a client once its unread responses drop to this many bytes."""
    unsent_ms_max: int = _setting("waitTimeoutOnResponseBackpressureMs", 60_000)
    """A client that reads none of its responses for this many ms is disconnected. -1: only the kernel
    disconnects it, after an hour.
    """
    read_share_min: float = _setting("bkctl.readShareMin", 0.1, low=0.01, high=1, reloadable=True)
    """Has no effect: the bookie serves its connections in turn, and does not delay readers."""
    check_first_adds: bool = _setting("bkctl.checkFirstAdds", True)
    """Before a ledger's first add, check in the metadata store whether its writer was fenced. Before an entry
    is denied to a Java client's recovery, check that the ledger names this bookie. `false` trusts only the
    fences that this bookie has stored, and a formatted bookie has none.
    """

    admin_enabled: bool = _setting("bkctl.adminEnabled", True)
    """Run the admin service, which `bkctl bookie show`, `gc`, `readonly` and similar commands use."""
    admin_host: str = _setting("bkctl.adminHost", "127.0.0.1")
    """The address that the admin service listens on. 0.0.0.0 includes IPv6."""
    admin_port: int = _setting("bkctl.adminPort", 0, low=0, high=65535)
    """The port of the admin service. 0 picks a free port, which the bookie registers."""
    http_enabled: bool = _setting("httpServerEnabled", False)
    """Serve Apache BookKeeper's HTTP admin API, including metrics."""
    http_host: str = _setting("httpServerHost", "0.0.0.0")
    """The address that the HTTP admin API listens on. 0.0.0.0 includes IPv6."""
    http_port: int = _setting("httpServerPort", 8080, low=0, high=65535)
    """The port of the HTTP admin API. 0 picks a free port."""
    http_names: tuple[str, ...] = _setting("bkctl.httpHosts", ())
    """Additional host names under which clients may call the HTTP admin API."""
    stats_provider: str = _setting("statsProviderClass", "")
    """A class name that ends in `PrometheusMetricsProvider` serves metrics without the HTTP admin API."""
    prometheus_enabled: bool = _setting("prometheusStatsHttpEnable", True)
    """`false` disables the metrics endpoint, regardless of `statsProviderClass`."""
    prometheus_host: str = _setting("prometheusStatsHttpAddress", "0.0.0.0")
    """The address that the metrics endpoint listens on. 0.0.0.0 includes IPv6."""
    prometheus_port: int = _setting("prometheusStatsHttpPort", 8000, low=0, high=65535)
    """The port of the metrics endpoint. 0 picks a free port."""
    prometheus_window_s: int = _setting("prometheusStatsLatencyRolloverSeconds", 60, low=1)
    """The window in seconds that latency percentiles cover."""
    log_level: str = _setting("bkctl.logLevel", "info", choices=LOG_LEVELS, reloadable=True)
    """The lowest level to log: `debug`, `info`, `warning` or `error`. `BKCTL_LOG_LEVEL` overrides it."""

    journal_size_mib_max: int = _setting("journalMaxSizeMB", 2048, low=1)
    """The size in MiB at which a journal file is rolled. It is rolled earlier on a small or filling disk, and
    at `logSizeLimit` if it can become an entry log.
    """
    journal_preallocate_mib: int = _setting("journalPreAllocSizeMB", 16, low=1, high=1024)
    """The step in MiB by which journal files are preallocated. It is smaller on a small disk, and under a
    light load.
    """
    journal_backups_max: int = _setting("journalMaxBackups", 5, low=0)
    """The number of old journal files that are kept after they are no longer needed, if there is space."""
    journal_alignment_bytes: int = _setting("journalAlignmentSize", 512, low=512, high=1 << 20)
    """Group commits are padded to a multiple of this many bytes. It must be a multiple of 512. For direct
    I/O, the bookie rounds it up to whole sectors of the disk.
    """
    journal_format: int = _setting("journalFormatVersionToWrite", 6, low=4, high=6)
    """The journal format version to write. 6 is the newest format of Apache BookKeeper."""
    journal_sync: bool = _setting("journalSyncData", True)
    """`false` acknowledges adds before they are synced, so a power failure loses acknowledged entries."""
    group_wait_ms: int = _setting("journalMaxGroupWaitMSec", 2)
    """Under a steady load of adds, the bookie [collects them](limits.md#add-coalescing) for this
    many ms, and commits them together. 0 gives the lowest latency, and needs more CPU. A value above 2 counts
    as 2.
    """
    flush_when_queue_empty: bool = _setting("journalFlushWhenQueueEmpty", False)
    """`true` has the same effect as `journalMaxGroupWaitMSec=0`."""
    journal_piece_bytes_min: int = _setting("bkctl.journalPieceBytesMin", 32768, low=0)
    """Entries stay in the journal file, which becomes an entry log, if they arrive in contiguous pieces of at
    least this many bytes, or of 8 KiB while copying them limits the adds. This requires one journal and one
    ledger directory on the same file system. 0: entries are always copied.
    """
    journal_skip_invalid: bool = _setting("skipReplayJournalInvalidRecord", False)
    """Start even if the journal is corrupt. Its ledgers are put in limbo, and reads of possibly lost entries
    return "unknown" until those are restored from other bookies.
    """

    write_cache_mib: int | Auto[int] = _setting(
        "dbStorage_writeCacheMaxSizeMb", Auto(2 * _ARENA_MIB), low=4, high=1 << 24
    )
    """The write cache in MiB, for all ledger directories together. `auto`: 24 per directory, more with a
    large `nettyMaxFrameSizeBytes`, and less with a small [memory budget](limits.md#the-memory-budget). It
    grows within that budget while a disk is behind.
    """
    read_cache_mib: int | Auto[int] = _setting(
        "dbStorage_readAheadCacheMaxSizeMb", Auto(64), low=1, high=1 << 24
    )
    """The read cache in MiB, for all ledger directories together. `auto`: 64, or less with a small memory
    budget. It [grows](limits.md#the-read-cache) within that budget, to at most 512, if clients read
    the same entries repeatedly at random.

    Each MiB holds at most 2,048 entries. Each MiB of the initial size also holds the locations of about 6,900
    consecutive entries.
    """
    read_ahead_count: int = _setting("dbStorage_readAheadCacheBatchSize", 100, low=0)
    """The number of entries to read ahead for a sequential reader. 0 disables read-ahead."""
    throttle_ms_max: int = _setting("dbStorage_maxThrottleTimeMs", 10_000, low=0)
    """Has no effect: an add waits until the write cache has capacity."""
    entry_log_bytes_max: int = _setting("logSizeLimit", 1 << 30, low=4096, high=1 << 30)
    """The size in bytes at which an entry log is rolled. It is rolled earlier if it would exceed 1/128 of a
    large disk, or 1/64 of a small one.
    """
    flush_interval_ms: int = _setting("flushInterval", 10_000, low=1, reloadable=True)
    """The maximum interval in ms between flushes of the write cache."""

    journal_write_data: bool = _setting("journalWriteData", True)
    """`false` only causes a warning, because every entry is journaled. If Apache BookKeeper ran the bookie
    with `false`, an unclean shutdown may have lost entries, and startup checks for them.
    """
    integrity_checking: bool = _setting("dataIntegrityChecking", False)
    """With `dataIntegrityStampMissingCookies`, accept an empty disk in place of one that held data."""
    accept_empty: bool = _setting("dataIntegrityStampMissingCookies", False)
    """With `dataIntegrityChecking`, restore an empty disk's entries from other bookies. `--accept-empty` sets
    both for one startup.
    """
    accept_missing: bool = _setting("bkctl.acceptMissingDirectories", False)
    """Start with a missing or empty ledger directory offline, if another one is intact. `--accept-missing`
    sets it for one startup.
    """
    directory_timeout_s: int = _setting("bkctl.directoryTimeoutSeconds", 120, low=1)
    """The seconds after which a ledger directory whose flush, read or other access makes no progress goes
    offline. If it cannot, the bookie is read-only until it has caught up. A shutdown is abandoned after this
    time plus 15 s.
    """
    journal_timeout_s: int = _setting("bkctl.journalTimeoutSeconds", 30, low=3)
    """The seconds after which a journal that syncs none of its waiting records is stuck. The bookie is then
    read-only until the journal has caught up.
    """
    integrity_bytes_per_s: int = _setting(
        "bkctl.integrityBytesPerSecond", 50 * MIB, low=1024, reloadable=True
    )
    """The bytes per second at which a bookie restores lost entries, and verifies other replicas before it
    deletes its own.
    """

    scrub_enabled: bool = _setting("bkctl.scrubEnabled", True)
    """Verify the stored entries in the background, and repair corrupt ones from other bookies. `false` also
    leaves the corruption that reads and compactions meet unrepaired.
    """
    scrub_period_s: int = _setting("bkctl.scrubPeriodSeconds", 604_800, low=0, reloadable=True)
    """The interval in seconds between scrub passes. Each is spread over this time, but reads at least 1 MiB
    per second. 0: only `bkctl scrub start` starts a pass.
    """
    scrub_hours: tuple[str, ...] = _setting("bkctl.scrubHours", (), reloadable=True)
    """The local hours in which periodic scrub passes read, such as `22:00-06:00`. Empty: at any time."""

    read_only_mode_enabled: bool = _setting("readOnlyModeEnabled", True)
    """`false` stops the bookie instead of making it read-only."""
    read_only_on_any_disk_full: bool = _setting("readOnlyModeOnAnyDiskFullEnabled", True, reloadable=True)
    """With `false`, one full ledger directory among several rejects only the adds to its own ledgers."""
    force_read_only: bool = _setting("forceReadOnlyBookie", False)
    """Keep the bookie read-only, regardless of the state of its disks."""
    persist_status: bool = _setting("persistBookieStatusEnabled", False)
    """A bookie that an operator has made read-only stays so after a restart, also as an Apache bookie."""
    disk_usage_max: float = _setting("diskUsageThreshold", 0.95, low=0.01, high=0.9999, reloadable=True)
    """A ledger or index directory whose disk usage exceeds this fraction accepts no adds."""
    disk_usage_warn: float = _setting("diskUsageWarnThreshold", 0.90, low=0.01, high=0.9999, reloadable=True)
    """The disk usage above which a directory is almost full."""
    disk_usage_low: float = _setting("diskUsageLwmThreshold", -1.0, high=0.9999, reloadable=True)
    """After all directories were full, their combined usage must drop below this fraction before adds are
    accepted again. -1: `diskUsageThreshold`.
    """
    disk_check_interval_ms: int = _setting("diskCheckInterval", 10_000, low=10, reloadable=True)
    """The interval in ms between disk checks. It shortens as free space shrinks."""
    entry_log_usable_bytes_min: int = _setting("minUsableSizeForEntryLogCreation", -1, reloadable=True)
    """A full ledger directory is compacted only while it has more free bytes than this. -1: whenever the live
    entries fit. It never makes the bookie read-only.
    """
    reserve_file_bytes: int = _setting("bkctl.reserveFileBytes", -1, low=-1)
    """The size of a reserve file in each ledger and index directory, at most an eighth of the disk. The
    garbage collector deletes it if the disk is too full to record a deletion. -1: the directory's share of
    the write cache plus 8 MiB. 0: no file.
    """
    shared_disk: bool = _setting("bkctl.sharedDisk", False)
    """Leave other programs' files out of the disk usage: a disk's size is then the bookie's own files plus
    the free space. The standalone bookie and those of a local cluster set it.
    """
    client_reserve_ratio: float = _setting("bkctl.clientReserveRatio", 0.05, low=0, high=0.5, reloadable=True)
    """The share of each disk that re-replication, decommissioning and rebalancing leave for clients.

    By default, copies stop at a usage of 90 %, and clients at 95 %. With 0, copies may make the bookie
    read-only.
    """
    entry_log_room_bytes: int = _setting("bkctl.ledgerReserveBytes", -1, reloadable=True)
    """A ledger directory with fewer free bytes is full. -1: its share of the write cache plus 64 MiB."""
    index_room_bytes: int = _setting("minUsableSizeForIndexFileCreation", 100 * MIB, low=0, reloadable=True)
    """The free bytes that a separate index directory keeps in reserve."""
    high_priority_bytes_min: int | Auto[int] = _setting(
        "minUsableSizeForHighPriorityWrites", Auto(1 << 30), low=0, reloadable=True
    )
    """A full directory with more free bytes than this still accepts recovery adds. `auto`: 1 GiB, but at
    most half of the space that `diskUsageThreshold` leaves free. Below it, a recovery add succeeds only if
    the bookie already stores its entry.
    """

    gc_wait_ms: int | Auto[int] = _setting("gcWaitTime", Auto(600_000), low=1, reloadable=True)
    """The interval in ms between garbage collections. `auto`: 10 minutes, and less
    [as a disk fills up](../internals/storage.md#what-is-reclaimed-when). A value below 10 minutes also
    shortens [the time for `undo`](../admin/backup.md#how-long-undo-works).
    """
    gc_metadata_reads_per_s: int = _setting("gcMetadataOpRateLimit", 1000, low=1, reloadable=True)
    """The maximum number of metadata reads per second by the garbage collector and by the startup scan."""
    gc_over_replicated_wait_ms: int | Auto[int] = _setting(
        "gcOverreplicatedLedgerWaitTime", Auto(86_400_000), reloadable=True
    )
    """The interval in ms between deletions of over-replicated ledgers, whose metadata no longer includes this
    bookie. 0 or less: never. `auto`: one day, and less as a disk fills up.
    """
    gc_over_replicated_at_once: int = _setting(
        "gcOverreplicatedLedgerMaxConcurrentRequests", 1000, low=1, reloadable=True
    )
    """The maximum number of concurrent metadata reads by the garbage collector."""
    oxia_delete_ledgers: bool = _setting("bkctl.oxiaDeleteLedgers", True)
    """Delete the entries of unused ledgers if the metadata is in Oxia. `false`: never free their space."""
    gc_forced_when_full: bool | Auto[bool] = _setting(
        "isForceGCAllowWhenNoSpace", Auto(False), reloadable=True
    )
    """Whether compactions run on an almost full disk. `auto`: they do, as long as their output fits. `true`:
    above `diskUsageWarnThreshold`, they also ignore a fixed `gcWaitTime` and fixed compaction intervals.
    `false`: major ones pause above that threshold, and minor ones above `diskUsageThreshold`.
    """
    minor_compaction_ratio: float = _setting("minorCompactionThreshold", 0.2, high=1, reloadable=True)
    """Minor compactions rewrite entry logs with a smaller fraction of live data. 0 or less disables them."""
    minor_compaction_interval_s: int | Auto[int] = _setting(
        "minorCompactionInterval", Auto(3600), reloadable=True
    )
    """The interval in seconds between minor compactions, at least `gcWaitTime`. 0 or less disables them.
    `auto`: one hour, and at once on a filling disk, unless their duration is limited.
    """
    minor_compaction_ms_max: int = _setting("minorCompactionMaxTimeMillis", -1, reloadable=True)
    """The maximum duration of a minor compaction in ms. -1: unlimited."""
    major_compaction_ratio: float | Auto[float] = _setting(
        "majorCompactionThreshold", Auto(0.8), high=1, reloadable=True
    )
    """The threshold for major compactions, which must be above `minorCompactionThreshold`. `auto`: 0.8,
    which rises to 0.95 as a disk fills up.
    """
    major_compaction_interval_s: int | Auto[int] = _setting(
        "majorCompactionInterval", Auto(86_400), reloadable=True
    )
    """The interval in seconds between major compactions, which must be above `minorCompactionInterval`. 0 or
    less disables them. `auto`: one day, and at once on a filling disk, unless their duration is limited.
    """
    major_compaction_ms_max: int = _setting("majorCompactionMaxTimeMillis", -1, reloadable=True)
    """The maximum duration of a major compaction in ms. -1: unlimited."""
    compaction_forced_allowed: bool = _setting("forceAllowCompaction", False, reloadable=True)
    """Allow `bkctl gc run` to compact even if periodic compactions are disabled."""
    compaction_of_small_logs: bool = _setting("useTargetEntryLogSizeForGc", False, reloadable=True)
    """Compute an entry log's usage as a fraction of a full log, and merge logs below 1/4 of that size.
    `false`: merge only those below 1/16.
    """
    compaction_rate: int | Auto[int] = _setting("compactionRate", Auto(1000), low=1, reloadable=True)
    """The maximum number of entries per second that a compaction copies. `auto`: no limit. In any case, a
    compaction yields to clients, but less so as its disk fills.
    """
    compaction_entries_per_s: int = _setting(
        "compactionRateByEntries", 0, low=0, words={AUTO: "0"}, reloadable=True
    )
    """Overrides `compactionRate`, unless it is 0 or `auto`."""
    compaction_bytes_per_s: int = _setting("compactionRateByBytes", 1_000_000, low=1, reloadable=True)
    """The maximum bytes per second that a compaction copies. It applies only with `isThrottleByBytes`."""
    compaction_by_bytes: bool = _setting("isThrottleByBytes", False, reloadable=True)
    """Throttle compactions by bytes instead of by entries."""
    index_compaction_interval_s: int | Auto[int] = _setting(
        "entryLocationCompactionInterval", Auto(-1), reloadable=True
    )
    """The interval in seconds between index compactions, at least `gcWaitTime`. 0 or less:
    RocksDB decides. `auto`: an index is compacted soon after ledgers are deleted.
    """

    autorecovery: bool = _setting("autoRecoveryDaemonEnabled", True)
    """Run autorecovery inside this bookie, as `bkctl autorecovery start` does in its own process. Apache
    BookKeeper's default is `false`.
    """
    # Covers the detection of a hang, the restart, systemd's 90 s for a missing disk, and the journal replay.
    lost_bookie_delay_s: int = _setting("lostBookieRecoveryDelay", 300)
    """How many seconds one bookie may be unavailable before its ledgers are re-replicated. Only a cluster's
    first auditor reads this key; afterwards the value is in the metadata store. Apache BookKeeper's default
    is 0, with which every restart starts a re-replication.
    """
    audit_interval_s: int = _setting("auditorPeriodicBookieCheckInterval", 86_400, reloadable=True)
    """The interval in seconds of the auditor's periodic bookie check over all ledgers. 0 or less:
    only once.
    """
    check_interval_s: int = _setting("auditorPeriodicCheckInterval", 604_800, reloadable=True)
    """The interval in seconds at which the auditor checks that bookies have their entries of all ledgers. 0
    or less: never.
    """
    replicas_check_interval_s: int = _setting("auditorReplicasCheckInterval", 0, reloadable=True)
    """An alternative to `auditorPeriodicCheckInterval`, in seconds. The shorter positive one applies."""
    check_percent: int = _setting("auditorLedgerVerificationPercentage", 0, low=0, high=100)
    """The percentage of entries that the auditor also reads, to detect corruption. Some entries on Apache
    BookKeeper's bookies are always read, because most of those bookies cannot list their entries.
    """
    placement_check_interval_s: int = _setting(
        "auditorPeriodicPlacementPolicyCheckInterval", 0, reloadable=True
    )
    """The interval in seconds at which the auditor checks closed ledgers against the placement policy. 0 or
    less: never.
    """
    repair_placement: bool = _setting("repairedPlacementPolicyNotAdheringBookieEnabled", False)
    """Also move the replicas that violate the placement policy, if it finds a better bookie."""
    replication_bytes_per_s: int = _setting("replicationRateByBytes", -1, reloadable=True)
    """The bytes per second that a replication worker copies. 0 or less: adapt the rate so that clients are
    not slowed down.
    """
    replication_tasks_per_s: float = _setting("zkReplicationTaskRateLimit", 0.0, reloadable=True)
    """The maximum number of ledgers per second that a replication worker starts, which may be a fraction.
    0 or less: no limit.
    """
    open_ledger_grace_ms: int = _setting("openLedgerRereplicationGracePeriod", 30_000)
    """If a writer adds nothing for this many ms after losing a bookie, its ledger is fenced and closed."""
    failed_ledger_ms_max: int = _setting("lockReleaseOfFailedLedgerGracePeriod", 300_000)
    """The maximum delay in ms between two attempts to re-replicate a ledger."""

    warnings: tuple[str, ...] = ()  # one line for each key that has no effect
    startup_errors: tuple[str, ...] = ()  # one line for each reason why a bookie must not start
    origins: Mapping[str, str] = field(default_factory=dict)  # key -> where it was set; omits defaults
    source: SettingsSource = field(default_factory=SettingsSource, compare=False, repr=False)


SETTINGS = {each.metadata["key"]: each for each in fields(BookieSettings) if each.metadata}
SECRETS = frozenset(key for key, each in SETTINGS.items() if each.metadata["secret"])
"""The keys whose values must never be displayed."""


def settings_as_text(settings: BookieSettings) -> dict[str, str]:
    """Return every setting by its key, formatted as in bk_server.conf, with secrets hidden."""
    return {key: config_fields.value_as_text(settings, each) for key, each in SETTINGS.items()}


def file_of(settings: BookieSettings, key: str) -> str | None:
    """Return the file in which to change a key, or None if no file determines it."""
    if key not in settings.origins:
        return None if settings.source.file is None else str(settings.source.file)
    file, _, line = settings.origins[key].rpartition(":")
    return os.path.join(settings.source.directory, file) if line.isdigit() else None


def directories_by_key(settings: BookieSettings) -> dict[str, tuple[str, ...]]:
    return {
        "journalDirectories": settings.journal_directories,
        "ledgerDirectories": settings.ledger_directories,
        "indexDirectories": settings.index_directories,
    }


def all_directories(settings: BookieSettings) -> list[str]:
    """Return the journal, ledger and index directories, each once."""
    return list(dict.fromkeys(name for names in directories_by_key(settings).values() for name in names))


def configured_cookie(settings: BookieSettings, bookie_id: str, instance_id: str | None) -> Cookie:
    journals, ledgers, indexes = directories_by_key(settings).values()
    return make_cookie(bookie_id, journals, ledgers, instance_id, indexes)


def load_bookie_settings(
    conf_file: Path | None, overrides: Mapping[str, str], origins: Mapping[str, str] | None = None
) -> BookieSettings:
    """Load the settings from a Java properties file, and then apply `overrides`, which maps keys to text.

    `origins` gives the origin of each override that did not come from the command line. Keys without effect
    become `warnings`. Keys that request an unsupported protection become `startup_errors`.

    Raises:
        BadInputError: The file cannot be read, or a value is malformed or out of range.
    """
    found = ConfigValues() if conf_file is None else config_file.read(conf_file)
    kept = migration.preserve_legacy_values(found)
    in_file = found.assignments.copy()
    repeated = {key: line[0] for key in in_file if (line := found.ignored_line(key)) and line[0]}
    system_properties.apply(found)
    for key in overrides:
        found.kept.pop(ALIASES.get(key, key), None)
    for key in ALIASES.keys() & overrides.keys():
        found.assignments.pop(ALIASES[key], None)
    said = origins or {}
    here = config_fields.COMMAND_LINE
    found.assignments.update({key: [(value, said.get(key, here))] for key, value in overrides.items()})
    source = SettingsSource(
        None if conf_file is None else conf_file.absolute(),
        "" if conf_file is None or conf_file.is_absolute() else os.getcwd(),
        dict(overrides),
        said,
        repeated | {key: its[0][0] for key, its in in_file.items() if found.assignments.get(key) is not its},
    )
    settings = _settings(found, source)
    return replace(settings, warnings=(*settings.warnings, *kept)) if found.kept else settings


def _settings(found: ConfigValues, source: SettingsSource) -> BookieSettings:
    provider_errors = remove_unsupported_provider(found)
    values, origins = config_fields.read(found, SETTINGS.values())
    if not values.get("metadata_uri") and (servers := found.text("zkServers", whole=True))[0]:
        values["metadata_uri"] = from_zk_servers(
            servers[0], found.text("zkLedgersRootPath")[0] or DEFAULT_ROOT
        )
        origins["metadataServiceUri"] = servers[1]
    if is_oxia(values.get("metadata_uri", "")):
        values.setdefault("zk_timeout_ms", _OXIA_SESSION_MS)
    warnings, startup_errors = _check_other_keys(found)
    startup_errors += provider_errors
    if not values.get("journal_write_data", True):
        warnings.append("journalWriteData=false: bkctl always journals every entry")
    if (permitted := values.get("permitted_users", ())) and (user := _user()) not in permitted:
        where = origins["permittedStartupUsers"]
        startup_errors.append(
            f"{where}: permittedStartupUsers does not include the user {user}: {', '.join(permitted)}"
        )
    settings = BookieSettings(
        **values, startup_errors=tuple(startup_errors), origins=origins, source=replace(source, values=values)
    )
    warnings += [*value_warnings(settings, origins), *store_warnings(settings, settings.metadata_uri)]
    settings = replace(settings, warnings=tuple(warnings))
    check_relations(settings)
    if is_auto(settings.write_cache_mib):
        settings = replace(settings, write_cache_mib=Auto(_write_cache_mib(settings)))
    return settings


def _check_other_keys(found: ConfigValues) -> tuple[list[str], list[str]]:
    """Return warnings for keys that have no effect, and errors for unsupported protections."""
    warnings, startup_errors = [], []
    for key, said in found.assignments.items():
        if key in SETTINGS or key in ALIASES:
            continue
        text, where = said[0]
        if key in upstream_keys.REJECTED and upstream_keys.enables_feature(key, text):
            startup_errors.append(
                f"{where}: {key}: {upstream_keys.REJECTED[key]}; remove the key to start without it"
            )
        elif key in upstream_keys.UNSUPPORTED and upstream_keys.enables_feature(key, text):
            warnings.append(f"{where}: {key}={text[:80]}: {upstream_keys.UNSUPPORTED[key]}")
        elif key == "ledgerStorageClass" and text and not text.endswith("DbLedgerStorage"):
            warnings.append(
                f"{where}: ledgerStorageClass {text}: bkctl always uses the format of DbLedgerStorage"
            )
        elif not upstream_keys.is_known(key) and not found.refers_to(key):
            near = difflib.get_close_matches(key, upstream_keys.KNOWN | SETTINGS.keys(), n=1)
            meant = f"; did you mean {near[0]}?" if near else ""
            warnings.append(f"{where}: unknown key {key} is ignored{meant}")
    return warnings, startup_errors


def scrub_window(settings: BookieSettings) -> DailyWindow:
    """Return the hours of periodic scrub passes. Raises BadInputError."""
    # The setting is a list so that a second range is rejected; a single value would end at the comma.
    return DailyWindow.parse("bkctl.scrubHours", ",".join(settings.scrub_hours))


def _user() -> str:
    """Return the name of the user that runs this process."""
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:  # containers often run under a uid that has no name
        return str(os.geteuid())


def _write_cache_mib(settings: BookieSettings) -> int:
    """Return the default write cache size: two halves per directory, each twice the largest entry or more."""
    arena_mib = max(_ARENA_MIB, 2 * ceil(settings.frame_bytes_max / MIB))
    return 2 * arena_mib * len(settings.ledger_directories)


def check_relations(settings: BookieSettings) -> None:
    """Raise BadInputError if settings contradict each other."""
    if not settings.journal_directories or not settings.ledger_directories:
        raise BadInputError("journalDirectories and ledgerDirectories each need at least one directory")
    if settings.index_directories and len(settings.index_directories) != len(settings.ledger_directories):
        raise BadInputError(
            "indexDirectories must list as many directories as ledgerDirectories; for an Apache bookie with"
            " fewer, 'Fewer index directories' in the manual's page on migration shows how to add them"
        )
    for name in ("journal_directories", "ledger_directories", "index_directories"):
        listed = getattr(settings, name)
        if len(set(listed)) != len(listed):
            raise BadInputError(f"{name.replace('_', ' ')}: a directory is listed twice: {', '.join(listed)}")
    if settings.host and not re.fullmatch(r"[\w.:-]{1,255}", settings.host, re.ASCII):
        raise BadInputError(
            f"bkctl.host: {settings.host[:80]!r} is not a host name; use up to 255 letters, digits and .:-_"
        )
    _check_compactions(settings)
    scrub_window(settings)
    if settings.disk_usage_warn > settings.disk_usage_max:
        raise BadInputError("diskUsageWarnThreshold must not be above diskUsageThreshold")
    if settings.disk_usage_low > settings.disk_usage_max:
        raise BadInputError("diskUsageLwmThreshold must not be above diskUsageThreshold")
    if settings.journal_alignment_bytes % 512:
        raise BadInputError("journalAlignmentSize must be a multiple of 512")


def _check_compactions(settings: BookieSettings) -> None:
    """Raise BadInputError for the compaction settings that upstream's garbage collector rejects."""
    minor = settings.minor_compaction_ratio, nominal(settings.minor_compaction_interval_s)
    major = nominal(settings.major_compaction_ratio), nominal(settings.major_compaction_interval_s)
    enabled = [min(kind) > 0 for kind in (minor, major)]
    for name, (_, interval_s), on in zip(("minor", "major"), (minor, major), enabled, strict=True):
        if on and interval_s * 1000 < nominal(settings.gc_wait_ms):
            raise BadInputError(
                f"{name}CompactionInterval ({interval_s} s) must not be below gcWaitTime"
                f" ({nominal(settings.gc_wait_ms)} ms)"
            )
    index_interval_s = nominal(settings.index_compaction_interval_s)
    if index_interval_s > 0 and index_interval_s * 1000 < nominal(settings.gc_wait_ms):
        raise BadInputError(
            f"entryLocationCompactionInterval ({index_interval_s} s) must not be below gcWaitTime"
            f" ({nominal(settings.gc_wait_ms)} ms)"
        )
    if all(enabled) and not (minor[0] < major[0] and minor[1] < major[1]):
        raise BadInputError(
            "minorCompactionThreshold and minorCompactionInterval must be below those of major compactions"
        )
