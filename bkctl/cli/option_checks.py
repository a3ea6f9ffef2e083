"""Checks the options of a command before it runs, so that no usage error follows a change."""

import os
import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Any

import click

from bkctl.cli.option_warnings import (
    begin_change,
    given_options,
    name_of,
    query_selects_items,
    reject_input,
    warn_ignored,
)
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.traits import Traits, traits_of

if TYPE_CHECKING:
    from bkctl.cli.render import Column

_WORDS_KEY = "bkctl.words"  # in `click.Context.meta`: the words that each context has parsed

_EMPTY_PART = re.compile(r"(^|[=,])\s*(,|$)")  # an empty word, assigned value or item
_ONE_TARGET = re.compile(r"[^-@,][^,]*")  # a word that stands for no list, stdin or file


def record_words(context: click.Context, words: Sequence[str]) -> None:
    """Keep the words that a command or group is about to parse, for `check_options`."""
    context.meta.setdefault(_WORDS_KEY, {})[context] = tuple(words)


def check_options(command: str, arguments: Mapping[str, Any]) -> None:
    """Validate the options of the running command, and report those without their apparent effect.

    Raises BadInputError or click.UsageError.
    """
    context = click.get_current_context()
    traits = traits_of(context.command)
    changes = traits.changes and traits.changes_if(arguments)
    if changes:
        begin_change()
    ignored = _ignored_options(context, command, traits)
    _check_empty_values(context, ignored)
    _reject_repetitions(context)
    if changes:
        _reject_row_selection(context, traits)
    options = global_options()
    names_columns = (options.columns or options.sort) and "--columns" not in ignored
    if changes and names_columns and (columns := _result_columns(context, command, traits)):
        check_columns(columns)
    for option, reason in ignored.items():
        warn_ignored(option, reason)


def check_columns(columns: "Sequence[Column]") -> None:
    """Raise BadInputError unless --columns, --sort and --filter fit these columns.

    A command whose columns depend on its arguments calls this before its first change.
    """
    from bkctl.cli.render import check_row_options

    check_row_options(columns, global_options())


def _check_empty_values(context: click.Context, ignored: Collection[str]) -> None:
    values = _given_values(context)
    variables = (each.envvar for each in context.command.params if isinstance(each.envvar, str))
    texts = chain(*values.values(), (os.environ[name] for name in variables if name in os.environ))
    if any(map(_EMPTY_PART.search, texts)):  # most commands start faster without this import
        from bkctl.cli.empty_values import reject_empty_values

        reject_empty_values(values, ignored)


def _parse_again(context: click.Context) -> tuple[dict[str, Any], list[click.Parameter]]:
    """Return the unconverted values by name, and the parameters in the order of their occurrences."""
    words = list(context.meta[_WORDS_KEY][context])
    by_name, _, parameters = context.command.make_parser(context).parse_args(words)
    return by_name, parameters


def _given_values(context: click.Context | None) -> dict[click.Parameter, list[str]]:
    """Return the unconverted words of each parameter on the command line, also before the command's name."""
    if context is None:
        return {}
    values = _given_values(context.parent)
    by_name, parameters = _parse_again(context)
    for parameter in parameters:
        value = by_name.get(parameter.name or "")
        if isinstance(value, str | list | tuple):
            words = [value] if isinstance(value, str) else value
            values[parameter] = [word for word in words if isinstance(word, str)]
    return values


def _ignored_options(context: click.Context, command: str, traits: Traits) -> dict[str, str]:
    if not ((given := given_options()) or global_options().given):
        return {}
    from bkctl.cli.ignored_options import rules_of, why_inapplicable

    ignored: dict[str, str] = {}
    for rule in rules_of(context.command):
        if reason := rule.reason(command, given):
            ignored |= dict.fromkeys(rule.options, reason)
    for option in sorted(global_options().given):
        if reason := why_inapplicable(traits, option):
            ignored[option] = f"on '{command}', which {reason}"
    if "conf" in context.params and not traits.cluster:  # the command's own -c receives the value
        ignored.pop("--conf", None)
    if is_dry_run() and not traits.rows:  # the plan has all formats
        ignored.pop("--output", None)
    if "--output" in ignored and global_options().machine_readable_errors:
        ignored["--output"] += ", except that errors are also printed as JSON"
    return ignored


def _result_columns(context: click.Context, command: str, traits: Traits) -> "Sequence[Column]":
    """Return the declared columns. By default, a `shell` command prints those of its native equivalent."""
    if is_dry_run() and traits.plan_columns is not None:
        return traits.plan_columns()
    if command.startswith("shell ") and not traits.columns():
        from bkctl.cli.shell_names import BKCTL_EQUIVALENTS

        native: Any = context.find_root().command
        for word in BKCTL_EQUIVALENTS[command.removeprefix("shell ")].split():
            native = native.get_command(context, word)
        return traits_of(native).columns()
    return traits.columns()


def _reject_row_selection(context: click.Context, traits: Traits) -> None:
    """Reject the options that appear to select the targets of a change, but would only hide its results."""
    given = global_options().given
    selecting: list[str] = [option for option in ("--filter", "--limit") if option in given]
    # A query on a single result extracts a field, as in id=$(bkctl ledger create --query ...).
    has_query = "--query" in given and not traits.one_row
    if has_query and query_selects_items(by_index=not _has_one_target(context)):
        selecting.append("this --query")
    if selecting:
        reject_input(
            f"{selecting[0]} would select only what is printed, not what is changed; leave it out, and name"
            " only the targets that you want, for example by piping a filtered list with -o name"
        )


def _has_one_target(context: click.Context) -> bool:
    values = _given_values(context)
    arguments = [words for parameter, words in values.items() if isinstance(parameter, click.Argument)]
    is_single = all(len(words) <= 1 and all(map(_ONE_TARGET.fullmatch, words)) for words in arguments)
    return is_single and "--all" not in given_options()


def _reject_repetitions(context: click.Context) -> None:
    """Reject a value that replaces an earlier one. Only options such as -o may override an alias's."""
    for parameter, count in Counter(_parse_again(context)[1]).items():
        if count == 1:
            continue
        from bkctl.cli.parameters import takes_value

        is_checked = parameter.expose_value or parameter.name in ("columns", "sort", "query")
        if is_checked and takes_value(parameter) and not parameter.multiple:
            reject_input(f"{name_of(parameter)} is given {count} times, but takes one value; give it once")
