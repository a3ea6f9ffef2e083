"""Builds the commands that list the rows of a table, which the key `x` copies.

Most tables have live columns that no command can filter or sort by. The command then names the rows.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from bkctl.filters.conditions import column_of
from bkctl.filters.search import split_inverse
from bkctl.monitoring.ledger_filter import ledger_terms
from bkctl.monitoring.snapshot import LedgerQuery
from bkctl.runtime.advice import Command
from bkctl.tui.actions import command_of
from bkctl.tui.table import RowTable

_QUERY_CHARS_MAX = 10_000  # as for --query
_LEDGER_SORTS = {"entries": "last_entry_id", "segments": "segment_count"}  # the others have the same names
_SHARED_LEDGER_COLUMNS = ("ledger_id", "ledger", "length", "size", "age", "ctime", "created")


class Equivalent(NamedTuple):
    """A command, or None if there is none. `remark` tells how its result differs from the screen."""

    command: Command | None
    remark: str = ""

    @classmethod
    def of(cls, *words: str, remark: str = "") -> "Equivalent":
        return cls(command_of(words), remark)


_NO_ROWS = Equivalent(None, "no row is listed, so there is no command to copy")


@dataclass(frozen=True)
class ListCommand[R]:
    """The command that lists the same kind of rows as a table.

    Attributes:
        identity: returns the JSON fields that identify a row, or None if the command cannot list it.
        orders: for each column of the table that the command can sort by, the value of --sort.
        omits: describes the rows without an identity.
        layout: further options for the command's table.
        path: the position of the rows in the command's JSON document.
    """

    words: Sequence[str]
    identity: Callable[[R], Mapping[str, object] | None]
    orders: Mapping[str, str] = field(default_factory=dict)
    omits: str = ""
    layout: Sequence[str] = ()
    path: str = "items"

    def for_table(self, table: RowTable[R]) -> Equivalent:
        """Return the command for a table that would show all of the command's rows without its filter."""
        if table.is_filtered or (table.sort_key and table.sort_key not in self.orders):
            return self.for_rows(table.rows)
        order = _sort_option(self.orders[table.sort_key], table.descending) if table.sort_key else ()
        return Equivalent.of(*self.words, *order, *self.layout, remark=self._remark(table.rows))

    def for_rows(self, rows: Sequence[R]) -> Equivalent:
        """Return the command that lists exactly these rows, in this order."""
        if not rows:
            return _NO_ROWS
        conditions = dict.fromkeys(map(_condition, filter(None, map(self.identity, rows))))
        if not conditions:
            return Equivalent(None, f"no command lists {self.omits}; o saves them")
        parts = ",".join(f"{self.path}[?{condition}]" for condition in conditions)
        query = f"[{parts}][]"
        if len(query) > _QUERY_CHARS_MAX:
            return Equivalent(
                None, "a command cannot name so many rows; narrow the filter, or save them with o"
            )
        return Equivalent.of(*self.words, "--query", query, remark=self._remark(rows))

    def _remark(self, rows: Sequence[R]) -> str:
        return f"It omits {self.omits}." if None in map(self.identity, rows) else ""


def ledgers_by_id(ledger_ids: Sequence[int]) -> Equivalent:
    """Return the command that lists these ledgers, in this order."""
    return Equivalent.of("ledger", "show", *map(str, ledger_ids), "-o", "table") if ledger_ids else _NO_ROWS


def ledgers_by_query(query: LedgerQuery) -> Equivalent:
    """Return the command that lists all pages of a query."""
    if query.sort == "state":  # the screen's order of the states is the reverse of the alphabetical one
        order = ("--sort", "state" if query.descending else "-state,-ledger_id")
    else:
        order = _sort_option(_LEDGER_SORTS.get(query.sort, query.sort), query.descending)
    remark = "It sorts the ledgers of streams by the stream's name." if query.sort == "owner" else ""
    return Equivalent.of("ledger", "list", *_ledger_selection(query), *order, remark=remark)


def _ledger_selection(query: LedgerQuery) -> list[str]:
    """Return --state and --filter where they mean the same as on the screen, and otherwise --match."""
    terms = ledger_terms(query.text)
    _, is_text_inverse = split_inverse(query.text)
    # --bookie would leave out the ledgers that have the bookie in an ensemble, but no entry on it.
    if query.inverse or is_text_inverse or query.bookie_id or not all(map(_is_shared_condition, terms)):
        line = ["!"] if query.inverse else []
        line += [f"state={query.state.lower()}"] if query.state else []
        line += [f"bookie={query.bookie_id}"] if query.bookie_id else []
        return ["--match", " ".join([*line, query.text]).strip()]
    options = ["--state", query.state.lower()] if query.state else []
    for term in terms:
        options += ["--filter", term]
    return options


def _is_shared_condition(term: str) -> bool:
    """Return whether --filter agrees with the screen. `=` and `~` may not, as they match displayed text."""
    return column_of(term) in _SHARED_LEDGER_COLUMNS and ("<" in term or ">" in term)


def _sort_option(key: str, descending: bool) -> tuple[str, str]:
    return "--sort", f"-{key}" if descending else key


def _condition(fields: Mapping[str, object]) -> str:
    literals = {key: json.dumps(value).replace("`", r"\u0060") for key, value in fields.items()}
    return "&&".join(f"{key}==`{literal}`" for key, literal in literals.items())
