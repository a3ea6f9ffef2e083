"""Prints the entries of a ledger or the records of a stream, as raw bytes or as rows."""

import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, Any

import typer

from bkctl.cli.options import Output, global_options
from bkctl.cli.render import Column, Row, RowWriter
from bkctl.cli.row_batch import RowBatch
from bkctl.cli.rows.options import FORMAT_OPTIONS, warn_unused
from bkctl.cli.rows.selection import RowSelection
from bkctl.operations.ledgers.framing import Framing, frame_entries

_BATCH_BYTES = 256 << 10  # of the payloads that are formatted at once; their JSON can be six times as long
_LARGE_BYTES = 1 << 20  # a larger payload is formatted in pieces

EntryPer = Annotated[
    Framing,
    typer.Option(
        "--entry-per",
        metavar="line|len|none",
        help="Framing for --raw. line: a newline after each entry, unless the input had none; len: a 4-byte "
        "big-endian length before each; none: nothing between them.",
    ),
]

type Fields[Item] = Callable[[Sequence[Item], list[int]], dict[str, list[Any]]]
"""Returns the fields that precede the payload, by column, for items and the lengths of their payloads.

An item is what belongs to a payload: a record, or the id of an entry.
"""


class RawPayloadSink[Item]:
    """Prints the payloads of the selected rows as raw bytes.

    Attributes:
        is_document: Whether the output is complete only after `end`.
    """

    def __init__(self, columns: Sequence[Column], fields: Fields[Item], framing: Framing) -> None:
        self._selection = RowSelection(columns, global_options())
        self._fields = fields
        self._framing = framing
        self.is_document = self._selection.waits
        warn_unused("with --raw", FORMAT_OPTIONS)

    @property
    def full(self) -> bool:
        return self._selection.full

    def write(self, items: Sequence[Item], payloads: list[bytes]) -> None:
        if self._selection.reads_values:
            fields = self._fields(items, list(map(len, payloads)))
            fields |= payload_fields(payloads, hexadecimal=False)
            self._print(self._selection.select(RowBatch(fields | {"item": [*items], "bytes": payloads})))
        elif count := self._selection.take(len(payloads)):
            selected = payloads if count == len(payloads) else payloads[:count]
            sys.stdout.buffer.write(self._frame(selected, items[0]))

    def flush(self) -> None:
        sys.stdout.buffer.flush()

    def end(self) -> None:
        self._print(self._selection.finish())
        self.flush()

    def _print(self, rows: Iterable[Row]) -> None:
        for row in rows:
            sys.stdout.buffer.write(self._frame([row["bytes"]], row["item"]))

    def _frame(self, payloads: Sequence[bytes], first: Item) -> bytes:
        """Join the payloads of consecutive items, which begin with `first`."""
        return frame_entries(payloads, self._framing)


class PayloadRowSink[Item]:
    """Prints a row for each item in the format of -o, with `payload` or `payload_hex` as its last field.

    Attributes:
        is_document: Whether the output is usable only after `end`.
    """

    def __init__(
        self, kind: str, columns: Sequence[Column], fields: Fields[Item], *, hexadecimal: bool, empty: str
    ) -> None:
        options, default = global_options(), Output.TABLE if sys.stdout.isatty() else Output.JSONL
        self._rows = RowWriter(kind, columns, options, default=default, stream=sys.stdout, empty=empty)
        self._fields = fields
        self._hexadecimal = hexadecimal
        self.is_document = self._rows.waits or options.output is Output.JSON

    @property
    def full(self) -> bool:
        return self._rows.full

    def write(self, items: Sequence[Item], payloads: list[bytes]) -> None:
        self._write(items, payloads, list(map(len, payloads)))

    def flush(self) -> None:
        self._rows.flush()

    def query_omits_rows(self) -> bool:
        return self._rows.query_omits_rows()

    def end(self) -> None:
        self._rows.end()

    def _write(self, items: Sequence[Item], payloads: list[bytes], lengths: list[int]) -> None:
        size = sum(lengths)
        if size > _BATCH_BYTES and len(items) > 1:
            for half in slice(len(items) // 2), slice(len(items) // 2, None):
                self._write(items[half], payloads[half], lengths[half])
            return
        forms = payload_fields(payloads, hexadecimal=self._hexadecimal)
        batch = RowBatch(self._fields(items, lengths) | forms, tuple(forms) if len(forms) > 1 else ())
        (self._rows.write_large if size > _LARGE_BYTES else self._rows.write)(batch)


def payload_fields(payloads: Sequence[bytes], *, hexadecimal: bool) -> dict[str, list[Any]]:
    """Return the column `payload` or `payload_hex`, or both if only some payloads are valid UTF-8."""
    if not hexadecimal:
        try:
            return {"payload": list(map(bytes.decode, payloads))}
        except UnicodeDecodeError:
            pass
        texts = list(map(_text_of, payloads))
        if texts.count(None) < len(texts):
            pairs = zip(payloads, texts, strict=True)
            digits = [payload.hex() if text is None else None for payload, text in pairs]
            return {"payload": texts, "payload_hex": digits}
    return {"payload_hex": list(map(bytes.hex, payloads))}


def _text_of(payload: bytes) -> str | None:
    try:
        return payload.decode()
    except UnicodeDecodeError:
        return None
