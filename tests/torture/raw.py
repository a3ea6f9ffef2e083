"""Requests to individual bookies that bypass the client's protocol, such as the adds of a stale writer."""

import asyncio

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import BkctlError, BookKeeperError, NoSuchEntryError, NoSuchLedgerError
from bkctl.formats.bookie_identity import BookieIdentity, BookieTarget
from bkctl.formats.entry import Digester
from bkctl.formats.frame import FRAME_BYTES_MAX
from bkctl.types import Address, BookieId, DigestType, LedgerId
from tests.torture.clients import PASSWORD, SETTINGS, settings_of

DIGESTER = Digester(DigestType.CRC32C, PASSWORD)
_ANSWER_S = 10


class _Answer:
    """An AddSink for one add."""

    def __init__(self) -> None:
        self.outcome: asyncio.Future[BookKeeperError | None] = asyncio.get_running_loop().create_future()

    def adds_stored(self, bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> None:
        self._settle(None)

    def add_failed(self, bookie_id: BookieId, entry_id: int, error: BookKeeperError) -> None:
        self._settle(error)

    def channel_lost(self, bookie_id: BookieId, error: BookKeeperError) -> None:
        self._settle(error)

    def _settle(self, outcome: BookKeeperError | None) -> None:
        if not self.outcome.done():
            self.outcome.set_result(outcome)


async def _add(uri: str, bookie_id: BookieId, ledger_id: int, entry_id: int) -> BookKeeperError | None:
    async with await BookKeeper.connect(uri, **settings_of(uri)) as client:
        channel = client.pool.channel(bookie_id)
        answer = _Answer()
        channel.attach(ledger_id, answer)
        parts, _ = DIGESTER.pack_adds(ledger_id, entry_id, entry_id - 1, 0, [b"from the past"])
        channel.send_adds(ledger_id, b"".join(parts))
        return await asyncio.wait_for(answer.outcome, _ANSWER_S)


def add(uri: str, bookie_id: BookieId, ledger_id: int, entry_id: int) -> str:
    """Send a normal add, as the ledger's writer would. Return "OK" or the name of the error."""
    error = asyncio.run(_add(uri, bookie_id, ledger_id, entry_id))
    return "OK" if error is None else type(error).__name__


async def _fence(uri: str, bookie_id: BookieId, ledger_id: int, entry_id: int) -> str:
    async with await BookKeeper.connect(uri, **settings_of(uri)) as client:
        try:
            await client.pool.channel(bookie_id).read_entry(
                ledger_id, entry_id, fence_key=DIGESTER.master_key
            )
        except (NoSuchEntryError, NoSuchLedgerError) as error:
            return type(error).__name__
        return "found"


def fence(uri: str, bookie_id: BookieId, ledger_id: int, entry_id: int = -1) -> str:
    """Send a fencing read. Return "found" or the negative response; other errors raise BookKeeperError."""
    return asyncio.run(_fence(uri, bookie_id, ledger_id, entry_id))


async def _create(uri: str) -> tuple[int, tuple[str, ...]]:
    async with await BookKeeper.connect(uri, **settings_of(uri)) as client:
        ledger = await client.create_ledger(password=PASSWORD)
        return ledger.ledger_id, ledger.metadata.last_segment.ensemble


def create(uri: str) -> tuple[int, tuple[str, ...]]:
    """Create an open, empty ledger, and return its id and ensemble."""
    return asyncio.run(_create(uri))


async def _delete(uri: str, ledger_id: int) -> None:
    async with await BookKeeper.connect(uri, **settings_of(uri)) as client:
        await client.delete_ledger(LedgerId(ledger_id))


def delete(uri: str, ledger_id: int) -> None:
    asyncio.run(_delete(uri, ledger_id))


async def _stored(uri: str, bookie_id: BookieId, ledger_id: int) -> int:
    async with await BookKeeper.connect(uri, **settings_of(uri)) as client:
        try:
            return (await client.pool.channel(bookie_id).list_entries(ledger_id)).entry_count
        except NoSuchLedgerError:
            return 0
        except BkctlError:
            return -1


def stored(uri: str, bookie_id: BookieId, ledger_id: int) -> int:
    """Return how many entries of the ledger a bookie stores, or -1 if it does not respond."""
    return asyncio.run(_stored(uri, bookie_id, ledger_id))


async def _stored_at(bookie_id: BookieId, address: Address, ledger_id: int) -> int:
    async def resolve(_: BookieId) -> BookieTarget:
        return BookieTarget(address, BookieIdentity(bookie_id))

    channel = BookieChannel(
        bookie_id,
        resolve,
        response_bytes_max=FRAME_BYTES_MAX,
        connect_timeout_ms=SETTINGS["connect_timeout_ms"],
        read_timeout_ms=SETTINGS["read_timeout_ms"],
    )
    try:
        return (await channel.list_entries(ledger_id)).entry_count
    except BkctlError:
        return -1
    finally:
        await channel.close()


def stored_at(bookie_id: BookieId, host: str, port: int, ledger_id: int) -> int:
    """Count the entries like `stored`, on a bookie that is not registered."""
    return asyncio.run(_stored_at(bookie_id, Address(host, port), ledger_id))


async def _end(uri: str, ledger_id: int) -> int:
    async with await BookKeeper.connect(uri, **settings_of(uri)) as client:
        metadata = (await client.metadata.ledgers.read(LedgerId(ledger_id))).value
        assert metadata.closed, metadata.state
        return metadata.last_entry_id


def end(uri: str, ledger_id: int) -> int:
    """Return the last entry id of a closed ledger."""
    return asyncio.run(_end(uri, ledger_id))


async def _writable(uri: str) -> set[str]:
    async with await BookKeeper.connect(uri, **settings_of(uri)) as client:
        return set(await client.metadata.registration.writable())


def writable(uri: str) -> set[str]:
    """Return the bookies that are registered as writable."""
    return asyncio.run(_writable(uri))


async def _state(uri: str, ledger_id: int) -> tuple[str, tuple[str, ...]]:
    async with await BookKeeper.connect(uri) as client:
        metadata = (await client.metadata.ledgers.read(LedgerId(ledger_id))).value
        return metadata.state.name, metadata.last_segment.ensemble


def state(uri: str, ledger_id: int) -> tuple[str, tuple[str, ...]]:
    """Return a ledger's state and its last ensemble."""
    return asyncio.run(_state(uri, ledger_id))
