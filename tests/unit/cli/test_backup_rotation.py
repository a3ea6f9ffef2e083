"""`bkctl metadata backup --to DIR --keep N` deletes only its own backups, and only when that is safe."""

import asyncio
import gzip
import itertools
import shutil
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bkctl.errors import PartialResultError
from bkctl.operations import BlockingBookKeeperAdmin, Notice, Progress
from bkctl.operations.metadata import backup, backup_rotation
from bkctl.operations.metadata.backup_file import write_backup
from bkctl.streams.discovery import Namespaces
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _one_backup_a_day(monkeypatch: pytest.MonkeyPatch) -> None:
    days = itertools.count(1_800_000_000, 86_400)
    monkeypatch.setattr(backup, "time", SimpleNamespace(time=lambda: next(days)))


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "backups"


def fill(uri: str, directory: Path, count: int) -> list[Path]:
    with BlockingBookKeeperAdmin(uri) as admin:
        return [Path(str(admin.rotate_backups(directory).file)) for _ in range(count)]


def test_the_newest_backups_stay(bkctl: Bkctl, uri: str, directory: Path) -> None:
    old = fill(uri, directory, 3)
    words = ["metadata", "backup", "--to", str(directory), "--keep", "2", "-u", uri]
    assert f"deletes 2 older backups\n  {old[0]}\n  {old[1]}\n" in bkctl(*words, "--dry-run").out
    assert sorted(directory.iterdir()) == old
    (row,) = items(bkctl, *words)
    assert row["deleted"] == [str(old[0]), str(old[1])]
    assert sorted(directory.iterdir()) == [old[2], Path(row["file"])]
    assert bkctl("metadata", "verify", row["file"]).code == 0
    assert (directory.stat().st_mode & 0o777, old[2].stat().st_mode & 0o777) == (0o700, 0o600)


@pytest.mark.system
def test_other_files_are_neither_counted_nor_deleted(
    bkctl: Bkctl, uri: str, directory: Path, tmp_path: Path
) -> None:
    expired, kept, renamed, copied, linked, partial, torn, edited, junk = fill(uri, directory, 9)
    clone = f"sqlite://{tmp_path}/clone.db"  # it has the same instance id
    assert bkctl("metadata", "restore", str(kept), "--yes", "-u", clone).code == 0
    fill(clone, directory, 1)
    renamed.rename(directory / "metadata-before-upgrade.gz")
    shutil.copy(kept, copied)
    linked.symlink_to(linked.rename(tmp_path / "elsewhere.gz"))
    partial.rename(f"{partial}.part")
    torn.write_bytes(torn.read_bytes()[:-20])
    edited.write_bytes(gzip.compress(gzip.decompress(edited.read_bytes()).replace(b"LAYOUT", b"LAYOUX")))
    junk.write_text("notes\n")
    before = set(directory.iterdir())
    result = bkctl("metadata", "backup", "--to", str(directory), "--keep", "2", "-u", uri)
    assert (result.code, before - set(directory.iterdir())) == (0, {expired})
    warned = [path for path in sorted(before) if f"warning: {path}" in result.err]
    assert warned == [Path(f"{partial}.part"), torn, edited, junk]


def test_nothing_is_deleted_if_the_new_backup_is_corrupt(
    bkctl: Bkctl, uri: str, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def write_badly(source: Any, file: Path, progress: Any) -> Any:
        result = await write_backup(source, file, progress)
        file.write_bytes(file.read_bytes()[:-20])
        return result

    (old,) = fill(uri, directory, 1)
    monkeypatch.setattr(backup_rotation, "write_backup", write_badly)
    result = bkctl("metadata", "backup", "--to", str(directory), "--keep", "1", "-u", uri)
    assert (result.code, "no older one was deleted" in result.err, old.exists()) == (7, True, True)


def test_a_run_keeps_the_backup_of_a_run_that_started_later(
    uri: str, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def write_slowly(source, file, progress):
        monkeypatch.setattr(backup_rotation, "write_backup", write_backup)
        later.extend(await asyncio.to_thread(fill, uri, directory, 1))
        return await write_backup(source, file, progress)

    later = []
    monkeypatch.setattr(backup_rotation, "write_backup", write_slowly)
    with BlockingBookKeeperAdmin(uri) as admin:
        result = admin.rotate_backups(directory, keep=1)
    assert sorted(directory.iterdir()) == [result.file, *later]


@pytest.mark.fault("F74")
@pytest.mark.parametrize("days", [(1, 2, -30, 4, 5, 6), (1, 2, 9000, 4, 5, 6), (50, 51, 52, 1, 2, 3)])
def test_the_newest_backups_stay_whatever_the_clock_shows(uri, directory, monkeypatch, days):
    times, made = (1_800_000_000 + day * 86_400 for day in days), []
    monkeypatch.setattr(backup, "time", SimpleNamespace(time=lambda: next(times)))
    with BlockingBookKeeperAdmin(uri) as admin:
        for _ in days:
            made.append(admin.rotate_backups(directory, keep=2).file)
            assert set(directory.iterdir()) == set(made[-2:])


def test_a_backup_stays_if_its_streams_can_no_longer_be_read(
    bkctl: Bkctl, uri: str, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def without_permission(*_: object) -> Namespaces:
        return Namespaces((), ("/logs",))

    assert bkctl("log", "bind", "-u", uri).code == 0
    (old,) = fill(uri, directory, 1)
    monkeypatch.setattr(backup, "find_namespaces", without_permission)
    events = list[Progress | Notice]()
    with BlockingBookKeeperAdmin(uri) as admin, pytest.raises(PartialResultError) as partial:
        admin.rotate_backups(directory, keep=1, progress=events.append)
    assert partial.value.result.deleted == ()
    assert f"{old} has the streams of /logs" in str(events)


@pytest.mark.parametrize(
    "words",
    ["", "f.gz --to d", "f.gz --keep 2", "--keep 2", "--to d --keep 0", "--to missing/d", "--to metadata.db"],
)
def test_bad_arguments_write_nothing(
    bkctl: Bkctl, uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, words: str
) -> None:
    monkeypatch.chdir(tmp_path)
    result = bkctl("metadata", "backup", *words.split(), "-u", uri)
    assert (result.code, result.err.count("\n"), list(tmp_path.rglob("*.gz*"))) == (2, 1, [])
