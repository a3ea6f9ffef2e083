"""The entry point of the operations library.

Source: upstream BookKeeperAdmin. Unlike upstream, a destructive operation has a planning method and an
executing method, and the executing method checks the preconditions again. Operations that need no running
cluster, or that create or delete one, are static methods.
"""

from types import TracebackType
from typing import TYPE_CHECKING, Self, Unpack

from bkctl.client.arguments import checked
from bkctl.operations.api.backups import BackupOperations
from bkctl.operations.api.bookies import BookieOperations
from bkctl.operations.api.checks import CheckOperations
from bkctl.operations.api.cluster import ClusterOperations
from bkctl.operations.api.directories import DirectoryOperations
from bkctl.operations.api.events import EventOperations
from bkctl.operations.api.ledgers import LedgerOperations
from bkctl.operations.api.maintenance import MaintenanceOperations
from bkctl.operations.api.replicas import ReplicaOperations
from bkctl.operations.api.status import StatusOperations
from bkctl.operations.api.undo import UndoOperations

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.options import ClientOptions
    from bkctl.metadata.store import MetadataStore


@checked()
class BookKeeperAdmin(
    StatusOperations,
    ReplicaOperations,
    CheckOperations,
    BookieOperations,
    MaintenanceOperations,
    DirectoryOperations,
    EventOperations,
    LedgerOperations,
    BackupOperations,
    UndoOperations,
    ClusterOperations,
):
    """Administers one cluster: its bookies, its ledgers and its metadata.

    Create it with `connect`, and use it as an async context manager or call `close`. Operations never print
    or prompt; they report progress and warnings through their `progress` callback. Every operation may raise
    MetadataStoreError. One that checks, copies or writes replicas raises BookiesUnreachableError, before any
    change, if no registered bookie responds to this machine.
    """

    @classmethod
    async def connect(
        cls, metadata_uri: str = "", *, context: str = "", **settings: "Unpack[ClientOptions]"
    ) -> Self:
        """Connect to a cluster.

        Each operation that changes or deletes metadata writes a record to the user's undo log first, as the
        commands do. `undo` and `bkctl undo` can revert it. Changes also appear in `list_events`.

        Args:
            metadata_uri: The metadata service URI of the cluster.
            context: Instead of a URI, the name of one of the user's contexts. Its client file provides the
                defaults of `settings`. If it is read-only, changes to the cluster raise RefusedError.
            **settings: The credential, TLS, placement and timeout options of `BookKeeper.connect`.

        Returns:
            An admin that owns its metadata session and its connections to bookies.

        Raises:
            BadInputError: The URI or a setting is invalid, or a key file cannot be used.
            NotFoundError: The context does not exist.
            WrongClusterError: The cluster is not that of the context, or of the setting `instance_id`.
            NoClusterError: The metadata store contains no cluster at this URI.
            MetadataUnreachableError: The metadata store is unavailable.
        """
        from bkctl.client.bookkeeper import client_over
        from bkctl.client.factory import open_store, select_cluster
        from bkctl.operations.metadata.recording import new_undo_log_tree

        metadata_uri, parsed, read_only, check = select_cluster(metadata_uri, context, **settings)
        store = await open_store(
            metadata_uri, parsed, tree=new_undo_log_tree(metadata_uri, parsed, check=check)
        )
        try:
            admin = cls.from_client(client_over(store, parsed))
        except BaseException:
            await store.close()
            raise
        admin._read_only = read_only
        admin._audited = True
        admin._client._close_if_forgotten()
        return admin

    @classmethod
    def from_client(cls, client: "BookKeeper") -> Self:
        """Create an admin that uses the session, connections and settings of an existing client.

        The client's session bypasses the undo log, so only `delete_ledgers` is recorded. Use `connect` if
        other operations must be reversible, or appear in the history of events.

        Args:
            client: An open client. Closing the admin closes it too.

        Returns:
            The admin. It holds no resources of its own, so it is enough to close the client.
        """
        return cls(client.metadata, client.settings, client)

    @classmethod
    def from_store(cls, store: "MetadataStore") -> Self:
        """Create an admin that uses an existing metadata session and the configuration of this process.

        As with `from_client`, only `delete_ledgers` is written to the undo log, unless the session already
        records its changes.

        Args:
            store: An open metadata store. Closing the admin closes it too.

        Returns:
            The admin. It connects to bookies only when an operation needs them.
        """
        return cls(store)

    async def close(self) -> None:
        """Close the connections to bookies and the metadata session. Repeated calls have no effect."""
        await (self._created_client or self._store).close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()
