"""Runs a command and parses its JSON output."""

from typing import Any

from tests.unit.cli import results
from tests.unit.cli.conftest import Bkctl


def items(bkctl: Bkctl, *arguments: str, code: int = 0) -> list[dict[str, Any]]:
    return results.items(bkctl(*arguments, "-o", "json"), code)
