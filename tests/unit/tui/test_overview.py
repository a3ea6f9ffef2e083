"""The overview's content and layout, and the colour of failures on all screens."""

import itertools
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.formats.scrub import ScrubStatus
from bkctl.monitoring.snapshot import BookieState, Directory, Event, Maintenance, Severity, Snapshot
from bkctl.tui.app import TopApp
from bkctl.tui.failures import Failures
from bkctl.tui.palette import PALETTES
from bkctl.tui.screens.overview_layout import BOXED_FROM, WIDE_FROM, divide
from tests.unit.monitoring.fake_source import bookie_id
from tests.unit.tui.recorded import FILLS_AT, VICTIM
from tests.unit.tui.stage import Stage, StillFeed, later, play, replayed, still

pytestmark = pytest.mark.slow

RED, LOST = PALETTES[0].error, bookie_id(VICTIM)


@pytest.mark.parametrize(
    ("width", "height"), [(60, 12), (80, 20), (200, 16), (100, 32), (160, 32), (160, 44)]
)
def test_the_parts_fill_the_screen_and_problems_take_only_what_they_need(width: int, height: int) -> None:
    frame = 3 if height >= BOXED_FROM else 1
    for problems, bookies, ledgers, events in itertools.product((0, 1, 3, 200), repeat=4):
        got = divide(width, height, problems=problems, bookies=bookies, ledgers=ledgers, events=events)
        bottom = got.events if width >= WIDE_FROM else got.ledgers + got.events
        assert got.graphs + got.problems + got.bookies + bottom == height
        assert min(got.bookies, got.ledgers, got.events) > frame
        assert frame < got.problems <= frame + problems if problems else got.problems == 0


@pytest.mark.system
@pytest.mark.parametrize("size", [(80, 24), (160, 48)])
def test_the_overview_shows_bookies_ledgers_events_and_a_time_axis(
    recording: Path, size: tuple[int, int]
) -> None:
    async def story(stage: Stage) -> None:
        await stage.settled()
        assert {"●", "rw", "61%", "1.7k", "5.5"} <= set(stage.line_of("10.0.0.1:3181   ").split())
        busiest = stage.line_of(" 979 ")
        assert {"410", "489,833"} <= set(busiest.split())
        assert "10.0.0.1:3181 10.0.0.3:3181 10.0.0.5:3181" in busiest
        assert "7 ledgers are still under-replicated" in stage.text
        assert "add p99 6.5 ms" in stage.text
        assert "m ─" in stage.line_of(" now ─╯")
        assert stage.colour_of("8 ledgers", "pending") == RED

    play(replayed(recording), story, size)


@pytest.mark.slow
def test_a_healthy_cluster_has_no_problems_box(recording: Path) -> None:
    async def story(stage: Stage) -> None:
        assert "PROBLEM" not in stage.text
        await stage.press("shift+tab", "right_square_bracket")
        await stage.until(lambda: "is full; causes BOOKIE_READONLY" in stage.line_of("DIRECTORY_FULL"))

    play(replayed(recording, at=FILLS_AT - 1), story)


@pytest.mark.system
def test_failed_bookies_and_under_replicated_ledgers_are_red_everywhere(last: Snapshot) -> None:
    async def story(stage: Stage) -> None:
        for keys, text, line in (
            ("1", LOST, "✗ lost"), ("1", "✗ 974", ""), ("1", f"✗{LOST}", "974"), ("2", LOST, ""),
            ("4", "974", "open ✗"), ("4", "1035", "closed ✗"), ("5", LOST, "✗ lost"), ("5", f"✗{LOST}", ""),
            ("5", "under-replicated", ""), ("6", "1035", ""), ("7", LOST, "/data/journal"), ("9", LOST, ""),
        ):  # fmt: skip
            await stage.press(keys)
            assert stage.colour_of(text, line) == RED, (keys, text)
        await stage.press("4")
        assert stage.colour_of("979") != RED

    play(still(last)[0], story, (160, 48))


@pytest.mark.system
def test_a_bookie_in_maintenance_is_not_a_failure_until_that_expires(last: Snapshot) -> None:
    maintenance = Maintenance(last.taken_ms, last.taken_ms + 720_000, "alice", "kernel")
    planned = replace(
        last,
        bookies=tuple(
            replace(b, maintenance=maintenance) if b.bookie_id == LOST else b for b in last.bookies
        ),
    )
    app, feed = still(planned)

    async def story(stage: Stage) -> None:
        await stage.until(lambda: "12m left: kernel" in stage.line_of("◆ maint"))
        assert "3 rw 1 ro 1 maint " in stage.lines[0]
        assert stage.colour_of("◆ maint") == PALETTES[0].warning
        assert "✗ 974" not in stage.text
        feed.give(later(planned, 720_000))
        await stage.until(lambda: "maintenance expired" in stage.line_of("✗ lost"))
        assert "✗ 974" in stage.text

    play(app, story, (160, 48))


@pytest.mark.system
def test_scrubbing_and_directories_appear_on_the_overview_and_on_the_detail_screens(last: Snapshot) -> None:
    first = last.bookies[0]
    assert first.statistics.value is not None
    broken = replace(
        first.statistics.value,
        scrub=ScrubStatus(unrepaired_entries=3, repaired_entries=9),
        directories=(
            Directory("/data/a", state="restoring"),
            Directory("/data/b", state="offline", reason="Input/output error"),
        ),
    )
    failing = replace(first, statistics=replace(first.statistics, value=broken))
    app, feed = still(last)

    async def story(stage: Stage) -> None:
        await stage.until(lambda: "scrubbing 41%" in stage.text)
        assert "oldest pass 3d5h ago" in stage.text
        await stage.press("7")
        assert "scrubbing 41%, last pass 3d5h ago, 2 repaired" in stage.text
        feed.give(later(replace(last, bookies=(failing, *last.bookies[1:]))))
        await stage.until(lambda: "✗ 3 unrepaired, no pass yet, 9 repaired" in stage.text)
        assert stage.colour_of("✗ offline: Input/output error", "/data/b") == RED
        assert stage.colour_of("restoring", "/data/a") == PALETTES[0].warning
        await stage.press("3")
        assert stage.colour_of("✗ 3 unrepaired", "scrub") == stage.colour_of("✗ offline", "/data/b") == RED
        assert "Input/output error" in stage.line_of("/data/b")
        await stage.press("1")
        assert stage.colour_of("✗ 1 directory offline") == stage.colour_of("✗ 3 unrepaired", "scrub") == RED

    play(app, story, (160, 48))


def test_a_ledger_is_under_replicated_without_a_marker(last: Snapshot) -> None:
    assert last.busiest is not None
    row, failures = last.busiest[0], Failures(last)
    assert not failures.is_under_replicated(row)
    assert failures.is_under_replicated(replace(row, former_bookies=(LOST,)))
    assert failures.is_under_replicated(replace(row, bookies=("removed:3181",)))
    assert not Failures(Snapshot(0, 2_000)).is_under_replicated(row)  # the bookies are not known yet


@pytest.mark.system
def test_new_failures_and_events_stay_in_sight_among_200_bookies(last: Snapshot) -> None:
    bookies = tuple(replace(last.bookies[0], bookie_id=bookie_id(number)) for number in range(200))
    app, feed = still(replace(last, bookies=bookies, problems=()))

    async def story(stage: Stage) -> None:
        await stage.until(lambda: "BOOKIE +19" in stage.text)
        lost = tuple(replace(bookie, state=BookieState.LOST) for bookie in bookies[150:])
        events = tuple(Event(last.taken_ms + n, Severity.INFO, "test", "", f"event {n}") for n in range(200))
        feed.give(later(replace(last, bookies=bookies[:150] + lost, events=events)))
        await stage.until(lambda: "event 199" in stage.text)
        assert stage.line_of("▸").startswith(f"▸ {bookie_id(150)}")

    play(app, story, (80, 24))


@pytest.mark.system
def test_recordings_of_older_versions_take_the_busiest_ledgers_from_their_page(last: Snapshot) -> None:
    async def story(stage: Stage) -> None:
        await stage.until(lambda: "489,833" in stage.line_of(" 979 "))

    play(still(replace(last, busiest=None))[0], story, (80, 24))


@pytest.mark.system
def test_a_terminal_without_utf_8_gets_only_ascii(last: Snapshot) -> None:
    async def story(stage: Stage) -> None:
        for key in "1357":
            await stage.press(key)
            assert stage.text.isascii()
            assert "??" not in stage.text or key == "5"  # there, it is the sign for a silent bookie
            assert {len(line) for line in stage.lines} == {80}
        assert "x unhealthy" in stage.lines[0]

    play(TopApp(StillFeed(last), "prod", ticking=False, ascii_only=True), story, (80, 24))
