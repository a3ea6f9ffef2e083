"""Splits a list of ids or names on stdin into words, and detects a table that was piped by mistake."""

import re

import click

from bkctl.cli.option_warnings import is_change, warn_ambiguous
from bkctl.cli.standard_input import read_stdin_text
from bkctl.errors import BadInputError, RefusedError

_ADVICE = "give one on each line, as -o name prints them"
_COMMENT = re.compile(r"(?:^|\s)#.*")


def read_list_lines(noun: str, *, commas: bool = True) -> list[str]:
    """Return the lines of stdin without `#` comments. `commas` is False if a name may contain commas.

    Raises BadInputError if a changing command receives a table, whose other columns would become targets.
    One row of CSV cannot be distinguished from a list, so a destructive command raises RefusedError for it
    unless --confirm gives the count.
    """
    lines = [_COMMENT.sub("", line).strip() for line in read_stdin_text(noun).splitlines()]
    if _is_table([line for line in lines if line], commas=commas):
        problem = f"stdin looks like a table, and all its columns count as {noun}"
        if is_change():
            raise BadInputError(f"{problem}; nothing was changed; {_ADVICE}")
        warn_ambiguous(f"{problem}; {_ADVICE}")
    elif commas and _is_csv_row([line for line in lines if line]):
        problem = f"stdin may be one row of CSV, and all its fields count as {noun}"
        if _lacks_confirmed_count():
            raise RefusedError(f"{problem}; nothing was changed; {_ADVICE}")
        warn_ambiguous(f"{problem}; {_ADVICE}", topic="commas")
    return lines


def _is_csv_row(lines: list[str]) -> bool:
    return len(lines) == 1 and "," in lines[0].strip(",") and " " not in lines[0]


def _lacks_confirmed_count() -> bool:
    """Return whether the command destroys data, and no --confirm shows how many targets were meant."""
    context = click.get_current_context(silent=True)
    return context is not None and any(
        "--confirm" in each.opts and context.params.get(each.name or "") is None
        for each in context.command.params
    )


def _is_table(lines: list[str], *, commas: bool) -> bool:
    """Return whether all lines have padded columns, or several lines have the same number of fields."""
    if lines and all("  " in line or "\t" in line for line in lines):
        return True
    separator = re.compile(r", ?|\s+" if commas else r"\s+")
    if len(lines) < 2 or not any(separator.search(line.strip(",")) for line in lines):
        return False
    return len({len(separator.findall(line)) for line in lines}) == 1
