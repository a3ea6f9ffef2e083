"""`bkctl entrylog live`: lists the ledgers of an entry log that still exist."""

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated

import typer

from bkctl.cli.commands.entrylog.app import ledger_sizes
from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_store, metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.render import Column, emit
from bkctl.cli.shared.bookie_options import EntryLogOptions, LocalBookie
from bkctl.cli.shared.offline_files import directories_from_options, find_file
from bkctl.errors import NoSuchLedgerOnMetadataServerError
from bkctl.runtime.text import format_bytes
from bkctl.types import LedgerId

_COLUMNS = [Column("ledger_id"), Column("bytes", text=format_bytes), Column("log_id", wide=True)]


def live(
    log: Annotated[
        str, typer.Argument(metavar="LOG", help="A path, or with -l or -c an id: 26 (decimal), 0x1a, 1a.log.")
    ],
    local: EntryLogOptions,
) -> None:
    """List the ledgers of an entry log that exist in the metadata store.

    `bkctl entrylog live 1a.log -c bk_server.conf`

    Ledgers that are not listed have been deleted, and garbage collection will free their space. The log is
    deleted when no ledger remains. `gc explain` reports the same from the bookie's index, without the
    metadata store.
    """
    directories = directories_from_options(local)
    path = find_file(log, "log", directories.ledgers if directories else None, "-l")
    found, _, sizes = ledger_sizes(path)
    alive = run(filter_existing_ledgers(_uri(local.conf), sizes))
    rows = [{"ledger_id": i, "bytes": size, "log_id": found.log_id} for i, size in alive.items()]
    emit("EntryLogLiveLedgerList", rows, _COLUMNS)
    share = sum(alive.values()) / (sum(sizes.values()) or 1)
    note(f"{path}: {len(alive)} of {len(sizes)} ledgers exist, with {share:.1%} of the bytes")


def _uri(conf: Path | None) -> str:
    if conf is None:
        return metadata_uri()
    return LocalBookie(conf).load().metadata_uri


async def filter_existing_ledgers(uri: str, sizes: Mapping[int, int]) -> dict[int, int]:
    """Return the sizes of the ledgers that exist, in id order. Unreadable metadata counts as existing."""
    alive = {}
    async with metadata_store(uri) as store:
        async for group in store.ledgers.read_many([LedgerId(i) for i in sorted(sizes) if i >= 0]):
            for ledger_id, metadata in group:
                if not isinstance(metadata, NoSuchLedgerOnMetadataServerError):
                    alive[int(ledger_id)] = sizes[ledger_id]
    return alive
