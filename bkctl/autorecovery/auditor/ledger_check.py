"""The periodic all-ledgers check: finds entries that registered bookies lack, and marks their ledgers.

Invariants:

1. A ledger is marked only if its newest metadata names a bookie that lacks an entry, some time after that
   entry was confirmed.
2. Unregistered bookies are left to the bookie check, which applies the lost-bookie delay.
3. The check pauses for three quarters of the time, because bookies serve clients and it may run in a bookie.

A round starts at a random ledger, and resumes after an interruption if the same process is the auditor again.
Every ledger is therefore checked eventually, even if auditors change more often than a round takes.

Source: upstream AuditorCheckAllLedgersTask, AuditorReplicasCheckTask.
"""

import asyncio
import logging
import random
from collections.abc import AsyncGenerator, Collection, Sequence
from contextlib import aclosing
from itertools import batched

from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import (
    BkctlError,
    MetadataSerializationError,
    MetadataStoreError,
    NoSuchLedgerOnMetadataServerError,
)
from bkctl.metadata.generations import Generations
from bkctl.replicas.checker import LedgerChecker
from bkctl.replicas.fragments import LedgerFragment
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId, LedgerId

_LEDGERS_AT_ONCE = 16
_PAUSE_FACTOR, _PAUSE_S_MAX = 3, 10.0  # relative to the duration of a batch
_LAG_S = 10.0  # how far a slow bookie may lag before its writer replaces it

log = logging.getLogger(__name__)


class AllLedgersCheck:
    """Runs rounds of the check, and remembers where a round was interrupted."""

    def __init__(self, client: BookKeeper, bookie_check: BookieCheck, checker: LedgerChecker) -> None:
        self._ledgers = client.metadata.ledgers
        self._underreplication = client.metadata.underreplication
        self._generations = Generations(
            client.metadata.tree, client.metadata.root, client.metadata.layout.manager
        )
        self._is_first_after_restore = False
        self._bookie_check = bookie_check
        self._checker = checker
        self._left: list[tuple[int, int | None]] = []  # half-open ranges of ledger ids
        self._after_ms: int | None = None
        self._marked = self._silent = 0

    async def run(self, after_ms: int | None) -> bool:
        """Run a round, or the rest of one. Return whether all ledgers could be checked.

        `after_ms` is the end of the last complete round. Raises MetadataStoreError.
        """
        if not self._left or self._after_ms != after_ms:
            start, restore_id = await self._drawn(), await self._generations.restore_id()
            self._left, self._after_ms = [(start, None), (0, start)], after_ms
            self._marked = self._silent = 0
            self._is_first_after_restore = after_ms is None and restore_id is not None
            log.info("checking the replicas of all ledgers, starting at ledger %d", start)
        while self._left:
            first, end = self._left[0]
            async with aclosing(self._batches(first, end)) as batches:
                async for ledger_ids in batches:
                    await self._check(ledger_ids)
                    self._left[0] = ledger_ids[-1] + 1, end
            self._left.pop(0)
        level = logging.WARNING if self._marked else logging.INFO
        log.log(level, "checked the replicas of all ledgers: %d are newly marked", self._marked)
        if self._silent:
            log.warning(
                "%s could not be checked because bookies did not respond", count_of(self._silent, "ledger")
            )
        return not self._silent

    async def check_ledgers(self, ledger_ids: list[LedgerId]) -> list[LedgerId]:
        """Check some ledgers instead of a round. Return those that could not be checked."""
        unchecked = []
        for batch in batched(ledger_ids, _LEDGERS_AT_ONCE):
            unchecked += await self._check(batch)
        return unchecked

    async def _drawn(self) -> LedgerId:
        """Choose a ledger uniformly at random."""
        drawn, count, chance = LedgerId(0), 0, random.Random(now_ms())
        async for ledger_ids in self._ledgers.ranges(_ignore_stray_node):
            count += len(ledger_ids)
            if chance.randrange(count) < len(ledger_ids):
                drawn = chance.choice(ledger_ids)
        return drawn

    async def _batches(self, first: int, end: int | None) -> AsyncGenerator[list[LedgerId]]:
        async for ledger_ids in self._ledgers.ranges(_ignore_stray_node, first=first):
            wanted = [ledger_id for ledger_id in ledger_ids if end is None or ledger_id < end]
            for batch in batched(wanted, _LEDGERS_AT_ONCE):
                yield list(batch)
            if len(wanted) < len(ledger_ids):
                return

    async def _check(self, ledger_ids: Sequence[LedgerId]) -> list[LedgerId]:
        """Mark the ledgers that lack entries, and then pause. Return those that could not be checked."""
        await self._underreplication.wait_until_enabled()
        began_s, registered = asyncio.get_running_loop().time(), await self._bookie_check.registered()
        checked_ms = now_ms()
        lacking = await asyncio.gather(*(self._lacking(i, registered, checked_ms) for i in ledger_ids))
        found = [(i, bookie_ids) for i, bookie_ids in zip(ledger_ids, lacking, strict=True) if bookie_ids]
        self._marked += await self._bookie_check.mark_underreplicated(found, checked_ms)
        took_s = asyncio.get_running_loop().time() - began_s
        await asyncio.sleep(min(_PAUSE_FACTOR * took_s, _PAUSE_S_MAX))
        return [i for i, bookie_ids in zip(ledger_ids, lacking, strict=True) if bookie_ids is None]

    async def _lacking(
        self, ledger_id: LedgerId, registered: Collection[BookieId], seed: int
    ) -> list[BookieId] | None:
        """Return the registered bookies that lack entries of the ledger, or None if that is unknown."""
        try:
            metadata = (await self._ledgers.read(ledger_id)).value
            found = await self._checker.check(ledger_id, metadata, registered, seed=seed)
            if found.unknown_error is not None and not _registered_bookies(found.fragments):
                raise found.unknown_error
            # After a restore, the first check starts with the first bookie. It must see the others, too.
            if self._is_first_after_restore and any(fragment.gone for fragment in found.fragments):
                is_marked = await self._underreplication.read_marker(ledger_id) is not None
                self._silent += not is_marked
            if not _registered_bookies(found.fragments):
                return []
            if not metadata.closed:
                await asyncio.sleep(_LAG_S)
            metadata = (await self._ledgers.read(ledger_id)).value  # it may be deleted, or moved
            found = await self._checker.check(
                ledger_id, metadata, registered, until=found.confirmed, seed=seed
            )
        except NoSuchLedgerOnMetadataServerError:
            return []
        except MetadataStoreError:
            raise
        except MetadataSerializationError as error:
            log.warning("ledger %d is not checked: %s", ledger_id, error)
            return []
        except BkctlError as error:
            log.info("ledger %d cannot be checked now: %s", ledger_id, error)
            self._silent += 1
            return None
        if lacking := _registered_bookies(found.fragments):
            log.info("ledger %d lacks entries on %s", ledger_id, ", ".join(lacking))
        return lacking


def _registered_bookies(fragments: list[LedgerFragment]) -> list[BookieId]:
    return sorted({fragment.bookie_id for fragment in fragments if not fragment.gone})


def _ignore_stray_node(path: str) -> None:
    """Do nothing, because the bookie check reports stray nodes."""
