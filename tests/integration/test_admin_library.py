"""`BookKeeperAdmin` controls and renames a real bookie."""

from pathlib import Path

from bkctl.operations import BlockingBookKeeperAdmin
from tests.support.cluster import Cluster
from tests.support.timeouts import blocking_client


def test_a_running_bookie_is_controlled(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    with Cluster(tmp_path, 1, uri=uri) as (bookie,), BlockingBookKeeperAdmin(uri) as admin:
        assert admin.set_read_only(bookie.name).state == admin.bookie_mode(bookie.name).state == "ro"
        assert admin.set_read_only(bookie.name, False).state == "rw"
        assert admin.flush_bookie(bookie.name) >= 0
        assert admin.set_log_level(bookie.name, "warning") == "warning"


def test_a_renamed_bookie_serves_its_ledgers(tmp_path: Path) -> None:
    uri, conf = f"sqlite://{tmp_path}/metadata.db", tmp_path / "new.conf"
    with Cluster(tmp_path, 1, uri=uri) as cluster:
        (bookie,) = cluster
        with (
            blocking_client(uri) as client,
            client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1) as writer,
        ):
            writer.append(b"kept")
        bookie.stop()
        home = bookie.directory
        conf.write_text(
            f"bookieId=new\njournalDirectories={home}/journal\nledgerDirectories={home}/ledgers\n"
        )
        with BlockingBookKeeperAdmin(uri) as admin:
            plan = admin.plan_rename(bookie.name, "new", conf)
            assert (plan.ledgers, admin.rename_bookie(plan).ledgers) == ([writer.ledger_id], 1)
        renamed = cluster.add("new", directory=home)
        renamed.start()
        with blocking_client(uri) as client:
            reader = client.open_ledger(writer.ledger_id)
            assert [entry.payload for entry in reader.entries()] == [b"kept"]
