"""Controls the garbage collection of running bookies, also after a rollback of the metadata store."""

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from bkctl.errors import BkctlError, RefusedError
from bkctl.formats.space_obstacles import DELETIONS_PAUSED
from bkctl.metadata.deletion_pause import are_deletions_paused
from bkctl.operations.bookies.control import call_bookie, call_own_bookie
from bkctl.operations.progress import ProgressCallback, notify
from bkctl.operations.status.gc import GcStatus, complete_status, decode_status, read_http_status
from bkctl.runtime.advice import Command
from bkctl.types import BookieId, LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.admin.http.client import HttpAdminClient
    from bkctl.admin.rpc.client import AdminClient
    from bkctl.admin.v1 import admin_pb2 as pb
    from bkctl.config.security import AccessSettings
    from bkctl.metadata.store import MetadataStore

OnWait = Callable[[GcStatus], None]

_POLL_S = 0.3
_BUSY = "another garbage collection is running; use --wait to compact after it"


class GcRun(NamedTuple):
    """Whether a collection has started, and the status. `freed_bytes` is known only after waiting for it."""

    started: bool
    status: GcStatus
    freed_bytes: int | None = None


async def run_gc(
    store: "MetadataStore", bookie_id: BookieId, wait: OnWait | None, *, minor: bool, major: bool, force: bool
) -> GcRun:
    """Request a collection. `wait` receives each status until it ends.

    With `wait`, the request follows one that is in progress, because that may have missed recent deletions.
    """
    import asyncio

    compacts = minor or major or force

    async def call_grpc(admin: "AdminClient") -> GcRun:
        first = before = await admin.gc_status()
        while True:
            started = await admin.trigger_gc(minor=minor, major=major, force=force)
            state = await admin.gc_status()
            while wait and _is_running(state, before):
                wait(decode_status(state))
                await asyncio.sleep(_POLL_S)
                state = await admin.gc_status()
            if started or not (wait and (compacts or state.HasField("requested"))):
                skipped = (state.skipped or None) if started else _BUSY
                status = replace(await complete_status(store, state), skipped=skipped if compacts else None)
                freed_bytes = max(0, state.reclaimed_bytes_total - first.reclaimed_bytes_total)
                return GcRun(started, status, freed_bytes if wait else None)
            before = state

    async def call_http(http: "HttpAdminClient") -> GcRun:
        await http.trigger_gc(minor=minor or force, major=major or force)
        return GcRun(True, await read_http_status(http))

    return await call_bookie(store, bookie_id, call_grpc, call_http)


async def free_moved_replicas(
    store: "MetadataStore",
    sources: Collection[BookieId],
    access: "AccessSettings | None",
    progress: ProgressCallback | None,
    *,
    everywhere: bool = False,
) -> list[BookieId]:
    """Free the moved replicas on the running sources that are short of space, and return where that began.

    Unless `everywhere` is set, the other sources keep them, so that the move can be undone. No deleted ledger
    loses its grace period.

    A failure is only reported, because the move is complete and a scheduled collection follows anyway. Apache
    bookies receive no request, because they delete moved replicas only on their schedule.
    """
    import asyncio

    from bkctl.formats.service_info import ADMIN_GRPC

    async def trigger(admin: "AdminClient") -> bool:
        return await admin.trigger_gc(major=True, keep_deleted=True)

    async def start(bookie_id: BookieId) -> bool:
        try:
            if (await store.registration.service_info(bookie_id)).address_of(ADMIN_GRPC) is None:
                notify(
                    progress, f"{bookie_id} deletes moved replicas only every gcOverreplicatedLedgerWaitTime"
                )
                return False
            status = await call_own_bookie(store, bookie_id, lambda admin: admin.gc_status(), access)
            is_short = any(disk.pressure >= 1 for disk in status.disks)
            if not (everywhere or is_short):
                return False
            if await are_deletions_paused(store.tree, store.root):
                state = "is short of space" if is_short else "has moved replicas"
                notify(progress, f"{bookie_id} {state}, but {DELETIONS_PAUSED}")
                return False
            if await call_own_bookie(store, bookie_id, trigger, access):
                return True
            reason = "another one is running"
        except BkctlError as error:
            reason = str(error)
        command = Command("gc run", bookie_id, "--major", "--wait")
        advice = f"if it needs the space now, run '{command}' there, which cannot be undone"
        notify(progress, f"cannot start a garbage collection on {bookie_id}: {reason}; {advice}")
        return False

    try:
        running = sorted((await store.registration.sets()).registered.intersection(sources))
    except BkctlError as error:
        notify(progress, f"cannot start a garbage collection on the old bookies: {error}")
        return []
    started = await asyncio.gather(*map(start, running))
    return [bookie_id for bookie_id, has_started in zip(running, started, strict=True) if has_started]


def _is_running(state: "pb.GcStatus", before: "pb.GcStatus") -> bool:
    """Return whether the requested collection continues. Earlier releases run only one at a time."""
    if state.HasField("requested"):
        return state.requested
    return state.runs_total <= before.runs_total or state.phase != "idle"


async def set_paused(store: "MetadataStore", bookie_id: BookieId, paused: bool, **kinds: bool) -> GcStatus:
    """Pause or resume the `minor` and `major` compactions."""

    async def call_grpc(admin: "AdminClient") -> GcStatus:
        return await complete_status(store, await (admin.pause_gc if paused else admin.resume_gc)(**kinds))

    async def call_http(http: "HttpAdminClient") -> GcStatus:
        await (http.pause_gc if paused else http.resume_gc)(**kinds)
        return await read_http_status(http)

    return await call_bookie(store, bookie_id, call_grpc, call_http)


async def require_deletions_allowed(store: "MetadataStore") -> None:
    """Raise RefusedError while deletions are paused."""
    if await are_deletions_paused(store.tree, store.root):
        raise RefusedError(f"nothing was deleted, because {DELETIONS_PAUSED}")


async def release_ledgers(store: "MetadataStore", bookie_id: BookieId, count: int) -> None:
    """Delete a bookie's retained ledgers, if their number is still `count`."""
    await call_own_bookie(store, bookie_id, lambda admin: admin.release_ledgers(count))


async def ids_in_use(store: "MetadataStore", retained: Mapping[BookieId, Sequence[int]]) -> list[int]:
    """Return the retained ids whose ledger exists and names a bookie that retains the id, ascending.

    Such an id has normally been reused. If the bookie has no identity for its entries, it may be mistaken.
    """
    bookies_of = defaultdict[LedgerId, set[BookieId]](set)
    for bookie_id, ledger_ids in retained.items():
        for ledger_id in filter(store.ledgers.can_exist, map(LedgerId, ledger_ids)):
            bookies_of[ledger_id].add(bookie_id)
    return [
        ledger_id
        async for group in store.ledgers.read_many(sorted(bookies_of))
        for ledger_id, found in group
        if isinstance(found, LedgerMetadata)
        and any(bookies_of[ledger_id].intersection(segment.ensemble) for segment in found.segments)
    ]


async def accept_older_store(store: "MetadataStore", *, dry_run: bool = False) -> tuple[list[BookieId], int]:
    """Accept a rolled-back store. Return the bookies whose data is newer, and the next ledger id."""
    from bkctl.metadata.generations import Generations

    generations = Generations(store.tree, store.root, store.layout.manager)
    refusing = await store.shards.newer_bookies()
    if not dry_run:
        await generations.accept_older_store()
    return refusing, await generations.next_ledger_id()
