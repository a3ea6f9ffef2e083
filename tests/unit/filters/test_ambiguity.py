"""A condition that can be read in two ways is rejected with the right spelling."""

import pytest

from bkctl.errors import BadInputError
from bkctl.filters.conditions import Field, parse_condition, require_unambiguous
from bkctl.filters.values import ValueType

KEYS = ("ledger_id", "ctime", "age")


@pytest.mark.parametrize(
    ("condition", "advice"),
    [
        ("ctime > 30d", "'age<30d' or 'age>30d'"),
        ("age >= 30", "30d or 30s"),
        ("ledger_id != 100,200", "repeat"),
    ],
)
def test_an_ambiguous_condition_is_rejected(condition, advice):
    with pytest.raises(BadInputError, match=advice):
        require_unambiguous(*condition.split(), KEYS)


@pytest.mark.parametrize("condition", ["ctime > 2026-01-31", "age > 30d", "age > 0", "ledger_id > 1,000"])
def test_a_clear_condition_is_accepted(condition):
    assert require_unambiguous(*condition.split(), KEYS) is None


def selected(condition, value_type):
    holds = parse_condition(condition, [Field(("owner",), str, value_type)], 0)
    return [owner for owner in ("a", "b", "a,b", "1,0,0", "stream a") if holds(owner)]


@pytest.mark.parametrize("value_type", [ValueType.TEXT, None])
@pytest.mark.parametrize("symbol", ["=", "!="])
@pytest.mark.parametrize(
    "text", ["a,b", "a, b", "a,1", "1.2.3.4:5,1.2.3.6:5", "a|b", "a;b", '"a"', "a*", "a?", "a and state=open"]
)
def test_a_text_that_looks_like_syntax_is_rejected(symbol, text, value_type):
    with pytest.raises(BadInputError, match=f"use {symbol}= for exactly this text"):
        selected(f"owner{symbol}{text}", value_type)


@pytest.mark.parametrize("value_type", [ValueType.LIST, None])
@pytest.mark.parametrize("value", [["b", "env=prod"], {"a": "b", "env": "prod"}])
def test_a_list_is_compared_by_its_items(value, value_type):
    fields = [Field(("meta",), lambda row: row, value_type)]
    conditions = "meta=env=prod", "meta!=env=prod", "meta=env", "meta!=env"
    assert [parse_condition(each, fields, 0)(value) for each in conditions] == [True, False, False, True]
    with pytest.raises(BadInputError, match="use ~ to search them"):
        parse_condition("meta!=b1", fields, 0)([{"ensemble": ["b1"]}])


@pytest.mark.parametrize("condition", ["owner<>a", "owner=~a"])
def test_an_operator_of_another_language_is_rejected(condition):
    with pytest.raises(BadInputError, match="there is no operator"):
        selected(condition, ValueType.TEXT)


@pytest.mark.parametrize(
    ("rest", "owners"),
    [
        ("==a,b", ["a,b"]),
        ("!==a,b", ["a", "b", "1,0,0", "stream a"]),
        ("=stream a", ["stream a"]),
        ("=1,0,0", ["1,0,0"]),
        ("~a,", ["a,b"]),
    ],
)
def test_any_text_can_be_selected(rest, owners):
    assert selected(f"owner{rest}", ValueType.TEXT) == owners
