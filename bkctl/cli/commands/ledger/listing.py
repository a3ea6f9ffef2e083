"""`bkctl ledger list`: lists or counts ledgers."""

import sys
from collections.abc import Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.arguments import parse_custom_metadata
from bkctl.cli.context import metadata_store, metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import listing_events, show_notice
from bkctl.cli.options import global_options
from bkctl.cli.partial_results import accept_partial, exit_if_partial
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


_COLUMNS = [*LEDGER_COLUMNS, *STREAM_COLUMNS]
_BRIEF_KEYS = [column.key for column in _COLUMNS if not column.wide]

_LedgerTest = Callable[[LedgerId, LedgerMetadata, "StreamOwner | None"], bool]


@Traits(watch=True, columns=lambda: _COLUMNS)
def list_(
    state: Annotated[
        str | None,
        typer.Option(
            "--state", metavar="open|in_recovery|importing|closed", help="Only ledgers in this state."
        ),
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
    match: Annotated[
        str | None,
        typer.Option("--match", metavar="LINE", help="Only ledgers that this filter line of 'top' selects."),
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
    `stream_segment`. The last entry and the size are unknown until a ledger is closed. Its state is
    `IMPORTING` until its `ledger import` has finished.
    """
    pairs = parse_custom_metadata(meta)
    if len(pairs) < len(set(meta or ())):
        raise BadInputError("--meta gives two values for one key, but a ledger must have all of them")
    wanted = LedgerFilter.of(state, bookie, pairs)
    # The unit is required, because `30` that was meant as days would select almost everything.
    age_ms = None if older_than is None else parse_duration_ms(older_than, bare_unit=None)
    test = None if match is None else _parse_match(match)
    if not count or test is not None or row_filters(global_options(), "count"):
        run(_list(metadata_uri(), wanted, age_ms, test, count=count))
        return
    found, partial = run_admin(
        metadata_uri(),
        lambda admin, progress: accept_partial(
            admin.count_ledgers(
                state=state, bookie=bookie, custom_metadata=pairs, older_than_ms=age_ms, progress=progress
            )
        ),
    )
    emit_count("LedgerCount", "count", found.count)
    exit_if_partial(partial)


def _parse_match(line: str) -> _LedgerTest:
    """Return the test that the ledger screen of `top` applies for a filter line. Raises BadInputError."""
    from bkctl.filters.search import split_inverse
    from bkctl.monitoring import ledger_filter, ledger_scan
    from bkctl.monitoring.snapshot import LedgerQuery
    from bkctl.monitoring.stream_ledgers import describe_stream
    from bkctl.runtime.timestamps import now_ms

    terms, _ = split_inverse(line.strip())
    if not terms:  # an unset variable must not select all ledgers
        raise BadInputError("--match is empty; give words or conditions, such as 'orders size>1G'")
    matches = ledger_filter.ledger_test(ledger_filter.query_of(line, LedgerQuery()), now_ms())

    def test(ledger_id: LedgerId, metadata: LedgerMetadata, stream: "StreamOwner | None") -> bool:
        return matches(ledger_scan.ledger_row(ledger_id, metadata, describe_stream(stream)))

    return test


def _full_row(ledger_id: LedgerId, metadata: LedgerMetadata, stream: "StreamOwner | None") -> dict[str, Any]:
    return with_stream(ledger_row(ledger_id, metadata), stream)


async def _list(
    uri: str, wanted: LedgerFilter, age_ms: int | None, test: _LedgerTest | None, *, count: bool
) -> None:
    from bkctl.runtime.tasks import together
    from bkctl.streams.owners import stream_owners

    options = global_options()
    writer = (
        RowCounter("LedgerCount", "count", _COLUMNS, options)
        if count
        else RowWriter("LedgerList", _COLUMNS, options, stream=sys.stdout, empty="no ledgers")
    )
    skipped = SkippedLedgers()
    async with metadata_store(uri) as store:
        if wanted.bookie_id is not None:
            from bkctl.operations.bookies.common import warn_if_unknown

            await warn_if_unknown(store, wanted.bookie_id, show_notice)
        wanted = await wanted.older_than(age_ms, store)
        with listing_events(waits=writer.waits) as events:
            if wanted.selects_all and test is None and writer.needs_only("ledger_id"):
                with report_step(events, "ledgers", None) as update:
                    listed = 0
                    async with aclosing(store.ledgers.ranges(skipped.stray)) as batches:
                        async for ledger_ids in batches:
                            writer.write({"ledger_id": ledger_id} for ledger_id in ledger_ids)
                            listed += len(ledger_ids)
                            update(listed, f"{listed:,}")
                            if writer.full:
                                break
            else:
                row = brief_ledger_row if writer.needs_only(*_BRIEF_KEYS) else _full_row
                async with aclosing(select_ledgers(store.ledgers, wanted, skipped, events)) as groups:
                    streams, group = await together(
                        stream_owners(store.tree, store.root), anext(groups, None)
                    )
                    while group is not None:
                        if test is not None:
                            group = [(i, each) for i, each in group if test(i, each, streams.get(i))]
                        writer.write([row(i, metadata, streams.get(i)) for i, metadata in group])
                        group = None if writer.full else await anext(groups, None)
    writer.end()
    skipped.end()
