"""Expands `-` and commas in the arguments that list bookies or streams."""

import functools
from collections.abc import Callable
from typing import Any

import click

_NOUNS = {"BOOKIE": "bookie ids", "STREAM": "stream names"}  # by metavar


def accept_name_lists(command: click.Command) -> None:
    """Let the command's list of bookies or streams, if it has one, come from stdin."""
    for parameter in command.params:
        metavar = (parameter.metavar or "").strip("[].")
        if isinstance(parameter, click.Argument) and parameter.nargs == -1 and metavar in _NOUNS:
            assert command.callback is not None
            command.callback = _expanding(command.callback, str(parameter.name), metavar)


def _expanding(callback: Callable[..., Any], name: str, metavar: str) -> Callable[..., Any]:
    @functools.wraps(callback)
    def invoke(**arguments: Any) -> Any:
        if not arguments[name]:
            return callback(**arguments)
        from bkctl.cli.standard_input import STDIN

        noun = _NOUNS[metavar]
        names = [
            each for word in arguments[name] for each in (_on_stdin(metavar) if word == STDIN else [word])
        ]
        if metavar == "BOOKIE":  # the name of a stream may contain commas
            names = [part for word in names for part in [*filter(None, word.split(","))] or [word]]
        if names:
            return callback(**arguments | {name: names})
        from bkctl.cli.shared.id_lists import report_empty_list

        # The command must not run, because many take the absence of names for all bookies or streams.
        return report_empty_list("List", noun)

    return invoke


def _on_stdin(metavar: str) -> list[str]:
    from bkctl.cli.standard_input import read_stdin_text
    from bkctl.cli.stdin_lists import parse_list

    return parse_list(read_stdin_text(_NOUNS[metavar]), "stdin", str, verbatim=metavar == "STREAM")
