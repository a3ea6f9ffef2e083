"""A bookie that lost its disks truncates no ledger, and restores its entries from other bookies."""

import asyncio
import contextlib
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.writer import LedgerWriter
from bkctl.errors import DataUnknownError, LedgerFencedError, NoSuchLedgerError
from bkctl.formats.entry import Digester
from bkctl.formats.index import STORAGE_FLAGS_KEY, unpack_ledger_data, unpack_ledger_key, unpack_storage_flags
from bkctl.storage.index import open_ledgers_offline
from bkctl.types import BookieId, DigestType, EntryId, LedgerId
from tests.support.bookie_process import BookieProcess, numbered
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.support.timeouts import connect_client
from tests.support.writers import kill_writer

pytestmark = pytest.mark.long

CLOSED, COUNT = 6, 300  # ledgers, entries of each
VICTIM = BookieId("bookie-1")
Copies = dict[tuple[int, int], bytes]


def payload(ledger_id: int, entry_id: int) -> bytes:
    return (b"%d of %d " % (entry_id, ledger_id)) * (1 + entry_id % 50)


async def copied(client: BookKeeper, ledger: LedgerWriter) -> None:
    """Wait until every bookie has every entry, because replicas are not sent after the writer exits."""
    async with asyncio.timeout(60):
        for bookie_id in ledger.metadata.last_segment.ensemble:
            count = 0
            while count < COUNT:
                with contextlib.suppress(NoSuchLedgerError):  # the first entry has not arrived yet
                    count = (await client.pool.channel(bookie_id).list_entries(ledger.ledger_id)).entry_count


async def write(uri: str) -> tuple[list[LedgerId], LedgerId]:
    """Return the ids of closed ledgers, both even and odd, and of an open one without a writer."""
    closed: list[LedgerId] = []
    async with await connect_client(uri) as client:
        while True:
            ledger = await client.create_ledger()
            adds = [ledger.append(payload(ledger.ledger_id, n)) for n in range(COUNT)]
            assert await asyncio.gather(*adds) == list(range(COUNT))
            await copied(client, ledger)
            if len(closed) == CLOSED:
                await kill_writer(ledger)
                return closed, ledger.ledger_id
            await ledger.close()
            closed.append(ledger.ledger_id)


async def copies(uri: str, ledgers: list[LedgerId]) -> Copies:
    """Return the raw entries of these ledgers on the victim."""
    found: Copies = {}
    async with await connect_client(uri) as client:
        channel = client.pool.channel(VICTIM)
        for ledger_id in ledgers:
            entry_ids = list(await channel.list_entries(ledger_id))
            for entry_id, body in zip(
                entry_ids, await channel.read_entries(ledger_id, entry_ids), strict=True
            ):
                assert isinstance(body, bytes), body
                found[ledger_id, entry_id] = body
    return found


async def known(uri: str, ledgers: list[LedgerId]) -> list[LedgerId]:
    """Return the ledgers whose entries the victim can list, because they are not in limbo."""
    found: list[LedgerId] = []
    async with await connect_client(uri) as client:
        channel = client.pool.channel(VICTIM)
        for ledger_id in ledgers:
            try:
                await channel.list_entries(ledger_id)
                found.append(ledger_id)
            except DataUnknownError:
                pass
    return found


async def recover(uri: str, ledger_id: LedgerId) -> EntryId:
    async with await connect_client(uri) as client:
        return (await client.recover_ledger(ledger_id)).last_entry_id


def refusal(bookie: BookieProcess) -> str:
    """Start a bookie that must fail with exit code 5, and return its error message."""
    command = [*bookie.program, "bookie", "start", *bookie.arguments]
    ended = subprocess.run(command, capture_output=True, timeout=90, check=False)
    assert ended.returncode == 5, ended
    (line,) = [line for line in ended.stderr.decode().splitlines() if "does not start" in line]
    assert b"Traceback" not in ended.stderr
    return line


def limbo_and_flags(directory: Path) -> tuple[list[int], int]:
    """Return the ledgers in limbo and the storage flags from the index on disk."""
    limbo, flags = [], 0
    with open_ledgers_offline(directory / "current") as ledgers:
        for key, value in (record for batch in ledgers.records() for record in batch):
            if key == STORAGE_FLAGS_KEY:
                flags = unpack_storage_flags(value)
            elif unpack_ledger_key(key) >= 0 and unpack_ledger_data(value).limbo:
                limbo.append(unpack_ledger_key(key))
    return limbo, flags


def one_disk(victim: BookieProcess) -> list[Path]:
    return [numbered(victim.directory, "ledgers", 2)[1]]


def every_disk(victim: BookieProcess) -> list[Path]:
    return [victim.directory / "journal", *numbered(victim.directory, "ledgers", 2)]


def journal(victim: BookieProcess) -> list[Path]:
    return [victim.directory / "journal"]


@pytest.mark.parametrize("lost", [one_disk, every_disk, journal])
def test_what_a_bookie_lost_comes_back(tmp_path: Path, lost: Callable[[BookieProcess], list[Path]]) -> None:
    """F32: the start is rejected, then the data is unknown, then restored. A recovery truncates nothing."""
    uri = f"sqlite://{tmp_path}/metadata.db"
    never_flushes = ["flushInterval=600000"]
    with Cluster(tmp_path, uri=uri) as running:
        victim = running.add(VICTIM, never_flushes, ledgers=2)
        peers = [running.add(name) for name in ("bookie-2", "bookie-3")]
        running.start()
        closed, unclosed = asyncio.run(write(uri))
        ledgers = [*closed, unclosed]
        before = asyncio.run(copies(uri, ledgers))
        assert len(before) == len(ledgers) * COUNT

        if lost is one_disk:
            assert victim.stop() == 0  # all journal entries are now in entry logs
        else:
            victim.kill()
        for directory in lost(victim):
            shutil.rmtree(directory)
        why = refusal(victim)
        assert str(lost(victim)[0]) in why
        assert "--accept-empty" in why

        for peer in peers:
            peer.kill()  # so that nothing can be copied yet
        victim.arguments.append("--accept-empty")
        victim.start()
        untouched = [ledger_id for ledger_id in ledgers if lost is one_disk and ledger_id % 2 == 0]
        assert asyncio.run(known(uri, ledgers)) == untouched
        for peer in peers:
            peer.start()
        assert asyncio.run(recover(uri, unclosed)) == COUNT - 1

        eventually(lambda: asyncio.run(known(uri, ledgers)) == ledgers, "nothing in limbo", timeout_s=120)
        after = asyncio.run(copies(uri, ledgers))
        assert before.keys() == after.keys()
        digester = Digester(DigestType.CRC32C, b"")
        for (ledger_id, entry_id), body in after.items():
            if ledger_id == unclosed:  # the recovery rewrote entries with its own LAC
                assert digester.open_entry(body, ledger_id, entry_id) == payload(ledger_id, entry_id)
            else:
                assert body == before[ledger_id, entry_id]
        eventually(
            lambda: "the data integrity check has finished" in victim.log.read_text(),
            "the end of the check",
            timeout_s=60,
        )
        assert victim.stop() == 0
        assert [limbo_and_flags(path) for path in numbered(victim.directory, "ledgers", 2)] == [([], 0)] * 2


@pytest.mark.parametrize(("deleted", "checked"), [(False, True), (False, False), (True, True)])
def test_bookies_formatted_at_their_address_stop_a_writer_of_the_past(
    tmp_path: Path, *, deleted: bool, checked: bool
) -> None:
    """The writer has not noticed that its ledger was closed, and the bookies have lost the fence (F33)."""
    uri = f"sqlite://{tmp_path}/metadata.db"

    async def scenario(running: Cluster) -> None:
        async with await connect_client(uri) as past, await connect_client(uri) as present:
            # All three acknowledge each add, so the writer has nothing in flight when they are formatted.
            writer: LedgerWriter = await past.create_ledger(ack_quorum_size=3)
            for n in range(10):
                assert await writer.add(payload(0, n)) == n
            await present.recover_ledger(writer.ledger_id)
            if deleted:
                await present.delete_ledger(writer.ledger_id)
            for bookie in running:
                bookie.kill()
                shutil.rmtree(bookie.directory)
                await present.metadata.cookies.delete(BookieId(bookie.name))
            for bookie in running:
                bookie.start(wait=False)
            for bookie in running:
                bookie.wait_ready()
            with pytest.raises(LedgerFencedError):
                await writer.add(b"of the past")

    with Cluster(tmp_path, 3, [f"bkctl.checkFirstAdds={str(checked).lower()}"], uri=uri) as running:
        asyncio.run(scenario(running))
