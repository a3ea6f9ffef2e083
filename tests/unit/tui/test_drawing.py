"""Numbers, graphs, filters and ribbons: plain functions."""

from typing import Any

import pytest

from bkctl.monitoring.snapshot import LedgerRow, LedgerView, Reading, ReplicaView, SegmentView
from bkctl.tui import graphs, numbers, ribbon
from bkctl.tui.palette import PALETTES

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000


@pytest.mark.parametrize(
    ("value", "text"),
    [(None, "-"), (0, "0"), (7, "7"), (2.5, "2.5"), (999, "999"), (999.6, "1.0k"), (12_345, "12.3k"),
     (123_456, "123k"), (999_960, "1.0M"), (5e9, "5.0G"), (7e15, "7000T")],
)  # fmt: skip
def test_counts_are_short(value: float | None, text: str) -> None:
    assert numbers.count(value) == text


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, "-"),
        (0, "0 B"),
        (1023, "1.0 KiB"),
        (1536, "1.5 KiB"),
        (400 << 30, "400 GiB"),
        (5 << 60, "5120 PiB"),
    ],
)
def test_sizes_are_short(value: float | None, text: str) -> None:
    assert numbers.size(value) == text


@pytest.mark.parametrize(
    ("value", "text"),
    [(None, "-"), (-5, "0s"), (0, "0s"), (999, "0s"), (45_000, "45s"), (MINUTE, "1m"), (200_000, "3m20s"),
     (5 * HOUR, "5h"), (52 * HOUR, "2d4h"), (400 * DAY + HOUR, "400d")],
)  # fmt: skip
def test_spans_are_reported_in_two_units(value: float | None, text: str) -> None:
    assert numbers.span(value) == text


@pytest.mark.parametrize(
    ("value", "text"),
    [(None, "-"), (float("nan"), "-"), (0.421, "0.42"), (6.54, "6.5"), (120.4, "120"), (32_000, "32s")],
)
def test_milliseconds_keep_two_digits(value: float | None, text: str) -> None:
    assert numbers.milliseconds(value) == text


def test_what_is_too_long_loses_what_says_least() -> None:
    assert numbers.whole(12_345_678, 10) == "12,345,678"
    assert numbers.whole(1_234_567_890, 10) == "1234567890"
    assert numbers.tail("public/default/payments", 23) == "public/default/payments"
    assert numbers.tail("public/default/payments", 10) == "…/payments"
    assert numbers.tail("public/default/payments", 14) == "…/payments"


@pytest.mark.slow
@pytest.mark.parametrize("style", graphs.STYLES)
@pytest.mark.parametrize("series", [[], [None], [0], [1, 2, 3], [None, 5, None, 5.0], [3.0] * 500])
@pytest.mark.parametrize(("width", "height"), [(1, 1), (7, 1), (30, 4)])
def test_graphs_are_exactly_as_large_as_asked(style: str, series: list[Any], width: int, height: int) -> None:
    lines = graphs.area(series, width, height, graphs.top_of(series), style)
    assert len(lines) == height
    assert {len(line) for line in lines} == {width}
    assert len(graphs.sparkline(series, width, style)) == width
    for ratio in (None, -1, 0, 0.33, 1, 7):
        assert len(graphs.bar(ratio, width, style)) == width


def test_a_graph_grows_from_the_ground_with_the_newest_point_at_the_right() -> None:
    assert graphs.area([0, 2, 4], 4, 2, 4, "block") == ["   █", " ▁██"]
    assert graphs.area([None, 4], 2, 1, 4, "ascii") == [" @"]
    assert graphs.area([4, 0], 1, 1, 4, "braille") == ["⣇"]


@pytest.mark.parametrize(
    ("largest", "top"), [(0, 1), (0.35, 0.4), (1, 1), (3, 3), (11, 15), (420, 500), (801, 1000)]
)
def test_the_top_of_a_graph_is_round_and_never_exceeded(largest: float, top: float) -> None:
    assert graphs.top_of([largest]) == pytest.approx(top)


def test_points_are_placed_by_their_time() -> None:
    times = [1_000, 2_000, 3_000, 9_000, 10_000]
    assert graphs.resample(times, [1, 7, None, 3, 4], 10_000, 10, 2_000) == [1, 7, *[None] * 5, 3, 3, 4]
    assert graphs.resample(times, [1, 7, 2, 3, 4], 15_000, 3, 2_000) == [7, 3, 4]  # the spike survives
    assert graphs.resample(times, [], 10_000, 2, 2_000) == [None, None]


def test_the_time_axis_names_round_ages_and_fits_every_width() -> None:
    assert graphs.time_axis(300_000, 20) == "─ -4m ────────── now"
    assert graphs.time_axis(120_000, 40) == "-2m ─── -90s ───── -1m ──── -30s ─── now"
    assert all(len(graphs.time_axis(300_000, width)) == width for width in range(1, 200))


def replica(expected: tuple[int, ...], present: tuple[int, ...] | None) -> ReplicaView:
    return ReplicaView("b", expected=expected, present=Reading(present))


@pytest.mark.parametrize(
    ("expected", "present", "width", "cells"),
    [
        ((4, 4, 0, 4), (4, 2, 0, 0), 4, "█▒·✗"),
        ((4, 4, 4, 4), (4, 4), 4, "██░░"),
        ((4, 4), None, 2, "??"),
        ((4, 4), (4, 0), 4, "██✗✗"),
        ((4, 4, 4, 4), (4, 4, 4, 0), 2, "█▒"),
        ((), (), 3, "···"),
        ((1,), (1,), 0, ""),
    ],
)
def test_ribbons(expected: tuple[int, ...], present: tuple[int, ...] | None, width: int, cells: str) -> None:
    found = replica(expected, present)
    assert ribbon.cells(found, width) == cells
    assert ribbon.ribbon(found, width, PALETTES[0]).plain == cells


def test_replicas_count_only_what_the_bookie_was_asked_for() -> None:
    assert ribbon.replica_counts(replica((4, 4, 4), (4, 1))) == (5, 8)
    assert ribbon.replica_counts_text(replica((4, 4, 4), (4, 1)), PALETTES[0]).plain == "-3"
    assert ribbon.replica_counts_text(replica((4, 4), (4, 4)), PALETTES[0]).plain == "all"
    assert ribbon.replica_counts_text(replica((0,), (0,)), PALETTES[0]).plain == "none"
    assert ribbon.replica_counts_text(replica((4,), None), PALETTES[0]).plain == "-"


def test_the_ruler_marks_where_segments_begin() -> None:
    row = LedgerRow(1, "OPEN", 2, 2, 2, 3, ("a", "b"))
    segments = (SegmentView(0, 49, ("a",)), SegmentView(50, 51, ("b",)), SegmentView(52, None, ("c",)))
    view = LedgerView(row, None, 3, {}, segments, (), 99, 2, 0)
    assert ribbon.ruler(view, 20) == "|0        |50       "
    assert len(ribbon.ruler(view, 3)) == 3


def test_a_spike_does_not_set_the_scale_but_a_new_level_does():
    assert graphs.top_of(graphs.without_spikes([100] * 30 + [9000, None, 100])) == 200
    assert graphs.top_of(graphs.without_spikes([100] * 30 + [8000])) == 8000
