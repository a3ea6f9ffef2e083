"""The view remembers its theme, refresh interval, sort order and columns."""

import json
import random

import pytest

from bkctl.monitoring.snapshot import LedgerQuery
from bkctl.tui.preferences import Preferences, TableLayout, read_preferences
from tests.support.fuzzing import mutated_bytes, mutated_json
from tests.unit.tui.stage import play, still


@pytest.mark.system
def test_choices_are_restored_in_the_next_run(last, tmp_path):
    path = tmp_path / "new" / "top.json"

    async def choose(stage):
        await stage.burst(*"tt-4S2ss|", "enter", "escape")
        assert "STATE" not in stage.lines[3]

    async def find(stage):
        assert app.theme == "bkctl-light"
        await stage.press("2")
        assert "DISK▲" in stage.lines[3]
        assert "STATE" not in stage.lines[3]
        await stage.press("4")
        assert feed.asked[-1][0] == LedgerQuery(descending=True)
        await stage.burst("2", "|", "end", "enter", "escape")
        assert stage.lines[3].split()[:2] == ["BOOKIE▲", "STATE"]

    play(still(last, preferences=read_preferences(path))[0], choose)
    assert read_preferences(path).refresh_ms == 4_000
    app, feed = still(last, preferences=read_preferences(path))
    play(app, find)


@pytest.mark.system
def test_a_file_that_cannot_be_written_or_names_unknown_columns_does_not_end_the_view(last, tmp_path):
    (tmp_path / "file").touch()
    tables = {"bookies/rows": TableLayout("gone", True, ["bookie", "gone"])}
    app, _ = still(last, preferences=Preferences("gone", tables=tables, path=tmp_path / "file" / "top.json"))

    async def story(stage):
        await stage.press("2", "w")
        assert "BOOKIE▲" in stage.lines[3]
        assert "not remembered" in "".join(note.message for note in app._notifications)

    play(app, story)


def test_any_file_gives_usable_preferences(tmp_path):
    path, chance = tmp_path / "top.json", random.Random(1)
    Preferences("bkctl-light", 4_000, True, {"a": TableLayout("b", True, ["c"])}, path).save()
    valid = path.read_bytes()
    for data in [
        b"[" * 100_000,
        *(chance.choice([mutated_bytes, mutated_json])(valid, chance) for _ in range(200)),
    ]:
        path.write_bytes(data)
        found = read_preferences(path)
        assert 500 <= found.refresh_ms <= 60_000
        assert all(
            isinstance(key, str) for table in found.tables.values() for key in (table.sort, *table.hidden)
        )
    for encoding in "utf-8-sig", "utf-16":
        path.write_bytes(json.dumps({"theme": "x"}).encode(encoding))
        assert read_preferences(path).theme == "x"
