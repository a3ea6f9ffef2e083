"""`bkctl log recover`: makes the last records of a killed writer readable."""

from contextlib import suppress
from typing import Annotated

import typer

from bkctl.cli import confirm, quantities
from bkctl.cli.commands.log.namespace import (
    NamespaceOption,
    StreamArgument,
    namespace_to_change,
    namespace_to_read,
    require_change_allowed,
)
from bkctl.cli.description import emit_sentences
from bkctl.cli.event_loop import run
from bkctl.cli.render import Column, Row
from bkctl.cli.traits import Traits
from bkctl.errors import ConflictError
from bkctl.runtime.text import count_of

_COLUMNS = [Column("stream"), Column("segments"), Column("records")]


@Traits(changes=True, one_row=True, columns=lambda: _COLUMNS)
def recover(
    stream: StreamArgument,
    wait: Annotated[
        float,
        typer.Option(
            "--wait",
            click_type=quantities.duration(),
            metavar="DURATION",
            help="Time to wait for the writer's lock to expire, in seconds unless a unit is given.",
        ),
    ] = 60,
    namespace: NamespaceOption = None,
) -> None:
    """Make the last records of a killed writer readable.

    `bkctl log recover orders`

    This completes the segment that the writer left open, as the next writer would, and writes no record. It
    never stops a writer that holds the lock of the stream. A killed writer's lock expires with its session.
    """
    require_change_allowed(namespace)
    numbers, writer = run(_open_segments(namespace, stream))
    condition = "" if writer is None else f", once the lock of {writer} has expired"
    confirm.preview(f"completes {count_of(len(numbers), 'open segment')} of stream {stream}{condition}")
    if writer is not None and wait > 0:
        confirm.note(f"waiting up to {wait:g} s for the lock of {writer} to expire")
    records = run(_recover(namespace, stream, numbers, wait)) if numbers else 0
    row = {"stream": stream, "segments": len(numbers), "records": records}
    emit_sentences("LogRecovery", [row], _COLUMNS, _sentence)


async def _open_segments(namespace: str | None, stream: str) -> tuple[list[int], str | None]:
    """Return the numbers of the open segments, and their writer."""
    from bkctl.client.reachability import with_bookies
    from bkctl.streams.lock import owner_of

    async with namespace_to_read(namespace) as logs:
        numbers = [each.number for each in await logs.store.segments(stream) if not each.completed]
        return numbers, await with_bookies(logs.client, owner_of(logs.store, stream)) if numbers else None


async def _recover(namespace: str | None, stream: str, numbers: list[int], wait_s: float) -> int:
    """Complete the segments, and return the number of their records."""
    from bkctl.streams.lock import owner_of

    async with namespace_to_change(namespace) as logs:
        with suppress(ConflictError):  # a standby that gets the lock first completes them too
            await (await logs.writer(stream, create=False, wait_ms=wait_s * 1000)).close()
        segments = [each for each in await logs.store.segments(stream, numbers[0]) if each.number in numbers]
        if not all(each.completed for each in segments):
            writer = await owner_of(logs.store, stream) or "another writer"
            raise ConflictError(
                f"stream {stream} is still locked by {writer}; stop that writer if it has stalled, or give "
                "a longer --wait if it has died"
            )
        return sum(each.records for each in segments)


def _sentence(row: Row) -> str:
    if not row["segments"]:
        return f"stream {row['stream']}: nothing to recover"
    completed = f"{count_of(row['segments'], 'segment')} with {count_of(row['records'], 'record')}"
    return f"stream {row['stream']}: completed {completed}"
