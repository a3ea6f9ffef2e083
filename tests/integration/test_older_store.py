"""Real bookies and a metadata store that comes back older, by accident or by `metadata restore`."""

import asyncio
import json
import shutil
import signal
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import BookieExitCode
from bkctl.types import DigestType, LedgerId, LedgerMetadata, Segment
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.support.timeouts import connect_client
from tests.support.writers import kill_writer
from tests.support.zookeeper_server import ZooKeeperServer

pytestmark = pytest.mark.timeout(600)

SETTINGS = ["gcOverreplicatedLedgerWaitTime=1"]


def done(uri: str, *arguments: str, stdin: bytes = b"") -> Any:
    ran = bkctl(*arguments, "-u", uri, "-o", "json", stdin=stdin)
    assert ran.returncode == 0, ran.stderr
    return json.loads(ran.stdout)


def copy_store(source: Path, target: Path) -> None:
    with closing(sqlite3.connect(source)) as old, closing(sqlite3.connect(target)) as new:
        old.backup(new)


async def write(uri: str, payloads: list[bytes], size: int) -> LedgerId:
    """Write a ledger, and leave it open."""
    async with await connect_client(uri) as client:
        writer = await client.create_ledger(ensemble_size=size, write_quorum_size=size, ack_quorum_size=size)
        for payload in payloads:
            await writer.add(payload)
        await kill_writer(writer)
        return writer.ledger_id


async def recovered(uri: str, ledger_id: LedgerId) -> list[bytes]:
    async with await connect_client(uri) as client:
        return [entry.payload async for entry in (await client.open_ledger(ledger_id)).entries()]


async def create_unchecked(uri: str, ledger_id: int) -> None:
    """Create a ledger without a request to its bookie, as the Java client does."""
    metadata = LedgerMetadata(
        1, 1, 1, (Segment(0, ("bookie-1",)),), digest_type=DigestType.CRC32C, password=b""
    )
    async with await connect_client(uri) as client:
        await client.metadata.ledgers.create(metadata, ledger_id, creator_token=1)


@pytest.mark.parametrize(
    "running", [pytest.param(False, marks=pytest.mark.long), True], ids=["at the start", "while it runs"]
)
def test_a_bookie_refuses_an_older_store_until_an_operator_accepts_it(tmp_path: Path, running: bool) -> None:
    store = tmp_path / "metadata.db"
    uri = f"sqlite://{store}"
    with Cluster(tmp_path, 1, uri=uri) as (bookie,):
        copy_store(store, tmp_path / "older.db")
        lost = [asyncio.run(write(uri, [b"first owner"] * 5, 1)) for _ in range(2)]
        done(uri, "ledger", "delete", str(asyncio.run(write(uri, [b"garbage"], 1))), "--confirm", "1")
        done(uri, "gc", "run", "bookie-1", "--wait")  # after a deletion the generation is certainly recorded
        if not running:
            bookie.kill()
        copy_store(tmp_path / "older.db", store)
        if not running:
            bookie.start(wait=False)
        assert bookie.process is not None
        assert bookie.process.wait(120) == BookieExitCode.METADATA
        bookie.kill()
        assert "the metadata store is older than the data of bookie-1" in bookie.log.read_text()

        (plan,) = done(uri, "gc", "accept-store", "--dry-run")["items"]
        assert plan == {"refusing_bookies": ["bookie-1"], "accepted": False, "next_ledger_id": 0}
        assert b"not confirmed" in bkctl("gc", "accept-store", "-u", uri).stderr
        done(uri, "gc", "accept-store", "--yes")
        bookie.start()
        new = asyncio.run(write(uri, [b"second owner"], 1))
        assert new > max(lost)
        assert asyncio.run(recovered(uri, new)) == [b"second owner"]

        (status,) = done(uri, "gc", "run", "bookie-1", "--wait")["items"]
        assert (status["deleted_ledgers"], status["retained_ledgers"]) == (0, 2)
        assert done(uri, "gc", "release", "--all", "--dry-run")["items"][0]["ledger_ids"] == lost
        assert b"must keep its entries" in bkctl("ledger", "create", "--id", "1", "-u", uri).stderr
        asyncio.run(create_unchecked(uri, 1))
        for words in (["--dry-run"], ["--confirm", "2"]):
            refused = bkctl("gc", "release", "--all", *words, "-u", uri)
            assert (refused.returncode, b"with retained ids (1)" in refused.stderr) == (4, True)
        assert b"ledgers 0-1," in bkctl("gc", "release", "--all", "--yes", "--accept-loss", "-u", uri).stderr
        assert done(uri, "gc", "release", "--all", "--confirm", "2", "--accept-loss")["items"][0]["released"]
        assert done(uri, "gc", "release", "--all")["items"][0]["retained"] == 0


@pytest.mark.long
@pytest.mark.zookeeper
def test_a_running_bookie_stops_when_zookeeper_comes_back_older(tmp_path: Path) -> None:
    data, snapshot = tmp_path / "zookeeper" / "data", tmp_path / "snapshot"
    with closing(ZooKeeperServer(directory=tmp_path / "zookeeper")) as zookeeper:
        zookeeper.start()
        uri = f"zk://{zookeeper.hosts}/ledgers"
        # The restart waits until the session in the snapshot has expired.
        with Cluster(tmp_path, 1, ["zkTimeout=10000"], uri=uri) as (bookie,):
            shutil.copytree(data, snapshot)
            lost = asyncio.run(write(uri, [b"first owner"], 1))
            done(uri, "ledger", "delete", str(asyncio.run(write(uri, [b"garbage"], 1))), "--confirm", "1")
            done(uri, "gc", "run", "bookie-1", "--wait")
            zookeeper.kill()
            shutil.rmtree(data)
            snapshot.rename(data)
            zookeeper.start()
            asyncio.run(catch_up(uri))
            assert bookie.process is not None
            assert bookie.process.wait(120) == BookieExitCode.METADATA
            bookie.kill()
            done(uri, "gc", "accept-store", "--yes")
            bookie.start()
            assert done(uri, "gc", "release", "--all", "--dry-run")["items"][0]["ledger_ids"] == [lost]


async def catch_up(uri: str) -> None:
    """Make up for the lost transactions, which ZooKeeper's clients would notice, and for the lost ids."""
    async with await connect_client(uri) as client:
        for _ in range(100):
            await client.metadata.tree.create(
                "/ledgers/idgen/ID-", ephemeral=True, sequential=True, parents=True
            )


def test_a_restored_open_ledger_is_recovered_completely_after_a_replica_has_moved(tmp_path: Path) -> None:
    uri, backup = f"sqlite://{tmp_path}/metadata.db", str(tmp_path / "backup.gz")
    payloads = [b"%d" % number for number in range(20)]
    with Cluster(tmp_path, 2, SETTINGS, uri=uri) as started:
        slow = started[1]
        ledger_id, empty = asyncio.run(write(uri, payloads, 2)), asyncio.run(write(uri, [], 2))
        started.add("bookie-3").start()
        done(uri, "metadata", "backup", backup)
        done(uri, "bookie", "recover", "bookie-1", "--grace", "0s", "--yes")
        assert done(uri, "gc", "run", "bookie-1", "--wait")["items"][0]["deleted_ledgers"] >= 1
        for bookie in started:
            bookie.stop()
        directories = (
            "-j",
            str(started[0].directory / "journal"),
            "-l",
            str(started[0].directory / "ledgers"),
        )
        for command in ("rebuild ledgers", "convert --to sorted", "convert --to db"):  # the record survives
            done(uri, "index", *command.split(), *directories, "--yes")
        for path in tmp_path.glob("metadata.db*"):
            if path.is_file():
                path.unlink()
        done(uri, "metadata", "restore", backup, "--yes")
        slow.start()
        slow.hold()  # so that the bookie that gave its replica away responds first
        started[0].start()

        async def recover_while_slow() -> list[bytes]:
            asyncio.get_running_loop().call_later(0.5, slow.signal, signal.SIGCONT)
            return await recovered(uri, ledger_id)

        assert asyncio.run(recover_while_slow()) == payloads
        assert asyncio.run(recovered(uri, empty)) == []
        eventually(
            lambda: "the data integrity check has finished" in started[0].log.read_text(),
            "the replica is copied back",
        )
