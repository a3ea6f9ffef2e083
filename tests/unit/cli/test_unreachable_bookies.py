"""Runs every command on a cluster whose metadata store is reachable, but none of its registered bookies."""

import json
import re
import socket
import subprocess
import sys
from collections.abc import Iterator

import pytest

from bkctl.errors import BookiesUnreachableError
from bkctl.formats import service_info
from bkctl.formats.service_info import ADMIN_GRPC, BOOKIE_RPC, BookieServiceInfo, Endpoint
from bkctl.operations import BlockingBookKeeperAdmin
from tests.commands import CHANGES, METADATA_CHANGES, RECORDS
from tests.commands.record import MetadataOnly, NeedsBookies, WithoutBookies
from tests.unit.cli.changing_fixtures import cluster
from tests.unit.cli.declared_traits import ON_CLUSTER
from tests.unit.cli.small_cluster import SmallCluster

__all__ = ["cluster"]  # fixtures

pytestmark = pytest.mark.system

_FINDING = "registered bookies are unreachable from here"
_DISRUPTIVE = re.compile(
    r"restart at least|accept-loss|ledger recover|stop it and run|no bookie is writable|\b[1-9]\d* down"
    r"|\b[a-e]:? is down"  # the metadata proves that only f is lost
)
COMMANDS = sorted(name for name in RECORDS.keys() & ON_CLUSTER if not RECORDS[name].is_exempt(WithoutBookies))


@pytest.fixture(scope="module")
def closed_port() -> Iterator[int]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def _cut_off(cluster: SmallCluster, port: int, bookie_ids: str = "abcde") -> None:
    endpoints = tuple(Endpoint(each, "127.0.0.1", port, each) for each in (BOOKIE_RPC, ADMIN_GRPC))
    nodes = cluster.nodes()
    for path in (f"available/{bookie_id}" for bookie_id in bookie_ids):
        if f"/ledgers/{path}" in nodes:
            cluster.store(path, service_info.encode(BookieServiceInfo(endpoints)))


def _assert_refused(cluster: SmallCluster, line: str, findings: int = 1) -> None:
    before = cluster.nodes()
    ended = cluster.run("--timeout", "120", *cluster.words(line))
    text = " ".join((ended.out + ended.err).split())
    assert ended.code in (6, 9, 10), ended
    assert (text.count(_FINDING), text.count("--proxy-url")) == (findings, findings), ended
    assert _DISRUPTIVE.findall(text) == []
    assert cluster.nodes() == before


@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_needs_only_metadata_or_ends_without_a_change(
    cluster: SmallCluster, closed_port: int, command: str
) -> None:
    (run,) = RECORDS[command].all(WithoutBookies) or [NeedsBookies()]
    cluster.bring_back("filled")
    if command in METADATA_CHANGES:
        METADATA_CHANGES[command].before(cluster)
    elif run.before:
        cluster.done(run.before)
    _cut_off(cluster, closed_port)
    line = RECORDS[command].line(run.words or (CHANGES[command].words if command in CHANGES else ""))
    if isinstance(run, MetadataOnly):
        ended = cluster.run(*cluster.words(line))
        assert ended.code == run.code, ended
        # A restore's advice concerns the ledgers that were open at the backup, not the bookies.
        expected = ["ledger recover"] if command == "metadata restore" else []
        assert _DISRUPTIVE.findall(ended.out + ended.err) == expected
    else:
        _assert_refused(cluster, line, findings=int(not run.probes_one))


@pytest.mark.parametrize(
    "line",
    [
        "bookie decommission a --yes",
        "bookie decommission a --dry-run",
        "bookie flush a b",
        "bookie maintenance start d --dry-run",
        "bookie recover f --dry-run",
        "cluster rolling-restart a --exec {work}/restart-{{bookie}} --dry-run",
        "ledger create --id 77",
        "ledger import {work}/1.tar --new-ids --dry-run",
        "ledger recover 1 3 --yes",
        "ledger recover 3 --dry-run",
        "ledger write --dry-run",
        "log write new --dry-run",
        "log write new",
        "log write orders --take-over --yes",
    ],
)
def test_other_forms_are_refused_too(cluster: SmallCluster, closed_port: int, line: str) -> None:
    cluster.bring_back("filled")
    _cut_off(cluster, closed_port)
    _assert_refused(cluster, line)


@pytest.mark.parametrize("line", ["ledger tail 3", "log tail orders -n 0 --follow"])
def test_a_follower_explains_why_it_waits(cluster: SmallCluster, closed_port: int, line: str) -> None:
    cluster.bring_back("filled")
    _cut_off(cluster, closed_port)
    command = [sys.executable, "-m", "bkctl", *line.split(), "-u", cluster.uri]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as follower:
        try:
            assert any(_FINDING in each and "waiting" in each for each in follower.stderr)
            assert follower.poll() is None
        finally:
            follower.kill()


def test_forms_that_need_no_bookie_still_work(cluster: SmallCluster, closed_port: int) -> None:
    cluster.bring_back("filled")
    cluster.done("bookie maintenance start d")
    _cut_off(cluster, closed_port)
    for line in (
        "ledger recover 1", "log recover orders",
        "bookie maintenance start d --extend", "rack delete a --yes", "undo apply {run} --yes",
    ):  # fmt: skip
        assert cluster.run(*cluster.words(line)).code == 0, line
    paused = cluster.run("gc", "pause", "--deletions")  # these bookies register as Apache bookies do
    assert (paused.code, "Apache bookies ignore the pause" in paused.err) == (9, True)


def test_one_response_from_outside_the_ensemble_shows_that_its_bookies_are_down(
    cluster: SmallCluster, closed_port: int
) -> None:
    cluster.bring_back("filled")
    _cut_off(cluster, closed_port, "abcd")
    (row,) = json.loads(cluster.run("ledger", "diagnose", "1", "-o", "json").out)["items"]
    assert row["verdict"] == "ENTRIES_UNREACHABLE"
    assert "why: bkctl ledger diagnose 1" in cluster.run("ledger", "read", "1").err


@pytest.mark.parametrize(
    ("planning", "arguments", "executing"),
    [
        ("plan_decommission", ("f",), "decommission"),
        ("plan_loss_acceptance", (1,), "accept_loss"),
        ("plan_rebalance", (), "rebalance"),
        ("plan_recovery", ("f",), "recover_bookies"),
        ("plan_replacement", ("f", "e"), "replace_bookie"),
        ("plan_replication", ([2],), "replicate"),
    ],
)
def test_a_plan_is_not_executed_after_the_network_has_failed(
    cluster: SmallCluster, closed_port: int, planning: str, arguments: tuple, executing: str
) -> None:
    cluster.bring_back("filled")
    with BlockingBookKeeperAdmin(cluster.uri) as admin:
        plan = getattr(admin, planning)(*arguments)
    _cut_off(cluster, closed_port)
    before = cluster.nodes()
    with BlockingBookKeeperAdmin(cluster.uri) as admin, pytest.raises(BookiesUnreachableError):
        getattr(admin, executing)(plan)
    assert cluster.nodes() == before
