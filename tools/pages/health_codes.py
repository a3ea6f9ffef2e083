"""Generates the entries of docs/reference/health-codes.md from the code (`make health-codes`)."""

import re
from textwrap import fill

from bkctl.monitoring.health_codes import EXPLANATIONS, Explanation
from tools.pages.markdown import DOCS, update_page

PAGE = DOCS / "reference/health-codes.md"

_WIDTH = 120

# The sections of the page. Each maps its runbooks, as links from docs/admin, to the codes that they handle.
SECTIONS = {
    "Bookies": {
        "[Replace a lost bookie](bookies.md#replace-a-lost-bookie)": ["BOOKIE_LOST"],
        "[Troubleshooting](troubleshooting.md)": [
            "BOOKIE_UNREACHABLE",
            "BOOKIE_READONLY",
            "NO_WRITABLE_BOOKIE",
        ],
        "[Remote access](remote-access.md)": ["NO_BOOKIE_REACHABLE"],
        "[Add a bookie](bookies.md#add-a-bookie)": ["TOO_FEW_WRITABLE"],
        "[A bookie's address leads to another bookie]"
        "(troubleshooting.md#a-bookies-address-leads-to-another-bookie)": ["BOOKIE_IDENTITY_MISMATCH"],
        "[Restore metadata](backup.md#restore-metadata)": ["BOOKIE_WITHOUT_COOKIE"],
        "[Open the admin services](authentication.md#open-the-admin-services)": ["BOOKIE_UNCHECKED"],
        "[Maintenance mode](maintenance.md#maintenance-mode)": [
            "BOOKIE_IN_MAINTENANCE",
            "MAINTENANCE_EXPIRED",
        ],
        "[Restart and upgrade](maintenance.md#restart-and-upgrade)": ["VERSION_MIXED"],
        "[The C extension](../reference/installation.md#the-c-extension)": ["BOOKIE_NOT_COMPILED"],
    },
    "Disk space": {
        "[A disk is full](troubleshooting.md#a-disk-is-full)": [
            "DISK_NEARLY_FULL",
            "DIRECTORY_FULL",
            "DIR_SKEW",
        ],
        "[If space does not return](troubleshooting.md#if-space-does-not-return)": [
            "GC_BLOCKED",
            "GC_PAUSED",
        ],
        "[How long undo works](backup.md#how-long-undo-works)": ["DELETIONS_PAUSED"],
        "[Garbage collection](../reference/limits.md#garbage-collection)": ["GC_FAILED", "ENTRY_LOGS_KEPT"],
    },
    "Failed and slow disks": {
        "[Failed directories](disks.md#failed-directories)": ["DIRECTORY_FAILED", "JOURNAL_FILES_RETAINED"],
        "[Replace a disk](disks.md#replace-a-disk)": ["DIRECTORY_OFFLINE", "DIRECTORY_RESTORING"],
        "[Hung directories](disks.md#hung-directories)": ["DIRECTORY_STUCK"],
        "[Stuck journals](disks.md#stuck-journals)": ["JOURNAL_STUCK"],
        "[Slow disks](disks.md#slow-disks)": ["JOURNAL_SLOW", "DISK_SLOW"],
        "[Adds are slow](troubleshooting.md#adds-are-slow)": [
            "DISK_SATURATED",
            "ADDS_THROTTLED",
            "ADDS_WAITING",
        ],
        "[Reads are slow](troubleshooting.md#reads-are-slow)": ["READS_QUEUED"],
        "[CPU limits](../reference/limits.md#cpu-limits)": ["CPU_THROTTLED"],
        "[Disks that keep needing repairs](disks.md#disks-that-keep-needing-repairs)": ["DISK_UNRELIABLE"],
    },
    "Corrupt and missing data": {
        "[Entries that cannot be repaired](disks.md#entries-that-cannot-be-repaired)": ["ENTRIES_UNREPAIRED"],
        "[Repair](disks.md#repair)": ["ENTRY_LOG_DAMAGED"],
        "[A disk is lost](troubleshooting.md#a-disk-is-lost)": ["DATA_INCOMPLETE"],
        "[Interrupted imports](exports.md#interrupted-imports)": ["IMPORT_UNFINISHED"],
        "[Scrubbing](disks.md#scrubbing)": ["SCRUB_FAILED", "SCRUB_OVERDUE", "SCRUB_PAUSED"],
    },
    "Replication": {
        "[Follow and control re-replication](autorecovery.md#follow-and-control-re-replication)": [
            "LEDGERS_UNDERREPLICATED",
            "REPLICATION_DISABLED",
            "MARKS_NOT_MOVING",
            "WORKER_STUCK",
        ],
        "[Lost entries](troubleshooting.md#lost-entries)": ["REPLICATION_BLOCKED"],
        "[If repairs lack space](autorecovery.md#if-repairs-lack-space)": [
            "REPAIRS_LACK_SPACE",
            "SPARE_SPACE_LOW",
        ],
        "[Run autorecovery](autorecovery.md#run-autorecovery)": ["AUDITOR_MISSING"],
        "[Hosts](placement.md#hosts)": ["REPLICAS_SHARE_HOST"],
        "[Confirm full replication](autorecovery.md#confirm-full-replication)": ["LEDGERS_SINGLE_REPLICA"],
        "[Racks](placement.md#racks)": ["COPIES_IN_ONE_RACK"],
    },
    "Metadata": {
        "[The metadata store is unavailable](troubleshooting.md#the-metadata-store-is-unavailable)": [
            "METADATA_UNREACHABLE",
            "METADATA_STATE_UNKNOWN",
            "REPLICATION_UNKNOWN",
        ],
        "[Older metadata](older-metadata.md#older-metadata)": ["METADATA_STORE_OLDER", "LEDGERS_RETAINED"],
        "[Restore metadata](backup.md#restore-metadata)": ["LEDGER_METADATA_DAMAGED", "LEDGERS_IN_RECOVERY"],
        "[Undo a command](backup.md#undo-a-command)": ["STREAM_LEDGER_MISSING"],
        "[Limits of the health checks](../reference/monitoring-details.md#limits-of-the-health-checks)": [
            "LEDGERS_PARTIALLY_SEEN"
        ],
    },
    "Oxia": {
        "[Oxia](oxia.md)": ["METADATA_PARENT_MISSING"],
        "[Migration to Oxia](oxia-migration.md#procedure)": ["METADATA_URI_OUTDATED"],
        "[If the migration fails](oxia-migration.md#if-the-migration-fails)": ["METADATA_MIGRATING"],
        "[A process that cannot follow](oxia-migration.md#a-process-that-cannot-follow)": [
            "METADATA_MIGRATED",
            "PULSAR_MIGRATION_BLOCKED",
        ],
    },
    "Certificates": {
        "[Renew certificates](security.md#renew-certificates)": [
            "CERTIFICATE_ENDS",
            "CERTIFICATE_UNUSABLE",
            "INTERNAL_CLIENT_REJECTED",
        ],
    },
}


def _entry(explanation: Explanation, runbook: str) -> str:
    # An asterisk in a file name would start an emphasis.
    meaning = re.sub(r"[\w-]+\*", r"`\g<0>`", explanation.meaning)
    link = runbook.replace("](", "](../admin/").replace("../admin/../", "../")
    facts = [f"Severity: **{explanation.severity.value}**."]
    if explanation.next_words:
        facts.append(f"Next: `{explanation.general_command}`.")
    facts.append(f"Runbook: {link}.")
    text = fill(meaning, _WIDTH, break_long_words=False, break_on_hyphens=False)
    return "\n".join([f"### {explanation.code}", "", text, "", " ".join(facts), ""])


def parts() -> dict[str, str]:
    """Return the entries of each section."""
    return {
        title: "\n".join(
            _entry(EXPLANATIONS[code], link) for link, codes in runbooks.items() for code in codes
        )
        for title, runbooks in SECTIONS.items()
    }


if __name__ == "__main__":
    update_page(PAGE, parts())
