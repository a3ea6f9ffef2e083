"""Plans and executes the deletion of ledgers.

Invariants:

1. A ledger's metadata is in the undo log before it is deleted, whichever session the admin uses.
2. Only ledgers that the plan has seen are deleted. A ledger that was created under a planned id afterwards
   stays.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.errors import BkctlError, ConflictError, IncorrectParameterError, MetadataSerializationError
from bkctl.metadata.ledgers import LedgerManager
from bkctl.operations.files import require_new_file
from bkctl.operations.ledgers.impact import LedgerImpact, measure_impact
from bkctl.operations.metadata.identity import require_instance_id
from bkctl.operations.metadata.recording import undo_scope
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.streams.owners import describe_streams
from bkctl.types import LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore


@dataclass(frozen=True, slots=True)
class LedgerDeletionPlan:
    """Describes the deletion of ledgers.

    Attributes:
        targets: The ledger ids and the paths of stray nodes, without duplicates.
        impact: What the ledgers contain, and what depends on them.
        corrupt: The ledgers whose metadata cannot be read, so that `impact` omits their entries and owners.
    """

    targets: tuple[LedgerId | str, ...]
    impact: LedgerImpact
    _created_ms: Mapping[LedgerId, int | None] = field(repr=False)
    _instance_id: str | None = field(repr=False)
    corrupt: tuple[LedgerId, ...] = ()


@dataclass(frozen=True, slots=True)
class LedgerDeletionResult:
    """Reports the deletion of ledgers.

    Attributes:
        deleted: The ledgers and stray nodes that were deleted.
        errors: The reason for each target that was not deleted.
        undo_record: The name of the undo record for `plan_undo`, or None if nothing was recorded.
    """

    deleted: tuple[LedgerId | str, ...]
    errors: Mapping[LedgerId | str, BkctlError]
    undo_record: str | None


async def plan_deletion(
    store: "MetadataStore", targets: Iterable[int | str], progress: ProgressCallback | None
) -> LedgerDeletionPlan:
    """Read the ledgers, and warn if any of them is a segment of a stream."""
    unique = tuple(dict.fromkeys(map(_valid_target, targets)))
    created_ms: dict[LedgerId, int | None] = {}
    corrupt: list[LedgerId] = []

    def remember(ledger_id: LedgerId, found: LedgerMetadata | MetadataSerializationError) -> None:
        created_ms[ledger_id] = found.created_ms if isinstance(found, LedgerMetadata) else None
        if isinstance(found, MetadataSerializationError):
            corrupt.append(ledger_id)

    instance_id = await store.instance_id()
    impact = await measure_impact(store, [each for each in unique if not isinstance(each, str)], remember)
    if segments := [owner for owner in impact.streams.values() if owner.segment is not None]:
        notify(
            progress,
            f"warning: this deletes records of {describe_streams(segments)}, and readers will fail at "
            "the missing segment; to remove old records, use 'bkctl log truncate'",
        )
    for ledger_id in corrupt:
        notify(
            progress, f"warning: the metadata of ledger {ledger_id} is corrupt, so its contents are unknown"
        )
    return LedgerDeletionPlan(unique, impact, created_ms, instance_id, tuple(corrupt))


def _valid_target(target: int | str) -> LedgerId | str:
    if not isinstance(target, str):
        return LedgerId(target)
    if not target.startswith("/"):
        raise IncorrectParameterError(f"{target!r} is not a node's path; pass a ledger id as an int")
    return target


async def execute_deletion(
    store: "MetadataStore",
    plan: LedgerDeletionPlan,
    undo_file: Path | None,
    progress: ProgressCallback | None,
) -> LedgerDeletionResult:
    """Delete each target of the plan, and continue after a target that fails."""
    if undo_file is not None:
        require_new_file(undo_file)
    await require_instance_id(store, plan._instance_id)
    deleted: list[LedgerId | str] = []
    errors: dict[LedgerId | str, BkctlError] = {}
    with (
        undo_scope(store, "delete_ledgers", undo_file=undo_file, progress=progress) as scope,
        report_step(progress, "ledgers", len(plan.targets)) as update,
    ):
        ledgers = LedgerManager(scope.tree, store.root, store.layout)
        for done, target in enumerate(plan.targets, 1):
            try:
                if isinstance(target, str):
                    await ledgers.delete_stray(target)
                else:
                    await _require_as_planned(ledgers, plan, target)
                    await ledgers.delete(target)
                deleted.append(target)
            except BkctlError as error:
                errors[target] = error
            update(done, f"{done:,} done")
    return LedgerDeletionResult(tuple(deleted), errors, scope.record_name)


async def _require_as_planned(ledgers: LedgerManager, plan: LedgerDeletionPlan, ledger_id: LedgerId) -> None:
    """Raise NoSuchLedgerOnMetadataServerError, or ConflictError if this is not the ledger of the plan."""
    try:
        created_ms = (await ledgers.read(ledger_id)).value.created_ms
    except MetadataSerializationError:  # a corrupt ledger can be deleted
        created_ms = None
    if ledger_id not in plan._created_ms or plan._created_ms[ledger_id] != created_ms:
        raise ConflictError(
            f"ledger {ledger_id} was created or replaced after the deletion was planned, so it was not "
            "deleted; check it and try again"
        )
