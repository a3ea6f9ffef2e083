"""`bkctl pulsar show`: shows all ledgers of a topic."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.shared.pulsar_stores import ExtraStores, pulsar
from bkctl.errors import CorruptDataError, MetadataSerializationError, NotFoundError
from bkctl.runtime.advice import Command
from bkctl.runtime.text import format_bytes
from bkctl.runtime.timestamps import iso_time
from bkctl.types import LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.cli.commands.pulsar.positions import CursorPositions
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.pulsar.catalogue import Catalogue, Topic
    from bkctl.pulsar.managed_ledgers import CursorProgress


TopicArgument = Annotated[
    str,
    typer.Argument(metavar="TOPIC", help="tenant/namespace/topic, or a full name of a topic or a segment."),
]

_SNAPSHOTS = tuple(f"__transaction_buffer_snapshot{more}" for more in ("", "_segments", "_indexes"))
_SHARED = "shared"  # the ledger of a shadow topic's source

_COLUMNS = [
    Column("kind"),
    Column("name"),
    Column("ledger_id"),
    Column("state"),
    Column("entries"),
    Column("size_bytes", text=format_bytes),
    Column("copies"),
    Column("position"),
    Column("lag"),
    Column("held_ledgers"),
    Column("time", wide=True),
    Column("single_acks", wide=True),
    Column("idle_since", wide=True),
    Column("properties", wide=True),
    Column("broker", wide=True),
]
_KEYS = [column.key for column in _COLUMNS]


def show(topic: TopicArgument, also: ExtraStores = None) -> None:
    """Show all ledgers and cursors of a topic.

    `bkctl pulsar show public/default/orders`
    `bkctl pulsar show persistent://public/default/orders --filter kind=cursor`

    The topic's own ledgers come first, in message order. They are followed by the cursors with their
    compacted ledgers and delayed-message indexes, the schemas, and the transactions.

    A partitioned topic is shown with all its partitions, and a scalable topic with all its segments. `state`
    is the ledger's state in BookKeeper, or MISSING. It is UNKNOWN instead of MISSING if the topic's metadata
    has unknown fields. A cursor has acknowledged everything up to `position`, and `single_acks` entries after
    it. `lag` counts its unacknowledged entries, `held_ledgers` the closed ledgers that it keeps from being
    deleted, and `idle_since` is when its last consumer left. `time` is when the ledger was closed, and
    `broker` serves the topic.

    Exit code 7: a ledger is missing; 9: some metadata, the position of a cursor or the end of the open
    ledger could not be read.
    """
    from bkctl.pulsar import topic_names

    rows, errors = run(_show(metadata_uri(), topic_names.full_name(topic), also))
    emit("PulsarTopic", rows, _COLUMNS)
    for error in dict.fromkeys(errors):
        note(error)
    if any(row["state"] == "MISSING" for row in rows):
        raise typer.Exit(ExitCode.INTEGRITY)
    if errors:
        raise typer.Exit(ExitCode.PARTIAL)


async def _show(uri: str, name: str, also: Sequence[str] | None) -> tuple[list[Row], list[str]]:
    from bkctl.cli.commands.pulsar.positions import CursorPositions

    errors: list[str] = []
    unknown: list[str] = []
    async with pulsar(uri, also) as (client, catalogue):
        reporting = catalogue.with_handler(unknown.append)
        positions = CursorPositions(client)
        topics = await find_topics(reporting, name, errors.append)
        found = await asyncio.gather(*(_topic_rows(reporting, positions, each, errors) for each in topics))
        rows = [*chain(*found)]
        await _add_ledger_states(client, rows, absent="UNKNOWN" if unknown else "MISSING")
    # A shadow topic still references ledgers that its source has deleted.
    return [row for row in rows if (row["name"], row["state"]) != (_SHARED, "MISSING")], unknown + errors


async def find_topics(catalogue: "Catalogue", name: str, report: Callable[[str], None]) -> "list[Topic]":
    """Return the topic, its partitions and its segments, and report corrupt ones. Raises NotFoundError."""
    found = await asyncio.gather(
        *(_if_readable(catalogue.named(each), report) for each in await catalogue.parts(name))
    )
    if all(topics == [] for topics in found):
        raise NotFoundError(f"{name} has no ledgers; see '{Command('pulsar topics')}'")
    return [topic for topics in found for topic in topics or ()]


async def _if_readable[T](read: Awaitable[T], report: Callable[[str], None]) -> T | None:
    """Report corrupt metadata and return None, because the error's exit code would mean a missing ledger."""
    try:
        return await read
    except CorruptDataError as error:
        report(str(error))
        return None


async def _topic_rows(
    catalogue: "Catalogue", positions: "CursorPositions", topic: "Topic", errors: list[str]
) -> list[dict[str, Any]]:
    ledgers = topic.ledger.ledgers
    open_entries = None
    if ledgers and ledgers[-1].entries is None:
        open_entries = await positions.entries_of(ledgers[-1].ledger_id, errors.append)
    progress = await positions.of(topic, errors.append)
    broker = await _if_readable(catalogue.broker(topic.name), errors.append)
    about = _summary(topic, open_entries) | {"broker": broker}
    rows = [about, *_ledger_rows(topic, open_entries)]
    rows += _cursor_rows(topic, progress, open_entries)
    rows += [
        _row("schema", f"version {version}", position.ledger_id, position=str(position))
        for version, position in await _if_readable(catalogue.schemas(topic.name), errors.append) or ()
    ]
    return rows + (await _if_readable(_transaction_rows(catalogue, topic), errors.append) or [])


def _row(kind: str, name: str | None, ledger_id: int | None = None, **more: Any) -> dict[str, Any]:
    return dict.fromkeys(_KEYS) | {"kind": kind, "name": name, "ledger_id": ledger_id} | more


def _summary(topic: "Topic", open_entries: int | None) -> dict[str, Any]:
    from bkctl.pulsar.managed_ledgers import stored_bytes

    ledgers = topic.ledger.ledgers
    terminated = topic.ledger.terminated
    return _row(
        "topic",
        topic.name,
        state=None if terminated is None else "TERMINATED",
        entries=sum(ledger.entries or 0 for ledger in ledgers) + (open_entries or 0),
        size_bytes=stored_bytes(ledgers),
        position=None if terminated is None else str(terminated),
        properties=dict(topic.ledger.properties),
    )


def _ledger_rows(topic: "Topic", open_entries: int | None) -> Iterator[dict[str, Any]]:
    for ledger in topic.ledger.ledgers:
        yield _row(
            "ledger",
            _SHARED if topic.ledger.source else "offloaded" if ledger.offloaded else None,
            ledger.ledger_id,
            state=None if ledger.needed else "OFFLOADED",
            entries=open_entries if ledger.entries is None else ledger.entries,
            size_bytes=ledger.size_bytes,
            time=None if ledger.closed_ms is None else iso_time(ledger.closed_ms),
        )


def _cursor_rows(
    topic: "Topic", progress: "dict[str, CursorProgress]", open_entries: int | None
) -> Iterator[dict[str, Any]]:
    from bkctl.pulsar.backlog import backlog_of
    from bkctl.pulsar.managed_ledgers import COMPACTED_LEDGER

    for name, cursor in topic.cursors.items():
        row = _row("cursor", name, cursor.ledger_id, properties=dict(cursor.properties))
        if name in progress:
            backlog = backlog_of(topic.ledger, progress[name], open_entries)
            idle_ms = progress[name].idle_since_ms
            row |= {
                "position": str(progress[name].position),
                "lag": backlog.entries,
                "held_ledgers": len(backlog.ledgers),
                "single_acks": progress[name].single_acks,
                "idle_since": None if idle_ms is None else iso_time(idle_ms),
            }
        yield row
        if name in progress and (compacted := progress[name].numbers.get(COMPACTED_LEDGER)) is not None:
            yield _row("compacted", None, compacted, position=str(progress[name].position))
        for bucket in cursor.delayed:
            yield _row("delayed", name, bucket)


async def _transaction_rows(catalogue: "Catalogue", topic: "Topic") -> list[dict[str, Any]]:
    """Return rows for the broker's transaction topics. The snapshots are shared within a namespace."""
    from bkctl.pulsar import topic_names

    names = [topic_names.pending_acks(topic.name, cursor) for cursor in topic.cursors]
    names += [f"persistent://{topic_names.namespace(topic.name)}/{name}" for name in _SNAPSHOTS]
    found = await asyncio.gather(*(catalogue.named(name) for name in names if name != topic.name))
    return [
        _row(
            "transactions", each.name, ledger.ledger_id, entries=ledger.entries, size_bytes=ledger.size_bytes
        )
        for each in chain(*found)
        for ledger in each.ledger.ledgers
    ]


async def _add_ledger_states(client: "BookKeeper", rows: list[dict[str, Any]], *, absent: str) -> None:
    """Add each ledger's state in BookKeeper to its row, or `absent` if the ledger does not exist."""
    ids = [LedgerId(row["ledger_id"]) for row in rows if row["ledger_id"] is not None]
    known = {
        ledger_id: found
        async for group in client.metadata.ledgers.read_many(list(dict.fromkeys(ids)))
        for ledger_id, found in group
    }
    for row in rows:
        if row["ledger_id"] is None or row["state"] is not None:
            continue
        metadata = known[row["ledger_id"]]
        if not isinstance(metadata, LedgerMetadata):
            row["state"] = "DAMAGED" if isinstance(metadata, MetadataSerializationError) else absent
            continue
        row |= {"state": metadata.state.name, "copies": metadata.write_quorum_size}
        if metadata.closed and row["entries"] is None and row["kind"] != "cursor":
            row |= {"entries": metadata.last_entry_id + 1, "size_bytes": metadata.length}
