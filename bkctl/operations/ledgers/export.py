"""Exports ledgers with all their entries to an archive, and resumes an export that was interrupted.

The archive is written in order. Meanwhile, the following ledgers are opened, and the small ones are read.
"""

from bisect import bisect_left
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from itertools import accumulate
from typing import TYPE_CHECKING, BinaryIO

from bkctl.client.read.preload import preload_ledgers, size_in_memory
from bkctl.client.reader import FIRST_ENTRY_ID, LedgerReader
from bkctl.errors import BadInputError, BkctlError, CorruptDataError
from bkctl.formats.loss_record import LossRecord
from bkctl.operations.files import FilePath
from bkctl.operations.ledgers.archive import SNAPSHOT_KEY, ArchivedLedger, ArchiveWriter
from bkctl.operations.ledgers.create import UNCLAIMED
from bkctl.operations.ledgers.reading import open_reader
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.runtime.text import count_of
from bkctl.runtime.threads import in_thread
from bkctl.types import EntryId, LedgerId, LedgerMetadata, MetadataState

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper

_BATCH_BYTES, _BATCH_ENTRIES = 4 << 20, 10_000
_SMALL_BYTES = 4 << 20  # a larger ledger is read only in its turn
AHEAD_BYTES_MAX = 32 << 20  # of the ledgers that are read before their turn


@dataclass(frozen=True, slots=True)
class ExportedLedger:
    """Reports the export of one ledger.

    Attributes:
        ledger_id: The ledger.
        entries: The number of its entries in the archive.
        payload_bytes: The total size of their payloads.
        error: Why the ledger is not in the archive, or None if it is.
        snapshot: Whether the ledger was still open, so that it may receive entries that the archive lacks.
    """

    ledger_id: LedgerId
    entries: int
    payload_bytes: int
    error: BkctlError | None
    snapshot: bool = False


@dataclass(frozen=True, slots=True)
class LedgerExportResult:
    """Reports an export.

    Attributes:
        ledgers: The outcome for each ledger. After a resumed export, those of the earlier attempt come first.
    """

    ledgers: tuple[ExportedLedger, ...]

    @property
    def errors(self) -> tuple[BkctlError, ...]:
        """The errors of the ledgers that were not exported."""
        return tuple(each.error for each in self.ledgers if each.error is not None)


async def export_ledgers(
    client: "BookKeeper",
    ledger_ids: Sequence[LedgerId],
    destination: FilePath | BinaryIO,
    progress: ProgressCallback | None,
) -> LedgerExportResult:
    """Write the archive. After an error, the partial file stays so that the next export can resume it."""
    writer = ArchiveWriter(destination)
    try:
        order = _resumed_first(ledger_ids, writer.existing)
        sources = (_Source(client, ledger_id, writer.existing.get(ledger_id)) for ledger_id in order)
        async with aclosing(preload_ledgers(sources, AHEAD_BYTES_MAX)) as prepared:
            ledgers = [await _export_ledger(source, writer, progress) async for source in prepared]
        writer.finish()
    except BaseException:
        writer.leave()
        raise
    return LedgerExportResult(tuple(ledgers))


async def _export_ledger(
    source: "_Source", writer: ArchiveWriter, progress: ProgressCallback | None
) -> ExportedLedger:
    ledger_id, existing = source.ledger_id, source.existing
    entries, size, is_snapshot = 0, 0, False
    try:
        async with aclosing(source.batches(progress)) as batches:
            async for found, payloads in batches:
                if payloads:
                    # A pipe may block, and the event loop must keep handling the bookies' responses.
                    await in_thread(writer.add, ledger_id, found.next_entry_id, payloads)
                elif existing is None:
                    writer.begin(ledger_id, found.metadata)
                entries, size = found.metadata.last_entry_id + 1, found.metadata.length
                is_snapshot = found.is_snapshot
    except BkctlError as error:
        if entries or existing is not None:
            raise  # an archive cannot continue after an incomplete ledger
        return ExportedLedger(ledger_id, entries, size, error)
    return ExportedLedger(ledger_id, entries, size, None, is_snapshot)


def _resumed_first(
    ledger_ids: Sequence[LedgerId], existing: dict[LedgerId, ArchivedLedger]
) -> list[LedgerId]:
    """Put the ledgers of the partial archive first. Raises BadInputError if it contains other ledgers."""
    if others := [ledger_id for ledger_id in existing if ledger_id not in ledger_ids]:
        raise BadInputError(
            f"the partial file has other ledgers ({others[0]}…); specify the same ones, or delete it"
        )
    return sorted(ledger_ids, key=lambda ledger_id: ledger_id not in existing)


class _Source:
    """Reads the entries of one ledger that follow the `existing` ones. Only `batches` reports anything.

    `preload_bytes` is the memory that `preload` needs, or 0 if it reads nothing.
    """

    def __init__(self, client: "BookKeeper", ledger_id: LedgerId, existing: ArchivedLedger | None) -> None:
        self.ledger_id = ledger_id
        self.existing = existing
        self.preload_bytes = 0
        self._client = client
        self._notes: list[str] = []
        self._error: BkctlError | None = None
        self._preloaded: list[list[bytes]] | None = None

    async def open(self) -> "_Source":
        """Determine what the archive gets of the ledger."""
        self._notes.clear()
        try:
            # A closed reader still reads, but holds no watch.
            async with await open_reader(self._client, self.ledger_id, None) as self._reader:
                metadata = await self._archived_metadata(self._reader)
        except BkctlError as error:
            self._error = error
            return self
        self._start = self.existing or ArchivedLedger(self.ledger_id, metadata, FIRST_ENTRY_ID)
        size_bytes = size_in_memory(metadata)
        if self._start.complete:
            self._preloaded = []
        elif size_bytes <= _SMALL_BYTES:
            self.preload_bytes = size_bytes
        return self

    async def _archived_metadata(self, reader: LedgerReader) -> LedgerMetadata:
        ledger_id = self.ledger_id
        end = await reader.read_end()
        self._stored = metadata = reader.metadata
        if (existing := self.existing) is not None:
            has_end = existing.has_end_of(metadata) if metadata.closed else existing.is_snapshot
            if not (has_end and existing.is_copy_of(metadata)):
                raise BadInputError(
                    f"ledger {ledger_id} has changed since the partial file was written; delete that file"
                )
            metadata = existing.metadata
        elif not metadata.closed:
            length = (await reader.read(end, end))[0].length if end >= FIRST_ENTRY_ID else 0
            custom = {key: value for key, value in metadata.custom_metadata.items() if key != UNCLAIMED}
            metadata = replace(
                metadata,
                state=MetadataState.CLOSED,
                last_entry_id=end,
                length=length,
                custom_metadata=custom | {SNAPSHOT_KEY: b""},
            )
        record = LossRecord.of(metadata)
        # An archive cannot hold a gap, so fail before any part of the ledger is written.
        for entry_id in record.entries:
            await reader.read(entry_id, entry_id)
        if why := record.explain_end(metadata.last_entry_id):
            self._notes.append(f"ledger {ledger_id}: {why}")
        return metadata

    async def preload(self) -> "_Source":
        """Read a small ledger into memory. If that fails, `batches` reads it as far as possible."""
        if self.preload_bytes:
            with suppress(BkctlError):
                self._preloaded = [batch async for batch in self._payloads()]
        return self

    async def _payloads(self) -> AsyncGenerator[list[bytes]]:
        if self._preloaded is not None:
            while self._preloaded:
                yield self._preloaded.pop(0)
            return
        first, last = self._start.next_entry_id, self._start.metadata.last_entry_id
        async with aclosing(self._reader.payloads(first, last)) as batches:
            async for batch in batches:
                yield batch

    async def batches(
        self, progress: ProgressCallback | None
    ) -> AsyncGenerator[tuple[ArchivedLedger, list[bytes]]]:
        """Yield the ledger with no payloads, and then with those of each member of the archive."""
        ledger_id = self.ledger_id
        # The ledger may have been deleted since `open`, and can be left out only before it is begun.
        is_unread = self._error is None and self._preloaded is None
        if is_unread and (await self._client.metadata.ledgers.read(ledger_id)).value != self._stored:
            await self.open()
        for note in self._notes:
            notify(progress, note)
        if self._error is not None:
            raise self._error
        found = self._start
        yield found, []
        last = found.metadata.last_entry_id
        with report_step(progress, f"ledger {ledger_id}", last + 1) as update:
            async with aclosing(_regrouped(self._payloads())) as members:
                async for payloads in members:
                    yield found, payloads
                    found = found._replace(next_entry_id=EntryId(found.next_entry_id + len(payloads)))
                    update(found.next_entry_id, count_of(found.next_entry_id, "entry"))
        if not found.complete:
            raise CorruptDataError(f"ledger {ledger_id} ends before entry {last}")


async def _regrouped(batches: AsyncGenerator[list[bytes]]) -> AsyncGenerator[list[bytes]]:
    """Yield the payloads for each member of the archive. The entry that reaches a limit ends a member."""
    payloads: list[bytes] = []
    size = 0
    async with aclosing(batches):
        async for batch in batches:
            payloads += batch
            size += sum(map(len, batch))
            while size >= _BATCH_BYTES or len(payloads) >= _BATCH_ENTRIES:
                count = _BATCH_ENTRIES
                if size >= _BATCH_BYTES:
                    count = min(count, bisect_left([*accumulate(map(len, payloads))], _BATCH_BYTES) + 1)
                yield payloads[:count]
                del payloads[:count]
                size = sum(map(len, payloads))
    if payloads:
        yield payloads
