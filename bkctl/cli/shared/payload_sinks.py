"""Prints the entries of a ledger or the records of a stream, as raw bytes or as rows."""

import sys
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, Generic, TypeVar

from bkctl.cli.options import Output, global_options
from bkctl.cli.render import Column, RowWriter
from bkctl.cli.row_batch import RowBatch
from bkctl.operations.ledgers.framing import Framing, frame_entries

_BATCH_BYTES = 256 << 10  # of the payloads that are formatted at once; their JSON can be six times as long
_LARGE_BYTES = 1 << 20  # a larger payload is formatted in pieces

Item = TypeVar("Item")
"""What belongs to each payload: a record, or the id of an entry."""


class RawPayloadSink(Generic[Item]):
    """Prints payloads as raw bytes, up to --limit."""

    is_document = False

    def __init__(self, framing: Framing) -> None:
        self._framing = framing
        self._left = global_options().limit

    @property
    def full(self) -> bool:
        return self._left == 0

    def write(self, items: Sequence[Item], payloads: list[bytes]) -> None:
        if self._left is not None:
            payloads = payloads[: self._left]
            self._left -= len(payloads)
        if payloads:
            sys.stdout.buffer.write(self._frame(payloads, items[0]))

    def flush(self) -> None:
        sys.stdout.buffer.flush()

    def end(self) -> None:
        self.flush()

    def _frame(self, payloads: Sequence[bytes], first: Item) -> bytes:
        """Join the payloads of consecutive items, which begin with `first`."""
        return frame_entries(payloads, self._framing)


class PayloadRowSink(ABC, Generic[Item]):
    """Prints a row for each item in the format of -o, with `payload` or `payload_hex` as its last field.

    Attributes:
        is_document: Whether the output is usable only after `end`.
    """

    def __init__(self, kind: str, columns: Sequence[Column], *, hexadecimal: bool, empty: str) -> None:
        options, default = global_options(), Output.TABLE if sys.stdout.isatty() else Output.JSONL
        self._rows = RowWriter(kind, columns, options, default=default, stream=sys.stdout, empty=empty)
        self._hexadecimal = hexadecimal
        self.is_document = self._rows.waits or options.output is Output.JSON

    @property
    def full(self) -> bool:
        return self._rows.full

    def write(self, items: Sequence[Item], payloads: list[bytes]) -> None:
        self._write(items, payloads, list(map(len, payloads)))

    def flush(self) -> None:
        self._rows.flush()

    def end(self) -> None:
        self._rows.end()

    @abstractmethod
    def _fields(self, items: Sequence[Item], lengths: list[int]) -> dict[str, list[Any]]:
        """Return the fields that precede the payload, by column. `lengths` are those of the payloads."""

    def _write(self, items: Sequence[Item], payloads: list[bytes], lengths: list[int]) -> None:
        size = sum(lengths)
        if size > _BATCH_BYTES and len(items) > 1:
            for half in slice(len(items) // 2), slice(len(items) // 2, None):
                self._write(items[half], payloads[half], lengths[half])
            return
        forms = self._payload_fields(payloads)
        batch = RowBatch(self._fields(items, lengths) | forms, tuple(forms) if len(forms) > 1 else ())
        (self._rows.write_large if size > _LARGE_BYTES else self._rows.write)(batch)

    def _payload_fields(self, payloads: Sequence[bytes]) -> dict[str, list[Any]]:
        """Return the column `payload` or `payload_hex`, or both if only some payloads are valid UTF-8."""
        if not self._hexadecimal:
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
