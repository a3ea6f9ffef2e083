"""Checks that run in place, and the context switch."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

from bkctl.cli.commands.top import processes as top_processes
from bkctl.monitoring.snapshot import Snapshot
from bkctl.tui.actions import CommandResult, ContextChoice, Danger, actions_on
from bkctl.tui.app import TopApp
from bkctl.tui.dialogs import ActionMenu, ContextMenu, Question
from tests.unit.cli.declared_traits import CHANGING
from tests.unit.tui.stage import Stage, StillFeed, play


def test_no_check_can_change_anything() -> None:
    checks = [a for kind in ("bookie", "ledger") for a in actions_on(kind, "42") if a.danger is Danger.CHECK]
    changing = [action.words for action in checks if " ".join(action.words[:2]) in CHANGING]
    assert len(checks) >= 9
    assert changing == [("bookie", "probe", "42")]  # which writes only with --write
    assert actions_on("bookie", "--write") == []


@pytest.mark.long
def test_the_runner_of_checks_refuses_a_change(tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/metadata.db"
    result = asyncio.run(top_processes.run_check(uri, ["bookie", "probe", "b:3181", "--write"]))
    assert result.code != 0
    assert "is read-only here; nothing was changed" in result.errors


def test_long_and_malformed_output_is_cut() -> None:
    async def read() -> str:
        stream = asyncio.StreamReader()
        stream.feed_data(b"\xff" + b"x" * 4 * top_processes.OUTPUT_BYTES_MAX)
        stream.feed_eof()
        return await top_processes._beginning(stream)

    text = asyncio.run(read())
    assert len(text) < top_processes.OUTPUT_BYTES_MAX + 100
    assert text.endswith("run the command in a shell.")


def test_a_check_shows_its_output_as_text_and_stops_when_it_is_closed(last: Snapshot) -> None:
    ran: list[str] = []

    async def check(words: Sequence[str]) -> CommandResult:
        ran.append(" ".join(words))
        if len(ran) == 1:
            return CommandResult(10, "no: [/bold] \x1b[2Jledger 7 blocks\n", "bkctl: a note\n")
        try:
            await asyncio.Event().wait()
        finally:
            ran.append("stopped")
        raise AssertionError("unreachable")

    async def story(stage: Stage) -> None:
        await stage.press("a")
        await stage.until(lambda: isinstance(stage.app.screen, ActionMenu) and "probe" in stage.text)
        await stage.press("enter")
        await stage.until(lambda: "✗ exit code 10" in stage.text)
        assert "no: [/bold] [2Jledger 7 blocks" in stage.text
        assert "bkctl: a note" in stage.text
        assert ran == ["bookie ok-to-stop 10.0.0.4:3181 --explain"]
        await stage.press("r")
        await stage.until(lambda: len(ran) == 2 and "running for" in stage.text)
        await stage.press("escape")
        await stage.until(lambda: ran[-1] == "stopped")

    play(TopApp(StillFeed(last), "prod", ticking=False, check=check), story, (80, 24))


class ThreeContexts:
    """`broken` cannot be reached."""

    def choices(self) -> list[ContextChoice]:
        return [
            ContextChoice(name, f"zk://{name}/l", current=name == "prod")
            for name in ("prod", "broken", "test")
        ]

    async def try_out(self, name: str) -> CommandResult:
        return (
            CommandResult(6, "", "bkctl: connection refused")
            if name == "broken"
            else CommandResult(0, "", "")
        )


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
