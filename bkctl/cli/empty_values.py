"""Rejects empty values, as from unset shell variables, which must never select a default.

The rule covers every option and argument, except those that this module lists. The variables that select a
cluster are checked where they are resolved; see `Context.failed_selection`.
"""

import os
import re
from collections.abc import Collection, Iterator, Mapping

import click

from bkctl.cli.option_warnings import NAMES_CLUSTER, given_options, name_of, reject_empty

_MAY_BE_EMPTY = (
    "--reason", "-password", "-b64password",  # data
    "--columns", "--sort", "--filter", "--query",  # they affect only the output
    "--confirm", "--instanceid",  # they are compared with the target, and a mismatch has its own exit code
)  # fmt: skip
_SELECTS_CLUSTER = (*NAMES_CLUSTER, "--conf", "-conf")
_LIST_METAVAR = re.compile("BOOKIE|LEDGER|DIR")  # other values, such as stream names, may contain commas

# `--set KEY=` clears a setting, but these would then name another cluster or directories below /tmp, unless
# an option provides the value.
_OPTION_OF_TARGET = {
    "metadataServiceUri": "--metadata-uri",
    "zkLedgersRootPath": "--metadata-uri",
    "journalDirectory": "--journal",
    "journalDirectories": "--journal",
    "ledgerDirectories": "--ledgers",
}

_Values = Mapping[click.Parameter, list[str]]


def reject_empty_values(values: _Values, ignored: Collection[str]) -> None:
    """Raise click.UsageError if an option, an argument, an item of a list or a variable is set, but empty.

    Args:
        values: The unconverted words of each parameter, because an empty path would already have become ".".
        ignored: The names of the options that have no effect on this command line.
    """
    by_name = {name_of(each): (each, words) for each, words in values.items() if name_of(each) not in ignored}
    empty = [
        name
        for name, (parameter, words) in by_name.items()
        if not _may_be_empty(parameter) and any(_is_empty(parameter, word) for word in words)
    ]
    named = by_name.keys() & {*given_options(), "-conf"}  # without those that a shell passes on
    if named.difference(empty).intersection(_SELECTS_CLUSTER):  # as in -u "" -C prod, which needs no default
        empty = [name for name in empty if name not in NAMES_CLUSTER]
    for word in by_name["--set"][1] if "--set" in by_name else ():
        key, is_assigned, value = map(str.strip, word.partition("="))
        if is_assigned and not value and key in _OPTION_OF_TARGET and _OPTION_OF_TARGET[key] not in by_name:
            empty.append(f"{key} in --set")
    empty += _empty_variables(by_name)
    for name, (parameter, words) in by_name.items():
        if _is_list(parameter) and any(",," in word for word in words):
            empty.append(f"an item of {name}")
    if empty:
        reject_empty(empty[0])


def _may_be_empty(parameter: click.Parameter) -> bool:
    # `shell` passes "" for a flag whose optional value, such as [force], is omitted.
    has_optional_value = isinstance(parameter, click.Option) and (parameter.metavar or "").startswith("[")
    return has_optional_value or name_of(parameter) in _MAY_BE_EMPTY


def _is_list(parameter: click.Parameter) -> bool:
    return bool(_LIST_METAVAR.search(parameter.metavar or ""))


def _is_empty(parameter: click.Parameter, word: str) -> bool:
    return not (word.replace(",", "") if _is_list(parameter) else word).strip()


def _empty_variables(given: Collection[str]) -> Iterator[str]:
    """Yield the empty variables of the options that are not given. Click takes them for unset."""
    for parameter in click.get_current_context().command.params:
        variable = parameter.envvar
        if not isinstance(variable, str) or variable not in os.environ or name_of(parameter) in given:
            continue
        if not _may_be_empty(parameter) and _is_empty(parameter, os.environ[variable]):
            yield variable
