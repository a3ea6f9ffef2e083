"""Declares what a command does, which determines its common options, its help and the suggestions for it."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

import click

if TYPE_CHECKING:
    from bkctl.cli.rows.columns import Column

Function = TypeVar("Function", bound=Callable[..., Any])


@dataclass(frozen=True, slots=True, kw_only=True)
class Traits:
    """Decorates the function of a command. A command without it reads a cluster and prints rows.

    The traits of a `shell` command do not affect its options, because it imitates Apache BookKeeper.

    Attributes:
        changes: It may change a cluster or files.
        changes_if: Returns whether the arguments request a change, if the command can also just read.
        prompts: It may ask for a confirmation.
        busy: A later step is `busy`, so that the first one must already select that event loop.
        dry_run: The help of a changing command's --dry-run. None is for servers and load generators, which
            have no single change to describe.
        read_only: Whether --read-only has an effect. By default, it has one if the command `changes`.
        recorded: Its change is added to the history of events. This is False for checks, which write only
            scratch ledgers, for the creation of a cluster, whose nodes must be those of Apache BookKeeper,
            and for its deletion, which must not create nodes again.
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
    """

    changes: bool = False
    changes_if: Callable[[Mapping[str, Any]], object] = lambda _arguments: True
    prompts: bool = False
    busy: bool = False
    dry_run: str | None = "Describe the change without making it."
    read_only: bool | None = None
    recorded: bool = True
    cluster: bool = True
    proxy: bool = False
    timeout: bool | None = None
    rows: bool = True
    one_row: bool = False
    endless: bool = False
    watch: bool = False
    columns: "Callable[[], Sequence[Column]]" = tuple
    plan_columns: "Callable[[], Sequence[Column]] | None" = None

    def __call__(self, function: Function) -> Function:
        vars(function)["traits"] = self
        return function

    @property
    def is_operation(self) -> bool:
        """Whether the command makes a change and then ends, unlike a server or a load generator."""
        return self.changes and self.dry_run is not None

    def applies(self, option: str) -> bool:
        """Return whether the global option with the long spelling `option` has an effect on the command."""
        match option:
            case "--context" | "--metadata-uri" | "--conf" | "--read-migrated":
                return self.cluster
            case "--proxy-url":
                return self.cluster or self.proxy
            case "--timeout":
                return self.cluster if self.timeout is None else self.timeout
            case "--yes" | "--no-input":
                return self.prompts
            case "--read-only":
                return self.changes if self.read_only is None else self.read_only
            case "--output" | "--columns" | "--color":
                return self.rows
            case "--sort" | "--filter" | "--limit":
                return self.rows and not self.one_row
        return True


def traits_of(command: click.Command) -> Traits:
    """Return the declared traits of a command, or the defaults."""
    return getattr(command.callback, "traits", Traits())


def assert_declared(option: str) -> None:
    """Assert that the traits of the running command admit a global option that it is about to use."""
    context = click.get_current_context()
    assert traits_of(context.command).applies(option), f"the Traits of {context.command_path} omit {option}"
