"""`bkctl index convert`: converts a bookie's index to the format of another ledger storage."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.confirm import confirm_change, note
from bkctl.cli.dry_run import check_offline_change, precondition, require_files_writable
from bkctl.cli.options import is_dry_run
from bkctl.cli.progress import counting_progress
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.shared.bookie_options import DirectoryOptions, LocalBookie
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, RefusedError
from bkctl.runtime.text import count_of, format_bytes

if TYPE_CHECKING:
    from bkctl.offline.directories import BookieDirectories
    from bkctl.offline.repair.storage_conversion import ConversionPlan

_STORAGES = {
    "db": ("db", "org.apache.bookkeeper.bookie.storage.ldb.DbLedgerStorage"),
    "interleaved": ("idx", "org.apache.bookkeeper.bookie.InterleavedLedgerStorage"),
    "sorted": ("idx", "org.apache.bookkeeper.bookie.SortedLedgerStorage"),
}
"""Maps each value of --to to the kind of index and to Apache BookKeeper's ledgerStorageClass."""

_COLUMNS = [
    Column("directory"),
    Column("state"),
    Column("from"),
    Column("to"),
    Column("ledgers"),
    Column("fenced"),
    Column("entries"),
    Column("copied_bytes", text=format_bytes),
    Column("backup"),
]


@Traits(
    changes=True,
    prompts=True,
    cluster=False,
    dry_run="Only count what would be converted, and report obstacles.",
    columns=lambda: _COLUMNS,
    timeout=True,
)
def convert(
    to: Annotated[
        str, typer.Option("--to", metavar="db|interleaved|sorted", help="The target ledger storage.")
    ],
    local: DirectoryOptions,
) -> None:
    """Convert the index of a stopped bookie for another ledger storage.

    `bkctl index convert --to db -c bk_server.conf`

    bkctl uses the index of `DbLedgerStorage` (db). Apache BookKeeper's default, `SortedLedgerStorage`, uses
    `.idx` files, as does `InterleavedLedgerStorage`. Entry logs and journals keep their format.

    The old index is kept as `index.BACKUP-TIME`; delete it once the bookie runs well. If the command is
    interrupted, no bookie starts on the partial index; run the command again. Exit code 4: the bookie is
    running; 7: a file is corrupt. In both cases, nothing was changed.
    """
    emit("IndexConversion", run_conversion(to, local), _COLUMNS)


def run_conversion(to: str, local: LocalBookie) -> list[Row]:
    """Convert the index, and return a row for each directory."""
    from bkctl.offline.repair.preconditions import exclusive_access
    from bkctl.offline.repair.staged_change import interrupted
    from bkctl.offline.repair.storage_conversion import finish_interrupted, plan
    from bkctl.storage.fs import OsFs

    if to not in _STORAGES:
        raise BadInputError(f"cannot convert to '{to}'; write db, interleaved or sorted")
    directories = local.directories(only_looking=is_dry_run())
    if not directories.ledgers or not directories.journals:
        raise BadInputError("name the bookie's directories with -c FILE, or with -j DIR and -l DIR")
    if is_dry_run() and interrupted(directories.ledgers):
        raise RefusedError("a conversion was interrupted; run the command without --dry-run to finish it")
    page_bytes = page_size(local.conf)
    if is_dry_run():
        check_offline_change(directories)
        with counting_progress("counting", "entries") as counted:
            planned = plan(directories, OsFs(), lambda count: counted(count, count))
        with precondition():
            _require_convertible(planned, to)
        return _rows(directories, planned, to, "not changed", [])
    require_files_writable(directories)
    with exclusive_access(directories, databases=True):
        backups = finish_interrupted(directories, OsFs())
        for backup in backups:
            note(f"finished a conversion that was interrupted; the old index is {backup}")
        return _convert(directories, to, page_bytes)


def _convert(directories: "BookieDirectories", to: str, page_bytes: int) -> list[Row]:
    from bkctl.offline.repair.index_swap import timestamp
    from bkctl.offline.repair.storage_conversion import convert_storage, plan
    from bkctl.storage.fs import OsFs

    with counting_progress("counting", "entries") as counted:
        planned = plan(directories, OsFs(), lambda count: counted(count, count))
    _require_convertible(planned, to)
    if planned.kind == _STORAGES[to][0]:
        note(f"the index has this format already; an Apache bookie reads it with {_setting(to)}")
        return _rows(directories, planned, to, "not changed", [])
    ledgers = sum(each.ledgers for each in planned.converted)
    entries = sum(each.entries for each in planned.converted)
    storage = _STORAGES[to][1].rpartition(".")[2]
    copied_bytes = sum(planned.copied_bytes)
    copies = f", and copies {format_bytes(copied_bytes)} to other directories" if copied_bytes else ""
    confirm_change(
        f"converts the index of {count_of(ledgers, 'ledger')} with {count_of(entries, 'entry')} for "
        f"{storage}{copies}"
    )
    with counting_progress("converting", "entries", entries) as counted:
        backups = convert_storage(
            directories,
            planned,
            timestamp(),
            OsFs(),
            lambda count: counted(count, count),
            page_bytes=page_bytes,
        )
    if planned.journaled:
        note(f"the journal has {count_of(planned.journaled, 'more record')} for the next start to replay")
    for backup in backups:
        note(f"the old index is {backup}; delete it once the bookie runs well")
    note(f"an Apache bookie reads the new one with {_setting(to)}")
    return _rows(directories, planned, to, "converted", backups)


def _require_convertible(planned: "ConversionPlan", to: str) -> None:
    if planned.kind == "both" and to != "db":
        raise RefusedError("two storages have written here; join their indexes first, with --to db")


def _setting(to: str) -> str:
    return f"ledgerStorageClass={_STORAGES[to][1]}"


def page_size(conf: Path | None) -> int:
    """Read `pageSize`, which only Apache bookies use. Raises BadInputError if it is invalid."""
    from bkctl.config.file import read
    from bkctl.offline.repair.index_conversion import PAGE_BYTES

    text, where = read(conf).text("pageSize") if conf is not None else ("", "")
    if not text:
        return PAGE_BYTES
    if not text.isdecimal() or not int(text) or int(text) % 8:
        raise BadInputError(f"{where}: pageSize {text}: want a multiple of 8")
    return int(text)


def _rows(
    directories: "BookieDirectories", planned: "ConversionPlan", to: str, state: str, backups: list[Path]
) -> list[Row]:
    return [
        {
            "directory": str(index),
            "state": state,
            "from": planned.kind,
            "to": _STORAGES[to][0],
            "ledgers": found.ledgers,
            "fenced": found.fenced,
            "entries": found.entries,
            "copied_bytes": copied_bytes,
            "backup": next((str(backup) for backup in backups if backup.parent == index), None),
        }
        for index, found, copied_bytes in zip(
            directories.indexes, planned.converted, planned.copied_bytes, strict=True
        )
    ]
