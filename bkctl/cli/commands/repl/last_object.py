"""Decides what `$_` stands for after a command.

It is never an earlier object than the last one that a command named. In case of doubt, it has no value.
"""

import re
from contextlib import suppress
from typing import NamedTuple

import click

from bkctl.cli.arguments import parse_ledger_id
from bkctl.cli.result_ids import ResultIds
from bkctl.cli.shared.command_words import ParsedCommand
from bkctl.cli.standard_input import STDIN
from bkctl.cli.traits import traits_of
from bkctl.errors import BadInputError

_KEYS = {"LEDGER": "ledger_id", "STREAM": "stream"} | dict.fromkeys(("BOOKIE", "OLD", "NEW"), "bookie_id")


class LastObject(NamedTuple):
    """A ledger, stream or bookie.

    Attributes:
        key: The column that has such ids.
        id: Its id, or "" for a word that may name any objects, such as `-`.
        scope: The options with which its command selected another cluster or namespace than the shell's.
    """

    key: str
    id: str
    scope: str = ""


def scope_of(command: ParsedCommand) -> str:
    options = command.cluster_options | {"--namespace": command.value_of("--namespace") or ""}
    return " ".join(f"{option} {value}" for option, value in options.items() if value)


def last_object_after(
    last: LastObject | None, command: ParsedCommand, result: ResultIds, *, failed: bool, uses_last: bool
) -> LastObject | None:
    """Return the value of `$_` after a command that has printed `result`."""
    subjects = _named_by(command, click.Argument)
    named = subjects or _named_by(command, click.Option)
    printed = {LastObject(result.key, each, scope_of(command)) for each in result.ids}
    if uses_last and last is not None:
        mentioned = named | {each for each in printed if each.key == last.key}
        return last if all(each.id == last.id for each in mentioned) else None
    if len(subjects) > 1:
        return None
    if subjects:
        (subject,) = subjects
        if len(printed) == 1 and result.key == subject.key:
            return printed.pop()
        return subject if subject.id and (subject == last or not failed) else None
    if len(printed) == 1:
        return printed.pop()
    if last is None or named - {last} or result.key == last.key:
        return None
    traits = traits_of(command.command)
    may_create = traits.changes and command.path[0] == "ledger"
    return None if may_create or (failed and (traits.changes or traits.watch)) else last


def _named_by(command: ParsedCommand, kind: type[click.Parameter]) -> set[LastObject]:
    return {
        LastObject(key, _id_of(word, key, command), scope_of(command))
        for parameter, words in command.values.items()
        if isinstance(parameter, kind) and (key := _key_of(parameter, command))
        for word in words
    }


def _key_of(parameter: click.Parameter, command: ParsedCommand) -> str:
    """Return the column of the objects that a parameter names, or ""."""
    if "--bookie-id" in parameter.opts:
        return "bookie_id"
    if command.path == ("metadata", "get") and isinstance(parameter, click.Argument):
        return "ledger_id"  # its path may be a ledger id
    return next((_KEYS[word] for word in re.findall("[A-Z]+", parameter.metavar or "") if word in _KEYS), "")


def _id_of(word: str, key: str, command: ParsedCommand) -> str:
    if word == STDIN or ("," in word and key != "stream") or "-ledgeridformat" in command.options:
        return ""
    if command.path[:2] == ("cluster", "bookie") and word.isdigit():
        return ""  # a number or a port, which other commands would take for a ledger id
    if key != "ledger_id":
        return word
    with suppress(BadInputError):
        return str(parse_ledger_id(word.partition(":")[0]))
    return ""
