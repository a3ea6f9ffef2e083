"""The screen that lists a cluster's ledgers, one page at a time. The poller filters and sorts them."""

from dataclasses import replace
from typing import ClassVar

from rich.text import Text
from textual.app import ComposeResult

from bkctl.filters.conditions import UNKNOWN
from bkctl.monitoring.ledger_filter import SORT_KEYS, WINDOW_MAX, ledger_test, query_of, sort_ledgers
from bkctl.monitoring.snapshot import LedgerPage, LedgerQuery, LedgerRow
from bkctl.runtime.timestamps import now_ms
from bkctl.tui import numbers
from bkctl.tui.equivalents import Equivalent, ledgers_by_query
from bkctl.tui.frame import Frame
from bkctl.tui.palette import Palette
from bkctl.tui.screens.view import Target, View
from bkctl.tui.table import Column, RowTable


class Ledgers(View):
    """Shows a page of ledgers. If `subject` is a bookie id, the initial filter selects its ledgers."""

    HELP: ClassVar[str] = (
        "Filter: words, ledger=ID, state=open|in_recovery|importing|closed, bookie=ID, entries>1000, "
        "size>1.5G, age>30d. PgDn beyond the end shows the next page. "
        "✗ marks under-replicated ledgers and failed bookies."
    )

    asked: LedgerQuery

    def __init__(self, subject: str = "") -> None:
        super().__init__(subject)
        self.asked = LedgerQuery(bookie_id=subject)
        self._matches = ledger_test(self.asked, now_ms())

    def compose(self) -> ComposeResult:
        yield RowTable(
            self._columns(),
            lambda row: row.ledger_id,
            sort=self.asked.sort,
            sorts=list(SORT_KEYS),
            empty="loading …",
            alarm=self._is_under_replicated,
            on_other_page=self._is_on_other_page,
        )

    @property
    def table(self) -> RowTable[LedgerRow]:
        return self.query_one(RowTable)

    @property
    def initial_filter(self) -> str:
        return f"bookie={self.subject}" if self.subject else ""

    @property
    def equivalent(self) -> Equivalent:
        return ledgers_by_query(self.asked)

    @property
    def status(self) -> str:
        page, frame = self._page, self.frame
        if page is None or frame is None:
            return "loading …"
        counts = frame.snapshot.counts.value
        first = page.query.offset
        window = f"{first + 1:,}-{first + len(page.rows):,}" if page.rows else "0"
        all_ledgers = "?" if counts is None else f"{counts.ledgers:,}{'' if counts.complete else '+'}"
        if counts is not None and counts.estimated_total:
            all_ledgers = f"~{counts.estimated_total:,}"
        if page.searched is not None:
            return f"{window} of {page.matched:,}+ (searched {page.searched:,} of {all_ledgers})"
        return f"{window} of {page.matched:,} ({all_ledgers} in all, {frame.age(frame.snapshot.page)} ago)"

    @property
    def _page(self) -> LedgerPage | None:
        return None if self.frame is None else self.frame.snapshot.page.value

    def draw(self, frame: Frame) -> None:
        page = self._page
        if page is None:
            self.table.empty = frame.error_text(frame.snapshot.page) or "loading …"
            self.table.show((), frame.palette)
            return
        self.table.empty = "no ledger matches" if page.matched == 0 else "nothing on this page"
        if page.searched is not None:
            self.table.empty = frame.error_text(frame.snapshot.page) or "still searching …"
        self.table.sort_key, self.table.descending = page.query.sort, page.query.descending
        self.table.show(page.rows, frame.palette)

    def filter_by(self, text: str) -> None:
        self.ask_for(query_of(text, self.asked))
        self._matches = ledger_test(self.asked, now_ms())

    def on_row_table_sorted(self, message: RowTable.Sorted) -> None:
        message.stop()
        self.ask_for(replace(self.asked, sort=message.key, descending=message.descending, offset=0))

    def on_row_table_beyond(self, message: RowTable.Beyond) -> None:
        message.stop()
        page = self._page
        if page is None:
            return
        offset = self.asked.offset + message.direction * self.asked.limit
        if 0 <= offset < min(page.matched, WINDOW_MAX):
            self.ask_for(replace(self.asked, offset=offset))

    def target_of(self, row: LedgerRow) -> Target:
        return "ledger", str(row.ledger_id)

    def _is_on_other_page(self, row: LedgerRow) -> bool:
        """Return whether a ledger belongs before or after this page. If it belongs on it, it is gone."""
        page = self._page
        if page is None or not page.rows or not self._matches(row):
            return False
        first, _, last = sort_ledgers([page.rows[0], page.rows[-1], row], page.query)
        if row is first:
            return page.query.offset > 0
        return row is last and page.query.offset + len(page.rows) < page.matched

    def _is_under_replicated(self, row: LedgerRow) -> bool:
        return self.frame is not None and self.frame.failures.is_under_replicated(row)

    def _state(self, row: LedgerRow, palette: Palette, width: int) -> Text:
        if self._is_under_replicated(row):
            return Text(f"{row.state.lower()[: width - 2]} ✗", palette.error)
        style = {"OPEN": palette.ok, "CLOSED": palette.muted}.get(row.state, palette.warning)
        return Text(row.state.lower(), style)

    def _age_ms(self, row: LedgerRow) -> int | None:
        return None if row.ctime_ms is None or self.frame is None else self.frame.now_ms - row.ctime_ms

    def _columns(self) -> list[Column[LedgerRow]]:
        return [
            Column("ledger_id", "LEDGER", 8, lambda r: r.ledger_id, right=True),
            Column("state", "STATE", 11, lambda r: r.state, self._state),
            Column(
                "quorums", "E/Qw/Qa", 7, lambda r: r.ensemble_size,
                lambda r, p, w: f"{r.ensemble_size}/{r.write_quorum_size}/{r.ack_quorum_size}", rank=4,
            ),
            Column("entries", "ENTRIES", 9, _entries, _entries_cell, right=True),
            Column(
                "rate", "+/s", 5, lambda r: r.entries_per_second,
                lambda r, p, w: Text(numbers.count(r.entries_per_second), p.adds), right=True, rank=3,
            ),
            Column(
                "length", "SIZE", 8, lambda r: r.length_bytes,
                lambda r, p, w: numbers.size(r.length_bytes), right=True, rank=1,
            ),
            Column("segments", "SEG", 4, lambda r: r.segment_count, right=True, rank=5),
            Column(
                "ctime", "AGE", 6, self._age_ms, lambda r, p, w: numbers.span(self._age_ms(r)), right=True,
                rank=2,
            ),
            Column(
                "bookies", "LAST ENSEMBLE", 22, lambda r: " ".join(r.bookies), flexible=True, width_max=80,
                names=True,
            ),
            Column(
                "owner", "OWNER", 8, lambda r: r.owner or None,
                lambda r, p, w: numbers.tail(r.owner or "-", w), flexible=True, width_max=48,
            ),
        ]  # fmt: skip


def _entries(row: LedgerRow) -> int | None:
    """Return the number of entries, as far as it is known."""
    last = row.last_entry_id if row.last_entry_id is not None else row.lac
    if last is None or (last < 0 and row.state != "CLOSED"):  # it may have entries beyond its LAC
        return None
    return last + 1


def _entries_cell(row: LedgerRow, _palette: Palette, width: int) -> str:
    count = _entries(row)
    if count is None:
        return UNKNOWN
    return numbers.whole(count, width) if row.state == "CLOSED" else f"{numbers.whole(count, width - 1)}+"
