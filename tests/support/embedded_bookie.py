"""Runs a complete bookie in the test's event loop, with an in-memory metadata store."""

import asyncio
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar

from bkctl.client.repair.peers import ClientPeers
from bkctl.client.settings import ClientSettings
from bkctl.config.bookie import BookieSettings, load_bookie_settings
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.bookie_identity import BookieIdentity, encode_request
from bkctl.formats.directory_label import LABEL_NAME, PublishedLabels, encode_published
from bkctl.formats.entry import master_key
from bkctl.formats.frame import pack_frame
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.store import MetadataStore
from bkctl.server.environment import Environment
from bkctl.server.gc.replica_check import ListingPeers
from bkctl.server.start_stop import BookieServer, start_bookie
from bkctl.storage.fs import Fs, OsFs
from tests.support.inline_lookup import InlineLookup

KEY = master_key(b"")
OTHER_KEY = master_key(b"other")
OWN_DISK = {"bkctl.journalPieceBytesMin": "0"}  # copy entries, as with a separate journal disk
WITHOUT_HISTORY = {
    "history": SimpleNamespace(was_handed_off=lambda _ledger_id: False, deleted=lambda _ledger_id: False),
    "on_new_ledger": lambda _ledger_id: None,
    "on_offline_ledger": lambda _ledger_id: None,
    "overwrite_lookup": InlineLookup(),
}
"""The callbacks of a `Bookie` that has neither a store history nor a directory that can go offline."""


def settings_for(directory: Path, conf: Path | None = None, **overrides: str | None) -> BookieSettings:
    """Return the settings of a test's bookie. None restores the product's default for a key."""
    values = {
        "bookieId": "bookie-1",
        "bookiePort": "0",
        "advertisedAddress": "127.0.0.1",
        "allowLoopback": "true",
        "autoRecoveryDaemonEnabled": "false",
        "journalDirectories": str(directory / "journal"),
        "ledgerDirectories": str(directory / "ledgers"),
        "journalPreAllocSizeMB": "1",
        "dbStorage_writeCacheMaxSizeMb": "16",
        "diskUsageThreshold": "0.999",
        "diskUsageWarnThreshold": "0.999",
        "flushInterval": "600000",  # only explicit flushes, however slow the test is
        "bkctl.reserveFileBytes": "0",
        # Protocol tests create no ledger metadata, so a full disk must not cause an early collection.
        "bkctl.checkFirstAdds": "false",
        "gcWaitTime": "600000",
        **overrides,
    }
    return load_bookie_settings(conf, {key: value for key, value in values.items() if value is not None})


def peers_of(store: MetadataStore) -> ClientPeers:
    """Return access to other bookies, with timeouts that a stalled machine does not reach."""
    return ClientPeers(store, ClientSettings(connect_timeout_ms=120_000, read_timeout_ms=120_000))


async def metadata_store(store: MemoryStore) -> MetadataStore:
    """Open a new session on the store, and initialize the cluster if necessary."""
    return await MetadataStore.open("memory://", create=True, tree=MemoryTree(store))


@asynccontextmanager
async def running_bookie(
    directory: Path,
    *,
    metadata: MemoryStore | None = None,
    fs: Fs | None = None,
    peers: Callable[[MetadataStore], ListingPeers] | None = None,
    **overrides: str | None,
) -> AsyncIterator[BookieServer]:
    """Yield a running bookie, and shut it down afterwards unless the test has done so."""
    store = await metadata_store(metadata or MemoryStore())
    try:
        server = await start_bookie(
            settings_for(directory, **overrides),
            store,
            Environment(fs or OsFs()),
            peers=peers and peers(store),
        )
        try:
            yield server
        finally:
            if not server.view.stopping:
                await server.stop()
            while Wire.opened:
                await Wire.opened.pop().close()
    finally:
        await store.close()


def remove_labels(directory: Path, metadata: MemoryStore) -> None:
    """Remove the labels of `bookie-1` below `directory` and in the store, as before its first upgrade.

    A test that imitates a crash by restoring a copy of the files needs this, because that is a rollback.
    """
    for path in directory.rglob(LABEL_NAME):
        path.unlink()
    if node := metadata.find("/ledgers/underreplication/bkctl/labels/bookie-1"):
        node.data = encode_published(PublishedLabels())


class Wire:
    """A raw connection that sends and receives frames. `running_bookie` closes it on exit."""

    opened: ClassVar[list["Wire"]] = []

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._txn = 0

    @classmethod
    async def to(cls, server: BookieServer) -> "Wire":
        wire = cls(*await asyncio.open_connection(server.address.host, server.address.port))
        cls.opened.append(wire)
        return wire

    def send(self, data: bytes) -> None:
        self._writer.write(data)

    async def frame(self, timeout_s: float = 60) -> bytes:
        """Return the next frame's body. Raises IncompleteReadError if the peer has closed the connection."""
        async with asyncio.timeout(timeout_s):
            (length,) = struct.unpack(">i", await self._reader.readexactly(4))
            return await self._reader.readexactly(length)

    async def identify(self) -> None:
        """Verify the bookie's identity, as bkctl's client does and the Java client does not."""
        self.send(encode_request(BookieIdentity("bookie-1")))
        await self.frame()

    async def closed_by_peer(self) -> bool:
        try:
            async with asyncio.timeout(60):
                return not await self._reader.read()
        except ConnectionResetError:
            return True

    async def ask(self, request: Any) -> Any:
        """Send one v2 request, and return the decoded response."""
        self.send(request.encode())
        return v2.decode_response(await self.frame())

    async def ask_v3(self, operation: Any, *, priority: int = 0, **fields: Any) -> pb.Response:
        """Send one v3 request with these message fields, and return the decoded response."""
        self.send(self.v3_frame(operation, priority=priority, **fields))
        return v3.decode_response(await self.frame())

    def v3_frame(self, operation: Any, *, priority: int = 0, **fields: Any) -> bytes:
        self._txn += 1
        request = v3.new_request(operation, self._txn, priority=priority)
        message = getattr(request, v3.REQUEST_FIELD[operation])
        message.SetInParent()
        message.MergeFrom(type(message)(**fields))
        return pack_frame(request.SerializeToString())

    async def close(self) -> None:
        self._writer.close()
        with suppress(ConnectionError):
            await self._writer.wait_closed()


def entry(ledger_id: int, entry_id: int, payload: bytes = b"payload", *, lac: int | None = None) -> bytes:
    """Return an entry without a digest (type DUMMY)."""
    lac = entry_id - 1 if lac is None else lac
    return struct.pack(">qqqq", ledger_id, entry_id, lac, len(payload) * (entry_id + 1)) + payload


def add(
    ledger_id: int,
    entry_id: int,
    payload: bytes = b"payload",
    *,
    key: bytes = KEY,
    flags: int = 0,
    lac: int | None = None,
) -> v2.AddRequest:
    return v2.AddRequest(flags, key, entry(ledger_id, entry_id, payload, lac=lac))


def read(ledger_id: int, entry_id: int) -> v2.ReadRequest:
    return v2.ReadRequest(0, ledger_id, entry_id)


def fence(ledger_id: int, entry_id: int = -1, *, key: bytes = KEY) -> v2.ReadRequest:
    return v2.ReadRequest(v2.FENCING, ledger_id, entry_id, key)
