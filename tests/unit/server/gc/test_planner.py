"""The planner's rules, checked on generated disks, logs and settings."""

import math
import random
from dataclasses import replace
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bkctl.config.bookie import load_bookie_settings
from bkctl.server.disk_monitor import DirectoryReport, DirectoryRole, DirectoryState
from bkctl.server.gc import planner
from bkctl.server.gc.planner import MAJOR, MINOR, Goal, Request
from bkctl.server.gc.policy import GcPolicy, fixed_keys
from bkctl.server.gc.pressure import disks_by_path
from bkctl.server.gc.reclaimable import predict_reclaimable
from bkctl.server.gc.survey import Survey
from bkctl.storage.gc import ranking
from bkctl.storage.gc.log_usage import LogUsage
from bkctl.storage.gc.steps import Copied

MIB, GIB, TIB = 1 << 20, 1 << 30, 1 << 40
USAGES = [n / 100 for n in range(50, 100)]
JUST_RUN = {MINOR: 0, MAJOR: 0}
BATCH = Copied(1000, MIB)


def policy_of(**settings):
    return GcPolicy.of(load_bookie_settings(None, settings))


DEFAULT = policy_of()


def disk_of(usage, total_bytes=TIB, roles=(DirectoryRole.LEDGERS,), policy=DEFAULT):
    state = DirectoryState.FULL if usage > 0.95 else DirectoryState.WRITABLE
    usable_bytes = int((1 - usage) * total_bytes)
    reports = [
        DirectoryReport(f"/{role}", role, state, total_bytes, usable_bytes, 80 * MIB) for role in roles
    ]
    return disks_by_path(policy, reports)[f"/{roles[0]}"]


def goal_at(usage, policy=DEFAULT, since_s=JUST_RUN, **state):
    disk = disk_of(usage)
    return planner.choose_goal(policy, planner.DirectoryState(disk, disk, since_s, **state))


def test_the_pressure_spans_the_ten_percent_below_the_warning_threshold():
    assert [round(disk_of(usage).pressure, 1) for usage in (0.8, 0.855, 0.91, 0.99)] == [0, 0.5, 1, 1]


# Each measure of effort grows with the pressure, unless one of its settings fixes it.
EFFORTS = {
    "collections": (
        lambda policy, usage: -planner.collection_interval_s(policy, [disk_of(usage)], 0, 0),
        [{"gcWaitTime": "600000"}],
    ),
    "collections under a load": (
        lambda policy, usage: -planner.collection_interval_s(policy, [disk_of(usage)], 40 * GIB, 0),
        [{"gcWaitTime": "600000"}],
    ),
    "moved replicas": (
        lambda policy, usage: -planner.moved_interval_s(policy, [disk_of(usage)], 0),
        [{"gcOverreplicatedLedgerWaitTime": "86400000"}, {"gcOverreplicatedLedgerWaitTime": "0"}],
    ),
    "early major compactions": (
        lambda policy, usage: (
            (goal := goal_at(usage, policy)) is not None and goal.kind is MAJOR and goal.ratio
        ),
        [
            {"majorCompactionInterval": "86400"},
            {"majorCompactionInterval": "0"},
            {"majorCompactionThreshold": "0"},
            {"majorCompactionMaxTimeMillis": "1000"},
        ],
    ),
    "threshold": (
        lambda policy, usage: planner.ratio_of(policy, MAJOR, disk_of(usage)),
        [{"majorCompactionThreshold": "0.8"}],
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", EFFORTS)
def test_the_effort_follows_the_pressure_unless_an_operator_has_fixed_it(name):
    effort, fixing = EFFORTS[name]
    efforts = [effort(DEFAULT, usage) for usage in USAGES]
    assert all(lower <= higher for lower, higher in pairwise(efforts))
    assert efforts[0] == effort(DEFAULT, 0.1) < efforts[-1]
    for settings in fixing:
        assert fixed_keys(load_bookie_settings(None, settings)) == [*settings], "doctor names the key"
        assert len({effort(policy_of(**settings), usage) for usage in USAGES}) == 1, settings


@pytest.mark.parametrize(
    ("settings", "pause_s"),
    [
        ({"compactionRate": "500"}, 1.99),
        ({"compactionRate": "500", "compactionRateByEntries": "2000"}, 0.49),
        ({"isThrottleByBytes": "true", "compactionRateByBytes": str(4 * MIB)}, 0.24),
        ({"compactionRate": "1000000"}, 0),
        ({}, 0),
    ],
)
def test_without_clients_only_a_fixed_rate_slows_a_compaction_down(settings, pause_s):
    found = planner.rate_pause_s(policy_of(**settings), BATCH, 0.01)
    assert found == pytest.approx(pause_s)


@pytest.mark.parametrize(
    ("settings", "usage", "state", "expected"),
    [
        ({}, 0.5, {}, None),
        ({}, 0.5, {"since_s": {MINOR: 3600, MAJOR: 0}}, Goal(MINOR, 0.2, is_scheduled=True)),
        ({}, 0.5, {"since_s": {MINOR: 3600, MAJOR: 86400}}, Goal(MAJOR, 0.8, is_scheduled=True)),
        ({}, 0.99, {}, Goal(MAJOR, 0.95, is_scheduled=False)),
        ({}, 0.99, {"paused": [MAJOR]}, Goal(MINOR, 0.2, is_scheduled=False)),
        ({}, 0.99, {"paused": [MINOR, MAJOR], "request": Request([MINOR, MAJOR])}, None),
        ({}, 0.85, {"awaits_moved_replicas": True}, None),
        ({}, 0.99, {"awaits_moved_replicas": True}, Goal(MAJOR, 0.95, is_scheduled=False)),
        ({"isForceGCAllowWhenNoSpace": "false"}, 0.92, {}, Goal(MINOR, 0.2, is_scheduled=False)),
        ({"isForceGCAllowWhenNoSpace": "false"}, 0.99, {}, None),
        (
            {"isForceGCAllowWhenNoSpace": "false"},
            0.99,
            {"request": Request([MAJOR])},
            Goal(MAJOR, 0.95, is_scheduled=True),
        ),
        (
            {"isForceGCAllowWhenNoSpace": "true", "majorCompactionInterval": "86400"},
            0.92,
            {},
            Goal(MAJOR, 0.95, is_scheduled=False),
        ),
        ({"majorCompactionInterval": "0"}, 0.5, {"request": Request([MAJOR])}, None),
        (
            {"majorCompactionInterval": "0", "forceAllowCompaction": "true"},
            0.5,
            {"request": Request([MAJOR])},
            Goal(MAJOR, 0.8, is_scheduled=True),
        ),
    ],
)
def test_the_goal_follows_requests_schedules_and_pressure(settings, usage, state, expected):
    assert goal_at(usage, policy_of(**settings), **state) == expected


def test_a_full_index_disk_suspends_compactions():
    index_disk = disk_of(0.99, roles=(DirectoryRole.INDEX,))
    assert planner.choose_goal(DEFAULT, planner.DirectoryState(disk_of(0.92), index_disk, JUST_RUN)) is None


def test_a_slow_search_is_repeated_less_often():
    full = [disk_of(0.99)]
    assert [planner.collection_interval_s(DEFAULT, full, 0, took_s) for took_s in (0, 5, 500)] == [
        10,
        50,
        600,
    ]
    assert planner.moved_interval_s(DEFAULT, full, 100) == 1000
    assert planner.moved_interval_s(policy_of(gcOverreplicatedLedgerWaitTime="0"), full, 0) == math.inf


usages = st.integers(1, GIB).flatmap(lambda total: st.builds(LogUsage, st.just(total), st.integers(1, total)))


@pytest.mark.slow
@given(st.lists(usages, max_size=40), st.floats(0.01, 1), st.integers(0, 4 * GIB), st.sampled_from([0, GIB]))
def test_a_pass_takes_the_sparsest_logs_that_fit_first(logs, ratio, usable_bytes, target_bytes):
    disk = replace(disk_of(0.5), usable_bytes=usable_bytes)
    ranked = ranking.rank(dict(enumerate(logs)), target_bytes)
    shares = {each.log_id: each.ratio for each in ranked}
    groups = [*ranking.group_sources(ranked, ratio, GIB, lambda size: planner.fits(DEFAULT, disk, size))]
    chosen = [log_id for group in groups for log_id in group]
    assert chosen == sorted(set(chosen), key=lambda log_id: (shares[log_id], log_id))
    assert all(shares[log_id] < ratio for log_id in chosen)
    for group in groups:
        assert sum(logs[log_id].live_bytes for log_id in group) <= min(GIB, usable_bytes - MIB)
        assert len(group) > 1 or logs[group[0]].ratio < ratio, "its copy would be chosen again"
    if usable_bytes > 2 * GIB:
        assert set(chosen) >= {log_id for log_id, usage in enumerate(logs) if usage.ratio < ratio}


@pytest.mark.parametrize("total_bytes", [200 * MIB, GIB, 10 * GIB, 100 * GIB, 10 * TIB])
@pytest.mark.parametrize("roles", [[DirectoryRole.JOURNAL], [DirectoryRole.JOURNAL, DirectoryRole.LEDGERS]])
def test_journal_backups_leave_space_for_two_more_files_without_pressure(total_bytes, roles):
    disk = disk_of(0, total_bytes, roles)
    free_bytes = planner.journal_free_bytes_min(DEFAULT, disk)
    assert free_bytes < total_bytes
    assert replace(disk, usable_bytes=free_bytes - 2 * disk.journal_bytes).pressure == 0
    assert (disk.journal_bytes == 2 * GIB) == (total_bytes >= (TIB if len(roles) > 1 else 100 * GIB))


@given(st.floats(0.81, 0.94), st.integers(0, TIB), st.integers(0, TIB))
def test_the_early_threshold_follows_the_garbage(usage, garbage_bytes, more_bytes):
    def ratio(size_bytes, since_s=0):
        return goal_at(usage, garbage_bytes=size_bytes, since_deletion_s=since_s).ratio

    assert ratio(garbage_bytes) <= ratio(garbage_bytes + more_bytes) <= ratio(None) == ratio(TIB)
    assert ratio(garbage_bytes) <= ratio(garbage_bytes, math.inf)
    assert ratio(MIB, math.inf) < 0.01


@pytest.mark.parametrize(
    ("usage", "request_kinds", "is_ended"),
    [
        (LogUsage(4 * MIB, MIB), [], False),
        (LogUsage(4 * MIB, MIB), [MAJOR], True),
        (LogUsage(4 * MIB, 0), [], True),
        (LogUsage(400 * MIB, 100 * MIB), [], True),
        (LogUsage(900 * MIB, 800 * MIB), [], False),
    ],
)
def test_a_log_ends_early_only_for_a_worthwhile_gain(usage, request_kinds, is_ended):
    state = planner.DirectoryState(disk_of(0.86), disk_of(0.86), JUST_RUN, request=Request(request_kinds))
    assert planner.should_end_log(DEFAULT, state, usage, includes_all=False) == is_ended


@pytest.mark.parametrize("seed", range(4))
def test_merges_leave_few_small_logs_and_copy_each_byte_only_a_few_times(seed):
    draw, disk, logs, copied_bytes = random.Random(seed), disk_of(0.5), {}, 0
    for log_id in range(300):
        logs[log_id] = LogUsage(*[int(2 ** draw.uniform(10, 10 + 6 * seed))] * 2)
        while sources := planner.choose_merge(DEFAULT, disk, ranking.smallest(logs)):
            assert planner.choose_merge(DEFAULT, disk_of(0.96), ranking.smallest(logs)) == []
            size_bytes = sum(logs.pop(each).total_bytes for each in sources)
            logs[sources[0]] = LogUsage(size_bytes, size_bytes)
            copied_bytes += size_bytes
        assert sum(each.total_bytes < disk.log_bytes / 16 for each in logs.values()) <= 12
    assert copied_bytes < 8 * sum(each.total_bytes for each in logs.values())


COPY_SETTINGS = [
    {},
    {"bkctl.clientReserveRatio": "0"},
    {"bkctl.clientReserveRatio": "0.1"},
    {"bkctl.clientReserveRatio": "0.2"},
    {"majorCompactionThreshold": "0.5"},
    {"majorCompactionInterval": "86400", "minorCompactionInterval": "3600"},
]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(24))
def test_compactions_at_the_limit_for_copies_free_the_promised_garbage(seed):
    chance, policy = random.Random(seed), policy_of(**COPY_SETTINGS[seed % len(COPY_SETTINGS)])
    disk = disk_of(chance.uniform(0.5, 0.9), policy=policy)
    logs = {n: LogUsage(disk.log_bytes, chance.randrange(1, disk.log_bytes)) for n in range(100)}
    state = planner.DirectoryState(disk, disk, JUST_RUN, since_deletion_s=chance.choice((0, 100)))
    promised = predict_reclaimable(policy, state, Survey(ranked=ranking.rank(logs)))

    state = replace(state, disk=replace(disk, usable_bytes=disk.floor_bytes + disk.client_bytes))
    freed_bytes = 0
    while True:
        garbage_bytes = sum(usage.garbage_bytes for usage in logs.values())
        goal = planner.choose_goal(policy, replace(state, garbage_bytes=garbage_bytes))
        sources = goal and planner.choose_sources(policy, state.disk, ranking.rank(logs), goal.ratio)
        if not sources:
            break
        freed_bytes += sum(logs.pop(log_id).garbage_bytes for log_id in sources)
    assert 0.85 * freed_bytes <= promised.copy_bytes <= freed_bytes <= promised.client_bytes
