"""The commands of the shell itself."""

import sys
from collections.abc import Callable, Sequence
from typing import NamedTuple

from bkctl.cli.commands.repl.history import read_history
from bkctl.cli.commands.repl.session import Session, ShellExit
from bkctl.cli.options import Output
from bkctl.errors import BadInputError
from bkctl.runtime.text import one_line

_SWITCHES = {"timing": "shows_timing", "pager": "uses_pager", "stop-on-error": "stops_on_error"}
SETTINGS = {"output": ("default", *map(str, Output))} | dict.fromkeys(_SWITCHES, ("on", "off"))

_HELP = """\
Enter any bkctl command without 'bkctl'. Tab completes it, and Ctrl-R searches
the history. 'help COMMAND' explains a command, and '--help' lists them all.

{builtins}

Lines work as in a POSIX shell, with |, <, >, >>, 2>, ;, && and ||:
  ledger list -o name | ledger verify -    two commands on one connection
  ledger read 42 --raw | grep order        another program in a pipe
  ledger write < lines.txt                 input from a file
  !ls -l                                   a command of your own shell
A backslash continues a line. Variables, wildcards and & are not supported.

$_ is the ledger, stream or bookie that the last command named or created:
  ledger create
  ledger write $_

Ctrl-C ends a command, and Ctrl-D or \\q the shell. A line that begins with a
space, or that contains a password, is left out of the history.
"""


class Builtin(NamedTuple):
    """A command of the shell. `run` receives the words after its name, and raises BkctlError."""

    arguments: str
    summary: str
    run: Callable[[Session, Sequence[str]], None]


def find_builtin(words: Sequence[str], session: Session) -> Builtin | None:
    """Return the builtin for a line. `help` with a command, or in a script, is that of bkctl."""
    if not words or (words[0] == "help" and (words[1:] or not session.is_interactive)):
        return None
    return BUILTINS.get(ALIASES.get(words[0], words[0]))


def _use(session: Session, words: Sequence[str]) -> None:
    if len(words) != 1 or not words[0]:
        raise BadInputError("use takes the name of one context; 'context list' shows them")
    session.switch_to(session.cluster.use(words[0]))


def _set(session: Session, words: Sequence[str]) -> None:
    if not words:
        sys.stdout.write(f"{'output':<15}{session.options.output or 'default'}\n")
        for name, attribute in _SWITCHES.items():
            sys.stdout.write(f"{name:<15}{'on' if getattr(session, attribute) else 'off'}\n")
    elif words[0] not in SETTINGS:
        raise BadInputError(f"no setting '{words[0]}'; there are {', '.join(SETTINGS)}")
    elif len(words) != 2 or words[1] not in SETTINGS[words[0]]:
        raise BadInputError(f"set {words[0]} takes one of {', '.join(SETTINGS[words[0]])}")
    elif words[0] == "output":
        session.options.output = None if words[1] == "default" else Output(words[1])
    else:
        setattr(session, _SWITCHES[words[0]], words[1] == "on")


def _history(_session: Session, _words: Sequence[str]) -> None:
    sys.stdout.writelines(f"{one_line(line)}\n" for line in read_history())


def _clear(_session: Session, _words: Sequence[str]) -> None:
    if sys.stdout.isatty():
        sys.stdout.write("\x1b[H\x1b[2J")


def _help(_session: Session, _words: Sequence[str]) -> None:
    lines = (f"  {f'{name} {each.arguments}':<21}{each.summary}" for name, each in BUILTINS.items())
    sys.stdout.write(_HELP.format(builtins="\n".join(lines)))


def _exit(session: Session, words: Sequence[str]) -> None:
    is_code = len(words) == 1 and words[0] in map(str, range(256))
    raise ShellExit(int(words[0]) if is_code else session.code)


BUILTINS = {
    "use": Builtin("CONTEXT", "Work on another cluster, in this shell only.", _use),
    "set": Builtin("[NAME VALUE]", f"Show or change {', '.join(SETTINGS)}.", _set),
    "history": Builtin("", "List the earlier lines.", _history),
    "clear": Builtin("", "Clear the screen.", _clear),
    "help": Builtin("[COMMAND]", "Explain the shell or a command.", _help),
    "exit": Builtin("[CODE]", "Leave the shell.", _exit),
}
ALIASES = {"quit": "exit", "?": "help"}
