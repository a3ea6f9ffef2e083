"""Finds the bookie that receives a fragment: one that the placement policy allows, and that has the space.

Invariants:

1. A copy holds a claim of `space_budget`.
2. Unless it is small, its target is recorded before the first entry is sent. The next attempt prefers that
   target, and claims only what it lacks.
3. Before that, the target has deleted any other ledger that it knows under the id.
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from bkctl.autorecovery.worker.copy_size import SMALL_COPY_BYTES
from bkctl.autorecovery.worker.fragment_copy import SYNCING_WRITES, TargetRejectedError
from bkctl.autorecovery.worker.space_budget import NoSpaceError, SendGuard, Shortage, SpaceBudget
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.errors import BookKeeperError, NoSuchEntryError, NoSuchLedgerError, NotEnoughBookiesError
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.ledger_identity import identity_of
from bkctl.metadata.copies import CopyRecords, Position
from bkctl.replicas.checker import LedgerChecker
from bkctl.replicas.fragments import LedgerFragment
from bkctl.replicas.membership import MembershipCheck, OtherLedgerError
from bkctl.runtime import running_time
from bkctl.runtime.tasks import together
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId, LedgerId, LedgerMetadata

Measure = Callable[[EntrySet], Awaitable[int]]
"""Returns the disk space for some entries of the fragment."""
Send = Callable[[BookieId, SendGuard], Awaitable[EntrySet]]
"""Copies the fragment to a bookie, as `FragmentCopy.run` does."""


class Candidates(NamedTuple):
    """A snapshot of the writable bookies, and of the bookies in maintenance."""

    chooser: BookieWatcher
    reserved: frozenset[BookieId]


class PlannedCopy(NamedTuple):
    """A copy that needs a target. `remainders` has the bytes that the targets of earlier attempts lack."""

    ledger_id: LedgerId
    metadata: LedgerMetadata
    fragment: LedgerFragment
    send: Send
    size_bytes: int
    remainders: dict[BookieId, int]
    is_repair: bool

    @property
    def position(self) -> Position:
        return self.fragment.segment.first_entry_id, self.fragment.index

    @property
    def is_recorded(self) -> bool:
        return self.size_bytes >= SMALL_COPY_BYTES


class TargetChoice:
    """Chooses the targets for fragments of any ledger."""

    def __init__(
        self, client: BookKeeper, checker: LedgerChecker, budget: SpaceBudget, evacuating: frozenset[BookieId]
    ) -> None:
        self._client = client
        self._checker = checker
        self._budget = budget
        self._evacuating = evacuating
        self._records = CopyRecords(client.metadata.tree, client.metadata.root)

    async def snapshot(self) -> Candidates:
        """Read the candidates once, for a preview of many replacements."""
        client = self._client
        return Candidates(*await together(client.chooser.snapshot(), client.metadata.maintenance.reserved()))

    async def replacement(
        self,
        metadata: LedgerMetadata,
        fragment: LedgerFragment,
        snapshot: Candidates | None = None,
        passed_over: Collection[BookieId] = (),
    ) -> BookieId:
        """Choose a bookie to replace that of the fragment, among the current bookies or a `snapshot`.

        Raises NotEnoughBookiesError.
        """
        ensemble = metadata.segment_at(fragment.segment.first_entry_id).ensemble
        client = self._client
        chooser, reserved = snapshot or (client.chooser, await client.metadata.maintenance.reserved())
        chosen = await chooser.replacements(
            metadata,
            ensemble,
            {fragment.index: fragment.bookie_id},
            self._evacuating.union(fragment.segment.ensemble, reserved, passed_over),
        )
        if not chosen:
            excluded = f" (in maintenance: {', '.join(sorted(reserved))})" if reserved else ""
            where = " on a host without another replica" if (await chooser.hosts()).declared else ""
            raise NotEnoughBookiesError(
                f"no writable bookie is left{where} to replace {fragment.bookie_id}{excluded}"
            )
        return chosen[fragment.index]

    async def plan(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        fragment: LedgerFragment,
        measure: Measure,
        send: Send,
    ) -> PlannedCopy:
        """Measure a copy, and what the targets of its earlier attempts still lack."""
        size_bytes, is_repair = await measure(fragment.entries), await self._is_repair(fragment)
        copy = PlannedCopy(ledger_id, metadata, fragment, send, size_bytes, {}, is_repair)
        find_missing = partial(self._checker.find_missing_entries, ledger_id, metadata, fragment.stripe)
        for target in await self._records.targets(ledger_id, copy.position) if copy.is_recorded else ():
            if target in await self._client.chooser.writable():
                with suppress(BookKeeperError):
                    lacking_bytes = await measure(fragment.stripe.entries(await find_missing(target)))
                    syncing_bytes = SYNCING_WRITES * copy.size_bytes // fragment.entries.count
                    copy.remainders[target] = min(copy.size_bytes, lacking_bytes + syncing_bytes)
        return copy

    async def _is_repair(self, fragment: LedgerFragment) -> bool:
        """Return whether a replica is missing, rather than moved to a chosen bookie or off a running one."""
        if fragment.to is not None:
            return False
        if fragment.bookie_id not in self._evacuating:
            return True
        chooser = self._client.chooser
        return fragment.bookie_id not in {*await chooser.writable(), *await chooser.read_only()}

    async def run(self, copy: PlannedCopy, known: Sequence[Shortage] = ()) -> tuple[BookieId, EntrySet]:
        """Copy to the first bookie that has space and accepts the entries. Return it and the unreadable ones.

        A bookie that must first collect garbage comes after the others, and one that must end grace periods
        is the last choice. Raises NoSpaceError, which includes the `known` shortages, or the error of a
        bookie that rejects the entries.
        """
        refused: dict[BookieId, BookKeeperError] = {}
        full: dict[BookieId, Shortage] = {}
        collecting: set[BookieId] = set()
        snapshot = None
        while True:
            try:
                target: BookieId | None = await self._choose(copy, snapshot, {*full, *refused})
            except NotEnoughBookiesError:
                if not (full or refused or known):
                    raise
                target = None
            if target is None:
                untried = [full[b] for b in full if b not in collecting]
                ranked = [*(each._replace(is_repair=False) for each in untried), *untried]
                fitting = (each.bookie_id for each in ranked if self._budget.has_space([each]))
                if (target := next(fitting, None)) is None:
                    break
                collecting.add(target)
                del full[target]
            try:
                with_garbage = target in collecting or target in copy.remainders
                return target, await self._claim_and_copy(copy, target, with_garbage=with_garbage)
            except TargetRejectedError as error:
                refused[target] = error.reason
                if not isinstance(error.reason, OtherLedgerError):
                    self._client.chooser.report_failure(target)  # so it is the last choice for all ledgers
            except NoSpaceError as error:
                if error.is_contended and error.has_begun:
                    raise  # it may continue on that bookie
                full[target] = error.shortages[0]
                if copy.fragment.to is None and (snapshot is None or error.has_begun):
                    snapshot = await self.snapshot()
                    await self._budget.refresh(
                        {*await snapshot.chooser.writable()} - {*copy.fragment.segment.ensemble}
                    )
        raise NoSpaceError([*known, *full.values()]) if full or not refused else refused.popitem()[1]

    async def finish(self, copy: PlannedCopy, target: BookieId) -> None:
        """Remove the record of a copy, after the metadata was updated."""
        if copy.is_recorded:
            await self._records.remove(copy.ledger_id, target, copy.position)

    async def _choose(
        self, copy: PlannedCopy, snapshot: Candidates | None, tried: set[BookieId]
    ) -> BookieId | None:
        """Choose the next target, preferring one that has a part. Raises as `replacement` does."""
        metadata, fragment = copy.metadata, copy.fragment
        begun = sorted(copy.remainders.keys() - tried, key=lambda b: (copy.remainders[b], b))
        if fragment.to is not None:
            planned = [fragment.to, *(b for b in fragment.alternatives if b not in fragment.segment.ensemble)]
            return next((b for b in [*begun, *planned] if b in planned and b not in tried), None)
        for target in begun:
            with suppress(NotEnoughBookiesError):
                others = {*await self._client.chooser.writable(), *tried} - {target}
                return await self.replacement(metadata, fragment, snapshot, others)
        return await self.replacement(metadata, fragment, snapshot, tried)

    async def _claim_and_copy(self, copy: PlannedCopy, target: BookieId, *, with_garbage: bool) -> EntrySet:
        ledger_id, size_bytes = copy.ledger_id, copy.remainders.get(target, copy.size_bytes)
        try:  # before the claim, because the deletion may provide the space
            await MembershipCheck(self._client, ledger_id, copy.metadata, target).before_copy()
        except BookKeeperError as error:
            raise TargetRejectedError(error) from error
        async with self._budget.claim(
            ledger_id,
            target,
            size_bytes,
            with_garbage=with_garbage,
            continues=target in copy.remainders,
            is_repair=copy.is_repair,
        ) as guard:
            if copy.is_recorded:
                empty_for = identity_of(copy.metadata) if await self._is_empty(target, ledger_id) else None
                await self._records.add(ledger_id, target, copy.position, now_ms(), empty_for=empty_for)
            return await copy.send(target, guard)

    async def _is_empty(self, target: BookieId, ledger_id: LedgerId) -> bool:
        """Return whether a bookie confirms that it has no entry with this ledger id."""
        try:
            async with running_time.timeout(self._client.settings.read_timeout_ms / 1000):
                await self._client.pool.channel(target).read_last(ledger_id)
        except (BookKeeperError, TimeoutError) as error:
            return isinstance(error, NoSuchEntryError | NoSuchLedgerError)
        return False
