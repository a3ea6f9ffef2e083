"""The methods of `BookKeeperAdmin` that migrate or remove a cluster's metadata."""

from typing import TYPE_CHECKING, Unpack

from bkctl.client.arguments import checked
from bkctl.operations.api.base import AdminBase, changing
from bkctl.operations.api.declaration import unless_raised
from bkctl.operations.progress import ProgressCallback

if TYPE_CHECKING:
    from bkctl.client.options import ClientOptions
    from bkctl.operations.metadata.format import ClusterRemovalPlan, ClusterRemovalResult
    from bkctl.operations.metadata.migration import MigrationCheck, MigrationRepair


@checked()
class ClusterOperations(AdminBase):
    """Operations that migrate or remove a cluster's metadata."""

    @staticmethod
    async def check_migration(
        metadata_uri: str,
        target: str = "",
        *,
        progress: ProgressCallback | None = None,
        **settings: "Unpack[ClientOptions]",
    ) -> "MigrationCheck":
        """Check a cluster before, during or after Pulsar's migration of its metadata to Oxia.

        Args:
            metadata_uri: The cluster's URI in ZooKeeper. With its URI in Oxia, only that store is checked.
            target: Before a migration, its target: `oxia://HOST:PORT/NAMESPACE`.
            progress: Receives progress events.
            **settings: The credential and timeout options of `connect`.

        Returns:
            The phase and the findings. Nothing has been written.

        Raises:
            BadInputError: A URI is invalid, or the cluster has migrated to another target.
            NoClusterError: The metadata store contains no cluster at this URI.
        """
        from bkctl.client.factory import client_settings
        from bkctl.operations.metadata.migration import check_migration

        return await check_migration(metadata_uri, target, client_settings(**settings), progress)

    @staticmethod
    @changing(succeeded=unless_raised)
    async def repair_migration(
        metadata_uri: str,
        target: str = "",
        *,
        assume_completed: bool = False,
        dry_run: bool = False,
        progress: ProgressCallback | None = None,
        **settings: "Unpack[ClientOptions]",
    ) -> "MigrationRepair":
        """Protect or repair the ledger id counter that Pulsar's migration loses, and confirm its copy.

        Oxia then generates ids from the next multiple of 2**32. This cannot be undone.

        Args:
            metadata_uri: The cluster's URI in ZooKeeper, or in Oxia if ZooKeeper no longer exists.
            target: Before a migration, its target: `oxia://HOST:PORT/NAMESPACE`.
            assume_completed: With an Oxia URI, confirm the copy although its phase cannot be read.
            dry_run: Only report what would change.
            progress: Receives progress events.
            **settings: The credential and timeout options of `connect`.

        Returns:
            The next ledger id before and after the repair, and whether the copy was confirmed.

        Raises:
            BadInputError: A URI is invalid, or the target is missing.
            RefusedError: A migration is running, the target holds another cluster, or the copy may be that
                of a failed migration.
        """
        from bkctl.client.factory import client_settings
        from bkctl.operations.metadata.migration import repair_migration

        parsed = client_settings(**settings)
        return await repair_migration(
            metadata_uri, target, parsed, progress, assume_completed=assume_completed, dry_run=dry_run
        )

    @staticmethod
    async def plan_cluster_removal(
        metadata_uri: str, *, progress: ProgressCallback | None = None, **settings: "Unpack[ClientOptions]"
    ) -> "ClusterRemovalPlan":
        """Check that the metadata of a cluster can be deleted, and count what it contains.

        Args:
            metadata_uri: The metadata service URI of the cluster, which may be partly removed already.
            progress: Receives progress events.
            **settings: The credential and timeout options of `connect`.

        Returns:
            The plan for `nuke` or `format`. Nothing has been written.

        Raises:
            RefusedError: Bookies are registered.
            NoClusterError: The metadata store contains no cluster at this URI.
        """
        from bkctl.client.factory import client_settings
        from bkctl.operations.metadata.format import plan_removal

        return await plan_removal(metadata_uri, client_settings(**settings), progress)

    @staticmethod
    @changing(succeeded=unless_raised, recorded=False)  # it deletes the history
    async def nuke(
        plan: "ClusterRemovalPlan", *, progress: ProgressCallback | None = None
    ) -> "ClusterRemovalResult":
        """Delete all metadata of a cluster, after saving a backup in the undo log.

        Args:
            plan: The result of `plan_cluster_removal`.
            progress: Receives progress events and warnings.

        Returns:
            What was deleted, and the path of the backup.

        Raises:
            RefusedError: Bookies have registered, the instance id has changed, or the root contains nodes
                that do not belong to BookKeeper.
            NotRecordedError: The undo log's directory cannot be created, so nothing was deleted.
        """
        from bkctl.operations.metadata.format import execute_removal

        return await execute_removal(plan, progress, initialise=False)

    @staticmethod
    @changing(succeeded=unless_raised)
    async def format(
        plan: "ClusterRemovalPlan", *, progress: ProgressCallback | None = None
    ) -> "ClusterRemovalResult":
        """Replace a cluster with a new, empty one, after saving a backup in the undo log.

        Bookies can join the new cluster only after their directories have been formatted too.

        Args:
            plan: The result of `plan_cluster_removal`.
            progress: Receives progress events and warnings.

        Returns:
            What was deleted, the path of the backup, and the new instance id.

        Raises:
            RefusedError: Bookies have registered, or the instance id has changed.
            NotRecordedError: The undo log's directory cannot be created, so nothing was deleted.
        """
        from bkctl.operations.metadata.format import execute_removal

        return await execute_removal(plan, progress, initialise=True)
