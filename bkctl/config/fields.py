"""Declares dataclass fields that map to configuration keys, and parses their values."""

import math
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import Field, dataclass, field
from typing import Any

from bkctl.config.file import ALIASES, ConfigValues
from bkctl.errors import BadInputError
from bkctl.runtime.text import path_problem

AUTO = "auto"
COMMAND_LINE = "command line"
HIDDEN = "(hidden)"
COMMENT = re.compile(r"(^|\s)#|\s(//|;|!)\s")
"""Matches what users intend as a comment after a value. The format has no such comments."""


@dataclass(frozen=True, slots=True)
class Auto[Value]:
    """The value `auto`, with which the bookie adapts a setting to its disks and its memory.

    `nominal` is the value from which it starts. That number in a file is another value, because it is fixed.
    """

    nominal: Value

    def __str__(self) -> str:
        return AUTO


def is_auto(value: object) -> bool:
    return isinstance(value, Auto)


def accepts_auto(each: Field[Any]) -> bool:
    """Return whether `auto` stands for this field's default."""
    return is_auto(each.default) or AUTO in each.metadata["words"]


def nominal[Value](value: Value | Auto[Value]) -> Value:
    """Return a fixed value, or the one from which an automatic setting starts."""
    return value.nominal if isinstance(value, Auto) else value


def setting(
    key: str,
    default: Any,
    *,
    low: float | None = None,
    high: float | None = None,
    words: Mapping[str, str] | None = None,
    secret: bool = False,
    secret_source: bool = False,
    reloadable: bool = False,
    choices: tuple[str, ...] = (),
) -> Any:
    """Declare a field that is read from `key`. `low` and `high` are inclusive bounds for a number.

    `words` maps alternative spellings to values. A `secret` value is never displayed. A `secret_source` names
    the location of a secret; it is omitted from `repr`, because users may enter the secret itself by mistake.
    A running bookie can apply a `reloadable` key. A key whose default is an `Auto` also accepts `auto`.
    `choices` are the only valid values, in lower case.
    """
    metadata = {
        "key": key,
        "low": low,
        "high": high,
        "words": words or {},
        "secret": secret,
        "reloadable": reloadable,
        "choices": choices,
    }
    return field(default=default, metadata=metadata, repr=not (secret or secret_source))


def read(found: ConfigValues, settings: Iterable[Field[Any]]) -> tuple[dict[str, Any], dict[str, str]]:
    """Parse the fields that `found` sets. Return their values by field name, and their origins by key.

    Raises BadInputError if a value is malformed or out of range.
    """
    values: dict[str, Any] = {}
    origins: dict[str, str] = {}
    for each in settings:
        key = each.metadata["key"]
        old = next((old for old, new in ALIASES.items() if new == key), key)
        text, where = found.text(key, whole=_type_of(each) not in (str, int, float, bool))
        if not text and old in found.assignments:
            text, where = found.text(old, whole=True)
        if text and each.metadata["secret"] and where == COMMAND_LINE:
            raise BadInputError(
                f"{key}: a secret on the command line is visible to other users; set it in a configuration"
                " file"
            )
        if text or (where and each.type is str):
            values[each.name] = _parse(each, text, where)
            origins[key] = where
    return values, origins


def value_as_text(settings: Any, each: Field[Any]) -> str:
    """Return a field's value formatted as in bk_server.conf, or a placeholder for a secret."""
    value = getattr(settings, each.name)
    if value and each.metadata["secret"]:
        return HIDDEN
    return as_text(value)


def as_text(value: object) -> str:
    """Format a value as in bk_server.conf."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return ",".join(map(str, value)) if isinstance(value, tuple) else str(value)


_TRUE = frozenset(("true", "t", "yes", "y", "on", "1"))
_FALSE = frozenset(("false", "f", "no", "n", "off", "0"))


def _boolean(text: str) -> bool:
    if text.lower() not in _TRUE | _FALSE:
        raise ValueError("expected true or false")
    return text.lower() in _TRUE


def _integer(text: str) -> int:
    value = int(text, {"0x": 16, "0b": 2}.get(text.lower().lstrip("+-")[:2], 10))
    if not -(2**63) <= value < 2**63:
        raise ValueError("expected a number of at most 64 bits")
    return value


def _fraction(text: str) -> float:
    """Parse a float, allowing the Java suffixes `f` and `d`."""
    value = float(re.sub(r"(?<=[\d.])[fFdD]$", "", text))
    if math.isnan(value):
        raise ValueError("expected a number")
    return value


def _strings(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


_PARSERS: dict[Any, Callable[[str], Any]] = {
    bool: _boolean,
    int: _integer,
    float: _fraction,
    str: str,
    tuple[str, ...]: _strings,
}


_WANTED: dict[Any, str] = {bool: "true or false", int: "a whole number", float: "a number"}


def _type_of(each: Field[Any]) -> Any:
    return type(nominal(each.default)) if is_auto(each.default) else each.type


def _parse(each: Field[Any], text: str, where: str) -> Any:
    key, low, high = each.metadata["key"], each.metadata["low"], each.metadata["high"]
    if not each.metadata["secret"] and (problem := path_problem(text)):
        raise BadInputError(f"{where}: the value of {key} {problem}")
    if accepts_auto(each) and text.lower() == AUTO:
        return each.default
    if choices := each.metadata["choices"]:
        if text and text.lower() not in choices:
            raise BadInputError(f"{where}: {key} needs one of {', '.join(choices)}, got {text[:80]!r}")
        return text.lower() or each.default
    try:
        value = _PARSERS[_type_of(each)](each.metadata["words"].get(text, text))
    except ValueError:
        wanted = _WANTED.get(_type_of(each), "another value") + (" or auto" if is_auto(each.default) else "")
        hint = "; put the comment on a line of its own" if COMMENT.search(text) else ""
        hint = "; remove the quotes" if text[0] in "\"'" else hint
        raise BadInputError(f"{where}: {key} needs {wanted}, got {text[:200]!r}{hint}") from None
    if (low is not None and value < low) or (high is not None and value > high):
        raise BadInputError(
            f"{where}: {key}={text} is outside {low if low is not None else '-∞'} to "
            f"{high if high is not None else '∞'}"
        )
    return value
