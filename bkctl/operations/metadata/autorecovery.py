"""Changes the nodes that control a cluster's autorecovery."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from bkctl.runtime.timestamps import now_ms

if TYPE_CHECKING:
    from bkctl.formats.underreplication import Check
    from bkctl.metadata.store import MetadataStore
    from bkctl.metadata.underreplication import AuditObstacle

# An age at which upstream's checks are due. Source: upstream BookieShell.ForceAuditorChecksCmd.
_LONG_AGO_MS = 21 * 86_400_000


async def switch_autorecovery(store: "MetadataStore", *, on: bool) -> bool:
    """Enable or disable re-replication, and return whether that changed anything."""
    disabled = await store.underreplication.disabled_stat()
    await store.underreplication.set_enabled(on=on)
    return not on if disabled is None else on or bool(disabled.owner)  # a pause has an owner, and would end


async def request_audit(store: "MetadataStore", *, dry_run: bool = False) -> "AuditObstacle | None":
    """Make the auditor check all ledgers, or return why it would not."""
    if (obstacle := await store.underreplication.audit_obstacle()) is None and not dry_run:
        await store.underreplication.trigger_audit()
    return obstacle


async def make_checks_due(store: "MetadataStore", checks: "Iterable[Check]") -> int:
    """Backdate the last run of periodic checks, and return the stored time."""
    time_ms = now_ms() - _LONG_AGO_MS
    for check in checks:
        await store.underreplication.set_last_check(check, time_ms)
    return time_ms


async def set_recovery_delay(store: "MetadataStore", seconds: int) -> None:
    """Set the lost-bookie delay. Setting the current value again triggers an audit."""
    await store.underreplication.set_lost_bookie_delay(seconds)
