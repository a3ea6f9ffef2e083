"""Assembles and runs autorecovery, standalone or inside a bookie: auditor, gap check and worker."""

import asyncio
import logging
import socket
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from typing import Any

from bkctl.autorecovery.auditor.absence_check import AbsenceCheck
from bkctl.autorecovery.auditor.adherence import Placement
from bkctl.autorecovery.auditor.auditor import Auditor
from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.auditor.ledger_check import AllLedgersCheck
from bkctl.autorecovery.auditor.placement_check import PlacementCheck
from bkctl.autorecovery.auditor.schedule import CheckSchedule
from bkctl.autorecovery.components import replication_components
from bkctl.autorecovery.gap_check.check import GapCheck
from bkctl.autorecovery.maintenance_keeper import keep_maintenance
from bkctl.autorecovery.metrics import AutorecoveryMetrics
from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.autorecovery.worker.replication_worker import ReplicationWorker
from bkctl.autorecovery.worker.throttle import MEMORY_BYTES, ReplicationThrottle
from bkctl.client.bookkeeper import BookKeeper, client_over
from bkctl.client.config_check import log_warnings
from bkctl.client.factory import client_settings, configure_process, open_store
from bkctl.config.bookie import BookieSettings
from bkctl.config.security import client_conf_of
from bkctl.errors import BkctlError
from bkctl.formats.underreplication import Check
from bkctl.metadata.identity import ending_on_permanent_errors
from bkctl.metadata.store import MetadataStore
from bkctl.replicas.checker import LedgerChecker
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.runtime.tasks import run_all
from bkctl.security.credentials import process_access
from bkctl.server.identity import bookie_address, bookie_id_of
from bkctl.server.reloader import Reloader
from bkctl.types import BookieId

_LEDGERS_AT_ONCE = 32
_RETRY_S = 60.0
_DELAY_S_MAX = 999_999_999  # the limit of the stored format

log = logging.getLogger(__name__)


def process_bookie_id(settings: BookieSettings) -> BookieId:
    """Return the name of a standalone process: as upstream, the id that a bookie would have here."""
    settings = replace(settings, allow_loopback=True)
    return bookie_id_of(settings, bookie_address(settings, settings.port))


async def run_autorecovery(
    settings: BookieSettings,
    name: BookieId,
    metrics: AutorecoveryMetrics,
    beside: Callable[[MetadataStore], Coroutine[Any, Any, None]] | None = None,
    *,
    in_flight_bytes: int = MEMORY_BYTES,
    reloader: Reloader | None = None,
    instance_id: str | None = None,
) -> None:
    """Run until cancelled. `beside` starts once the cluster is found, and runs for as long.

    The rates and the intervals follow the settings of `reloader`. If `instance_id` is given, the cluster
    must have it.

    Raises BkctlError after a permanent error of the metadata store, if the cluster's markers have another
    layout, or if the placement settings cannot be honoured.
    """
    log_warnings(settings)
    # A process of its own also uses the context that named its cluster. In a bookie this changes nothing.
    configure_process(client_conf_of(settings), process_access())
    session = client_settings(session_timeout_ms=settings.zk_timeout_ms)
    if instance_id:
        session = replace(session, instance_id=instance_id)
    async with ending_on_permanent_errors(), AsyncExitStack() as opened:
        store = await open_store(settings.metadata_uri, session)
        client = await opened.enter_async_context(client_over(store))
        client.chooser.require_policy()
        store.migration.join(f"autorecovery {name}")
        await store.migration.wait_until_writable(f"autorecovery {name}")
        placement = Placement(client.chooser)
        throttle = ReplicationThrottle(settings.replication_bytes_per_s, in_flight_bytes)
        parts = replication_components(
            client,
            throttle,
            read_share=settings.check_percent / 100,
            placement=placement if settings.repair_placement else None,
        )
        _, checker, bookie_check, fragment_replicator = await opened.enter_async_context(parts)
        # The gap check has components of its own, because it must not read entries to detect corruption.
        gap_parts = await opened.enter_async_context(replication_components(client, throttle))
        delay_s = min(max(0, settings.lost_bookie_delay_s), _DELAY_S_MAX)
        checks = _checks(settings, client, bookie_check, checker, placement)
        auditor = Auditor(
            client,
            bookie_check,
            name,
            delay_s=delay_s,
            period_s=settings.audit_interval_s,
            checks=checks,
            absences=AbsenceCheck(client, bookie_check),
        )
        replicator = LedgerReplicator(
            client,
            bookie_check,
            fragment_replicator,
            grace_s=settings.open_ledger_grace_ms / 1000,
            honour_maintenance=True,
        )
        failed_s = settings.failed_ledger_ms_max / 1000
        worker = ReplicationWorker(
            store,
            replicator,
            socket.gethostname(),
            failed_s=failed_s,
            ledgers_at_once=_LEDGERS_AT_ONCE,
            ledgers_per_s=settings.replication_tasks_per_s,
        )
        auditor.statistics = metrics.auditor
        worker.statistics = fragment_replicator.statistics = metrics.worker
        if reloader is not None:
            reconfigure = partial(_reconfigure, throttle, worker.limiter, auditor, checks)
            reconfigure(reloader.settings)
            reloader.observers.append(reconfigure)
            opened.callback(reloader.observers.remove, reconfigure)
        guarded = store.migration.run_unless_migrating
        work = [] if beside is None else [beside(store)]
        work += map(guarded, [auditor.run, GapCheck(gap_parts).run, worker.run])
        await run_all([*work, guarded(partial(keep_maintenance, store))])


def _reconfigure(
    throttle: ReplicationThrottle,
    tasks: RateLimiter,
    auditor: Auditor,
    checks: CheckSchedule,
    settings: BookieSettings,
) -> None:
    throttle.set_rate(settings.replication_bytes_per_s)
    tasks.set_rate(settings.replication_tasks_per_s)
    auditor.set_period(settings.audit_interval_s)
    checks.intervals_s = _check_intervals_s(settings)


def _check_intervals_s(settings: BookieSettings) -> dict[Check, float]:
    return {
        Check.ALL_LEDGERS: settings.check_interval_s,
        Check.REPLICAS: settings.replicas_check_interval_s,
        Check.PLACEMENT: settings.placement_check_interval_s,
    }


def _checks(
    settings: BookieSettings,
    client: BookKeeper,
    bookie_check: BookieCheck,
    checker: LedgerChecker,
    placement: Placement,
) -> CheckSchedule:
    copy_check = AllLedgersCheck(client, bookie_check, checker)
    placement_check = PlacementCheck(client, bookie_check, placement, marks=settings.repair_placement)
    return CheckSchedule(
        client.metadata.underreplication,
        _check_intervals_s(settings),
        {
            (Check.ALL_LEDGERS, Check.REPLICAS): copy_check.run,
            (Check.PLACEMENT,): placement_check.run,
        },
    )


async def run_embedded_autorecovery(
    reloader: Reloader,
    name: BookieId,
    metrics: AutorecoveryMetrics,
    memory_bytes: int,
    instance_id: str | None = None,
) -> None:
    """Run autorecovery inside a bookie of the cluster `instance_id`.

    Even a permanent failure is only logged and retried, because the bookie can still serve its data.
    """
    while True:
        try:
            # An entry is in memory twice: as it was read, and as it is sent.
            await run_autorecovery(
                reloader.settings,
                name,
                metrics,
                in_flight_bytes=memory_bytes // 2,
                reloader=reloader,
                instance_id=instance_id,
            )
        except BkctlError as error:
            log.error("autorecovery stopped and restarts in %.0f s: %s", _RETRY_S, error)
        await asyncio.sleep(_RETRY_S)
