"""Prints the entries of a ledger as raw bytes or as rows."""

from collections.abc import Sequence
from typing import Any, Protocol

from bkctl.cli.render import Column
from bkctl.cli.shared.payload_columns import PAYLOAD_COLUMNS
from bkctl.cli.shared.payload_sinks import PayloadRowSink, RawPayloadSink
from bkctl.operations.ledgers.framing import Framing, frame_lines
from bkctl.operations.ledgers.unterminated_lines import UnterminatedLines

_COLUMNS = [
    Column("entry_id"),
    Column("length"),
    *PAYLOAD_COLUMNS,
]


class EntryFields:
    """Provides the fields of entries other than the payload. With `marked`, they include `confirmed`."""

    def __init__(self, columns: Sequence[Column], *, marked: bool) -> None:
        self.columns = [*columns, Column("confirmed")] if marked else columns
        self.marked = marked
        self.confirmed = True  # applies to the entries that are written next

    def values(self, entry_ids: Sequence[int], lengths: list[int]) -> dict[str, list[Any]]:
        fields: dict[str, list[Any]] = {"entry_id": [*entry_ids], "length": lengths}
        if self.marked:
            fields["confirmed"] = [self.confirmed] * len(entry_ids)
        return fields


class Sink(Protocol):
    """Prints entries to stdout."""

    entries: EntryFields

    @property
    def full(self) -> bool: ...

    def write(self, entry_ids: Sequence[int], payloads: list[bytes], /) -> None: ...

    def flush(self) -> None: ...

    def end(self) -> None: ...


class RawSink(RawPayloadSink[int]):
    """Prints payloads as raw bytes, and no newline after the entries in `unended`."""

    def __init__(self, framing: Framing, unended: UnterminatedLines, *, marked: bool) -> None:
        self.entries = EntryFields(_COLUMNS, marked=marked)
        super().__init__(self.entries.columns, self.entries.values, framing)
        self._unended = unended
        self._continuation: int | None = None  # the entry that continues the last line, if that is not ended

    def _frame(self, payloads: Sequence[bytes], first: int) -> bytes:
        if self._framing is not Framing.LINE:
            return super()._frame(payloads, first)
        lines = frame_lines(payloads, first, self._unended)
        if self._continuation not in (None, first):  # --filter and --sort must not join unrelated entries
            lines = b"\n" + lines
        last = first + len(payloads) - 1
        self._continuation = last + 1 if last in self._unended else None
        return lines


class RowSink(PayloadRowSink[int]):
    """Prints entries as rows in the format of -o."""

    def __init__(
        self, *, hexadecimal: bool, marked: bool = False, columns: Sequence[Column] = _COLUMNS
    ) -> None:
        self.entries = EntryFields(columns, marked=marked)
        super().__init__(
            "EntryList",
            self.entries.columns,
            self.entries.values,
            hexadecimal=hexadecimal,
            empty="no entries",
        )
