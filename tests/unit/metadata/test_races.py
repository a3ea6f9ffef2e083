"""The outcomes of races and of slow stores, each produced deterministically."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from bkctl.errors import MetadataLostError, MetadataUnreachableError
from bkctl.formats.events import Event, Report, Severity
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.copying import advance_id_counter
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.drivers.sqlite_database import Database
from bkctl.metadata.event_history import EventHistory
from bkctl.metadata.event_observer import EventObserver
from bkctl.metadata.migration_guard import MigrationGuard
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.tasks import cancel
from tests.support.pulsar_migration import PARTICIPANTS

pytestmark = pytest.mark.instant


@asynccontextmanager
async def guarded_store():
    """Yield a store with a migration guard, and the tree behind that guard."""
    tree = MemoryTree()
    store = await MetadataStore.open("memory:///ledgers", create=True, tree=MigrationGuard(tree, "/ledgers"))
    try:
        yield store, tree
    finally:
        await store.close()


def test_the_process_that_loses_the_creation_of_a_database_uses_that_of_the_winner(tmp_path, monkeypatch):
    path, winners = tmp_path / "metadata.db", []

    def publish_second(loser, draft):
        monkeypatch.undo()
        winners.append(Database(path, create=True, busy_timeout_ms=5_000))
        return loser._publish(draft)

    monkeypatch.setattr(Database, "_publish", publish_second)
    loser = Database(path, create=True, busy_timeout_ms=5_000)
    assert loser._read_instance() == winners[0]._read_instance()
    assert not list(tmp_path.glob(".metadata.db.*"))
    for database in (loser, *winners):
        database.close()


async def test_a_slow_skip_of_ledger_ids_logs_its_progress_once_a_minute(monkeypatch, caplog):
    async with guarded_store() as (_, tree):
        multi = tree.multi

        async def slow_multi(ops):
            await asyncio.sleep(40)
            return await multi(ops)

        monkeypatch.setattr(tree, "multi", slow_multi)
        await advance_id_counter(tree, "/counter", 2_000)
    assert caplog.messages == [
        "skipping the ledger ids that were in use: 500 of 2,000, about 0:02:00 left",
        "skipping the ledger ids that were in use: 1,500 of 2,000, about 0:00:40 left",
    ]


async def test_a_history_node_that_is_deleted_after_the_listing_has_no_events(monkeypatch):
    async with guarded_store() as (store, tree):
        history, get = EventHistory(tree, store.root), tree.get
        await history.append([Report(Event(1, Severity.INFO, "example", "", "text"))])

        async def delete_and_get(path):
            await tree.delete(path, ANY_VERSION)
            return await get(path)

        monkeypatch.setattr(tree, "get", delete_and_get)
        assert await history.read() == []


async def test_an_observer_records_that_replication_was_disabled():
    async with guarded_store() as (store, tree):
        observer = asyncio.create_task(EventObserver(store).run())
        await store.underreplication.set_enabled(on=False)
        await asyncio.sleep(60)
        await cancel([observer])
        (event,) = await EventHistory(tree, store.root).read()
        assert event.text == "re-replication was disabled"


async def test_closing_a_store_ends_the_wait_for_its_connection():
    async with guarded_store() as (store, tree):
        tree.suspend()
        waiting = asyncio.create_task(store.tree.connected())
        await asyncio.sleep(1)
        assert not waiting.done()
    with pytest.raises(MetadataLostError, match="was closed"):
        await waiting


async def test_a_participant_sets_its_watch_again_after_a_failure(monkeypatch):
    async with guarded_store() as (store, tree):
        exists, failures = tree.exists, [MetadataUnreachableError("no response")]

        async def fail_once(path, watcher=None):
            if path == PARTICIPANTS and failures:
                raise failures.pop()
            return await exists(path, watcher)

        monkeypatch.setattr(tree, "exists", fail_once)
        store.migration.join("bookie b:1")
        await asyncio.sleep(10)
        assert not failures
        await tree.create(PARTICIPANTS, parents=True)
        await asyncio.sleep(0.1)
        assert len(await store.migration.holders()) == 1
