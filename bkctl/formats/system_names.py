"""Decides whether the operating system accepts a text as a path, a host name or the name of a variable."""

import re
import sys

# Python decodes the invalid bytes of a name to U+DC80 to U+DCFF, and can encode no other surrogate.
_UNUSABLE = re.compile("[\0\ud800-\udc7f\udd00-\udfff]")

UNUSABLE = "contains a NUL or an incomplete character"


def is_usable(text: str) -> bool:
    """Return whether a system call can receive the text if the locale is UTF-8."""
    return _UNUSABLE.search(text) is None


def path_problem(text: str) -> str:
    """Return why this process cannot use the text as a path, or ""."""
    if not is_usable(text):
        return UNUSABLE
    try:
        text.encode(sys.getfilesystemencoding(), "surrogateescape")
    except UnicodeEncodeError as error:
        return f"contains {text[error.start]!a}, which the locale cannot encode; set PYTHONUTF8=1"
    return ""
