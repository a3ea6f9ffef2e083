"""HTTP routes for the state, read-only mode and garbage collection of a bookie, as in Apache BookKeeper.

Source: upstream services in org.apache.bookkeeper.server.http.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Any

from aiohttp import web

from bkctl.admin.http.command_runner import CommandRunner
from bkctl.admin.http.responses import (
    Handler,
    json_response,
    not_serving,
    read_json_flags,
    reject_unknown_fields,
    wrong_method,
)
from bkctl.errors import RefusedError
from bkctl.runtime.tasks import cancel
from bkctl.server.component import BookieView
from bkctl.server.gc.index_compaction import IndexCompaction
from bkctl.server.gc.policy import CompactionType
from bkctl.server.gc.status import GcPhase, GcStatus


class BookieRoutes:
    """Implements the routes for one bookie. `handlers` maps each path to its handler."""

    def __init__(self, view: BookieView, commands: CommandRunner) -> None:
        self._view = view
        self._commands = commands
        self._forced: asyncio.Task[None] | None = None
        self.handlers: dict[str, Handler] = {
            "/api/v1/bookie/is_ready": self._is_ready,
            "/api/v1/bookie/sanity": self._sanity,
            "/api/v1/bookie/state": self._state,
            "/api/v1/bookie/state/readonly": self._readonly,
            "/api/v1/bookie/info": self._info,
            "/api/v1/bookie/gc": self._gc,
            "/api/v1/bookie/gc_details": self._gc_details,
            "/api/v1/bookie/gc/suspend_compaction": self._suspend,
            "/api/v1/bookie/gc/resume_compaction": self._resume,
        }

    async def close(self) -> None:
        """Cancel a forced garbage collection that is still running."""
        await cancel([self._forced])

    async def _is_ready(self, request: web.Request) -> web.Response:
        if request.method != "GET":
            return wrong_method("Only support GET method check if bookie is ready.")
        if (server := self._view.running) is None:
            return web.Response(status=503, text="Bookie is not fully started yet")
        if missing := server.mode.publisher.missing:
            return web.Response(status=503, text=f"Bookie is not registered: {missing}")
        return web.Response(text="OK")

    async def _sanity(self, request: web.Request) -> web.Response:
        """Check that the bookie can store an entry and read it back."""
        if request.method != "GET":
            return wrong_method("Only support GET method to retrieve bookie sanity state.")
        if (server := self._view.running) is None:
            return not_serving()
        if server.bookie.read_only:
            return json_response({"passed": False, "readOnly": True})
        code, _ = await self._commands.run("bookie", "probe", self._view.bookie_id, "--write")
        return json_response({"passed": code == 0, "readOnly": False})

    async def _state(self, request: web.Request) -> web.Response:
        if request.method != "GET":
            return wrong_method("Only support GET method to retrieve bookie state.")
        server = self._view.running
        return json_response(
            {
                "running": server is not None,
                "readOnly": server is not None and server.bookie.read_only,
                "shuttingDown": self._view.stopping,
                "availableForHighPriorityWrites": server is not None and server.bookie.high_priority_writes,
            }
        )

    async def _readonly(self, request: web.Request) -> web.Response:
        if request.method not in ("GET", "PUT"):
            return wrong_method("Unsupported method. Should be GET or PUT method")
        if (server := self._view.running) is None:
            return not_serving()
        if request.method == "PUT":
            flags = await read_json_flags(request)
            if not (await request.text()).strip():
                return web.Response(status=400, text='the body is empty; write {"readOnly": true} or false')
            reject_unknown_fields(flags, "readOnly")
            wanted = flags.get("readOnly", False)  # Apache BookKeeper also reads `{}` as false
            try:
                await server.mode.set_read_only(wanted)
            except RefusedError as error:
                return web.Response(status=400, text=str(error))
            if not wanted and server.bookie.read_only:
                reasons = "; ".join(sorted(self._view.read_only_reasons))
                return web.Response(status=400, text=f"Bookie stays read-only: {reasons}")
        return json_response({"readOnly": server.bookie.read_only})

    async def _info(self, request: web.Request) -> web.Response:
        if request.method != "GET":
            return wrong_method("Only GET is supported.")
        space = self._view.disk_space()
        return json_response({"freeSpace": space.free_bytes, "totalSpace": space.total_bytes})

    # -- garbage collection ------------------------------------------------------------------------

    async def _gc(self, request: web.Request) -> web.Response:
        if request.method not in ("GET", "PUT"):
            text = "Not allowed method. Should be PUT to trigger GC, Or GET to get Force GC state."
            return web.Response(status=405, text=text)
        if (server := self._view.running) is None:
            return not_serving()
        collector = server.collector
        if request.method == "GET":
            return json_response({"is_in_force_gc": "true" if self._forcing() else "false"})
        flags = await read_json_flags(request)
        force = not flags
        minor, major = flags.get("forceMinor", True), flags.get("forceMajor", True)
        if not self._forcing():
            # An Apache bookie deletes moved replicas only on its schedule, even in a forced collection.
            work = collector.run_next(
                minor=minor and not force, major=major and not force, force=force, keeps_moved=True
            )
            self._forced = asyncio.get_running_loop().create_task(work)
        return json_response(f"Triggered GC on BookieServer: {self._view.bookie_id}")

    async def _gc_details(self, request: web.Request) -> web.Response:
        if request.method != "GET":
            return wrong_method(
                "Only support GET method to retrieve GC details."
                " If you want to trigger gc, send a POST to gc endpoint."
            )
        if (server := self._view.running) is None:
            return not_serving()
        status, indexes = server.collector.status(), server.index_compaction
        details = _details(status, indexes, forced=self._forcing())
        return json_response([details for _ in server.settings.ledger_directories])

    async def _suspend(self, request: web.Request) -> web.Response:
        if (server := self._view.running) is None:
            return not_serving()
        collector = server.collector
        if request.method == "GET":
            paused = collector.status().paused
            return json_response(
                {
                    "isMajorGcSuspended": "true" if CompactionType.MAJOR in paused else "false",
                    "isMinorGcSuspended": "true" if CompactionType.MINOR in paused else "false",
                }
            )
        return await self._pause_or_resume(request, "suspend", collector.pause)

    async def _resume(self, request: web.Request) -> web.Response:
        if (server := self._view.running) is None:
            return not_serving()
        return await self._pause_or_resume(request, "resume", server.collector.resume)

    async def _pause_or_resume(
        self, request: web.Request, verb: str, change: Callable[..., None]
    ) -> web.Response:
        if request.method != "PUT":
            return wrong_method(f"Not found method. Should be PUT to {verb} major or minor compaction.")
        flags = await read_json_flags(request)
        major, minor = flags.get(f"{verb}Major"), flags.get(f"{verb}Minor")
        if major is None and minor is None:
            return web.Response(status=400, text=f"No {verb}Major or {verb}Minor params found")
        change(minor=bool(minor), major=bool(major))
        where = f"GC on BookieServer: {self._view.bookie_id}"
        done = [
            f"{verb.capitalize()} {kind}{where}" for kind, on in (("major", major), ("minor", minor)) if on
        ]
        return json_response(", ".join(done))

    def _forcing(self) -> bool:
        return self._forced is not None and not self._forced.done()


def _details(status: GcStatus, indexes: IndexCompaction, *, forced: bool) -> dict[str, Any]:
    def moment_ms(ago_s: float | None) -> int:
        return 0 if ago_s is None else round((time.time() - ago_s) * 1000)

    compacting = status.compaction if status.phase is GcPhase.COMPACTING else None
    return {
        "forceCompacting": forced,
        "majorCompacting": compacting is CompactionType.MAJOR,
        "minorCompacting": compacting is CompactionType.MINOR,
        "lastMajorCompactionTime": moment_ms(status.last_major_s),
        "lastMinorCompactionTime": moment_ms(status.last_minor_s),
        "lastEntryLocationCompactionTime": round((indexes.last_s or 0) * 1000),
        "majorCompactionCounter": status.counters.major_compactions,
        "minorCompactionCounter": status.counters.minor_compactions,
        "entryLocationCompactionCounter": indexes.count,
    }
