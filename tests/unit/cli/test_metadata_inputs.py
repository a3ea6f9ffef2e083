"""Backups, undo records and lists of ledger ids: ordinary variants are read, hostile ones are refused."""

import gzip
import io
import json
import random
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import BadInputError, CorruptDataError
from bkctl.operations.metadata import backup_file
from bkctl.operations.metadata.undo_records import find_undo_record, read_changes
from bkctl.types import MetadataState
from tests.support.sweeps import sweep
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.cli.metadata_fixtures import backup, create_ledgers, full

pytestmark = pytest.mark.slow

__all__ = ["backup", "full"]  # fixtures

DEEP = b"[" * 100_000 + b"\n"
ODD: list[Any] = [
    None, True, -1, 1 << 70, 1.5, float("inf"), float("nan"), "", "/", "x", "/a//b", "/a/../b", "\ud800",
    "\0", "é" * 5_000, "AAAA", "/etc", [], [1], ["/x/"], [[]], {}, {"a": 1},
]  # fmt: skip


def mutants(lines: list[bytes], count: int) -> Iterator[list[bytes]]:
    """Yield the lines with one field replaced or removed, or with one line garbled."""
    for seed in range(count):
        chance, changed = random.Random(seed), list(lines)
        at = chance.choice([0, chance.randrange(len(lines))])
        fields = json.loads(lines[at])
        key = chance.choice(sorted(fields))
        if seed % 4 == 0:
            cut = chance.randrange(len(lines[at]))
            changed[at] = lines[at][:cut] + chance.randbytes(chance.randrange(3)) + lines[at][cut + 1 :]
        else:
            fields[key] = chance.choice(ODD)
            if seed % 4 == 1:
                del fields[key]
            changed[at] = json.dumps(fields).encode() + b"\n"
        yield changed


def sealed(lines: list[bytes]) -> bytes:
    """A backup with a correct checksum, so that the parser cannot rely on it."""
    data = b"".join(lines)
    return data + json.dumps({"nodes": len(lines) - 1, "sha256": sha256(data).hexdigest()}).encode()


def backup_lines(backup: Path) -> list[bytes]:
    return gzip.decompress(backup.read_bytes()).splitlines(keepends=True)[:-1]


@pytest.fixture
def record(bkctl: Bkctl, uri: str, tmp_path: Path) -> Path:
    create_ledgers(uri, [MetadataState.CLOSED] * 2)
    words = ["ledger", "delete", "0", "1", "--confirm", "2", "--undo-file", str(tmp_path / "undo"), "-u", uri]
    assert bkctl(*words).code == 0
    return tmp_path / "undo"


@pytest.mark.system
def test_fuzzed_backups_are_read_or_refused(bkctl: Bkctl, backup: Path) -> None:
    accepted = 0
    for lines in mutants(backup_lines(backup), 1_500):
        backup.write_bytes(sealed(lines))
        with suppress(CorruptDataError):
            assert len(list(backup_file.read_nodes(backup))) == len(lines) - 1
            accepted += 1
            if accepted % 10 == 0:
                assert bkctl("metadata", "verify", str(backup)).code in (0, 7)
    assert 50 < accepted < 1_000


@pytest.mark.system
def test_fuzzed_undo_records_are_read_or_refused(bkctl: Bkctl, uri: str, record: Path) -> None:
    accepted = 0
    for lines in mutants(record.read_bytes().splitlines(keepends=True), 1_000):
        record.write_bytes(b"".join(lines))
        with suppress(CorruptDataError, BadInputError):
            assert len(list(read_changes(find_undo_record(str(record))))) <= 2
            accepted += 1
            if accepted % 20 == 0:
                assert bkctl("undo", "show", str(record), "-u", uri).code in (0, 4)
    assert 50 < accepted < 900


@sweep("how", ["deep", "long line", "expands", "foreign path"])
def test_a_hostile_backup_is_refused_in_one_line(
    bkctl: Bkctl, backup: Path, how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup_file, "_EXPANDED_FREELY_BYTES", 8 << 20)
    lines, told = {
        "deep": ([DEEP], "nested more than"),
        "long line": ([b" " * (5 << 20)], "longer than 4 MiB"),
        "expands": (
            [b'{"path":"/ledgers/%d","data":""%s}\n' % (n, b" " * 3_000_000) for n in range(4)],
            "gunzip",
        ),
        "foreign path": ([b'{"path":"/admin/policies","data":"AAAA"}\n'], "out of order"),
    }[how]
    backup.write_bytes(gzip.compress(sealed([backup_lines(backup)[0], *lines])))
    result = bkctl("metadata", "verify", str(backup))
    assert (result.code, result.err.count("\n"), told in result.err) == (7, 1, True), result.err


def test_a_backup_is_read_after_gunzip(bkctl: Bkctl, full: str, backup: Path) -> None:
    backup.write_bytes(gzip.decompress(backup.read_bytes()))
    assert items(bkctl, "metadata", "diff", str(backup), "-u", full) == []


@pytest.mark.parametrize(("place", "code"), [(0, 2), (1, 7), (3, 7)])
def test_a_deeply_nested_undo_record_is_refused_in_one_line(
    bkctl: Bkctl, uri: str, record: Path, place: int, code: int
) -> None:
    lines = record.read_bytes().splitlines(keepends=True)
    record.write_bytes(b"".join([*lines[:place], DEEP, *lines[place:]]))
    result = bkctl("undo", "show", str(record), "-u", uri)
    assert (result.code, result.err.count("\n")) == (code, 1), result.err


def test_the_torn_end_of_an_undo_record_is_ignored(bkctl: Bkctl, uri: str, record: Path) -> None:
    record.write_bytes(record.read_bytes()[:-20])
    assert len(items(bkctl, "undo", "show", str(record), "-u", uri)) == 1


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("text", ["0 # old topic\n1\n", '"0"\r\n"1"\r\n', "# é\n'0' 0x1"])
def test_ids_on_stdin_may_have_comments_and_quotes(
    bkctl: Bkctl, uri: str, text: str, encoding: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_ledgers(uri, [MetadataState.CLOSED] * 2)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode(encoding))))
    assert [row["ledger_id"] for row in items(bkctl, "ledger", "show", "-", "-u", uri)] == [0, 1]


@pytest.mark.parametrize("word", ["x", "9" * 5_000], ids=["letter", "long"])
def test_a_wrong_id_on_stdin_is_named_with_its_line(
    bkctl: Bkctl, uri: str, word: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(f"0\n\n{word}\n".encode())))
    result = bkctl("ledger", "show", "-", "-u", uri)
    assert (result.code, result.err.startswith("bkctl: stdin, line 3: ")) == (2, True)
