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


class Sink(Protocol):
    """Prints entries to stdout."""

    @property
    def full(self) -> bool: ...

    def write(self, entry_ids: Sequence[int], payloads: list[bytes], /) -> None: ...

    def flush(self) -> None: ...

    def end(self) -> None: ...


class RawSink(RawPayloadSink[int]):
    """Prints payloads as raw bytes, and no newline after the entries in `unended`."""

    def __init__(self, framing: Framing, unended: UnterminatedLines) -> None:
        super().__init__(framing)
        self._unended = unended

    def _frame(self, payloads: Sequence[bytes], first: int) -> bytes:
        if self._framing is Framing.LINE:
            return frame_lines(payloads, first, self._unended)
        return super()._frame(payloads, first)


class RowSink(PayloadRowSink[int]):
    """Prints entries as rows in the format of -o. With `marked`, each row has the field `confirmed`."""

    def __init__(
        self, *, hexadecimal: bool, marked: bool = False, columns: Sequence[Column] = _COLUMNS
    ) -> None:
        columns = [*columns, Column("confirmed")] if marked else columns
        super().__init__("EntryList", columns, hexadecimal=hexadecimal, empty="no entries")
        self._marked = marked
        self.confirmed = True  # applies to the entries that are written next

    def _fields(self, items: Sequence[int], lengths: list[int]) -> dict[str, list[Any]]:
        fields: dict[str, list[Any]] = {"entry_id": [*items], "length": lengths}
        if self._marked:
            fields["confirmed"] = [self.confirmed] * len(items)
        return fields
