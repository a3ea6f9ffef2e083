"""Every entry point that builds a client uses TLS, SASL, the secured ZooKeeper and the enforced rack policy.

The bookies accept only TLS with a certificate of the clients' CA, and a SASL login. ZooKeeper is reached at
its TLS port, and its nodes are private. Two bookies are in the rack /left and one in /right, so a client that
forgets the rack script soon puts both replicas of a ledger into /left.
"""

import asyncio
import json
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

import pytest

from bkctl.client.blocking import BlockingBookKeeper
from bkctl.client.bookkeeper import BookKeeper
from bkctl.config.security import AccessSettings, client_conf_of, read_client_conf
from bkctl.errors import NotEnoughBookiesError
from bkctl.operations import BlockingBookKeeperAdmin
from bkctl.streams.namespace import LogNamespace
from bkctl.streams.recovery import LedgerShape
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Segment
from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.certificates import Authority
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.support.ports import free_port
from tests.support.secured_zookeeper import SecuredZooKeeper

pytestmark = [pytest.mark.long, pytest.mark.zookeeper]

_LEFT, _RIGHT = BookieId("left-1"), BookieId("right")
_ADDRESSES = {_LEFT: "127.0.0.1", _RIGHT: "127.0.0.2", "left-2": "127.0.0.3"}
_RACKS = "#!/bin/sh\nfor a; do case $a in 127.0.0.2) echo /right ;; *) echo /left ;; esac; done\n"
_MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule required"
_JAAS = f"""
Bookie {{ {_MODULE} user_bookkeeper-self="secret"; }};
Auditor {{ {_MODULE} username="bookkeeper-self" password="secret"; }};
"""
_LEDGERS = 12  # a client that ignores racks passes with a probability of 2 ** -12
_PAIR = {"ensemble_size": 2, "write_quorum_size": 2, "ack_quorum_size": 2}


class Secured:
    """The credentials and clients of a cluster. Bookies, commands and the shell all read the file `conf`."""

    def __init__(self, home: Path, zookeeper: SecuredZooKeeper) -> None:
        self.conf, self.http_port = home / "bk_server.conf", free_port()
        self.uri = f"zk+hierarchical://{zookeeper.hosts}/prod/ledgers"
        self.namespace = f"distributedlog://{zookeeper.hosts}/logs"
        script, jaas, access = home / "racks.sh", home / "jaas.conf", zookeeper.as_user("alice")
        script.touch(0o700)
        script.write_text(_RACKS)
        jaas.touch(0o600)
        jaas.write_text(_JAAS)
        server = Authority("servers").write_pkcs12(home / "server", "localhost", *_ADDRESSES.values())
        client = Authority("clients").write_pkcs12(home / "client", "client")
        keys = server | {
            "tlsTrustStore": client["tlsTrustStore"],
            "clientTrustStore": server["tlsTrustStore"],
            "clientKeyStore": client["tlsKeyStore"],
            "clientKeyStorePasswordPath": client["tlsKeyStorePasswordPath"],
            "tlsClientAuthentication": "true",
            "bkctl.tlsRequired": "true",
            "bookieAuthProviderFactoryClass": "org.apache.bookkeeper.sasl.SASLBookieAuthProviderFactory",
            "clientAuthProviderFactoryClass": "org.apache.bookkeeper.sasl.SASLClientProviderFactory",
            "java.security.auth.login.config": jaas,
            "metadataServiceUri": self.uri,
            "zkTimeout": "60000",
            "zkEnableSecurity": "true",
            "zookeeper.client.secure": "true",
            "zookeeper.ssl.trustStore.location": access.zk_trust_store,
            "bkctl.zookeeperUser": access.zk_user,
            "bkctl.zookeeperPassword": access.zk_password,
            "networkTopologyScriptFileName": script,
            "enforceMinNumRacksPerWriteQuorum": "true",
        }
        self.conf.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
        resolved = client_conf_of(read_client_conf(str(self.conf)))
        self.access: dict[str, Any] = {f.name: getattr(resolved, f.name) for f in fields(AccessSettings)}
        self.access["jaas_client_section"] = "Auditor"
        self.options = self.access | {"rack_script": str(script), "enforce_min_racks": True}
        http = ["httpServerEnabled=true", "httpServerHost=127.0.0.1", f"httpServerPort={self.http_port}"]
        self.cluster = Cluster(home, uri=self.uri, initialize=False)
        for name in _ADDRESSES:
            self.add_bookie(name, http if name == _LEFT else [])

    def add_bookie(self, name: str, settings: list[str]) -> BookieProcess:
        address = _ADDRESSES.get(name, "127.0.0.3")
        bookie = self.cluster.add(name, settings, address=address)
        bookie.arguments += ["-c", str(self.conf)]
        return bookie

    def run(self, *words: str, stdin: bytes = b"") -> bytes:
        """Run a command in the context, whose client file is `conf`."""
        done = bkctl("-C", "secured", *words, stdin=stdin)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def shell(self, *words: str) -> None:
        done = bkctl("shell", "-conf", str(self.conf), *words)
        assert done.returncode == 0, done.stderr

    def http(self, path: str, body: object = None) -> bytes:
        data, method = (None, "GET") if body is None else (json.dumps(body).encode(), "PUT")
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.http_port}/api/v1/{path}", data, method=method
        )
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            request, timeout=120
        ) as response:
            return response.read()

    def ledgers(self) -> dict[LedgerId, LedgerMetadata]:
        async def read() -> dict[LedgerId, LedgerMetadata]:
            async with await BookKeeper.connect(self.uri, **self.access) as client:
                ledgers = client.metadata.ledgers
                ids = [ledger_id async for some in ledgers.ranges(print) for ledger_id in some]
                return {ledger_id: (await ledgers.read(ledger_id)).value for ledger_id in ids}

        return asyncio.run(read())

    def lose_a_bookie(self, name: str) -> None:
        """Create ledgers on `left-1` and on the bookie `name`, which is not registered."""

        async def create() -> None:
            local = {"placement_policy": "local-node", "bookie_id": _LEFT}
            async with await BookKeeper.connect(self.uri, **self.access, **local) as client:
                ledgers = client.metadata.ledgers
                for _ in range(_LEDGERS):
                    async with await client.create_ledger(**dict.fromkeys(_PAIR, 1)) as ledger:
                        await ledger.append(b"entry")
                    stored = await ledgers.read(ledger.ledger_id)
                    segments = (Segment(EntryId(0), (_LEFT, BookieId(name))),)
                    await ledgers.write(
                        ledger.ledger_id, replace(stored.value, **_PAIR, segments=segments), stored.version
                    )

        asyncio.run(create())

    def wait_for_recovery(self, name: str) -> None:
        def is_replaced() -> bool:
            return all(name not in each.last_segment.ensemble for each in self.ledgers().values())

        eventually(is_replaced, f"no ledger names {name}", 180)


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    home = tmp_path_factory.mktemp("secured")
    with ExitStack() as ends:
        patch = ends.enter_context(pytest.MonkeyPatch.context())
        for name in ("XDG_CONFIG_HOME", "XDG_STATE_HOME"):
            patch.setenv(name, str(home / "user"))
        zookeeper = SecuredZooKeeper(home)
        ends.callback(zookeeper.server.close)
        zookeeper.server.start()
        secured = Secured(home, zookeeper)
        assert (
            bkctl("context", "add", "secured", secured.uri, "--client-conf", str(secured.conf)).returncode
            == 0
        )
        secured.run("cluster", "init")
        secured.run("log", "bind", "/logs")
        for bookie in ends.enter_context(secured.cluster):
            warnings = [line for line in bookie.log.read_text().splitlines() if " WARNING " in line]
            assert [line for line in warnings if "stored in temporary directories" not in line] == []
        yield secured


@contextmanager
def _autorecovery(secured: Secured, *words: str) -> Iterator[None]:
    command = [sys.executable, "-m", "bkctl", "autorecovery", "start", "--bookie-id", "recovery", *words]
    command += ["--set", "lostBookieRecoveryDelay=0"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


def ledger_write(secured: Secured) -> None:
    refused = bkctl("-C", "secured", "ledger", "write", "-E", "3", "-Q", "2", "-A", "2", stdin=b"entry\n")
    assert b"/left has 2, /right has 1" in refused.stderr
    secured.run("ledger", "write", "-E", "2", stdin=b"entry\n")


def log_write(secured: Secured) -> None:
    for name, namespace in (("by-path", "/logs"), ("by-uri", secured.namespace)):
        words = ["log", "write", name, "--namespace", namespace]
        secured.run("log", "create", name, "--namespace", namespace)
        refused = bkctl("-C", "secured", *words, "-E", "3", "-Q", "2", "-A", "2", stdin=b"record\n")
        assert b"/left has 2, /right has 1" in refused.stderr
        secured.run(*words, "-E", "2", "-Q", "2", "-A", "2", stdin=b"record\n")
        secured.run("log", "delete", name, "--namespace", namespace, "--confirm", name)
    secured.run("ledger", "write", "-E", "2", stdin=b"entry\n")


def library(secured: Secured) -> None:
    with BlockingBookKeeper(secured.uri, **secured.options) as client:
        with pytest.raises(NotEnoughBookiesError):
            client.create_ledger(**_PAIR | {"ensemble_size": 3})
        with client.create_ledger(**_PAIR) as ledger:
            ledger.append(b"entry")


def streams(secured: Secured) -> None:
    async def write() -> None:
        for number in range(_LEDGERS):
            uri = secured.namespace if number % 2 else secured.uri
            async with await LogNamespace.open(uri, shape=LedgerShape(**_PAIR), **secured.options) as logs:
                await logs.create(f"stream-{number}")
                async with await logs.writer(f"stream-{number}") as writer:
                    await writer.write(b"record")

    asyncio.run(write())


def bookie_recover(secured: Secured) -> None:
    secured.lose_a_bookie("gone-1")
    secured.run("bookie", "recover", "gone-1", "--yes")
    secured.run("cluster", "rebalance", "--plan")


def bookie_decommission(secured: Secured) -> None:
    secured.lose_a_bookie("gone-2")
    secured.run("bookie", "decommission", "gone-2", "--yes")


def admin_library(secured: Secured) -> None:
    """The test process has no credentials of its own, so every connection must use those of `connect`."""
    secured.lose_a_bookie("gone-11")
    with BlockingBookKeeperAdmin(secured.uri, **secured.options) as admin:
        plan = admin.plan_decommission("gone-11")
        assert admin.decommission(plan).removed
        assert admin.verify_ledgers(plan.ledgers.sizes).ok
        assert {check.state for check in admin.check_replication(plan.ledgers.sizes)} == {"whole"}
        assert admin.check_stop(_LEFT, for_restart=True).incomplete == []
        assert admin.probe(_RIGHT, write=True, within_s=60).state == "ok"
        assert all(latency.ok for latency in admin.ping(_RIGHT, count=1, write=True).latencies)
        assert admin.bookie_mode(_RIGHT).state == "rw"


def shell_recover(secured: Secured) -> None:
    secured.lose_a_bookie("gone-3")
    secured.shell("recover", "-f", "gone-3")


def shell_with_a_uri(secured: Secured) -> None:
    secured.lose_a_bookie("gone-4")
    secured.shell("decommissionbookie", "-bookieid", "gone-4", "-u", secured.uri)


def http_recover(secured: Secured) -> None:
    secured.lose_a_bookie("gone-5")
    secured.http("autorecovery/bookie", {"bookie_src": ["gone-5"]})
    secured.wait_for_recovery("gone-5")
    assert json.loads(secured.http(f"ledger/read?ledger_id={max(secured.ledgers())}")) == {"0": "entry"}


def http_decommission(secured: Secured) -> None:
    assert json.loads(secured.http("bookie/sanity"))["passed"]
    secured.lose_a_bookie("gone-6")
    secured.http("autorecovery/decommission", {"bookie_src": "gone-6"})
    secured.wait_for_recovery("gone-6")


def autorecovery_replicate(secured: Secured) -> None:
    before = secured.ledgers().keys()
    secured.lose_a_bookie("gone-7")
    secured.run("autorecovery", "replicate", *map(str, secured.ledgers().keys() - before), "--yes")


def autorecovery_with_a_file(secured: Secured) -> None:
    secured.lose_a_bookie("gone-8")
    with _autorecovery(secured, "-c", str(secured.conf)):
        secured.wait_for_recovery("gone-8")


def autorecovery_with_a_context(secured: Secured) -> None:
    secured.lose_a_bookie("gone-9")
    with _autorecovery(secured, "-C", "secured"):
        secured.wait_for_recovery("gone-9")


def autorecovery_in_a_bookie(secured: Secured) -> None:
    secured.lose_a_bookie("gone-10")
    bookie = secured.add_bookie("left-3", ["autoRecoveryDaemonEnabled=true"])
    bookie.start()
    try:
        secured.wait_for_recovery("gone-10")
    finally:
        bookie.stop()


def bookie_with_a_new_disk(secured: Secured) -> None:
    """The bookie's own client copies the lost entries back."""
    library(secured)
    bookie = secured.cluster[_RIGHT]
    bookie.stop()
    shutil.rmtree(bookie.directory)
    bookie.arguments.append("--accept-empty")
    bookie.start()
    words = ["-C", "secured", "ledger", "verify", str(max(secured.ledgers()))]
    eventually(lambda: bkctl(*words).returncode == 0, "the bookie has its entries again", 180)


@pytest.mark.parametrize(
    "entry_point",
    [
        ledger_write, log_write, library, streams, bookie_recover, bookie_decommission, shell_recover,
        shell_with_a_uri, http_recover, http_decommission, autorecovery_replicate, autorecovery_with_a_file,
        autorecovery_with_a_context, autorecovery_in_a_bookie, admin_library, bookie_with_a_new_disk,
    ],
)  # fmt: skip
def test_it_gets_in_and_keeps_replicas_in_two_racks(
    secured: Secured, entry_point: Callable[[Secured], None]
) -> None:
    before = secured.ledgers().keys()
    entry_point(secured)
    ensembles = [each.last_segment.ensemble for i, each in secured.ledgers().items() if i not in before]
    assert ensembles
    assert [ensemble for ensemble in ensembles if _RIGHT not in ensemble] == []
