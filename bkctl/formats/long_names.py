"""Sorts and abbreviates long, similar names, such as those of bookies in Kubernetes.

pulsar-prod-bookkeeper-10.pulsar-prod-bookkeeper.pulsar.svc.cluster.local:3181
"""

import re
from collections.abc import Iterable

_DIGITS = re.compile("([0-9]{1,18})")
_HOST = re.compile(r"[^./:A-Za-z]*+[A-Za-z][^./:]*+(?=\.)")  # the first label of a name that has a domain
_WORD = re.compile(r"[^0-9A-Za-z]+(?=[0-9A-Za-z])")
_ELLIPSIS = "…"


def natural_sort_key(text: str) -> tuple[list[str | int], str]:
    """Return a sort key that compares the digit sequences in `text` numerically."""
    parts = _DIGITS.split(text)
    return [int(part) if index % 2 else part for index, part in enumerate(parts)], text


class Shortener:
    """Abbreviates names while keeping them distinguishable, by dropping their common parts first."""

    def __init__(self, names: Iterable[str]) -> None:
        known = set(names)
        self._before = self._behind = 0
        if len(known) > 1:
            self._before = _shared(known)
            self._behind = _shared({name[::-1] for name in known})
        self._example = next(iter(known), "")

    def fit(self, name: str, width: int) -> str:
        """Return at most `width` characters of `name`, with an ellipsis where text is omitted."""
        if len(name) <= width:
            return name
        first, last = self._distinguishing_part(name)
        if last < width:
            return name[:last] + _ELLIPSIS
        end = _ELLIPSIS if last < len(name) else ""
        start = last - width + 1 + len(end)
        if start <= first:
            word = _WORD.search(name, start, first)  # a word boundary is easier to read
            return _ELLIPSIS + name[word.end() if word else start : last] + end
        head = width // 2
        return (name[first : first + head] + _ELLIPSIS + name[last - (width - head - 1) : last])[:width]

    def fit_all(self, names: str, width: int) -> str:
        """Shorten space-separated names with `fit`, so that they share the width equally."""
        if len(names) <= width:
            return names
        words = names.split()
        return " ".join(self.fit(word, max((width + 1) // len(words) - 1, 1)) for word in words)

    def _distinguishing_part(self, name: str) -> tuple[int, int]:
        """Return the (start, end) of the part of `name` that distinguishes it from the others."""
        before, behind, example = self._before, self._behind, self._example
        alike = (
            name[:before] == example[:before]
            and name[len(name) - behind :] == example[len(example) - behind :]
        )
        if (before or behind) and alike and before + behind < len(name):
            return before, len(name) - behind
        host = _HOST.match(name)
        return (0, len(name)) if host is None else (host[0].rfind("-") + 1, host.end())


def _shared(names: set[str]) -> int:
    """Return the length of the common prefix of all names, without splitting a word or number."""
    low, high = min(names), max(names)
    count = next(
        (i for i, (a, b) in enumerate(zip(low, high, strict=False)) if a != b), min(len(low), len(high))
    )
    while count and low[count - 1].isalnum():
        count -= 1
    return count
