"""Chooses the ensemble for a ledger whose id the caller has chosen, and a deleted ledger may have had.

Bookies keep a deleted ledger for some time, and entries carry only the ledger's id. Readers and recoveries of
a new ledger would therefore take the old entries for its own. Before the client creates the metadata, it has
the bookies delete what is left, and it avoids those that cannot.

For an id that was never used, this costs one request to each registered bookie.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial

from bkctl.client.transport.pool import BookiePool
from bkctl.errors import (
    BkctlError,
    BookKeeperError,
    ConflictError,
    LedgerExistsError,
    LedgerFencedError,
    NotEnoughBookiesError,
)
from bkctl.metadata.deletion_pause import are_deletions_paused
from bkctl.metadata.store import MetadataStore
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime import running_time
from bkctl.runtime.advice import Command
from bkctl.types import IMPORTING_KEY, BookieId, LedgerId
from bkctl.wire.events import IdState

_FIRST_RESPONSE_S = 2.0  # an unresponsive bookie must not delay an unused id for a whole read timeout

ChooseEnsemble = Callable[
    [RoundRobinSchedule, Mapping[str, bytes], Collection[BookieId]], Awaitable[tuple[BookieId, ...]]
]
"""Chooses an ensemble for the quorum sizes and the custom metadata, without the given bookies."""

_States = dict[BookieId, IdState | None]  # None if a bookie has not responded


@dataclass(frozen=True, slots=True)
class IdPlan:
    """Where a ledger with a chosen id can be created.

    Attributes:
        states: What each queried bookie has under the id.
    """

    ensemble: tuple[BookieId, ...]
    states: _States

    @property
    def may_be_reused(self) -> bool:
        """Whether an earlier ledger may have had the id."""
        return any(state is not IdState.UNUSED for state in self.states.values())

    def bookies(self, *states: IdState) -> list[BookieId]:
        """Return the bookies that have reported one of these states, in order."""
        return sorted(bookie_id for bookie_id, state in self.states.items() if state in states)


class ReusedIds:
    """Prepares the chosen ledger ids of one client."""

    def __init__(
        self, store: MetadataStore, pool: BookiePool, choose: ChooseEnsemble, store_timeout_ms: float | None
    ) -> None:
        self._store = store
        self._pool = pool
        self._choose = choose
        self._store_timeout_ms = store_timeout_ms
        self._overwritten: set[LedgerId] = set()

    @contextmanager
    def overwriting(self, ledger_id: LedgerId) -> Iterator[None]:
        """Permit bookies that cannot delete the earlier ledger, such as Apache BookKeeper's.

        That is safe only if the caller closes the new ledger itself, or else deletes it.
        """
        self._overwritten.add(ledger_id)
        try:
            yield
        finally:
            self._overwritten.discard(ledger_id)

    async def check(
        self, ledger_id: LedgerId, quorums: RoundRobinSchedule, custom_metadata: Mapping[str, bytes]
    ) -> IdPlan:
        """Plan the creation of a ledger with this id, without any change.

        Raises:
            LedgerExistsError: The ledger exists.
            LedgerFencedError: A bookie keeps the fence of an earlier ledger.
            ConflictError: Too many bookies may keep its entries.
            NotEnoughBookiesError: No id would get an ensemble.
        """
        ledgers = self._store.ledgers
        retry = ledgers.retry_policy(self._store_timeout_ms)
        ensemble = await self._choose(quorums, custom_metadata, ())
        registered = (await retry.call(self._store.registration.sets)).registered
        states = await self._query({*registered, *ensemble}, ledger_id, timeout_s=_FIRST_RESPONSE_S)
        unresponsive = [each for each in states if states[each] is None]
        if all(state in (None, IdState.UNUSED) for state in states.values()):
            if not {*ensemble}.isdisjoint(unresponsive):
                with suppress(NotEnoughBookiesError):
                    ensemble = await self._choose(quorums, custom_metadata, unresponsive)
            # A bookie that is restarting could not distinguish the new entries from an earlier ledger's.
            if {*ensemble}.isdisjoint(unresponsive):
                return IdPlan(ensemble, states)
        if await retry.call(partial(ledgers.exists, ledger_id)):
            raise LedgerExistsError(f"ledger {ledger_id} already exists; choose another id")
        states |= await self._query(unresponsive, ledger_id)
        if await retry.call(partial(are_deletions_paused, self._store.tree, self._store.root)):
            states |= {each: IdState.KEPT for each in states if states[each] is IdState.REMOVABLE}
        return await self._plan(ledger_id, quorums, custom_metadata, states)

    async def prepare(
        self, ledger_id: LedgerId, quorums: RoundRobinSchedule, custom_metadata: Mapping[str, bytes]
    ) -> IdPlan:
        """Have the bookies delete an earlier ledger with this id, and return the plan. Raises as `check`."""
        plan = await self.check(ledger_id, quorums, custom_metadata)
        if not (holders := plan.bookies(IdState.REMOVABLE)):
            return plan
        freed = await self._query(holders, ledger_id, free=True)
        return await self._plan(ledger_id, quorums, custom_metadata, plan.states | freed)

    async def _plan(
        self,
        ledger_id: LedgerId,
        quorums: RoundRobinSchedule,
        custom_metadata: Mapping[str, bytes],
        states: _States,
    ) -> IdPlan:
        overwrites = ledger_id in self._overwritten or IMPORTING_KEY in custom_metadata
        usable_max = IdState.STORED if overwrites else IdState.REMOVABLE
        unusable = {each: state for each, state in states.items() if state is None or state > usable_max}
        if IdState.FENCED in unusable.values():  # its recovery may still copy old entries to any bookie
            raise _explain(ledger_id, unusable)
        try:
            return IdPlan(await self._choose(quorums, custom_metadata, unusable), states)
        except NotEnoughBookiesError as error:
            if unusable:
                raise _explain(ledger_id, unusable) from error
            raise

    async def _query(
        self,
        bookie_ids: Iterable[BookieId],
        ledger_id: LedgerId,
        *,
        free: bool = False,
        timeout_s: float | None = None,
    ) -> _States:
        async def query(bookie_id: BookieId) -> tuple[BookieId, IdState | None]:
            try:
                async with running_time.timeout(timeout_s):
                    return bookie_id, await self._pool.channel(bookie_id).id_state(ledger_id, free=free)
            except BookKeeperError, TimeoutError:
                return bookie_id, None

        return dict(await asyncio.gather(*map(query, sorted(bookie_ids))))


def _explain(ledger_id: LedgerId, unusable: _States) -> BkctlError:
    """Return the error for the obstacle that lasts longest."""
    bookie_id = max(unusable, key=lambda each: unusable[each] or 0)
    state = unusable[bookie_id]
    if state is None:
        return ConflictError(
            f"{bookie_id} does not confirm that it has no entries of an earlier ledger with the id"
            f" {ledger_id}, and no other bookie can take its place; retry, or use a generated id"
        )
    failure = f"the id {ledger_id} belonged to a deleted ledger, and {bookie_id}"
    if state is IdState.FENCED:
        return LedgerFencedError(f"{failure} keeps its fence, which stops every writer; choose another id")
    if state is IdState.KEPT:
        return ConflictError(
            f"{failure} must keep its entries; see '{Command('gc status')}', or choose another id"
        )
    return ConflictError(
        f"{failure} still has its entries; run a garbage collection there, or choose another id"
    )
