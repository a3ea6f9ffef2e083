"""`bkctl bookie decommission` where the bookie does something unexpected. tests/integration moves ledgers."""

import asyncio
import json
from typing import Any
from unittest.mock import AsyncMock

import pytest

from bkctl.metadata.store import MetadataStore
from bkctl.operations import EvacuationOutcome
from bkctl.operations.bookies import decommission, recover, space_check
from bkctl.operations.bookies.recover import AffectedLedgers, find_affected_ledgers
from bkctl.types import BookieId, MetadataState
from tests.support.module_time import shorten_sleeps
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.metadata_fixtures import ENSEMBLE, create_ledgers, in_store, register, unregister

GOING, OTHER = BookieId("b1:3181"), BookieId("b2:3181")


@pytest.mark.usefixtures("reachable_bookies")
def test_a_bookie_that_starts_again_meanwhile_is_checked_once_more(
    bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It takes new ledgers then: a restart ends the read-only mode."""
    steps: list[str] = []
    register(uri, GOING, OTHER)

    async def make_read_only(_client: Any, bookie_id: BookieId) -> None:
        steps.append("read-only")
        await asyncio.to_thread(unregister, uri, bookie_id)

    async def look(store: MetadataStore, *given: Any, **more: Any) -> AffectedLedgers:
        steps.append("look")
        found = await find_affected_ledgers(store, *given, **more)
        if steps == ["look", "look", "read-only", "look"]:
            await store.tree.create(f"{store.root}/available/{GOING}")
        return found

    monkeypatch.setattr(decommission, "_make_read_only", make_read_only)
    monkeypatch.setattr(decommission, "find_affected_ledgers", look)
    monkeypatch.setattr(recover, "find_affected_ledgers", look)
    assert bkctl("bookie", "decommission", GOING, "--yes", "-u", uri).code == 0
    # The plan and its repetition come first. The last scan follows the deletion of the cookie.
    assert steps == ["look", "look", "read-only", "look", "read-only", "look", "look"]

    async def forgotten(store: MetadataStore) -> None:
        assert await store.cookies.list() == [OTHER]

    in_store(uri, forgotten)


@pytest.mark.parametrize("loses_spare", [True, False])
@pytest.mark.usefixtures("reachable_bookies")
def test_an_active_writer_is_awaited_only_while_it_has_a_replacement(bkctl, uri, monkeypatch, loses_spare):
    going, spare, rounds = ENSEMBLE[0], BookieId("spare"), []
    register(uri, spare)
    register(uri, going, parent="available/readonly")
    (ledger_id,) = create_ledgers(uri, [MetadataState.OPEN])

    async def meet_writer(client, _bookies, _sizes, _options, _result, on_ledger, _progress):
        rounds.append(ledger_id)
        if len(rounds) == 2:
            await client.metadata.ledgers.delete(ledger_id)
        elif loses_spare:
            await client.metadata.tree.delete(f"{client.metadata.root}/available/{spare}", -1)
        on_ledger(ledger_id, EvacuationOutcome.WRITTEN, None)

    monkeypatch.setattr(decommission, "move_replicas", meet_writer)
    monkeypatch.setattr(space_check, "read_capacity", AsyncMock(return_value=None))
    shorten_sleeps(monkeypatch, decommission)
    result = bkctl("bookie", "decommission", going, "--yes", "-o", "json", "-u", uri)
    (row,) = json.loads(result.out)["items"]
    reason = "its writer has no replacement bookie; add a bookie, and run the command again"
    expected = (9, "needed", [reason]) if loses_spare else (0, "removed", [])
    assert (result.code, row["state"], [each["reason"] for each in row["ledgers"]]) == expected
    assert (going in bkctl("cookie", "list", "-u", uri).out) == loses_spare
