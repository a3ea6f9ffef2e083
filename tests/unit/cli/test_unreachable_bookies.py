"""Runs every command on a cluster whose metadata store is reachable, but none of its registered bookies."""

import json
import re
import socket
import subprocess
import sys
from collections.abc import Iterator

import click
import pytest

from bkctl.cli.traits import traits_of
from bkctl.errors import BookiesUnreachableError
from bkctl.formats import service_info
from bkctl.formats.service_info import ADMIN_GRPC, BOOKIE_RPC, BookieServiceInfo, Endpoint
from bkctl.operations import BlockingBookKeeperAdmin
from tests.unit.cli.changing_commands import ROWS
from tests.unit.cli.changing_fixtures import cluster
from tests.unit.cli.changing_inputs import VALID
from tests.unit.cli.declared_traits import NODES
from tests.unit.cli.small_cluster import SmallCluster

__all__ = ["cluster"]  # fixtures

pytestmark = pytest.mark.system

_FINDING = "registered bookies are unreachable from here"
_DISRUPTIVE = re.compile(
    r"restart at least|accept-loss|ledger recover|stop it and run|no bookie is writable|\b[1-9]\d* down"
    r"|\b[a-e]:? is down"  # the metadata proves that only f is lost
)


def _names(text: str) -> set[str]:
    """Expand "gc run,pause; health" to the names of three commands."""
    groups = (" ".join(each.split()).replace(", ", ",").rpartition(" ") for each in text.split(";"))
    return {f"{group} {verb}".strip() for group, _, verbs in groups for verb in verbs.split(",")}


# These succeed without bookies, and may change the metadata.
METADATA_ONLY = _names("""
    autorecovery audit,auditor,delay,list,off,on,status,workers; bookie expand,format,list,show,why-readonly;
    bookie layout finalize,rollback,upgrade; bookie maintenance list,stop;
    cluster info,init,nuke; context show; cookie create,delete,diff,generate,list,rename,show,update;
    debug bundle; events; gc accept-store; generate k8s; ledger create,delete,list,owner,show;
    log bind,create,delete,list,show,subscribers,truncate; rack check,delete,set,show; undo list,show;
    metadata backup,diff,export,format,get,ls,restore,stats,tree,verify; top;
    shell autorecovery,clusterinfo,cookie_delete,cookie_get,deleteledger,endpointinfo,forceauditchecks,
    ledgermetadata,listbookies,listledgers,listunderreplicated,lostbookierecoverydelay,
    queryautorecoverystatus,triggeraudit,whatisinstanceid,whoisauditor
""")
# The cluster has no auditor.
_EXIT_CODES = {"autorecovery auditor": 3, "shell whoisauditor": 3, "shell triggeraudit": 4}
# These report on one bookie within a deadline, so they probe no others.
PROBES = _names("bookie probe; shell bookiesanity")
NOT_RUN = {
    "they run until they are stopped": _names(
        "autorecovery start; bookie start; exporter; ledger tail; repl"
    ),
    "they manage local processes": _names("cluster down; cluster bookie add,kill,logs,start,stop"),
    "they need Pulsar's metadata": _names(
        "metadata check-migration,repair-migration; pulsar missing,orphans,show,topics,why"
    ),
    "they need a cluster without registrations": _names(
        "shell initnewcluster,metaformat,nukeexistingcluster"
    ),
    "they work on local files": _names("""
        bookie du,id,init; bookie config lint; entrylog live; gc explain;
        shell activeledgers,bookieformat,check-db-ledgers-index,convert-to-db-storage,
        convert-to-interleaved-storage,cookie_create,cookie_generate,cookie_update,help,initbookie,lastmark,
        ledger,listfilesondisc,localconsistencycheck,readjournal,readlog,readlogmetadata,
        rebuild-db-ledger-locations-index,rebuild-db-ledgers-index,regenerate-interleaved-storage-index-file,
        updatecookie,updateledgers
    """),
}
ARGUMENTS = {
    **VALID,
    **dict.fromkeys(_names("ledger lac,owner,read,replicas,show,verify; bench read"), "3"),
    **dict.fromkeys(_names("log lag,read,show,subscribers,tail,verify") - VALID.keys(), "orders"),
    **dict.fromkeys(_names("bookie ok-to-stop,show; gc status"), "a"),
    "bookie config diff": "--bookie a",
    "bookie config get": "--bookie a",
    "cluster wait-healthy": "--fail-on BOOKIE_UNREACHABLE",
    "cookie diff": "-c {work}/f.conf",
    "cookie generate": "-c {work}/f.conf --to {work}/new",
    "cookie show": "f",
    "debug bundle": "--to {work}/new.tar.gz",
    "doctor": "tls",
    "ledger diagnose": "3 --observe 0",
    "ledger export": "1 --to {work}/new",
    "metadata diff": "{work}/backup.gz {work}/backup.gz",
    "metadata export": "1 {work}/new",
    "metadata get": "/ledgers/LAYOUT",
    "shell autorecovery": "-disable",
    "shell cookie_delete": "f --yes",
    "shell cookie_get": "f",
    "shell decommissionbookie": "-bookieid f --yes",
    "shell deleteledger": "-ledgerid 1 -force",
    "shell endpointinfo": "-bookieid a",
    "shell forceauditchecks": "-calc",
    "shell ledgermetadata": "-ledgerid 1",
    "shell listbookies": "-rw",
    "shell lostbookierecoverydelay": "-set 60",
    "shell readledger": "-ledgerid 3 -r --yes",
    "shell recover": "-f f",
    "shell updateBookieInLedger": "-sb f -db e --yes",
    "top": "--once",
    "undo show": "{run}",
}
_PREPARATIONS = {"metadata diff": "metadata backup {work}/backup.gz", "undo show": "rack delete a --yes"}
COMMANDS = {
    " ".join(node.path)
    for node in NODES
    if not isinstance(node.command, click.Group) and traits_of(node.command).cluster
}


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


def test_the_tables_name_only_existing_commands() -> None:
    assert METADATA_ONLY.union(PROBES, *NOT_RUN.values()) - COMMANDS == set()


@pytest.mark.parametrize("command", sorted(COMMANDS.difference(*NOT_RUN.values())))
def test_a_command_needs_only_metadata_or_ends_without_a_change(
    cluster: SmallCluster, closed_port: int, command: str
) -> None:
    cluster.bring_back("filled")
    if command in ROWS:
        ROWS[command].before(cluster)
    elif command in _PREPARATIONS:
        cluster.done(_PREPARATIONS[command])
    _cut_off(cluster, closed_port)
    line = f"{command} {ARGUMENTS.get(command, '')}".replace(
        "bookiesanity", "-conf {work}/f.conf bookiesanity"
    )
    if command in METADATA_ONLY:
        ended = cluster.run(*cluster.words(line))
        assert ended.code == _EXIT_CODES.get(command, 0), ended
        assert _DISRUPTIVE.findall(ended.out + ended.err) == []
    else:
        _assert_refused(cluster, line, findings=int(command not in PROBES))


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
        "ledger recover 1", "log recover orders", "gc pause --deletions",
        "bookie maintenance start d --extend", "rack delete a --yes", "undo apply {run} --yes",
    ):  # fmt: skip
        assert cluster.run(*cluster.words(line)).code == 0, line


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
