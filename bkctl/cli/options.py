"""The global options, which every command accepts before and after its name.

`bkctl -o json ledger list` and `bkctl ledger list -o json` are equivalent. The options are added to each
command and group, and they all write to the single GlobalOptions of the invocation.
"""

import copy
import dataclasses
import enum
import os
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from typer.core import TyperOption

from bkctl.cli import quantities
from bkctl.errors import BadInputError, BkctlError
from bkctl.runtime.advice import PROXY_FROM_VARIABLE, Addressee

if TYPE_CHECKING:
    from bkctl.config.contexts import Context, Selection

_SHARED = "Global options"
_ROWS = "Output"
INHERITED = "--inherited"  # ends the options that a shell or a parent process passes to every command
COMMON_PANELS = (_ROWS, _SHARED)  # of `help options`, in their order
READ_ONLY_VARIABLE = "BKCTL_READ_ONLY"  # a read-only shell sets it to 1 for its external commands


class Output(enum.StrEnum):
    """The output formats of `-o`."""

    TABLE = "table"
    WIDE = "wide"
    JSON = "json"
    JSONL = "jsonl"
    YAML = "yaml"
    CSV = "csv"
    NAME = "name"


@dataclasses.dataclass(slots=True)
class GlobalOptions:
    """The global options of one invocation. If `output` is None, the command chooses the format."""

    arguments: tuple[str, ...] = ()  # the whole command line; in the REPL it differs from sys.argv
    given: frozenset[str] = frozenset()  # the long spellings of the options that are not inherited
    context: str | None = None
    metadata_uri: str | None = None
    bookie_conf: Path | None = None
    proxy_url: str | None = dataclasses.field(default=None, repr=False)
    output: Output | None = None
    columns: tuple[str, ...] = ()
    sort: str | None = None
    filters: tuple[str, ...] = ()
    limit: int | None = None
    no_headers: bool = False
    query: str | None = None
    watch: bool = False
    refresh_s: float = 2.0
    timeout_s: float | None = None
    dry_run: bool = False
    yes: bool = False
    no_input: bool = False
    read_only: bool = False
    read_migrated: bool = False
    changes_metadata: bool = False  # set by the command, not by an option
    quiet: bool = False
    verbose: int = 0
    color: str = "auto"
    client_conf: str = ""  # overrides the context's file; only for `bkctl shell`
    java_exit: bool = False  # only for `bkctl shell`
    java_failure: int = 255  # the exit code of a failure with `java_exit`
    inherited: "Selection | None" = None  # the cluster of the shell that runs this command
    resolved: "dict[object, Context]" = dataclasses.field(default_factory=dict)  # see `resolve_context`
    selected: "Context | None" = None  # the cluster that advice addresses
    own_conf: Path | None = None  # the file of the local bookie that the command works on
    target: "Context | None" = None  # the cluster that prompts name; it may be a namespace of streams
    changes_cluster: bool = False  # the command has declared a change of `target`
    has_named_cluster: bool = False  # a prompt has shown `target`
    reached: str = ""  # the instance id that a session has found at `target`
    repeat_check: Callable[[], None] | None = None  # checks that id again; see `cli.cluster_check`

    @property
    def machine_readable_errors(self) -> bool:
        return self.output in (Output.JSON, Output.JSONL)


def global_options() -> GlobalOptions:
    """Return the global options of the running command."""
    options = click.get_current_context().find_root().obj
    assert isinstance(options, GlobalOptions), options
    return options


def is_given(context: click.Context, name: str) -> bool:
    """Return whether the command line has a value for this parameter.

    The value is checked too, because click 8.2 reports an omitted list of arguments as given.
    """
    source = context.get_parameter_source(name)
    return source is click.core.ParameterSource.COMMANDLINE and context.params.get(name) not in (None, (), [])


def command_line() -> str:
    """Return the current command line, which labels its undo records."""
    import shlex

    words = (word for word in global_options().arguments if word != INHERITED)
    return shlex.join(["bkctl", *(hide_login(word) if "socks5" in word.lower() else word for word in words)])


def hide_login(proxy_url: str) -> str:
    """Replace the user and the password in a URL, even in a malformed one."""
    return re.sub(r"(?s)^([\w=-]*://)?.*@", r"\1(hidden)@", proxy_url)


def addressee_of(options: GlobalOptions) -> Addressee:
    """Return the options with which advice selects the command's cluster, however the user has selected it.

    A default is named too, because it can be another one wherever and whenever the advice is pasted.
    """
    from bkctl.config.contexts import PROXY_VARIABLE, select_context, selection_of_parent
    from bkctl.runtime.redaction import redact

    name, uri, conf, context = options.context, options.metadata_uri, options.bookie_conf, options.selected
    if context is None and not (name or uri or conf):  # as after a usage error
        with suppress(BkctlError, OSError):
            context = select_context(None, None, None, options.inherited or selection_of_parent())
    file = str(conf) if conf and not (name or uri) else ""
    name, proxy = None if uri else name, hide_login(options.proxy_url or "")
    if context is not None:
        name, uri, file = context.name, context.metadata_uri, context.bookie_conf
        is_variable = context.proxy_url == os.environ.get(PROXY_VARIABLE)
        if not proxy and (is_variable or not name):  # a context provides its own proxy
            has_login = "@" in context.proxy_url
            proxy = PROXY_FROM_VARIABLE if is_variable and has_login else hide_login(context.proxy_url)
    by_uri = ("-C", name) if name else ("-u", redact(uri)) if uri else ()
    return Addressee(
        cluster=("-c", file) if file and not name else by_uri,
        by_uri=by_uri,
        proxy=("--proxy-url", proxy) if proxy else (),
        bookie=("-c", str(options.own_conf)) if options.own_conf else (),
    )


def check_proxy_url(url: str, origin: str) -> None:
    """Raise BadInputError unless `url` names a proxy, or explicitly none."""
    from bkctl.config.contexts import NO_PROXY
    from bkctl.runtime.socks import SocksProxy

    if "://(hidden)@" in url:
        raise BadInputError(f"{origin}: replace (hidden) with USER:PASSWORD, which advice never contains")
    if url != NO_PROXY:
        SocksProxy.parse(url, origin)


def is_dry_run() -> bool:
    return global_options().dry_run


def with_global_options(call: Callable[[], None]) -> Callable[[], None]:
    """Return `call` in a form that can use `global_options` on another thread."""
    context = click.get_current_context()

    def run() -> None:
        with context.scope(cleanup=False):
            call()

    return run


def _store(ctx: click.Context, param: click.Parameter, value: Any) -> None:
    """Store an option's value. The last occurrence wins, except that --filter accumulates."""
    if value is None or value is False or value == 0 or value == ():
        return
    options = ctx.find_root().obj
    options.given = options.given.union(param.opts[-1:])  # it has no spelling if the command has taken that
    if param.name == "output":
        value = Output(value)
    elif param.name == "columns":
        value = tuple(name.strip() for name in value.split(",") if name.strip())
    elif param.name == "bookie_conf":
        value = Path(value)
    elif param.name == "proxy_url":
        check_proxy_url(value, "--proxy-url")
    elif param.name == "filters":
        value = options.filters + tuple(value)
    elif param.name == "read_migrated":
        options.read_only = True  # out-of-date metadata must not be the basis of a change to a bookie
    setattr(options, str(param.name), value)


def _option(*declarations: str, panel: str = _SHARED, **settings: Any) -> TyperOption:
    # Eager options are parsed first, so that an error in an argument is reported in the requested format.
    return TyperOption(
        param_decls=list(declarations),
        callback=_store,
        expose_value=False,
        is_eager=True,
        rich_help_panel=panel,
        **settings,
    )


SHARED_OPTIONS: tuple[TyperOption, ...] = (
    _option(
        "-o",
        "--output",
        panel=_ROWS,
        type=click.Choice([str(form) for form in Output]),
        metavar="FORMAT",
        help="Output format: table, wide, json, jsonl, yaml, csv, or name (only the ids).",
    ),
    _option("--columns", panel=_ROWS, metavar="A,B,…", help="Show only these columns, in this order."),
    _option(
        "--sort",
        panel=_ROWS,
        metavar="COLUMN",
        help="Sort by these columns, separated by commas; -COLUMN: descending. Missing values come last.",
    ),
    _option(
        "--filter",
        "filters",
        panel=_ROWS,
        multiple=True,
        metavar="EXPR",
        help="Show only rows with COLUMN=value; also !=, <, >, <=, >= and ~ (contains). Values have units, "
        "as in size>1.5G, used>80% or age>30d. Repeatable: all must hold.",
    ),
    _option(
        "--limit",
        panel=_ROWS,
        type=quantities.WholeNumber(1),
        metavar="N",
        help="Show at most this many rows.",
    ),
    _option("-C", "--context", metavar="NAME", help="The named cluster to use. Default: BKCTL_CONTEXT."),
    _option(
        "-u",
        "--metadata-uri",
        metavar="URI",
        help="The cluster's metadata store: sqlite:///abs/path.db or zk://h1:2181;h2:2181/ledgers. "
        "Default: BKCTL_METADATA_URI.",
    ),
    _option(
        "-c",
        "--conf",
        "bookie_conf",
        metavar="FILE",
        help="Use the cluster and the credentials of this bk_server.conf.",
    ),
    _option(
        "--proxy-url",
        metavar="URL",
        help="Connect through this proxy: socks5://HOST:PORT, or none. Default: that of the context, or "
        "BKCTL_PROXY_URL.",
    ),
    _option(
        "--timeout",
        "timeout_s",
        type=quantities.duration(1e-9),
        metavar="DURATION",
        help="Fail with exit code 124 after this time, such as 30s or 10m.",
    ),
    _option("-y", "--yes", is_flag=True, help="Confirm risky changes without a prompt."),
    _option("--no-input", is_flag=True, help="Never prompt; fail with exit code 4 instead."),
    _option("--read-only", is_flag=True, help="Reject any operation that changes the cluster."),
    _option(
        "--read-migrated",
        is_flag=True,
        help="Read the old metadata store after Pulsar has migrated to another. Forbids all changes.",
    ),
    _option("-q", "--quiet", is_flag=True, help="Suppress notes and progress on stderr."),
    _option("-v", "--verbose", count=True, type=click.INT, metavar="", help="Log to stderr; -vv logs more."),
    _option(
        "--color",
        metavar="auto|always|never",
        type=click.Choice(["auto", "always", "never"]),
        help="When to colour tables. Default: auto (on a terminal, unless NO_COLOR is set).",
    ),
)

# Only the commands to which these options apply accept them; see `bkctl.cli.conventions`.
NO_HEADERS = _option("--no-headers", panel=_ROWS, is_flag=True, help="Omit the header of a table or of CSV.")
QUERY = _option(
    "--query",
    panel=_ROWS,
    metavar="JMESPATH",
    help="Print the result of this expression on the JSON output, such as 'items[].state'.",
)
WATCH = (
    _option("-w", "--watch", panel=_ROWS, is_flag=True, help="Repeat the command until Ctrl-C."),
    _option(
        "--refresh",
        "refresh_s",
        panel=_ROWS,
        type=quantities.duration(0.5, 3600),
        metavar="DURATION",
        help="With --watch: the time between two runs. Default: 2s.",
    ),
)


def _forget_given(ctx: click.Context, _param: click.Parameter, value: bool) -> None:
    if value:
        ctx.obj.given = frozenset()


# Click processes eager options in the order of the command line, so this affects only those before it.
END_OF_INHERITED = TyperOption(
    param_decls=[INHERITED],
    is_flag=True,
    hidden=True,
    is_eager=True,
    expose_value=False,
    callback=_forget_given,
)


def dry_run_option(help_text: str | None) -> TyperOption:
    return _option("--dry-run", panel="Options", is_flag=True, help=help_text)


def add_shared_options(
    command: click.Command, applies: Callable[[str], bool] = lambda _option: True, omit: tuple[str, ...] = ()
) -> click.Command:
    """Add the global options to `command` and to all its subcommands, except the spellings in `omit`.

    A command keeps any spelling that it defines itself, as the `shell` commands do. All options are accepted,
    but man pages, completions and hints offer only those for whose long spelling `applies` is true. A group
    hides them all, so that its commands stand out.
    """
    own = {spelling for parameter in command.params for spelling in parameter.opts}.union(omit)
    is_group = isinstance(command, click.Group)
    command.params.extend(
        _without(option, own, shown=not is_group and applies(option.opts[-1])) for option in SHARED_OPTIONS
    )
    if isinstance(command, click.Group):
        for child in command.commands.values():
            add_shared_options(child, omit=omit)
    return command


def _without(option: TyperOption, taken: set[str], *, shown: bool) -> TyperOption:
    if shown and taken.isdisjoint(option.opts):
        return option
    option = copy.copy(option)
    option.opts = [spelling for spelling in option.opts if spelling not in taken]
    option.hidden = not (shown and option.opts)
    return option
