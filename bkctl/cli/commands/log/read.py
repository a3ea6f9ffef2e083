"""`bkctl log read` and `tail`: print the records of a stream."""

from collections.abc import Sequence
from contextlib import AsyncExitStack, aclosing, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.arguments import Hex, Raw
from bkctl.cli.commands.log.end_check import report_unconfirmed, warn_if_unconfirmed
from bkctl.cli.commands.log.namespace import (
    NamespaceOption,
    StreamArgument,
    namespace_to_read,
    require_change_allowed,
)
from bkctl.cli.confirm import note
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options
from bkctl.cli.render import Column
from bkctl.cli.rows.options import warn_if_held_back
from bkctl.cli.shared.payload_columns import PAYLOAD_COLUMNS
from bkctl.cli.shared.payload_sinks import EntryPer, PayloadRowSink, RawPayloadSink
from bkctl.cli.traits import Ignored, Traits
from bkctl.errors import BadInputError, NoClusterError, NotFoundError, RefusedError, UnconfirmedEndError
from bkctl.filters.quantities import parse_since
from bkctl.formats import dlsn
from bkctl.operations.ledgers.framing import Framing
from bkctl.runtime.advice import Command
from bkctl.runtime.timestamps import now_ms

if TYPE_CHECKING:
    from bkctl.cli.commands.log.subscription import Subscription
    from bkctl.streams.namespace import LogNamespace
    from bkctl.streams.reader import LogReader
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
Subscriber = Annotated[
    str | None,
    typer.Option(
        "--subscriber",
        metavar="NAME",
        help="Resume after this subscriber's position, and commit the records that are written out. The other"
        " options set the start only for a new subscriber.",
    ),
]
NoCommit = Annotated[bool, typer.Option("--no-commit", help="Leave the position of --subscriber unchanged.")]
_EXISTS_INTERVAL_S = 0.5
_IDLE_S, _IDLE_S_MAX = 2.0, 60.0

_COLUMNS = [
    Column("dlsn"),
    Column("txid"),
    Column("sequence_id", wide=True),
    Column("length"),
    *PAYLOAD_COLUMNS,
]


@Traits(read_only=True)
def read(
    stream: StreamArgument,
    first: From = None,
    txid: FromTxid = None,
    since: Since = None,
    subscriber: Subscriber = None,
    no_commit: NoCommit = False,
    raw: Raw = False,
    entry_per: EntryPer = Framing.LINE,
    hexadecimal: Hex = False,
    namespace: NamespaceOption = None,
) -> None:
    """Read the current records of a stream, starting with the oldest.

    `bkctl log read orders`
    `bkctl log read orders --since 1h -o jsonl`
    `bkctl log read orders --raw > orders.txt`
    `bkctl log read orders --subscriber billing --limit 100`

    The output is a table on a terminal, and otherwise JSON lines. --since is exact if transaction ids are
    timestamps in ms, as `bkctl log write` assigns them; otherwise reading starts with the segment of that
    time. Records that are truncated before they are read are reported on stderr. A position beyond the end of
    the stream is an error.

    Exit code 7: records were skipped that an operator has given up, or that the subscriber had not read; else
    9: other requested records were truncated, or their writer has not confirmed them.
    """
    sink = _sink(raw, entry_per, hexadecimal)
    request = _Request(namespace, stream, _start(first, txid, since), subscriber, no_commit)
    _check_subscriber(request, sink)
    run(_read(request, sink), busy=True)


@Traits(
    read_only=True,
    endless=True,
    ignores=[Ignored("-n", beside=("--from", "--txid", "--since"))],
    mistaken_as=("log follow", "log consume", "log subscribe"),
)
def tail(
    stream: StreamArgument,
    follow: Annotated[
        bool,
        typer.Option("-f", "--follow", help="Print new records as they arrive, until the stream ends."),
    ] = False,
    retry: Annotated[
        bool,
        typer.Option("-F", "--retry", help="Like --follow, but first wait for the stream to be created."),
    ] = False,
    count: Annotated[int, typer.Option("-n", min=0, metavar="N", help="Start with the last N records.")] = 10,
    first: From = None,
    txid: FromTxid = None,
    since: Since = None,
    subscriber: Subscriber = None,
    no_commit: NoCommit = False,
    raw: Raw = False,
    entry_per: EntryPer = Framing.LINE,
    hexadecimal: Hex = False,
    namespace: NamespaceOption = None,
) -> None:
    """Print the last records of a stream, and optionally follow it.

    `bkctl log tail orders`
    `bkctl log tail -f orders -n 0 --raw`
    `bkctl log tail -F orders --subscriber billing`

    If records are truncated before they are read, the command reports the gap and continues. The exit codes
    are those of `bkctl log read`.
    """
    from bkctl.streams.start import Last

    sink = _sink(raw, entry_per, hexadecimal)
    start, follows = _start(first, txid, since) or Last(count), follow or retry
    request = _Request(namespace, stream, start, subscriber, no_commit, follows=follows, waits=retry)
    _check_subscriber(request, sink)
    if follows:
        warn_if_held_back()
    run(_read(request, sink), busy=not follows, follows=follows)


@dataclass(frozen=True, slots=True)
class _Request:
    """What to read. If `waits` is set, the stream need not exist yet."""

    namespace: str | None
    stream: str
    start: "Start | None"
    subscriber_id: str | None
    no_commit: bool
    follows: bool = False
    waits: bool = False

    @property
    def commits(self) -> bool:
        return self.subscriber_id is not None and not self.no_commit


def _check_subscriber(request: _Request, sink: "_Sink") -> None:
    """Reject options with which a commit would pass over records that were not printed."""
    if request.no_commit and request.subscriber_id is None:
        raise BadInputError("--no-commit needs --subscriber")
    if not request.commits:
        return
    options = global_options()
    if options.filters or (options.sort and options.limit is not None):
        raise _skipping_error("--filter" if options.filters else "--sort with --limit")
    if request.follows and sink.is_document:
        raise BadInputError(
            "a follower cannot commit output that is complete only at its end; use -o jsonl, without --sort"
        )
    try:
        require_change_allowed(request.namespace)
    except RefusedError as error:
        error.add_note("to read without moving the subscriber, add --no-commit")
        raise


def _skipping_error(option: str) -> BadInputError:
    return BadInputError(
        f"{option} would make the subscriber skip records that are not printed; select them later in the"
        " pipeline, or add --no-commit"
    )


def _start(first: str | None, txid: int | None, since: str | None) -> "Start | None":
    """Return the start position that the options select, if any. Raises BadInputError."""
    from bkctl.streams.start import AtTime, AtTxid

    if sum(option is not None for option in (first, txid, since)) > 1:
        raise BadInputError("--from, --txid and --since are mutually exclusive")
    if first is not None:
        return dlsn.parse(first)
    if since is not None:
        return AtTime(parse_since(since, now_ms()))
    return None if txid is None else AtTxid(txid)


def _fields(records: "Sequence[LogRecord]", lengths: list[int]) -> dict[str, list[Any]]:
    return {
        "dlsn": dlsn.format_positions([record.dlsn for record in records]),
        "txid": [record.txid for record in records],
        "sequence_id": [record.sequence_id for record in records],
        "length": lengths,
    }


class _RowSink(PayloadRowSink["LogRecord"]):
    def __init__(self, *, hexadecimal: bool) -> None:
        super().__init__(
            "LogRecordList", _COLUMNS, _fields, hexadecimal=hexadecimal, empty="no confirmed records"
        )


_Sink = RawPayloadSink["LogRecord"] | _RowSink


def _sink(raw: bool, framing: Framing, hexadecimal: bool) -> _Sink:
    if framing is Framing.FILE:
        raise BadInputError("this command does not write files; use --entry-per line, len or none")
    if raw and hexadecimal:
        raise BadInputError("--raw and --hex are mutually exclusive")
    return RawPayloadSink(_COLUMNS, _fields, framing) if raw else _RowSink(hexadecimal=hexadecimal)


async def _read(request: _Request, sink: _Sink) -> None:
    from bkctl.cli.unreachable import explain_wait
    from bkctl.runtime.tasks import supervised
    from bkctl.streams.reader_state import GivenUpGap
    from bkctl.streams.start import OLDEST, Last

    async with AsyncExitStack() as stack:
        logs, is_new = await _open_namespace(request, stack)
        if is_new and isinstance(request.start, Last):  # all records were written after the command began
            request = replace(request, start=None)
        if request.follows:
            await stack.enter_async_context(explain_wait(logs.client, f"stream {request.stream}"))
        reader = await logs.reader(
            request.stream,
            request.start or OLDEST,
            follows=request.follows,
            subscriber_id=request.subscriber_id,
            skip_gaps=True,
            on_gap=_report_gap,
        )
        subscription = await _subscribe(logs, request, reader)
        check = partial(_check_when_idle, logs, request, reader)
        async with (
            nullcontext() if subscription is None else subscription.committing(),
            supervised(check) if request.follows else nullcontext(),
        ):
            unconfirmed = await _print_records(reader, sink, subscription, follows=request.follows)
    if unconfirmed is not None:
        report_unconfirmed(unconfirmed, request.namespace, request.stream)
    if any(request.subscriber_id is not None or isinstance(gap, GivenUpGap) for gap in reader.gaps):
        raise typer.Exit(ExitCode.INTEGRITY)
    if unconfirmed is not None or reader.gaps:
        raise typer.Exit(ExitCode.PARTIAL)


async def _check_when_idle(logs: "LogNamespace", request: _Request, reader: "LogReader") -> None:
    """Check the end at growing intervals while a follower receives nothing, and warn once for each pause."""
    import asyncio

    position, idle_s, due_s = reader.position, 0.0, _IDLE_S
    while True:
        await asyncio.sleep(_IDLE_S)
        idle_s += _IDLE_S
        if reader.position != position:
            position, idle_s, due_s = reader.position, 0.0, _IDLE_S
        elif idle_s >= due_s:
            unconfirmed = await warn_if_unconfirmed(logs, request.namespace, request.stream, follows=True)
            due_s = float("inf") if unconfirmed else idle_s + min(idle_s, _IDLE_S_MAX)


async def _open_namespace(request: _Request, stack: AsyncExitStack) -> "tuple[LogNamespace, bool]":
    """Open the namespace until `stack` ends. Also return whether the stream had to be waited for."""
    import asyncio

    from bkctl.metadata.retry import STORE_UNAVAILABLE

    logs: LogNamespace | None = None
    waited = False
    while True:
        try:
            if logs is None:
                logs = await stack.enter_async_context(namespace_to_read(request.namespace))
            if not request.waits or await logs.store.exists(request.stream):
                return logs, waited
        except NotFoundError as error:  # the first writer also creates the namespace
            if not request.waits or isinstance(error, NoClusterError):
                raise
        except STORE_UNAVAILABLE:
            if not waited:
                raise
        if not waited:
            note(f"waiting for stream {request.stream} to be created")
        waited = True
        await asyncio.sleep(_EXISTS_INTERVAL_S)


async def _subscribe(logs: "LogNamespace", request: _Request, reader: "LogReader") -> "Subscription | None":
    """Return the subscription that commits the output, or None if nothing is committed."""
    if request.subscriber_id is None:
        return None
    from bkctl.cli.commands.log.subscription import Subscription
    from bkctl.streams.start import Last

    upkeep = logs.upkeep(request.stream)
    is_new = await upkeep.resume_position(request.subscriber_id) is None
    if not is_new and request.start is not None and not isinstance(request.start, Last):
        note(
            f"subscriber {request.subscriber_id} resumes after its position, so the start is ignored; to "
            "move it: "
            f"{Command('log subscribers', request.stream, '--set', f'{request.subscriber_id}=POSITION')}"
        )
    if not request.commits:
        return None
    subscription = Subscription(upkeep, request.subscriber_id)
    # Without its start, a subscriber that receives no record would miss those before its next run.
    if is_new and (reader.position > dlsn.FIRST or isinstance(request.start, Last)):
        subscription.flushed = reader.position
    return subscription


async def _print_records(
    reader: "LogReader", sink: _Sink, subscription: "Subscription | None", *, follows: bool
) -> UnconfirmedEndError | None:
    """Print the records, and return the error if they end before unconfirmed ones."""
    # The sink applies --limit too, but a subscriber must know which record was printed last.
    left = None if subscription is None else global_options().limit
    last, unconfirmed = None, None
    try:
        async with aclosing(reader.batches()) as batches:
            async for batch in batches:
                records = batch if left is None else batch[:left]
                if subscription is not None:
                    await subscription.wait_for_turn()
                sink.write(records, [record.payload for record in records])
                last = records[-1].dlsn if records else last
                if follows or (subscription is not None and not sink.is_document):
                    sink.flush()
                    if subscription is not None:
                        subscription.flushed = last
                left = None if left is None else left - len(records)
                if sink.full or left == 0:
                    break
            else:
                if reader.gaps:  # a gap at the end is reported only once
                    last = reader.position
    except UnconfirmedEndError as error:
        unconfirmed = error
    if subscription is not None and isinstance(sink, _RowSink) and sink.query_omits_rows():
        raise _skipping_error("--query")
    sink.end()
    if subscription is not None and last is not None:
        subscription.flushed = last
    return unconfirmed


def _report_gap(gap: "Gap") -> None:
    """Report a gap even with --quiet, because the output is incomplete."""
    note(f"{gap.describe()}; continuing at {gap.before}", despite_quiet=True)
