"""`bkctl index rebuild`: rebuilds a bookie's indexes from its entry logs and journals."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.app import CommandGroup
from bkctl.cli.confirm import confirm_change, note
from bkctl.cli.dry_run import check_offline_change, precondition, require_files_writable
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.progress import counting_progress
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.shared.bookie_options import DirectoryOptions, LocalBookie
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, BookieStartError, CorruptDataError, RefusedError
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import path_exists
from bkctl.runtime.text import count_of, format_bytes

if TYPE_CHECKING:
    from bkctl.offline.directories import BookieDirectories
    from bkctl.offline.entry_logs import LogFile

app = CommandGroup(
    "Rebuild an index of a stopped bookie. The old one is kept. If both are lost, start with ledgers."
)

app.commands_of("bkctl.cli.commands.index.rebuild_files", "files")

OneDirectory = Annotated[
    str | None,
    typer.Option("--directory", metavar="DIR", help="Rebuild only the index of this ledger directory."),
]
SkipDamaged = Annotated[
    bool,
    typer.Option(
        "--skip-damaged",
        help="Skip corrupt data, and put the ledgers that may be affected in limbo.",
    ),
]

_LOCATIONS_COLUMNS = [
    Column("directory"),
    Column("state"),
    Column("entries"),
    Column("unknown_entries"),
    Column("ledgers"),
    Column("entry_logs"),
    Column("log_bytes", text=format_bytes),
    Column("damaged_logs"),
    Column("lost_entries"),
    Column("limbo_ledgers"),
    Column("backup"),
    Column("error"),
    Column("not_compared", wide=True),
    Column("damages", wide=True, text=lambda damages: "; ".join(map(str, damages))),
]
_LEDGERS_COLUMNS = [
    Column("directory"),
    Column("state"),
    Column("ledgers"),
    Column("added"),
    Column("with_key"),
    Column("limbo_ledgers"),
    Column("files"),
    Column("file_bytes", text=format_bytes),
    Column("damaged_files"),
    Column("backup"),
    Column("error"),
    Column("damages", wide=True, text=lambda damages: "; ".join(map(str, damages))),
]
_LOG_BYTES_PER_INDEX_BYTE = 32  # an estimate for entries of 1 KiB
_TRAITS = Traits(
    changes=True,
    prompts=True,
    cluster=False,
    timeout=True,
    dry_run="Only report the new index's contents and any corruption.",
)
_SKIPS = (
    "; this bookie loses the entries in corrupt parts of its files, and their ledgers stay in limbo until"
    " other replicas restore them (see --dry-run)"
)
_LEDGERS_BYTES = 1 << 20


@app.command("locations")
@replace(_TRAITS, columns=lambda: _LOCATIONS_COLUMNS)
def locations(
    local: DirectoryOptions, directory: OneDirectory = None, skip_damaged: SkipDamaged = False
) -> None:
    """Rebuild the location index from the entry logs: `bkctl index rebuild locations -c FILE`.

    The command reads every entry and checks its digest. Every entry in the readable part of the old index
    must be found again. If that index is not completely readable, all ledgers are put in limbo until the
    bookie has compared them with their other replicas.

    The old index is kept as `locations.BACKUP-TIME`; delete it once the bookie runs well. Exit code 4: the
    bookie is running; 7: a file is corrupt. In both cases, nothing was changed.
    """
    rows = run_locations_rebuild(local, directory, skip_damaged=skip_damaged)
    emit("IndexLocationsRebuild", rows, _LOCATIONS_COLUMNS)
    report_next_steps(rows, skip_damaged=skip_damaged)


def run_locations_rebuild(
    local: LocalBookie, directory: str | None = None, *, skip_damaged: bool = False
) -> list[Row]:
    """Rebuild the location indexes, and return a row for each directory."""
    from bkctl.offline.entry_logs import log_files
    from bkctl.offline.indexes import DbIndex
    from bkctl.offline.repair.locations_rebuild import LocationsRebuild, LocationsRebuilder
    from bkctl.storage.fs import OsFs

    directories = _directories(local, directory, journals_needed=False)
    chosen = _chosen(directories, directory)
    logs = {number: log_files([directories.ledgers[number]]) for number in chosen}
    total_bytes = sum(_size(found) for found in logs.values())

    def rebuild(number: int, stamp: str, progress: Callable[[int, int], None]) -> LocationsRebuild:
        index = DbIndex(directories.indexes[number], directories.ledgers[number])
        rebuilder = LocationsRebuilder(index, logs[number], OsFs(), progress, directories)
        return rebuilder.scan() if is_dry_run() else rebuilder.rebuild(stamp, skip_damaged=skip_damaged)

    def row(found: LocationsRebuild) -> Row:
        return {
            "entries": found.entries,
            "ledgers": found.ledgers,
            "entry_logs": found.logs,
            "log_bytes": found.log_bytes,
            "damaged_logs": len(found.damaged),
            "lost_entries": None if is_dry_run() or found.not_compared else found.lost,
            "limbo_ledgers": None if is_dry_run() else found.limbo_ledgers,
            "backup": None if found.backup is None else str(found.backup),
            "unknown_entries": found.unknown_entries,
            "not_compared": found.not_compared or None,
            "damages": [
                f"{log.path}: {log.error or (log.damages[0].detail if log.damages else log.state)}"
                for log in found.damaged
            ],
            "error": found.damage() or None,
        }

    with precondition():
        guesses = {number: _size(found) // _LOG_BYTES_PER_INDEX_BYTE for number, found in logs.items()}
        _check_free_space(directories, guesses, "locations")
    count, where = sum(map(len, logs.values())), count_of(len(chosen), "directory")
    plan = (
        f"rebuilds the locations of {where} from {count_of(count, 'entry log')}, {format_bytes(total_bytes)}"
    )
    plan += _SKIPS if skip_damaged else ""
    return _rebuilt(directories, chosen, rebuild, row, plan, total_bytes, "entries")


@app.command("ledgers")
@replace(_TRAITS, columns=lambda: _LEDGERS_COLUMNS)
def rebuild_ledgers(
    local: DirectoryOptions, directory: OneDirectory = None, skip_damaged: SkipDamaged = False
) -> None:
    """Rebuild the ledger index from entry logs and journals: `bkctl index rebuild ledgers -c FILE`.

    All ledgers are fenced, because the logs do not record which ones were, so their writers cannot continue
    on this bookie. Master keys come from the readable part of the old index. If that index is not completely
    readable, all ledgers are also put in limbo, and the bookie responds "unknown" for missing entries.

    The old index is kept as `ledgers.PREV-TIME`; delete it once the bookie runs well. Exit code 4: the bookie
    is running; 7: a file is corrupt. In both cases, nothing was changed.
    """
    rows = run_ledgers_rebuild(local, directory, skip_damaged=skip_damaged)
    emit("IndexLedgersRebuild", rows, _LEDGERS_COLUMNS)
    report_next_steps(rows, skip_damaged=skip_damaged)


def run_ledgers_rebuild(
    local: LocalBookie, directory: str | None = None, *, skip_damaged: bool = False
) -> list[Row]:
    """Rebuild the ledger indexes, and return a row for each directory."""
    from bkctl.offline.entry_logs import log_files
    from bkctl.offline.journals import journal_files
    from bkctl.offline.repair.ledgers_rebuild import LedgersRebuild, LedgersRebuilder
    from bkctl.storage.fs import OsFs

    directories = _directories(local, directory, journals_needed=True)
    chosen = _chosen(directories, directory)
    logs = {number: log_files([directories.ledgers[number]]) for number in chosen}
    journal = journal_files(directories.journals)
    journal_bytes = sum(file.size_bytes for file in journal)
    total_bytes = sum(_size(found) + journal_bytes for found in logs.values())

    def rebuild(number: int, stamp: str, progress: Callable[[int, int], None]) -> LedgersRebuild:
        rebuilder = LedgersRebuilder(
            directories.indexes[number], logs[number], journal, OsFs(), progress, number, directories
        )
        return rebuilder.scan() if is_dry_run() else rebuilder.rebuild(stamp, skip_damaged=skip_damaged)

    def row(found: LedgersRebuild) -> Row:
        if found.old_problem:
            note(f"{found.directory}: the old index cannot be read completely: {found.old_problem}")
        return {
            "ledgers": found.ledgers,
            "added": found.added,
            "with_key": found.with_key,
            "limbo_ledgers": found.limbo_ledgers,
            "files": found.files,
            "file_bytes": found.file_bytes,
            "damaged_files": len(found.damaged),
            "backup": None if found.backup is None else str(found.backup),
            "damages": [f"{path}: {detail}" for path, detail in found.damaged],
            "error": found.damage() or None,
        }

    with precondition():
        _check_free_space(directories, dict.fromkeys(chosen, _LEDGERS_BYTES), "ledgers")
    where = count_of(len(chosen), "directory")
    plan = f"rebuilds the ledgers of {where}, and fences all of them here, which stops their writers"
    plan += _SKIPS if skip_damaged else ""
    return _rebuilt(directories, chosen, rebuild, row, plan, total_bytes, "ledgers")


def _directories(local: LocalBookie, only: str | None, *, journals_needed: bool) -> "BookieDirectories":
    """Return all directories of the bookie, and check that its indexes are in RocksDB."""
    from bkctl.offline.indexes import IdxIndex
    from bkctl.offline.repair.index_volume import create_missing_currents
    from bkctl.offline.repair.preconditions import check_all_directories_given

    directories = local.directories(only_looking=is_dry_run())
    if not directories.ledgers:
        raise BadInputError("no ledger directories named; give -c FILE, or -l DIR")
    if journals_needed and not directories.journals:
        raise BadInputError("no journal directories named; add -j DIR: journals have ledgers, too")
    if not (is_dry_run() or global_options().read_only):
        _chosen(directories, only)  # an invalid --directory must not create anything
        directories = create_missing_currents(directories)
    check_all_directories_given(directories, journals=bool(directories.journals))
    for directory in directories.indexes:
        if next(IdxIndex(directory, ()).ledgers(), None) is not None:
            raise RefusedError(
                f"{directory} has .idx files of SortedLedgerStorage or InterleavedLedgerStorage; use "
                f"'{Command('index rebuild files')}' for them"
            )
    return directories


def _chosen(directories: "BookieDirectories", directory: str | None) -> list[int]:
    """Return the positions of the selected ledger directories."""
    if directory is None:
        return list(range(len(directories.ledgers)))
    path = Path(directory).resolve()
    found = [number for number, ledger in enumerate(directories.ledgers) if path in (ledger, ledger.parent)]
    if not found:
        known = ", ".join(str(ledger.parent) for ledger in directories.ledgers)
        raise BadInputError(f"--directory {directory} is none of the ledger directories: {known}")
    return found


def _check_free_space(directories: "BookieDirectories", guesses: dict[int, int], name: str) -> None:
    """Raise RefusedError if a disk lacks the space for the new indexes next to the old ones."""
    from bkctl.offline.repair.index_swap import check_free_space, required_space
    from bkctl.storage.fs import OsFs
    from bkctl.storage.mounts import measure_pools

    wanted_bytes: dict[int, int] = {}
    indexes = [directories.indexes[number] for number in guesses]
    pools = measure_pools((index for index in indexes if path_exists(index)), OsFs())
    for number, guess_bytes in guesses.items():
        current = directories.indexes[number] / name
        if current.parent not in pools:  # a dry run does not prepare a new index volume
            continue
        pool = pools[current.parent].number
        wanted_bytes[pool] = wanted_bytes.get(pool, 0) + required_space(current, guess_bytes)
        check_free_space(current, wanted_bytes[pool], OsFs())


def _rebuilt(
    directories: "BookieDirectories",
    chosen: list[int],
    rebuild: Callable[[int, str, Callable[[int, int], None]], Any],
    row: Callable[[Any], Row],
    plan: str,
    total_bytes: int,
    what: str,
) -> list[Row]:
    """Return a row for each directory. An error in one does not stop the others."""
    from bkctl.formats.directory_record import ServiceState
    from bkctl.offline.repair.index_swap import timestamp
    from bkctl.offline.repair.index_volume import admit_if_new
    from bkctl.offline.repair.preconditions import exclusive_access

    stamp = timestamp()
    rows: list[Row] = []

    def work() -> None:
        done_bytes = 0
        with counting_progress("reading" if is_dry_run() else "rebuilding", what, total_bytes) as counted:
            for number in chosen:
                start_bytes = done_bytes

                def progress(read_bytes: int, count: int, start_bytes: int = start_bytes) -> None:
                    nonlocal done_bytes
                    done_bytes = start_bytes + read_bytes
                    counted(done_bytes, count)

                place: dict[str, Any] = {"directory": str(directories.indexes[number])}
                try:
                    found = rebuild(number, stamp, progress)
                except TimeoutError:
                    raise
                except (OSError, CorruptDataError, BookieStartError) as error:
                    state = "damaged" if isinstance(error, CorruptDataError) else "failed"
                    rows.append(place | {"state": state, "error": str(error)})
                else:
                    rows.append(
                        place | {"state": "not changed" if is_dry_run() else "rebuilt"} | dict(row(found))
                    )

    if is_dry_run():
        check_offline_change(directories, allow_offline=True)
        work()
        return rows
    require_files_writable(directories)
    with exclusive_access(directories, databases=True, allow_offline=True):
        confirm_change(plan)
        for number in chosen:
            if directories.indexes[number] != directories.ledgers[number]:
                admit_if_new(directories.indexes[number])
        work()
    for number in {*chosen}.intersection(directories.record().numbers(ServiceState.OFFLINE)):
        note(
            f"{directories.ledgers[number].parent} is offline; start the bookie, and run "
            f"'{Command('disk online --keep-data')}'"
        )
    return rows


def report_next_steps(rows: list[Row], *, skip_damaged: bool = False) -> None:
    """Print what to do next. Raises the CorruptDataError or OSError of a directory."""
    for row in rows:
        if row["state"] == "rebuilt" and row["backup"]:
            note(f"the old index is {row['backup']}; delete it once the bookie runs well")
        if row.get("not_compared"):
            note(f"{row['directory']}: the old index cannot be compared: {row['not_compared']}")
        if row.get("unknown_entries"):
            note(
                f"{row['directory']}: {count_of(row['unknown_entries'], 'entry belongs', 'entries belong')} "
                "to ledgers that the bookie does not have: they were deleted, or "
                f"'{Command('index rebuild ledgers')}' brings them back"
            )
        if row.get("limbo_ledgers"):
            will = "would be" if is_dry_run() else ("is" if row["limbo_ledgers"] == 1 else "are")
            note(
                f"{row['directory']}: {count_of(row['limbo_ledgers'], 'ledger')} {will} in limbo: the "
                "bookie responds 'unknown' for their missing entries, and an Apache bookie cannot start here"
            )
    would_refuse = is_dry_run() and not skip_damaged
    wrong = [row for row in rows if row["state"] in ("damaged", "failed") or (would_refuse and row["error"])]
    if wrong and wrong[0]["state"] == "failed":
        raise OSError(wrong[0]["error"])
    if wrong:
        raise CorruptDataError(wrong[0]["error"])


def _size(logs: "list[LogFile]") -> int:
    return sum(log.size_bytes for log in logs)
