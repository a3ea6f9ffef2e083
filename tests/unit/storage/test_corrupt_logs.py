"""Garbage collection never deletes a log that the index points into, and it works with little free space."""

import struct
from collections.abc import Iterator
from pathlib import Path

import pytest

from bkctl.formats import entry_log as fmt
from bkctl.formats.entry import Digester
from bkctl.formats.index import entry_key
from bkctl.storage.fs import OsFs
from bkctl.storage.gc import log_usage
from bkctl.storage.gc.reserve import RESERVE_NAME, ReserveFiles
from bkctl.types import DigestType
from tests.support.collection import delete_dead
from tests.support.ledger_directory import KEY, Disk
from tests.support.packing import pack_entries

pytestmark = pytest.mark.slow

MIB = 1 << 20
FILLER, DEAD, LIVE, OTHER, LONE, ELSEWHERE = range(6)
KINDS = ["sealed", "sealed by Apache", "unsealed", "former journal"]


class SmallFs(OsFs):
    usable = 1 << 40

    def usable_bytes(self, path: Path) -> int:
        return self.usable

    def total_bytes(self, path: Path) -> int:
        return 64 * MIB


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Disk]:
    monkeypatch.setattr(log_usage, "_SAMPLE_BYTES", 0)  # as in a large log, whose start proves little
    disk = Disk(tmp_path, SmallFs(), log_bytes=MIB)
    yield disk
    disk.close()


def put(disk: Disk, ledger_id: int, entry_id: int, digest: DigestType, size_bytes: int = 200) -> None:
    digester = Digester(digest, b"")
    (empty,), _ = pack_entries(digester, ledger_id, entry_id, -1, 0, [b""])
    (entry,), _ = pack_entries(digester, ledger_id, entry_id, -1, 0, [b"x" * (size_bytes - len(empty))])
    if ledger_id not in disk.directory.ledgers:
        disk.directory.create_ledger(ledger_id, KEY)
    assert disk.directory.active.put(ledger_id, entry_id, entry)


def end_log(disk: Disk) -> None:
    disk.flush()
    disk.directory._writer.end_log()


def write_log(disk: Disk, kind: str, digest: DigestType = DigestType.CRC32C) -> None:
    """Log 0 has four entries each of DEAD, LIVE and OTHER, and one of LONE. ELSEWHERE is in log 1."""
    put(disk, FILLER, 0, digest, fmt.FILLER_BYTES - fmt.SIZE_BYTES)
    for ledger_id, count in ((DEAD, 4), (LIVE, 4), (OTHER, 4), (LONE, 1)):
        for entry_id in range(count):
            put(disk, ledger_id, entry_id, digest)
    end_log(disk)
    put(disk, ELSEWHERE, 0, digest)
    disk.delete(FILLER, DEAD)
    data = (disk.current / "0.log").read_bytes()
    header = fmt.unpack_header(data)
    end = header.ledgers_map_offset
    if kind == "sealed by Apache":
        disk.overwrite(0, fmt.FIELDS_END, bytes(8))
    elif kind == "unsealed":
        (disk.current / "0.log").write_bytes(fmt.pack_header() + data[fmt.HEADER_BYTES : end])
    elif kind == "former journal":
        sizes = fmt.unpack_ledgers_map(data[end:], header)
        del sizes[FILLER]
        ledgers_map = fmt.pack_ledgers_map(sizes)
        (disk.current / "0.log").write_bytes(data[:end] + ledgers_map)
        for part, position in (
            fmt.pack_filler(fmt.FILLER_BYTES),
            fmt.pack_seal(end, len(sizes), ledgers_map),
        ):
            disk.overwrite(0, position, part)


def location(disk: Disk, ledger_id: int, entry_id: int) -> tuple[int, int]:
    (found,) = disk.directory.loader.locations([entry_key(ledger_id, entry_id)])
    assert found is not None
    return fmt.unpack_location(found)


def number(value: int, code: str = "q") -> bytes:
    return struct.pack(f">{code}", value)


CORRUPTIONS = {  # offset from the entry's ledger id, bytes
    "negative ledger id": (0, number(-1907126707656498384)),
    "negative entry id": (8, number(-5)),
    "ids of the map": (0, number(-1) + number(-2)),
    "a dead ledger": (0, number(DEAD)),
    "a live ledger": (0, number(OTHER)),
    "a ledger of another log": (0, number(ELSEWHERE)),
    "an unknown ledger": (0, number(77)),
    "another entry": (8, number(3)),
    "size 0": (-4, number(0, "i")),
    "padding": (-4, b"\xf0"),
    "size of two entries": (-4, number(404, "i")),
    "size too small": (-4, number(100, "i")),
    "zeros": (-4, bytes(204)),
}


@pytest.mark.parametrize("digest", [DigestType.CRC32C, DigestType.MAC], ids=["CRC32C", "MAC"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_log_with_a_corrupt_live_entry_is_kept_and_reported(
    disk: Disk, kind: str, digest: DigestType
) -> None:
    write_log(disk, kind, digest)
    path = disk.current / "0.log"
    intact = path.read_bytes()
    for victim in ((LIVE, 0), (LIVE, 1), (LONE, 0)):
        for name, (offset, data) in CORRUPTIONS.items():
            if (victim, name) == ((LONE, 0), "size of two entries"):
                continue  # no entry follows it
            disk.overwrite(0, location(disk, *victim)[1] + offset, data)
            disk.compact(1)
            assert (path.exists(), disk.damaged()) == (True, [0]), (victim, name)
            path.write_bytes(intact)
            assert disk.collector.usage is not None
            disk.collector.usage.forget(0)
    disk.compact(1)
    assert not path.exists()
    assert isinstance(disk.read(LONE, 0), bytes)


@pytest.mark.parametrize("kind", KINDS)
def test_a_log_whose_only_live_entry_is_hidden_is_not_dead(disk: Disk, kind: str) -> None:
    write_log(disk, kind)
    disk.delete(LIVE, OTHER)
    disk.overwrite(0, location(disk, LONE, 0)[1], number(-7))
    disk.compact(1)
    assert (0 in disk.logs(), disk.damaged()) == (True, [0])


@pytest.mark.parametrize("entry_too", [False, True], ids=["map", "map and entry"])
@pytest.mark.parametrize("kind", ["sealed", "sealed by Apache", "former journal"])
def test_a_ledgers_map_that_hides_a_live_ledger_deletes_no_entry(
    disk: Disk, kind: str, entry_too: bool
) -> None:
    write_log(disk, kind)
    disk.delete(LIVE, OTHER)
    disk.overwrite(0, (disk.current / "0.log").read_bytes().rindex(number(LONE) + number(204)), number(77))
    if entry_too:
        disk.overwrite(0, location(disk, LONE, 0)[1], number(-7))
    disk.refresh()
    delete_dead(disk.collector)
    assert location(disk, LONE, 0)[0] in disk.logs()
    assert isinstance(disk.read(LONE, 0), bytes) is not entry_too


def test_an_unmapped_duplicate_in_a_former_journal_does_not_make_up_for_a_hidden_entry(disk: Disk) -> None:
    write_log(disk, "former journal")
    put(disk, LIVE, 0, DigestType.CRC32C)  # the index now has it in another log
    disk.flush()
    data = (disk.current / "0.log").read_bytes()
    header = fmt.unpack_header(data)
    end = header.ledgers_map_offset
    ledgers_map = fmt.pack_ledgers_map(fmt.unpack_ledgers_map(data[end:], header) | {LIVE: 3 * 204})
    seal = fmt.pack_seal(end, header.ledgers_count, ledgers_map)
    for part, position in ((ledgers_map, end), seal, fmt.pack_filler(fmt.FILLER_BYTES + 204)):
        disk.overwrite(0, position, part)
    disk.overwrite(0, location(disk, LIVE, 1)[1], number(-7))
    disk.compact(1)
    assert disk.damaged() == [0]


def test_a_wrong_record_in_the_metadata_cache_deletes_no_entry(disk: Disk) -> None:
    write_log(disk, "sealed")
    disk.refresh()
    assert disk.collector.usage is not None
    disk.collector.usage.logs[0] = log_usage.LogUsage(1000, 0)
    delete_dead(disk.collector)
    assert isinstance(disk.read(LONE, 0), bytes)


@pytest.mark.parametrize("corrupt", [False, True])
@pytest.mark.parametrize("kind", ["sealed", "sealed by Apache", "former journal"])
def test_a_log_of_deleted_ledgers_is_deleted_even_if_it_is_corrupt(
    disk: Disk, kind: str, corrupt: bool
) -> None:
    write_log(disk, kind)
    if corrupt:
        disk.overwrite(0, location(disk, LIVE, 1)[1] - 4, b"\xee" * 20)
    disk.delete(LIVE, OTHER, LONE)
    disk.refresh()
    delete_dead(disk.collector)
    assert disk.logs() == [1]


@pytest.mark.parametrize("kind", KINDS)
def test_a_hidden_entry_of_a_retained_ledger_is_found_too(disk: Disk, kind: str) -> None:
    write_log(disk, kind)
    disk.directory.retain_ledger(LONE)
    disk.overwrite(0, location(disk, LONE, 0)[1], number(-7))
    disk.compact(1)
    assert disk.damaged() == [0]


# -- little free space -------------------------------------------------------------------------------


@pytest.mark.parametrize(("usable", "groups"), [(MIB, []), (MIB + 300, [[0], [1]]), (2 * MIB, [[0, 1]])])
def test_a_small_compaction_needs_little_free_space(disk: Disk, usable: int, groups: list[list[int]]) -> None:
    for entry_id in range(2):
        put(disk, DEAD, entry_id, DigestType.CRC32C)
        put(disk, LIVE, entry_id, DigestType.CRC32C)
        end_log(disk)
    disk.delete(DEAD)
    disk.fs.usable = usable  # type: ignore[attr-defined]
    assert [done.deleted_ids for done in disk.compact()] == groups


def test_the_minimum_for_entry_log_creation_applies_only_to_a_full_directory(disk: Disk) -> None:
    write_log(disk, "sealed")
    disk.directory.accepts_adds = False
    assert disk.compact(usable_bytes_min_when_full=1 << 41) == []
    disk.directory.accepts_adds = True
    assert len(disk.compact(usable_bytes_min_when_full=1 << 41)) == 1


def test_the_reserve_is_released_on_a_full_disk_and_returns_when_there_is_space(tmp_path: Path) -> None:
    fs, path = SmallFs(), tmp_path / RESERVE_NAME
    reserve = ReserveFiles(fs, [tmp_path], 32 * MIB)
    reserve.replenish()
    assert not reserve.release()
    assert path.stat().st_size == 8 * MIB <= path.stat().st_blocks * 512
    fs.usable = 0
    assert (reserve.release(), reserve.release()) == (True, False)
    fs.usable = 15 * MIB
    reserve.replenish()
    assert not path.exists()
    fs.usable = 16 * MIB
    reserve.replenish()
    assert path.exists()
    ReserveFiles(fs, [tmp_path], 0).replenish()
    assert not path.exists()
