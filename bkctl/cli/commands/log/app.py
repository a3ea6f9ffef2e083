"""`bkctl log`: manages streams, which are unbounded named logs in the format of Apache DistributedLog."""

import asyncio
import sys
from functools import partial
from itertools import batched
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli import confirm
from bkctl.cli.app import CommandGroup
from bkctl.cli.commands.log.checks import check_creation, check_stream_names, require_no_writer
from bkctl.cli.commands.log.end_check import (
    lookup_max_s,
    report_unconfirmed,
    response_limit_s,
    warn_if_unconfirmed,
)
from bkctl.cli.commands.log.namespace import (
    NamespaceOption,
    StreamArgument,
    namespace_to_create_in,
    namespace_to_delete_from,
    namespace_to_read,
    note_undo_time,
    require_change_allowed,
    undo_record_of,
)
from bkctl.cli.commands.log.record_counter import RecordCounter
from bkctl.cli.confirm import confirm_option
from bkctl.cli.context import metadata_tree, metadata_uri_to_change
from bkctl.cli.description import emit_sentences
from bkctl.cli.dry_run import precondition
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.next_steps import UNDELETE_ADVICE
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, Row, RowWriter, emit
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, BkctlError, CorruptDataError, UnconfirmedEndError
from bkctl.runtime.tasks import map_concurrently
from bkctl.runtime.timestamps import iso_time

if TYPE_CHECKING:
    from bkctl.formats.log_segment import LogSegment
    from bkctl.streams.namespace import LogNamespace

app = CommandGroup(
    "Write, read, follow and truncate DistributedLog streams.", traits=Traits(advice=UNDELETE_ADVICE)
)
app.commands_of("bkctl.cli.commands.log.write", "write")
app.commands_of("bkctl.cli.commands.log.read", "read", "tail")
app.commands_of("bkctl.cli.commands.log.maintenance", "truncate", "lag", "subscribers")
app.commands_of("bkctl.cli.commands.log.verify", "verify")
app.commands_of("bkctl.cli.commands.log.recover", "recover")

STREAMS_AT_ONCE = 32  # each may need an entry of 1 MB
_STREAM_COLUMNS = [
    Column("stream"),
    Column("state", words=("written", "idle", "ended", "empty", "error")),
    Column("writer"),
    Column("segments"),
    Column("records"),
    Column("oldest"),
    Column("max_txid", wide=True),
    Column("error", wide=True),
]
_SEGMENT_COLUMNS = [
    Column("segment"),
    Column("state"),
    Column("ledger_id"),
    Column("records"),
    Column("first_txid", only="scripts"),
    Column("last_txid", only="scripts"),
    Column("last"),
    Column("completed"),
    Column("start_sequence_id", wide=True),
]

_BINDING_COLUMNS = [Column("namespace"), Column("servers"), Column("ledgers")]

_CREATION_COLUMNS = [Column("stream"), Column("created")]

_DELETION_COLUMNS = [Column("stream"), Column("state")]


@app.command("bind")
@Traits(changes=True, one_row=True, columns=lambda: _BINDING_COLUMNS)
def bind(
    path: Annotated[
        str, typer.Argument(metavar="[PATH]", help="The path of the namespace in the metadata store.")
    ] = "/logs",
    servers: Annotated[
        str | None,
        typer.Option(
            "--servers",
            metavar="LIST",
            help="The ZooKeeper servers as Java clients reach them. Default: those of the metadata URI.",
        ),
    ] = None,
    force: Annotated[
        bool,
        typer.Option("--force", help="With --servers: do not check where the previous servers lead."),
    ] = False,
) -> None:
    """Create a namespace, which is a metadata path that holds streams.

    `bkctl log bind`
    `bkctl log bind /messaging/logs`
    `bkctl log bind --servers zk1:2181,zk2:2181`

    It is not an error if the namespace exists. The ledgers of its streams are stored in this cluster. Apache
    DistributedLog clients open it as distributedlog://SERVERS/PATH, and then connect to the servers in its
    binding. Give --servers if you use a tunnel, or to correct an existing binding.
    """
    if force and servers is None:
        raise BadInputError("--force needs --servers")
    uri = metadata_uri_to_change()
    row = run(_bind(uri, path, servers, force=force))
    through = "" if servers is None else f", with the servers {row['servers']}"
    confirm.preview(f"binds the stream namespace {path} to the ledgers of {uri}{through}")
    if servers is not None:
        confirm.note(f"Java clients will connect to {row['servers']}")
    emit_sentences("LogNamespace", [row], _BINDING_COLUMNS, _binding_sentence)


@app.command("create")
@Traits(changes=True, columns=lambda: _CREATION_COLUMNS)
def create(
    streams: Annotated[
        list[str], typer.Argument(metavar="STREAM...", help="Stream names, which may contain / as in a/b.")
    ],
    namespace: NamespaceOption = None,
) -> None:
    """Create streams. Existing streams are not changed.

    `bkctl log create orders payments`

    On a cluster without a namespace, this also creates the default one.
    """
    check_stream_names(streams)
    require_change_allowed(namespace)
    if is_dry_run():
        run(check_creation(namespace))
    confirm.preview(f"creates these streams unless they exist: {', '.join(streams)}")
    rows = run(_create(namespace, streams))
    emit_sentences("LogCreation", rows, _CREATION_COLUMNS, _creation_sentence)


@app.command("list")
@Traits(watch=True, columns=lambda: _STREAM_COLUMNS)
def list_streams(
    directory: Annotated[
        str, typer.Argument(metavar="[DIRECTORY]", help="Only streams below this name.")
    ] = "",
    names: Annotated[
        bool,
        typer.Option(
            "--names",
            help="List only the names directly below DIRECTORY, including directories. This is faster.",
        ),
    ] = False,
    namespace: NamespaceOption = None,
) -> None:
    """List the streams, with their writers.

    `bkctl log list`
    `bkctl log list --names`

    RECORDS has no value if the bookies do not report the records of an open segment, or if its writer has
    not confirmed the last ones.

    Exit code 9: a stream could not be read or counted.
    """
    if names:
        found = run(_names(namespace, directory.strip("/")))
        emit("LogNameList", ({"stream": name} for name in found), [Column("stream")])
        return
    if not run(_list(namespace, directory.strip("/"))):
        raise typer.Exit(ExitCode.PARTIAL)


@app.command("show")
def show(stream: StreamArgument, namespace: NamespaceOption = None) -> None:
    """Show the log segments of a stream, each of which is a ledger.

    `bkctl log show orders`
    `bkctl log show orders -o json`

    Exit code 9: the open segment may end with records that its writer has not confirmed.
    """
    rows = run(_show(namespace, stream))
    emit("LogSegmentList", rows, _SEGMENT_COLUMNS, empty=f"stream {stream} has no segments")
    if any(row["end_unconfirmed"] is not False for row in rows):
        raise typer.Exit(ExitCode.PARTIAL)


@app.command("delete")
@Traits(changes=True, prompts=True, one_row=True, columns=lambda: _DELETION_COLUMNS)
def delete(
    stream: StreamArgument,
    confirmed: Annotated[str | None, confirm_option("STREAM", "the name of the stream")] = None,
    namespace: NamespaceOption = None,
) -> None:
    """Delete a stream with all its records. The stream must have no writer.

    `bkctl log delete orders --confirm orders`

    'bkctl undo' can restore the stream for 10 minutes; 'bkctl undo apply --help' names the exceptions.
    """
    with precondition():
        require_change_allowed(namespace)
    plan, changes = run(_deletion_plan(namespace, stream))
    if is_dry_run():
        note_undo_time(namespace)
    confirm.confirm_destruction(
        plan, what="the name of the stream", expected=stream, given=confirmed, changes=changes
    )
    undo_record = run(_delete(namespace, stream))
    emit_sentences(
        "LogDeletion",
        [{"stream": stream, "state": "deleted"}],
        _DELETION_COLUMNS,
        _deletion_sentence,
    )
    note_undo_time(namespace, undo_record)


async def _bind(uri: str, path: str, servers: str | None, *, force: bool) -> Row:
    from bkctl.formats import service_uri
    from bkctl.metadata.bookie_nodes import no_cluster
    from bkctl.metadata.cluster import read_layout
    from bkctl.streams.binding import bind_namespace

    parsed = service_uri.parse(uri)
    async with metadata_tree(uri) as tree:
        await tree.open()
        if not parsed.pulsar and await read_layout(tree, parsed.root) is None:
            raise no_cluster(parsed.root)
        binding = await bind_namespace(tree, parsed, path, servers=servers, force=force, dry_run=is_dry_run())
    return {"namespace": path.rstrip("/"), "servers": binding.servers, "ledgers": binding.ledgers_path}


async def _create(namespace: str | None, streams: list[str]) -> list[Row]:
    async with namespace_to_create_in(namespace) as logs:
        names = list(dict.fromkeys(streams))
        results = await map_concurrently(logs.create, names, STREAMS_AT_ONCE, finish_started=True)
    created = dict(zip(names, results, strict=True))
    return [{"stream": stream, "created": created.pop(stream, False)} for stream in streams]


async def _deletion_plan(namespace: str | None, stream: str) -> tuple[str, list[str]]:
    """Describe what the deletion destroys, as a summary and for each segment. Raises NotFoundError."""
    from bkctl.formats.dlsn import Dlsn
    from bkctl.streams.impact import impact_of

    async with namespace_to_read(namespace) as logs:
        try:
            segments = await logs.store.segments(stream)
            subscribers = await logs.upkeep(stream).subscribers()
        except CorruptDataError as error:
            unknown = f"all its records and subscribers, which are unknown: {error}"
            return f"deletes stream {stream} with {unknown}", []
        if is_dry_run():
            with precondition():
                await require_no_writer(logs, stream)
        end = Dlsn(segments[-1].number + 1 if segments else 1, 0, 0)
        impact = await impact_of(logs.positions(stream), segments, subscribers, end, lookup_max_s())
        if await warn_if_unconfirmed(logs, namespace, stream) is not False:
            impact = impact.with_unconfirmed_end(subscribers)
    # Readers do not see the last entries of an open segment until a writer recovers it.
    at_least = "at least " if impact.records is not None and segments and not segments[-1].completed else ""
    plan = f"deletes stream {stream} with {at_least}{impact.describe_records()}"
    changes = [f"segment {segment.number}, ledger {segment.ledger_id}" for segment in segments]
    if not subscribers:
        return f"{plan}; it has no subscribers", changes
    return f"{plan} and the positions of all subscribers; {impact.describe_subscribers()}", changes


async def _delete(namespace: str | None, stream: str) -> str | None:
    async with namespace_to_delete_from(namespace) as logs:
        await logs.delete(stream)
        return undo_record_of(logs)


async def _names(namespace: str | None, directory: str) -> list[str]:
    async with namespace_to_read(namespace) as logs:
        return await logs.store.names(directory)


async def _list(namespace: str | None, directory: str) -> bool:
    """Print the streams, and return whether all of them could be read and counted."""
    is_complete = True
    rows = RowWriter("LogList", _STREAM_COLUMNS, global_options(), stream=sys.stdout, empty="no streams")
    names_only = rows.needs_only("stream")
    from_metadata = [column.key for column in _STREAM_COLUMNS if column.key not in ("records", "error")]
    counter = None if rows.needs_only(*from_metadata) else RecordCounter(response_limit_s(), lookup_max_s())
    async with namespace_to_read(namespace) as logs:
        async for names in logs.store.streams(directory):
            if names_only:
                rows.write({"stream": name} for name in names)
            else:
                row_of = partial(_stream_row, logs, namespace, counter=counter)
                for some in batched(names, STREAMS_AT_ONCE):
                    if not rows.full:
                        found = await map_concurrently(row_of, some, STREAMS_AT_ONCE)
                        is_complete &= all(row["error"] is None for row in found)
                        rows.write(found)
            if rows.full:
                break
    rows.end()
    return is_complete


async def _stream_row(
    logs: "LogNamespace", namespace: str | None, name: str, counter: RecordCounter | None
) -> Row:
    from bkctl.formats.log_record import TXID_MAX
    from bkctl.streams.lock import owner_of
    from bkctl.streams.segments import first_retained

    row: dict[str, object] = dict.fromkeys(column.key for column in _STREAM_COLUMNS)
    row |= {"stream": name, "end_unconfirmed": None}
    try:
        max_txid, segments, writer = await asyncio.gather(
            logs.store.max_txid(name), logs.store.segments(name), owner_of(logs.store, name)
        )
    except BkctlError as error:
        return row | {"state": "error", "error": str(error)}
    state = "idle" if segments else "empty"
    if max_txid == TXID_MAX:
        state = "ended"
    elif writer is not None:
        state = "written"
    if counter is not None:
        try:
            row["records"], row["error"] = await counter.count(logs.positions(name), segments)
            row["end_unconfirmed"] = None if row["error"] else False
        except UnconfirmedEndError as error:
            report_unconfirmed(error, namespace, name)
            row |= {"error": "the last records are unconfirmed", "end_unconfirmed": True}
    oldest = first_retained(segments)
    return row | {
        "state": state,
        "writer": writer,
        "segments": len(segments),
        "oldest": None if oldest is None else str(oldest),
        "max_txid": max_txid,
    }


async def _show(namespace: str | None, stream: str) -> list[Row]:
    async with namespace_to_read(namespace) as logs:
        segments = await logs.store.segments(stream)
        unconfirmed = await warn_if_unconfirmed(logs, namespace, stream)
    return [{**segment_row(each), "end_unconfirmed": not each.completed and unconfirmed} for each in segments]


def segment_row(segment: "LogSegment") -> Row:
    done = segment.completed_ms
    state = "open" if done is None else ("complete", "partially truncated", "truncated")[segment.truncation]
    return {
        "segment": segment.number,
        "state": state,
        "ledger_id": segment.ledger_id,
        "records": None if done is None else segment.records,
        "first_txid": segment.first_txid,
        "last_txid": None if done is None else segment.last_txid,
        "last": None if done is None or segment.last_entry_id < 0 else str(segment.last),
        "completed": None if done is None else iso_time(done),
        "start_sequence_id": segment.start_sequence_id,
    }


def _binding_sentence(row: Row) -> str:
    return f"namespace {row['namespace']}: bound to the ledgers at {row['ledgers']}"


def _creation_sentence(row: Row) -> str:
    return f"stream {row['stream']}: {'created' if row['created'] else 'exists already'}"


def _deletion_sentence(row: Row) -> str:
    return f"stream {row['stream']}: deleted"
