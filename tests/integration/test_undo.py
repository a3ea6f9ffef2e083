"""Deleted ledgers come back while bookies still have their entries."""

import json
from pathlib import Path

from tests.support.cluster import Cluster
from tests.support.command_line import CommandLine


def test_a_deleted_ledger_comes_back_until_its_entries_are_collected(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    bkctl = CommandLine.below(tmp_path)
    with Cluster(tmp_path, 2, uri=uri) as running:
        words = b"one\ntwo\nthree\n"
        on = ["-u", uri]
        closed, opened = (
            bkctl.run("ledger", "write", *on, "-o", "name", *more, stdin=words).stdout.decode().strip()
            for more in ([], ["--keep-open"])
        )
        bkctl.items("ledger", "delete", closed, opened, "--confirm", "2", *on)
        (run,) = bkctl.items("undo", "list")
        planned = bkctl.items("undo", "apply", run["run"], "--plan", *on)
        assert {step["state"] for step in planned} == {"comes back"}
        assert bkctl.items("ledger", "list", *on) == []
        assert len(bkctl.items("undo", "apply", run["run"], "--yes", *on)) == 2
        bkctl.items("ledger", "recover", opened, "--yes", *on)
        for ledger_id in (closed, opened):
            assert bkctl.run("ledger", "read", ledger_id, "--raw", *on).stdout == words

        bkctl.items("ledger", "delete", closed, "--confirm", "1", *on)
        run = bkctl.items("undo", "list")[-1]
        for bookie in running:
            bkctl.items("gc", "run", bookie.name, "--wait", *on)
        result = bkctl.run("undo", "apply", run["run"], "--yes", *on, "-o", "csv")
        assert (result.returncode, b"on no bookie that should have them" in result.stdout) == (7, True), (
            result
        )
        assert bkctl.run("ledger", "show", closed, *on).returncode == 3


def test_a_fenced_writer_cannot_reopen_a_ledger_that_came_back(tmp_path: Path) -> None:
    uri, bkctl = f"sqlite://{tmp_path}/metadata.db", CommandLine.below(tmp_path)
    with Cluster(tmp_path, 2, uri=uri) as running:
        writer = bkctl.start("ledger", "write", "--id", "7", "-E", "1", "--ids", "-u", uri)
        try:
            assert writer.stdin is not None
            assert writer.stdout is not None
            writer.stdin.write(b"one\n")
            writer.stdin.flush()
            assert json.loads(writer.stdout.readline())["entry_id"] == 0
            bkctl.items("ledger", "recover", "7", "--yes", "-u", uri)
            (before,) = bkctl.items("ledger", "show", "7", "-u", uri)
            bkctl.items("ledger", "delete", "7", "--confirm", "1", "-u", uri)
            bkctl.items("undo", "apply", bkctl.items("undo", "list")[-1]["run"], "--yes", "-u", uri)
            next(bookie for bookie in running if bookie.name in before["segments"][0]["ensemble"]).kill()
            acknowledged, _ = writer.communicate(b"two\n")
            assert (writer.returncode, b'"entry_id":1' in acknowledged) == (8, False)
            (after,) = bkctl.items("ledger", "show", "7", "-u", uri)
            assert after | {"unavailable_bookies": []} == before
        finally:
            bkctl.end_all()


def test_streams_survive_undo_the_loss_of_the_store_and_an_import(tmp_path: Path) -> None:
    uri, bkctl = f"sqlite://{tmp_path}/metadata.db", CommandLine.below(tmp_path)
    on, backup = ["-u", uri], str(tmp_path / "backup.gz")
    with Cluster(tmp_path, 3, uri=uri) as running:
        bkctl.items("log", "bind", *on)
        for line in (b"one\n", b"two\n"):
            assert bkctl.run("log", "write", "orders", *on, stdin=line).returncode == 0
        bkctl.items("log", "subscribers", "orders", "--set", "billing=1,0,0", *on)
        bkctl.items("log", "delete", "orders", "--confirm", "orders", *on)
        bkctl.items("undo", "apply", bkctl.items("undo", "list")[-1]["run"], "--yes", *on)
        bkctl.items("metadata", "backup", backup, *on)
        for bookie in running:
            bookie.stop()
        for file in tmp_path.glob("metadata.db*"):
            if file.is_file():
                file.unlink()
        bkctl.items("metadata", "restore", backup, "--yes", *on)
        for bookie in running:
            bookie.start()
        assert bkctl.run("log", "write", "orders", *on, stdin=b"three\n").returncode == 0
        assert bkctl.run("log", "read", "orders", "--raw", *on).stdout == b"one\ntwo\nthree\n"
        assert [row["lag"] for row in bkctl.items("log", "lag", *on)] == [2]

        node, archive = "00/0000/L0000", str(tmp_path / "0.tar")
        version = bkctl.items("metadata", "get", node, *on)[0]["version"]
        assert bkctl.run("ledger", "export", "0", "--to", archive, *on).returncode == 0
        bkctl.items("ledger", "delete", "0", "--confirm", "1", "--accept-loss", *on)
        bkctl.items("ledger", "import", archive, *on)
        assert bkctl.items("metadata", "get", node, *on)[0]["version"] > version
