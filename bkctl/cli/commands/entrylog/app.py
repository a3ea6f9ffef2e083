"""`bkctl entrylog`: reads a bookie's entry logs directly from disk."""

import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.app import CommandGroup
from bkctl.cli.arguments import parse_digest
from bkctl.cli.commands.entrylog.extraction import uses_file_per_entry, write_files, write_stream
from bkctl.cli.confirm import note
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.option_warnings import warn_ignored
from bkctl.cli.options import Output, global_options
from bkctl.cli.progress import counting_progress
from bkctl.cli.render import Column, Row, RowWriter, emit, emit_checks
from bkctl.cli.shared.bookie_options import EntryLogOptions, LocalBookie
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
    raise_corruption,
    verify_files,
)
from bkctl.cli.traits import Ignored, Traits
from bkctl.errors import BadInputError, CorruptDataError, NotFoundError
from bkctl.operations.ledgers.framing import Framing
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import path_exists
from bkctl.runtime.text import count_of, format_bytes

if TYPE_CHECKING:
    from bkctl.formats.entry_log import ScannedEntry
    from bkctl.offline.digests import KnownDigests
    from bkctl.offline.entry_logs import EntryFilter, LogFile

app = CommandGroup("Inspect, verify and extract local entry logs.")
app.commands_of("bkctl.cli.commands.entrylog.live", "live")

_LOG_HELP = "A path, or with -l or -c an id: 26 (decimal), 0x1a, 1a.log."
_PROGRESS_EVERY = 10_000  # entries between progress updates
LogArgument = Annotated[str, typer.Argument(metavar="LOG", help=_LOG_HELP)]


@app.command("list")
@Traits(cluster=False, watch=True)
def list_logs(local: EntryLogOptions) -> None:
    """List the entry logs.

    `bkctl entrylog list -c bk_server.conf`

    `ledgers` is the number of ledgers in the ledgers map, which only a sealed log has. `size` excludes holes.

    Exit code 9: a header cannot be read.
    """
    from bkctl.offline.entry_logs import log_files

    directories = local.directories()
    rows = [_log_row(log) for log in log_files(directories.ledgers)]
    emit("EntryLogList", rows, _LOG_COLUMNS, empty="no entry logs")
    if any(row["error"] for row in rows):
        raise typer.Exit(ExitCode.PARTIAL)


_LOG_COLUMNS = [
    Column("log_id"),
    Column("name"),
    Column("size", text=format_bytes),
    Column("sealed"),
    Column("ledgers"),
    Column("error"),
    Column("path"),
    Column("version", wide=True),
    Column("ledgers_map_position", wide=True),
]


def _log_row(log: "LogFile") -> Row:
    header = log.header
    return {
        "log_id": log.log_id,
        "name": log.path.name,
        "size": log.space_bytes,
        "sealed": log.sealed,
        "ledgers": header.ledgers_count if header and log.sealed else None,
        "error": log.error,
        "path": str(log.path),
        "version": header.version if header else None,
        "ledgers_map_position": header.ledgers_map_offset if header and log.sealed else None,
    }


@app.command("show")
@Traits(cluster=False)
def show(log: LogArgument, local: EntryLogOptions) -> None:
    """Show the ledgers in an entry log and their sizes.

    `bkctl entrylog show 1a.log -l /data/ledgers`

    The sizes are in bytes and include the size fields.

    Specify the log by path or, with -l or -c, by id: 26 (decimal), 0x1a or 1a.log. `source` is the ledgers
    map, or a scan of the entries if the log has holes or no readable map.
    """
    path = _log_path(log, local)
    found, source, sizes = ledger_sizes(path)
    if found.header is not None:
        seal = (
            f"sealed, ledgers map at byte {found.header.ledgers_map_offset}" if found.sealed else "not sealed"
        )
        note(f"{path}: version {found.header.version}, {found.size_bytes} bytes, {seal}")
    rows = [
        {"ledger_id": i, "bytes": sizes[i], "source": source, "log_id": found.log_id} for i in sorted(sizes)
    ]
    emit("EntryLogLedgerList", rows, _LEDGER_COLUMNS)


_LEDGER_COLUMNS = [
    Column("ledger_id"),
    Column("bytes"),
    Column("source"),
    Column("log_id", wide=True),
]


def ledger_sizes(path: Path) -> "tuple[LogFile, str, dict[int, int]]":
    """Return the log, "map" or "scan", and ledger id -> bytes. Raises CorruptDataError, OSError."""
    from bkctl.offline.entry_logs import log_file, read_ledgers_map, scan_ledger_bytes
    from bkctl.offline.files import open_read_only

    found = log_file(path)
    if found.error is not None:
        raise CorruptDataError(f"{path}: {found.error}")
    if found.header is None:
        note(f"{path} is empty: allocated ahead, or never written")
        return found, "map", {}
    try:
        if found.is_mapped:
            with open_read_only(path) as (read, size_bytes):
                return found, "map", read_ledgers_map(read, size_bytes, found.header)
    except CorruptDataError as error:
        note(f"{path}: {error}; the entries are scanned instead")
    with counting_progress("scanning", "entries", found.size_bytes) as counted:
        return found, "scan", scan_ledger_bytes(path, counted)


@app.command("dump")
@Traits(cluster=False)
def dump(
    log: LogArgument,
    local: EntryLogOptions,
    ledger: LedgerOption = None,
    entries: EntryOption = None,
    first: Annotated[int, typer.Option("--from", min=0, metavar="POSITION", help="First position.")] = 0,
    last: Annotated[
        int | None, typer.Option("--to", min=0, metavar="POSITION", help="Last position, included.")
    ] = None,
    payload: Payload = None,
    password_files: PasswordFiles = None,
) -> None:
    """Show the entries of a log, one row each.

    `bkctl entrylog dump 1a.log -l /data/ledgers --ledger 42`

    The default output is a table on a terminal, and JSON lines otherwise.

    Specify the log by path or, with -l or -c, by id: 26 (decimal), 0x1a or 1a.log. `position` is the start of
    the entry, as in the index. Its size field is four bytes earlier, which is the position that Apache
    BookKeeper's `readlog` shows. A truncated last entry is not shown. Exit code 7: the log is corrupt.
    """
    from bkctl.offline import entry_logs

    wanted, known = parse_entry_filter(ledger, entries), known_digests(password_files)
    path = _log_path(log, local)
    default = Output.TABLE if sys.stdout.isatty() else Output.JSONL
    columns = [*_ENTRY_COLUMNS, PAYLOAD_COLUMN] if payload else _ENTRY_COLUMNS
    writer = RowWriter("EntryLogEntryList", columns, global_options(), default=default, stream=sys.stdout)
    try:
        writer.write(_entry_rows(entry_logs.entries(path), wanted, (first, last), known, payload))
    except CorruptDataError as error:
        writer.flush()
        raise CorruptDataError(
            f"{path}: {error}; '{Command('entrylog verify')}' shows what comes after it"
        ) from error
    writer.end()


_ENTRY_COLUMNS = [
    Column("position"),
    Column("size"),
    Column("ledger_id"),
    Column("entry_id"),
    *ENTRY_COLUMNS,
]


def _entry_rows(
    found: "Iterator[ScannedEntry]",
    wanted: "EntryFilter",
    positions: tuple[int, int | None],
    known: "KnownDigests",
    payload: PayloadForm | None,
) -> Iterator[Row]:
    first, last = positions
    for entry in found:
        if last is not None and entry.position > last:
            return
        if entry.position >= first and wanted.holds(entry.ledger_id, entry.entry_id):
            yield {
                "position": entry.position,
                "size": len(entry.entry),
                "ledger_id": entry.ledger_id,
                "entry_id": entry.entry_id,
                **entry_cells(entry.ledger_id, entry.entry_id, entry.entry, known, payload),
            }


@app.command("verify")
@Traits(cluster=False, timeout=True)
def verify(
    logs: Annotated[list[str] | None, typer.Argument(metavar="[LOG]...", help=_LOG_HELP)] = None,
    every: Annotated[bool, typer.Option("--all", help="All logs of the ledger directories.")] = False,
    *,
    local: EntryLogOptions,
    password_files: PasswordFiles = None,
) -> None:
    """Verify the entries and ledgers maps of entry logs.

    `bkctl entrylog verify --all -c bk_server.conf`
    `bkctl entrylog verify /data/ledgers/current/1a.log -o json`

    The command checks digests where possible, and compares the ledgers map with the entries.

    Specify logs by path or, with -l or -c, by id: 26 (decimal), 0x1a or 1a.log. The bookie may be running;
    --all skips logs that it deletes meanwhile. After a crash, an unsealed log may end in a torn entry, which
    is not corruption. `digests_unknown` counts entries that cannot be checked, because the MAC password is
    missing, the digest type is DUMMY, or no entry of the ledger matches any digest type.

    Exit code 7: a log is corrupt; else 9: some entries could not be checked.
    """
    from bkctl.offline.files import file_status

    if bool(logs) == every:
        raise BadInputError("name logs to verify, or give --all with -l DIR or -c FILE")
    known = known_digests(password_files)
    directories = directories_from_options(local)
    if logs:
        paths = [find_file(log, "log", directories.ledgers if directories else None, "-l") for log in logs]
    elif directories is None:
        raise BadInputError("no ledger directories named; add -l DIR or -c FILE")
    else:
        from bkctl.offline.entry_logs import log_files

        paths = [log.path for log in log_files(directories.ledgers)]
    sizes = {path: file_status(path).st_size for path in paths if logs or path_exists(path)}
    failures: list[Row] = []
    with counting_progress("checking", "entries", sum(sizes.values())) as counted:
        done_bytes = count = unchecked = 0

        def check(path: Path) -> Row | None:
            nonlocal done_bytes, count, unchecked
            try:
                row = _verify_row(path, known, lambda at, taken: counted(done_bytes + at, count + taken))
            except NotFoundError:
                if logs:
                    raise
                return None
            done_bytes, count = done_bytes + sizes[path], count + row["entries"]
            unchecked += row["digests_unknown"]
            return row

        emit_checks("EntryLogVerification", verify_files(list(sizes), check, failures), _VERIFY_COLUMNS)
    raise_corruption(failures, len(sizes))
    exit_if_unchecked(unchecked)
    note(f"checked {count_of(count, 'entry')} in the entry logs: no corruption")


_VERIFY_COLUMNS = [
    Column("path"),
    Column("state"),
    Column("sealed"),
    Column("entries"),
    Column("ledgers"),
    *CORRUPTION_COLUMNS,
    Column("entries_behind"),
    Column("lost_by_ledger", wide=True),
]


def _verify_row(path: Path, known: "KnownDigests", progress: Callable[[int, int], None]) -> Row:
    """Verify one log. `progress` receives a position and the number of entries before it."""
    from bkctl.offline.check.entry_log import verify_in_use

    taken = reported = 0

    def found(positions: list[int], _entries: list[bytes]) -> None:
        nonlocal taken, reported
        taken += len(positions)
        if taken - reported >= _PROGRESS_EVERY:
            reported = taken
            progress(positions[-1], taken)

    report = verify_in_use(path, known, found)
    progress(0, report.entries)
    digests = report.digests
    return {
        "path": str(path),
        "state": str(report.state),
        "sealed": report.sealed,
        "entries": report.entries,
        "ledgers": report.ledgers,
        "digests_good": digests.good if digests else 0,
        "digests_bad": digests.bad if digests else 0,
        "digests_unknown": digests.unknown if digests else 0,
        **corruption_cells(report.damages, report.damage_count, report.lost_bytes, report.error),
        "entries_behind": report.entries_behind,
        "lost_by_ledger": {str(ledger_id): size for ledger_id, size in report.lost_by_ledger.items()},
    }


@app.command("extract")
@Traits(cluster=False, rows=False, ignores=[Ignored("--digest", "--password-file", beside="--whole")])
def extract(
    log: LogArgument,
    ledger: Annotated[
        str, typer.Option("--ledger", metavar="LEDGER", help="The ledger: 42, 0x2a, or a UUID.")
    ],
    entries: EntryOption = None,
    to: Annotated[
        Path | None,
        typer.Option(
            "--to",
            metavar="FILE|DIR",
            help="A new file; or an existing directory, for one file per entry. Default: stdout.",
        ),
    ] = None,
    entry_per: Annotated[
        Framing,
        typer.Option(
            "--entry-per",
            metavar="len|line|none",
            help="line: a newline after each entry; len: a 4-byte big-endian length before each; none: "
            "nothing between them; file: a file for each. As in `ledger write`.",
        ),
    ] = Framing.LEN,
    whole: Annotated[
        bool,
        typer.Option("--whole", help="Write entries with their headers and digests, unchecked."),
    ] = False,
    digest: Annotated[
        str | None,
        typer.Option(
            "--digest",
            metavar="crc32c|crc32|mac|dummy",
            help="Required for DUMMY and MAC, which cannot be detected.",
        ),
    ] = None,
    *,
    local: EntryLogOptions,
    password_files: PasswordFiles = None,
) -> None:
    """Extract a ledger's payloads from an entry log.

    `bkctl entrylog extract 1a.log -l /data/ledgers --ledger 42 --to 42.bin`

    Each entry is written once, in ascending order, in a format that `ledger write` accepts.

    If a payload does not match its digest, nothing is written and the exit code is 7. Existing files are
    never overwritten.
    """
    from bkctl.formats.entry import Digester
    from bkctl.offline import entry_logs

    wanted, known = parse_entry_filter(ledger, entries), known_digests(password_files)
    assert wanted.ledger_id is not None
    digester = None
    if digest is not None:
        digester = Digester(parse_digest(digest), known.passwords[0])
    path = _log_path(log, local)
    per_file = uses_file_per_entry(to, path, entry_per)
    groups = entry_logs.extract(path, wanted, known, digester, whole=whole)
    if per_file and entry_per is not Framing.FILE:
        warn_ignored("--entry-per", "if --to is a directory, because each entry gets a file")
    if per_file:
        assert to is not None
        count = write_files(to, wanted.ledger_id, groups)
    else:
        count = write_stream(to, groups, entry_per)
    note(f"{count} {'entries' if count != 1 else 'entry'} of ledger {wanted.ledger_id} written")


def _log_path(log: str, local: LocalBookie) -> Path:
    directories = directories_from_options(local)
    return find_file(log, "log", directories.ledgers if directories else None, "-l")
