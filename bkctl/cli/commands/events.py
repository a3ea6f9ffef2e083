"""`bkctl events`: prints the events of a cluster."""

import sys
from collections.abc import Iterable
from contextlib import aclosing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.app import single_command
from bkctl.cli.confirm import note
from bkctl.cli.event_loop import run
from bkctl.cli.options import Output, global_options
from bkctl.cli.partial_results import accept_partial, exit_if_partial
from bkctl.cli.render import Column, Row, RowWriter
from bkctl.cli.rows.options import warn_if_held_back
from bkctl.cli.shared.snapshots import Refresh, poll_snapshots
from bkctl.cli.standard_input import InputFile
from bkctl.cli.traits import CLUSTER_OPTIONS, Ignored, Traits
from bkctl.errors import BadInputError, MetadataStoreError, PartialResultError
from bkctl.filters.quantities import parse_since
from bkctl.runtime.paths import is_regular_file
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import iso_time, now_ms

if TYPE_CHECKING:
    from bkctl.metadata.event_history import EventHistory
    from bkctl.monitoring.event_log import EventMerger
    from bkctl.monitoring.snapshot import Event, Snapshot

app = single_command()

_SINCE = "1h"  # the default
_HISTORY_S = 1.0  # a slow store must not delay the report that it is unreachable
_DETAILS = ("user", "host", "reason", "result")
_COLUMNS = [
    Column("time"),
    Column("severity", text=lambda word: word.ljust(7), words=("info", "warning", "error")),
    Column("kind", text=lambda word: word.ljust(18)),
    Column("subject", text=lambda word: (word or "-").ljust(20)),
    Column("text"),
    *(Column(name, wide=True) for name in _DETAILS),
]


@app.command()
@Traits(ignores=[Ignored("--refresh", without="--follow"), Ignored(*CLUSTER_OPTIONS, beside="--replay")])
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
            click_type=InputFile(),
            metavar="FILE",
            help="Read a recording of 'bkctl top --record' instead. This needs no cluster.",
        ),
    ] = None,
    ledgers: Annotated[
        bool | None,
        typer.Option(
            "--ledgers/--no-ledgers",
            help="Show ledgers that are created, closed or deleted. Default: yes, except in an unfiltered"
            " table on a terminal.",
        ),
    ] = None,
    refresh: Refresh = 2.0,
) -> None:
    """Show the events of a cluster: `bkctl events --follow`, `bkctl events --since 2d -o jsonl`.

    `bkctl events --replay last-night.jsonl`

    Events cover bookies that start, stop, crash, are lost or become read-only; disk faults; repairs;
    and commands that change the cluster, with their user, host, reason and result. They are printed oldest
    first. The metadata store keeps a bounded history of them. BKCTL_REASON gives any command a reason.

    --follow also reports the problems that 'health' finds, and watches up to 1,000 ledgers: open ones first,
    then the newest. It polls, so events may appear with a delay.

    Exit code 9: events are missing, for example because more than 1,000 ledgers were created in that time.
    """
    ledgers = not _is_for_reading() if ledgers is None else ledgers
    time_ms = now_ms()
    text = since or (None if follow else _SINCE)
    since_ms = None if text is None else parse_since(text, time_ms)
    writer = RowWriter("EventList", _COLUMNS, global_options(), stream=sys.stdout, empty="no events")
    if replay is not None:
        if follow or not is_regular_file(replay):
            raise BadInputError(
                "--follow and --replay exclude each other" if follow else f"no recording at {replay}"
            )
        _print_recorded(writer, replay, parse_since(since, time_ms) if since else 0, ledgers=ledgers)
        return
    if follow:
        warn_if_held_back()
    partial = run(
        _print_events(writer, since_ms, follow=follow, refresh_s=refresh, ledgers=ledgers), follows=follow
    )
    writer.end()
    if not follow:
        exit_if_partial(partial)


def _is_for_reading() -> bool:
    """Return whether the output is an unfiltered table on a terminal. Scripts get all rows by default."""
    options = global_options()
    is_table = options.output in (None, Output.TABLE, Output.WIDE) and options.query is None
    return is_table and not options.filters and sys.stdout.isatty()


def _print_recorded(writer: RowWriter, path: Path, since_ms: int, *, ledgers: bool) -> None:
    from bkctl.monitoring.event_log import EventMerger
    from bkctl.monitoring.recording import Recording

    recording, merger = Recording(path), EventMerger()
    try:
        before = recording.snapshot(0)
        merger.skip(before.events)
        for index in range(1, len(recording)):
            after = recording.snapshot(index)
            new = merger.stored([each for each in after.events if each.host])
            new += merger.derived(_new(before, after))
            _write(writer, (event for event in new if event.time_ms >= since_ms), ledgers=ledgers)
            if writer.full:
                break
            before = after
    finally:
        recording.close()
    writer.end()


async def _print_events(
    writer: RowWriter, since_ms: int | None, *, follow: bool, refresh_s: float, ledgers: bool
) -> PartialResultError | None:
    """Print the events, and return the error if past ones are missing."""
    from bkctl.cli.shared.snapshots import open_store
    from bkctl.metadata.event_history import EventHistory
    from bkctl.monitoring.event_log import EventMerger
    from bkctl.monitoring.past_events import read_events, read_history

    store, merger = await open_store(), EventMerger()
    history, partial = EventHistory(store.tree, store.root), None
    try:
        if since_ms is None:
            merger.skip(await read_history(history, note))
        else:
            past, partial = await accept_partial(read_events(store, since_ms, ledgers=ledgers, merger=merger))
            if partial and follow:
                note(str(partial), despite_quiet=True)
            writer.write(map(_row, past))
            if not (past or follow or partial):
                note("the metadata store has nothing since then")
        if follow:
            await _follow(writer, history, merger, refresh_s, ledgers=ledgers)
    finally:
        await store.close()
    return partial


async def _follow(
    writer: RowWriter, history: "EventHistory", merger: "EventMerger", refresh_s: float, *, ledgers: bool
) -> None:
    from bkctl.monitoring.past_events import LEDGERS_MAX
    from bkctl.monitoring.snapshot import LedgerQuery
    from bkctl.runtime import running_time

    writer.flush()
    before: Snapshot | None = None
    complete = False
    async with aclosing(poll_snapshots(refresh_s, LedgerQuery(limit=LEDGERS_MAX))) as snapshots:
        async for snapshot in snapshots:
            new = []
            with suppress(MetadataStoreError, TimeoutError):  # the next reading has these events too
                new += merger.stored(await running_time.wait_for(history.read(), _HISTORY_S))
            if before is not None:
                new += merger.derived(_new(before, snapshot))
            _write(writer, new, ledgers=ledgers)
            writer.flush()
            if writer.full:
                return
            before = snapshot
            if not complete and snapshot.membership.value is not None and snapshot.counts.value is not None:
                complete = True
                bookies = count_of(snapshot.membership.value, "bookie")
                known = count_of(snapshot.counts.value.ledgers, "ledger")
                note(f"watching {bookies} and {known}; Ctrl-C ends it")


def _write(writer: RowWriter, found: "Iterable[Event]", *, ledgers: bool) -> None:
    from bkctl.monitoring.event_log import is_routine

    writer.write(_row(event) for event in found if ledgers or not is_routine(event))


def _new(before: "Snapshot", after: "Snapshot") -> "Iterable[Event]":
    from bkctl.monitoring.events import events_between, ledger_lifecycle_events

    return (*events_between(before, after), *ledger_lifecycle_events(before, after))


def _row(event: "Event") -> Row:
    return {
        "time": iso_time(event.time_ms),
        "severity": event.severity.value,
        "kind": event.kind,
        "subject": event.subject,
        "text": event.text,
    } | {name: getattr(event, name) or None for name in _DETAILS}
