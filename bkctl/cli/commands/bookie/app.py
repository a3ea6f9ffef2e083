"""`bkctl bookie`: runs a bookie, and shows those of a cluster."""

import os
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click
import typer

from bkctl.cli import confirm
from bkctl.cli.app import BkctlCommand, CommandGroup
from bkctl.cli.confirm import confirm_option, require_changes_allowed
from bkctl.cli.context import configure_client_security, metadata_store, metadata_uri
from bkctl.cli.description import emit_descriptions, emit_sentences
from bkctl.cli.event_loop import run
from bkctl.cli.operation_events import show_notice
from bkctl.cli.options import global_options, with_global_options
from bkctl.cli.render import Column, Row, emit, sort_for_output
from bkctl.cli.run_admin import run_on_store
from bkctl.cli.shared.bookie_options import BookieOptions
from bkctl.cli.shared.erasure import AcceptLoss, confirm_erasure
from bkctl.cli.traits import Traits
from bkctl.errors import (
    BadInputError,
    BkctlError,
    BookieExitCode,
    BookieStartError,
    ConflictError,
    NotFoundError,
    RefusedError,
)
from bkctl.operations.status import bookies as listing
from bkctl.runtime.advice import Command
from bkctl.runtime.connection_errors import describe_unresponsive
from bkctl.runtime.text import format_bytes, strip_bookie_prefix
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.config.bookie import BookieSettings
    from bkctl.metadata.store import MetadataStore

app = CommandGroup(
    "Run a bookie, or inspect and manage the bookies of a cluster.",
    {
        "Run and configure": ("start", "config"),
        "Inspect": ("list", "show", "why-readonly", "probe", "ping", "du"),
        "Maintain": ("maintenance", "ok-to-stop", "readonly", "decommission", "recover", "expand"),
        "Rarely needed": ("log-level", "flush", "id", "files", "init", "layout", "format"),
    },
    Traits(advice=dict.fromkeys(("stop", "shutdown"), "a bookie stops gracefully on Ctrl-C or SIGTERM")),
)
app.commands_of("bkctl.cli.commands.bookie.files", "files")
app.commands_of("bkctl.cli.commands.bookie.du", "du")
app.commands_of("bkctl.cli.commands.bookie.expand", "expand")
app.group_of("bkctl.cli.commands.bookie.layout", "layout")
app.commands_of("bkctl.cli.commands.bookie.probe", "probe")
app.commands_of("bkctl.cli.commands.bookie.ping", "ping")
app.commands_of("bkctl.cli.commands.bookie.ok_to_stop", "ok-to-stop")
app.group_of("bkctl.cli.commands.bookie.maintenance", "maintenance")
app.commands_of("bkctl.cli.commands.bookie.recover", "recover")
app.commands_of("bkctl.cli.commands.bookie.decommission", "decommission")
app.commands_of("bkctl.cli.commands.bookie.why_readonly", "why-readonly")
app.commands_of("bkctl.cli.commands.bookie.identity", "id")
app.group_of("bkctl.cli.commands.bookie.config", "config")
app.commands_of("bkctl.cli.commands.bookie.admin", "readonly", "flush", "log-level")

Confirm = Annotated[str | None, confirm_option("ID", "the bookie id")]

_FORMAT_COLUMNS = [Column("bookie_id"), Column("emptied"), Column("cookie_deleted")]


class _StartCommand(BkctlCommand):
    """A command that also accepts the flags of Apache BookKeeper's bookie."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        from bkctl.cli.commands.bookie.java_flags import translate

        return super().parse_args(ctx, translate(args, ctx))


@app.command("start", _StartCommand)
@Traits(changes=True, dry_run=None, timeout=False, rows=False)
def start(
    local: BookieOptions,
    force_read_only: Annotated[
        bool, typer.Option("--force-read-only", help="Serve reads only, even if the disks have free space.")
    ] = False,
    accept_empty: Annotated[
        bool,
        typer.Option(
            "--accept-empty",
            help="Accept directories that are empty now; their entries are copied back from the other "
            "bookies.",
        ),
    ] = False,
    accept_missing: Annotated[
        bool,
        typer.Option(
            "--accept-missing",
            help="Take ledger directories that are missing or empty offline, and run on the others.",
        ),
    ] = False,
    pid_file: Annotated[
        Path | None,
        typer.Option("--pid-file", metavar="FILE", help="Write the process id to this file while running."),
    ] = None,
    alone: Annotated[
        bool,
        typer.Option("--standalone", help="Run the standalone bookie, even if another cluster is selected."),
    ] = False,
) -> None:
    """Run a bookie in the foreground until SIGTERM or Ctrl-C.

    `bkctl bookie start`
    `bkctl bookie start -c bk_server.conf`
    `bkctl bookie start -p 3181 -j /data/journal -l /data/ledgers`

    If no cluster, configuration file, directory, id or address is specified, this runs a standalone bookie
    on 127.0.0.1. Its data, settings and SQLite metadata store are in $XDG_DATA_HOME/bkctl/standalone. It
    adds the context `standalone`, and selects it unless another cluster is selected. Any other new bookie
    needs its directories.

    A second signal ends it at once. The flags of `bookkeeper bookie`, such as -withAutoRecovery, also work.

    It prints `ready BOOKIE_ID at HOST:PORT` when it serves. Exit codes are those of Apache BookKeeper's
    BookieServer.

    If a disk is missing, the bookie does not start, because it would return NoSuchEntry for entries that it
    once stored. Install a new, empty disk and run `bkctl bookie start -c bk_server.conf --accept-empty`. The
    bookie then copies the lost entries back from other bookies, and responds "unknown" for them until that is
    done. With --accept-missing, it runs without that directory instead. It never accepts directories with
    another bookie's data.
    """
    if global_options().read_only:
        raise RefusedError(
            "--read-only forbids starting a bookie; to serve only reads, use --force-read-only"
        )
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # else numpy starts an unused thread for each core
    from bkctl.cli.commands.bookie.replay_bar import replay_bar
    from bkctl.cli.commands.bookie.standalone import announce_standalone, choose_standalone
    from bkctl.daemon import run_bookie

    settings = local.settings or []
    configured = any(
        (local.conf, local.journals, local.ledgers, local.indexes, local.bookie_id, local.advertised_address)
    )
    try:
        standalone = choose_standalone(requested=alone, configured=configured, settings=settings)
        if standalone is not None:
            standalone.write_conf()
            local = replace(local, conf=standalone.conf)
            settings = [*standalone.missing_settings(), *settings]
        if accept_empty:
            settings = [*settings, "dataIntegrityChecking=true", "dataIntegrityStampMissingCookies=true"]
        if accept_missing:
            settings = [*settings, "bkctl.acceptMissingDirectories=true"]
        loaded = replace(local, settings=settings).load(force_read_only=force_read_only)
    except BadInputError as error:
        raise BookieStartError(str(error), BookieExitCode.CONFIGURATION) from error
    on_ready = None
    if standalone is not None:
        instance_id = standalone.init_metadata(loaded)
        on_ready = with_global_options(partial(announce_standalone, standalone, instance_id))
    elif local.conf is None or global_options().context:
        _require_cluster_of_context()
    if pid_file is not None:
        _take_pid_file(pid_file)
    try:
        code = run_bookie(loaded, replay_bar(), on_ready)
    finally:
        if pid_file is not None:
            pid_file.unlink(missing_ok=True)
    raise typer.Exit(code)


@app.command("init")
@Traits(one_row=True)
def init(local: BookieOptions) -> None:
    """Check that a new bookie can start here.

    `bkctl bookie init -c bk_server.conf`

    Its directories must be empty, and the metadata store must have neither a cookie nor a registration of it.

    This writes nothing; the first start does.
    """
    loaded = local.load()
    row = check_new(loaded)
    columns = [Column("bookie_id"), Column("state"), Column("directories")]
    emit_sentences(
        "BookieInit",
        [row],
        columns,
        lambda row: f"bookie {row['bookie_id']}: is new, and can start here",
    )


def check_new(loaded: "BookieSettings") -> Row:
    """Raise ConflictError if the bookie is not new."""
    from bkctl.config.default_directories import require_directories
    from bkctl.config.relative import find_unused
    from bkctl.offline.erase import has_content
    from bkctl.operations.bookies.control import resolve_own_bookie_id

    require_directories(loaded)
    identity = resolve_own_bookie_id(loaded)
    if (unused := find_unused(loaded, identity)) and unused.home:
        raise ConflictError(f"bookie {identity} is not new: {unused}")
    used = [directory for directory in _directories(loaded) if has_content(Path(directory))]
    if used:
        raise ConflictError(f"directories hold data: {', '.join(used)}; empty them or choose others")
    run(_check_unknown(loaded.metadata_uri, identity))
    return {"bookie_id": identity, "directories": _directories(loaded), "state": "ok"}


@app.command("format")
@Traits(changes=True, prompts=True, one_row=True, columns=lambda: _FORMAT_COLUMNS)
def format_bookie(
    local: BookieOptions,
    delete_cookie: Annotated[
        bool, typer.Option("--delete-cookie", help="Delete the cookie in the metadata store, too.")
    ] = False,
    confirmed: Confirm = None,
    accept_loss: AcceptLoss = False,
) -> None:
    """Delete all data in the directories of a stopped bookie.

    `bkctl bookie format -c bk_server.conf --confirm b1:3181`

    It first reads each of the bookie's entries from another bookie. If an entry has no other intact replica,
    or if that cannot be determined, the prompt says so, and --confirm also needs --accept-loss. This is
    Apache BookKeeper's `bookieformat`.

    Relative directories are resolved in the working directory. If they have no cookie there although the
    metadata store has one, nothing is deleted, unless BK_HOME names that directory.

    If the bookie is registered but does not respond, this waits up to twice its zkTimeout for the
    registration to expire.
    """
    row = erase_bookie(
        local.load(),
        partial(confirm_erasure, confirmed=confirmed, accept_loss=accept_loss),
        delete_cookie=delete_cookie,
        accepts_loss=accept_loss and confirmed is not None,
    )
    emit_sentences("BookieFormat", [row], _FORMAT_COLUMNS, _format_sentence)


def _format_sentence(row: Row) -> str:
    emptied = ", ".join(row["emptied"]) or "no directory"
    cookie = "deleted" if row["cookie_deleted"] else "kept"
    return f"bookie {row['bookie_id']}: emptied {emptied}; cookie {cookie}"


def erase_bookie(
    loaded: "BookieSettings",
    confirm_format: Callable[[str, str, bool], None],
    *,
    delete_cookie: bool,
    accepts_loss: bool,
) -> Row:
    """Delete the data of a stopped bookie.

    `confirm_format` receives the plan, the bookie id, and whether last replicas may be deleted. It raises
    RefusedError unless the user agrees. With `accepts_loss`, the user has agreed in advance, so the other
    replicas are only listed and not read.
    """
    from bkctl.cli.cluster_check import require_unprotected_directories
    from bkctl.cli.shared.impact import assess_replicas
    from bkctl.config.default_directories import require_directories
    from bkctl.offline.stored_data import identify_data
    from bkctl.operations.bookies.control import resolve_own_bookie_id
    from bkctl.operations.bookies.cookies import forget_cookie
    from bkctl.operations.bookies.stopped import erase_directories

    require_directories(loaded)
    identity = resolve_own_bookie_id(loaded)
    require_changes_allowed()
    require_unprotected_directories(map(Path, _directories(loaded)))
    require_data_here(loaded, identity)
    run(check_stopped(loaded.metadata_uri, identity, loaded.zk_timeout_ms))

    def check_replicas(directories: list[str]) -> None:
        where = ", ".join(directories) or "no directory"
        if (loaded.tls or loaded.client_login) and (cluster := global_options().target) is not None:
            configure_client_security(cluster, loaded)  # the check connects to the other bookies
        paths = [*map(Path, directories)]
        # The data may be on an unmounted disk or another machine, and cannot be served without the cookie.
        by_id = delete_cookie and not identify_data(paths).may_have_entries
        replicas = run(
            assess_replicas(loaded.metadata_uri, identity, None if by_id else paths, reads=not accepts_loss)
        )
        plan = f"deletes all entries of bookie {identity} in {where}; {replicas}"
        confirm_format(plan, identity, not replicas.ok)

    directories = erase_directories(_directories(loaded), check_replicas)
    if delete_cookie:
        run_on_store(loaded.metadata_uri, lambda store: forget_cookie(store, identity))
    else:
        confirm.note(f"the cookie of {identity} is kept: start the bookie with --accept-empty")
    return {"bookie_id": identity, "emptied": directories, "cookie_deleted": delete_cookie}


def require_data_here(loaded: "BookieSettings", identity: BookieId) -> None:
    """Raise RefusedError if a change could miss the bookie's data, because of the working directory."""
    from bkctl.config.relative import HOME_VARIABLE, find_unused

    if (unused := find_unused(loaded, identity, own_only=True)) is None:
        return
    stored = run(_read_cookie(loaded.metadata_uri, identity))
    if unused.may_be_elsewhere(known=stored is not None):
        otherwise = "" if unused.home else f"; if its disks were replaced, set {HOME_VARIABLE}=. to confirm"
        if unused.other_id:
            otherwise = f"; if you mean {unused.other_id}, use its configuration"
        raise RefusedError(f"bookie {identity} is unchanged: {unused}{otherwise}")


async def _read_cookie(uri: str, bookie_id: BookieId) -> object | None:
    async with metadata_store(uri) as store:
        return await store.cookies.read_bytes(bookie_id)


class _StateColumn(Column):
    """Shows `maint` in tables, as `top` does. Filters and the other formats use the registration's state."""

    def cell(self, row: Row) -> str:
        return "maint" if row.get("maintenance") else super().cell(row)


_LIST_COLUMNS = [
    Column("bookie_id"),
    _StateColumn("state", words=("rw", "ro", "lost", "maint")),
    Column("address"),
    Column("properties", wide=True),
    Column("cookie", wide=True),
    Column("maintenance", wide=True),
]


@app.command("list")
@Traits(watch=True, columns=lambda: _LIST_COLUMNS)
def list_bookies(
    writable: Annotated[bool, typer.Option("--rw", help="Show only writable bookies.")] = False,
    readonly: Annotated[bool, typer.Option("--ro", help="Show only read-only bookies.")] = False,
    lost: Annotated[
        bool, typer.Option("--lost", help="Only bookies with a cookie that are not registered.")
    ] = False,
) -> None:
    """List the bookies: registered ones, and lost ones that still have a cookie.

    `bkctl bookie list`
    `bkctl bookie list --lost -o name`

    The states come from the metadata store. A bookie that dies keeps its state until its session expires, 10
    s by default; `bkctl health` contacts the bookies themselves.

    The table shows `maint` for a bookie in maintenance. Filters and the other formats keep its state, and
    have the field `maintenance`.
    """
    wanted = {state for state, flag in (("rw", writable), ("ro", readonly), ("lost", lost)) if flag}
    rows = run(bookie_rows(metadata_uri(), wanted or {"rw", "ro", "lost"}))
    emit("BookieList", rows, _LIST_COLUMNS, empty="no such bookies" if wanted else "no bookies")


@app.command("show")
@Traits(one_row=True)
def show(bookie_id: Annotated[str, typer.Argument(metavar="BOOKIE", help="Bookie id.")]) -> None:
    """Show one bookie: `bkctl bookie show b1:3181 -o json`.

    State, endpoints and cookie come from the metadata store, and disk space from the bookie. A bookie of
    bkctl also reports its mode, its directories, what uses each disk, and its settings with the place where
    each was set.
    """
    from bkctl.cli.commands.bookie.description import DETAIL_COLUMNS, describe_bookie, with_details

    row = run(_show(metadata_uri(), bookie_id))
    columns = [
        Column("bookie_id"),
        _StateColumn("state"),
        Column("address"),
        Column("free_bytes", text=format_bytes),
        Column("total_bytes", text=format_bytes),
        Column("version"),
        Column("uptime_s"),
        Column("admin", wide=True, text=lambda admin: str(admin.get("error") or admin.get("reasons") or "-")),
        Column("endpoints", wide=True, text=lambda endpoints: ",".join(e["protocol"] for e in endpoints)),
        Column("properties", wide=True),
        Column("cookie", wide=True),
        Column("error", wide=True),
        Column("maintenance", wide=True),
        *DETAIL_COLUMNS,
    ]
    emit_descriptions("Bookie", [with_details(row)], columns, describe_bookie)
    if row["state"] == "lost" and row["maintenance"]:
        confirm.note(f"{bookie_id} is down for maintenance; see '{Command('bookie maintenance list')}'")
    elif row["state"] == "lost":
        confirm.note(
            f"{bookie_id} is not registered: it does not run, or lost its session; its log says why. Start "
            "it (with --accept-empty if it has lost a disk), or if it is permanently lost: "
            f"{Command('bookie decommission', bookie_id)}"
        )
    elif row.get("error"):
        confirm.note(describe_unresponsive({bookie_id: strip_bookie_prefix(row["error"], bookie_id)}))


def _directories(settings: "BookieSettings") -> list[str]:
    return [*settings.journal_directories, *settings.ledger_directories, *settings.index_directories]


def _require_cluster_of_context() -> None:
    """Keep a new bookie, which has no cookie to compare, from joining another cluster than its context's."""
    target = global_options().target
    if target is not None and target.pin.context and target.pin.instance_id:
        from bkctl.cli.cluster_probe import verify_target

        try:
            verify_target()
        except RefusedError as error:
            raise BookieStartError(str(error), BookieExitCode.METADATA) from error


def _take_pid_file(path: Path) -> None:
    """Write the pid file. Raises ConflictError if it names a running process."""
    import psutil

    try:
        pid = int(path.read_text().strip() or "0")
        if pid != os.getpid() and pid > 0 and psutil.pid_exists(pid):
            raise ConflictError(
                f"process {pid} from {path} is running; stop it,"
                " or remove the file if that process is not a bookie"
            )
    except FileNotFoundError:
        pass
    except ValueError as error:
        raise ConflictError(f"{path} is not a pid file; choose another or remove it") from error
    path.write_text(f"{os.getpid()}\n")


async def _check_unknown(uri: str, bookie_id: BookieId) -> None:
    """Raise ConflictError if the cluster already knows the bookie."""
    async with metadata_store(uri) as store:
        if await _state(store, bookie_id) != "lost":
            raise ConflictError(f"bookie {bookie_id} is registered and running")
        if await store.cookies.read(bookie_id) is not None:
            raise ConflictError(f"bookie {bookie_id} has a cookie: it is not new, or its id was used before")
        await store.shards.require_current(f"cannot determine whether bookie {bookie_id} is new")


async def check_stopped(uri: str, bookie_id: BookieId, session_timeout_ms: int = 0) -> None:
    """Raise RefusedError if the bookie is running, or if its cookie could not be changed afterwards.

    With `session_timeout_ms`, wait for the registration of an unresponsive bookie to expire.
    """
    from bkctl.operations.bookies.session_expiry import is_running

    global_options().changes_metadata = True
    async with metadata_store(uri) as store:
        if await is_running(store, bookie_id, session_timeout_ms, show_notice):
            raise RefusedError(f"bookie {bookie_id} is registered and running; stop it first")
        await store.shards.require_current(f"the directories of bookie {bookie_id} are left unchanged")


async def _state(store: "MetadataStore", bookie_id: BookieId) -> str:
    return (await store.registration.sets()).state_of(bookie_id)


async def bookie_rows(uri: str, wanted: set[str]) -> list[Row]:
    """Return rows for the bookies whose state is in `wanted`: rw, ro or lost."""
    async with metadata_store(uri) as store:
        found = {each.bookie_id: each for each in await listing.list_bookies(store) if each.state in wanted}
    return [
        _row(found[each]) | {"cookie": found[each].has_cookie, "maintenance": found[each].in_maintenance}
        for each in sort_for_output(found)
    ]


def _row(bookie: listing.BookieInfo) -> dict[str, Any]:
    row: dict[str, Any] = {"bookie_id": bookie.bookie_id, "state": bookie.state}
    if bookie.state != "lost":
        endpoints = [
            {
                "id": e.id,
                "protocol": e.protocol,
                "host": e.host,
                "port": e.port,
                "auth": list(e.auth),
                "extensions": list(e.extensions),
            }
            for e in bookie.endpoints
        ]
        row |= {"address": bookie.address, "endpoints": endpoints, "properties": bookie.properties}
    return row | ({"error": bookie.error} if bookie.error else {})


async def _show(uri: str, text: str) -> Row:
    from bkctl.cli.commands.bookie.admin import describe_running_bookie
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.formats import bookie_id as bookie_id_format
    from bkctl.runtime.tasks import together

    bookie_id = bookie_id_format.parse(text)
    async with await BookKeeper.connect(uri) as client:
        store = client.metadata
        cookie, found = await together(store.cookies.read(bookie_id), listing.list_bookies(store, bookie_id))
        if not found:
            raise NotFoundError(f"no bookie {bookie_id}; see '{Command('bookie list')}'")
        row = _row(found[0])

        async def add_space() -> None:
            try:
                row["total_bytes"], row["free_bytes"] = await client.pool.channel(bookie_id).bookie_info()
            except BkctlError as error:
                row["error"] = str(error)

        if row["state"] != "lost":
            _, described = await together(add_space(), describe_running_bookie(store, bookie_id))
            row |= described
        if cookie is not None:
            value = cookie.value
            row["cookie"] = {
                "journal_directories": value.journal_dirs,
                "ledger_directories": value.ledger_dirs,
                "index_directories": value.index_dirs,
                "instance_id": value.instance_id,
            }
        return row | {"maintenance": found[0].in_maintenance}
