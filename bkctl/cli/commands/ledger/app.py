"""`bkctl ledger`: creates, lists, shows, fences, recovers and deletes ledgers."""

import sys
from collections.abc import Callable, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli import confirm
from bkctl.cli.app import CommandGroup
from bkctl.cli.arguments import (
    AckQuorumSize,
    CustomMetadata,
    Digest,
    EnsembleSize,
    LedgerArgument,
    LedgerArguments,
    PasswordFile,
    WriteQuorumSize,
    expand_list,
    parse_custom_metadata,
    parse_ledger_id,
    parse_ledger_ids,
    parse_new_ledger,
    read_password,
)
from bkctl.cli.confirm import confirm_option
from bkctl.cli.context import client_to_change, metadata_store, metadata_uri, metadata_uri_to_change
from bkctl.cli.description import emit_sentences
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.next_steps import suggest_diagnosis
from bkctl.cli.operation_events import listing_events, show_notice
from bkctl.cli.options import Output, global_options
from bkctl.cli.progress import progress
from bkctl.cli.render import Column, Row, RowCounter, RowWriter, emit, emit_count, row_filters
from bkctl.cli.run_admin import run_admin, run_on_store
from bkctl.cli.shared import ledger_sentences
from bkctl.cli.shared.empty_lists import report_empty_list
from bkctl.cli.shared.ledger_rows import (
    LEDGER_COLUMNS,
    STREAM_COLUMNS,
    SkippedLedgers,
    brief_ledger_row,
    ledger_row,
    with_stream,
)
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, BkctlError, ConflictError, NoSuchLedgerError, UnauthorizedAccessError
from bkctl.filters.quantities import parse_duration_ms
from bkctl.operations.files import require_new_file
from bkctl.operations.ledgers.scan import LedgerFilter, select_ledgers
from bkctl.operations.progress import report_step
from bkctl.runtime.text import count_of, format_bytes
from bkctl.types import BookieId, LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.recovery import RecoveryReport
    from bkctl.formats.entry import Digester
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations.ledgers.create import NewLedger
    from bkctl.operations.ledgers.impact import LedgerImpact
    from bkctl.streams.owners import StreamOwner

_RECOVERIES_AT_ONCE = 16

app = CommandGroup(
    "Create, write, read, inspect, recover and delete ledgers.",
    {
        "Read and write": ("list", "show", "create", "write", "read", "tail", "delete"),
        "Stop a writer": ("fence", "recover"),
        "Diagnose": ("diagnose", "verify", "replicas", "owner"),
        "Archive": ("export", "import"),
        "Rarely needed": ("lac", "accept-loss"),
    },
)
app.commands_of("bkctl.cli.commands.ledger.show", "show")
app.commands_of("bkctl.cli.commands.ledger.write", "write")
app.commands_of("bkctl.cli.commands.ledger.read", "read", "tail")
app.commands_of("bkctl.cli.commands.ledger.replicas", "replicas")
app.commands_of("bkctl.cli.commands.ledger.verify", "verify")
app.commands_of("bkctl.cli.commands.ledger.diagnose", "diagnose")
app.commands_of("bkctl.cli.commands.ledger.accept_loss", "accept-loss")
app.commands_of("bkctl.cli.commands.ledger.owner", "owner")
app.commands_of("bkctl.cli.commands.ledger.export", "export")
app.commands_of("bkctl.cli.commands.ledger.import_ledgers", "import")


@app.command("create")
@Traits(changes=True, one_row=True)
def create(
    ensemble: EnsembleSize = None,
    write_quorum: WriteQuorumSize = None,
    ack_quorum: AckQuorumSize = None,
    digest: Digest = "crc32c",
    meta: CustomMetadata = None,
    ledger_id: Annotated[
        str | None, typer.Option("--id", metavar="LEDGER", help="The ledger id. Default: a generated one.")
    ] = None,
    password_file: PasswordFile = None,
) -> None:
    """Create an empty, open ledger for a later 'ledger write LEDGER'.

    `bkctl ledger create -E 5 -Q 3 -A 2 --meta owner=me`
    """

    wanted = parse_new_ledger(
        ensemble, write_quorum, ack_quorum, digest, meta, ledger_id, read_password(password_file)
    )
    uri = metadata_uri_to_change()
    confirm.preview("creates an empty ledger" + ("" if ledger_id is None else f" with the id {ledger_id}"))
    emit_sentences("Ledger", [run(_create(uri, wanted))], LEDGER_COLUMNS, ledger_sentences.created)


@app.command("list")
@Traits(watch=True, columns=lambda: LEDGER_COLUMNS)
def list_ledgers(
    state: Annotated[
        str | None,
        typer.Option("--state", metavar="open|in_recovery|closed", help="Only ledgers in this state."),
    ] = None,
    bookie: Annotated[
        str | None,
        typer.Option("--bookie", metavar="BOOKIE", help="Only ledgers with entries on this bookie."),
    ] = None,
    meta: Annotated[
        list[str] | None,
        typer.Option(
            "--meta", metavar="KEY=VALUE", help="Only ledgers with this custom metadata. Repeatable."
        ),
    ] = None,
    older_than: Annotated[
        str | None,
        typer.Option("--older-than", metavar="DURATION", help="Only ledgers created longer ago: 12h, 30d."),
    ] = None,
    count: Annotated[bool, typer.Option("--count", help="Print only their number.")] = False,
) -> None:
    """List ledgers in ascending order of their ids.

    `bkctl ledger list`
    `bkctl ledger list --state open --count`
    `bkctl ledger list --state closed --meta app=audit --older-than 30d -o name`
    `bkctl ledger list --filter topic=persistent://public/default/orders`

    `owner` is the ledger's stream, or else the application that its custom metadata names. Pulsar's ledgers
    also have `component`, `topic` and `subscription`, and those of streams have `stream`, `namespace` and
    `stream_segment`.
    """
    pairs = parse_custom_metadata(meta)
    if len(pairs) < len(set(meta or ())):
        raise BadInputError("--meta gives two values for one key, but a ledger must have all of them")
    wanted = LedgerFilter.of(state, bookie, pairs)
    # The unit is required, because `30` that was meant as days would select almost everything.
    age_ms = None if older_than is None else parse_duration_ms(older_than, bare_unit=None)
    if not count or row_filters(global_options(), "count"):
        run(_list(metadata_uri(), wanted, age_ms, count=count))
        return
    found = run_admin(
        metadata_uri(),
        lambda admin, progress: admin.count_ledgers(
            state=state, bookie=bookie, custom_metadata=pairs, older_than_ms=age_ms, progress=progress
        ),
    )
    emit_count("LedgerCount", "count", found.count)
    if found.skipped:
        raise typer.Exit(ExitCode.PARTIAL)


@app.command("lac")
def lac(ledger: LedgerArgument, password_file: PasswordFile = None) -> None:
    """Show the last add confirmed (LAC) on each bookie of a ledger.

    `bkctl ledger lac 42`

    Exit code 9: some bookies did not respond; 6: none did.
    """
    rows = run(_lac(metadata_uri(), parse_ledger_id(ledger), read_password(password_file)))
    columns = [Column(key) for key in ("bookie_id", "state", "lac", "explicit_lac", "last_entry_id", "error")]
    emit("LastAddConfirmedList", rows, columns)
    failed = sum(row["state"] == "error" for row in rows)
    if failed:
        raise typer.Exit(ExitCode.UNREACHABLE if failed == len(rows) else ExitCode.PARTIAL)


@app.command("fence")
@Traits(changes=True, prompts=True)
def fence(ledgers: LedgerArguments, password_file: PasswordFile = None) -> None:
    """Fence ledgers, so that their writers can add no more entries.

    `bkctl ledger fence 42`
    `bkctl ledger fence 42 43 --yes -o json`

    The writer's next add fails. The ledger is not closed; `recover` closes it.

    Exit code 9: some ledgers could not be fenced.
    """
    ledger_ids = parse_ledger_ids(ledgers)
    if not ledger_ids:
        report_empty_list("LedgerFence")
        return
    uri = metadata_uri_to_change()
    impact, unclosed = _impact(uri, ledger_ids)
    if len(ledger_ids) > 1:
        plan = f"fences {_describe_list(ledger_ids)}, so their writers can add no more entries{impact.users}"
        confirm.confirm_change(plan, (_describe_target(each, impact) for each in ledger_ids))
        password = read_password(password_file)
        outcomes = run(_recover_all(uri, ledger_ids, unclosed, password, fence_only=True))
        _report_recoveries("LedgerFence", outcomes, impact, ledger_sentences.fenced)
        return
    (ledger_id,) = ledger_ids
    confirm.confirm_change(f"fences ledger {ledger_id}, so its writer can add no more entries{impact.users}")
    with suggest_diagnosis(ledger_id):
        row = run(_recover(uri, ledger_id, read_password(password_file), fence_only=True))
    emit_sentences(
        "LedgerFence",
        [with_stream(row, impact.streams.get(ledger_id))],
        _RECOVERY_COLUMNS,
        ledger_sentences.fenced,
    )


@app.command("recover")
@Traits(changes=True, prompts=True)
def recover(ledgers: LedgerArguments, password_file: PasswordFile = None) -> None:
    """Fence ledgers, find and replicate their last entries, and close them.

    `bkctl ledger recover 42`
    `bkctl ledger list --state in_recovery -o name | bkctl ledger recover - --yes`

    A ledger that is already closed is not changed, and needs no confirmation.

    Exit code 9: some ledgers could not be recovered.
    """
    ledger_ids = parse_ledger_ids(ledgers)
    if not ledger_ids:
        report_empty_list("LedgerRecovery")
        return
    uri = metadata_uri_to_change()
    impact, unclosed = _impact(uri, ledger_ids)
    if len(ledger_ids) > 1:
        if unclosed:
            plan = f"stops the writers of {_describe_list(unclosed)}, and recovers and closes them"
            confirm.confirm_change(plan + impact.users, (_describe_target(each, impact) for each in unclosed))
        password = read_password(password_file)
        outcomes = run(_recover_all(uri, ledger_ids, unclosed, password, fence_only=False))
        _report_recoveries("LedgerRecovery", outcomes, impact, ledger_sentences.recovered)
        return
    (ledger_id,) = ledger_ids
    if impact.unclosed:
        confirm.confirm_change(
            f"stops the writer of ledger {ledger_id}, recovers the ledger and closes it{impact.users}"
        )
    with suggest_diagnosis(ledger_id):
        password = read_password(password_file)
        if impact.unclosed:
            row = run(_recover(uri, ledger_id, password, fence_only=False))
        else:
            row = run(_closed_row(uri, ledger_id, password))
            confirm.note(f"ledger {ledger_id} is already closed; nothing was changed")
    emit_sentences(
        "LedgerRecovery",
        [with_stream(row, impact.streams.get(ledger_id))],
        _RECOVERY_COLUMNS,
        ledger_sentences.recovered,
    )


def _report_recoveries(
    kind: str, outcomes: Sequence[Row], impact: "LedgerImpact", sentence: Callable[[Row], str]
) -> None:
    rows = [with_stream(row, impact.streams.get(row["ledger_id"])) for row in outcomes]
    emit_sentences(kind, rows, _RECOVERY_LIST_COLUMNS, sentence)
    if failed := [row["ledger_id"] for row in rows if row["error"] is not None]:
        confirm.note(f"failed for {_describe_list(failed)}; why: bkctl ledger diagnose {failed[0]}")
        raise typer.Exit(ExitCode.PARTIAL)


@app.command("delete")
@Traits(changes=True, prompts=True)
def delete(
    ledgers: Annotated[
        list[str],
        typer.Argument(
            metavar="LEDGER...",
            help="Ledger ids; - reads them from stdin. A path deletes a node that is in the ledger"
            " hierarchy but is not a ledger.",
        ),
    ],
    confirmed: Annotated[str | None, confirm_option("COUNT", "the number of ledgers")] = None,
    undo_file: Annotated[
        Path | None,
        typer.Option("--undo-file", metavar="FILE", help="Also write the undo record to this new file."),
    ] = None,
) -> None:
    """Delete ledgers.

    `bkctl ledger delete 42 43 --confirm 2`
    `bkctl ledger delete 42 --undo-file 42.undo`

    Bookies delete the entries at their next garbage collection. Until then, 'bkctl undo' can restore a
    ledger; with --undo-file, it can do so on another machine or as another user. To remove old records of a
    stream, use 'bkctl log truncate' instead.

    Exit code 9: some ledgers could not be deleted.
    """
    if undo_file is not None:
        require_new_file(undo_file)
    wanted = [word if word.startswith("/") else parse_ledger_id(word) for word in expand_list(ledgers)]
    ledger_ids = list(dict.fromkeys(wanted))
    if not ledger_ids:
        report_empty_list("LedgerDeletion")
        return
    uri = metadata_uri_to_change()
    plan = run_admin(uri, lambda admin, progress: admin.plan_ledger_deletion(ledger_ids, progress=progress))
    impact = plan.impact
    if confirmed is None:
        _require_any(impact, len(ledger_ids))
    confirm.confirm_destruction(
        f"deletes {_describe_list(ledger_ids)} with all entries{_describe_contents(impact)}{impact.users}",
        what="the number of ledgers",
        expected=str(len(ledger_ids)),
        given=confirmed,
        also_typed=("the ledger's id", str(ledger_ids[0])) if _is_one_ledger(ledger_ids) else None,
        changes=(_describe_target(target, impact) for target in ledger_ids),
    )
    result = run_admin(
        uri, lambda admin, progress: admin.delete_ledgers(plan, undo_file=undo_file, progress=progress)
    )
    rows = [_deletion_row(target, result.errors.get(target), impact) for target in ledger_ids]
    errors = list(result.errors.values())
    emit_sentences("LedgerDeletion", rows, _DELETION_COLUMNS, ledger_sentences.deleted)
    if len(errors) < len(rows):
        confirm.note("this can be undone until the bookies' next garbage collection: bkctl undo list")
    if errors:
        if len(ledger_ids) == 1:
            raise errors[0]
        raise typer.Exit(ExitCode.PARTIAL)


def _is_one_ledger(targets: Sequence[LedgerId | str]) -> bool:
    return len(targets) == 1 and not isinstance(targets[0], str)


def _describe_list(targets: Sequence[LedgerId | str]) -> str:
    shown = ", ".join(map(str, targets[:5])) + (", …" if len(targets) > 5 else "")
    return f"{count_of(len(targets), 'ledger')} ({shown})"


def _deletion_row(target: LedgerId | str, error: BkctlError | None, impact: "LedgerImpact") -> Row:
    state, reason = ("ok", None) if error is None else ("error", str(error))
    stream = None if isinstance(target, str) else impact.streams.get(target)
    return with_stream({"ledger_id": target, "state": state, "error": reason}, stream)


def _describe_target(target: LedgerId | str, impact: "LedgerImpact") -> str:
    if isinstance(target, str):
        return f"node {target}"
    owner = impact.streams.get(target)
    return f"ledger {target}" + ("" if owner is None else f" of {owner.text}")


def _describe_contents(impact: "LedgerImpact") -> str:
    parts = [f"{count_of(impact.entries, 'entry')}, {format_bytes(impact.length)}"] if impact.entries else []
    if impact.unclosed:
        parts.append(f"{impact.unclosed:,} not closed, so a writer may be active")
    return f" ({'; '.join(parts)})" if parts else ""


def _impact(uri: str, ledger_ids: Sequence[LedgerId]) -> "tuple[LedgerImpact, list[LedgerId]]":
    """Return what depends on the ledgers, and those of them that are not closed."""
    from bkctl.operations.ledgers.impact import measure_impact

    unclosed: list[LedgerId] = []

    def on_ledger(ledger_id: LedgerId, found: object) -> None:
        if isinstance(found, LedgerMetadata) and not found.closed:
            unclosed.append(ledger_id)

    impact = run_on_store(uri, lambda store: measure_impact(store, ledger_ids, on_ledger))
    _require_any(impact, len(ledger_ids))
    return impact, unclosed


def _require_any(impact: "LedgerImpact", count: int) -> None:
    """Fail instead of prompting if none of the `count` ledgers exists."""
    if not global_options().yes and len(impact.missing) == count:
        raise impact.missing[0]


async def _create(uri: str, wanted: "NewLedger") -> Row:
    from bkctl.client.bookkeeper import BookKeeper

    async with await BookKeeper.connect(uri) as client:
        writer = await wanted.create(client, unclaimed=True, progress=show_notice)
        return ledger_row(writer.ledger_id, writer.metadata)


async def _lac(uri: str, ledger_id: LedgerId, password: bytes | None) -> list[Row]:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.formats.entry import Digester

    async with await BookKeeper.connect(uri) as client:
        metadata = (await client.metadata.ledgers.read(ledger_id)).value
        digester = Digester.of(metadata, password)
        return [await _lac_row(client, ledger_id, b, digester) for b in metadata.last_segment.ensemble]


async def _lac_row(
    client: "BookKeeper", ledger_id: LedgerId, bookie_id: BookieId, digester: "Digester"
) -> Row:
    """Query one bookie. `lac` is the higher of the explicit LAC and the LAC in the last entry."""
    row: dict[str, Any] = {"bookie_id": bookie_id, "state": "ok", "lac": None}
    row |= {"explicit_lac": None, "last_entry_id": None, "error": None}
    try:
        packet, last_entry = await client.pool.channel(bookie_id).read_lac(ledger_id)
        if packet:
            row["explicit_lac"] = row["lac"] = digester.open_lac(packet, ledger_id)
        if last_entry:
            header = digester.open_last_entry(last_entry, ledger_id)
            row |= {"last_entry_id": header.entry_id, "lac": max(header.lac, row["explicit_lac"] or -1)}
    except NoSuchLedgerError:
        row["state"] = "no entries"
    except BkctlError as error:
        row |= {"state": "error", "error": str(error)}
    return row


async def _recover(uri: str, ledger_id: LedgerId, password: bytes | None, *, fence_only: bool) -> Row:
    async with client_to_change(uri) as client:
        recover = client.fence_ledger if fence_only else client.recover_ledger
        with progress(f"ledger {ledger_id}", None) as update:
            report = await recover(
                ledger_id,
                password,
                on_progress=lambda at: update(
                    at.entries_rewritten, f"{at.phase}: {count_of(at.entries_rewritten, 'entry')}"
                ),
            )
    return _recovery_row(ledger_id, report)


async def _recover_all(
    uri: str,
    ledger_ids: Sequence[LedgerId],
    unclosed: Sequence[LedgerId],
    password: bytes | None,
    *,
    fence_only: bool,
) -> list[Row]:
    """Return a row for each ledger. Only the `unclosed` ones, which the user has confirmed, are changed."""
    import asyncio

    rows: dict[LedgerId, Row] = {}
    remaining, confirmed = iter(ledger_ids), set(unclosed)
    async with client_to_change(uri) as client:
        recover = client.fence_ledger if fence_only else client.recover_ledger

        async def row_of(ledger_id: LedgerId) -> Row:
            try:
                if ledger_id in confirmed:
                    row = _recovery_row(ledger_id, await recover(ledger_id, password))
                else:
                    row = await _describe_closed(client.metadata, ledger_id, password)
            except BkctlError as error:
                row = {"ledger_id": ledger_id, "state": "error", "last_entry_id": None}
                return {
                    **row,
                    "entries_rewritten": None,
                    "lac_by_bookie": {},
                    "errors": {},
                    "error": str(error),
                }
            return {**row, "error": None}

        with progress("ledgers", len(ledger_ids)) as update:

            async def work() -> None:
                for ledger_id in remaining:
                    rows[ledger_id] = await row_of(ledger_id)
                    update(len(rows), f"{len(rows):,} done")

            await asyncio.gather(*(work() for _ in range(_RECOVERIES_AT_ONCE)))
    return [rows[ledger_id] for ledger_id in ledger_ids]


def _recovery_row(ledger_id: LedgerId, report: "RecoveryReport") -> Row:
    lacs = report.lac_by_bookie.items()
    return {
        "ledger_id": ledger_id,
        "state": report.metadata.value.state.name,
        "last_entry_id": report.last_entry_id if report.metadata.value.closed else None,
        "entries_rewritten": report.entries_rewritten,
        "lac_by_bookie": {bookie_id: lac for bookie_id, lac in lacs if not isinstance(lac, BkctlError)},
        "errors": {bookie_id: str(lac) for bookie_id, lac in lacs if isinstance(lac, BkctlError)},
    }


async def _closed_row(uri: str, ledger_id: LedgerId, password: bytes | None) -> Row:
    async with metadata_store(uri) as store:
        return await _describe_closed(store, ledger_id, password)


async def _describe_closed(store: "MetadataStore", ledger_id: LedgerId, password: bytes | None) -> Row:
    """Describe a closed ledger as a recovery would, without any request that could fence it."""
    metadata = (await store.ledgers.read(ledger_id)).value
    if None not in (password, metadata.password) and password != metadata.password:
        raise UnauthorizedAccessError(f"ledger {ledger_id}: wrong password")
    if not metadata.closed:
        raise ConflictError(f"ledger {ledger_id} has just been created; run the command again")
    row = {"ledger_id": ledger_id, "state": metadata.state.name, "last_entry_id": metadata.last_entry_id}
    return row | {"entries_rewritten": 0, "lac_by_bookie": {}, "errors": {}}


_NAMED_STREAM = [Column("stream"), *STREAM_COLUMNS[1:]]


class _TargetColumn(Column):
    """Shows a ledger id, or the path of a node that is not a ledger."""

    @property
    def value_type(self) -> None:
        return None


_DELETION_COLUMNS = [_TargetColumn("ledger_id"), Column("state"), Column("error"), *_NAMED_STREAM]
_RECOVERY_COLUMNS = [
    Column("ledger_id"),
    Column("state"),
    Column("last_entry_id"),
    Column("entries_rewritten"),
    Column("lac_by_bookie"),
    Column("errors"),
    *_NAMED_STREAM,
]
_RECOVERY_LIST_COLUMNS = [*_RECOVERY_COLUMNS, Column("error")]


def _full_row(ledger_id: LedgerId, metadata: LedgerMetadata, stream: "StreamOwner | None") -> dict[str, Any]:
    return with_stream(ledger_row(ledger_id, metadata), stream)


async def _list(uri: str, wanted: LedgerFilter, age_ms: int | None, *, count: bool) -> None:
    from bkctl.streams.owners import stream_owners

    options = global_options()
    columns = [*LEDGER_COLUMNS, *STREAM_COLUMNS]
    writer = (
        RowCounter("LedgerCount", "count", columns, options)
        if count
        else RowWriter("LedgerList", columns, options, stream=sys.stdout, empty="no ledgers")
    )
    skipped = SkippedLedgers()
    by_name = options.output is Output.NAME and not options.filters and not options.sort
    async with metadata_store(uri) as store:
        wanted = await wanted.older_than(age_ms, store)
        with listing_events(waits=writer.waits) as events:
            if by_name and wanted.selects_all:
                with report_step(events, "ledgers", None) as update:
                    listed = 0
                    async for ledger_ids in store.ledgers.ranges(skipped.stray):
                        writer.write({"ledger_id": ledger_id} for ledger_id in ledger_ids)
                        listed += len(ledger_ids)
                        update(listed, f"{listed:,}")
                        if writer.full:
                            break
            else:
                streams = await stream_owners(store.tree, store.root)
                row = brief_ledger_row if writer.is_brief else _full_row
                async with aclosing(select_ledgers(store.ledgers, wanted, skipped, events)) as groups:
                    async for group in groups:
                        writer.write([row(i, metadata, streams.get(i)) for i, metadata in group])
                        if writer.full:
                            break
    writer.end()
    skipped.end()
