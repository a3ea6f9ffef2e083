"""Confirms and reports the restore of a backup, and renders the steps of an undo or a metadata import."""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import typer

from bkctl.cli.confirm import confirm_change, note
from bkctl.cli.description import emit_descriptions
from bkctl.cli.dry_run import metadata_uri_to_plan
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.operation_events import show_events
from bkctl.cli.option_checks import check_columns
from bkctl.cli.options import is_dry_run
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.run_admin import run_admin
from bkctl.errors import BadInputError
from bkctl.runtime.advice import Command
from bkctl.runtime.text import count_of
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.operations import RestorePlan
    from bkctl.operations.metadata.steps import RestoreStep

_COLUMNS = [
    Column("file"),
    Column("nodes"),
    Column("ledgers"),
    Column("cookies"),
    Column("missing"),
    Column("state"),
    Column("instance_id", wide=True),
    Column("streams"),
    Column("open_ledgers"),
]
STEP_COLUMNS = [
    Column("kind"),
    Column("name"),
    Column("state"),
    Column("reason"),
    Column("path", wide=True),
    Column("stream"),
    Column("namespace", wide=True),
    Column("missing_replicas", wide=True),
]
# A restore prints one of the two kinds of rows.
RESTORE_COLUMNS = list({column.key: column for column in (*_COLUMNS, *STEP_COLUMNS)}.values())


def restore_backup(
    file: Path,
    kinds: Sequence[str] = (),
    ledger_ids: Sequence[LedgerId] = (),
    streams: Sequence[str] = (),
    streams_under: str | None = None,
) -> None:
    """Restore the selected kinds of nodes, ledgers and streams, or the whole backup if none is selected."""
    from bkctl.operations.metadata.backup_file import read_head
    from bkctl.operations.metadata.restore_plans import select_nodes

    if not (kinds or ledger_ids or streams):
        check_columns(_COLUMNS)
        _restore_all(file, streams_under)
        return
    check_columns(STEP_COLUMNS)
    select_nodes(kinds, ledger_ids, streams)  # bad arguments are reported before a cluster is needed
    if streams_under is not None:
        raise BadInputError("--streams-under needs a full restore, or two streams would share their ledgers")
    uri = metadata_uri_to_plan()
    read_head(file)
    plan = run_admin(
        uri,
        lambda admin, progress: admin.plan_partial_restore(
            file, kinds=kinds, ledger_ids=ledger_ids, streams=streams, progress=progress
        ),
    )
    steps = plan.steps
    count = sum(step.wanted for step in steps)
    if count and not is_dry_run():
        confirm_change(f"restores {count_of(count, 'node')} from {file}{describe_consequences(steps)}")
        steps = run_admin(uri, lambda admin, progress: admin.partial_restore(plan, progress=progress)).steps
    report_steps(steps, done=not is_dry_run())


def _restore_all(file: Path, streams_under: str | None) -> None:
    from bkctl.operations import BookKeeperAdmin

    uri = metadata_uri_to_plan()
    with show_events() as progress:
        plan = run(BookKeeperAdmin.plan_restore(uri, file, streams_under=streams_under, progress=progress))
        if plan.missing_nodes and not is_dry_run():
            confirm_change(_describe(plan))
            run(BookKeeperAdmin.restore(plan, progress=progress))
            _note_next_steps(plan)
    row = {
        "file": str(file),
        "nodes": plan.nodes,
        "ledgers": plan.ledgers,
        "cookies": plan.cookies,
        "missing": plan.missing_nodes if is_dry_run() else 0,
        "state": "missing" if plan.missing_nodes and is_dry_run() else "complete",
        "instance_id": plan.instance_id,
        "streams": plan.streams,
        "open_ledgers": plan.unclosed_ledgers,
    }
    emit_descriptions("MetadataRestore", [row], _COLUMNS)


def _note_next_steps(plan: "RestorePlan") -> None:
    note(
        "next, start all bookies and autorecovery: the auditor checks the replicas of all ledgers. "
        f"Bookies keep ledgers that are younger than the backup until '{Command('gc release --all')}'"
    )
    if plan.unclosed_ledgers:
        listing, recovery = Command("ledger list --state in_recovery -o name"), Command("ledger recover -")
        note(
            f"then recover the {count_of(plan.unclosed_ledgers, 'ledger that was', 'ledgers that were')} "
            f"open, so that all their entries can be read: '{listing} | {recovery} --yes'"
        )


def _describe(plan: "RestorePlan") -> str:
    parts = [
        f"writes {count_of(plan.missing_nodes, 'node')}, with {count_of(plan.ledgers, 'ledger')} and "
        f"{count_of(plan.streams, 'stream')}, to {plan.metadata_uri}"
    ]
    if plan.replaced_streams:
        parts.append(f"it replaces {plan.replaced_streams:,} existing streams")
    parts.append(f"ledgers and segments created after {plan.taken} are lost with their entries")
    if plan.subscribers:
        parts.append("subscribers return to their positions of that time")
    return "; ".join(parts)


def describe_consequences(steps: "Sequence[RestoreStep]") -> str:
    """Continue a prompt with what the steps overwrite and which streams they affect."""
    from bkctl.streams.owners import shortened

    wanted = [step for step in steps if step.wanted]
    parts = []
    if overwritten := Counter(step.subject.kind for step in wanted if step.now == "changed"):
        kinds = ", ".join(f"{count:,} of kind {kind}" for kind, count in overwritten.items())
        parts.append(f"overwrites existing nodes ({kinds})")
    if removed := [step.subject.name for step in wanted if step.now == "created"]:
        parts.append(f"removes {shortened(removed)}, which did not exist before")
    if streams := sorted({f"{s.stream.stream} in {s.stream.namespace}" for s in wanted if s.stream}):
        parts.append(f"changes stream{'s' * (len(streams) > 1)} {shortened(streams)}")
    subscribers = (step for step in wanted if step.subject.kind == "subscriber" and step.now != "created")
    if moved := [step.path.rpartition("/")[2] for step in subscribers]:
        parts.append(f"sets the position of {shortened(moved)}")
    return "".join(f"; it {part}" for part in parts)


def report_steps(steps: "Sequence[RestoreStep]", *, done: bool) -> None:
    """Print the steps, and exit with the code for those that were not possible."""
    emit("UndoStepList", [_step_row(step, done=done) for step in steps], STEP_COLUMNS)
    note_under_replicated(steps, done=done)
    exit_if_blocked(steps)


def note_under_replicated(steps: "Sequence[RestoreStep]", *, done: bool) -> None:
    from bkctl.streams.owners import shortened

    if marked := [step for step in steps if step.lacking and not step.obstacle]:
        ledgers = shortened([step.subject.name for step in marked])
        bookies = shortened(sorted({bookie_id for step in marked for bookie_id in step.lacking}))
        note(
            f"{'marked' if done else 'would be marked'} as under-replicated: ledger {ledgers}, with "
            f"replicas missing on {bookies}; autorecovery re-replicates them (see "
            f"'{Command('autorecovery status')}')"
        )


def exit_if_blocked(steps: "Sequence[RestoreStep]") -> None:
    stay = [step for step in steps if step.obstacle]
    if not stay:
        return
    if len(stay) < len(steps):
        raise typer.Exit(ExitCode.PARTIAL)
    raise typer.Exit(ExitCode.INTEGRITY if any(step.gone for step in stay) else ExitCode.CONFLICT)


def _step_row(step: "RestoreStep", *, done: bool) -> Row:
    planned = "is removed" if step.now == "created" else "comes back"
    state = "stays" if step.obstacle else "as before" if done or not step.wanted else planned
    return {
        "kind": step.subject.kind,
        "name": step.subject.name,
        "state": state,
        "reason": step.obstacle,
        "path": step.path,
        "stream": None if step.stream is None else step.stream.stream,
        "namespace": None if step.stream is None else step.stream.namespace,
        "missing_replicas": list(step.lacking) or None,
    }
