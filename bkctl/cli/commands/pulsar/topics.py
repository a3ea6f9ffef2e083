"""`bkctl pulsar topics`: lists the disk usage of each topic and the cursor that holds it."""

import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.context import metadata_uri
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options
from bkctl.cli.progress import progress
from bkctl.cli.render import Column, Row, RowWriter
from bkctl.cli.shared.ledger_rows import SkippedLedgers
from bkctl.cli.shared.pulsar_stores import ExtraStores, pulsar
from bkctl.cli.traits import Traits
from bkctl.errors import BkctlError
from bkctl.pulsar import topic_names
from bkctl.runtime.text import format_bytes
from bkctl.runtime.timestamps import iso_time
from bkctl.types import LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.cli.commands.pulsar.positions import CursorPositions
    from bkctl.metadata.ledgers import LedgerManager
    from bkctl.pulsar.catalogue import Topic
    from bkctl.pulsar.managed_ledgers import CursorProgress

_COLUMNS = [
    Column("topic"),
    Column("size_bytes", text=format_bytes),
    Column("ledgers"),
    Column("copies"),
    Column("oldest"),
    Column("cursors"),
    Column("held_ledgers"),
    Column("held_bytes", text=format_bytes),
    Column("held_by"),
    Column("terminated", wide=True),
    Column("properties", wide=True),
]


@Traits(watch=True)
def topics(
    namespace: Annotated[
        str | None,
        typer.Argument(metavar="[NAMESPACE]", help="Limit to a namespace, such as public/default."),
    ] = None,
    also: ExtraStores = None,
) -> None:
    """List Pulsar's topics with the size of their ledgers.

    `bkctl pulsar topics public/default --sort -size_bytes --limit 20`
    `bkctl pulsar topics --filter 'held_ledgers>0'`

    `size_bytes` is the size of one replica of the closed ledgers on the bookies. `copies` is the write quorum
    of the newest ledger, and `oldest` is the creation time of the first ledger. `held_ledgers` counts closed
    ledgers with messages that the slowest cursor, `held_by`, has not acknowledged. The broker deletes the
    others when retention allows it.

    Each partition, and each segment of a scalable topic, has its own row.

    Exit code 9: some metadata could not be read, or has unknown nodes or fields.
    """
    only = None if namespace is None else topic_names.full_namespace(namespace)
    run(_list(metadata_uri(), only, also), busy=True)


async def _list(uri: str, namespace: str | None, also: Sequence[str] | None) -> None:
    import asyncio

    from bkctl.cli.commands.pulsar.positions import CursorPositions

    writer = RowWriter("PulsarTopicList", _COLUMNS, global_options(), stream=sys.stdout, empty="no topics")
    left_out = SkippedLedgers()
    async with pulsar(uri, also) as (client, catalogue):
        positions = CursorPositions(client)
        with progress("topics", None) as update:
            looked = 0
            async for some in catalogue.with_handler(left_out.note).topics(namespace):
                found: list[Topic] = []
                for topic in some:
                    if isinstance(topic, BkctlError):
                        left_out.note(str(topic))
                    else:
                        found.append(topic)
                writer.write(
                    await asyncio.gather(
                        *(_row(client.metadata.ledgers, positions, t, left_out) for t in found)
                    )
                )
                if writer.full:
                    break
                looked += len(some)
                update(looked, f"{looked:,} read")
    writer.end()
    left_out.end()


async def _row(
    ledgers: "LedgerManager", positions: "CursorPositions", topic: "Topic", left_out: SkippedLedgers
) -> Row:
    from bkctl.pulsar.managed_ledgers import stored_bytes

    known = await positions.of(topic, left_out.note)
    if topic.ledger.source is not None:  # the space counts for the source topic
        topic = topic._replace(ledger=topic.ledger._replace(ledgers=()))
    first, last = await _ends(ledgers, topic)
    return {
        "topic": topic.name,
        "size_bytes": stored_bytes(topic.ledger.ledgers),
        "ledgers": len(topic.ledger.ledgers),
        "copies": None if last is None else last.write_quorum_size,
        "oldest": _made(first),
        "cursors": len(topic.cursors),
        **_held(topic, known),
        "terminated": topic.ledger.terminated is not None,
        "properties": dict(topic.ledger.properties),
    }


def _made(metadata: LedgerMetadata | None) -> str | None:
    """Return the ledger's creation time. Brokers do not store it in the metadata, so the node's is used."""
    if metadata is None:
        return None
    ctime_ms = metadata.created_ms if metadata.ctime_ms is None else metadata.ctime_ms
    return None if ctime_ms is None else iso_time(ctime_ms)


def _held(topic: "Topic", positions: "Mapping[str, CursorProgress]") -> Row:
    """Return what the slowest cursor holds, which is unknown if any position is unreadable."""
    from bkctl.pulsar.backlog import backlog_of, slowest

    if len(positions) < len(topic.cursors):
        return {"held_ledgers": None, "held_bytes": None, "held_by": None}
    name = slowest(positions)
    if name is None or not (backlog := backlog_of(topic.ledger, positions[name])).ledgers:
        return {"held_ledgers": 0, "held_bytes": 0, "held_by": None}
    return {"held_ledgers": len(backlog.ledgers), "held_bytes": backlog.held_bytes, "held_by": name}


async def _ends(
    ledgers: "LedgerManager", topic: "Topic"
) -> tuple[LedgerMetadata | None, LedgerMetadata | None]:
    """Return BookKeeper's metadata for the first and the last ledger of a topic."""
    ids = [LedgerId(ledger.ledger_id) for ledger in topic.ledger.ledgers if ledger.needed]
    found = [item async for group in ledgers.read_many(ids[:1] + ids[-1:]) for item in group]
    known = [metadata if isinstance(metadata, LedgerMetadata) else None for _, metadata in found]
    return (known[0], known[-1]) if known else (None, None)
