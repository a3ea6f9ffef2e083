"""Reports the options that have no effect, and rejects those among them that appear to select something."""

from dataclasses import dataclass, field
from typing import NoReturn

import click

from bkctl.cli import confirm
from bkctl.cli.options import global_options, is_given

NAMES_CLUSTER = ("--metadata-uri", "--context")

# If one of these were ignored, the command would print or change something other than it appears to.
_SELECTING = ("--filter", "--limit", "--all", "-n", "--wait", "--mute", "--unmute", "COMMAND")

_KEY = "bkctl.warnings"  # in `click.Context.meta`, which all contexts of a command line share


@dataclass(slots=True)
class _Warnings:
    """The warnings of one command line."""

    topics: set[str] = field(default_factory=set)
    is_change: bool = False


def _warnings() -> _Warnings:
    context = click.get_current_context(silent=True)
    return _Warnings() if context is None else context.meta.setdefault(_KEY, _Warnings())


def _is_new(topic: str) -> bool:
    topics = _warnings().topics
    is_new = topic not in topics
    topics.add(topic)
    return is_new


def name_of(parameter: click.Parameter) -> str:
    """Return the long spelling of an option, or the placeholder of an argument, such as BOOKIE."""
    if isinstance(parameter, click.Option):
        return max(parameter.opts, key=len)
    return parameter.human_readable_name.strip("[].").partition("[")[0]


def given_options() -> frozenset[str]:
    """Return the names of the options and arguments that the user has given to the running command."""
    context = click.get_current_context()
    return global_options().given.union(
        name_of(parameter)
        for parameter in context.command.params
        if parameter.expose_value and is_given(context, str(parameter.name))
    )


def warn_ignored(option: str, reason: str) -> None:
    """Warn once that `option` has no effect, if the user has given it.

    `option` is the long spelling, and `reason` continues the sentence, as in "without --raw".

    Raises:
        click.UsageError: The option appears to select something.
    """
    if option in _SELECTING or (option == "--query" and query_selects_items()):
        reject_ignored(option, reason)
    if option in given_options() and _is_new(option):
        confirm.note(f"warning: {option} has no effect {reason}")


def reject_ignored(option: str, reason: str) -> None:
    """Raise click.UsageError if the user has given `option`. The arguments are those of `warn_ignored`."""
    if option in given_options():
        reject_input(f"{option} has no effect {reason}; leave it out")


def reject_empty(name: str) -> NoReturn:
    """Raise click.UsageError for an empty option, argument or variable."""
    reject_input(f"{name} is empty; give it a value, or leave it out")


def reject_input(reason: str) -> NoReturn:
    """Raise click.UsageError before the running command has acted."""
    message = f"nothing was changed, because {reason}" if is_change() else reason
    raise click.UsageError(message, click.get_current_context())


def query_selects_items(*, by_index: bool = True) -> bool:
    """Return whether --query filters or slices a list, or with `by_index`, picks an element of one."""
    if (query := global_options().query) is None:
        return False
    from bkctl.cli.query import selects_items

    return selects_items(query, by_index=by_index)


def begin_change() -> None:
    """Record that the running command makes or previews a change."""
    _warnings().is_change = True


def is_change() -> bool:
    """Return whether the running command makes or previews a change."""
    return _warnings().is_change
