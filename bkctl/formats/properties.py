"""Parses and edits Java `.properties` files, following the rules of Apache BookKeeper.

    key = value        also `key: value` and `key value`; `#` and `!` start a comment line
    key = a,\\         a line that ends in a backslash continues on the next line
          b
    key = ${other}     the value of another key; `${env:NAME}` is a variable; `${other:-text}` has a default
    include = FILE     the content of that file; `includeoptional` ignores a missing file

If a key occurs twice, a list setting gets both values, and a scalar setting gets the first one.

Source: upstream AbstractConfiguration.loadConf, Commons Configuration's PropertiesConfiguration and
ConfigurationInterpolator. Differences: an unresolvable reference is an error, whereas upstream keeps it as
text, and `env` is the only supported lookup prefix.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from bkctl.errors import BadInputError
from bkctl.runtime.text import is_usable

INCLUDES = ("include", "includeoptional")  # case-insensitive

_LINE_END = re.compile(r"\r\n|\r|\n")  # only these, because a comment may contain any byte
_WITH_END = re.compile(r"[^\r\n]*(?:\r\n|\r|\n)|[^\r\n]+")
_BACKSLASH = "\\"
_PROPERTY = re.compile(r"((?:\\.|[^\\=:\s])*)\s*[=:]?\s*(.*)", re.DOTALL)
_ESCAPE = re.compile(r"\\(u.{0,4}|.)", re.DOTALL)
_ESCAPES = {"t": "\t", "n": "\n", "r": "\r", "f": "\f", "b": "\b"} | {each: each for each in "\\\"':=,"}
_REFERENCE = re.compile(r"(\$?)\$\{([^{}]*)\}")
_REFERENCES_MAX = 1000  # per value, because nested references can expand without limit
_SCANNED_CHARS_MAX = 4 << 20  # for all values of a `Resolver`


class Property(NamedTuple):
    """One key and value, with the line on which it starts."""

    key: str
    value: str
    line: int  # starting at 1


def parse(text: str) -> list[Property]:
    """Return all properties in order. Raises BadInputError, naming the line, for a malformed escape."""
    return [each for each, _ in _parsed(text)]


def _parsed(text: str) -> Iterator[tuple[Property, int]]:
    """Yield each property with the number of its last line."""
    lines = iter(enumerate(_LINE_END.split(text), 1))
    for number, raw in lines:
        line, last = raw.strip(), number
        if _is_blank_or_comment(line):
            continue
        parts = []
        while (len(line) - len(line.rstrip("\\"))) % 2:  # an odd run of backslashes continues the line
            parts.append(line[:-1])
            last, more = next(
                (each for each in lines if not _is_blank_or_comment(each[1].strip())), (last, "")
            )
            line = more.strip()
        match = _PROPERTY.fullmatch("".join(parts) + line)
        assert match is not None  # every part may be empty
        key = _unescape(match[1], number, keep_unknown=False)
        yield Property(key, _unescape(match[2], number, keep_unknown=True).strip(), number), last


def with_value(text: str, key: str, value: str) -> str:
    """Return `text` with `key` set to `value` and everything else unchanged. A new key is appended.

    Raises:
        BadInputError: Several lines set the key, or `value` contains a line break.
    """
    if _LINE_END.search(value):
        raise BadInputError(f"the value of {key} has more than one line")
    spans = [(each.line, last) for each, last in _parsed(text) if each.key == key]
    if len(spans) > 1:
        raise BadInputError(
            f"{key} is set in lines {', '.join(str(first) for first, _ in spans)}; keep only one of them"
        )
    lines = _WITH_END.findall(text)
    line = f"{key}={value.replace(_BACKSLASH, 2 * _BACKSLASH)}"
    end = next((match[0] for each in lines if (match := _LINE_END.search(each))), "\n")
    if not spans:
        missing = end if lines and not _LINE_END.search(lines[-1]) else ""
        return f"{text}{missing}{line}{end}"
    ((first, last),) = spans
    closing = _LINE_END.search(lines[last - 1])
    lines[first - 1 : last] = [line + (closing[0] if closing else "")]
    return "".join(lines)


def without_key(text: str, key: str) -> str:
    """Return `text` with the lines that set `key` turned into comments."""
    numbers = {n for each, last in _parsed(text) if each.key == key for n in range(each.line, last + 1)}
    return "".join(f"# {line}" if n in numbers else line for n, line in enumerate(_WITH_END.findall(text), 1))


def _is_blank_or_comment(line: str) -> bool:
    return not line or line[0] in "#!"


def _unescape(text: str, line: int, *, keep_unknown: bool) -> str:
    def one(match: re.Match[str]) -> str:
        escape = match[1]
        if escape[0] == "u":
            if not re.fullmatch("u[0-9A-Fa-f]{4}", escape):
                raise BadInputError(f"line {line}: malformed \\u escape in {text[:200]!r}")
            return chr(int(escape[1:], 16))
        return _ESCAPES.get(escape, match[0] if keep_unknown else escape)

    if _BACKSLASH not in text:
        return text
    # Java writes a character beyond U+FFFF as two escapes.
    return _ESCAPE.sub(one, text).encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass")


def referenced_keys(value: str) -> list[str]:
    """Return the keys to which a value refers."""
    return re.findall(r"\$\{([^${}:]*)", value)


class Resolver:
    """Expands the references in the values of one key. `values_of` returns all values of another key."""

    def __init__(self, values_of: Callable[[str], Sequence[str]], environment: Mapping[str, str]) -> None:
        self._values_of, self._environment = values_of, environment
        self._scanned_chars = 0

    def resolve(self, value: str) -> str:
        """Return `value` with its references expanded.

        Raises:
            BadInputError: A reference is undefined or circular, or the references expand to megabytes.
        """
        left = _REFERENCES_MAX
        while (match := _REFERENCE.search(value)) is not None:
            new = self._referenced(match)
            left -= 1
            self._scanned_chars += len(value) + len(new)
            if left == 0 or self._scanned_chars > _SCANNED_CHARS_MAX:
                raise BadInputError(f"the references in {value[:80]!r} are circular or expand too far")
            whole = match.span() == (0, len(value))
            value = value[: match.start()] + (new if whole else new.partition(",")[0]) + value[match.end() :]
        if "${" in value:
            raise BadInputError(f"{value[:80]!r} holds a reference that is not closed")
        return value

    def _referenced(self, match: re.Match[str]) -> str:
        name, default_follows, default = match[2].partition(":-")
        kind, colon, variable = name.partition(":")
        if match[1]:
            raise BadInputError(f"{match[0]!r} cannot be escaped")
        if not colon and (values := self._values_of(name)):
            return ",".join(values)
        if kind == "env" and colon and is_usable(variable) and variable in self._environment:
            return self._environment[variable]
        if default_follows:
            return default
        if colon and kind != "env":
            raise BadInputError(
                f"{match[0]!r} is not supported: write the value itself, or use ${{env:NAME}}"
            )
        raise BadInputError(f"{match[0]!r} names no {'variable' if colon else 'key'} that is set")
