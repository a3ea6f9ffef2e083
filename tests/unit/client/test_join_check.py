"""A writer or a recovery does not name a replacement that may serve an earlier ledger with its id."""

import pytest

from bkctl.client.ensemble.join_check import JoinCheck
from bkctl.wire.events import Contents
from tests.unit.client.fake_cluster import FakeCluster

pytestmark = pytest.mark.instant

CHECKS = {"chosen id": {"is_chosen": True}, "generated id": {}, "recovery": {"is_recovery": True}}

# For each state of the spare, the checks that admit it with an ack quorum, and those that do without one.
ADMITTED = {
    "empty": ({*CHECKS}, {*CHECKS}),
    "own entries": ({*CHECKS}, {*CHECKS}),
    "another ledger": (set(), {"recovery"}),
    "both ledgers": (set(), {"recovery"}),
    "entries of unknown origin": ({"recovery"}, {"recovery"}),
    "silent": ({"generated id", "recovery"}, {*CHECKS}),
    "down": ({"generated id", "recovery"}, {*CHECKS}),
}
CONTENTS = {"own entries": Contents.OWN, "another ledger": Contents.OTHER, "both ledgers": Contents.MIXED}


@pytest.mark.parametrize("state", ADMITTED)
@pytest.mark.parametrize("needed", [False, True])
async def test_who_admits_a_spare(state, needed):
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        ledger_id = await cluster.closed_ledger(3)
        metadata = (await client.metadata.ledgers.read(ledger_id)).value
        member = metadata.last_segment.ensemble[0]
        (name,) = cluster.bookies.keys() - metadata.last_segment.ensemble
        spare = cluster.bookies[name]
        if state != "empty":
            spare.ledgers[ledger_id] = dict(cluster.bookies[member].ledgers[ledger_id])
        spare.contents = CONTENTS.get(state, Contents.UNKNOWN)
        spare.down, spare.silent, spare.timeout_s = state == "down", state == "silent", 5

        admitting, failed = set(), []
        for kind, options in CHECKS.items():
            check = JoinCheck(client.pool, ledger_id, metadata, failed.append, **options)
            assert await check.admit(metadata, member, needed=needed)
            if await check.admit(metadata, name, needed=needed):
                admitting.add(kind)
        assert admitting == ADMITTED[state][needed]
        assert failed == ([name] if state in ("silent", "down") and not needed else []), (
            "no other is quarantined"
        )
