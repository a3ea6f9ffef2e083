"""`bkctl cookie create|update|delete|generate`: changes the cookies in the metadata store."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from bkctl.cli.confirm import confirm_change, preview
from bkctl.cli.context import metadata_uri_to_change
from bkctl.cli.description import emit_sentences
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, Row
from bkctl.cli.run_admin import run_on_store
from bkctl.cli.shared.bookie_options import BookieOptions
from bkctl.cli.shared.cluster_identity import identity_row
from bkctl.cli.standard_input import InputFile
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, ConflictError, CorruptDataError
from bkctl.operations.bookies.cookies import create_cookie, delete_cookie, update_cookie
from bkctl.runtime import text as user_text
from bkctl.runtime.advice import Command
from bkctl.runtime.files import open_private
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.formats.cookie import Cookie

Bookie = Annotated[str, typer.Argument(metavar="BOOKIE", help="Bookie id.")]
CookieFile = Annotated[
    Path,
    typer.Option(
        "--file",
        click_type=InputFile(),
        metavar="FILE",
        help="The cookie, as 'bkctl cookie generate' writes it.",
    ),
]
_COLUMNS = [Column("bookie_id"), Column("state")]


@Traits(changes=True, one_row=True, columns=lambda: _COLUMNS)
def create(bookie: Bookie, file: CookieFile) -> None:
    """Store a cookie for a bookie that has none: `bkctl cookie create b1:3181 --file cookie`."""
    identity, cookie = parse_cookie(bookie, file)
    uri = metadata_uri_to_change()
    run_on_store(uri, lambda store: create_cookie(store, identity, cookie, dry_run=is_dry_run()))
    preview(f"stores a cookie for bookie {identity}")
    emit_sentences("CookieChange", [{"bookie_id": identity, "state": "created"}], _COLUMNS, _sentence)


@Traits(changes=True, prompts=True, one_row=True, columns=lambda: _COLUMNS)
def update(bookie: Bookie, file: CookieFile) -> None:
    """Replace the cookie of a bookie: `bkctl cookie update b1:3181 --file cookie`.

    The bookie starts only if its directories have the same cookie; see `bkctl cookie diff`.
    """
    identity, cookie = parse_cookie(bookie, file)
    uri = metadata_uri_to_change()
    if is_dry_run():
        run_on_store(uri, lambda store: update_cookie(store, identity, cookie, dry_run=True))
    confirm_change(f"replaces the cookie of bookie {identity}")
    run_on_store(uri, lambda store: update_cookie(store, identity, cookie))
    emit_sentences("CookieChange", [{"bookie_id": identity, "state": "updated"}], _COLUMNS, _sentence)


@Traits(changes=True, prompts=True, one_row=True, columns=lambda: _COLUMNS)
def delete(bookie: Bookie) -> None:
    """Delete the cookie of a removed bookie: `bkctl cookie delete b1:3181`.

    `bkctl bookie decommission` does this automatically when no ledger needs the bookie. Exit code 4: the
    bookie is running.
    """
    from bkctl.cli.shared.impact import describe_ledgers
    from bkctl.formats import bookie_id as bookie_id_format

    identity = bookie_id_format.parse(bookie)
    uri = metadata_uri_to_change()
    if is_dry_run():
        run_on_store(uri, lambda store: delete_cookie(store, identity, dry_run=True))
    stake = "" if global_options().yes else run(describe_ledgers(uri, identity))
    confirm_change(f"deletes the cookie of bookie {identity}, which then cannot start with its data{stake}")
    run_on_store(uri, lambda store: delete_cookie(store, identity))
    emit_sentences("CookieChange", [{"bookie_id": identity, "state": "deleted"}], _COLUMNS, _sentence)


@Traits(rows=False)
def generate(
    local: BookieOptions,
    instance_id: Annotated[
        str | None,
        typer.Option(
            "--instance-id",
            metavar="ID",
            help="The cluster's instance id. Default: the one in the metadata store.",
        ),
    ] = None,
    to: Annotated[
        Path | None, typer.Option("--to", metavar="FILE", help="A new file. Default: stdout.")
    ] = None,
) -> None:
    """Generate the cookie for a bookie's configuration.

    `bkctl cookie generate -c bk_server.conf --to cookie`

    The command accepts the configuration options of `bookie start`.
    """
    from bkctl.config.bookie import configured_cookie
    from bkctl.operations.bookies.control import resolve_own_bookie_id

    loaded = local.load(without_metadata=instance_id is not None)
    known = run(identity_row(loaded.metadata_uri))["instance_id"] if instance_id is None else instance_id
    write(configured_cookie(loaded, resolve_own_bookie_id(loaded), known or None), to)


def write(cookie: "Cookie", to: Path | None, *, replace: bool = False) -> None:
    """Write a cookie to a file or to stdout. Raises ConflictError if the file exists, and OSError."""
    from bkctl.formats import cookie as cookie_format

    data = cookie_format.encode(cookie)
    if to is None:
        sys.stdout.flush()
        sys.stdout.buffer.write(data)
        return
    try:
        with open(to, "wb" if replace else "xb", opener=open_private) as file:
            file.write(data)
    except FileExistsError as error:
        raise ConflictError(f"{to} exists; choose another name") from error


def parse_cookie(bookie: str, file: Path) -> "tuple[BookieId, Cookie]":
    """Parse a bookie id and read its cookie from a file. Raises BadInputError."""
    from bkctl.formats import bookie_id as bookie_id_format
    from bkctl.formats import cookie as cookie_format

    identity = bookie_id_format.parse(bookie)
    try:
        with file.open("rb") as opened:
            data = opened.read(cookie_format.MAX_COOKIE_BYTES + 1)
        cookie = cookie_format.decode(user_text.decode(data).encode())
    except OSError as error:
        raise BadInputError(f"cannot read the cookie file {file}: {error.strerror}") from error
    except (CorruptDataError, UnicodeDecodeError) as error:
        raise BadInputError(
            f"{file} is not a cookie: {error}; '{Command('cookie generate')}' writes one"
        ) from error
    if cookie.bookie_id != identity:
        raise BadInputError(f"{file} is the cookie of bookie {cookie.bookie_id}, not of {identity}")
    return identity, cookie


def _sentence(row: Row) -> str:
    return f"bookie {row['bookie_id']}: cookie {row['state']}"
