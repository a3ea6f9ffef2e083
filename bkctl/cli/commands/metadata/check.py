"""`bkctl metadata diff` and `verify`: compare and validate a metadata store or its backup."""

import sys
from pathlib import Path
from typing import Annotated, Any

import typer

from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_store, metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.operation_events import show_events
from bkctl.cli.options import global_options
from bkctl.cli.render import Column, RowWriter
from bkctl.cli.shared.node_rows import decode_node_or_error
from bkctl.cli.standard_input import InputFile
from bkctl.cli.traits import CLUSTER_OPTIONS, Ignored, Traits
from bkctl.formats.metadata_backup import Head
from bkctl.operations.metadata.backup import BackupSource, read_live_backup
from bkctl.operations.metadata.backup_file import open_backup
from bkctl.runtime.text import count_of

_DIFF_COLUMNS = [
    Column("kind"),
    Column("name"),
    Column("change"),
    Column("path", wide=True),
    Column("before", wide=True),
    Column("after", wide=True),
]
_PROBLEM_COLUMNS = [Column("kind"), Column("name"), Column("problem"), Column("path", wide=True)]


@Traits(ignores=[Ignored(*CLUSTER_OPTIONS, beside="LATER")])
def diff(
    before: Annotated[Path, typer.Argument(click_type=InputFile(), metavar="BACKUP", help="A backup file.")],
    after: Annotated[
        Path | None,
        typer.Argument(
            click_type=InputFile(), metavar="[LATER]", help="A later backup. Default: the current cluster."
        ),
    ] = None,
) -> None:
    """Show what changed since a backup.

    `bkctl metadata diff monday.gz`
    `bkctl metadata diff monday.gz tuesday.gz --filter kind=cookie -o wide`

    `change` is added, changed or deleted. Exit code 10: there are differences.
    """
    if run(_diff("" if after else metadata_uri(), before, after)):
        raise typer.Exit(ExitCode.UNHEALTHY)


@Traits(ignores=[Ignored(*CLUSTER_OPTIONS, beside="BACKUP")])
def verify(
    file: Annotated[
        Path | None,
        typer.Argument(
            click_type=InputFile(), metavar="[BACKUP]", help="A backup file. Default: the cluster."
        ),
    ] = None,
) -> None:
    """Validate all metadata of the cluster or of a backup.

    `bkctl metadata verify`
    `bkctl metadata verify monday.gz`

    A backup must be complete and match its checksum. Ledgers, cookies, under-replication markers and streams
    must be valid, the ledger of each stream segment must exist, and the ledger hierarchy must contain only
    ledgers.

    Exit code 7: problems were found; the output lists them.
    """
    if run(_verify("" if file else metadata_uri(), file)):
        raise typer.Exit(ExitCode.INTEGRITY)


async def _diff(uri: str, before: Path, after: Path | None) -> int:
    saved = open_backup(before)
    if after is not None:
        return await _write_differences(saved.head, saved, open_backup(after))
    async with metadata_store(uri) as store:
        now = await read_live_backup(store.tree, store.uri, store.layout.manager)
        return await _write_differences(now.head, saved, now)


async def _write_differences(head: Head, before: BackupSource, after: BackupSource) -> int:
    """Print the differences with the paths of the cluster that `head` describes, and return their number."""
    from bkctl.operations.metadata.diff import find_differences

    writer = RowWriter(
        "MetadataDifferenceList", _DIFF_COLUMNS, global_options(), stream=sys.stdout, empty="no differences"
    )
    count = 0
    with show_events() as events:
        async for found in find_differences(head, before, after, events):
            count += 1
            subject = found.subject
            row: dict[str, Any] = {"kind": subject.kind, "name": subject.name}
            row |= {"change": found.change, "path": found.path}
            for key, data in (("before", found.before), ("after", found.after)):
                row[key] = None if data is None else decode_node_or_error(subject, data)
            writer.write([row])
    writer.end()
    return count


async def _verify(uri: str, file: Path | None) -> int:
    if file is not None:
        return await _write_problems(open_backup(file))
    async with metadata_store(uri) as store:
        return await _write_problems(await read_live_backup(store.tree, store.uri, store.layout.manager))


async def _write_problems(backup: BackupSource) -> int:
    from bkctl.operations.metadata.verify import MetadataVerifier

    verifier = MetadataVerifier(backup)
    writer = RowWriter("MetadataProblemList", _PROBLEM_COLUMNS, global_options(), stream=sys.stdout, empty="")
    count = 0
    with show_events() as events:
        async for found in verifier.problems(events):
            count += 1
            kind, name = found.subject
            writer.write([{"kind": kind, "name": name, "problem": found.problem, "path": found.path}])
    writer.end()
    if not count:
        note(f"checked {count_of(verifier.nodes, 'metadata node')}: no problems")
    return count
