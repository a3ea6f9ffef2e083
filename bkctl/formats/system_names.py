"""Decides whether the operating system accepts a text as a path, a host name or the name of a variable."""

import re

# Python decodes the invalid bytes of a name to U+DC80 to U+DCFF, and can encode no other surrogate.
_UNUSABLE = re.compile("[\0\ud800-\udc7f\udd00-\udfff]")

UNUSABLE = "contains a NUL or an incomplete character"


def is_usable(text: str) -> bool:
    """Return whether a system call can receive the text. Otherwise Python raises ValueError."""
    return _UNUSABLE.search(text) is None
