"""The switch to another context."""

import pytest

from bkctl.monitoring.snapshot import Snapshot
from bkctl.tui.app import TopApp
from bkctl.tui.contexts import ContextChoice
from bkctl.tui.dialogs import ContextMenu, Question
from tests.unit.tui.stage import Stage, StillFeed, play

pytestmark = pytest.mark.system  # each test draws the whole view


class ThreeContexts:
    """`broken` cannot be reached."""

    def choices(self) -> list[ContextChoice]:
        return [
            ContextChoice(name, f"zk://{name}/l", current=name == "prod")
            for name in ("prod", "broken", "test")
        ]

    async def try_out(self, name: str) -> str:
        return "connection refused" if name == "broken" else ""


def test_the_view_leaves_for_another_context_but_warns_if_it_is_unreachable(last: Snapshot) -> None:
    feed = StillFeed(last)
    app = TopApp(feed, "prod", ticking=False, contexts=ThreeContexts())

    async def choose(stage: Stage, index: int) -> None:
        await stage.press("c")
        await stage.until(lambda: isinstance(app.screen, ContextMenu) and "zk://test/l" in stage.text)
        await stage.press(*["down"] * index, "enter")

    async def story(stage: Stage) -> None:
        await choose(stage, 1)
        await stage.until(lambda: isinstance(app.screen, Question) and "connection refused" in stage.text)
        await stage.press("n")
        assert app.next_context is None
        await choose(stage, 2)
        await stage.until(lambda: app.next_context is not None)

    play(app, story, (80, 24))
    assert app.next_context == "test"
    assert feed.closed
