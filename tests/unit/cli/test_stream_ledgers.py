"""Commands name the stream of a ledger, and say what they destroy."""

import gzip
import json
from collections.abc import Iterator
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import pytest

from bkctl.metadata.store import MetadataStore
from bkctl.types import LedgerId, MetadataState
from tests.support.sweeps import sweep
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.cli.metadata_fixtures import create_ledgers, in_store
from tests.unit.inspection.scripted_cluster import ScriptedCluster, scripted_cluster

pytestmark = pytest.mark.slow

HOME = "/app/logs/orders/<default>"
STREAM = "stream orders in /app/logs (segment 1; subscriber billing)"


@pytest.fixture
def cluster(bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedCluster]:
    """Ledger 7 is the only segment of a stream; ledger 8 belongs to none."""

    async def add_segment(store: MetadataStore) -> None:
        await store.tree.create(
            f"{HOME}/ledgers/logrecs_000000000000000001", b"42949672965;7;1;10;1;1;9;0;0;0;0"
        )

    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    with scripted_cluster(uri) as cluster:
        for ledger_id in (7, 8):
            cluster.ledger(ledger_id)
        assert bkctl("log", "bind", "/app/logs").code == 0
        with monkeypatch.context() as patch:
            patch.setenv("BKCTL_LOG_NAMESPACE", "/app/logs")
            assert bkctl("log", "create", "orders").code == 0
            assert bkctl("log", "subscribers", "orders", "--set", "billing=1,2,0").code == 0
        in_store(uri, add_segment)
        yield cluster


@pytest.mark.parametrize("words", ["show 7 8", "list", "owner 7 8"])
def test_the_stream_is_shown(bkctl: Bkctl, cluster: ScriptedCluster, words: str) -> None:
    keys = ("owner", "stream", "namespace", "stream_segment", "subscribers")
    assert [[row[key] for key in keys] for row in items(bkctl, "ledger", *words.split())] == [
        ["stream orders in /app/logs, segment 1", "orders", "/app/logs", 1, ["billing"]],
        [None] * 5,
    ]


@sweep(
    "words",
    ["ledger delete 7 --accept-loss", "ledger recover 7", "ledger fence 7", "shell readledger -l 7 -r"],
)
def test_a_prompt_names_the_stream_and_its_subscribers(
    bkctl: Bkctl, cluster: ScriptedCluster, uri: str, words: str
) -> None:
    async def reopen_segment(store: MetadataStore) -> None:
        found = await store.ledgers.read(LedgerId(7))
        await store.ledgers.write(LedgerId(7), replace(found.value, state=MetadataState.OPEN), found.version)

    if words == "ledger recover 7":  # a closed ledger needs no confirmation
        in_store(uri, reopen_segment)
    result = bkctl("--no-input", *words.split())
    assert result.code != 0
    assert f"this affects {STREAM}" in result.err


@sweep("words", ["ledger delete 7 --confirm 1", "shell deleteledger -l 7 -f"])
def test_deleting_a_segment_needs_consent_and_undo_names_it(
    bkctl: Bkctl, cluster: ScriptedCluster, words: str
) -> None:
    result = bkctl(*words.split())
    assert (result.code, STREAM in result.err, "bkctl log truncate" in result.err) == (4, True, True)
    assert bkctl("ledger", "delete", "7", "--confirm", "1", "--accept-loss").code == 0
    (problem,) = items(bkctl, "metadata", "verify", code=7)
    assert problem["problem"] == "ledger 7 (stream /app/logs/orders, segment 1) is missing"
    run = items(bkctl, "undo", "list")[-1]["run"]
    assert "changes stream orders in /app/logs" in bkctl("undo", "apply", run, "--no-input").err
    (step,) = items(bkctl, "undo", "apply", run, "--yes")
    assert (step["stream"], step["namespace"]) == ("orders", "/app/logs")


def test_an_under_replicated_ledger_is_listed_with_its_stream(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    in_store(cluster.uri, lambda store: store.underreplication.add_missing(LedgerId(7), [], 1))
    assert items(bkctl, "autorecovery", "list")[0]["owner"] == "stream orders in /app/logs, segment 1"


def test_a_deletion_states_its_entries(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    cluster.ledger(9, state=MetadataState.OPEN)
    err = bkctl("ledger", "delete", "8", "9", "--no-input").err
    assert "(10 entries, 70 B; 1 not closed, so a writer may be active)" in err
    assert "stream" not in err


@pytest.mark.parametrize("how", ["down", "unregistered"])
def test_undo_marks_a_ledger_for_a_bookie_that_shows_nothing(
    bkctl: Bkctl, cluster: ScriptedCluster, how: str
) -> None:
    assert bkctl("ledger", "delete", "8", "--confirm", "1").code == 0
    cluster.down("b") if how == "down" else cluster.store("available/b", None)
    result = bkctl("undo", "apply", items(bkctl, "undo", "list")[-1]["run"], "--yes", "-o", "json")
    assert json.loads(result.out)["items"][0]["missing_replicas"] == ["b"]
    assert "marked as under-replicated: ledger 8, with replicas missing on b" in result.err
    assert [(row["ledger_id"], row["missing"]) for row in items(bkctl, "autorecovery", "list")] == [
        (8, ["b"])
    ]


def test_a_backup_has_streams_and_diff_shows_their_changes(
    bkctl: Bkctl, cluster: ScriptedCluster, tmp_path: Path
) -> None:
    file, new = str(tmp_path / "backup.gz"), f"sqlite://{tmp_path}/new.db?root=/other"
    assert items(bkctl, "metadata", "backup", file)[0]["streams"] == 1
    assert items(bkctl, "metadata", "diff", file) == items(bkctl, "metadata", "verify", file) == []
    subscribers = ["log", "subscribers", "orders", "--namespace", "/app/logs"]
    assert bkctl(*subscribers, "--set", "billing=1,5,0").code == 0
    (row,) = items(bkctl, "metadata", "diff", file, code=10)
    assert (row["kind"], row["before"], row["after"]) == (
        "subscriber",
        {"position": "1,2,0"},
        {"position": "1,5,0"},
    )
    prompt = bkctl("metadata", "restore", file, "--no-input", "-u", new).err
    assert ("2 ledgers and 1 stream," in prompt, "subscribers return to their positions" in prompt) == (
        True,
        True,
    )
    assert items(bkctl, "metadata", "restore", file, "--yes", "-u", new)[0]["streams"] == 1
    assert items(bkctl, *subscribers, "-u", new) == [{"subscriber": "billing", "position": "1,2,0"}]
    assert items(bkctl, "ledger", "owner", "7", "-u", new)[0]["stream"] == "orders"


def test_a_backup_without_streams_and_versions_is_restored_with_a_warning(
    bkctl: Bkctl, cluster: ScriptedCluster, tmp_path: Path
) -> None:
    cluster.ledger(9, state=MetadataState.OPEN)
    file, new = tmp_path / "backup", f"sqlite://{tmp_path}/new.db"
    assert bkctl("metadata", "backup", str(file)).code == 0
    head, *nodes, _ = map(json.loads, gzip.decompress(file.read_bytes()).splitlines())
    old = [head | {"format": "bkctl-metadata-1"}, *(n for n in nodes if not n["path"].startswith("/app"))]
    lines = [
        json.dumps({k: v for k, v in each.items() if k not in ("namespaces", "version")}) for each in old
    ]
    text = "".join(f"{line}\n" for line in lines)
    file.write_text(text + json.dumps({"nodes": len(old) - 1, "sha256": sha256(text.encode()).hexdigest()}))
    compared = bkctl("metadata", "diff", str(file))
    assert (compared.code, "streams are not compared" in compared.err) == (0, True)
    result = bkctl("metadata", "restore", str(file), "--yes", "-u", new)
    assert (result.code, "has no streams" in result.err, "1 ledger was open" in result.err) == (
        0,
        True,
        True,
    )

    async def check(store: MetadataStore) -> None:
        assert (await store.ledgers.read(LedgerId(7))).version > 100

    in_store(new, check)


def test_a_cluster_after_a_nuke_does_not_reuse_the_ledger_ids_of_streams(
    bkctl: Bkctl, cluster: ScriptedCluster
) -> None:
    for name in cluster.bookies:
        cluster.store(f"available/{name}", None)
    instance_id = items(bkctl, "cluster", "nuke", "--plan")[0]["instance_id"]
    assert bkctl("cluster", "nuke", "--confirm", instance_id).code == 0
    assert bkctl("cluster", "init").code == 0
    assert create_ledgers(cluster.uri, [MetadataState.OPEN]) == [8]


def test_a_format_names_the_streams_and_does_not_reuse_their_ledger_ids(
    bkctl: Bkctl, cluster: ScriptedCluster
) -> None:
    for name in cluster.bookies:
        cluster.store(f"available/{name}", None)
    assert f"including all records of {STREAM}" in bkctl("metadata", "format", "--no-input").err
    instance_id = items(bkctl, "metadata", "format", "--plan")[0]["instance_id"]
    assert bkctl("metadata", "format", "--confirm", instance_id).code == 0
    assert create_ledgers(cluster.uri, [MetadataState.OPEN]) == [8]
