"""`bkctl ledger list`: lists or counts ledgers."""

import sys
from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.arguments import parse_custom_metadata
from bkctl.cli.context import metadata_store, metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.operation_events import listing_events
from bkctl.cli.options import Output, global_options
from bkctl.cli.render import RowCounter, RowWriter, emit_count, row_filters
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.ledger_rows import (
    LEDGER_COLUMNS,
    STREAM_COLUMNS,
    SkippedLedgers,
    brief_ledger_row,
    ledger_row,
    with_stream,
)
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError
from bkctl.filters.quantities import parse_duration_ms
from bkctl.operations.ledgers.scan import LedgerFilter, select_ledgers
from bkctl.operations.progress import report_step
from bkctl.types import LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.streams.owners import StreamOwner


@Traits(watch=True, columns=lambda: LEDGER_COLUMNS)
def list_(
    state: Annotated[
        str | None,
        typer.Option("--state", metavar="open|in_recovery|closed", help="Only ledgers in this state."),
    ] = None,
    bookie: Annotated[
        str | None,
        typer.Option("--bookie", metavar="BOOKIE", help="Only ledgers with entries on this bookie."),
    ] = None,
    meta: Annotated[
        list[str] | None,
        typer.Option(
            "--meta", metavar="KEY=VALUE", help="Only ledgers with this custom metadata. Repeatable."
        ),
    ] = None,
    older_than: Annotated[
        str | None,
        typer.Option("--older-than", metavar="DURATION", help="Only ledgers created longer ago: 12h, 30d."),
    ] = None,
    count: Annotated[bool, typer.Option("--count", help="Print only their number.")] = False,
) -> None:
    """List ledgers in ascending order of their ids.

    `bkctl ledger list`
    `bkctl ledger list --state open --count`
    `bkctl ledger list --state closed --meta app=audit --older-than 30d -o name`
    `bkctl ledger list --filter topic=persistent://public/default/orders`

    `owner` is the ledger's stream, or else the application that its custom metadata names. Pulsar's ledgers
    also have `component`, `topic` and `subscription`, and those of streams have `stream`, `namespace` and
    `stream_segment`.
    """
    pairs = parse_custom_metadata(meta)
    if len(pairs) < len(set(meta or ())):
        raise BadInputError("--meta gives two values for one key, but a ledger must have all of them")
    wanted = LedgerFilter.of(state, bookie, pairs)
    # The unit is required, because `30` that was meant as days would select almost everything.
    age_ms = None if older_than is None else parse_duration_ms(older_than, bare_unit=None)
    if not count or row_filters(global_options(), "count"):
        run(_list(metadata_uri(), wanted, age_ms, count=count))
        return
    found = run_admin(
        metadata_uri(),
        lambda admin, progress: admin.count_ledgers(
            state=state, bookie=bookie, custom_metadata=pairs, older_than_ms=age_ms, progress=progress
        ),
    )
    emit_count("LedgerCount", "count", found.count)
    if found.skipped:
        raise typer.Exit(ExitCode.PARTIAL)


def _full_row(ledger_id: LedgerId, metadata: LedgerMetadata, stream: "StreamOwner | None") -> dict[str, Any]:
    return with_stream(ledger_row(ledger_id, metadata), stream)


async def _list(uri: str, wanted: LedgerFilter, age_ms: int | None, *, count: bool) -> None:
    from bkctl.streams.owners import stream_owners

    options = global_options()
    columns = [*LEDGER_COLUMNS, *STREAM_COLUMNS]
    writer = (
        RowCounter("LedgerCount", "count", columns, options)
        if count
        else RowWriter("LedgerList", columns, options, stream=sys.stdout, empty="no ledgers")
    )
    skipped = SkippedLedgers()
    by_name = options.output is Output.NAME and not options.filters and not options.sort
    async with metadata_store(uri) as store:
        wanted = await wanted.older_than(age_ms, store)
        with listing_events(waits=writer.waits) as events:
            if by_name and wanted.selects_all:
                with report_step(events, "ledgers", None) as update:
                    listed = 0
                    async for ledger_ids in store.ledgers.ranges(skipped.stray):
                        writer.write({"ledger_id": ledger_id} for ledger_id in ledger_ids)
                        listed += len(ledger_ids)
                        update(listed, f"{listed:,}")
                        if writer.full:
                            break
            else:
                streams = await stream_owners(store.tree, store.root)
                row = brief_ledger_row if writer.is_brief else _full_row
                async with aclosing(select_ledgers(store.ledgers, wanted, skipped, events)) as groups:
                    async for group in groups:
                        writer.write([row(i, metadata, streams.get(i)) for i, metadata in group])
                        if writer.full:
                            break
    writer.end()
    skipped.end()
