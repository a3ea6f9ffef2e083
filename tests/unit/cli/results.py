"""Parses the results of commands that ran with `-o json`."""

import json
from typing import Any

from tests.unit.cli.conftest import Result


def items(result: Result, code: int = 0) -> list[dict[str, Any]]:
    """Check the exit code, and return the items of the output."""
    assert result.code == code, result
    return json.loads(result.out)["items"]
