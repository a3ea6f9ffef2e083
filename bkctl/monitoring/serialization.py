"""Converts frozen dataclasses to JSON documents and back, guided by their type annotations.

Field names become keys, None becomes null, and tuples become lists. Decoding is strict: a value of the wrong
type raises CorruptDataError. A missing key gets its field's default, and unknown keys, which a newer version
may write, are ignored.
"""

import dataclasses
import enum
import functools
import operator
import types
import typing
from collections.abc import Callable, Mapping
from typing import Any, Union, cast, get_args, get_origin

from bkctl.errors import CorruptDataError

Decoder = Callable[[Any], Any]


def to_document(value: Any) -> Any:
    """Convert a value to dictionaries, lists and scalars that JSON can represent."""
    if dataclasses.is_dataclass(value):
        cls: Any = type(value)
        return {name: to_document(getattr(value, name)) for name in _field_names(cls)}
    if isinstance(value, list | tuple):
        return [to_document(item) for item in value]
    if isinstance(value, Mapping):
        return {str(key): to_document(item) for key, item in value.items()}
    return value.value if isinstance(value, enum.Enum) else value


def from_document[D](cls: type[D], document: Any) -> D:
    """Convert a result of `to_document` back to an instance of `cls`. Raises CorruptDataError."""
    kind: Any = cls
    return cast(D, _decoder(kind)(document))


@functools.cache
def _field_names(cls: Any) -> tuple[str, ...]:
    return tuple(field.name for field in dataclasses.fields(cls))


@functools.cache
def _decoder(kind: Any) -> Decoder:
    origin, arguments = get_origin(kind), get_args(kind)
    if origin in (Union, types.UnionType):
        return _optional(arguments)
    if origin is tuple:
        return _sequence(_decoder(arguments[0]))
    if origin is not None and issubclass(origin, Mapping):
        return _mapping(_decoder(arguments[1]))
    if dataclasses.is_dataclass(origin or kind):
        return _record(kind)
    if issubclass(kind, enum.Enum):
        return functools.partial(_enumerated, kind)
    return functools.partial(_scalar, kind)


def _optional(arguments: tuple[Any, ...]) -> Decoder:
    (inner,) = (argument for argument in arguments if argument is not type(None))
    decode = _decoder(inner)
    return lambda value: None if value is None else decode(value)


def _sequence(decode: Decoder) -> Decoder:
    def read(value: Any) -> Any:
        if not isinstance(value, list):
            raise _wrong("a list", value)
        return tuple(map(decode, value))

    return read


def _mapping(decode: Decoder) -> Decoder:
    def read(value: Any) -> Any:
        if not isinstance(value, dict):
            raise _wrong("an object", value)
        return {key: decode(item) for key, item in value.items()}

    return read


def _record(kind: Any) -> Decoder:
    cls = get_origin(kind) or kind
    # Bind the type variables of a generic dataclass to the arguments in its annotation.
    bound = dict(zip(getattr(cls, "__parameters__", ()), get_args(kind), strict=False))
    decoders: dict[str, Decoder] = {}  # filled on first use, because a type may be recursive

    def read(value: Any) -> Any:
        if not isinstance(value, dict):
            raise _wrong(f"a {cls.__name__}", value)
        if not decoders:
            for name, hint in typing.get_type_hints(cls).items():
                decoders[name] = _decoder(_substituted(hint, bound))
        known = {name: decode(value[name]) for name, decode in decoders.items() if name in value}
        try:
            return cls(**known)
        except TypeError as error:
            raise CorruptDataError(f"incomplete {cls.__name__}: {error}") from None

    return read


def _substituted(hint: Any, bound: Mapping[Any, Any]) -> Any:
    if hint in bound:
        return bound[hint]
    arguments = get_args(hint)
    if get_origin(hint) in (Union, types.UnionType) and any(argument in bound for argument in arguments):
        return functools.reduce(operator.or_, (bound.get(argument, argument) for argument in arguments))
    return hint


def _enumerated(kind: Any, value: Any) -> Any:
    try:
        return kind(value)
    except ValueError:
        raise _wrong(f"a {kind.__name__}", value) from None


def _scalar(kind: Any, value: Any) -> Any:
    if kind is float and isinstance(value, int) and not isinstance(value, bool):
        return float(value)
    if not isinstance(value, kind) or (isinstance(value, bool) and kind is not bool):
        raise _wrong(kind.__name__, value)
    return value


def _wrong(expected: str, value: Any) -> CorruptDataError:
    return CorruptDataError(f"{expected} expected, not {str(value)[:60]!r}")
