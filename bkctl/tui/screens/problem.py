"""The screen for one incident: what is wrong, what it means, what to run, and which ledgers it affects."""

from collections.abc import Sequence
from typing import ClassVar

from rich.text import Text
from textual.app import ComposeResult

from bkctl.filters.values import ValueType
from bkctl.monitoring.advice import StoppedBookies, next_step, suggest_last_resort
from bkctl.monitoring.causes import Incident, incidents_of, name_of
from bkctl.monitoring.health_codes import EXPLANATIONS
from bkctl.monitoring.remedies import AffectedLedger, Remedy, affected_bookie, named_ledgers, remedies_for
from bkctl.monitoring.snapshot import LedgerQuery, Problem
from bkctl.runtime.advice import join_quoted, readdress
from bkctl.runtime.text import one_line
from bkctl.tui.actions import Action, Danger, Selection
from bkctl.tui.equivalents import Equivalent, ledgers_by_id
from bkctl.tui.frame import Frame
from bkctl.tui.host import TopHost
from bkctl.tui.palette import SEVERITY_SIGNS, Palette
from bkctl.tui.screens.view import Target, View
from bkctl.tui.table import Column, RowTable
from bkctl.tui.text_pane import TextPane, wrapped

_BOX_LINES = 3  # the borders and the titles of a table
_TEXT_MARGIN = 4
_NO_REMEDY = "no command helps; follow the text above"


class ProblemView(View):
    """Shows the incident that contains a problem. `subject` is the problem's code and subject."""

    HELP: ClassVar[str] = (
        "Enter runs the command under the cursor; one that changes something shows its dry run first. Tab "
        "goes to the ledgers and to the text, and z expands them. a lists all actions on the bookie."
    )

    def __init__(self, subject: str = "") -> None:
        super().__init__(subject)
        self._incident: Incident | None = None
        self._paragraphs: Sequence[Text] = ()
        self._about = TextPane(classes="box")
        self._remedies = RowTable(_REMEDY_COLUMNS, lambda each: each.words, sorts=(), empty="", id="remedies")
        self._ledgers = RowTable(
            _LEDGER_COLUMNS, lambda each: each.ledger_id, empty="loading …", id="ledgers"
        )

    def compose(self) -> ComposeResult:
        self._remedies.border_title = "what to do"
        yield self._about
        yield self._remedies.add_class("box")
        yield self._ledgers.add_class("box")

    @property
    def table(self) -> RowTable[Remedy]:
        return self._remedies

    @property
    def hints(self) -> Sequence[tuple[str, str]]:
        return ("Enter", "run" if self._remedies.has_focus else "open"), ("Tab", "next box")

    @property
    def status(self) -> str:
        return ""

    @property
    def equivalent(self) -> Equivalent:
        if self._ledgers.has_focus:
            return ledgers_by_id([row.ledger_id for row in self._ledgers.rows])
        remedy = self._remedies.chosen
        return Equivalent.of("health", "--detail") if remedy is None else Equivalent.of(*remedy.words)

    @property
    def selection(self) -> Selection | None:
        if self._ledgers.has_focus:
            return super().selection
        subject = self.subject.partition(" ")[2]
        is_bookie = self.frame is not None and self.frame.snapshot.bookie(subject) is not None
        return Selection("bookie", (subject,)) if is_bookie else None

    def target_of(self, row: Remedy | AffectedLedger) -> Target | None:
        return ("ledger", str(row.ledger_id)) if isinstance(row, AffectedLedger) else None

    def on_row_table_chosen(self, message: RowTable.Chosen) -> None:
        if isinstance(message.row, Remedy):
            self.post_message(self.Run(Action(message.row.purpose, Danger.UNDECLARED, message.row.words)))

    def draw(self, frame: Frame) -> None:
        snapshot, palette = frame.snapshot, frame.palette
        incidents = (each for each in incidents_of(snapshot) if self.subject in map(name_of, each.problems))
        incident = self._incident = next(incidents, None)
        commands = self.app.commands if isinstance(self.app, TopHost) else None
        stopped = None if commands is None or incident is None else commands.stopped(snapshot)
        self._paragraphs = _paragraphs(incident, frame, stopped)
        self._about.show(lambda width: [self._text_lines(width)], palette)
        self._remedies.empty = "" if incident is None else _NO_REMEDY
        self._remedies.show([] if incident is None else remedies_for(incident, snapshot, stopped), palette)
        self._draw_ledgers(frame)
        self._fit_parts()

    def _draw_ledgers(self, frame: Frame) -> None:
        snapshot, incident = frame.snapshot, self._incident
        rows: dict[int, AffectedLedger] = {}
        for named in () if incident is None else named_ledgers(incident, snapshot):
            rows.setdefault(named.ledger_id, named)
        bookie_id = "" if incident is None else affected_bookie(incident, snapshot)
        self.ask_for(LedgerQuery(bookie_id=bookie_id) if bookie_id else None)
        page = snapshot.page.value
        for row in () if page is None else page.rows:  # until the scan has ended, these are only some of them
            if bookie_id in (*row.bookies, *row.former_bookies):
                text = ", ".join(filter(None, (row.state.lower(), row.owner)))
                rows.setdefault(row.ledger_id, AffectedLedger(row.ledger_id, text))
        matched = page.matched if page is not None and page.query == self.asked else None
        if page is not None and page.searched is not None and not matched:
            matched = None
        is_counted = matched is not None or not bookie_id
        count = max(matched or 0, len(rows)) if is_counted else 0
        self._ledgers.empty = "none is known" if is_counted else "loading …"
        self._ledgers.border_title = f"affected ledgers ({count:,})" if count else "affected ledgers"
        self._ledgers.show(list(rows.values()), frame.palette)

    def _text_lines(self, width: int) -> list[Text]:
        return [line for paragraph in self._paragraphs for line in wrapped(paragraph, width)]

    def on_resize(self) -> None:
        self._fit_parts()

    def end_zoom(self) -> None:
        super().end_zoom()
        self._fit_parts()

    def _fit_parts(self) -> None:
        """Give the commands and the text the lines that they need, but keep a row for the ledgers."""
        width, height = self.size
        if not self.zoomed and width > _TEXT_MARGIN:
            remedies = min(max(self._remedies.total, 1) + _BOX_LINES, height // 2)
            needed = len(self._text_lines(width - _TEXT_MARGIN)) + 2
            self._remedies.styles.height = remedies
            self._about.styles.height = max(min(needed, height - remedies - _BOX_LINES - 1), 3)


def _paragraphs(incident: Incident | None, frame: Frame, stopped: StoppedBookies | None) -> list[Text]:
    palette = frame.palette
    if incident is None:
        return [Text("● This problem is resolved.", palette.ok)]
    found = [_finding(problem, palette) for problem in incident.problems]
    if incident.cause.code in EXPLANATIONS and (
        action := next_step(incident.cause, frame.snapshot, stopped).action
    ):
        found.append(Text(f"To do: {one_line(action)}", f"bold {palette.text}"))
    for problem in incident.problems:
        if (
            explanation := EXPLANATIONS.get(problem.code)
        ) is not None:  # a recording may be from a later release
            code = "" if problem is incident.cause else f"{problem.code}: "
            found += [
                Text(),
                Text.assemble((code, palette.muted), (readdress(explanation.meaning), palette.text)),
            ]
        if advice := suggest_last_resort(problem, frame.snapshot, stopped):
            found.append(Text(f"Last resort: {one_line(advice)}", palette.warning))
    return found


def _finding(problem: Problem, palette: Palette) -> Text:
    heading = f"{SEVERITY_SIGNS[problem.severity]} {one_line(name_of(problem))}: "
    return Text.assemble(
        (heading, palette.of_severity(problem.severity)), (one_line(problem.text), palette.text)
    )


_REMEDY_COLUMNS: list[Column[Remedy]] = [
    Column("command", "COMMAND", 44, lambda each: join_quoted(each.words), flexible=True, width_max=80),
    Column(
        "purpose", "PURPOSE", 28, lambda each: each.purpose, lambda each, p, w: Text(each.purpose, p.muted),
        flexible=True, rank=1,
    ),
]  # fmt: skip
_LEDGER_COLUMNS: list[Column[AffectedLedger]] = [
    Column("ledger", "LEDGER", 10, lambda each: each.ledger_id, right=True, type=ValueType.NUMBER),
    Column("text", "STATE", 30, lambda each: each.text, flexible=True, width_max=200),
]
