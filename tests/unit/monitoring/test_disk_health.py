"""Which disks count as slow, and how `top` marks their bookies."""

from dataclasses import replace

import pytest

from bkctl.monitoring.health_checks import find_problems
from bkctl.monitoring.history import History
from bkctl.monitoring.snapshot import BookieStatistics, Bottleneck, Directory
from bkctl.tui.bookie_text import note_text
from bkctl.tui.frame import Frame
from bkctl.tui.palette import PALETTES
from tests.unit.monitoring.snapshots import bookie, snapshot


def cluster_of(*directories):
    found = snapshot(
        *(
            bookie(f"b{n}", BookieStatistics("admin", directories=(each,)))
            for n, each in enumerate(directories)
        )
    )
    return replace(found, problems=find_problems(found))


@pytest.mark.parametrize(
    ("kind", "syncs_ms", "slow"),
    [
        ("journal", [300, 1], ["b0"]),
        ("journal", [300, 1, 1, 200, None], ["b0", "b3"]),
        ("journal", [300, None, None], []),
        ("journal", [300, 200, 400, 1], []),
        ("journal", [20, 0.1, 0.1], []),
        ("ledgers", [90, 1, 1], []),
        ("ledgers", [150, 30, 30], ["b0"]),
    ],
)
def test_only_a_disk_far_above_the_median_is_slow(kind, syncs_ms, slow):
    found = cluster_of(*(Directory("/d", kind, sync_ms=each) for each in syncs_ms))
    assert [each.subject for each in found.problems if each.code == "DISK_SLOW"] == slow


@pytest.mark.parametrize(("resource", "note"), [("cpu_limit", "CPU throttled"), ("reads", "reads queue")])
def test_top_names_a_bottleneck(resource, note):
    found = snapshot(bookie("b", BookieStatistics("admin", bottlenecks=(Bottleneck(resource),))))
    found = replace(found, problems=find_problems(found))
    assert note_text(Frame(found, History(), found.taken_ms, PALETTES[0]), found.bookies[0]).plain == note


def test_top_marks_the_bookies():
    found = cluster_of(
        Directory("/j", "journal", sync_ms=300),
        Directory("/j", "journal", sync_ms=1, stuck=True, unsynced_age_ms=45_000),
        Directory("/l", sync_ms=300, corruption_incidents=3),
        Directory("/l", sync_ms=300, stuck=True),
    )
    frame = Frame(found, History(), found.taken_ms, PALETTES[0])
    notes = [note_text(frame, each).plain for each in found.bookies]
    assert notes == ["slow disk", "✗ journal stuck 45s", "unreliable disk", "✗ disk stuck"]
