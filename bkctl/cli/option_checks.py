"""Checks the options of a command before it runs, so that no usage error follows a change."""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from bkctl.cli.confirm import note
from bkctl.cli.ignored_options import find_ignored, why_inapplicable
from bkctl.cli.option_warnings import begin_change, given_options, name_of, warn_ambiguous, warn_ignored
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.traits import Traits, traits_of

if TYPE_CHECKING:
    from bkctl.cli.render import Column

WORDS_KEY = "bkctl.words"  # in `click.Context.meta`: the words after the command's name

_SELECTING = ("--filter", "--limit", "--query")


def check_options(command: str, arguments: Mapping[str, Any]) -> None:
    """Validate the options of the running command, and warn about those without their apparent effect.

    Raises BadInputError, or RefusedError if the user does not want to continue after a warning.
    """
    context = click.get_current_context()
    traits = traits_of(context.command)
    changes = traits.changes and traits.changes_if(arguments)
    ignored = _ignored_options(context, command, traits)
    options = global_options()
    names_columns = (options.columns or options.sort or options.filters) and "--columns" not in ignored
    if changes and names_columns and (columns := _result_columns(context, command, traits)):
        check_columns(columns)
    for option, reason in ignored.items():
        warn_ignored(option, reason)
    _warn_of_repetitions(context)
    if changes:
        _warn_of_selection(traits)
        begin_change()


def check_columns(columns: "Sequence[Column]") -> None:
    """Raise BadInputError unless --columns, --sort and --filter fit these columns.

    A command whose columns depend on its arguments calls this before its first change.
    """
    from bkctl.cli.render import check_row_options

    check_row_options(columns, global_options())


def _ignored_options(context: click.Context, command: str, traits: Traits) -> dict[str, str]:
    ignored = dict(find_ignored(command, traits, given_options()))
    for option in sorted(global_options().given):
        if reason := why_inapplicable(command, traits, option):
            ignored[option] = f"on '{command}', which {reason}"
    if "conf" in context.params and not traits.cluster:  # the command's own -c receives the value
        ignored.pop("--conf", None)
    if command == "context add":  # there, --read-only is another spelling of --protect
        ignored.pop("--read-only", None)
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


def _warn_of_selection(traits: Traits) -> None:
    """Warn about options that seem to select the targets of a change, but only hide its results."""
    for option in _SELECTING:
        if option in global_options().given:
            # A query on a single result extracts a field, as in id=$(bkctl ledger create --query ...).
            asks = not (option == "--query" and traits.one_row)
            warn_ambiguous(f"{option} only selects what is printed; it does not limit the change", asks=asks)


def _warn_of_repetitions(context: click.Context) -> None:
    """Warn if a value replaces an earlier one. Options such as -o and -u may override those of an alias."""
    with suppress(click.UsageError):  # some commands first translate the flags of Apache BookKeeper
        _, _, parameters = context.command.make_parser(context).parse_args(list(context.meta[WORDS_KEY]))
        for parameter, count in Counter(parameters).items():
            if count == 1:
                continue
            from bkctl.cli.parameters import takes_value

            is_checked = parameter.expose_value or parameter.name in ("columns", "sort", "query")
            if is_checked and takes_value(parameter) and not parameter.multiple:
                note(f"warning: {name_of(parameter)} is given {count} times, but only the last value counts")
