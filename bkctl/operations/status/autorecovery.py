"""Reads the state of a cluster's autorecovery."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from bkctl.formats.underreplication import Check
from bkctl.metadata.underreplication import Underreplication
from bkctl.monitoring.snapshot import LedgerCounts, Replication
from bkctl.monitoring.under_replication import count_under_replicated


@dataclass(frozen=True, slots=True)
class AutorecoveryStatus:
    """Whether autorecovery works, and how much it has to do. Times are in ms since 1970, or None for never.

    Attributes:
        enabled: Whether re-replication is enabled for the cluster.
        running: Whether a process of bkctl or Apache BookKeeper is the auditor.
        auditor: The id of that process.
        auditor_since_ms: When it became a candidate for that role.
        lost_bookie_delay_s: How long a bookie may be unavailable before re-replication, or None if not set.
        underreplicated: The number of under-replicated ledgers, or None if it is unknown.
        underreplicated_complete: False if there may be more, because not all ledgers were read.
        marked_ledgers: The number of under-replication markers.
        ledgers_in_work: The number of ledgers that workers are re-replicating.
        all_checked_ms: When the auditor last checked all ledgers.
        placement_checked_ms: When it last checked their placement.
        replicas_checked_ms: When it last checked their replicas.
    """

    enabled: bool
    running: bool
    auditor: str | None
    auditor_since_ms: int | None
    lost_bookie_delay_s: int | None
    underreplicated: int | None
    underreplicated_complete: bool
    marked_ledgers: int
    ledgers_in_work: int
    all_checked_ms: int | None
    placement_checked_ms: int | None
    replicas_checked_ms: int | None


async def read_status(
    markers: Underreplication, scan: Callable[[], Awaitable[LedgerCounts | None]] | None
) -> AutorecoveryStatus:
    """Return the status. `scan` reads the ledger metadata if the markers give no count."""
    auditor, since_ms = await markers.auditor() or (None, None)
    count = sum([len(ledger_ids) async for ledger_ids in markers.list_marked()])
    enabled = await markers.disabled_stat() is None
    replication = Replication(enabled, auditor=auditor, mark_count=count)
    is_marking = replication.running and enabled
    found = count_under_replicated(replication, await scan() if scan and not is_marking else None)
    return AutorecoveryStatus(
        enabled=enabled,
        running=replication.running,
        auditor=auditor,
        auditor_since_ms=since_ms,
        lost_bookie_delay_s=await markers.lost_bookie_delay_s(),
        underreplicated=None if found is None else found.ledgers,
        underreplicated_complete=found is not None and found.complete,
        marked_ledgers=count,
        ledgers_in_work=len(await markers.locked()),
        all_checked_ms=await markers.last_check_ms(Check.ALL_LEDGERS),
        placement_checked_ms=await markers.last_check_ms(Check.PLACEMENT),
        replicas_checked_ms=await markers.last_check_ms(Check.REPLICAS),
    )
