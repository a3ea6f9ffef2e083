"""An ordinary interruption of the metadata store delays no background work, and leaves nothing behind."""

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from bkctl.errors import MetadataUnreachableError
from bkctl.formats import request_v2 as v2
from tests.unit.server.gc_world import ME, described, world

pytestmark = [pytest.mark.slow, pytest.mark.simulated]

OPEN_HERE = described([ME])
STEP_S = 3
SETTINGS = {"flushInterval": "1000", "diskCheckInterval": "1000", "bkctl.checkFirstAdds": "true"}


@contextmanager
def pause(tree):
    resumed = asyncio.Event()
    with patch.object(tree, "_request", resumed.wait):
        try:
            yield
        finally:
            resumed.set()


@contextmanager
def election(tree):
    tree.suspend()
    try:
        yield
    finally:
        tree.resume()


@contextmanager
def expiry(tree):
    with patch.object(tree, "reopen", side_effect=MetadataUnreachableError("no server")):
        tree.expire_session()
        yield


@pytest.mark.parametrize("interruption", [pause, election, expiry])
@pytest.mark.parametrize("modes", ["rw rw", "rw ro", "ro rw", "rw ro rw", "ro rw ro"])
async def test_a_bookie_works_throughout_and_is_then_registered_in_its_mode(tmp_path, interruption, modes):
    async with world(tmp_path, **SETTINGS) as w:
        server, ledger_id = w.server, await w.written(OPEN_HERE, 1)

        async def run_as(mode, entry_id):
            server.mode.policy.set_reason("test", "a passing fault" if mode == "ro" else None, severe=False)
            checkpoints = server.statistics.checkpoint.count
            with patch.object(server.disk_checks, "apply", wraps=server.disk_checks.apply) as disk_check:
                await asyncio.sleep(STEP_S + 0.5)
            assert server.statistics.checkpoint.count >= checkpoints + STEP_S
            assert disk_check.call_count >= STEP_S
            assert await w.read(ledger_id) == "EOK"
            if mode == "rw":
                await w.add(ledger_id, [entry_id])

        first, *later = modes.split()
        await run_as(first, 1)
        with interruption(server.store.tree):
            for entry_id, mode in enumerate(later, 2):
                await run_as(mode, entry_id)
            assert await w.read(ledger_id, fencing=True) == "EOK"
        await asyncio.sleep(STEP_S)
        assert (await w.store.registration.sets()).state_of(ME) == later[-1]
        assert not server.failed.done()
        assert not w.retained()


async def test_a_lagging_server_does_not_make_a_new_ledger_look_lost(tmp_path):
    async with world(tmp_path, **SETTINGS) as w:
        guard, tree = w.server.guard, w.server.store.tree
        ledger_id, read_generation = await w.generations.next_ledger_id(), guard.generations.read
        unreplicated = []

        async def add_during_the_check(bookie_id):
            if not w.held():
                await w.add(ledger_id, [0], v2.RECOVERY_ADD)  # like any add that needs no lookup
                unreplicated.append(OPEN_HERE)
            return await read_generation(bookie_id)

        async def catch_up(_path):
            if unreplicated:
                assert await w.create(unreplicated.pop()) == ledger_id

        with (
            patch.object(guard.generations, "read", add_during_the_check),
            patch.object(tree, "sync", catch_up),
            patch.object(w.server.identifier, "note_new_ledger"),  # it would sync too
        ):
            tree.suspend()
            tree.resume()
            await asyncio.sleep(STEP_S)
        assert (w.retained(), await w.read(ledger_id)) == (set(), "EOK")
