"""Cluster removal and the undo log when the local file system fails."""

import errno
import os
import tempfile
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from bkctl.errors import NotRecordedError
from bkctl.metadata.recording_tree import RecordingTree
from bkctl.operations import BookKeeperAdmin
from bkctl.operations.metadata import undo_log
from bkctl.operations.metadata.undo_records import list_undo_records, read_changes
from tests.unit.operations.sqlite_cluster import add_ledgers, session, stored_ids


@pytest.fixture(autouse=True)
def private_fallback_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


@pytest.mark.parametrize("operation", ["format", "nuke"])
async def test_a_cluster_is_not_removed_without_a_directory_for_its_backup(uri, operation):
    ledger_ids = await add_ledgers(uri, 2)
    plan = await BookKeeperAdmin.plan_cluster_removal(uri)
    undo_log.undo_directory().parent.mkdir(parents=True, exist_ok=True)
    undo_log.undo_directory().touch()
    with pytest.raises(NotRecordedError, match=r"nothing was deleted: .*File exists; set XDG_STATE_HOME"):
        await getattr(BookKeeperAdmin, operation)(plan)
    assert await stored_ids(uri) == ledger_ids


@pytest.mark.parametrize("operation", ["format", "nuke"])
async def test_a_cluster_is_not_removed_without_an_undo_record(uri, operation, monkeypatch):
    ledger_ids = await add_ledgers(uri, 2)
    plan = await BookKeeperAdmin.plan_cluster_removal(uri)
    monkeypatch.setattr(undo_log, "_write", Mock(side_effect=OSError(errno.ENOSPC, "No space left")))
    with pytest.raises(NotRecordedError, match=r"the cluster was not changed: .*No space left; free"):
        await getattr(BookKeeperAdmin, operation)(plan)
    assert (await stored_ids(uri), list(undo_log.undo_directory().iterdir())) == (ledger_ids, [])


@pytest.mark.parametrize("failing", ["_write", "sync_directory"])
async def test_a_record_whose_header_is_not_durable_is_removed_and_can_be_retried(uri, monkeypatch, failing):
    async with session(uri) as store:
        await store.tree.create("/node", b"data")
        with closing(undo_log.UndoLogWriter(uri, store.tree, store.root)) as writer:
            tree = RecordingTree(store.tree, writer.keep)
            with monkeypatch.context() as patch:
                patch.setattr(undo_log, failing, Mock(side_effect=OSError(errno.EIO, "I/O error")))
                with pytest.raises(NotRecordedError, match=r"/node was not changed: .*I/O error"):
                    await tree.delete("/node", 0)
            assert ((await tree.get("/node")).data, undo_log.undo_files()) == (b"data", [])
            await tree.delete("/node", 0)
    (record,) = list_undo_records()
    assert [(change.path, change.data) for change in read_changes(record)] == [("/node", b"data")]


@pytest.mark.usefixtures("uri")
def test_an_existing_directory_that_is_not_writable_is_replaced_by_a_private_one(tmp_path, monkeypatch):
    usual, access = undo_log.create_undo_directory(), os.access
    # File modes do not restrict root, so the test cannot use chmod.
    monkeypatch.setattr(
        os, "access", lambda path, *rest, **more: path != usual and access(path, *rest, **more)
    )
    fallback = undo_log.create_undo_directory()
    assert (fallback.parent, fallback.stat().st_mode & 0o777) == (tmp_path, 0o700)


def test_pruning_continues_after_a_file_that_another_process_has_deleted(tmp_path, monkeypatch):
    deleted, old, new = (tmp_path / f"{name}.jsonl" for name in ("deleted", "old", "new"))
    for modified_s, path in enumerate((old, new), 1):
        path.touch()
        os.utime(path, (modified_s, modified_s))
    monkeypatch.setattr(undo_log, "FILES_MAX", 2)
    undo_log._delete_oldest_files(Mock(Path, glob=lambda _: [deleted, old, new]))
    assert (old.exists(), new.exists()) == (False, True)
