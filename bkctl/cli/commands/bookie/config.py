"""`bkctl bookie config`: the settings of a file and of a running bookie."""

import contextlib
import difflib
from collections.abc import Iterator
from dataclasses import fields
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli.app import CommandGroup
from bkctl.cli.confirm import confirm_change, note, preview, require_changes_allowed
from bkctl.cli.context import metadata_uri, resolve_context
from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options
from bkctl.cli.render import Column, Row, emit
from bkctl.cli.shared.admin_calls import collect_rows
from bkctl.cli.shared.bookie_options import ConfFile
from bkctl.cli.traits import SELECTION_OPTIONS, Ignored, Traits
from bkctl.config import file as config_file
from bkctl.config import upstream_keys
from bkctl.config.bookie import SECRETS, SETTINGS, BookieSettings, load_bookie_settings, settings_as_text
from bkctl.config.fields import AUTO, accepts_auto
from bkctl.config.reload import IDENTITY_KEYS, RELOADABLE
from bkctl.doctor.check import CheckState
from bkctl.errors import BadInputError, BkctlError, NotFoundError
from bkctl.formats import properties
from bkctl.operations.bookies.configuration import replace_configuration
from bkctl.operations.bookies.control import call_bookie
from bkctl.operations.bookies.reload import StatedSetting, decode_settings, state_settings
from bkctl.runtime import text as user_text
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import names_file

if TYPE_CHECKING:
    from bkctl.admin.http.client import HttpAdminClient
    from bkctl.admin.rpc.client import AdminClient

app = CommandGroup("Show, compare, check, change and reload the settings of a bookie.")

_DEFAULT = "default"

Running = Annotated[
    str | None,
    typer.Option("--bookie", metavar="BOOKIE", help="Query this running bookie instead of a file."),
]


class _ValueColumn(Column):
    """Shows `auto` on a terminal, where scripts get the number from which an automatic setting starts."""

    def plain_cell(self, row: Row) -> str:
        flag = "automatic" if self.key == "value" else f"{self.key}_automatic"
        return AUTO if row.get(flag) else super().plain_cell(row)


_COLUMNS = [
    Column("key"),
    _ValueColumn("value"),
    Column("origin"),
    _ValueColumn("default", wide=True),
    Column("effect", wide=True),
]
_DIFF_COLUMNS = [Column("key"), _ValueColumn("value"), _ValueColumn("other"), Column("origin")]
_LINT_COLUMNS = [Column("state"), Column("check"), Column("subject"), Column("detail"), Column("fix")]

Stated = dict[str, StatedSetting]

_UNKNOWN = StatedSetting("", _DEFAULT)
_CHANGE_COLUMNS = [Column("key"), _ValueColumn("before"), _ValueColumn("value")]


@app.command("get")
@Traits(ignores=[Ignored(*SELECTION_OPTIONS, without="--bookie")])
def get(
    keys: Annotated[list[str] | None, typer.Argument(metavar="[KEY]...", help="Default: all.")] = None,
    conf: ConfFile = None,
    bookie: Running = None,
) -> None:
    """Show settings, and where each was set: `bkctl bookie config get gcWaitTime -c bk_server.conf`.

    `bkctl bookie config get --bookie b1:3181 --filter origin!=default`
    `bkctl bookie config get journalSyncData -o wide`

    `-o wide` also says what a setting does. Without a file or a bookie the defaults are shown. With the value
    `auto`, the bookie adapts a setting to its disks or its memory. A pipe or -o then gets the number from
    which the setting starts, if there is one, and JSON has the field `automatic`.
    """
    from bkctl.cli.commands.bookie.setting_descriptions import setting_descriptions

    found = _settings_of(bookie) if bookie is not None else _settings_in(conf)
    unknown = [key for key in keys or () if key not in found]
    if unknown:
        raise NotFoundError(_no_setting(unknown[0]))
    texts, defaults = setting_descriptions(BookieSettings), state_settings(BookieSettings())
    names = {each.metadata["key"]: each.name for each in fields(BookieSettings) if each.metadata}
    emit(
        "SettingList",
        (
            {
                "key": key,
                "value": found[key].value,
                "origin": found[key].origin,
                "default": defaults[key].value if key in defaults else None,
                "effect": texts.get(names.get(key, "")),
                "automatic": found[key].automatic,
                "default_automatic": defaults.get(key, _UNKNOWN).automatic,
            }
            for key in keys or found
        ),
        _COLUMNS,
    )


@app.command("diff")
def diff(
    conf: ConfFile = None,
    bookie: Running = None,
    against: Annotated[
        str,
        typer.Option(
            "--against", metavar="default|FILE|BOOKIE", help="The file or running bookie to compare with."
        ),
    ] = _DEFAULT,
) -> None:
    """Compare settings: `bkctl bookie config diff -c bk_server.conf --against b1:3181`.

    `bkctl bookie config diff -c bk_server.conf`
    `bkctl bookie config diff --bookie b1:3181 --against b2:3181`

    The first example shows what a reload or a restart would change, and the second one what a file sets.
    Exit code 10: there are differences.
    """
    if (conf is None) == (bookie is None):
        raise BadInputError("which settings? give -c FILE, or --bookie BOOKIE")
    here = _settings_of(bookie) if bookie is not None else _settings_in(conf)
    if against == _DEFAULT:
        other = _settings_in(None)
    else:
        other = _settings_in(Path(against)) if names_file(against) else _settings_of(against)
    rows = [
        _difference(key, setting, other[key])
        for key, setting in here.items()
        if key in other and other[key].configured != setting.configured
    ]
    emit("SettingDifferenceList", rows, _DIFF_COLUMNS, empty="no differences")
    if rows:
        raise typer.Exit(ExitCode.UNHEALTHY)


def _difference(key: str, here: StatedSetting, other: StatedSetting) -> Row:
    is_same_number = here.value == other.value  # only `auto` then shows the difference
    return {
        "key": key,
        "value": here.configured if is_same_number else here.value,
        "other": other.configured if is_same_number else other.value,
        "origin": here.origin,
        "automatic": here.automatic,
        "other_automatic": other.automatic,
    }


@app.command("lint")
@Traits(timeout=False)
def lint(conf: ConfFile = None) -> None:
    """Find conflicting, ineffective and risky settings: `bkctl bookie config lint -c bk_server.conf`.

    Only the file is checked; `bkctl doctor` also checks the machine. Exit code 0: no findings; 11: warnings
    only; 10: no bookie starts with this file.
    """
    from bkctl.doctor.configuration_file import check_file

    if conf is None:
        raise BadInputError("which configuration? give -c FILE")
    uri = ""
    with contextlib.suppress(BkctlError, OSError):  # the file usually names the cluster
        uri = resolve_context(global_options()).metadata_uri
    found = check_file(conf, uri)
    emit(
        "SettingProblemList",
        (
            {
                "state": each.state.value,
                "check": each.name,
                "subject": each.subject,
                "detail": each.detail,
                "fix": each.fix,
            }
            for each in found
        ),
        _LINT_COLUMNS,
        empty="",
    )
    states = {each.state for each in found}
    if CheckState.PROBLEM in states:
        raise typer.Exit(ExitCode.UNHEALTHY)
    if CheckState.WARNING in states:
        raise typer.Exit(ExitCode.DEGRADED)
    note(f"checked the settings in {conf}: no problems")


@app.command("set")
@Traits(changes=True, prompts=True, cluster=False, columns=lambda: _CHANGE_COLUMNS)
def set_(
    pairs: Annotated[list[str], typer.Argument(metavar="KEY=VALUE...", help="New values.")],
    conf: ConfFile = None,
) -> None:
    """Change settings in a file: `bkctl bookie config set diskCheckInterval=5000 -c bk_server.conf`.

    Comments and other lines stay as they are. The file is not changed if a bookie could no longer read it.
    KEY=auto turns the key's line into a comment, so that Apache BookKeeper can still read the file. A running
    bookie applies the new values after `bkctl bookie config reload`, or for some keys after a restart.

    It asks for confirmation if a value may lose entries, or would keep a bookie with data from starting.
    """
    if conf is None:
        raise BadInputError("which configuration? give -c FILE")
    require_changes_allowed()
    wanted = dict(_pair(text) for text in pairs)
    said = config_file.read(conf)
    before: Stated = {}
    with contextlib.suppress(BadInputError):  # this command may correct it
        before = _settings_in(conf, warn=False)
    data = conf.read_bytes()
    text = user_text.decode(data)
    for key, value in wanted.items():
        places = [
            where for _, where in said.assignments.get(key, ()) if where.rpartition(":")[0] != str(conf)
        ]
        # The file's own line may override an included one, but the values of a list add up.
        is_single = key in SETTINGS and not isinstance(SETTINGS[key].default, tuple)
        if places and not (is_single and value and said.assignments[key][0][1] not in places):
            raise BadInputError(f"{key} is set in {places[0]}, which {conf} includes; name that file with -c")
        if value.lower() == AUTO and key in SETTINGS and accepts_auto(SETTINGS[key]) and not places:
            text = properties.without_key(text, key)
        else:
            text = properties.with_value(text, key, value)
    try:
        new = user_text.encode_as(text, data)
    except UnicodeEncodeError as error:
        raise BadInputError(f"{conf} is in Latin-1, which has no {error.object[error.start]!r}") from error
    plan = f"sets {', '.join(wanted)} in {conf}" if new != data else f"leaves {conf} as it is"

    def confirm(findings: list[str]) -> None:
        found = [*(_dangers(wanted, before) if new != data else ()), *findings]
        preview("; ".join([plan, *found]))
        if found:
            confirm_change(f"sets {'; '.join(found)}")

    replace_configuration(conf, new, confirm)
    after = _settings_in(conf)
    rows = [_change(key, value, before, after) for key, value in wanted.items()]
    emit("SettingChangeList", rows, _CHANGE_COLUMNS)
    if any(key in RELOADABLE for key in wanted):
        # With -c, the command presents the bookie's certificate, which rarely has the permission.
        selection = ("--pid", "PID") if after["bkctl.rightsFile"].value else ("-c", conf)
        note(f"to apply this to a running bookie, run: {Command('bookie config reload', *selection)}")
    if others := [key for key in wanted if key not in RELOADABLE]:
        note(f"a running bookie applies {', '.join(others)} at its next start")


app.commands_of("bkctl.cli.commands.bookie.reload", "reload")


def _change(key: str, wanted: str, before: Stated, after: Stated) -> Row:
    old, new = before.get(key, _UNKNOWN), after.get(key, StatedSetting(wanted, ""))
    return {
        "key": key,
        "before": old.value,
        "value": new.configured if wanted.lower() == AUTO else new.value,
        "automatic": new.automatic,
        "before_automatic": old.automatic,
    }


def _dangers(wanted: dict[str, str], before: Stated) -> Iterator[str]:
    for key, value in wanted.items():
        old = before.get(key, _UNKNOWN)
        if key in IDENTITY_KEYS and old.origin != _DEFAULT and old.value != value:
            yield f"{key}, which is part of a bookie's identity: one that has data may not start with {value}"


def _pair(text: str) -> tuple[str, str]:
    """Parse KEY=VALUE. Raises BadInputError for a key that has no effect."""
    key, equals, value = text.partition("=")
    key, value = key.strip(), value.strip()
    if not equals or not key:
        raise BadInputError(f"cannot use '{text}'; write KEY=VALUE")
    if key not in settings_as_text(BookieSettings()) and not upstream_keys.is_known(key):
        raise BadInputError(_no_setting(key))
    if key in SECRETS:
        raise BadInputError(
            f"{key}: the command line is visible to other users; write it into the file yourself"
        )
    if key in upstream_keys.WITHOUT_EFFECT:
        note(f"{key} changes nothing here; only an Apache bookie reads it")
    return key, value


def _no_setting(key: str) -> str:
    near = difflib.get_close_matches(key, [*settings_as_text(BookieSettings()), *upstream_keys.KNOWN], n=1)
    return f"no setting '{key}'" + (
        f"; did you mean {near[0]}?" if near else f"; '{Command('bookie config get')}' lists all"
    )


def _settings_in(conf: Path | None, *, warn: bool = True) -> Stated:
    """Return the settings of a file, with defaults for the rest. Raises BadInputError."""
    settings = load_bookie_settings(conf, {})
    for warning in settings.warnings if warn else ():
        note(f"warning: {warning}")
    return state_settings(settings)


def _settings_of(bookie: str) -> Stated:
    """Return the settings of a running bookie.

    An Apache bookie reports only what its file sets. Raises NotFoundError if the bookie has no admin service
    or HTTP API.
    """

    async def ask(admin: "AdminClient") -> dict[str, Any]:
        return decode_settings(await admin.describe())

    async def ask_java(java: "HttpAdminClient") -> dict[str, Any]:
        return {key: StatedSetting(value, "configuration") for key, value in (await java.settings()).items()}

    call = partial(call_bookie, call_grpc=ask, call_http=ask_java)
    (row,) = run(collect_rows(metadata_uri(), [bookie], None, call, everyone=False)).rows
    return {key: said for key, said in row.items() if key != "bookie_id"}
