"""The safety checks that come before a bookie deletes a ledger."""

import asyncio
import errno
import os
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bkctl.formats import request_v2 as v2
from bkctl.formats.bookie_history import DELETED_NAME, GIVEN_AWAY_NAME
from bkctl.formats.underreplication import lock_path
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.storage.fs import OsFs
from bkctl.storage.gc.reserve import RESERVE_NAME
from bkctl.types import LedgerId, LedgerMetadata, MetadataState
from tests.support.embedded_bookie import KEY, metadata_store
from tests.support.polling import eventually_async
from tests.unit.server.gc_world import ME, World, body, described, world

pytestmark = [pytest.mark.simulated, pytest.mark.slow]

ELSEWHERE = described("ab", "ac", last=14)


# -- deleted ledgers ---------------------------------------------------------------------------------


async def old_cluster(directory: Path) -> World:
    """A cluster without an INSTANCEID, so that only the cookie identifies it."""
    nodes = MemoryStore()
    w = World(directory, nodes, await metadata_store(nodes))
    await w.store.tree.delete(f"{w.store.root}/INSTANCEID", ANY_VERSION)
    await w.start()
    return w


async def test_an_empty_listing_of_a_cluster_without_an_instance_id_deletes_nothing(tmp_path: Path) -> None:
    w = await old_cluster(tmp_path)
    await w.add(1, [0])
    error, held = await w.collect(), w.held()
    await w.stop()
    await w.store.close()
    assert "has no INSTANCEID" in str(error)
    assert held == {1}


@pytest.mark.parametrize("is_listed", [True, False])
async def test_a_ledger_that_returns_during_a_collection_is_an_error_only_if_unlisted(
    tmp_path, monkeypatch, is_listed
):
    async with world(tmp_path) as w:
        restored, deleted = [await w.written(described([ME])) for _ in range(2)]
        node = await w.store.tree.get(path := w.store.ledgers._path(restored))
        for ledger_id in (restored, deleted):
            await w.store.ledgers.delete(ledger_id)
        ledgers = w.server.store.ledgers
        read_many = ledgers.read_many

        async def no_ranges(**_):
            yield []

        async def undo_first(ledger_ids):
            if restored in ledger_ids and not await ledgers.exists(restored):
                await w.store.tree.create(path, node.data, parents=True)
            async for group in read_many(ledger_ids):
                yield group

        monkeypatch.setattr(ledgers, "read_many", undo_first)
        if not is_listed:
            monkeypatch.setattr(ledgers, "ranges", no_ranges)
        error = await w.collect()
        assert not error if is_listed else "did not list it" in str(error)
        assert w.held() == ({restored} if is_listed else {restored, deleted})


@pytest.mark.parametrize("step", ["children", "get_many"], ids=["listing", "second lookup"])
async def test_nothing_is_deleted_if_the_store_is_wiped_during_a_collection(
    tmp_path: Path, step: str
) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(described([ME]))
        tree, root = w.server.store.tree, w.store.root
        original, trigger = (
            getattr(tree, step),
            root if step == "children" else [w.store.ledgers._path(ledger_id)],
        )
        await w.store.ledgers.delete(ledger_id)

        async def wiped(path: str | list[str], *arguments: Any) -> Any:
            if path == trigger and await w.store.cookies.list():
                await w.store.tree.delete(f"{root}/cookies/{ME}", ANY_VERSION)
            return await original(path, *arguments)

        setattr(tree, step, wiped)
        assert "no cookie of bookie-1" in str(await w.collect())
        assert w.held() == {ledger_id}


@pytest.mark.slow
@pytest.mark.parametrize("with_cookie", [False, True], ids=["instance id", "instance id and cookie"])
async def test_nothing_is_deleted_if_another_cluster_has_replaced_the_store(
    tmp_path: Path, with_cookie: bool
) -> None:
    async with world(tmp_path) as w:
        await w.add(100, [0])
        await w.restart()  # this session has not listed the ledgers of the old cluster
        await w.store.tree.set(f"{w.store.root}/INSTANCEID", b"another", ANY_VERSION)
        cookie = await w.store.cookies.read(w.server.bookie_id)
        assert cookie is not None
        if with_cookie:
            other = replace(cookie.value, instance_id="another")
            await w.store.cookies.update(w.server.bookie_id, other, ANY_VERSION)
        assert "belongs to cluster another" in str(await w.collect())
        assert w.held() == {100}


async def test_nothing_is_deleted_while_the_deletion_cannot_be_recorded(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        await w.add(100, [0])
        for name in (DELETED_NAME, GIVEN_AWAY_NAME):
            (w.server.guard.history.directories[0] / f"{name}.new").mkdir()
        assert "Is a directory" in str(await w.collect())
        await w.create(described("a", last=0), 100)
        assert "Is a directory" in str(await w.collect())
        assert w.held() == {100}


# -- over-replicated ledgers -------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("metadata", "stays"),
    [
        (described("a", last=2), False),
        (described("a"), True),
        (described("a").with_state(MetadataState.IN_RECOVERY), True),
        (described([ME], last=2), True),
        (described([ME], "a", last=12), True),
    ],
    ids=["closed elsewhere", "open", "in recovery", "here", "here at first"],
)
async def test_only_a_closed_ledger_that_does_not_name_the_bookie_is_handed_off(
    tmp_path: Path, metadata: LedgerMetadata, stays: bool
) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(metadata)
        assert await w.collect() is None
        assert (ledger_id in w.held()) is stays
        assert not await w.store.underreplication.locked()


async def test_every_held_entry_is_read_from_every_bookie_of_its_write_set(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.create(described("abc", "dbc", last=2500, write_quorum=2))
        held = [n for n in range(2504) if n % 3]
        await w.add(ledger_id, held)
        await w.collect()
        assert w.held() == set()
        expected = [(("abc" if n < 10 else "dbc")[(n + w) % 3], n) for n in held[:-2] for w in (0, 1)]
        assert sorted(w.others.entries_read) == sorted(expected)


@pytest.mark.slow
@pytest.mark.parametrize("lists", [True, False], ids=["lists", "no lists"])
@pytest.mark.parametrize(
    ("trouble", "value"),
    [
        ("missing", ("b", 0)),
        ("missing", ("a", 7)),
        ("missing", ("c", 14)),
        ("corrupt", ("b", 4)),
        ("corrupt", ("c", 11)),
        ("down", "c"),
        ("empty", "b"),
    ],
)
async def test_a_replica_stays_unless_all_others_are_valid(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, trouble: str, value: object, lists: bool
) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(ELSEWHERE, 15)
        w.others.have_lists = lists
        getattr(w.others, trouble).add(value)
        assert await w.collect() is None
        assert w.held() == {ledger_id}
        assert "1 over-replicated ledgers are kept" in caplog.text
        assert await w.read(ledger_id, fencing=True) == "EOK"
        if lists and trouble in ("missing", "empty"):
            assert not w.others.entries_read
        getattr(w.others, trouble).clear()
        await w.collect()
        assert w.held() == set()


async def test_a_bookie_that_is_down_costs_two_requests_in_a_collection(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        ledger_ids = {await w.written(described("a", last=2)) for _ in range(3)}
        w.others.down.add("a")
        await w.collect()
        assert (w.held(), w.others.requests) == (ledger_ids, ["a", "a"])


@pytest.mark.parametrize("lists", [True, False], ids=["lists", "no lists"])
async def test_entries_that_are_lost_here_too_do_not_prevent_the_deletion(
    tmp_path: Path, lists: bool
) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.create(described("ab", last=5))
        await w.add(ledger_id, [0, 1, 4, 5])
        assert (await w.wire.ask(v2.AddRequest(0, KEY, body(ledger_id, 3)[:-1] + b"!"))).rc == 0
        await w.server.flush()
        w.others.have_lists = lists
        w.others.missing = {(bookie, n) for bookie in "ab" for n in (2, 3)} | {("b", 4)}
        await w.collect()
        assert w.held() == {ledger_id}
        w.others.missing.remove(("b", 4))
        await w.collect()
        assert w.held() == set()


async def test_a_local_read_error_is_not_taken_for_a_corrupt_entry(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(described("a", last=2))
        await w.server.flush()
        w.others.missing.add(("a", 1))
        w.server.storage.directories[0].loader.load_entries = lambda _: [OSError("EIO")]  # type: ignore[method-assign, assignment, misc]
        await w.collect()
        assert w.held() == {ledger_id}


async def test_the_verification_is_rate_limited(tmp_path: Path) -> None:
    now_s = asyncio.get_running_loop().time
    async with world(tmp_path, **{"bkctl.integrityBytesPerSecond": "1024"}) as w:
        ledger_id = await w.written(described("a", last=299), 300)
        began_s = now_s()
        await w.collect()
        assert now_s() - began_s == pytest.approx(
            sum(len(body(ledger_id, n)) for n in range(300)) / 1024, abs=0.1
        )


async def test_a_ledger_that_another_process_has_locked_stays(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(ELSEWHERE)
        assert await w.store.underreplication.lock(ledger_id, "worker")
        await w.collect()
        assert (w.held(), w.others.requests) == ({ledger_id}, [])
        assert await w.store.underreplication.locked() == {ledger_id}


async def test_a_ledger_that_moves_back_before_it_is_locked_stays(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(described("a", last=2))
        lock = w.server.store.underreplication.lock

        async def moved_back(*arguments: Any) -> bool:
            await w.rewrite(ledger_id, described([ME], last=2))
            return await lock(*arguments)

        w.server.store.underreplication.lock = moved_back  # type: ignore[method-assign, assignment]
        await w.collect()
        assert w.held() == {ledger_id}


async def moved_on(w: World, ledger_id: LedgerId) -> None:
    await w.rewrite(ledger_id, described("xy", "xz", last=14))


async def moved_and_back(w: World, ledger_id: LedgerId) -> None:
    before = await w.store.ledgers.read(ledger_id)
    await moved_on(w, ledger_id)
    await w.rewrite(ledger_id, before.value)


async def deleted_and_undone(w: World, ledger_id: LedgerId) -> None:
    """The node has its old content and version, as if an older release had brought it back."""
    await w.store.ledgers.delete(ledger_id)
    await w.create(ELSEWHERE, ledger_id)
    w.nodes._nodes[w.store.ledgers._path(ledger_id)].ctime_ms += 1


async def lock_lost(w: World, ledger_id: LedgerId) -> None:
    await w.store.tree.delete(lock_path(w.store.root, ledger_id), ANY_VERSION)


async def lock_taken_over(w: World, ledger_id: LedgerId) -> None:
    await lock_lost(w, ledger_id)
    assert await w.store.underreplication.lock(ledger_id, "worker")


async def entries_listed(w: World, ledger_id: LedgerId) -> None:
    await w.server.reads.availability(ledger_id)


async def another_cluster(w: World, _ledger_id: LedgerId) -> None:
    await w.store.tree.set(f"{w.store.root}/INSTANCEID", b"another", ANY_VERSION)


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["verification", "record"])
@pytest.mark.parametrize(
    "change",
    [
        moved_on,
        moved_and_back,
        deleted_and_undone,
        lock_lost,
        lock_taken_over,
        entries_listed,
        another_cluster,
    ],
)
async def test_a_change_after_the_verification_began_keeps_the_ledger(
    tmp_path: Path, change: Callable[[World, LedgerId], Awaitable[None]], moment: str
) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(ELSEWHERE, 15)
        record = w.server.deletions.record_handed_off

        async def record_and_change(ledger_ids: Any) -> None:
            await record(ledger_ids)
            await change(w, ledger_id)

        if moment == "record":
            w.server.deletions.record_handed_off = record_and_change  # type: ignore[method-assign]
        else:
            w.others.during_read = lambda: change(w, ledger_id)
        await w.collect()
        assert w.others.entries_read
        assert w.held() == {ledger_id}
        if moment == "verification" and change is not entries_listed:
            assert await w.read(ledger_id, fencing=True) == "EOK"


async def test_a_large_ledger_is_not_verified_under_the_locks_of_others(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        for length in (30 << 20, 30 << 20, 1 << 30, 30 << 20):
            await w.written(described("a").with_closed(2, length))  # type: ignore[arg-type]
        garbage = w.server.collector._shared.garbage
        moved = await garbage.find_moved(w.server.storage.ledger_ids(), starts_periods=False)
        async with aclosing(garbage.over_replicated(moved, None)) as found:
            locked = [await w.store.underreplication.locked() async for _ in found]
        assert locked == [{0, 1}, {0, 1}, {2}, {3}]


# -- the record of given-away ledgers ----------------------------------------------------------------


@pytest.mark.slow
async def test_a_recovery_is_never_denied_a_ledger_that_was_handed_off(tmp_path: Path) -> None:
    """Here a single node is rewritten, which the bookie cannot detect as an older store."""
    async with world(tmp_path) as w:
        ledger_id = await w.written(described("ab", last=2))
        await w.collect()
        await w.rewrite(ledger_id, described([ME, "b"]))
        for _ in range(2):
            assert await w.read(ledger_id, -1, fencing=True) == "EUNKNOWNLEDGERSTATE"
            await w.add(ledger_id, [0], v2.RECOVERY_ADD)
            assert await w.read(ledger_id, 1, fencing=True) == "EUNKNOWNLEDGERSTATE"
            await w.collect()
            await w.restart()


async def test_a_ledger_is_no_longer_handed_off_once_every_entry_has_been_moved_back(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(described("a", last=2))
        await w.collect()
        await w.rewrite(ledger_id, described([ME], last=2))
        await w.add(ledger_id, [0, 2, 3], v2.RECOVERY_ADD)
        await w.collect()
        assert await w.read(ledger_id, 1, fencing=True) == "EUNKNOWNLEDGERSTATE"
        await w.add(ledger_id, [1], v2.RECOVERY_ADD)
        await w.collect()
        await w.restart()
        assert [await w.read(ledger_id, n, fencing=True) for n in (1, 4)] == ["EOK", "ENOENTRY"]


async def test_a_deleted_ledger_is_no_longer_handed_off_so_that_its_id_can_be_reused(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(described("a", last=2))
        await w.collect()
        await w.store.ledgers.delete(ledger_id)
        await w.collect()
        assert w.server.guard.history.deleted(ledger_id)
        await w.create(described([ME]), ledger_id)
        assert await w.read(ledger_id, fencing=True) == "ENOENTRY"


async def test_a_fencing_read_of_a_fenced_and_deleted_ledger_creates_nothing(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        ledger_id = await w.written(described([ME]))
        assert await w.read(ledger_id, fencing=True) == "EOK"
        await w.store.ledgers.delete(ledger_id)
        await w.collect()
        assert await w.read(ledger_id, fencing=True) == "ENOLEDGER"
        assert w.held() == set()
        await w.create(described([ME]), ledger_id)  # undo, and re-replication from another bookie
        await w.add(ledger_id, [0], v2.RECOVERY_ADD)
        assert await w.read(ledger_id, fencing=True) == "EOK"
        assert w.server.bookie.ledger(ledger_id).fenced


# -- a full disk -------------------------------------------------------------------------------------


class FullFs(OsFs):
    """While `full`, new files can be written only if the reserve file is gone."""

    full = False

    def open(self, path: Path, flags: int) -> int:
        if self.full and not path.exists() and (path.parent / RESERVE_NAME).exists():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return super().open(path, flags)

    def usable_bytes(self, path: Path) -> int:
        return 0 if self.full else super().usable_bytes(path)


async def test_the_reserve_is_spent_only_when_there_is_garbage(tmp_path: Path) -> None:
    fs, reserve = FullFs(), tmp_path / "ledgers" / "current" / RESERVE_NAME
    async with world(tmp_path, fs=fs, **{"bkctl.reserveFileBytes": "4096"}) as w:
        ledger_id = await w.written(described([ME]))
        await w.server.flush()
        await eventually_async(reserve.exists)
        fs.full = True
        await w.collect()
        assert reserve.exists()
        await w.store.ledgers.delete(ledger_id)
        assert await w.collect() is None
        assert (w.held(), reserve.exists()) == (set(), False)
        fs.full = False
        await w.collect()
        assert reserve.exists()
