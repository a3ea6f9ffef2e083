"""The columns by which the ledger scan can filter, with the names of both `top` and `ledger list`."""

from collections.abc import Callable
from dataclasses import replace

from bkctl.errors import BadInputError
from bkctl.filters.conditions import Field
from bkctl.filters.search import conditions_on, parse_filter, split_inverse, split_terms
from bkctl.filters.values import ValueType
from bkctl.monitoring.snapshot import LedgerQuery, LedgerRow
from bkctl.runtime.text import format_short_bytes, format_span
from bkctl.runtime.timestamps import iso_time
from bkctl.types import MetadataState

_RATE: Field[LedgerRow] = Field(("rate", "+/s"), lambda _row: None, ValueType.NUMBER)


def query_of(text: str, query: LedgerQuery) -> LedgerQuery:
    """Return `query` with the filter of a line, which may also contain `bookie=ID`. Raises BadInputError."""
    wanted, inverse = split_inverse(text)
    state, bookie_id, words = "", "", []
    for word in wanted.split():
        key, separator, value = word.partition("=")
        if key == "state" and value.upper() in MetadataState.__members__ and not state:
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
        Field(("state",), lambda row: row.state, words=MetadataState.__members__, ignore_case=True),
        number(lambda row: None if row.last_entry_id is None else row.last_entry_id + 1, "entries"),
        Field(
            ("length", "size"),
            lambda row: row.length_bytes,
            ValueType.SIZE,
            lambda row: [] if row.length_bytes is None else [format_short_bytes(row.length_bytes)],
        ),
        number(lambda row: row.segment_count, "segments", "seg"),
        text(lambda row: row.owner or None, "owner"),
        text(lambda row: " ".join(row.bookies), "bookies", "last ensemble"),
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
            lambda row: None if row.ctime_ms is None else iso_time(row.ctime_ms),
            ValueType.TIME,
            searched=False,
        ),
    ]
