"""docs/screens shows what the view draws now."""

from pathlib import Path

import pytest

from tools.screens import PUBLISHED, path_of, pictures

pytestmark = pytest.mark.long


@pytest.mark.parametrize("size", PUBLISHED)
def test_the_screenshots_are_not_stale(recording: Path, size: tuple[int, int]) -> None:
    made = pictures(recording, size)
    stale = [name for name in made if path_of(name, size).read_text() != made[name]]
    assert not stale, "run: make screens, and look at docs/screens"
