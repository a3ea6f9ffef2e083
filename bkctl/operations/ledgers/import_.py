"""Imports the ledgers of an archive into a cluster.

While a ledger is being imported, its custom metadata holds a digest of the archived metadata. The next import
recognizes an interrupted ledger by this marker and writes it again from its first entry. Readers see no
difference, because the entries are the same.
"""

import hashlib
from contextlib import nullcontext
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, BinaryIO, Literal

from bkctl.client.reader import FIRST_ENTRY_ID
from bkctl.client.replication import Replication, RequestedReplication
from bkctl.client.writer import LedgerWriter
from bkctl.errors import (
    BkctlError,
    ConflictError,
    CorruptDataError,
    MetadataVersionError,
    NoSuchLedgerOnMetadataServerError,
)
from bkctl.formats import ledger_metadata
from bkctl.formats.ledger_identity import IMPORTING_KEY
from bkctl.operations.files import FilePath
from bkctl.operations.ledgers.appender import EntryAppender
from bkctl.operations.ledgers.archive import ArchivedLedger, read_archive
from bkctl.operations.ledgers.create import attach_writer, check_placement
from bkctl.operations.metadata.recording import without_undo
from bkctl.operations.progress import ProgressCallback, notify, report_step, warn
from bkctl.runtime.text import count_of
from bkctl.runtime.threads import in_thread
from bkctl.types import DigestType, LedgerId, LedgerMetadata, MetadataState, Segment, Versioned

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper


ImportState = Literal["imported", "there already", "failed", "can be imported"]
QuorumSizes = tuple[int | None, int | None, int | None]  # E, Qw and Qa; None keeps the archived value


@dataclass(frozen=True, slots=True)
class ImportedLedger:
    """Reports the import of one ledger.

    Attributes:
        ledger_id: Its id in this cluster, or None if it has none.
        source_ledger_id: Its id in the archive.
        state: "imported", "there already" or "failed"; or "can be imported" after `check_ledger_archive`.
        entries: The number of its entries in the archive.
        payload_bytes: The total size of their payloads.
        error: Why the import failed, or None.
    """

    ledger_id: LedgerId | None
    source_ledger_id: LedgerId
    state: ImportState
    entries: int
    payload_bytes: int
    error: BkctlError | None


@dataclass(frozen=True, slots=True)
class LedgerImportResult:
    """Reports an import, or the check of an archive.

    Attributes:
        ledgers: The outcome for each ledger, in the order of the archive.
    """

    ledgers: tuple[ImportedLedger, ...]

    @property
    def errors(self) -> tuple[BkctlError, ...]:
        """The errors of the ledgers that were not imported."""
        return tuple(each.error for each in self.ledgers if each.error is not None)


def check_archive(source: FilePath | BinaryIO) -> LedgerImportResult:
    """Read and verify a whole archive. Raises CorruptDataError or BadInputError."""
    complete = (found for found, _ in read_archive(source) if found.complete)
    return LedgerImportResult(tuple(_outcome(found, None, "can be imported") for found in complete))


def _outcome(
    found: ArchivedLedger, ledger_id: LedgerId | None, state: ImportState, error: BkctlError | None = None
) -> ImportedLedger:
    metadata = found.metadata
    return ImportedLedger(
        ledger_id, found.ledger_id, state, metadata.last_entry_id + 1, metadata.length, error
    )


async def import_ledgers(
    client: "BookKeeper",
    source: FilePath | BinaryIO,
    sizes: QuorumSizes,
    progress: ProgressCallback | None,
    *,
    new_ids: bool,
) -> LedgerImportResult:
    """Import each ledger of the archive, and continue after a ledger that fails."""
    outcomes: list[ImportedLedger] = []
    target: _LedgerImport | None = None
    with without_undo(client.metadata), report_step(progress, "ledgers", None) as update:
        archive = read_archive(source)
        # A pipe may block, and the event loop must keep handling the bookies' responses.
        while (step := await in_thread(next, archive, None)) is not None:
            found, payloads = step
            if not payloads:
                target = _LedgerImport(client, found, sizes, progress, new_ids=new_ids)
            assert target is not None, "an archive begins a ledger with its metadata"
            await target.take(payloads, is_last=found.complete)
            update(len(outcomes), f"ledger {found.ledger_id}: {count_of(found.next_entry_id, 'entry')}")
            if found.complete:
                outcomes.append(target.outcome())
    return LedgerImportResult(tuple(outcomes))


async def check_import(
    client: "BookKeeper",
    source: FilePath | BinaryIO,
    sizes: QuorumSizes,
    progress: ProgressCallback | None,
    *,
    new_ids: bool,
) -> LedgerImportResult:
    """Verify the archive, and report which of its ledgers could not be imported now."""
    outcomes = []
    complete = (found for found, _ in read_archive(source) if found.complete)
    while (found := await in_thread(next, complete, None)) is not None:
        try:
            await _LedgerImport(client, found, sizes, progress, new_ids=new_ids).check()
        except BkctlError as error:
            outcomes.append(_outcome(found, None, "failed", error))
        else:
            outcomes.append(_outcome(found, None, "can be imported"))
    return LedgerImportResult(tuple(outcomes))


class _LedgerImport:
    """Imports one ledger. After an `error`, its remaining entries are skipped."""

    def __init__(
        self,
        client: "BookKeeper",
        source: ArchivedLedger,
        sizes: QuorumSizes,
        progress: ProgressCallback | None,
        *,
        new_ids: bool,
    ) -> None:
        self._client = client
        self._source = source
        self._sizes = sizes
        self._progress = progress
        self._new_ids = new_ids
        self._mark = hashlib.sha256(ledger_metadata.encode(source.metadata)).hexdigest().encode()
        self._appender: EntryAppender | None = None
        self._writer: LedgerWriter | None = None
        self._ledger_id: LedgerId | None = None
        self._state: ImportState | None = None  # set once the ledger is complete
        self.error: BkctlError | None = None

    def outcome(self) -> ImportedLedger:
        return _outcome(self._source, self._ledger_id, self._state or "failed", self.error)

    async def check(self) -> None:
        """Raise the error with which the import would begin."""
        ledger_id, ledgers = self._source.ledger_id, self._client.metadata.ledgers
        if not self._new_ids and await ledgers.exists(ledger_id):
            self._check_existing(ledger_id, (await ledgers.read(ledger_id)).value)
        else:
            await check_placement(
                self._client, self._replication(), self._source.metadata.custom_metadata, self._progress
            )

    def _replication(self) -> RequestedReplication:
        metadata = self._source.metadata
        archived = Replication(metadata.ensemble_size, metadata.write_quorum_size, metadata.ack_quorum_size)
        return RequestedReplication(*self._sizes, archived)

    async def take(self, payloads: list[bytes], *, is_last: bool) -> None:
        if self.error or self._state:
            return
        try:
            if not payloads:
                await self._begin()
            elif self._appender is not None:
                await self._appender.append(payloads)
            if is_last and not self._state:
                await self._finish()
        except BkctlError as error:
            self.error = error

    async def _begin(self) -> None:
        ledger_id = None if self._new_ids else self._source.ledger_id
        try:
            found = None if ledger_id is None else await self._client.metadata.ledgers.read(ledger_id)
        except NoSuchLedgerOnMetadataServerError:
            found = None
        self._ledger_id = ledger_id
        if found is None:
            with nullcontext() if ledger_id is None else self._client.metadata.ledgers.recreating(ledger_id):
                self._writer = await self._create(ledger_id)
            self._ledger_id = self._writer.ledger_id
        else:
            assert ledger_id is not None, "a new id has no ledger"
            self._writer = await self._resume(ledger_id, found)
        if self._writer is not None:
            self._appender = EntryAppender(self._writer, None)

    async def _create(self, ledger_id: LedgerId | None) -> LedgerWriter:
        metadata = self._source.metadata
        requested = self._replication()
        chosen = await requested.choose(self._client.metadata.registration)
        sizes, name = chosen.sizes, f"ledger {self._source.ledger_id}"
        if chosen.shortfall:
            warn(self._progress, f"{name}: {chosen.shortfall}")
        elif requested.ensemble is None and sizes.ensemble_size < metadata.ensemble_size:
            notify(
                self._progress,
                f"the cluster has fewer than {metadata.ensemble_size} bookies, so the ensemble size of"
                f" {name} is {sizes.ensemble_size}",
            )
        return await self._client.create_ledger(
            ensemble_size=sizes.ensemble_size,
            write_quorum_size=sizes.write_quorum_size,
            ack_quorum_size=sizes.ack_quorum_size,
            digest_type=metadata.digest_type or DigestType.CRC32C,
            password=metadata.password or b"",
            custom_metadata={**metadata.custom_metadata, IMPORTING_KEY: self._mark},
            ledger_id=ledger_id,
        )

    def _check_existing(self, ledger_id: LedgerId, there: LedgerMetadata) -> bool:
        """Return whether an existing ledger has all archived entries.

        Raises ConflictError if it is another ledger, or if it was closed before the import finished.
        """
        wanted = self._source.metadata
        ours = there.custom_metadata.get(IMPORTING_KEY) == self._mark
        if there.closed and (there.last_entry_id, there.length) == (wanted.last_entry_id, wanted.length):
            if not ours and (there.password, there.ctime_ms) != (wanted.password, wanted.ctime_ms):
                raise ConflictError(f"another ledger has the id {ledger_id}; use --new-ids")
            return True
        if not ours:
            raise ConflictError(f"another ledger has the id {ledger_id}; use --new-ids")
        if there.state is not MetadataState.OPEN:
            raise ConflictError(
                f"ledger {ledger_id} was closed before its import finished; delete it, and import it again"
            )
        return False

    async def _resume(self, ledger_id: LedgerId, found: Versioned[LedgerMetadata]) -> LedgerWriter | None:
        """Return a writer for an existing ledger, or None if it is complete. Raises ConflictError."""
        there = found.value
        if self._check_existing(ledger_id, there):
            is_marked = there.custom_metadata.get(IMPORTING_KEY) == self._mark
            if is_marked:
                await self._unmark(ledger_id)
            self._state = "imported" if is_marked else "there already"
            return None
        begun = replace(there, segments=(Segment(FIRST_ENTRY_ID, there.last_segment.ensemble),))
        ledgers = self._client.metadata.ledgers
        return attach_writer(self._client, ledger_id, await ledgers.write(ledger_id, begun, found.version))

    async def _finish(self) -> None:
        assert self._appender is not None
        assert self._writer is not None
        await self._appender.finish()
        await self._writer.close()
        if self._writer.length != self._source.metadata.length:
            raise CorruptDataError(
                f"ledger {self._writer.ledger_id} has {self._writer.length} bytes, but the archived one had"
                f" {self._source.metadata.length}"
            )
        await self._unmark(self._writer.ledger_id)
        self._state = "imported"

    async def _unmark(self, ledger_id: LedgerId) -> None:
        """Remove the import marker, and restore the archived creation time."""
        ledgers = self._client.metadata.ledgers
        while True:
            found = await ledgers.read(ledger_id)
            custom = {
                key: value for key, value in found.value.custom_metadata.items() if key != IMPORTING_KEY
            }
            whole = replace(found.value, custom_metadata=custom, ctime_ms=self._source.metadata.ctime_ms)
            try:
                await ledgers.write(ledger_id, whole, found.version)
            except MetadataVersionError:  # re-replication changed an ensemble in the meantime
                continue
            return
