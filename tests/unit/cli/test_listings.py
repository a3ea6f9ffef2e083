"""All commands agree about a bookie that changes its mode, and about a corrupt under-replication marker."""

import asyncio

import pytest

from bkctl.cli.commands.shell import decommission
from bkctl.config.bookie import BookieSettings
from bkctl.errors import CorruptDataError, RefusedError
from bkctl.formats.underreplication import ledger_path
from bkctl.metadata.registration import RegistrationClient
from bkctl.operations.bookies.common import registered_bookies
from bkctl.operations.bookies.expand import plan_expansion
from tests.unit.cli.metadata_fixtures import in_store, open_store

BOOKIE = "127.0.0.1:1"


@pytest.fixture(params=[("readonly", "writable"), ("writable", "readonly")], ids="-to-".join)
def changing(request, uri, monkeypatch):
    """Return the URI of a cluster whose bookie changes its mode after the first listing."""
    in_store(uri, lambda store: store.tree.create(f"{store.root}/cookies/{BOOKIE}", parents=True))
    monkeypatch.setattr(decommission, "metadata_store", open_store)
    modes = iter(request.param)
    for mode in request.param:

        async def listing(_self, mode=mode):
            return [BOOKIE] if next(modes, request.param[-1]) == mode else []

        monkeypatch.setattr(RegistrationClient, mode, listing)
    return uri


def test_cookie_delete_sees_a_bookie_that_changes_its_mode(bkctl, changing):
    result = bkctl("cookie", "delete", BOOKIE, "--yes", "-u", changing)
    assert result.code == 4
    assert "is registered and running" in result.err


def test_expand_sees_a_bookie_that_changes_its_mode(changing):
    with pytest.raises(RefusedError, match="is registered and running"):
        in_store(changing, lambda store: plan_expansion(store, BOOKIE, BookieSettings()))


def test_the_decommission_prompt_sees_a_bookie_that_changes_its_mode(changing):
    assert not asyncio.run(decommission._is_gone(changing, BOOKIE))


def test_operations_see_a_bookie_that_changes_its_mode(changing):
    assert in_store(changing, registered_bookies) == {BOOKIE}


@pytest.fixture
def marked(uri):
    """Return the URI of a cluster with markers for the ledgers 1 to 3, of which the second is corrupt."""

    async def mark(store):
        for ledger_id in (1, 2, 3):
            await store.underreplication.add_missing(ledger_id, [f"b{ledger_id}"], 1)
        await store.tree.set(ledger_path(store.root, 2), b"\xff", -1)

    in_store(uri, mark)
    return uri


@pytest.mark.parametrize("command", [("autorecovery", "list"), ("shell", "listunderreplicated")])
def test_a_corrupt_marker_is_named_and_listed_with_the_others(bkctl, marked, command):
    result = bkctl("-u", marked, *command)
    assert result.code == 9
    assert "the marker of ledger 2 cannot be read" in result.err
    first_words = [line.split()[0] for line in result.out.splitlines()]
    assert [int(word) for word in first_words if word.isdigit()] == [1, 2, 3]


def test_a_filter_does_not_hide_a_corrupt_marker(marked):
    async def scan(store):
        return {i: marker async for i, marker in store.underreplication.scan_markers(missing="b3")}

    found = in_store(marked, scan)
    assert list(found) == [2, 3]
    assert isinstance(found[2], CorruptDataError)
