"""A health problem never looks resolved merely because its input can no longer be read."""

from dataclasses import replace

import pytest

from bkctl.formats.disk_parts import DiskUse
from bkctl.formats.scrub import PAUSED, ScrubStatus, UnrepairedEntries
from bkctl.formats.service_info import ADMIN_GRPC
from bkctl.monitoring.evidence import Evidence, why_unknown
from bkctl.monitoring.health_checks import find_problems
from bkctl.monitoring.health_codes import EXPLANATIONS
from bkctl.monitoring.snapshot import (
    BookieState,
    BookieStatistics,
    Bottleneck,
    Directory,
    Endpoint,
    GcStatistics,
    LedgerCounts,
    MissingLedger,
    Reading,
    Replication,
    ReplicationMarker,
    Space,
    SpaceForecast,
    StoreState,
)
from tests.unit.monitoring.fake_source import START_MS
from tests.unit.monitoring.snapshots import ONE, THREE, TWO, bookie, snapshot

ADMIN = (Endpoint(ADMIN_GRPC, "b1", 4181),)
FAILED = Reading().failed("no response", START_MS)
FAST = BookieStatistics("admin", directories=(Directory("/l", sync_ms=1),))
SICK = BookieStatistics(
    "admin",
    gc=GcStatistics(
        paused=("x",),
        error="x",
        damaged_logs={"0": "x"},
        retained_ledgers=1,
        kept_logs=("x",),
        disks=(DiskUse(("/a",), 9, 1, pressure=1, obstacle="setting", obstacle_text="x"),),
    ),
    directories=(
        *(Directory(f"/{state}", state=state) for state in ("ro", "failed", "offline", "restoring")),
        Directory("/a", total_bytes=100, free_bytes=1, sync_ms=900, stuck=True, corruption_incidents=9),
        Directory("/b", total_bytes=100, free_bytes=99, retained_journal_files=1),
    ),
    integrity="x",
    bottlenecks=(
        Bottleneck("flush", "/a", True),
        Bottleneck("flush", "/b"),
        Bottleneck("gc_throttle"),
        Bottleneck("cpu_limit"),
        Bottleneck("reads", "/a"),
    ),
    certificate_ends_ms=START_MS,
    certificate_fault="x",
    internal_client_fault="x",
    fallback_reason="x",
    scrub=ScrubStatus(
        PAUSED, overdue=True, error="x", unrepaired=(UnrepairedEntries(1, 1, (0,), True, "x"),)
    ),
)
HEALTHY = snapshot(
    bookie(ONE, FAST, endpoints=ADMIN),
    bookie(TWO, FAST, endpoints=ADMIN),
    bookie(THREE),  # one of Apache BookKeeper
    counts=Reading(LedgerCounts(complete=True, on_missing_bookies=0), START_MS),
    replication=Reading(Replication(auditor=ONE, audited=True), START_MS),
    store=Reading(StoreState(), START_MS),
)


def with_first(seen, **changes):
    return replace(seen, bookies=(replace(seen.bookies[0], **changes), *seen.bookies[1:]))


def sick(*, journal_is_stuck):
    journal = Directory("/j", "journal", sync_ms=9_000, stuck=journal_is_stuck)
    counts = replace(
        HEALTHY.counts.value,
        damaged=1,
        one_rack=1,
        shared_host=1,
        single_replica=1,
        open_write_quorum_max=9,
        missing_stream_ledgers=(MissingLedger(1, "s", "x"),),
    )
    marker = ReplicationMarker(1, worker=TWO, locked_ms=0, obstacle="x")
    seen = replace(
        HEALTHY,
        counts=Reading(counts, START_MS),
        replication=Reading(Replication(enabled=False, mark_count=1, marks=(marker,)), START_MS),
        store=Reading(StoreState("COPYING", "x", "x", ("x",), ("x",), "x", ("x",)), START_MS),
    )
    statistics = Reading(replace(SICK, directories=(*SICK.directories, journal)), START_MS)
    space = Reading(Space(100, 1), START_MS)
    return with_first(seen, state=BookieState.READONLY, space=space, statistics=statistics)


def codes_of(seen):
    return {problem.code for problem in find_problems(seen)}


LOSSES = {
    "statistics fail": lambda seen: with_first(seen, statistics=FAILED),
    "statistics are pending": lambda seen: with_first(seen, statistics=Reading()),
    "the bookie hangs": lambda seen: with_first(seen, space=FAILED, statistics=FAILED),
    "the bookie is lost": lambda seen: with_first(
        seen, state=BookieState.LOST, endpoints=(), space=Reading(), statistics=Reading()
    ),
    "all bookies hang": lambda seen: replace(seen, bookies=[replace(b, space=FAILED) for b in seen.bookies]),
    "the scan fails": lambda seen: replace(seen, counts=FAILED),
    "the scan is incomplete": lambda seen: replace(seen, counts=Reading(LedgerCounts(), START_MS)),
    "streams fail": lambda seen: replace(
        seen, counts=Reading(replace(seen.counts.value, missing_stream_ledgers=(), streams_error="x"))
    ),
    "markers fail": lambda seen: replace(seen, replication=FAILED),
    "the store's state fails": lambda seen: replace(seen, store=FAILED),
    "the list of bookies fails": lambda seen: replace(seen, membership=FAILED, bookies=()),
}


def test_every_code_depends_on_one_kind_of_evidence():
    assert sorted(code for evidence in Evidence for code in evidence.value) == sorted(EXPLANATIONS)


def test_the_examples_show_every_code_that_comes_from_statistics():
    shown = codes_of(sick(journal_is_stuck=True)) | codes_of(sick(journal_is_stuck=False))
    assert set(Evidence.STATISTICS.value) - shown == set()


@pytest.mark.parametrize("journal_is_stuck", [True, False])
@pytest.mark.parametrize("loss", LOSSES)
def test_a_code_that_vanishes_with_its_input_is_unknown(loss, journal_is_stuck):
    before = sick(journal_is_stuck=journal_is_stuck)
    after = LOSSES[loss](before)
    vanished = codes_of(before) - codes_of(after)
    assert vanished
    assert [code for code in vanished if not why_unknown(code, after)] == []


def test_a_healthy_cluster_rules_out_every_code():
    healthy = replace(HEALTHY, space_forecast=SpaceForecast(complete=True))
    assert [code for code in EXPLANATIONS if why_unknown(code, healthy)] == []


def test_a_bookie_without_an_admin_service_is_unknown_only_if_it_is_named():
    assert why_unknown("DATA_INCOMPLETE", HEALTHY, [THREE]) == f"bookie {THREE} gives no statistics"
