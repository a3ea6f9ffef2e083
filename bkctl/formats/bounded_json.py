"""Parses JSON from untrusted sources, with a limit on nesting.

`json.loads` raises RecursionError for deeply nested input, and a value just below that depth makes `repr`,
`==` or `json.dumps` raise it later. The caller must limit the size of the input.
"""

import json
from typing import Any

DEPTH_MAX = 64


def parse_json(data: str | bytes, *, unique_keys: bool = False) -> Any:
    """Parse one JSON value, like `json.loads`.

    Raises:
        ValueError: The input is not JSON, or it is nested more than DEPTH_MAX levels deep. With
            `unique_keys`, an object has a key twice.
    """
    try:
        value = json.loads(data, object_pairs_hook=_unique_object if unique_keys else None)
        if not _is_too_deep(value):
            return value
    except RecursionError:
        pass
    raise ValueError(f"JSON is nested more than {DEPTH_MAX} levels deep")


def _unique_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if key in found:
            raise ValueError(f"the key '{key[:80]}' occurs twice in one object")
        found[key] = value
    return found


def _is_too_deep(value: object) -> bool:
    level = [value] if isinstance(value, list | dict) else []
    for _ in range(DEPTH_MAX):
        if not level:
            break
        level = [
            child
            for parent in level
            for child in (parent.values() if isinstance(parent, dict) else parent)
            if isinstance(child, (list, dict))
        ]
    return bool(level)
