"""Suggests what a user meant by an option that the command does not have."""

import difflib
from collections.abc import Collection, Sequence

_SIMILAR = 0.7  # of the names without their dashes, which would make all options look alike

# The spellings of other tools, and the options that replace them. The first one that the command has applies.
_EQUIVALENTS = {
    **{f"--{form}": (f"-o {form:s}",) for form in ("json", "jsonl", "yaml", "csv", "wide")},
    "--format": ("--output",),
    "--jq": ("--query",),
    "--fields": ("--columns",),
    "--no-header": ("--no-headers",),
    "--force": ("--yes",),
    "--debug": ("--verbose",),
    "--silent": ("--quiet",),
    "--cluster": ("--context",),
    "--config": ("--conf",),
    **dict.fromkeys(("--uri", "--url", "--zk", "--zookeeper", "--server"), ("--metadata-uri",)),
    **dict.fromkeys(("--label", "--selector", "--where"), ("--meta", "--filter")),
    "--meta": ("--filter",),
    "--before": ("--older-than",),
    "--follow": ("--watch",),
    "-f": ("--watch",),
    "-n": ("--limit",),
}


def hint_for_option(wrong: str, names: Collection[str]) -> str:
    """Return the text to append to "no such option", or "". `names` are the options that the help shows."""
    for equivalent in _EQUIVALENTS.get(wrong, ()):
        if equivalent.split()[0] in names:
            return f"; did you mean '{equivalent}'?"
    by_word = {name.lstrip("-"): name for name in sorted(names) if len(name) > 2}
    nearest = difflib.get_close_matches(wrong.lstrip("-")[:100], by_word, n=1, cutoff=_SIMILAR)
    return f"; did you mean '{by_word[nearest[0]]}'?" if nearest else ""


def hint_for_choice(wrong: str, choices: Sequence[str]) -> str:
    """Return the text to append to the error for an invalid choice, or ""."""
    nearest = difflib.get_close_matches(wrong[:100], choices, n=1)
    return f"; did you mean '{nearest[0]}'?" if nearest else ""
