"""The process of `bkctl bookie start`: runs a bookie on the real clock, disks, metadata store and network."""

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

from bkctl.client.config_check import log_warnings, own_client_warning, with_usable_client_key
from bkctl.config.bookie import BookieSettings
from bkctl.config.security import client_conf_of
from bkctl.config.temporary import TEMPORARY_RISK, temporary_directories
from bkctl.errors import BadInputError, BookieExitCode, BookieStartError, CorruptDataError, MetadataStoreError
from bkctl.runtime.log_format import log_to
from bkctl.runtime.python_gc import freeze_long_lived_objects

if TYPE_CHECKING:
    from bkctl.autorecovery.metrics import AutorecoveryMetrics
    from bkctl.server.lifecycle import BookieServer
    from bkctl.server.replay import ReplayCallback
    from bkctl.types import BookieId

log = logging.getLogger("bkctl.bookie")

# Next to a busy event loop, a journal thread waits this long for the GIL after every system call. The default
# of 5 ms costs 20% of the throughput.
_SWITCH_INTERVAL_S = 0.0002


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
    log_to(sys.stderr, logging.INFO, "%(asctime)s %(levelname)s %(message)s")
    for warning in settings.warnings:
        log.warning("%s", warning)
    log_warnings(settings)
    if settings.startup_errors:
        return _fail_startup("; ".join(settings.startup_errors), BookieExitCode.CONFIGURATION)
    sys.setswitchinterval(_SWITCH_INTERVAL_S)
    import uvloop

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        try:
            return runner.run(_serve(settings, replaying, on_ready))
        except BookieStartError as error:
            return _fail_startup(str(error), error.exit_code)
        except BadInputError as error:
            return _fail_startup(str(error), BookieExitCode.CONFIGURATION)
        except MetadataStoreError as error:
            return _fail_startup(str(error), BookieExitCode.METADATA)
        except (CorruptDataError, OSError) as error:
            return _fail_startup(str(error), BookieExitCode.BOOKIE)


def _fail_startup(reason: str, exit_code: int) -> int:
    print(f"bkctl: the bookie does not start: {reason}", file=sys.stderr)
    return exit_code


async def _serve(
    settings: BookieSettings, replaying: "ReplayCallback | None", on_ready: Callable[[], None] | None
) -> int:
    from bkctl.admin.component import AdminComponent
    from bkctl.client.factory import configure_process, open_store
    from bkctl.client.repair.peers import ClientPeers
    from bkctl.server.lifecycle import BookieServer
    from bkctl.server.sd_notify import notify_service_manager
    from bkctl.storage.fs import NativeFs

    stopping = _stop_on_signals()
    if not settings.metadata_uri:
        raise BadInputError("no metadata store: give -u/--metadata-uri or metadataServiceUri")
    settings, warning = with_usable_client_key(settings)
    if warning:
        log.warning("%s", warning)
    configure_process(client_conf_of(settings))
    store = await open_store(settings.metadata_uri, session_timeout_ms=settings.zk_timeout_ms)
    try:
        peers = ClientPeers(store)
        recovery = _autorecovery_metrics(settings)
        administration = AdminComponent(settings, [recovery.write] if recovery else ())
        server = BookieServer(settings, store, NativeFs(), administration, peers)
        _monitor_security(server)
        if replaying is not None:
            server.replaying = replaying
        starting = asyncio.ensure_future(server.start())
        await asyncio.wait({starting, stopping}, return_when=asyncio.FIRST_COMPLETED)
        if not starting.done():
            log.warning("interrupted during startup; the next startup begins again")
            os._exit(
                BookieExitCode.INTERRUPTED
            )  # a replay cannot be cancelled, and nothing has been acknowledged yet
        await starting
        freeze_long_lived_objects()
        _warn_temporary_directories(settings)
        if on_ready is not None:
            on_ready()
        print(f"ready {server.bookie_id} at {server.address}", flush=True)
        notify_service_manager("READY=1")
        autorecovery_task = _start_autorecovery(settings, server.bookie_id, recovery) if recovery else None
        waited: set[asyncio.Future[object]] = {server.failed, stopping}  # type: ignore[arg-type]
        await asyncio.wait(waited, return_when=asyncio.FIRST_COMPLETED)
        failure = server.failed.result() if server.failed.done() else None
        notify_service_manager("STOPPING=1")
        if failure is None:
            log.info("received a signal, shutting down; a second signal exits immediately")
        if autorecovery_task is not None:
            autorecovery_task.cancel()
            await asyncio.wait([autorecovery_task])
        await server.stop()
        log.info("stopped")
        exit_code: int = BookieExitCode.STOPPED if failure is None else BookieExitCode.BOOKIE
        if isinstance(failure, BookieStartError):  # it could not re-register
            exit_code = failure.exit_code
        if server.abandoned:  # a normal exit would wait for the threads that a hung disk blocks
            await store.close()
            os._exit(exit_code)
        return exit_code
    finally:
        await store.close()


def _warn_temporary_directories(settings: BookieSettings) -> None:
    if found := temporary_directories(settings):
        paths = ", ".join(dict.fromkeys(found.values()))
        log.warning(
            "data is stored in temporary directories, which %s: %s; use permanent ones for %s",
            TEMPORARY_RISK,
            paths,
            ", ".join(found),
        )


def _monitor_security(server: "BookieServer") -> None:
    from bkctl.security.monitor import SecurityMonitor
    from bkctl.server.identity import bookie_address

    settings = server.settings
    host = bookie_address(settings, settings.port).host if settings.tls else ""
    server.security = SecurityMonitor(settings, server.keys, lambda: own_client_warning(settings, host))


def _autorecovery_metrics(settings: BookieSettings) -> "AutorecoveryMetrics | None":
    """Return the autorecovery metrics, or None if this bookie does not run autorecovery."""
    if not settings.autorecovery:
        return None
    from bkctl.autorecovery.metrics import IN_BOOKIE, AutorecoveryMetrics

    return AutorecoveryMetrics(settings.prometheus_window_s, IN_BOOKIE)


def _start_autorecovery(
    settings: BookieSettings, bookie_id: "BookieId", metrics: "AutorecoveryMetrics"
) -> asyncio.Task[None]:
    from bkctl.autorecovery.service import run_embedded_autorecovery

    return asyncio.create_task(run_embedded_autorecovery(settings, bookie_id, metrics), name="autorecovery")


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
