"""Missing, empty or truncated index files and wrong locations prevent a start or give an error.

If a bookie responded "no such entry" or "no such ledger" for data that it had stored, a recovery could
truncate acknowledged entries. It must therefore fail to start, or fail the read.
"""

import asyncio
import shutil
from dataclasses import dataclass
from pathlib import Path

import pytest

from bkctl.errors import BkctlError, BookieStartError
from bkctl.formats import entry_log
from bkctl.formats.index import entry_key
from bkctl.formats.result_code import ResultCode
from bkctl.metadata.drivers.memory import MemoryStore
from tests.support.embedded_bookie import Wire, add, entry, fence, read, remove_labels, running_bookie

pytestmark = pytest.mark.slow

LEDGERS, ENTRIES = (7, 8), 3
FENCED = 9  # a fenced ledger without entries


@dataclass(frozen=True)
class Bookie:
    """A bookie's directory, which `restore` resets to a saved state."""

    directory: Path
    saved: Path
    metadata: MemoryStore

    @property
    def current(self) -> Path:
        return self.directory / "ledgers" / "current"

    def restore(self) -> None:
        shutil.rmtree(self.directory)
        shutil.copytree(self.saved, self.directory)
        remove_labels(self.directory, self.metadata)

    async def rejected_or_intact(self) -> bool:
        """Return whether the start fails with a clear error. If it succeeds, assert that all data
        is intact.
        """
        try:
            async with running_bookie(self.directory, metadata=self.metadata) as server:
                wire = await Wire.to(server)
                for ledger_id in LEDGERS:
                    for entry_id in range(ENTRIES):
                        answer = await wire.ask(read(ledger_id, entry_id))
                        assert answer.rc == 0, answer
                        assert answer.entry == entry(ledger_id, entry_id)
                assert (await wire.ask(add(FENCED, 0))).rc == ResultCode.EFENCED.rc
        except BkctlError, OSError:
            return True
        return False


async def work(wire: Wire) -> None:
    for ledger_id in LEDGERS:
        for entry_id in range(ENTRIES):
            assert (await wire.ask(add(ledger_id, entry_id))).rc == 0
    await wire.ask(fence(FENCED))


async def stopped_in_order(directory: Path, metadata: MemoryStore, saved: Path) -> None:
    async with running_bookie(directory, metadata=metadata) as server:
        await work(await Wire.to(server))
    shutil.copytree(directory, saved)


async def killed_after_a_checkpoint(directory: Path, metadata: MemoryStore, saved: Path) -> None:
    """Save the state of a killed bookie whose index updates are only in RocksDB's write-ahead logs.

    The journal files are deleted, as old ones would be, so that a replay cannot repair the index.
    """
    async with running_bookie(directory, metadata=metadata, journalMaxBackups="0") as server:
        await work(await Wire.to(server))
        await server.checkpointer.checkpoint()
        shutil.copytree(directory, saved)
    journal = saved / "journal" / "current"
    cookie = (journal / "VERSION").read_bytes()
    shutil.rmtree(journal)
    journal.mkdir()
    (journal / "VERSION").write_bytes(cookie)
    (saved / "ledgers" / "current" / "lastMark").unlink()


@pytest.fixture(
    scope="module", params=[stopped_in_order, killed_after_a_checkpoint], ids=lambda ended: ended.__name__
)
def made(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Bookie:
    path = tmp_path_factory.mktemp("index")
    made = Bookie(path / "bookie", path / "saved", MemoryStore())
    asyncio.run(request.param(made.directory, made.metadata, made.saved))
    made.restore()
    assert not asyncio.run(made.rejected_or_intact()), "what follows would prove nothing"
    return made


@pytest.fixture
def bookie(made: Bookie) -> Bookie:
    made.restore()
    return made


@pytest.mark.fault("F15")
@pytest.mark.parametrize("index", ["ledgers", "locations"])
@pytest.mark.parametrize("left", [None, 0, 0.5], ids=["gone", "empty", "half of it"])
@pytest.mark.system
async def test_a_corrupt_index_file_is_rejected_or_loses_nothing(
    bookie: Bookie, index: str, left: float | None
) -> None:
    refused = []
    for file in sorted((bookie.saved / "ledgers" / "current" / index).iterdir()):
        if file.name.startswith(("LOG", "OPTIONS", "rocksdict", "LOCK")):
            continue  # RocksDB's diagnostics, options and lock contain no data
        bookie.restore()
        damaged = bookie.current / index / file.name
        data = damaged.read_bytes()
        damaged.unlink()
        if left is not None:
            damaged.write_bytes(data[: int(len(data) * left)])
        if await bookie.rejected_or_intact():
            refused.append(file.name)
    assert "CURRENT" in refused
    assert any(name.startswith("MANIFEST") for name in refused)
    assert any(name.endswith((".sst", ".log")) for name in refused)


@pytest.mark.fault("F15")
@pytest.mark.parametrize("lost", [["ledgers"], ["locations"], ["ledgers", "locations"]], ids="+".join)
async def test_a_lost_index_is_refused(bookie: Bookie, lost: list[str]) -> None:
    for index in lost:
        shutil.rmtree(bookie.current / index)
    with pytest.raises(BookieStartError, match=r"has entries but .* has no index of them"):
        async with running_bookie(bookie.directory, metadata=bookie.metadata):
            pass


@pytest.mark.fault("F15", "F18")
@pytest.mark.parametrize("size_bytes", [None, 0, 512, 1040], ids=lambda size: f"{size} bytes")
async def test_a_lost_or_cut_entry_log_is_an_error_of_its_entries(
    bookie: Bookie, size_bytes: int | None
) -> None:
    log = bookie.current / "0.log"
    data = log.read_bytes()
    log.unlink()
    if size_bytes is not None:
        log.write_bytes(data[:size_bytes])
    async with running_bookie(bookie.directory, metadata=bookie.metadata) as server:
        wire = await Wire.to(server)
        for ledger_id in LEDGERS:
            for entry_id in range(ENTRIES):
                assert (await wire.ask(read(ledger_id, entry_id))).rc == ResultCode.EIO.rc
            assert (await wire.ask(read(ledger_id, ENTRIES))).rc == ResultCode.ENOENTRY.rc
        assert (await wire.ask(add(LEDGERS[0], ENTRIES))).rc == 0, "new entries go to a new log"


@pytest.mark.fault("F15")
@pytest.mark.parametrize("file", ["lastId", "lastMark", "metadata-cache"])
async def test_what_can_be_found_out_anew_may_be_lost(bookie: Bookie, file: str) -> None:
    path = bookie.current / file
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
    assert not await bookie.rejected_or_intact()


@pytest.mark.fault("F19")
async def test_a_wrong_location_is_a_read_error(tmp_path: Path) -> None:
    """A location may point to another entry, into an entry, past the end, or to a missing entry log."""
    async with running_bookie(tmp_path) as server:
        wire = await Wire.to(server)
        await work(wire)
        await server.checkpointer.checkpoint()
        directory = server.storage.directories[0]
        right = dict(zip(keys(), directory.loader.locations(keys()), strict=True))
        places = [location for location in right.values() if location is not None]
        wrong = [0, -1, 1 << 62, entry_log.pack_location(0, 1 << 20), entry_log.pack_location(77, 1028)]
        wrong += [place + shift for place in places for shift in (-4, -1, 1, 4, 16)]
        for key, location in right.items():
            ledger_id, entry_id = int.from_bytes(key[:8]), int.from_bytes(key[8:])
            for place in {*wrong, *places} - {location}:
                directory._locations.put([key], [place])
                directory.read_cache.discard(key, [])
                assert (await wire.ask(read(ledger_id, entry_id))).rc == ResultCode.EIO.rc, hex(place)
            assert location is not None
            directory._locations.put([key], [location])
            assert (await wire.ask(read(ledger_id, entry_id))).entry == entry(ledger_id, entry_id)


def keys() -> list[bytes]:
    return [entry_key(ledger_id, entry_id) for ledger_id in LEDGERS for entry_id in range(ENTRIES)]
