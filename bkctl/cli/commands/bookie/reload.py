"""`bkctl bookie config reload`: applies a changed file to running bookies."""

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.confirm import note, preview, require_changes_allowed
from bkctl.cli.context import metadata_uri_to_change
from bkctl.cli.description import emit_sentences
from bkctl.cli.dry_run import predict_failures
from bkctl.cli.event_loop import run
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column, Row
from bkctl.cli.shared.admin_calls import AllBookies, BookieResponses, Bookies, for_each_bookie
from bkctl.cli.shared.bookie_options import ConfFile
from bkctl.cli.traits import Traits
from bkctl.config.reload import APPLIED, NEEDS_RESTART, OVERRIDDEN, ConfigReload, SettingChange
from bkctl.errors import BadInputError, BkctlError

if TYPE_CHECKING:
    from bkctl.operations import BookKeeperAdmin

_STATES = {"applied": APPLIED, "needs_restart": NEEDS_RESTART, "overridden": OVERRIDDEN}
_COLUMNS = [Column("bookie_id"), *map(Column, _STATES), Column("file", wide=True), Column("error")]


@Traits(changes=True, columns=lambda: _COLUMNS, calls_bookies=True)
def reload(
    bookies: Bookies = None,
    conf: ConfFile = None,
    all_bookies: AllBookies = False,
    pid: Annotated[
        int | None,
        typer.Option(
            "--pid",
            metavar="PID",
            min=1,
            help="A bookie or autorecovery process on this machine. Root and its user need no credentials.",
        ),
    ] = None,
) -> None:
    """Apply a changed file to running bookies: `bkctl bookie config reload b1:3181`.

    `bkctl bookie config reload --all --dry-run`

    Each bookie reads the file with which it was started; -c only selects the bookie. It applies the rates,
    intervals, disk thresholds and the log level, and lists the changed keys that need a restart. An invalid
    file changes nothing. The bookie's command line and environment still override the file.
    """

    async def call(admin: "BookKeeperAdmin", bookie_id: str) -> dict[str, Any]:
        method = admin.plan_config_reload if is_dry_run() else admin.reload_config
        return _fields(await method(bookie_id))

    def name_of(row: Row) -> str:
        return f"process {pid}" if pid else f"bookie {row['bookie_id']}"

    if pid is None:
        found = for_each_bookie(
            metadata_uri_to_change(stored=False), bookies, conf, call, everyone=all_bookies
        )
    elif bookies or conf or all_bookies or global_options().context:
        raise BadInputError("--pid selects the process; omit BOOKIE, -c, --all and --context")
    else:
        found = _reload_process(pid)
    loaded = [row for row in found.rows if "error" not in row]
    for row in loaded:
        for warning in row["warnings"]:
            note(f"warning: {name_of(row)}: {warning}")
    errors = [BkctlError(f"{name_of(row)}: {row['error']}") for row in found.rows if "error" in row]
    predict_failures(errors, len(found.rows))
    preview(
        f"reloads the configuration of {', '.join(map(name_of, found.rows))}",
        (f"{name_of(row)}: {line}" for row in loaded for line in _lines(row)),
    )
    emit_sentences(
        "ConfigReloadList",
        found.rows,
        _COLUMNS,
        lambda row: f"{name_of(row)}: reloaded {row['file']}: {'; '.join(_lines(row))}",
    )
    found.finish()


def _reload_process(pid: int) -> BookieResponses:
    from bkctl.admin.reload_socket import request_reload

    require_changes_allowed()
    return BookieResponses([{"bookie_id": None} | _fields(run(request_reload(pid, dry_run=is_dry_run())))])


def _fields(result: ConfigReload) -> dict[str, Any]:
    keys = {name: [c.key for c in result.changes if c.state == state] for name, state in _STATES.items()}
    return keys | asdict(result)


def _lines(row: Row) -> list[str]:
    return [str(SettingChange(**each)) for each in row["changes"]] or ["no setting has changed"]
