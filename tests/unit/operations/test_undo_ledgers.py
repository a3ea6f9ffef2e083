"""The safety checks with which a ledger is restored in a running cluster."""

import asyncio
from dataclasses import replace

import pytest

from bkctl.errors import MetadataUnreachableError, MetadataVersionError
from bkctl.formats import ledger_metadata
from bkctl.inspection.restorable import Restorability
from bkctl.metadata.api import ANY_VERSION, Op
from bkctl.operations.metadata.changes import RecordedChange
from bkctl.operations.metadata.restore import RestoreSelection, import_ledger_metadata, restore_part
from bkctl.operations.metadata.undo import undo
from bkctl.types import EntryId, LedgerId, MetadataState, Segment
from tests.conformance.tree_drivers import Driver
from tests.support.polling import eventually_async
from tests.unit.metadata.world import METADATA, A, B, C
from tests.unit.operations.site import CLOSED, Site, on_site

GONE = Restorability("its entries are gone")


@on_site
async def test_an_old_writer_cannot_write_a_ledger_that_came_back(site: Site) -> None:
    ledger_id, seen = await site.ledger(changes=40), list[int]()
    changes = await site.deleted(ledger_id)

    async def watch() -> None:
        while (stat := await site.other.tree.exists(site.path(ledger_id))) is None:
            await asyncio.sleep(0)
        seen.append(stat.version)

    (step,), _ = await asyncio.gather(undo(site.operator, changes), watch())
    assert step.obstacle is None
    assert seen == [await site.version(ledger_id)], "no client sees a lower version"
    assert seen[0] > 40
    for version in (0, 40):
        with pytest.raises(MetadataVersionError):
            await site.other.ledgers.write(ledger_id, METADATA, version)


@on_site
async def test_versions_rise_through_every_way_back_even_with_stale_records(site: Site) -> None:
    ledger_id = await site.ledger()
    backup, data = await site.backup(), (await site.other.tree.get(site.path(ledger_id))).data
    await site.touch(ledger_id, 3)
    versions, first = [3], await site.deleted(ledger_id)

    async def create() -> None:
        with site.other.ledgers.recreating(ledger_id):
            _, created = await site.other.ledgers.create(CLOSED, ledger_id, creator_token=1)
        assert created.version == await site.version(ledger_id)

    latest = first
    for way in 2 * ["latest", "first", "backup", "export", "create"]:
        if way in ("latest", "first"):
            await undo(site.operator, latest if way == "latest" else first)
        elif way == "backup":
            await restore_part(site.operator, backup, RestoreSelection(ledgers=[ledger_id]))
        elif way == "export":
            await import_ledger_metadata(site.operator, ledger_id, data)
        else:
            await create()
        assert await site.version(ledger_id) > versions[-1], way
        assert site.record() == [], "nothing here may be undone"
        await site.touch(ledger_id, 20)
        versions.append(await site.version(ledger_id))
        latest = await site.deleted(ledger_id)


@on_site
async def test_a_stale_record_does_not_reopen_a_ledger(site: Site) -> None:
    ledger_id = await site.ledger(METADATA)
    first = await site.deleted(ledger_id)
    await undo(site.operator, first)
    await site.other.ledgers.write(ledger_id, CLOSED, await site.version(ledger_id))
    second = await site.deleted(ledger_id)
    (step,) = await undo(site.operator, first)
    assert "undo its latest deletion" in str(step.obstacle)
    await undo(site.operator, second)
    assert (await site.other.ledgers.read(ledger_id)).value.closed


@on_site
async def test_a_ledger_that_one_run_closed_and_deleted_comes_back_closed(site: Site) -> None:
    ledger_id = await site.ledger(METADATA)
    await site.operator.metadata.ledgers.write(ledger_id, CLOSED, 0)
    await site.operator.delete_ledger(ledger_id)
    await undo(site.operator, site.record())
    assert (await site.other.ledgers.read(ledger_id)).value.closed


@on_site
async def test_an_exported_open_ledger_comes_back_in_recovery(site: Site) -> None:
    for _ in range(2):
        step = await import_ledger_metadata(site.operator, LedgerId(7), ledger_metadata.encode(METADATA))
        assert step.obstacle is None
        assert (await site.other.ledgers.read(LedgerId(7))).value.state is MetadataState.IN_RECOVERY


@on_site
async def test_a_version_beyond_one_transaction_is_reached_also_after_an_interruption(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger_id, tree = await site.ledger(), site.operator.metadata.tree
    changes = [change._replace(version=10_000) for change in await site.deleted(ledger_id)]
    multi = tree.multi

    async def interrupted(ops: list[Op]) -> None:
        await multi(ops)
        raise MetadataUnreachableError("interrupted")

    with monkeypatch.context() as patch:
        patch.setattr(tree, "multi", interrupted)
        with pytest.raises(MetadataUnreachableError):
            await undo(site.operator, changes)
    assert (await site.other.tree.get(site.path(ledger_id))).data == b"", "unusable at a low version"
    await undo(site.operator, changes)
    found = await site.other.ledgers.read(ledger_id)
    assert (found.value.closed, found.version > 10_000) == (True, True)


@on_site
async def test_a_ledger_without_entries_is_never_created(site: Site) -> None:
    ledger_id = await site.ledger()
    changes, site.answers[ledger_id] = await site.deleted(ledger_id), GONE
    (step,) = await undo(site.operator, changes)
    assert (step.gone, site.checks, await site.ledger_ids()) == (True, 1, [])


@pytest.mark.parametrize("used", [False, True])
@on_site
async def test_a_ledger_that_is_collected_meanwhile_is_taken_back_unless_it_was_used(
    site: Site, used: bool
) -> None:
    ledger_id, versions = await site.ledger(METADATA), list[int]()
    changes = await site.deleted(ledger_id)

    async def collect() -> None:
        site.answers[ledger_id] = GONE

    async def use() -> None:
        await site.touch(ledger_id, used)
        versions.append(await site.version(ledger_id))

    site.during = {1: collect, 2: use}
    (step,) = await undo(site.operator, changes)
    assert (step.gone, await site.ledger_ids()) == (True, [ledger_id] * used)
    if not used:  # a bookie was only slow
        site.answers.clear()
        await undo(site.operator, changes)
        assert await site.version(ledger_id) > versions[0]


@on_site
async def test_a_ledger_that_is_created_meanwhile_is_not_overwritten(site: Site) -> None:
    ledger_id = await site.ledger()
    changes = await site.deleted(ledger_id)
    site.during[1] = lambda: site.other.ledgers.create(METADATA, ledger_id, creator_token=2)
    (step,) = await undo(site.operator, changes)
    assert step.obstacle
    assert (await site.other.ledgers.read(ledger_id)).value.creator_token == 2


@on_site
async def test_missing_replicas_are_marked_before_the_node_exists_and_after(site: Site) -> None:
    ledger_id, marks, seen = await site.ledger(), site.other.underreplication, list[object]()
    changes, site.answers[ledger_id] = await site.deleted(ledger_id), Restorability(None, (A,))

    async def collect() -> None:
        site.answers[ledger_id] = Restorability(None, (A, B))

    async def look() -> None:
        mark = await marks.read_marker(ledger_id)
        seen.extend([mark and mark.replicas, await marks.locked()])

    (planned,) = await undo(site.operator, changes, apply=False)
    assert (planned.lacking, await marks.read_marker(ledger_id)) == ((A,), None)
    site.during = {2: collect, 3: look}
    (step,) = await undo(site.operator, changes)
    assert seen == [(A,), {ledger_id}]
    mark = await marks.read_marker(ledger_id)
    assert (step.lacking, mark and mark.replicas, await marks.locked()) == ((A, B), (A, B), set())


@on_site
async def test_during_a_move_a_deleted_ledger_comes_back_at_once_and_is_checked_later(site: Site) -> None:
    ledger_id, marks = await site.ledger(), site.other.underreplication
    changes = await site.deleted(ledger_id)
    assert await marks.lock(ledger_id, "mover")
    (step,) = await undo(site.operator, changes)
    assert (step.obstacle, await marks.locked()) == (None, {ledger_id})
    assert await marks.read_marker(ledger_id) is not None


async def moved(site: Site) -> tuple[LedgerId, list[RecordedChange]]:
    ledger_id = await site.ledger()
    for bookie_id in A, B, C:  # a bookie without a cookie counts as decommissioned
        await site.other.cookies.create_bytes(bookie_id, b"cookie")
    elsewhere = replace(CLOSED, segments=(Segment(EntryId(0), (A, C)),))
    await site.operator.metadata.ledgers.write(ledger_id, elsewhere, 0)
    return ledger_id, site.record()


async def ensemble(site: Site, ledger_id: LedgerId) -> tuple[str, ...]:
    return (await site.other.ledgers.read(ledger_id)).value.last_segment.ensemble


@on_site
async def test_a_move_is_undone_and_the_undo_is_undone(site: Site) -> None:
    ledger_id, changes = await moved(site)
    await undo(site.operator, changes)
    assert await ensemble(site, ledger_id) == (A, B)
    await undo(site.operator, site.record())
    assert (await ensemble(site, ledger_id), await site.version(ledger_id)) == ((A, C), 3)


@pytest.mark.parametrize("trouble", ["locked", "lacks entries", "changed meanwhile", "session lost"])
@on_site
async def test_a_move_stays(site: Site, driver: Driver, trouble: str) -> None:
    ledger_id, changes = await moved(site)

    async def lose_session() -> None:
        tree = site.operator.metadata.tree
        before = tree.session_id
        await driver.lose_session(tree._tree)  # type: ignore[attr-defined]
        await eventually_async(lambda: tree.session_id != before and tree.session_state.value == "connected")

    if trouble == "locked":
        await site.other.underreplication.lock(ledger_id, "worker")
    elif trouble == "lacks entries":
        site.lacks = "b lacks 10 of its entries"
    else:
        site.during[1] = lose_session if trouble == "session lost" else lambda: site.touch(ledger_id)
    (step,) = await undo(site.operator, changes)
    assert step.obstacle
    assert await ensemble(site, ledger_id) == (A, C)


@on_site
async def test_a_recovery_is_not_undone(site: Site) -> None:
    ledger_id = await site.ledger(METADATA)
    await site.operator.metadata.ledgers.write(ledger_id, CLOSED, 0)
    (step,) = await undo(site.operator, site.record())
    assert "cannot be reverted" in str(step.obstacle)


@on_site
async def test_corrupt_metadata_is_replaced_only_with_entries_and_is_marked(site: Site) -> None:
    ledger_id, data = await site.ledger(), ledger_metadata.encode(CLOSED)
    await site.other.tree.set(site.path(ledger_id), b"corrupt", ANY_VERSION)
    site.answers[ledger_id] = GONE
    assert (await import_ledger_metadata(site.operator, ledger_id, data, update=True)).gone
    site.answers[ledger_id] = Restorability(None, (B,))
    assert (await import_ledger_metadata(site.operator, ledger_id, data, update=True)).obstacle is None
    assert await site.other.underreplication.read_marker(ledger_id) is not None


@on_site
async def test_a_selective_undo_leaves_the_other_changes_for_later(site: Site) -> None:
    first, second = await site.ledger(), await site.ledger()
    changes = await site.deleted(first) + await site.deleted(second)
    (step,) = await undo(site.operator, changes, [second])
    assert (step.path, step.obstacle) == (site.path(second), None)
    assert await site.ledger_ids() == [second]
    await undo(site.operator, changes)
    assert await site.ledger_ids() == [first, second]
