"""Runs the production integrity check, with which a wiped bookie restores its entries and leaves limbo.

The check's clock runs faster than the world's. It stops when its bookie does.
"""

from unittest.mock import patch

from bkctl.client.repair import peers
from bkctl.server.integrity.check import IntegrityCheck
from bkctl.types import LedgerId
from tests.sim.autorecovery_node import AutorecoveryNode
from tests.sim.bookie_node import BookieNode
from tests.sim.cluster import Cluster
from tests.sim.metadata_node import SimTree
from tests.sim.programs import Program
from tests.sim.session import SimSession

_BYTES_PER_S = 1 << 40


class _Check(IntegrityCheck):
    node: BookieNode

    def _leave_limbo(self, ledger_id: LedgerId, master_key: bytes) -> None:
        super()._leave_limbo(ledger_id, master_key)
        self.node.restored = True


class Restorer(Program):
    clock_rate = AutorecoveryNode.clock_rate

    def __init__(self, cluster: Cluster, node: BookieNode) -> None:
        super().__init__(cluster, f"{node.bookie_id}-check")
        self.node = node
        self._incarnation = node.incarnation
        self.loop.post_event(self.loop.create_task, self._run())

    @property
    def outlived(self) -> bool:
        """Whether its bookie has stopped or restarted."""
        return self.node.incarnation != self._incarnation or not self.node.up

    async def _run(self) -> None:
        with patch.object(peers, "BookiePool", lambda *_resolve, **_named: self.cluster.carrier.pool(self)):
            others = peers.ClientPeers(self.store, self.settings)
        others._chooser = self.client.chooser
        node, ledgers = self.node, self.store.ledgers
        check = _Check(
            node.bookie, node.bookie_id, ledgers, others, flush=node.flush, bytes_per_s=_BYTES_PER_S
        )
        check.node = node
        try:
            await check.run()
            self.world.covered["bookie whole again"] += 1
            self.world.log(node.bookie_id, "has its entries again")
        except Exception as error:  # a violated invariant, or a defect
            self.loop.fail(error)

    def _session(self) -> SimTree:
        return SimSession(self.cluster, self.loop)

    def check_add(self, _flags: int, body: bytes) -> None:
        self.cluster.oracle.replica_sent(body)
