"""Describes options and arguments for the help, the man pages and the completions."""

import re
from pathlib import Path

import click

from bkctl.cli.quantities import Quantity

_METAVAR_WORDS = re.compile(r"[a-z0-9_-]+(\|[a-z0-9_-]+)+")

_NUMBERS = (click.types.IntParamType, click.types.FloatParamType)


def takes_value(parameter: click.Parameter) -> bool:
    return not (isinstance(parameter, click.Option) and (parameter.is_flag or parameter.count))


def spellings(option: click.Option) -> list[str]:
    """Return an option's names. Click keeps those of --help in a set, so they are sorted by length."""
    names = [*option.opts, *option.secondary_opts]
    return sorted(names, key=len) if option.name == "help" else names


def metavar(parameter: click.Parameter, context: click.Context) -> str:
    """Return the placeholder of a value, without the brackets of an optional one."""
    if parameter.metavar is None and isinstance(parameter.type, click.Choice):
        return "|".join(parameter.type.choices)
    if parameter.metavar is None and isinstance(parameter.type, _NUMBERS):
        return "N"
    name = parameter.metavar or parameter.make_metavar(context)
    return re.sub(r"^\[(.*?)\]?(\.\.\.)?\]?$", r"\1\2", name) if name.startswith("[") else name


def choices(parameter: click.Parameter) -> list[str]:
    """Return the allowed values, or an empty list if any value is allowed."""
    if isinstance(parameter.type, click.Choice):
        return [str(choice) for choice in parameter.type.choices]
    if parameter.metavar and _METAVAR_WORDS.fullmatch(parameter.metavar):
        return parameter.metavar.split("|")
    return []


def help_of(parameter: click.Parameter) -> str:
    """Return the help of a parameter as one line."""
    return " ".join((getattr(parameter, "help", None) or "").split())


def describe_option(option: click.Option) -> str:
    """Return an option's help, followed by "Required." or by its default, unless the help states that."""
    description = help_of(option)
    if not takes_value(option):
        return description
    if option.required:
        return f"{description} Required."
    if "default" not in description.lower() and (default := _default_of(option)):
        return f"{description} Default: {default}."
    return description


def _default_of(option: click.Option) -> str:
    if isinstance(option.show_default, str):
        return option.show_default
    default = option.default if option.show_default else None
    if isinstance(default, int | float) and isinstance(option.type, Quantity):
        return option.type.spell(default)
    return str(default) if isinstance(default, str | int | float | Path) else ""
