"""The methods of `BookKeeperAdmin` that save, verify and restore metadata."""

from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Unpack

from bkctl.client.arguments import PATH, POSITIVE_INT, checked, not_empty, optional
from bkctl.errors import PartialResultError
from bkctl.operations.api.base import AdminBase, changing, ledger_id_list, undoable
from bkctl.operations.api.declaration import changes_only_files, unless_raised
from bkctl.operations.files import FilePath
from bkctl.operations.progress import ProgressCallback
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.client.options import ClientOptions
    from bkctl.operations.metadata.backup import BackupSource
    from bkctl.operations.metadata.backup_file import BackupResult
    from bkctl.operations.metadata.diff import MetadataDiff
    from bkctl.operations.metadata.ledger_file import MetadataExportResult, MetadataImportPlan
    from bkctl.operations.metadata.restore_plans import FullRestoreResult, PartialRestorePlan, RestorePlan
    from bkctl.operations.metadata.steps import RestoreResult
    from bkctl.operations.metadata.verify import MetadataVerification


@checked(keep=optional(POSITIVE_INT))
class BackupOperations(AdminBase):
    """Operations that save, verify and restore metadata."""

    @changing(succeeded=unless_raised, changes_cluster=changes_only_files)
    async def backup_metadata(
        self,
        destination: FilePath | BinaryIO,
        *,
        skip_unreadable: bool = False,
        progress: ProgressCallback | None = None,
    ) -> "BackupResult":
        """Save all metadata of the cluster, including streams and their subscribers.

        The cluster may be in use: every ledger that exists during the whole backup is saved. The backup
        contains ledger passwords, so only its owner can read the file. It contains no entries.

        Args:
            destination: A new file, which gets this name once it is complete and synced; or a binary stream,
                which stays open.
            skip_unreadable: Nodes outside the cluster that may not be read contain none of its streams.
            progress: Receives progress events and warnings.

        Returns:
            What the backup contains.

        Raises:
            PartialResultError: The backup was written, but may lack metadata; see the result's `omissions`.
            ConflictError: The file exists.
            BadInputError: The file cannot be created.
        """
        from bkctl.operations.metadata.backup_file import write_backup

        source = (await self._live_backup())._replace(skips_unsearched=skip_unreadable)
        return _require_complete(await write_backup(source, destination, progress))

    @checked(directory=not_empty(PATH))
    @changing(succeeded=unless_raised, changes_cluster=changes_only_files)
    async def rotate_backups(
        self,
        directory: FilePath,
        *,
        keep: int | None = None,
        skip_unreadable: bool = False,
        progress: ProgressCallback | None = None,
    ) -> "BackupResult":
        """Save a backup under a generated name in a directory, verify it, and delete the oldest backups.

        Only intact backups of this cluster that this method has named are counted and deleted.

        Args:
            directory: The directory. It is created if only its last component is missing.
            keep: The number of backups to keep, including the new one. By default, none is deleted.
            skip_unreadable: Nodes outside the cluster that may not be read contain none of its streams.
            progress: Receives progress events and warnings.

        Returns:
            What the backup contains, its file, and the deleted files.

        Raises:
            PartialResultError: The backup was written, but may lack metadata; see the result's `omissions`.
            BadInputError: `keep` is less than 1, or a file cannot be created or deleted.
            CorruptDataError: The new backup cannot be read back, so nothing was deleted.
            RefusedError: A shard of the metadata store is older, so nothing was written or deleted.
        """
        from bkctl.operations.metadata.backup_rotation import rotate_backups

        source = (await self._live_backup())._replace(skips_unsearched=skip_unreadable)
        return _require_complete(await rotate_backups(source, Path(directory), keep, progress))

    async def preview_backup_rotation(
        self, directory: FilePath, *, keep: int | None = None, progress: ProgressCallback | None = None
    ) -> tuple[Path, ...]:
        """Find the backups that `rotate_backups` would delete now.

        Args:
            directory: The directory of the backups.
            keep: The number of backups to keep, including the new one.
            progress: Receives progress events and warnings.

        Returns:
            The files, oldest first. Nothing has been written or deleted.

        Raises:
            BadInputError: `keep` is less than 1, or the path cannot be a directory.
        """
        from bkctl.operations.metadata.backup_rotation import find_expired

        return await find_expired(await self._live_backup(), Path(directory), keep, progress)

    async def diff_metadata(
        self, backup: FilePath, *, progress: ProgressCallback | None = None
    ) -> "MetadataDiff":
        """Compare a backup with the current metadata of the cluster.

        Args:
            backup: A file that `backup_metadata` wrote.
            progress: Receives progress events and warnings.

        Returns:
            The nodes that were added, changed or deleted since the backup.

        Raises:
            NotFoundError: The file does not exist.
            BadInputError: The file cannot be read.
            CorruptDataError: The file is not a complete, intact backup.
        """
        from bkctl.operations.metadata.backup_file import open_backup
        from bkctl.operations.metadata.diff import MetadataDiff, find_differences

        saved, live = open_backup(Path(backup)), await self._live_backup()
        return MetadataDiff(
            tuple([each async for each in find_differences(live.head, saved, live, progress)])
        )

    @staticmethod
    async def diff_backups(
        before: FilePath, after: FilePath, *, progress: ProgressCallback | None = None
    ) -> "MetadataDiff":
        """Compare two backups.

        Args:
            before: The earlier backup file. The result uses its paths.
            after: The later backup file.
            progress: Receives progress events and warnings.

        Returns:
            The nodes that were added, changed or deleted between the backups.

        Raises:
            NotFoundError: A file does not exist.
            BadInputError: A file cannot be read.
            CorruptDataError: A file is not a complete, intact backup.
        """
        from bkctl.operations.metadata.backup_file import open_backup
        from bkctl.operations.metadata.diff import MetadataDiff, find_differences

        old, new = open_backup(Path(before)), open_backup(Path(after))
        return MetadataDiff(tuple([each async for each in find_differences(old.head, old, new, progress)]))

    async def verify_metadata(self, *, progress: ProgressCallback | None = None) -> "MetadataVerification":
        """Validate the cluster's ledger metadata, cookies, under-replication markers and streams.

        Args:
            progress: Receives progress events and warnings.

        Returns:
            The number of nodes that were checked, and the invalid ones.
        """
        from bkctl.operations.metadata.verify import MetadataVerifier

        return await MetadataVerifier(await self._live_backup()).verify(progress)

    @staticmethod
    async def verify_backup(
        backup: FilePath, *, progress: ProgressCallback | None = None
    ) -> "MetadataVerification":
        """Check that a backup is complete, and validate its nodes as `verify_metadata` does.

        Args:
            backup: A file that `backup_metadata` wrote.
            progress: Receives progress events and warnings.

        Returns:
            The number of nodes that were checked, and the invalid ones.

        Raises:
            NotFoundError: The file does not exist.
            BadInputError: The file cannot be read.
            CorruptDataError: The file is not a complete, intact backup.
        """
        from bkctl.operations.metadata.backup_file import open_backup
        from bkctl.operations.metadata.verify import MetadataVerifier

        return await MetadataVerifier(open_backup(Path(backup))).verify(progress)

    @staticmethod
    async def plan_restore(
        metadata_uri: str,
        backup: FilePath,
        *,
        streams_under: str | None = None,
        progress: ProgressCallback | None = None,
        **settings: "Unpack[ClientOptions]",
    ) -> "RestorePlan":
        """Verify a backup, and check that all of it can be restored into an empty cluster.

        Args:
            metadata_uri: The metadata service URI of the target, which need not contain a cluster.
            backup: A file that `backup_metadata` wrote.
            streams_under: A path below which to restore the stream namespaces. With "/copy", the namespace
                "/logs" becomes "/copy/logs".
            progress: Receives warnings.
            **settings: The credential and timeout options of `connect`.

        Returns:
            The plan for `restore`. Nothing has been written.

        Raises:
            NotFoundError: The file does not exist.
            BadInputError: The file cannot be read, or a namespace would be inside the cluster's root.
            CorruptDataError: The file is not a complete, intact backup.
            RefusedError: Bookies are registered at the target.
            ConflictError: The target contains ledgers, cookies or namespaces that are not in the backup.
        """
        from bkctl.client.factory import client_settings
        from bkctl.operations.metadata.restore_plans import plan_restore

        return await plan_restore(
            metadata_uri, Path(backup), streams_under, client_settings(**settings), progress
        )

    @staticmethod
    @changing(succeeded=unless_raised)
    async def restore(
        plan: "RestorePlan", *, progress: ProgressCallback | None = None
    ) -> "FullRestoreResult":
        """Restore a whole backup, after repeating the checks of its plan.

        The instance id is written last, so no bookie can start before the restore is complete. If the restore
        is interrupted, call it again to resume. Open ledgers are restored as IN_RECOVERY, so that their old
        writers cannot continue.

        Args:
            plan: The result of `plan_restore`.
            progress: Receives progress events and warnings.

        Returns:
            The instance id and the number of restored nodes.

        Raises:
            ConflictError: The file was replaced, the target is no longer empty, or more streams would be
                overwritten than the plan states.
            RefusedError: Bookies have registered at the target.
            CorruptDataError: The file is no longer intact.
        """
        from bkctl.operations.metadata.restore_plans import execute_restore

        return await execute_restore(plan, progress)

    async def plan_partial_restore(
        self,
        backup: FilePath,
        *,
        kinds: Iterable[str] = (),
        ledger_ids: Iterable[int] = (),
        streams: Iterable[str] = (),
        progress: ProgressCallback | None = None,
    ) -> "PartialRestorePlan":
        """Check which selected nodes of a backup are missing from the running cluster and can be restored.

        A ledger can be restored only if it was closed at the time of the backup and its entries still exist.

        Args:
            backup: A backup of this cluster.
            kinds: Selects all nodes of these kinds: "ledger", "cookie", "racks", "mark", "setting" or
                "stream".
            ledger_ids: Selects single ledgers.
            streams: Selects streams with their ledgers, by name or by a path such as "/logs/orders".
            progress: Receives progress events and warnings.

        Returns:
            The plan for `partial_restore`. Nothing has been written.

        Raises:
            BadInputError: Nothing is selected, a kind is unknown, or the file cannot be read.
            NotFoundError: The file does not exist, or it lacks a selected stream.
            CorruptDataError: The file is not a complete, intact backup.
            RefusedError: The backup belongs to another cluster.
        """
        from bkctl.operations.metadata.restore_plans import plan_partial_restore, select_nodes

        selection = select_nodes(list(kinds), ledger_id_list(ledger_ids), list(streams))
        return await plan_partial_restore(self._client, Path(backup), selection, progress)

    @undoable(succeeded=lambda result: not result.blocked)
    async def partial_restore(
        self, plan: "PartialRestorePlan", *, progress: ProgressCallback | None = None
    ) -> "RestoreResult":
        """Restore the selected nodes that are missing now. Existing nodes are never overwritten.

        Args:
            plan: The result of `plan_partial_restore`. Each selected node is checked again.
            progress: Receives progress events and warnings.

        Returns:
            The outcome for each node. A node that cannot be restored is in `blocked` and raises no error.

        Raises:
            ConflictError: The file was replaced by another backup.
            CorruptDataError: The file is no longer intact.
            RefusedError: The backup belongs to another cluster.
        """
        from bkctl.operations.metadata.restore_plans import execute_partial_restore
        from bkctl.operations.metadata.steps import RestoreResult

        return RestoreResult(await execute_partial_restore(self._client, plan, progress))

    async def export_ledger_metadata(self, ledger_id: int, file: FilePath) -> "MetadataExportResult":
        """Save the metadata of one ledger in the format of Apache BookKeeper's shell.

        Args:
            ledger_id: The ledger.
            file: The file to create or to replace atomically. Only its owner can read it, because it contains
                the ledger's password.

        Returns:
            The size of the file.

        Raises:
            NotFoundError: The ledger does not exist.
            BadInputError: The file cannot be written.
        """
        from bkctl.operations.metadata.ledger_file import export_metadata

        return await export_metadata(self._store, LedgerId(ledger_id), Path(file))

    async def plan_metadata_import(
        self, ledger_id: int, file: FilePath, *, update: bool = False
    ) -> "MetadataImportPlan":
        """Check whether the metadata of a ledger can be imported from a file.

        Args:
            ledger_id: The ledger.
            file: A file of `export_ledger_metadata` or of Apache BookKeeper's shell.
            update: Whether to replace the metadata of an existing ledger. Only its ensembles can change, and
                only to bookies that have the entries.

        Returns:
            The plan for `import_ledger_metadata`. Nothing has been written.

        Raises:
            NotFoundError: The file does not exist.
            BadInputError: The file cannot be read.
            CorruptDataError: The file does not contain ledger metadata.
            ConflictError: The ledger exists with other metadata, and `update` is not set.
        """
        from bkctl.operations.metadata.ledger_file import plan_import

        return await plan_import(self._client, LedgerId(ledger_id), Path(file), update=update)

    @undoable(succeeded=lambda result: not result.blocked, targets=("ledger_id",))
    async def import_ledger_metadata(self, plan: "MetadataImportPlan") -> "RestoreResult":
        """Write the metadata of a ledger if its entries still exist.

        A missing ledger that was open is restored as IN_RECOVERY, so that its old writer cannot continue.

        Args:
            plan: The result of `plan_metadata_import`. The ledger and its bookies are checked again.

        Returns:
            One step, which is in `blocked` if the metadata was not written because of an obstacle.

        Raises:
            ConflictError: The ledger exists with other metadata, and the plan does not allow an update.
            RefusedError: The plan was made for another cluster.
            NotRecordedError: The undo log cannot be written, so nothing was changed.
        """
        from bkctl.operations.metadata.ledger_file import execute_import
        from bkctl.operations.metadata.steps import RestoreResult

        return RestoreResult((await execute_import(self._client, plan),))

    async def _live_backup(self) -> "BackupSource":
        from bkctl.operations.metadata.backup import read_live_backup

        return await read_live_backup(self._store.tree, self._store.uri, self._store.layout.manager)


def _require_complete(backup: "BackupResult") -> "BackupResult":
    if backup.omissions:
        raise PartialResultError("; ".join(backup.omissions), backup)
    return backup
