"""Bookies, autorecovery and commands on the Oxia test double."""

import contextlib
import io
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from bkctl.__main__ import main
from bkctl.formats import ledger_metadata
from bkctl.types import EntryId
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually
from tests.unit.metadata.world import METADATA

SETTINGS = ("zkTimeout=30000", "autoRecoveryDaemonEnabled=true", "lostBookieRecoveryDelay=0")
CLOSED = METADATA.with_closed(EntryId(0), 1)
REPAIR_S = 300.0
KEEPING = "bkctl.oxiaDeleteLedgers=false"


class Result(NamedTuple):
    code: int
    stdout: str
    stderr: str


def run(cluster: Cluster, *arguments: str, namespace: str = "default") -> Result:
    """Run a command in this process, which saves the import of gRPC for each one."""
    out, err = (io.TextIOWrapper(io.BytesIO(), write_through=True) for _ in range(2))
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        code = main([*arguments, "-u", cluster.uri.replace("/default", f"/{namespace}")])
    return Result(code, out.buffer.getvalue().decode(), err.buffer.getvalue().decode())


def items(cluster: Cluster, *arguments: str, namespace: str = "default") -> list[dict[str, Any]]:
    done = run(cluster, *arguments, "-o", "json", namespace=namespace)
    assert done.code in (0, 10), done
    return json.loads(done.stdout)["items"]


def write(cluster: Cluster, ensemble: int = 3) -> str:
    return (
        cluster.run("ledger", "write", "-E", str(ensemble), "-o", "name", stdin=b"one\ntwo\n")
        .decode()
        .strip()
    )


def problems(cluster: Cluster) -> dict[str, dict[str, Any]]:
    return {each["code"]: each for each in json.loads(run(cluster, "health", "-o", "json").stdout)["items"]}


@pytest.fixture(scope="module")
def server() -> Iterator[OxiaServer]:
    with OxiaServer(["default", "copy"]) as running:
        yield running


@pytest.fixture(scope="module")
def cluster(server: OxiaServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Run three bookies with autorecovery. Only the first may delete ledgers."""
    with Cluster(tmp_path_factory.mktemp("oxia"), settings=SETTINGS, uri=server.uri()) as started:
        for number, more in enumerate([[], [KEEPING], [KEEPING]], 1):
            started.add(f"b{number}", more)
        started.start()
        yield started
        assert server.misrouted == []
        assert not any("Traceback" in bookie.log.read_text() for bookie in started)


def test_a_deleted_ledger_comes_back_with_undo(cluster: Cluster) -> None:
    ledger_id = write(cluster)
    assert run(cluster, "ledger", "delete", ledger_id, "--confirm", "1").code == 0
    assert run(cluster, "ledger", "read", ledger_id).code == 3
    assert (done := run(cluster, "undo", "apply", "last", "--yes")).code == 0, done
    entries = run(cluster, "ledger", "read", ledger_id).stdout.splitlines()
    assert [json.loads(line)["payload"] for line in entries] == ["one", "two"]
    assert items(cluster, "metadata", "get", ledger_id)[0]["version"] > 16


def test_a_backup_is_restored_into_another_namespace(
    cluster: Cluster, server: OxiaServer, tmp_path: Path
) -> None:
    ledger_id, file = write(cluster), str(tmp_path / "backup.gz")
    server.put("/managed-ledgers", b"of a broker")
    assert run(cluster, "metadata", "backup", file).code == 0
    assert (done := run(cluster, "metadata", "restore", file, "--yes", namespace="copy")).code == 0, done
    assert all(key.startswith("/ledgers") for key in server.keys("copy"))
    assert items(cluster, "ledger", "show", ledger_id, namespace="copy")[0]["state"] == "CLOSED"
    assert run(cluster, "metadata", "verify", namespace="copy").code == 0
    assert server.record("/ledgers/idgen", "copy")["modifications_count"] >= int(ledger_id) + 1_000


def test_formatting_is_undone(cluster: Cluster, server: OxiaServer) -> None:
    server.add_namespace("small")
    instance_id = items(cluster, "cluster", "init", namespace="small")[0]["instance_id"]
    server.put("/ledgers/00/0000/L0001", data := ledger_metadata.encode(CLOSED), "small")  # without parents
    done = run(cluster, "metadata", "format", "--confirm", instance_id, namespace="small")
    assert (done.code, server.record("/ledgers/00/0000/L0001", "small")) == (0, None), done
    assert (done := run(cluster, "undo", "apply", "last", "--yes", namespace="small")).code == 0, done
    assert server.record("/ledgers/00/0000/L0001", "small")["value"] == data
    assert server.record("/ledgers/INSTANCEID", "small")["value"] == instance_id.encode()


def test_a_bookie_deletes_entries_unless_the_setting_forbids_it(cluster: Cluster) -> None:
    run(cluster, "ledger", "delete", write(cluster), "--confirm", "1")
    for bookie in cluster[:2]:
        run(cluster, "gc", "run", bookie.name, "--yes")
    eventually(lambda: "deleted 1 ledger" in cluster[0].log.read_text(), "b1 deletes the ledger")
    kept = eventually(lambda: problems(cluster).get("GC_FAILED"), "health reports the kept ledger")
    assert "b2" in str(kept)
    assert KEEPING in str(kept)
    assert "deleted 1 ledger" not in cluster[1].log.read_text()


def test_a_missing_parent_is_reported_and_then_created_by_a_bookie(
    cluster: Cluster, server: OxiaServer
) -> None:
    write(cluster)
    server.delete("/ledgers/00")
    assert "/ledgers/00" in str(problems(cluster)["METADATA_PARENT_MISSING"])
    run(cluster, "gc", "run", "b3", "--yes")
    eventually(lambda: server.record("/ledgers/00"), "the parent exists")
    assert "METADATA_PARENT_MISSING" not in problems(cluster)


def test_the_tree_is_browsed_with_true_child_counts(cluster: Cluster) -> None:
    children = {row["path"]: row["children"] for row in items(cluster, "metadata", "ls")}
    assert (children["/ledgers/cookies"], children["/ledgers/INSTANCEID"]) == (3, 0)


@pytest.mark.parametrize("command", ["create orders", "list", "bind /logs", "read orders"])
def test_streams_are_rejected_with_the_reason(cluster: Cluster, command: str) -> None:
    done = run(cluster, "log", *command.split())
    assert done.code == 4, done
    assert "streams are not available on Oxia, because they need transactions" in done.stderr


def test_autorecovery_replaces_a_lost_bookie(cluster: Cluster, server: OxiaServer) -> None:
    ledger_id = write(cluster, 2)

    def ensemble() -> tuple[str, ...]:
        stored = server.record(f"/ledgers/00/0000/L{int(ledger_id):04d}")
        return ledger_metadata.decode(stored["value"]).last_segment.ensemble

    lost = next(bookie for bookie in cluster if bookie.name in ensemble())
    assert lost.stop() == 0
    eventually(lambda: lost.name not in ensemble(), "the bookie is replaced", REPAIR_S)
    assert run(cluster, "ledger", "verify", ledger_id).code == 0


def test_bookies_register_again_after_a_split_new_leaders_and_lost_sessions(
    cluster: Cluster, server: OxiaServer
) -> None:
    paths = [f"/ledgers/available/{bookie.name}" for bookie in cluster if bookie.process]
    server.split(paths[0])
    server.move_leaders()
    server.expire_sessions()
    eventually(lambda: all(map(server.record, paths)), "all bookies are registered")
    assert run(cluster, "ledger", "verify", write(cluster, 2)).code == 0


def test_a_command_opens_oxia_with_the_token_of_the_bookies_file(tmp_path: Path) -> None:
    token, conf = tmp_path / "token", tmp_path / "bookie.conf"
    token.write_text("header.claims.signature")
    token.chmod(0o600)
    with OxiaServer(token=token.read_text()) as server:
        conf.write_text(
            f"metadataServiceUri={server.uri()}\nbkctl.oxiaToken={token}\nbookieId=b1\n"
            f"journalDirectories={tmp_path}/journal\nledgerDirectories={tmp_path}/ledgers\n"
        )
        for command in (("shell", "-conf", str(conf), "initnewcluster"), ("bookie", "init", "-c", str(conf))):
            done = bkctl(*command)
            assert done.returncode == 0, done.stderr
