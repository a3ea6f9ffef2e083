"""The process of `bkctl bookie start`: runs a bookie on the real clock, disks, metadata store and network."""

import asyncio
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NoReturn

from bkctl import native
from bkctl.admin.reload_socket import serve_reloads
from bkctl.client.config_check import log_warnings, own_client_warning, with_usable_client_key
from bkctl.config.bookie import BookieSettings
from bkctl.config.default_directories import require_directories
from bkctl.config.security import client_conf_of
from bkctl.config.temporary import TEMPORARY_RISK, temporary_directories
from bkctl.errors import BadInputError, BookieExitCode, BookieStartError, CorruptDataError, MetadataStoreError
from bkctl.runtime.advice import Command
from bkctl.runtime.allocator import use_one_malloc_arena
from bkctl.runtime.background_log import BackgroundLog
from bkctl.runtime.build import build_id
from bkctl.runtime.log_format import LEVELS, log_to, message_line, print_ready
from bkctl.runtime.python_gc import freeze_long_lived_objects
from bkctl.runtime.tasks import cancel
from bkctl.storage.pools import Cancel, run_alone

if TYPE_CHECKING:
    from bkctl.autorecovery.metrics import AutorecoveryMetrics
    from bkctl.metadata.event_history import EventQueue
    from bkctl.metadata.store import MetadataStore
    from bkctl.server.event_reporter import EventReporter
    from bkctl.server.replay import ReplayCallback
    from bkctl.server.start_stop import BookieServer
    from bkctl.types import BookieId

log = logging.getLogger("bkctl.bookie")

# Next to a busy event loop, a journal thread waits this long for the GIL after every system call. The default
# of 5 ms costs 20% of the throughput.
_SWITCH_INTERVAL_S = 0.0002
_LOG_WAIT_S = 2.0
_EXIT_MARGIN_S = 15  # for closing autorecovery and the metadata store


class _Exit:
    """Ends the process without waiting for threads that a disk blocks. The journal makes that safe."""

    def __init__(self) -> None:
        self.log = BackgroundLog(sys.stderr)
        self._cancelled = threading.Event()

    def now(self, exit_code: int) -> NoReturn:
        self.log.drain(_LOG_WAIT_S)
        os._exit(exit_code)

    def after(self, timeout_s: int, exit_code: int) -> None:
        """Exit unless `close` is called in time. This does not depend on the event loop."""

        def wait() -> None:
            if not any(self._cancelled.wait(1) for _ in range(timeout_s)):  # a paused process loses one step
                log.error("exiting, because the shutdown has not finished in %d s", timeout_s)
                self.now(exit_code)

        threading.Thread(target=wait, name="exit", daemon=True).start()

    def close(self, exit_code: int) -> None:
        """Prepare a normal exit, or exit now if the log is blocked."""
        self._cancelled.set()
        if not self.log.drain(_LOG_WAIT_S):
            os._exit(exit_code)
        self.log.close()


def run_bookie(
    settings: BookieSettings,
    replaying: "ReplayCallback | None" = None,
    on_ready: Callable[[], None] | None = None,
) -> int:
    """Run a bookie until SIGTERM, SIGINT or a failure, and return a BookieExitCode.

    Prints `ready BOOKIE_ID at HOST:PORT` to stdout once it serves. A second signal exits immediately.
    `replaying` receives the progress of the journal replay, which is logged by default. `on_ready` is called
    just before the `ready` line.
    """
    log_to(sys.stderr, LEVELS[settings.log_level], "%(asctime)s %(levelname)s %(message)s")
    for warning in settings.warnings:
        log.warning("%s", warning)
    log_warnings(settings)
    if settings.startup_errors:
        return _fail_startup(
            sys.stderr.write, "; ".join(settings.startup_errors), BookieExitCode.CONFIGURATION
        )
    try:
        trial = f"add -j DIR and -l DIR, or try a standalone bookie: {Command('bookie start --standalone')}"
        require_directories(settings, trial if settings.source.file is None else "")
    except BadInputError as error:
        return _fail_startup(sys.stderr.write, str(error), BookieExitCode.CONFIGURATION)
    build_id()  # before an upgrade can replace the files
    use_one_malloc_arena()
    sys.setswitchinterval(_SWITCH_INTERVAL_S)
    exits, exit_code = _Exit(), int(BookieExitCode.BOOKIE)
    try:
        exit_code = _run_loop(settings, replaying, on_ready, exits)
    finally:
        exits.close(exit_code)
    return exit_code


def _run_loop(
    settings: BookieSettings,
    replaying: "ReplayCallback | None",
    on_ready: Callable[[], None] | None,
    exits: _Exit,
) -> int:
    import uvloop

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        try:
            return runner.run(_serve(settings, replaying, on_ready, exits))
        except BookieStartError as error:
            return _fail_startup(exits.log.write, str(error), error.exit_code)
        except BadInputError as error:
            return _fail_startup(exits.log.write, str(error), BookieExitCode.CONFIGURATION)
        except MetadataStoreError as error:
            return _fail_startup(exits.log.write, str(error), BookieExitCode.METADATA)
        except (CorruptDataError, OSError) as error:
            return _fail_startup(exits.log.write, str(error), BookieExitCode.BOOKIE)


def _log_fallback() -> None:
    if reason := native.fallback_reason:
        log.log(
            logging.INFO if reason == native.DISABLED else logging.WARNING,
            "this bookie is slower without the C extension: %s; see '%s'",
            reason,
            Command("explain BOOKIE_NOT_COMPILED"),
        )


def _fail_startup(write: Callable[[str], object], reason: str, exit_code: int) -> int:
    write(message_line(sys.stderr, logging.ERROR, f"bkctl: the bookie does not start: {reason}"))
    return exit_code


async def _serve(
    settings: BookieSettings,
    replaying: "ReplayCallback | None",
    on_ready: Callable[[], None] | None,
    exits: _Exit,
) -> int:
    from bkctl.client.factory import configure_process, open_store
    from bkctl.metadata.event_history import EventQueue
    from bkctl.server.event_reporter import EventReporter
    from bkctl.server.sd_notify import notify_ready, notify_service_manager
    from bkctl.server.start_stop import stop_timeout_s

    stopping = _stop_on_signals()
    if not settings.metadata_uri:
        raise BadInputError("no metadata store: give -u/--metadata-uri or metadataServiceUri")
    settings, warning = with_usable_client_key(settings)
    if warning:
        log.warning("%s", warning)
    configure_process(client_conf_of(settings))
    store = await open_store(settings.metadata_uri, session_timeout_ms=settings.zk_timeout_ms)
    events = EventQueue(store.tree, store.root)
    try:
        recovery = _autorecovery_metrics(settings)
        starting = asyncio.ensure_future(_start(settings, store, events, recovery, replaying))
        started_or_stopped: set[asyncio.Future[Any]] = {starting, stopping}
        await asyncio.wait(started_or_stopped, return_when=asyncio.FIRST_COMPLETED)
        if not starting.done():
            log.warning("interrupted during startup; the next startup begins again")
            exits.now(BookieExitCode.INTERRUPTED)  # a replay cannot be cancelled
        server = starting.result()
        reporter = EventReporter(server, events)
        reporting = _report_events(server, reporter, events, recovery)
        freeze_long_lived_objects()
        async with serve_reloads(server.view.reloader.reload):
            announcing = asyncio.ensure_future(
                run_alone("announce", _announce, server, exits.log, on_ready, on_cancel=Cancel.ABANDON)
            )
            waited: set[asyncio.Future[Any]] = {server.failed, stopping}
            await asyncio.wait(waited | {announcing}, return_when=asyncio.FIRST_COMPLETED)
            if announcing.done():
                announcing.result()
            notify_ready()
            autorecovery_task = _start_autorecovery(server, recovery) if recovery else None
            await asyncio.wait(waited, return_when=asyncio.FIRST_COMPLETED)
        failure = server.failed.result() if server.failed.done() else None
        exit_code: int = BookieExitCode.STOPPED if failure is None else BookieExitCode.BOOKIE
        if isinstance(failure, BookieStartError):  # it could not re-register
            exit_code = failure.exit_code
        exits.after(stop_timeout_s(settings) + _EXIT_MARGIN_S, exit_code)
        notify_service_manager("STOPPING=1")
        if failure is None:
            log.info("received a signal, shutting down; a second signal exits immediately")
        reporter.stopping(failure)
        await cancel([autorecovery_task, *reporting])
        await asyncio.gather(server.stop(), events.close())
        log.info("stopped")
        if server.abandoned:  # a normal exit would wait for the threads that a hung disk blocks
            await store.close()
            exits.now(exit_code)
        return exit_code
    finally:
        await events.close()
        await store.close()


def _report_events(
    server: "BookieServer",
    reporter: "EventReporter",
    events: "EventQueue",
    recovery: "AutorecoveryMetrics | None",
) -> list[asyncio.Task[None]]:
    """Record the start, and return the tasks that record further events."""
    from bkctl.metadata.event_observer import EventObserver

    reporter.started()
    server.view.reloader.report_to(events, server.bookie_id)
    work = [reporter.run(), EventObserver(server.store).run()]
    if recovery is not None:
        from bkctl.autorecovery.event_reporter import report_replication

        work.append(report_replication(recovery.worker, server.bookie_id, events))
    return [asyncio.create_task(each) for each in work]


def _announce(server: "BookieServer", queued: BackgroundLog, on_ready: Callable[[], None] | None) -> None:
    """Print the `ready` line after the log of the startup. Blocks."""
    from bkctl.server.directories.startup import without_offline

    _warn_temporary_directories(without_offline(server.settings, server.directories.record))
    _log_fallback()
    queued.drain(_LOG_WAIT_S)
    if on_ready is not None:
        on_ready()
    print_ready(f"{server.bookie_id} at {server.address}")


def _warn_temporary_directories(settings: BookieSettings) -> None:
    if found := temporary_directories(settings):
        paths = ", ".join(dict.fromkeys(found.values()))
        log.warning(
            "data is stored in temporary directories, which %s: %s; use permanent ones for %s",
            TEMPORARY_RISK,
            paths,
            ", ".join(found),
        )


async def _start(
    settings: BookieSettings,
    store: "MetadataStore",
    events: "EventQueue",
    recovery: "AutorecoveryMetrics | None",
    replaying: "ReplayCallback | None",
) -> "BookieServer":
    """Start the bookie on this machine, and record an event if that fails."""
    from bkctl.admin.component import AdminComponent
    from bkctl.client.repair.peers import ClientPeers
    from bkctl.security.monitor import SecurityMonitor
    from bkctl.server.environment import Environment
    from bkctl.server.event_reporter import report_failed_start
    from bkctl.server.identity import wait_for_own_host
    from bkctl.server.requests.auth_setup import Credentials
    from bkctl.server.start_stop import start_bookie
    from bkctl.storage.fs import NativeFs

    credentials = Credentials.load(settings)
    host = await wait_for_own_host(settings)
    tls_host = host if settings.tls else ""
    security = SecurityMonitor(settings, credentials.keys, lambda: own_client_warning(settings, tls_host))
    metrics = [recovery.write] if recovery else []
    identified: list[BookieId] = []
    try:
        return await start_bookie(
            settings,
            store,
            Environment(NativeFs()),
            AdminComponent(settings, metrics, events=events, security=security),
            ClientPeers(store),
            credentials=credentials,
            host=host,
            replaying=replaying,
            on_identified=identified.append,
        )
    except Exception as error:
        if identified:  # a second instance fails before it has an id
            report_failed_start(events, identified[0], error)
        raise


def _autorecovery_metrics(settings: BookieSettings) -> "AutorecoveryMetrics | None":
    """Return the autorecovery metrics, or None if this bookie does not run autorecovery."""
    if not settings.autorecovery:
        return None
    from bkctl.autorecovery.metrics import IN_BOOKIE, AutorecoveryMetrics

    return AutorecoveryMetrics(settings.prometheus_window_s, IN_BOOKIE)


def _start_autorecovery(server: "BookieServer", metrics: "AutorecoveryMetrics") -> asyncio.Task[None]:
    from bkctl.autorecovery.service import run_embedded_autorecovery

    view = server.view
    memory_bytes = view.budget.replication_bytes
    work = run_embedded_autorecovery(view.reloader, server.bookie_id, metrics, memory_bytes, view.instance_id)
    return asyncio.create_task(work, name="autorecovery")


def _stop_on_signals() -> asyncio.Future[None]:
    loop = asyncio.get_running_loop()
    stopping: asyncio.Future[None] = loop.create_future()

    def on_signal() -> None:
        if stopping.done():
            os._exit(BookieExitCode.INTERRUPTED)  # skip waiting for threads; the journal makes this safe
        stopping.set_result(None)

    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, on_signal)
    return stopping
