"""The rules of the life cycle hold for every combination of stages that a bookie can observe."""

from itertools import combinations

import pytest

from bkctl.server.life_cycle.table import Outcome, Request, Stage, decide

PROCEEDS = {Outcome.ALLOW, Outcome.PURGE}
WITHOUT_LEDGER = (Stage.OFFLINE, Stage.RETAINED, Stage.TOMBSTONE, Stage.HANDED_OFF)
COMPANIONS = {
    Stage.STORED: (Stage.FENCED, Stage.LEFTOVER, Stage.LEAVING, Stage.HANDED_OFF),
    Stage.REMOVED: WITHOUT_LEDGER,
    Stage.UNUSED: WITHOUT_LEDGER,
}
STATES = [
    {base, *others}
    for base, companions in COMPANIONS.items()
    for count in range(len(companions) + 1)
    for others in combinations(companions, count)
]


@pytest.mark.parametrize("stages", STATES, ids=lambda stages: "+".join(sorted(each.name for each in stages)))
def test_no_request_loses_mixes_or_unfences(stages):
    outcomes = {request: decide(request, stages)[1] for request in Request}
    allowed = {request for request in Request if outcomes[request] in PROCEEDS}

    if stages & {Stage.OFFLINE, Stage.RETAINED, Stage.STORED}:
        assert Outcome.DENY not in outcomes.values(), "I12"
    if stages & {Stage.OFFLINE, Stage.RETAINED}:
        assert not allowed
    if Stage.HANDED_OFF in stages:
        assert outcomes[Request.FENCE] is Outcome.UNKNOWN, "I12"
    if Stage.TOMBSTONE in stages:
        assert Request.ADD not in allowed, "I11"
    if stages & {Stage.TOMBSTONE, Stage.FENCED}:
        assert Request.REUSE not in allowed
    if Stage.STORED in stages:
        assert outcomes[Request.REUSE] is not Outcome.ALLOW, "I2"
    if Stage.REMOVED in stages:
        assert outcomes[Request.ADD] is not Outcome.ALLOW, "a replay could mix the two ledgers"
        assert outcomes[Request.JOIN] is not Outcome.ALLOW
    is_own_entry = Stage.STORED in stages and Stage.LEFTOVER not in stages
    assert (Request.READ in allowed) == (Stage.STORED in stages)
    assert (Request.RECOVER in allowed) == is_own_entry
    assert (Request.CONFIRM in allowed) == (is_own_entry and Stage.LEAVING not in stages)
    assert (Request.COLLECT in allowed) == (Stage.LEAVING in stages), "I21"
