"""Decides whether closed ledgers adhere to the placement policy, and which replicas should move."""

from collections.abc import Sequence
from dataclasses import replace

from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.errors import NotEnoughBookiesError
from bkctl.placement.default import DefaultPolicy
from bkctl.placement.moves import equivalent_targets, is_spread, plan_moves
from bkctl.replicas.fragments import LedgerFragment, fragments_to_move, segments_with_ends
from bkctl.types import LedgerMetadata


class Placement:
    """Checks ledgers against the placement policy.

    Every coroutine may raise MetadataStoreError, or NotEnoughBookiesError while racks are unavailable.
    """

    def __init__(self, chooser: BookieWatcher) -> None:
        self._chooser = chooser

    async def moves(self, ledgers: Sequence[LedgerMetadata]) -> list[list[LedgerFragment]]:
        """Return, for each ledger, the misplaced fragments for which a better bookie exists."""
        return [found for _, found in await self.judge(ledgers)]

    async def judge(self, ledgers: Sequence[LedgerMetadata]) -> list[tuple[bool, list[LedgerFragment]]]:
        """Return, for each ledger, whether it adheres to the policy, and its `moves`."""
        bookie_ids = {b for metadata in ledgers for segment in metadata.segments for b in segment.ensemble}
        policy, cluster = await self._chooser.placement(bookie_ids)
        if not cluster.locations:  # no bookie has a known location
            if not cluster.hosts:
                return [(True, []) for _ in ledgers]
            policy = DefaultPolicy()
        judged = []
        for metadata in ledgers:
            good, found = True, list[LedgerFragment]()
            for segment, last in (
                segments_with_ends(metadata, metadata.last_entry_id) if metadata.closed else ()
            ):
                if last < segment.first_entry_id or is_spread(policy, cluster, metadata, segment.ensemble):
                    continue
                good = False
                try:
                    allowed = await self._chooser.apply_isolation(cluster, metadata.custom_metadata)
                except NotEnoughBookiesError:  # its isolation groups cannot be read, so nothing may move
                    continue
                wanted = plan_moves(policy, allowed, metadata, segment.ensemble)
                found += [
                    replace(each, alternatives=equivalent_targets(policy, allowed, wanted[each.index]))
                    for each in fragments_to_move(metadata, segment, last, wanted)
                ]
            judged.append((good, found))
        return judged
