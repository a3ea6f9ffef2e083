"""Formats the lines of `-o name`, so that each is read back as its own value or as no name at all."""

import json
import re

# Line ends, control characters that shells drop or split at, a byte-order mark, and the escaped form itself.
_AMBIGUOUS = re.compile(r'[\x00-\x1f\x7f-\x9f\u2028\u2029]|\A\ufeff|\A<"')

# The columns that commands read back as a list, with what `stdin_lists` would also split at or remove. One
# undecodable byte would change the decoding of all names. Only another client can create such a name.
LISTED = {
    "stream": re.compile(rf"{_AMBIGUOUS.pattern}|[ \ud800-\udfff]"),
    "bookie_id": re.compile(rf"{_AMBIGUOUS.pattern}|[ \ud800-\udfff,'\"#]"),
}


def name_line(value: object, key: str) -> str:
    r"""Return the line for a value of the column `key`.

    An ambiguous value becomes a JSON string in angle brackets, such as `<"a\nb">`. A plain escape would not
    do, because `a\nb` is a valid stream name. No stream name contains `<`, and no bookie id contains `"`.
    """
    text = "" if value is None else f"{value}"
    if LISTED.get(key, _AMBIGUOUS).search(text) is None:
        return f"{text}\n"
    word = json.dumps(text).replace(" ", r"\u0020").replace(",", r"\u002c")
    return f"<{word}>\n"
