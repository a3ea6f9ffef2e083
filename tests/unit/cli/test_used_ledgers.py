"""`ledger delete` rejects a ledger that a Pulsar topic still uses."""

import pytest

from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.metadata_fixtures import in_store
from tests.unit.pulsar.broker_bytes import made_for, managed_ledger

_NAME = "public/default/persistent/orders"


@pytest.fixture(autouse=True)
def ledgers(uri: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Ledgers 10 to 12 were created for the topic."""

    async def create(store: MetadataStore) -> None:
        owner = made_for("managed-ledger", managed_ledger=_NAME)
        metadata = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (BookieId("b"),)),), custom_metadata=owner)
        for ledger_id in (10, 11, 12):
            await store.ledgers.create(metadata, LedgerId(ledger_id), creator_token=1)

    in_store(uri, create)
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)


def test_a_referenced_ledger_needs_consent(bkctl: Bkctl, uri: str) -> None:
    topic = managed_ledger([(11, 20, 2000)], 12)
    in_store(uri, lambda store: store.tree.create(f"/managed-ledgers/{_NAME}", topic, parents=True))
    for ledger_id in ("11", "12"):
        result = bkctl("ledger", "delete", "10", ledger_id, "--confirm", "2")
        assert (result.code, f"orders still uses ledger {ledger_id}" in result.err) == (4, True)
    assert bkctl("ledger", "delete", "10", "--confirm", "1").code == 0
    assert bkctl("ledger", "delete", "11", "--confirm", "1", "--accept-loss").code == 0


def test_brokers_with_another_store_are_not_checked(bkctl: Bkctl) -> None:
    assert bkctl("ledger", "delete", "11", "--confirm", "1").code == 0
