"""What users and bookies write is drawn as text: no control character reaches the terminal."""

import re
from collections.abc import Mapping
from dataclasses import fields, is_dataclass, replace
from typing import Any

import pytest

from bkctl.monitoring.snapshot import Maintenance, Snapshot
from tests.unit.tui.screens import SCREENS
from tests.unit.tui.stage import Stage, play, still

pytestmark = pytest.mark.system  # each test draws the whole view

HOSTILE = "\x1b]2;taken\x07\x9b2J\u202e[/x]"  # the end is invalid as markup
CONTROLS = re.compile("[\x00-\x1f\x7f-\x9f\u202e]")
FREE = {
    "auditor", "custom_metadata", "error", "host", "layout", "metadata_uri", "owner", "path", "properties",
    "holder", "reason",
    "readonly_reasons", "subject", "text", "version", "worker", "worker_id",
}  # fmt: skip


def hostile(value: Any, *, free: bool = False) -> Any:
    """The same with control characters in every string that somebody else writes."""
    if is_dataclass(value) and not isinstance(value, type):
        changes = {
            f.name: hostile(getattr(value, f.name), free=f.name in FREE) for f in fields(value) if f.init
        }
        return replace(value, **changes)
    if isinstance(value, tuple):
        return tuple(hostile(each, free=free) for each in value)
    if isinstance(value, Mapping):
        return {hostile(key, free=free): hostile(each, free=free) for key, each in value.items()}
    return HOSTILE + value if free and isinstance(value, str) else value


def test_no_screen_drives_the_terminal(last: Snapshot) -> None:
    failing = last.replication.failed("timeout", last.taken_ms)
    first = replace(last.bookies[0], maintenance=Maintenance(0, 2 * last.taken_ms, "alice", "kernel"))
    app, _ = still(hostile(replace(last, replication=failing, bookies=(first, *last.bookies[1:]))))
    drawn: dict[str, int] = {}

    async def story(stage: Stage) -> None:
        for name, keys in SCREENS.items():
            await stage.press("1", *keys)
            await stage.settled()
            drawn[name] = stage.text.count("taken")
            assert [CONTROLS.findall(line) for line in stage.lines if CONTROLS.search(line)] == [], name
            assert {len(line) for line in stage.lines} == {160}, name

    play(app, story, (160, 48))
    assert sum(map(bool, drawn.values())) >= 6, drawn
