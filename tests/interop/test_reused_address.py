"""Recoveries while a bookie's address leads to another bookie, as after a stale DNS record."""

import contextlib

import pytest

from bkctl.errors import LedgerRecoveryError
from bkctl.formats import service_info
from bkctl.formats.service_info import BOOKIE_RPC, IDENTITY_PROPERTY, BookieServiceInfo, Endpoint
from bkctl.metadata.api import ANY_VERSION
from tests.interop.apache import JavaError, running
from tests.interop.mixed import java_bookie, our_bookie
from tests.interop.sides import BkctlSide, JavaSide, Shape

pytestmark = pytest.mark.fault("F70", "F71")

ENTRIES = 50


@contextlib.contextmanager
def address_taken(side, bookie, successor):
    """Stop a bkctl bookie, and register it with the address of `successor`."""
    store = side.client.metadata
    address = side.run(store.registration.resolve(successor.name))
    endpoint = Endpoint("bookie", address.host, address.port, BOOKIE_RPC)
    data = service_info.encode(BookieServiceInfo((endpoint,), {IDENTITY_PROPERTY: "true"}))
    assert bookie.stop() == 0
    path = side.run(store.tree.create(f"{store.root}/available/{bookie.name}", data, ephemeral=True))
    try:
        yield
    finally:
        side.run(store.tree.delete(path, ANY_VERSION))
    bookie.start()


def open_ledger_on_the_only_bookie(side):
    ledger_id = side.create(Shape(1, 1, 1))
    side.add(ENTRIES)
    return ledger_id


@pytest.mark.parametrize("protocol", ["v2", "v3"])
def test_a_java_recovery_fails_instead_of_truncating_the_ledger(protocol, driver, new_cluster, tmp_path):
    uri = new_cluster()
    owner, successor = our_bookie(uri, tmp_path, "owner"), our_bookie(uri, tmp_path, "successor")
    with running([owner]), contextlib.closing(BkctlSide(uri)) as ours:
        ledger_id = open_ledger_on_the_only_bookie(ours)
        with (
            running([successor]),
            address_taken(ours, owner, successor),
            contextlib.closing(JavaSide(driver, uri, protocol)) as java,
        ):
            with pytest.raises(JavaError, match="LedgerRecovery"):
                java.recover(ledger_id)
            assert "does not name this bookie" in successor.log.read_text()
        with contextlib.closing(JavaSide(driver, uri, protocol)) as java:
            assert java.recover(ledger_id) == ENTRIES - 1


def test_an_apache_bookie_lets_a_java_recovery_truncate_the_ledger(apache, driver, new_cluster, tmp_path):
    """This loss is the reason why a bkctl bookie waits for the metadata store before it denies an entry."""
    uri = new_cluster()
    owner, successor = our_bookie(uri, tmp_path, "owner"), java_bookie(apache, uri, tmp_path, "successor")
    with running([owner]), contextlib.closing(BkctlSide(uri)) as ours:
        ledger_id = open_ledger_on_the_only_bookie(ours)
        with (
            running([successor]),
            address_taken(ours, owner, successor),
            contextlib.closing(JavaSide(driver, uri, "v3")) as java,
        ):
            assert java.recover(ledger_id) == -1


def test_an_apache_bookie_cannot_pass_for_one_that_proves_its_identity(apache, new_cluster, tmp_path):
    uri = new_cluster()
    owner, successor = our_bookie(uri, tmp_path, "owner"), java_bookie(apache, uri, tmp_path, "successor")
    with running([owner]), contextlib.closing(BkctlSide(uri, open_timeout_ms=2000)) as ours:
        ledger_id = open_ledger_on_the_only_bookie(ours)
        with (
            running([successor]),
            address_taken(ours, owner, successor),
            pytest.raises(LedgerRecoveryError, match="does not prove its identity"),
        ):
            ours.recover(ledger_id)
        assert ours.recover(ledger_id) == ENTRIES - 1
