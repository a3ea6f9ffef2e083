"""The methods of `BookKeeperAdmin` for the undo log."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from bkctl.client.arguments import NON_NEGATIVE_INT, checked, list_of, unless_empty
from bkctl.metadata.cluster import read_instance_id
from bkctl.operations.api.base import AdminBase, ledger_id_list, undoable
from bkctl.operations.files import FilePath
from bkctl.operations.progress import ProgressCallback

if TYPE_CHECKING:
    from bkctl.operations.metadata.steps import RestoreResult, RestoreStep
    from bkctl.operations.metadata.undo_plans import UndoPlan
    from bkctl.operations.metadata.undo_records import UndoRecord


@checked(ledger_ids=unless_empty(list_of(NON_NEGATIVE_INT), ()))
class UndoOperations(AdminBase):
    """Operations for the undo log."""

    async def list_undo_records(self) -> "list[UndoRecord]":
        """List the records of this cluster in the undo log of the current user on this machine.

        Returns:
            The records of both commands and programs, oldest first. Unreadable files are skipped.
        """
        from bkctl.operations.metadata.undo_records import records_of_cluster

        instance_id = await read_instance_id(self._store.tree, self._store.root)
        return records_of_cluster(self._store.uri.text, instance_id)

    async def last_undo_record(self, *, progress: ProgressCallback | None = None) -> "UndoRecord":
        """Return the newest of `list_undo_records` that was written by neither an undo nor `pause_deletions`.

        Args:
            progress: Receives a warning if the cluster was changed later, by an operation that cannot be
                undone or that has its record elsewhere.

        Returns:
            The record that `bkctl undo apply last` reverts.

        Raises:
            NotFoundError: There is no such record.
        """
        from bkctl.operations.metadata.later_changes import warn_of_later_changes
        from bkctl.operations.metadata.undo_records import last_undo_record

        tree, root = self._store.tree, self._store.root
        record = last_undo_record(self._store.uri.text, await read_instance_id(tree, root))
        await warn_of_later_changes(tree, root, record, progress)
        return record

    async def inspect_undo_record(self, record: "UndoRecord | FilePath") -> "tuple[RestoreStep, ...]":
        """Compare the nodes of an undo record with the store, without contacting bookies.

        Args:
            record: A record, its name, or the path of an undo file.

        Returns:
            For each node, its data before the recorded operation and its current state.

        Raises:
            NotFoundError: There is no such record.
            BadInputError: The file cannot be read, or is not an undo record.
            CorruptDataError: The record is corrupt.
            RefusedError: The record belongs to another cluster.
        """
        from bkctl.operations.metadata.undo_plans import inspect_record, resolve_record

        return await inspect_record(self._store, resolve_record(record))

    async def plan_undo(
        self,
        record: "UndoRecord | FilePath",
        *,
        ledger_ids: Iterable[int] | None = (),
        progress: ProgressCallback | None = None,
    ) -> "UndoPlan":
        """Check which changes of an undo record can be reverted.

        Args:
            record: A record, its name, or the path of an undo file.
            ledger_ids: Limits the undo to these ledgers. By default, the whole record is reverted. An empty
                list is rejected. The empty tuple is the default, so pass the results of a search as a list.
            progress: Receives progress events.

        Returns:
            The plan for `undo`. Nothing has been written.

        Raises:
            NotFoundError: There is no such record.
            BadInputError: The file cannot be read, or is not an undo record.
            CorruptDataError: The record is corrupt.
            RefusedError: The record belongs to another cluster, its operation also changed files, or it
                deleted a whole cluster. In the last case, pass `UndoRecord.backup` to `plan_restore`.
        """
        from bkctl.operations.metadata.undo_plans import UndoPlan, resolve_record, undo_record

        only, found = tuple(ledger_id_list(ledger_ids or ())), resolve_record(record)
        return UndoPlan(found, only, await undo_record(self._client, found, only, progress, apply=False))

    @undoable(succeeded=lambda result: not result.blocked, targets=("ledger_ids",))
    async def undo(self, plan: "UndoPlan", *, progress: ProgressCallback | None = None) -> "RestoreResult":
        """Revert the changes of an undo record. If it is interrupted, call it again to resume.

        A deleted ledger returns only while its bookies still have its entries. A node that another client has
        changed since stays as it is. A stream returns together with its ledgers, or not at all.

        Args:
            plan: The result of `plan_undo`. Each node is checked again.
            progress: Receives progress events and warnings.

        Returns:
            The outcome for each node. A node that cannot be restored is in `blocked` and raises no error.

        Raises:
            RefusedError: The record belongs to another cluster.
            CorruptDataError: The record is corrupt.
            NotRecordedError: The undo log cannot be written, so the undo stopped.
        """
        from bkctl.operations.metadata.steps import RestoreResult
        from bkctl.operations.metadata.undo_plans import undo_record

        return RestoreResult(
            await undo_record(self._client, plan.record, plan.ledger_ids, progress, apply=True)
        )
