"""Verifies ledgers: by reading and comparing all replicas, or by checking which entries the bookies list.

Neither check fences a writer or changes a ledger.
"""

import asyncio
from collections import Counter, deque
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from itertools import batched

from bkctl.autorecovery.components import ReplicationComponents, replication_components
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import reject_unfinished_import
from bkctl.errors import BkctlError, MetadataStoreError, NoSuchLedgerOnMetadataServerError
from bkctl.inspection.replica_faults import BadRange
from bkctl.inspection.verify import EntrySample as EntrySample  # exported with the other verification types
from bkctl.inspection.verify import LedgerVerification, VerificationScope, VerificationState, verify_ledger
from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies.common import find_unknown_bookies
from bkctl.operations.bookies.move_window import ledgers_at_once
from bkctl.operations.bookies.recover import find_affected_ledgers, require_known
from bkctl.operations.progress import ProgressCallback, report_step
from bkctl.replicas.fragments import LedgerFragment
from bkctl.replicas.reader import ReplicaReader
from bkctl.runtime.tasks import ConcurrentMap
from bkctl.types import BookieId, LedgerId

_ERRORS_MAX = 20
_BAD_RANGES_MAX = 1_000
_CHECKS_AT_ONCE = 16
_LEDGERS_AT_ONCE = 64  # in a verification
_LAG_S = 5.0  # how far a slow bookie of an open ledger may be behind the others


@dataclass(slots=True)
class VerificationResult:
    """The totals of a verification. Its size is bounded; the callbacks receive all details.

    Attributes:
        states: The number of ledgers in each state: "ok", "bad", "partial", "gone" or "error".
        faults: The number of bad replicas of each kind: "missing", "digest", "differs", "unreachable" or
            "given_up".
        entries: The number of entries that were checked.
        replicas: The number of replicas that were read.
        without_digest: The number of ledgers with the DUMMY digest, whose replicas were only compared.
        bad_ranges: The first 1,000 ranges of bad replicas, each with its ledger.
        errors: The first 20 ledgers that could not be checked completely, each with its error.
    """

    states: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    entries: int = 0
    replicas: int = 0
    without_digest: int = 0
    bad_ranges: list[tuple[LedgerId, BadRange]] = field(default_factory=list)
    errors: list[tuple[LedgerId, BkctlError]] = field(default_factory=list)

    @property
    def ok(self) -> bool:
        """Whether every ledger was checked completely and has no bad replica."""
        return self.states[VerificationState.OK] == self.states.total()


@dataclass(frozen=True, slots=True)
class MissingEntries:
    """What one bookie lacks of a ledger.

    Attributes:
        bookie_id: The bookie.
        lost: Whether it is not registered, so that all its entries count as missing.
        entries: The number of missing entries, in the first 10,000 gaps of each segment.
    """

    bookie_id: BookieId
    lost: bool
    entries: int


@dataclass(slots=True)
class ReplicationCheck:
    """Whether one ledger is fully replicated, according to its bookies.

    Attributes:
        ledger_id: The ledger.
        state: "whole", "incomplete", "gone" (deleted) or "unknown" (it could not be checked).
        missing: What each bookie lacks.
        cleared: Whether the check removed the ledger's under-replication marker.
        error: Why the state is "unknown".
    """

    ledger_id: LedgerId
    state: str = "whole"
    missing: list[MissingEntries] = field(default_factory=list)
    cleared: bool = False
    error: str | None = None


async def verify_ledgers(
    client: BookKeeper,
    scopes: AsyncIterable[VerificationScope],
    entries_per_s: float | None,
    on_bad: Callable[[LedgerId, BadRange], None] | None,
    on_ledger: Callable[[LedgerVerification], None] | None,
    progress: ProgressCallback | None,
) -> VerificationResult:
    """Read and compare the replicas of ledgers.

    Small ledgers are checked concurrently, because their time is mostly latency. The callbacks are still
    called in the order of `scopes`, for one ledger after the other.
    """
    reader, result = (
        ReplicaReader(partial(client.pool.channel, replication=True), entries_per_s=entries_per_s),
        VerificationResult(),
    )
    started: deque[_Verification] = deque()  # only the first one reports its findings

    def record_bad(ledger_id: LedgerId, found: BadRange) -> None:
        if len(result.bad_ranges) < _BAD_RANGES_MAX:
            result.bad_ranges.append((ledger_id, found))
        if on_bad is not None:
            on_bad(ledger_id, found)

    with report_step(progress, "verifying", None) as update:

        def report(ledger_id: LedgerId, entries: int) -> None:
            update(result.entries + entries, f"entries, at ledger {ledger_id}")

        def start(scope: VerificationScope) -> Awaitable[LedgerVerification]:
            started.append(each := _Verification(scope))
            if len(started) == 1:
                each.start_reporting(record_bad, report)
            return each.run(client, reader)

        async with ConcurrentMap(start, _checked_scopes(client.metadata, scopes), _LEDGERS_AT_ONCE) as checks:
            async for check in checks:
                _count(result, check)
                if on_ledger is not None:
                    on_ledger(check)
                started.popleft()
                if started:
                    started[0].start_reporting(record_bad, report)
    return result


async def _checked_scopes(
    store: MetadataStore, scopes: AsyncIterable[VerificationScope]
) -> AsyncIterator[VerificationScope]:
    known: set[BookieId] = set()
    async for scope in scopes:
        if not known.issuperset(scope.bookies):
            await _require_bookies(store, frozenset(scope.bookies) - known)
            known.update(scope.bookies)
        yield scope


async def _require_bookies(store: MetadataStore, bookie_ids: frozenset[BookieId]) -> None:
    """Raise NotFoundError for a mistyped id, whose check would read nothing and pass."""
    for bookie_id in await find_unknown_bookies(store, bookie_ids):
        if not (await find_affected_ledgers(store, frozenset([bookie_id]))).count:
            await require_known(store, frozenset([bookie_id]))


class _Verification:
    """The running check of one ledger, which keeps its findings until it is the ledger's turn."""

    def __init__(self, scope: VerificationScope) -> None:
        self._scope = scope
        self._turn = asyncio.Event()
        self._found: list[BadRange] = []
        self._entries = 0
        self._on_bad: Callable[[BadRange], None] = self._found.append
        self._on_checked: Callable[[int], None] = lambda entries: None

    async def run(self, client: BookKeeper, reader: ReplicaReader) -> LedgerVerification:
        return await verify_ledger(
            client, reader, self._scope, lambda found: self._on_bad(found), self._checked, self._turn
        )

    def _checked(self, entries: int) -> None:
        self._entries = entries
        self._on_checked(entries)

    def start_reporting(
        self, on_bad: Callable[[LedgerId, BadRange], None], on_checked: Callable[[LedgerId, int], None]
    ) -> None:
        """Report what was found so far, and all that follows."""
        self._on_bad = partial(on_bad, self._scope.ledger_id)
        self._on_checked = partial(on_checked, self._scope.ledger_id)
        for found in self._found:
            self._on_bad(found)
        if self._entries:
            self._on_checked(self._entries)
        self._turn.set()


def _count(result: VerificationResult, check: LedgerVerification) -> None:
    result.states[check.state] += 1
    result.faults.update(check.bad)
    result.entries += check.entries
    result.replicas += check.copies
    result.without_digest += check.digest == "DUMMY"
    if check.error is not None and len(result.errors) < _ERRORS_MAX:
        result.errors.append((check.ledger_id, check.error))


async def check_replication(
    client: BookKeeper, ledger_ids: list[LedgerId] | None, *, clear: bool
) -> AsyncGenerator[list[ReplicationCheck]]:
    """Yield the results in batches, for the given ledgers or for all that are marked as under-replicated."""

    async def given() -> AsyncGenerator[list[LedgerId]]:
        yield ledger_ids or []

    store = client.metadata
    async with (
        replication_components(client, ReplicationThrottle(0)) as parts,
        aclosing(store.underreplication.list_marked() if ledger_ids is None else given()) as groups,
    ):
        async for group in groups:
            for batch in batched(group, ledgers_at_once(store, _CHECKS_AT_ONCE)):
                yield await asyncio.gather(*(_check_ledger(parts, ledger_id, clear) for ledger_id in batch))


async def _check_ledger(parts: ReplicationComponents, ledger_id: LedgerId, clear: bool) -> ReplicationCheck:
    check, manager = ReplicationCheck(ledger_id), parts.client.metadata.underreplication
    try:
        try:
            check.missing = _by_bookie(await _find_missing(parts, ledger_id))
        except NoSuchLedgerOnMetadataServerError:
            check.state = "gone"
        if check.missing:
            check.state = "incomplete"
        # A marker without bookies stands for a placement violation, which this check does not cover.
        elif clear and (marker := await manager.read_marker(ledger_id)) is not None and marker.replicas:
            check.cleared = await parts.bookie_check.settle(ledger_id) is None
    except MetadataStoreError:
        raise
    except BkctlError as error:
        check.state, check.error = "unknown", str(error)
    return check


async def _find_missing(parts: ReplicationComponents, ledger_id: LedgerId) -> list[LedgerFragment]:
    """Check the ledger; an unclosed one twice, so that adds in flight do not count. Raises BkctlError."""
    confirmed = None
    while True:
        metadata = (await parts.client.metadata.ledgers.read(ledger_id)).value
        reject_unfinished_import(ledger_id, metadata)
        found = await parts.checker.check(ledger_id, metadata, await parts.bookie_check.registered())
        if metadata.closed or all(fragment.gone for fragment in found.fragments):
            return found.fragments
        if confirmed is not None:
            return [each for each in found.fragments if each.gone or each.gaps[0].first <= confirmed]
        confirmed = found.confirmed
        await asyncio.sleep(_LAG_S)


def _by_bookie(fragments: Sequence[LedgerFragment]) -> list[MissingEntries]:
    entries: Counter[BookieId] = Counter()
    lost: dict[BookieId, bool] = {}
    for fragment in fragments:
        lost.setdefault(fragment.bookie_id, fragment.gone)
        entries[fragment.bookie_id] += sum(gap.entries for gap in fragment.gaps)
    return [MissingEntries(bookie_id, gone, entries[bookie_id]) for bookie_id, gone in lost.items()]


async def list_ledgers_of(
    store: MetadataStore, bookie_id: BookieId, progress: ProgressCallback | None
) -> list[LedgerId]:
    """Return the ledgers of a bookie, and those whose corrupt metadata may name it.

    Raises NotFoundError, so that a mistyped id cannot pass a check.
    """
    found = await find_affected_ledgers(store, frozenset([bookie_id]), progress=progress)
    if not found.count:
        await require_known(store, frozenset([bookie_id]))
    return sorted({*found.sizes, *found.corrupt})
