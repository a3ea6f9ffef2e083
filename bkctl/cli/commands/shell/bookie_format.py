"""Implements the shell commands initbookie and bookieformat.

Source: upstream BookKeeperAdmin, BookieImpl.format (4.17). Unlike upstream, a running bookie is not
formatted.
"""

from typing import Annotated

import typer

from bkctl.cli.commands.bookie.app import check_new, erase_bookie
from bkctl.cli.commands.shell.file_lookup import configured_conf
from bkctl.cli.commands.shell.prompt import confirm_prompt
from bkctl.cli.commands.shell.settings import exit_one_on_failure, uses_bkctl_output
from bkctl.cli.confirm import note
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.cli.traits import Traits
from bkctl.errors import ConflictError, RefusedError


def initbookie() -> None:
    """Check that a new bookie can start here.

    `bkctl shell -conf bk_server.conf initbookie`
    """
    loaded = LocalBookie(configured_conf()).load()
    with exit_one_on_failure(ConflictError):
        row = check_new(loaded)
    if uses_bkctl_output():
        _show("BookieInit", row)


@Traits(changes=True)
def bookieformat(
    not_interactive: Annotated[bool, typer.Option("-n", "--nonInteractive", help="Do not ask.")] = False,
    force: Annotated[
        bool, typer.Option("-f", "--force", help="With -n: delete existing data, even last replicas.")
    ] = False,
    delete_cookie: Annotated[
        bool, typer.Option("-d", "--deleteCookie", help="Also delete the cookie in the metadata store.")
    ] = False,
) -> None:
    """Delete all data in the directories of a stopped bookie.

    `bkctl shell -conf bk_server.conf bookieformat -n -f -d`
    """

    def confirm(plan: str, _bookie_id: str, loses_entries: bool) -> None:
        if loses_entries or not not_interactive:
            note(f"this {plan}")
        if not (force if not_interactive else confirm_prompt("Are you sure to format Bookie data..?")):
            raise RefusedError("Bookie format aborted!!")

    loaded = LocalBookie(configured_conf()).load()
    with exit_one_on_failure(RefusedError):
        row = erase_bookie(
            loaded, confirm, delete_cookie=delete_cookie, accepts_loss=force and not_interactive
        )
    if uses_bkctl_output():
        _show("BookieFormat", row)


def _show(kind: str, row: Row) -> None:
    emit(kind, [row], [Column(key) for key in row])


COMMANDS = {command.__name__: command for command in (initbookie, bookieformat)}
