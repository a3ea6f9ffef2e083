"""Parses the filter line of `top`, whose terms are separated by spaces and must all hold.

    column>value   a condition, as for --filter; see `conditions`. Quote a text that contains spaces.
    word           a case-insensitive regular expression that must match at least one value
    !word          a regular expression that must match no value

A leading `! ` inverts the whole filter. A regular expression must be simple, because one such as `(.*)*x`
would block the screen for hours.
"""

import re
import warnings
from collections.abc import Callable, Iterator, Sequence

from bkctl.errors import BadInputError
from bkctl.filters.conditions import OPERATORS, Field, column_of, normal_name, parse_condition

_VALUE = r'"[^"]*"|[0-9.]+ (?:[KMGTP]i)?B(?:/s)?(?!\S)|\S*'  # a size is displayed with a space
_ESCAPED_OR_CLASS = re.compile(r"\\.|\[(?:\\.|[^][\\])*+\]")
_CHOICE = re.compile(r"\(\??|[*+?{][?+]?")
_CHOICES_MAX = 4


def parse_filter[R](text: str, fields: Sequence[Field[R]], now_ms: int) -> Callable[[R], bool]:
    """Return a test for rows. An invalid pattern is matched as plain text. Raises BadInputError."""
    wanted, inverse = split_inverse(text)
    tests = [
        parse_condition(term, fields, now_ms) if is_condition else _word_test(term, fields)
        for term, is_condition in split_terms(wanted, fields)
    ]
    if not tests:
        return lambda _row: True
    return lambda row: all(test(row) for test in tests) != inverse


def conditions_on[R](text: str, field: Field[R], fields: Sequence[Field[R]]) -> list[str]:
    """Return the conditions of a filter that refer to one of the fields."""
    names = [normal_name(name) for name in field.names]
    return [
        term for term, is_condition in split_terms(text, fields) if is_condition and column_of(term) in names
    ]


def split_inverse(text: str) -> tuple[str, bool]:
    """Return the filter without a leading `! `, and whether it had one."""
    inverse = text == "!" or text.startswith("! ")
    return (text[2:].strip(), True) if inverse else (text, False)


def invert_filter(text: str) -> str:
    """Return the filter that selects exactly the other rows."""
    wanted, inverse = split_inverse(text)
    return wanted if inverse else f"! {wanted}"


def split_terms[R](text: str, fields: Sequence[Field[R]]) -> Iterator[tuple[str, bool]]:
    """Yield each term, and whether it is a condition."""
    titles = [re.escape(normal_name(name)).replace("_", " ") for field in fields for name in field.names]
    name = "|".join([*(title for title in titles if " " in title), r"[^\s<>=!~]+"])
    for term in re.finditer(rf"({name}) ?({OPERATORS}) ?({_VALUE})|\S+", text, re.IGNORECASE):
        yield (term[1] + term[2] + term[3].strip('"'), True) if term[2] else (term[0], False)


def _word_test[R](word: str, fields: Sequence[Field[R]]) -> Callable[[R], bool]:
    inverse = word.startswith("!") and len(word) > 1
    pattern = _pattern(word[1:] if inverse else word)

    def test(row: R) -> bool:
        values = (field.value(row) for field in fields if field.searched)
        return any(pattern.search(str(value)) for value in values if value is not None) != inverse

    return test


def _pattern(word: str) -> "re.Pattern[str]":
    try:
        with warnings.catch_warnings(action="ignore"):  # about a future meaning of `[[`, for example
            pattern = re.compile(word, re.IGNORECASE)
    except re.error, OverflowError, RecursionError, ValueError:
        return re.compile(re.escape(word), re.IGNORECASE)
    operators = _ESCAPED_OR_CLASS.sub(".", word)
    if re.search(r"\)[*+{]", operators) or len(_CHOICE.findall(operators)) > _CHOICES_MAX:
        raise BadInputError(
            f"the pattern '{word[:100]}' could take too long; repeat no group, and use at most"
            f" {_CHOICES_MAX} groups and repetitions in a word"
        )
    return pattern
