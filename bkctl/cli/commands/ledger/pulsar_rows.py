"""Prints the Pulsar data in entries, for `bkctl ledger read --decode pulsar`."""

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Any

import typer

from bkctl.cli.commands.ledger.sinks import RowSink
from bkctl.cli.confirm import note
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.render import Column, Row
from bkctl.cli.shared.payload_columns import PAYLOAD_COLUMNS, preview
from bkctl.cli.shared.payload_sinks import payload_fields
from bkctl.errors import CorruptDataError, RefusedError
from bkctl.pulsar.compression import DecodeLimitError
from bkctl.pulsar.entry_rows import EntryDecoder
from bkctl.types import LedgerMetadata

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper

_COLUMNS = [
    Column("entry_id"),
    Column("batch_index"),
    Column("kind"),
    Column("key", text=preview),
    *PAYLOAD_COLUMNS,
    Column("length"),
    Column("publish_time"),
    Column("properties"),
    Column("error"),
    *(
        Column(key, wide=True)
        for key in (
            "event_time", "producer", "sequence_id", "compression", "schema", "transaction", "deliver_at",
            "chunk", "moved_from", "replicated_from",
        )
    ),
]  # fmt: skip


async def pulsar_sink(
    client: "BookKeeper", metadata: LedgerMetadata, *, hexadecimal: bool, marked: bool
) -> "PulsarSink":
    """Return a sink for a ledger that Pulsar created, with the schemas of its topic."""
    decoder = await EntryDecoder.of(client, metadata, typed=not hexadecimal)
    return PulsarSink(decoder, hexadecimal=hexadecimal, marked=marked)


class PulsarSink(RowSink):
    """Prints one row for each message, cursor position or schema."""

    def __init__(self, decoder: EntryDecoder, *, hexadecimal: bool, marked: bool) -> None:
        super().__init__(hexadecimal=hexadecimal, marked=marked, columns=_COLUMNS)
        self._decoder = decoder
        self._over_limit: str | None = None  # describes the first entry that exceeded a decoding limit
        self._undecoded: str | None = None  # describes the first entry whose messages are not shown

    def write(self, items: Sequence[int], payloads: list[bytes]) -> None:
        self._rows.write(chain.from_iterable(map(self._of, items, payloads, strict=True)))

    def end(self) -> None:
        """Finish the output. If it lacks messages, exit with 9, or raise RefusedError for a limit."""
        super().end()
        if self._over_limit is not None:
            raise RefusedError(f"{self._over_limit}; use --raw to read its bytes")
        if self._undecoded is not None:
            note(f"{self._undecoded}; use --raw to read its bytes")
            raise typer.Exit(ExitCode.PARTIAL)

    def _of(self, entry_id: int, payload: bytes) -> Iterator[Row]:
        common: dict[str, Any] = dict.fromkeys(column.key for column in _COLUMNS)
        common |= {"entry_id": entry_id, "length": len(payload)}
        if self.entries.marked:
            common["confirmed"] = self.entries.confirmed
        try:
            for row in self._decoder.rows(payload):
                if isinstance(row.get("payload"), bytes):
                    row |= self._payload(row.pop("payload"))
                if row.get("error") and self._undecoded is None:
                    self._undecoded = f"entry {entry_id} was not decoded: {row['error']}"
                yield common | row
        except CorruptDataError as error:
            if isinstance(error, DecodeLimitError) and self._over_limit is None:
                self._over_limit = f"entry {entry_id} was not decoded: {error}"
            self._undecoded = self._undecoded or f"entry {entry_id} was not decoded: {error}"
            yield common | self._payload(payload) | {"error": str(error)}

    def _payload(self, payload: bytes) -> dict[str, Any]:
        fields = payload_fields([payload], hexadecimal=self._hexadecimal)
        return {key: value for key, (value,) in fields.items()}
