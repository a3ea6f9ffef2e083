"""A failed import leaves nothing that looks like a complete ledger, and repeating it completes it."""

import asyncio
import hashlib
import io
from dataclasses import replace

import pytest

from bkctl.client import BookKeeper
from bkctl.errors import CorruptDataError, LedgerFencedError, PartialResultError, ReadError
from bkctl.formats import ledger_metadata
from bkctl.metadata.import_progress import ImportProgress
from bkctl.operations import BookKeeperAdmin, Progress
from bkctl.operations.ledgers import import_
from bkctl.operations.ledgers.archive import ArchiveWriter, read_archive
from bkctl.operations.ledgers.discard import discard_if_empty, discard_ledger
from bkctl.operations.ledgers.reading import open_reader
from bkctl.types import MetadataState
from tests.unit.operations.sqlite_cluster import EMPTY, bookie, read_ledger, stored_ids

pytestmark = pytest.mark.slow

PAYLOADS = {70: [b"a0", b"a1"], 71: [b"b0", b"b1", b"last payload"]}
IMPORTS = "/ledgers/underreplication/bkctl/imports"

with_any_ids = pytest.mark.parametrize("new_ids", [False, True], ids=["same ids", "new ids"])


def archive() -> io.BytesIO:
    writer = ArchiveWriter(file := io.BytesIO())
    for ledger_id, payloads in PAYLOADS.items():
        closed = EMPTY.with_closed(len(payloads) - 1, sum(map(len, payloads)))
        writer.begin(ledger_id, replace(closed, ctime_ms=ledger_id))
        for entry_id, payload in enumerate(payloads):
            writer.add(ledger_id, entry_id, [payload])
    writer.finish()
    return io.BytesIO(file.getvalue())


def corrupt_archive() -> io.BytesIO:
    return io.BytesIO(archive().getvalue().replace(b"last payload", b"lost payload"))


def run_import(client, source=None, **options):
    return BookKeeperAdmin.from_client(client).import_ledgers(source or archive(), **options)


async def contents(uri):
    return [await read_ledger(uri, ledger_id) for ledger_id in await stored_ids(uri)]


async def leave_partial_ledger(client, uri, *, new_ids):
    """End an import in its second ledger without the deletion, as a kill does, and return that ledger."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(import_, "discard_ledger", lambda *_: asyncio.sleep(0, False))
        with pytest.raises(CorruptDataError):
            await run_import(client, corrupt_archive(), new_ids=new_ids)
    _, partial_id = await stored_ids(uri)
    return partial_id


@with_any_ids
@pytest.mark.parametrize("failure", [CorruptDataError, asyncio.CancelledError])
async def test_a_failed_import_deletes_its_partial_ledger_and_resumes(uri, tmp_path, new_ids, failure):
    def interrupt(event):
        is_in_second_ledger = isinstance(event, Progress) and event.done == 1 and not event.finished
        if is_in_second_ledger and failure is asyncio.CancelledError:
            importing.cancel()

    async with bookie(uri, tmp_path), await BookKeeper.connect(uri) as client:
        importing = asyncio.create_task(
            run_import(client, corrupt_archive(), new_ids=new_ids, progress=interrupt)
        )
        with pytest.raises(failure):
            await importing
        assert await contents(uri) == [PAYLOADS[70]]
        result = await run_import(client, new_ids=new_ids)
        assert [each.state for each in result.ledgers] == ["there already", "imported"]
        assert [each.ledger_id for each in result.ledgers] == await stored_ids(uri)
        assert await contents(uri) == [*PAYLOADS.values()]
        assert (await client.metadata.tree.children(IMPORTS))[0] == []


@with_any_ids
async def test_the_ledger_of_a_killed_import_is_unreadable_until_it_is_resumed(uri, tmp_path, new_ids):
    async with bookie(uri, tmp_path), await BookKeeper.connect(uri) as client:
        ledger_id = await leave_partial_ledger(client, uri, new_ids=new_ids)
        for opening in client.open_ledger(ledger_id), open_reader(client, ledger_id, None):
            with pytest.raises(ReadError, match="its import has not finished"):
                await opening
        with pytest.raises(PartialResultError) as partial:
            await BookKeeperAdmin.from_client(client).export_ledgers([ledger_id], io.BytesIO())
        assert [*map(type, partial.value.result.errors)] == [ReadError]
        with pytest.raises(CorruptDataError):  # the ledger may have entries that this archive has lost
            await run_import(client, corrupt_archive(), new_ids=new_ids)
        assert ledger_id in await stored_ids(uri)
        assert (await run_import(client, new_ids=new_ids)).ledgers[1].ledger_id == ledger_id
        assert await contents(uri) == [*PAYLOADS.values()]


@with_any_ids
async def test_a_recovery_does_not_shorten_a_killed_import(uri, tmp_path, new_ids):
    async with bookie(uri, tmp_path), await BookKeeper.connect(uri) as client:
        ledger_id = await leave_partial_ledger(client, uri, new_ids=new_ids)
        assert (await client.recover_ledger(ledger_id)).metadata.value.last_entry_id == 2
        with pytest.raises(ReadError, match="its import has not finished"):
            await client.open_ledger_no_recovery(ledger_id)
        assert (await run_import(client, new_ids=new_ids)).ledgers[1].ledger_id == ledger_id
        assert await contents(uri) == [*PAYLOADS.values()]


@pytest.mark.parametrize("step", ["none", "fenced", "recovered"])
async def test_the_open_or_recovered_ledger_of_an_earlier_release_is_completed(uri, tmp_path, step):
    (*_, (archived, _)) = read_archive(archive())
    marker = hashlib.sha256(ledger_metadata.encode(archived.metadata)).hexdigest().encode()
    async with bookie(uri, tmp_path), await BookKeeper.connect(uri) as client:
        writer = await client.create_ledger(
            ensemble_size=1,
            write_quorum_size=1,
            ack_quorum_size=1,
            ledger_id=71,
            custom_metadata={"bkctl.importing": marker},
        )
        await writer.append_many(PAYLOADS[71][:2])
        await writer.abort()
        with pytest.raises(ReadError, match="its import has not finished"):
            await client.recover_ledger(71)
        if step != "none":
            fenced = (await client.fence_ledger(71)).metadata
        if step == "recovered":  # as by the Java client
            end = {"last_entry_id": 1, "length": sum(map(len, PAYLOADS[71][:2]))}
            closed = replace(fenced.value, state=MetadataState.CLOSED, **end)
            await client.metadata.ledgers.write(71, closed, fenced.version)
        assert [each.state for each in (await run_import(client)).ledgers] == ["imported"] * 2
        assert await contents(uri) == [*PAYLOADS.values()]


async def test_a_ledger_whose_new_id_was_not_recorded_is_found(uri, tmp_path):
    async with bookie(uri, tmp_path), await BookKeeper.connect(uri) as client:
        store, ledger_id = client.metadata, await leave_partial_ledger(client, uri, new_ids=True)
        marker = (await store.ledgers.read(ledger_id)).value.custom_metadata["bkctl.importing"]
        ((name,), _) = await store.tree.children(IMPORTS)
        await ImportProgress(store.tree, store.root, name, 0).record(marker.removeprefix(b"closed:"), None)
        assert (await run_import(client, new_ids=True)).ledgers[1].ledger_id == ledger_id


async def test_concurrent_imports_with_new_ids_each_create_their_own_ledgers(uri, tmp_path):
    async with bookie(uri, tmp_path), await BookKeeper.connect(uri) as client:
        await asyncio.gather(run_import(client, new_ids=True), run_import(client, new_ids=True))
        assert await contents(uri) == [*PAYLOADS.values()] * 2


@pytest.mark.parametrize("is_collected", [False, True])
async def test_the_id_of_a_recovered_ledger_is_rejected_with_the_remedy(uri, tmp_path, is_collected):
    async with bookie(uri, tmp_path) as server, await BookKeeper.connect(uri) as client:
        writer = await client.create_ledger(
            ensemble_size=1, write_quorum_size=1, ack_quorum_size=1, ledger_id=71
        )
        await writer.append_many(PAYLOADS[71])
        await client.recover_ledger(71)
        await writer.abort()
        await client.delete_ledger(71)
        if is_collected:
            await server.collector.run_next()
        (error,) = (await run_import(client)).errors
        assert (type(error), "--new-ids" in str(error)) == (LedgerFencedError, True)
        checked = await import_.check_import(client, archive(), (None, None, None), None, new_ids=False)
        assert [*map(str, checked.errors)] == [str(error)]
        assert await stored_ids(uri) == [70]


@pytest.mark.parametrize("state", ["open", "closed", "acknowledged", "in recovery", "replaced"])
async def test_a_failed_writer_deletes_only_its_own_empty_ledger(uri, tmp_path, state):
    async with bookie(uri, tmp_path), await BookKeeper.connect(uri) as client:
        writer = await client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1)
        if state == "closed":
            await writer.close()
        elif state == "acknowledged":
            await writer.append(b"entry")
        elif state == "in recovery":
            await client.fence_ledger(writer.ledger_id)
        elif state == "replaced":
            assert await discard_ledger(client, writer.ledger_id, lambda _: True)
            await client.metadata.ledgers.create(EMPTY, writer.ledger_id, creator_token=1)
        is_deleted = await discard_if_empty(client, writer)
        assert is_deleted == (state in ("open", "closed")) == (not await stored_ids(uri))
