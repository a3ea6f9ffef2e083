"""`bkctl log truncate`, `lag` and `subscribers`: manage the retention and the subscribers of streams."""

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from bkctl.cli import confirm
from bkctl.cli.commands.log.app import STREAMS_AT_ONCE, segment_row
from bkctl.cli.commands.log.end_check import (
    lookup_max_s,
    report_unconfirmed,
    response_limit_s,
    warn_if_unconfirmed,
)
from bkctl.cli.commands.log.namespace import (
    NamespaceOption,
    StreamArgument,
    namespace_to_delete_from,
    namespace_to_read,
    note_undo_time,
    require_change_allowed,
    undo_record_of,
)
from bkctl.cli.confirm import confirm_option
from bkctl.cli.dry_run import precondition
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import is_dry_run
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.traits import Ignored, Traits
from bkctl.errors import BadInputError, BkctlError, NotFoundError, PositionBeyondEndError, UnconfirmedEndError
from bkctl.filters.quantities import parse_duration_ms
from bkctl.formats import dlsn
from bkctl.formats.dlsn import Dlsn
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import for_each, map_concurrently, together
from bkctl.runtime.text import count_of

if TYPE_CHECKING:
    from bkctl.formats.log_segment import LogSegment
    from bkctl.streams.impact import Impact
    from bkctl.streams.namespace import LogNamespace
    from bkctl.streams.retention import Subscriber

_SUBSCRIBERS_AT_ONCE = 16

_DELETED_COLUMNS = [Column("segment"), Column("ledger_id"), Column("records"), Column("completed")]

_SUBSCRIBER_COLUMNS = [Column("subscriber"), Column("position")]


@Traits(
    changes=True,
    prompts=True,
    dry_run="Only show which segments would be deleted.",
    columns=lambda: _DELETED_COLUMNS,
    ignores=[Ignored("--unread-too", without="--older-than")],
)
def truncate(
    stream: StreamArgument,
    before: Annotated[
        str | None,
        typer.Option(
            "--before",
            metavar="POSITION",
            help="Remove all records before this DLSN: SEGMENT,ENTRY,SLOT as in 2,300,4.",
        ),
    ] = None,
    older_than: Annotated[
        str | None,
        typer.Option(
            "--older-than",
            metavar="DURATION",
            help="Remove segments that were completed at least this long ago: 12h, 7d.",
        ),
    ] = None,
    unread_too: Annotated[
        bool,
        typer.Option(
            "--unread-too", help="With --older-than, also remove records that a subscriber has not read."
        ),
    ] = False,
    confirmed: Annotated[str | None, confirm_option("STREAM", "the name of the stream")] = None,
    namespace: NamespaceOption = None,
) -> None:
    """Remove the oldest records of a stream.

    `bkctl log truncate orders --older-than 7d --dry-run`
    `bkctl log truncate orders --before 12,0,0 --confirm orders`

    The output lists the segments that are deleted because they contain no remaining records. The newest
    completed segment and the open segment are always kept. Records are removed only on request.
    """
    if (before is None) == (older_than is None):
        raise BadInputError("specify exactly one of --before and --older-than")
    end = None if before is None else dlsn.parse(before)
    # The unit is required, because `7` that was meant as days would delete almost everything.
    age_ms = None if older_than is None else parse_duration_ms(older_than, bare_unit=None)
    plan = run(_plan_truncation(namespace, stream, end, age_ms, unread_too))
    going, undo_record = [] if plan is None else plan.deleted, None
    if plan is not None:
        effect = (
            f"removes {plan.impact.describe_records()} of stream {stream}, all before {plan.end}, and "
            f"deletes {count_of(len(going), 'segment')}; {plan.impact.describe_subscribers()}"
        )
        with precondition():
            require_change_allowed(namespace)
            confirm.check_confirmation(what="the name of the stream", expected=stream, given=confirmed)
        if is_dry_run():
            confirm.note(f"this {effect}")
        else:
            confirm.confirm_destruction(
                effect, what="the name of the stream", expected=stream, given=confirmed
            )
            going, undo_record = run(_truncate(namespace, stream, plan.end))
            if plan.impact.unread:
                confirm.note(plan.impact.describe_subscribers())
    elif unread_too:
        confirm.note(f"nothing to remove: no segment of {stream} was completed at least {older_than} ago")
    else:
        confirm.note(
            f"nothing to remove: no segment of {stream} is older than {older_than} and read by all "
            "subscribers; --unread-too ignores the subscribers"
        )
    rows = [
        {key: row[key] for key in ("segment", "ledger_id", "records", "completed")}
        for row in map(segment_row, going)
    ]
    emit("LogTruncation", rows, _DELETED_COLUMNS, empty="")
    if rows:
        note_undo_time(namespace, undo_record)


class _TruncationPlan(NamedTuple):
    end: Dlsn
    deleted: "list[LogSegment]"
    impact: "Impact"


async def _plan_truncation(
    namespace: str | None, stream: str, end: Dlsn | None, age_ms: int | None, unread_too: bool
) -> _TruncationPlan | None:
    """Plan the truncation, or return None if no segment is old enough."""
    from bkctl.streams.impact import impact_of
    from bkctl.streams.segments import after_truncation, removable, retained_from

    async with namespace_to_read(namespace) as logs:
        upkeep = logs.upkeep(stream)
        if await logs.store.exists(stream):
            await warn_if_unconfirmed(logs, namespace, stream)
        if end is None:
            assert age_ms is not None
            old = await upkeep.older_than(age_ms, unread_too=unread_too)
            if old is None:
                return None
            end = old[0]
        segments = await logs.store.segments(stream)
        after = after_truncation(segments, end)
        # Records that are written, or whose segment is completed, while the prompt waits are not in the plan.
        end = retained_from(after)
        impact = await impact_of(
            logs.positions(stream), segments, await upkeep.subscribers(), end, lookup_max_s()
        )
        return _TruncationPlan(end, removable(after), impact)


async def _truncate(namespace: str | None, stream: str, end: Dlsn) -> "tuple[list[LogSegment], str | None]":
    async with namespace_to_delete_from(namespace) as logs:
        return await logs.upkeep(stream).truncate(end), undo_record_of(logs)


@Traits(
    changes=True,
    prompts=True,
    columns=lambda: _SUBSCRIBER_COLUMNS,
    changes_if=lambda arguments: arguments["move"] is not None or arguments["forget"] is not None,
)
def subscribers(
    stream: StreamArgument,
    move: Annotated[
        str | None,
        typer.Option(
            "--set",
            metavar="NAME=POSITION",
            help="Set the last record that a subscriber has read, as a DLSN: SEGMENT,ENTRY,SLOT.",
        ),
    ] = None,
    forget: Annotated[
        str | None, typer.Option("--forget", metavar="NAME", help="Remove a subscriber.")
    ] = None,
    namespace: NamespaceOption = None,
) -> None:
    """Show, set or remove the subscribers of a stream and their positions.

    `bkctl log subscribers orders`
    `bkctl log subscribers orders --set billing=2,300,4`
    """
    name, equals, position = (move or "").partition("=")
    if move is not None and not (name and equals):
        raise BadInputError(f"cannot use '{move}'; write --set billing=2,300,4")
    at = dlsn.parse(position) if move is not None else None
    if at is not None or forget is not None:
        require_change_allowed(namespace)
        run(_check_subscribers(namespace, stream, name, forget))
    if at is not None:
        removal = "" if forget is None else f", and removes subscriber {forget}"
        confirm.preview(f"moves subscriber {name} of stream {stream} to {at}{removal}")
    if forget is not None:
        confirm.confirm_change(
            f"removes subscriber {forget} of stream {stream}: its position is lost, and retention no longer "
            "keeps the records that it has not read"
        )
    rows = run(_subscribers(namespace, stream, name, at, forget))
    emit(
        "LogSubscriberList",
        rows,
        _SUBSCRIBER_COLUMNS,
        empty=f"stream {stream} has no subscribers",
    )


async def _check_subscribers(namespace: str | None, stream: str, moved: str, forget: str | None) -> None:
    """Check both changes before the first one. Raises BadInputError or NotFoundError."""
    from bkctl.streams.retention import checked_subscriber_id

    async with namespace_to_read(namespace) as logs:
        await logs.store.versions(stream)  # raises if the stream does not exist
        if moved:
            checked_subscriber_id(moved)
        if forget is not None and checked_subscriber_id(forget) != moved:
            path = logs.store.paths(stream).subscriber(forget)
            if await logs.store.tree.exists(path) is None:
                raise NotFoundError(f"stream {stream} has no subscriber {forget}")


async def _subscribers(
    namespace: str | None, stream: str, name: str, position: Dlsn | None, forget: str | None
) -> list[Row]:
    changes = position is not None or forget is not None
    async with (namespace_to_delete_from if changes else namespace_to_read)(namespace) as logs:
        upkeep = logs.upkeep(stream)
        await logs.store.versions(stream)  # raises if the stream does not exist
        if position is not None:
            await upkeep.commit(name, position)
        if forget is not None:
            await upkeep.forget(forget)
        found = await upkeep.subscribers()
        await _warn_if_beyond_end(logs, stream, [s for s in found if not changes or s.subscriber_id == name])
        return [{"subscriber": s.subscriber_id, "position": str(s.position)} for s in found]


async def _warn_if_beyond_end(
    logs: "LogNamespace", stream: str, found: "list[Subscriber]"
) -> "list[Subscriber]":
    """Report and return the subscribers that are known to be beyond the end of the stream."""
    from bkctl.streams.lookup_timeout import lookup_timeout
    from bkctl.streams.stream_end import StreamEnd

    end, beyond = StreamEnd(logs.store, logs.client, stream, logs.password), list["Subscriber"]()

    async def check(subscriber: "Subscriber") -> None:
        try:
            async with lookup_timeout(logs.client, response_limit_s(), lookup_max_s()):
                await end.require_reached(subscriber.position.following(), segments)
        except PositionBeyondEndError:
            beyond.append(subscriber)

    with suppress(BkctlError, TimeoutError):  # positions can be shown and set without bookies
        segments = await logs.store.segments(stream) if found else []
        await for_each(check, found, _SUBSCRIBERS_AT_ONCE, finish_started=True)
    for subscriber in sorted(beyond):
        confirm.note(
            f"warning: subscriber {subscriber.subscriber_id} is at {subscriber.position}, beyond the end of "
            f"stream {stream}; correct it with '{Command('log subscribers --set')}' or '--forget'",
            despite_quiet=True,
        )
    return beyond


@Traits(watch=True)
def lag(
    streams: Annotated[
        list[str] | None, typer.Argument(metavar="[STREAM...]", help="Default: all streams.")
    ] = None,
    most: Annotated[
        int | None,
        typer.Option(
            "--max", min=0, metavar="RECORDS", help="Exit with 10 if a subscriber lags by more records."
        ),
    ] = None,
    namespace: NamespaceOption = None,
) -> None:
    """Show how many records each subscriber has yet to read.

    `bkctl log lag`
    `bkctl log lag orders --max 10000`

    LOST is the number of records that were truncated before the subscriber read them; it is empty if that
    cannot be determined any more.

    Exit code 10: with --max, a subscriber is further behind, is beyond the end, or has lost records; else 9:
    a lag is unknown, or may be too low because the last records are unconfirmed.
    """
    rows = run(_lag(namespace, streams or []))
    emit(
        "LogLagList",
        rows,
        [Column(key) for key in ("stream", "subscriber", "position", "lag", "lost")],
        empty="no subscribers",
    )
    if most is not None and any(row["lag"] is None or row["lag"] > most or row["lost"] != 0 for row in rows):
        raise typer.Exit(ExitCode.UNHEALTHY)
    if any(row["end_unconfirmed"] or row["lag"] is None for row in rows):
        raise typer.Exit(ExitCode.PARTIAL)


async def _lag(namespace: str | None, streams: list[str]) -> list[Row]:
    async with namespace_to_read(namespace) as logs:
        if not streams:
            streams = [name async for names in logs.store.streams() for name in names]
        else:
            await map_concurrently(logs.store.versions, streams, STREAMS_AT_ONCE)
        found = await map_concurrently(partial(_lags, logs, namespace), streams, STREAMS_AT_ONCE)
    return [row for rows in found for row in rows]


async def _lags(logs: "LogNamespace", namespace: str | None, stream: str) -> list[Row]:
    from bkctl.streams.impact import count_until
    from bkctl.streams.segments import retained_from

    found = await logs.upkeep(stream).subscribers()
    if not found:
        return []
    positions = logs.positions(stream)
    unconfirmed = False
    try:
        last, segments = await together(positions.last(), logs.store.segments(stream))
    except UnconfirmedEndError as error:
        report_unconfirmed(error, namespace, stream)
        unconfirmed = True
        last, segments = await together(positions.last(visible=True), logs.store.segments(stream))

    async def lag_of(subscriber: "Subscriber") -> int | None:
        if subscriber in beyond:
            return None
        if last is None or subscriber.position >= last.dlsn:
            return 0
        return await positions.count_after(subscriber.position, last)

    starts = [subscriber.position.following() for subscriber in found]
    losses = await count_until(positions, segments, starts, retained_from(segments), lookup_max_s())
    beyond = await _warn_if_beyond_end(logs, stream, found)
    lags = await map_concurrently(lag_of, found, _SUBSCRIBERS_AT_ONCE)
    rows: list[Row] = []
    for subscriber, lost, behind in zip(found, losses, lags, strict=True):
        rows.append(
            {
                "stream": stream,
                "subscriber": subscriber.subscriber_id,
                "position": str(subscriber.position),
                "lag": behind,
                "lost": lost,
                "end_unconfirmed": unconfirmed,
                "beyond_end": subscriber in beyond,
            }
        )
    return rows
