"""A bookie never mixes two ledgers with one id (I2), and deletes the earlier one only on evidence (I21)."""

import asyncio
from dataclasses import replace
from itertools import product
from unittest.mock import patch

import numpy as np
import pytest

from bkctl.errors import RefusedError
from bkctl.formats import request_v2 as v2
from bkctl.formats.ledger_identity import identity_of
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.metadata.deletion_pause import set_deletions_paused
from bkctl.runtime.timestamps import now_ms
from bkctl.server.admission.denial_check import ABANDONED_S
from bkctl.types import MetadataState
from bkctl.wire.events import Contents, IdState
from tests.support.embedded_bookie import KEY, Wire, fence, read
from tests.support.sweeps import sweep
from tests.unit.server.gc_world import ME, described, world
from tests.unit.server.word_entries import (
    CHECKED,
    FENCED,
    OK,
    PLACES,
    STORED,
    add_all,
    content,
    create,
    entries,
    move_entries,
    write_old,
)

pytestmark = [pytest.mark.simulated, pytest.mark.slow]

UNKNOWN, DENIALS = "EUNKNOWNLEDGERSTATE", {"ENOENTRY", "ENOLEDGER"}
REMOVALS = ("announced", "collected", "unannounced")


async def id_state(w, reuse=pb.ReadLacRequest.FREE):
    response = await (await Wire.to(w.server)).ask_v3(pb.READ_LAC, ledgerId=7, reuse=reuse)
    assert response.status == pb.EOK
    return IdState(response.readLacResponse.idState)


async def reuse(w, removal="unannounced"):
    await asyncio.sleep(1)
    await w.store.ledgers.delete(7)
    if removal == "announced":
        await id_state(w)
    elif removal == "collected":
        await w.collect()
    await create(w, token=2, custom_metadata={"owner": b"new"})


async def recover(w):
    """Return the number of entries that a recovery finds, and the response at which it stops."""
    await w.read(7, -1, fencing=True)
    count = 0
    while (status := await w.read(7, count, fencing=True)) == OK:
        count += 1
    return count, status


@pytest.mark.slow
@sweep(
    ("place", "removal", "words", "crashes"),
    product(PLACES, REMOVALS, ("", "new0", "old0 new1 new2"), (False, True)),
    every=5,
)
async def test_a_recovery_finds_exactly_the_new_writers_entries(tmp_path, place, removal, words, crashes):
    piece_bytes = "1" if place == "journal as entry log" else "0"
    async with world(tmp_path, **CHECKED | {"bkctl.journalPieceBytesMin": piece_bytes}) as w:
        await write_old(w)
        await move_entries(w, place)
        await reuse(w, removal)
        assert set(await add_all(w.wire, entries(words))) <= {OK}
        if crashes:
            await move_entries(w, "replay")
        count, status = await recover(w)
        assert count == len(words.split())
        if crashes and removal == "unannounced" and not words:  # the time of the last add is lost
            assert status == UNKNOWN
        else:
            assert status in DENIALS
            assert await content(w) == words


@pytest.mark.parametrize("ledger_ids", [(7, 8), (8, 7)], ids=["first of a run", "later in a run"])
async def test_an_unnoticed_add_of_the_new_writer_is_neither_deleted_nor_denied(tmp_path, ledger_ids):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await write_old(w, 8)
        await reuse(w)
        assert await add_all(w.wire, [entries("new5*", each)[0] for each in ledger_ids]) == [OK] * 2
        assert await add_all(w.wire, entries("old0 new1")) == [OK] * 2
        assert await recover(w) == (2, UNKNOWN)
        assert await w.read(7, 5, fencing=True) == UNKNOWN
        assert (await w.wire.ask(read(7, -1))).entry == entries("new1")[0]
        assert "new5" in await content(w)


@pytest.mark.parametrize("node", ["same token", "no token", "closed", "older writer", "missing"])
async def test_a_node_that_may_come_from_an_undo_deletes_nothing(tmp_path, node):
    async with world(tmp_path, **CHECKED) as w:
        began_ms = now_ms()
        await write_old(w)
        await asyncio.sleep(1)
        await w.store.ledgers.delete(7)
        changes = {
            "same token": replace(described([ME]), creator_token=1),
            "no token": described([ME]),
            "closed": replace(described([ME], last=4), custom_metadata={"owner": b"new"}),
            "older writer": replace(described([ME]), custom_metadata={"owner": b"new"}, ctime_ms=began_ms),
        }
        if node in changes:
            await create(w)
            await w.rewrite(7, changes[node])
        if "token" in node:  # the flush of this add has the ledger identified again
            await add_all(w.wire, entries("old1"), flags=v2.RECOVERY_ADD)
        await w.server.flush()
        await asyncio.sleep(5)
        assert (await recover(w))[0] == (0 if node in ("closed", "older writer") else 2)
        assert await content(w) == STORED


@pytest.mark.slow
@pytest.mark.parametrize("removal", REMOVALS)
async def test_a_fenced_writer_stays_fenced(tmp_path, removal):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await w.wire.ask(fence(7))
        await reuse(w, removal)
        assert await add_all(w.wire, entries("new0 old5")) == [FENCED] * 2
        assert await content(w) == ("" if removal == "collected" else STORED)
        assert await recover(w) == (0, "ENOLEDGER")
        await move_entries(w, "replay")
        assert await add_all(w.wire, entries("old5")) == [FENCED]
        assert await id_state(w) is IdState.FENCED


@pytest.mark.parametrize("removal", REMOVALS)
async def test_the_earlier_writer_cannot_continue_in_the_new_ledger(tmp_path, removal):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await reuse(w, removal)
        second = await Wire.to(w.server)
        assert await add_all(second, entries("new0")) == [OK]
        assert await add_all(w.wire, entries("old5 old6")) == [FENCED] * 2
        assert await add_all(second, entries("new1")) == [OK]
        assert await content(w) == "new0 new1"


async def test_an_announcement_deletes_only_a_deleted_ledger_and_a_check_nothing(tmp_path):
    async with world(tmp_path, **CHECKED) as w:
        assert await id_state(w) is IdState.UNUSED
        await write_old(w)
        assert await id_state(w) is IdState.KEPT
        await w.store.ledgers.delete(7)
        assert await id_state(w, pb.ReadLacRequest.CHECK) is IdState.REMOVABLE
        assert await content(w) == STORED
        assert await id_state(w) is IdState.REMOVED
        await move_entries(w, "replay")
        assert (await content(w), await id_state(w)) == ("", IdState.REMOVED)


async def test_paused_deletions_also_protect_a_ledger_from_its_successor(tmp_path):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await set_deletions_paused(w.store.tree, w.store.root, True)
        await reuse(w)
        assert await add_all(w.wire, entries("new0")) == ["EIO"]
        assert await recover(w) == (0, UNKNOWN)
        assert await content(w) == STORED
        await set_deletions_paused(w.store.tree, w.store.root, False)
        assert await recover(w) == (0, "ENOLEDGER")


async def test_a_store_without_the_cookie_replaces_no_ledger_and_the_wait_is_logged(tmp_path, caplog):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        cookie = await w.store.cookies.read_bytes(ME)
        await w.store.cookies.delete(ME)  # as a format of the metadata does
        await reuse(w)
        adding = asyncio.create_task(add_all(await Wire.to(w.server), entries("new0")))
        await asyncio.sleep(5)
        assert (adding.done(), await content(w)) == (False, STORED)
        (warning,) = (each for each in caplog.messages if "reused ledger ids" in each)
        assert "has no cookie" in warning
        await w.store.cookies.create_bytes(ME, cookie.value)
        assert (await adding, await content(w)) == ([OK], "new0")


async def test_a_list_has_no_entries_of_another_ledger(tmp_path):
    async def is_listed(identity):
        wire = await Wire.to(w.server)
        response = await wire.ask_v3(pb.GET_LIST_OF_ENTRIES_OF_LEDGER, ledgerId=7, ledgerIdentity=identity)
        return {pb.EOK: True, pb.ENOENTRY: False}[response.status]

    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        old = identity_of((await w.store.ledgers.read(7)).value)
        await reuse(w)
        new = identity_of((await w.store.ledgers.read(7)).value)
        assert [await is_listed(each) for each in (old, new, b"malformed")] == [True, False, True]
        assert await add_all(w.wire, entries("new0")) == [OK]
        assert [await is_listed(each) for each in (old, new)] == [False, True]


@pytest.mark.slow
async def test_a_recovery_reads_the_metadata_once_unless_it_has_the_identity(tmp_path):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await w.rewrite(7, replace(described([ME]), state=MetadataState.IN_RECOVERY))
        await asyncio.sleep(5)
        ledgers = w.server.store.ledgers
        with patch.object(ledgers, "read_many", wraps=ledgers.read_many) as reads:
            assert await recover(w) == (2, "ENOENTRY")
        assert reads.call_count == 1
        identity = identity_of((await w.store.ledgers.read(7)).value)
        w.server.store.tree.suspend()
        wire, fencing = await Wire.to(w.server), {"flag": pb.ReadRequest.FENCE_LEDGER, "masterKey": KEY}
        last = await wire.ask_v3(pb.READ_ENTRY, ledgerId=7, entryId=-1, ledgerIdentity=identity, **fencing)
        assert (last.status, await w.read(7, 0, fencing=True)) == (pb.EOK, OK)
        w.wire.send(fence(7, -1).encode())
        with pytest.raises(TimeoutError):  # Pulsar would take an error for lost data
            await w.wire.frame(2 * ABANDONED_S)


@pytest.mark.parametrize(
    ("ctime_ms", "words", "recovered"),
    [(5, "", (2, "ENOENTRY")), (None, "", (0, UNKNOWN)), (None, "new0", (1, "ENOENTRY"))],
)
async def test_a_new_token_alone_deletes_nothing_without_a_new_writer(tmp_path, ctime_ms, words, recovered):
    """Apache BookKeeper's shell gives a restored ledger a new token."""
    async with world(tmp_path, **CHECKED) as w:
        await create(w, ctime_ms=ctime_ms)
        await add_all(w.wire, entries(STORED))
        await asyncio.sleep(1)
        await create(w, token=2, ctime_ms=ctime_ms)
        await add_all(w.wire, entries(words))
        assert await recover(w) == recovered
        assert await content(w) == (words or STORED)


async def test_no_retained_ledger_is_released_while_deletions_are_paused(tmp_path):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        await w.store.ledgers.delete(7)
        await w.server.retained.add(np.array([7]))
        await set_deletions_paused(w.store.tree, w.store.root, True)
        with pytest.raises(RefusedError, match="paused"):
            await w.server.deletions.release(1)
        assert (w.retained(), await id_state(w)) == ({7}, IdState.KEPT)


async def reuse_elsewhere(w, metadata=None):
    """Give the id to a ledger that another bookie stores, and return its identity."""
    await asyncio.sleep(1)
    await w.store.ledgers.delete(7)
    metadata = replace(metadata or described(["other:1"], last=4), custom_metadata={"owner": b"new"})
    await w.store.ledgers.create(metadata, 7, creator_token=2)
    return identity_of((await w.store.ledgers.read(7)).value)


async def contents(w, identity, *, evict=True):
    wire = await Wire.to(w.server)
    response = await wire.ask_v3(pb.READ_LAC, ledgerId=7, ledgerIdentity=identity, evict=evict)
    assert response.status == pb.EOK
    return Contents(response.readLacResponse.contents)


@pytest.mark.slow
@sweep(("place", "is_fenced"), product(PLACES, (False, True)), every=3)
async def test_a_bookie_deletes_the_earlier_ledger_before_it_joins(tmp_path, place, is_fenced):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        if is_fenced:
            await w.wire.ask(fence(7))
        identity = await reuse_elsewhere(w)
        await move_entries(w, place)
        assert (await contents(w, identity, evict=False), await content(w)) == (Contents.OTHER, STORED)
        assert await contents(w, identity) is Contents.OWN
        await move_entries(w, "replay")
        assert await content(w) == ""
        assert await add_all(w.wire, entries("new1"), flags=v2.RECOVERY_ADD) == [OK]
        assert await content(w) == "new1"


async def test_a_collected_ledger_cannot_return_after_the_bookie_has_joined(tmp_path):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        w.server.bookie.delete_ledger(7)
        identity = await reuse_elsewhere(w)
        assert await contents(w, identity) is Contents.OWN
        assert not w.server.bookie.life_cycles.may_replay_another(7, identity)
        await move_entries(w, "replay")
        assert await content(w) == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("doubt", "expected"),
    [
        ("the store has the stored ledger", Contents.OTHER),
        ("the store has no ledger", Contents.OTHER),
        ("deletions are paused", Contents.OTHER),
        ("a recovery is running", Contents.OTHER),
        ("the bookie is a member", Contents.MIXED),
        ("a copy has begun", Contents.MIXED),
    ],
)
async def test_a_bookie_deletes_nothing_that_may_be_needed_before_it_joins(tmp_path, doubt, expected):
    async with world(tmp_path, **CHECKED) as w:
        await write_old(w)
        if doubt == "the store has the stored ledger":
            await asyncio.sleep(1)
            identity = identity_of(replace(described([ME]), password=b"x", created_ms=now_ms()))
        else:
            current = {
                "a recovery is running": described(["other:1"]).with_state(MetadataState.IN_RECOVERY),
                "the bookie is a member": described([ME], last=4),
            }
            identity = await reuse_elsewhere(w, current.get(doubt))
        await move_entries(w, "restart")
        if doubt == "the store has no ledger":
            await w.store.ledgers.delete(7)
        await set_deletions_paused(w.store.tree, w.store.root, doubt == "deletions are paused")
        if doubt == "a copy has begun":
            await add_all(w.wire, entries("old1"), flags=v2.RECOVERY_ADD)
        assert (await contents(w, identity), await content(w)) == (expected, STORED)
