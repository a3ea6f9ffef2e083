"""`bkctl ledger fence` and `recover`: stop the writers of ledgers."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING

import typer

from bkctl.cli import confirm
from bkctl.cli.arguments import LedgerArguments, PasswordFile, parse_ledger_ids, read_password
from bkctl.cli.commands.ledger.targets import NAMED_STREAM, describe_list, describe_target, require_any
from bkctl.cli.context import client_to_change, metadata_store, metadata_uri_to_change
from bkctl.cli.description import emit_sentences
from bkctl.cli.dry_run import predict_failures
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.next_steps import suggest_diagnosis
from bkctl.cli.option_checks import check_columns
from bkctl.cli.progress import progress
from bkctl.cli.render import Column, Row
from bkctl.cli.run_admin import run_on_store
from bkctl.cli.shared import ledger_sentences
from bkctl.cli.shared.empty_lists import report_empty_list
from bkctl.cli.shared.ledger_rows import with_stream
from bkctl.cli.traits import Traits
from bkctl.errors import BkctlError, ConflictError, NotEnoughBookiesError, UnauthorizedAccessError
from bkctl.runtime.text import count_of
from bkctl.types import LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.recovery import RecoveryReport
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations.ledgers.impact import LedgerImpact

_RECOVERIES_AT_ONCE = 16
_RECOVERY_COLUMNS = [
    Column("ledger_id"),
    Column("state"),
    Column("last_entry_id"),
    Column("entries_rewritten"),
    Column("lac_by_bookie"),
    Column("errors"),
    *NAMED_STREAM,
]
_RECOVERY_LIST_COLUMNS = [*_RECOVERY_COLUMNS, Column("error")]


@Traits(changes=True, prompts=True, columns=lambda: _RECOVERY_LIST_COLUMNS)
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
    if len(ledger_ids) == 1:
        check_columns(_RECOVERY_COLUMNS)
    password, uri = read_password(password_file), metadata_uri_to_change()
    impact, unclosed = _impact(uri, ledger_ids, password)
    if len(ledger_ids) > 1:
        plan = f"fences {describe_list(ledger_ids)}, so their writers can add no more entries{impact.users}"
        confirm.confirm_change(plan, (describe_target(each, impact) for each in ledger_ids))
        outcomes = run(_recover_all(uri, ledger_ids, unclosed, password, fence_only=True))
        _report_recoveries("LedgerFence", outcomes, impact, ledger_sentences.fenced)
        return
    (ledger_id,) = ledger_ids
    confirm.confirm_change(f"fences ledger {ledger_id}, so its writer can add no more entries{impact.users}")
    with suggest_diagnosis(ledger_id):
        row = run(_recover(uri, ledger_id, password, fence_only=True))
    emit_sentences(
        "LedgerFence",
        [with_stream(row, impact.streams.get(ledger_id))],
        _RECOVERY_COLUMNS,
        ledger_sentences.fenced,
    )


@Traits(changes=True, prompts=True, columns=lambda: _RECOVERY_LIST_COLUMNS)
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
    if len(ledger_ids) == 1:
        check_columns(_RECOVERY_COLUMNS)
    password, uri = read_password(password_file), metadata_uri_to_change()
    impact, unclosed = _impact(uri, ledger_ids, password)
    if len(ledger_ids) > 1:
        if unclosed:
            plan = f"stops the writers of {describe_list(unclosed)}, and recovers and closes them"
            confirm.confirm_change(plan + impact.users, (describe_target(each, impact) for each in unclosed))
        outcomes = run(_recover_all(uri, ledger_ids, unclosed, password, fence_only=False))
        _report_recoveries("LedgerRecovery", outcomes, impact, ledger_sentences.recovered)
        return
    (ledger_id,) = ledger_ids
    if impact.unclosed:
        confirm.confirm_change(
            f"stops the writer of ledger {ledger_id}, recovers the ledger and closes it{impact.users}"
        )
    with suggest_diagnosis(ledger_id):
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
        confirm.note(f"failed for {describe_list(failed)}; why: bkctl ledger diagnose {failed[0]}")
        raise typer.Exit(ExitCode.PARTIAL)


def _impact(
    uri: str, ledger_ids: Sequence[LedgerId], password: bytes | None
) -> "tuple[LedgerImpact, list[LedgerId]]":
    """Return what depends on the ledgers, and those of them that are not closed."""
    from bkctl.operations.ledgers.impact import measure_impact

    unclosed: list[LedgerId] = []
    errors: list[BkctlError] = []

    def on_ledger(ledger_id: LedgerId, found: LedgerMetadata | BkctlError) -> None:
        if isinstance(found, BkctlError):
            errors.append(found)
            return
        if not found.closed:
            unclosed.append(ledger_id)
        if error := _password_error(ledger_id, found, password):
            errors.append(error)

    impact = run_on_store(uri, lambda store: measure_impact(store, ledger_ids, on_ledger))
    require_any(impact, len(ledger_ids))
    predict_failures([*impact.missing, *errors], len(ledger_ids))
    return impact, unclosed


def _password_error(
    ledger_id: LedgerId, metadata: LedgerMetadata, password: bytes | None
) -> BkctlError | None:
    if None in (password, metadata.password) or password == metadata.password:
        return None
    return UnauthorizedAccessError(f"ledger {ledger_id}: wrong password")


async def _recover(uri: str, ledger_id: LedgerId, password: bytes | None, *, fence_only: bool) -> Row:
    async with client_to_change(uri) as client, _explain_shortage(client, ledger_id, password):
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


@asynccontextmanager
async def _explain_shortage(
    client: "BookKeeper", ledger_id: LedgerId, password: bytes | None
) -> AsyncIterator[None]:
    """Add the cause and its remedy if a recovery fails because running bookies have no space."""
    try:
        yield
    except NotEnoughBookiesError as error:
        from bkctl.inspection.diagnosis import explain_lack_of_space
        from bkctl.inspection.gather import gather_facts

        with suppress(BkctlError):
            if text := explain_lack_of_space(await gather_facts(client, ledger_id, password=password)):
                error.add_note(text)
        raise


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
    if error := _password_error(ledger_id, metadata, password):
        raise error
    if not metadata.closed:
        raise ConflictError(f"ledger {ledger_id} has just been created; run the command again")
    row = {"ledger_id": ledger_id, "state": metadata.state.name, "last_entry_id": metadata.last_entry_id}
    return row | {"entries_rewritten": 0, "lac_by_bookie": {}, "errors": {}}
