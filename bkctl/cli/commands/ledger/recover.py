"""`bkctl ledger fence` and `recover`: stop the writers of ledgers."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.cli import confirm
from bkctl.cli.arguments import LedgerArguments, PasswordFile, read_password
from bkctl.cli.commands.ledger.targets import (
    NAMED_STREAM,
    describe_list,
    describe_target,
    raise_failures,
    require_any,
    run_on_client,
)
from bkctl.cli.context import metadata_uri_to_change
from bkctl.cli.description import emit_sentences
from bkctl.cli.dry_run import predict_failures
from bkctl.cli.option_checks import check_columns
from bkctl.cli.render import Column, Row
from bkctl.cli.shared import ledger_sentences
from bkctl.cli.shared.id_lists import listed_ledgers
from bkctl.cli.shared.ledger_rows import with_stream
from bkctl.cli.traits import Traits
from bkctl.errors import (
    BkctlError,
    ConflictError,
    MetadataStoreError,
    NotEnoughBookiesError,
    UnauthorizedAccessError,
)
from bkctl.operations.progress import ProgressCallback, report_step
from bkctl.runtime.text import count_of
from bkctl.types import BookieId, LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.recovery import RecoveryReport
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations.ledgers.impact import LedgerImpact

_Ensembles = dict[LedgerId, tuple[BookieId, ...]]

_RECOVERIES_AT_ONCE = 64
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
    _stop_writers("LedgerFence", ledgers, password_file, fence_only=True)


@Traits(changes=True, prompts=True, columns=lambda: _RECOVERY_LIST_COLUMNS)
def recover(ledgers: LedgerArguments, password_file: PasswordFile = None) -> None:
    """Fence ledgers, find and replicate their last entries, and close them.

    `bkctl ledger recover 42`
    `bkctl ledger list --state in_recovery -o name | bkctl ledger recover - --yes`

    A ledger that is already closed is not changed, and needs no confirmation.

    Exit code 9: some ledgers could not be recovered.
    """
    _stop_writers("LedgerRecovery", ledgers, password_file, fence_only=False)


def _stop_writers(kind: str, ledgers: list[str], password_file: Path | None, *, fence_only: bool) -> None:
    ledger_ids = listed_ledgers(ledgers, kind)
    is_list = len(ledger_ids) > 1
    columns = _RECOVERY_LIST_COLUMNS if is_list else _RECOVERY_COLUMNS
    check_columns(columns)
    password, uri = read_password(password_file), metadata_uri_to_change()
    impact, unclosed = _impact(uri, ledger_ids, password)
    if changed := ledger_ids if fence_only else list(unclosed):
        plan = _describe_plan(changed, is_list=is_list, fence_only=fence_only) + impact.users
        confirm.confirm_change(plan, (describe_target(each, impact) for each in changed if is_list))
    outcomes = run_on_client(
        uri, partial(_recover_all, ledger_ids, unclosed, password, fence_only=fence_only)
    )
    if not is_list:
        raise_failures(outcomes)
        if not changed:
            confirm.note(f"ledger {ledger_ids[0]} is already closed; nothing was changed")
    rows = [
        with_stream(_outcome_row(ledger_id, outcome, is_list=is_list), impact.streams.get(ledger_id))
        for ledger_id, outcome in outcomes.items()
    ]
    emit_sentences(kind, rows, columns, ledger_sentences.fenced if fence_only else ledger_sentences.recovered)
    raise_failures(outcomes)


def _describe_plan(ledger_ids: Sequence[LedgerId], *, is_list: bool, fence_only: bool) -> str:
    if is_list and fence_only:
        return f"fences {describe_list(ledger_ids)}, so their writers can add no more entries"
    if is_list:
        return f"stops the writers of {describe_list(ledger_ids)}, and recovers and closes them"
    if fence_only:
        return f"fences ledger {ledger_ids[0]}, so its writer can add no more entries"
    return f"stops the writer of ledger {ledger_ids[0]}, recovers the ledger and closes it"


def _outcome_row(ledger_id: LedgerId, outcome: Row | BkctlError, *, is_list: bool) -> Row:
    if isinstance(outcome, BkctlError):
        row = {"ledger_id": ledger_id, "state": "error", "last_entry_id": None, "entries_rewritten": None}
        return {**row, "lac_by_bookie": {}, "errors": {}, "error": str(outcome)}
    return {**outcome, "error": None} if is_list else outcome


def _impact(
    uri: str, ledger_ids: Sequence[LedgerId], password: bytes | None
) -> "tuple[LedgerImpact, _Ensembles]":
    """Return what depends on the ledgers, and the last ensembles of those that are not closed."""
    import asyncio

    from bkctl.client.reachability import require_bookies
    from bkctl.client.reader import reject_unfinished_import
    from bkctl.operations.ledgers.impact import measure_impact
    from bkctl.runtime.tasks import cancel

    unclosed: _Ensembles = {}
    errors: list[BkctlError] = []

    def on_ledger(ledger_id: LedgerId, found: LedgerMetadata | BkctlError) -> None:
        if isinstance(found, BkctlError):
            errors.append(found)
            return
        if not found.closed:
            unclosed[ledger_id] = found.last_segment.ensemble
        try:
            reject_unfinished_import(ledger_id, found)
            _check_password(ledger_id, found, password)
        except BkctlError as error:
            errors.append(error)

    async def measure(client: "BookKeeper", _progress: ProgressCallback) -> "LedgerImpact":
        # A recovery that reaches no bookie would leave the ledger IN_RECOVERY, which ends its writer later.
        check = asyncio.create_task(require_bookies(client))
        try:
            impact = await measure_impact(client.metadata, ledger_ids, on_ledger)
            if unclosed:
                await check
            return impact
        finally:
            await cancel([check])

    impact = run_on_client(uri, measure)
    require_any(impact, len(ledger_ids))
    predict_failures([*impact.missing, *errors], len(ledger_ids))
    return impact, unclosed


def _check_password(ledger_id: LedgerId, metadata: LedgerMetadata, password: bytes | None) -> None:
    if None not in (password, metadata.password) and password != metadata.password:
        raise UnauthorizedAccessError(f"ledger {ledger_id}: wrong password")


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
    ledger_ids: Sequence[LedgerId],
    confirmed: _Ensembles,
    password: bytes | None,
    client: "BookKeeper",
    progress: ProgressCallback,
    *,
    fence_only: bool,
) -> dict[LedgerId, Row | BkctlError]:
    """Return the outcome of each ledger. Only the unclosed ones that the user has `confirmed` are changed."""
    from bkctl.operations.ledgers.each import for_each_ledger
    from bkctl.runtime.tasks import together

    recover = client.fence_ledger if fence_only else client.recover_ledger

    async def row_of(ledger_id: LedgerId, events: ProgressCallback) -> Row:
        if ledger_id not in confirmed:
            return await _describe_closed(client.metadata, ledger_id, password)
        # The rows of a list have no place for the explanation, which costs further requests.
        async with _explain_shortage(client, ledger_id, password) if len(ledger_ids) == 1 else nullcontext():
            with report_step(events, f"ledger {ledger_id}", None) as update:
                report = await recover(
                    ledger_id,
                    password,
                    on_progress=lambda at: update(
                        at.entries_rewritten, f"{at.phase}: {count_of(at.entries_rewritten, 'entry')}"
                    ),
                )
        return _recovery_row(ledger_id, report)

    # Otherwise each of the concurrent recoveries would look up the same bookies.
    members = sorted({bookie_id for ensemble in confirmed.values() for bookie_id in ensemble})
    with suppress(MetadataStoreError):  # the recoveries wait for the store, and report its errors
        await together(client.metadata.addresses.prefetch(members), client.chooser.resolve_locations(members))
    return await for_each_ledger(ledger_ids, row_of, "ledgers", progress, at_once=_RECOVERIES_AT_ONCE)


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


async def _describe_closed(store: "MetadataStore", ledger_id: LedgerId, password: bytes | None) -> Row:
    """Describe a closed ledger as a recovery would, without any request that could fence it."""
    from bkctl.client.reader import reject_unfinished_import

    metadata = (await store.ledgers.read(ledger_id)).value
    reject_unfinished_import(ledger_id, metadata)
    _check_password(ledger_id, metadata, password)
    if not metadata.closed:
        raise ConflictError(f"ledger {ledger_id} has just been created; run the command again")
    row = {"ledger_id": ledger_id, "state": metadata.state.name, "last_entry_id": metadata.last_entry_id}
    return row | {"entries_rewritten": 0, "lac_by_bookie": {}, "errors": {}}
