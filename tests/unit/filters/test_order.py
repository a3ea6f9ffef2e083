"""Rows and times have one order."""

import random
from datetime import UTC, datetime, timedelta

import pytest

from bkctl.errors import BadInputError
from bkctl.filters.conditions import Field, parse_condition
from bkctl.filters.order import sort_rows
from bkctl.filters.quantities import parse_duration_s, parse_since
from bkctl.filters.values import ValueType

TIME = [Field(("time",), lambda moment: moment.isoformat(), ValueType.TIME)]
PERIODS = [
    "%Y", "%Y-%m", "%G-W%V", "%Y-%m-%d", "%Y%m%d", "%Y-%m-%dT%H", "%Y-%m-%d %H:%M", "%Y%m%dT%H%M",
    "%Y-%m-%dT%H:%M:%SZ", "%Y%m%dT%H%M%SZ", "%Y-%m-%dT%H:%M:%S.%fZ",
]  # fmt: skip


def test_missing_values_come_last_in_both_directions():
    values = [None, "b10", 0, "", "b9", -1, [], 2.5]
    assert sort_rows(values, lambda v: v) == [-1, 0, 2.5, "b9", "b10", None, "", []]
    assert sort_rows(values, lambda v: v, descending=True) == ["b10", "b9", 2.5, 0, -1, None, "", []]


@pytest.mark.parametrize("descending", [False, True])
def test_equal_rows_keep_their_order(descending):
    assert sort_rows("bca", len, descending=descending) == ["b", "c", "a"]


@pytest.mark.slow
@pytest.mark.parametrize("period", PERIODS)
def test_a_time_is_before_in_or_after_a_period(period):
    chance = random.Random(period)

    def near_a_boundary():
        """Return a time near one at which a year, a week and all shorter periods begin."""
        distance_ms = 10 ** chance.randint(0, 11)
        return datetime(2024, 1, 1, tzinfo=UTC) + timedelta(
            milliseconds=chance.randint(-distance_ms, distance_ms)
        )

    for _ in range(150):
        typed, moment = near_a_boundary().strftime(period), near_a_boundary()
        symbols = {
            each
            for each in ("<", "<=", "=", "!=", ">=", ">")
            if parse_condition(f"time{each}{typed}", TIME, 0)(moment)
        }
        own = moment.strftime(period)
        if own == typed:
            assert symbols == {"<=", "=", ">="}, (typed, moment)
        else:
            assert symbols == ({"<", "<=", "!="} if own < typed else {">", ">=", "!="}), (typed, moment)


@pytest.mark.parametrize("text", ["6M", "1M2d", "0.02M"])
def test_a_capital_m_is_rejected_with_the_right_spelling(text):
    for parse in parse_duration_s, lambda text: parse_since(text, 0):
        with pytest.raises(BadInputError, match=f"write {text.lower()} for minutes"):
            parse(text)


@pytest.mark.parametrize("text", ["6MS", "6D", "1H30m"])
def test_other_units_ignore_case(text):
    assert parse_duration_s(text) == parse_duration_s(text.lower())
