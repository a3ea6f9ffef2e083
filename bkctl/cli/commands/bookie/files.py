"""`bkctl bookie files`: the files of a bookie on this machine."""

from typing import Annotated

import typer

from bkctl.cli.render import Column, emit
from bkctl.cli.shared.bookie_options import DirectoryOptions
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError
from bkctl.runtime.text import format_bytes

_COLUMNS = [
    Column("path"),
    Column("type"),
    Column("size_bytes", text=format_bytes),
    Column("id"),
]


@Traits(cluster=False, watch=True)
def files(
    local: DirectoryOptions,
    kind: Annotated[
        str | None,
        typer.Option(
            "--type",
            metavar="journal|entrylog|index|cookie|mark|status|other",
            help="Only files of this type.",
        ),
    ] = None,
) -> None:
    """List the files in a bookie's directories.

    `bkctl bookie files -c bk_server.conf`
    `bkctl bookie files -l /data/ledgers --type entrylog -o json`

    Each row has the purpose of the file, its size, and the id in its name.

    This is Apache BookKeeper's `listfilesondisc`.
    """
    from bkctl.offline.inventory import FileType, bookie_files

    if kind is not None and kind not in set(FileType):
        raise BadInputError(f"no type '{kind}'; there are {', '.join(FileType)}")
    rows = (
        {"path": str(file.path), "type": str(file.type), "size_bytes": file.size_bytes, "id": file.file_id}
        for file in bookie_files(local.directories())
        if kind in (None, file.type)
    )
    emit("BookieFileList", rows, _COLUMNS)
