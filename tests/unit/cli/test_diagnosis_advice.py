"""An operator who only pastes what `ledger diagnose` prints ends the problem, or learns what to do.

The output goes through a pipe, and the current context is another cluster, which must stay unchanged.
"""

import re
import shlex
from itertools import count

import pytest

from bkctl.inspection.diagnosis import DiagnosisCode
from bkctl.types import IMPORTING_KEY, MetadataState
from tests.unit.cli.results import items
from tests.unit.cli.terminal_output import four_bookies  # noqa: F401 # a fixture

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("addressed_advice")]

OPEN, IN_RECOVERY = MetadataState.OPEN, MetadataState.IN_RECOVERY
STEPS_MAX = 3
DIAGNOSE = "bkctl -C prod ledger diagnose 42 --observe 10ms"
SCENARIOS = {}


def produces(verdict, person=""):
    """Register a scenario. Unless the advice says what a `person` must do, it must lead to HEALTHY."""

    def register(scenario):
        SCENARIOS[verdict] = scenario, person
        return scenario

    return register


def keep_adding(cluster):
    """Make the last entry appear between the two checks of the first diagnosis."""
    late, looks = cluster["a"].entries[42].pop(9), count(1)

    def add(request):
        if hasattr(request, "HasField") and request.HasField("readLacRequest") and next(looks) == 2:
            cluster["a"].entries[42][9] = late

    cluster["a"].before_answer = add


@produces("METADATA_DAMAGED", person="restore its metadata from a backup, or delete the ledger")
def corrupt_metadata(cluster):
    cluster.store("00/0000/L0042", b"BookieMetadataFormatVersion\t3\nxx")


@produces("IMPORT_UNFINISHED", person="wait for that import, or run it again")
def unfinished_import(cluster):
    cluster.ledger(42, custom_metadata={IMPORTING_KEY: b"1"})


@produces("NO_BOOKIE_REACHABLE", person="--proxy-url")
def unreachable_network(cluster):
    cluster.ledger(42)
    cluster.down(*"abcd")


@produces("ENTRIES_LOST")
def lost_entry(cluster):
    cluster.ledger(42)
    for name in "abc":
        del cluster[name].entries[42][4]


@produces("RECOVERY_BLOCKED", person="restart b, c")
def too_few_to_fence(cluster):
    cluster.ledger(42, state=IN_RECOVERY)
    cluster.down(*"bc")


@produces("ENTRIES_UNREACHABLE", person="restart a, b, c")
def all_replicas_down(cluster):
    cluster.ledger(42)
    cluster.down(*"abc")


@produces("RECOVERY_NEEDED")
def abandoned_recovery(cluster):
    cluster.ledger(42, state=IN_RECOVERY)


@produces("RECOVERY_RUNNING")
def running_recovery(cluster):
    cluster.ledger(42, state=IN_RECOVERY)
    keep_adding(cluster)


@produces("WRITE_BLOCKED", person="make them writable, or add a bookie")
def read_only_bookies(cluster):
    cluster.ledger(42, state=OPEN)
    for name in "bcd":
        cluster.make_read_only(name)


@produces("REPLICAS_MISSING")
def missing_replica(cluster):
    cluster.ledger(42)
    del cluster["b"].entries[42][4]


@produces("BOOKIES_DOWN", person="restart b")
def one_bookie_down(cluster):
    cluster.ledger(42)
    cluster.down("b")


@produces("WRITER_ALIVE", person="a writer is active")
def active_writer(cluster):
    cluster.ledger(42, state=OPEN)
    keep_adding(cluster)


@produces("WRITER_UNKNOWN")
def hung_writer(cluster):
    cluster.ledger(42, state=OPEN)


@produces("HEALTHY")
def intact_ledger(cluster):
    cluster.ledger(42)


def test_every_verdict_has_a_scenario():
    codes = list(DiagnosisCode)
    assert set(SCENARIOS) == set(codes[: codes.index(DiagnosisCode.HEALTHY) + 1])


@pytest.mark.parametrize("verdict", SCENARIOS)
def test_the_advice_reaches_the_goal(bkctl, uri, four_bookies, tmp_path, monkeypatch, verdict):  # noqa: F811
    def paste(line):
        result = bkctl(*shlex.split(line)[1:])
        if asked := re.search(r"add (--yes|--confirm \d+) ", result.err):
            return paste(f"{line} {asked[1]}")
        assert result.code != 2, result.err
        return result.out + result.err

    monkeypatch.delenv("BKCTL_METADATA_URI")
    staging = f"sqlite://{tmp_path}/staging.db"
    for words in (f"cluster init -u {staging}", f"context add staging {staging}", f"context add prod {uri}"):
        assert bkctl(*words.split()).code == 0
    assert bkctl("context", "use", "staging").code == 0
    before = items(bkctl("metadata", "tree", "-o", "json"))
    scenario, person = SCENARIOS[verdict]
    scenario(four_bookies)

    printed, entered = paste(DIAGNOSE), [DIAGNOSE]
    assert f"verdict: {verdict}\n" in printed
    assert person in printed
    while commands := re.findall(r"(?m)^(?:next|to do that): (bkctl .*)", printed):
        assert commands[0].startswith("bkctl -C prod ")
        assert commands[0] not in entered
        assert len(entered) <= STEPS_MAX
        entered.append(commands[0])
        printed = paste(commands[0] + " --timeout 0.2" * ("ledger tail" in commands[0]))  # it never ends
    if not person:
        assert "verdict: HEALTHY\n" in paste(DIAGNOSE), printed
    assert items(bkctl("metadata", "tree", "-o", "json")) == before
