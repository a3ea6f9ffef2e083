"""Bookies and clients of both kinds with a ZooKeeper that requires a password or Kerberos."""

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.client.transport.handshake import set_process_credentials
from bkctl.config.security import as_client_conf
from bkctl.errors import MetadataAccessError
from tests.interop.apache import SESSION_MS, Apache, JavaBookie, JavaDriver, running
from tests.interop.kdc import Kdc
from tests.interop.kerberized import KerberizedZooKeeper
from tests.interop.mixed import assert_quiet
from tests.interop.payload import expected
from tests.interop.secured import KERBEROS, jaas_section
from tests.interop.sides import SIZE, BkctlSide, JavaSide, Seen, Shape
from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.polling import eventually
from tests.support.secured_zookeeper import SecuredZooKeeper
from tests.support.zookeeper_proxy import Request, ZooKeeperProxy

COUNT = 1_000
_TICKET_S = 10
PRIVATE = {"zkEnableSecurity": "true"}


@pytest.fixture(scope="module")
def kdc(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kdc]:
    kdc = Kdc(tmp_path_factory.mktemp("kdc"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("KRB5_CONFIG", "")  # restores the variable, which the settings change
        try:
            kdc.start()
            yield kdc
        finally:
            kdc.close()


@pytest.fixture(scope="module", params=["password", "kerberos"])
def secured(
    request: pytest.FixtureRequest, apache: Apache, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[SecuredZooKeeper | KerberizedZooKeeper]:
    home = tmp_path_factory.mktemp("zookeeper")
    if request.param == "password":
        found = SecuredZooKeeper(home, apache.class_path)  # with TLS
    else:
        found = KerberizedZooKeeper(home, apache.class_path, request.getfixturevalue("kdc"))
    try:
        found.server.start()
        set_process_credentials(found.as_user("alice"))  # for the tests' own clients
        yield found
    finally:
        set_process_credentials(None)
        found.server.close()


@pytest.fixture(scope="module")
def uri(
    apache: Apache, secured: SecuredZooKeeper | KerberizedZooKeeper, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    """Yield a cluster that bkctl initialized, with one bookie of each kind."""
    uri, home = f"zk+hierarchical://{secured.hosts}/secured", tmp_path_factory.mktemp("bookies")
    conf = home / "client.conf"
    text = as_client_conf(secured.as_user("alice"))
    conf.write_text(text)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BKCTL_CLIENT_CONF", str(conf))
        # The first handshakes of a cold JVM are slow.
        eventually(lambda: bkctl("cluster", "init", "-u", uri).returncode == 0, "the cluster is made", 120)
    theirs = replace(apache, options=(*apache.options, *secured.java_options))
    bookies = [
        BookieProcess(uri, home / "b1", "b1", [f"zkTimeout={SESSION_MS}", *text.split()]),
        JavaBookie(theirs, uri, home / "j1", "j1", PRIVATE),
    ]
    with running(bookies):
        yield uri
    assert_quiet(bookies)


def test_bookies_and_clients_of_either_kind_share_an_identity(
    apache: Apache, secured: SecuredZooKeeper | KerberizedZooKeeper, uri: str, tmp_path: Path
) -> None:
    driver = JavaDriver(apache, tmp_path / "driver.log", *secured.java_options)
    try:
        sides = [JavaSide(driver, uri, "v3", **PRIVATE), BkctlSide(uri)]
        for writer in sides:
            ledger_id = writer.create(Shape(2, 2, 2))
            writer.add(COUNT)
            assert writer.close_ledger() == COUNT - 1
            whole = Seen(COUNT - 1, COUNT * SIZE, expected(0, COUNT - 1, SIZE))
            assert {reader.see(ledger_id) for reader in sides} == {whole}
        for side in sides:
            side.close()
    finally:
        driver.close()


def test_other_users_cannot_read_the_nodes_of_either_kind_of_bookie(
    secured: SecuredZooKeeper | KerberizedZooKeeper, uri: str
) -> None:
    async def refused() -> list[str]:
        found = []
        async with secured.session(secured.as_user("bob")) as tree:
            for path in ("", "/INSTANCEID", "/available/b1", "/available/j1", "/cookies/b1", "/cookies/j1"):
                try:
                    await tree.get(f"/secured{path}")
                except MetadataAccessError:
                    found.append(path)
        return found

    assert len(asyncio.run(refused())) == 6


class _Interruption(ZooKeeperProxy):
    """Closes the first connection that requests /cut."""

    done = False

    async def on_request(self, request: Request) -> bool:
        cuts = request.path == "/cut" and not self.done
        self.done = self.done or cuts
        return not cuts


@pytest.mark.parametrize("secured", ["kerberos"], indirect=True)
def test_a_session_waits_until_the_ticket_is_renewed(
    secured: KerberizedZooKeeper, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    """The session's first ticket may expire before it reconnects."""
    keytab, cache, jaas = secured.kdc.keytab("carol"), tmp_path / "tickets", tmp_path / "jaas"
    jaas.write_text(jaas_section("Mine", KERBEROS, {"useTicketCache": "true", "ticketCache": str(cache)}))
    settings = replace(secured.settings, jaas_file=str(jaas), zk_jaas_section="Mine")
    no_ticket = "no Kerberos ticket for zookeeper/localhost: "

    async def go_on() -> None:
        with pytest.raises(MetadataAccessError, match=no_ticket):
            async with secured.session(settings):
                pass
        secured.kdc.kinit(keytab, "carol", cache)
        proxy = _Interruption(f"127.0.0.1:{secured.server.port}")
        async with await asyncio.start_server(proxy.serve, "127.0.0.1", 0) as server:
            hosts = f"localhost:{server.sockets[0].getsockname()[1]}"
            async with secured.session(settings, hosts) as tree:
                before = tree.session_id
                cache.unlink()
                asked = asyncio.create_task(tree.exists("/cut"))
                while no_ticket not in caplog.text:
                    await asyncio.sleep(0.05)
                secured.kdc.kinit(keytab, "carol", cache)
                assert await asked is None
                assert tree.session_id == before

    asyncio.run(go_on())


@pytest.mark.parametrize("secured", ["kerberos"], indirect=True)
def test_a_keytab_gets_another_ticket_when_the_first_one_has_ended(secured: KerberizedZooKeeper) -> None:
    jaas = secured.jaas("Client", "dave", "-maxlife", f"{_TICKET_S}s")
    settings = replace(secured.settings, jaas_file=str(jaas))

    async def log_in_again() -> None:
        for pause_s in (_TICKET_S + 1, 0):
            async with secured.session(settings) as tree:
                assert await tree.exists("/") is not None
            await asyncio.sleep(pause_s)  # the first ticket expires

    asyncio.run(log_in_again())
