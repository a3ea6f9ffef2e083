"""`bkctl gc status|run|pause|resume`: control the garbage collection of running bookies."""

from contextlib import nullcontext
from typing import TYPE_CHECKING, Annotated, Any

import click
import typer

from bkctl.cli.commands.gc.space import describe_result, show_status
from bkctl.cli.confirm import note, preview
from bkctl.cli.context import metadata_uri, metadata_uri_to_change
from bkctl.cli.description import emit_sentences, emit_status
from bkctl.cli.event_loop import run as run_coroutine
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import is_dry_run
from bkctl.cli.partial_results import accept_partial, exit_if_partial
from bkctl.cli.progress import progress
from bkctl.cli.render import Column
from bkctl.cli.run_admin import run_admin, run_on_store
from bkctl.cli.shared.admin_calls import AllBookies, Bookies, collect_rows, for_each_bookie
from bkctl.cli.shared.bookie_options import ConfFile
from bkctl.cli.shared.disk_lines import DISK_COLUMNS, disk_values
from bkctl.cli.shared.status_rows import status_row
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError
from bkctl.formats.space_obstacles import DELETIONS_PAUSED
from bkctl.metadata.deletion_pause import are_deletions_paused
from bkctl.operations.bookies import gc
from bkctl.runtime.advice import Command
from bkctl.runtime.text import format_bytes
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations import BookKeeperAdmin, GcStatus

Minor = Annotated[bool, typer.Option("--minor", help="Apply to minor compactions.")]
Major = Annotated[bool, typer.Option("--major", help="Apply to major compactions.")]
Deletions = Annotated[
    bool, typer.Option("--deletions", help="Apply to the deletion of ledgers instead, in the whole cluster.")
]

_COLLECTION_COLUMNS = [
    Column("bookie_id"),
    Column("phase"),
    Column("compaction"),
    Column("last_run"),
    Column("last_major"),
    Column("deleted_ledgers"),
    Column("reclaimed_bytes", text=format_bytes),
    Column("paused"),
    Column("error"),
    Column("current_log", wide=True),
    Column("last_minor", wide=True),
    Column("runs", wide=True),
    Column("minor_compactions", wide=True),
    Column("major_compactions", wide=True),
    Column("deleted_logs", wide=True),
    Column("compacted_logs", wide=True),
    Column("closed_logs", wide=True),
    Column("closed_log_bytes", wide=True, text=format_bytes),
    Column("live_bytes", wide=True, text=format_bytes),
    Column("copied_entries", wide=True),
    Column("copied_bytes", wide=True, text=format_bytes),
    Column("minor_paused_by", wide=True),
    Column("major_paused_by", wide=True),
    Column("damaged_logs", wide=True),
    Column("retained_ledgers", wide=True),
    Column("skipped", wide=True),
    Column("next_run", wide=True),
    Column("disks", wide=True, text=lambda disks: " ".join(",".join(disk["paths"]) for disk in disks)),
]
_GRACE_COLUMNS = [Column(key, wide=True) for key in ("grace_period_s", "grace_ledgers", "deletions_paused")]
_COLUMNS = [*_COLLECTION_COLUMNS, *_GRACE_COLUMNS]
_STATUS_COLUMNS = [*_COLUMNS, *DISK_COLUMNS]
_RUN_COLUMNS = [
    Column("bookie_id"),
    Column("started"),
    *(c for c in _COLLECTION_COLUMNS if c.key != "bookie_id"),
    Column("freed_bytes", wide=True, text=format_bytes),
    *_GRACE_COLUMNS,
]
_DELETION_COLUMNS = [Column("deletions_paused"), Column("changed")]


def _pause_columns() -> list[Column]:
    context = click.get_current_context(silent=True)
    return _DELETION_COLUMNS if context is not None and context.params.get("deletions") else _COLUMNS


@Traits(watch=True, columns=lambda: _STATUS_COLUMNS, calls_bookies=True)
def status(bookies: Bookies = None, conf: ConfFile = None) -> None:
    """Show the garbage collection status of all or some bookies.

    `bkctl gc status b1:3181 -o json`

    Each disk is divided into live entries, garbage, replicas that have moved to other bookies, retained
    ledgers, journal, index and other files. The command shows when the garbage will be freed, or what blocks
    it. A deleted ledger counts as live until its grace period has ended. In a pipe, `-o wide` adds these
    parts as the columns disk_live_bytes, disk_garbage_bytes and so on, summed over the disks.

    Counters start at 0 when a bookie starts. Apache BookKeeper bookies report fewer fields, and no disks.
    """
    answers = for_each_bookie(metadata_uri(), bookies, conf, _status, everyone=True)
    show_status([{**row, **disk_values(row)} for row in answers.rows], _STATUS_COLUMNS)
    answers.finish()


@Traits(
    changes=True,
    columns=lambda: _RUN_COLUMNS,
    calls_bookies=True,
    mistaken_as=("gc start", "gc trigger", "gc compact", "bookie compact"),
)
def run(
    bookies: Bookies = None,
    conf: ConfFile = None,
    all_bookies: AllBookies = False,
    minor: Minor = False,
    major: Major = False,
    force: Annotated[
        bool,
        typer.Option("--force", help="Compact now, even if no compaction is due. 'gc pause' still applies."),
    ] = False,
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait until it has finished, and report what it freed.")
    ] = False,
) -> None:
    """Start a garbage collection now.

    `bkctl gc run b1:3181`
    `bkctl gc run --all --major --wait`

    A bookie frees space by itself, and does so earlier and faster as a disk fills. This command saves the
    wait: the bookie deletes the ledgers that are no longer in the metadata store, the replicas that have
    moved to other bookies, and the entry logs without live entries. This ends their grace period, so that
    'bkctl undo' can no longer restore them.

    --minor, --major and --force also compact immediately, even on a full disk, as far as the copied entries
    fit. While another requested collection is running, no second one starts, but with --wait it follows.
    Without these options, --wait does not wait for a compaction that was already running.

    The exit code is 9 if a requested compaction is skipped in whole or in part, or if deletions are paused.
    Only --wait can report a lack of space.
    """

    async def call(store: "MetadataStore", bookie_id: BookieId) -> dict[str, Any]:
        with progress("garbage collection", None) if wait else nullcontext() as show:
            on_wait: gc.OnWait | None = (lambda state: show(0, _progress_text(state))) if show else None
            done = await gc.run_gc(store, bookie_id, on_wait, minor=minor, major=major, force=force)
        return {"started": done.started} | status_row(done.status) | {"freed_bytes": done.freed_bytes}

    uri = metadata_uri_to_change(stored=False)
    change = f"starts garbage collection{' with compaction' * (minor or major or force)} on"
    answers = run_coroutine(
        collect_rows(uri, bookies, conf, call, everyone=all_bookies, change=change, in_turn=wait)
    )
    emit_status("GcRunList", answers.rows, _RUN_COLUMNS)
    if not wait:
        note(f"to follow it: {Command('gc status', *answers.named)}")
    for row in answers.rows:
        for sentence in describe_result(row, compacted=major or force):
            note(sentence)
    skipped = [row for row in answers.rows if row.get("skipped")]
    for row in skipped:
        note(f"{row['bookie_id']} skipped a compaction: {row['skipped']}")
    if is_paused := any(row.get("deletions_paused") for row in answers.rows):
        note(f"no ledger is deleted, because {DELETIONS_PAUSED}")
    answers.finish()
    if skipped or is_paused:
        raise typer.Exit(ExitCode.PARTIAL)


@Traits(changes=True, columns=_pause_columns, calls_bookies=True, mistaken_as=("gc stop", "gc suspend"))
def pause(
    bookies: Bookies = None,
    conf: ConfFile = None,
    all_bookies: AllBookies = False,
    minor: Minor = False,
    major: Major = False,
    deletions: Deletions = False,
) -> None:
    """Pause compactions, or the deletion of ledgers.

    `bkctl gc pause b1:3181`
    `bkctl gc pause --all --major`
    `bkctl gc pause --deletions`

    A running compaction stops soon, without data loss. Without --minor or --major, both kinds are paused,
    and no holes are punched. Deleted ledgers and entry logs without live entries are still removed. The pause
    holds until `gc resume` or the next restart of the bookie, even if the disk fills up.

    With --deletions, all bookies keep deleted ledgers and moved replicas, so that 'bkctl undo' can restore
    them. This pause is stored in the metadata store, so it needs no running bookie and survives restarts. It
    holds until `gc resume --deletions`, even against `gc run` and a full disk.

    Exit code 9: Apache bookies are running, which ignore --deletions.
    """
    if deletions:
        _change_deletions(bookies, minor or major, paused=True)
    else:
        _change(bookies, conf, all_bookies, minor, major, paused=True)


@Traits(changes=True, columns=_pause_columns, calls_bookies=True)
def resume(
    bookies: Bookies = None,
    conf: ConfFile = None,
    all_bookies: AllBookies = False,
    minor: Minor = False,
    major: Major = False,
    deletions: Deletions = False,
) -> None:
    """Resume the compactions or deletions that `gc pause` paused.

    `bkctl gc resume b1:3181`
    `bkctl gc resume --deletions`

    With --deletions, the ledgers whose grace period has ended during the pause are deleted within seconds.

    If isForceGCAllowWhenNoSpace=false, a disk that is almost full is still compacted only by `gc run`.
    """
    if deletions:
        _change_deletions(bookies, minor or major, paused=False)
    else:
        _change(bookies, conf, all_bookies, minor, major, paused=False)


def _change_deletions(bookies: Bookies, names_compactions: bool, *, paused: bool) -> None:
    if bookies:
        raise BadInputError("--deletions applies to the whole cluster; omit the names of the bookies")
    if names_compactions:
        raise BadInputError("--deletions cannot be combined with --minor or --major; use two commands")
    uri, verb = metadata_uri_to_change(), "pause" if paused else "resume"
    if is_dry_run():
        was_paused = run_on_store(uri, lambda store: are_deletions_paused(store.tree, store.root))
        change = f"{verb}s the deletion of ledgers and moved replicas on all bookies"
        preview("changes nothing" if was_paused == paused else change)
    changed, partial = run_admin(
        uri, lambda admin, _: accept_partial(admin.pause_deletions() if paused else admin.resume_deletions())
    )
    resumed = "deletions are resumed" if changed else "deletions were not paused"
    row = {"deletions_paused": paused, "changed": changed}
    emit_sentences(
        "GcDeletionPause", [row], _DELETION_COLUMNS, lambda _: str(DELETIONS_PAUSED) if paused else resumed
    )
    if paused:
        note("disks can fill up meanwhile")
    exit_if_partial(partial)


def _change(
    bookies: Bookies, conf: ConfFile, all_bookies: bool, minor: bool, major: bool, *, paused: bool
) -> None:
    both = not minor and not major
    kinds = {"minor": minor or both, "major": major or both}

    async def call(store: "MetadataStore", bookie_id: BookieId) -> dict[str, Any]:
        return status_row(await gc.set_paused(store, bookie_id, paused, **kinds))

    uri = metadata_uri_to_change(stored=False)
    chosen = " and ".join(kind for kind, wanted in kinds.items() if wanted)
    change = f"{'pauses' if paused else 'resumes'} {chosen} compaction on"
    answers = run_coroutine(collect_rows(uri, bookies, conf, call, everyone=all_bookies, change=change))
    emit_status("GcStatusList", answers.rows, _COLUMNS)
    if paused:
        resume = Command("gc resume", *answers.named or ["--all"])
        note(f"compactions are paused until '{resume}', or until the bookie restarts")
    elif any(row.get("deletions_paused") for row in answers.rows):
        note(str(DELETIONS_PAUSED))
    answers.finish()


def _progress_text(state: "GcStatus") -> str:
    return f"{state.phase}, {format_bytes(state.reclaimed_bytes or 0)} reclaimed"


async def _status(admin: "BookKeeperAdmin", bookie_id: str) -> dict[str, Any]:
    return status_row(await admin.gc_status(bookie_id))
