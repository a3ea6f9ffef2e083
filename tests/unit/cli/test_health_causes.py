"""`bkctl health` reports what is true now, and its advice depends on the cause of a problem."""

import json
from dataclasses import replace
from typing import Any

import pytest

from bkctl.cli.exit_codes import ExitCode
from bkctl.errors import (
    BookieHandleNotAvailableError,
    MetadataAccessError,
    RequestTimeoutError,
    UnauthorizedAccessError,
)
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.loss_record import LossRecord
from bkctl.monitoring.snapshot import (
    BookieState,
    Directory,
    GcStatistics,
    Replication,
    ReplicationMarker,
    StoreState,
)
from bkctl.streams.owners import StreamOwner
from bkctl.types import LedgerId, MetadataState
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.fake_cluster import FakeMonitoredCluster
from tests.unit.cli.health_fixtures import ONE, TWO, cluster, lose, rows
from tests.unit.cli.terminal_output import terminal
from tests.unit.monitoring.fake_source import START_MS, bookie_id, ledger

pytestmark = pytest.mark.slow

__all__ = ["cluster", "terminal"]

START = "run 'bkctl autorecovery start' as a service, or set autoRecoveryDaemonEnabled=true on the bookies"


def by_code(bkctl: Bkctl, exit_code: int, *arguments: str) -> dict[str, dict[str, Any]]:
    return {row["code"]: row for row in rows(bkctl, exit_code, *arguments)}


def add_closed(cluster: FakeMonitoredCluster, *ensembles: tuple[int, ...]) -> None:
    """Add one ledger for each ensemble. Their ids start at 1."""
    for ensemble in ensembles:
        metadata = ledger(ensemble, state=MetadataState.CLOSED, last_entry_id=9)
        cluster.source.ledgers[LedgerId(len(cluster.source.ledgers) + 1)] = metadata


def report(cluster: FakeMonitoredCluster, **statistics: Any) -> None:
    cluster.source.told[ONE] = replace(cluster.source.told[ONE], **statistics)


# -- autorecovery ------------------------------------------------------------------------------------


def test_a_cluster_without_autorecovery_is_degraded(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.source.underreplication = Replication()
    result = bkctl("health")
    assert result.code == 11
    assert result.err.splitlines() == [
        "degraded: bookies: 3 rw, 0 ro, 0 down, 0 lost",
        f"to do, for AUDITOR_MISSING: {START}",
    ]


@pytest.mark.parametrize(
    ("replication", "state", "remedy"),
    [
        (Replication(), "not running", START),
        (Replication(audited=True), "not running", START),
        (Replication(enabled=False, auditor=TWO, audited=True), "disabled", "bkctl autorecovery on"),
    ],
)
def test_without_markers_ledgers_are_counted_from_the_metadata(
    bkctl: Bkctl, cluster: FakeMonitoredCluster, replication: Replication, state: str, remedy: str
) -> None:
    cluster.source.underreplication = replication
    add_closed(cluster, (0, 1), (1, 2), (2, 0))
    lose(cluster, 0)
    found = by_code(bkctl, 10)
    assert found["BOOKIE_LOST"]["text"].endswith("2 ledgers have replicas on it; restart it")
    lacking = found["LEDGERS_UNDERREPLICATED"]
    assert (lacking["text"], lacking["action"] or lacking["next"]) == (
        f"2 ledgers are under-replicated, and autorecovery is {state}",
        remedy,
    )
    assert "bkctl_health_underreplicated_ledgers 2" in bkctl("health", "--format", "prom").out
    assert "underreplicated_ledgers=2;" in bkctl("health", "--format", "nagios").out
    assert json.loads(bkctl("cluster", "status", "-o", "json").out)["items"][0]["underreplicated"] == 2
    assert "underreplicated_ledgers " not in bkctl("health", "--format", "prom", "--no-ledgers").out


def test_the_count_from_the_metadata_changes_no_exit_code(
    bkctl: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    cluster.source.underreplication = Replication()
    add_closed(cluster, (0, 7), (0, 1))  # bookie 7 has no cookie
    assert by_code(bkctl, 0, "--mute", "AUDITOR_MISSING")["LEDGERS_UNDERREPLICATED"]["severity"] == "info"
    lose(cluster, 1)
    assert by_code(bkctl, 0, "--mute", "BOOKIE_LOST")["LEDGERS_UNDERREPLICATED"]["muted"]


def test_only_a_lost_bookie_that_no_ledger_needs_is_to_be_decommissioned(
    bkctl: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    add_closed(cluster, (0, 2))
    lose(cluster, 0, 1)
    assert bkctl("health").err.splitlines()[1:3] == [
        f"next, for BOOKIE_LOST: bkctl bookie show {ONE}",
        f"last resort, for BOOKIE_LOST: if it cannot be restarted: bkctl bookie decommission {TWO}",
    ]
    assert "decommission" not in bkctl("health", "--no-ledgers").err
    cluster.source.strays.append("/ledgers/00/0000/what")  # a ledger whose bookies are unknown
    assert "decommission" not in bkctl("health").err


def test_a_timed_out_wait_names_the_remaining_problem_and_its_remedy(
    bkctl: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    lose(cluster, 0)

    def time_out(poll: int) -> None:
        if poll == 3:
            raise TimeoutError

    cluster.before_look = time_out
    result = bkctl("cluster", "wait-healthy", "--refresh", "0.5", "--code", "BOOKIE_LOST")
    assert result.code == 124
    assert result.err.splitlines()[0] == (
        f"unresolved: BOOKIE_LOST {ONE}: is down; no ledger needs it; restart it;"
        f" next: bkctl bookie show {ONE}"
    )


def test_bookies_with_unreadable_statistics_are_named(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    for each in (ONE, TWO):
        cluster.source.fails["statistics", each] = BookieHandleNotAvailableError("it listens on loopback")
    notice = f"cannot read the statistics of {ONE} and 1 more, so "
    health = bkctl("health")
    assert (health.code, notice in health.err) == (ExitCode.DEGRADED, False)  # the row says it
    assert "BOOKIE_UNCHECKED" in health.out
    assert "healthy" not in health.err
    waited = bkctl("cluster", "wait-healthy")
    assert (waited.code, notice in waited.err) == (0, True)
    assert waited.err.endswith("\nno problem was found, but 2 bookies were not checked\n")
    assert bkctl("cluster", "wait-healthy", "--fail-on", "BOOKIE_UNCHECKED").code == ExitCode.UNHEALTHY
    assert bkctl("health", "--mute", "BOOKIE_UNCHECKED=1h").code == 0


@pytest.mark.parametrize("fault", ["statistics", "lost"])
def test_a_wait_continues_while_its_code_cannot_be_ruled_out(bkctl, cluster, fault):
    add_closed(cluster, (0, 1, 2))
    if fault == "lost":
        lose(cluster, 0)
    else:
        cluster.source.fails["statistics", ONE] = BookieHandleNotAvailableError("it listens on loopback")
    wait = ("cluster", "wait-healthy", "--code", "DATA_INCOMPLETE", "--timeout", "20")
    unknown = bkctl(*wait)
    assert unknown.code == 124
    assert unknown.err.count(f"waiting, because DATA_INCOMPLETE cannot be ruled out: bookie {ONE} ") == 1
    assert bkctl(*wait, "--bookie", ONE).code == 124
    assert bkctl(*wait, "--bookie", TWO).err == "not present: DATA_INCOMPLETE\n"
    assert bkctl(*wait, "--bookie", "mistyped").code == ExitCode.NOT_FOUND


def test_a_wait_ignores_a_lost_bookie_that_no_ledger_needs_and_bookies_that_were_not_named(bkctl, cluster):
    lose(cluster, 2)
    wait = ("cluster", "wait-healthy", "--code", "DATA_INCOMPLETE", "--timeout", "20")
    assert bkctl(*wait).code == 0
    report(cluster, integrity="3 ledgers are left")
    assert [bkctl(*wait, "--bookie", each).code for each in (ONE, TWO)] == [124, 0]


# -- loss --------------------------------------------------------------------------------------------


def test_unreadable_ledgers_name_the_command_that_gives_them_up(
    bkctl: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    cluster.source.underreplication = Replication()
    add_closed(cluster, (0, 2), (0, 1))
    lose(cluster, 0, 1)
    blocked = by_code(bkctl, 10)["REPLICATION_BLOCKED"]
    assert (blocked["severity"], blocked["next"]) == ("error", "bkctl ledger diagnose 2")
    assert f"bkctl ledger accept-loss 2 --lost-bookie {ONE} --lost-bookie {TWO}\n" in bkctl("health").err

    def give_up(last_entry_id: int) -> None:
        metadata = cluster.source.ledgers[LedgerId(2)]
        record = LossRecord.of(metadata)
        entries = EntrySet.of_ranges(record.step, [(0, last_entry_id)])
        cluster.source.ledgers[LedgerId(2)] = record.with_entries(entries, START_MS).stored_in(metadata)

    give_up(3)
    assert "entry 4 are lost" in by_code(bkctl, 10)["REPLICATION_BLOCKED"]["text"]
    give_up(9)
    assert "REPLICATION_BLOCKED" not in by_code(bkctl, 10)


def test_a_marker_that_stays_names_that_command_too(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    marks = (ReplicationMarker(4, (ONE,), START_MS), ReplicationMarker(9, (ONE,), START_MS - 1))
    cluster.source.underreplication = Replication(auditor=ONE, audited=True, mark_count=2, marks=marks)
    assert by_code(bkctl, 11)["LEDGERS_UNDERREPLICATED"]["last_resort"] is None
    marks = (marks[0], replace(marks[1], marked_ms=START_MS - 600_000))
    cluster.source.underreplication = replace(cluster.source.underreplication, marks=marks)
    assert "bkctl ledger accept-loss 9" in by_code(bkctl, 11)["LEDGERS_UNDERREPLICATED"]["last_resort"]


def test_incomplete_data_names_the_ledger_that_fails(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    report(cluster, integrity="0 of 1 ledgers checked, 1 to be retried", integrity_failed_ledger=12)
    incomplete = by_code(bkctl, 11)["DATA_INCOMPLETE"]
    assert incomplete["next"] == "bkctl ledger diagnose 12"
    assert "bkctl ledger accept-loss 12" in incomplete["last_resort"]


# -- bookies -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("paused", "verb"),
    [
        (("major: disk full",), f"run {ONE} --major"),
        (("minor: asked to", "major: disk full"), f"resume {ONE}"),
    ],
)
def test_gc_resume_is_advised_only_for_an_operators_pause(
    bkctl: Bkctl, cluster: FakeMonitoredCluster, paused: tuple[str, ...], verb: str
) -> None:
    report(cluster, gc=GcStatistics(paused=paused))
    assert by_code(bkctl, 11)["GC_PAUSED"]["next"] == f"bkctl gc {verb}"


def test_an_action_that_two_causes_need_is_printed_once(
    bkctl: Bkctl, terminal: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    cluster.source.underreplication = Replication()
    add_closed(cluster, (0, 2), (1, 2))
    lose(cluster, 0, 1)
    assert f"to do, for LEDGERS_UNDERREPLICATED, AUDITOR_MISSING: {START}\n" in bkctl("health").err
    assert terminal("health").out.count("autorecovery start") == 1


def test_why_readonly_is_advised_only_for_read_only_bookies(
    bkctl: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    report(cluster, directories=(Directory("/a", state="ro"), Directory("/b")))
    assert by_code(bkctl, 11)["DIRECTORY_FULL"]["next"] == f"bkctl gc status {ONE}"
    for number in range(3):
        cluster.source.set_state(number, BookieState.READONLY)
    assert by_code(bkctl, 10)["NO_WRITABLE_BOOKIE"]["next"] == "bkctl bookie why-readonly"


@pytest.mark.parametrize(
    ("failing", "error", "code", "command"),
    [
        (1, RequestTimeoutError("any text"), "BOOKIE_UNREACHABLE", f"bkctl bookie show {ONE}"),
        (3, RequestTimeoutError("any text"), "NO_BOOKIE_REACHABLE", "bkctl health --timeout 120"),
        (
            3,
            BookieHandleNotAvailableError("unknown host"),
            "NO_BOOKIE_REACHABLE",
            "bkctl health --explain NO_BOOKIE_REACHABLE",
        ),
        (
            2,
            BookieHandleNotAvailableError("unknown host certificates"),
            "BOOKIE_UNREACHABLE",
            f"bkctl bookie show {ONE}",
        ),
        (3, UnauthorizedAccessError("any text"), "BOOKIE_UNREACHABLE", "bkctl doctor tls"),
    ],
)
def test_the_advice_for_unreachable_bookies_fits_the_failure(
    bkctl: Bkctl, cluster: FakeMonitoredCluster, failing: int, error: Exception, code: str, command: str
) -> None:
    for number in range(failing):
        cluster.source.fails["space", bookie_id(number)] = error
    assert by_code(bkctl, 10)[code]["next"] == command


def test_timeout_can_raise_the_limit_of_a_probe(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    assert rows(bkctl, 0, "--timeout", "120") == []
    assert cluster.settings["timeout_ms"] == 20_000


def test_retained_ledgers_and_corrupt_entry_logs_are_warnings(
    bkctl: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    report(cluster, gc=GcStatistics(retained_ledgers=3, damaged_logs={"/a/1.log": "corrupt ids"}))
    found = by_code(bkctl, 11)
    assert found["LEDGERS_RETAINED"]["next"] == f"bkctl gc release {ONE} --dry-run"
    assert "/a/1.log" in found["ENTRY_LOG_DAMAGED"]["text"]


# -- the store ---------------------------------------------------------------------------------------


def test_an_older_store_is_critical_and_never_a_reason_to_decommission(
    bkctl: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    cluster.source.store = StoreState(refusing_bookies=(ONE,))
    lose(cluster, 0, 1)
    result = bkctl("health")
    assert result.code == 10
    assert "bkctl gc accept-store" in result.err
    assert "bkctl bookie decommission" not in result.err
    assert "no ledger needs it" not in bkctl("health", "--detail").out


def test_a_store_whose_state_cannot_be_read_is_not_healthy(
    bkctl: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    cluster.source.fails["store_state", None] = MetadataAccessError("denied")
    assert list(by_code(bkctl, 11)) == ["METADATA_STATE_UNKNOWN"]


# -- streams -----------------------------------------------------------------------------------------


def test_a_segment_without_its_ledger_is_an_error(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    add_closed(cluster, (0, 1))
    cluster.source.owners = {
        LedgerId(1): StreamOwner("/logs", "orders", 3),
        LedgerId(5): StreamOwner("/logs", "orders", 1),
        LedgerId(6): StreamOwner("/logs", "orders", None),
    }
    cluster.source.truncated.add(LedgerId(5))
    assert rows(bkctl, 0) == []
    cluster.source.owners[LedgerId(7)] = StreamOwner("/logs", "orders", 2)
    (missing,) = rows(bkctl, 10)
    assert (missing["code"], missing["subjects"]) == ("STREAM_LEDGER_MISSING", ["orders"])
    assert missing["text"].startswith("ledger 7 does not exist (stream orders in /logs, segment 2)")


def test_streams_that_cannot_be_read_are_reported_as_unchecked(
    bkctl: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    cluster.source.fails["stream_owners", None] = MetadataAccessError("denied")
    assert (
        by_code(bkctl, ExitCode.DEGRADED)["LEDGERS_PARTIALLY_SEEN"]["text"]
        == "the ledgers of streams were not checked: denied"
    )


def test_top_names_the_stream_of_each_ledger(bkctl: Bkctl, cluster: FakeMonitoredCluster) -> None:
    cluster.source.ledgers[LedgerId(1)] = ledger((0, 1))
    cluster.source.owners[LedgerId(1)] = StreamOwner("/logs", "orders", 3)
    cluster.source.underreplication = Replication(auditor=ONE, mark_count=1, marks=(ReplicationMarker(1),))
    (seen,) = json.loads(bkctl("top", "--once", "-o", "json").out)["items"]
    (row,), (mark,) = seen["page"]["value"]["rows"], seen["replication"]["value"]["marks"]
    assert row["owner"] == mark["owner"] == "segment 3 of stream /logs/orders"


# -- on a terminal -----------------------------------------------------------------------------------


def test_a_healthy_cluster_gets_one_line(terminal: Bkctl, cluster: FakeMonitoredCluster) -> None:
    add_closed(cluster, (0, 1, 2))  # no spare bookie could take over its replicas
    result = terminal("health")
    assert result.out + result.err == "healthy: bookies: 3 rw, 0 ro, 0 down, 0 lost\n"

    report(cluster, uptime_ms=1_000, version="bkctl 0")
    cluster.source.underreplication = Replication(audited=True)  # the election is still to come
    result = terminal("health")
    assert (result.code, result.out) == (0, "")
    assert result.err.endswith("0 lost; --detail shows AUDITOR_MISSING, VERSION_MIXED\n")


def test_the_text_of_one_bookie_is_not_shown_for_another(
    bkctl: Bkctl, terminal: Bkctl, cluster: FakeMonitoredCluster
) -> None:
    add_closed(cluster, (1, 2))
    lose(cluster, 0, 1)
    assert terminal("health").out.splitlines()[:3] == [
        f"BOOKIE_LOST (error): {ONE}, {TWO}",
        f"  {ONE}: is down; no ledger needs it; restart it",
        f"  {TWO}: is down; 1 ledger has replicas on it; restart it",
    ]
    assert by_code(bkctl, 10)["BOOKIE_LOST"]["text"] == (
        f"{ONE}: is down; no ledger needs it; restart it; the others differ, see --detail"
    )


@pytest.mark.parametrize("command", ["health", "cluster wait-healthy --timeout 5"])
def test_an_outage_of_the_store_suggests_no_command_that_would_fail_too(
    terminal: Bkctl, cluster: FakeMonitoredCluster, command: str
) -> None:
    cluster.unreachable = 100
    result = terminal(*command.split())
    assert "to do: check the store's servers" in result.out + result.err
    assert "next: " not in result.out + result.err
