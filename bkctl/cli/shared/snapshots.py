"""Takes read-only snapshots of the selected cluster, once or periodically."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bkctl.cli import quantities
from bkctl.cli.context import metadata_uri
from bkctl.cli.options import global_options
from bkctl.cli.shared.scan_positions import read_position, save_position
from bkctl.monitoring import settings as poller_settings

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore
    from bkctl.monitoring.poller import ClusterPoller
    from bkctl.monitoring.snapshot import LedgerQuery, Snapshot

Refresh = Annotated[
    float,
    typer.Option(
        "--refresh",
        click_type=quantities.duration(0.5, 3600),
        metavar="DURATION",
        help="Time between polls of the cluster.",
    ),
]

_SESSION_MS = 10_000
_HISTORY_MS = 60_000


async def take_snapshot(**settings: Any) -> "Snapshot":
    """Take one snapshot within --timeout, querying every bookie and scanning as many ledgers as time allows.

    The next snapshot resumes the scan. `settings` override PollerSettings. Raises MetadataStoreError if the
    metadata store is unavailable.
    """
    store = await open_store()
    collector = create_poller(store, **single_snapshot_settings() | settings)
    cluster = global_options().reached or metadata_uri()
    collector.scanner.position = read_position(cluster)
    try:
        snapshot = await collector.collect_once()
        save_position(cluster, collector.scanner.position)
        return snapshot
    finally:
        await collector.close()


def single_snapshot_settings() -> dict[str, Any]:
    """Return the PollerSettings for a snapshot that fits into --timeout."""
    return poller_settings.for_single_snapshot(_budget_ms())


def response_timeout_ms() -> int:
    """Return the timeout of one response in a command that takes a single snapshot."""
    return int(single_snapshot_settings()["timeout_ms"])


async def poll_snapshots(
    refresh_s: float, query: "LedgerQuery | None" = None, *, history: bool = False
) -> "AsyncGenerator[Snapshot]":
    """Yield a snapshot at each interval. Raises MetadataStoreError if the store is unavailable.

    `history` includes the stored events, which show since when a bookie is lost.
    """
    refresh_ms = int(refresh_s * 1000)
    collector = create_poller(
        await open_store(),
        refresh_ms=refresh_ms,
        timeout_ms=poller_settings.RESPONSE_MS,
        replication_every_ms=refresh_ms,
        scan_pause_ms=max(refresh_ms, 1_000),
        lac_rows_max=0,
        watches=True,
        history_every_ms=_HISTORY_MS if history else None,
    )
    try:
        if query is not None:
            collector.select(query=query)
        async with aclosing(collector.snapshots()) as snapshots:
            async for snapshot in snapshots:
                yield snapshot
    finally:
        await collector.close()


async def open_store() -> "MetadataStore":
    """Open a session that the caller closes. Raises MetadataStoreError within a third of --timeout."""
    from bkctl.client import factory

    budget_ms = _budget_ms()
    session_timeout_ms = _SESSION_MS if budget_ms is None else min(_SESSION_MS, budget_ms // 3)
    return await factory.open_store(metadata_uri(), session_timeout_ms=session_timeout_ms)


def create_poller(store: "MetadataStore", **settings: Any) -> "ClusterPoller":
    """Create a poller that takes ownership of `store`. `settings` override PollerSettings."""
    from bkctl.monitoring.poller import ClusterPoller
    from bkctl.monitoring.sources.live import LiveSource, is_cacheable

    chosen = poller_settings.PollerSettings(**settings)
    cache = None
    if chosen.watches:
        from bkctl.metadata.watched_tree import WatchedTree

        cache = WatchedTree(store.tree, is_cacheable)
    source = LiveSource(
        store, interval_ms=chosen.statistics_interval_ms, timeout_ms=chosen.timeout_ms, cache=cache
    )
    return ClusterPoller(source, chosen)


def _budget_ms() -> int | None:
    return poller_settings.budget_of(global_options().timeout_s)
