"""`bkctl metadata backup`: saves all metadata of a cluster in a file."""

import sys
from pathlib import Path
from typing import Annotated

import typer

from bkctl.cli.confirm import preview
from bkctl.cli.context import metadata_uri
from bkctl.cli.description import emit_sentences
from bkctl.cli.dry_run import check_cluster
from bkctl.cli.options import is_dry_run
from bkctl.cli.partial_results import accept_partial, exit_if_partial
from bkctl.cli.render import Column, Row
from bkctl.cli.run_admin import run_admin
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError
from bkctl.operations.files import require_new_file
from bkctl.runtime.text import count_of, format_bytes

_COLUMNS = [
    Column("file"),
    Column("nodes"),
    Column("ledgers"),
    Column("cookies"),
    Column("bytes", text=format_bytes),
    Column("seconds"),
    Column("instance_id", wide=True),
    Column("streams"),
]


@Traits(
    changes=True,
    read_only=False,
    one_row=True,
    columns=lambda: [*_COLUMNS, Column("deleted")],
    mistaken_as=("cluster backup",),
)
def backup(
    file: Annotated[
        str | None, typer.Argument(metavar="FILE", help="The file to create, or - for standard output.")
    ] = None,
    directory: Annotated[
        Path | None,
        typer.Option("--to", metavar="DIR", help="Instead of FILE, create a file with the time in its name."),
    ] = None,
    keep: Annotated[
        int | None,
        typer.Option(
            "--keep", min=1, help="With --to, keep this many backups, including the new one. Default: all."
        ),
    ] = None,
    skip_unreadable: Annotated[
        bool,
        typer.Option("--skip-unreadable", help="Succeed even if other applications' nodes cannot be read."),
    ] = False,
) -> None:
    """Save all metadata of the cluster, including streams and their subscribers.

    `bkctl metadata backup metadata.gz`
    `bkctl metadata backup --to /var/backups/bookkeeper --keep 14`
    `bkctl metadata backup - | ssh safe 'cat > metadata.gz'`
    `bkctl metadata backup - | zcat | jq -r 'select(.kind == "cookie").name'`

    The cluster may be in use. Each ledger is saved as it was at some moment during the backup, and every
    ledger that existed throughout is included. The file contains ledger passwords, so only its owner can read
    it. It contains no entries, which stay on the bookies.

    The file is compressed with gzip and has one line of JSON for each node. It gets its name only when it is
    complete.

    --keep deletes older backups only after the new one is synced and verified, and only intact backups of
    this cluster that --to has named. Rename a backup to keep it.

    Exit code 9: the backup was written, but may be incomplete, because the store is older than the bookies'
    data, or because a node that may contain streams cannot be read.
    """
    if file is not None and directory is None and keep is None:
        uri, destination = metadata_uri(), sys.stdout.buffer if file == "-" else file
        check_cluster(uri)
        if is_dry_run() and file != "-":
            require_new_file(Path(file))
        preview(f"writes a backup of {uri} to {'standard output' if file == '-' else file}")
        result, partial = run_admin(
            uri,
            lambda admin, progress: accept_partial(
                admin.backup_metadata(destination, skip_unreadable=skip_unreadable, progress=progress)
            ),
        )
    elif file is None and directory is not None:
        uri = metadata_uri()
        if is_dry_run():
            _preview_rotation(uri, directory, keep)
        result, partial = run_admin(
            uri,
            lambda admin, progress: accept_partial(
                admin.rotate_backups(directory, keep=keep, skip_unreadable=skip_unreadable, progress=progress)
            ),
        )
    else:
        raise BadInputError("specify either FILE, or --to DIR with an optional --keep N")
    row = {
        "file": file or str(result.file),
        "nodes": result.nodes,
        "ledgers": result.ledgers,
        "cookies": result.cookies,
        "bytes": result.size_bytes,
        "seconds": round(result.seconds, 3),
        "instance_id": result.instance_id,
        "streams": result.streams,
        "deleted": [str(path) for path in result.deleted],
    }
    deleted = Column("deleted", wide=keep is None, text=lambda paths: f"{len(paths):,}")
    emit_sentences(
        "MetadataBackup", [row], [*_COLUMNS, deleted], _sentence, stream=sys.stderr if file == "-" else None
    )
    advice = "if those nodes belong to other applications, add --skip-unreadable"
    exit_if_partial(partial, advice if result.unreadable_paths and not skip_unreadable else "")


def _preview_rotation(uri: str, directory: Path, keep: int | None) -> None:
    expired = run_admin(
        uri, lambda admin, progress: admin.preview_backup_rotation(directory, keep=keep, progress=progress)
    )
    deleted = count_of(len(expired), "older backup")
    preview(f"writes a backup of {uri} into {directory}, and then deletes {deleted}", map(str, expired))


def _sentence(row: Row) -> str:
    counts = ", ".join(count_of(row[f"{noun}s"], noun) for noun in ("ledger", "cookie", "stream"))
    deleted = f"; deleted {count_of(len(row['deleted']), 'older backup')}" if row["deleted"] else ""
    target = "standard output" if row["file"] == "-" else row["file"]
    return (
        f"{target}: saved {counts}; {count_of(row['nodes'], 'node')}, {format_bytes(row['bytes'])}{deleted}"
    )
