"""`bkctl index rebuild files`: rebuilds the `.idx` files of ledgers from the entry logs."""

from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Annotated

import typer

from bkctl.cli.arguments import LedgerArguments, parse_ledger_ids, read_password
from bkctl.cli.commands.index.convert import page_size
from bkctl.cli.confirm import confirm_change, note
from bkctl.cli.dry_run import check_offline_change, require_files_writable
from bkctl.cli.options import is_dry_run
from bkctl.cli.progress import counting_progress
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.shared.bookie_options import LocalBookie, StorageOptions
from bkctl.cli.shared.id_lists import report_empty_list
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, RefusedError
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import is_directory
from bkctl.runtime.text import count_of

_COLUMNS = [
    Column("ledger_id"),
    Column("state"),
    Column("entries"),
    Column("first_entry_id"),
    Column("last_entry_id"),
    Column("path"),
    Column("backup"),
]


@Traits(
    changes=True,
    prompts=True,
    cluster=False,
    dry_run="Only show which entries the logs contain.",
    columns=lambda: _COLUMNS,
    timeout=True,
)
def files(
    ledger: LedgerArguments,
    local: StorageOptions,
    password_file: Annotated[
        Path | None,
        typer.Option(
            "--password-file",
            metavar="FILE",
            help="File with the ledgers' password; a trailing newline is ignored. Default:"
            " BKCTL_LEDGER_PASSWORD.",
        ),
    ] = None,
) -> None:
    """Rebuild the `.idx` files of ledgers from the entry logs.

    `bkctl index rebuild files 42 -c bk_server.conf --password-file pw`

    Apache bookies with `SortedLedgerStorage` or `InterleavedLedgerStorage` use these files. The ledgers are
    fenced, because the logs do not record which ones were. The master key comes from the password, or from
    the old file if that is readable. The old file is kept as `2a.idx.BACKUP-TIME`. Exit code 4: the bookie is
    running; 7: a log is corrupt or missing. In both cases, nothing was changed.
    """
    ledger_ids = parse_ledger_ids(ledger)
    if not ledger_ids:
        report_empty_list("IndexFileRebuild")
        return
    password = read_password(password_file)
    show(run_files_rebuild(ledger_ids, password, local, dry_run=is_dry_run()))


def show(rows: list[Row]) -> None:
    emit("IndexFileRebuild", rows, _COLUMNS)


def run_files_rebuild(
    ledger_ids: Sequence[int], password: bytes | None, local: LocalBookie, *, dry_run: bool
) -> list[Row]:
    """Rebuild the files, and return a row for each ledger."""
    from bkctl.formats.entry import master_key
    from bkctl.offline.repair import index_files_rebuild
    from bkctl.offline.repair.index_swap import timestamp
    from bkctl.offline.repair.preconditions import check_all_directories_given, exclusive_access
    from bkctl.storage.fs import OsFs
    from bkctl.storage.index import LEDGERS_NAME

    directories = local.directories(only_looking=dry_run)
    if not directories.ledgers:
        raise BadInputError("no ledger directories named; give -c FILE, or -l DIR")
    check_all_directories_given(directories, journals=False)
    if any(is_directory(index / LEDGERS_NAME) for index in directories.indexes):
        raise RefusedError(
            f"this bookie has its index in RocksDB; use '{Command('index rebuild locations')}' instead"
        )
    check_offline_change(directories)
    if not dry_run:
        require_files_writable(directories)
    state = "not changed"
    with nullcontext() if dry_run else exclusive_access(directories, databases=False):
        with counting_progress("reading", "entries") as counted:
            found = index_files_rebuild.find(directories, ledger_ids, lambda count: counted(count, count))
        if not dry_run and any(each.entry_ids for each in found):
            confirm_change(
                f"rebuilds the index files of {count_of(len(found), 'ledger')}, and fences them here,"
                " which stops their writers"
            )
            index_files_rebuild.rebuild(
                found,
                None if password is None else master_key(password),
                timestamp(),
                OsFs(),
                page_size(local.conf),
            )
            state = "rebuilt"
    for each in found:
        if each.backup is not None:
            note(f"the old file is {each.backup}; delete it once the bookie runs well")
    return [
        {
            "ledger_id": each.ledger_id,
            "state": state if each.entry_ids else "no entries found",
            "entries": each.count,
            "first_entry_id": min(each.entry_ids, default=None),
            "last_entry_id": max(each.entry_ids, default=None),
            "path": str(each.old),
            "backup": None if each.backup is None else str(each.backup),
        }
        for each in found
    ]
