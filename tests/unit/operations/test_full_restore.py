"""What a backup contains, and how a full restore differs from it."""

from collections import Counter
from io import BytesIO

import pytest

from bkctl.errors import ConflictError, NodeExistsError, RefusedError
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_binding import decode_binding
from bkctl.formats.metadata_backup import StoredNode
from bkctl.formats.underreplication import Check
from bkctl.metadata.generations import Generations
from bkctl.operations.metadata.backup import read_live_backup
from bkctl.operations.metadata.backup_file import write_backup
from bkctl.operations.metadata.restore import (
    BackupContents,
    RestoreSelection,
    restore_all,
    restore_part,
    scan_backup,
    with_streams_under,
)
from bkctl.streams.lock import WriterLock
from bkctl.types import MetadataState
from tests.unit.metadata.world import METADATA, ROOT
from tests.unit.operations.site import CLOSED, HOME, NAMESPACE, Site, on_site


@on_site
async def test_no_client_of_the_old_store_can_write_a_restored_ledger(site: Site) -> None:
    opened, closed = await site.ledger(METADATA), await site.ledger(changes=300)
    backup = await site.backup()
    for ledger_id in (opened, closed):
        await site.touch(ledger_id, 30)
    await site.lose_everything()
    assert (await site.restore(backup)).unclosed == 1
    assert (await site.version(opened) > 30, await site.version(closed) > 330) == (True, True)
    assert (await site.other.ledgers.read(opened)).value.state is MetadataState.IN_RECOVERY

    version = await site.version(closed)
    await site.deleted(closed)
    await restore_part(site.operator, backup, RestoreSelection(ledgers=[closed]))
    assert await site.version(closed) > version


@pytest.mark.parametrize(
    ("ledgers", "unclosed", "margins"),
    [(900, 0, (256, 256)), (10_100, 100, (25, 256)), (10**6, 10**5, (8, 32))],
)
def test_a_large_restore_has_smaller_margins(ledgers: int, unclosed: int, margins: tuple[int, int]) -> None:
    contents = BackupContents(StoredNode("/", b""), Counter(ledger=ledgers), unclosed=unclosed)
    assert (contents.margin(closed=True), contents.margin(closed=False)) == margins


@pytest.mark.parametrize("store_is_lost", [True, False])
@on_site
async def test_a_restore_makes_the_checks_due_and_is_announced_to_bookies(
    site: Site, store_is_lost: bool
) -> None:
    ledger_id, marks = await site.ledger(), site.other.underreplication
    generations = Generations(site.other.tree, ROOT, site.other.layout.manager)
    await generations.accept_older_store()
    for check in Check:
        await marks.set_last_check(check, 1_700_000_000_000)
    backup, before = await site.backup(), await generations.restore_id()
    assert [node.path async for node in backup.nodes() if "timeline" in node.path] == []
    await (site.lose_everything() if store_is_lost else site.deleted(ledger_id))
    await site.restore(backup)
    assert [await marks.last_check_ms(check) for check in Check] == [None] * len(Check)
    assert await generations.restore_id() not in (None, before)


@on_site
async def test_a_cluster_with_a_running_bookie_is_refused(site: Site) -> None:
    backup = await site.backup()
    await site.other.tree.create(f"{ROOT}/available/a:3181", ephemeral=True)
    with pytest.raises(RefusedError):
        await site.restore(backup)


@on_site
async def test_streams_are_restored_with_subscribers_and_without_locks(site: Site) -> None:
    await site.write_segments(3)
    await site.upkeep.commit("billing", Dlsn(2, 3, 0))
    lock = WriterLock(site.streams, "orders", "writer")
    await lock.acquire(0)
    backup, before = await site.backup(), await site.stream()
    await lock.release()
    await site.write_segments(5)
    known = await site.streams.versions("orders")
    await site.lose_everything()
    contents = await site.restore(backup)
    assert (contents.streams, contents.problems, await site.stream()) == (1, [], before)
    assert (await site.other.tree.children(f"{HOME}/lock"))[0] == []
    now = await site.streams.versions("orders")
    assert now.allocation.version > known.allocation.version
    assert now.highest.version > known.highest.version
    assert now.max_txid.version > known.max_txid.version


@on_site
async def test_a_newer_stream_that_outlived_its_cluster_is_replaced(site: Site) -> None:
    await site.write_segments(2)
    backup, before = await site.backup(), await site.stream()
    await site.write_segments(2)
    await site.lose_everything("/app")
    assert (await site.restore(backup)).replaced_streams == 1
    assert await site.stream() == before


@on_site
async def test_streams_follow_the_cluster_to_another_root_and_other_servers(site: Site) -> None:
    await site.write_segments(2)
    backup, before, copy = await site.backup(), await site.stream(), "zk://h1:2181;h2:2181/copy/ledgers"
    with pytest.raises(ConflictError, match="--streams-under"):
        await site.restore(backup, copy)
    await site.restore(with_streams_under(backup, "/copy"), copy)
    binding = decode_binding((await site.other.tree.get(f"/copy{NAMESPACE}")).data)
    assert (binding.servers, binding.ledgers_path) == ("h1:2181,h2:2181", "/copy/ledgers")
    assert await site.stream(f"/copy{HOME}") == await site.stream() == before


@pytest.mark.parametrize("change", ["roll", "truncate", "delete"])
@pytest.mark.parametrize("after", [ROOT, f"{ROOT}/00/0000/L0000", f"{ROOT}/idgen"])
@on_site
async def test_a_stream_that_changes_during_a_backup_has_all_its_ledgers(
    site: Site, change: str, after: str
) -> None:
    await site.write_segments(3)
    live = await read_live_backup(site.other.tree, site.other.uri, site.other.layout.manager)
    paths = []
    async for node in live.nodes():
        paths.append(node.path)
        if node.path == after and change == "roll":
            await site.write_segments(2)
        elif node.path == after:
            await (site.stream_deleted() if change == "delete" else site.upkeep.truncate(Dlsn(3, 0, 0)))
    segments = [int(path[-1]) for path in paths if path.startswith(f"{HOME}/ledgers/")]
    assert segments == {"roll": [1, 2, 3], "truncate": [3], "delete": []}[change]
    assert all(f"{ROOT}/00/0000/L000{number - 1}" in paths for number in segments)


@on_site
async def test_a_pooled_ledger_that_became_a_segment_is_not_saved_in_the_pool(site: Site) -> None:
    (used,) = await site.write_segments(1)
    for name, ledger_id in (("A0", used), ("A1", 77)):
        await site.other.tree.create(
            f"{NAMESPACE}/.allocation_pool/p/{name}", b"%d" % ledger_id, parents=True
        )
    assert [n.data async for n in (await site.backup()).nodes() if "/p/A" in n.path] == [b"", b"77"]


@on_site
async def test_a_segment_without_its_ledger_is_reported(site: Site) -> None:
    ledger_ids = await site.write_segments(2)
    await site.deleted(ledger_ids[1])
    problems = (await scan_backup(await site.backup())).problems
    assert problems == [f"ledger 1 (stream {NAMESPACE}/orders, segment 2) is missing"]


@on_site
async def test_a_live_backup_finds_it_without_remembering_other_ledgers(site: Site) -> None:
    ledger_ids = await site.write_segments(2)
    await site.deleted(ledger_ids[1])
    await site.ledger()
    source = await read_live_backup(site.other.tree, site.other.uri, site.other.layout.manager)
    result = await write_backup(source, BytesIO(), None)
    assert result.missing_ledgers == (f"ledger 1 (stream {NAMESPACE}/orders, segment 2) is missing",)
    assert (result.ledgers, source.stream_ledgers) == (2, set(ledger_ids))


@pytest.mark.parametrize("driver", ["memory"], indirect=True)
@on_site
async def test_a_ledger_that_was_closed_after_the_backup_is_not_overwritten(site: Site) -> None:
    ledger_id = await site.ledger(METADATA)
    backup, path = await site.backup(), site.path(ledger_id)
    await site.other.ledgers.write(ledger_id, CLOSED, await site.version(ledger_id))
    before = await site.other.ledgers.read(ledger_id)
    with pytest.raises(ConflictError, match=f"{path} differs from the backup"):
        await site.restore(backup)
    # The ledger may also change after that check, so the write must detect it as well.
    with pytest.raises(NodeExistsError, match=f"{path} has other data than the backup"):
        await restore_all(site.operator.metadata.tree, site.other.uri, backup, await scan_backup(backup))
    assert await site.other.ledgers.read(ledger_id) == before
