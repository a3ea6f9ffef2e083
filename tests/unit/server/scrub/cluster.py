"""Two in-process bookies that store the same ledgers, with ways to corrupt their files."""

import errno
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from bkctl.formats import request_v2 as v2
from bkctl.formats.entry import Digester
from bkctl.formats.entry_log import file_name, unpack_location
from bkctl.formats.index import entry_key
from bkctl.formats.scrub import ScrubStatus
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.metadata.store import MetadataStore
from bkctl.server.scrub.service import Scrubber
from bkctl.server.start_stop import BookieServer
from bkctl.storage.fs import OsFs
from bkctl.types import BookieId, DigestType, EntryId, LedgerId, LedgerMetadata, Segment
from tests.support.embedded_bookie import OWN_DISK, Wire, metadata_store, peers_of, read, running_bookie
from tests.support.packing import pack_entries
from tests.support.polling import eventually_async

PASSWORD = b"secret"
NAMES = ("bookie-1", "bookie-2")


class BadSectorFs(OsFs):
    """Fails every read that touches one of the `bad` (inode, position) pairs."""

    def __init__(self) -> None:
        self.bad: set[tuple[int, int]] = set()

    def _check(self, fd: int, offset: int, size_bytes: int) -> None:
        if any(inode == os.fstat(fd).st_ino and 0 <= at - offset < size_bytes for inode, at in self.bad):
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def read(self, fd: int, size_bytes: int, offset: int) -> bytes:
        self._check(fd, offset, size_bytes)
        return super().read(fd, size_bytes, offset)

    def read_uncached(self, fd: int, buffer: memoryview, offset: int) -> int:
        self._check(fd, offset, len(buffer))
        return super().read_uncached(fd, buffer, offset)


class Node:
    """One bookie, which can be restarted. `{home}` in a setting stands for its own directory."""

    server: BookieServer

    def __init__(self, directory: Path, name: str, metadata: MemoryStore, settings: dict[str, str]) -> None:
        self.fs = BadSectorFs()
        self._directory, self._metadata = directory / name, metadata
        settings = {key: value.replace("{home}", str(self._directory)) for key, value in settings.items()}
        self._settings = {"bookieId": name, "logSizeLimit": "65536", **OWN_DISK, **settings}
        self._exits = AsyncExitStack()

    async def start(self) -> None:
        self.server = await self._exits.enter_async_context(
            running_bookie(
                self._directory, metadata=self._metadata, fs=self.fs, peers=peers_of, **self._settings
            )
        )

    async def stop(self) -> None:
        await self._exits.aclose()

    async def restart(self, **changed_settings: str) -> None:
        await self.stop()
        self._settings |= changed_settings
        await self.start()

    @property
    def scrubber(self) -> Scrubber:
        assert self.server.scrubber is not None
        return self.server.scrubber

    async def scrub(self) -> ScrubStatus:
        await self.scrubber.start()
        await eventually_async(lambda: self.scrubber.status().state == "idle", "the end of the pass")
        return self.scrubber.status()

    def place_of(self, ledger_id: int, entry_id: int) -> tuple[Path, int]:
        directory = self.server.storage.directory_for(ledger_id)
        (location,) = directory.loader.locations([entry_key(ledger_id, entry_id)])
        assert location is not None
        log_id, position = unpack_location(location)
        return directory.directory / file_name(log_id), position

    def flip(self, ledger_id: int, entry_id: int, offset: int = 60, mask: int = 1) -> Path:
        """Flip bits at `offset` in an entry, where -4 to -1 is its size field. Return its log."""
        path, position = self.place_of(ledger_id, entry_id)
        flip(path, position + offset, mask)
        return path

    async def read(self, ledger_id: int, entry_id: int) -> v2.ReadResponse:
        response: v2.ReadResponse = await (await Wire.to(self.server)).ask(read(ledger_id, entry_id))
        return response

    async def entries(self, ledger_id: int, count: int) -> list[object]:
        """Return each entry as a client would get it, or its error."""
        reads, descriptor = self.server.reads, self.server.bookie.ledger(ledger_id)
        loaded = await reads.load([(ledger_id, entry_id) for entry_id in range(count)])
        return [reads.cached(descriptor, entry_id) or entry for entry_id, entry in enumerate(loaded)]


def flip(path: Path, position: int, mask: int = 1) -> None:
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, position)[0] ^ mask]), position)


class Pair:
    """The two bookies and their metadata store."""

    def __init__(self, one: Node, other: Node, store: MetadataStore) -> None:
        self.one, self.other, self.store = one, other, store

    async def write(
        self,
        ledger_id: int,
        count: int = 20,
        *,
        digest: DigestType = DigestType.CRC32C,
        size: int = 200,
        closed: bool = True,
    ) -> list[bytes]:
        """Store a ledger on both bookies, flush it, and return its entries."""
        segment = Segment(EntryId(0), tuple(map(BookieId, NAMES)))
        metadata = LedgerMetadata(2, 2, 2, (segment,), digest_type=digest, password=PASSWORD)
        if closed:
            metadata = metadata.with_closed(EntryId(count - 1), count * size)
        await self.store.ledgers.create(metadata, LedgerId(ledger_id), creator_token=1)
        digester = Digester(digest, PASSWORD)
        entries = [
            pack_entries(digester, ledger_id, n, n - 1, n * size, [bytes([n % 100 + 1]) * size])[0][0]
            for n in range(count)
        ]
        for node in (self.one, self.other):
            wire = await Wire.to(node.server)
            wire.send(b"".join(v2.AddRequest(0, digester.master_key, entry).encode() for entry in entries))
            for _ in entries:
                assert v2.decode_response(await wire.frame()).rc == 0
            await node.server.flush()
        return entries


@asynccontextmanager
async def running_pair(directory: Path, **settings: str) -> AsyncIterator[Pair]:
    metadata = MemoryStore()
    async with AsyncExitStack() as exits:
        store = await metadata_store(metadata)
        exits.push_async_callback(store.close)
        nodes = [Node(directory, name, metadata, settings) for name in NAMES]
        for node in nodes:
            await node.start()
            exits.push_async_callback(node.stop)
        yield Pair(nodes[0], nodes[1], store)
