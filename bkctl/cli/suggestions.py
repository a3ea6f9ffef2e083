"""Adds the options that have selected the cluster to the commands that a message suggests.

They follow the word `bkctl`, because the end of a command within a sentence is unknown. Only text for a
terminal is completed, because scripts may parse the rest.
"""

import re
import shlex

import click

from bkctl.cli.options import GlobalOptions, hide_login
from bkctl.cli.traits import traits_of
from bkctl.runtime.redaction import redact

# A message that begins with a quoted command describes it, and does not suggest it.
_SUGGESTION = re.compile(r"(?<!^')(?<![\w/.-])bkctl(?= (?P<names>[a-z][a-z -]*))")
_END = re.compile(r";|\bbkctl ")
_NEEDS_NO_SELECTION = re.compile(r" (-[Cuc]|--(context|metadata-uri|conf|proxy-url|help))(?![\w-])")


def add_selection(text: str, options: GlobalOptions, root: click.Command) -> str:
    """Complete each command in `text` that uses a cluster and selects none itself."""

    def complete(found: re.Match[str]) -> str:
        if _NEEDS_NO_SELECTION.search(_END.split(text[found.end() :], maxsplit=1)[0]):
            return found[0]
        command = _find_command(root, found["names"].split())
        if command is None or not traits_of(command).cluster:
            return found[0]
        return shlex.join([found[0], *_selection_for(command, options)])

    return _SUGGESTION.sub(complete, text)


def _find_command(root: click.Command, names: list[str]) -> click.Command | None:
    """Return the command that the first names denote, or None for prose such as "a bkctl bookie has"."""
    command: click.Command | None = root
    for name in names:
        if isinstance(command, click.Group):
            command = command.get_command(click.Context(command), name)
    return None if isinstance(command, click.Group) else command


def _selection_for(command: click.Command, options: GlobalOptions) -> list[str]:
    selection = (
        ("--context", "-C", options.context),
        ("--metadata-uri", "-u", redact(options.metadata_uri or "")),
        ("--conf", "-c", options.bookie_conf),
        ("--proxy-url", "--proxy-url", hide_login(options.proxy_url or "")),
    )
    given = {spelling: str(value) for name, spelling, value in selection if value and name in options.given}
    # With -c, such a command would act on the file's bookie, which the message may not mean.
    if "-c" in given and any(parameter.name == "conf" for parameter in command.params):
        del given["-c"]
        if "-C" not in given and options.target is not None:
            given.setdefault("-u", redact(options.target.metadata_uri))
    return [word for option in given.items() for word in option]
