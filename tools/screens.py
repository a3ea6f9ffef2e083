"""Generates the screenshots in docs/screens (`make screens`). Review them before you commit them."""

import re
import sys
import tempfile
from pathlib import Path

from tests.unit.monitoring.generated_entries import GeneratedLogs, GeneratedReader
from tests.unit.tui import recorded
from tests.unit.tui.screens import SCREENS
from tests.unit.tui.stage import Stage, play, replayed

DIRECTORY = Path(__file__).parents[1] / "docs" / "screens"
PUBLISHED = {  # the screens that the manual shows, by the size of the terminal
    (80, 24): ("overview", "ledger", "replication", "problem", "entries"),
    (160, 48): (
        "overview",
        "overview-healthy",
        "bookies",
        "bookie",
        "ledgers",
        "ledger",
        "replication",
        "disk-and-gc",
        "events",
    ),
}

_ENTRIES = 33_600  # as in the recording
_FONTS = re.compile(r"\s*@font-face \{.*?\}\n", re.DOTALL)  # fetched from a foreign host


def _order(entry_id: int) -> bytes:
    return b'{"order":%d,"state":"paid","cents":%d}' % (entry_id, entry_id * 37 % 9_000)


def path_of(name: str, size: tuple[int, int]) -> Path:
    return DIRECTORY / f"{name}-{size[0]}x{size[1]}.svg"


async def _picture(stage: Stage) -> str:
    await stage.settled()
    svg = _FONTS.sub("\n", stage.app.export_screenshot(title="bkctl top"))
    return "".join(f"{line.rstrip()}\n" for line in svg.splitlines())


async def _entry_shown(stage: Stage, entry_id: int) -> None:
    await stage.until(
        lambda: f"─ entry {entry_id}, " in stage.text and "missing" in stage.line_of("write set")
    )


def pictures(recording: Path, size: tuple[int, int]) -> dict[str, str]:
    """Return the published screens of that size, as SVG."""
    made: dict[str, str] = {}

    async def story(stage: Stage) -> None:
        for name, keys in SCREENS.items():
            await stage.press("1", *keys)
            if name == "entries" or (name == "ledger" and size[1] > 30):
                await _entry_shown(stage, _ENTRIES - 1)
            made[name] = await _picture(stage)

    async def healthy(stage: Stage) -> None:
        made["overview-healthy"] = await _picture(stage)

    logs = GeneratedLogs(GeneratedReader(_ENTRIES, _order, closed=False))
    play(replayed(recording, entry_logs=logs), story, size)
    play(replayed(recording, at=recorded.FILLS_AT - 1), healthy, size)
    return {name: made[name] for name in PUBLISHED[size]}


def main() -> int:
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as directory:
        recording = Path(directory) / "cluster.jsonl"
        recorded.record(recording)
        for size in PUBLISHED:
            for name, svg in pictures(recording, size).items():
                path_of(name, size).write_text(svg)
    return 0


if __name__ == "__main__":
    sys.exit(main())
