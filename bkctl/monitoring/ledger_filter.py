"""The columns by which the ledger scan can filter, with the names of both `top` and `ledger list`."""

from collections.abc import Callable

from bkctl.errors import BadInputError
from bkctl.filters.conditions import Field
from bkctl.filters.search import conditions_on, parse_filter
from bkctl.filters.values import ValueType
from bkctl.monitoring.snapshot import LedgerRow
from bkctl.runtime.text import format_short_bytes, format_span
from bkctl.runtime.timestamps import iso_time
from bkctl.types import MetadataState

_RATE: Field[LedgerRow] = Field(("rate", "+/s"), lambda _row: None, ValueType.NUMBER)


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
            lambda row: [format_short_bytes(row.length_bytes or 0)],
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
            lambda row: [format_span(1000 * (age_s(row) or 0))],
            searched=False,
        ),
        Field(
            ("ctime", "created"),
            lambda row: None if row.ctime_ms is None else iso_time(row.ctime_ms),
            ValueType.TIME,
            searched=False,
        ),
    ]
