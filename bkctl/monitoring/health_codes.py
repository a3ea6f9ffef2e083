"""The meaning, highest severity and default remedy of each code that `health_checks` reports."""

from dataclasses import dataclass

from bkctl.errors import BadInputError
from bkctl.monitoring.snapshot import Severity
from bkctl.runtime.advice import Command


@dataclass(frozen=True, slots=True)
class Explanation:
    """Describes one health code.

    Attributes:
        severity: Its highest one.
        next_words: The command that makes progress, if there is one. It may contain `{subject}`.
        action: What a person must do or decide, unless that command or the problem's text settles it.
        action_words: The command for the `{}` in `action`. Unlike the next one, it is not pasted at once: it
            needs a decision, another machine or a further argument, or does not end.
    """

    code: str
    severity: Severity
    meaning: str
    next_words: str = ""
    action: str = ""
    action_words: str = ""

    def next_for(self, subject: str) -> Command | None:
        """Return the next command for a problem with this subject."""
        return _command(self.next_words, subject)

    def action_for(self, subject: str) -> str:
        """Return the action for a problem with this subject, or ""."""
        return self.action.format(_command(self.action_words, subject))

    @property
    def explaining_command(self) -> Command:
        """Stands in for a missing next command in the fields that always have one."""
        return Command("health --explain", self.code)

    @property
    def general_command(self) -> str:
        """The next command for any subject and cluster."""
        return (self.next_for("") or self.explaining_command).unaddressed


def _command(template: str, subject: str) -> Command | None:
    words, placeholder, rest = template.partition("{subject}")
    if not placeholder:
        return Command(words) if words else None
    return Command(words, subject or "BOOKIE", *rest.split())


_MOVE_REPLICAS = (
    "set repairedPlacementPolicyNotAdheringBookieEnabled=true for autorecovery, which then moves the replicas"
)
CHECK_STORE = "check the load of the metadata store, and this client's access to its nodes"
_CHECK_STUCK_DISK = (
    "check the disk and the kernel's log on the bookie's machine; it becomes writable when the disk responds"
)
_MEASURE_DISK = "measure the disk with '{}' on the bookie's machine, and relieve or replace it"

_ALL = (
    Explanation(
        "METADATA_UNREACHABLE",
        Severity.ERROR,
        "The metadata store does not respond. Adds to open ledgers continue, but no client can create, open "
        "or close a ledger. All other information shown is out of date. Check the store's servers, and the "
        "network between them and this machine. Bookies and clients reconnect without a restart.",
        action="check the store's servers and the network to them; adds to open ledgers continue, and "
        "bookies and clients reconnect without a restart",
    ),
    Explanation(
        "METADATA_MIGRATED",
        Severity.ERROR,
        "Pulsar has moved the cluster's metadata to Oxia. Either this URI does not begin with "
        "metadata-store:zk:, so that bkctl does not follow, or the new store does not hold the cluster. The "
        "old store is out of date and would hand out ledger ids that are taken. Commands refuse to use it "
        "(--read-migrated allows reading), bookies delete nothing, and autorecovery has stopped. Restart "
        "the bookies and autorecovery with the new metadata URI. This code cannot be muted.",
        action="restart the bookies and autorecovery with the new metadata URI, and change that of the "
        "contexts",
    ),
    Explanation(
        "METADATA_MIGRATING",
        Severity.ERROR,
        "Pulsar is moving the cluster's metadata to Oxia, or its migration flag cannot be read. Adds and "
        "reads continue, but bkctl changes no metadata, deletes no ledgers and pauses autorecovery. Work "
        "resumes in the new store when the phase becomes COMPLETED, and in this one when it becomes FAILED. "
        "If the coordinating broker has died, set the phase of /pulsar/migration-coordinator/migration to "
        "FAILED with a ZooKeeper client.",
        action="wait for Pulsar; if its coordinating broker has died, set the phase of "
        "/pulsar/migration-coordinator/migration to FAILED",
    ),
    Explanation(
        "METADATA_URI_OUTDATED",
        Severity.WARNING,
        "Pulsar has moved the cluster's metadata to Oxia, and bkctl has followed it. A process with the old "
        "URI still needs ZooKeeper to find the new store when it starts. Change the URI of all contexts, "
        "bookies and autorecovery processes before you remove ZooKeeper.",
        "metadata check-migration",
        action="change the URI of all contexts, bookies and autorecovery processes before you remove "
        "ZooKeeper",
    ),
    Explanation(
        "METADATA_STORE_OLDER",
        Severity.ERROR,
        "The metadata store has gone back in time, for example to a snapshot, and lacks ledgers that bookies "
        "have. These bookies refuse to start, so that they delete nothing. Do not decommission them. Bring "
        "back the current store if it still exists. Otherwise run `bkctl gc accept-store` and start them. "
        "On Oxia, a single shard that is older or empty has this effect.",
        action="bring back the current store, and do not decommission the bookies that refuse to start",
    ),
    Explanation(
        "METADATA_PARENT_MISSING",
        Severity.ERROR,
        "A node of the ledger hierarchy is missing in Oxia, although there are nodes below it. A Java client "
        "that crashes while it creates a ledger can cause this. Apache bookies do not find the ledgers below "
        "that node, and delete their entries unless verifyMetadataOnGC is set. The garbage collection of any "
        "bkctl bookie creates the node, so run one now.",
        "gc run {subject} --wait",
    ),
    Explanation(
        "STREAM_LEDGER_MISSING",
        Severity.ERROR,
        "A segment of the stream refers to a ledger that was deleted, so readers fail there. Undo the "
        "deletion before the bookies collect the ledger's entries. Otherwise its records are lost, and "
        "`bkctl log truncate` can move the start of the stream past the segment.",
        "undo list",
        action="undo the deletion before the bookies collect the ledger, or else truncate the stream past "
        "that segment",
    ),
    Explanation(
        "NO_BOOKIE_REACHABLE",
        Severity.ERROR,
        "Bookies are registered, but none responds to this machine, so only the metadata was checked. "
        "Outside the cluster's network, connect through a SOCKS5 proxy with --proxy-url. Inside it, treat "
        "this as an outage: the network has failed, or all bookies hang or have just failed. Failed bookies "
        "appear as BOOKIE_LOST once their sessions expire.",
    ),
    Explanation(
        "NO_WRITABLE_BOOKIE",
        Severity.ERROR,
        "No writable bookie responds, so nothing can be written. Start the bookies that are down. For those "
        "that are read-only, `bkctl bookie why-readonly` shows the reason.",
        "bookie list",
        action="start the bookies that are down, or resolve what makes them read-only",
    ),
    Explanation(
        "TOO_FEW_WRITABLE",
        Severity.ERROR,
        "There are fewer writable bookies than open ledgers have in their ensembles (warning) or write "
        "quorums (error). New ledgers of this kind cannot be created, and a failed bookie cannot be "
        "replaced. Bookies with the same bkctl.host count as one for a write quorum. Start the bookies that "
        "are down, resolve what makes others read-only, or add a bookie.",
        "bookie list",
        action="start the bookies that are down, resolve what makes others read-only, or add a bookie",
    ),
    Explanation(
        "REPLICAS_SHARE_HOST",
        Severity.WARNING,
        "Some ledgers have several replicas of an entry on one host, so losing that host costs more than one "
        "replica. They were written by a Java client without a rack for each host, or while too few hosts "
        "were writable. This is a warning if bookies set bkctl.host, and information otherwise. `bkctl rack "
        "check` lists the ledgers, and the auditor's placement check can move their replicas.",
        "rack check",
        action=_MOVE_REPLICAS,
    ),
    Explanation(
        "BOOKIE_LOST",
        Severity.ERROR,
        "The bookie is not registered: it is not running, hangs, or cannot reach the metadata store. Check "
        "its log, and restart it. Its replicas are missing until it returns, or until its "
        "ledgers are re-replicated to other bookies. If it is permanently lost, `bkctl bookie decommission` "
        "removes its cookie. During the bookie's maintenance this is only a warning.",
        "bookie show {subject}",
    ),
    Explanation(
        "BOOKIE_UNREACHABLE",
        Severity.ERROR,
        "The bookie is registered but does not respond on its port. It has just crashed, it hangs, or this "
        "machine cannot reach it over the network. Check its process and its log, and then the firewall. A "
        "probe that times out is sent twice; it has 3 s, or a sixth of --timeout. During the bookie's "
        "maintenance this is only a warning.",
        "bookie show {subject}",
        action="check its process and its log, and then the firewall",
    ),
    Explanation(
        "BOOKIE_IDENTITY_MISMATCH",
        Severity.ERROR,
        "Another bookie responds at this bookie's registered address, usually because a DNS record is stale "
        "after a pod has moved. bkctl's clients treat the bookie as unavailable, but Java clients use the "
        "other one in its place. If the problem outlasts the record's lifetime, correct the record or "
        "advertisedAddress. During the bookie's maintenance this is only a warning.",
    ),
    Explanation(
        "LEDGER_METADATA_DAMAGED",
        Severity.ERROR,
        "The metadata of some ledgers is corrupt, so these ledgers cannot be opened. `bkctl metadata verify` "
        "lists them. Their metadata may be intact in a backup.",
        "metadata verify",
        action="restore their metadata from a backup, or delete these ledgers",
    ),
    Explanation(
        "DIRECTORY_FAILED",
        Severity.ERROR,
        "A directory of the bookie is gone, was replaced since the bookie started, or cannot be read and "
        "written, and the bookie has not taken it offline. On the bookie's machine, check the directory's "
        "mount and permissions, and the kernel's log for disk errors.",
        "bookie why-readonly {subject}",
        action="check the directory's mount and permissions, and the kernel's log",
    ),
    Explanation(
        "DIRECTORY_OFFLINE",
        Severity.ERROR,
        "A ledger directory has failed, or an operator has taken it offline. The bookie continues with its "
        "other directories. This is a warning, unless ledgers are under-replicated and no autorecovery "
        "restores them. Keep the disk until they are restored. Then replace it, and run `bkctl disk online`.",
        "disk list {subject}",
        action="keep the disk until its ledgers are re-replicated; then replace it, and run '{}'",
        action_words="disk online {subject} DIRECTORY",
    ),
    Explanation(
        "DIRECTORY_RESTORING",
        Severity.INFO,
        "A ledger directory has come online, and the bookie is copying its entries from other bookies. You "
        "only need to wait. Until it has finished, an Apache BookKeeper bookie does not start on this "
        "bookie's directories.",
        "disk list {subject}",
        action="wait until the bookie has copied its entries",
    ),
    Explanation(
        "JOURNAL_FILES_RETAINED",
        Severity.INFO,
        "A ledger directory went offline with unflushed entries, so the bookie keeps their journal files, "
        "named bkctl-retained-*. They take space on the journal's disk, but do not grow. Do not delete them: "
        "the bookie does so when the directory is restored, or when no ledger needs them.",
        "disk list {subject}",
        action="leave these files; the bookie deletes them when no ledger needs them",
    ),
    Explanation(
        "DISK_NEARLY_FULL",
        Severity.ERROR,
        "The bookie's ledger directories are 90% (warning) or 95% (error) full, or one of them is close to "
        "the limit at which the bookie becomes read-only (warning). That is diskUsageThreshold, 95% by "
        "default, or the reserve on a small or shared disk. The bookie already frees its garbage, unless "
        "another problem says otherwise. Delete ledgers, remove foreign files, or add a bookie and run "
        "`bkctl cluster rebalance`.",
        "gc status {subject}",
        action="delete ledgers, remove foreign files, grow the disk, or add a bookie and rebalance",
    ),
    Explanation(
        "DIRECTORY_FULL",
        Severity.WARNING,
        "One directory of the bookie is full and accepts no more entries. Its other directories may still "
        "have free space. Delete ledgers, remove foreign files, or grow the disk. The directory then accepts "
        "entries again by itself. A bookie with ledgers cannot get another directory, so to use a new disk, "
        "copy the directory to it while the bookie is stopped, or run a second bookie on it and rebalance.",
        "gc status {subject}",
        action="delete ledgers, remove foreign files, or grow the disk",
    ),
    Explanation(
        "DIR_SKEW",
        Severity.WARNING,
        "The bookie's ledger directories fill up unevenly: the fullest one is at least 70 % full, and 30 "
        "percentage points ahead of the emptiest one. Ledgers do not move between directories. `bkctl bookie "
        "show` shows what fills that disk. Remove foreign files, or delete ledgers; `bkctl bookie du` on the "
        "bookie's machine lists the largest ones.",
        "bookie show {subject}",
        action="remove foreign files from the fullest disk, or delete its ledgers",
    ),
    Explanation(
        "BOOKIE_READONLY",
        Severity.WARNING,
        "The bookie serves reads but does not accept adds, because a disk is full, stuck or failed, or "
        "because an operator made it read-only. `bkctl bookie why-readonly` shows which. A bookie with a "
        "full disk becomes writable again when there is space, and `bkctl bookie readonly off` ends an "
        "operator's request.",
        "bookie why-readonly {subject}",
    ),
    Explanation(
        "BOOKIE_WITHOUT_COOKIE",
        Severity.WARNING,
        "The bookie is registered, but the metadata store lacks its cookie, the record that binds it to its "
        "directories. Nothing then prevents it from starting with the wrong disks. Restore the cookie from a "
        "backup with `bkctl metadata restore FILE --only cookie`, or store it with `bkctl cookie create`.",
        action="restore the cookie from a backup with '{}'",
        action_words="metadata restore FILE --only cookie",
    ),
    Explanation(
        "LEDGERS_UNDERREPLICATED",
        Severity.WARNING,
        "Some ledgers have fewer replicas than they should: they have an under-replication marker, or name "
        "an unregistered bookie that is not in maintenance. If autorecovery is running and enabled, it "
        "re-replicates them after the lost-bookie delay, which `bkctl autorecovery audit` skips. If a ledger "
        "stays marked, `bkctl ledger diagnose` explains why, and `bkctl ledger accept-loss` gives up its "
        "corrupt entries.",
        "autorecovery list",
        action="wait for autorecovery to restore the replicas",
    ),
    Explanation(
        "REPLICATION_UNKNOWN",
        Severity.WARNING,
        "The metadata store lists the bookies, but the under-replication markers could not be read, so some "
        "ledgers may be under-replicated. If this persists, check the load of the store, and whether this "
        "client has access to those nodes.",
        action=CHECK_STORE,
    ),
    Explanation(
        "METADATA_STATE_UNKNOWN",
        Severity.WARNING,
        "The metadata store lists the bookies, but the nodes that reveal a migrated or an older store could "
        "not be read. If this persists, check the load of the store, and whether this client has access to "
        "those nodes.",
        action=CHECK_STORE,
    ),
    Explanation(
        "REPLICATION_DISABLED",
        Severity.WARNING,
        "An operator has disabled re-replication for this cluster, so lost replicas are not replaced. "
        "During the first hour this is only informational, to allow for maintenance.",
        "autorecovery on",
    ),
    Explanation(
        "MAINTENANCE_EXPIRED",
        Severity.WARNING,
        "The bookie's maintenance has expired, but no autorecovery process of bkctl runs that would "
        "remove it. Until it is ended, lostBookieRecoveryDelay may keep its raised value, so that Apache "
        "BookKeeper's auditor reacts later to a lost bookie.",
        "bookie maintenance stop {subject}",
    ),
    Explanation(
        "AUDITOR_MISSING",
        Severity.WARNING,
        "No autorecovery process is running, or none has a session. Lost bookies are not detected, and their "
        "ledgers stay under-replicated. Set autoRecoveryDaemonEnabled=true on the bookies, or run "
        "autorecovery as a process of its own. In a cluster of one bookie, this is only informational.",
        action="run '{}' as a service, or set autoRecoveryDaemonEnabled=true on the bookies",
        action_words="autorecovery start",
    ),
    Explanation(
        "REPLICATION_BLOCKED",
        Severity.ERROR,
        "Some ledgers cannot be re-replicated at present. Either too few bookies are writable: restart the "
        "lost bookies, or add one (warning). Or so many bookies are lost that some entries cannot be read, "
        "or the ledger's end is unknown (error). If they never return, `bkctl ledger accept-loss` gives up "
        "their entries. A ledger whose import has not finished is blocked too; see IMPORT_UNFINISHED.",
        action="restart the lost bookies, or add a bookie",
    ),
    Explanation(
        "REPAIRS_LACK_SPACE",
        Severity.WARNING,
        "Some lost replicas fit on no bookie that may store them. A bookie cannot store a second replica of "
        "a ledger, and copies leave bkctl.clientReserveRatio of each disk for clients. Workers complete what "
        "fits, and continue by themselves when there is space. Restart the lost bookie, add a bookie, delete "
        "ledgers, or add space on the bookies that the text names.",
        "cluster df",
    ),
    Explanation(
        "SPARE_SPACE_LOW",
        Severity.INFO,
        "If the bookie with the most data were lost, some of its replicas would fit on no bookie that may "
        "store them, so their ledgers would stay under-replicated. Nothing has failed yet. Add a bookie, "
        "delete ledgers, or add space on the bookies that the text names.",
        "cluster df",
    ),
    Explanation(
        "MARKS_NOT_MOVING",
        Severity.WARNING,
        "A ledger was marked as under-replicated more than an hour ago, and no replication worker is active. "
        "Check that autorecovery is running, and read its log for the reason.",
        "autorecovery workers",
        action="read the log of autorecovery for the reason, and restart its processes",
    ),
    Explanation(
        "WORKER_STUCK",
        Severity.WARNING,
        "A replication worker has locked one ledger for more than an hour, and for longer than its size "
        "explains. Restart its process, so that another worker can re-replicate the ledger.",
        "autorecovery workers",
        action="restart the worker's process",
    ),
    Explanation(
        "JOURNAL_SLOW",
        Severity.WARNING,
        "At least 1 % of the bookie's journal syncs take a second or more, or a record has waited 5 s for "
        "its sync. The disk is overloaded, shared or failing. `bkctl doctor disk` on its machine measures "
        "the disk alone.",
        "bookie ping --write {subject}",
        action=_MEASURE_DISK,
        action_words="doctor disk -c bk_server.conf",
    ),
    Explanation(
        "JOURNAL_STUCK",
        Severity.ERROR,
        "A journal of the bookie has synced nothing for bkctl.journalTimeoutSeconds although records are "
        "waiting, so its disk probably hangs. The bookie serves reads, but is read-only and cannot fence "
        "that journal's ledgers. It becomes writable when the journal has caught up. Check the kernel's log "
        "on its machine for disk errors.",
        action=_CHECK_STUCK_DISK,
    ),
    Explanation(
        "DIRECTORY_STUCK",
        Severity.ERROR,
        "A ledger directory or its index has made no progress for bkctl.directoryTimeoutSeconds, and it "
        "cannot go offline, usually because it is the bookie's only one. The bookie is read-only, and reads "
        "from that disk may fail. It becomes writable when the directory has flushed its write caches. Check "
        "the kernel's log on its machine for disk errors.",
        action=_CHECK_STUCK_DISK,
    ),
    Explanation(
        "DISK_SLOW",
        Severity.WARNING,
        "The recent syncs of a directory typically took at least five times the cluster's median for its "
        "kind, and at least 25 ms for a journal or 100 ms for a ledger directory. The disk is failing, "
        "shared or of a slower type; `bkctl doctor disk` on its machine measures it. Without new writes, "
        "the warning ends after 15 minutes.",
        "bookie ping --write {subject}",
        action=_MEASURE_DISK,
        action_words="doctor disk -c bk_server.conf",
    ),
    Explanation(
        "DISK_SATURATED",
        Severity.WARNING,
        "For 24 s, the disk of a journal or ledger directory has been busy with adds, and has not kept up "
        "with them. Adds are waiting for it, or will be once the write cache is full. More memory only "
        "postpones that. The warning ends at most 24 s after the overload.",
        "bookie ping --write {subject}",
    ),
    Explanation(
        "ADDS_THROTTLED",
        Severity.WARNING,
        "For 24 s, the garbage collector has paused writers at least a quarter of the time, because they "
        "would fill a disk before compactions can free its space. Delete ledgers, enlarge the disk or add "
        "bookies.",
        "gc status {subject}",
    ),
    Explanation(
        "ADDS_WAITING",
        Severity.INFO,
        "For 24 s, clients have waited at least a quarter of the time for a flush, a journal or connection "
        "memory, although no disk is saturated. That is normal during a bulk load. Otherwise, the bookie "
        "lacks CPU or memory, its index is on a slow disk, or a disk has paused.",
        "bookie ping --write {subject}",
    ),
    Explanation(
        "CPU_THROTTLED",
        Severity.WARNING,
        "For 24 s, the CPU limit of the bookie's container, unit or parent cgroup has throttled it at least "
        "a quarter of the time, summed over its threads. That delays all requests, and hides whether a disk "
        "is saturated. Raise or remove the limit, or add bookies.",
        "bookie ping --write {subject}",
    ),
    Explanation(
        "READS_QUEUED",
        Severity.WARNING,
        "For 24 s, a client's read has been queued for a ledger directory for 2 s or more, at least a "
        "quarter of the time. Clients request more than its disk delivers, so their reads may time out. "
        "Reduce the reads of backlogs, or use a faster disk.",
    ),
    Explanation(
        "DISK_UNRELIABLE",
        Severity.WARNING,
        "Entries in a ledger directory were found corrupt on at least three occasions in the last 30 days, "
        "so its disk may fail soon. Replace it with `bkctl disk offline` and `bkctl disk online`, or "
        "decommission the bookie. The count survives restarts, and an empty disk starts at zero.",
        "disk list {subject}",
        action="replace the disk after '{}', or decommission the bookie",
        action_words="disk offline {subject} DIRECTORY",
    ),
    Explanation(
        "ENTRY_LOGS_KEPT",
        Severity.WARNING,
        "Some entry logs hold entries that the index does not account for and that may still be needed, so "
        "garbage collection does not free their space. Each collection checks them again. If this persists, "
        "check the mount of the index directory. Otherwise stop the bookie, and run `bkctl index rebuild "
        "ledgers` and `bkctl index rebuild locations`.",
        "gc run {subject}",
    ),
    Explanation(
        "GC_BLOCKED",
        Severity.WARNING,
        "A disk of the bookie is filling up, and its garbage is not freed, or too slowly. Either a setting "
        "prevents that, or the free space is too small for a compaction, or other bookies do not confirm the "
        "replicas that have moved to them. The problem's text has the remedy. For a setting, it names "
        "the commands that change the file and reload it, without a restart.",
        "gc status {subject}",
    ),
    Explanation(
        "GC_FAILED",
        Severity.WARNING,
        "The bookie's last garbage collection ended with an error, so it frees no space. `bkctl gc status` "
        "and the bookie's log show the error. When you have removed its cause, `bkctl gc run` starts another "
        "collection.",
        action="remove the cause of the error, and then run '{}'",
        action_words="gc run {subject}",
    ),
    Explanation(
        "ENTRY_LOG_DAMAGED",
        Severity.WARNING,
        "An entry log of the bookie cannot be read to its end, or contradicts the index. The bookie "
        "deletes nothing from it, so its space is not freed. It still serves the intact entries; other "
        "bookies have the rest. Once `bkctl scrub start` has repaired these, a garbage collection rewrites "
        "the log.",
        "scrub start {subject} --wait",
    ),
    Explanation(
        "ENTRIES_UNREPAIRED",
        Severity.ERROR,
        "The bookie has corrupt or missing replicas that it cannot replace. It deletes nothing, and retries "
        "at least every five minutes. This is a warning while another bookie may still provide them, and an "
        "error if none has an intact replica: `bkctl ledger accept-loss` then gives the entries up.",
        "scrub status {subject} -o wide",
        action="bring back the other bookies of these ledgers; the repair is retried",
    ),
    Explanation(
        "SCRUB_FAILED",
        Severity.WARNING,
        "The bookie's scrub cannot read a file, its index or the metadata store, so some entries are not "
        "verified. It retries by itself. A corrupt index needs `bkctl index rebuild locations`.",
        action="remove the cause of the error; the scrub is retried",
    ),
    Explanation(
        "SCRUB_OVERDUE",
        Severity.WARNING,
        "The bookie has not completed a scrub pass for twice bkctl.scrubPeriodSeconds, so corruption may "
        "stay undetected. The scrub is paused or failing, or the disks are too busy for that period.",
        "scrub start {subject}",
    ),
    Explanation(
        "SCRUB_PAUSED",
        Severity.INFO,
        "An operator has paused the bookie's scrub, which stays paused after a restart. Corruption that a "
        "read meets is still repaired.",
        "scrub resume {subject}",
    ),
    Explanation(
        "LEDGERS_RETAINED",
        Severity.WARNING,
        "The metadata store does not know some ledgers of the bookie, or has given their ids to newer "
        "ledgers. Either the metadata was restored or has gone back in time, or `bkctl disk online "
        "--keep-data` brought back an old disk. They may hold acknowledged entries, so the bookie keeps "
        "them, and neither serves nor stores ledgers with these ids. `bkctl gc release` deletes them.",
        "gc release {subject} --dry-run",
        action="restore a backup of the metadata that has these ledgers, or delete them with '{}'",
        action_words="gc release {subject}",
    ),
    Explanation(
        "DATA_INCOMPLETE",
        Severity.WARNING,
        "The bookie restarted without some of its data, and is copying it from other bookies. Until it has "
        "finished, its ledgers have one replica fewer. If it persists, no other bookie has some entries, "
        "or a ledger's end is unknown: `bkctl ledger accept-loss` gives them up.",
        action="wait until it has finished, and keep the other bookies running",
    ),
    Explanation(
        "CERTIFICATE_ENDS",
        Severity.ERROR,
        "A certificate that the bookie presents to clients, other bookies or the metadata store expires "
        "within 30 days, or within a quarter of its lifetime if that is shorter (warning), or it has expired "
        "(error). Replace the certificate and key files; the bookie loads them without a restart.",
        "doctor tls",
        action="replace the certificate and key files; the bookie loads them without a restart",
    ),
    Explanation(
        "CERTIFICATE_UNUSABLE",
        Severity.WARNING,
        "The bookie's certificate files were replaced, and it cannot use the new ones, or its own client "
        "rejects the new certificate. It continues with the old one, but may fail after a restart. To check "
        "the files, run `bkctl doctor tls -c bk_server.conf` on its machine.",
        action="correct the files before the bookie restarts; '{}' on its machine checks them",
        action_words="doctor tls -c bk_server.conf",
    ),
    Explanation(
        "INTERNAL_CLIENT_REJECTED",
        Severity.WARNING,
        "The bookie's own client could not use a bookie with the same security settings, so its repairs "
        "and re-replication would fail. Typically, the trust store has a renewed CA, but the certificate is "
        "still from the old one. Run `bkctl doctor -c bk_server.conf` on its machine.",
        action="correct the bookie's security settings; '{}' on its machine checks them",
        action_words="doctor -c bk_server.conf",
    ),
    Explanation(
        "BOOKIE_UNCHECKED",
        Severity.WARNING,
        "The bookie is running, but its admin service did not return its statistics, so failed directories, "
        "lost entries and expiring certificates would go unnoticed. The service listens on loopback unless "
        "bkctl.adminHost is set, and may require a token. Mute this code if you check the bookie otherwise.",
        action="make its admin service reachable (bkctl.adminHost, and its token), or mute this code",
    ),
    Explanation(
        "LEDGERS_PARTIALLY_SEEN",
        Severity.WARNING,
        "Only some of the ledgers or streams were checked, because time ran out (information) or the "
        "metadata store failed (warning). The next check continues with the other ledgers, and --timeout "
        "allows more time.",
        "health --timeout 120",
    ),
    Explanation(
        "GC_PAUSED",
        Severity.WARNING,
        "The bookie's compactions are paused. If an operator has paused them, `bkctl gc resume` ends the "
        "pause. A disk that is almost full suspends them only if isForceGCAllowWhenNoSpace=false, or if it "
        "holds only an index. `bkctl gc run --major` still compacts then.",
        "gc resume {subject}",
    ),
    Explanation(
        "DELETIONS_PAUSED",
        Severity.WARNING,
        "An operator has paused deletions, so the bookies keep deleted ledgers and moved replicas even if "
        "their disks fill up. Restore what you need with `bkctl undo`, and then end the pause with "
        "`bkctl gc resume --deletions`, which makes the older deletions final.",
        "gc resume --deletions",
        action="first restore the deleted ledgers that you need, because the end of the pause makes their "
        "deletion final",
    ),
    Explanation(
        "BOOKIE_IN_MAINTENANCE",
        Severity.INFO,
        "An operator or a rolling restart has reserved the bookie so that it can be stopped. Its ledgers are "
        "not re-replicated until the maintenance is ended or expires.",
        "bookie maintenance list",
        action="when the work is done and the bookie is running, run '{}'",
        action_words="bookie maintenance stop {subject}",
    ),
    Explanation(
        "LEDGERS_IN_RECOVERY",
        Severity.WARNING,
        "The recovery of some ledgers has failed or was interrupted, or they were open at the time of a "
        "restored backup. Their writers cannot continue, and a read up to their end can fail until a "
        "recovery has closed them. `bkctl ledger diagnose` explains a recovery that fails.",
        "ledger list --state in_recovery",
        action="close these ledgers with '{}'",
        action_words="ledger recover LEDGER",
    ),
    Explanation(
        "IMPORT_UNFINISHED",
        Severity.WARNING,
        "The import of some ledgers has not finished, so they cannot be read or re-replicated, and their "
        "bookies cannot be decommissioned. Run the same `bkctl ledger import` again, which also replaces "
        "lost bookies, or delete these ledgers. While any import is running, this is only information.",
        "ledger list --state importing",
        action="run the same import again, or delete these ledgers with '{}'",
        action_words="ledger delete LEDGER",
    ),
    Explanation(
        "LEDGERS_SINGLE_REPLICA",
        Severity.INFO,
        "Some closed ledgers have only one replica of each entry, although the cluster has several bookies. "
        "Their writers asked for that, or created them while the cluster had one bookie. Re-replication "
        "never raises a write quorum, so such a ledger needs a copy with a new id.",
        "ledger list --filter write_quorum_size=1",
        action="export the ledgers that need more replicas, import them with --new-ids, switch their "
        "applications to the new ids, and then delete the old ledgers",
    ),
    Explanation(
        "COPIES_IN_ONE_RACK",
        Severity.INFO,
        "Some ledgers have all replicas of an entry in one rack, although the cluster has several racks. "
        "They cannot be read while that rack is down. They were written before their bookies were assigned "
        "to racks, or while the other racks were unavailable. `bkctl rack check` lists the ledgers, and the "
        "auditor's placement check can move their replicas.",
        "rack check",
        action=_MOVE_REPLICAS,
    ),
    Explanation(
        "PULSAR_MIGRATION_BLOCKED",
        Severity.INFO,
        "These processes cannot follow a migration of Pulsar's metadata to Oxia, because their metadata URI "
        "does not begin with metadata-store:zk: or because they use streams. They never release their "
        "participant node, so Pulsar 5.0 aborts the migration. Pulsar 4.2 completes it anyway. Change their "
        "URI, or stop them, before you migrate.",
        "metadata check-migration",
        action="before you migrate, stop it, or give it a URI that begins with metadata-store:zk:",
    ),
    Explanation(
        "BOOKIE_NOT_COMPILED",
        Severity.INFO,
        "The bookie runs without bkctl's C extension. It stores the same data, but needs more CPU time for "
        "each entry. Install the wheel for its platform, or install the Python headers and a C23 "
        "compiler, such as GCC 14 or newer, and reinstall bkctl with pip's --no-cache-dir. Then restart the "
        "bookie without BKCTL_NATIVE=0.",
        action="install the wheel for the bookie's platform, and restart it",
    ),
    Explanation(
        "VERSION_MIXED",
        Severity.INFO,
        "The bookies run different versions or builds. That is normal during an upgrade. Otherwise, restart "
        "the bookies that still run the old one.",
        action="finish the upgrade: restart the bookies that run the old version",
    ),
)

EXPLANATIONS = {explanation.code: explanation for explanation in _ALL}


def explain_code(code: str) -> Explanation:
    """Return the explanation of a health code. Raises BadInputError if the code is unknown."""
    if code not in EXPLANATIONS:
        raise BadInputError(f"unknown health code '{code}'; choose from {', '.join(EXPLANATIONS)}")
    return EXPLANATIONS[code]
