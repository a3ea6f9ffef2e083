"""What a release offered to programs and scripts is offered today; there may be more."""

import json

import pytest

from tests.released.accepted import accepted
from tests.released.offered import NEEDS, offered
from tests.released.stored import HERE, VERSIONS

TODAY = offered(HERE.parents[1])
KINDS = [kind for kind in TODAY if not kind.endswith(NEEDS)]


def frozen(version: str, kind: str) -> set[str]:
    lines = json.loads((HERE / version / "offered.json").read_text())[kind]
    assert lines, kind
    return set(lines)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("version", VERSIONS)
def test_nothing_has_gone(version: str, kind: str) -> None:
    assert sorted(frozen(version, kind) - set(TODAY[kind])) == []


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind + NEEDS in TODAY])
@pytest.mark.parametrize("version", VERSIONS)
def test_no_more_must_be_given(version: str, kind: str) -> None:
    """Existing commands and functions gain no required arguments, but new ones may have any."""
    new_names = set(TODAY[kind]) - frozen(version, kind)
    more = set(TODAY[kind + NEEDS]) - frozen(version, kind + NEEDS)
    assert [line for line in sorted(more) if name_of(line) not in new_names] == []


@pytest.mark.parametrize("version", VERSIONS)
def test_hidden_commands_and_options_are_still_accepted(version):
    released, today = json.loads((HERE / version / "accepted.json").read_text()), accepted()
    assert "bkctl ledger list" in released
    gone = {
        command: set(options.split()) - today.get(command, set()) for command, options in released.items()
    }
    assert {command: options for command, options in gone.items() if options} == {}


def name_of(line: str) -> str:
    """As in `bkctl ledger show argument 1`, `bkctl shell readledger -l`, `BookKeeper.append(payload)`."""
    return line.partition("(")[0].partition(" argument ")[0].partition(" -")[0]
