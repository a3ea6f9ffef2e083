"""The screen that lists the newest events."""

from collections.abc import Sequence
from typing import Any, ClassVar

from rich.text import Text
from textual.app import ComposeResult

from bkctl.filters.values import ValueType
from bkctl.monitoring.event_log import is_routine
from bkctl.monitoring.serialization import to_document
from bkctl.monitoring.snapshot import Event, Severity
from bkctl.runtime.timestamps import iso_time
from bkctl.tui import numbers
from bkctl.tui.equivalents import Equivalent, ListCommand
from bkctl.tui.frame import Frame
from bkctl.tui.palette import SEVERITY_SIGNS, Palette
from bkctl.tui.screens.view import Target, View
from bkctl.tui.table import Column, RowTable

_RANKS = {"error": 0, "warning": 1, "info": 2}
_OBSERVED = "the events that only this view has observed"


class Events(View):
    """Shows a table of events, newest first."""

    HELP: ClassVar[str] = "The newest first. Enter opens the bookie or ledger that an event is about."

    def compose(self) -> ComposeResult:
        yield RowTable(
            self._columns(),
            lambda item: item[0],
            sort="number",
            descending=True,
            empty="nothing has happened yet",
            alarm=lambda item: is_failure(item[1]),
            ranked=True,
        )

    @property
    def equivalent(self) -> Equivalent:
        table = self.table
        is_complete = not table.is_filtered and table.sort_key in ("number", "ago")
        order = "-time" if table.descending else "time"
        return events_equivalent([event for _, event in table.rows], order if is_complete else None)

    @property
    def table(self) -> RowTable[tuple[int, Event]]:
        return self.query_one(RowTable)

    def draw(self, frame: Frame) -> None:
        self.table.show(list(enumerate(frame.snapshot.events)), frame.palette)

    def target_of(self, row: tuple[int, Event]) -> Target | None:
        return event_target(row[1])

    def document(self, row: tuple[int, Event]) -> Any:
        return to_document(row[1])

    def _age_ms(self, item: tuple[int, Event]) -> int | None:
        return None if self.frame is None else self.frame.now_ms - item[1].time_ms

    def _columns(self) -> list[Column[tuple[int, Event]]]:
        return [
            Column(
                "number", "TIME", 8, lambda item: item[0],
                lambda item, p, w: Text(numbers.date(item[1].time_ms)[11:], p.muted),
                filtered=lambda item: numbers.date(item[1].time_ms)[11:],
            ),
            Column(
                "ago", "AGO", 6, lambda item: item[1].time_ms,
                lambda item, p, w: numbers.span(self._age_ms(item)), right=True, rank=1,
                type=ValueType.MILLISECONDS, filtered=self._age_ms,
            ),
            Column(
                "severity", "", 1, lambda item: _RANKS[item[1].severity], _severity,
                filtered=lambda item: item[1].severity.value,
            ),
            Column("kind", "KIND", 20, lambda item: item[1].kind, rank=3),
            Column(
                "subject", "SUBJECT", 14, lambda item: item[1].subject, flexible=True, width_max=32,
                names=True,
            ),
            Column("text", "WHAT", 40, lambda item: item[1].text, flexible=True, width_max=200),
        ]  # fmt: skip


def events_equivalent(events: Sequence[Event], order: str | None) -> Equivalent:
    """Return the command that lists those of the events that are stored, which are the ones with a host.

    `order` is the value of --sort if these are all recent events by time, and None if they are a selection.
    """
    stored_ms = [event.time_ms for event in events if event.host]
    routine = "--ledgers" if any(map(is_routine, events)) else "--no-ledgers"
    words = ("events", "--since", iso_time(min(stored_ms, default=0)), routine, "--filter", "host!=-")
    if order is None:
        return ListCommand(words, _identity, omits=_OBSERVED).for_rows(events)
    remark = f"It omits {_OBSERVED}." if len(stored_ms) < len(events) else ""
    if not stored_ms:
        return Equivalent.of("events", "--follow", remark=remark)
    return Equivalent.of(*words, "--sort", order, remark=remark)


def _identity(event: Event) -> dict[str, str] | None:
    return (
        {"time": iso_time(event.time_ms), "kind": event.kind, "subject": event.subject}
        if event.host
        else None
    )


def event_target(event: Event) -> Target | None:
    """Return the screen that shows the subject of an event, or None."""
    if event.kind.startswith(("ledgers", "replication", "marks", "worker")):
        return "replication", ""
    if event.kind.startswith(("ledger", "ensemble")):
        return "ledger", event.subject
    if (
        event.kind.startswith(("bookie", "auditor", "disk", "directory", "maintenance", "scrub", "entries"))
        and event.subject
    ):
        return "bookie", event.subject
    return None


def is_failure(event: Event) -> bool:
    return event.severity is Severity.ERROR or event.kind == "ledgers_marked"


def _severity(item: tuple[int, Event], palette: Palette, _width: int) -> Text:
    severity = item[1].severity
    return Text(SEVERITY_SIGNS[severity], palette.of_severity(severity))
