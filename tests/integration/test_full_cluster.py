"""A cluster whose small volumes are full can get out: by recoveries, deletions, and moves to a new bookie.

The bookies have default settings. Only root may mount their volumes; for others the tests are skipped.
"""

import asyncio
import os
import re
import shlex
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from bkctl.client.bookkeeper import BookKeeper
from bkctl.formats import request_v2 as v2
from bkctl.formats.entry import Digester
from bkctl.server.own_files import measure_files
from bkctl.types import DigestType
from tests.integration.every_command import run
from tests.integration.replication import assert_fully_replicated, count_ledgers_on, items
from tests.integration.small_disk import mounted
from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.packing import pack_entries
from tests.support.polling import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

MIB = 1 << 20
VOLUME_MIB = 300
AT_THE_RESERVE_MIB, BELOW_THE_RESERVE_MIB = 160, 110  # of free space; the reserve is 168 MiB
OPEN_LEDGER, TAIL_ENTRIES = "1000", 3


class Cluster:
    """Bookies that each have their journal and their ledger directory on one volume."""

    def __init__(self, uri: str, home: Path, exits: ExitStack) -> None:
        self.uri, self._home, self._exits = uri, home, exits
        self.bookies: dict[str, BookieProcess] = {}

    def start(self, *names: str, settings: tuple[str, ...] = ()) -> None:
        for name in names:
            volume, log = self._home / name, self._home / f"{name}.log"
            self._exits.enter_context(mounted(volume, VOLUME_MIB))
            bookie = self.bookies[name] = BookieProcess(
                self.uri, volume, name, settings, log=log, small=False
            )
            self._exits.callback(lambda each: each.process is None or each.kill(), bookie)
            bookie.start(wait=False)
        for name in names:
            self.bookies[name].wait_ready()

    def run(self, *words: str) -> tuple[int, str, str]:
        return run([*words, "-u", self.uri])

    def free_mib(self, name: str) -> float:
        found = os.statvfs(self._home / name)
        return found.f_bavail * found.f_frsize / MIB

    def state(self, name: str) -> str:
        return next(row["state"] for row in items(self.uri, "bookie", "list") if row["bookie_id"] == name)

    def fill(self, name: str, free_mib: int) -> None:
        """Let another program use the volume, up to `free_mib`."""
        assert self.run("bookie", "flush", name)[0] == 0
        with open(self._home / name / "foreign", "wb") as file:
            os.posix_fallocate(file.fileno(), 0, int((self.free_mib(name) - free_mib) * MIB))
        eventually(lambda: self.state(name) == "ro", f"{name} is read-only")

    async def write(self, count: int, replicas: int) -> list[str]:
        """Write closed ledgers of 4 MiB."""
        ledger_ids = []
        async with await BookKeeper.connect(self.uri) as client:
            for _ in range(count):
                async with await client.create_ledger(
                    ensemble_size=replicas, write_quorum_size=replicas, ack_quorum_size=replicas
                ) as ledger:
                    await ledger.append_many([bytes(64 << 10)] * 64)
                ledger_ids.append(str(ledger.ledger_id))
        return ledger_ids

    async def abandon_ledger(self, holders: str) -> None:
        """Leave a 3/3/2 ledger open, whose unconfirmed entries have reached only the bookies `holders`.

        Its third bookie is down, so that too few bookies can deny these entries.
        """
        self.start("down")
        async with await BookKeeper.connect(self.uri) as client:
            ledger = await client.create_ledger(
                ensemble_size=3, write_quorum_size=3, ack_quorum_size=2, ledger_id=int(OPEN_LEDGER)
            )
            await ledger.abort()
        self.bookies["down"].kill()
        digester = Digester(DigestType.CRC32C, b"")
        for name in holders:
            host, port = self.bookies[name].address.rsplit(":", 1)
            reader, writer = await asyncio.open_connection(host, int(port))
            for entry in pack_entries(digester, ledger.ledger_id, 0, -1, 0, [b"tail"] * TAIL_ENTRIES)[0]:
                writer.write(v2.AddRequest(0, digester.master_key, entry).encode())
                size = int.from_bytes(await reader.readexactly(4))
                assert v2.decode_response(await reader.readexactly(size)).rc == 0
            writer.close()
            await writer.wait_closed()

    def delete(self, *ledger_ids: str) -> None:
        items(self.uri, "ledger", "delete", *ledger_ids, "--yes", "--confirm", str(len(ledger_ids)))

    def assert_recovers(self) -> None:
        (row,) = items(self.uri, "ledger", "recover", OPEN_LEDGER, "--yes")
        assert (row["state"], row["last_entry_id"]) == ("CLOSED", TAIL_ENTRIES - 1)
        assert self.run("ledger", "read", OPEN_LEDGER)[1].count("tail") == TAIL_ENTRIES


@pytest.fixture
def cluster(uri: str, tmp_path: Path) -> Iterator[Cluster]:
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    with ExitStack() as exits:
        yield Cluster(uri, tmp_path, exits)


@pytest.mark.parametrize(("holders", "free_mib"), [("a", AT_THE_RESERVE_MIB), ("ab", BELOW_THE_RESERVE_MIB)])
def test_ledgers_are_recovered_and_deleted_on_full_bookies(
    cluster: Cluster, holders: str, free_mib: int
) -> None:
    cluster.start("a", "b")
    closed = asyncio.run(cluster.write(4, 2))
    asyncio.run(cluster.abandon_ledger(holders))
    for name in "ab":
        cluster.fill(name, free_mib)
    cluster.assert_recovers()
    cluster.delete(OPEN_LEDGER, *closed)
    assert cluster.run("gc", "run", "a", "b", "--wait")[0] == 0
    assert min(map(cluster.free_mib, "ab")) > free_mib + 15


@pytest.mark.parametrize(
    "remedy", ["add 1 bookie", "delete ledgers", "lower minUsableSizeForHighPriorityWrites"]
)
def test_a_blocked_recovery_names_the_full_disk_and_remedies_that_work(cluster: Cluster, remedy: str) -> None:
    is_set = remedy.startswith("lower")
    cluster.start("a", "b", settings=(f"minUsableSizeForHighPriorityWrites={1 << 30}",) * is_set)
    closed = asyncio.run(cluster.write(10, 2))
    asyncio.run(cluster.abandon_ledger("a"))
    cluster.fill("b", AT_THE_RESERVE_MIB if is_set else BELOW_THE_RESERVE_MIB)

    code, _, error = cluster.run("ledger", "recover", OPEN_LEDGER, "--yes")
    (diagnosis,) = items(cluster.uri, "ledger", "diagnose", OPEN_LEDGER, code=10)
    summary = diagnosis["summary"]
    assert (code, diagnosis["verdict"]) == (6, "RECOVERY_BLOCKED")
    assert f"the disk of {cluster.bookies['b'].directory}/ledgers/current on b is full" in summary
    assert remedy in summary
    assert summary in error
    assert "accept-loss" not in str(diagnosis)

    if remedy == "add 1 bookie":
        cluster.start("c")
    elif remedy == "delete ledgers":
        cluster.delete(*closed)
        (command,) = re.findall("'bkctl (.*?)'", summary)
        assert cluster.run(*shlex.split(command))[0] == 0
        eventually(lambda: cluster.run("ledger", "diagnose", OPEN_LEDGER)[1].count("BLOCKED") == 0, "space")
    else:
        bookie = cluster.bookies["b"]
        assert bookie.stop() == 0
        bookie.arguments[-1] = "minUsableSizeForHighPriorityWrites=0"
        bookie.start()
    cluster.assert_recovers()


@pytest.mark.parametrize("words", ["cluster rebalance", "bookie recover a"])
def test_a_move_frees_a_source_that_is_short_of_space(cluster: Cluster, words: str) -> None:
    """The source has a fixed interval, so that only the command's request can free it."""
    cluster.start("a", settings=("gcOverreplicatedLedgerWaitTime=86400000",))
    asyncio.run(cluster.write(12, 1))
    cluster.fill("a", AT_THE_RESERVE_MIB)
    cluster.start("b")
    logs = cluster.bookies["a"].directory / "ledgers/current"

    def stored_ledgers() -> float:
        return sum(measure_files(str(logs), lambda name: name.endswith(".log")).values()) / (4 * MIB)

    assert cluster.run(*words.split(), "--dry-run")[0] == 0
    assert stored_ledgers() >= 12
    code, _, notes = cluster.run(*words.split(), "--yes")
    assert code == 0
    assert "a garbage collection now frees the space on a" in notes
    remaining = count_ledgers_on(cluster.uri, "a")
    assert remaining < 12
    eventually(lambda: stored_ledgers() < remaining / 0.8 + 0.5, "the moved replicas are freed")
    assert_fully_replicated(cluster.uri)


def test_a_move_from_a_source_with_space_can_be_undone(cluster: Cluster) -> None:
    cluster.start("a")
    asyncio.run(cluster.write(2, 1))
    cluster.start("b")
    code, _, notes = cluster.run("bookie", "recover", "a", "--yes")
    assert (code, "garbage" in notes, count_ledgers_on(cluster.uri, "a")) == (0, False, 0)
    assert cluster.run("undo", "apply", "last", "--yes")[0] == 0
    assert count_ledgers_on(cluster.uri, "a") == 2
    assert_fully_replicated(cluster.uri)
