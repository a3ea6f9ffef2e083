"""Listing, deletion, undo, export and import of ledgers through `BookKeeperAdmin`."""

import asyncio
import io
from pathlib import Path

import pytest

from bkctl.client import BookKeeper
from bkctl.errors import (
    BadInputError,
    ConflictError,
    CorruptDataError,
    IncorrectParameterError,
    NoSuchLedgerOnMetadataServerError,
    NotRecordedError,
    PartialResultError,
    RefusedError,
)
from bkctl.formats.ledger_path import ledger_path
from bkctl.metadata.api import ANY_VERSION
from bkctl.operations import BookKeeperAdmin, Notice, Progress
from bkctl.operations.ledgers import export
from bkctl.types import EntryId, LedgerId, MetadataState
from tests.support.polling import eventually_async
from tests.unit.operations.sqlite_cluster import (
    EMPTY,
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

PAYLOADS = [b"entry %d" % number for number in range(10)]


async def test_a_listing_filters_ledgers_and_reports_what_it_skips(uri: str) -> None:
    open_id, corrupt_id = await add_ledgers(uri, 2)
    (closed_id,) = await add_ledgers(uri, 1, EMPTY.with_closed(EntryId(4), 50))
    async with session(uri) as store:
        await store.tree.set(ledger_path(store.root, store.layout.manager, corrupt_id), b"x", ANY_VERSION)
    async with await BookKeeperAdmin.connect(uri) as admin:
        with pytest.raises(PartialResultError, match=f"ledger {corrupt_id}") as partial:
            await admin.list_ledgers(progress=(events := Events()).append)
        listing = partial.value.result
        assert (list(listing.ledgers), listing.skipped) == ([open_id, closed_id], 1)
        assert [notice.split(":")[1] for notice in events.notices] == [f" ledger {corrupt_id}"]
        assert events[-1] == Progress("ledgers", 2, None, finished=True)
        with pytest.raises(PartialResultError) as partial:
            await admin.count_ledgers(state="closed")
        assert (partial.value.result.count, partial.value.result.skipped) == (1, 1)
        assert (await admin.count_ledgers()).count == 3
        await admin.delete_ledgers(await admin.plan_ledger_deletion([corrupt_id]))
        assert list((await admin.list_ledgers(state=MetadataState.OPEN)).ledgers) == [open_id]
        assert (await admin.count_ledgers(state="closed", bookie="b1:3181")).count == 1
        assert (await admin.count_ledgers(bookie="b2:3181")).count == 0
        with pytest.raises(BadInputError, match="unknown state 'shut'"):
            await admin.list_ledgers(state="shut")


async def test_each_deletion_has_its_own_record_and_can_be_undone(uri: str, tmp_path: Path) -> None:
    async with bookie(uri, tmp_path), await BookKeeperAdmin.connect(uri) as admin:
        first, second = await write_ledger(uri, PAYLOADS), await write_ledger(uri, PAYLOADS[:3])
        plans = [
            await admin.plan_ledger_deletion([first, first, 99]),
            await admin.plan_ledger_deletion([second]),
        ]
        assert (plans[0].targets, plans[0].impact.entries, len(plans[0].impact.missing)) == (
            (first, 99),
            10,
            1,
        )
        assert await stored_ids(uri) == [first, second]
        one, other = await asyncio.gather(
            admin.delete_ledgers(plans[0]), admin.delete_ledgers(plans[1], undo_file=tmp_path / "second.undo")
        )
        assert one.deleted == (first,)
        assert isinstance(one.errors[LedgerId(99)], NoSuchLedgerOnMetadataServerError)
        records = {record.name: record.command for record in await admin.list_undo_records()}
        assert one.undo_record is not None
        assert one.undo_record != other.undo_record
        assert records == dict.fromkeys(
            [one.undo_record, other.undo_record], "BookKeeperAdmin.delete_ledgers"
        )
        assert [step.now for step in await admin.inspect_undo_record(one.undo_record)] == ["deleted"]

        plan = await admin.plan_undo(one.undo_record)
        assert await stored_ids(uri) == []
        assert [step.ledger_id for step in (await admin.undo(plan)).restored] == [first]
        assert (await stored_ids(uri), await read_ledger(uri, first)) == ([first], PAYLOADS)
        await admin.undo(await admin.plan_undo(tmp_path / "second.undo"))
        assert await stored_ids(uri) == [first, second]


async def test_a_stale_undo_plan_does_not_restore_a_ledger_whose_entries_are_gone(
    uri: str, tmp_path: Path
) -> None:
    async with bookie(uri, tmp_path) as server, await BookKeeperAdmin.connect(uri) as admin:
        ledger_id = await write_ledger(uri, PAYLOADS)
        deletion = await admin.delete_ledgers(await admin.plan_ledger_deletion([ledger_id]))
        assert deletion.undo_record is not None
        plan = await admin.plan_undo(deletion.undo_record)
        assert [step.wanted for step in plan.steps] == [True]

        async def collected() -> bool:
            await server.collector.run_now(force=True)
            assert deletion.undo_record is not None
            return not (await admin.plan_undo(deletion.undo_record)).steps[0].wanted

        await eventually_async(collected)
        result = await admin.undo(plan)
        assert (result.restored, [step.gone for step in result.blocked]) == ((), [True])
        assert await stored_ids(uri) == []


async def test_a_stale_deletion_plan_spares_ledgers_that_it_has_not_seen(uri: str) -> None:
    replaced, unchanged = await add_ledgers(uri, 2)
    async with session(uri) as store, await BookKeeperAdmin.connect(uri) as admin:
        plan = await admin.plan_ledger_deletion([replaced, unchanged, 50])
        before = (await store.ledgers.read(replaced)).value.created_ms

        async def recreated() -> bool:
            await store.ledgers.delete(replaced)
            await store.ledgers.create(EMPTY, replaced, creator_token=2)
            return (await store.ledgers.read(replaced)).value.created_ms != before

        await eventually_async(recreated)
        await store.ledgers.create(EMPTY, LedgerId(50), creator_token=2)
        result = await admin.delete_ledgers(plan)
    assert {target: type(error) for target, error in result.errors.items()} == {
        replaced: ConflictError,
        50: ConflictError,
    }
    assert await stored_ids(uri) == [replaced, 50]


async def test_plans_and_records_of_another_cluster_are_refused(uri: str, tmp_path: Path) -> None:
    other_uri = uri_in(tmp_path, "other")
    ledger_ids = await add_ledgers(uri, 1)
    await add_ledgers(other_uri, 1)
    async with await BookKeeperAdmin.connect(uri) as admin, await BookKeeperAdmin.connect(other_uri) as other:
        plan = await admin.plan_ledger_deletion(ledger_ids)
        with pytest.raises(RefusedError, match="the plan belongs to the cluster"):
            await other.delete_ledgers(plan)
        record = (await admin.delete_ledgers(plan)).undo_record
        assert record is not None
        assert await other.list_undo_records() == []
        with pytest.raises(RefusedError, match="changed another cluster"):
            await other.undo(await admin.plan_undo(record))
    assert await stored_ids(other_uri) == ledger_ids


async def test_a_deletion_needs_the_undo_log_even_with_a_plain_client(
    uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger_ids = await add_ledgers(uri, 1)
    (tmp_path / "file").touch()
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "file"))
    async with BookKeeperAdmin.from_client(await BookKeeper.connect(uri)) as admin:
        plan = await admin.plan_ledger_deletion(ledger_ids)
        with pytest.raises(ConflictError, match="exists"):
            await admin.delete_ledgers(plan, undo_file=tmp_path / "file")
        result = await admin.delete_ledgers(plan)
    assert (list(map(type, result.errors.values())), result.undo_record) == ([NotRecordedError], None)
    assert await stored_ids(uri) == ledger_ids


@pytest.mark.parametrize("target", [-1, 1 << 63, "7", 7.5])
async def test_invalid_deletion_targets_are_rejected(uri: str, target: int | str) -> None:
    await add_ledgers(uri, 0)
    async with await BookKeeperAdmin.connect(uri) as admin:
        with pytest.raises(IncorrectParameterError):
            await admin.plan_ledger_deletion([target])


async def test_an_interrupted_export_resumes_and_imports_without_an_undo_record(
    uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(event: Progress | Notice) -> None:
        if isinstance(event, Progress) and event.done == 4 and not event.finished:
            raise InterruptedError

    monkeypatch.setattr(export, "_BATCH_ENTRIES", 4)
    file = tmp_path / "ledgers.tar"
    async with bookie(uri, tmp_path), await BookKeeperAdmin.connect(uri) as admin:
        ledger_id = await write_ledger(uri, PAYLOADS)
        with pytest.raises(InterruptedError):
            await admin.export_ledgers([ledger_id], file, progress=interrupt)
        assert not file.exists()
        with pytest.raises(PartialResultError, match="lacks 1 ledger") as partial:
            await admin.export_ledgers([99, ledger_id], str(file), progress=(events := Events()).append)
        result = partial.value.result
        assert [event.done for event in events if isinstance(event, Progress)] == [0, 8, 10, 10]
        assert [(each.ledger_id, each.entries) for each in result.ledgers] == [(ledger_id, 10), (99, 0)]
        assert list(map(type, result.errors)) == [NoSuchLedgerOnMetadataServerError]
        assert [each.state for each in (await admin.import_ledgers(file)).ledgers] == ["there already"]

        async with session(uri) as store:
            await store.ledgers.delete(ledger_id)
        stream = io.BytesIO(file.read_bytes())
        (imported,) = (await admin.import_ledgers(stream)).ledgers
        assert (imported.state, imported.ledger_id, stream.closed) == ("imported", ledger_id, False)
        assert await read_ledger(uri, ledger_id) == PAYLOADS
        assert await admin.list_undo_records() == []

    assert [each.entries for each in (await BookKeeperAdmin.check_ledger_archive(file)).ledgers] == [10]
    with pytest.raises(CorruptDataError):
        await BookKeeperAdmin.check_ledger_archive(
            io.BytesIO(file.read_bytes().replace(b"entry 5", b"entry X"))
        )
