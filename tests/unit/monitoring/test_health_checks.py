"""Which reported values count as health problems. Unknown values do not."""

import ast
import inspect
from collections.abc import Callable
from dataclasses import replace

import click
import pytest

from bkctl.cli.shared.command_words import parse_command
from bkctl.errors import BadInputError, ConnectionFault
from bkctl.formats.disk_parts import DiskUse
from bkctl.monitoring import disk_health
from bkctl.monitoring import health_checks as problems_module
from bkctl.monitoring.health_checks import (
    COPIED_PER_MS_MIN,
    DISABLED_GRACE_MS,
    ELECTION_GRACE_MS,
    MARKER_WAIT_MS,
    SYNC_SLOW_MS,
    WORKER_STUCK_MS,
    find_problems,
    find_unchecked,
)
from bkctl.monitoring.health_codes import EXPLANATIONS, explain_code
from bkctl.monitoring.snapshot import (
    BookieState,
    BookieStatistics,
    Bottleneck,
    Certificate,
    Directory,
    Endpoint,
    Event,
    GcStatistics,
    JournalStatistics,
    LedgerCounts,
    Maintenance,
    Reading,
    Replication,
    ReplicationMarker,
    Severity,
    Snapshot,
)
from bkctl.security.certificate import DAY_MS
from tests.unit.monitoring.fake_source import GIB, START_MS, TIB
from tests.unit.monitoring.snapshots import ONE, TWO, bookie, snapshot, told


def with_obstacle(kind: str, pressure: float) -> Snapshot:
    disk = DiskUse(("/l",), 100, 15, pressure=pressure, obstacle=kind, obstacle_text="the remedy")
    return snapshot(told(gc=GcStatistics(disks=(disk,))))


def replication(**changes: object) -> Reading[Replication]:
    return Reading(replace(Replication(auditor=ONE, audited=True), **changes), START_MS)  # type: ignore[arg-type]


def counts(**changes: object) -> Reading[LedgerCounts]:
    return Reading(replace(LedgerCounts(complete=True), **changes), START_MS)  # type: ignore[arg-type]


def directories(*used: float, kind: str = "ledgers") -> tuple[Directory, ...]:
    return tuple(Directory(f"/l{n}", kind, TIB, round(TIB * (1 - share))) for n, share in enumerate(used))


def found(of: Snapshot) -> list[tuple[str, Severity, str]]:
    return [(p.code, p.severity, p.subject) for p in find_problems(of)]


WARNING, ERROR, INFO = Severity.WARNING, Severity.ERROR, Severity.INFO
STUCK = ReplicationMarker(5, (ONE,), START_MS - 1_000, TWO, START_MS - WORKER_STUCK_MS)
WAITING = ReplicationMarker(6, (ONE,), START_MS - MARKER_WAIT_MS)
CROWDED = replace(WAITING, obstacle="no writable bookie is left")


@pytest.mark.parametrize(
    ("seen", "code", "severity", "subject"),
    [
        (
            lambda: snapshot(counts=counts(open_ensemble_max=4, open_write_quorum_max=3)),
            "TOO_FEW_WRITABLE",
            WARNING,
            "",
        ),
        (
            lambda: snapshot(counts=counts(open_ensemble_max=5, open_write_quorum_max=4)),
            "TOO_FEW_WRITABLE",
            ERROR,
            "",
        ),
        (lambda: snapshot(told(directories=directories(0.75, 0.40))), "DIR_SKEW", WARNING, ONE),
        (lambda: snapshot(told(readonly_reasons=("full",))), "BOOKIE_READONLY", WARNING, ONE),
        (lambda: snapshot(told(directories=(Directory("/l", state="ro"),))), "DIRECTORY_FULL", WARNING, ONE),
        (
            lambda: snapshot(told(journal=JournalStatistics(sync_p99_ms=SYNC_SLOW_MS))),
            "JOURNAL_SLOW",
            WARNING,
            ONE,
        ),
        (
            lambda: snapshot(told(bottlenecks=(Bottleneck("flush", "/l", True),))),
            "DISK_SATURATED",
            WARNING,
            ONE,
        ),
        (lambda: snapshot(told(bottlenecks=(Bottleneck("gc_throttle"),))), "ADDS_THROTTLED", WARNING, ONE),
        (lambda: snapshot(told(bottlenecks=(Bottleneck("cpu_limit"),))), "CPU_THROTTLED", WARNING, ONE),
        (lambda: snapshot(told(bottlenecks=(Bottleneck("reads", "/l"),))), "READS_QUEUED", WARNING, ONE),
        (lambda: snapshot(told(bottlenecks=(Bottleneck("flush", "/l"),))), "ADDS_WAITING", INFO, ONE),
        (lambda: snapshot(told(gc=GcStatistics(error="disk error"))), "GC_FAILED", WARNING, ONE),
        (lambda: with_obstacle("of a later release", 0.1), "GC_BLOCKED", WARNING, ONE),
        (lambda: snapshot(replication=replication(deletions_paused=True)), "DELETIONS_PAUSED", WARNING, ""),
        (lambda: snapshot(told(gc=GcStatistics(paused=("minor: asked to",)))), "GC_PAUSED", WARNING, ONE),
        (lambda: snapshot(replication=replication(auditor=None)), "AUDITOR_MISSING", WARNING, ""),
        (
            lambda: snapshot(
                told(uptime_ms=ELECTION_GRACE_MS), bookie(TWO), replication=replication(auditor=None)
            ),
            "AUDITOR_MISSING",
            WARNING,
            "",
        ),
        (
            lambda: snapshot(
                told(uptime_ms=ELECTION_GRACE_MS - 1), bookie(TWO), replication=replication(auditor=None)
            ),
            "AUDITOR_MISSING",
            INFO,
            "",
        ),
        (
            lambda: snapshot(
                told(uptime_ms=1), bookie(TWO), replication=replication(auditor=None, audited=False)
            ),
            "AUDITOR_MISSING",
            WARNING,
            "",
        ),
        (
            lambda: snapshot(told(gc=GcStatistics(damaged_logs={"/l/7.log": "short"}))),
            "ENTRY_LOG_DAMAGED",
            WARNING,
            ONE,
        ),
        (lambda: snapshot(told(integrity="1 of 2 ledgers checked")), "DATA_INCOMPLETE", WARNING, ONE),
        (
            lambda: snapshot(told(certificate_ends_ms=START_MS + 29 * DAY_MS)),
            "CERTIFICATE_ENDS",
            WARNING,
            ONE,
        ),
        (lambda: snapshot(told(certificate_ends_ms=START_MS)), "CERTIFICATE_ENDS", ERROR, ONE),
        (
            lambda: snapshot(told(certificate_ends_ms=START_MS + 99 * DAY_MS, certificate_fault="cut off")),
            "CERTIFICATE_UNUSABLE",
            WARNING,
            ONE,
        ),
        (
            lambda: snapshot(replication=replication(marks=(STUCK,), lock_count=1)),
            "WORKER_STUCK",
            WARNING,
            TWO,
        ),
        (
            lambda: snapshot(replication=replication(marks=(WAITING,), lock_count=0)),
            "MARKS_NOT_MOVING",
            WARNING,
            "",
        ),
        (
            lambda: snapshot(replication=replication(marks=(CROWDED,), lock_count=0)),
            "REPLICATION_BLOCKED",
            WARNING,
            "",
        ),
        (
            lambda: snapshot(
                replication=replication(marks=(CROWDED, replace(CROWDED, unreadable=True)), lock_count=0)
            ),
            "REPLICATION_BLOCKED",
            ERROR,
            "",
        ),
        (
            lambda: snapshot(
                replication=replication(enabled=False, switched_off_ms=START_MS - DISABLED_GRACE_MS)
            ),
            "REPLICATION_DISABLED",
            WARNING,
            "",
        ),
        (
            lambda: snapshot(
                replication=replication(enabled=False, switched_off_ms=START_MS - DISABLED_GRACE_MS + 1)
            ),
            "REPLICATION_DISABLED",
            INFO,
            "",
        ),
        (lambda: snapshot(counts=counts(stay_in_recovery=1)), "LEDGERS_IN_RECOVERY", WARNING, ""),
        (lambda: snapshot(counts=counts(importing=(7,))), "IMPORT_UNFINISHED", WARNING, ""),
        (
            lambda: snapshot(counts=counts(importing=(7,), is_import_running=True)),
            "IMPORT_UNFINISHED",
            INFO,
            "",
        ),
        (lambda: snapshot(counts=counts(single_replica=1)), "LEDGERS_SINGLE_REPLICA", INFO, ""),
        (lambda: snapshot(counts=counts(one_rack=1)), "COPIES_IN_ONE_RACK", INFO, ""),
        (lambda: snapshot(counts=counts(shared_host=1)), "REPLICAS_SHARE_HOST", INFO, ""),
        (
            lambda: snapshot(
                bookie(ONE, BookieStatistics("admin", "bkctl 1")),
                bookie(TWO, BookieStatistics("admin", "bkctl 2")),
            ),
            "VERSION_MIXED",
            INFO,
            "",
        ),
        (
            lambda: snapshot(bookie(ONE, BookieStatistics("admin", fallback_reason="missing")), bookie(TWO)),
            "BOOKIE_NOT_COMPILED",
            INFO,
            ONE,
        ),
    ],
)
def test_each_problem_is_found_and_stands_alone(
    seen: Callable[[], Snapshot], code: str, severity: Severity, subject: str
) -> None:
    assert found(seen()) == [(code, severity, subject)]


@pytest.mark.parametrize(
    "seen",
    [
        lambda: snapshot(counts=counts(open_ensemble_max=3, open_write_quorum_max=3)),
        lambda: snapshot(counts=Reading(None)),
        lambda: snapshot(told(directories=directories(0.69, 0.10))),
        lambda: snapshot(told(directories=directories(0.85, 0.56))),
        lambda: snapshot(told(directories=directories(0.85, 0.10, kind="journal"))),
        lambda: snapshot(told(directories=(Directory("/a"), Directory("/b", total_bytes=GIB, free_bytes=0)))),
        lambda: snapshot(told(journal=JournalStatistics(sync_p99_ms=SYNC_SLOW_MS - 1))),
        lambda: snapshot(replication=replication()),
        lambda: snapshot(
            replication=replication(marks=(replace(STUCK, locked_ms=START_MS - 60_000),), lock_count=1)
        ),
        lambda: snapshot(replication=replication(marks=(replace(STUCK, locked_ms=None),), lock_count=1)),
        lambda: snapshot(
            replication=replication(marks=(replace(STUCK, length_bytes=COPIED_PER_MS_MIN),), lock_count=1)
        ),
        lambda: snapshot(counts=counts(one_rack=0)),
        lambda: snapshot(
            told(certificate_ends_ms=START_MS + 5 * DAY_MS, certificate_due_ms=START_MS + DAY_MS)
        ),
        lambda: snapshot(replication=replication(marks=(WAITING,), lock_count=1)),
        lambda: snapshot(replication=replication(marks=(WAITING,), lock_count=None)),
        lambda: snapshot(replication=replication(marks=(replace(WAITING, marked_ms=None),), lock_count=0)),
        lambda: snapshot(bookie(ONE, BookieStatistics("admin", "bkctl 1")), bookie(TWO)),
        lambda: snapshot(bookie(ONE, properties={"version": "4.17.1"}), bookie(TWO)),
    ],
)
def test_values_that_are_below_their_limit_or_unknown_are_not_problems(seen: Callable[[], Snapshot]) -> None:
    assert found(seen()) == []


@pytest.mark.parametrize("audited", [False, True])
def test_only_a_single_bookie_needs_no_auditor(audited: bool) -> None:
    without = {"replication": replication(auditor=None, audited=audited)}
    assert found(snapshot(bookie(ONE), **without)) == [("AUDITOR_MISSING", INFO, "")]
    assert found(snapshot(bookie(ONE), bookie(TWO), **without)) == [("AUDITOR_MISSING", WARNING, "")]


def test_a_bookie_that_is_gone_has_not_only_just_started() -> None:
    young = BookieStatistics("admin", uptime_ms=5_000)
    without = {"replication": replication(auditor=None)}
    assert found(snapshot(bookie(ONE, young), **without)) == [("AUDITOR_MISSING", INFO, "")]
    for gone in ({"state": BookieState.LOST}, {"statistics": Reading(young, START_MS, "refused", START_MS)}):
        seen = snapshot(bookie(ONE, young, **gone), bookie(TWO), **without)
        assert ("AUDITOR_MISSING", WARNING, "") in found(seen)


@pytest.mark.parametrize(("protocol", "codes"), [("bkctl-admin-grpc", ["BOOKIE_UNCHECKED"]), ("http", [])])
@pytest.mark.parametrize(
    "reading", [Reading(), Reading(error="refused"), Reading(BookieStatistics("admin"), START_MS, "refused")]
)
def test_only_an_admin_service_must_return_statistics(protocol, codes, reading) -> None:
    seen = snapshot(bookie(ONE, statistics=reading, endpoints=(Endpoint(protocol, "host", 1),)))
    missed = find_unchecked(seen, ledgers=False, replication=False, statistics=True)
    assert [code for code, _, _ in found(seen)] + [problem.code for problem in missed] == codes


def test_all_certificates_and_the_internal_client_are_checked() -> None:
    others = Certificate("a", START_MS + 1, START_MS), Certificate("b", START_MS, 1, "truncated")
    assert found(snapshot(told(other_certificates=others, internal_client_fault="untrusted"))) == [
        ("CERTIFICATE_ENDS", ERROR, ONE),
        ("INTERNAL_CLIENT_REJECTED", WARNING, ONE),
        ("CERTIFICATE_UNUSABLE", WARNING, ONE),
    ]


@pytest.mark.parametrize(("kind", "pressure"), [("setting", 0), ("paused", 0.5), ("kept logs", 0.5)])
def test_an_obstacle_is_not_reported_while_there_is_space_or_if_it_has_its_own_code(
    kind: str, pressure: float
) -> None:
    assert found(with_obstacle(kind, pressure)) == []


def test_markers_wait_while_replication_is_disabled() -> None:
    seen = snapshot(replication=replication(enabled=False, marks=(WAITING,), lock_count=0))
    assert [code for code, _, _ in found(seen)] == ["REPLICATION_DISABLED"]


def test_a_bookie_that_is_down_does_not_count_as_writable() -> None:
    down = bookie(ONE, space=Reading(None, None, "refused", START_MS))
    seen = snapshot(down, bookie(TWO), counts=counts(open_ensemble_max=2, open_write_quorum_max=2))
    assert [code for code, _, _ in found(seen)] == ["TOO_FEW_WRITABLE", "BOOKIE_UNREACHABLE"]


@pytest.mark.fault("F70")
def test_another_bookie_at_the_address_has_its_own_code() -> None:
    space = Reading(None, None, "another bookie responds", START_MS, ConnectionFault.IDENTITY_MISMATCH)
    seen = snapshot(bookie(ONE, space=space), bookie(TWO))
    assert [code for code, _, _ in found(seen)] == ["BOOKIE_IDENTITY_MISMATCH"]


def codes_in_source() -> set[str]:
    """All upper-case string constants of the checks: their codes."""
    constants = (
        node.value
        for node in ast.walk(ast.parse(inspect.getsource(problems_module) + inspect.getsource(disk_health)))
        if isinstance(node, ast.Constant)
    )
    return {c for c in constants if isinstance(c, str) and c.isupper() and c.replace("_", "").isalpha()}


def test_every_code_is_explained_and_nothing_else() -> None:
    assert codes_in_source() == EXPLANATIONS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("code", EXPLANATIONS)
def test_the_next_command_is_one_that_there_is(code: str) -> None:
    explanation = explain_code(code)
    assert ("{}" in explanation.action) == bool(explanation.action_words)
    for template in filter(None, (explanation.next_words, explanation.action_words)):
        assert not isinstance(parse_command(template.format(subject=ONE).split()).command, click.Group)


def test_a_code_that_there_is_not_is_refused_with_those_there_are() -> None:
    with pytest.raises(
        BadInputError, match="unknown health code 'NONSENSE'; choose from METADATA_UNREACHABLE, "
    ):
        explain_code("NONSENSE")


@pytest.mark.parametrize(
    ("ages_s", "text"),
    [
        ({}, "is down"),
        ({"bookie_rw": 90, "bookie_lost": 30}, "has been down for 30 s"),
        ({"bookie_stopped": 600, "bookie_start_failed": 5}, "has been down for 10 min"),
        ({"bookie_failed": 90_000}, "has been down for 25 h"),
        ({"bookie_lost": -5}, "has been down for 0 s"),
        ({"bookie_lost": 90, "bookie_started": 30}, "is down"),
    ],
)
def test_a_lost_bookie_has_a_duration_if_its_last_event_gives_one(ages_s, text):
    events = [Event(START_MS - 1000 * age_s, Severity.INFO, kind, ONE, "") for kind, age_s in ages_s.items()]
    events.append(Event(START_MS, Severity.INFO, "bookie_rw", TWO, ""))
    [problem] = find_problems(
        snapshot(bookie(ONE, state=BookieState.LOST), bookie(TWO), events=tuple(events))
    )
    assert problem.text == f"{text}; restart it"


def test_a_bookie_is_summarized_as_maint_until_its_maintenance_expires():
    lost = bookie(ONE, state=BookieState.LOST, maintenance=Maintenance(0, START_MS + 1))
    assert snapshot(lost).describe_bookies() == "0 rw, 0 ro, 1 maint, 0 down, 0 lost"
    assert snapshot(lost, taken_ms=START_MS + 1).describe_bookies() == "0 rw, 0 ro, 0 down, 1 lost"


@pytest.mark.parametrize(("mark_count", "at_least"), [(5, ""), (220, "at least ")])
def test_blocked_ledgers_are_counted_by_cause(mark_count, at_least):
    lost = [
        ReplicationMarker(n, obstacle=f"all bookies that had entry {n} are lost", unreadable=True)
        for n in range(3)
    ]
    seen = snapshot(replication=replication(mark_count=mark_count, marks=(CROWDED, *lost, CROWDED)))
    [text] = [problem.text for problem in find_problems(seen) if problem.code == "REPLICATION_BLOCKED"]
    assert text == (
        f"ledger 0 cannot be re-replicated: all bookies that had entry 0 are lost; nor can {at_least}2 more;"
        f" {at_least}2 other ledgers are blocked: no writable bookie is left"
    )
