"""Sequences of commands that combine features, with real bookies."""

from tests.support.cluster import Cluster
from tests.support.polling import eventually


def test_a_new_ledger_does_not_inherit_the_entries_of_a_deleted_one_with_its_id(bkctl, tmp_path):
    on = ["-u", uri := f"sqlite://{tmp_path}/metadata.db"]
    with Cluster(tmp_path, 1, uri=uri):
        bkctl.items("ledger", "write", "--id", "7", *on, stdin=b"old 0\nold 1\nold 2\n")
        bkctl.items("ledger", "delete", "7", "--confirm", "1", *on)
        for command in ["create"], ["write", "--keep-open"]:
            refused = bkctl.run("ledger", *command, "--id", "7", *on, stdin=b"new\n")
            assert refused.returncode == 8
            assert b"still has entries of a deleted ledger 7" in refused.stderr

        closed = bkctl.run("ledger", "write", "--id", "7", *on, stdin=b"new\n")
        assert (closed.returncode, b"cannot be undone" in closed.stderr) == (0, True)
        assert bkctl.run("ledger", "read", "7", "--raw", *on).stdout == b"new\n"

        bkctl.items("ledger", "delete", "7", "--confirm", "1", *on)
        bkctl.items("gc", "run", "--all", "--wait", *on)
        bkctl.items("ledger", "write", "--id", "7", "--keep-open", *on, stdin=b"newest\n")
        bkctl.items("ledger", "recover", "7", "--yes", *on)
        assert bkctl.run("ledger", "read", "7", "--raw", *on).stdout == b"newest\n"


def test_the_writer_of_a_deleted_ledger_cannot_overwrite_a_new_one_with_its_id(bkctl, tmp_path):
    on = ["-u", uri := f"sqlite://{tmp_path}/metadata.db"]
    with Cluster(tmp_path, 1, uri=uri):
        old = bkctl.start("ledger", "write", *on)  # it holds version 0 of ledger 0, and closes it at the end
        eventually(lambda: bkctl.run("ledger", "show", "0", *on).returncode == 0, "the ledger exists")
        bkctl.items("ledger", "delete", "0", "--confirm", "1", *on)
        bkctl.items("ledger", "write", "--id", "0", "--keep-open", "--meta", "owner=new", *on, stdin=b"new\n")
        old.communicate(b"")
        bkctl.items("ledger", "recover", "0", "--yes", *on)
        assert bkctl.run("ledger", "read", "0", "--raw", *on).stdout == b"new\n"


def test_a_stream_survives_a_move_garbage_collection_and_a_lost_bookie_under_its_writer(bkctl, tmp_path):
    on = ["-u", uri := f"sqlite://{tmp_path}/metadata.db"]
    quorums = ["--ensemble", "2", "--write-quorum", "2", "--ack-quorum", "2"]
    with Cluster(tmp_path, 4, ["gcOverreplicatedLedgerWaitTime=1"], uri=uri) as running:
        by_name = {bookie.name: bookie for bookie in running}

        def records():
            return bkctl.run("log", "read", "orders", "--raw", *on).stdout

        def first_holder():
            (shown,) = bkctl.items("ledger", "show", "0", *on)
            return by_name[shown["segments"][0]["ensemble"][0]]

        bkctl.items("log", "bind", *on)
        bkctl.items("log", "write", "orders", *quorums, *on, stdin=b"one\ntwo\n")
        writer = bkctl.start("log", "write", "orders", *quorums, *on)
        writer.stdin.write(b"three\n")
        writer.stdin.flush()
        eventually(lambda: records() == b"one\ntwo\nthree\n", "the open segment has a record")

        moved = first_holder()
        bkctl.items("bookie", "recover", moved.name, "--ledger", "0", "--yes", *on)
        bkctl.items("gc", "run", moved.name, "--wait", *on)
        assert writer.communicate(b"four\n") is not None
        assert writer.returncode == 0

        lost = first_holder()
        lost.stop()
        bkctl.items("bookie", "decommission", lost.name, "--yes", *on)
        assert records() == b"one\ntwo\nthree\nfour\n"
        assert bkctl.run("log", "verify", "orders", *on).returncode == 0
