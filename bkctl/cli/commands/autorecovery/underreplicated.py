"""`bkctl autorecovery list`: lists the ledgers that are marked as under-replicated."""

import sys
from collections.abc import Collection, Mapping
from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.context import metadata_store, metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_notice
from bkctl.cli.options import global_options
from bkctl.cli.render import Column, Row, RowCounter, RowWriter, emit_count, row_filters
from bkctl.cli.shared.ledger_rows import SkippedLedgers, owner_fields
from bkctl.cli.traits import Traits
from bkctl.errors import CorruptDataError
from bkctl.formats.bookie_id import parse
from bkctl.operations.bookies.common import warn_if_unknown
from bkctl.runtime.timestamps import iso_time
from bkctl.types import BookieId, LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore
    from bkctl.metadata.underreplication import ReplicationLock, ScannedMarker

_BATCHES_AT_ONCE = 16
_REASONS = ("bookie_lost", "bookies_back", "placement")

_COLUMNS = [
    Column("ledger_id"),
    Column("missing"),
    Column("marked"),
    Column("worker_id"),
    Column("locked", wide=True),
    Column("reason", words=_REASONS),
    Column("owner"),
    Column("topic", wide=True),
    Column("worker", wide=True),  # the name in the lock, which is a host name
]


@Traits(watch=True)
def list_marked(
    bookie: Annotated[
        str | None,
        typer.Option(
            "--bookie", metavar="BOOKIE", help="Show only ledgers that lack replicas on this bookie."
        ),
    ] = None,
    count: Annotated[bool, typer.Option("--count", help="Print only the number of ledgers.")] = False,
) -> None:
    """List the ledgers that are marked as under-replicated.

    `bkctl autorecovery list`
    `bkctl autorecovery list --bookie b1:3181 -o name`
    `bkctl autorecovery list --count`
    `bkctl autorecovery list --filter topic=persistent://public/default/orders`

    `missing` names the bookies whose replicas are missing, and `worker` the process that is re-replicating
    the ledger. The marker is removed when the ledger is fully replicated.

    The reason is `bookie_lost` if one of these bookies is not registered. It is `bookies_back` if all of them
    are: they lack entries, or the marker is obsolete. It is `placement` if the replicas only violate the
    placement policy. `bkctl autorecovery verify` checks the ledgers themselves.

    `owner` is the application that created the ledger, and `topic` its Pulsar topic.

    Exit code 9: a marker is corrupt, so that it is unknown which bookies it names.
    """
    wanted = None if bookie is None else parse(bookie)
    skipped = SkippedLedgers()
    if count and not row_filters(global_options(), "marked_ledgers"):
        emit_count("MarkedLedgerCount", "marked_ledgers", run(_count(metadata_uri(), wanted, skipped)))
    else:
        run(_list(metadata_uri(), wanted, skipped, count=count))
    skipped.end()


async def _count(uri: str, bookie: BookieId | None, skipped: SkippedLedgers) -> int:
    count = 0
    async with metadata_store(uri) as store:
        await warn_if_unknown(store, bookie, show_notice)
        if bookie is None:
            return sum([len(ledger_ids) async for ledger_ids in store.underreplication.list_marked()])
        async for _, marker in store.underreplication.scan_markers(missing=bookie):
            if isinstance(marker, CorruptDataError):
                skipped.note(str(marker))
            else:
                count += 1
    return count


async def _list(uri: str, bookie: BookieId | None, skipped: SkippedLedgers, *, count: bool) -> None:
    from bkctl.runtime.tasks import ConcurrentMap, together
    from bkctl.streams.owners import stream_owners

    options = global_options()
    writer = (
        RowCounter("MarkedLedgerCount", "marked_ledgers", _COLUMNS, options)
        if count
        else RowWriter(
            "MarkedLedgerList",
            _COLUMNS,
            options,
            stream=sys.stdout,
            empty="no ledger is marked as under-replicated",
        )
    )
    async with metadata_store(uri) as store:
        await warn_if_unknown(store, bookie, show_notice)
        marks = store.underreplication
        sets, held, any_marked = await together(store.registration.sets(), marks.locks(), marks.any_marked())
        there, locks = sets.registered, {lock.ledger_id: lock for lock in held}
        processes = await marks.processes() if locks else []
        names = {process.session: process.bookie_id for process in processes if process.session}
        streams = await stream_owners(store.tree, store.root) if any_marked else {}

        async def read(ledger_ids: list[LedgerId]) -> list[Row]:
            markers = await marks.read_markers(ledger_ids)
            for _, marker in markers:
                if isinstance(marker, CorruptDataError):
                    skipped.note(str(marker))
            rows = [_row(each, locks.get(each[0]), names, there) for each in markers]
            wanted = [row for row in rows if bookie is None or bookie in row["missing"]]
            owners = await _owners(store, [row["ledger_id"] for row in wanted])
            owners |= {i: {"owner": streams[i].text, "topic": None} for i in owners if i in streams}
            return [{**row, **owners[row["ledger_id"]]} for row in wanted]

        async with (
            aclosing(marks.list_marked()) as marked,
            ConcurrentMap(read, marked, _BATCHES_AT_ONCE) as batches,
        ):
            async for batch in batches:
                writer.write(batch)
                if writer.full:
                    break
    writer.end()


async def _owners(store: "MetadataStore", ledger_ids: list[LedgerId]) -> dict[LedgerId, Row]:
    """Return the owner of each ledger, or None if the ledger is deleted or unreadable."""
    found: dict[LedgerId, Row] = {}
    async for group in store.ledgers.read_many(ledger_ids):
        for ledger_id, metadata in group:
            fields = owner_fields(metadata) if isinstance(metadata, LedgerMetadata) else {}
            found[ledger_id] = {key: fields.get(key) for key in ("owner", "topic")}
    return found


def _row(
    found: "ScannedMarker", lock: "ReplicationLock | None", names: Mapping[int, str], there: Collection[str]
) -> Row:
    ledger_id, mark = found
    if isinstance(mark, CorruptDataError):
        unknown = dict.fromkeys(("marked", "worker", "worker_id", "locked", "reason"))
        return {"ledger_id": ledger_id, "missing": [], **unknown}
    return {
        "ledger_id": ledger_id,
        "missing": list(mark.replicas),
        "marked": None if mark.ctime_ms is None else iso_time(mark.ctime_ms),
        "worker": lock and lock.holder,
        "worker_id": lock and (names.get(lock.session) or lock.holder),
        "locked": lock and iso_time(lock.since_ms),
        "reason": _reason(mark.replicas, there),
    }


def _reason(missing: Collection[str], there: Collection[str]) -> str:
    lost, back, placement = _REASONS
    if not missing:
        return placement
    return back if all(bookie_id in there for bookie_id in missing) else lost
