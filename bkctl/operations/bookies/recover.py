"""Bookie recovery: finds the ledgers that name some bookies, and moves their replicas to other bookies.

Decommissioning and rebalancing build on the same steps. `evacuation` does the work for each ledger, and
reads the ledger's metadata again under its replication lock, so a plan that has become stale is safe.

Source: upstream BookKeeperAdmin.recoverBookieData.
"""

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Container, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import NamedTuple

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.autorecovery.components import replication_components
from bkctl.autorecovery.worker.fragment_replicator import FragmentReplicator
from bkctl.autorecovery.worker.target_choice import Candidates
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import reject_unfinished_import
from bkctl.errors import (
    BkctlError,
    MetadataSerializationError,
    MetadataStoreError,
    NoNodeError,
    NoSuchLedgerOnMetadataServerError,
    NotEnoughBookiesError,
    NotFoundError,
    ReadError,
)
from bkctl.metadata.api import ITEMS_AT_ONCE
from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies.common import (
    find_unknown_bookies,
    notify_stray,
)
from bkctl.operations.bookies.evacuation import (
    AcceptedLoss,
    Evacuation,
    EvacuationOutcome,
    OnLedgerDone,
    closed_fragments_on,
    estimate_bytes,
    open_fragments_on,
)
from bkctl.operations.bookies.forecast import Forecast
from bkctl.operations.bookies.space_check import SpaceCheck
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.placement.hosts import NO_HOSTS, Hosts
from bkctl.replicas.fragments import LedgerFragment, with_replacement
from bkctl.replicas.lost_entries import ENTRY_ID_MAX, LostRange
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import for_each
from bkctl.runtime.text import count_of, format_bytes
from bkctl.types import BookieId, LedgerId, LedgerMetadata, MetadataState, Versioned

_PROGRESS_INTERVAL_S = 0.5
_EXAMPLES_MAX = 100
_SUCCESSFUL = (EvacuationOutcome.OK, EvacuationOutcome.DELETED, EvacuationOutcome.SKIPPED)


@dataclass(slots=True)
class AffectedLedgers:
    """The ledgers whose metadata names certain bookies.

    Attributes:
        sizes: For each ledger, the estimated bytes that it has on these bookies.
        unclosed: The ledgers among them that are not closed, so that their writers may be fenced.
        corrupt: Ledgers whose metadata cannot be decoded, and which therefore may name the bookies too.
        without_replacement: The first 100 ledgers for which no other writable bookie is left. Only the plan
            of a decommission lists them.
        count: The number of ledgers.
        count_without_replacement: The number of ledgers for which no other writable bookie is left.
        size_bytes: The estimated bytes of all ledgers on these bookies.
    """

    sizes: dict[LedgerId, int] = field(default_factory=dict)
    unclosed: list[LedgerId] = field(default_factory=list)
    corrupt: dict[LedgerId, BkctlError] = field(default_factory=dict)
    without_replacement: list[LedgerId] = field(default_factory=list)
    count: int = 0
    count_without_replacement: int = 0
    size_bytes: int = 0

    def __str__(self) -> str:
        return f"{count_of(self.count, 'ledger')}, about {format_bytes(self.size_bytes)}"


class StreamedScan(NamedTuple):
    """Makes a scan pass each affected ledger to `on_ledger`, and list only those in `listed`.

    The memory of such a scan does not grow with the number of ledgers. Its result has the totals for a
    preview, but it is not a list of the work to do.
    """

    on_ledger: Callable[[LedgerId, LedgerMetadata], Awaitable[None]]
    listed: Container[int] | None  # None lists all


@dataclass(frozen=True, slots=True)
class RecoveryPlan:
    """The ledgers that a bookie recovery will work on.

    Attributes:
        bookies: The bookies to remove from the ledgers.
        ledgers: The ledgers that named them when the plan was made.
        skip_open: Whether ledgers that are not closed are left unchanged.
    """

    bookies: frozenset[BookieId]
    ledgers: AffectedLedgers
    skip_open: bool = False


@dataclass(frozen=True, slots=True)
class FragmentMove:
    """One ensemble position that would get another bookie. The actual run chooses the new bookie again.

    Attributes:
        ledger_id: The ledger.
        state: The state of the ledger.
        needs_close: Whether the fragment is in the last segment of an unclosed ledger.
        first_entry_id: The first entry of the segment.
        last_entry_id: The last entry of the segment, or None if the fragment has no known entries.
        bookie_id: The bookie that holds the position now.
        new_bookie_id: A possible replacement, or None if there is none.
        size_bytes: The estimated bytes to copy, or None if the ledger must be closed first.
        error: Why there is no replacement.
    """

    ledger_id: LedgerId
    state: MetadataState
    needs_close: bool
    first_entry_id: int
    last_entry_id: int | None
    bookie_id: BookieId
    new_bookie_id: BookieId | None
    size_bytes: int | None
    error: str | None


@dataclass(slots=True)
class MoveResult:
    """What happened to each ledger in a bookie recovery, a decommission or a rebalance.

    Attributes:
        outcomes: The latest outcome of each ledger that was attempted.
        errors: Why a ledger could not be moved.
        waits: Why a ledger is still waiting. It has entries only during a run or after a cancelled one.
        lost: The entries that have no intact replica, and therefore keep their bookie.
        given_up: The entries whose loss was accepted and recorded.
        collecting: The old bookies on which a garbage collection was started to free the moved replicas.
    """

    outcomes: dict[LedgerId, EvacuationOutcome] = field(default_factory=dict)
    errors: dict[LedgerId, str] = field(default_factory=dict)
    waits: dict[LedgerId, str] = field(default_factory=dict)
    lost: dict[LedgerId, list[LostRange]] = field(default_factory=dict)
    given_up: dict[LedgerId, list[LostRange]] = field(default_factory=dict)
    collecting: list[BookieId] = field(default_factory=list, kw_only=True)

    @property
    def failed(self) -> list[LedgerId]:
        """The ledgers that could not be moved, because of an error or because their writer is active."""
        return [ledger_id for ledger_id, outcome in self.outcomes.items() if outcome not in _SUCCESSFUL]

    def reason(self, ledger_id: int) -> str | None:
        """Return why a ledger still names the bookies, if that is known."""
        return self.errors.get(LedgerId(ledger_id)) or self.waits.get(LedgerId(ledger_id))


@dataclass(frozen=True, slots=True)
class RecoveryOptions:
    """How replicas are moved.

    `bytes_per_s` is 0 for no limit. A writer that adds nothing for `grace_s` may be fenced. The `excluded`
    bookies receive no replicas. With `ignore_space`, copies also start where they do not fit.
    """

    bytes_per_s: float = 0
    grace_s: float = 0
    skip_open: bool = False
    given_up: AcceptedLoss | None = None
    excluded: frozenset[BookieId] = frozenset()
    ignore_space: bool = False


async def find_affected_ledgers(
    store: MetadataStore,
    evacuating: frozenset[BookieId],
    only: Collection[LedgerId] | None = None,
    others: frozenset[BookieId] | None = None,
    progress: ProgressCallback | None = None,
    streamed: StreamedScan | None = None,
    hosts: Hosts = NO_HOSTS,
    observe: Callable[[LedgerId, LedgerMetadata], None] | None = None,
) -> AffectedLedgers:
    """Scan the ledgers `only`, or all ledgers. `others` are the bookies that may receive replicas.

    `observe` receives every ledger, so that other checks need no scan of their own.

    Raises NoSuchLedgerOnMetadataServerError if one of `only` does not exist, and RefusedError if a scan of
    all ledgers may have missed those of an older shard.
    """
    found, scanned = AffectedLedgers(), 0
    with report_step(progress, "ledgers", None) as update:
        ledgers = store.ledgers
        async for group in (
            ledgers.scan(partial(notify_stray, progress))
            if only is None
            else ledgers.read_many(list(dict.fromkeys(only)))
        ):
            for ledger_id, metadata in group:
                if isinstance(metadata, LedgerMetadata):
                    if observe is not None:
                        observe(ledger_id, metadata)
                    if evacuating.isdisjoint(ledger_bookies(metadata)):
                        continue
                    is_listed = streamed is None or streamed.listed is None or ledger_id in streamed.listed
                    add_affected(found, ledger_id, metadata, evacuating, others, hosts, is_listed=is_listed)
                    if streamed is not None:
                        await streamed.on_ledger(ledger_id, metadata)
                elif isinstance(metadata, MetadataSerializationError):
                    found.corrupt[ledger_id] = metadata
                elif only is not None:
                    assert isinstance(metadata, NoSuchLedgerOnMetadataServerError)
                    raise metadata
            scanned += len(group)
            update(scanned, f"{scanned:,} scanned, {found.count:,} affected")
    if only is None:
        await store.shards.require_current(f"cannot find all ledgers of {', '.join(sorted(evacuating))}")
    return found


def add_affected(
    found: AffectedLedgers,
    ledger_id: LedgerId,
    metadata: LedgerMetadata,
    evacuating: frozenset[BookieId],
    others: frozenset[BookieId] | None,
    hosts: Hosts,
    *,
    is_listed: bool,
) -> None:
    """Count a ledger that names one of the `evacuating` bookies."""
    size_bytes = estimate_bytes(metadata, closed_fragments_on(metadata, evacuating))
    found.count += 1
    found.size_bytes += size_bytes
    if is_listed:
        found.sizes[ledger_id] = size_bytes
        if not metadata.closed:
            found.unclosed.append(ledger_id)
    if others is not None and any(
        hosts.count_replaceable(segment.ensemble, metadata.write_quorum_size, evacuating, others)
        < len(evacuating.intersection(segment.ensemble))
        for segment in metadata.segments
        if not evacuating.isdisjoint(segment.ensemble)
    ):
        found.count_without_replacement += 1
        if len(found.without_replacement) < _EXAMPLES_MAX:
            found.without_replacement.append(ledger_id)


async def require_known(store: MetadataStore, bookies: frozenset[BookieId]) -> None:
    """Raise NotFoundError if one of the bookies is not registered and has no cookie."""
    if unknown := await find_unknown_bookies(store, bookies):
        raise NotFoundError(f"no bookie {unknown[0]}, and no ledger names it; see '{Command('bookie list')}'")


async def plan_recovery(
    store: MetadataStore,
    bookies: frozenset[BookieId],
    only: Collection[LedgerId] | None,
    skip_open: bool,
    progress: ProgressCallback | None,
) -> RecoveryPlan:
    """Find the ledgers to work on. Raises NotFoundError if there are none and a bookie is unknown."""
    found = await find_affected_ledgers(store, bookies, only, progress=progress)
    if not found.sizes:
        await require_known(store, bookies)
    return RecoveryPlan(bookies, found, skip_open)


async def preview_moves(
    client: BookKeeper,
    plan: RecoveryPlan,
    on_move: Callable[[FragmentMove], None],
    progress: ProgressCallback | None,
) -> None:
    """Report each ensemble position that another bookie would take, without changing anything."""
    async with open_preview(client, plan.bookies, on_move) as preview:
        space = await SpaceCheck.start(
            client, plan.bookies, {*await client.chooser.writable()} - plan.bookies
        )
        await space.reserve_for_begun(client, plan.ledgers.sizes)
        with report_step(progress, "planning", len(plan.ledgers.sizes)) as update:
            done = 0
            async for group in client.metadata.ledgers.read_many(list(plan.ledgers.sizes)):
                for ledger_id, metadata in group:
                    if isinstance(metadata, LedgerMetadata) and (metadata.closed or not plan.skip_open):
                        await preview(ledger_id, metadata)
                        space.add(ledger_id, metadata)
                done += len(group)
                update(done, count_of(done, "ledger"))
    if space.problem:
        notify(progress, space.problem)


@asynccontextmanager
async def open_preview(
    client: BookKeeper,
    evacuating: frozenset[BookieId],
    on_move: Callable[[FragmentMove], None],
    excluded: frozenset[BookieId] = frozenset(),
) -> AsyncIterator[Callable[[LedgerId, LedgerMetadata], Awaitable[None]]]:
    """Yield a function that passes the moves of one ledger to `on_move`."""
    async with open_evacuation(client, evacuating, RecoveryOptions(excluded=excluded)) as (_, replicator):
        snapshot = await replicator.targets.snapshot()

        async def preview(ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
            moves, _ = await choose_replacements(replicator, ledger_id, metadata, evacuating, snapshot)
            for move in moves:
                on_move(move)

        yield preview


async def choose_replacements(
    replicator: FragmentReplicator,
    ledger_id: LedgerId,
    metadata: LedgerMetadata,
    evacuating: frozenset[BookieId],
    snapshot: Candidates | None = None,
) -> tuple[list[FragmentMove], LedgerMetadata]:
    """Return the moves of one ledger, and its metadata as it would be after them."""
    fragments: list[tuple[LedgerFragment, bool]] = [
        *((fragment, False) for fragment in closed_fragments_on(metadata, evacuating)),
        *((fragment, True) for fragment in open_fragments_on(metadata, evacuating)),
    ]
    moves = []
    for fragment, needs_close in fragments:
        new, problem = None, None
        try:
            reject_unfinished_import(ledger_id, metadata)
            new = await replicator.targets.replacement(metadata, fragment, snapshot)
            metadata = with_replacement(metadata, fragment, new) or metadata
        except (NotEnoughBookiesError, ReadError) as error:
            problem = str(error)
        moves.append(
            FragmentMove(
                ledger_id,
                metadata.state,
                needs_close,
                fragment.segment.first_entry_id,
                fragment.stripe.last if fragment.gaps else None,
                fragment.bookie_id,
                new,
                None if needs_close else estimate_bytes(metadata, [fragment]),
                problem,
            )
        )
    return moves, metadata


async def recover_bookies(
    client: BookKeeper,
    plan: RecoveryPlan,
    options: RecoveryOptions,
    result: MoveResult,
    on_ledger: OnLedgerDone | None,
    progress: ProgressCallback | None,
) -> None:
    """Move the replicas of the planned ledgers. Ledgers with corrupt metadata count as failed."""
    for ledger_id, error in plan.ledgers.corrupt.items():
        result.outcomes[ledger_id], result.errors[ledger_id] = EvacuationOutcome.FAILED, str(error)
    if plan.ledgers.sizes:
        await move_replicas(client, plan.bookies, plan.ledgers.sizes, options, result, on_ledger, progress)


async def delete_unused_cookies(
    store: MetadataStore, bookies: frozenset[BookieId], progress: ProgressCallback | None
) -> bool:
    """Delete the cookies of recovered bookies, and return whether none remains.

    A cookie is kept if a ledger may need the bookie, or if the bookie is writable.
    """
    found = await find_affected_ledgers(store, bookies, progress=progress)
    if count := len(found.sizes) + len(found.corrupt):
        notify(
            progress,
            f"the cookies are kept because {count_of(count, 'ledger')} may need {', '.join(sorted(bookies))}",
        )
        return False
    writable = await store.registration.writable()
    cookies = await store.cookies.read_many(sorted(bookies.difference(writable)))
    needed = await delete_cookies_unless_needed(store, cookies, progress)
    for bookie_id in sorted(bookies):
        if bookie_id in writable:
            notify(progress, f"the cookie of {bookie_id} is kept because the bookie is running and writable")
        elif bookie_id not in cookies:
            notify(progress, f"No cookie to remove for {bookie_id}")
        elif bookie_id in needed:
            notify(progress, f"the cookie of {bookie_id} is kept because a ledger may need the bookie again")
    return not needed and bookies.isdisjoint(writable)


async def delete_cookies_unless_needed(
    store: MetadataStore, cookies: Mapping[BookieId, Versioned[bytes]], progress: ProgressCallback | None
) -> set[BookieId]:
    """Delete the cookies of emptied bookies. Restore and return those that a ledger may need.

    An undo or a move may have named a bookie since the caller's scan; see `metadata.decommissioned`. The
    cookies are also restored if the new scan fails, because their absence marks the disks as disposable.
    """
    started, named = set[BookieId](), set[BookieId]()

    async def delete(bookie_id: BookieId) -> None:
        started.add(bookie_id)  # first, because the response may be lost
        try:
            await store.cookies.delete(bookie_id, cookies[bookie_id].version)
        except NoNodeError:
            started.remove(bookie_id)
            raise

    async def restore(bookie_id: BookieId) -> None:
        await store.cookies.create_bytes(bookie_id, cookies[bookie_id].value)

    async def try_to_restore(bookie_id: BookieId) -> None:
        with suppress(MetadataStoreError):  # the undo log has the cookie, and the first error says more
            await restore(bookie_id)

    if not cookies:
        return set()
    try:
        await for_each(delete, cookies, ITEMS_AT_ONCE, finish_started=True)
        found = await find_affected_ledgers(
            store,
            frozenset(cookies),
            progress=progress,
            observe=lambda _, each: named.update(ledger_bookies(each)),
        )
    except BaseException:
        await for_each(try_to_restore, sorted(started), ITEMS_AT_ONCE)
        raise
    needed = started if found.corrupt else started & named
    await for_each(restore, sorted(needed), ITEMS_AT_ONCE, finish_started=True)
    return needed


class _CountingThrottle(ReplicationThrottle):
    """A throttle that also reports the bytes that pass it."""

    def __init__(self, bytes_per_s: float, on_bytes: Callable[[int], None]) -> None:
        super().__init__(bytes_per_s)
        self._on_bytes = on_bytes

    async def take(self, count: int) -> None:
        await super().take(count)
        self._on_bytes(count)


@asynccontextmanager
async def open_evacuation(
    client: BookKeeper,
    evacuating: frozenset[BookieId],
    options: RecoveryOptions,
    on_bytes: Callable[[int], None] = lambda count: None,
    factory: Callable[..., Evacuation] = Evacuation,
) -> AsyncIterator[tuple[Evacuation, FragmentReplicator]]:
    """Create an evacuation with its connections. `factory` can create a subclass of `Evacuation`."""
    throttle = _CountingThrottle(options.bytes_per_s, on_bytes)
    async with replication_components(
        client, throttle, evacuating | options.excluded, ignore_space=options.ignore_space
    ) as parts:
        evacuation = factory(
            parts,
            evacuating,
            holder=socket.gethostname(),
            grace_s=options.grace_s,
            skip_open=options.skip_open,
            given_up=options.given_up,
        )
        yield evacuation, parts.fragment_replicator


async def move_replicas(
    client: BookKeeper,
    evacuating: frozenset[BookieId],
    sizes: dict[LedgerId, int],
    options: RecoveryOptions,
    result: MoveResult,
    on_ledger: OnLedgerDone | None,
    progress: ProgressCallback | None,
    factory: Callable[..., Evacuation] = Evacuation,
) -> None:
    """Move the replicas of the ledgers in `sizes`. `result` is current at any time, also after an error."""
    forecast = Forecast(sizes, time.monotonic())

    def count_bytes(count: int) -> None:
        forecast.moved_bytes += count

    def record(ledger_id: LedgerId, outcome: EvacuationOutcome, error: BkctlError | None) -> None:
        forecast.settle(ledger_id)
        result.outcomes[ledger_id] = outcome
        result.errors.pop(ledger_id, None)
        if error is not None:
            result.errors[ledger_id] = str(error)
        elif outcome is EvacuationOutcome.WRITTEN:
            result.errors[ledger_id] = "its writer is still active"
        if on_ledger is not None:
            on_ledger(ledger_id, outcome, error)

    async with open_evacuation(client, evacuating, options, count_bytes, factory) as (evacuation, _):
        await client.metadata.underreplication.prepare()
        result.waits, result.lost = evacuation.waits, evacuation.lost
        evacuation.recorded = result.given_up
        with report_step(progress, "moving", len(sizes)) as update:

            async def report() -> None:
                while True:
                    detail = forecast.describe(time.monotonic())
                    for ledger_id, reason in islice(evacuation.waits.items(), 1):
                        detail += f"; {len(evacuation.waits):,} wait, ledger {ledger_id}: {reason}"
                    update(len(sizes) - forecast.left, detail)
                    await asyncio.sleep(_PROGRESS_INTERVAL_S)

            reporting = asyncio.create_task(report())
            try:
                await evacuation.run(sizes, record)
            finally:
                reporting.cancel()
            update(len(sizes), forecast.describe(time.monotonic()))


def format_lost_ranges(ledger_id: LedgerId, ranges: Iterable[LostRange]) -> list[str]:
    """Name lost entries in the form that `bookie decommission --accept-loss` reads."""
    return [f"{ledger_id}:{each.first}-{'' if each.last == ENTRY_ID_MAX else each.last}" for each in ranges]
