"""After a move, each source either starts a collection, or a note explains how its space returns."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from bkctl.admin.rpc import client
from bkctl.errors import MetadataStoreError, RefusedError
from bkctl.formats.service_info import ADMIN_GRPC, HTTP
from bkctl.operations.bookies.gc import free_moved_replicas

ENDPOINTS = {"a": ADMIN_GRPC, "b": ADMIN_GRPC, "apache": HTTP}


@pytest.fixture
def store():
    async def service_info(bookie_id):
        return SimpleNamespace(address_of={ENDPOINTS[bookie_id]: bookie_id}.get)

    sets = AsyncMock(return_value=SimpleNamespace(registered=frozenset(ENDPOINTS)))
    return SimpleNamespace(registration=SimpleNamespace(sets=sets, service_info=service_info))


@pytest.fixture
def triggers(monkeypatch):
    """The method `trigger_gc` of the admin client of each bookie."""
    triggers = {bookie_id: AsyncMock(return_value=True) for bookie_id in ENDPOINTS}

    async def connect(_registration, bookie_id, access):
        return nullcontext(SimpleNamespace(trigger_gc=triggers[bookie_id]))

    monkeypatch.setattr(client, "connect", connect)
    return triggers


async def free(store, *sources):
    """Return the bookies that have started a collection, and the notes."""
    notes = []
    return await free_moved_replicas(store, sources, None, notes.append), [*map(str, notes)]


async def test_only_the_running_sources_start_a_major_compaction(store, triggers):
    assert await free(store, "a", "stopped") == (["a"], [])
    triggers["a"].assert_awaited_once_with(major=True)
    triggers["b"].assert_not_called()


async def test_an_apache_bookie_is_left_to_its_schedule(store, triggers):
    note = "apache deletes moved replicas only every gcOverreplicatedLedgerWaitTime"
    assert await free(store, "apache", "b") == (["b"], [note])
    triggers["apache"].assert_not_called()


@pytest.mark.parametrize(
    ("outcome", "reason"), [(False, "another one is running"), (RefusedError("it stops"), "it stops")]
)
async def test_a_failed_request_names_the_command_and_does_not_affect_the_others(
    store, triggers, outcome, reason
):
    triggers["a"].side_effect = [outcome]
    note = f"cannot start a garbage collection on a: {reason}; run 'bkctl gc run a --major --wait' there"
    assert await free(store, "a", "b") == (["b"], [note])


async def test_an_outage_of_the_store_does_not_fail_the_finished_move(store):
    store.registration.sets.side_effect = MetadataStoreError("timed out")
    note = "cannot start a garbage collection on the old bookies: timed out"
    assert await free(store, "a") == ([], [note])
