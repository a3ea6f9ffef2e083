"""Sessions that follow Pulsar's migration to the Oxia double."""

import asyncio
from dataclasses import replace

import pytest

from bkctl.errors import (
    MetadataLostError,
    MetadataMigratingError,
    MetadataMigrationError,
    MetadataStoreError,
    MetadataVersionError,
)
from bkctl.formats.events import Event, Report, Severity
from bkctl.formats.pulsar_migration import Holder
from bkctl.formats.service_info import BookieServiceInfo
from bkctl.metadata.api import ANY_VERSION, EventKind, SessionState, WatchEvent
from bkctl.metadata.event_history import EventHistory, EventQueue
from bkctl.metadata.event_observer import EventObserver
from bkctl.metadata.migration_guard import StoreUse, guard_of, store_use
from bkctl.metadata.migration_target import UNFINISHED_PATH
from bkctl.metadata.registration import RegistrationManager
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.tasks import cancel
from bkctl.streams import LogNamespace
from bkctl.types import BookieId
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually_async
from tests.support.pulsar_migration import (
    FLAG,
    Coordinator,
    coordinator_of,
    flag,
    migration,
    new_ledger,
    oxia,
    pulsar_uri,
    put,
)

pytestmark = pytest.mark.system

__all__ = ["migration", "oxia", "pulsar_uri"]  # fixtures

BOOKIE = BookieId("b:1")
REGISTRATION = f"/ledgers/available/{BOOKIE}"


async def start_bookie(pulsar: Coordinator) -> MetadataStore:
    """Return the session of a registered bookie that takes part."""
    store = await pulsar.cluster.open()
    store.migration.join(f"bookie {BOOKIE}")
    registration = RegistrationManager(store.tree, store.root)
    await registration.register(BOOKIE, BookieServiceInfo(()), readonly=False)
    await pulsar.expect(1)
    pulsar.cluster.exits.push_async_callback(registration.close)
    return store


async def followed(store: MetadataStore) -> None:
    await eventually_async(lambda: store.migration.followed, "the switch")


async def logged(caplog: pytest.LogCaptureFixture, text: str) -> None:
    await eventually_async(lambda: text in caplog.text, text)


async def test_a_bookie_is_registered_in_the_new_store_throughout(migration) -> None:
    async with migration as pulsar:
        bookie = await start_bookie(pulsar)
        assert await bookie.migration.holders() == [Holder(f"bookie {BOOKIE}", follows=True)]
        states: list[SessionState] = []
        events: list[WatchEvent] = []
        bookie.tree.on_session(states.append)
        await bookie.tree.exists("/ledgers/watched", events.append)
        await pulsar.prepare()
        registered = pulsar.oxia.record(REGISTRATION)
        assert registered is not None
        await pulsar.copy()
        assert (states, events) == ([], [])

        await pulsar.enter("COMPLETED")
        await followed(bookie)
        assert states == [SessionState.LOST, SessionState.CONNECTED]
        assert events == [WatchEvent(EventKind.LOST, "/ledgers/watched")]
        assert bookie.uri.text == pulsar.new_uri
        await bookie.migration.require_authoritative()
        await eventually_async(lambda: not pulsar.has(UNFINISHED_PATH))
        assert pulsar.oxia.record(REGISTRATION) == registered
        assert await pulsar.cluster.pulsar.exists(REGISTRATION) is None

        pulsar.oxia.expire_sessions()
        await eventually_async(lambda: pulsar.oxia.record(REGISTRATION) not in (None, registered))


async def test_ledgers_keep_their_versions_and_watches_and_ids_are_not_reused(migration) -> None:
    async with migration as pulsar:
        store = await pulsar.cluster.open()
        created = [await new_ledger(store) for _ in range(3)]
        ledger_id, first = created[0]
        await store.ledgers.delete(created[1][0])
        second = await store.ledgers.write(ledger_id, replace(first.value, custom_metadata={"a": b""}), 0)
        seen: list[int] = []
        await store.ledgers.watch(ledger_id, lambda found: seen.append(found.version if found else -1))
        await pulsar.expect(1)  # a client joins when it first writes
        await pulsar.prepare()
        with pytest.raises(MetadataMigratingError):
            await store.ledgers.write(ledger_id, first.value, second.version)
        creating = asyncio.create_task(new_ledger(store, timeout_ms=None))
        await pulsar.copy()
        # The range exists before the switch, because brokers create ledgers from that moment on.
        assert pulsar.has("/ledgers/idgen-long/HOB-0000000001")
        assert not creating.done()

        await pulsar.enter("COMPLETED")
        assert (await creating)[0] >> 32 == 1
        with pytest.raises(MetadataVersionError):
            await store.ledgers.write(ledger_id, first.value, first.version)
        await store.ledgers.write(ledger_id, first.value, second.version)
        await eventually_async(lambda: seen == [1, 2])


async def test_a_failed_migration_leaves_a_copy_that_is_refused(migration) -> None:
    async with migration as pulsar:
        bookie = await start_bookie(pulsar)
        await pulsar.prepare()
        await pulsar.copy()
        with pytest.raises(MetadataMigrationError, match="running or has failed"):
            await pulsar.cluster.open(pulsar.new_uri)
        await pulsar.enter("FAILED")
        await pulsar.expect(1)
        assert not pulsar.has(REGISTRATION)
        with pytest.raises(MetadataMigrationError, match="running or has failed"):
            await pulsar.cluster.open(pulsar.new_uri)
        ledger_id, _ = await new_ledger(bookie)

        again = Coordinator(pulsar.cluster, pulsar.oxia, "second")
        await again.migrate()
        await followed(bookie)
        await eventually_async(lambda: not again.has(UNFINISHED_PATH))
        assert again.has(REGISTRATION)
        assert await (await pulsar.cluster.open(again.new_uri)).ledgers.exists(ledger_id)


@pytest.mark.parametrize("obstacle", ["no token", "no namespace", "another cluster", "not Oxia", "secret"])
async def test_a_process_that_cannot_prepare_keeps_its_node(
    migration, obstacle: str, caplog, tmp_path
) -> None:
    async with migration as pulsar:
        await start_bookie(pulsar)
        match obstacle:
            case "no token":
                pulsar.oxia.token = "required"
            case "no namespace":
                pulsar.url = pulsar.oxia.url("missing")
            case "another cluster":
                pulsar.oxia.put("/ledgers/INSTANCEID", b"another")
            case "secret":
                pulsar.url += "?authParams=hunter2"
            case _:
                pulsar.url = f"sqlite://{tmp_path}/other.db"
        await pulsar.enter("PREPARATION")
        await logged(caplog, "keeps its participant node")
        assert len(await pulsar.participants()) == 1
        assert not pulsar.has(UNFINISHED_PATH)
        assert "hunter2" not in caplog.text

        pulsar.oxia.token = None
        await Coordinator(pulsar.cluster, pulsar.oxia, "second").prepare()


async def test_an_oxia_that_would_lose_the_versions_is_rejected(pulsar_uri: str, caplog) -> None:
    with OxiaServer(old_release=True) as old:
        async with coordinator_of(pulsar_uri, old) as pulsar:
            await start_bookie(pulsar)
            await pulsar.enter("PREPARATION")
            await logged(caplog, "0.16")
            assert len(await pulsar.participants()) == 1


async def test_the_node_is_kept_until_a_write_in_flight_has_ended(migration, monkeypatch):
    async with migration as pulsar:
        bookie = await start_bookie(pulsar)
        guard = guard_of(bookie.tree)
        assert guard is not None
        create, sent, delivered = guard.source.create, asyncio.Event(), asyncio.Event()

        async def slow(*arguments, **options) -> str:
            sent.set()
            await delivered.wait()
            return await create(*arguments, **options)

        assert guard.target is not None
        prepare, after_the_write = guard.target.prepare, []

        async def observed(*arguments) -> None:
            after_the_write.append(delivered.is_set())
            await prepare(*arguments)

        monkeypatch.setattr(guard.source, "create", slow)
        monkeypatch.setattr(guard.target, "prepare", observed)
        writing = asyncio.create_task(bookie.tree.create("/ledgers/late"))
        await sent.wait()
        other = await pulsar.cluster.open()
        other.migration.join("other")
        await pulsar.expect(2)
        await pulsar.enter("PREPARATION")
        await pulsar.expect(1)
        assert await bookie.migration.holders() == [Holder(f"bookie {BOOKIE}", follows=True)]
        delivered.set()
        await writing
        await pulsar.migrate()
        assert pulsar.has("/ledgers/late")
        assert set(after_the_write) == {True}


async def test_a_registration_that_expires_during_the_copy_is_renewed(migration) -> None:
    async with migration as pulsar:
        await start_bookie(pulsar)
        await pulsar.prepare()
        pulsar.oxia.expire_sessions()
        assert not pulsar.has(REGISTRATION)
        await eventually_async(lambda: pulsar.has(REGISTRATION))


async def test_a_process_that_starts_during_the_copy_waits_and_follows(migration) -> None:
    async with migration as pulsar:
        await pulsar.copy()
        store = await pulsar.cluster.open()
        store.migration.join("autorecovery a:1")
        stores: list[str] = []

        async def work() -> None:
            stores.append(store.uri.text)

        working = asyncio.create_task(store.migration.run_unless_migrating(work))
        await eventually_async(lambda: pulsar.has(UNFINISHED_PATH))
        await pulsar.enter("COMPLETED")
        await working
        assert stores == [pulsar.new_uri]


async def test_a_start_with_the_old_uri_follows_and_repairs_the_counter(migration, caplog) -> None:
    async with migration as pulsar:
        before = await pulsar.cluster.open()
        ledger_id, _ = await new_ledger(before)
        deleted_id, _ = await new_ledger(before)
        await before.ledgers.delete(deleted_id)
        await before.close()
        await pulsar.migrate()
        keys = pulsar.oxia.keys()

        with store_use(StoreUse.CHANGE):
            store = await pulsar.cluster.open()
        assert f"change its metadata URI to {pulsar.new_uri}" in caplog.text
        assert await store.ledgers.exists(ledger_id)
        assert pulsar.oxia.keys() == keys  # reading changes nothing
        new_id, _ = await new_ledger(store)
        assert new_id > deleted_id
        with store_use(StoreUse.READ_MIGRATED):
            assert not await (await pulsar.cluster.open()).ledgers.exists(new_id)


async def test_a_target_without_the_cluster_is_never_used(migration, caplog) -> None:
    async with migration as pulsar:
        bookie = await start_bookie(pulsar)
        await pulsar.prepare()
        await pulsar.copy(without="/ledgers/INSTANCEID")
        await pulsar.enter("COMPLETED")
        await logged(caplog, "holds no cluster")
        for request in (bookie.migration.require_authoritative, lambda: bookie.tree.children("/ledgers")):
            with pytest.raises(MetadataLostError, match="holds no cluster"):
                await request()
        with pytest.raises(MetadataMigrationError, match="holds no cluster"):
            await pulsar.cluster.open()

        pulsar.oxia.put("/ledgers/INSTANCEID", (await pulsar.cluster.pulsar.get("/ledgers/INSTANCEID")).data)
        await followed(bookie)


async def test_a_read_after_sync_never_comes_from_the_abandoned_store(migration) -> None:
    async with migration as pulsar:
        bookie = await start_bookie(pulsar)
        await pulsar.migrate()
        pulsar.oxia.put("/ledgers/new")  # as a broker that has switched first

        async def read() -> list[object]:
            await bookie.tree.sync("/ledgers")
            return [await bookie.tree.exists("/ledgers/new")]

        assert await eventually_async(read, ignoring=(MetadataStoreError,)) != [None]


async def test_a_flag_that_was_copied_to_oxia_is_ignored(migration) -> None:
    async with migration as pulsar:
        await pulsar.migrate()
        pulsar.oxia.put(FLAG, flag("COPYING"))
        for uri in (pulsar.cluster.uri, pulsar.new_uri):
            await new_ledger(await pulsar.cluster.open(uri))


async def test_other_uris_and_streams_do_not_follow(migration) -> None:
    async with migration as pulsar:
        plain = await pulsar.cluster.open("zk://zookeeper.invalid:2181/ledgers")
        plain.migration.join("plain")
        async with await LogNamespace.open(pulsar.cluster.uri, bind=True) as logs:
            await logs.create("orders")
            await pulsar.expect(2)
            assert [holder.follows for holder in await plain.migration.holders()] == [False, False]
            await pulsar.copy()
            await put(pulsar.cluster.pulsar, FLAG, flag("COMPLETED", pulsar.url))
            for store in (plain, logs.client.metadata):
                with pytest.raises(MetadataMigrationError, match="cannot follow"):
                    await store.migration.require_authoritative()
                with pytest.raises(MetadataMigrationError, match=pulsar.new_uri):
                    await store.tree.set("/ledgers", b"", ANY_VERSION)


async def test_the_history_of_events_continues_in_the_new_store(migration, monkeypatch) -> None:
    monkeypatch.setattr("bkctl.metadata.event_observer.POLL_S", 0.05)
    async with migration as pulsar:
        store = await start_bookie(pulsar)
        history, queue = EventHistory(store.tree, store.root), EventQueue(store.tree, store.root)
        await history.append([Report(Event(1, Severity.INFO, "before", "", ""))])
        await pulsar.prepare()
        pulsar.cluster.exits.push_async_callback(cancel, [asyncio.create_task(EventObserver(store).run())])
        queue.put(Severity.INFO, "during", "", "")
        await pulsar.copy()
        await pulsar.enter("COMPLETED")
        await followed(store)
        async with asyncio.timeout(60):
            while len(events := await history.read()) < 3:
                await asyncio.sleep(0.05)
        assert [each.kind for each in events] == ["before", "during", "bookie_rw"]
