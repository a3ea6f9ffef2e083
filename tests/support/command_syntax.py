"""Checks shell command lines against bkctl's command tree, without running them."""

import shlex

import click

from bkctl.cli.command_tree import root
from bkctl.cli.options import GlobalOptions

_SEPARATORS = {"|", "&&", "||", ";", "&", "(", ")"}
_REDIRECTIONS = {">", ">>", "<", "<<<", ">&"}


def commands_in(line: str) -> list[list[str]]:
    """Return the arguments of each call of bkctl in a shell command line, without redirections."""
    lexer = shlex.shlex(line.replace(" 2>", " >"), posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    calls: list[list[str]] = [[]]
    words = iter(lexer)
    for word in words:
        if word in _SEPARATORS:
            calls.append([])
        elif word in _REDIRECTIONS:
            next(words)  # the file
        else:
            calls[-1].append(word)
    return [call[call.index("bkctl") + 1 :] for call in calls if _runs_bkctl(call)]


def _runs_bkctl(call: list[str]) -> bool:
    return "bkctl" in call and (call[0] in ("bkctl", "sudo") or "=" in call[0])


def parse(words: list[str]) -> tuple[str, ...]:
    """Return the path of the command that the arguments name. Raises click's errors if it rejects them."""
    path: tuple[str, ...] = ()
    context = root().command.make_context("bkctl", list(words), obj=GlobalOptions())
    while isinstance(context.command, click.Group):
        name, command, rest = context.command.resolve_command(
            context, [*context._protected_args, *context.args]
        )
        assert command is not None
        context = command.make_context(name, list(rest), parent=context)
        path += (str(name),)
    return path
