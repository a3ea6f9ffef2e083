"""`bkctl index`: inspects and verifies the indexes of a local bookie."""

import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.app import CommandGroup
from bkctl.cli.arguments import LedgerArgument, parse_ledger_id, parse_ledger_range
from bkctl.cli.commands.index import rebuild
from bkctl.cli.confirm import note
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options
from bkctl.cli.progress import counting_progress
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.shared.bookie_options import LocalBookie, StorageOptions
from bkctl.cli.shared.offline_files import LedgerOption
from bkctl.cli.traits import Ignored, Traits
from bkctl.errors import BadInputError, CorruptDataError, NotFoundError
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import path_exists
from bkctl.runtime.text import count_of, format_bytes

if TYPE_CHECKING:
    from bkctl.offline.check.index import IndexCheck, IndexFinding
    from bkctl.offline.directories import BookieDirectories
    from bkctl.offline.indexes import Index

app = CommandGroup("Inspect, verify, convert or rebuild a bookie's indexes.")

_LEDGER_COLUMNS = [
    Column("ledger_id"),
    Column("directory"),
    Column("kind"),
    Column("exists"),
    Column("fenced"),
    Column("limbo"),
    Column("last_entry_id"),
    Column("explicit_lac"),
    Column("has_master_key"),
    Column("master_key", wide=True),
]
_ENTRY_COLUMNS = [
    Column("entry_id"),
    Column("log_id"),
    Column("position"),
    Column("directory", wide=True),
    Column("kind", wide=True),
]
_STATS_COLUMNS = [
    Column("directory"),
    Column("kind"),
    Column("ledgers"),
    Column("fenced"),
    Column("entries"),
    Column("entry_logs"),
    Column("size_bytes", text=format_bytes),
    Column("ledger_id_min"),
    Column("ledger_id_max"),
]
_FINDING_COLUMNS = [
    Column("problem"),
    Column("directory"),
    Column("ledger_id"),
    Column("entry_id"),
    Column("log_id"),
    Column("position"),
    Column("detail"),
]


@app.command("show")
@Traits(cluster=False, ignores=[Ignored("--master-key", beside="--entries")])
def show(
    ledger: LedgerArgument,
    local: StorageOptions,
    entries: Annotated[
        str | None,
        typer.Option("--entries", metavar="A-B", help="List the locations of these entries; 0- lists all."),
    ] = None,
    master_key: Annotated[
        bool, typer.Option("--master-key", help="Show the master key in hexadecimal.")
    ] = False,
) -> None:
    """Show the index records of a ledger.

    `bkctl index show 42 -c bk_server.conf`
    `bkctl index show 42 -c bk_server.conf --entries 0-9`

    There is one row for each directory that has the ledger.

    With `--entries`, there is one row for each entry, with its entry log and position. This corresponds to
    the `ledger` command of Apache BookKeeper's shell.
    """
    ledger_id = parse_ledger_id(ledger)
    wanted = None if entries is None else parse_ledger_range(f"{ledger_id}:{entries}")
    _, found = _found(local)
    rows = [row for index in found if (row := _ledger_row(index, ledger_id, master_key)) is not None]
    if not rows:
        raise NotFoundError(
            f"no directory of this bookie has ledger {ledger_id}; see '{Command('index stats')}'"
        )
    if wanted is None:
        emit("IndexLedger", rows, _LEDGER_COLUMNS)
        return
    emit("IndexEntryList", _entry_rows(found, ledger_id, wanted.first, wanted.last), _ENTRY_COLUMNS)


@app.command("stats")
@Traits(cluster=False, timeout=True)
def stats(local: StorageOptions) -> None:
    """Count the ledgers, entries and entry logs of each directory.

    `bkctl index stats -c bk_server.conf`
    """
    _, found = _found(local)
    with counting_progress("counting", "entries") as counted:
        rows = [_stats_row(index, lambda count: counted(count, count)) for index in found]
    emit("IndexStats", rows, _STATS_COLUMNS)


@app.command("verify")
@Traits(cluster=False, timeout=True)
def verify(
    local: StorageOptions,
    ledger: LedgerOption = None,
    only: Annotated[
        str | None,
        typer.Option(
            "--only", metavar="ledgers|locations", help="Check only the ledgers' states, or only the entries."
        ),
    ] = None,
) -> None:
    """Check that ledgers can be read, and that every location points to its entry.

    `bkctl index verify -c bk_server.conf -o json`

    There is one row for each fault.

    The command reads the sizes and ids of entries, not their payloads. Exit code 7: a fault was found; else
    9: a check was not possible.
    """
    from bkctl.offline.check.index import IndexCheck
    from bkctl.storage.fs import OsFs

    if only not in (None, "ledgers", "locations"):
        raise BadInputError(f"cannot check only '{only}'; write ledgers or locations")
    ledger_id = None if ledger is None else parse_ledger_id(ledger)
    directories, found = _found(local)
    if ledger_id is not None and not any(_ledger_row(index, ledger_id, False) for index in found):
        raise NotFoundError(
            f"no directory of this bookie has ledger {ledger_id}; see '{Command('index stats')}'"
        )
    with counting_progress("checking", "entries") as counted:
        check = IndexCheck(OsFs(), ledger_id, bool(directories.users()), lambda count: counted(count, count))
        start = time.monotonic()
        count = 0

        def rows() -> Iterator[Row]:
            nonlocal count
            for finding in _findings(check, directories, found, only):
                count += 1
                yield _finding_row(finding)

        emit("IndexFindingList", rows(), _FINDING_COLUMNS, empty="")
    _summary(check, directories, found, count, time.monotonic() - start)
    if count:
        raise typer.Exit(ExitCode.INTEGRITY)
    if check.unchecked:
        raise typer.Exit(ExitCode.PARTIAL)


def _found(local: LocalBookie) -> "tuple[BookieDirectories, list[Index]]":
    from bkctl.offline.indexes import find_indexes

    directories = local.directories()
    if not directories.ledgers:
        raise BadInputError("no ledger directories named; give -c FILE, or -l DIR")
    found = find_indexes(directories)
    kinds: dict[Any, set[str]] = {}
    for index in found:
        kinds.setdefault(index.directory, set()).add(index.kind)
    for directory, both in kinds.items():
        if len(both) > 1:
            note(f"{directory} has RocksDB and .idx files; the bookie uses those of its ledgerStorageClass")
    for directory in directories.indexes:
        if directory not in kinds:
            note(f"{directory} has no index: nothing was stored there yet")
    return directories, found


def _ledger_row(index: "Index", ledger_id: int, with_key: bool) -> Row | None:
    data = index.ledger(ledger_id)
    with index.locations() as locations:
        last_entry_id = locations.last_entry_id(ledger_id)
    if data is None and last_entry_id < 0:
        return None
    row: dict[str, Any] = {
        "ledger_id": ledger_id,
        "directory": str(index.directory),
        "kind": index.kind,
        "exists": data is not None,
        "fenced": None if data is None else data.fenced,
        "limbo": None if data is None else bool(data.limbo),
        "last_entry_id": last_entry_id,
        "explicit_lac": None if data is None else _explicit_lac(data.explicit_lac),
        "has_master_key": bool(data is not None and data.master_key),
    }
    if with_key:
        row["master_key"] = None if data is None else data.master_key.hex()
    return row


def _explicit_lac(packet: bytes | None) -> int | None:
    """Return the LAC in an explicit LAC packet (ledger id i64, LAC i64, digest)."""
    return int.from_bytes(packet[8:16], "big", signed=True) if packet and len(packet) >= 16 else None


def _entry_rows(found: "list[Index]", ledger_id: int, first: int, last: int | None) -> Iterator[Row]:
    from bkctl.offline.indexes import entry_of

    for index in found:
        place = {"directory": str(index.directory), "kind": index.kind}
        with index.locations() as locations:
            for batch in locations.records(ledger_id, first, last):
                for _, entry_id, location in map(entry_of, batch):
                    # Decoded here, because the format's function rejects invalid locations.
                    at = {"log_id": location >> 32, "position": location & 0xFFFF_FFFF}
                    yield {"ledger_id": ledger_id, "entry_id": entry_id} | at | place


def _stats_row(index: "Index", counted: Callable[[int], None]) -> Row:
    ledger_ids: list[int] = []
    ledger_count = fenced = 0
    for ledger_id, data in index.ledgers():
        if isinstance(data, Exception):
            raise data
        assert ledger_id is not None
        ledger_count += 1
        fenced += data.fenced
        ledger_ids = [min([*ledger_ids, ledger_id]), max([*ledger_ids, ledger_id])]
    entries = 0
    logs: set[bytes] = set()
    with index.locations() as locations:
        for batch in locations.records():
            entries += len(batch)
            logs.update({record[:4] for record in batch})
            counted(entries)
    return {
        "directory": str(index.directory),
        "kind": index.kind,
        "ledgers": ledger_count,
        "fenced": fenced,
        "entries": entries,
        "entry_logs": len(logs),
        "size_bytes": index.size_bytes(),
        "ledger_id_min": ledger_ids[0] if ledger_ids else None,
        "ledger_id_max": ledger_ids[-1] if ledger_ids else None,
    }


def _findings(
    check: "IndexCheck", directories: "BookieDirectories", found: "list[Index]", only: str | None
) -> "Iterator[IndexFinding]":
    if only != "locations":
        yield from check.ledgers(found, directory_count=_directory_count(directories))
    if only != "ledgers":
        for index in found:
            yield from check.locations(index)


def _directory_count(directories: "BookieDirectories") -> int:
    """Return the number of ledger directories if they match the bookie's cookie, and 0 otherwise."""
    from bkctl.formats.cookie import split_directories
    from bkctl.offline.cookies import read_version

    try:
        cookie, _ = read_version(directories.ledgers[0])
        known = split_directories(cookie.ledger_dirs)
    except (OSError, NotFoundError, CorruptDataError) as error:
        note(f"not checked: whether ledgers are in the right directory: {error}")
        return 0
    given = [directory.parent for directory in directories.ledgers]
    if len(known) > 1 and [Path(name).resolve() for name in known] != given:
        note(f"not checked: whether ledgers are in the right directory; the cookie has {', '.join(known)}")
        return 0
    return len(known)


def _finding_row(finding: "IndexFinding") -> Row:
    return {
        "problem": finding.problem,
        "directory": str(finding.directory),
        "ledger_id": finding.ledger_id,
        "entry_id": finding.entry_id,
        "log_id": finding.log_id,
        "position": finding.position,
        "detail": finding.detail,
    }


def _summary(
    check: "IndexCheck", directories: "BookieDirectories", found: "list[Index]", count: int, passed_s: float
) -> None:
    for line in check.unchecked:
        note(f"not checked: {line}")
    for directory in directories.ledgers:
        if path_exists(directory / "DIRTY") and not check.in_use:
            note(f"{directory} was not closed cleanly: entries that only the journal has are not checked")
    limit = global_options().limit
    if limit is not None and count >= limit:
        note(f"stopped after --limit {limit}: the rest was not checked")
    rate = f", {check.entry_count / max(passed_s, 0.001):,.0f}/s" if check.entry_count else ""
    note(
        f"{f'{count} wrong' if count else 'nothing wrong'}: {count_of(check.ledger_count, 'ledger')}, "
        f"{count_of(check.entry_count, 'entry')}, {count_of(len(found), 'index', 'indexes')}{rate}"
    )


app.commands_of("bkctl.cli.commands.index.convert", "convert")
app.commands_of("bkctl.cli.commands.index.compact", "compact")
app.add_group("rebuild", rebuild.app)  # last, so that the help shows it last
