"""Browses the ledgers and streams of a running cluster. It opens them only without recovery."""

import asyncio
import re
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence

from bkctl.client.bookkeeper import BookKeeper, client_over
from bkctl.client.factory import client_settings
from bkctl.client.reader import POLL_TIMEOUT_MS, LedgerReader
from bkctl.errors import BadInputError, BookKeeperError, NotFoundError, UnauthorizedAccessError
from bkctl.formats import dlsn
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.entry import Digester
from bkctl.formats.log_record import TXID_MAX
from bkctl.formats.log_segment import Truncation
from bkctl.metadata.store import MetadataStore
from bkctl.monitoring.entries.api import (
    END,
    START,
    EntryLog,
    Item,
    Page,
    PasswordNeededError,
    Record,
    Replica,
    ReplicaState,
    Search,
)
from bkctl.monitoring.entries.decoders import decode_plain, pulsar_decoder, segment_decoder
from bkctl.monitoring.entries.paging import PageBuilder, Part
from bkctl.monitoring.sources.streams import namespace_path
from bkctl.pulsar.entry_rows import EntryDecoder
from bkctl.pulsar.owners import owner_of
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.reads import verified_entry
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.text import count_of
from bkctl.streams.store import StreamStore
from bkctl.types import BookieId, EntryId, LedgerId

_READERS_MAX = 4  # open segments of a stream
_SEGMENTS_EVERY_S = 1.0  # how often a follower looks for the next segment
_ENTRY_LABEL = re.compile("([0-9]{1,19})(?::([0-9]{1,9}))?")


class LiveEntryLogs:
    """Opens ledgers and streams with one client, which connects when it is first needed.

    A password in a ledger's metadata is never used in place of the user's, because a glance at a ledger
    should not reveal protected entries.
    """

    def __init__(
        self, open_store: Callable[[], Awaitable[MetadataStore]], timeout_ms: int, password: bytes = b""
    ) -> None:
        self._open_store = open_store
        self._timeout_ms = timeout_ms
        self._password = password
        self._client: BookKeeper | None = None
        self._connecting = asyncio.Lock()

    async def ledger(self, ledger_id: int, password: bytes | None) -> EntryLog:
        log = _LedgerLog(await self._connected(), self._passwords(password), LedgerId(ledger_id))
        return await log.opened()

    async def stream(self, name: str, password: bytes | None) -> EntryLog:
        client = await self._connected()
        store = StreamStore(client.metadata.tree, namespace_path(), self._timeout_ms)
        return await _StreamLog(client, self._passwords(password), store, name).opened()

    async def close(self) -> None:
        if self._client is not None:
            await self._client.close()

    def _passwords(self, given: bytes | None) -> tuple[bytes, ...]:
        return (b"", self._password if given is None else given)

    async def _connected(self) -> BookKeeper:
        async with self._connecting:
            if self._client is None:
                settings = client_settings(open_timeout_ms=self._timeout_ms, read_timeout_ms=self._timeout_ms)
                self._client = client_over(await self._open_store(), settings)
            return self._client


class _Log(ABC):
    """The part of an `EntryLog` that ledgers and streams share."""

    def __init__(self, client: BookKeeper, passwords: Sequence[bytes]) -> None:
        self._client = client
        self._passwords = passwords
        self._parts: Sequence[Part] = ()
        self._readers: dict[LedgerId, LedgerReader] = {}  # the most recently used one is last

    @abstractmethod
    async def _list_parts(self) -> Sequence[Part]: ...

    async def _open(self) -> None:
        try:
            self._parts = await self._list_parts()
            if self._parts:
                await self._reader(self._parts[-1].ledger_id)
        except BaseException:
            await self.close()
            raise

    async def page(
        self,
        start: Dlsn,
        count: int,
        *,
        backwards: bool = False,
        stop: Dlsn | None = None,
        search: Search | None = None,
    ) -> Page:
        low, high = (stop or START, start) if backwards else (start, stop or END)
        builder = PageBuilder(low, high, count, backwards=backwards, search=search)
        for part in filter(builder.overlaps, self._parts[:: -1 if backwards else 1]):
            try:
                reader = await self._reader(part.ledger_id)
            except BookKeeperError as error:
                builder.add_unreadable(part, error)
            else:
                await builder.read(part, reader)
            if builder.is_full:
                return Page(builder.items, is_last=False)
        return Page(builder.items, is_last=True)

    async def refresh(self) -> None:
        self._parts = await self._list_parts()
        if self._parts:
            await (await self._reader(self._parts[-1].ledger_id)).try_read_last_add_confirmed()

    async def wait_for_items(self) -> None:
        reader = await self._reader(self._parts[-1].ledger_id) if self._parts else None
        if reader is not None and not reader.closed and not reader.deleted:
            await reader.poll(reader.last_add_confirmed + 1, POLL_TIMEOUT_MS)
        else:
            await asyncio.sleep(_SEGMENTS_EVERY_S)
            self._parts = await self._list_parts()

    async def record(self, item: Item) -> Record:
        part, (_, entry_id, slot) = self._part_of(item), item.position
        (entry,) = await (await self._reader(part.ledger_id)).read(entry_id, entry_id)
        records = (record for record in part.decode(entry.payload) if record.slot >= slot)
        return await asyncio.to_thread(next, records, Record(slot, None, {}))

    async def replicas(self, item: Item) -> Sequence[Replica]:
        ledger_id, entry_id = self._part_of(item).ledger_id, EntryId(item.position.entry_id)
        # A reader does not watch a closed ledger, whose replicas may have moved since it was opened.
        metadata = (await self._client.metadata.ledgers.read(ledger_id)).value
        ensemble, digester = metadata.segment_at(entry_id).ensemble, Digester.of(metadata)

        async def replica(bookie_id: BookieId) -> Replica:
            try:
                response = await self._client.pool.channel(bookie_id).read_entry(ledger_id, entry_id)
            except NEGATIVE:
                return Replica(bookie_id, ReplicaState.MISSING)
            except BookKeeperError:
                return Replica(bookie_id, ReplicaState.UNKNOWN)
            is_intact = verified_entry(digester, ledger_id, entry_id, response) is not None
            return Replica(bookie_id, ReplicaState.INTACT if is_intact else ReplicaState.CORRUPT)

        write_set = RoundRobinSchedule.of(metadata).write_set(entry_id)
        return await asyncio.gather(*(replica(ensemble[index]) for index in write_set))

    async def close(self) -> None:
        while self._readers:
            await self._readers.popitem()[1].close()

    def _part_of(self, item: Item) -> Part:
        for part in self._parts:
            if part.first.segment == item.position.segment:
                return part
        raise NotFoundError(f"record {item.label} has been truncated")

    async def _reader(self, ledger_id: LedgerId) -> LedgerReader:
        if ledger_id not in self._readers:
            opened = await self._open_reader(ledger_id)
            if self._readers.setdefault(ledger_id, opened) is not opened:  # another task was faster
                await opened.close()
        reader = self._readers[ledger_id] = self._readers.pop(ledger_id)
        if len(self._readers) > _READERS_MAX:
            await self._readers.pop(next(iter(self._readers))).close()
        return reader

    async def _open_reader(self, ledger_id: LedgerId) -> LedgerReader:
        stored = (await self._client.metadata.ledgers.read(ledger_id)).value.password
        if stored is not None and stored not in self._passwords:
            raise PasswordNeededError(f"ledger {ledger_id} has a password")
        try:
            return await self._client.open_ledger_no_recovery(ledger_id, stored or b"", follows=True)
        except UnauthorizedAccessError as error:
            raise UnauthorizedAccessError(
                f"you have no permission to read ledger {ledger_id}: {error}"
            ) from None


class _LedgerLog(_Log):
    def __init__(self, client: BookKeeper, passwords: Sequence[bytes], ledger_id: LedgerId) -> None:
        super().__init__(client, passwords)
        self._ledger_id = ledger_id

    async def opened(self) -> EntryLog:
        await self._open()
        return self

    @property
    def is_growing(self) -> bool:
        reader = self._readers.get(self._ledger_id)
        return reader is not None and not reader.closed and not reader.deleted

    @property
    def extent(self) -> str:
        reader = self._readers.get(self._ledger_id)
        if reader is None or reader.deleted:
            return "deleted"
        entries = count_of(reader.last_add_confirmed + 1, "entry")
        return entries if reader.closed else f"{entries} confirmed"

    def parse_position(self, text: str) -> Dlsn:
        found = _ENTRY_LABEL.fullmatch(text.strip().replace(",", ""))
        if found is None:
            raise BadInputError(f"'{text}' is not an entry id; write 17, or 17:2 for a message in a batch")
        return Dlsn(0, int(found[1]), int(found[2] or 0))

    async def _list_parts(self) -> Sequence[Part]:
        if self._parts:
            return self._parts
        metadata = (await self._reader(self._ledger_id)).metadata
        if owner_of(metadata.custom_metadata) is None:
            return [Part(self._ledger_id, START, decode_plain)]
        return [Part(self._ledger_id, START, pulsar_decoder(await EntryDecoder.of(self._client, metadata)))]


class _StreamLog(_Log):
    def __init__(self, client: BookKeeper, passwords: Sequence[bytes], store: StreamStore, name: str) -> None:
        super().__init__(client, passwords)
        self._store = store
        self._name = name
        self.is_growing = True

    async def opened(self) -> EntryLog:
        await self._open()
        return self

    @property
    def extent(self) -> str:
        return count_of(len(self._parts), "segment")

    def parse_position(self, text: str) -> Dlsn:
        return max(dlsn.parse(text), dlsn.FIRST)

    async def _list_parts(self) -> Sequence[Part]:
        has_ended = await self._store.max_txid(self._name) == TXID_MAX
        segments = await self._store.segments(self._name)
        self.is_growing = not has_ended or not all(segment.completed for segment in segments)
        return [
            Part(segment.ledger_id, segment.first, segment_decoder(segment))
            for segment in segments
            if segment.truncation is not Truncation.TRUNCATED and not segment.empty
        ]
