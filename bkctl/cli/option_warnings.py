"""Warns about options that have no effect, and about input that may not mean what the user intends.

Both are accepted, because released scripts may contain them. Only an empty value ends a change.
"""

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import click

from bkctl.cli import confirm
from bkctl.cli.options import global_options, is_given
from bkctl.errors import BadInputError
from bkctl.runtime.log_format import message_line
from bkctl.runtime.text import one_line

NAMES_CLUSTER = ("--metadata-uri", "--context")

_KEY = "bkctl.warnings"  # in `click.Context.meta`, which all contexts of a command line share


@dataclass(slots=True)
class _Warnings:
    """The warnings of one command line."""

    topics: set[str] = field(default_factory=set)
    is_change: bool = False
    needs_confirmation: bool = False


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
    """
    if option in given_options() and _is_new(option):
        confirm.note(f"warning: {option} has no effect {reason}")


def warn_ambiguous(text: str, *, topic: str = "", asks: bool = True) -> None:
    """Explain what an input really means, once for each `topic`. A change on a terminal then asks first.

    --quiet does not suppress this, because the command may work on other objects than the user expects.
    """
    if _is_new(topic or text):
        sys.stderr.write(message_line(sys.stderr, logging.WARNING, one_line(f"warning: {text}")))
        _warnings().needs_confirmation |= asks
        _confirm_if_needed()


def reject_empty_values() -> None:
    """Raise click.UsageError if the running command, which is about to make a change, has an empty value."""
    if empty := global_options().empty_values:
        message = f"nothing was changed, because {empty[0]} is empty; give it a value, or leave it out"
        raise click.UsageError(message, click.get_current_context())


@contextmanager
def warning_of_empty_values() -> Iterator[None]:
    """Run a command, and then warn about its empty values, unless it has rejected its input itself."""
    options = global_options()
    try:
        yield
    except BadInputError, click.UsageError:
        options.empty_values = ()
        raise
    finally:
        for name in options.empty_values:
            if name not in NAMES_CLUSTER:  # the selection warns of these, and names the cluster that is read
                confirm.note(f"warning: {name} is empty; give it a value, or leave it out")


def begin_change() -> None:
    """Have the user confirm the earlier and later ambiguous inputs. Raises RefusedError."""
    _warnings().is_change = True
    _confirm_if_needed()


def is_change() -> bool:
    """Return whether the running command makes or previews a change."""
    return _warnings().is_change


def _confirm_if_needed() -> None:
    warnings = _warnings()
    if warnings.is_change and warnings.needs_confirmation:
        warnings.needs_confirmation = False
        confirm.confirm_warning()
