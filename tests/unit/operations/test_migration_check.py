"""The checks before and after Pulsar's migration to Oxia, and the repair of the ledger id counter."""

import pytest

from bkctl.errors import BadInputError, MetadataMigrationError, RefusedError
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.event_history import EventHistory
from bkctl.metadata.migration_target import UNFINISHED_PATH
from bkctl.operations import BookKeeperAdmin
from tests.support.pulsar_migration import PARTICIPANTS, Coordinator, migration, new_ledger, oxia, pulsar_uri

pytestmark = pytest.mark.system  # Oxia's test double is expensive

__all__ = ["migration", "oxia", "pulsar_uri"]  # fixtures

RANGE = 1 << 32


async def findings(uri: str, target: str = "") -> set[str]:
    """Return the findings that are not merely informative, as "CODE subject"."""
    checked = await BookKeeperAdmin.check_migration(uri, target)
    assert checked.ok == all(each.severity != "error" for each in checked.findings)
    return {f"{each.code} {each.subject}".strip() for each in checked.findings if each.severity != "info"}


async def with_ledgers(pulsar: Coordinator) -> None:
    """Create the ledgers 0 to 4, and delete 1 and 4."""
    store = await pulsar.cluster.open()
    created = [(await new_ledger(store))[0] for _ in range(5)]
    await store.ledgers.delete(created[1])
    await store.ledgers.delete(created[4])
    await store.close()


async def test_the_check_before_names_everything_that_would_not_move(migration) -> None:
    async with migration as pulsar:
        uri, tree = pulsar.cluster.uri, pulsar.cluster.pulsar
        assert await findings(uri, pulsar.url) == {"NO_BROKER", "ID_COUNTER_AT_RISK"}
        await tree.create(f"{PARTICIPANTS}/id-", ephemeral=True, sequential=True)
        ours = await pulsar.cluster.open()
        ours.migration.join("bookie b:1")
        await ours.tree.create("/ledgers/available/b:1", ephemeral=True)
        await pulsar.expect(2)
        assert await findings(uri, pulsar.url) == set()

        apache = await pulsar.cluster.open("zk://zookeeper.invalid:2181/ledgers")
        await apache.tree.create("/ledgers/available/readonly/j:1", ephemeral=True)
        (await pulsar.cluster.open(apache.uri.text)).migration.join("autorecovery a:1")
        await pulsar.expect(3)
        await tree.create("/ledgers/cookies/down:1", parents=True)
        pulsar.oxia.put("/ledgers/INSTANCEID", b"another")
        await pulsar.enter("FAILED")
        assert await findings(uri, pulsar.url) == {
            "BOOKIE_NOT_PARTICIPATING j:1",
            "PROCESS_CANNOT_FOLLOW autorecovery a:1",
            "BOOKIE_DOWN down:1",
            "TARGET_NOT_EMPTY",
            "EARLIER_ATTEMPT",
        }
        with pytest.raises(RefusedError, match="does not hold the cluster"):
            await BookKeeperAdmin.repair_migration(uri, pulsar.url)

        await pulsar.enter("PREPARATION")
        assert await findings(uri) >= {"MIGRATION_RUNNING", "NOT_PREPARED autorecovery a:1"}
        with pytest.raises(RefusedError, match="wait until it has ended"):
            await BookKeeperAdmin.repair_migration(uri, pulsar.url)


async def test_a_repair_before_the_migration_protects_the_counter(migration) -> None:
    async with migration as pulsar:
        uri = pulsar.cluster.uri
        await with_ledgers(pulsar)
        with pytest.raises(BadInputError, match="name its target"):
            await BookKeeperAdmin.repair_migration(uri)
        assert (await BookKeeperAdmin.repair_migration(uri, pulsar.url)).next_id == RANGE
        assert await findings(uri, pulsar.url) == {"NO_BROKER"}
        await pulsar.migrate()
        assert await findings(uri) == await findings(pulsar.new_uri) == set()


@pytest.mark.parametrize("through", ["ZooKeeper", "Oxia"])
async def test_a_lost_counter_is_found_and_repaired(migration, through: str) -> None:
    async with migration as pulsar:
        uri = pulsar.cluster.uri if through == "ZooKeeper" else pulsar.new_uri
        await with_ledgers(pulsar)
        await pulsar.migrate()
        reused, _ = await new_ledger(await pulsar.cluster.open(pulsar.new_uri))
        assert reused == 1
        found = {"LEDGER_IDS_REUSED"} if through == "ZooKeeper" else set()
        assert await findings(uri) == {"ID_COUNTER_LOST", *found}

        keys = pulsar.oxia.keys()
        planned = await BookKeeperAdmin.repair_migration(uri, dry_run=True)
        assert (planned.next_id_before, planned.next_id, pulsar.oxia.keys()) == (2, RANGE, keys)
        assert await BookKeeperAdmin.repair_migration(uri) == planned
        assert await findings(uri) == found
        assert (await new_ledger(await pulsar.cluster.open(pulsar.new_uri)))[0] >= RANGE
        again = await BookKeeperAdmin.repair_migration(uri)
        assert again.next_id == again.next_id_before


async def test_the_check_after_finds_what_was_left_behind(migration) -> None:
    async with migration as pulsar:
        uri, tree = pulsar.cluster.uri, pulsar.cluster.pulsar
        await with_ledgers(pulsar)
        await tree.create("/ledgers/cookies/j:1", parents=True)
        await tree.create("/ledgers/available/j:1", ephemeral=True)
        await pulsar.copy(without="/ledgers/cookies")
        await pulsar.enter("COMPLETED")
        await BookKeeperAdmin.repair_migration(uri)
        await tree.delete(await tree.create("/ledgers/idgen/ID-", sequential=True), ANY_VERSION)
        assert await findings(uri) == {"BOOKIE_LEFT_BEHIND j:1", "COOKIE_MISSING j:1", "OLD_STORE_IN_USE"}
        with pytest.raises(BadInputError, match="omit the target"):
            await findings(uri, pulsar.oxia.url("second"))
        pulsar.oxia.delete("/ledgers/INSTANCEID")
        assert await findings(uri) == {"CLUSTER_MISSING"}


@pytest.mark.parametrize("through", ["ZooKeeper", "Oxia"])
async def test_a_copy_is_confirmed_only_by_the_flag_or_the_operator(migration, through: str) -> None:
    async with migration as pulsar:
        uri = pulsar.cluster.uri
        store = await pulsar.cluster.open()
        store.migration.join("bookie b:1")
        await pulsar.expect(1)
        await pulsar.prepare()
        await store.close()  # no participant sees the end
        await pulsar.copy()
        await pulsar.enter("FAILED")
        assert not (await BookKeeperAdmin.repair_migration(uri, pulsar.url)).confirmed
        with pytest.raises(RefusedError, match="copy of a failed migration"):
            await BookKeeperAdmin.repair_migration(pulsar.new_uri)

        await pulsar.enter("COMPLETED")
        assert await findings(uri) == await findings(pulsar.new_uri) == {"COPY_NOT_CONFIRMED"}
        with pytest.raises(MetadataMigrationError, match="repair-migration"):
            await pulsar.cluster.open(pulsar.new_uri)
        if through == "ZooKeeper":
            assert (await BookKeeperAdmin.repair_migration(uri)).confirmed
        else:
            assert (await BookKeeperAdmin.repair_migration(pulsar.new_uri, assume_completed=True)).confirmed
        assert not pulsar.has(UNFINISHED_PATH)
        await pulsar.cluster.open(pulsar.new_uri)


@pytest.mark.parametrize("when", ["before", "after", "through Oxia"])
async def test_a_repair_is_recorded_in_the_store_that_is_in_use(migration, when) -> None:
    async with migration as pulsar:
        uri = pulsar.new_uri if when == "through Oxia" else pulsar.cluster.uri
        if when != "before":
            await pulsar.migrate()
        for dry_run in (True, False):
            await BookKeeperAdmin.repair_migration(
                uri, pulsar.url if when == "before" else "", dry_run=dry_run
            )
        store = await pulsar.cluster.open(uri if when == "before" else pulsar.new_uri)
        [event] = [each for each in await EventHistory(store.tree, store.root).read() if each.result]
        assert (event.subject, event.result) == ("BookKeeperAdmin.repair_migration", "succeeded")
        assert "://" not in event.text
