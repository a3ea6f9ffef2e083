"""Uses `bkctl.client` as documented: python ledgers.py METADATA_URI, with three bookies or more."""

import asyncio
import logging
import sys
from collections.abc import Awaitable

from bkctl.client import BlockingBookKeeper, BookKeeper, ClientSettings, LedgerReader, LedgerWriter
from bkctl.errors import (
    BadInputError,
    BkctlError,
    BookKeeperError,
    ClientClosedError,
    IncorrectParameterError,
    LedgerClosedError,
    LedgerExistsError,
    LedgerFencedError,
    NoClusterError,
    NoSuchLedgerOnMetadataServerError,
    NotEnoughBookiesError,
    ReadError,
    UnauthorizedAccessError,
)
from bkctl.types import (
    INVALID_ENTRY_ID,
    DigestType,
    EntryId,
    LedgerId,
    LedgerMetadata,
    MetadataState,
    Segment,
)

SETTINGS = {
    "session_timeout_ms": 10_000,
    "connect_timeout_ms": 10_000,
    "add_timeout_ms": 30_000,
    "read_timeout_ms": 30_000,
    "speculative_read_timeout_ms": 2_000,
    "parallel_reads": True,
    "close_linger_ms": 1_000,
    "explicit_lac_interval_ms": 20,
    "quarantine_ms": 60_000,
    "add_quorum_timeout_ms": 0,
    "delay_ensemble_change": False,
    "ensemble_changes_max": None,
    "frame_bytes_max": 5 << 20,
    "outstanding_entries_max": 5_000,
    "outstanding_bytes_max": 64 << 20,
    "lagging_bytes_max": 64 << 20,
    "read_batch_entries": 500,
    "read_batch_bytes": 1 << 20,
    "read_ahead_batches": 4,
    "open_timeout_ms": 60_000,
    "copies_linger_ms": 1_000,
    "slow_bookie_ms": 0,
}


async def raised(wanted: type[BkctlError], awaitable: Awaitable[object]) -> BkctlError:
    try:
        await awaitable
    except wanted as error:
        return error
    raise AssertionError(f"no {wanted.__name__}")


async def readme(uri: str) -> None:
    async with await BookKeeper.connect(uri) as bk:
        async with await bk.create_ledger(ensemble_size=3, write_quorum_size=3, ack_quorum_size=2) as ledger:
            done = [ledger.append(b"entry %d" % n) for n in range(1000)]
            assert await asyncio.gather(*done) == list(range(1000))
        reader = await bk.open_ledger(ledger.ledger_id)
        found = [(entry.entry_id, entry.payload) async for entry in reader.entries()]
        assert found == [(n, b"entry %d" % n) for n in range(1000)]


async def write_and_follow(bk: BookKeeper) -> None:
    ledger = await bk.create_ledger(
        ensemble_size=2,
        write_quorum_size=2,
        ack_quorum_size=1,
        digest_type=DigestType.MAC,
        password=b"secret",
        custom_metadata={"application": b"shop"},
    )
    follower = await bk.open_ledger_no_recovery(ledger.ledger_id, b"secret")
    assert (follower.last_add_confirmed, follower.closed) == (INVALID_ENTRY_ID, False)
    assert await ledger.add(bytearray(b"one")) == 0
    assert await ledger.append_many([b"two", memoryview(b"three")]) == (1, 2)
    assert (await follower.poll(EntryId(0), 30_000)).last_add_confirmed >= 0
    await ledger.force()
    assert (ledger.last_add_confirmed, ledger.last_add_pushed, ledger.length) == (2, 2, 11)
    await ledger.close()
    assert [entry.payload async for entry in follower.tail()] == [b"one", b"two", b"three"]
    assert await follower.read_last_add_confirmed() == 2
    await follower.close()
    late = await raised(LedgerClosedError, ledger.add(b"late"))
    assert isinstance(late, BookKeeperError)
    assert (late.code, late.retriable) == (-11, False)

    async with await bk.open_ledger(ledger.ledger_id, b"secret") as reader:
        metadata: LedgerMetadata = reader.metadata
        assert (metadata.state, metadata.closed) == (MetadataState.CLOSED, True)
        assert (metadata.last_entry_id, metadata.length) == (2, 11)
        assert (metadata.digest_type, metadata.password) == (DigestType.MAC, b"secret")
        assert metadata.custom_metadata == {"application": b"shop"}
        assert metadata.segments == (Segment(EntryId(0), metadata.last_segment.ensemble),)
        (entry,) = await reader.read(EntryId(2), EntryId(2))
        assert (entry.payload, entry.length) == (b"three", 11)
        await raised(ReadError, reader.read(EntryId(0), EntryId(3)))
        await raised(IncorrectParameterError, reader.read(EntryId(2), EntryId(1)))
    await raised(UnauthorizedAccessError, bk.open_ledger(ledger.ledger_id))
    await raised(LedgerExistsError, bk.create_ledger(ledger_id=ledger.ledger_id))
    await bk.delete_ledger(ledger.ledger_id)
    await raised(NoSuchLedgerOnMetadataServerError, bk.open_ledger(ledger.ledger_id, b"secret"))


async def choose_ids(bk: BookKeeper) -> None:
    ledger = await bk.create_ledger_adv(ledger_id=LedgerId(1 << 50), deferred_sync=True)
    second = ledger.append(b"second", EntryId(1))
    assert await ledger.add(b"first", entry_id=EntryId(0)) == 0
    assert await second == 1
    await ledger.force()
    await ledger.close()
    assert ledger.ledger_id == 1 << 50
    await bk.delete_ledger(ledger.ledger_id)


async def take_over(bk: BookKeeper) -> None:
    ledger = await bk.create_ledger()
    await ledger.append_many([b"kept"] * 5)
    told = []
    fence = await bk.fence_ledger(ledger.ledger_id, on_progress=lambda *what: told.append(what))
    assert fence.metadata.value.state is MetadataState.IN_RECOVERY
    report = await bk.recover_ledger(ledger.ledger_id, b"")
    assert (report.ledger_id, report.last_entry_id) == (ledger.ledger_id, 4)
    assert set(report.lac_by_bookie) <= set(ledger.metadata.last_segment.ensemble)
    assert len(report.lac_by_bookie) >= 2  # a recovery does not wait for the third response
    assert report.entries_rewritten <= 5
    fenced = await bk.create_ledger()
    await bk.fence_ledger(fenced.ledger_id)
    await raised(LedgerFencedError, fenced.add(b"refused"))


async def read_unconfirmed(bk: BookKeeper) -> None:
    assert isinstance(bk.settings, ClientSettings)
    old: LedgerWriter = await bk.create_ledger()
    await old.wait_writable()
    await old.append_many([b"one", b"two"])
    follower: LedgerReader = await bk.open_ledger_no_recovery(old.ledger_id)
    (entry,) = await follower.read_unconfirmed(EntryId(1), EntryId(1))
    assert entry.payload == b"two"
    assert await follower.try_read_last_add_confirmed() <= 1
    await follower.close()
    await bk.recover_ledger(old.ledger_id)
    await raised(LedgerFencedError, old.add(b"late"))
    assert isinstance(await raised(LedgerFencedError, old.add(b"later")), LedgerClosedError)


def write_with_chosen_ids(uri: str) -> int:
    with BlockingBookKeeper(uri) as bk, bk.create_ledger_adv() as ledger:
        ledger.add(b"zero", 0)
        ledger.add(b"one", 1)
        assert (ledger.last_add_pushed, ledger.length, ledger.closed) == (1, 7, False)
        return ledger.ledger_id


async def read_in_batches(uri: str, ledger_id: int) -> None:
    async with await BookKeeper.connect(uri) as bk:
        reader = await bk.open_ledger_no_recovery(ledger_id, follows=False)
        assert [each async for batch in reader.payloads() for each in batch] == [b"zero", b"one"]
        assert [each.entry_id async for batch in reader.batches(1) for each in batch] == [1]


async def main(uri: str) -> None:
    await readme(uri)
    async with await BookKeeper.connect(uri, **SETTINGS) as bk:
        await write_and_follow(bk)
        await choose_ids(bk)
        await take_over(bk)
        await read_unconfirmed(bk)
        await raised(NotEnoughBookiesError, bk.create_ledger(ensemble_size=100))
    await raised(ClientClosedError, bk.create_ledger())
    await raised(BadInputError, BookKeeper.connect(uri, no_such_setting=1))
    await raised(BadInputError, BookKeeper.connect(uri, read_batch_entries=0))
    await raised(NoClusterError, BookKeeper.connect(f"{uri}.gone"))


def without_asyncio(uri: str) -> None:
    with BlockingBookKeeper(uri, read_timeout_ms=30_000) as bk:
        with bk.create_ledger(password=b"secret") as ledger:
            assert ledger.append(b"hello") == 0
            assert ledger.append_many([b"a", b"b"]) == (1, 2)
            ledger.force()
            assert ledger.last_add_confirmed == 2
        with bk.open_ledger(ledger.ledger_id, b"secret") as reader:
            assert [entry.payload for entry in reader.entries()] == [b"hello", b"a", b"b"]
            assert (reader.closed, reader.metadata.length) == (True, 7)
        abandoned = bk.create_ledger()
        abandoned.append(b"kept")
        follower = bk.open_ledger_no_recovery(abandoned.ledger_id)
        assert follower.read_last_add_confirmed() <= 0
        bk.fence_ledger(abandoned.ledger_id)
        assert bk.recover_ledger(abandoned.ledger_id).last_entry_id == 0
        bk.delete_ledger(abandoned.ledger_id)
        try:
            bk.open_ledger(abandoned.ledger_id)
        except NoSuchLedgerOnMetadataServerError:
            return
        raise AssertionError("a deleted ledger opens")


if __name__ == "__main__":
    logging.getLogger("bkctl").setLevel(logging.ERROR)  # the store's racks are uneven, which is a warning
    asyncio.run(main(sys.argv[1]))
    asyncio.run(read_in_batches(sys.argv[1], write_with_chosen_ids(sys.argv[1])))
    without_asyncio(sys.argv[1])
