"""A bookie is lost under load, and every ledger is re-replicated despite further failures."""

import asyncio
import json
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from bkctl.types import LedgerId
from tests.integration.replication import ENTRIES, write_ledgers
from tests.support.bookie_process import NO_RECOVERY_DELAY, BookieProcess, bkctl
from tests.support.certificates import authority
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.support.timeouts import connect_client
from tests.support.writers import kill_writer

pytestmark = pytest.mark.long

SOON = ("openLedgerRereplicationGracePeriod=500", "lockReleaseOfFailedLedgerGracePeriod=1000")


@contextmanager
def autorecovery(uri: str, directory: Path, *settings: str) -> Iterator[BookieProcess]:
    with Cluster(directory, uri=uri, initialize=False) as processes:
        process = processes.add("autorecovery")
        process.verb, process.arguments = ("autorecovery", "start"), ["-u", uri]
        for setting in (*SOON, NO_RECOVERY_DELAY, *settings):
            process.arguments += ["--set", setting]
        process.start()
        yield process


def items(uri: str, *words: str) -> list[dict[str, object]]:
    done = bkctl(*words, "-u", uri, "-o", "json")
    assert done.returncode == 0, done.stderr
    found: list[dict[str, object]] = json.loads(done.stdout)["items"]
    return found


def wait_fully_replicated(uri: str, lost: str) -> None:
    """Wait until no ledger names the lost bookie, no marker remains, and all replicas verify."""
    eventually(lambda: not items(uri, "ledger", "list", "--bookie", lost), f"no ledger names {lost}", 90)
    eventually(lambda: not items(uri, "autorecovery", "list"), "no mark is left")
    ledger_ids = [str(ledger["ledger_id"]) for ledger in items(uri, "ledger", "list")]
    verify = ("ledger", "verify", *ledger_ids, "-u", uri)
    eventually(lambda: bkctl(*verify).returncode == 0, "every copy is there")


def test_a_bookie_dies_under_load_and_a_worker_in_the_middle_of_its_work(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"

    async def load(lost: BookieProcess) -> None:
        """Kill the bookie while there are closed ledgers, an active writer and an idle one."""
        async with await connect_client(uri) as client:
            await write_ledgers(client, 6)
            busy, idle = await client.create_ledger(), await client.create_ledger()
            await idle.append(b"the last one")
            await busy.append_many(ENTRIES)
            lost.kill()
            for _ in range(20):
                await busy.append_many(ENTRIES[:20])
            await busy.close()

    with Cluster(tmp_path, 4, uri=uri) as started:
        with autorecovery(uri, tmp_path / "first", "replicationRateByBytes=1000") as first:  # cannot finish
            asyncio.run(load(started[1]))
            eventually(lambda: any(i["worker"] for i in items(uri, "autorecovery", "list")), "it copies")
            first.kill()
        assert items(uri, "autorecovery", "list"), "it was not done"
        with autorecovery(uri, tmp_path / "second") as second, autorecovery(uri, tmp_path / "third"):
            wait_fully_replicated(uri, "bookie-2")
            assert second.stop() == 0


def protected(kind: str, home: Path) -> tuple[dict[str, str], dict[str, str]]:
    """Return the client's settings, and the additional settings of the bookies."""
    if kind == "in clear":
        return {}, {}
    if kind == "with TLS only":
        return authority().write_pem(home / "keys"), {"bkctl.tlsRequired": "true"}
    jaas, rights = home / "jaas.conf", home / "rights"
    jaas.touch(0o600)
    users = {"BookKeeper": "bookkeeper-app", "Auditor": "bookkeeper-self"}
    sections = [
        f'{name} {{ Digest required username="{user}" password=x; }};' for name, user in users.items()
    ]
    jaas.write_text(
        "\n".join([*sections, "Bookie { Digest required user_bookkeeper-app=x user_bookkeeper-self=x; };"])
    )
    rights.write_text("bookkeeper-app: read, write, recover\nbookkeeper-self: read, recover\n")
    client = {
        "clientAuthProviderFactoryClass": "SASLClientProviderFactory",
        "java.security.auth.login.config": str(jaas),
    }
    return client, {
        "bookieAuthProviderFactoryClass": "SASLBookieAuthProviderFactory",
        "bkctl.rightsFile": str(rights),
    }


@pytest.mark.parametrize("kind", ["in clear", "with TLS only", "with logins and rights"])
def test_bookies_restore_the_replicas_of_the_one_that_was_the_auditor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    shown, wanted = protected(kind, tmp_path)
    Path(tmp_path, "client.conf").write_text("".join(f"{key}={value}\n" for key, value in shown.items()))
    monkeypatch.setenv("BKCTL_CLIENT_CONF", str(tmp_path / "client.conf"))  # for the commands
    texts = [f"{key}={value}" for key, value in (shown | wanted).items()]
    with Cluster(tmp_path, 4, [*SOON, *texts, "autoRecoveryDaemonEnabled=true"], uri=uri) as started:

        async def load() -> None:
            async with await connect_client(
                uri,
                tls="tlsTrustStore" in shown,
                tls_trust_store=shown.get("tlsTrustStore", ""),
                client_login=shown.get("clientAuthProviderFactoryClass", ""),
                jaas_file=shown.get("java.security.auth.login.config", ""),
            ) as client:
                await write_ledgers(client, 4)

        asyncio.run(load())
        eventually(lambda: items(uri, "autorecovery", "status")[0]["auditor"], "an auditor")
        auditor = items(uri, "autorecovery", "status")[0]["auditor"]
        (lost,) = [bookie for bookie in started if bookie.name == auditor]
        lost.kill()
        wait_fully_replicated(uri, lost.name)
        assert items(uri, "autorecovery", "status")[0]["auditor"] not in (None, auditor)


def test_nothing_is_copied_while_it_is_switched_off(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    with Cluster(tmp_path, 2, uri=uri) as started:
        written = bkctl(
            "ledger", "write", "-u", uri, "-E", "1", "-Q", "1", "-A", "1", "-o", "name", stdin=b"1"
        )
        assert written.returncode == 0, written.stderr
        assert items(uri, "autorecovery", "off")[0]["enabled"] is False
        with autorecovery(uri, tmp_path / "one") as process:
            (named,) = items(uri, "ledger", "show", written.stdout.decode().strip())[0]["segments"][0][
                "ensemble"
            ]  # type: ignore[index]
            (lost,) = [bookie for bookie in started if bookie.name == named]
            assert process.process is not None
            assert psutil.Process(process.process.pid).nice() >= 10, "bookies come first"
            lost.kill()
            assert items(uri, "autorecovery", "on")[0]["enabled"] is True
            eventually(lambda: items(uri, "autorecovery", "list"), "the ledger is marked")
            why = "all bookies that had entry 0 are lost"
            eventually(lambda: why in process.log.read_text(), "the log says why it is not whole")
            assert items(uri, "autorecovery", "list")[0]["missing"] == [named]
            lost.start()
            eventually(
                lambda: not items(uri, "autorecovery", "list"), "the mark goes when the bookie is back"
            )
            process.signal(signal.SIGTERM)
            assert process.process.wait(90) == 0


def test_an_operator_verifies_markers_and_replicates_single_ledgers(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"

    async def load() -> list[LedgerId]:
        async with await connect_client(uri) as client:
            return await write_ledgers(client, 2)

    with Cluster(tmp_path, 3, uri=uri) as started:
        first, second = map(str, asyncio.run(load()))
        assert bkctl("autorecovery", "verify", first, "-u", uri).returncode == 0
        started[1].kill()
        eventually(lambda: len(items(uri, "bookie", "list", "--rw")) == 2, "it is lost")
        looked = bkctl("autorecovery", "verify", first, "-u", uri, "-o", "json")
        lacks = {"bookie_id": "bookie-2", "lost": True, "entries": len(ENTRIES)}
        assert (looked.returncode, json.loads(looked.stdout)["items"][0]["missing"]) == (7, [lacks])
        failed = bkctl("autorecovery", "replicate", first, "-u", uri, "-o", "json")
        assert failed.returncode == 7, failed.stderr
        assert "no writable bookie is left" in json.loads(failed.stdout)["items"][0]["error"]
        started[1].start()
        assert [row["reason"] for row in items(uri, "autorecovery", "list")] == ["bookies_back"]
        assert items(uri, "autorecovery", "verify")[0]["cleared"] is False
        assert items(uri, "autorecovery", "verify", "--clear-healthy")[0]["cleared"] is True
        assert items(uri, "autorecovery", "list") == []
        started[2].kill()
        started.add("bookie-4").start()
        restored = items(uri, "autorecovery", "replicate", first, second)
        assert [row["state"] for row in restored] == ["restored", "restored"]
        assert not items(uri, "ledger", "list", "--bookie", "bookie-3")


@pytest.mark.fault("F78")
def test_missed_entries_are_restored_although_no_auditor_saw_the_absence(tmp_path):
    uri = f"sqlite://{tmp_path}/metadata.db"
    without_periodic_check = "auditorPeriodicCheckInterval=0"

    async def write(absent):
        """Close one ledger, leave one open, and recover one, while the bookie is down."""
        async with await connect_client(uri) as client:
            ledgers = closed, unclosed, recovered = [await client.create_ledger() for _ in range(3)]
            absent.kill()
            for ledger in ledgers:
                await ledger.append_many(ENTRIES[:20])
            await closed.close()
            await unclosed.publish_last_add_confirmed()
            await kill_writer(recovered)
            await client.recover_ledger(recovered.ledger_id)
            return [str(ledger.ledger_id) for ledger in ledgers]

    with Cluster(tmp_path, 3, uri=uri) as started:
        ledger_ids = asyncio.run(write(started[0]))
        started[0].start()
        verify = ("ledger", "verify", *ledger_ids, "-u", uri)
        assert bkctl(*verify).returncode != 0
        with autorecovery(uri, tmp_path / "autorecovery", without_periodic_check):
            eventually(lambda: bkctl(*verify).returncode == 0, "every replica is there", 90)
        assert [ledger["state"] for ledger in items(uri, "ledger", "list")] == ["CLOSED", "OPEN", "CLOSED"]
