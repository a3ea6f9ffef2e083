"""Backup, diff, restore and cluster removal through `BookKeeperAdmin`, including stale plans."""

import asyncio
import io
from pathlib import Path

import pytest

from bkctl.errors import BadInputError, ConflictError, NoClusterError, NotRecordedError, RefusedError
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.recording_tree import NodeChange
from bkctl.metadata.store import MetadataStore
from bkctl.operations import BlockingBookKeeperAdmin, BookKeeperAdmin, Progress
from bkctl.operations.metadata.recording import new_undo_log_tree, undo_scope
from bkctl.operations.metadata.undo_log import UndoLogWriter
from bkctl.operations.metadata.undo_records import list_undo_records, read_changes
from bkctl.streams.binding import bind_namespace
from bkctl.streams.store import StreamStore
from bkctl.types import MetadataState
from tests.unit.operations.sqlite_cluster import (
    Events,
    add_ledgers,
    bookie,
    read_ledger,
    session,
    stored_ids,
    uri_in,
    write_ledger,
)

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def few_skipped_ids(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bkctl.metadata.copying._IDS_MIN", 5)


async def backup_of(uri: str, file: Path) -> Path:
    async with await BookKeeperAdmin.connect(uri) as admin:
        await admin.backup_metadata(file)
    return file


async def register_bookie(uri: str) -> None:
    async with session(uri) as store:
        await store.tree.create(f"{store.root}/available/b1:3181")


async def test_a_backup_reports_progress_and_is_compared_with_later_states(
    uri: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    deleted, _ = await add_ledgers(uri, 2)
    first, second, events = tmp_path / "first.gz", tmp_path / "second.gz", Events()
    async with await BookKeeperAdmin.connect(uri) as admin:
        result = await admin.backup_metadata(str(first), progress=events.append)
        assert (result.ledgers, result.size_bytes) == (2, first.stat().st_size)
        assert events[-1] == Progress("nodes", result.nodes, None, finished=True)
        with pytest.raises(ConflictError, match="exists"):
            await admin.backup_metadata(first)
        assert (await admin.diff_metadata(first)).differences == ()
        await admin.delete_ledgers(await admin.plan_ledger_deletion([deleted]))
        (added,) = await add_ledgers(uri, 1)
        diff = await admin.diff_metadata(first)
        await admin.backup_metadata(stream := io.BytesIO())
    changes = [(each.subject.name, each.change) for each in diff.differences]
    assert changes == [(str(deleted), "deleted"), (str(added), "added")]
    second.write_bytes(stream.getvalue())
    assert await BookKeeperAdmin.diff_backups(first, second) == diff
    assert capsys.readouterr() == ("", "")


async def test_verification_names_the_invalid_nodes_of_a_store_and_of_its_backup(
    uri: str, tmp_path: Path
) -> None:
    _, corrupt = await add_ledgers(uri, 2)
    async with await BookKeeperAdmin.connect(uri) as admin, session(uri) as store:
        intact = await admin.verify_metadata()
        assert (intact.problems, intact.nodes > 2) == ((), True)
        await store.tree.set(store.ledgers._path(corrupt), b"not metadata", 0)
        result = await admin.verify_metadata()
        await admin.backup_metadata(tmp_path / "backup.gz")
    assert [each.subject for each in result.problems] == [("ledger", str(corrupt))]
    assert await BookKeeperAdmin.verify_backup(tmp_path / "backup.gz") == result


async def test_a_backup_is_restored_into_a_store_that_does_not_exist_yet(uri: str, tmp_path: Path) -> None:
    ledger_ids, target = await add_ledgers(uri, 2), uri_in(tmp_path, "new")
    file = await backup_of(uri, tmp_path / "backup.gz")
    plan = await BookKeeperAdmin.plan_restore(target, file, progress=(events := Events()).append)
    assert (plan.ledgers, plan.unclosed_ledgers, plan.missing_nodes) == (2, 2, plan.nodes)
    assert ["restored as IN_RECOVERY" in notice for notice in events.notices] == [True]
    assert not (tmp_path / "new.db").exists()
    assert (await BookKeeperAdmin.restore(plan)).restored_nodes == plan.nodes
    assert (await BookKeeperAdmin.restore(plan)).restored_nodes == 0
    async with await BookKeeperAdmin.connect(target) as admin:
        assert list((await admin.list_ledgers(state=MetadataState.IN_RECOVERY)).ledgers) == ledger_ids


@pytest.mark.parametrize("change", ["ledger", "bookie", "file", "stream"])
async def test_a_stale_restore_plan_writes_nothing(uri: str, tmp_path: Path, change: str) -> None:
    target, file = uri_in(tmp_path, "new"), tmp_path / "backup.gz"
    (ledger_id,) = await add_ledgers(uri, 1)
    async with session(uri) as store:
        await bind_namespace(store.tree, store.uri, "/logs")
        await StreamStore(store.tree, "/logs", 0).create("orders")
    plan = await BookKeeperAdmin.plan_restore(target, await backup_of(uri, file))
    async with session(target) as store:
        if change == "ledger":
            await add_ledgers(target, 2)
            await store.ledgers.delete(ledger_id)
        elif change == "bookie":
            await register_bookie(target)
        elif change == "file":
            await add_ledgers(other := uri_in(tmp_path, "other"), 1)
            file.unlink()
            await backup_of(other, file)
        else:
            await bind_namespace(store.tree, store.uri, "/logs")
            await StreamStore(store.tree, "/logs", 0).create("orders")
            await store.tree.set("/logs/orders/<default>/maxtxid", b"7", ANY_VERSION)
    reason = {"ledger": "not empty", "bookie": "stop them", "file": "another backup", "stream": "replace 1"}
    with pytest.raises(RefusedError if change == "bookie" else ConflictError, match=reason[change]):
        await BookKeeperAdmin.restore(plan)
    assert ledger_id not in await stored_ids(target)


async def test_a_deleted_ledger_returns_from_a_backup_or_from_its_exported_metadata(
    uri: str, tmp_path: Path
) -> None:
    async with bookie(uri, tmp_path), await BookKeeperAdmin.connect(uri) as admin:
        saved, exported = await write_ledger(uri, [b"saved"]), await write_ledger(uri, [b"exported"])
        file = await backup_of(uri, tmp_path / "backup.gz")
        await admin.export_ledger_metadata(exported, tmp_path / "one")
        await admin.delete_ledgers(await admin.plan_ledger_deletion([saved, exported]))
        restore = await admin.plan_partial_restore(file, ledger_ids=[saved])
        import_ = await admin.plan_metadata_import(exported, tmp_path / "one")
        assert await stored_ids(uri) == []
        assert [step.ledger_id for step in (await admin.partial_restore(restore)).restored] == [saved]
        assert [step.ledger_id for step in (await admin.import_ledger_metadata(import_)).restored] == [
            exported
        ]
        assert [await read_ledger(uri, each) for each in (saved, exported)] == [[b"saved"], [b"exported"]]
        with pytest.raises(BadInputError, match="needs at least one"):
            await admin.plan_partial_restore(file)
        with pytest.raises(BadInputError, match="unknown kind 'ledgers'"):
            await admin.plan_partial_restore(file, kinds="ledgers")
    await add_ledgers(other_uri := uri_in(tmp_path, "other"), 0)
    async with await BookKeeperAdmin.connect(other_uri) as other:
        with pytest.raises(RefusedError, match="belongs to the cluster"):
            await other.partial_restore(restore)
        with pytest.raises(RefusedError, match="the plan belongs to the cluster"):
            await other.import_ledger_metadata(import_)


async def test_a_stale_removal_plan_spares_a_new_cluster_and_a_running_one(uri: str) -> None:
    await add_ledgers(uri, 2)
    old = await BookKeeperAdmin.plan_cluster_removal(uri)
    formatted = await BookKeeperAdmin.format(old)
    assert (old.ledgers, formatted.ledgers, await stored_ids(uri)) == (2, 2, [])
    ledger_ids = await add_ledgers(uri, 1)
    with pytest.raises(RefusedError, match=f"this cluster is {formatted.instance_id}"):
        await BookKeeperAdmin.nuke(old)
    new = await BookKeeperAdmin.plan_cluster_removal(uri)
    await register_bookie(uri)
    for remove in BookKeeperAdmin.nuke, BookKeeperAdmin.format:
        with pytest.raises(RefusedError, match="stop them first"):
            await remove(new)
    assert await stored_ids(uri) == ledger_ids


def test_the_blocking_form_nukes_a_cluster_and_restores_it_from_the_undo_log(uri: str) -> None:
    ledger_ids = asyncio.run(add_ledgers(uri, 2))
    result = BlockingBookKeeperAdmin.nuke(BlockingBookKeeperAdmin.plan_cluster_removal(uri))
    with pytest.raises(NoClusterError):
        BlockingBookKeeperAdmin(uri)
    BlockingBookKeeperAdmin.restore(BlockingBookKeeperAdmin.plan_restore(uri, result.backup))
    with BlockingBookKeeperAdmin(uri) as admin:
        assert list(admin.list_ledgers().ledgers) == ledger_ids
        (record,) = admin.list_undo_records()
        assert (record.command, record.backup) == ("BookKeeperAdmin.nuke", str(result.backup))
        with pytest.raises(RefusedError, match="restore its backup"):
            admin.plan_undo(record)


async def test_changes_go_to_the_record_of_their_operation_or_else_of_the_session(uri: str) -> None:
    await add_ledgers(uri, 0)
    store = await MetadataStore.open(uri, tree=new_undo_log_tree(uri))
    ended = asyncio.Event()

    async def delete_later() -> None:
        await ended.wait()
        await store.tree.delete("/late", ANY_VERSION)

    try:
        with undo_scope(store, "create"):
            for path in "/now", "/late":
                await store.tree.create(path, b"data")
        with undo_scope(store, "delete"):
            await store.tree.delete("/now", ANY_VERSION)
            late = asyncio.create_task(delete_later())
        ended.set()
        await late
    finally:
        await store.close()
    found = {each.command: [change.path for change in read_changes(each)] for each in list_undo_records()}
    assert found == {"BookKeeperAdmin.delete": ["/now"], "BookKeeperAdmin": ["/late"]}


async def test_records_of_one_millisecond_are_separate_and_a_closed_one_rejects_changes(
    uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with session(uri) as store:
        with monkeypatch.context() as frozen:
            frozen.setattr("time.time_ns", lambda: 10**18)
            writers = [UndoLogWriter(uri, store.tree, store.root) for _ in range(3)]
        change = NodeChange("/node", b"data", 0, None)
        await asyncio.gather(*(writer.keep(change) for writer in writers))
        for writer in writers:
            writer.close()
        with pytest.raises(NotRecordedError, match="the operation has ended"):
            await writers[0].keep(change)
    assert [record.change_count() for record in list_undo_records()] == [1, 1, 1]
