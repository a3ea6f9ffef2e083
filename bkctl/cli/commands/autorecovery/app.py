"""`bkctl autorecovery`: runs, enables and disables re-replication, and controls the auditor."""

import enum
import logging
import os
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli import quantities
from bkctl.cli.app import CommandGroup
from bkctl.cli.commands.autorecovery.underreplicated import list_marked
from bkctl.cli.confirm import note, preview, require_changes_allowed
from bkctl.cli.context import metadata_store, metadata_uri, metadata_uri_to_change, open_admin
from bkctl.cli.description import Description, emit_descriptions, emit_sentences, fields_of
from bkctl.cli.dry_run import check_cluster
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.option_checks import check_columns
from bkctl.cli.option_groups import OptionGroup
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.partial_results import accept_partial
from bkctl.cli.render import Column, Row
from bkctl.cli.run_admin import run_on_store
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.cli.shared.status_rows import status_row
from bkctl.cli.traits import Traits
from bkctl.errors import NotFoundError, PartialResultError, RefusedError
from bkctl.operations.metadata import autorecovery as control
from bkctl.runtime.advice import Advice, Command
from bkctl.runtime.log_format import print_ready
from bkctl.runtime.timestamps import iso_time

if TYPE_CHECKING:
    from bkctl.config.bookie import BookieSettings
    from bkctl.metadata.store import MetadataStore

app = CommandGroup("Re-replicate ledgers, and inspect under-replicated ones.")

_NICENESS = 10  # with less, re-replication doubles the add latency of a busy machine
DELAY_S_MAX = 999_999_999  # that the metadata store's format takes

_NO_AUDITOR = Advice(
    "no auditor is elected; run {}, or bookies with autoRecoveryDaemonEnabled=true",
    Command("autorecovery start"),
)

_STATUS_COLUMNS = [
    Column("enabled"),
    Column("running"),
    Column("auditor"),
    Column("auditor_since", wide=True),
    Column("lost_bookie_delay_s"),
    Column("underreplicated"),
    Column("underreplicated_complete", wide=True),
    Column("marked_ledgers"),
    Column("ledgers_in_work"),
    Column("all_checked", wide=True),
    Column("placement_checked", wide=True),
    Column("replicas_checked", wide=True),
    Column("summary", wide=True),
    Column("repair_needed_bytes", wide=True),
    Column("repair_missing_bytes", wide=True),
    Column("fullest_bookie", wide=True),
    Column("absorbs_loss", wide=True),
    Column("loss_needed_bytes", wide=True),
    Column("loss_missing_bytes", wide=True),
    Column("space_summary", wide=True),
]
_CHECK_COLUMNS = [Column("auditor"), *(Column(c.key) for c in _STATUS_COLUMNS if c.key.endswith("_checked"))]
_AUDITOR_COLUMNS = [Column("auditor"), Column("auditor_since")]

_DELAY_COLUMNS = [Column("lost_bookie_delay_s")]


class CheckName(enum.StrEnum):
    """The auditor's periodic checks, named like the members of `formats.underreplication.Check`."""

    ALL_LEDGERS = "all"
    PLACEMENT = "placement"
    REPLICAS = "replicas"


@app.command("start")
@Traits(changes=True, dry_run=None, rows=False)
def start(local: Annotated[LocalBookie, OptionGroup("conf", "bookie_id", "settings")]) -> None:
    """Run the auditor and a replication worker until SIGTERM or Ctrl-C.

    `bkctl autorecovery start`
    `bkctl autorecovery start -c bk_server.conf`
    `bkctl autorecovery start --set replicationRateByBytes=50000000`

    Run it on at least two machines. The processes elect one auditor, which finds lost bookies and marks their
    ledgers as under-replicated. Every process re-replicates ledgers. Apache AutoRecovery may run at the
    same time.

    Prints `ready NAME` when it has found the cluster. Its log, on stderr, says which ledgers cannot be
    re-replicated, and why.

    It runs at a lower CPU priority (nice 10), so that bookies on the same machine come first.

    httpServerEnabled or statsProviderClass serve metrics and the HTTP admin API. With the configuration of a
    bookie the port is left to that bookie, unless --bookie-id gives this process a name of its own.
    """
    require_changes_allowed()
    loaded = local.load()
    os.nice(max(0, _NICENESS - os.nice(0)))
    try:
        run(_start(loaded), busy=True)
    except typer.Exit as end:
        if end.exit_code != ExitCode.TERMINATED:
            raise


async def _start(settings: "BookieSettings") -> None:
    from bkctl.admin.reload_socket import serve_reloads
    from bkctl.autorecovery.event_reporter import reporting
    from bkctl.autorecovery.http import AutorecoveryHttpService
    from bkctl.autorecovery.service import process_bookie_id, run_autorecovery
    from bkctl.server.reloader import Reloader
    from bkctl.server.sd_notify import notify_ready

    if not (global_options().quiet or global_options().verbose):
        logging.getLogger("bkctl").setLevel(settings.log_level.upper())
    name = process_bookie_id(settings)
    monitoring = AutorecoveryHttpService(settings, name)
    reloader = Reloader(settings, "bkctl")

    async def tell(store: "MetadataStore") -> None:
        print_ready(name)
        notify_ready()
        async with reporting(store, monitoring.metrics.worker, name) as events:
            reloader.report_to(events, name)
            await monitoring.serve(store, events)

    async with serve_reloads(reloader.reload):
        await run_autorecovery(settings, name, monitoring.metrics, tell, reloader=reloader)


@app.command("on")
@Traits(changes=True, one_row=True, columns=lambda: _STATUS_COLUMNS, mistaken_as=("autorecovery resume",))
def on() -> None:
    """Enable re-replication.

    `bkctl autorecovery on`

    This applies to the whole cluster, including Apache AutoRecovery.
    """
    rows = run(_switch(metadata_uri_to_change(), on=True))
    emit_sentences("AutoRecovery", rows, _STATUS_COLUMNS, lambda _: "autorecovery is on")
    _note_status(*rows)


@app.command("off")
@Traits(
    changes=True,
    one_row=True,
    columns=lambda: _STATUS_COLUMNS,
    mistaken_as=("autorecovery stop", "autorecovery pause"),
)
def off() -> None:
    """Disable re-replication until it is enabled again.

    `bkctl autorecovery off`

    Workers finish the ledgers that they have started. This applies to the whole cluster, including Apache
    AutoRecovery. For the planned stop of a bookie, use `bookie maintenance start`, which expires by itself.
    """
    rows = run(_switch(metadata_uri_to_change(), on=False))
    emit_sentences("AutoRecovery", rows, _STATUS_COLUMNS, lambda _: "autorecovery is off")
    note(f"nothing is re-replicated until you run: {Command('autorecovery on')}")


@app.command("status")
@Traits(watch=True, columns=lambda: _STATUS_COLUMNS)
def status() -> None:
    """Show whether autorecovery runs, and how many ledgers are under-replicated.

    `bkctl autorecovery status`
    `bkctl autorecovery status -o json`

    `enabled` is the cluster's switch, and `running` says whether a process of bkctl or Apache BookKeeper is
    the auditor. Ledgers are re-replicated only if both are true.

    `underreplicated` includes the ledgers of a lost bookie that the auditor has not marked yet. They are
    counted from the ledger metadata, for at most 5 s or two fifths of --timeout. The same scan shows whether
    the repairs have enough space, or else whether the cluster could absorb the loss of its fullest bookie.

    `-o wide` also shows when the auditor last completed its periodic checks.

    Exit code 9: not all ledgers were counted.
    """
    rows, partial = run(_status(metadata_uri()))
    columns = [column for column in _STATUS_COLUMNS if not column.wide]
    emit_descriptions(
        "AutoRecovery",
        rows,
        _STATUS_COLUMNS,
        lambda row: Description("autorecovery", fields_of(row, columns)),
    )
    _note_status(*rows)
    if partial:
        raise typer.Exit(ExitCode.PARTIAL)


def _note_status(row: Row) -> None:
    note(row["summary"])
    if row["space_summary"]:
        note(row["space_summary"])
    if not row["running"]:
        note(f"autorecovery is not running, so nothing is re-replicated: {_NO_AUDITOR}")
    if not row["enabled"]:
        note(f"autorecovery is disabled; enable it: {Command('autorecovery on')}")
    if not row["underreplicated_complete"]:
        note("the count may be too low: a bookie does not respond, or the scan needs a longer --timeout")


async def _switch(uri: str, *, on: bool) -> list[Row]:
    async with metadata_store(uri) as store:
        preview("enables autorecovery" if on else "disables autorecovery, so that nothing is re-replicated")
        await control.switch_autorecovery(store, on=on)
    rows, _ = await _status(uri, scan=on)  # the switch has succeeded, however complete the count is
    return rows


async def _status(uri: str, *, scan: bool = True) -> tuple[list[Row], PartialResultError | None]:
    async with open_admin(uri) as admin:
        call = admin.autorecovery_status(scan=scan, within_s=global_options().timeout_s)
        found, partial = await accept_partial(call)
    return [status_row(found)], partial


@app.command("auditor")
@Traits(one_row=True)
def auditor() -> None:
    """Show which process is the elected auditor.

    `bkctl autorecovery auditor`
    `bkctl autorecovery auditor -o name`

    Exit code 3: there is no auditor.
    """
    row = run_on_store(metadata_uri(), read_auditor)
    if row is None:
        raise NotFoundError(str(_NO_AUDITOR))
    emit_sentences("Auditor", [row], _AUDITOR_COLUMNS, _auditor_sentence)


async def read_auditor(store: "MetadataStore") -> Row | None:
    found = await store.underreplication.auditor()
    return None if found is None else {"auditor": found[0], "auditor_since": iso_time(found[1])}


@app.command("audit")
@Traits(changes=True, one_row=True, columns=lambda: [*_AUDITOR_COLUMNS, *_CHECK_COLUMNS[1:]])
def audit(
    checks: Annotated[
        list[CheckName] | None,
        typer.Option(
            "--check",
            metavar="all|placement|replicas",
            help="Ask the auditor to run a periodic check early: all (checkAllLedgers only), placement "
            "(placement policy check) or replicas (replicas check). Repeatable.",
        ),
    ] = None,
) -> None:
    """Make the auditor mark the ledgers of lost bookies now: `bkctl autorecovery audit`.

    `bkctl autorecovery audit --check all`

    The audit ignores the lost-bookie delay. `bkctl autorecovery list` shows the marked ledgers.

    With --check, it only resets the time of that check's last run. A bkctl auditor then runs the check within
    a minute, if its configuration enables the check. An Apache auditor runs it at its next start.

    Exit code 4: autorecovery is off, or there is no auditor.
    """
    from bkctl.formats.underreplication import Check

    check_columns(_CHECK_COLUMNS if checks else _AUDITOR_COLUMNS)
    uri = metadata_uri_to_change()
    if checks:
        check_cluster(uri)
        preview(f"makes these checks due now: {', '.join(check.value for check in checks)}")
        run_on_store(uri, lambda store: control.make_checks_due(store, [Check[c.name] for c in checks]))
        due = f"these checks are due now: {', '.join(check.value for check in checks)}"
        rows, _ = run(_status(uri, scan=False))
        emit_sentences("AutoRecovery", rows, _CHECK_COLUMNS, lambda _: due)
        note("takes effect within a minute; an Apache auditor must be restarted")
    else:
        row = run_on_store(uri, _ask)
        preview(f"makes {row['auditor']} audit all ledgers")
        emit_sentences("Auditor", [row], _AUDITOR_COLUMNS, _auditor_sentence)
        note(f"{row['auditor']} is auditing all ledgers; to see the result: {Command('autorecovery list')}")


async def _ask(store: "MetadataStore") -> Row:
    from bkctl.metadata.underreplication import AuditObstacle

    obstacle = await control.request_audit(store, dry_run=is_dry_run())
    if obstacle is AuditObstacle.DISABLED:
        raise RefusedError(f"autorecovery is off, so no audit runs; enable it: {Command('autorecovery on')}")
    if obstacle or (found := await read_auditor(store)) is None:
        raise RefusedError(str(_NO_AUDITOR))
    return found


@app.command("delay")
@Traits(
    changes=True,
    one_row=True,
    columns=lambda: _DELAY_COLUMNS,
    changes_if=lambda arguments: arguments["seconds"] is not None,
)
def delay(
    seconds: Annotated[
        int | None,
        typer.Argument(
            metavar="[DURATION]",
            click_type=quantities.whole_duration("s", DELAY_S_MAX),
            help="The new delay, such as 600 or 10m; 0 for none.",
        ),
    ] = None,
) -> None:
    """Show or set how long a bookie may be down before it counts as lost.

    `bkctl autorecovery delay`
    `bkctl autorecovery delay 600`

    After the delay, its ledgers are re-replicated. The delay covers one bookie: when a second one is down,
    re-replication starts at once. It applies to the whole cluster, and overrides lostBookieRecoveryDelay in
    configuration files.
    """
    uri = metadata_uri() if seconds is None else metadata_uri_to_change()
    before = now = read_delay(uri)
    if seconds is not None and seconds != before:  # writing an unchanged value would trigger an audit
        preview(f"sets the lost-bookie recovery delay to {seconds} s")
        run_on_store(uri, lambda store: control.set_recovery_delay(store, seconds))
        now = seconds
    emit_sentences("LostBookieDelay", [{"lost_bookie_delay_s": now}], _DELAY_COLUMNS, _delay_sentence)
    if now is None:
        note("not set yet: the first auditor takes it from its configuration")
    elif before is not None and before != now:
        note(f"it was {before}; set that again: {Command('autorecovery delay', before)}")


def read_delay(uri: str) -> int | None:
    return run_on_store(uri, lambda store: store.underreplication.lost_bookie_delay_s())


app.command("list")(list_marked)
app.commands_of("bkctl.cli.commands.autorecovery.workers", "workers")
app.commands_of("bkctl.cli.commands.autorecovery.verify", "verify")
app.commands_of("bkctl.cli.commands.autorecovery.replicate", "replicate")


def _auditor_sentence(row: Row) -> str:
    return f"the auditor is {row['auditor']}, since {Column('auditor_since').plain_cell(row)}"


def _delay_sentence(row: Row) -> str:
    delay_s = row["lost_bookie_delay_s"]
    if delay_s is None:
        return "the lost-bookie recovery delay is not set"
    return f"the lost-bookie recovery delay is {delay_s:,} s"
