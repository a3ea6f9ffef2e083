"""The screen that shows streams."""

import pytest

from bkctl.monitoring.snapshot import Reading, StreamRow
from tests.unit.monitoring.fake_source import START_MS
from tests.unit.monitoring.snapshots import snapshot
from tests.unit.tui.stage import Stage, play, still

ORDERS = StreamRow("orders", "written", "host:17", 3, 1_234_567, 1500.0, 42, "billing")
BROKEN = StreamRow("broken", "error", error="its segments are not in sequence")


def test_it_shows_writers_rates_and_lags() -> None:
    async def story(stage: Stage) -> None:
        await stage.press("8")
        await stage.until(lambda: "orders" in stage.text)
        words = stage.line_of("orders").split()
        assert words[:4] == ["orders", "written", "host:17", "1,234,567"]
        assert words[-2:] == ["42", "billing"]
        assert "its segments are not in" in stage.line_of("broken")

    play(still(snapshot(streams=Reading((ORDERS, BROKEN), START_MS)))[0], story, (160, 30))


@pytest.mark.system
def test_it_says_how_to_begin_where_there_are_none() -> None:
    async def story(stage: Stage) -> None:
        await stage.press("8")
        await stage.until(lambda: "bkctl log bind" in stage.text)

    play(still(snapshot(streams=Reading((), START_MS)))[0], story, (80, 24))
