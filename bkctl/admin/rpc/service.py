"""Implements the admin service of a bookie, with one method for each RPC of v1/admin.proto.

The methods do not depend on gRPC. They return responses or raise bkctl errors, which `stubs` converts to
statuses. They run on the bookie's event loop, so they never block on disk I/O and they return long lists in
pages, which keeps adds flowing.
"""

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import asdict
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from bkctl import __version__, native
from bkctl.admin.rpc.scrub_messages import scrub_message
from bkctl.admin.rpc.stats import StatsFeed, directory_message, disk_messages, gc_message, mode_message
from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.config.bookie import LOG_LEVELS, SETTINGS, BookieSettings, settings_as_text
from bkctl.config.fields import as_text, is_auto, nominal
from bkctl.errors import (
    BadInputError,
    BookieHandleNotAvailableError,
    NoSuchEntryError,
    NotFoundError,
    RefusedError,
    TooManyRequestsError,
)
from bkctl.formats.entry import HEADER as ENTRY_HEADER
from bkctl.formats.scrub import DISABLED
from bkctl.runtime.build import build_id
from bkctl.runtime.tasks import cancel
from bkctl.runtime.text import one_line
from bkctl.server.component import BookieView, RunningBookie
from bkctl.server.requests.reads import LAST_ENTRY
from bkctl.server.scrub.service import Scrubber
from bkctl.storage.directory_storage import LedgerDescriptor
from bkctl.storage.pools import Cancel, run_in

if TYPE_CHECKING:
    from bkctl.security.monitor import SecurityMonitor

_STREAMS_MAX = 16
_INTERVAL_MS_MIN, _INTERVAL_MS_MAX = 200, 60_000
_PAGE_COUNT_MAX = 1000
_RETAINED_IDS_MAX = 100_000

log = logging.getLogger(__name__)


class AdminService:
    """Handles the admin requests of one bookie.

    While the bookie is starting or stopping, only `describe` and `set_log_level` succeed.
    """

    def __init__(self, view: BookieView, security: "SecurityMonitor | None" = None) -> None:
        self._view = view
        self._security = security
        self._streams = 0
        self._collecting: asyncio.Task[bool] | None = None

    def _serving(self) -> RunningBookie:
        """Return the bookie. Raises BookieHandleNotAvailableError if it is starting or stopping."""
        view = self._view
        if view.running is None:
            state = "is stopping" if view.stopping else "is still starting"
            raise BookieHandleNotAvailableError(f"bookie {view.bookie_id} {state}")
        return view.running

    # -- the bookie --------------------------------------------------------------------------------

    async def describe(self, _request: pb.DescribeRequest) -> pb.Description:
        """Return the bookie's identity, mode, directories, settings and endpoints."""
        view = self._view
        return pb.Description(
            bookie_id=view.bookie_id,
            address=str(view.address),
            version=__version__,
            build=build_id(),
            fallback_reason=native.fallback_reason,
            instance_id=view.instance_id or "",
            pid=os.getpid(),
            uptime_s=time.monotonic() - view.started_s,
            mode=mode_message(view),
            directories=disk_messages(view),
            settings=_settings(view.settings),
            endpoints=[
                pb.Endpoint(id=e.id, protocol=e.protocol, host=e.host, port=e.port) for e in view.endpoints
            ],
            log_level=logging.getLevelName(logging.getLogger().level).lower(),
        )

    async def watch_stats(self, request: pb.WatchStatsRequest) -> AsyncIterator[pb.Stats]:
        """Yield a statistics message now and, unless `once` is set, after each interval."""
        if not request.once and not _INTERVAL_MS_MIN <= request.interval_ms <= _INTERVAL_MS_MAX:
            raise BadInputError(
                f"invalid interval of {request.interval_ms} ms: it must be from {_INTERVAL_MS_MIN} to "
                f"{_INTERVAL_MS_MAX}"
            )
        if self._streams >= _STREAMS_MAX:
            raise TooManyRequestsError(f"too many statistics streams: {_STREAMS_MAX} are already open")
        self._streams += 1
        try:
            feed = StatsFeed(self._serving(), self._security)
            yield feed.next()
            while not request.once:
                await asyncio.sleep(request.interval_ms / 1000)
                self._serving()
                yield feed.next()
        finally:
            self._streams -= 1

    # -- ledgers -----------------------------------------------------------------------------------

    async def list_ledgers(self, request: pb.ListLedgersRequest) -> AsyncIterator[pb.LedgerPage]:
        """Yield the stored ledgers that match the filter in ascending pages, without reading any entry."""
        server = self._serving()
        if request.page_count > _PAGE_COUNT_MAX or request.limit < 0:
            raise BadInputError(
                f"the page size must be 1 to {_PAGE_COUNT_MAX} ledgers, and the limit must not be negative"
            )
        page_count = request.page_count or _PAGE_COUNT_MAX
        ids = await run_in(
            self._view.threads.control,
            lambda: _within(server.storage.ledger_ids(), request.filter),
            on_cancel=Cancel.ABANDON,
        )
        left = request.limit or len(ids)
        page: list[pb.Ledger] = []
        for position, ledger_id in enumerate(map(int, ids), 1):
            # None if it was deleted after it was listed.
            descriptor = self._serving().storage.ledger(ledger_id)
            if descriptor is not None and _matches(descriptor, request.filter):
                page.append(_ledger(descriptor))
                left -= 1
            if page and (len(page) == page_count or not left or position == len(ids)):
                yield pb.LedgerPage(ledgers=page)
                page = []
            if not left:
                return
            if position % _PAGE_COUNT_MAX == 0:
                await asyncio.sleep(0)

    async def get_ledger(self, request: pb.GetLedgerRequest) -> pb.Ledger:
        """Return a ledger's state, including its last entry and its LAC, which may require disk reads."""
        server = self._serving()
        descriptor = server.storage.ledger(request.ledger_id)
        if server.storage.directory_for(request.ledger_id).offline:
            raise RefusedError(
                f"the directory of ledger {request.ledger_id} is offline on {server.bookie_id}"
            )
        if descriptor is None:
            raise NotFoundError(f"bookie {server.bookie_id} does not store ledger {request.ledger_id}")
        ledger = _ledger(descriptor)
        ledger.recovery_adds = server.bookie.recovery_adds(descriptor.directory)
        try:
            entry = await server.reads.entry(descriptor, LAST_ENTRY)
        except NoSuchEntryError:
            ledger.last_entry_id, ledger.size_bytes = -1, 0
        else:
            _, ledger.last_entry_id, _, ledger.size_bytes = ENTRY_HEADER.unpack_from(entry)
        ledger.last_add_confirmed = await server.reads.max_lac(descriptor)
        return ledger

    # -- mutating requests -------------------------------------------------------------------------

    async def flush(self, _request: pb.FlushRequest) -> pb.FlushReply:
        started = time.monotonic()
        await self._serving().flush()
        return pb.FlushReply(took_ms=(time.monotonic() - started) * 1000)

    async def trigger_gc(self, request: pb.TriggerGcRequest) -> pb.TriggerGcReply:
        """Start a garbage collection in the background, unless one is already running."""
        collector = self._serving().collector
        work = collector.run_now(
            minor=request.minor, major=request.major, force=request.force, keeps_deleted=request.keep_deleted
        )
        task = asyncio.get_running_loop().create_task(work)
        await asyncio.sleep(0)
        if task.done() and not task.result():
            return pb.TriggerGcReply(started=False)
        self._collecting = task  # the event loop keeps only a weak reference
        log.info("an operator started a garbage collection")
        return pb.TriggerGcReply(started=True)

    async def get_gc_status(self, _request: pb.GetGcStatusRequest) -> pb.GcStatus:
        return gc_message(self._serving().collector.status())

    async def pause_gc(self, request: pb.PauseGcRequest) -> pb.GcStatus:
        """Pause the selected kinds of compaction, or both if the request selects none."""
        collector = self._serving().collector
        both = not request.minor and not request.major
        collector.pause(minor=request.minor or both, major=request.major or both)
        return gc_message(collector.status())

    async def resume_gc(self, request: pb.ResumeGcRequest) -> pb.GcStatus:
        """Resume the selected kinds of compaction, or both if the request selects none."""
        collector = self._serving().collector
        both = not request.minor and not request.major
        collector.resume(minor=request.minor or both, major=request.major or both)
        return gc_message(collector.status())

    async def get_scrub_status(self, _request: pb.GetScrubStatusRequest) -> pb.ScrubStatus:
        scrubber = self._serving().scrubber
        return pb.ScrubStatus(state=DISABLED) if scrubber is None else scrub_message(scrubber.status())

    async def start_scrub(self, request: pb.StartScrubRequest) -> pb.ScrubStatus:
        if request.bytes_per_s < 0:
            raise BadInputError(
                f"invalid rate of {request.bytes_per_s} bytes per second: it must not be negative"
            )
        scrubber = self._scrubber()
        log.info("an operator started a scrub")
        await scrubber.start(request.bytes_per_s)
        return scrub_message(scrubber.status())

    async def pause_scrub(self, _request: pb.PauseScrubRequest) -> pb.ScrubStatus:
        scrubber = self._scrubber()
        log.info("an operator paused scrubbing")
        await scrubber.pause()
        return scrub_message(scrubber.status())

    async def resume_scrub(self, _request: pb.ResumeScrubRequest) -> pb.ScrubStatus:
        scrubber = self._scrubber()
        log.info("an operator resumed scrubbing")
        await scrubber.resume()
        return scrub_message(scrubber.status())

    def _scrubber(self) -> Scrubber:
        server = self._serving()
        if server.scrubber is None:
            raise RefusedError("scrubbing is disabled; set bkctl.scrubEnabled=true and restart the bookie")
        return server.scrubber

    async def get_retained_ledgers(self, _request: pb.GetRetainedLedgersRequest) -> pb.RetainedLedgers:
        retained = self._serving().retained.releasable
        return pb.RetainedLedgers(count=len(retained), ledger_ids=retained[:_RETAINED_IDS_MAX].tolist())

    async def release_ledgers(self, request: pb.ReleaseLedgersRequest) -> pb.GcStatus:
        server = self._serving()
        await server.deletions.release(request.count)
        return gc_message(server.collector.status())

    async def set_read_only(self, request: pb.SetReadOnlyRequest) -> pb.Mode:
        server = self._serving()
        await server.mode.set_read_only(request.read_only)
        return mode_message(self._view)

    async def list_ledger_directories(
        self, _request: pb.ListLedgerDirectoriesRequest
    ) -> pb.LedgerDirectories:
        server = self._serving()
        detached = await server.directories.find_detached()
        if detached:
            server.disk_checks.request_after_current()
        numbers = range(len(server.storage.directories))
        messages = [directory_message(server, number, detached.get(number, "")) for number in numbers]
        return pb.LedgerDirectories(directories=messages)

    async def take_directory_offline(self, request: pb.TakeDirectoryOfflineRequest) -> pb.LedgerDirectory:
        server = self._serving()
        number = server.directories.number_of(request.path)
        reason = ": ".join(filter(None, ("an operator took it offline", one_line(request.reason))))
        await server.directory_manager.take_offline(number, reason, dry_run=request.dry_run)
        return directory_message(server, number)

    async def bring_directory_online(self, request: pb.BringDirectoryOnlineRequest) -> pb.LedgerDirectory:
        server = self._serving()
        number = server.directories.number_of(request.path)
        await server.directory_manager.bring_online(
            number, keep_data=request.keep_data, force=request.force, dry_run=request.dry_run
        )
        return directory_message(server, number)

    async def set_log_level(self, request: pb.SetLogLevelRequest) -> pb.LogLevel:
        """Set the level of the root logger until the next reload or restart."""
        level = request.level.lower()
        if level not in LOG_LEVELS:
            raise BadInputError(
                f"unknown log level '{request.level[:20]}'; choose from {', '.join(LOG_LEVELS)}"
            )
        self._view.reloader.set_log_level(level)
        log.warning("the log level is now %s", level)
        return pb.LogLevel(level=level)

    async def reload_config(self, request: pb.ReloadConfigRequest) -> pb.ConfigReload:
        result = await self._serving().view.reloader.reload(dry_run=request.dry_run)
        return pb.ConfigReload(**asdict(result))

    async def close(self) -> None:
        await cancel([self._collecting])


def _settings(settings: BookieSettings) -> Iterator[pb.Setting]:
    for key, text in sorted(settings_as_text(settings).items()):
        value = getattr(settings, SETTINGS[key].name)
        yield pb.Setting(
            key=key,
            value=as_text(nominal(value)) if is_auto(value) else text,
            origin=settings.origins.get(key, "default"),
            automatic=is_auto(value),
        )


def _within(ids: NDArray[np.int64], wanted: pb.LedgerFilter) -> NDArray[np.int64]:
    """Return the ids that lie within the filter's bounds."""
    end = ids.searchsorted(wanted.id_max, "right") if wanted.HasField("id_max") else len(ids)
    return ids[ids.searchsorted(wanted.id_min) : end]


def _matches(descriptor: LedgerDescriptor, wanted: pb.LedgerFilter) -> bool:
    return all(
        not wanted.HasField(name) or getattr(wanted, name) == bool(getattr(descriptor, name))
        for name in ("fenced", "limbo")
    )


def _ledger(descriptor: LedgerDescriptor) -> pb.Ledger:
    ledger = pb.Ledger(
        ledger_id=descriptor.ledger_id,
        last_add_confirmed=descriptor.max_lac,
        fenced=descriptor.fenced,
        limbo=descriptor.limbo,
        explicit_lac=bool(descriptor.explicit_lac),
        directory=str(descriptor.directory.directory),
    )
    if descriptor.initial_entry_id is not None:
        cached = descriptor.directory.cached_last_entry(descriptor.ledger_id)
        ledger.last_entry_id = max(descriptor.initial_entry_id, cached)
    return ledger
