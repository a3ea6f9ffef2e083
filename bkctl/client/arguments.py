"""Checks the arguments of the library, so that a mistake is reported by name before anything changes.

    @checked(wait_ms=WAIT)
    async def writer(self, name: str, *, wait_ms: float = 0) -> LogWriter: ...

A `Rule` checks one value, and converts an equivalent one, such as 3.0 for 3. `checked` and `check_fields`
derive the rules from the annotations, by which a number must not be negative. A keyword argument replaces the
rule of the parameter with that name. Hot paths and generators call a rule themselves.
"""

import annotationlib
import builtins
import enum
import functools
import inspect
import math
import operator
import os
from collections.abc import Callable, Collection, Container, Iterable, Mapping
from types import NoneType, UnionType
from typing import Any, BinaryIO, ForwardRef, NewType, Union, get_args, get_origin

from bkctl.errors import InvalidArgumentError

_STRINGS = (str, bytes, bytearray)
_INT_MAX = (1 << 63) - 1
_EXACT_FLOAT_MAX = 1 << 53  # a larger float may be another number that was rounded
_UNLIMITED = 1 << 40  # a TiB, or 35 years in milliseconds, which fit into 64 bits as nanoseconds
_TRUE_WORDS = ("1", "on", "t", "true", "y", "yes")


class _MismatchError(Exception):
    """A value violates a rule. It is described by its type unless `shown` is set, as it may be a secret."""

    def __init__(self, value: object, shown: str = "") -> None:
        super().__init__(shown or ("None" if value is None else type(value).__name__))


class Rule:
    """A requirement for a value. `expected` completes the sentence "The argument must be ..."."""

    __slots__ = ("convert", "expected")

    def __init__(self, expected: str, convert: Callable[[Any], Any]) -> None:
        self.expected = expected
        self.convert = convert

    def __call__(self, name: str, value: object) -> Any:
        """Return the value in the form that the library uses. Raises InvalidArgumentError."""
        try:
            return self.convert(value)
        except _MismatchError as mismatch:
            raise InvalidArgumentError(f"{name} must be {self.expected}, not {mismatch}") from None

    def then(self, convert: Callable[[Any], Any]) -> "Rule":
        """Return a rule that also passes each valid value through `convert`."""
        return Rule(self.expected, lambda value: convert(self.convert(value)))


# -- rules -------------------------------------------------------------------------------------------


def number(expected: str, accepts: Callable[[float], bool]) -> Rule:
    """Return a rule for numbers of any class, except NaN. A whole number becomes an int."""

    def convert(value: Any) -> float:
        plain: float = value if type(value) is int else _plain_number(value)
        if not accepts(plain):
            raise _MismatchError(value, str(plain))
        return plain

    return Rule(expected, convert)


def _plain_number(value: Any) -> float:
    try:
        if hasattr(value, "__index__"):
            return int(operator.index(value))
        plain: float = value.__float__()  # float() would parse text
    except AttributeError, TypeError, ValueError:
        raise _MismatchError(value) from None
    if math.isnan(plain):
        raise _MismatchError(value, "NaN")
    return int(value) if plain.is_integer() and abs(plain) < _EXACT_FLOAT_MAX else plain


def integer(lowest: int, highest: int = _INT_MAX) -> Rule:
    """Return a rule for the whole numbers of a range."""
    expected = f"an int between {lowest} and {'2^63-1' if highest == _INT_MAX else highest}"
    return number(expected, lambda value: type(value) is int and lowest <= value <= highest)


def whole_limit(value: float) -> int:
    """Round a limit up to an int. Infinity becomes a limit that is never reached."""
    return value if isinstance(value, int) else math.ceil(min(value, _UNLIMITED))


def satisfying(expected: str, accepts: Callable[[Any], object]) -> Rule:
    """Return a rule that converts nothing."""

    def convert(value: object) -> object:
        if not accepts(value):
            raise _MismatchError(value)
        return value

    return Rule(expected, convert)


def optional(rule: Rule, default: object = None) -> Rule:
    """Return a rule that also accepts None and the object `default`, which both stand for `default`."""
    convert = rule.convert
    return Rule(rule.expected, lambda value: default if value is None or value is default else convert(value))


def not_empty(rule: Rule, remedy: str = "") -> Rule:
    """Return a rule that also rejects an empty or blank value, as from an unset variable."""

    def convert(value: object) -> object:
        converted = rule.convert(value)
        if not (converted.strip() if isinstance(converted, str) else converted):
            raise _MismatchError(value, f"an empty one{remedy}")
        return converted

    return Rule(rule.expected, convert)


def unless_empty(rule: Rule, default: object = None) -> Rule:
    """Return a rule for a selection, which must not select its default because it is empty or blank."""
    return optional(not_empty(rule, "; leave it out or pass None to get the default"), default)


def one_of(*rules: Rule) -> Rule:
    """Return a rule that applies the first of `rules` that accepts the value."""

    def convert(value: object) -> object:
        descriptions = []
        for rule in rules:
            try:
                return rule.convert(value)
            except _MismatchError as mismatch:
                descriptions.append(str(mismatch))
        by_type = str(_MismatchError(value))
        raise _MismatchError(value, next((each for each in descriptions if each != by_type), ""))

    return Rule(" or ".join(dict.fromkeys(rule.expected for rule in rules)), convert)


def list_of(item: Rule) -> Rule:
    """Return a rule for an iterable, which it consumes. A string is never split into its characters."""

    def convert(value: Any) -> object:
        if isinstance(value, str) and item is TEXT:
            return [value]
        return [_part(item, each, value) for each in ITERABLE.convert(value)]

    return Rule(f"a list (each item {item.expected})", convert)


def tuple_of(*items: Rule) -> Rule:
    """Return a rule for a tuple or list with one item for each rule. A named tuple keeps its class."""

    def convert(value: Any) -> object:
        if not isinstance(value, tuple | list) or len(value) != len(items):
            raise _MismatchError(value)
        parts = [_part(rule, each, value) for rule, each in zip(items, value, strict=True)]
        return getattr(value, "_make", tuple)(parts)

    return Rule(f"a tuple of {len(items)} values", convert)


def _dict_of(key: Rule, item: Rule) -> Rule:
    def convert(value: Any) -> object:
        if hasattr(value, "items"):
            return {_part(key, name, value): _part(item, each, value) for name, each in value.items()}
        if isinstance(value, Collection) and len(value) == 0:
            return {}
        raise _MismatchError(value)

    return Rule(f"a dict (each key {key.expected}, each value {item.expected})", convert)


def _part(rule: Rule, part: object, whole: object) -> Any:
    try:
        return rule.convert(part)
    except _MismatchError as mismatch:
        raise _MismatchError(whole, f"{type(whole).__name__} with {mismatch}") from None


def member_of(kind: type[enum.Enum]) -> Rule:
    """Return a rule for the members of an enumeration, their values, and their names in any case."""

    def convert(value: Any) -> enum.Enum:
        if isinstance(value, str) and (name := value.strip().upper()) in kind.__members__:
            return kind[name]
        try:
            return kind(value)
        except ValueError:
            raise _MismatchError(value, f"{value!r:.60}") from None

    return Rule("one of " + ", ".join(f"{kind.__name__}.{each.name}" for each in kind), convert)


def _text(value: object) -> str:
    text = os.fspath(value) if isinstance(value, os.PathLike) else value
    if not isinstance(text, str):
        raise _MismatchError(value)
    return text


def _bytes(value: object) -> bytes:
    if not isinstance(value, bytes | bytearray | memoryview):
        raise _MismatchError(value, "str; call .encode() on it" if isinstance(value, str) else "")
    return bytes(value)


def _flag(value: object) -> bool:
    """Return the truth value, unless it is misleading: "false" and NaN are true in Python."""
    if isinstance(value, _STRINGS) and value and value.lower() not in _TRUE_WORDS:
        raise _MismatchError(value)
    return bool(_plain_number(value) if isinstance(value, float) else value)


def with_method(expected: str, *methods: str) -> Rule:
    """Return a rule for objects that have one of the methods, except for non-empty strings."""
    return satisfying(
        expected,
        lambda value: (
            not value if isinstance(value, _STRINGS) else any(map(functools.partial(hasattr, value), methods))
        ),
    )


NUMBER = number("a number", lambda _: True)
NON_NEGATIVE = number("a number that is not negative", lambda value: value >= 0)
POSITIVE = number("a positive number", lambda value: value > 0)
WAIT = NUMBER.then(lambda value: max(value, 0))  # the time until a deadline, which may have passed
TIMEOUT_S = POSITIVE.then(lambda seconds: min(seconds, _UNLIMITED // 1000))
INT = Rule("an int of 64 bits", integer(-_INT_MAX - 1).convert)
NON_NEGATIVE_INT = integer(0)
POSITIVE_INT = integer(1)
COUNT_OR_DEFAULT = optional(NON_NEGATIVE_INT.then(lambda count: count or None))
TEXT = Rule("a str", _text)
PATH = Rule("a path", _text)
BYTES = Rule("bytes", _bytes)
FLAG = Rule("True or False", _flag)
FUNCTION = satisfying("a function", callable)
ITERABLE = with_method("a list", "__iter__", "__getitem__")

_BY_TYPE: dict[object, Rule] = {
    bool: FLAG,
    int: NON_NEGATIVE_INT,
    float: NON_NEGATIVE,
    str: TEXT,
    bytes: BYTES,
    Callable: FUNCTION,
    os.PathLike: PATH,
    BinaryIO: with_method("a binary file", "read", "write"),
    Any: satisfying("anything", lambda _: True),
}


# -- rules from annotations --------------------------------------------------------------------------


class _Unimported:
    """Stands for a class that a module imports only for type checkers. It is recognized by its name."""


class _Names(dict[str, Any]):
    """The names in which a quoted annotation is evaluated."""

    def __missing__(self, name: str) -> Any:
        return getattr(builtins, name, None) or type(name, (_Unimported,), {})


def _rule_of(annotation: Any, names: dict[str, Any]) -> Rule:
    if isinstance(annotation, str | ForwardRef):
        source = annotation if isinstance(annotation, str) else annotation.__forward_arg__
        return _rule_of(eval(source, {}, _Names(names)), names)
    if isinstance(annotation, NewType):
        return _rule_of(annotation.__supertype__, names)
    kind, parts = get_origin(annotation) or annotation, get_args(annotation)
    if kind in _BY_TYPE:
        return _BY_TYPE[kind]
    rules = [_rule_of(part, names) for part in parts if part not in (NoneType, ...)]
    if kind in (Union, UnionType):
        return optional(one_of(*rules)) if NoneType in parts else one_of(*rules)
    return _class_rule(kind, rules) if ... not in parts else list_of(*rules).then(tuple)


def _class_rule(kind: type, parts: list[Rule]) -> Rule:
    name = kind.__name__
    if issubclass(kind, enum.Enum):
        return member_of(kind)
    if parts and issubclass(kind, Iterable):
        if kind is tuple:
            return tuple_of(*parts)
        return _dict_of(*parts) if issubclass(kind, Mapping) else list_of(*parts)
    expected = f"{'an' if name[0] in 'AEIOU' else 'a'} {name}"
    if issubclass(kind, _Unimported):
        return satisfying(expected, lambda value: any(c.__name__ == name for c in value.__class__.__mro__))
    return satisfying(expected, lambda value: isinstance(value, kind) and not isinstance(value, _STRINGS))


@functools.cache
def _parameters(function: Callable[..., Any]) -> Mapping[str, inspect.Parameter]:
    return inspect.signature(function).parameters


def _declared_rule(annotation: object, default: object, function: Callable[..., Any]) -> Rule:
    """Return the rule of a parameter or a field. None may stand for a default that is text, empty or 0."""
    if annotation is inspect.Parameter.empty:
        return _BY_TYPE[Any]
    rule = _rule_of(annotation, inspect.unwrap(function).__globals__)
    return optional(rule, default) if isinstance(default, str) or default in (0, ()) else rule


def checked[T](**rules: Rule) -> Callable[[T], T]:
    """Check the arguments of a function, or of every public method that a class defines.

    A rule is derived when its parameter is first passed, so decorating costs almost nothing. The function
    must check what it receives through `**`.
    """

    def decorate(target: Any) -> Any:
        if isinstance(target, type):
            for name, member in list(vars(target).items()):
                if not name.startswith("_") and not isinstance(member, type):
                    setattr(target, name, decorate(member))
        elif isinstance(target, staticmethod | classmethod):
            return type(target)(decorate(target.__func__))
        elif inspect.isfunction(target):
            return _checking(target, rules)
        return target

    return decorate


def _checking(function: Callable[..., Any], rules: Mapping[str, Rule]) -> Callable[..., Any]:
    known = dict(rules)

    def check(name: str, value: object) -> object:
        if name not in known:
            parameter = _parameters(function)[name]
            known[name] = _declared_rule(parameter.annotation, parameter.default, function)
        return known[name](name, value)

    def call(*args: Any, **kwargs: Any) -> Any:
        parameters, values = _parameters(function), list(args)
        for index, parameter in zip(range(len(args)), parameters.values(), strict=False):
            if parameter.kind is parameter.VAR_POSITIONAL:
                values[index:] = [check(parameter.name, value) for value in args[index:]]
            if parameter.kind > parameter.POSITIONAL_OR_KEYWORD:
                break
            values[index] = check(parameter.name, args[index])
        for name, value in kwargs.items():
            if name in parameters and parameters[name].kind is not inspect.Parameter.VAR_KEYWORD:
                kwargs[name] = check(name, value)
        return function(*values, **kwargs)

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        return await call(*args, **kwargs)

    return functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call)


def check_fields(instance: Any, /, **rules: Rule) -> None:
    """Check and convert the fields of a dataclass that differ from their defaults, in `__post_init__`."""
    for name, field in instance.__dataclass_fields__.items():
        if field.init and (value := getattr(instance, name)) is not field.default:
            owner: Any = next(c for c in type(instance).__mro__ if name in _annotated_names(c))
            if owner.__module__.startswith("bkctl."):  # an application's subclass checks its own fields
                rule = rules.get(name) or _declared_rule(field.type, field.default, owner.__init__)
                object.__setattr__(instance, name, rule(name, value))


def _annotated_names(cls: type) -> Container[str]:
    """Return the names that a class annotates, even if their types are imported only for type checking."""
    return annotationlib.get_annotations(cls, format=annotationlib.Format.FORWARDREF)


# -- payloads ----------------------------------------------------------------------------------------


def payload_list(payloads: Iterable[bytes | bytearray | memoryview]) -> list[bytes]:
    """Return the payloads as a list. Raises TypeError for a single payload, as `payload_bytes` would."""
    if isinstance(payloads, _STRINGS) and payloads:
        raise TypeError(f"payloads must be a list, not {type(payloads).__name__}; use append() for one")
    ITERABLE("payloads", payloads)
    # Each is copied before the next one is requested, because a generator may reuse its buffer.
    return [each if type(each) is bytes else payload_bytes(each) for each in payloads]


def payload_bytes(payload: bytes | bytearray | memoryview) -> bytes:
    """Return a payload as bytes. A non-buffer raises TypeError here, where it cannot fail other adds."""
    if type(payload) is bytes:
        return payload
    try:
        return bytes(memoryview(payload))  # bytes(3) would accept a number
    except TypeError:
        advice = "; call .encode() on it" if isinstance(payload, str) else ""
        raise TypeError(f"a payload must be bytes, not {type(payload).__name__}{advice}") from None
