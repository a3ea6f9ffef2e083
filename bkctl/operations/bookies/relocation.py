"""Moves replicas of closed ledgers between running bookies, as `placement.balance` has planned.

A ledger is skipped if it has changed so that its move no longer applies, or if it is marked as
under-replicated, because autorecovery has priority.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.errors import ReadError
from bkctl.operations.bookies.evacuation import (
    Evacuation,
    EvacuationOutcome,
    closed_fragments_on,
    estimate_entry_bytes,
)
from bkctl.placement.balance import LedgerReplicas, ReplicaMove, may_replace
from bkctl.placement.hosts import Hosts
from bkctl.quorum.gaps import Stripe
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.space import copy_bytes
from bkctl.types import BookieId, BookieIndex, LedgerId, LedgerMetadata


def replicas_by_bookie(ledger_id: LedgerId, metadata: LedgerMetadata) -> list[LedgerReplicas]:
    """Return what each bookie has of a closed ledger, with estimated sizes."""
    schedule, entry_bytes = RoundRobinSchedule.of(metadata), estimate_entry_bytes(metadata)
    ends = [*(segment.first_entry_id - 1 for segment in metadata.segments[1:]), metadata.last_entry_id]
    found: dict[BookieId, tuple[int, tuple[tuple[BookieId, ...], ...]]] = {}
    for segment, last in zip(metadata.segments, ends, strict=True):
        count = max(0, last + 1 - segment.first_entry_id)
        for index, bookie_id in enumerate(segment.ensemble):
            if schedule.striped:
                count = Stripe(schedule, BookieIndex(index), segment.first_entry_id, last).entry_count
            entries, ensembles = found.get(bookie_id, (0, ()))
            found[bookie_id] = entries + count, (*ensembles, segment.ensemble)
    return [
        LedgerReplicas(
            entries * entry_bytes,
            ledger_id,
            bookie_id,
            ensembles,
            metadata.write_quorum_size,
            index_bytes=copy_bytes(metadata, entries) - entries * entry_bytes,
        )
        for bookie_id, (entries, ensembles) in found.items()
    ]


class Rebalancer(Evacuation):
    """An evacuation that executes planned moves. Every ledger that it is given must be in `moves`."""

    def __init__(
        self,
        *others: Any,
        moves: Mapping[LedgerId, Sequence[ReplicaMove]],
        locations: Mapping[BookieId, str],
        hosts: Hosts,
        **settings: Any,
    ) -> None:
        """The remaining arguments are those of `Evacuation`."""
        super().__init__(*others, **settings)
        self._moves = moves
        self._locations = locations
        self._hosts = hosts

    async def _evacuate(self, ledger_id: LedgerId) -> EvacuationOutcome | float:
        if await self._underreplication.read_versioned_marker(ledger_id) is not None:
            return EvacuationOutcome.SKIPPED
        outcome = EvacuationOutcome.OK
        for move in self._moves[ledger_id]:
            if not await self._move(ledger_id, move.replicas.bookie_id, move.target):
                outcome = EvacuationOutcome.SKIPPED
        return outcome

    async def _move(self, ledger_id: LedgerId, giver: BookieId, target: BookieId) -> bool:
        """Execute one move. Return False if it no longer applies to the ledger."""
        metadata = (await self._store.ledgers.read(ledger_id)).value
        fragments = closed_fragments_on(metadata, frozenset([giver]))
        if not metadata.closed or not all(
            may_replace(
                fragment.segment.ensemble,
                metadata.write_quorum_size,
                giver,
                target,
                self._locations,
                self._hosts,
            )
            for fragment in fragments
        ):
            return False
        if fragments and target not in await self._store.registration.writable():
            raise ReadError(f"{target} cannot receive replicas because it is not writable")
        await self._fill(ledger_id, metadata, [replace(fragment, to=target) for fragment in fragments])
        if giver in ledger_bookies((await self._store.ledgers.read(ledger_id)).value):
            raise ReadError("the ledger's metadata keeps changing; try again later")
        return True
