"""Reads the lists of metrics in the manual."""

import re
from fnmatch import fnmatchcase
from pathlib import Path

MANUAL = Path(__file__).parents[2] / "docs/reference/metrics.md"


def listed_under(heading: str) -> set[str]:
    """Return the names and wildcard patterns between this heading and the next one."""
    section = MANUAL.read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    return {*re.findall(r"`([\w*]*_[\w*]*)`", section)}


def matching(names: set[str], patterns: set[str]) -> set[str]:
    return {name for name in names if any(fnmatchcase(name, pattern) for pattern in patterns)}
