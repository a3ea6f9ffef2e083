"""Declares what a command does, which determines its common options, its help and the suggestions for it."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import click

from bkctl.runtime.advice import Advice

if TYPE_CHECKING:
    from bkctl.cli.rows.columns import Column


_ROW_OPTIONS = ("--sort", "--filter", "--limit")
OUTPUT_OPTIONS = ("--output", "--columns", *_ROW_OPTIONS, "--no-headers", "--query", "--color")
SELECTION_OPTIONS = ("--context", "--metadata-uri", "--proxy-url", "--read-migrated")
CLUSTER_OPTIONS = (*SELECTION_OPTIONS, "--conf")


class Ignored:
    """Options that have no effect `beside` any of certain options, or `without` one.

    If the rule names neither, they never have one, and are accepted only for compatibility. Options are named
    by their long spelling, and arguments by their placeholder.
    """

    def __init__(self, *options: str, beside: str | tuple[str, ...] = (), without: str = "") -> None:
        self.options = options
        self.beside = (beside,) if isinstance(beside, str) else beside
        self.without = without
        self.names = {*options, *self.beside, without} - {""}

    def reason(self, command: str, given: Collection[str]) -> str | None:
        """Return why the options have no effect in combination with those `given`, or None."""
        if self.beside:
            return next((f"with {name}" for name in self.beside if name in given), None)
        if self.without:
            return None if self.without in given else f"without {self.without}"
        return f"on '{command}'"


@dataclass(frozen=True, slots=True, kw_only=True)
class Traits:
    """Decorates the function of a command. A command without it reads a cluster and prints rows.

    The traits of a `shell` command do not affect its options, because it imitates Apache BookKeeper.

    Attributes:
        changes: It may change a cluster or files.
        changes_if: Returns whether the arguments request a change, if the command can also just read.
        prompts: It may ask for a confirmation.
        busy: A later step is `busy`, so that the first one must already select that event loop.
        own_loop: It runs an event loop of its own, so that the admin shell starts a process for it.
        interactive: It needs a terminal of its own, so that `top` cannot run it.
        checks_health: It checks the cluster's health, after which the admin shell discards its cached result.
        calls_bookies: It calls several bookies, and reports their failures in its output instead of raising
            an error. Its BOOKIE, if any, takes precedence over --all.
        probe: It checks one bookie for a caller with a deadline, so that no diagnosis may follow a failure.
        dry_run: The help of a changing command's --dry-run. None is for servers and load generators, which
            have no single change to describe.
        read_only: Whether --read-only has an effect. By default, it has one if the command `changes`.
        recorded: Its change is added to the history of events. This is False for checks, which write only
            scratch ledgers, for the creation of a cluster, whose nodes must be those of Apache BookKeeper,
            and for its deletion, which must not create nodes again.
        writes_data: It only adds ledgers or entries. Scripts do that all the time, so it does not report
            which cluster it has changed.
        cluster: It uses -C, -u and -c.
        proxy: It uses --proxy-url, although it selects no `cluster`.
        timeout: Whether --timeout has an effect. By default, it has one if the command uses a `cluster`.
        rows: It prints rows, and takes the output options.
        one_row: It prints a single row, so that its help omits the options that select and order rows.
        endless: It prints rows until it is stopped, so that there is no complete document for --query.
        watch: --watch repeats it.
        columns: Returns its columns, which the shell completes for --columns, --sort and --filter. A changing
            command must declare them, because these options are checked before the change.
        plan_columns: Returns the columns of its dry run, if they differ.
        ignores: The options that have no effect in some combination; `option_warnings.warn_ignored` warns
            about them or rejects them. If that depends on a value or on the cluster, the command calls it
            itself. The rules for options that several commands share are in `ignored_options`.
        also_uses: The global options that have an effect, although the other traits exclude them.
        mistaken_as: The unknown commands for which it is suggested, such as those of similar tools. One
            below another noun is found only if `app._SEARCHED_NOUNS` names this command's noun.
        advice: What to tell a user who gives it an unknown option, or gives a group an unknown command.
    """

    changes: bool = False
    changes_if: Callable[[Mapping[str, Any]], object] = lambda _arguments: True
    prompts: bool = False
    busy: bool = False
    own_loop: bool = False
    interactive: bool = False
    checks_health: bool = False
    calls_bookies: bool = False
    probe: bool = False
    dry_run: str | None = "Describe the change without making it."
    read_only: bool | None = None
    recorded: bool = True
    writes_data: bool = False
    cluster: bool = True
    proxy: bool = False
    timeout: bool | None = None
    rows: bool = True
    one_row: bool = False
    endless: bool = False
    watch: bool = False
    columns: "Callable[[], Sequence[Column]]" = tuple
    plan_columns: "Callable[[], Sequence[Column]] | None" = None
    ignores: Sequence[Ignored] = ()
    also_uses: tuple[str, ...] = ()
    mistaken_as: tuple[str, ...] = ()
    advice: Mapping[str, str | Advice] = field(default_factory=dict)

    def __call__[Function: Callable[..., Any]](self, function: Function) -> Function:
        vars(function)["traits"] = self
        return function

    @property
    def is_operation(self) -> bool:
        """Whether the command makes a change and then ends, unlike a server or a load generator."""
        return self.changes and self.dry_run is not None

    def applies(self, option: str) -> bool:
        """Return whether the global option with the long spelling `option` has an effect on the command."""
        match option:
            case "--proxy-url":
                return self.cluster or self.proxy
            case _ if option in CLUSTER_OPTIONS:
                return self.cluster
            case "--timeout":
                return self.cluster if self.timeout is None else self.timeout
            case "--yes" | "--no-input":
                return self.prompts
            case "--read-only":
                return self.changes if self.read_only is None else self.read_only
            case "--output" | "--columns" | "--color":
                return self.rows
            case _ if option in _ROW_OPTIONS:
                return self.rows and not self.one_row
        return True


def traits_of(command: click.Command) -> Traits:
    """Return the declared traits of a command or group, or the defaults."""
    return getattr(command.callback or command, "traits", Traits())


def assert_declared(option: str) -> None:
    """Assert that the traits of the running command admit a global option that it is about to use."""
    context = click.get_current_context()
    assert traits_of(context.command).applies(option), f"the Traits of {context.command_path} omit {option}"
