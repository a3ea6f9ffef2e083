"""`bkctl journal`: reads a bookie's journals directly from disk."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.app import CommandGroup
from bkctl.cli.confirm import note
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.option_groups import OptionGroup
from bkctl.cli.options import Output, global_options
from bkctl.cli.progress import counting_progress
from bkctl.cli.render import Column, Row, RowWriter, emit, emit_checks
from bkctl.cli.shared.bookie_options import JournalOptions, LocalBookie
from bkctl.cli.shared.offline_files import (
    CORRUPTION_COLUMNS,
    ENTRY_COLUMNS,
    PAYLOAD_COLUMN,
    EntryOption,
    LedgerOption,
    PasswordFiles,
    Payload,
    PayloadForm,
    corruption_cells,
    directories_from_options,
    entry_cells,
    exit_if_unchecked,
    find_file,
    known_digests,
    parse_entry_filter,
    payload_text,
    raise_corruption,
    verify_files,
)
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, CorruptDataError
from bkctl.runtime.paths import path_exists
from bkctl.runtime.text import count_of, format_bytes

if TYPE_CHECKING:
    from bkctl.formats.journal import JournalRecord
    from bkctl.offline.digests import KnownDigests
    from bkctl.offline.directories import BookieDirectories
    from bkctl.offline.entry_logs import EntryFilter
    from bkctl.offline.journals import JournalFile

app = CommandGroup("Inspect, verify and replay local journals.")
app.commands_of("bkctl.cli.commands.journal.replay", "replay")

_FILE_HELP = "A path, or with -j or -c an id: 17 (decimal), 0x11, 11.txn."
FileArgument = Annotated[str, typer.Argument(metavar="FILE|ID", help=_FILE_HELP)]


@app.command("list")
@Traits(cluster=False, watch=True)
def list_journals(
    local: JournalOptions,
    count_records: Annotated[
        bool, typer.Option("--records", help="Also count the records, which reads every file.")
    ] = False,
) -> None:
    """List the journal files.

    `bkctl journal list -c bk_server.conf`

    `mark` shows whether a file is before, at or after the log mark, where the next replay starts.
    """
    from bkctl.offline.journals import journal_files, last_marks

    directories = local.directories()
    if not directories.journals:
        raise BadInputError("no journal directories named; add -j DIR")
    marks = last_marks(directories)
    rows = []
    for file in journal_files(directories.journals):
        relation = None
        if marks is not None:
            at = marks[file.journal].journal_id
            relation = "before" if file.journal_id < at else "at" if file.journal_id == at else "after"
        rows.append(_file_row(file, relation, count_records=count_records))
    columns = [column for column in _FILE_COLUMNS if count_records or column.key != "records"]
    emit("JournalList", rows, columns, empty="no journal files")
    if any(row["error"] for row in rows):
        raise typer.Exit(ExitCode.PARTIAL)


_FILE_COLUMNS = [
    Column("journal_id"),
    Column("name"),
    Column("journal"),
    Column("version"),
    Column("size", text=format_bytes),
    Column("allocated_bytes", text=format_bytes),
    Column("records"),
    Column("mark"),
    Column("error"),
    Column("path", wide=True),
]


def _file_row(file: "JournalFile", relation: str | None, *, count_records: bool) -> Row:
    from bkctl.offline.journals import record_count

    row: dict[str, Any] = {
        "journal_id": file.journal_id,
        "name": file.path.name,
        "journal": file.journal,
        "path": str(file.path),
        "version": file.version,
        "size": file.size_bytes,
        "allocated_bytes": file.allocated_bytes,
        "mark": relation,
        "error": file.error,
    }
    if count_records:
        row["records"] = record_count(file.path) if file.error is None else None
    return row


@app.command("mark")
@Traits(cluster=False)
def mark(local: JournalOptions) -> None:
    """Show the log mark of each journal, where its next replay starts.

    `bkctl journal mark -c bk_server.conf`

    Each ledger directory stores the mark. `counts` identifies the one that the next start uses.

    Exit code 7: a lastMark cannot be read.
    """
    from bkctl.formats.journal import file_name
    from bkctl.offline.journals import recorded_marks

    directories = local.directories()
    if not directories.ledgers:
        raise BadInputError("no ledger directories named; add -l DIR: they hold the marks")
    rows = []
    for recorded in recorded_marks(directories):
        at = recorded.mark
        exists = None
        if at is not None and directories.journals:
            exists = path_exists(directories.journals[recorded.journal] / file_name(at.journal_id))
        rows.append(
            {
                "journal": recorded.journal,
                "journal_id": at.journal_id if at else None,
                "name": file_name(at.journal_id) if at else None,
                "position": at.offset if at else None,
                "counts": recorded.counts,
                "file_exists": exists,
                "state": recorded.state,
                "path": str(recorded.path),
            }
        )
    emit("JournalMarkList", rows, _MARK_COLUMNS)
    broken = [row for row in rows if row["state"] not in ("ok", "missing")]
    if broken:
        raise CorruptDataError(f"{broken[0]['path']}: {broken[0]['state']}")


_MARK_COLUMNS = [
    Column("journal"),
    Column("journal_id"),
    Column("name"),
    Column("position"),
    Column("counts"),
    Column("file_exists"),
    Column("state"),
    Column("path"),
]


@app.command("dump")
@Traits(cluster=False)
def dump(
    file: FileArgument,
    local: Annotated[LocalBookie, OptionGroup("conf", "journals")],
    offset: Annotated[
        int, typer.Option("--from", min=0, metavar="OFFSET", help="Start with the record at this offset.")
    ] = 0,
    ledger: LedgerOption = None,
    entries: EntryOption = None,
    payload: Payload = None,
    password_files: PasswordFiles = None,
) -> None:
    """Show the records of a journal file, one row each.

    `bkctl journal dump /data/journal/current/1a.txn`
    `bkctl journal dump 1a.txn -j /data/journal --ledger 42`

    The default output is a table on a terminal, and JSON lines otherwise.

    Specify the file by path or, with -j or -c, by id: 26 (decimal), 0x1a or 1a.txn. `position` is the offset
    of the record's length field, and `size` is that field's value. Exit code 7: the file is corrupt.
    """
    from bkctl.offline.files import file_status
    from bkctl.offline.journals import records

    wanted, known = parse_entry_filter(ledger, entries), known_digests(password_files)
    directories = directories_from_options(local)
    path = find_file(file, "txn", directories.journals if directories else None, "-j")
    if offset > (size := file_status(path).st_size):
        raise BadInputError(f"--from {offset} is beyond the {size} bytes of {path}")
    default = Output.TABLE if sys.stdout.isatty() else Output.JSONL
    columns = [*_RECORD_COLUMNS, PAYLOAD_COLUMN] if payload else _RECORD_COLUMNS
    writer = RowWriter("JournalRecordList", columns, global_options(), default=default, stream=sys.stdout)
    try:
        writer.write(_record_rows(records(path, offset), wanted, known, payload))
    except CorruptDataError:
        writer.flush()
        raise
    writer.end()


_RECORD_COLUMNS = [
    Column("position"),
    Column("size"),
    Column("ledger_id"),
    Column("entry_id"),
    Column("kind"),
    *ENTRY_COLUMNS,
]


def _record_rows(
    found: "Iterator[JournalRecord]",
    wanted: "EntryFilter",
    known: "KnownDigests",
    payload: PayloadForm | None,
) -> Iterator[Row]:
    """Yield a row for each matching record. An entry filter excludes records that are not entries."""
    from bkctl.formats.entry import LAC_HEADER
    from bkctl.formats.journal import RecordKind

    only_entries = (wanted.first, wanted.last) != (0, None)
    for record in found:
        is_entry = record.kind is RecordKind.ENTRY
        if not wanted.holds(record.ledger_id, max(record.entry_id, 0)) or (only_entries and not is_entry):
            continue
        row: dict[str, Any] = {
            "position": record.position,
            "size": len(record.body),
            "ledger_id": record.ledger_id,
            "entry_id": record.entry_id if is_entry or record.kind is RecordKind.UNKNOWN else None,
            "kind": record.kind.name.lower(),
        }
        if is_entry:
            row |= entry_cells(record.ledger_id, record.entry_id, record.body, known, payload)
        else:
            row |= {"lac": None, "length": None, "digest": None, "payload_bytes": len(record.value)}
            if record.kind is RecordKind.EXPLICIT_LAC and len(record.value) >= LAC_HEADER.size:
                row["lac"] = LAC_HEADER.unpack_from(record.value)[1]
            if payload is not None:
                row["payload"] = payload_text(record.value, payload)
        yield row


@app.command("verify")
@Traits(cluster=False, timeout=True)
def verify(
    files: Annotated[
        list[str] | None,
        typer.Argument(metavar="[FILE|ID]...", help=f"{_FILE_HELP} Default: all of -j or -c."),
    ] = None,
    *,
    local: JournalOptions,
    password_files: PasswordFiles = None,
) -> None:
    """Check every record of journals, and the digests of entries where possible.

    `bkctl journal verify -c bk_server.conf`
    `bkctl journal verify /data/journal/current/1a.txn -o json`

    Specify files by path or, with -j or -c, by id: 26 (decimal), 0x1a or 1a.txn. By default, all files are
    checked. A torn tail after a crash is not corruption. `lost_bytes` counts unreadable bytes. Records after
    the first corruption may be intact (`records_behind`, `ledgers_behind`), but a replay does not reach them.
    `digests_unknown` counts entries that cannot be checked, because the MAC password is missing, the digest
    type is DUMMY, or no entry of the ledger matches any digest type.

    Exit code 7: a file is corrupt; else 9: some entries could not be checked.
    """
    from bkctl.offline.files import file_status

    known = known_digests(password_files)
    directories = directories_from_options(local)
    named = directories.journals if directories and directories.journals else None
    if files:
        paths = [find_file(text, "txn", named, "-j") for text in files]
    elif named is None:
        raise BadInputError("no journals named; name files, or give -j DIR or -c FILE")
    else:
        from bkctl.offline.journals import journal_files

        paths = [file.path for file in journal_files(named)]
    sizes = {path: file_status(path).st_size for path in paths}
    failures: list[Row] = []
    with counting_progress("checking", "records", sum(sizes.values())) as counted:
        done_bytes = records = unchecked = 0

        def check(path: Path) -> Row:
            nonlocal done_bytes, records, unchecked
            row = _verify_row(path, known, directories)
            done_bytes, records = done_bytes + sizes[path], records + row["records"]
            unchecked += row["digests_unknown"]
            counted(done_bytes, records)
            return row

        emit_checks("JournalVerification", verify_files(paths, check, failures), _VERIFY_COLUMNS)
    raise_corruption(failures, len(paths))
    exit_if_unchecked(unchecked)
    note(f"checked {count_of(records, 'record')} in the journal: no corruption")


_VERIFY_COLUMNS = [
    Column("path"),
    Column("state"),
    Column("version"),
    Column("records"),
    *CORRUPTION_COLUMNS,
    Column("records_behind"),
    Column("entries", wide=True),
    Column("ledgers_behind", wide=True),
    Column("data_end", wide=True),
]


def _verify_row(path: Path, known: "KnownDigests", directories: "BookieDirectories | None") -> Row:
    from bkctl.offline.check.journal import verify
    from bkctl.offline.journals import is_newest

    report = verify(path, known, is_last=is_newest(path), mark=_mark_in(path, directories))
    digests = report.digests
    return {
        "path": str(path),
        "state": str(report.state),
        "version": report.version,
        "records": report.records,
        "entries": report.entries,
        "digests_good": digests.good if digests else 0,
        "digests_bad": digests.bad if digests else 0,
        "digests_unknown": digests.unknown if digests else 0,
        **corruption_cells(report.damages, report.damage_count, report.lost_bytes, report.error),
        "records_behind": report.records_behind,
        "ledgers_behind": report.ledgers_behind,
        "data_end": report.data_end,
    }


def _mark_in(path: Path, directories: "BookieDirectories | None") -> Any:
    """Return the journal's log mark if it points into this file."""
    from bkctl.formats.journal import file_name
    from bkctl.offline.journals import last_marks

    marks = last_marks(directories) if directories else None
    for directory, at in zip(directories.journals if directories else (), marks or (), strict=False):
        if path == directory / file_name(at.journal_id):
            return at
    return None
