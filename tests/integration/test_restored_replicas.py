"""Replicas that moved after a backup are found and repaired soon after a full restore."""

from pathlib import Path

from tests.support.cluster import Cluster
from tests.support.command_line import CommandLine
from tests.support.polling import eventually

SETTINGS = [
    "autoRecoveryDaemonEnabled=true",
    "lostBookieRecoveryDelay=3600",
    "gcOverreplicatedLedgerWaitTime=1",
]


def test_replicas_that_moved_after_the_backup_are_repaired(tmp_path: Path) -> None:
    """Ledger 2 keeps one of its two replicas. Ledger 1 has one, on a bookie that the backup does not name."""
    uri, bkctl = f"sqlite://{tmp_path}/metadata.db", CommandLine.below(tmp_path)
    on, backup, words = ["-u", uri], str(tmp_path / "backup.gz"), b"one\ntwo\nthree\n"
    with Cluster(tmp_path, 1, SETTINGS, uri=uri) as running:
        source = running[0]
        others = [running.add(name) for name in ("second", "third")]
        for replicas, bookie in enumerate(others, 1):
            bkctl.items("ledger", "write", "--id", str(replicas), "-E", str(replicas), *on, stdin=words)
            bookie.start()
        bkctl.items("metadata", "backup", backup, *on)
        bkctl.items("bookie", "recover", source.name, "--yes", *on)
        bkctl.items("gc", "run", source.name, "--wait", *on)
        for bookie in running:
            bookie.stop()
        for file in tmp_path.glob("metadata.db*"):
            if file.is_file():
                file.unlink()
        bkctl.items("metadata", "restore", backup, "--yes", *on)

        def is_replicated(ledger_id: str) -> bool:
            return bkctl.run("ledger", "verify", ledger_id, *on).returncode == 0

        others[0].start()  # its auditor checks the ledgers before the other bookies are back
        eventually(
            lambda: "checked the replicas" in others[0].log.read_text().rpartition("is the auditor")[2],
            "a check",
        )
        for bookie in (source, others[1]):
            bookie.start()
        eventually(lambda: is_replicated("1") and is_replicated("2"), "both are repaired", 120)
        assert bkctl.run("ledger", "read", "1", "--raw", *on).stdout == words
