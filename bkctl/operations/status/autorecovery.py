"""Reads the state of a cluster's autorecovery."""

from dataclasses import dataclass, replace

from bkctl.formats.underreplication import Check
from bkctl.metadata.underreplication import Underreplication
from bkctl.monitoring.snapshot import Snapshot
from bkctl.monitoring.under_replication import describe_replication, describe_space, under_replicated
from bkctl.runtime.tasks import map_concurrently, together


@dataclass(frozen=True, slots=True)
class AutorecoveryStatus:
    """Whether autorecovery works, and how much it has to do. Times are in ms since 1970, or None for never.

    Attributes:
        enabled: Whether re-replication is enabled for the cluster.
        running: Whether a process of bkctl or Apache BookKeeper is the auditor.
        auditor: The id of that process.
        auditor_since_ms: When it became a candidate for that role.
        lost_bookie_delay_s: How long a bookie may be unavailable before re-replication, or None if not set.
        underreplicated: The number of under-replicated ledgers, marked or not, or None if it is unknown.
        underreplicated_complete: False if there may be more, because not all ledgers were read.
        marked_ledgers: The number of under-replication markers.
        ledgers_in_work: The number of ledgers that workers are re-replicating.
        all_checked_ms: When the auditor last checked all ledgers.
        placement_checked_ms: When it last checked their placement.
        replicas_checked_ms: When it last checked their replicas.
        summary: The count and the start of the repair, or why either is unknown, for people.
        repair_needed_bytes: The space for the closed ledgers' replicas on lost bookies, or None if unknown.
        repair_missing_bytes: The part of that for which the bookies that may store it lack space.
        fullest_bookie: The bookie with the most data. It is None while repairs are pending.
        absorbs_loss: Whether all its replicas could be replaced, or None if that is unknown.
        loss_needed_bytes: The space that this would need.
        loss_missing_bytes: The part of that for which the bookies that may store it lack space.
        space_summary: These figures and their remedy, for people.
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
    summary: str = ""
    repair_needed_bytes: int | None = None
    repair_missing_bytes: int | None = None
    fullest_bookie: str | None = None
    absorbs_loss: bool | None = None
    loss_needed_bytes: int | None = None
    loss_missing_bytes: int | None = None
    space_summary: str = ""


async def read_status(markers: Underreplication, snapshot: Snapshot) -> AutorecoveryStatus:
    """Return the status, based on `snapshot` and on an exact count of the markers."""

    async def count_markers() -> int:
        return sum([len(ledger_ids) async for ledger_ids in markers.list_marked()])

    count, (elected, disabled, delay_s, locked), times = await together(
        count_markers(),
        together(markers.auditor(), markers.disabled_stat(), markers.lost_bookie_delay_s(), markers.locked()),
        map_concurrently(markers.last_check_ms, Check, len(Check)),
    )
    auditor, since_ms = elected or (None, None)
    checked_ms = dict(zip(Check, times, strict=True))
    if (replication := snapshot.replication.value) is not None:
        replication = replace(replication, mark_count=count, complete=True)
        snapshot = replace(snapshot, replication=replace(snapshot.replication, value=replication))
    found = under_replicated(snapshot)
    return AutorecoveryStatus(
        enabled=disabled is None,
        running=auditor is not None,
        auditor=auditor,
        auditor_since_ms=since_ms,
        lost_bookie_delay_s=delay_s,
        underreplicated=None if found is None else found.ledgers,
        underreplicated_complete=found is not None and found.complete,
        marked_ledgers=count,
        ledgers_in_work=len(locked),
        all_checked_ms=checked_ms[Check.ALL_LEDGERS],
        placement_checked_ms=checked_ms[Check.PLACEMENT],
        replicas_checked_ms=checked_ms[Check.REPLICAS],
        summary=describe_replication(snapshot),
        fullest_bookie=snapshot.space_forecast.fullest_bookie,
        absorbs_loss=snapshot.space_forecast.absorbs_loss,
        space_summary=describe_space(snapshot.space_forecast),
        **snapshot.space_forecast.figures(),
    )
