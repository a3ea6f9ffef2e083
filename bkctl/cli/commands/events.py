"""`bkctl events`: prints the events of a cluster."""

import select
import sys
from collections.abc import Iterable
from contextlib import aclosing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.app import single_command
from bkctl.cli.arguments import parse_since
from bkctl.cli.confirm import note
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options
from bkctl.cli.render import Column, Row, RowWriter
from bkctl.cli.shared.snapshots import Refresh, poll_snapshots
from bkctl.errors import BadInputError
from bkctl.runtime.timestamps import now_ms

if TYPE_CHECKING:
    from bkctl.monitoring.snapshot import Event, Snapshot

app = single_command()

_SINCE = "1h"  # the default
_LEDGERS_S_MAX = 15.0  # the time limit for listing all ledgers and reading the newest
_LEDGERS_MAX = 1_000  # ledgers to report and to watch: the open ones, then the newest
_COLUMNS = [
    Column("time"),
    Column("severity", text=lambda word: word.ljust(7), words=("info", "warning", "error")),
    Column("kind", text=lambda word: word.ljust(18)),
    Column("subject", text=lambda word: (word or "-").ljust(20)),
    Column("text"),
]


@app.command()
def events(
    follow: Annotated[
        bool, typer.Option("-f", "--follow", help="Keep printing new events until Ctrl-C.")
    ] = False,
    since: Annotated[
        str | None,
        typer.Option(
            "--since",
            metavar="TIME",
            help="Start in the past: 30m, 4h, 2d, or 2026-01-31T12:00:00Z. Default without --follow:"
            f" {_SINCE}.",
        ),
    ] = None,
    replay: Annotated[
        Path | None,
        typer.Option(
            "--replay",
            metavar="FILE",
            help="Read a recording of 'bkctl top --record' instead. This needs no cluster.",
        ),
    ] = None,
    refresh: Refresh = 2.0,
) -> None:
    """Show the events of a cluster: `bkctl events --follow`, `bkctl events --since 2d -o jsonl`.

    `bkctl events --replay last-night.jsonl`

    Events cover bookies that join, leave, restart, become read-only or fill up; ledgers that are created,
    closed, recovered, deleted or moved; the auditor; under-replication; and problems with disks, journals and
    garbage collection. They are printed oldest first.

    Past events are limited to what the metadata store still contains: registrations, under-replication
    markers, locks, and the creation times of existing ledgers. New events are polled, so they may appear with
    a delay. The command watches up to 1,000 ledgers: open ones first, then the newest.
    """
    time_ms = now_ms()
    text = since or (None if follow else _SINCE)
    since_ms = None if text is None else parse_since(text, time_ms)
    writer = RowWriter("EventList", _COLUMNS, global_options(), stream=sys.stdout)
    if replay is not None:
        if follow or not replay.is_file():
            raise BadInputError(
                "--follow and --replay exclude each other" if follow else f"no recording at {replay}"
            )
        _print_recorded(writer, replay, parse_since(since, time_ms) if since else 0)
        return
    run(_print_events(writer, since_ms, follow=follow, refresh_s=refresh))
    writer.end()


def _print_recorded(writer: RowWriter, path: Path, since_ms: int) -> None:
    from bkctl.monitoring.recording import Recording

    recording = Recording(path)
    try:
        before = recording.snapshot(0)
        for index in range(1, len(recording)):
            after = recording.snapshot(index)
            writer.write(_row(event) for event in _new(before, after) if event.time_ms >= since_ms)
            if writer.full:
                break
            before = after
    finally:
        recording.close()
    writer.end()


async def _print_events(writer: RowWriter, since_ms: int | None, *, follow: bool, refresh_s: float) -> None:
    if since_ms is not None:
        past = await _past(since_ms)
        writer.write(map(_row, past))
        if not past and not follow:
            note("the metadata store has nothing since then")
    if follow:
        await _follow(writer, refresh_s)


async def _past(since_ms: int) -> "list[Event]":
    import asyncio

    from bkctl.cli.shared.snapshots import open_store
    from bkctl.monitoring.past_events import ledger_creation_events, past_events

    store = await open_store()
    made: list[Event] = []
    try:
        found = await past_events(store.tree, store.root, since_ms)
        try:
            async with asyncio.timeout(_LEDGERS_S_MAX):
                made = await ledger_creation_events(store.ledgers, since_ms, _LEDGERS_MAX)
        except TimeoutError:
            note(f"without created ledgers: they could not be listed within {_LEDGERS_S_MAX:g} s")
    finally:
        await store.close()
    if len(made) == _LEDGERS_MAX:
        note(f"only the {_LEDGERS_MAX:,} newest ledgers are reported")
    return sorted(found + made, key=lambda event: event.time_ms)


async def _follow(writer: RowWriter, refresh_s: float) -> None:
    from bkctl.monitoring.snapshot import LedgerQuery

    writer.flush()
    before: Snapshot | None = None
    complete = False
    async with aclosing(poll_snapshots(refresh_s, LedgerQuery(limit=_LEDGERS_MAX))) as snapshots:
        async for snapshot in snapshots:
            if before is not None:
                writer.write(map(_row, _new(before, snapshot)))
                writer.flush()
            if writer.full:
                return
            _require_reader()
            before = snapshot
            if not complete and snapshot.membership.value is not None and snapshot.counts.value is not None:
                complete = True
                bookies, ledgers = snapshot.membership.value, snapshot.counts.value.ledgers
                note(f"watching {bookies} bookies and {ledgers:,} ledgers; Ctrl-C ends it")


def _new(before: "Snapshot", after: "Snapshot") -> "Iterable[Event]":
    from bkctl.monitoring.events import events_between, ledger_lifecycle_events

    return (*events_between(before, after), *ledger_lifecycle_events(before, after))


def _row(event: "Event") -> Row:
    from bkctl.runtime.timestamps import iso_time

    return {
        "time": iso_time(event.time_ms),
        "severity": event.severity.value,
        "kind": event.kind,
        "subject": event.subject,
        "text": event.text,
    }


def _require_reader() -> None:
    """Raise BrokenPipeError if the reader of stdout has exited, which an idle cluster would not reveal."""
    poll = select.poll()
    try:
        poll.register(sys.stdout.fileno(), 0)
    except (OSError, ValueError):
        return  # stdout is not a file, as in a test
    if any(found & select.POLLERR for _, found in poll.poll(0)):
        raise BrokenPipeError
