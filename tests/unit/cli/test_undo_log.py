"""Commands record the metadata that they change or delete in the undo log."""

import asyncio
import base64
import errno
import json
import os
import stat
import tempfile
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import BadVersionError, NoNodeError, NotRecordedError
from bkctl.formats.rack_map import RACK_MAP_PATH
from bkctl.metadata.api import ANY_VERSION, CreateOp, DeleteOp, SetOp
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.recording_tree import NodeChange, RecordingTree
from bkctl.operations.metadata import undo_log
from bkctl.operations.metadata.changes import NodeState, RecordedChange, compare_node
from bkctl.operations.metadata.undo_log import UndoLogWriter, undo_directory
from bkctl.types import MetadataState
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.metadata_fixtures import create_ledgers, node


def files() -> list[Path]:
    return sorted(undo_directory().glob("*"))


def lines(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


def test_what_commands_change_or_delete_is_kept_for_their_user_alone(bkctl: Bkctl, uri: str) -> None:
    (ledger_id,) = create_ledgers(uri, [MetadataState.CLOSED])
    path = f"/ledgers/00/0000/L{ledger_id:04}"
    stored = node(uri, path)
    bkctl("ledger", "list", "-u", uri)
    assert files() == [], "there was nothing to lose"
    assert bkctl("rack", "set", "/r1", "b1", "--yes", "-u", uri).code == 0
    racks = node(uri, RACK_MAP_PATH)
    assert bkctl("rack", "delete", "b1", "--yes", "-u", uri).code == 0
    assert bkctl("ledger", "delete", str(ledger_id), "--confirm", "1", "-u", uri).code == 0
    assert len(files()) == 3
    assert {stat.S_IMODE(path.stat().st_mode) for path in files()} == {0o600}
    assert stat.S_IMODE(undo_directory().stat().st_mode) == 0o700
    found = {line["path"]: line for file in files() for line in lines(file)[1:]}
    new_racks = sha256(node(uri, RACK_MAP_PATH)[0]).hexdigest()
    for at, (data, version), new in ((path, stored, None), (RACK_MAP_PATH, racks, new_racks)):
        assert base64.b64decode(found[at]["data"]) == data
        assert (found[at]["version"], found[at]["new_sha256"]) == (version, new)
    head = lines(files()[0])[0]
    assert (head["format"], head["part"], head["metadata_uri"]) == ("bkctl-changes-1", 1, uri)
    assert head["instance_id"] == node(uri, "/ledgers/INSTANCEID")[0].decode()


def test_nothing_is_deleted_that_cannot_be_kept(
    bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def filling_up(file: int, data: bytes) -> None:
        os.write(file, data if b'"format"' in data else data[:10])
        if b'"format"' not in data:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    ledger_ids = create_ledgers(uri, [MetadataState.CLOSED] * 2)
    monkeypatch.setattr(undo_log, "_write", filling_up)
    result = bkctl("ledger", "delete", str(ledger_ids[0]), "--confirm", "1", "-u", uri)
    assert result.code == 4
    assert "was not changed: its undo record cannot be written to" in result.err
    assert "No space left on device; free some space there, or set XDG_STATE_HOME" in result.err
    assert [len(lines(file)) for file in files()] == [1], "no half of a line"
    assert bkctl("ledger", "list", "--count", "-o", "csv", "-u", uri).out == "count\n2\n"


def test_a_home_that_cannot_be_written_refuses_too(
    bkctl: Bkctl, uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (ledger_id,) = create_ledgers(uri, [MetadataState.CLOSED])
    (tmp_path / "file").touch()
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "file"))
    result = bkctl("ledger", "delete", str(ledger_id), "--confirm", "1", "-u", uri)
    assert (result.code, "Not a directory" in result.err) == (4, True)
    assert bkctl("ledger", "show", str(ledger_id), "-u", uri).code == 0


def test_where_the_home_may_not_be_written_temporary_files_keep_it(
    bkctl: Bkctl, uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(path: Path, *_: object, **__: object) -> None:
        if path == undo_directory():
            raise OSError(errno.EROFS, os.strerror(errno.EROFS), str(path))
        mkdir(path, *_, **__)

    mkdir = Path.mkdir
    ledger_ids = create_ledgers(uri, [MetadataState.CLOSED] * 2)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(Path, "mkdir", refuse)
    result = bkctl("ledger", "delete", str(ledger_ids[0]), "--confirm", "1", "-u", uri)
    second = tmp_path / f"bkctl-changes-{os.getuid()}"
    assert (result.code, f"the undo log is in {second}" in result.err) == (0, True)
    assert [len(lines(file)) for file in second.iterdir()] == [2]
    second.chmod(0o755)
    result = bkctl("ledger", "delete", str(ledger_ids[1]), "--confirm", "1", "-u", uri)
    assert (result.code, "Read-only file system" in result.err) == (4, True)


async def test_long_runs_have_parts_and_the_oldest_files_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(undo_log, "PART_BYTES", 2_000)
    monkeypatch.setattr(undo_log, "BYTES_MAX", 10_000)
    tree = MemoryTree(MemoryStore())
    await tree.open()
    record = UndoLogWriter("memory://", tree, "/ledgers")
    for version in range(50):
        await record.keep(NodeChange("/a", bytes(600), version, None))
    record.close()
    parts = [lines(path) for path in files()]
    assert sum(path.stat().st_size for path in files()) <= 10_000
    assert max(path.stat().st_size for path in files()) <= 2_000
    numbers = sorted(part[0]["part"] for part in parts)
    assert numbers == list(range(numbers[0], numbers[-1] + 1))
    assert numbers[0] > 1
    assert max(line["version"] for part in parts for line in part[1:]) == 49


async def test_changes_at_once_are_synced_together_or_refused_together(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    tree = MemoryTree(MemoryStore())
    await tree.open()
    record, synced, sync = UndoLogWriter("memory://", tree, "/ledgers"), [], os.fsync
    monkeypatch.setattr(os, "fsync", lambda file: synced.append(sync(file)))
    await asyncio.gather(*(record.keep(NodeChange("/a", b"1", version, None)) for version in range(100)))
    (file,) = files()
    assert [line["version"] for line in lines(file)[1:]] == list(range(100))
    assert len(synced) < 10

    def fail(_: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "fsync", fail)
    refused = [record.keep(NodeChange("/a", b"1", version, None)) for version in range(100, 110)]
    for error in await asyncio.gather(*refused, return_exceptions=True):
        assert isinstance(error, NotRecordedError)
    assert len(lines(file)) == 101
    record.close()


async def test_the_tree_records_before_it_changes_and_only_what_it_changes() -> None:
    store, told = MemoryStore(), list[NodeChange]()
    plain = MemoryTree(store)
    await plain.open()
    refuse = False

    async def record(change: NodeChange) -> None:
        if refuse:
            raise NotRecordedError("full")
        assert (await plain.get(change.path)).data == change.data
        told.append(change)

    tree = RecordingTree(MemoryTree(store), record)
    await tree.open()
    await plain.create("/a", b"1")
    await tree.create("/a/child", b"")
    await tree.create("/lock", b"mine", ephemeral=True)
    await tree.set("/a", b"2", ANY_VERSION)
    with pytest.raises(BadVersionError):
        await tree.set("/a", b"3", 0)
    with pytest.raises(NoNodeError):
        await tree.delete("/b", ANY_VERSION)
    await tree.delete("/lock", ANY_VERSION)
    await tree.create("/own", b"1")
    await tree.set("/own", b"2", 0)
    await tree.delete("/own", 1)
    assert told == [NodeChange("/a", b"1", 0, b"2")]
    refuse = True
    for work in (tree.set("/a", b"4", 1), tree.multi([SetOp("/a", b"4"), DeleteOp("/a/child")])):
        with pytest.raises(NotRecordedError):
            await work
    assert (await plain.get("/a")).data == b"2"
    refuse = False
    await tree.multi([DeleteOp("/a/child"), DeleteOp("/a", 1)])
    assert told[1:] == [NodeChange("/a", b"2", 1, None)]


async def test_a_node_that_is_made_anew_in_one_step_can_be_put_back() -> None:
    told = list[NodeChange]()

    async def record(change: NodeChange) -> None:
        told.append(change)

    tree = RecordingTree(MemoryTree(store := MemoryStore()), record)
    await tree.open()
    plain = MemoryTree(store)
    await plain.open()
    await plain.create("/a", b"1")
    for data in (b"2", b"3"):
        await tree.multi([DeleteOp("/a"), CreateOp("/a", data)])
    kept = [
        RecordedChange(each.path, each.data, each.version, sha256(each.new or b"").hexdigest())
        for each in told
    ]
    assert compare_node(kept, await plain.get("/a")) == (NodeState.CHANGED, b"1")
    assert compare_node(kept[:1], await plain.get("/a")) == (NodeState.CHANGED_SINCE, b"1")
