"""Determines which options of a command line have no effect, and why."""

import click

from bkctl.cli.option_warnings import name_of
from bkctl.cli.traits import CLUSTER_OPTIONS, OUTPUT_OPTIONS, Ignored, Traits, traits_of

# These hold for every command that has the options, and need no declaration.
_COMMON_RULES = (
    Ignored("--refresh", without="--watch"),
    Ignored("--entry-per", without="--raw"),
    Ignored("--force", without="--nonInteractive"),
    Ignored("--seconds", beside="--entries"),
    Ignored(*OUTPUT_OPTIONS, beside="--ids"),
)


def rules_of(command: click.Command) -> list[Ignored]:
    """Return the rules that follow from a command's options and traits, and then its declared ones."""
    traits, names = traits_of(command), {name_of(each) for each in command.params if each.opts}
    common = [*_COMMON_RULES, Ignored("--all", beside="BOOKIE")] if traits.calls_bookies else _COMMON_RULES
    return [*(rule for rule in common if rule.names <= names), *traits.ignores]


def why_inapplicable(traits: Traits, option: str) -> str | None:
    """Return why a global option never has an effect on the command, or None if it may have one.

    --no-input and --read-only are guarantees, which a command also meets if it never prompts or changes.
    """
    if option in traits.also_uses:
        return None
    if option in OUTPUT_OPTIONS:
        return None if traits.rows else "prints no rows"
    if traits.applies(option):
        return None
    if option in CLUSTER_OPTIONS:
        return "uses no existing cluster"
    if option == "--timeout":
        return "has no time limit"
    if option == "--yes" and not traits.changes:  # scripts pass it to every change
        return "never asks for confirmation"
    if option == "--read-only" and traits.changes:
        return "changes only local files"
    return None
