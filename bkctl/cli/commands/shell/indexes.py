"""Implements the shell commands that convert, rebuild and check a stopped bookie's indexes.

Like upstream's, they do not ask for confirmation.

Source: upstream ConvertToDBStorageCommand, ConvertToInterleavedStorageCommand,
RebuildDBLedgerLocationsIndexCommand, RebuildDBLedgersIndexCommand, LedgersIndexCheckOp,
LocalConsistencyCheckCommand, InterleavedStorageRegenerateIndexOp (4.17).
"""

import base64
import binascii
import time
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.commands.index import app as index_app
from bkctl.cli.commands.index import convert, rebuild, rebuild_files
from bkctl.cli.commands.shell.file_lookup import configured_conf, configured_directories
from bkctl.cli.commands.shell.settings import exit_one_on_failure, shell_settings, uses_bkctl_output
from bkctl.cli.commands.shell.text import print_lines
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, CorruptDataError

if TYPE_CHECKING:
    from bkctl.formats.index import LedgerData
    from bkctl.offline.indexes import DbIndex


@Traits(changes=True, prompts=True)
def convert_to_db_storage() -> None:
    """Convert the index of a stopped bookie to that of DbLedgerStorage.

    `bkctl shell -conf bk_server.conf convert-to-db-storage`
    """
    _convert("db", "=== Converting to DbLedgerStorage ===", "---- Done Converting ----")


@Traits(changes=True, prompts=True)
def convert_to_interleaved_storage() -> None:
    """Convert the index of a stopped bookie to that of InterleavedLedgerStorage.

    `bkctl shell -conf bk_server.conf convert-to-interleaved-storage`
    """
    _convert("interleaved", "=== Converting DbLedgerStorage ===", "---- Done Converting {} ledgers ----")


def _convert(to: str, first: str, last: str) -> None:
    local = LocalBookie(configured_conf())
    global_options().yes = True
    if uses_bkctl_output():
        convert.convert(to, local)
        return
    print_lines([first])
    rows = convert.run_conversion(to, local)
    print_lines([last.format(sum(row["ledgers"] for row in rows))])


@Traits(changes=True, prompts=True)
def rebuild_db_ledger_locations_index() -> None:
    """Rebuild the location index from the entry logs.

    `bkctl shell -conf bk_server.conf rebuild-db-ledger-locations-index`
    """
    local = LocalBookie(configured_conf())
    global_options().yes = True
    if uses_bkctl_output():
        rebuild.locations(local)
        return
    print_lines(["=== Rebuilding DBStorage locations index ==="])
    rebuild.report_next_steps(rebuild.run_locations_rebuild(local))
    print_lines(["-- Done rebuilding DBStorage locations index --"])


@Traits(changes=True, prompts=True)
def rebuild_db_ledgers_index() -> None:
    """Rebuild the ledger index, and fence all ledgers.

    `bkctl shell -conf bk_server.conf rebuild-db-ledgers-index`

    With -v it lists them.
    """
    local = LocalBookie(configured_conf())
    global_options().yes = True
    if uses_bkctl_output():
        rebuild.rebuild_ledgers(local)
        return
    print_lines(["=== Rebuilding DBStorage ledgers index ==="])
    try:
        rebuild.report_next_steps(rebuild.run_ledgers_rebuild(local))
    except CorruptDataError, OSError:
        print_lines(["-- Aborted rebuilding DBStorage ledgers index --"])
        raise
    if global_options().verbose:
        settings = shell_settings()
        for index in _databases():
            print_lines(
                f"Found ledger {settings.ledger_id_text(i)}" for i, _ in index.ledgers() if i is not None
            )
    print_lines(["-- Done rebuilding DBStorage ledgers index --"])


def check_db_ledgers_index() -> None:
    """Check that the ledger index is readable.

    `bkctl shell -conf bk_server.conf check-db-ledgers-index`

    With -v it shows each ledger.
    """
    if uses_bkctl_output():
        index_app.verify(LocalBookie(configured_conf()), only="ledgers")
        return
    print_lines(["=== Checking DBStorage ledgers index by running a read scan ==="])
    try:
        for index in _databases():
            for count, (ledger_id, data) in enumerate(index.ledgers(), 1):
                if isinstance(data, Exception):
                    raise data
                if global_options().verbose:
                    print_lines([f"Scanned: {count}, {_ledger_text(ledger_id, data)}"])
    except CorruptDataError, OSError:
        print_lines(["-- Aborted checking DBStorage ledgers index --"])
        raise
    print_lines(["-- Done checking DBStorage ledgers index --"])


def _databases() -> "list[DbIndex]":
    from bkctl.offline.indexes import DbIndex

    directories = configured_directories()
    return [DbIndex(*pair) for pair in zip(directories.indexes, directories.ledgers, strict=True)]


def _ledger_text(ledger_id: int | None, data: "LedgerData") -> str:
    lac = "-" if data.explicit_lac is None else data.explicit_lac.hex()
    return (
        f"ledger: {ledger_id}, exists: true, isFenced: {str(data.fenced).lower()},"
        f" masterKey: {base64.b64encode(data.master_key).decode()}, explicitLAC: {lac}"
    )


def localconsistencycheck() -> None:
    """Check that every location in the index leads to its entry.

    `bkctl shell -conf bk_server.conf localconsistencycheck`
    """
    from bkctl.offline.check.index import IndexCheck
    from bkctl.offline.indexes import find_indexes
    from bkctl.storage.fs import OsFs

    if uses_bkctl_output():
        index_app.verify(LocalBookie(configured_conf()))
        return
    print_lines(["=== Performing local consistency check ==="])
    directories = configured_directories()
    found = find_indexes(directories)
    check = IndexCheck(OsFs(), None, bool(directories.users()), lambda _count: None)
    wrong = [*check.ledgers(found, directory_count=0)]
    for index in found:
        wrong += check.locations(index)
    if not wrong:
        print_lines(["=== Check passed ==="])
        return
    print_lines(["=== Check returned errors: ==="])
    print_lines(f"Ledger {each.ledger_id}, entry {each.entry_id}: {each.detail}" for each in wrong)
    with exit_one_on_failure(typer.Exit):
        raise typer.Exit(ExitCode.INTEGRITY)


@Traits(changes=True, prompts=True)
def regenerate_interleaved_storage_index_file(
    ledgers: Annotated[
        str, typer.Option("-l", "--ledgerIds", metavar="LEDGER[,LEDGER]", help="The ledgers.")
    ],
    dry_run: Annotated[bool, typer.Option("-dryRun", help="Only read the entry logs.")] = False,
    password: Annotated[
        str | None, typer.Option("-password", metavar="PASSWORD", help="The ledgers' password.")
    ] = None,
    base64_password: Annotated[
        str | None, typer.Option("-b64password", metavar="BASE64", help="The password in base64.")
    ] = None,
) -> None:
    """Rebuild the .idx files of ledgers from the entry logs.

    `bkctl shell regenerate-interleaved-storage-index-file -l 42`
    """
    from bkctl.offline.entry_logs import log_files

    local, settings = LocalBookie(configured_conf()), shell_settings()
    ledger_ids = [settings.parse_ledger_id(text) for text in ledgers.split(",")]
    secret = None if password is None else password.encode()
    if secret is None and base64_password is not None:
        try:
            secret = base64.b64decode(base64_password, validate=True)
        except binascii.Error as error:
            raise BadInputError(f"-b64password is not base64: {error}") from error
    global_options().yes = True
    if uses_bkctl_output():
        rebuild_files.show(rebuild_files.run_files_rebuild(ledger_ids, secret, local, dry_run=dry_run))
        return
    named = f"[{', '.join(map(settings.ledger_id_text, ledger_ids))}]"
    began = time.monotonic()
    logs = [log.log_id for log in log_files(configured_directories().ledgers)]
    print_lines([f"=== Rebuilding index file for {named} ===", "Starting index rebuilding"])
    print_lines([f"Scanning {len(logs)} entry logs"])
    rows = rebuild_files.run_files_rebuild(ledger_ids, secret, local, dry_run=dry_run)
    for done, log_id in enumerate(logs, 1):
        print_lines(
            [f"Scanning {log_id}", f"Completed scanning of log {log_id:x}.log -- {done} / {len(logs)}"]
        )
    print_lines(["Rebuilding indices done"])
    for row in rows:
        found = f"Found {row['entries']} entries, from {row['first_entry_id']} to {row['last_entry_id']}"
        print_lines([f" {row['ledger_id']} - {found if row['entries'] else 'No entries found'}"])
    took = time.strftime("%H:%M:%S", time.gmtime(passed := time.monotonic() - began))
    print_lines([f"Total time: {took}.{int(passed * 1000) % 1000:03d}"])
    print_lines([f"-- Done rebuilding index file for {named} --"])


COMMANDS = {
    "convert-to-db-storage": convert_to_db_storage,
    "convert-to-interleaved-storage": convert_to_interleaved_storage,
    "rebuild-db-ledger-locations-index": rebuild_db_ledger_locations_index,
    "rebuild-db-ledgers-index": rebuild_db_ledgers_index,
    "check-db-ledgers-index": check_db_ledgers_index,
    "localconsistencycheck": localconsistencycheck,
    "regenerate-interleaved-storage-index-file": regenerate_interleaved_storage_index_file,
}
