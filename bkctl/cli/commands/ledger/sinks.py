"""Prints the entries of a ledger as raw bytes or as rows."""

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Protocol

from bkctl.cli.options import Output, global_options
from bkctl.cli.render import Column, Row, RowWriter
from bkctl.cli.shared.payload_columns import PAYLOAD_COLUMNS
from bkctl.operations.ledgers.framing import Framing, frame_entries, frame_lines
from bkctl.operations.ledgers.unterminated_lines import UnterminatedLines

if TYPE_CHECKING:
    from bkctl.quorum.reads import Entry


_LARGE_BYTES = 1 << 20
_COLUMNS = [
    Column("entry_id"),
    Column("length"),
    *PAYLOAD_COLUMNS,
]


class Sink(Protocol):
    """Prints entries to stdout."""

    @property
    def full(self) -> bool: ...

    def write(self, entries: "Sequence[Entry]") -> None: ...

    def flush(self) -> None: ...

    def end(self) -> None: ...


class RawSink:
    """Prints payloads as raw bytes."""

    full = False

    def __init__(self, framing: Framing, unended: UnterminatedLines) -> None:
        self._framing = framing
        self._unended = unended

    def write(self, entries: "Sequence[Entry]") -> None:
        payloads = [entry.payload for entry in entries]
        if self._framing is Framing.LINE and payloads:
            sys.stdout.buffer.write(frame_lines(payloads, entries[0].entry_id, self._unended))
        else:
            sys.stdout.buffer.write(frame_entries(payloads, self._framing))

    def flush(self) -> None:
        sys.stdout.buffer.flush()

    def end(self) -> None:
        self.flush()


class RowSink:
    """Prints entries as rows in the format of -o. With `marked`, each row has the field `confirmed`."""

    def __init__(
        self, *, hexadecimal: bool, marked: bool = False, columns: Sequence[Column] = _COLUMNS
    ) -> None:
        default = Output.TABLE if sys.stdout.isatty() else Output.JSONL
        columns = [*columns, Column("confirmed")] if marked else columns
        self._rows = RowWriter(
            "EntryList", columns, global_options(), default=default, stream=sys.stdout, empty="no entries"
        )
        self._hexadecimal = hexadecimal
        self._marked = marked
        self.confirmed = True  # applies to the entries that are written next

    @property
    def full(self) -> bool:
        return self._rows.full

    def write(self, entries: "Sequence[Entry]") -> None:
        is_large = max((len(entry.payload) for entry in entries), default=0) > _LARGE_BYTES
        (self._rows.write_large if is_large else self._rows.write)(map(self._row, entries))

    def flush(self) -> None:
        self._rows.flush()

    def end(self) -> None:
        self._rows.end()

    def _row(self, entry: "Entry") -> Row:
        row: dict[str, Any] = {"entry_id": entry.entry_id, "length": len(entry.payload)}
        if self._marked:
            row["confirmed"] = self.confirmed
        return row | self._payload(entry.payload)

    def _payload(self, payload: bytes) -> dict[str, Any]:
        if not self._hexadecimal:
            try:
                return {"payload": payload.decode()}
            except UnicodeDecodeError:
                pass
        return {"payload_hex": payload.hex()}
