"""Bit flips in entry logs give an error or a digest mismatch, never "no such entry"."""

import random
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BkctlError, CorruptDataError
from bkctl.formats import entry_log as fmt
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.store import MetadataStore
from bkctl.offline.check.entry_log import verify
from bkctl.offline.digests import KnownDigests
from bkctl.server.start_stop import BookieServer
from bkctl.types import EntryId, LedgerId
from tests.sim.disk import Disk
from tests.sim.storage_node import StorageNode
from tests.support.embedded_bookie import running_bookie

pytestmark = pytest.mark.slow

LOG = Path("/ledgers-0/current/0.log")


@pytest.fixture(scope="module")
def node() -> StorageNode:
    """Return a node with six uncached entries of two ledgers in one entry log."""
    node = StorageNode(Disk())
    node.start()
    for entry_id in range(3):
        for ledger_id in (1, 2):
            node.add(ledger_id, entry_id, random.Random(entry_id).randbytes(20))
    node.sync()
    node.checkpoint()
    node.checkpoint()
    return node


def positions(node: StorageNode) -> dict[tuple[int, int], int]:
    """Return the offset of each entry's record, which begins with its size field."""
    data = bytes(node.disk.names[LOG].data)
    return {
        (found.ledger_id, found.entry_id): found.position - fmt.SIZE_BYTES
        for found in fmt.scan(lambda at, size: data[at : at + size], len(data))
    }


@pytest.mark.fault("F18")
def test_a_bit_flip_never_hides_an_entry_or_affects_another(node: StorageNode) -> None:
    """Flip every bit of every record. Corruption after the ids is left to the client's digest check."""
    data = node.disk.names[LOG].data
    for ids, start in positions(node).items():
        for position in range(start, start + fmt.SIZE_BYTES + len(node.acked[ids])):
            for bit in range(8):
                data[position] ^= 1 << bit
                in_head = position < start + fmt.SIZE_BYTES + fmt.ENTRY_BYTES_MIN
                for read, entry in node.acked.items():
                    found = node.read(*read)
                    if read != ids:
                        assert found == entry, (ids, position, bit)
                    elif in_head and isinstance(found, bytes):  # a corrupt size may be too small or too large
                        assert position < start + fmt.SIZE_BYTES
                        assert found[: fmt.ENTRY_BYTES_MIN] == entry[: fmt.ENTRY_BYTES_MIN]
                        assert found != entry
                    elif in_head:
                        assert isinstance(found, CorruptDataError), (position, bit, found)
                    else:
                        assert isinstance(found, bytes)
                        assert found != entry
                data[position] ^= 1 << bit


@pytest.mark.fault("F18")
def test_a_corrupt_header_loses_no_entry(node: StorageNode) -> None:
    """Reads use the location index, so they do not need the header."""
    data = node.disk.names[LOG].data
    saved = bytes(data[: fmt.HEADER_BYTES])
    for damage in (bytes(fmt.HEADER_BYTES), b"\xff" * fmt.HEADER_BYTES):
        data[: fmt.HEADER_BYTES] = damage
        assert {ids: node.read(*ids) for ids in node.acked} == node.acked
    data[: fmt.HEADER_BYTES] = saved


class Replicas:
    """A ledger of ten entries on each of three bookies in this event loop."""

    ENTRIES = 10

    def __init__(self, directory: Path, servers: list[BookieServer], client: BookKeeper) -> None:
        self._directory, self.servers, self.client = directory, servers, client
        self.ledger_id: LedgerId

    async def write(self, *, close: bool) -> None:
        """Write the entries, and flush them to the entry logs of all three bookies."""
        writer = await self.client.create_ledger(ack_quorum_size=3)
        for number in range(self.ENTRIES):
            await writer.add(self.payload(number))
        self.ledger_id = writer.ledger_id
        if close:
            await writer.close()
        for server in self.servers:
            await server.checkpointer.checkpoint()

    @staticmethod
    def payload(number: int) -> bytes:
        return random.Random(number).randbytes(100)

    def damage(self, number: int, entry_ids: range) -> None:
        """Flip a payload bit of each of these entries on one bookie's disk."""
        path = self._directory / str(number) / "ledgers" / "current" / "0.log"
        data = bytearray(path.read_bytes())
        for entry_id in entry_ids:
            start = data.index(self.payload(entry_id))
            data[start + 7] ^= 4
        path.write_bytes(data)

    def damage_ids(self, number: int, entry_ids: range) -> None:
        """Flip a bit in the id of each of these entries on one bookie's disk."""
        path = self._directory / str(number) / "ledgers" / "current" / "0.log"
        data = bytearray(path.read_bytes())
        for found in list(fmt.scan(lambda at, size: bytes(data[at : at + size]), len(data))):
            if found.ledger_id == self.ledger_id and found.entry_id in entry_ids:
                data[found.position + 15] ^= 64
        path.write_bytes(data)

    def check(self, number: int) -> list[int]:
        """Return the offsets at which verification finds corruption in a bookie's entry log."""
        path = self._directory / str(number) / "ledgers" / "current" / "0.log"
        return [damage.position for damage in verify(path, KnownDigests()).damages]

    async def read(self) -> list[bytes]:
        reader = await self.client.open_ledger(self.ledger_id)
        return [entry.payload for entry in await reader.read(EntryId(0), EntryId(self.ENTRIES - 1))]


@asynccontextmanager
async def replicas(directory: Path, *, close: bool) -> AsyncIterator[Replicas]:
    tree = MemoryStore()
    async with AsyncExitStack() as exits:
        bookies = (
            running_bookie(directory / str(n), metadata=tree, bookieId=f"bookie-{n}") for n in range(3)
        )
        servers = [await exits.enter_async_context(bookie) for bookie in bookies]
        store = await MetadataStore.open("memory://", tree=MemoryTree(tree))
        async with BookKeeper(store, BookiePool(store.registration.locate), ClientSettings()) as client:
            made = Replicas(directory, servers, client)
            await made.write(close=close)
            yield made


PAYLOADS = [Replicas.payload(number) for number in range(Replicas.ENTRIES)]


@pytest.mark.fault("F18", "F20")
async def test_an_entry_is_read_from_its_last_good_replica(tmp_path: Path) -> None:
    async with replicas(tmp_path, close=True) as running:
        for number in range(2):
            running.damage(number, range(1, Replicas.ENTRIES))  # one intact entry reveals the digest type
            assert len(running.check(number)) == Replicas.ENTRIES - 1
            assert await running.read() == PAYLOADS
        running.damage_ids(0, range(Replicas.ENTRIES))
        assert await running.read() == PAYLOADS


@pytest.mark.fault("F20")
async def test_an_entry_without_a_good_replica_is_an_error_and_hides_no_other(tmp_path: Path) -> None:
    async with replicas(tmp_path, close=True) as running:
        for number in range(3):
            running.damage(number, range(4, 5))
        with pytest.raises(BkctlError):
            await running.read()
        reader = await running.client.open_ledger(running.ledger_id)
        for number in (3, 5, Replicas.ENTRIES - 1):
            (found,) = await reader.read(EntryId(number), EntryId(number))
            assert found.payload == PAYLOADS[number]


@pytest.mark.fault("F20")
@pytest.mark.parametrize("damage", [Replicas.damage, Replicas.damage_ids], ids=["payloads", "ids"])
async def test_a_recovery_continues_with_one_good_replica_and_never_cuts_off_corrupt_ones(
    tmp_path: Path, damage: Callable[[Replicas, int, range], None]
) -> None:
    """With two corrupt replicas, recovery closes at the last entry. With three, it fails without closing."""
    tail = range(Replicas.ENTRIES - 3, Replicas.ENTRIES)
    async with replicas(tmp_path / "one good", close=False) as running:
        for number in range(2):
            damage(running, number, tail)
        report = await running.client.recover_ledger(running.ledger_id)
        assert report.metadata.value.last_entry_id == Replicas.ENTRIES - 1
        assert await running.read() == PAYLOADS
    async with replicas(tmp_path / "none good", close=False) as running:
        for number in range(3):
            damage(running, number, tail)
        with pytest.raises(BkctlError):
            await running.client.recover_ledger(running.ledger_id)
        metadata = await running.client.metadata.ledgers.read(running.ledger_id)
        assert not metadata.value.closed
