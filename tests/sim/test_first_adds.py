"""The batched admission of first adds changes nothing but the cost; see `first_adds`."""

from functools import partial

import pytest

from bkctl.server import bookie
from bkctl.server.bookie import Bookie
from bkctl.server.requests import held_adds
from bkctl.server.requests.held_adds import HeldAdds
from tests.sim.first_adds import run_seed
from tests.sim.mutant import Mutant, edited, seeds_until_violation, together


def _without(name, defect, owners, function, before, after=""):
    """`owners` are all the modules that have imported the function, or its class."""
    patches = [partial(edited, owner, function, (before, after)) for owner in owners]
    return Mutant(name, defect, together(*patches), None, 300)


_NEW = [bookie, held_adds], "needs_only_verdict"
_CREATE = [Bookie], "create_for_writer"

MUTANTS = [
    _without("N01", "a read-only bookie creates a ledger", *_NEW, "bookie.read_only", "False"),
    _without("N02", "a full disk gets a ledger", *_NEW, ".accepts_adds"),
    _without("N03", "a tombstone is ignored", *_NEW, "== _ONLY_UNUSED", "[:1] == _ONLY_UNUSED"),
    _without("N04", "a wrong key creates a ledger", [bookie], "accepts_all", "has_key and "),
    _without("N05", "a fence is missed", [bookie], "accepts_all", " and verdict.rejection is None"),
    _without("N06", "an unchecked writer is recorded", *_CREATE, "verdict.identity is None or "),
    _without("N07", "the identity is not recorded", *_CREATE, ", verdict.identity)", ")"),
    _without("N08", "a grace period survives", *_CREATE, "self.removals.cancel(ledger_id)"),
    _without("N09", "an add overtakes a joined one", [HeldAdds], "_release", "self._store_runs()", "pass"),
    _without("N10", "only one record is placed", [bookie], "_place_each", "in sizes", "in sizes[:1]"),
]


@pytest.mark.slow
def test_batches_give_the_results_of_the_general_decision():
    general, batched = zip(*map(run_seed, range(200)), strict=True)
    assert general != batched


@pytest.mark.mutants
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_forgotten_condition_is_found(mutant):
    assert seeds_until_violation(mutant, run_seed), mutant.defect
