"""bkctl client and commands → Java bookies: the operators' commands."""

import asyncio
import json
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.cli.exit_codes import ExitCode
from bkctl.client.bookkeeper import BookKeeper
from tests.integration.terminal import Terminal
from tests.interop.apache import Apache, JavaClient, forget
from tests.interop.commands import Commands
from tests.interop.java_bookies import STORAGES, JavaCluster, java_bookies
from tests.support.command_line import COMMAND, CommandLine
from tests.support.polling import TIMEOUT_S, eventually
from tests.unit.pulsar.broker_bytes import entry, in_batch, made_for

ENTRIES = 400
NAMES = ["b1", "b2", "b3", "b4"]


@pytest.fixture(scope="module", params=STORAGES)
def cluster(
    request: pytest.FixtureRequest,
    apache: Apache,
    new_cluster: Callable[..., str],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[JavaCluster]:
    home: Path = tmp_path_factory.mktemp("java")
    with java_bookies(apache, new_cluster(), home, request.param, len(NAMES)) as cluster:
        yield cluster


@pytest.fixture
def bkctl(cluster: JavaCluster, tmp_path: Path) -> Iterator[Commands]:
    command_line = CommandLine.below(tmp_path)
    yield Commands(command_line, cluster.uri)
    command_line.end_all()


def told(bkctl: Commands, *arguments: str) -> tuple[int, list[dict[str, Any]]]:
    """Run a command, and return its exit code and rows."""
    code, out = bkctl.run(*arguments, "-o", "json")
    return code, json.loads(out)["items"]


@pytest.fixture
def ledger(cluster: JavaCluster, java: JavaClient) -> str:
    """Return the id of a closed ledger that a Java client striped over three bookies."""
    ledger_id = java.call("create", handle="w", ensemble=3, write=2, ack=2)["id"]
    assert java.call("add", handle="w", count=ENTRIES, size=100)["acked"] == ENTRIES
    java.call("close", handle="w")
    return str(ledger_id)


def test_a_java_cluster_lacks_only_autorecovery(bkctl: Commands) -> None:
    code, rows = told(bkctl, "health")
    assert (code, [row["code"] for row in rows]) == (ExitCode.DEGRADED, ["AUDITOR_MISSING"])
    assert told(bkctl, "health", "--mute", "AUDITOR_MISSING")[0] == ExitCode.DONE
    [status] = told(bkctl, "cluster", "status")[1]
    assert (status["state"], status["writable"], status["down"]) == ("degraded", len(NAMES), 0)


def test_df_events_and_the_live_view_cover_java_bookies(bkctl: Commands) -> None:
    code, rows = told(bkctl, "cluster", "df")
    assert code == ExitCode.DONE
    by_name = {row["name"]: row for row in rows}
    assert all(0 < by_name[name]["free_bytes"] < by_name[name]["total_bytes"] for name in NAMES)
    registered = [row for row in told(bkctl, "events", "--since", "1h")[1] if row["kind"] == "bookie_rw"]
    assert {row["subject"] for row in registered} == set(NAMES)
    snapshot = json.loads(bkctl.run("top", "--once", "-o", "json")[1])["items"][0]
    assert [(bookie["bookie_id"], bookie["state"]) for bookie in snapshot["bookies"]] == [
        (name, "rw") for name in NAMES
    ]
    assert all(bookie["space"]["value"]["total_bytes"] > 0 for bookie in snapshot["bookies"])


def test_top_browses_a_pulsar_topic_on_java_bookies(cluster: JavaCluster, tmp_path: Path) -> None:
    async def write() -> int:
        topic = made_for("managed-ledger", managed_ledger="public/default/persistent/orders")
        async with await BookKeeper.connect(cluster.uri) as client:
            writer = await client.create_ledger(write_quorum_size=2, custom_metadata=topic)
            for number in range(50):
                batch = in_batch(b"first", (2, f"a-{number}")) + in_batch(
                    b'{"n":%d}' % number, (2, f"b-{number}")
                )
                await writer.add(entry(batch, (11, 2)))
            await writer.close()
            return writer.ledger_id

    ledger_id = asyncio.run(write())
    environment = {"XDG_CONFIG_HOME": str(tmp_path), "TERM": "tmux-256color"}
    with Terminal([*COMMAND, "top", "-u", cluster.uri], 120, 35, environment) as terminal:
        terminal.shows(f"{len(NAMES)} rw")
        terminal.type(f":ledger {ledger_id}\re/b-41\r")
        shown = terminal.shows("found 'b-41' in entry 41:1", '"n": 41', "publish time", "write set  ● b")
        assert next(line for line in shown.splitlines() if "write set" in line).count("●") == 2


def test_probes_and_pings_are_answered_by_java_bookies(cluster: JavaCluster, bkctl: Commands) -> None:
    for how in ("--live", "--ready", "--write"):
        assert bkctl.run("bookie", "probe", "b1", how)[0] == ExitCode.DONE, how
    assert bkctl.run("bookie", "probe", "--live", "--address", cluster.bookie("b2").address)[0] == 0
    before = bkctl.items("ledger", "list")
    code, rows = told(bkctl, "bookie", "ping", "--all", "-n", "3", "--write")
    assert code == ExitCode.DONE
    assert {row["bookie_id"] for row in rows} == set(NAMES)
    assert {row["step"] for row in rows} == {"connect", "info", "add", "read"}
    assert all(row["answered"] == row["sent"] for row in rows)
    assert bkctl.items("ledger", "list") == before  # the scratch ledgers are gone


def test_replicas_on_java_bookies_are_counted_verified_and_judged(
    cluster: JavaCluster, bkctl: Commands, ledger: str
) -> None:
    """DbLedgerStorage cannot list its entries, so `--read` reads them one by one."""
    code, rows = told(bkctl, "ledger", "replicas", ledger)
    if cluster.storage == "db":
        assert code == ExitCode.UNREACHABLE
        assert {row["state"] for row in rows} == {"not_told"}
    else:
        assert code == ExitCode.DONE
    code, rows = told(bkctl, "ledger", "replicas", ledger, "--read")
    assert code == ExitCode.DONE
    assert sum(row["present"] for row in rows) == 2 * ENTRIES
    assert [row["missing"] for row in rows] == [0, 0, 0]
    assert told(bkctl, "ledger", "verify", ledger) == (ExitCode.DONE, [])
    code, [diagnosis] = told(bkctl, "ledger", "diagnose", ledger)
    assert (code, diagnosis["verdict"]) == (ExitCode.DONE, "HEALTHY")


def test_prometheus_gets_metrics_of_java_bookies(cluster: JavaCluster, tmp_path: Path) -> None:
    bkctl = CommandLine.below(tmp_path)
    process = bkctl.start("exporter", "--listen", "127.0.0.1:0", "--refresh", "1", "-u", cluster.uri)
    assert process.stdout is not None
    url = process.stdout.readline().decode().removeprefix("ready ").strip()

    def all_are_up() -> bool:
        with urllib.request.urlopen(url, timeout=TIMEOUT_S) as answer:
            text = answer.read().decode()
        return all(f'bkctl_health_bookie_up{{bookie_id="{name}"}} 1\n' in text for name in NAMES)

    try:
        eventually(all_are_up, "all bookies are up")
    finally:
        bkctl.end_all()


def test_a_dead_java_bookie_is_named_by_every_command(
    cluster: JavaCluster, bkctl: Commands, ledger: str
) -> None:
    ensemble = bkctl.item("ledger", "show", ledger)["segments"][0]["ensemble"]
    dead, other = ensemble[:2]
    assert bkctl.run("bookie", "ok-to-stop", dead, "-E", "3")[0] == ExitCode.DONE
    cluster.bookie(dead).kill()
    try:
        code, rows = told(bkctl, "health")
        assert code == ExitCode.UNHEALTHY
        assert [dead] in [row["subjects"] for row in rows]
        assert {row["code"] for row in rows} & {"BOOKIE_UNREACHABLE", "BOOKIE_LOST"}
        assert bkctl.run("bookie", "probe", dead, "--live")[0] == ExitCode.UNREACHABLE
        code, rows = told(bkctl, "bookie", "ok-to-stop", other, "-E", "2")
        assert (code, rows[0]["verdict"]) == (ExitCode.UNHEALTHY, "no")
        assert {reason["reason"] for reason in rows[0]["reasons"] if reason["blocks"]} == {"last_copy"}
        code, [diagnosis] = told(bkctl, "ledger", "diagnose", ledger)
        assert (code, diagnosis["verdict"]) == (ExitCode.UNHEALTHY, "BOOKIES_DOWN")
        code, rows = told(bkctl, "ledger", "verify", ledger)
        assert code == ExitCode.PARTIAL
        assert {(row["bookie_id"], row["what"]) for row in rows} == {(dead, "unreachable")}
    finally:
        forget(cluster.uri, dead)
        cluster.bookie(dead).start()
    bkctl.run("health", "--mute", "AUDITOR_MISSING")
    assert bkctl.run("cluster", "wait-healthy", "--timeout", "60")[0] == ExitCode.DONE
