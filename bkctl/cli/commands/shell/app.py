"""`bkctl shell COMMAND`: defines the command group and its options."""

from pathlib import Path
from typing import Annotated

import click
import typer

from bkctl.cli.commands.shell import (
    autorecovery,
    bookie_format,
    cluster,
    clusters,
    cookies,
    decommission,
    disks,
    entry_logs,
    indexes,
    journals,
    ledgers,
    renames,
    sanity_tests,
)
from bkctl.cli.commands.shell.flags import ShellCommand, ShellGroup
from bkctl.cli.commands.shell.log_layout import LAYOUTS
from bkctl.cli.commands.shell.settings import (
    ENTRY_FORMATS,
    LEDGER_ID_FORMATS,
    ShellSettings,
    local_bookie_conf,
)
from bkctl.cli.render import Column, emit
from bkctl.cli.shell_names import BKCTL_EQUIVALENTS
from bkctl.errors import BadInputError

app = typer.Typer(
    cls=ShellGroup,
    help="Run commands of Apache BookKeeper's `bookkeeper shell`.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
)
for module in (
    cluster, clusters, cookies, ledgers, entry_logs, journals, disks, indexes, bookie_format, sanity_tests,
    decommission,
    renames, autorecovery,
):  # fmt: skip
    for name, command in module.COMMANDS.items():
        app.command(name, cls=ShellCommand)(command)


def _keep_java_exit(ctx: typer.Context, value: bool) -> None:
    if value:
        ctx.find_root().obj.java_exit = True


@app.callback()
def shell(
    ctx: typer.Context,
    conf: Annotated[
        Path | None,
        typer.Option("-conf", metavar="FILE", help="The bookie's bk_server.conf. Default: BOOKIE_CONF."),
    ] = None,
    local_bookie: Annotated[
        str | None,
        typer.Option(
            "-localbookie", metavar="[HOST:PORT]", help="Use the configuration that `localbookie` wrote."
        ),
    ] = None,
    ledger_id_format: Annotated[
        str,
        typer.Option(
            "-ledgeridformat",
            metavar="hex|long|uuid",
            click_type=click.Choice(LEDGER_ID_FORMATS),
            help="The format of ledger ids.",
        ),
    ] = "long",
    entry_format: Annotated[
        str,
        typer.Option(
            "-entryformat",
            metavar="hex|string",
            click_type=click.Choice(ENTRY_FORMATS),
            help="The format of payloads.",
        ),
    ] = "string",
    java_exit: Annotated[
        bool,
        typer.Option(
            "--java-exit", callback=_keep_java_exit, is_eager=True, help="Use the Java shell's exit codes."
        ),
    ] = False,
    java_log: Annotated[
        str | None,
        typer.Option(
            "--java-log",
            metavar="bookkeeper|pulsar",
            click_type=click.Choice(LAYOUTS),
            help="Prefix each line like the Apache BookKeeper or Pulsar log, and also print errors to"
            " stdout.",
        ),
    ] = None,
) -> None:
    if conf is not None and local_bookie is not None:
        raise BadInputError("-conf and -localbookie exclude each other")
    if local_bookie is not None:
        conf = local_bookie_conf(local_bookie)
    ctx.obj = ShellSettings(conf, ledger_id_format, entry_format, java_log)


@app.command("help")
def show_help(
    old_name: Annotated[str | None, typer.Argument(metavar="[COMMAND]", help="A shell command.")] = None,
) -> None:
    """List the shell commands and their native equivalents, or describe one.

    `bkctl shell help`
    `bkctl shell help readlog`
    """
    parent = click.get_current_context().parent
    assert parent is not None
    group = parent.command
    assert isinstance(group, ShellGroup), group
    if old_name is not None:
        _, command, _ = group.resolve_command(parent, [old_name])  # suggests the nearest name on failure
        assert command is not None
        command.make_context(old_name, ["--help"], parent=parent)
    rows = [{"command": name, "here": True, "new_name": new} for name, new in BKCTL_EQUIVALENTS.items()]
    emit("ShellCommandList", rows, [Column("command"), Column("here"), Column("new_name")])
