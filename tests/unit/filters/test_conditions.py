"""Conditions parse their value by the column's type, and reject what does not fit."""

import random

import pytest

from bkctl.errors import BadInputError
from bkctl.filters.conditions import Field, parse_condition
from bkctl.filters.quantities import parse_since
from bkctl.filters.search import parse_filter
from bkctl.filters.values import ValueType
from bkctl.runtime.text import format_bytes

NOW_MS = parse_since("2026-03-10T12:00:00Z", 0)
ROW = {
    "id": (1 << 53) + 1,
    "lac": -1,
    "adds": 1200.0,
    "length": 1540,
    "used": 0.814,
    "uptime": 200,
    "p99": 6.5,
    "ctime": "2026-03-10T11:30:15.250Z",
    "state": "rw",
    "bookie": "b10:3181",
    "name": "a+b c",
    "fenced": True,
    "missing": None,
    "any": "2026-03-10T11:30:15.250Z",
}


def field(key, value_type, *titles, display=None, **options):
    displays = (lambda row: [display(row[key])]) if display else lambda _row: ()
    return Field((key, *titles), lambda row: row[key], value_type, displays, **options)


FIELDS = [
    field("id", ValueType.NUMBER),
    field("lac", ValueType.NUMBER),
    field("adds", ValueType.NUMBER, "ADDS/s"),
    field("length", ValueType.SIZE, "SIZE", display=format_bytes),
    field("used", ValueType.RATIO, display="███░ {:.0%}".format),
    field("uptime", ValueType.SECONDS),
    field("p99", ValueType.MILLISECONDS, "P99 ms"),
    field("ctime", ValueType.TIME, "CREATED"),
    field("state", ValueType.TEXT, words=("rw", "ro"), ignore_case=True),
    field("bookie", ValueType.TEXT),
    field("name", ValueType.TEXT),
    field("fenced", ValueType.FLAG),
    field("missing", ValueType.SIZE),
    field("any", None),
]

HOLD = [
    "id=9007199254740993", "id>0x20000000000000", "lac=-1", "lac<0", "adds=1,200", "ADDS/s>=1.2k",
    "adds==1200", "size>1.5K", "size=1.5 KiB", "length=1540", "size<1MB", "used>80%", "used=81%", "used<0.9",
    "uptime=3m20s", "uptime>90", "P99 ms<7", "p99>5ms", "p99<1s", "state=RW", "state~w", "bookie>b9",
    "name=a+b c", "fenced=yes", "fenced!=false", "missing=", "missing=-", "missing!=5", "size!=-",
    "ctime<10m", "ctime>30d", "created=2026-03-10", "ctime=2026-03", "ctime=2026", "ctime~T11:30",
    "ctime=2026-03-10T11:30:15Z", "ctime=2026-03-10T12:30+01:00", "ctime=2026-03-10 11:30:15 UTC",
    "ctime=2026-03-10 06:30:15 -0500", "ctime<=2026-03-10", "ctime>2026-03-10T12:00:00+01:00", "any>1h",
]  # fmt: skip
DO_NOT_HOLD = [
    "id=9007199254740992", "size=1.5K", "size!=1.5 KiB", "used>82%", "used=80%", "uptime>1h", "state=ro",
    "name=A+B C", "fenced=no", "missing>0", "missing<5", "missing~x", "size=-", "ctime<30d", "ctime<7d",
    "ctime>10m", "ctime>2026-03-10", "ctime=2026-03-09", "ctime=2026-03-10T11:30+01:00", "any<30d",
]  # fmt: skip
INVALID = [
    "", "size", "=5", "colour=red", "size>", "ctime<", "name~", "size>big", "size=big", "size>nan",
    "size<inf", "ctime<1770000000",
    "size>30d", "id>1,2", "id=>5", "id>--1", "used>80", "used>high", "uptime>1y", "fenced=maybe", "fenced>no",
    "state=down", "state>ro", "missing>big", "ctime<yesterday", "ctime<30", "ctime<30 days",
    "ctime<Sun Feb  8 12:00:00 UTC 2026", "ctime<2026-13", "ctime<2026-03-10 12:00 CET", "any<yesterday",
]  # fmt: skip


@pytest.mark.parametrize("expression", HOLD + DO_NOT_HOLD)
def test_a_condition(expression):
    assert parse_condition(expression, FIELDS, NOW_MS)(ROW) is (expression in HOLD)


@pytest.mark.parametrize("expression", INVALID)
def test_an_invalid_condition_is_an_error(expression):
    with pytest.raises(BadInputError):
        parse_condition(expression, FIELDS, NOW_MS)(ROW)


def test_a_declared_type_rejects_a_value_before_there_are_rows():
    with pytest.raises(BadInputError, match="invalid filter 'created<soon': 'soon' is not a valid time"):
        parse_condition("created<soon", FIELDS, NOW_MS)


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ("", True), ("! ", True), ("! ro", True), ("! rw", False), ("! rw adds>5000", True), ("! !ro", False),
        ("RW", True), ("!rw", False), ("!", True), ("adds>1000 ro", False), ("a+b(", False), (r"a\+b", True),
        ("size=1.5 KiB rw", True), ("size > 2K", False), ("p99 ms<7 ^b10", True), ('name="a+b c"', True),
    ],
)  # fmt: skip
def test_a_filter_line(text, holds):
    assert parse_filter(text, FIELDS, NOW_MS)(ROW) is holds


@pytest.mark.parametrize("text", ["colour=red", "rw adds=x", "size>"])
def test_an_invalid_filter_line_is_an_error(text):
    with pytest.raises(BadInputError):
        parse_filter(text, FIELDS, NOW_MS)


@pytest.mark.system
def test_mutated_conditions_raise_no_other_error():
    rng, accepted = random.Random(1), 0
    for _ in range(5000):
        characters = list(rng.choice(HOLD))
        for _ in range(rng.randint(1, 3)):
            characters.insert(rng.randrange(len(characters)), rng.choice(["9" * 400, *'09-+.,:%eT Z"<=\0é']))
        for parse in (parse_condition, parse_filter):
            try:
                accepted += isinstance(parse("".join(characters), FIELDS, NOW_MS)(ROW), bool)
            except BadInputError:
                continue
    assert accepted > 500
