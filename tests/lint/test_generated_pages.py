"""The generated parts of the manual are current and complete."""

import re
from dataclasses import fields
from types import ModuleType

import pytest

from bkctl.cli.commands.bookie.setting_descriptions import setting_descriptions
from bkctl.client.settings import ClientSettings
from bkctl.config.bookie import BookieSettings
from bkctl.monitoring.health_codes import EXPLANATIONS
from tests.interop.matrix import claims
from tools.pages import changes, compatibility, guarantees, health_codes, settings, upstream
from tools.pages.markdown import part_names, replace_parts

TARGETS = {
    changes: "changes-page",
    guarantees: "faults-page",
    health_codes: "health-codes",
    settings: "settings",
    upstream: "upstream-table",
}


@pytest.mark.parametrize("generator", TARGETS)
def test_a_page_has_exactly_the_current_parts(generator: ModuleType) -> None:
    text, parts = generator.PAGE.read_text(), generator.parts()
    assert text == replace_parts(text, parts), f"stale; run: make {TARGETS[generator]}"
    assert set(part_names(text)) - parts.keys() == ({"results"} if generator is upstream else set())


def test_the_compatibility_page_shows_that_every_interop_test_has_passed() -> None:
    passed = {module: {test: [1, 1] for test in tests} for module, (_, tests) in claims().items()}
    expected = compatibility.parts({"4.0": {"facts": {}, "tests": passed}})["results"]
    _, _, *rows = expected.partition("\n\n")[0].splitlines()
    text = compatibility.PAGE.read_text()
    assert [row for row in rows if row not in text] == [], "stale; run: make interop-table"
    assert not re.search(r"\| \*\*\d+ of ", text), "a test failed"


def test_every_health_code_has_exactly_one_runbook() -> None:
    sections = health_codes.SECTIONS.values()
    listed = [code for runbooks in sections for codes in runbooks.values() for code in codes]
    assert sorted(listed) == sorted(EXPLANATIONS), "update SECTIONS in tools/pages/health_codes.py"


def test_every_setting_has_a_description() -> None:
    bookie = setting_descriptions(BookieSettings)
    keys = [each.name for each in fields(BookieSettings) if each.metadata]
    texts = {
        **{name: bookie[name] for name in keys},
        **setting_descriptions(ClientSettings),
    }
    assert [name for name, text in texts.items() if not text] == []


def test_the_reference_names_every_key_and_argument() -> None:
    keys = [each.metadata["key"] for each in fields(BookieSettings) if each.metadata]
    arguments = [each.name for each in fields(ClientSettings)]
    text = settings.PAGE.read_text()
    assert [name for name in keys + arguments if f"| `{name}` |" not in text] == []
