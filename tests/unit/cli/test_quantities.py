"""The grammar of durations, sizes, rates and percentages, and its use by every option of these kinds."""

from collections.abc import Callable

import click
import pytest

from bkctl.cli import quantities
from bkctl.errors import BadInputError
from bkctl.filters.quantities import (
    parse_byte_rate,
    parse_count_rate,
    parse_duration_s,
    parse_percent,
    parse_ratio,
    parse_size,
)
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.declared_traits import NODES

_VALUES: dict[Callable[[str], float], dict[str, float]] = {
    parse_duration_s: {
        "0": 0, "2": 2, ".5": 0.5, "1e3": 1000, "500ms": 0.5, "1.5s": 1.5, "10m": 600, "2H": 7200,
        "1h30m": 5400, "2d": 172_800, "999999w": 999_999 * 604_800,
    },
    parse_size: {
        "1500": 1500, "1_000": 1000, "7B": 7, "50M": 50 << 20, "50mb": 50 << 20, "50MiB": 50 << 20,
        "1.5G": 3 << 29, "1.5 GiB": 3 << 29, "9007199254740993": 2**53 + 1,
    },
    parse_byte_rate: {"0": 0, "1e6": 1e6, "50M": 50 << 20, "50MB/s": 50 << 20},
    parse_count_rate: {"0.5": 0.5, "100/s": 100},
    parse_percent: {"10": 10, "10%": 10, "0.5%": 0.5},
    parse_ratio: {"0.2": 0.2, "20%": 0.2, "1": 1},
}  # fmt: skip


@pytest.mark.parametrize("parse", _VALUES)
def test_values(parse: Callable[[str], float]) -> None:
    assert {text: parse(text) for text in _VALUES[parse]} == _VALUES[parse]


@pytest.mark.parametrize("parse", _VALUES)
def test_invalid_values_are_rejected_with_examples(parse: Callable[[str], float]) -> None:
    for text in ("", "s", "%", "-1", "-5m", "nan", "nan%", "inf", "1e400", "1e30", "9" * 5000, "soon", "1x"):
        with pytest.raises(BadInputError, match="; use "):
            parse(text)


def test_a_bare_number_keeps_the_unit_of_its_option() -> None:
    milliseconds = quantities.whole_duration("ms", 60_000)
    assert [milliseconds.convert(text, None, None) for text in ("7", "2s", "60000")] == [7, 2000, 60_000]
    with pytest.raises(BadInputError, match="not a duration"):
        parse_duration_s("7", bare_unit=None)


def test_delay_accepts_a_duration(bkctl: Bkctl, uri: str) -> None:
    assert bkctl("autorecovery", "delay", "10m", "-u", uri, "-o", "name", "--timeout", "10m").out == "600\n"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("version --timeout nan", "'nan' is not a duration"),
        ("version --timeout 0", "less than the minimum"),
        ("top --refresh 2m", "more than the maximum, 60 s"),
        ("autorecovery delay 500ms", "not a multiple of 1s"),
        ("cluster rebalance --max-skew 101%", "too large for a percentage"),
        ("bench write --size 0.5", "less than one byte"),
        ("log truncate orders --older-than 7", "'7' is not a duration"),
    ],
)
def test_a_rejected_value_is_one_line(bkctl: Bkctl, line: str, message: str) -> None:
    result = bkctl(*line.split())
    assert (result.code, result.err.count("\n")) == (2, 1)
    assert message in result.err


def test_no_option_has_a_grammar_of_its_own() -> None:
    own = {"S", "MS", "SECONDS", "[SECONDS]", "SPAN", "AGE", "BYTES", "BYTES/S"}
    deviating = [
        f"{node.line} {parameter.opts[0]}"
        for node in NODES
        for parameter in (*node.options, *node.arguments)
        if node.path[:1] != ("shell",)
        and (parameter.metavar in own or isinstance(parameter.type, click.types.FloatParamType))
    ]
    assert deviating == []
