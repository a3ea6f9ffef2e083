"""A bookie that cannot compare identities, such as Apache BookKeeper's, is judged by plain reads (I2)."""

from dataclasses import replace

import pytest

from bkctl.formats.entry import Digester
from bkctl.formats.entry_set import EntrySet, step_of
from bkctl.formats.loss_record import LossRecord
from bkctl.replicas.membership import MembershipCheck, OtherLedgerError
from bkctl.types import Segment
from bkctl.wire.events import Contents
from tests.support.packing import pack_entries
from tests.unit.autorecovery.helpers import read_metadata
from tests.unit.client.fake_cluster import FakeCluster, payloads

pytestmark = pytest.mark.instant
COUNT = 6


@pytest.mark.parametrize(
    ("reported", "stored", "is_given_up", "obstacle"),
    [
        (Contents.UNKNOWN, "own", False, None),
        (Contents.UNKNOWN, "other", False, "differs from its other replicas"),
        (Contents.UNKNOWN, "own, then other", False, "differs from its other replicas"),
        (Contents.UNKNOWN, "other", True, "would serve given-up entries"),
        (Contents.UNKNOWN, "nothing", True, None),
        (Contents.OWN, "own", True, None),
        (Contents.OWN, "other", False, "differs from its other replicas"),
        (Contents.MIXED, "own", False, "may have entries of an earlier ledger"),
        (Contents.OTHER, "nothing", True, "has the entries of another ledger"),
    ],
)
async def test_a_bookie_joins_without_a_copy_only_with_the_right_entries(
    reported, stored, is_given_up, obstacle
):
    cluster = FakeCluster(3)
    async with cluster.client() as client:
        ledger = await client.create_ledger(ensemble_size=2, write_quorum_size=2, ack_quorum_size=2)
        await ledger.append_many(payloads(COUNT))
        await ledger.close()
        ledger_id = ledger.ledger_id
        metadata = await read_metadata(client, ledger_id)
        old, peer = metadata.last_segment.ensemble
        (new,) = cluster.bookies.keys() - {old, peer}
        own = cluster.bookies[old].ledgers[ledger_id]
        other = dict(enumerate(pack_entries(Digester.of(metadata), ledger_id, 0, -1, 0, [b"x"] * COUNT)[0]))
        versions = {"own": own, "other": other, "own, then other": other | {0: own[0]}, "nothing": {}}
        cluster.bookies[new].ledgers[ledger_id], cluster.bookies[new].contents = versions[stored], reported
        metadata = replace(metadata, segments=(Segment(0, (new, peer)),))
        if is_given_up:
            everything = EntrySet.of_ranges(step_of(metadata), [(0, COUNT - 1)])
            metadata = LossRecord.of(metadata).with_entries(everything, 1).stored_in(metadata)

        check = MembershipCheck(client, ledger_id, metadata, new)
        if obstacle is None:
            await check.without_copy()
        else:
            with pytest.raises(OtherLedgerError, match=obstacle):
                await check.without_copy()
