"""Gives a bookie's data another bookie id, without copying entries.

`rename_bookie` works on a stopped bookie. It changes the cookies in its directories first, then the ledgers,
and the cookie in the metadata store last, so that after an interruption the bookie starts under neither id.
Under an id that its ledgers do not name, it would eventually delete its entries as over-replicated.

`replace_bookie` works on a running bookie that already has the disks of another one, and changes only
ledgers.

Source: upstream AdminCommand (updatecookie -bookieId), UpdateBookieInLedgerCommand. Unlike upstream, the new
bookie must show that it has the entries before a ledger names it.
"""

import socket
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path

from bkctl.client.bookkeeper import BookKeeper
from bkctl.config.bookie import BookieSettings
from bkctl.config.relative import find_unused
from bkctl.errors import (
    BadInputError,
    BkctlError,
    ConflictError,
    MetadataSerializationError,
    MetadataVersionError,
    NoSuchLedgerOnMetadataServerError,
    NotFoundError,
    RefusedError,
)
from bkctl.formats.cookie import Cookie
from bkctl.inspection.restorable import check_successor
from bkctl.inspection.survey_batch import LEDGERS_AT_ONCE, survey_batch
from bkctl.metadata.store import MetadataStore
from bkctl.offline.cookies import read_version
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.repair import expansion
from bkctl.offline.repair.preconditions import exclusive_access
from bkctl.operations.bookies.common import registered_bookies, without_notices
from bkctl.operations.bookies.move_window import ledgers_at_once
from bkctl.operations.ledgers.scan import SkipReport, all_metadata
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.runtime.advice import Command
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.runtime.tasks import for_each, map_concurrently
from bkctl.runtime.text import count_of
from bkctl.types import BookieId, LedgerId, LedgerMetadata, Segment

NO_JOURNAL = "/nonexistent"  # a bookie takes its id from its journal directory, if that has a cookie


@dataclass(frozen=True, slots=True)
class RenamePlan:
    """A checked change of a stopped bookie's id.

    Attributes:
        old: The current id.
        new: The new id.
        ledgers: The ledgers that named the old id when the plan was made.
        settings: The bookie's settings, which name its directories.
        cookie: The bookie's cookie, with the old id.
        stamped: The directories that already have the new cookie, after an interrupted rename.
    """

    old: BookieId
    new: BookieId
    ledgers: list[LedgerId]
    settings: BookieSettings = field(repr=False)
    cookie: Cookie = field(repr=False)
    stamped: tuple[Path, ...] = ()


@dataclass(frozen=True, slots=True)
class RenameResult:
    """The result of a rename.

    Attributes:
        ledgers: The number of ledgers that named the old id.
        unclosed: The number of unclosed ledgers whose last segment still names it. Start the bookie and use
            `replace_bookie` for these.
        backups: The copies of the old cookie files.
    """

    ledgers: int
    unclosed: int
    backups: list[Path]


@dataclass(frozen=True, slots=True)
class ReplacementPlan:
    """The ledgers in which a running bookie will replace one whose disks it has taken over.

    Attributes:
        old: The bookie that no longer runs.
        new: The bookie that has its disks.
        ledgers: The ledgers to change, followed by those whose corrupt metadata may name `old`.
    """

    old: BookieId
    new: BookieId
    ledgers: list[LedgerId]


@dataclass(frozen=True, slots=True)
class ReplacementResult:
    """The result of replacing a bookie in ledgers.

    Attributes:
        replaced: The ledgers that name the new bookie now, or that would in a dry run.
        unchanged: The other ledgers, each with the reason.
    """

    replaced: list[LedgerId]
    unchanged: dict[LedgerId, str]


def require_new_id(old: BookieId, new: BookieId) -> None:
    """Raise BadInputError if a rename would not change the id."""
    if old == new:
        raise BadInputError(f"the old and the new id are both {old}; specify a different new id")


def require_data_here(settings: BookieSettings) -> None:
    """Raise NotFoundError if the bookie's relative directories are below another working directory."""
    if (unused := find_unused(settings)) and unused.home:
        raise NotFoundError(str(unused))


def require_configured_id(conf: Path, configured: BookieId, new: BookieId) -> None:
    """Raise BadInputError unless the bookie would start with the id `new` after a rename."""
    if configured != new:
        raise BadInputError(f"{conf} gives the bookie id {configured}, not {new}; set bookieId={new} there")


async def plan_rename(
    store: MetadataStore,
    settings: BookieSettings,
    old: BookieId,
    new: BookieId,
    progress: ProgressCallback | None,
) -> RenamePlan:
    """Check the cookies, the directories and the ledgers, as `BookKeeperAdmin.plan_rename` describes."""
    before = await _read_old_cookie(store, old, new)
    stamped = _find_stamped(settings, before, replace(before, bookie_id=new))
    ledger_ids = await _find_ledgers(store, old, new, progress, resumed=bool(stamped))
    return RenamePlan(old, new, ledger_ids, settings, before, stamped)


def require_unused_directories(plan: RenamePlan) -> None:
    """Raise RefusedError if a process uses the bookie's directories."""
    with exclusive_access(_directories(plan.settings), databases=True):
        pass


def rename_rollback_hint(plan: RenamePlan) -> str:
    """Return how to revert a rename. An undo cannot, because it would not change the directories."""
    return f"run '{Command('cookie rename', plan.new, plan.old)}', with the old id in its configuration"


async def rename_bookie(
    store: MetadataStore, plan: RenamePlan, progress: ProgressCallback | None
) -> RenameResult:
    """Lock the directories, repeat all checks of the plan, and change the id."""
    with exclusive_access(_directories(plan.settings), databases=True):
        plan = await plan_rename(store, plan.settings, plan.old, plan.new, without_notices(progress))
        after = replace(plan.cookie, bookie_id=plan.new)
        stamp = f"{datetime.now():%Y-%m-%dT%H:%M:%S}"
        change = expansion.Expansion(plan.cookie, after, (), plan.stamped)
        backups = expansion.apply(change, plan.settings, stamp)
        unclosed = await _rename_in_store(store, plan, after, progress)
    if unclosed:
        notify(
            progress,
            f"start the bookie, and then run '{Command('metadata replace-bookie', plan.old, plan.new)}': "
            f"{plan.old} is still in the last segment of {count_of(unclosed, 'unclosed ledger')}",
        )
    return RenameResult(len(plan.ledgers), unclosed, list(backups))


async def _read_old_cookie(store: MetadataStore, old: BookieId, new: BookieId) -> Cookie:
    """Return the cookie of the old id, also if an interrupted rename has already deleted it."""
    for bookie_id in (await registered_bookies(store)).intersection((old, new)):
        raise RefusedError(f"bookie {bookie_id} is registered: it runs; stop it first")
    stored, other = await store.cookies.read(old), await store.cookies.read(new)
    if stored is None and other is None:
        raise NotFoundError(f"bookie {old} has no cookie; see '{Command('cookie list')}'")
    if stored is None:
        assert other is not None
        return replace(other.value, bookie_id=old)
    if other is not None and other.value != replace(stored.value, bookie_id=new):
        raise ConflictError(f"there is another bookie {new}; see '{Command('cookie show', new)}'")
    return stored.value


def _directories(settings: BookieSettings) -> BookieDirectories:
    return BookieDirectories.of(
        settings.journal_directories, settings.ledger_directories, settings.index_directories
    )


def _find_stamped(settings: BookieSettings, before: Cookie, after: Cookie) -> tuple[Path, ...]:
    """Return the directories that have the new cookie. Raises ConflictError if one has a foreign cookie."""
    cookies = {current: read_version(current)[0] for current in _directories(settings).all_directories()}
    for current, cookie in cookies.items():
        if cookie not in (before, after):
            raise ConflictError(
                f"{current} does not belong to bookie {before.bookie_id}; see '{Command('cookie diff')}'"
            )
    names = [*settings.journal_directories, *settings.ledger_directories, *settings.index_directories]
    currents = [Path(name, "current") for name in names]
    return tuple(path for path in currents if cookies[path.resolve()] == after)


async def _find_ledgers(
    store: MetadataStore, old: BookieId, new: BookieId, progress: ProgressCallback | None, *, resumed: bool
) -> list[LedgerId]:
    """Return the ledgers that name `old`. Only a `resumed` rename accepts ledgers that name `new`.

    Raises:
        ConflictError: A ledger names `new`, so its entries are on another bookie with that id.
        RefusedError: Only `old` has the end of an unclosed ledger, whose writer knows no other id.
    """
    found: list[LedgerId] = []
    with report_step(progress, "ledgers", None) as update:
        async for group in all_metadata(store.ledgers, SkipReport(progress)):
            for ledger_id, metadata in group:
                names = {name for segment in metadata.segments for name in segment.ensemble}
                if new in names and not resumed:
                    raise ConflictError(f"ledger {ledger_id} names another bookie {new}; choose a new id")
                if old in names:
                    _check_end(ledger_id, metadata, old)
                    found.append(ledger_id)
            update(len(found), f"{len(found):,} name it")
    await store.shards.require_current(f"cannot find all ledgers of {old}")
    return found


def _check_end(ledger_id: LedgerId, metadata: LedgerMetadata, old: BookieId) -> None:
    if not metadata.closed and metadata.write_quorum_size == 1 and old in metadata.last_segment.ensemble:
        raise RefusedError(
            f"ledger {ledger_id} is not closed, and only {old} has its end: start it under this id, run "
            f"'{Command('ledger recover', ledger_id)}', and stop it again"
        )


async def _rename_in_store(
    store: MetadataStore, plan: RenamePlan, cookie: Cookie, progress: ProgressCallback | None
) -> int:
    """Change the ledgers and then the cookie. Return how many last segments still name the old id."""
    unclosed = done = 0

    async def rename(ledger_id: LedgerId) -> None:
        nonlocal unclosed, done
        is_gone = await _rename_in_ledger(store, ledger_id, plan.old, plan.new)
        unclosed, done = unclosed + (not is_gone), done + 1
        update(done, f"{done:,} of {len(plan.ledgers):,}")

    with report_step(progress, "ledgers", len(plan.ledgers)) as update:
        await for_each(rename, plan.ledgers, ledgers_at_once(store, 1), finish_started=True)
    if await store.cookies.read_bytes(plan.new) is None:
        await store.cookies.create(plan.new, cookie)
    stored = await store.cookies.read_bytes(plan.old)
    if stored is not None:
        await store.cookies.delete(plan.old, stored.version)
    return unclosed


async def _rename_in_ledger(store: MetadataStore, ledger_id: LedgerId, old: BookieId, new: BookieId) -> bool:
    """Return whether `old` is gone from the ledger. Only its writer may change an unclosed last segment."""
    while True:
        try:
            stored = await store.ledgers.read(ledger_id)
            metadata = stored.value
            last = None if metadata.closed else metadata.last_segment
            renamed = tuple(each if each is last else _renamed(each, old, new) for each in metadata.segments)
            if renamed != metadata.segments:
                await store.ledgers.write(ledger_id, metadata.with_segments(renamed), stored.version)
            return last is None or old not in last.ensemble
        except MetadataVersionError:
            continue
        except NoSuchLedgerOnMetadataServerError, MetadataSerializationError:
            return True  # it was deleted, or no client can read it


def _renamed(segment: Segment, old: BookieId, new: BookieId) -> Segment:
    return replace(segment, ensemble=tuple(new if name == old else name for name in segment.ensemble))


def require_successor(old: BookieId, new: BookieId) -> None:
    """Raise BadInputError if a bookie would replace itself."""
    if old == new:
        raise BadInputError(
            f"the old and the new bookie are both {old}; specify the bookie that has its disks now"
        )


async def plan_replacement(
    store: MetadataStore, old: BookieId, new: BookieId, limit: int | None, progress: ProgressCallback | None
) -> ReplacementPlan:
    """Find the first `limit` ledgers that name `old`. Raises RefusedError, NotFoundError."""
    require_successor(old, new)
    await _check_registrations(store, old, new)
    found, skipped = list[LedgerId](), SkipReport(progress)
    with report_step(progress, "ledgers", None) as update:
        async for group in all_metadata(store.ledgers, skipped):
            found += [i for i, m in group if any(old in segment.ensemble for segment in m.segments)]
            update(len(found), f"{len(found):,} name it")
    return ReplacementPlan(old, new, (found + skipped.corrupt)[:limit])


async def _check_registrations(store: MetadataStore, old: BookieId, new: BookieId) -> None:
    registered = await registered_bookies(store)
    if old in registered:
        raise RefusedError(f"{old} is registered, so it has its entries itself: stop it first")
    if new not in registered:
        raise NotFoundError(f"{new} is not running; start it on the disks of {old} first")


async def replace_bookie(
    client: BookKeeper,
    plan: ReplacementPlan,
    ledgers_per_s: float,
    progress: ProgressCallback | None,
    *,
    apply: bool,
) -> ReplacementResult:
    """Check the registrations again, and change each ledger whose entries the new bookie has."""
    await _check_registrations(client.metadata, plan.old, plan.new)
    limiter, done = RateLimiter(ledgers_per_s if apply else 0), 0

    async def change(ledger_id: LedgerId) -> str | None:
        nonlocal done
        await limiter.acquire()
        try:
            reason = await _replace_in_ledger(client, ledger_id, plan.old, plan.new, apply=apply)
        except BkctlError as error:
            reason = str(error)
        done += 1
        update(done, f"{done:,} of {len(plan.ledgers):,}")
        return reason

    with report_step(progress, "ledgers", len(plan.ledgers)) as update:
        async with survey_batch(client):
            at_once = min(LEDGERS_AT_ONCE, ledgers_at_once(client.metadata, 1))
            reasons = await map_concurrently(change, plan.ledgers, at_once)
    unchanged = {ledger_id: reason for ledger_id, reason in zip(plan.ledgers, reasons, strict=True) if reason}
    return ReplacementResult([each for each in plan.ledgers if each not in unchanged], unchanged)


async def _replace_in_ledger(
    client: BookKeeper, ledger_id: LedgerId, old: BookieId, new: BookieId, *, apply: bool
) -> str | None:
    """Return why the ledger stays unchanged, or None if it names `new` now."""
    locks = client.metadata.underreplication
    if apply and not await locks.lock(ledger_id, socket.gethostname()):
        return "a worker is re-replicating it; try again later"
    try:
        stored = await client.metadata.ledgers.read(ledger_id)
        segments = stored.value.segments
        if any({old, new} <= set(segment.ensemble) for segment in segments):
            return f"{new} is already in an ensemble together with {old}"
        changed = stored.value.with_segments(tuple(_renamed(segment, old, new) for segment in segments))
        reason = await check_successor(client, ledger_id, changed, new)
        if reason is None and apply:
            await client.metadata.ledgers.write(ledger_id, changed, stored.version)
        return reason
    finally:
        if apply:
            await locks.unlock(ledger_id)
