"""Starts and ends the maintenance of bookies. `reservations` makes the check and the grant atomic."""

import secrets
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field

from bkctl.client.transport.handshake import Credentials
from bkctl.errors import BadInputError, ConflictError, NotFoundError, RefusedError
from bkctl.formats.maintenance import Reservation
from bkctl.metadata.maintenance import StaleCheckError
from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies.common import registered_bookies
from bkctl.operations.bookies.reservations import Active, acquire, caller_name, describe_conflict, release
from bkctl.operations.bookies.stop_cache import SettledLedgers
from bkctl.operations.bookies.stop_check import REASONS, StopCheck, StopRules, check_alternatives, check_stop
from bkctl.operations.progress import ProgressCallback, notify
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import together
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import iso_time
from bkctl.types import BookieId

REASON_CHARS_MAX = 200

_IGNORABLE = tuple(reason for reason in REASONS if reason not in ("changed", "few_copies"))
_LISTED_MAX = 20


@dataclass(frozen=True, slots=True)
class MaintenanceResult:
    """The response to a request for maintenance. It is true if the request was granted.

    Attributes:
        reservations: The reservation of each requested bookie, or none if the request was rejected.
        check: The stop check, or None if existing reservations were only extended.
    """

    reservations: tuple[Reservation, ...]
    check: StopCheck | None

    def __bool__(self) -> bool:
        return bool(self.reservations)


@dataclass(frozen=True, slots=True)
class MaintenanceList:
    """The stored reservations, including expired ones that no autorecovery process has removed yet.

    Attributes:
        reservations: The reservations, ordered by bookie id.
        now_ms: The time on the metadata store's clock, against which they expire.
    """

    reservations: tuple[Reservation, ...]
    now_ms: int


@dataclass(frozen=True, slots=True)
class MaintenanceRequest:
    """A validated request. It replaces earlier reservations that have its `token`."""

    bookies: frozenset[BookieId]
    duration_s: float
    reason: str = ""
    ignored: frozenset[str] = frozenset()
    extend: bool = False
    token: str = field(default_factory=lambda: secrets.token_hex(8))

    def __post_init__(self) -> None:
        if not self.bookies:
            raise BadInputError("no bookie was given; pass at least one bookie id")
        if len(self.reason) > REASON_CHARS_MAX:
            raise BadInputError(f"the reason has more than {REASON_CHARS_MAX} characters; shorten it")

    def objections(self, check: StopCheck) -> list[str]:
        """Return the names of the reasons that forbid this request."""
        return [each.reason for each in check.reasons if each.blocks and each.reason not in self.ignored]

    def others(self, active: Active) -> dict[BookieId, Reservation]:
        """Return the reservations of other requests. Raises ConflictError if one is for the same bookie."""
        others = {bookie_id: each for bookie_id, each in active.items() if each.token != self.token}
        for found in (others[bookie_id] for bookie_id in sorted(self.bookies & others.keys())):
            if not found.is_maintenance:
                raise ConflictError(describe_conflict(found))
            if not self.extend:
                raise ConflictError(
                    f"{found.holder} has already put bookie {found.bookie_id} into maintenance until "
                    f"{iso_time(found.until_ms)}; 'maintenance start' with --extend changes the expiry, "
                    f"and '{Command('bookie maintenance stop', found.bookie_id)}' ends it"
                )
        return others


def parse_ignored(names: Iterable[str]) -> frozenset[str]:
    """Validate the names of the reasons that a caller wants to ignore. Raises BadInputError."""
    ignored = frozenset(names)
    if unknown := sorted(ignored.difference(_IGNORABLE)):
        raise BadInputError(f"'{unknown[0][:80]}' cannot be ignored; choose from {', '.join(_IGNORABLE)}")
    return ignored


async def check_request(
    store: MetadataStore,
    credentials: Credentials,
    request: MaintenanceRequest,
    progress: ProgressCallback | None,
    settled: SettledLedgers | None = None,
    active: Active | None = None,
) -> StopCheck | None:
    """Run the stop check for a request, or return None if it only extends reservations."""
    if active is None:
        active, _ = await store.maintenance.snapshot()
    others = request.others(active)
    if request.bookies <= others.keys():
        return None
    return await check_stop(
        store,
        credentials,
        request.bookies,
        reserved=frozenset(others),
        for_restart=True,
        ensemble_size=None,
        trust_registration=False,
        listed_max=_LISTED_MAX,
        progress=progress,
        settled=settled,
    )


async def check_each_request(
    store: MetadataStore,
    credentials: Credentials,
    requests: Sequence[MaintenanceRequest],
    progress: ProgressCallback | None,
) -> list[StopCheck]:
    """Run the stop check for each of several requests with one token, as if it were the only one."""
    if not requests:
        return []
    active, _ = await store.maintenance.snapshot()
    reserved = frozenset(bookie_id for request in requests for bookie_id in request.others(active))
    stops, rules = (
        [request.bookies for request in requests],
        StopRules(for_restart=True, listed_max=_LISTED_MAX),
    )
    return await check_alternatives(store, credentials, stops, reserved, rules, progress)


async def reserve(
    store: MetadataStore,
    credentials: Credentials,
    request: MaintenanceRequest,
    progress: ProgressCallback | None,
    settled: SettledLedgers | None = None,
    precondition: Callable[[], Awaitable[None]] | None = None,
) -> MaintenanceResult:
    """Check a request, and store its reservations if the check passes. `precondition` precedes each check."""
    check: StopCheck | None = None

    async def passes(active: Active) -> bool:
        nonlocal check
        if precondition is not None:
            await precondition()
        check = await check_request(store, credentials, request, progress, settled, active)
        return check is None or not request.objections(check)

    def grant(active: Active, now_ms: int) -> list[Reservation]:
        others = request.others(active)
        if check is None and not request.bookies <= others.keys():
            raise StaleCheckError
        until_ms, holder = now_ms + round(request.duration_s * 1000), caller_name()
        bases = (
            active.get(bookie_id) or Reservation(bookie_id, now_ms, 0, holder, "", request.token)
            for bookie_id in sorted(request.bookies)
        )
        return [base._replace(until_ms=until_ms, reason=request.reason or base.reason) for base in bases]

    granted = await acquire(store, request.token, passes, grant)
    return MaintenanceResult(tuple(granted), check)


async def list_maintenance(store: MetadataStore) -> MaintenanceList:
    reservations = (await store.tree.after_sync(store.root, store.maintenance.state)).reservations
    return MaintenanceList(reservations, await store.maintenance.now_ms() if reservations else 0)


async def stop_maintenance(
    store: MetadataStore, bookies: frozenset[BookieId] | None, progress: ProgressCallback | None
) -> list[Reservation]:
    """End the maintenance of `bookies`, or of all bookies, and return the reservations that they had."""
    if bookies is None and await store.maintenance.discard_corrupt():
        notify(progress, f"the corrupt reservations were discarded; check '{Command('autorecovery delay')}'")
    state, registered, cookies = await store.tree.after_sync(
        store.root,
        lambda: together(
            store.maintenance.state(),
            registered_bookies(store),
            store.cookies.read_many(sorted(bookies or ())),
        ),
    )
    stored = state.reservations
    ended = [each for each in stored if bookies is None or each.bookie_id in bookies]
    for bookie_id in sorted((bookies or frozenset()).difference(each.bookie_id for each in ended)):
        if bookie_id not in registered and bookie_id not in cookies:
            raise NotFoundError(f"no bookie {bookie_id}; see '{Command('bookie list')}'")
        notify(progress, f"bookie {bookie_id} is not in maintenance")
    if stored:
        listed = {(each.bookie_id, each.token) for each in ended}  # not those that are granted meanwhile
        await release(store, lambda each: (each.bookie_id, each.token) in listed)
    for each in ended:
        if each.bookie_id not in registered:
            notify(progress, f"bookie {each.bookie_id} is still down, so autorecovery treats it as lost")
    return ended


async def hands_over_to_apache(store: MetadataStore, bookie_id: BookieId) -> bool:
    """Return whether stopping the bookie may elect an auditor that ignores its maintenance.

    Apache BookKeeper's auditor audits as soon as it is elected, regardless of lostBookieRecoveryDelay.
    """
    auditor = await store.underreplication.auditor()
    if auditor is None or auditor[0] != bookie_id:
        return False
    processes, keepers = await store.underreplication.processes(), await store.maintenance.keepers()
    if store.uri.pulsar or not any(process.is_auditor for process in processes):
        return True  # the candidates of Pulsar's driver cannot be listed
    return any(not process.is_auditor and process.session not in keepers for process in processes)


async def warn_of_apache(
    store: MetadataStore, bookies: Iterable[BookieId], progress: ProgressCallback | None
) -> None:
    """Report what Apache BookKeeper's autorecovery will not honour of the current reservations."""
    auditor, state = await together(store.underreplication.auditor(), store.maintenance.state())
    if auditor is None:
        return
    keepers, processes = await together(store.maintenance.keepers(), store.underreplication.processes())
    if state.delay is not None and not keepers:
        notify(
            progress,
            "no autorecovery process of bkctl is running, so lostBookieRecoveryDelay stays at "
            f"{state.delay.raised_s} s until you run '{Command('bookie maintenance stop')}'",
        )
    several = sum(each.is_maintenance for each in state.reservations) > 1
    if several and not any(p.is_auditor and p.session in keepers for p in processes):
        notify(
            progress,
            f"the auditor {auditor[0]} waits for one bookie only, and re-replicates at once if two are "
            f"down; to prevent that: {Command('autorecovery off')}",
        )
    for bookie_id in bookies:
        if bookie_id == auditor[0] and await hands_over_to_apache(store, bookie_id):
            notify(
                progress,
                f"{bookie_id} is the auditor, and its successor may re-replicate its ledgers at once; use "
                f"'{Command('cluster rolling-restart')}', or '{Command('autorecovery off')}' while it is "
                "down",
            )


def refusal(request: MaintenanceRequest, check: StopCheck) -> RefusedError:
    """Return the error that explains why the check forbids a request."""
    objections = request.objections(check)
    reasons = [
        f"{each.text} ({each.reason}{', ' + count_of(each.ledgers, 'ledger') if each.ledgers else ''})"
        for each in check.reasons
        if each.reason in objections
    ]
    for label, bookie_ids in (
        ("in maintenance", check.in_maintenance),
        ("not responding", check.unresponsive),
        ("lacking entries", check.incomplete),
    ):
        if bookie_ids:
            reasons.append(f"{label}: {', '.join(bookie_ids)}")
    return RefusedError(
        f"{', '.join(check.bookies)} cannot stop now: {'; '.join(reasons)}; see "
        f"'{Command('bookie ok-to-stop', *check.bookies, '--for-restart', '--explain')}'"
    )
