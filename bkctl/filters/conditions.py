"""Parses a condition on one column, such as `state=open`, `size>1.5G`, `used>=80%` or `age>30d`.

The value is parsed by the column's type, and a value that does not fit is an error. A mistyped condition
therefore never selects all rows or none, which matters because the result may be piped into a deletion.

| Operator | Holds if the row's value |
|---|---|
| `=`, `!=` | equals the given one, is displayed like it, or is a list that has it as an item |
| `==`, `!==` | equals the given text as a whole, even if that looks like a list or a pattern |
| `<`, `<=`, `>`, `>=` | is ordered so; a missing value never is |
| `~` | contains the given text, as stored or as displayed |

An empty value or `-` stands for a missing one.

A time names a period, such as a whole day. A row's time is before it (`<`), in it (`=`) or after it (`>`).
"""

import operator
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from bkctl.errors import BadInputError
from bkctl.filters.quantities import is_duration
from bkctl.filters.values import ValueType, parse_amount, parse_flag, parse_period, time_ms_of
from bkctl.formats.long_names import natural_sort_key

OPERATORS = "!==|!=|<=|>=|==|=|<|>|~"
UNKNOWN = "?"  # displays a missing amount that must not be mistaken for zero
_CONDITION = re.compile(rf"([^<>=!~]++)({OPERATORS})(.*)", re.DOTALL)
_ORDERS: dict[str, Callable[[Any, Any], bool]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
_DECORATION = re.compile(r"[^\w%./:+-]")  # spaces, thousands separators, bars and symbols
# Quotes, lists, patterns and conditions
_SYNTAX = re.compile(r"""^["']|[,;|*?]|\w ?(?:!=|[<>~])|\s[\w-]++=""")
_DLSN = re.compile(r"\d++,\d++,\d++")
_MISSING = ("", "-")
_AMOUNTS = (ValueType.NUMBER, ValueType.SIZE)

_ValueTest = Callable[[Any], bool]


@dataclass(frozen=True, slots=True)
class Field[R]:
    """A column that conditions can refer to.

    Attributes:
        names: Its key, followed by its titles.
        value: Returns a row's value, or None if it is missing.
        type: The type of its values. If it is None, each value has the type that `ValueType.of` returns.
        displays: Returns the texts in which a row's value is displayed.
        words: All possible values. A condition that can match none of them is rejected.
        searched: Whether the plain words of `top`'s filter line are matched against it.
    """

    names: tuple[str, ...]
    value: Callable[[R], Any]
    type: ValueType | None = None
    displays: Callable[[R], Collection[str]] = lambda _row: ()
    words: Collection[str] = ()
    ignore_case: bool = False
    searched: bool = True


def normal_name(name: str) -> str:
    """Return the form in which names of columns are compared: `Last entry` becomes `last_entry`."""
    return re.sub(r"[-_ ]+", "_", name.strip().lower())


def find_field[R](name: str, fields: Sequence[Field[R]]) -> Field[R]:
    """Return the field with this key, or else with this title. Raises BadInputError."""
    wanted = normal_name(name)
    for names in (slice(1), slice(1, None)):
        for field in fields:
            if wanted in map(normal_name, field.names[names]):
                return field
    keys = ", ".join(field.names[0] for field in fields)
    raise BadInputError(f"no column '{name[:100]}' here; the columns are {keys}")


def column_of(expression: str) -> str:
    """Return the normal name of the column that a condition refers to, or "" if it is malformed."""
    match = _CONDITION.fullmatch(expression)
    return "" if match is None else normal_name(match[1])


def parse_condition[R](expression: str, fields: Sequence[Field[R]], now_ms: int) -> Callable[[R], bool]:
    """Return a test for rows. Raises BadInputError, and so does the test if the column declares no type."""
    match = _CONDITION.fullmatch(expression)
    if match is None:
        raise BadInputError(f"invalid filter '{expression[:200]}'; use COLUMN=value, !=, <, >, <=, >= or ~")
    field, symbol, text = find_field(match[1].strip(), fields), match[2], match[3].strip()
    require_unambiguous(field.names[0], symbol, text, [each.names[0] for each in fields])
    return _Condition(expression, field, symbol, text, now_ms).holds


class _Condition[R]:
    def __init__(self, expression: str, field: Field[R], symbol: str, text: str, now_ms: int) -> None:
        self._expression = expression
        self._field = field
        self._is_literal = symbol.endswith("==")
        self._symbol = symbol[:-1] if self._is_literal else symbol
        self._text = text.lower() if field.ignore_case else text
        self._typed = text
        self._now_ms = now_ms
        self._tests: dict[ValueType, _ValueTest] = {}
        is_equality = self._symbol in ("=", "!=")
        self._wants_missing = is_equality and (
            text in _MISSING or (text == UNKNOWN and field.type in _AMOUNTS)
        )
        if not text and not is_equality:
            raise self._error(f"a value must follow {symbol}")
        if text.startswith(("=", "<", ">", "~")) and not self._is_literal and symbol != "~":
            raise self._error(f"there is no operator {symbol}{text[0]}; use =, !=, <, >, <=, >= or ~")
        if not self._wants_missing:
            self._check_words()
            if field.type is not None and symbol != "~":
                self._test_for(field.type)

    def holds(self, row: R) -> bool:
        value = self._field.value(row)
        if self._symbol in ("=", "!="):
            return self._equals(row, value) == (self._symbol == "=")
        if value is None:
            return False
        if self._symbol == "~":
            return any(self._text in text for text in self._texts(row, value))
        return self._test_for(self._field.type or ValueType.of(value))(value)

    def _equals(self, row: R, value: Any) -> bool:
        if self._wants_missing:
            return value is None or any(text in _MISSING for text in self._texts(row, value))
        if value is None:
            return self._text in self._texts(row, value)  # a column may show another field instead
        value_type = self._field.type or ValueType.of(value)
        if self._test_for(value_type)(value):
            return True
        if value_type is ValueType.LIST and not self._is_literal:
            return self._text in self._items(value)
        if value_type in (ValueType.TEXT, ValueType.LIST):
            return self._text in map(str.strip, self._texts(row, value))
        return _undecorated(self._text) in map(_undecorated, self._field.displays(row))

    def _items(self, value: Any) -> list[str]:
        items = value.split() if isinstance(value, str) else value
        if isinstance(value, Mapping):
            items = [f"{key}={item}" for key, item in value.items()]
        if any(isinstance(item, Mapping | list | tuple) for item in items):
            raise self._error(f"the items of {self._field.names[0]} have several parts; use ~ to search them")
        return [str(item).lower() if self._field.ignore_case else str(item) for item in items]

    def _texts(self, row: R, value: Any) -> list[str]:
        texts = [*self._field.displays(row)]
        if isinstance(value, str | int | float):
            texts.append(str(value))
        return [text.lower() for text in texts] if self._field.ignore_case else texts

    def _check_words(self) -> None:
        words = [word.lower() for word in self._field.words]
        if not words or self._symbol in _ORDERS:
            return
        wanted = self._text.lower()
        if not (any(wanted in word for word in words) if self._symbol == "~" else wanted in words):
            raise BadInputError(
                f"filter '{self._expression}' matches no {self._field.names[0]}; "
                f"possible values are {', '.join(self._field.words)}"
            )

    def _test_for(self, value_type: ValueType) -> _ValueTest:
        """Return the test for values of a type. For `!=`, it tests equality."""
        if value_type not in self._tests:
            try:
                self._tests[value_type] = self._parse(value_type)
            except BadInputError as error:
                raise self._error(str(error)) from None
        return self._tests[value_type]

    def _parse(self, value_type: ValueType) -> _ValueTest:
        order = _ORDERS.get(self._symbol)
        if order and (self._field.words or value_type in (ValueType.LIST, ValueType.FLAG)):
            raise BadInputError(f"{self._field.names[0]} has no order; use =, != or ~")
        match value_type:
            case ValueType.FLAG:
                flag = parse_flag(self._typed)
                return lambda value: value is flag
            case ValueType.TEXT | ValueType.LIST:
                return self._text_test(order)
            case ValueType.TIME:
                return _time_test(order, *parse_period(self._typed, self._now_ms))
        amount, compare = parse_amount(self._typed, value_type), order or operator.eq
        return lambda value: isinstance(value, int | float) and compare(value, amount)

    def _text_test(self, order: Callable[[Any, Any], bool] | None) -> _ValueTest:
        if order is None:
            if not (self._is_literal or _DLSN.fullmatch(self._typed)) and _SYNTAX.search(self._typed):
                raise BadInputError(
                    "a value is one text, without lists, quotes or wildcards; give each condition its own"
                    f" --filter, or use {self._symbol}= for exactly this text"
                )
            return lambda _value: False  # `_equals` compares the texts
        wanted, fold = natural_sort_key(self._text), str.lower if self._field.ignore_case else str
        return lambda value: order(natural_sort_key(fold(str(value))), wanted)

    def _error(self, reason: str) -> BadInputError:
        return BadInputError(f"invalid filter '{self._expression[:200]}': {reason}")


def _time_test(order: Callable[[Any, Any], bool] | None, start_ms: int, end_ms: int) -> _ValueTest:
    """Return a test that compares a time with the nearest instant of a period."""
    compare = order or operator.eq

    def test(value: Any) -> bool:
        time_ms = time_ms_of(value)
        if time_ms is None:
            return False
        nearest_ms = min(max(time_ms, start_ms), end_ms - 1)
        return compare(time_ms, nearest_ms)

    return test


def _undecorated(text: str) -> str:
    return _DECORATION.sub("", text).lower()


def require_unambiguous(key: str, symbol: str, text: str, keys: Collection[str]) -> None:
    """Reject a condition on the column `key` that would select other rows than it appears to."""
    is_order = symbol[0] in "<>"
    if key == "ctime" and "age" in keys and is_order and is_duration(text):
        one, other = f"age{symbol.translate(str.maketrans('<>', '><'))}{text}", f"age{symbol}{text}"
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
