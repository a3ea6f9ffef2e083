"""The documented interfaces of the last release are offered today; there may be more."""

import json

import pytest

from tests.released.offered import REQUIRED, offered
from tests.released.stored import HERE, INTERFACES

TODAY = offered(HERE.parents[1])
RELEASED = json.loads((INTERFACES / "offered.json").read_text())


@pytest.mark.parametrize("kind", [kind for kind in RELEASED if kind != REQUIRED])
def test_nothing_has_gone(kind):
    assert RELEASED[kind]
    assert sorted(set(RELEASED[kind]) - set(TODAY[kind])) == []


def test_a_released_command_gains_no_required_argument():
    more = sorted(set(TODAY[REQUIRED]) - set(RELEASED[REQUIRED]))
    assert [line for line in more if command_of(line) in RELEASED["commands"]] == []


def command_of(line):
    """As in `bkctl ledger show argument 1` and `bkctl shell readledger -l`."""
    return line.partition(" argument ")[0].partition(" -")[0]
