"""A cluster in an SQLite file with an in-process bookie, for tests that use `BookKeeperAdmin.connect`."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from bkctl.client import BookKeeper
from bkctl.metadata.store import MetadataStore
from bkctl.operations import Notice, Progress
from bkctl.server.environment import Environment
from bkctl.server.start_stop import BookieServer, start_bookie
from bkctl.storage.fs import OsFs
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.support.embedded_bookie import settings_for

EMPTY = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (BookieId("b1:3181"),)),))


class Events(list[Progress | Notice]):
    """Collects the events of an operation; pass `append` as the callback."""

    @property
    def notices(self) -> list[str]:
        return [event.message for event in self if isinstance(event, Notice)]


def uri_in(directory: Path, name: str = "metadata") -> str:
    return f"sqlite://{directory}/{name}.db"


@asynccontextmanager
async def session(uri: str) -> AsyncIterator[MetadataStore]:
    """Open a session that bypasses the undo log, and create the cluster if it is missing."""
    store = await MetadataStore.open(uri, create=True)
    try:
        yield store
    finally:
        await store.close()


async def add_ledgers(uri: str, count: int, metadata: LedgerMetadata = EMPTY) -> list[LedgerId]:
    """Create ledgers that exist only in the metadata store."""
    async with session(uri) as store:
        return [(await store.ledgers.create(metadata, creator_token=1))[0] for _ in range(count)]


async def stored_ids(uri: str) -> list[LedgerId]:
    async with session(uri) as store:
        return [ledger_id async for some in store.ledgers.ranges() for ledger_id in some]


@asynccontextmanager
async def bookie(uri: str, directory: Path) -> AsyncIterator[BookieServer]:
    async with session(uri) as store:
        server = await start_bookie(settings_for(directory), store, Environment(OsFs()))
        try:
            yield server
        finally:
            await server.stop()


async def write_ledger(uri: str, payloads: Sequence[bytes]) -> LedgerId:
    async with await BookKeeper.connect(uri) as client:
        writer = await client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)
        await writer.append_many(list(payloads))
        await writer.close()
        return writer.ledger_id


async def read_ledger(uri: str, ledger_id: int) -> list[bytes]:
    async with await BookKeeper.connect(uri) as client:
        reader = await client.open_ledger_no_recovery(ledger_id)
        return [entry.payload for entry in await reader.read(0, reader.last_add_confirmed)]
