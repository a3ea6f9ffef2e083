"""The methods of `BookKeeperAdmin` that list, delete, export and import ledgers."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from bkctl.client.arguments import (
    COUNT_OR_DEFAULT,
    NON_NEGATIVE_INT,
    TEXT,
    checked,
    list_of,
    one_of,
)
from bkctl.client.replication import ARGUMENT_NAMES, RequestedReplication
from bkctl.errors import BkctlError, PartialResultError
from bkctl.formats.service_info import IDENTITY_PROPERTY
from bkctl.metadata.deletion_pause import set_deletions_paused
from bkctl.operations.api.base import AdminBase, changing, ledger_id_list, undoable
from bkctl.operations.api.declaration import unless_raised
from bkctl.operations.bookies.common import warn_if_unknown
from bkctl.operations.files import FilePath
from bkctl.operations.progress import ProgressCallback
from bkctl.runtime.text import count_of
from bkctl.types import BookieId, MetadataState

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore
    from bkctl.operations.ledgers.delete import LedgerDeletionPlan, LedgerDeletionResult
    from bkctl.operations.ledgers.export import LedgerExportResult
    from bkctl.operations.ledgers.import_ import LedgerImportResult
    from bkctl.operations.ledgers.scan import LedgerCount, LedgerListing


@checked(
    targets=one_of(TEXT.then(lambda path: [path] if path else []), list_of(one_of(NON_NEGATIVE_INT, TEXT))),
    ensemble_size=COUNT_OR_DEFAULT,
    write_quorum_size=COUNT_OR_DEFAULT,
    ack_quorum_size=COUNT_OR_DEFAULT,
)
class LedgerOperations(AdminBase):
    """Operations that list, delete, export and import ledgers."""

    async def list_ledgers(
        self,
        *,
        state: MetadataState | str | None = None,
        bookie: str | None = None,
        custom_metadata: Mapping[str, bytes] | None = None,
        older_than_ms: float | None = None,
        progress: ProgressCallback | None = None,
    ) -> "LedgerListing":
        """List ledgers with their metadata.

        The result holds all selected ledgers in memory. Use `count_ledgers` if only their number is needed.

        Args:
            state: Selects the ledgers in this state: "open", "in_recovery", "importing" or "closed".
            bookie: Selects the ledgers that have entries on this bookie.
            custom_metadata: Selects the ledgers that have exactly these values for these keys.
            older_than_ms: Selects the ledgers that were created longer ago, by the clocks of both this
                machine and the metadata store.
            progress: Receives progress events and warnings.

        Returns:
            The selected ledgers. Every ledger that existed during the whole scan has been considered.

        Raises:
            BadInputError: A criterion is invalid.
            PartialResultError: Corrupt ledgers or stray nodes were left out.
        """
        from bkctl.operations.ledgers.scan import LedgerFilter, LedgerListing, SkipReport, select_ledgers

        skipped = SkipReport(progress)
        wanted = await LedgerFilter.of(state, bookie, custom_metadata).older_than(older_than_ms, self._store)
        await warn_if_unknown(self._store, bookie, progress)
        groups = select_ledgers(self._store.ledgers, wanted, skipped, progress)
        ledgers = {ledger_id: metadata async for group in groups for ledger_id, metadata in group}
        return skipped.require_complete(LedgerListing(ledgers, skipped.count))

    async def count_ledgers(
        self,
        *,
        state: MetadataState | str | None = None,
        bookie: str | None = None,
        custom_metadata: Mapping[str, bytes] | None = None,
        older_than_ms: float | None = None,
        progress: ProgressCallback | None = None,
    ) -> "LedgerCount":
        """Count ledgers. Without a filter this reads no metadata, so it also counts corrupt ledgers.

        Args:
            state: Selects the ledgers in this state: "open", "in_recovery", "importing" or "closed".
            bookie: Selects the ledgers that have entries on this bookie.
            custom_metadata: Selects the ledgers that have exactly these values for these keys.
            older_than_ms: Selects the ledgers that were created longer ago, by the clocks of both this
                machine and the metadata store.
            progress: Receives progress events and warnings.

        Returns:
            The number of selected ledgers.

        Raises:
            BadInputError: A criterion is invalid.
            PartialResultError: Stray nodes, or with a filter corrupt ledgers, were left out.
        """
        from bkctl.operations.ledgers.scan import LedgerFilter, count_ledgers

        wanted = await LedgerFilter.of(state, bookie, custom_metadata).older_than(older_than_ms, self._store)
        await warn_if_unknown(self._store, bookie, progress)
        return await count_ledgers(self._store.ledgers, wanted, progress)

    async def plan_ledger_deletion(
        self,
        targets: Iterable[int | str],
        *,
        accept_loss: bool = False,
        progress: ProgressCallback | None = None,
    ) -> "LedgerDeletionPlan":
        """Determine what the deletion of ledgers would destroy, and which streams and topics use them.

        Args:
            targets: Ledger ids. A string is the path of a stray node, which lies in the ledger hierarchy but
                is not a ledger.
            accept_loss: Include ledgers that a stream, or a Pulsar topic in this store, still uses.
            progress: Receives a warning if a ledger's metadata is corrupt.

        Returns:
            The plan for `delete_ledgers`. Nothing has been written.

        Raises:
            IncorrectParameterError: A target is neither a valid ledger id nor a path.
            RefusedError: A ledger is still in use, and `accept_loss` is not set.
        """
        from bkctl.operations.ledgers.delete import plan_deletion

        return await plan_deletion(self._store, targets, progress, accept_loss=accept_loss)

    @changing(succeeded=lambda result: not result.errors, targets=("targets",))
    async def delete_ledgers(
        self,
        plan: "LedgerDeletionPlan",
        *,
        undo_file: FilePath | None = None,
        progress: ProgressCallback | None = None,
    ) -> "LedgerDeletionResult":
        """Delete ledgers, after writing their metadata to the undo log.

        `undo` can restore the ledgers for ten minutes of each bookie's running time. `bkctl gc run`, a
        shorter `gcWaitTime` or a disk that needs the space ends that earlier, and `pause_deletions` extends
        it. Apache bookies promise no time.

        Args:
            plan: The result of `plan_ledger_deletion`. A ledger that was created after the plan is not
                deleted.
            undo_file: A new file that also receives the undo record, for use on another machine or by another
                user.
            progress: Receives progress events and warnings.

        Returns:
            The deleted ledgers and the name of the undo record. A ledger that is missing, or that cannot be
            recorded or deleted, is in `errors` and raises no error.

        Raises:
            RefusedError: The plan was made for another cluster.
            ConflictError: The undo file exists.
            BadInputError: The directory of the undo file does not exist.
        """
        from bkctl.operations.ledgers.delete import execute_deletion

        return await execute_deletion(
            self._store, plan, None if undo_file is None else Path(undo_file), progress
        )

    @undoable(succeeded=unless_raised)
    async def pause_deletions(self) -> bool:
        """Keep all bookies from deleting ledgers and moved replicas, so that `undo` remains possible.

        The pause is stored in the metadata store, so it survives restarts and needs no running bookie. It
        lasts until `resume_deletions`, even if disks fill up. Bookies of bkctl 0.6.0 or earlier ignore it.

        Returns:
            False if deletions were already paused.

        Raises:
            PartialResultError: The pause is stored, but Apache bookies are registered, which ignore it.
        """
        changed = await set_deletions_paused(self._store.tree, self._store.root, True)
        if ignoring := ", ".join(await _bookies_ignoring_pause(self._store)):
            raise PartialResultError(
                f"Apache bookies ignore the pause, so stop them to keep the ledgers: {ignoring}", changed
            )
        return changed

    @undoable(succeeded=unless_raised)
    async def resume_deletions(self) -> bool:
        """End the pause of `pause_deletions`. Ledgers whose grace period is over are deleted within seconds.

        Returns:
            False if deletions were not paused.
        """
        return await set_deletions_paused(self._store.tree, self._store.root, False)

    async def export_ledgers(
        self,
        ledger_ids: Iterable[int],
        destination: FilePath | BinaryIO,
        *,
        progress: ProgressCallback | None = None,
    ) -> "LedgerExportResult":
        """Copy ledgers with all their entries into a tar archive, and verify the digest of each entry.

        An open ledger is exported as a snapshot, with every entry that was acknowledged before. It is left
        out with `UnconfirmedEndError` if its writer does not confirm them. An interrupted export to a file
        leaves `FILE.part`, which the same call resumes. The archive contains ledger passwords, so only its
        owner can read the file.

        Args:
            ledger_ids: The ledgers.
            destination: A new file, or a binary stream, which stays open.
            progress: Receives progress events and warnings.

        Returns:
            The outcome for each ledger.

        Raises:
            PartialResultError: The archive is valid, but lacks the ledgers that have an error in the result.
            ConflictError: The file exists.
            BadInputError: The file cannot be written, or `FILE.part` belongs to another export or is
                outdated.
            BookKeeperError: A ledger failed after a part of it was written. Call the method again to resume.
        """
        from bkctl.operations.ledgers.export import export_ledgers

        result = await export_ledgers(self._client, ledger_id_list(ledger_ids), destination, progress)
        if errors := result.errors:
            message = f"the archive lacks {count_of(len(errors), 'ledger')}; first: {errors[0]}"
            raise PartialResultError(message, result) from errors[0]
        return result

    @staticmethod
    async def check_ledger_archive(source: FilePath | BinaryIO) -> "LedgerImportResult":
        """Verify the structure and the checksums of an archive, without a cluster.

        Args:
            source: A file or a binary stream that `export_ledgers` wrote.

        Returns:
            The ledgers in the archive.

        Raises:
            BadInputError: The file cannot be read.
            CorruptDataError: The archive is incomplete or corrupt.
        """
        from bkctl.operations.ledgers.import_ import check_archive
        from bkctl.runtime.threads import in_thread

        return await in_thread(check_archive, source)

    @changing(succeeded=lambda result: not result.errors)
    async def import_ledgers(
        self,
        source: FilePath | BinaryIO,
        *,
        new_ids: bool = False,
        ensemble_size: int | None = None,
        write_quorum_size: int | None = None,
        ack_quorum_size: int | None = None,
        progress: ProgressCallback | None = None,
    ) -> "LedgerImportResult":
        """Create the ledgers of an archive, with their entries, passwords and custom metadata.

        If a ledger exists, its replicas are compared with the archive, and its bookies receive the entries
        that they lack. It fails if an entry differs, or a size that is given. The same call resumes an import
        that has failed or was interrupted, also with `new_ids`. It waits while another import of the archive
        is running.

        Args:
            source: A file or a binary stream that `export_ledgers` wrote.
            new_ids: Whether the cluster assigns new ids. By default, ledgers keep their ids.
            ensemble_size: The ensemble size. By default it is the archived one, or the number of writable
                bookies if that is smaller.
            write_quorum_size: The write quorum. By default it is the archived one, but at least two, and
                limited by the ensemble.
            ack_quorum_size: The ack quorum. By default it is the archived one, limited by the write quorum.
            progress: Receives progress events and warnings.

        Returns:
            The outcome for each ledger. A ledger that fails, for example because another one has its id,
            raises no error.

        Raises:
            BadInputError: The file cannot be read.
            CorruptDataError: The archive is incomplete or corrupt. The ledgers before that point are
                imported.
        """
        from bkctl.operations.ledgers.import_ import import_ledgers

        sizes = ensemble_size, write_quorum_size, ack_quorum_size
        RequestedReplication(*sizes, names=ARGUMENT_NAMES)  # checks that they agree
        await self._require_bookies()
        return await import_ledgers(self._client, source, sizes, progress, new_ids=new_ids)


async def _bookies_ignoring_pause(store: "MetadataStore") -> list[BookieId]:
    """Return the registered bookies that are not known to be bkctl's, which alone pause their deletions."""
    infos = await store.registration.service_infos(sorted((await store.registration.sets()).registered))
    return [
        bookie_id
        for bookie_id, info in infos.items()
        if isinstance(info, BkctlError) or IDENTITY_PROPERTY not in info.properties
    ]
