"""The prediction of when garbage is freed, and the settings that it suggests."""

from dataclasses import replace
from itertools import combinations
from pathlib import Path

import pytest

from bkctl.config.bookie import MIB, load_bookie_settings
from bkctl.formats.space_obstacles import ObstacleKind
from bkctl.server.gc.outlook import Circumstances, Outlook, outlook_of
from bkctl.server.gc.planner import MAJOR, MINOR, DirectoryState
from bkctl.server.gc.policy import GcPolicy
from bkctl.server.gc.pressure import Disk
from bkctl.server.gc.survey import Survey
from bkctl.storage.gc import ranking
from bkctl.storage.gc.log_usage import LogUsage

GIB = 1 << 30
LOG = LogUsage(1000 * MIB, 600 * MIB)
CLOSED = Survey(ranked=ranking.rank({1: LOG}))
RELAXED, PRESSED, FULL = 500 * GIB, 95 * GIB, 40 * GIB  # free, of 1,000 GiB


def outlook(free_bytes, settings=None, survey=CLOSED, minor_s=0, **known) -> Outlook:
    disk = Disk(1000 * GIB, free_bytes, 50 * GIB, free_bytes < 50 * GIB, 1, GIB, GIB)
    state = DirectoryState(disk, disk, {MINOR: minor_s, MAJOR: 400})
    policy = GcPolicy.of(load_bookie_settings(None, settings or {}))
    return outlook_of(policy, state, Circumstances(Path("/l"), survey, next_collection_s=30, **known))


def test_garbage_waits_for_the_schedule_only_while_there_is_space():
    assert outlook(RELAXED) == Outlook(400 * MIB, 86_000)
    assert outlook(PRESSED) == outlook(FULL) == Outlook(400 * MIB, 0)


def test_nothing_is_promised_for_a_dense_log():
    assert outlook(RELAXED, survey=Survey(ranked=ranking.rank({1: LogUsage(100, 90)}))) == Outlook()


def test_the_newest_log_waits_for_a_collection():
    assert outlook(PRESSED, survey=Survey(open_logs=[LOG])) == Outlook(400 * MIB, 30)


def test_nothing_is_promised_for_a_log_that_does_not_fit():
    found = outlook(100 * MIB)
    assert (found.due_s, found.obstacle.kind) == (None, ObstacleKind.NO_SPACE)


def test_a_due_minor_compaction_does_not_blame_a_default():
    assert outlook(PRESSED, minor_s=4000).obstacle is None


def test_disabled_compactions_are_named_even_while_there_is_space():
    assert (
        "majorCompactionInterval disables" in outlook(RELAXED, {"majorCompactionInterval": "0"}).obstacle.text
    )


BLOCKING = [
    {"compactionRate": "1000"},
    {"isThrottleByBytes": "true"},
    {"majorCompactionThreshold": "0.5"},
    {"majorCompactionInterval": "86400"},
    {"majorCompactionMaxTimeMillis": "1000"},
    {"gcWaitTime": "900000"},
    {"gcOverreplicatedLedgerWaitTime": "0"},
    {"gcOverreplicatedLedgerWaitTime": "86400000"},
]
ONLY_WHEN_FULL = [{"isForceGCAllowWhenNoSpace": "false"}, {"minUsableSizeForEntryLogCreation": str(99 * GIB)}]


@pytest.mark.parametrize(("free_bytes", "blocking"), [(PRESSED, BLOCKING), (FULL, BLOCKING + ONLY_WHEN_FULL)])
def test_the_suggested_values_are_valid_and_sufficient_for_any_combination(free_bytes, blocking):
    known = {"survey": replace(CLOSED, moved_bytes=1), "has_deletions": True, "added_bytes_per_s": 200 * MIB}
    for chosen in (each for count in (1, 2, 3, len(blocking)) for each in combinations(blocking, count)):
        settings = {key: value for each in chosen for key, value in each.items()}
        obstacle = outlook(free_bytes, settings, **known).obstacle
        assert obstacle.kind is ObstacleKind.SETTING, settings
        after = outlook(free_bytes, settings | obstacle.settings, **known)
        assert after.obstacle is None, (settings, obstacle)
        assert after.due_bytes == 400 * MIB


@pytest.mark.parametrize("settings", BLOCKING + ONLY_WHEN_FULL)
def test_a_delay_is_no_obstacle_while_there_is_space(settings):
    assert outlook(RELAXED, settings, has_deletions=True).obstacle is None
