"""Ledgers in a file: what was written is read again, also after an interruption, and nothing else."""

import hashlib
import io
import random
import tarfile
from functools import partial
from pathlib import Path

import pytest

from bkctl.errors import BadInputError, ConflictError, CorruptDataError
from bkctl.formats import ledger_metadata
from bkctl.operations.ledgers.archive import ArchivedLedger, ArchiveWriter, read_archive
from bkctl.types import BookieId, DigestType, EntryId, LedgerId, LedgerMetadata, MetadataState, Segment
from tests.support.fuzzing import fuzz

ENTRIES = {7: [b"", b"one", b"\xff" * 700], 8: [], (1 << 63) - 1: [b"%d" % n for n in range(40)]}
STEP = 16  # entries in one member


def metadata(payloads: list[bytes]) -> LedgerMetadata:
    return LedgerMetadata(
        1,
        1,
        1,
        (Segment(EntryId(0), (BookieId("b1"),)),),
        state=MetadataState.CLOSED,
        length=sum(map(len, payloads)),
        last_entry_id=EntryId(len(payloads) - 1),
        digest_type=DigestType.CRC32C,
        password=b"secret",
        custom_metadata={"a": b"\x00"},
    )


def write(writer: ArchiveWriter) -> None:
    """Go on where the writer stopped."""
    for number, payloads in ENTRIES.items():
        ledger_id = LedgerId(number)
        there = writer.existing.get(ledger_id)
        if there is None:
            writer.begin(ledger_id, metadata(payloads))
        for first in range(there.next_entry_id if there else 0, len(payloads), STEP):
            writer.add(ledger_id, EntryId(first), payloads[first : first + STEP])
    writer.finish()


def found_in(source: Path | io.BytesIO) -> dict[int, list[bytes]]:
    found: dict[int, list[bytes]] = {}
    last: ArchivedLedger | None = None
    for last, payloads in read_archive(source):
        found.setdefault(last.ledger_id, []).extend(payloads)
        assert last.metadata == metadata(ENTRIES[last.ledger_id])
    assert last is not None
    return found


def test_ledgers_come_back_from_a_file_and_from_a_pipe(tmp_path: Path) -> None:
    path = tmp_path / "x.tar"
    write(ArchiveWriter(str(path)))
    assert found_in(path) == ENTRIES
    assert path.stat().st_mode & 0o077 == 0
    write(ArchiveWriter(pipe := io.BytesIO()))
    assert found_in(io.BytesIO(pipe.getvalue())) == ENTRIES
    with tarfile.open(path) as tar:
        last = tar.extractfile(f"{(1 << 63) - 1}/entries/32-39")
        assert last is not None
        assert last.read(6) == b"\x00\x00\x00\x0232"
    with pytest.raises(ConflictError, match="exists"):
        ArchiveWriter(str(path))


def test_a_file_that_was_cut_off_anywhere_is_continued(tmp_path: Path) -> None:
    write(ArchiveWriter(str(tmp_path / "whole.tar")))
    whole = (tmp_path / "whole.tar").read_bytes()
    for number, size in enumerate([*range(0, len(whole), 509), len(whole)]):
        path = tmp_path / f"{number}.tar"
        Path(f"{path}.part").write_bytes(whole[:size])
        write(ArchiveWriter(str(path)))
        assert found_in(path) == ENTRIES, size


@pytest.mark.slow
def test_a_corrupt_or_incomplete_file_is_refused(tmp_path: Path) -> None:
    path, draw = tmp_path / "x.tar", random.Random(20)
    write(ArchiveWriter(str(path)))
    whole = path.read_bytes()
    for _ in range(300):
        damaged = bytearray(whole)
        damaged[at := draw.randrange(len(whole))] ^= 1 << draw.randrange(8)
        path.write_bytes(damaged)
        try:
            assert found_in(path) == ENTRIES, at  # padding, or a name that nobody reads
        except CorruptDataError:
            continue
    for size in range(0, len(whole) - 10_240, 511):
        path.write_bytes(whole[:size])
        with pytest.raises(CorruptDataError):
            found_in(path)


def test_a_partial_file_of_another_user_stays(tmp_path: Path) -> None:
    part = tmp_path / "x.tar.part"
    part.write_bytes(b"a letter" * 100)
    with pytest.raises(BadInputError, match="delete it"):
        ArchiveWriter(str(tmp_path / "x.tar"))
    assert part.read_bytes() == b"a letter" * 100


def header(name: str, size: int, kind: bytes = tarfile.REGTYPE) -> bytes:
    info = tarfile.TarInfo(name)
    info.type, info.size = kind, size
    return info.tobuf(tarfile.GNU_FORMAT)


def member(name: str, data: bytes) -> bytes:
    info = tarfile.TarInfo(name)
    info.size, info.pax_headers = len(data), {"comment": hashlib.sha256(data).hexdigest()}
    return info.tobuf(tarfile.PAX_FORMAT) + data + bytes(-len(data) % 512)


HEAD = member("bkctl-ledgers.json", b'{"format": "bkctl-ledgers-1"}')
BEGUN = HEAD + member("7/metadata", ledger_metadata.encode(metadata([b""] * 200_000)))
HOSTILE = {
    "pax header claims": header("././@PaxHeader", 4 << 30, tarfile.XHDTYPE),
    "not a regular file": header("././@PaxHeader", 0, tarfile.XHDTYPE) * 5000,
    "LongLink' is not a regular file": header("././@LongLink", 4 << 30, tarfile.GNUTYPE_LONGNAME),
    "pax header is corrupt": header("././@PaxHeader", 512, tarfile.XHDTYPE) + b"0 " * 256,
    "not a ledger archive": member("bkctl-ledgers.json", b"[" * 4000),
    "claims 20000000 bytes": HEAD + header("7/metadata", 20_000_000),
    "claims 200000000 bytes": BEGUN + header("7/entries/0-1", 200_000_000),
    "claims 200000 entries": BEGUN + member("7/entries/0-199999", b""),
    "does not consist of 2 entries": BEGUN + member("7/entries/0-1", bytes(400)),
    "does not consist of 3 entries": BEGUN + member("7/entries/0-2", bytes(8)),
    "out of order": HEAD + member(f"{1 << 63}/metadata", ledger_metadata.encode(metadata([]))),
}


@pytest.mark.parametrize("message", HOSTILE)
def test_oversized_and_nested_input_is_refused(tmp_path: Path, message: str) -> None:
    (tmp_path / "x.tar").write_bytes(HOSTILE[message])
    with pytest.raises(CorruptDataError, match=message):
        list(read_archive(str(tmp_path / "x.tar")))


@pytest.mark.system
def test_fuzzed_members_with_valid_checksums_are_read_or_refused(tmp_path: Path) -> None:
    members = {
        "bkctl-ledgers.json": b'{"format": "bkctl-ledgers-1"}',
        "7/metadata": ledger_metadata.encode(metadata([b"one", b""])),
        "7/entries/0-1": b"\0\0\0\3one\0\0\0\0",
        "bkctl-ledgers-end.json": b'{"ledgers": 1}\n',
    }

    def read(changed: str, data: bytes) -> None:
        archive = b"".join(member(*each) for each in (members | {changed: data}).items())
        (tmp_path / "x.tar").write_bytes(archive)
        list(read_archive(str(tmp_path / "x.tar")))

    for name, data in members.items():
        fuzz(partial(read, name), [data], rounds=200)
