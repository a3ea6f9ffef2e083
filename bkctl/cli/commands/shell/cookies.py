"""Implements the shell commands cookie_create, _update, _delete, _generate and updatecookie.

Source: upstream CreateCookieCommand, UpdateCookieCommand, DeleteCookieCommand, GenerateCookieCommand,
AdminCommand (4.17).
"""

from pathlib import Path
from typing import Annotated

import click
import typer

from bkctl.cli.commands.bookie.expand import EXPANSION_COLUMNS, expand
from bkctl.cli.commands.cookie import changes as cookie_changes
from bkctl.cli.commands.cookie.rename import rename_bookie
from bkctl.cli.commands.shell.file_lookup import configured_conf
from bkctl.cli.commands.shell.log_layout import PlainLine
from bkctl.cli.commands.shell.prompt import confirm_prompt
from bkctl.cli.commands.shell.renames import flip_bookie_id
from bkctl.cli.commands.shell.settings import cluster_uri, cluster_uri_to_change, uses_bkctl_output
from bkctl.cli.commands.shell.text import print_lines
from bkctl.cli.confirm import note
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options
from bkctl.cli.run_admin import run_on_store
from bkctl.cli.shared.bookie_options import LocalBookie
from bkctl.cli.shared.cluster_identity import identity_row
from bkctl.cli.traits import OUTPUT_OPTIONS, Ignored, Traits
from bkctl.formats.bookie_id import parse as parse_bookie_id
from bkctl.operations.bookies.control import resolve_own_bookie_id
from bkctl.operations.bookies.cookies import create_cookie, delete_cookie, update_cookie
from bkctl.runtime.paths import path_exists
from bkctl.types import BookieId

Bookie = Annotated[str, typer.Argument(metavar="BOOKIE", help="Bookie id.")]
CookieFile = Annotated[Path, typer.Option("-cf", "--cookie-file", metavar="FILE", help="The cookie.")]


@Traits(changes=True)
def cookie_create(bookie: Bookie, file: CookieFile) -> None:
    """Store a cookie for a bookie that has none: `bkctl shell cookie_create b1:3181 -cf cookie`."""
    uri = cluster_uri_to_change()
    if uses_bkctl_output():
        cookie_changes.create(bookie, file)
    else:
        identity, cookie = cookie_changes.parse_cookie(bookie, file)
        run_on_store(uri, lambda store: create_cookie(store, identity, cookie))


@Traits(changes=True, prompts=True)
def cookie_update(bookie: Bookie, file: CookieFile) -> None:
    """Replace the cookie of a bookie: `bkctl shell cookie_update b1:3181 -cf cookie`."""
    uri = cluster_uri_to_change()
    global_options().yes = True
    if uses_bkctl_output():
        cookie_changes.update(bookie, file)
    else:
        identity, cookie = cookie_changes.parse_cookie(bookie, file)
        run_on_store(uri, lambda store: update_cookie(store, identity, cookie))


@Traits(changes=True, prompts=True)
def cookie_delete(bookie: Bookie) -> None:
    """Delete the cookie of a bookie: `bkctl shell cookie_delete b1:3181`."""
    uri = cluster_uri_to_change()
    global_options().yes = True
    if uses_bkctl_output():
        cookie_changes.delete(bookie)
    else:
        identity = parse_bookie_id(bookie)
        run_on_store(uri, lambda store: delete_cookie(store, identity))


@Traits(rows=False)
def cookie_generate(
    bookie: Bookie,
    journals: Annotated[
        str, typer.Option("-j", "--journal-dirs", metavar="DIR[,DIR]", help="Journal directories.")
    ],
    ledgers: Annotated[
        str, typer.Option("-l", "--ledger-dirs", metavar="DIR[,DIR]", help="Ledger directories.")
    ],
    to: Annotated[Path, typer.Option("-o", "--output-file", metavar="FILE", help="Where to write it.")],
    indexes: Annotated[
        str | None, typer.Option("-ix", "--index-dirs", metavar="DIR[,DIR]", help="Index directories.")
    ] = None,
    instance_id: Annotated[
        str | None, typer.Option("-i", "--instance-id", metavar="ID", help="Default: the cluster's id.")
    ] = None,
) -> None:
    """Write the cookie of a bookie to a file.

    `bkctl shell cookie_generate b1:3181 -j /journal -l /ledgers -o cookie`
    """
    from bkctl.formats.cookie import make_cookie

    known = run(identity_row(cluster_uri()))["instance_id"] if instance_id is None else instance_id
    named = [text.split(",") if text else [] for text in (journals, ledgers, indexes)]
    cookie = make_cookie(parse_bookie_id(bookie), named[0], named[1], known or None, named[2])
    cookie_changes.write(cookie, to, replace=True)
    print_lines([PlainLine(f"Successfully saved the generated cookie to {to}")])


@Traits(
    changes=True,
    prompts=True,
    changes_if=lambda arguments: not arguments["list_cookies"],
    columns=lambda: EXPANSION_COLUMNS,
    ignores=[Ignored(*OUTPUT_OPTIONS, without="--expandstorage")],
)
def updatecookie(
    to: Annotated[
        str | None,
        typer.Option("-b", "--bookieId", metavar="hostname|ip", help="The new form of the bookie's id."),
    ] = None,
    expand_storage: Annotated[
        bool, typer.Option("-e", "--expandstorage", help="Add the new directories of -conf.")
    ] = False,
    list_cookies: Annotated[
        bool, typer.Option("-l", "--list", help="List the cookies of this bookie.")
    ] = False,
    delete: Annotated[
        str | None,
        typer.Option("-d", "--delete", metavar="[force]", help="Delete the local and the stored cookies."),
    ] = None,
) -> None:
    """List, delete or change the cookies of a bookie.

    `bkctl shell -conf bk_server.conf updatecookie -l`

    Give exactly one option.
    """
    if [to is not None, expand_storage, list_cookies, delete is not None].count(True) != 1:
        ctx = click.get_current_context()
        raise click.UsageError("give exactly one of -b, -e, -l and -d", ctx=ctx)
    conf = configured_conf()
    if to is not None:
        cluster_uri_to_change()
        global_options().yes = True
        rename_bookie(*flip_bookie_id(to), conf)
        return
    if expand_storage:
        global_options().yes = True
        expand(LocalBookie(conf))
        return
    uri = cluster_uri() if list_cookies else cluster_uri_to_change()
    identity, files = _of_bookie(conf)
    if delete is None:
        print_lines([f"Listing local Cookie Files of Bookie: {identity}", *map(str, files)])
        if run_on_store(uri, lambda store: store.cookies.read_bytes(identity)) is None:
            print_lines([f"No cookie for {identity} in metadata store"])
        return
    force = delete == "force"
    if not force:
        from bkctl.cli.shared.impact import describe_ledgers

        note(
            f"without its cookies, bookie {identity} cannot start with its data"
            f"{run(describe_ledgers(uri, identity))}"
        )
    if files and (force or confirm_prompt("Are you sure you want to delete Cookies locally?")):
        _delete_files(uri, identity, files)
    if force or confirm_prompt("Are you sure you want to delete Cookies from metadata store?"):
        run_on_store(uri, lambda store: delete_cookie(store, identity))
        print_lines([f"Deleted Cookie from metadata store for Bookie: {identity}"])


def _of_bookie(conf: Path) -> tuple[BookieId, list[Path]]:
    """Return the configured bookie's id and its local cookie files."""
    from bkctl.cli.commands.bookie.app import require_data_here
    from bkctl.config.bookie import all_directories

    loaded = LocalBookie(conf).load()
    identity = resolve_own_bookie_id(loaded)
    require_data_here(loaded, identity)
    files = [Path(name, "current", "VERSION") for name in all_directories(loaded)]
    return identity, [file for file in files if path_exists(file)]


def _delete_files(uri: str, identity: BookieId, files: list[Path]) -> None:
    from bkctl.cli.commands.bookie.app import check_stopped
    from bkctl.operations.bookies.stopped import delete_cookie_files

    run(check_stopped(uri, identity))
    delete_cookie_files(files)
    print_lines([f"Deleted Local Cookies of Bookie: {identity}"])


COMMANDS = {
    command.__name__: command
    for command in (cookie_create, cookie_update, cookie_delete, cookie_generate, updatecookie)
}
