"""`bkctl log read` and `tail`: print the records of a stream."""

import sys
from collections.abc import Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated, Any, Protocol

import typer

from bkctl.cli.arguments import EntryPer, Hex, Raw
from bkctl.cli.commands.log.namespace import NamespaceOption, StreamArgument, namespace_to_read
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import Output, global_options
from bkctl.cli.render import Column, Row, RowWriter
from bkctl.cli.shared.payload_columns import PAYLOAD_COLUMNS
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError
from bkctl.filters.quantities import parse_since
from bkctl.operations.ledgers.framing import Framing, frame_entries
from bkctl.runtime.timestamps import now_ms

if TYPE_CHECKING:
    from bkctl.streams.reader_state import Gap, LogRecord
    from bkctl.streams.start import Start

From = Annotated[
    str | None,
    typer.Option(
        "--from", metavar="POSITION", help="Start with this record: SEGMENT,ENTRY,SLOT as in 2,300,4."
    ),
]
FromTxid = Annotated[
    int | None,
    typer.Option(
        "--txid", min=0, metavar="N", help="Start with this transaction id, or the next higher one."
    ),
]
Since = Annotated[
    str | None,
    typer.Option(
        "--since", metavar="TIME", help="Start with this time: 30m, 4h, 2d, or 2026-01-31T12:00:00Z."
    ),
]

_COLUMNS = [
    Column("dlsn"),
    Column("txid"),
    Column("sequence_id", wide=True),
    Column("length"),
    *PAYLOAD_COLUMNS,
]


def read(
    stream: StreamArgument,
    first: From = None,
    txid: FromTxid = None,
    since: Since = None,
    raw: Raw = False,
    entry_per: EntryPer = Framing.LINE,
    hexadecimal: Hex = False,
    namespace: NamespaceOption = None,
) -> None:
    """Read the current records of a stream, starting with the oldest.

    `bkctl log read orders`
    `bkctl log read orders --since 1h -o jsonl`
    `bkctl log read orders --raw > orders.txt`

    The output is a table on a terminal, and otherwise JSON lines. --since is exact if transaction ids are
    timestamps in ms, as `bkctl log write` assigns them; otherwise reading starts with the segment of that
    time. Records that are truncated before they are read are reported on stderr.

    Exit code 7: records that an operator has given up were skipped.
    """
    sink = _sink(raw, entry_per, hexadecimal)
    start = _start(first, txid, since)
    run(_read(namespace, stream, start, sink, follows=False), busy=True)


@Traits(endless=True)
def tail(
    stream: StreamArgument,
    follow: Annotated[
        bool,
        typer.Option("-f", "--follow", help="Print new records as they arrive, until the stream ends."),
    ] = False,
    count: Annotated[int, typer.Option("-n", min=0, metavar="N", help="Start with the last N records.")] = 10,
    first: From = None,
    txid: FromTxid = None,
    since: Since = None,
    raw: Raw = False,
    entry_per: EntryPer = Framing.LINE,
    hexadecimal: Hex = False,
    namespace: NamespaceOption = None,
) -> None:
    """Print the last records of a stream, and optionally follow it.

    `bkctl log tail orders`
    `bkctl log tail -f orders -n 0 --raw`

    If records are truncated before they are read, the command reports the gap and continues.
    """
    from bkctl.streams.start import Last

    sink = _sink(raw, entry_per, hexadecimal)
    start = _start(first, txid, since) or Last(count)
    run(_read(namespace, stream, start, sink, follows=follow), busy=not follow)


def _start(first: str | None, txid: int | None, since: str | None) -> "Start | None":
    """Return the start position that the options select, if any. Raises BadInputError."""
    from bkctl.formats import dlsn
    from bkctl.streams.start import AtTime, AtTxid

    if sum(option is not None for option in (first, txid, since)) > 1:
        raise BadInputError("--from, --txid and --since are mutually exclusive")
    if first is not None:
        return dlsn.parse(first)
    if since is not None:
        return AtTime(parse_since(since, now_ms()))
    return None if txid is None else AtTxid(txid)


class _Sink(Protocol):
    """Prints records to stdout."""

    @property
    def full(self) -> bool: ...
    def write(self, records: "Sequence[LogRecord]") -> None: ...
    def flush(self) -> None: ...
    def end(self) -> None: ...


class _RawSink:
    """Prints payloads as raw bytes."""

    full = False

    def __init__(self, framing: Framing) -> None:
        self._framing = framing

    def write(self, records: "Sequence[LogRecord]") -> None:
        if records:
            sys.stdout.buffer.write(frame_entries([record.payload for record in records], self._framing))

    def flush(self) -> None:
        sys.stdout.buffer.flush()

    def end(self) -> None:
        self.flush()


class _RowSink:
    def __init__(self, *, hexadecimal: bool) -> None:
        default = Output.TABLE if sys.stdout.isatty() else Output.JSONL
        self._rows = RowWriter(
            "LogRecordList",
            _COLUMNS,
            global_options(),
            default=default,
            stream=sys.stdout,
            empty="no records",
        )
        self._hexadecimal = hexadecimal

    @property
    def full(self) -> bool:
        return self._rows.full

    def write(self, records: "Sequence[LogRecord]") -> None:
        self._rows.write(map(self._row, records))

    def flush(self) -> None:
        self._rows.flush()

    def end(self) -> None:
        self._rows.end()

    def _row(self, record: "LogRecord") -> Row:
        row: dict[str, Any] = {
            "dlsn": str(record.dlsn),
            "txid": record.txid,
            "sequence_id": record.sequence_id,
            "length": len(record.payload),
        }
        if not self._hexadecimal:
            try:
                return row | {"payload": record.payload.decode()}
            except UnicodeDecodeError:
                pass
        return row | {"payload_hex": record.payload.hex()}


def _sink(raw: bool, framing: Framing, hexadecimal: bool) -> _Sink:
    if framing is Framing.FILE:
        raise BadInputError("this command does not write files; use --entry-per line, len or none")
    if raw and hexadecimal:
        raise BadInputError("--raw and --hex are mutually exclusive")
    return _RawSink(framing) if raw else _RowSink(hexadecimal=hexadecimal)


async def _read(
    namespace: str | None, stream: str, start: "Start | None", sink: _Sink, *, follows: bool
) -> None:
    from bkctl.streams.reader_state import GivenUpGap
    from bkctl.streams.start import OLDEST

    async with namespace_to_read(namespace) as logs:
        reader = await logs.reader(
            stream, start or OLDEST, follows=follows, skip_gaps=True, on_gap=_report_gap
        )
        async with aclosing(reader.batches()) as batches:
            async for records in batches:
                sink.write(records)
                if follows:
                    sink.flush()
                if sink.full:
                    break
        sink.end()
    if any(isinstance(gap, GivenUpGap) for gap in reader.gaps):
        raise typer.Exit(ExitCode.INTEGRITY)


def _report_gap(gap: "Gap") -> None:
    """Report a gap even with --quiet, because the output is incomplete."""
    sys.stderr.write(f"{gap.describe()}; continuing at {gap.before}\n")
