"""`bkctl cookie`: shows and compares cookies, which bind a bookie to its directories and its cluster."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.app import CommandGroup
from bkctl.cli.confirm import note
from bkctl.cli.context import metadata_store, metadata_uri
from bkctl.cli.description import Description, emit_descriptions, fields_of
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.rows.options import warn_unused
from bkctl.cli.shared.bookie_options import BookieOptions
from bkctl.cli.shared.cookie_lookup import fetch_cookie
from bkctl.cli.traits import CLUSTER_OPTIONS, Ignored, Traits
from bkctl.errors import BadInputError, CorruptDataError, NotFoundError
from bkctl.runtime.advice import Command
from bkctl.types import Versioned

if TYPE_CHECKING:
    from bkctl.config.bookie import BookieSettings
    from bkctl.formats.cookie import Cookie
    from bkctl.offline.cookies import FieldComparison

app = CommandGroup(
    "Manage the cookies that bind a bookie to its directories.", {"Commands": ("list", "show", "diff")}
)
app.commands_of("bkctl.cli.commands.cookie.changes", "create", "update", "delete", "generate")
app.commands_of("bkctl.cli.commands.cookie.rename", "rename")


def _directories_text(stored: str) -> str:
    """Format a cookie's directory list, which is stored as a count and the names, separated by tabs."""
    return ",".join(stored.split("\t")[1:]) if "\t" in stored else stored


_COLUMNS = [
    Column("bookie_id"),
    Column("layout_version"),
    Column("journal_directories"),
    Column("ledger_directories", text=_directories_text),
    Column("index_directories", text=_directories_text),
    Column("instance_id"),
    Column("error", wide=True),
]


def _places_text(values: dict[str, str | None]) -> str:
    """Format the values of all directories as one cell, and collapse them if they are equal."""
    cells = {name: "-" if value is None else _directories_text(value) for name, value in values.items()}
    if len(set(cells.values())) == 1:
        return next(iter(cells.values()))
    return "; ".join(f"{name}: {cell}" for name, cell in cells.items())


_DIFF_COLUMNS = [
    Column("field"),
    Column("same"),
    Column("configured", text=_directories_text),
    Column("metadata", text=_directories_text),
    Column("directories", text=_places_text),
    Column("fix", wide=True),
]


@app.command("list")
@Traits(watch=True, columns=lambda: _COLUMNS)
def list_cookies() -> None:
    """List the cookies in the metadata store.

    `bkctl cookie list`

    Every bookie that has ever started has one. Exit code 9: a cookie cannot be read.
    """
    rows = run(_list(metadata_uri()))
    emit("CookieList", rows, _COLUMNS, empty="no cookies")
    damaged = [row for row in rows if row.get("error")]
    for row in damaged:
        note(str(row["error"]))
    if damaged:
        raise typer.Exit(ExitCode.PARTIAL)


@app.command("show")
@Traits(one_row=True, ignores=[Ignored(*CLUSTER_OPTIONS, beside="--dir")])
def show(
    bookie: Annotated[
        str | None, typer.Argument(metavar="BOOKIE", help="Bookie id: its cookie in the metadata store.")
    ] = None,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir", metavar="DIR", help="Show the cookie in this directory's VERSION file instead."
        ),
    ] = None,
    raw: Annotated[bool, typer.Option("--raw", help="Print the stored text unchanged.")] = False,
) -> None:
    """Show a cookie from the metadata store, or from a directory on this machine.

    `bkctl cookie show b1:3181`
    `bkctl cookie show --dir /data/ledgers`
    """
    if (bookie is None) == (directory is None):
        raise BadInputError("which cookie? name a bookie, or a directory with --dir")
    if directory is not None:
        from bkctl.offline.cookies import read_version_bytes, version_path

        path = version_path(directory)
        where, data = str(path), read_version_bytes(path)
    else:
        assert bookie is not None
        where, data = f"the cookie of {bookie}", run(_stored(metadata_uri(), bookie)).value
    if raw:
        warn_unused("with --raw")
        sys.stdout.flush()
        sys.stdout.buffer.write(data)
        return
    emit_descriptions("Cookie", [_cookie_row(_decoded(data, where))], _COLUMNS, _describe)


@app.command("diff")
def diff(
    bookie: Annotated[
        str | None, typer.Argument(metavar="BOOKIE", help="Bookie id. Default: from the configuration.")
    ] = None,
    *,
    local: BookieOptions,
) -> None:
    """Compare a bookie's configuration with its stored cookies.

    `bkctl cookie diff -c bk_server.conf`

    The command compares the cookie derived from the configuration, the cookies in the directories, and the
    cookie in the metadata store.

    It accepts the configuration options of `bookie start`. Exit code 0: the bookie can start; 8: it would not
    start, and the output suggests a fix; 7: a cookie cannot be read; 6: the metadata store is unreachable,
    and everything else matches.
    """
    from bkctl.config.bookie import all_directories, configured_cookie
    from bkctl.config.default_directories import require_directories
    from bkctl.config.relative import find_unused
    from bkctl.offline.cookies import compare_cookies, version_source

    if local.conf is None and not (local.journals and local.ledgers):
        raise BadInputError("no directories named; give -c FILE, or -j DIR and -l DIR")
    loaded = local.load(without_metadata=True)
    require_directories(loaded)
    identity = _identity(loaded, bookie if local.conf is None and local.port is None else None)
    stored, instance_id = run(fetch_cookie(loaded.metadata_uri, bookie or identity))
    directories = {name: version_source(name) for name in all_directories(loaded)}
    configured = configured_cookie(loaded, identity, instance_id)
    found = compare_cookies(configured, stored, directories, find_unused(loaded, identity))
    emit("CookieComparison", map(_diff_row, found), _DIFF_COLUMNS)
    for field in found:
        if field.fix is not None:
            note(f"{field.field} differs: {field.fix}")
    sources = [*directories.values(), *([stored] if stored is not None else [])]
    if any(source.cookie is None and not source.absent for source in sources):
        raise typer.Exit(ExitCode.INTEGRITY)
    if not all(field.same for field in found):
        raise typer.Exit(ExitCode.CONFLICT)
    if stored is None:
        raise typer.Exit(ExitCode.UNREACHABLE)


def _identity(settings: "BookieSettings", otherwise: str | None) -> str:
    """Return the bookie id from the settings, or `otherwise` if they do not determine one."""
    from bkctl.server.identity import bookie_address, bookie_id_of

    if settings.bookie_id or (otherwise and not settings.advertised_address):
        return settings.bookie_id or str(otherwise)
    return bookie_id_of(settings, bookie_address(settings, settings.port))


async def _list(uri: str) -> list[Row]:
    async with metadata_store(uri) as store:
        rows: list[Row] = []
        for bookie_id, stored in (await store.cookies.read_many(await store.cookies.list())).items():
            try:
                cookie = store.cookies.decode(bookie_id, stored.value)
            except CorruptDataError as error:
                rows.append({"bookie_id": bookie_id, "error": str(error)})
            else:
                rows.append(_cookie_row(cookie) | {"bookie_id": bookie_id})
        return rows


async def _stored(uri: str, text: str) -> Versioned[bytes]:
    from bkctl.formats import bookie_id as bookie_id_format

    bookie_id = bookie_id_format.parse(text)
    async with metadata_store(uri) as store:
        stored = await store.cookies.read_bytes(bookie_id)
    if stored is None:
        raise NotFoundError(f"bookie {bookie_id} has no cookie; see '{Command('cookie list')}'")
    return stored


def _decoded(data: bytes, where: str) -> "Cookie":
    from bkctl.formats import cookie as cookie_format

    try:
        return cookie_format.decode(data)
    except CorruptDataError as error:
        raise CorruptDataError(f"{where}: {error}; --raw prints it as it is") from error


def _cookie_row(cookie: "Cookie") -> dict[str, Any]:
    return {
        "bookie_id": cookie.bookie_id,
        "layout_version": cookie.layout_version,
        "journal_directories": cookie.journal_dirs,
        "ledger_directories": cookie.ledger_dirs,
        "index_directories": cookie.index_dirs,
        "instance_id": cookie.instance_id,
    }


def _diff_row(comparison: "FieldComparison") -> Row:
    return {
        "field": comparison.field,
        "same": comparison.same,
        "configured": comparison.configured,
        "metadata": comparison.stored,
        "directories": comparison.directories,
        "fix": comparison.fix,
    }


def _describe(row: Row) -> Description:
    return Description(f"cookie of bookie {row['bookie_id']}", fields_of(row, _COLUMNS[1:]))
