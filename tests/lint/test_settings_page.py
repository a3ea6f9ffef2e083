"""docs/reference/settings.md has every setting as the code has it."""

from dataclasses import fields
from pathlib import Path

from bkctl.client.settings import ClientSettings
from bkctl.config.bookie import BookieSettings
from tools.pages.settings import page, setting_descriptions

_PAGE = Path(__file__).parents[2] / "docs/reference/settings.md"


def test_the_page_is_what_the_code_says() -> None:
    assert _PAGE.read_text() == page(), "stale; run: make settings"


def test_every_setting_says_what_it_does() -> None:
    bookie = setting_descriptions(BookieSettings)
    keys = [each.name for each in fields(BookieSettings) if each.metadata]
    texts = {
        **{name: bookie[name] for name in keys},
        **setting_descriptions(ClientSettings),
    }
    assert [name for name, text in texts.items() if not text] == []
