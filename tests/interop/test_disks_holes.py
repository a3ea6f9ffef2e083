"""Apache BookKeeper serves and compacts the entry logs into which bkctl has punched holes."""

from collections.abc import Callable
from pathlib import Path

import pytest

from bkctl.client.blocking import BlockingBookKeeper
from bkctl.offline.entry_logs import LogFile, log_files
from bkctl.types import LedgerId
from tests.interop.apache import Apache, JavaDriver
from tests.interop.disks import Disks, Kept, check, closed_by_bkctl, disks
from tests.support.bookie_process import bkctl
from tests.support.polling import eventually

_SETTINGS = {
    "gcWaitTime": 500,
    "minorCompactionInterval": 0,
    "majorCompactionInterval": 1,
    "majorCompactionThreshold": 0.9,
    "compactionRateByEntries": 100_000,
}


def _logs(held: Disks) -> list[LogFile]:
    return log_files([directory / "current" for directory in held.ledgers])


def _punched(held: Disks) -> list[Path]:
    return [log.path for log in _logs(held) if log.space_bytes < 0.7 * log.size_bytes]


def _write(held: Disks) -> list[Kept]:
    """Write a ledger that stays between two others, and return these."""
    with BlockingBookKeeper(held.uri) as ours:
        first, kept, last = (closed_by_bkctl(ours, entries=50, size=10_000) for _ in range(3))
    held.kept.append(kept)
    return [first, last]


@pytest.mark.parametrize("is_direct", [False, True], ids=["default logger", "direct logger"])
@pytest.mark.parametrize("is_transactional", [False, True], ids=["default compactor", "transactional"])
def test_apache_compacts_logs_with_holes_after_a_kill(
    apache: Apache,
    driver: JavaDriver,
    new_cluster: Callable[..., str],
    tmp_path: Path,
    is_direct: bool,
    is_transactional: bool,
) -> None:
    settings = _SETTINGS | {
        "logSizeLimit": 1_600_000,  # Apache BookKeeper seals a log only when it is full
        "dbStorage_directIOEntryLogger": str(is_direct).lower(),
        "useTransactionalCompaction": str(is_transactional).lower(),
    }
    with disks(apache, driver, new_cluster(), tmp_path / "b1", settings=settings) as held:
        doomed: list[Kept] = []
        for writer in (held.java, held.bkctl):  # the latter leaves a former journal file
            held.start(writer)
            doomed += _write(held)
            if writer is held.java:
                doomed += _write(held)
            held.stop(collecting=True)
        sealed = [log.path for log in _logs(held) if log.sealed and log.size_bytes > 1_000_000]
        assert len(sealed) >= 2
        held.start(held.bkctl)
        with BlockingBookKeeper(held.uri) as ours:
            for each in doomed:
                ours.delete_ledger(LedgerId(each.ledger_id))
        eventually(lambda: set(_punched(held)) >= set(sealed), "holes in the logs of both bookies", 120)
        doomed = _write(held)
        held.kill()
        verified = bkctl("entrylog", "verify", "--all", "-l", str(held.ledgers[0]))
        assert verified.returncode == 0, verified
        held.start(held.java)
        eventually(lambda: not _punched(held), "the compaction of the logs with holes", 240)
        held.kept += doomed
        check(held)
