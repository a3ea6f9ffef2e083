"""Filters, sorts and pages the rows of ledgers. Columns have the names of both `top` and `ledger list`."""

import re
from collections.abc import Callable, Iterable
from dataclasses import replace
from operator import attrgetter
from typing import Any, NamedTuple

from bkctl.errors import BadInputError
from bkctl.filters.conditions import Field
from bkctl.filters.order import sort_rows
from bkctl.filters.search import conditions_on, parse_filter, split_inverse, split_terms
from bkctl.filters.values import ValueType
from bkctl.monitoring.snapshot import LedgerPage, LedgerQuery, LedgerRow
from bkctl.runtime import timestamps
from bkctl.runtime.text import format_short_bytes, format_span
from bkctl.types import STATE_NAMES, LedgerId

WINDOW_MAX = 10_000  # limit on a query's offset plus its row count

_SLACK = 1_000  # surplus rows that may accumulate before the list is trimmed again
_STATE_RANKS = {state: rank for rank, state in enumerate(STATE_NAMES)}
_KEPT_ROWS, _KEPT_MATCHES = 2_000, 1_000  # from these, other pages and filters are served without a scan
_ID_TERM = re.compile(r"(ledger(?:[ _-]id)?==?)?([0-9]{1,19})", re.IGNORECASE)
_RATE: Field[LedgerRow] = Field(("rate", "+/s"), lambda _row: None, ValueType.NUMBER)

SORT_KEYS: dict[str, Callable[[LedgerRow], Any]] = {
    "state": lambda row: _STATE_RANKS.get(row.state),
    "ledger_id": lambda row: row.ledger_id,
    "entries": lambda row: row.last_entry_id,
    "length": lambda row: row.length_bytes,
    "segments": lambda row: row.segment_count,
    "ctime": lambda row: row.ctime_ms,
    "owner": lambda row: row.owner,
}


def sort_ledgers(rows: Iterable[LedgerRow], query: LedgerQuery) -> list[LedgerRow]:
    """Sort rows for a query, and equal ones by id. The default order begins with the newest open ledger."""
    newest_first = query.sort == "state" and not query.descending
    by_id = sorted(rows, key=attrgetter("ledger_id"), reverse=newest_first)
    return sort_rows(by_id, SORT_KEYS[query.sort], descending=query.descending)


class NamedLedger(NamedTuple):
    """A ledger whose id is in a filter. A bare number can match other ledgers too."""

    ledger_id: LedgerId
    is_only_match: bool


def named_ledger(query: LedgerQuery) -> NamedLedger | None:
    """Return the ledger that a query searches by its id, if there is one."""
    terms = [] if query.inverse or split_inverse(query.text)[1] else ledger_terms(query.text)
    named = [
        NamedLedger(LedgerId(int(m[2])), bool(m[1])) for term in terms if (m := _ID_TERM.fullmatch(term))
    ]
    return max(named, key=attrgetter("is_only_match"), default=None)


def page_with(page: LedgerPage, row: LedgerRow | None) -> LedgerPage:
    """Add a row to a first page if it matches, unless the scan has already counted it."""
    if row is None or page.query.offset or any(each.ledger_id == row.ledger_id for each in page.rows):
        return page
    if page.matched > len(page.rows) or not ledger_test(page.query, timestamps.now_ms())(row):
        return page
    return replace(page, matched=page.matched + 1, rows=tuple(sort_ledgers([row, *page.rows], page.query)))


class _Matches:
    """The first rows that match a query, in its order."""

    def __init__(self, query: LedgerQuery, keep: int) -> None:
        self._query = query
        self._test = ledger_test(query, timestamps.now_ms())
        self._keep = max(_end_of(query), keep)
        self._rows: list[LedgerRow] = []
        self.matched = 0
        self.missed = 0  # the ledgers that were scanned before this query, and whose rows were not kept

    def add(self, row: LedgerRow) -> None:
        if self._test(row):
            self.matched += 1
            self._rows.append(row)
            if len(self._rows) > self._keep + _SLACK:
                self.rows()

    def rows(self) -> list[LedgerRow]:
        self._rows = sort_ledgers(self._rows, self._query)[: self._keep]
        return self._rows

    def covers(self, query: LedgerQuery) -> bool:
        """Return whether `query` only selects another page of these rows."""
        own = replace(self._query, offset=query.offset, limit=query.limit)
        return own == query and _end_of(query) <= self._keep

    def has_all_of(self, query: LedgerQuery) -> bool:
        """Return whether the rows include every ledger so far that matches `query`."""
        if self.missed:
            return False
        if self._query == LedgerQuery() and query.state and not query.inverse and (rows := self.rows()):
            return _STATE_RANKS[rows[-1].state] > _STATE_RANKS[query.state]
        criteria = attrgetter("state", "bookie_id", "text", "inverse")
        return self.matched <= self._keep and criteria(self._query) == criteria(query)


class LedgerPages:
    """Keeps a bounded number of the rows of one scan, for a query that may change during or after it."""

    def __init__(self, query: LedgerQuery) -> None:
        self._all = self._selected = _Matches(LedgerQuery(), _KEPT_ROWS)
        self.select(query)

    @property
    def needs_scan(self) -> bool:
        """Whether ledgers may match whose rows were not kept."""
        return self._selected.missed > 0

    def add(self, row: LedgerRow) -> None:
        self._all.add(row)
        if self._selected is not self._all:
            self._selected.add(row)

    def select(self, query: LedgerQuery) -> None:
        """Apply another query to the kept rows, and to all further ones. Raises BadInputError."""
        if query.sort not in SORT_KEYS:
            raise BadInputError(
                f"ledgers cannot be sorted by {query.sort}; choose from {', '.join(SORT_KEYS)}"
            )
        if self._all.covers(query):
            self._selected = self._all
        elif not self._selected.covers(query):
            matches, sources = _Matches(query, _KEPT_MATCHES), (self._all, self._selected)
            kept = {row.ledger_id: row for source in sources for row in source.rows()}
            for row in kept.values():
                matches.add(row)
            if not any(source.has_all_of(query) for source in sources):
                matches.missed = self._all.matched - len(kept)
            self._selected = matches
        self._query = query

    def page(self, *, complete: bool) -> LedgerPage:
        """Return the selected page. `complete` states whether the scan has covered all ledgers."""
        query, matches = self._query, self._selected
        searched = None if complete and not matches.missed else self._all.matched - matches.missed
        return LedgerPage(
            query, matches.matched, tuple(matches.rows()[query.offset : _end_of(query)]), searched
        )

    def unclosed_rows(self) -> list[LedgerRow]:
        """Return the newest open ledgers, and then the other unclosed ones, regardless of the query."""
        return [row for row in self._all.rows() if row.state != "CLOSED"]


def _end_of(query: LedgerQuery) -> int:
    return min(max(query.offset, 0) + max(query.limit, 1), WINDOW_MAX)


def query_of(text: str, query: LedgerQuery) -> LedgerQuery:
    """Return `query` with the filter of a line, which may also contain `bookie=ID`. Raises BadInputError."""
    wanted, inverse = split_inverse(text)
    state, bookie_id, words = "", "", []
    for word in wanted.split():
        key, separator, value = word.partition("=")
        if key == "state" and value.upper() in STATE_NAMES and not state:
            state = value.upper()
        elif separator and key == "bookie":
            if bookie_id or not value:
                raise BadInputError("bookie= needs exactly one id; use bookies~ID for further ones")
            bookie_id = value
        else:
            words.append(word)
    parse_ledger_filter(" ".join(words), 0)  # so that the user sees an error before the scan starts
    inverse = inverse and bool(wanted)
    return replace(query, state=state, bookie_id=bookie_id, text=" ".join(words), inverse=inverse, offset=0)


def ledger_test(query: LedgerQuery, now_ms: int) -> Callable[[LedgerRow], bool]:
    """Return the test for the rows that a query selects. Raises BadInputError."""
    text_test = parse_ledger_filter(query.text, now_ms) if query.text else None
    bookie_id = query.bookie_id

    def test(row: LedgerRow) -> bool:
        found = (
            (not query.state or query.state == row.state)
            and (not bookie_id or bookie_id in row.bookies or bookie_id in row.former_bookies)
            and (text_test is None or text_test(row))
        )
        return found != query.inverse

    return test


def ledger_terms(text: str) -> list[str]:
    """Split the text of a query into its conditions and words."""
    return [term for term, _ in split_terms(text, _fields(0))]


def parse_ledger_filter(text: str, now_ms: int) -> Callable[[LedgerRow], bool]:
    """Parse a filter line; see `filters.search`. Raises BadInputError."""
    fields = [*_fields(now_ms), _RATE]
    if conditions_on(text, _RATE, fields):
        raise BadInputError(
            "ledgers cannot be filtered by their rate, which is measured only for those on screen"
        )
    return parse_filter(text, fields, now_ms)


def _fields(now_ms: int) -> list[Field[LedgerRow]]:
    def age_s(row: LedgerRow) -> float | None:
        return None if row.ctime_ms is None else (now_ms - row.ctime_ms) / 1000

    def number(value: Callable[[LedgerRow], int | None], *names: str) -> Field[LedgerRow]:
        return Field(names, value, ValueType.NUMBER)

    def text(value: Callable[[LedgerRow], str | None], *names: str) -> Field[LedgerRow]:
        return Field(names, value, ValueType.TEXT, ignore_case=True)

    return [
        number(lambda row: row.ledger_id, "ledger_id", "ledger"),
        Field(("state",), lambda row: row.state, words=STATE_NAMES, ignore_case=True),
        number(lambda row: None if row.last_entry_id is None else row.last_entry_id + 1, "entries"),
        Field(
            ("length", "size"),
            lambda row: row.length_bytes,
            ValueType.SIZE,
            lambda row: [] if row.length_bytes is None else [format_short_bytes(row.length_bytes)],
        ),
        number(lambda row: row.segment_count, "segments", "seg"),
        text(lambda row: row.owner or None, "owner"),
        Field(
            ("bookies", "last ensemble"), lambda row: " ".join(row.bookies), ValueType.LIST, ignore_case=True
        ),
        Field(
            ("quorums", "E/Qw/Qa"),
            lambda row: f"{row.ensemble_size}/{row.write_quorum_size}/{row.ack_quorum_size}",
            ValueType.TEXT,
            searched=False,
        ),
        Field(
            ("age",),
            age_s,
            ValueType.SECONDS,
            lambda row: [] if row.ctime_ms is None else [format_span(now_ms - row.ctime_ms)],
            searched=False,
        ),
        Field(
            ("ctime", "created"),
            lambda row: None if row.ctime_ms is None else timestamps.iso_time(row.ctime_ms),
            ValueType.TIME,
            searched=False,
        ),
    ]
