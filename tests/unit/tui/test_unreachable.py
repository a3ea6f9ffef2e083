"""The overview of a cluster whose bookies do not respond to this machine."""

from dataclasses import replace

import pytest

from bkctl.monitoring.health_checks import find_problems
from bkctl.monitoring.snapshot import Reading
from tests.unit.monitoring.snapshots import ONE, TWO, bookie, snapshot
from tests.unit.tui.stage import Stage, play, still


@pytest.mark.system
def test_the_overview_shows_registrations_and_calls_no_bookie_down() -> None:
    seen = snapshot(*(bookie(each, space=Reading(error="unknown host")) for each in (ONE, TWO)))

    async def story(stage: Stage) -> None:
        await stage.settled()
        assert "✗ no bookie reachable  2 rw  see --proxy-url" in stage.text
        assert (stage.text.count("? rw"), stage.text.count("down")) == (2, 0)

    play(still(replace(seen, problems=find_problems(seen)))[0], story, (80, 24))
