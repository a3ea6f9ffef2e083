"""Implements the shell commands recover and decommissionbookie.

Source: upstream RecoverCommand, DecommissionCommand, BookKeeperAdmin (4.17). Differs: a writer at work is not
fenced; a cookie is deleted only when no ledger names its bookie, and none can soon.
"""

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.commands.shell.file_lookup import configured_conf
from bkctl.cli.commands.shell.settings import (
    cluster_uri,
    cluster_uri_to_change,
    shell_settings,
    uses_bkctl_output,
)
from bkctl.cli.commands.shell.text import print_lines, print_log_line
from bkctl.cli.confirm import note
from bkctl.cli.context import client_to_change, metadata_store
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.operation_events import show_events
from bkctl.cli.options import global_options
from bkctl.cli.run_admin import run_admin
from bkctl.cli.traits import Traits
from bkctl.errors import BkctlError
from bkctl.filters.quantities import parse_duration_s
from bkctl.operations.bookies.common import parse_bookie_ids
from bkctl.operations.bookies.control import resolve_own_bookie_id
from bkctl.types import BookieId, LedgerId, LedgerMetadata, Segment, is_unfinished_import

if TYPE_CHECKING:
    from bkctl.autorecovery.worker.fragment_replicator import FragmentReplicator
    from bkctl.autorecovery.worker.target_choice import Candidates
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.operations.bookies.evacuation import EvacuationOutcome
    from bkctl.operations.bookies.recover import RecoveryPlan

_GRACE = "30s"  # upstream's openLedgerRereplicationGracePeriod


@Traits(
    changes=True,
    prompts=True,
    busy=True,
    changes_if=lambda arguments: not (arguments["query"] or arguments["dry_run"]),
)
def recover(
    sources: Annotated[str, typer.Argument(metavar="BOOKIE[,BOOKIE]", help="The bookies to recover.")],
    query: Annotated[
        bool, typer.Option("-q", "--query", help="Show the ledgers that name the bookies.")
    ] = False,
    dry_run: Annotated[bool, typer.Option("-dr", "--dryrun", help="Print the plan.")] = False,
    force: Annotated[bool, typer.Option("-f", "--force", help="Do not ask.")] = False,
    ledger: Annotated[
        str | None, typer.Option("-l", "--ledger", metavar="LEDGER", help="Only this ledger.")
    ] = None,
    skip_open: Annotated[bool, typer.Option("-sk", "--skipOpenLedgers", help="Skip open ledgers.")] = False,
    delete_cookie: Annotated[
        bool,
        typer.Option("-d", "--deleteCookie", help="Delete the bookies' cookies once no ledger names them."),
    ] = False,
    skip_unrecoverable: Annotated[
        bool,
        typer.Option(
            "-sku", "--skipUnrecoverableLedgers", help="Do not fail if some ledgers cannot be recovered."
        ),
    ] = False,
    rate: Annotated[
        int,
        typer.Option(
            "-rate", "--replicationRate", min=0, metavar="BYTES", help="Rate limit in bytes per second."
        ),
    ] = 0,
) -> None:
    """Move the replicas of bookies to other bookies.

    `bkctl shell recover -dr b1:3181`
    `bkctl shell recover -f b1:3181,b2:3181`
    """
    from bkctl.cli.commands.bookie.recover import confirm_recovery, plan_recovery
    from bkctl.cli.commands.bookie.recover import recover as new_recover

    changes = not (query or dry_run)
    uri = cluster_uri_to_change() if changes else cluster_uri()
    evacuating = parse_bookie_ids([name for name in sources.split(",") if name])
    only = [] if ledger is None else [shell_settings().parse_ledger_id(ledger)]
    global_options().yes |= force
    global_options().dry_run = not changes
    try:
        if uses_bkctl_output():
            new_recover(sorted(evacuating), [str(i) for i in only], skip_open, rate, _GRACE)
        else:
            plan = plan_recovery(uri, evacuating, only, skip_open=skip_open)
            if changes:
                confirm_recovery(uri, plan)
                _recover(uri, plan, rate)
            else:
                run(_print_plan(uri, plan, dry_run=not query))
    except typer.Exit as end:
        if end.exit_code != ExitCode.PARTIAL or not skip_unrecoverable:
            raise
    if changes and not only:
        print_log_line("Recover bookie operation completed with rc: OK: No problem")
    if changes and delete_cookie and not run(_delete_cookies(uri, evacuating)) and not skip_unrecoverable:
        raise typer.Exit(ExitCode.PARTIAL)


def _recover(uri: str, plan: "RecoveryPlan", rate: int) -> None:
    left = dict.fromkeys([*plan.ledgers.sizes, *plan.ledgers.corrupt])

    def on_ledger(ledger_id: LedgerId, outcome: "EvacuationOutcome", _: BkctlError | None) -> None:
        if outcome in ("ok", "deleted", "skipped"):
            del left[ledger_id]
            print_lines([_done(ledger_id)])

    result = run_admin(
        uri,
        lambda admin, progress: admin.recover_bookies(
            plan,
            bytes_per_second=rate,
            grace_s=parse_duration_s(_GRACE),
            on_ledger=on_ledger,
            progress=progress,
        ),
        busy=True,
    )
    for ledger_id in left:
        note(f"ledger {ledger_id} stays as it is: {result.reason(ledger_id)}")
    if left:
        raise typer.Exit(ExitCode.PARTIAL)


async def _delete_cookies(uri: str, evacuating: frozenset[BookieId]) -> bool:
    from bkctl.operations.bookies.recover import delete_unused_cookies

    async with metadata_store(uri) as store:
        missing = [each for each in sorted(evacuating) if await store.cookies.read_bytes(each) is None]
        with show_events() as progress:
            are_deleted = await delete_unused_cookies(store, evacuating, progress)
    for bookie_id in missing:  # operators repeat the command, and take this line as proof of the deletion
        print_log_line(f"No cookie to remove for {bookie_id}", "WARN")
    return are_deleted


async def _print_plan(uri: str, plan: "RecoveryPlan", *, dry_run: bool) -> None:
    from bkctl.metadata.api import ITEMS_AT_ONCE
    from bkctl.operations.bookies.recover import RecoveryOptions, open_evacuation
    from bkctl.runtime.tasks import ConcurrentMap

    evacuating = plan.bookies
    if not dry_run:
        print_lines(["NOTE: Bookies in inspection list are marked with '*'."], "ERROR")
    async with (
        client_to_change(uri) as client,
        open_evacuation(client, evacuating, RecoveryOptions()) as (_, fragment_replicator),
    ):
        snapshot = await fragment_replicator.targets.snapshot() if dry_run else None

        async def describe(ledger: tuple[LedgerId, LedgerMetadata]) -> list[str]:
            if snapshot is None:
                return list(_inspected(*ledger, evacuating))
            return await _planned(client, fragment_replicator, *ledger, evacuating, snapshot)

        ledgers = (
            (ledger_id, metadata)
            async for group in client.metadata.ledgers.read_many(sorted(plan.ledgers.sizes))
            for ledger_id, metadata in group
            if isinstance(metadata, LedgerMetadata)
        )
        async with ConcurrentMap(describe, ledgers, ITEMS_AT_ONCE) as described:
            async for lines in described:
                print_lines(lines)
    if not dry_run:
        print_lines(["Done"], "ERROR")


def _inspected(
    ledger_id: LedgerId, metadata: LedgerMetadata, evacuating: frozenset[BookieId]
) -> Iterator[str]:
    """Yield the lines for one ledger. Upstream logs each word of an ensemble separately."""
    yield f"ledger {ledger_id} : {metadata.state.name}"
    for segment in metadata.segments:
        yield f"{segment.first_entry_id}:\t"
        for bookie_id in segment.ensemble:
            yield from (bookie_id, "*" if bookie_id in evacuating else " ", " ")
        yield ""
    yield "summary: ["
    for segment in metadata.segments:
        yield f"{segment.first_entry_id}={len(evacuating.intersection(segment.ensemble))}, "
    yield from ("]", "")


async def _planned(
    client: "BookKeeper",
    fragment_replicator: "FragmentReplicator",
    ledger_id: LedgerId,
    metadata: LedgerMetadata,
    evacuating: frozenset[BookieId],
    snapshot: "Candidates",
) -> list[str]:
    from bkctl.operations.bookies.recover import choose_replacements

    moves, changed = await choose_replacements(fragment_replicator, ledger_id, metadata, evacuating, snapshot)
    fences = any(move.needs_close for move in moves)
    lines = [f"Recovered ledger {ledger_id} : {'[fence required]' if fences else ''}"]
    missing = {move.first_entry_id for move in moves if move.new_bookie_id is None}
    ends = [segment.first_entry_id - 1 for segment in metadata.segments[1:]]
    for old, renewed, end in zip(
        metadata.segments, changed.segments, [*ends, await _end(client, ledger_id, metadata)], strict=True
    ):
        head = f"  Fragment [{old.first_entry_id} - {end}] : "
        if old.first_entry_id in missing:
            reason = (
                moves[0].error
                if is_unfinished_import(metadata)
                else "Not enough non-faulty bookies available"
            )
            lines.append(f"{head}{reason}")
        elif old != renewed:
            lines += [head, f"    old ensemble : {_ensemble_text(old, evacuating)}"]
            lines.append(f"    new ensemble : {_ensemble_text(renewed, evacuating)}")
    return [*lines, _done(ledger_id)]


def _done(ledger_id: LedgerId) -> str:
    """Return upstream's line for a recovered ledger, which it also prints in a dry run."""
    return f"Recovered ledger {ledger_id}."


async def _end(client: "BookKeeper", ledger_id: LedgerId, metadata: LedgerMetadata) -> int:
    """Return the id of the last entry that readers can see, or -1."""
    if metadata.closed:
        return metadata.last_entry_id
    try:
        reader = await client.open_ledger_no_recovery(ledger_id, metadata.password or b"")
    except BkctlError:
        return -1
    await reader.close()
    return reader.last_add_confirmed


def _ensemble_text(segment: Segment, evacuating: Collection[BookieId]) -> str:
    return f"[{', '.join(b + ('*' if b in evacuating else ' ') for b in segment.ensemble)}]"


@Traits(changes=True, prompts=True, busy=True)
def decommissionbookie(
    bookie: Annotated[
        str | None,
        typer.Option("-bookieid", metavar="BOOKIE", help="A stopped bookie. Default: the one in -conf."),
    ] = None,
) -> None:
    """Move a bookie's replicas to other bookies, and delete its cookie.

    `bkctl shell decommissionbookie -bookieid b1:3181`
    """
    from bkctl.cli.commands.bookie.decommission import confirm_decommission, require_removed, result_row
    from bkctl.cli.commands.bookie.decommission import decommission as new_decommission
    from bkctl.config.bookie import load_bookie_settings
    from bkctl.formats.bookie_id import parse

    bookie_id = (
        parse(bookie) if bookie else resolve_own_bookie_id(load_bookie_settings(configured_conf(), {}))
    )
    uri = cluster_uri_to_change()
    global_options().yes |= run(_is_gone(uri, bookie_id))  # upstream does not ask, and wants it to be gone
    if uses_bkctl_output():
        new_decommission([bookie_id], grace=_GRACE)
        return
    (plan,), grace_s = confirm_decommission(uri, [bookie_id], {}), parse_duration_s(_GRACE)
    result = run_admin(
        uri, lambda admin, progress: admin.decommission(plan, grace_s=grace_s, progress=progress), busy=True
    )
    for ledger in result_row(bookie_id, result)["ledgers"]:
        note(f"ledger {ledger['ledger_id']} still needs it: {ledger['reason']}")
    require_removed(result)
    print_lines(
        [
            f"The ledgers stored in the given decommissioning bookie: {bookie_id} are properly replicated",
            f"Cookie of the decommissioned bookie: {bookie_id} is deleted successfully",
        ]
    )


async def _is_gone(uri: str, bookie_id: BookieId) -> bool:
    async with metadata_store(uri) as store:
        return bookie_id not in (await store.registration.sets()).registered


COMMANDS = {command.__name__: command for command in (recover, decommissionbookie)}
