"""Parses the results of commands that ran with `-o json`."""

import json
from typing import Any

from tests.unit.cli.conftest import Result


def items(result: Result, code: int = 0) -> list[dict[str, Any]]:
    """Check the exit code, and return the items of the output."""
    assert result.code == code, result
    return json.loads(result.out)["items"]


def item(result: Result, code: int = 0) -> dict[str, Any]:
    """Check the exit code, and return the only item of the output."""
    (found,) = items(result, code)
    return found


def items_of_kind(result: Result, kind: str, code: int = 0) -> list[dict[str, Any]]:
    """Like `items`, but also check the version and the kind of the document."""
    found, document = items(result, code), json.loads(result.out)
    assert (document["apiVersion"], document["kind"]) == ("bkctl/v1", kind)
    return found
