"""The detail screen for one ledger."""

from collections.abc import Iterable, Sequence
from typing import Any, ClassVar

from rich.text import Text
from textual.app import ComposeResult

from bkctl.filters.values import ValueType
from bkctl.monitoring.entries.api import Item
from bkctl.monitoring.snapshot import LedgerView, Reading, ReplicaView, SegmentView
from bkctl.tui import entry_browser, numbers, ribbon
from bkctl.tui.actions import Selection
from bkctl.tui.entry_browser import EntryBrowser
from bkctl.tui.entry_table import item_document
from bkctl.tui.equivalents import Equivalent, ListCommand
from bkctl.tui.failures import state_of
from bkctl.tui.frame import Frame, state_text
from bkctl.tui.host import TopHost
from bkctl.tui.palette import PALETTES, Palette
from bkctl.tui.panel import Panel
from bkctl.tui.screens.view import Target, View
from bkctl.tui.table import Column, RowTable

_FACT_LINES = 5
_BOX_LINES = 3  # the borders and the titles of a table
_SEGMENT_ROWS = 4
_LEGEND = (
    (ribbon.WHOLE, "present"),
    (ribbon.PART, "partly"),
    (ribbon.NONE, "missing"),
    (ribbon.NEWER, "newer"),
    (ribbon.UNKNOWN, "unknown"),
    (ribbon.ABSENT, "elsewhere"),
)


class LedgerScreen(View):
    """Shows a ledger's metadata, its segments, and the LAC and stored entries of each bookie."""

    HELP: ClassVar[str] = (
        "One line per bookie: LAC, how far it lags, and which of the ledger's entries it stores. Enter "
        "opens the bookie. Tab goes to the segments and the entries, and e shows the entries alone."
    )
    DEFAULT_CSS = """
    LedgerScreen #facts { height: 5; }
    LedgerScreen #replicas { height: 3fr; }
    LedgerScreen #segments { height: 2fr; }
    """

    def __init__(self, subject: str = "") -> None:
        super().__init__(subject)
        self._browser = EntryBrowser("ledger", subject, asks=False)
        self._browser.display = False

    def compose(self) -> ComposeResult:
        yield Panel(f"ledger {self.subject}", id="facts")
        replicas = RowTable(
            self._replica_columns(),
            lambda replica: replica.bookie_id,
            empty="loading …",
            dim=self._is_stale,
            alarm=lambda replica: replica.bookie_id in self.table.failed,
            id="replicas",
        )
        segments = RowTable(SEGMENT_COLUMNS, lambda s: s.first_entry_id, empty="", id="segments")
        for table, title in ((replicas, "replicas"), (segments, "segments")):
            table.border_title = title
            table.add_class("box")
            yield table
        yield self._browser

    @property
    def reads_entries(self) -> bool:
        return self._browser.display

    @property
    def hints(self) -> Sequence[tuple[str, str]]:
        return entry_browser.HINTS if self._browser.has_focus_within else ()

    def on_resize(self) -> None:
        self._fit_parts()

    def cover(self) -> None:
        self._browser.pause()

    def end_zoom(self) -> None:
        super().end_zoom()
        self._fit_parts()

    def _fit_parts(self) -> None:
        """Give the replicas and the newest segments their lines, and the entries what remains."""
        tables = list(self.query("#replicas, #segments").results(RowTable))
        # A covered screen has no size, and when a screen closes, its widgets vanish first.
        if self.zoomed or not self.display or not self.size or len(tables) < 2:
            return
        replicas, segments = tables
        heights = replicas.total + _BOX_LINES, min(segments.total, _SEGMENT_ROWS) + _BOX_LINES
        has_logs = isinstance(self.app, TopHost) and self.app.entry_logs is not None
        fits = (
            has_logs and bool(replicas.total) and self.size.height - _FACT_LINES - sum(heights) > _BOX_LINES
        )
        if not fits and self._browser.has_focus_within:
            self.take_focus()
        self._browser.display = fits
        if fits and self.frame is not None:
            self._browser.resume(self.frame.palette)
        else:
            self._browser.pause()
        for table, height in zip(tables, heights, strict=True):
            table.styles.height = height if fits else None

    @property
    def table(self) -> RowTable[ReplicaView]:
        return self.query_one("#replicas", RowTable)

    @property
    def equivalent(self) -> Equivalent:
        if self._browser.has_focus_within and (item := self._browser.table.chosen) is not None:
            return Equivalent.of("ledger", "read", f"{self.subject}:{item.position.entry_id}")
        segments: RowTable[SegmentView] = self.query_one("#segments", RowTable)
        if self.table_in_use is segments:
            return ListCommand[SegmentView](
                ("ledger", "show", self.subject),
                lambda segment: {"first_entry_id": segment.first_entry_id},
                path="items[0].segments",
            ).for_table(segments)
        return ListCommand[ReplicaView](
            ("ledger", "replicas", self.subject),
            lambda replica: {"bookie_id": replica.bookie_id},
            {"bookie": "bookie_id"},
        ).for_table(self.table)

    @property
    def status(self) -> str:
        return ""

    @property
    def view(self) -> LedgerView | None:
        reading = self._reading
        return None if reading is None else reading.value

    @property
    def _reading(self) -> Reading[LedgerView] | None:
        reading = None if self.frame is None else self.frame.snapshot.ledger
        if reading is None or reading.value is None:
            return reading
        return reading if str(reading.value.row.ledger_id) == self.subject else None

    def draw(self, frame: Frame) -> None:
        palette, view, reading = frame.palette, self.view, self._reading
        if view is None:
            status = "loading …" if reading is None else frame.error_text(reading) or "loading …"
            self.query_one("#facts", Panel).show(lambda w, h, p: [Text(status, p.muted)], palette)
            self.table.show((), palette)
            return
        self.query_one("#facts", Panel).show(lambda w, h, p: _facts(frame, view, self._reading, p), palette)
        title = Text(f"ledger {self.subject}")
        if frame.failures.is_under_replicated(view.row):
            title.append(" ✗ under-replicated", palette.error)
        self.query_one("#facts", Panel).border_title = title
        self.table.border_subtitle = " ".join(f"{sign} {words}" for sign, words in _LEGEND)
        # The LAC that bookies have of a closed ledger is whatever its last add carried, and has no meaning.
        self.table.omitted = frozenset({"lac", "lag"} if view.row.state == "CLOSED" else ())
        self.table.show(view.replicas, palette)
        segments: RowTable[SegmentView] = self.query_one("#segments", RowTable)
        segments.border_title = f"segments ({view.row.segment_count:,})"
        segments.show(list(reversed(view.segments)), palette)
        self._fit_parts()

    def target_of(self, row: ReplicaView | SegmentView | Item) -> Target:
        if isinstance(row, Item):
            return "entries", f"{self.subject}:{row.label}"
        return "bookie", row.bookie_id if isinstance(row, ReplicaView) else row.bookies[0]

    def can_mark(self, row: Any) -> bool:
        return False  # actions apply to the ledger

    @property
    def selection(self) -> Selection:
        return Selection("ledger", (self.subject,))

    def document(self, row: ReplicaView | SegmentView | Item) -> Any:
        return item_document(row) if isinstance(row, Item) else super().document(row)

    def _is_stale(self, replica: ReplicaView) -> bool:
        return self.frame is not None and self.frame.stale(replica.lac)

    def _lag(self, replica: ReplicaView) -> int | None:
        """Return how many entries the bookie's LAC is behind the highest LAC."""
        if self.view is None or replica.lac.value is None or self.view.row.state == "CLOSED":
            return None
        if replica.bookie_id not in self.view.row.bookies:
            return None  # the bookie is not in the last ensemble
        return max(self.view.last_entry_id - replica.lac.value, 0)

    def _condition(self, replica: ReplicaView) -> str:
        bookie = None if self.frame is None else self.frame.snapshot.bookie(replica.bookie_id)
        return "lost" if bookie is None or self.frame is None else state_of(bookie, self.frame.snapshot)

    def _state(self, replica: ReplicaView, palette: Palette, _width: int) -> Text:
        return state_text(self._condition(replica), palette)

    def _age_ms(self, replica: ReplicaView) -> int | None:
        return None if self.frame is None else replica.lac.age_ms(self.frame.now_ms)

    def _age(self, replica: ReplicaView, palette: Palette, _width: int) -> Text:
        assert self.frame is not None
        failing = replica.lac.error is not None
        return Text(self.frame.age(replica.lac), palette.error if failing else palette.muted)

    def _map_title(self, width: int) -> str:
        return "" if self.view is None else ribbon.ruler(self.view, width)

    def _replica_columns(self) -> list[Column[ReplicaView]]:
        return [
            Column("bookie", "BOOKIE", 16, lambda r: r.bookie_id, flexible=True, width_max=24, names=True),
            Column("state", "STATE", 7, self._condition, self._state, current=True),
            Column(
                "lac", "LAC", 10, lambda r: r.lac.value,
                lambda r, p, w: numbers.entry_id(r.lac.value, w), right=True, type=ValueType.ENTRY_ID,
            ),
            Column(
                "lag", "LAG", 5, self._lag,
                lambda r, p, w: numbers.count(self._lag(r)), right=True, rank=3, type=ValueType.NUMBER,
            ),
            Column(
                "copies", "STORED", 6, ribbon.replica_counts,
                lambda r, p, w: ribbon.replica_counts_text(r, p), right=True, rank=1,
                filtered=lambda r: ribbon.replica_counts_text(r, PALETTES[0]).plain,
            ),
            Column(
                "map", self._map_title, 20, lambda r: None,
                lambda r, p, w: ribbon.ribbon(r, w, p), flexible=True, width_max=200, drawn=True,
            ),
            Column("age", "AGE", 5, self._age_ms, self._age, right=True, rank=2, type=ValueType.MILLISECONDS),
        ]  # fmt: skip


def _segment_entries(segment: SegmentView) -> int | None:
    last = segment.last_entry_id
    return None if last is None else last + 1 - segment.first_entry_id


SEGMENT_COLUMNS: list[Column[SegmentView]] = [
    Column("first", "FROM", 10, lambda s: s.first_entry_id, right=True, type=ValueType.NUMBER),
    Column(
        "last", "TO", 10, lambda s: s.last_entry_id,
        lambda s, p, w: "open" if s.last_entry_id is None else str(s.last_entry_id), right=True,
        type=ValueType.NUMBER,
    ),
    Column(
        "entries", "ENTRIES", 9, _segment_entries,
        lambda s, p, w: numbers.count(_segment_entries(s)), right=True, rank=1, type=ValueType.NUMBER,
    ),
    Column(
        "ensemble", "ENSEMBLE", 30, lambda s: "  ".join(s.bookies), flexible=True, width_max=160, names=True,
    ),
]  # fmt: skip


def _facts(
    frame: Frame, view: LedgerView, reading: Reading[LedgerView] | None, palette: Palette
) -> Iterable[Text]:
    row = view.row
    style = {"OPEN": palette.ok, "CLOSED": palette.text}.get(row.state, palette.warning)
    rate = next(
        (
            r.entries_per_second
            for r in (() if frame.snapshot.page.value is None else frame.snapshot.page.value.rows)
            if r.ledger_id == row.ledger_id
        ),
        None,
    )
    yield _line(
        palette,
        ("state", Text(row.state.lower(), style)),
        ("entries", _entries_text(view)),
        *((("size", numbers.size(row.length_bytes)),) if row.state == "CLOSED" else ()),
        *((("rate", f"{numbers.count(rate)}/s"),) if rate is not None else ()),
        *((("owner", row.owner),) if row.owner else ()),
    )
    yield _line(
        palette,
        ("E/Qw/Qa", f"{row.ensemble_size}/{row.write_quorum_size}/{row.ack_quorum_size}"),
        ("digest", view.digest_type or "-"),
        ("age", numbers.span(None if row.ctime_ms is None else frame.now_ms - row.ctime_ms)),
        ("metadata", f"version {view.metadata_version}, {'' if reading is None else frame.age(reading)} ago"),
    )
    custom = ", ".join(f"{key}={value}" for key, value in view.custom_metadata.items())
    trouble = "" if reading is None else frame.error_text(reading)
    yield Text(trouble, palette.error) if trouble else _line(palette, ("custom", custom or "-"))


def _entries_text(view: LedgerView) -> str:
    """Format the number of entries, of which the LAC of an open ledger is only a lower bound."""
    count = numbers.whole(view.last_entry_id + 1)
    if view.row.state == "CLOSED":
        return count
    lacs = [replica.lac.value for replica in view.replicas if replica.bookie_id in view.row.bookies]
    if view.row.state == "IMPORTING" or (view.last_entry_id < 0 and all(lac is None for lac in lacs)):
        return "unknown"
    confirmed = f"at least {count} confirmed" if None in lacs else f"{count} confirmed"
    return f"{confirmed}, {view.beyond_lac:,} beyond the LAC" if view.beyond_lac else confirmed


def _line(palette: Palette, *facts: tuple[str, str | Text]) -> Text:
    line = Text()
    for name, value in facts:
        line.append(f"{name} ", palette.muted)
        line.append_text(value if isinstance(value, Text) else Text(value, palette.text)).append("  ")
    return line
