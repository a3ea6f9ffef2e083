"""The overview screen for the whole cluster."""

from collections.abc import Sequence
from typing import Any, ClassVar

from rich.text import Text
from textual.app import ComposeResult
from textual.containers import Container, Horizontal

from bkctl.filters.values import ValueType
from bkctl.formats.long_names import natural_sort_key
from bkctl.monitoring.busy_ledgers import by_rate
from bkctl.monitoring.causes import Incident, incidents_of
from bkctl.monitoring.event_log import is_notable
from bkctl.monitoring.history import CLUSTER
from bkctl.monitoring.serialization import to_document
from bkctl.monitoring.snapshot import Bookie, Event, LedgerRow, Problem, Severity, Snapshot
from bkctl.tui import numbers
from bkctl.tui.equivalents import Equivalent, ListCommand, ledgers_by_id
from bkctl.tui.frame import Frame
from bkctl.tui.graph_panel import GraphPanel, plot_traffic
from bkctl.tui.palette import SEVERITY_SIGNS, Palette
from bkctl.tui.panel import Panel
from bkctl.tui.screens.bookie_table import BOOKIE_LIST, BookieTable
from bkctl.tui.screens.cluster_facts import fact_line, fact_lines
from bkctl.tui.screens.events import event_target, events_equivalent, is_failure
from bkctl.tui.screens.overview_layout import BOXED_FROM, WIDE_FROM, divide
from bkctl.tui.screens.view import Target, View
from bkctl.tui.table import Column, RowTable

_BOOKIE_COLUMNS = ("bookie", "state", "disk", "adds", "trend", "reads", "p99", "readp99", "note")
_TWO_GRAPH_ROWS_FROM = 16  # lines
_CRUMB_WIDTH = 13  # the part of the status line that the screen's name takes
_SEVERITY_RANKS = {Severity.ERROR: 0, Severity.WARNING: 1}
_PROBLEM_LIST: ListCommand[Problem] = ListCommand(("health",), lambda problem: {"code": problem.code})


class Overview(View):
    """Shows the traffic, the problems, the bookies, the busiest open ledgers and the latest events."""

    HELP: ClassVar[str] = (
        "Tab moves between the boxes, z expands one, and Enter opens a row. P opens the worst problem; its "
        "row includes its effects. DISK is a bookie's fullest directory. An entry with three replicas counts "
        "as three replica writes. `pending` counts the under-replicated ledgers, which are marked with ✗."
    )
    DEFAULT_CSS = """
    Overview #graphs { layout: horizontal; }
    Overview #graphs.stacked { layout: vertical; }
    Overview #writing { width: 2fr; }
    Overview.wide #writing, Overview #graphs.stacked #writing { width: 1fr; }
    Overview #adds { width: 1.2fr; }
    Overview.wide #adds, Overview .stacked #adds { width: 1fr; }
    Overview #read_p99_ms { display: none; }
    Overview.wide #read_p99_ms, Overview .stacked #read_p99_ms { display: block; }
    Overview RowTable { padding-right: 1; }
    Overview #bookies { width: 1fr; }
    Overview #facts { width: 44; display: none; }
    Overview.wide.boxed #facts { display: block; }
    Overview #bottom { height: 1fr; }
    Overview.wide #bottom { layout: horizontal; }
    Overview.wide #ledgers { width: 12fr; }
    Overview.wide #events { width: 8fr; }
    """

    def compose(self) -> ComposeResult:
        with Container(id="graphs"):
            with Horizontal(id="writing"):
                yield GraphPanel("replica writes", "adds", place="bookies")
                yield GraphPanel("add p99", "add_p99_ms", place="bookies")
            with Horizontal():
                yield GraphPanel("reads", "reads", place="bookies")
                yield GraphPanel("read p99", "read_p99_ms", place="bookies")
        yield RowTable(
            _PROBLEM_COLUMNS,
            lambda incident: incident.name,
            empty="no problem is known",
            alarm=lambda i: i.severity is Severity.ERROR or i.cause.code == "LEDGERS_UNDERREPLICATED",
            ranked=True,
            id="problems",
        )
        with Horizontal(id="middle"):
            yield BookieTable(_BOOKIE_COLUMNS, ranked=True, id="bookies")
            yield Panel("cluster", place="replication", id="facts")
        with Container(id="bottom"):
            yield RowTable(
                self._ledger_columns(),
                lambda row: row.ledger_id,
                empty="loading …",
                alarm=self._is_under_replicated,
                ranked=True,
                id="ledgers",
            )
            yield RowTable(
                self._event_columns(),
                lambda event: event,
                empty="nothing has happened yet",
                alarm=is_failure,
                ranked=True,
                id="events",
            )

    def on_resize(self) -> None:
        self._fit_parts()

    @property
    def table(self) -> BookieTable:
        return self.query_one(BookieTable)

    @property
    def hints(self) -> Sequence[tuple[str, str]]:
        return [("P", "problem")] if self.frame is not None and self.frame.snapshot.problems else []

    @property
    def equivalent(self) -> Equivalent:
        table: RowTable[Any] = self.table_in_use or self.table
        match table.id:
            case "problems":
                return _PROBLEM_LIST.for_rows([problem for row in table.rows for problem in row.problems])
            case "ledgers":
                return ledgers_by_id([row.ledger_id for row in table.rows])
            case "events":
                return events_equivalent(table.rows, None if table.sort_key else "-time")
        if table.is_filtered or table.sort_key:
            return BOOKIE_LIST.for_table(table)
        return Equivalent.of("cluster", "status")

    @property
    def status(self) -> Text | str:
        frame = self.frame
        if frame is None:
            return ""
        if frame.snapshot.membership.error is not None:
            return Text(f"the bookie list is {frame.age(frame.snapshot.membership)} old", frame.palette.error)
        has_facts = self.has_class("wide", "boxed")
        return "" if has_facts else fact_line(frame, self.size.width - _CRUMB_WIDTH)

    def draw(self, frame: Frame) -> None:
        palette, snapshot = frame.palette, frame.snapshot
        plot_traffic(self.query(GraphPanel), frame, CLUSTER)
        self._part("problems").show(incidents_of(snapshot), palette)
        self.table.draw(frame, _worst_first(frame))
        self.query_one("#facts", Panel).show(lambda w, h, p: fact_lines(frame, w), palette)
        counts, ledgers = snapshot.counts.value, self._part("ledgers")
        known = counts is not None and counts.complete and not counts.open
        ledgers.empty = "no ledger is open" if known else frame.error_text(snapshot.counts) or "loading …"
        ledgers.show(_busiest(snapshot), palette)
        self._part("events").show([event for event in snapshot.events[::-1] if is_notable(event)], palette)
        self._fit_parts()

    def end_zoom(self) -> None:
        super().end_zoom()
        self._fit_parts()

    def _part(self, name: str) -> RowTable[Any]:
        return self.query_one(f"#{name}", RowTable)

    def _fit_parts(self) -> None:
        """Give each part its share of the screen."""
        tables = {str(table.id): table for table in self.query(RowTable)}
        # A covered screen has no size, and when a screen closes, its widgets vanish first.
        if self.zoomed or not self.size or len(tables) < len(_TITLES):
            return
        width, height = self.size
        wide, boxed = width >= WIDE_FROM, height >= BOXED_FROM
        self.set_class(wide, "wide")
        self.set_class(boxed, "boxed")
        heights = divide(width, height, **{name: table.total for name, table in tables.items()})
        graphs = self.query_one("#graphs")
        graphs.set_class(heights.graphs >= _TWO_GRAPH_ROWS_FROM, "stacked")
        graphs.styles.height = heights.graphs
        self.query_one("#middle").styles.height = heights.bookies
        tables["ledgers"].styles.height = heights.ledgers
        tables["problems"].styles.height = heights.problems
        if not heights.problems and tables["problems"].has_focus:
            self.take_focus()
        tables["problems"].display = bool(heights.problems)
        for name, table in tables.items():
            table.banded = not boxed
            table.set_class(boxed, "box")
            table.border_title = _TITLES[name]
            table.unlisted = self._unlisted_ledgers() if name == "ledgers" else 0

    def _unlisted_ledgers(self) -> int:
        counts = None if self.frame is None else self.frame.snapshot.counts.value
        return 0 if counts is None else max(counts.open - self._part("ledgers").total, 0)

    def on_panel_opened(self, message: Panel.Opened) -> None:
        message.stop()
        self.post_message(self.Goto(message.place))

    def target_of(self, row: Incident | Bookie | LedgerRow | Event) -> Target | None:
        if isinstance(row, Bookie):
            return "bookie", row.bookie_id
        if isinstance(row, LedgerRow):
            return "ledger", str(row.ledger_id)
        if isinstance(row, Event):
            return event_target(row)
        return "problem", row.name

    def subject_of(self, row: Incident | Bookie | LedgerRow | Event) -> Target | None:
        if not isinstance(row, Incident):
            return self.target_of(row)
        subject = row.cause.subject
        return ("bookie", subject) if self.frame is not None and self.frame.snapshot.bookie(subject) else None

    def document(self, row: Incident | Bookie | LedgerRow | Event) -> Any:
        if isinstance(row, Incident):
            return {**to_document(row.cause), "effects": to_document(row.effects)}
        return super().document(row)

    def _is_under_replicated(self, row: LedgerRow) -> bool:
        return self.frame is not None and self.frame.failures.is_under_replicated(row)

    def _ledger_columns(self) -> list[Column[LedgerRow]]:
        return [
            Column(
                "ledger_id", "LEDGER", 9, lambda r: r.ledger_id,
                lambda r, p, w: f"{'✗ ' if self._is_under_replicated(r) else ''}{r.ledger_id}",
                flexible=True, width_max=11,
            ),
            Column(
                "rate", "+/s", 5, lambda r: r.entries_per_second,
                lambda r, p, w: Text(numbers.count(r.entries_per_second), p.adds), right=True,
                type=ValueType.NUMBER,
            ),
            Column(
                "lac", "LAC", 10, lambda r: r.lac, lambda r, p, w: numbers.entry_id(r.lac, w), right=True,
                type=ValueType.ENTRY_ID,
            ),
            Column(
                "quorums", "E/Qw/Qa", 7, lambda r: r.ensemble_size,
                lambda r, p, w: Text(f"{r.ensemble_size}/{r.write_quorum_size}/{r.ack_quorum_size}", p.muted),
                rank=4, filtered=lambda r: f"{r.ensemble_size}/{r.write_quorum_size}/{r.ack_quorum_size}",
            ),
            Column(
                "bookies", "ENSEMBLE", 42, lambda r: " ".join(r.bookies), flexible=True, names=True,
                in_full=True,
            ),
            Column(
                "owner", "OWNER", 12, lambda r: r.owner or None,
                lambda r, p, w: Text(numbers.tail(r.owner or "-", w), p.muted),
                flexible=True, width_max=48, rank=3,
            ),
        ]  # fmt: skip

    def _ago(self, event: Event, palette: Palette, _width: int) -> Text:
        return Text(numbers.span(self._age_ms(event)), palette.muted)

    def _age_ms(self, event: Event) -> int | None:
        return None if self.frame is None else self.frame.now_ms - event.time_ms

    def _event_columns(self) -> list[Column[Event]]:
        return [
            Column(
                "time",
                "AGO",
                6,
                lambda e: e.time_ms,
                self._ago,
                type=ValueType.MILLISECONDS,
                filtered=self._age_ms,
            ),
            Column("severity", "", 1, lambda e: e.severity.value, _severity),
            Column("text", "EVENT", 20, _event_text, flexible=True, width_max=200),
        ]


_TITLES = {
    "problems": "problems",
    "bookies": "bookies",
    "ledgers": "busiest open ledgers",
    "events": "events",
}


def _severity(row: Incident | Event, palette: Palette, _width: int) -> Text:
    return Text(SEVERITY_SIGNS[row.severity], palette.of_severity(row.severity))


def _incident_text(incident: Incident) -> str:
    """Return the cause with its effects. Those on the same bookie appear as codes, to avoid repetition."""
    cause, effects = incident.cause, incident.effects
    codes = dict.fromkeys(each.code for each in effects if each.subject and each.code != cause.code)
    texts = [each.text for each in incident.problems if not each.subject or each.code == cause.code]
    return "; ".join([*texts, *([f"causes {', '.join(codes)}"] if codes else [])])


_PROBLEM_COLUMNS: list[Column[Incident]] = [
    Column("severity", "", 1, lambda i: i.severity.value, _severity),
    Column("code", "CODE", 24, lambda i: i.cause.code, rank=1),
    Column("subject", "SUBJECT", 14, lambda i: i.cause.subject, flexible=True, width_max=24, names=True),
    Column("text", "PROBLEM", 50, _incident_text, flexible=True, width_max=200),
]


def _event_text(event: Event) -> str:
    target = event_target(event)
    if target is not None and target[0] == "ledger":
        return f"ledger {event.subject} {event.kind.removeprefix('ledger_').replace('_', ' ')}: {event.text}"
    if event.kind.startswith("operation"):
        return event.text
    if event.kind.endswith("_over") and not event.host:
        return f"{event.subject} {event.kind.removesuffix('_over').upper()} {event.text}".lstrip()
    return f"{event.subject} {event.text}".lstrip()


def _worst_first(frame: Frame) -> list[Bookie]:
    """Sort the bookies by their most severe problem, and then by name, so that rows rarely move."""
    snapshot, failed = frame.snapshot, frame.failures.bookies
    ranks: dict[str, int] = {}
    for problem in snapshot.problems:
        ranks[problem.subject] = min(_SEVERITY_RANKS.get(problem.severity, 2), ranks.get(problem.subject, 2))
    return sorted(
        snapshot.bookies,
        key=lambda b: (
            b.bookie_id not in failed,
            ranks.get(b.bookie_id, 3),
            natural_sort_key(b.bookie_id),
        ),
    )


def _busiest(snapshot: Snapshot) -> Sequence[LedgerRow]:
    """Return the busiest open ledgers. Recordings from older versions have only a page of ledgers."""
    if snapshot.busiest is not None:
        return snapshot.busiest
    return () if snapshot.page.value is None else by_rate(snapshot.page.value.rows)
