"""Plans and executes the deletion of ledgers.

Invariants:

1. A ledger's metadata is in the undo log before it is deleted, whichever session the admin uses.
2. Only ledgers that the plan has seen are deleted. A ledger that was created under a planned id afterwards
   stays.
3. Each ledger is checked, recorded and deleted at one version. Ledgers do not wait for each other, except
   that their records share a sync.
4. A ledger that a stream or a Pulsar topic in this store still uses is planned only with `accept_loss`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.errors import (
    BadVersionError,
    BkctlError,
    ConflictError,
    CorruptDataError,
    IncorrectParameterError,
    MetadataSerializationError,
    NotFoundError,
    RefusedError,
)
from bkctl.formats import ledger_metadata
from bkctl.metadata.api import ITEMS_AT_ONCE, Node
from bkctl.metadata.ledgers import LedgerManager
from bkctl.metadata.recording_tree import RecordingTree
from bkctl.operations.files import require_new_file
from bkctl.operations.ledgers.impact import LedgerImpact, measure_impact
from bkctl.operations.metadata.identity import require_instance_id
from bkctl.operations.metadata.recording import undo_scope
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.pulsar.catalogue import Catalogue
from bkctl.pulsar.owners import Owner, owner_of
from bkctl.pulsar.reference_check import ReferenceChecker
from bkctl.runtime.advice import Command, literal
from bkctl.runtime.tasks import for_each, together
from bkctl.streams.owners import describe_streams
from bkctl.types import LedgerId, LedgerMetadata

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore

_OVERRIDE = "add --accept-loss to 'ledger delete'"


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
    store: "MetadataStore",
    targets: Iterable[int | str],
    progress: ProgressCallback | None,
    *,
    accept_loss: bool,
) -> LedgerDeletionPlan:
    """Read the ledgers. Raises RefusedError if one is still in use, unless `accept_loss` is set."""
    unique = tuple(dict.fromkeys(map(_valid_target, targets)))
    created_ms: dict[LedgerId, int | None] = {}
    corrupt: list[LedgerId] = []
    of_pulsar: dict[LedgerId, Owner] = {}

    def remember(ledger_id: LedgerId, found: LedgerMetadata | MetadataSerializationError) -> None:
        created_ms[ledger_id] = found.created_ms if isinstance(found, LedgerMetadata) else None
        if isinstance(found, MetadataSerializationError):
            corrupt.append(ledger_id)
        elif owner := owner_of(found.custom_metadata):
            of_pulsar[ledger_id] = owner

    ledger_ids = [each for each in unique if not isinstance(each, str)]
    instance_id, impact = await together(store.instance_id(), measure_impact(store, ledger_ids, remember))
    if not accept_loss:
        _reject_segments(impact)
        if of_pulsar:
            await _reject_referenced(store, of_pulsar)
    for ledger_id in corrupt:
        notify(
            progress, f"warning: the metadata of ledger {ledger_id} is corrupt, so its contents are unknown"
        )
    return LedgerDeletionPlan(unique, impact, created_ms, instance_id, tuple(corrupt))


def _reject_segments(impact: LedgerImpact) -> None:
    if segments := [owner for owner in impact.streams.values() if owner.segment is not None]:
        first = segments[0]
        truncate = Command(
            "log truncate --older-than AGE --namespace", first.namespace, *literal(first.stream)
        )
        raise RefusedError(
            f"nothing was deleted, because readers of {describe_streams(segments)} would fail at the missing"
            f" segment; to remove old records, use '{truncate}', or else {_OVERRIDE}"
        )


async def _reject_referenced(store: "MetadataStore", owners: Mapping[LedgerId, Owner]) -> None:
    """Raise RefusedError if Pulsar's metadata in this store references one of the ledgers."""

    async def no_positions(_ledger_id: int) -> tuple[()]:  # a deletion must work without the bookies
        return ()

    async def check(ledger_id: LedgerId) -> None:
        if await checker.is_referenced(owners[ledger_id], ledger_id):
            raise RefusedError(
                f"nothing was deleted, because {owners[ledger_id].text} still uses ledger {ledger_id}; let"
                f" the broker delete it, or else {_OVERRIDE}"
            )

    try:
        checker = ReferenceChecker(await Catalogue.find(store.tree, store.root), no_positions)
    except NotFoundError:  # the brokers use another store
        return
    await for_each(check, owners, ITEMS_AT_ONCE)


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
    with (
        undo_scope(store, "delete_ledgers", undo_file=undo_file, progress=progress) as scope,
        report_step(progress, "ledgers", len(plan.targets)) as update,
    ):
        scope.instance_id = plan._instance_id
        outcomes = await _Deletion(store, scope.tree, plan, update).run()
    deleted = tuple(target for target in plan.targets if outcomes[target] is None)
    errors = {target: error for target in plan.targets if (error := outcomes[target]) is not None}
    return LedgerDeletionResult(deleted, errors, scope.record_name)


class _Deletion:
    """One execution of a plan, which changes the store only through `tree`."""

    def __init__(
        self,
        store: "MetadataStore",
        tree: RecordingTree,
        plan: LedgerDeletionPlan,
        update: Callable[[int, str], None],
    ) -> None:
        self._store, self._tree, self._plan, self._update = store, tree, plan, update
        self._ledgers = LedgerManager(tree, store.root, store.layout)
        self._cluster_verified = asyncio.Event()  # reads may precede this, but no change
        self._outcomes: dict[LedgerId | str, BkctlError | None] = {}

    async def run(self) -> dict[LedgerId | str, BkctlError | None]:
        """Return the error of each target, or None if it was deleted. Raises WrongClusterError."""
        ledger_ids = [each for each in self._plan.targets if not isinstance(each, str)]
        await together(self._verify_cluster(), self._delete_each(self._delete_ledger, ledger_ids))
        if paths := [each for each in self._plan.targets if isinstance(each, str)]:
            await self._delete_strays(paths)
        await self._ledgers.prune(each for each in ledger_ids if self._outcomes[each] is None)
        return self._outcomes

    async def _verify_cluster(self) -> None:
        await require_instance_id(self._store, self._plan._instance_id)
        self._cluster_verified.set()

    async def _delete_each[T: LedgerId | str](
        self, delete: Callable[[T], Awaitable[None]], targets: Iterable[T]
    ) -> None:
        async def attempt(target: T) -> None:
            try:
                await delete(target)
                self._outcomes[target] = None
            except BkctlError as error:
                self._outcomes[target] = error
            self._update(len(self._outcomes), f"{len(self._outcomes):,} done")

        await for_each(attempt, targets, ITEMS_AT_ONCE)

    async def _delete_ledger(self, ledger_id: LedgerId) -> None:
        while True:
            path, node = await self._ledgers.read_node(ledger_id)
            await self._cluster_verified.wait()
            _require_as_planned(self._plan, ledger_id, node)
            with suppress(BadVersionError), self._tree.just_read(path, node):
                return await self._ledgers.delete(ledger_id, version=node.stat.version, prune=False)

    async def _delete_strays(self, paths: list[str]) -> None:
        """List the stray nodes once, and delete children before their parents."""
        try:
            delete = partial(self._ledgers.delete_stray, strays=await self._ledgers.list_strays())
        except BkctlError as error:
            self._outcomes.update((path, error) for path in paths)
            return
        for depth in sorted({path.count("/") for path in paths}, reverse=True):
            await self._delete_each(delete, [path for path in paths if path.count("/") == depth])


def _require_as_planned(plan: LedgerDeletionPlan, ledger_id: LedgerId, node: Node) -> None:
    """Raise ConflictError if this is not the ledger of the plan."""
    created_ms: int | None = node.stat.ctime_ms
    try:
        ledger_metadata.decode(node.data)
    except CorruptDataError:  # a corrupt ledger can be deleted
        created_ms = None
    if ledger_id not in plan._created_ms or plan._created_ms[ledger_id] != created_ms:
        raise ConflictError(
            f"ledger {ledger_id} was created or replaced after the deletion was planned, so it was not "
            "deleted; check it and try again"
        )
