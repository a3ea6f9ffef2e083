"""`bkctl cluster rolling-restart`: restarts the bookies one at a time with the operator's command."""

from typing import TYPE_CHECKING, Annotated

import click
import typer

from bkctl.cli import quantities
from bkctl.cli.arguments import Ignore
from bkctl.cli.confirm import confirm_change, note
from bkctl.cli.context import resolve_context
from bkctl.cli.dry_run import metadata_uri_to_plan
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.run_admin import run_admin
from bkctl.cli.traits import Traits
from bkctl.config.contexts import script_environment
from bkctl.runtime.advice import Command, join_quoted
from bkctl.runtime.text import count_of

if TYPE_CHECKING:
    from bkctl.operations.bookies.rolling_restart import RollingRestartPlan, RollingRestartResult

_PLAN_COLUMNS = [
    Column("bookie_id"),
    Column("verdict", words=("yes", "no", "done")),
    Column("reasons"),
    Column("command", text=join_quoted),
]
_COLUMNS = [
    Column("bookie_id"),
    Column("outcome", words=("restarted", "earlier", "failed", "pending")),
    Column("seconds"),
    Column("ledgers_read", wide=True),
    Column("error", wide=True),
]


@Traits(
    changes=True,
    prompts=True,
    dry_run="Show the order, the commands and the checks; change nothing.",
    columns=lambda: _COLUMNS,
    plan_columns=lambda: _PLAN_COLUMNS,
    mistaken_as=("bookie restart", "bookie reboot", "cluster restart", "restart"),
)
def rolling_restart(
    command: Annotated[
        str,
        typer.Option(
            "--exec",
            metavar="COMMAND",
            help="The command that restarts one bookie, with {bookie}, {host}, {short_host} or {port}.",
        ),
    ],
    bookies: Annotated[
        list[str] | None,
        typer.Argument(metavar="[BOOKIE]...", help="The bookies, in order. Default: all that are running."),
    ] = None,
    bookie_timeout_s: Annotated[
        float,
        typer.Option(
            "--bookie-timeout",
            click_type=quantities.duration(1, 86_400),
            metavar="DURATION",
            show_default=False,
            help="How long each bookie may take to restart and become healthy. Default: 15m.",
        ),
    ] = 900,
    pause_s: Annotated[
        float,
        typer.Option(
            "--pause",
            click_type=quantities.duration(0, 86_400),
            metavar="DURATION",
            show_default=False,
            help="The time between two bookies. Default: 10s.",
        ),
    ] = 10,
    ignore: Ignore = None,
    resume: Annotated[
        bool,
        typer.Option("--resume", help="Resume an unfinished run, even an old one or with another command."),
    ] = False,
    start_over: Annotated[
        bool, typer.Option("--start-over", help="Discard an unfinished run, and restart all bookies again.")
    ] = False,
) -> None:
    """Restart the bookies one at a time, without re-replication.

    `bkctl cluster rolling-restart --exec 'ssh {host} systemctl restart bookie'`
    `bkctl cluster rolling-restart --exec 'kubectl delete pod {short_host}' --yes`
    `bkctl cluster rolling-restart --exec './restart.sh {host}' --dry-run`

    Each bookie is checked and put into maintenance, as by `bookie maintenance start`. After its command, it
    must register with a new session, respond, and be writable if it was before. This also works for Apache
    BookKeeper's bookies. The auditor's bookie is last.

    The command runs on this machine, without a shell or a terminal. A substituted value may contain only
    letters, digits and `_.:-`, and may not begin with a dash. If it runs bkctl, that works on this cluster.

    The first failure stops the run. Run it again, from any machine, to resume. Ctrl-C waits for a running
    command, and a second Ctrl-C ends that too.

    Exit code 4: a bookie may not stop; 8: another rolling restart is running or unfinished; 9: a command
    failed, a bookie did not become healthy, or one that you did not leave out was down.
    """
    from bkctl.operations.bookies.maintenance import parse_ignored
    from bkctl.operations.bookies.restart_command import parse_command
    from bkctl.operations.bookies.rolling_restart import RollingRestartResult

    parse_command(command)
    ignored = parse_ignored(ignore or ())
    uri = metadata_uri_to_plan()
    plan = run_admin(
        uri,
        lambda admin, progress: admin.plan_rolling_restart(
            command, bookies or None, resume=resume, start_over=start_over, progress=progress
        ),
    )
    if plan.resumed is not None:
        done = len(plan.steps) - len(plan.remaining)
        note(f"resuming an unfinished rolling restart: {done} of {len(plan.steps)} bookies are done")
    if plan.down:
        note(f"not restarted, because they are down: {', '.join(plan.down)}", despite_quiet=True)
    if is_dry_run():
        _show_plan(uri, plan, ignored)
        return
    if plan.remaining:
        first = next((join_quoted(step.command) for step in plan.steps if step.command), command)
        confirm_change(f"restarts {count_of(len(plan.remaining), 'bookie')}, one at a time, as in: {first}")
    result = RollingRestartResult()
    cluster = resolve_context(global_options())
    environment = click.get_current_context().with_resource(script_environment(cluster))
    try:
        run_admin(
            uri,
            lambda admin, progress: admin.rolling_restart(
                plan,
                bookie_timeout_s=bookie_timeout_s,
                pause_s=pause_s,
                ignore=ignored,
                environment=environment,
                result=result,
                progress=progress,
            ),
        )
    except KeyboardInterrupt, TimeoutError, typer.Exit:
        _show(result)
        raise
    _show(result)
    if result.error is not None:
        raise result.error
    if result.down:
        raise typer.Exit(ExitCode.PARTIAL)


def _show_plan(uri: str, plan: "RollingRestartPlan", ignored: frozenset[str]) -> None:
    checks = run_admin(uri, lambda admin, progress: admin.preview_rolling_restart(plan, progress=progress))
    rows: list[Row] = []
    for step in plan.steps:
        reasons = [] if step.done else checks[step.bookie_id].reasons
        blocks = any(each.blocks and each.reason not in ignored for each in reasons)
        rows.append(
            {
                "bookie_id": step.bookie_id,
                "verdict": "done" if step.done else "no" if blocks else "yes",
                "reasons": [each.reason for each in reasons],
                "command": list(step.command),
            }
        )
    emit("RollingRestartPlan", rows, _PLAN_COLUMNS)
    if refused := [row["bookie_id"] for row in rows if row["verdict"] == "no"]:
        note(f"for the reasons: {Command('bookie ok-to-stop', refused[0], '--for-restart', '--explain')}")
        raise typer.Exit(ExitCode.REFUSED)


def _show(result: "RollingRestartResult") -> None:
    rows = [
        each._asdict() | {"outcome": each.outcome.value, "error": each.error and str(each.error)}
        for each in result.bookies.values()
    ]
    emit("RollingRestartList", rows, _COLUMNS)
    if not result.is_finished:
        note("the rolling restart is unfinished; run the same command again to resume it")
