"""After a move, a source that is short of space starts a collection, or a note explains why it does not."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from bkctl.admin.rpc import client
from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.errors import MetadataStoreError, RefusedError
from bkctl.formats.service_info import ADMIN_GRPC, HTTP
from bkctl.operations.bookies.gc import free_moved_replicas

ENDPOINTS = {"a": ADMIN_GRPC, "b": ADMIN_GRPC, "spacious": ADMIN_GRPC, "apache": HTTP}


@pytest.fixture
def store():
    async def service_info(bookie_id):
        return SimpleNamespace(address_of={ENDPOINTS[bookie_id]: bookie_id}.get)

    sets = AsyncMock(return_value=SimpleNamespace(registered=frozenset(ENDPOINTS)))
    tree = SimpleNamespace(exists=AsyncMock(return_value=None))
    return SimpleNamespace(
        tree=tree, root="/ledgers", registration=SimpleNamespace(sets=sets, service_info=service_info)
    )


@pytest.fixture
def triggers(monkeypatch):
    """The method `trigger_gc` of the admin client of each bookie."""
    triggers = {bookie_id: AsyncMock(return_value=True) for bookie_id in ENDPOINTS}

    async def connect(_registration, bookie_id, access):
        status = pb.GcStatus(disks=[pb.DiskUse(pressure=0.9 if bookie_id == "spacious" else 1)])
        return nullcontext(
            SimpleNamespace(gc_status=AsyncMock(return_value=status), trigger_gc=triggers[bookie_id])
        )

    monkeypatch.setattr(client, "connect", connect)
    return triggers


async def free(store, *sources):
    """Return the bookies that have started a collection, and the notes."""
    notes = []
    return await free_moved_replicas(store, sources, None, notes.append), [*map(str, notes)]


async def test_only_the_running_sources_that_are_short_of_space_start_a_major_compaction(store, triggers):
    assert await free(store, "a", "spacious", "stopped") == (["a"], [])
    triggers["a"].assert_awaited_once_with(major=True, keep_deleted=True)
    triggers["spacious"].assert_not_called()
    triggers["b"].assert_not_called()


async def test_an_explicit_request_also_frees_a_source_with_enough_space(store, triggers):
    assert await free_moved_replicas(store, ["spacious"], None, None, everywhere=True) == ["spacious"]
    triggers["spacious"].assert_awaited_once_with(major=True, keep_deleted=True)


async def test_no_collection_starts_while_deletions_are_paused(store, triggers):
    store.tree.exists.return_value = object()
    note = "a is short of space, but deletions are paused until 'bkctl gc resume --deletions'"
    assert await free(store, "a") == ([], [note])
    triggers["a"].assert_not_called()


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
    advice = "if it needs the space now, run 'bkctl gc run a --major --wait' there, which cannot be undone"
    note = f"cannot start a garbage collection on a: {reason}; {advice}"
    assert await free(store, "a", "b") == (["b"], [note])


async def test_an_outage_of_the_store_does_not_fail_the_finished_move(store):
    store.registration.sets.side_effect = MetadataStoreError("timed out")
    note = "cannot start a garbage collection on the old bookies: timed out"
    assert await free(store, "a") == ([], [note])
