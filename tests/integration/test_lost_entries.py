"""Real bookies lose data in the middle of a move, in one entry, or with a disk."""

import asyncio
import shutil
from pathlib import Path

import pytest

from bkctl.autorecovery.components import replication_components
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import NoSuchLedgerError
from bkctl.operations.bookies.evacuation import Evacuation, EvacuationOutcome
from bkctl.types import BookieId, LedgerId
from tests.integration.every_command import run
from tests.integration.replication import items
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.support.replicas import corrupt
from tests.support.timeouts import connect_client
from tests.support.writers import kill_writer

pytestmark = pytest.mark.long

LINES = [f"entry-{n}-".ljust(10_000, "x") for n in range(300)]


def write(uri: str, ensemble: int, ack: int, *, close: bool = True) -> tuple[LedgerId, tuple[BookieId, ...]]:
    async def work() -> tuple[LedgerId, tuple[BookieId, ...]]:
        async with await connect_client(uri) as client:
            ledger = await client.create_ledger(
                ensemble_size=ensemble, write_quorum_size=ensemble, ack_quorum_size=ack
            )
            await ledger.append_many([line.encode() for line in LINES])
            for bookie_id in ledger.metadata.last_segment.ensemble:
                while (await stored(client, bookie_id, ledger.ledger_id)) < len(LINES):
                    await asyncio.sleep(0.01)
            await (ledger.close() if close else kill_writer(ledger))
            return ledger.ledger_id, ledger.metadata.last_segment.ensemble

    return asyncio.run(work())


async def stored(client: BookKeeper, bookie_id: BookieId, ledger_id: LedgerId) -> int:
    try:
        return (await client.pool.channel(bookie_id).list_entries(ledger_id)).entry_count
    except NoSuchLedgerError:
        return 0


def read(uri: str, entries: object) -> list[str]:
    done = bkctl("ledger", "read", str(entries), "--raw", "-u", uri)
    assert done.returncode == 0, done.stderr
    return done.stdout.decode().splitlines()


def test_a_move_survives_a_deletion_a_garbage_collection_and_an_undo(uri: str, tmp_path: Path) -> None:
    async def move(ledger_id: LedgerId, source: BookieId, target: BookieId) -> None:
        class Interrupted(ReplicationThrottle):
            batches = 0

            async def take(self, count: int) -> None:
                self.batches += 1
                if self.batches == 10:  # with at most eight batches in flight, the target has synced some
                    assert await stored(client, target, ledger_id)
                    undo = str(tmp_path / "undo")
                    for words in (
                        ["ledger", "delete", str(ledger_id), "--confirm", "1", "--undo-file", undo],
                        ["gc", "run", target, "--wait"],
                        ["undo", "apply", undo, "--yes"],
                    ):
                        done = await asyncio.to_thread(bkctl, *words, "-u", uri)
                        assert done.returncode == 0, done.stderr

        leaving = frozenset([source])
        async with (
            await connect_client(uri) as client,
            replication_components(client, Interrupted(0), leaving) as parts,
        ):
            work = Evacuation(parts, leaving, holder="test", grace_s=0)
            settled: list[EvacuationOutcome] = []
            await work.run([ledger_id], lambda _, outcome, error: settled.append(outcome))
            assert settled == [EvacuationOutcome.OK]
            assert parts.fragment_replicator.statistics.written_entries > len(LINES)

    with Cluster(tmp_path, 2, uri=uri) as started:
        ledger_id, (source,) = write(uri, 1, 1)
        giver, taker = sorted(started, key=lambda bookie: bookie.name != source)
        asyncio.run(move(ledger_id, source, BookieId(taker.name)))
        giver.kill()
        assert read(uri, ledger_id) == LINES


def test_the_entries_around_a_corrupt_one_get_their_second_replica(uri: str, tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, uri=uri) as started:
        ledger_id, ensemble = write(uri, 2, 2)
        damaged, lost = (next(b for b in started if b.name == name) for name in ensemble)
        corrupt(damaged, b"entry-100-x")
        lost.kill()
        eventually(lambda: bool(items(uri, "bookie", "list", "--lost")), f"{lost.name} is lost")
        words = ["bookie", "decommission", lost.name, "--yes"]
        assert items(uri, *words, code=7)[0]["ledgers"][0]["lost"] == [f"{ledger_id}:100-100"]
        damaged.kill()
        assert read(uri, f"{ledger_id}:0-99") + read(uri, f"{ledger_id}:101-") == LINES[:100] + LINES[101:]
        damaged.start()
        (tmp_path / "loss").write_text(f"{ledger_id}:100-100")
        assert items(uri, *words, "--accept-loss", str(tmp_path / "loss"))[0]["state"] == "removed"
        assert "given up by an operator" in run(["ledger", "read", f"{ledger_id}:100", "-u", uri])[2]


def test_a_ledger_with_ack_quorum_one_is_closed_after_a_disk_was_replaced(uri: str, tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, uri=uri) as (_, replaced):
        ledger_id, _ = write(uri, 2, 1, close=False)
        replaced.kill()
        for name in ("journal", "ledgers"):
            shutil.rmtree(replaced.directory / name)
        replaced.arguments.append("--accept-empty")
        replaced.start()
        assert run(["ledger", "recover", str(ledger_id), "--yes", "-u", uri])[0] == 6
        (row,) = items(uri, "ledger", "accept-loss", str(ledger_id), "--confirm", str(ledger_id))
        assert (row["last_entry_id"], read(uri, ledger_id)) == (299, LINES)
        eventually(lambda: run(["ledger", "replicas", str(ledger_id), "-u", uri])[0] == 0, "limbo has ended")
