"""A Pulsar 5.0 broker and bkctl's bookies share a namespace of a real Oxia cluster."""

import pytest

from tests.interop.apache import resolve_broker
from tests.pulsar import steps
from tests.pulsar.cluster import BOOKIE_SETTINGS, ENSEMBLE, pulsar_cluster
from tests.pulsar.worlds import settings
from tests.support.polling import eventually
from tests.support.real_oxia import RealOxia

LOG_BYTES = 1 << 20
SMALL_LOGS = BOOKIE_SETTINGS | {"logSizeLimit": LOG_BYTES, "flushInterval": 1000}


@pytest.mark.fault("F84")
@pytest.mark.timeout(1800)
def test_a_broker_survives_a_killed_leader_and_deleted_topics_free_their_space(tmp_path):
    broker, kinds = resolve_broker("5.0"), ["bkctl"] * ENSEMBLE
    with (
        RealOxia(tmp_path / "oxia") as oxia,
        pulsar_cluster(broker, tmp_path, kinds, settings(), SMALL_LOGS, store=oxia.url()) as cluster,
    ):
        load = steps.Load(cluster, "leader-killed")
        # The server in the broker's URL stays, as the address of a load balancer would.
        leaders = (oxia.leader_of("/ledgers/idgen"), *oxia.leaders().values())
        leader = next(server for server in leaders if server != 0)
        with oxia.killed(leader):
            oxia.wait_for_failover(leader)
            load.goes_on()
            load.goes_on()  # by now, every topic has needed a new ledger
            print(cluster.feature("singles"))  # a new topic with a consumer that acknowledges
            print(load.count())
        eventually(
            lambda: min(map(steps.used_bytes, cluster.bookies)) > 4 * LOG_BYTES, "the logs are written"
        )
        print(steps.deleted(cluster, LOG_BYTES))
