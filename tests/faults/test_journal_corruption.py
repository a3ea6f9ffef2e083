"""A bookie with corrupt or missing journals or log marks replays everything, or does not start.

Each case uses the disk of a crashed bookie, so entries after the last checkpoint are only in the journal. A
rejected start must fail with a clear error. A corrupt payload is acceptable, because the client detects it by
its digest and reads another replica.
"""

import enum
import random
import struct
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from bkctl.errors import BookieStartError, CorruptDataError
from bkctl.formats import journal as fmt
from bkctl.formats.small_files import LogMark, encode_last_mark
from tests.sim.disk import Disk, Loss
from tests.sim.storage_node import StorageNode
from tests.sim.storage_workloads import check

SECTOR = fmt.SECTOR_BYTES
MARK = Path("/ledgers-0/current/lastMark")
JOURNALS = Path("/journal-0/current")


class Crashed:
    """A crashed bookie with group commits in its journal. `bounds` has the byte range of each group."""

    def __init__(self, groups: list[list[int]], before: Callable[[StorageNode], None] | None = None) -> None:
        """Run `before`, and then write one group commit for each list of payload sizes in `groups`."""
        self.disk = Disk()
        self.node = StorageNode(self.disk, journal_bytes_max=1 << 20)
        self.node.start()
        if before is not None:
            before(self.node)
        self.bounds: list[tuple[int, int]] = []
        entry_id = 100
        for sizes in groups:
            start = self.node.journals[0].mark().offset
            for size in sizes:
                self.node.add(1 + entry_id % 2, entry_id, random.Random(entry_id).randbytes(size))
                entry_id += 1
            self.node.sync()
            self.bounds.append((start, self.node.journals[0].mark().offset))
        self.node.close()
        (self.journal,) = (path for path in self.disk.names if path.name == self._last_journal())

    def _last_journal(self) -> str:
        return fmt.file_name(self.node.journals[0].mark().journal_id)

    def data(self) -> bytes:
        return bytes(self.disk.names[self.journal].data)

    def image(self, changes: dict[Path, bytes | None]) -> Disk:
        """Return a copy of the disk in which these files are replaced, or deleted if the value is None."""
        disk = self.disk.after_power_loss(Loss.NOTHING, random.Random(0))
        for path, data in changes.items():
            if data is None:
                disk.name(path.parent, {path: None})
            else:
                disk.names[path].data[:] = data
        return disk

    def restarted(self, changes: dict[Path, bytes | None], **options: bool) -> StorageNode:
        """Start a node on the changed disk, and propagate any startup error."""
        node = StorageNode(self.image(changes), **options)  # type: ignore[arg-type]
        node.start()
        return node

    def missing(self, changes: dict[Path, bytes | None]) -> set[tuple[int, int]]:
        """Restart, and return the acknowledged entries that are missing. Startup errors propagate."""
        after = self.restarted(changes)
        found = {ids for ids in self.node.acked if isinstance(after.read(*ids), bytes)}
        after.close()
        return self.node.acked.keys() - found

    def rejected_or_intact(self, changes: dict[Path, bytes | None], where: str) -> bool:
        """Return whether the start is rejected. If not, assert that no acknowledged entry is missing."""
        try:
            missing = self.missing(changes)
        except CorruptDataError, BookieStartError:
            return True
        assert not missing, f"{where}: started without {sorted(missing)}"
        return False


@pytest.fixture(scope="module")
def crashed() -> Crashed:
    """Return a journal with group commits of one or several records, up to four sectors long."""
    return Crashed([[40], [200], [100, 100, 100], [700], [60], [300, 900, 500], [450], [130, 40]])


@pytest.mark.fault("F13")
@pytest.mark.system
def test_a_journal_cut_at_any_byte_of_its_last_group_keeps_every_other_group(crashed: Crashed) -> None:
    start, end = crashed.bounds[-1]
    data = crashed.data()
    last_ids = {entry_id for _, entry_id in sorted(crashed.node.acked, key=lambda ids: ids[1])[-2:]}
    for cut in range(start, end + 1):
        after = crashed.restarted({crashed.journal: data[:cut]})
        for (ledger_id, entry_id), entry in crashed.node.acked.items():
            found = after.read(ledger_id, entry_id)
            assert found == entry or (entry_id in last_ids and not isinstance(found, bytes)), cut
        after.close()


@pytest.mark.fault("F13", "F17")
@pytest.mark.system
def test_a_record_torn_over_reserved_zeros_is_not_served(crashed: Crashed) -> None:
    """If only a prefix of the last group is written over the zeros, each entry is intact or absent."""
    start, end = crashed.bounds[-1]
    data = crashed.data()
    for written in range(start, end + 1):
        after = crashed.restarted({crashed.journal: data[:written] + bytes(len(data) - written)})
        for (ledger_id, entry_id), entry in crashed.node.acked.items():
            found = after.read(ledger_id, entry_id)
            assert found == entry or not isinstance(found, bytes), (written, entry_id)
        after.close()


@pytest.mark.fault("F17")
def test_a_length_that_reached_the_disk_alone_makes_no_entry(crashed: Crashed) -> None:
    _, end = crashed.bounds[-1]
    data = crashed.data()
    for length in (16, 100, 1024, 1 << 20):
        torn = data[:end] + length.to_bytes(4, "big") + data[end + 4 :]
        after = crashed.restarted({crashed.journal: torn})
        check(crashed.node, after, f"length {length}")
        assert after.storage.ledger(0) is None
        after.close()


class Part(enum.Enum):
    """The structural parts of a journal. Payloads are omitted, because digests protect them."""

    FRAMING = "lengths and paddings"
    KEY_IDS = "whose key a record is, and that it is one"
    ENTRY_IDS = "the ids of an entry"


def parts(data: bytes, start: int, end: int) -> Iterator[tuple[Part, int]]:
    """Yield the part and position of each byte in a group that the replay interprets."""
    at = start
    while at < end:
        length = int.from_bytes(data[at : at + 4], "big", signed=True)
        if length < 0:
            yield from ((Part.FRAMING, at + n) for n in range(8))
            at += 8 + int.from_bytes(data[at + 4 : at + 8], "big")
            continue
        yield from ((Part.FRAMING, at + n) for n in range(4))
        ids = Part.ENTRY_IDS if data[at + 12] < 0x80 else Part.KEY_IDS
        yield from ((ids, at + n) for n in range(4, 20))
        at += 4 + length


@pytest.mark.fault("F14")
@pytest.mark.system
def test_a_flipped_framing_bit_is_rejected_or_loses_nothing(crashed: Crashed) -> None:
    """Flip every bit of the lengths and padding, also in the last group."""
    data = crashed.data()
    refused = 0
    for group, bounds in enumerate(crashed.bounds):
        for part, position in parts(data, *bounds):
            if part is Part.FRAMING:
                for bit in range(8):
                    damaged = bytearray(data)
                    damaged[position] ^= 1 << bit
                    where = f"group {group}, byte {position}, bit {bit}"
                    refused += crashed.rejected_or_intact({crashed.journal: bytes(damaged)}, where)
    assert refused > 100


@pytest.mark.fault("F14")
@pytest.mark.system
def test_a_flipped_id_bit_is_rejected(crashed: Crashed) -> None:
    """Otherwise the record would be replayed under another id, and the bookie would deny the entry."""
    data = crashed.data()
    for bounds in crashed.bounds:
        for part, position in parts(data, *bounds):
            if part is not Part.FRAMING and position % 3 == 0:  # sample a third of the bytes
                for bit in range(8):
                    damaged = bytearray(data)
                    damaged[position] ^= 1 << bit
                    assert crashed.rejected_or_intact({crashed.journal: bytes(damaged)}, str((position, bit)))


@pytest.mark.fault("F14")
def test_a_zeroed_sector_is_refused(crashed: Crashed) -> None:
    data = crashed.data()
    for bounds in crashed.bounds[:-1]:
        for at in range(*bounds, SECTOR):
            blank = bytes(min(SECTOR, bounds[1] - at))
            damaged = data[:at] + blank + data[at + len(blank) :]
            assert crashed.rejected_or_intact({crashed.journal: damaged}, f"sector at {at}") or (
                # The sector held only payload, which the digest protects.
                at not in {start for start, _ in crashed.bounds}
            )


def checkpointed(node: StorageNode) -> None:
    """Write and checkpoint a few entries, so that a log mark exists."""
    for entry_id in range(5):
        node.add(1, entry_id, b"before the mark")
    node.sync()
    node.checkpoint()


@pytest.fixture(scope="module")
def marked() -> Crashed:
    crashed = Crashed([[40], [600, 20], [100]], before=checkpointed)
    assert crashed.disk.names[MARK].durable == encode_last_mark(LogMark(0x3E9, crashed.bounds[0][0]))
    return crashed


@pytest.mark.fault("F14")
def test_a_zeroed_first_sector_of_the_last_group_is_reported(
    crashed: Crashed, caplog: pytest.LogCaptureFixture
) -> None:
    """This is what a power failure leaves, so the bookie starts, but it logs the position."""
    caplog.set_level("INFO")
    data = crashed.data()
    start, end = crashed.bounds[-2]
    crashed.restarted({crashed.journal: data[:start] + bytes(SECTOR) + data[start + SECTOR : end]}).close()
    assert f"never acknowledged, at byte {start}" in caplog.text
    caplog.clear()
    crashed.restarted({}).close()
    assert "never acknowledged" not in caplog.text


@pytest.mark.fault("F16")
@pytest.mark.parametrize("data", [None, b"", bytes(7), bytes(16), b"\xff" * 16])
def test_without_a_readable_mark_everything_is_replayed(marked: Crashed, data: bytes | None) -> None:
    assert not marked.rejected_or_intact({MARK: data}, repr(data))


@pytest.mark.fault("F16")
def test_a_log_mark_beyond_the_journal_is_rejected(marked: Crashed) -> None:
    journal_id = marked.node.journals[0].mark().journal_id
    size_bytes, end = len(marked.data()), marked.bounds[-1][1]
    for future in [
        LogMark(journal_id + 1, SECTOR),
        LogMark(journal_id << 8, SECTOR),
        LogMark(journal_id, size_bytes + 1),
        LogMark(journal_id, 1 << 40),
        LogMark(*struct.unpack(">qq", b"garbage, no mark")),
        *(LogMark(journal_id, offset) for offset in range(end + SECTOR, size_bytes + 1, SECTOR)),
    ]:
        assert marked.rejected_or_intact({MARK: encode_last_mark(future)}, str(future))


@pytest.mark.fault("F16")
@pytest.mark.parametrize("behind_bytes", [0, 4])  # the marks of bkctl and of Apache BookKeeper
def test_a_log_mark_at_the_end_of_the_data_is_accepted(marked: Crashed, behind_bytes: int) -> None:
    journal_id = marked.node.journals[0].mark().journal_id
    mark = LogMark(journal_id, marked.bounds[-1][1] + behind_bytes)
    marked.restarted({MARK: encode_last_mark(mark)}).close()


@pytest.mark.fault("F16")
def test_a_missing_journal_at_the_log_mark_is_rejected(marked: Crashed) -> None:
    with pytest.raises(BookieStartError, match=f"{marked.journal.name} is missing .* lastMark refers to it"):
        marked.restarted({marked.journal: None})
