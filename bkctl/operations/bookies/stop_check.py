"""Checks whether stopping some bookies would block writers or make entries unavailable.

The verdict is yes only after every ledger was checked, and only if the bookies that the check relied on are
still registered at its end. `quorum.stop_safety` contains the rules for one ledger, and `stop_evidence` the
requests to its bookies. Other reserved bookies count as stopping too, and then the lenient rules for a
restart do not apply.
"""

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import starmap

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.client.factory import temporary_pool
from bkctl.client.transport.handshake import Credentials
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import (
    BkctlError,
    CorruptDataError,
    MetadataStoreError,
    MetadataUnreachableError,
    NoSuchLedgerOnMetadataServerError,
    NotFoundError,
)
from bkctl.formats.underreplication import UnderreplicatedLedger
from bkctl.inspection.incomplete import LedgerSample, find_incomplete_bookies, may_lack_entries
from bkctl.metadata.api import ITEMS_AT_ONCE
from bkctl.metadata.ledgers import LedgerResult
from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies.common import notify_stray
from bkctl.operations.bookies.probe import require_disk_progress, require_response
from bkctl.operations.bookies.stop_cache import SettledLedgers
from bkctl.operations.bookies.stop_evidence import StopEvidence
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.placement.hosts import Hosts
from bkctl.placement.selection import hosts_suffice
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.quorum.stop_safety import (
    Proof,
    StopFinding,
    StopRisk,
    StopScenario,
    assess_stop,
    bookies_to_verify,
    takes_scarce_spare,
)
from bkctl.replicas.checker import LIST_TIMEOUT_MS, ReplicaLister
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import ConcurrentMap, map_concurrently, together
from bkctl.runtime.text import strip_bookie_prefix
from bkctl.types import BookieId, LedgerId, LedgerMetadata, MetadataState

_GROUPS_AT_ONCE = 32  # of the scan, while bookies are asked about their ledgers
_TIMEOUT_MS = 3_000
_NO_BOOKIES: frozenset[BookieId] = frozenset()

REASONS = {  # in the order in which they are reported
    "last_copy": "entries would have no replica left",
    "ack_quorum": "open ledgers would lose their ack quorum",
    "shared_quorum": "entries would lose a quorum together with a bookie in maintenance",
    "no_replacement": "writers of open ledgers would find no replacement",
    "under_replicated": "under-replicated ledgers would lose another replica",
    "recovery": "ledgers could not be recovered meanwhile",
    "few_copies": "entries would have fewer replicas left than their ack quorum",
    "unreadable": "the metadata of ledgers cannot be read",
    "new_ledgers": "too few bookies would be writable for new ledgers",
    "changed": "bookies left the cluster during the check",
    "incomplete": "not every ledger could be listed",
}

_Findings = tuple[StopFinding, ...]
_Examined = tuple[LedgerId, LedgerMetadata | BkctlError, _Findings | None]


@dataclass(frozen=True, slots=True)
class StopReason:
    """One reason against stopping the bookies.

    Attributes:
        reason: A stable name, such as "last_copy" or "ack_quorum".
        blocks: Whether it forbids the stop. Otherwise it is a warning.
        ledgers: The number of ledgers to which it applies.
        text: A short description.
    """

    reason: str
    blocks: bool
    ledgers: int
    text: str


@dataclass(frozen=True, slots=True)
class BlockingLedger:
    """A ledger that forbids the stop. Only the id and the reason are known if its metadata is corrupt.

    Attributes:
        ledger_id: The ledger.
        state: The name of its state.
        reason: The name of its most serious `StopReason`.
        first_entry_id: The first entry of the affected segment.
        left: The replicas or bookies that would remain.
        needed: The replicas or bookies that are required.
    """

    ledger_id: LedgerId
    state: str | None
    reason: str
    first_entry_id: int | None = None
    left: int | None = None
    needed: int | None = None


@dataclass(frozen=True, slots=True)
class StopCheck:
    """Whether some bookies may stop at the same time. `ok` is the verdict.

    Attributes:
        bookies: The bookies that would stop.
        not_registered: Those among them that are not registered. They are treated as running.
        unresponsive: Other registered bookies that did not respond, with the reason. They count as down.
        incomplete: Other bookies that are still copying back entries that they lost, or that lack an entry
            whose last replica would stop.
        for_restart: Whether the more lenient rules for a short restart were applied.
        complete: Whether all ledgers could be listed.
        problem: Details of the reasons "incomplete" and "changed".
        ledgers: The number of ledgers that were checked.
        affected: The number of ledgers that name one of the bookies.
        blocking: The number of ledgers that forbid the stop.
        warned: The number of ledgers that only have warnings.
        writable_left: The number of writable bookies that would remain.
        ensemble_size: The number of writable bookies that a new ledger needs.
        reasons: All reasons, the blocking ones first.
        blocking_ledgers: The first of the ledgers that forbid the stop.
        in_maintenance: The other reserved bookies. They count as stopping too.
    """

    bookies: list[BookieId]
    not_registered: list[BookieId]
    unresponsive: dict[BookieId, str]
    incomplete: list[BookieId]
    for_restart: bool
    complete: bool
    problem: str | None
    ledgers: int
    affected: int
    blocking: int
    warned: int
    writable_left: int
    ensemble_size: int
    reasons: list[StopReason]
    blocking_ledgers: list[BlockingLedger]
    in_maintenance: list[BookieId] = field(default_factory=list)

    @property
    def ok(self) -> bool:
        """Whether the bookies may stop."""
        return not any(reason.blocks for reason in self.reasons)

    def __bool__(self) -> bool:
        """Return `ok`, so that `if await admin.check_stop(...)` cannot mistake a refusal for consent."""
        return self.ok


@dataclass(frozen=True, slots=True)
class StopRules:
    """The options of `check_stop`. An `advisory` check reads the reservations again at its end."""

    for_restart: bool
    listed_max: int
    ensemble_size: int | None = None
    trust_registration: bool = False
    concerns: Callable[[int], bool] | None = None
    writers_of: Sequence[LedgerId] | None = None
    permanent: bool = False
    advisory: bool = False

    def covers(self, ledger_id: LedgerId, found: LedgerMetadata | BkctlError) -> bool:
        """Return whether a ledger is to be checked."""
        if self.concerns is not None and not self.concerns(ledger_id):
            return False
        return self.writers_of is None or (
            isinstance(found, LedgerMetadata) and found.state is MetadataState.OPEN
        )


@dataclass(slots=True)
class _Scan:
    """What a scan shows about one stop. `listed_max` bounds its memory, however many ledgers there are."""

    scenario: StopScenario
    rules: StopRules
    unresponsive: Mapping[BookieId, str]  # registered, but not part of `scenario`
    pool: BookiePool
    evidence: StopEvidence | None  # None if the registrations are trusted
    incomplete: frozenset[BookieId] = frozenset()  # these are queried for each ledger
    sample: LedgerSample = field(default_factory=LedgerSample)  # of the remaining bookies
    ledgers: int = 0
    affected: int = 0
    blocking: int = 0
    warned: int = 0
    open_sizes: tuple[int, int] | None = None  # the largest ensemble size, with its write quorum size
    newest_sizes: tuple[int, int] = (1, 1)
    reasons: Counter[tuple[str, bool]] = field(default_factory=Counter)  # (reason, blocks) -> ledgers
    listed: list[BlockingLedger] = field(default_factory=list)

    @classmethod
    def of(cls, opened: StopEvidence, rules: StopRules, sample: LedgerSample) -> "_Scan":
        evidence = None if rules.trust_registration else opened
        return cls(opened.scenario, rules, dict(opened.unresponsive), opened.pool, evidence, sample=sample)

    def again(self, incomplete: frozenset[BookieId]) -> "_Scan":
        """Return a new scan, which does not rely on the `incomplete` bookies."""
        incomplete &= self.scenario.left
        return _Scan(self.scenario, self.rules, self.unresponsive, self.pool, self.evidence, incomplete)

    def needs_evidence(self, metadata: LedgerMetadata) -> bool:
        """Return whether the bookies must be asked about a ledger, even if none is known to lack entries."""
        is_complete = metadata.closed and metadata.ack_quorum_size == metadata.write_quorum_size
        if self.evidence is None or (is_complete and self.scenario.proof is Proof.QUORUM):
            return False
        try:
            return not metadata.closed or bool(bookies_to_verify(metadata, self.scenario, _NO_BOOKIES))
        except BkctlError:  # `add` reports it
            return False

    def add(self, ledger_id: LedgerId, read: LedgerMetadata | BkctlError, found: _Findings | None) -> None:
        """Count a ledger, and assess it unless that is done. One that cannot be assessed forbids the stop."""
        self.ledgers += 1
        try:
            if isinstance(read, BkctlError):
                raise read
            self._assess(ledger_id, read, found)
        except BkctlError:
            self.reasons["unreadable", True] += 1
            self._block(BlockingLedger(ledger_id, None, "unreadable"))

    def _assess(self, ledger_id: LedgerId, metadata: LedgerMetadata, found: _Findings | None) -> None:
        self.newest_sizes = metadata.ensemble_size, metadata.write_quorum_size
        if not metadata.closed:
            self.open_sizes = max(self.open_sizes or self.newest_sizes, self.newest_sizes)
        if not (found or _names_any(metadata, self.scenario.stopping)):
            return
        self.affected += 1
        self.sample.add(ledger_id, ledger_bookies(metadata) & self.scenario.left)
        if found is None:
            found = assess_stop(metadata, self.scenario, for_restart=self.rules.for_restart)
        for finding in found:
            self.reasons[finding.reason.value, finding.blocks] += 1
        if found and found[0].blocks:
            self._block(_blocking_ledger(ledger_id, metadata, found[0]))
        elif found:
            self.warned += 1

    def _block(self, ledger: BlockingLedger) -> None:
        self.blocking += 1
        if len(self.listed) < self.rules.listed_max:
            self.listed.append(ledger)


def _blocking_ledger(ledger_id: LedgerId, metadata: LedgerMetadata, worst: StopFinding) -> BlockingLedger:
    return BlockingLedger(
        ledger_id, metadata.state.name, worst.reason.value, worst.first_entry_id, worst.left, worst.needed
    )


def _names_any(metadata: LedgerMetadata, stopping: frozenset[BookieId]) -> bool:
    return any(not stopping.isdisjoint(segment.ensemble) for segment in metadata.segments)


async def check_stop(
    store: MetadataStore,
    credentials: Credentials,
    stopping: frozenset[BookieId],
    *,
    for_restart: bool,
    ensemble_size: int | None,
    trust_registration: bool,
    listed_max: int,
    progress: ProgressCallback | None,
    reserved: frozenset[BookieId] | None = None,
    settled: SettledLedgers | None = None,
    concerns: Callable[[int], bool] | None = None,
    writers_of: Sequence[LedgerId] | None = None,
    permanent: bool = False,
) -> StopCheck:
    """Run the check that `BookKeeperAdmin.check_stop` describes.

    A caller that is about to reserve the bookies passes the others in maintenance as `reserved`, and verifies
    them afterwards. `settled` carries knowledge from one check of a single bookie's restart to the next.
    With `concerns`, only those ledgers are checked, and with `writers_of`, only the writers of those ledgers.
    With `permanent`, the replicas are not expected to return, so another bookie must list each of their
    entries.
    """
    advisory = reserved is None
    if reserved is None:
        reserved = frozenset((await store.maintenance.snapshot())[0])
        if for_restart and not stopping <= reserved:
            await _warn_of_rereplication(store, stopping, progress)
    reserved -= stopping
    (check,) = await check_alternatives(
        store,
        credentials,
        [stopping],
        reserved,
        StopRules(
            for_restart,
            listed_max,
            ensemble_size,
            trust_registration,
            concerns,
            writers_of,
            permanent,
            advisory,
        ),
        progress,
        settled,
    )
    return check


async def check_alternatives(
    store: MetadataStore,
    credentials: Credentials,
    stops: Sequence[frozenset[BookieId]],
    reserved: frozenset[BookieId],
    rules: StopRules,
    progress: ProgressCallback | None,
    settled: SettledLedgers | None = None,
) -> list[StopCheck]:
    """Check each of the `stops` on its own, as `check_stop` does, but with one scan for all of them."""
    named = _NO_BOOKIES.union(*stops)
    rules = replace(rules, for_restart=rules.for_restart and not reserved)
    try:
        common = await _read_scenario(store, named, reserved)
    except CorruptDataError as error:
        raise MetadataUnreachableError(f"the bookies could not be listed: {error}") from error
    common = replace(
        common,
        stopping=named.intersection(*stops) | reserved,
        hosts=await _read_hosts(store, common),
        proof=Proof.LIST if rules.permanent else Proof.QUORUM,
    )
    async with open_evidence(store, credentials, common, probe=not rules.trust_registration) as opened:
        sample = LedgerSample()
        scans = [_Scan.of(opened.also_stopping(stopping), rules, sample) for stopping in stops]
        try:
            await _scan_ledgers(store, scans, progress, settled)
            if settled is not None:
                sample = settled.sample_of(opened.scenario.left)
            if not rules.trust_registration and (lossy := await find_incomplete_bookies(opened.pool, sample)):
                scans = [scan.again(lossy) for scan in scans]
                await _scan_ledgers(store, scans, progress, None)
            if rules.advisory:
                reserved = frozenset(await store.maintenance.active())
            running = (await _read_scenario(store, named, reserved)).registered - reserved
        except CorruptDataError as error:
            for scan in scans:
                scan.reasons["incomplete", True] = 1
            return [_summarize(scan, complete=False, problem=str(error)) for scan in scans]
        except MetadataStoreError as error:
            raise MetadataUnreachableError(f"not every ledger could be checked: {error}") from error
    await store.shards.require_current(f"cannot determine whether {', '.join(sorted(named))} may stop")
    return [_conclude(scan, running) for scan in scans]


def _conclude(scan: _Scan, running: frozenset[BookieId]) -> StopCheck:
    if left_meanwhile := scan.scenario.left - running:
        scan.reasons["changed", True] = 1
        return _summarize(scan, problem=f"left: {', '.join(sorted(left_meanwhile))}")
    return _summarize(scan)


@asynccontextmanager
async def open_evidence(
    store: MetadataStore, credentials: Credentials, scenario: StopScenario, *, probe: bool = True
) -> AsyncIterator[StopEvidence]:
    """Connect to the bookies. With `probe`, the remaining ones that do not respond count as down."""
    connect = partial(temporary_pool, store.addresses.locate, _TIMEOUT_MS, credentials)
    async with connect() as pool, connect(read_timeout_ms=LIST_TIMEOUT_MS) as lists:
        down = await _find_unresponsive(store, pool, scenario.left) if probe else {}
        yield StopEvidence(scenario, pool, ReplicaLister(pool, lists, _TIMEOUT_MS), down)


async def _warn_of_rereplication(
    store: MetadataStore, stopping: frozenset[BookieId], progress: ProgressCallback | None
) -> None:
    """Warn if autorecovery would treat a restarting bookie as lost at once, which is its default."""
    manager = store.underreplication
    disabled, auditor, delay_s = await together(
        manager.disabled_stat(), manager.auditor(), manager.lost_bookie_delay_s()
    )
    if disabled is None and auditor is not None and not delay_s:
        notify(
            progress,
            "autorecovery re-replicates the ledgers of a stopped bookie; before the restart: "
            f"{Command('bookie maintenance start', *sorted(stopping))}",
        )


async def _read_scenario(
    store: MetadataStore, stopping: frozenset[BookieId], reserved: frozenset[BookieId]
) -> StopScenario:
    """Read the registrations. Raises NotFoundError for a bookie that the cluster does not know."""
    listed = await store.registration.sets()
    registered, writable = listed.registered, listed.writable - listed.readonly
    absent = stopping - registered
    if unknown := absent.difference(await store.cookies.read_many(sorted(absent))):
        raise NotFoundError(f"no bookie {min(unknown)}; see '{Command('bookie list')}'")
    return StopScenario(stopping | reserved, registered, writable, reserved)


async def _read_hosts(store: MetadataStore, scenario: StopScenario) -> Hosts:
    try:
        return await store.registration.hosts.read(scenario.registered, scenario.stopping)
    except MetadataStoreError as error:
        raise MetadataUnreachableError(f"the bookies' hosts could not be read: {error}") from error


async def _find_unresponsive(
    store: MetadataStore, pool: BookiePool, bookies: frozenset[BookieId]
) -> dict[BookieId, str]:
    """Return the bookies that do not respond, and why. A killed bookie stays registered for some seconds."""
    await store.addresses.prefetch(bookies)

    async def reason(bookie_id: BookieId) -> str:
        try:
            await require_response(pool.channel(bookie_id))
            await require_disk_progress(store, pool.channel(bookie_id))
        except BkctlError as error:
            return strip_bookie_prefix(str(error), bookie_id)
        return ""

    found = zip(bookies, await map_concurrently(reason, bookies, ITEMS_AT_ONCE), strict=True)
    return {bookie_id: why for bookie_id, why in found if why}


async def _scan_ledgers(
    store: MetadataStore,
    scans: list[_Scan],
    progress: ProgressCallback | None,
    settled: SettledLedgers | None,
) -> None:
    """Add all ledgers to `scans`. After MetadataStoreError or CorruptDataError, some were not checked."""
    any_marked = await store.underreplication.any_marked()
    stray, first = partial(notify_stray, progress), scans[0]
    if first.rules.writers_of is not None:
        groups = store.ledgers.read_many(first.rules.writers_of)
    elif settled is None:
        groups = store.ledgers.scan(stray)
    else:
        running = first.scenario.left | (first.scenario.stopping - first.scenario.reserved)
        groups = settled.scan(store, running, stray, skip=first.rules.for_restart)

    async def examine(every: list[LedgerResult]) -> tuple[int, list[list[_Examined]]]:
        group = [each for each in every if first.rules.covers(*each)]
        parts = _relevant_to(scans, group)
        relevant = sorted({ledger_id for part in parts for ledger_id, _ in part})
        markers = dict(await store.underreplication.read_markers(relevant)) if any_marked else {}
        work = map(partial(_examine, store, markers), scans, parts, strict=True)
        return len(group), [*await together(*work)]

    with report_step(progress, "ledgers", None) as update:
        async with aclosing(groups), ConcurrentMap(examine, groups, _GROUPS_AT_ONCE) as examined:
            async for count, parts in examined:
                for scan, part in zip(scans, parts, strict=True):
                    scan.ledgers += count - len(part)
                    for ledger_id, read, findings in part:
                        if not isinstance(read, NoSuchLedgerOnMetadataServerError):  # deleted meanwhile
                            scan.add(ledger_id, read, findings)
                blocking = sum(scan.blocking for scan in scans)
                update(first.ledgers, f"{first.ledgers:,} checked, {blocking:,} block")


def _relevant_to(scans: list[_Scan], group: list[LedgerResult]) -> list[list[LedgerResult]]:
    """Return the group for each scan, without the closed ledgers that name none of its stopping bookies."""
    always, by_bookie = set[int](), defaultdict[BookieId, list[int]](list)
    newest: list[int] = []  # it shows how many bookies a new ledger needs
    for number, (_, found) in enumerate(group):
        if isinstance(found, LedgerMetadata) and found.closed:
            newest = [number]
            for bookie_id in ledger_bookies(found):
                by_bookie[bookie_id].append(number)
        else:
            always.add(number)
    return [
        [
            group[number]
            for number in sorted(always.union(newest, *(by_bookie[b] for b in scan.scenario.stopping)))
        ]
        for scan in scans
    ]


async def _examine(
    store: MetadataStore,
    markers: Mapping[LedgerId, UnderreplicatedLedger | CorruptDataError],
    scan: _Scan,
    group: list[LedgerResult],
) -> list[_Examined]:
    """Return the ledgers, with the findings of those for which the metadata does not suffice."""
    scenario = scan.scenario
    affected = {
        ledger_id: found
        for ledger_id, found in group
        if isinstance(found, LedgerMetadata)
        and (_names_any(found, scenario.stopping) or takes_scarce_spare(found, scenario))
        and (ledger_id in markers or scan.incomplete or scan.needs_evidence(found))
    }

    async def query(ledger_id: LedgerId, metadata: LedgerMetadata) -> _Examined:
        try:
            missing = _NO_BOOKIES
            if _names_any(metadata, scenario.stopping):
                if isinstance(marker := markers.get(ledger_id, UnderreplicatedLedger()), CorruptDataError):
                    return ledger_id, marker, None
                missing = frozenset(map(BookieId, marker.replicas))
                missing |= await _still_incomplete(scan, ledger_id, metadata)
            return ledger_id, metadata, await _assess_with_evidence(store, scan, ledger_id, metadata, missing)
        except MetadataStoreError:
            raise
        except BkctlError as error:
            return ledger_id, error, None

    queried = dict(zip(affected, await together(*starmap(query, affected.items())), strict=True))
    return [queried.get(ledger_id) or (ledger_id, found, None) for ledger_id, found in group]


async def _assess_with_evidence(
    store: MetadataStore,
    scan: _Scan,
    ledger_id: LedgerId,
    metadata: LedgerMetadata,
    missing: frozenset[BookieId],
) -> _Findings:
    evidence = scan.evidence
    scenario = scan.scenario if evidence is None else await evidence.writer_scenario(ledger_id, metadata)
    found = assess_stop(metadata, scenario, missing, for_restart=scan.rules.for_restart)
    if evidence is not None and (spare := evidence.find_needed_spare(metadata, scenario)):
        found = spare, *found
    if (
        evidence is None
        or scan.rules.writers_of is not None
        or any(each.reason is StopRisk.LAST_COPY for each in found)
    ):
        return found
    last_copy = await evidence.find_last_copy(
        ledger_id, metadata, missing, for_restart=scan.rules.for_restart
    )
    if last_copy is None:
        return found
    await store.ledgers.read(ledger_id)  # fails if the entries are gone because the ledger was deleted
    return last_copy, *found


async def _still_incomplete(
    scan: _Scan, ledger_id: LedgerId, metadata: LedgerMetadata
) -> frozenset[BookieId]:
    """Return the incomplete bookies that may have lost entries of this ledger, or that do not respond."""
    candidates = ledger_bookies(metadata) & scan.incomplete
    return frozenset([b for b in candidates if await may_lack_entries(scan.pool, b, ledger_id)])


def _summarize(scan: _Scan, *, complete: bool = True, problem: str | None = None) -> StopCheck:
    scenario = scan.scenario
    usual, write_quorum_size = scan.open_sizes or scan.newest_sizes
    needed = scan.rules.ensemble_size or usual or 1
    writable_left = len(scenario.writable_left)
    quorums = RoundRobinSchedule(needed, max(1, min(needed, write_quorum_size)), 1)
    if complete and not hosts_suffice(scenario.hosts, scenario.writable_left, quorums):
        scan.reasons["new_ledgers", not scan.rules.for_restart or writable_left == 0] = 0
    found = sorted(scan.reasons.items(), key=lambda item: (not item[0][1], list(REASONS).index(item[0][0])))
    unresponsive, incomplete = dict(scan.unresponsive), scan.incomplete
    if scan.evidence is not None:
        unresponsive |= {b: why for b, why in scan.evidence.unresponsive.items() if b in scenario.left}
        incomplete |= scan.evidence.lacking
    return StopCheck(
        bookies=sorted(scenario.stopping - scenario.reserved),
        not_registered=sorted(scenario.stopping - scenario.reserved - scenario.registered),
        unresponsive=dict(sorted(unresponsive.items())),
        incomplete=sorted(incomplete),
        for_restart=scan.rules.for_restart,
        complete=complete,
        problem=problem,
        ledgers=scan.ledgers,
        affected=scan.affected,
        blocking=scan.blocking,
        warned=scan.warned,
        writable_left=writable_left,
        ensemble_size=needed,
        reasons=[StopReason(reason, blocks, count, REASONS[reason]) for (reason, blocks), count in found],
        blocking_ledgers=scan.listed,
        in_maintenance=sorted(scenario.reserved),
    )
