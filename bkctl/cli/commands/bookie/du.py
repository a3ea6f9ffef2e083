"""`bkctl bookie du`: which ledgers fill the entry logs of a bookie on this machine."""

import enum
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.confirm import note
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.progress import progress
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.shared.bookie_options import StorageOptions
from bkctl.cli.shared.known_ledgers import DELETED, UNKNOWN, KnownLedger, known_ledgers
from bkctl.cli.traits import SELECTION_OPTIONS, Ignored, Traits
from bkctl.errors import BadInputError
from bkctl.pulsar.topic_names import namespace
from bkctl.runtime.text import format_bytes, format_percent
from bkctl.runtime.timestamps import iso_time

if TYPE_CHECKING:
    from bkctl.offline.directories import BookieDirectories
    from bkctl.offline.disk_usage import LedgerDiskUsage
    from bkctl.offline.gc_report import LogUsageReport

_DAY_S = 86_400
_AGES = [
    ("less than an hour", 3600),
    ("less than a day", _DAY_S),
    ("less than a week", 7 * _DAY_S),
    ("less than 30 days", 30 * _DAY_S),
    ("less than 90 days", 90 * _DAY_S),
    ("less than a year", 365 * _DAY_S),
    ("a year or more", float("inf")),
]
GARBAGE, OTHER = "garbage", "other"


class By(enum.StrEnum):
    """The groupings of `bookie du`."""

    LEDGER = "ledger"
    AGE = "age"
    STATE = "state"
    LOG = "log"
    TOPIC = "topic"
    NAMESPACE = "namespace"


_LEDGER_COLUMNS = [
    Column("ledger_id"),
    Column("size_bytes", text=format_bytes),
    Column("share", text=format_percent),
    Column("state"),
    Column("ctime"),
    Column("logs"),
    Column("owner"),
]
_GROUP_COLUMNS = [
    Column("name"),
    Column("ledgers"),
    Column("size_bytes", text=format_bytes),
    Column("share", text=format_percent),
]
_LOG_COLUMNS = [
    Column("path"),
    Column("size_bytes", text=format_bytes),
    Column("live_bytes", text=format_bytes),
    Column("dead_bytes", text=format_bytes),
    Column("other_bytes", text=format_bytes),
    Column("ledgers"),
    Column("live_ledgers"),
]


@Traits(watch=True, ignores=[Ignored(*SELECTION_OPTIONS, beside="--no-metadata")])
def du(
    local: StorageOptions,
    by: Annotated[By, typer.Option("--by", help="How to group the rows.")] = By.LEDGER,
    no_metadata: Annotated[
        bool,
        typer.Option("--no-metadata", help="Do not read states and ages of ledgers from the metadata store."),
    ] = False,
) -> None:
    """Show what fills a bookie's entry logs: `bkctl bookie du -c FILE --by state -o json`.

    The largest comes first. States come from the metadata store (OPEN, IN_RECOVERY, CLOSED). `deleted`: the
    ledger is gone there, and the bookie's next collection deletes it. `garbage`: the bookie has deleted it,
    and its bytes stay until a hole or a compaction frees them (see 'bkctl gc explain'). `unknown`: the
    metadata store was not queried. An age begins when the ledger was created, else when its oldest log here
    was written. Entries that are only in the journal do not count.

    --by log: other bytes are those of no entry, such as headers and unused space.

    --by topic and namespace: those of Pulsar, with cursors and schemas; `other` are other ledgers.

    Exit code 9: an entry log is corrupt, and only its readable part is counted.
    """
    directories = local.directories()
    if not directories.ledgers:
        raise BadInputError("no ledger directories named; give -c FILE, or -l DIR")
    corrupt: list[Path] = []
    reports = _reports(directories, corrupt.append)
    if by is By.LOG:
        emit("BookieDiskUseLogList", map(_log_row, reports), _LOG_COLUMNS)
    else:
        _show_ledgers(reports, by, local.conf, no_metadata=no_metadata)
    if corrupt:
        raise typer.Exit(ExitCode.PARTIAL)


def _show_ledgers(
    reports: "Iterator[LogUsageReport]", by: By, conf: Path | None, *, no_metadata: bool
) -> None:
    from bkctl.offline.disk_usage import ledger_disk_usage

    uses = ledger_disk_usage(reports)
    stored = [use.ledger_id for use in uses.values() if use.stored]
    known = {} if no_metadata else known_ledgers(conf, stored)
    if known is None:
        note("no metadata store is named: states and owners are unknown, and ages are rough")
        known = {}
    total = max(1, sum(use.size_bytes for use in uses.values()))
    if by is By.LEDGER:
        emit("BookieDiskUseLedgerList", _ledger_rows(uses, known, total), _LEDGER_COLUMNS)
    else:
        emit("BookieDiskUseList", _group_rows(by, uses, known, total), _GROUP_COLUMNS)


def _reports(
    directories: "BookieDirectories", on_corrupt: Callable[[Path], None]
) -> "Iterator[LogUsageReport]":
    from bkctl.offline import gc_report
    from bkctl.offline.entry_logs import log_files

    stored = gc_report.stored_ledgers(directories)
    logs = log_files(directories.ledgers)
    never = gc_report.GcThresholds(0, 0, 1)
    total, done = sum(log.size_bytes for log in logs), 0
    with progress("entry logs", total) as update:
        for report in gc_report.explain(logs, stored, never, in_use=False):
            done += report.log.size_bytes
            update(done, report.log.path.name)
            if report.error is not None:
                note(f"{report.log.path} is corrupt: {report.error}; its readable part is counted")
                on_corrupt(report.log.path)
            yield report


def _log_row(report: "LogUsageReport") -> Row:
    usage = report.usage
    return {
        "path": str(report.log.path),
        "size_bytes": report.log.space_bytes,
        "live_bytes": usage.live_bytes,
        "dead_bytes": usage.total_bytes - usage.live_bytes,
        "ledgers": len(report.ledger_bytes),
        "live_ledgers": len(report.live_ledgers),
        "other_bytes": max(0, report.log.space_bytes - usage.total_bytes),
    }


def _ledger_rows(
    uses: "dict[int, LedgerDiskUsage]", known: Mapping[int, KnownLedger], total: int
) -> Iterator[Row]:
    for use in sorted(uses.values(), key=lambda use: (-use.size_bytes, use.ledger_id)):
        found = known.get(use.ledger_id)
        yield {
            "ledger_id": use.ledger_id,
            "size_bytes": use.size_bytes,
            "share": use.size_bytes / total,
            "state": _state(use, found),
            "ctime": None if found is None or found.ctime_ms is None else iso_time(found.ctime_ms),
            "logs": use.logs,
            "owner": None if found is None else found.owner,
        }


def _group_rows(
    by: By, uses: "dict[int, LedgerDiskUsage]", known: Mapping[int, KnownLedger], total: int
) -> list[Row]:
    counts: dict[str, int] = dict.fromkeys((name for name, _ in _AGES), 0) if by is By.AGE else {}
    sizes = dict(counts)
    now_s = time.time()
    for use in uses.values():
        found = known.get(use.ledger_id)
        name = _age(use, found, now_s) if by is By.AGE else _name(by, use, found)
        counts[name] = counts.get(name, 0) + 1
        sizes[name] = sizes.get(name, 0) + use.size_bytes
    names = list(counts) if by is By.AGE else sorted(counts, key=lambda name: (-sizes[name], name))
    return [
        {"name": name, "ledgers": counts[name], "size_bytes": sizes[name], "share": sizes[name] / total}
        for name in names
    ]


def _name(by: By, use: "LedgerDiskUsage", found: KnownLedger | None) -> str:
    """Return the name of a group by state, topic or namespace."""
    if by is By.STATE or found is None or found.state in (DELETED, UNKNOWN):
        return _state(use, found)
    if found.topic is None:
        return OTHER
    return found.topic if by is By.TOPIC else namespace(found.topic)


def _state(use: "LedgerDiskUsage", found: KnownLedger | None) -> str:
    if not use.stored:
        return GARBAGE
    return UNKNOWN if found is None else found.state


def _age(use: "LedgerDiskUsage", found: KnownLedger | None, now_s: float) -> str:
    since_s = use.since_s if found is None or found.ctime_ms is None else found.ctime_ms / 1000
    return next(name for name, limit_s in _AGES if now_s - since_s < limit_s)
