"""One real bookie between a metadata store that can go back in time and scripted other bookies."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from copy import deepcopy
from pathlib import Path
from typing import Any

from bkctl.errors import LedgerRecoveryError, NoSuchLedgerError, ReadError, RequestTimeoutError
from bkctl.formats import request_v2 as v2
from bkctl.formats.availability import Availability
from bkctl.formats.entry import Digester
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.metadata.generations import Generations
from bkctl.metadata.store import MetadataStore
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.server.start_stop import BookieServer
from bkctl.types import BookieId, DigestType, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.support.embedded_bookie import KEY, Wire, metadata_store, running_bookie
from tests.support.packing import pack_entries

ME = "bookie-1"
DIGESTER = Digester(DigestType.CRC32C, b"")


def body(ledger_id: int, entry_id: int) -> bytes:
    (packed,), _ = pack_entries(DIGESTER, ledger_id, entry_id, entry_id - 1, 0, [b"payload %d" % entry_id])
    return packed


def described(
    *ensembles: Sequence[str], last: int | None = None, write_quorum: int | None = None
) -> LedgerMetadata:
    """A segment begins at every tenth entry. Without `last` the ledger is open."""
    segments = tuple(Segment(EntryId(10 * n), tuple(map(BookieId, each))) for n, each in enumerate(ensembles))
    size = len(ensembles[0])
    metadata = LedgerMetadata(
        size,
        write_quorum or size,
        1,
        segments,
        MetadataState.OPEN,
        digest_type=DigestType.CRC32C,
        password=b"",
    )
    return metadata if last is None else metadata.with_closed(EntryId(last), 0)


class OtherBookies:
    """Bookies that have every entry, except as the attributes say. Entries are (bookie, entry id)."""

    def __init__(self) -> None:
        self.missing: set[tuple[str, int]] = set()
        self.corrupt: set[tuple[str, int]] = set()  # listed, but never returned
        self.down: set[str] = set()
        self.empty: set[str] = set()
        self.have_lists = True
        self.entries_read: list[tuple[str, int]] = []
        self.requests: list[str] = []
        self.during_read: Callable[[], Awaitable[object]] | None = None

    async def list_entries(self, bookie_id: BookieId, ledger_id: LedgerId) -> Availability:
        self.requests.append(bookie_id)
        if bookie_id in self.down or not self.have_lists:
            raise RequestTimeoutError("no list")
        if bookie_id in self.empty:
            raise NoSuchLedgerError("no ledger")
        return Availability.of(n for n in range(5000) if (bookie_id, n) not in self.missing)

    async def read(
        self,
        ledger_id: LedgerId,
        digester: Digester,
        schedule: RoundRobinSchedule,
        sources: Mapping[Any, BookieId],
        entry_ids: Sequence[EntryId],
        failed: set[BookieId],
    ) -> dict[EntryId, bytes]:
        """Like a real bookie's client, it returns only some of the entries."""
        if self.during_read is not None:
            action, self.during_read = self.during_read, None
            await action()
        bad, found = self.missing | self.corrupt, set()
        for index, bookie_id in sources.items():
            wanted = [n for n in entry_ids[:400] if n not in found and index in schedule.write_set(n)]
            if not wanted or bookie_id in failed:
                continue
            self.requests.append(bookie_id)
            if bookie_id in self.down:
                failed.add(bookie_id)
            elif bookie_id not in self.empty and (bookie_id, wanted[0]) not in bad:
                read = [entry_id for entry_id in wanted if (bookie_id, entry_id) not in bad]
                self.entries_read += [(bookie_id, entry_id) for entry_id in read]
                found.update(read)
        if entry_ids[0] not in found:
            raise ReadError(f"no valid replica of entry {entry_ids[0]} on {', '.join(sources.values())}")
        return {entry_id: body(ledger_id, entry_id) for entry_id in sorted(found)}

    async def recover(self, ledger_id: LedgerId, metadata: object) -> LedgerMetadata:
        raise LedgerRecoveryError("the other bookies do not respond")

    async def close(self) -> None: ...


class World:
    """`store` is a session of its own, as a client's or an operator's."""

    server: BookieServer
    wire: Wire

    def __init__(self, directory: Path, nodes: MemoryStore, store: MetadataStore) -> None:
        self.directory = directory
        self.nodes = nodes
        self.store = store
        self.generations = Generations(store.tree, store.root, store.layout.manager)
        self.others = OtherBookies()
        self._running = AsyncExitStack()

    async def start(self, **overrides: Any) -> None:
        settings: dict[str, Any] = {"gcOverreplicatedLedgerWaitTime": "1", "gcMetadataOpRateLimit": "1000000"}
        bookie = running_bookie(
            self.directory, metadata=self.nodes, peers=lambda _: self.others, **settings | overrides
        )
        self.server = await self._running.enter_async_context(bookie)
        self.wire = await Wire.to(self.server)

    async def stop(self) -> None:
        await self._running.aclose()

    async def restart(self) -> None:
        await self.stop()
        await self.start()

    def snapshot(self) -> Any:
        return deepcopy(self.nodes._nodes)

    def go_back(self, snapshot: Any) -> None:
        """Replace the store's content, without the ephemeral nodes of ended sessions."""
        self.nodes._nodes = deepcopy(snapshot)
        for path, node in snapshot.items():
            if node.owner and node.owner not in self.nodes._sessions:
                self.nodes._delete(path, -1)

    async def create(self, metadata: LedgerMetadata, ledger_id: int | None = None) -> LedgerId:
        given = None if ledger_id is None else LedgerId(ledger_id)
        return (await self.store.ledgers.create(metadata, given, creator_token=7))[0]

    async def rewrite(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
        await self.store.ledgers.write(
            ledger_id, metadata, (await self.store.ledgers.read(ledger_id)).version
        )

    async def add(self, ledger_id: int, entry_ids: Sequence[int], flags: int = 0) -> None:
        for entry_id in entry_ids:
            self.wire.send(v2.AddRequest(flags, KEY, body(ledger_id, entry_id)).encode())
        assert {v2.decode_response(await self.wire.frame()).rc for _ in entry_ids} <= {0}

    async def written(
        self, metadata: LedgerMetadata, count: int = 3, ledger_id: int | None = None
    ) -> LedgerId:
        ledger_id = await self.create(metadata, ledger_id)
        await self.add(ledger_id, range(count))
        return ledger_id

    async def collect(self) -> str | None:
        """Run a garbage collection that includes over-replicated ledgers, and return its error."""
        assert await self.server.collector.run_now()
        return self.server.collector.status().error

    async def read(self, ledger_id: int, entry_id: int = 0, *, fencing: bool = False) -> str:
        """Return the name of the status with which the bookie responds to a read."""
        fence = {"flag": pb.ReadRequest.FENCE_LEDGER, "masterKey": KEY} if fencing else {}
        wire = await Wire.to(self.server)  # `self.wire` speaks version 2
        response = await wire.ask_v3(pb.READ_ENTRY, ledgerId=ledger_id, entryId=entry_id, **fence)
        return str(pb.StatusCode.Name(response.status))

    def held(self) -> set[int]:
        return set(self.server.storage.ledger_ids().tolist())

    def retained(self) -> set[int]:
        return {
            ledger_id for directory in self.server.storage.directories for ledger_id in directory.retained
        }


@asynccontextmanager
async def world(directory: Path, **overrides: Any) -> AsyncIterator[World]:
    nodes = MemoryStore()
    found = World(directory, nodes, await metadata_store(nodes))
    try:
        await found.start(**overrides)
        yield found
    finally:
        await found.stop()
        await found.store.close()
