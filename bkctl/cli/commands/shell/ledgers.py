"""Implements the shell commands listledgers, ledgermetadata and readledger."""

import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli import confirm
from bkctl.cli.commands.ledger.listing import list_ as list_ledgers
from bkctl.cli.commands.ledger.read import print_entries, suggest_ranges
from bkctl.cli.commands.ledger.show import show
from bkctl.cli.commands.ledger.sinks import RowSink
from bkctl.cli.commands.shell.settings import (
    ShellSettings,
    cluster_uri,
    cluster_uri_to_change,
    shell_settings,
    uses_bkctl_output,
)
from bkctl.cli.commands.shell.text import metadata_text, payload_lines, print_lines, print_log_line
from bkctl.cli.context import client_to_change, metadata_store
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import listing_events, show_notice
from bkctl.cli.run_admin import run_admin, run_on_store
from bkctl.cli.shared.ledger_rows import SkippedLedgers
from bkctl.cli.shared.restore_backup import exit_if_blocked, note_under_replicated
from bkctl.cli.traits import OUTPUT_OPTIONS, Ignored, Traits
from bkctl.formats.bookie_id import parse as parse_bookie_id
from bkctl.operations.bookies.common import warn_if_unknown
from bkctl.operations.ledgers.scan import all_metadata
from bkctl.operations.progress import report_step
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.client.reader import LedgerReader
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations import BookKeeperAdmin, RestoreResult
    from bkctl.quorum.reads import Entry

LedgerIdOption = Annotated[
    str,
    typer.Option("-l", "--ledgerid", metavar="LEDGER", help="Ledger id, in the format of -ledgeridformat."),
]
Body = Annotated[bool, typer.Option("-m", "--msg", help="Show the body of the entries, too.")]

_INT64_MAX = 2**63 - 1


def listledgers(
    meta: Annotated[bool, typer.Option("-m", "--meta", help="Show the metadata, too.")] = False,
    bookie: Annotated[
        str | None,
        typer.Option("-bookieid", metavar="BOOKIE", help="Only ledgers with entries on this bookie."),
    ] = None,
) -> None:
    """List the ledgers, ascending by id.

    `bkctl shell listledgers -meta`
    `bkctl shell listledgers -bookieid b1:3181`
    """
    try:
        bookie_id = None if bookie is None else parse_bookie_id(bookie)
        uri = cluster_uri()
        if uses_bkctl_output():
            list_ledgers(bookie=bookie)
        else:
            run(_list(uri, meta, bookie_id))
    except Exception:
        # Operators ignore the exit code. Without this line, they remove a bookie that seems to be empty.
        print_log_line("Received Exception while processing ledgers", "ERROR")
        raise


async def _list(uri: str, meta: bool, bookie_id: BookieId | None) -> None:
    from bkctl.quorum.fragments import belongs_on

    settings = shell_settings()
    left_out = SkippedLedgers()
    listed = 0
    async with metadata_store(uri) as store:
        await warn_if_unknown(store, bookie_id, show_notice)
        with listing_events() as events, report_step(events, "ledgers", None) as update:
            async for found in _ledgers(store, left_out, ids_only=not meta and bookie_id is None):
                lines: list[str] = []
                for ledger_id, metadata in found:
                    if bookie_id is None or (metadata is not None and belongs_on(metadata, bookie_id)):
                        lines += _metadata_lines(ledger_id, metadata if meta else None, settings)
                print_lines(lines)
                listed += len(found)
                update(listed, f"{listed:,} checked")
    left_out.end()


async def _ledgers(
    store: "MetadataStore", left_out: SkippedLedgers, *, ids_only: bool
) -> AsyncIterator[list[tuple[LedgerId, LedgerMetadata | None]]]:
    if ids_only:
        async for ledger_ids in store.ledgers.ranges(left_out.stray):
            yield [(ledger_id, None) for ledger_id in ledger_ids]
    else:
        async for found in all_metadata(store.ledgers, left_out):
            yield list(found)


def _metadata_lines(
    ledger_id: LedgerId, metadata: LedgerMetadata | None, settings: ShellSettings
) -> list[str]:
    head = f"ledgerID: {settings.ledger_id_text(ledger_id)}"
    return [head] if metadata is None else [head, metadata_text(metadata)]


@Traits(
    changes=True,
    changes_if=lambda arguments: arguments["restore_from"] is not None,
    ignores=[
        Ignored("-restorefromfile", beside="-dumptofile"),
        Ignored("-update", without="-restorefromfile"),
        Ignored(*OUTPUT_OPTIONS, beside=("-dumptofile", "-restorefromfile")),
    ],
)
def ledgermetadata(
    ledger: LedgerIdOption,
    dump_to: Annotated[
        Path | None,
        typer.Option("-dumptofile", metavar="FILE", help="Write the metadata to this file instead."),
    ] = None,
    restore_from: Annotated[
        Path | None,
        typer.Option("-restorefromfile", metavar="FILE", help="Restore the metadata from this file."),
    ] = None,
    update: Annotated[
        bool, typer.Option("-update", help="With -restorefromfile: also if the ledger exists.")
    ] = False,
) -> None:
    """Show a ledger's metadata with its password, as it is stored.

    `bkctl shell ledgermetadata -ledgerid 42`
    """
    settings = shell_settings()
    ledger_id = settings.parse_ledger_id(ledger)
    if dump_to is not None:
        run_admin(cluster_uri(), lambda admin, _: admin.export_ledger_metadata(ledger_id, dump_to))
    elif restore_from is not None:
        _restore(ledger_id, restore_from, update=update)
    elif uri := cluster_uri():
        if uses_bkctl_output():
            show([str(ledger_id)])
        else:
            stored = run_on_store(uri, lambda store: store.ledgers.read(ledger_id))
            print_lines(_metadata_lines(ledger_id, stored.value, settings))


def _restore(ledger_id: LedgerId, path: Path, *, update: bool) -> None:
    async def restore(admin: "BookKeeperAdmin") -> "RestoreResult":
        return await admin.import_ledger_metadata(
            await admin.plan_metadata_import(ledger_id, path, update=update)
        )

    (step,) = run_admin(cluster_uri_to_change(), lambda admin, _: restore(admin)).steps
    if step.obstacle:
        confirm.note(f"ledger {ledger_id} stays as it is: {step.obstacle}")
    note_under_replicated([step], done=True)
    exit_if_blocked([step])
    if update:
        print_lines([f"successsfully updated ledger metadata {ledger_id}"])  # upstream's spelling


@Traits(
    changes=True,
    prompts=True,
    busy=True,
    changes_if=lambda arguments: arguments["recover"],
    ignores=[Ignored(*OUTPUT_OPTIONS, beside="--bookie")],
)
def readledger(
    ledger: LedgerIdOption,
    first: Annotated[
        int,
        typer.Option(
            "-fe", "--firstentryid", metavar="ENTRY", min=0, max=_INT64_MAX, help="First entry. Default: 0."
        ),
    ] = 0,
    last: Annotated[
        int,
        typer.Option(
            "-le", "--lastentryid", metavar="ENTRY", min=-1, max=_INT64_MAX, help="Last entry; -1: the end."
        ),
    ] = -1,
    body: Body = False,
    recover: Annotated[
        bool, typer.Option("-r", "--force-recovery", help="Fence, recover and close the ledger first.")
    ] = False,
    bookie: Annotated[
        str | None, typer.Option("-b", "--bookie", metavar="BOOKIE", help="Read only from this bookie.")
    ] = None,
) -> None:
    """Read the entries of a ledger, up to its last add confirmed.

    `bkctl shell readledger -ledgerid 42 -firstentryid 0 -lastentryid 9`

    -b reads raw entries from one bookie without verifying them. Exit code 9: that bookie lacks some.
    """
    from bkctl.cli.commands.shell.stored_entries import read_stored
    from bkctl.cli.shared.impact import assess_impact

    ledger_id = shell_settings().parse_ledger_id(ledger)
    bookie_id = None if bookie is None else parse_bookie_id(bookie)
    if recover:
        uri = cluster_uri_to_change()
        users = run(assess_impact(uri, [ledger_id])).users
        confirm.confirm_change(
            f"stops the writer of ledger {ledger_id}, recovers the ledger and closes it{users}"
        )
    else:
        uri = cluster_uri()
    if bookie_id is not None:
        run(read_stored(uri, bookie_id, ledger_id, first, last, body=body, recover=recover))
        return
    print_range: _PrintRange = (
        partial(print_entries, sink=RowSink(hexadecimal=shell_settings().entry_format == "hex"))
        if uses_bkctl_output()
        else _TextPrinter(ledger_id, body).print_range
    )
    run(_read(uri, ledger_id, EntryId(first), last, print_range, recover=recover), busy=True)


_PrintRange = Callable[["LedgerReader", EntryId, EntryId | None], Awaitable[None]]


class _TextPrinter:
    """Prints entries as upstream does; `EntrySize` is the length of the ledger up to the entry."""

    def __init__(self, ledger_id: LedgerId, body: bool) -> None:
        self._settings = shell_settings()
        self._ledger_id = self._settings.ledger_id_text(ledger_id)
        self._body = body

    async def print_range(self, reader: "LedgerReader", first: EntryId, last: EntryId | None) -> None:
        with suggest_ranges(reader.ledger_id, sys.stdout.flush):
            async with aclosing(reader.batches(first, last)) as batches:
                async for entries in batches:
                    print_lines(line for entry in entries for line in self._lines(entry))
        sys.stdout.flush()

    def _lines(self, entry: "Entry") -> Iterator[str]:
        yield f"--------- Lid={self._ledger_id}, Eid={entry.entry_id}, EntrySize={entry.length} ---------"
        if self._body:
            yield from payload_lines(entry.payload, self._settings)


async def _read(
    uri: str, ledger_id: LedgerId, first: EntryId, last: int, print_range: _PrintRange, *, recover: bool
) -> None:
    """Read up to the end of the ledger, even if `last` is higher."""
    from bkctl.client.reachability import require_bookies
    from bkctl.operations.ledgers.reading import open_reader

    async with client_to_change(uri) as client:
        if recover:
            await require_bookies(client)
            await client.recover_ledger(ledger_id)
        reader = await open_reader(client, ledger_id, None)
        if last < 0:
            await print_range(reader, first, None)
        else:
            end = reader.last_add_confirmed if last <= reader.last_add_confirmed else await reader.read_end()
            await print_range(reader, first, EntryId(min(last, end)))


COMMANDS = {command.__name__: command for command in (listledgers, ledgermetadata, readledger)}
