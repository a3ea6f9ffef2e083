"""Rejects the conditions that would select other rows than they appear to."""

import re
from collections.abc import Collection

from bkctl.errors import BadInputError
from bkctl.filters.quantities import is_duration

_MIRRORED = str.maketrans("<>", "><")


def require_unambiguous(key: str, symbol: str, text: str, keys: Collection[str]) -> None:
    """Raise BadInputError with the right spelling. `key` is the condition's column, one of all `keys`."""
    is_order = symbol[0] in "<>"
    if key == "ctime" and "age" in keys and is_order and is_duration(text):
        one, other = f"age{symbol.translate(_MIRRORED)}{text}", f"age{symbol}{text}"
        raise BadInputError(
            f"a time compared with a duration can be read both ways; compare the age, as in '{one}' or"
            f" '{other}', or give a date"
        )
    if key == "age" and is_order and re.fullmatch(r"[0-9.]+", text.strip("0.")):
        raise BadInputError(f"an age needs a unit, as in {text[:100]}d or {text[:100]}s")
    if key in ("ledger_id", "entry_id") and symbol in ("=", "!=") and "," in text:
        raise BadInputError(
            "commas do not separate several values; write one id without commas, and repeat a condition"
            " with != to exclude several"
        )
