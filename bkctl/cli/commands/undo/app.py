"""`bkctl undo`: reverts the metadata changes that the undo log has recorded."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.app import CommandGroup
from bkctl.cli.arguments import OnlyLedgers
from bkctl.cli.cluster_check import reached_instance_id
from bkctl.cli.confirm import confirm_change, note
from bkctl.cli.context import metadata_tree, metadata_uri, resolve_context
from bkctl.cli.dry_run import metadata_uri_to_plan
from bkctl.cli.event_loop import run
from bkctl.cli.option_checks import check_columns
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.run_admin import run_admin
from bkctl.cli.shared.id_lists import selected_ledgers
from bkctl.cli.shared.restore_backup import (
    RESTORE_COLUMNS,
    STEP_COLUMNS,
    describe_consequences,
    report_steps,
    restore_backup,
)
from bkctl.cli.shared.undo_time import UNDO_TIME
from bkctl.cli.traits import CLUSTER_OPTIONS, Ignored, Traits
from bkctl.config.contexts import read_contexts
from bkctl.errors import BadInputError, BkctlError, CorruptDataError, NoClusterError
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.identity import require_same_cluster
from bkctl.operations.metadata.undo_records import (
    UndoRecord,
    find_undo_record,
    last_undo_record,
    list_undo_records,
    records_of_cluster,
)
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import names_file
from bkctl.runtime.text import count_of, first_of

if TYPE_CHECKING:
    from bkctl.operations.metadata.steps import RestoreStep

app = CommandGroup("Undo what commands changed or deleted in the metadata store.")

RunArgument = Annotated[
    str,
    typer.Argument(metavar="RUN", help="A name from 'undo list', 'last', or a file written by --undo-file."),
]

_NODE_COLUMNS = [
    Column("kind"),
    Column("name"),
    Column("now"),
    Column("path", wide=True),
    Column("before", wide=True),
    Column("stream"),
    Column("namespace", wide=True),
]


@app.command("list")
@Traits(watch=True, ignores=[Ignored(*CLUSTER_OPTIONS, beside="--all")])
def list_runs(
    all_clusters: Annotated[bool, typer.Option("--all", help="List the runs of all clusters.")] = False,
) -> None:
    """List the recorded runs that changed the cluster's metadata, newest last.

    `bkctl undo list`
    `bkctl undo list --all`

    The list covers the commands and programs of the current user on this machine. If no cluster is selected,
    it covers all clusters. CLUSTER is the name of a context, or else the metadata URI.

    Stderr names the recent deletions of all users, who can undo them, and how much time is left.
    """
    records = list_undo_records()
    notes, has_deletions = ([], False) if all_clusters else _describe_pending_deletions()
    own = None if all_clusters or not records else _records_of_selected_cluster()
    try:
        names = {
            each.known_instance_id or each.metadata_uri: each.name
            for each in read_contexts().by_name.values()
        }
    except CorruptDataError:
        names = {}
    columns = [
        Column("run"),
        Column("started"),
        Column("changes"),
        Column("cluster", wide=own is not None),
        Column("command"),
        Column("metadata_uri", wide=True),
        Column("instance_id", wide=True),
    ]
    emit(
        "UndoList",
        (_run_row(each, names) for each in (records if own is None else own)),
        columns,
        empty="this account has nothing to undo on this machine",
    )
    for text in notes:
        note(text)
    if not has_deletions and (records if own is None else own):
        apply_run = Command("undo apply RUN -C CLUSTER" if own is None else "undo apply RUN")
        note(f"to undo a run: {apply_run}")
        note(UNDO_TIME)
    if own is not None and (others := len(records) - len(own)) > 0:
        note(f"{others:,} more changed other clusters; --all lists them")


def _describe_pending_deletions() -> tuple[list[str], bool]:
    from bkctl.cli.shared.recent_deletions import describe_pending_deletions

    try:
        return describe_pending_deletions(metadata_uri())
    except BkctlError:  # the list needs no cluster
        return [], False


def _records_of_selected_cluster() -> list[UndoRecord] | None:
    """Return None if no cluster is selected. The list must also work while the store is unavailable."""
    try:
        uri = resolve_context(global_options()).metadata_uri
    except BadInputError:
        return None
    try:
        instance_id = global_options().reached or run(_instance_id(metadata_uri()))
    except BkctlError as error:
        instance_id = reached_instance_id() or None
        if instance_id is None:
            note(f"warning: listing the runs by metadata URI, because the instance id is unknown: {error}")
    return records_of_cluster(uri, instance_id)


async def _instance_id(uri: str) -> str | None:
    """Return the instance id, or None if it is corrupt or the cluster was deleted."""
    from bkctl.formats import service_uri

    async with metadata_tree(uri) as tree:
        try:
            await tree.open()
            return await read_instance_id(tree, service_uri.parse(uri).root)
        except NoClusterError, CorruptDataError:
            return None


def _find_record(name: str) -> UndoRecord:
    """Return the record that RUN specifies. An existing file takes precedence, as for other names."""
    if name != "last" or names_file(name):
        return find_undo_record(name)
    uri = metadata_uri()
    record = last_undo_record(uri, run(_instance_id(uri)))
    note(f"the last run is {record.name}, started at {record.started}: {record.command}")
    if not record.backup:  # otherwise there may be no store to open
        run(_warn_of_later_changes(uri, record))
    return record


async def _warn_of_later_changes(uri: str, record: UndoRecord) -> None:
    from bkctl.cli.operation_events import show_notice
    from bkctl.formats import service_uri
    from bkctl.operations.metadata.later_changes import warn_of_later_changes

    async with metadata_tree(uri) as tree:
        await tree.open()
        await warn_of_later_changes(tree, service_uri.parse(uri).root, record, show_notice)


@app.command("show")
def show(name: RunArgument) -> None:
    """Show the nodes that a run changed, and their current state.

    `bkctl undo show last`
    `bkctl undo show 20260131T120000.000-4711 -o json | jq '.items[].before'`

    `now` is 'created', 'changed' or 'deleted' if the run's change is still in effect, 'as before' if it is
    not, and 'changed since' if another client has changed the node. `before` is the previous content, without
    passwords.
    """
    chosen = _find_record(name)
    if chosen.backup:
        note(f"it deleted a whole cluster; see '{Command('metadata diff', chosen.backup)}'")
    emit("UndoNodeList", [] if chosen.backup else _node_rows(chosen), _NODE_COLUMNS)


@app.command("apply")
@Traits(
    changes=True, prompts=True, dry_run="Only show what would be restored.", columns=lambda: RESTORE_COLUMNS
)
def apply(
    name: RunArgument,
    ledgers: OnlyLedgers = None,
) -> None:
    """Revert the metadata changes of a run.

    `bkctl undo apply last --dry-run`
    `bkctl undo apply 20260131T120000.000-4711 --ledger 42`

    'last' is the newest run on the selected cluster that was not itself an undo, so repeating the command
    reverts nothing else. It is never 'gc pause --deletions', which gains time for an undo. A warning names a
    later change that 'last' passes over. To revert an undo or an earlier run, use its name.

    A bookie keeps a deleted ledger for 10 minutes of its running time, and during 'bkctl gc pause
    --deletions'. Only 'bkctl gc run', a shorter gcWaitTime, or a disk that needs the space for adds or a
    repair ends these minutes early. Apache bookies promise no time.

    A ledger can be restored while each of its entries is still on a bookie. If it was not closed, all bookies
    of its last segment must still have their entries. Nodes that were changed later stay as they are, and the
    recovery or close of a ledger is never undone. If the command is interrupted, run it again to resume.

    A restored ledger that lacks replicas is marked as under-replicated. A deleted or truncated stream is
    restored together with its ledgers, or not at all.

    Undoing 'cluster nuke' or 'metadata format' works like 'bkctl metadata restore'.

    Exit code 9: some nodes were not restored; 7: none was, because entries no longer exist; 8: none was,
    because of later changes.
    """
    chosen, only = _find_record(name), selected_ledgers(ledgers)
    if chosen.backup:
        _require_successor(chosen)
        restore_backup(Path(chosen.backup), ledger_ids=only)
        return
    check_columns(STEP_COLUMNS)
    chosen.require_undoable()
    uri = metadata_uri_to_plan()
    planned = run_admin(
        uri, lambda admin, progress: admin.plan_undo(chosen, ledger_ids=only or None, progress=progress)
    )
    steps = planned.steps
    if any(step.wanted for step in steps) and not is_dry_run():
        confirm_change(_describe_undo(chosen, steps))
        steps = run_admin(uri, lambda admin, progress: admin.undo(planned, progress=progress)).steps
    if not steps:
        note(f"'{chosen.name}' changed none of the selected nodes")
    report_steps(steps, done=not is_dry_run())


def _describe_undo(record: UndoRecord, steps: "Sequence[RestoreStep]") -> str:
    wanted = [step.subject for step in steps if step.wanted]
    ledgers = [each.name for each in wanted if each.kind == "ledger"]
    parts = [f"{count_of(len(ledgers), 'ledger')} ({first_of(ledgers, 5)})"] if ledgers else []
    if others := len(wanted) - len(ledgers):
        parts.append(count_of(others, "other node" if ledgers else "node"))
    plan = f"restores {' and '.join(parts)} that '{record.command}' changed{describe_consequences(steps)}"
    blocked = sum(bool(step.obstacle) for step in steps)
    return f"{plan}; {blocked:,} more cannot be restored" if blocked else plan


def _require_successor(removal: UndoRecord) -> None:
    """Raise WrongClusterError if undoing the deletion of a cluster would overwrite an unrelated one."""
    uri = metadata_uri()
    try:
        found = run(_instance_id(uri))
    except NoClusterError:  # the restore creates the SQLite file
        return
    if found and all(record.name != removal.name for record in records_of_cluster(uri, found)):
        remedy = f"to restore it here anyway: {Command('metadata restore', removal.backup)}"
        require_same_cluster(removal.instance_id, found, f"run {removal.name}", remedy)


def _run_row(found: UndoRecord, context_names: dict[str, str]) -> Row:
    return {
        "run": found.name,
        "started": found.started,
        "changes": None if found.backup else found.change_count(),
        "command": found.command,
        "metadata_uri": found.metadata_uri,
        "instance_id": found.instance_id,
        "cluster": context_names.get(found.instance_id or "")
        or context_names.get(found.metadata_uri, found.metadata_uri),
    }


def _node_rows(record: UndoRecord) -> list[Row]:
    from bkctl.cli.shared.node_rows import decode_node_or_error

    steps = run_admin(metadata_uri(), lambda admin, _: admin.inspect_undo_record(record))
    return [
        {
            "kind": step.subject.kind,
            "name": step.subject.name,
            "now": step.now,
            "path": step.path,
            "before": decode_node_or_error(step.subject, step.data),
            "stream": None if step.stream is None else step.stream.stream,
            "namespace": None if step.stream is None else step.stream.namespace,
        }
        for step in steps
    ]
