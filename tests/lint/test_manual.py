"""The manual's links, tables and module names agree with the code and with each other."""

import re
from pathlib import Path

import pytest

from bkctl.cli.exit_codes import BOOKIE_START_MEANINGS, MEANINGS
from tests.support.manual import DOCS, ROOT
from tools import screens

README = ROOT / "README.md"
PAGES = [README, *sorted(DOCS.rglob("*.md"))]


@pytest.mark.parametrize(
    ("heading", "meanings"), [("Exit codes", MEANINGS), ("Exit codes of a bookie", BOOKIE_START_MEANINGS)]
)
def test_the_exit_code_tables_match_the_code(heading: str, meanings: dict[int, str]) -> None:
    section = (DOCS / "reference/cli.md").read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    rows = re.findall(r"(?m)^\| (\d+) \| (.*) \|$", section)
    assert {int(code): text for code, text in rows} == meanings


@pytest.mark.parametrize(
    "page",
    [*PAGES, ROOT / "DESIGN.md", ROOT / "CONTRIBUTING.md", ROOT / "CHANGELOG.md"],
    ids=lambda page: page.name,
)
def test_every_link_leads_to_a_file_and_a_heading(page: Path) -> None:
    for link in re.findall(r"\]\((?!https?:)([^)]+)\)", page.read_text()):
        name, _, anchor = link.partition("#")
        target = page.parent / name if name else page
        assert target.exists(), link
        if anchor:
            headings = re.findall(r"(?m)^#+ (.*)$", target.read_text())
            assert anchor in {re.sub(r"[^\w -]", "", each).lower().replace(" ", "-") for each in headings}, (
                link
            )


def linked_files(*pages: Path) -> set[Path]:
    return {
        (page.parent / link).resolve()
        for page in pages
        for link in re.findall(r"\]\(([^)#]+)", page.read_text())
    }


def test_the_tables_of_contents_lead_from_the_readme_to_every_page() -> None:
    contents, internals = DOCS / "contents.md", DOCS / "internals/README.md"
    assert contents in linked_files(README)
    commands = DOCS / "reference/commands/index.md"
    assert commands in linked_files(contents)
    command_pages = {page for page in linked_files(commands) if page.parent == commands.parent}
    assert set(DOCS.rglob("*.md")) - linked_files(contents, internals) - command_pages == {contents}


def test_exactly_the_screenshots_that_pages_use_are_generated_and_stored() -> None:
    used = {path for path in linked_files(*PAGES) if path.parent == screens.DIRECTORY}
    generated = {screens.path_of(name, size) for size, names in screens.PUBLISHED.items() for name in names}
    assert generated == used, "update PUBLISHED in tools/screens.py"
    assert set(screens.DIRECTORY.iterdir()) == used


def test_the_design_is_an_introduction_of_at_most_25_kb() -> None:
    assert (ROOT / "DESIGN.md").stat().st_size <= 25_000, "move the details to docs/internals"


def test_every_module_that_the_design_names_exists() -> None:
    text = "".join(page.read_text() for page in (ROOT / "DESIGN.md", *DOCS.glob("internals/*.md")))
    names = set(re.findall(r"`([a-z_]+(?:/[a-z_0-9]+)+)(?:\.py)?`", text))
    top_level = ("bkctl/", "tests/", "tools/")
    paths = {name: ROOT / ("" if name.startswith(top_level) else "bkctl") / name for name in names}
    assert len(paths) > 40
    assert [
        name for name, path in paths.items() if not (path.is_dir() or path.with_suffix(".py").exists())
    ] == []


def table_after(page: Path, heading: str) -> list[list[str]]:
    """Return the cells of the table that starts with `heading`, without its rule."""
    text = page.read_text()
    head, _, *rows = text[text.index(heading) :].partition("\n\n")[0].splitlines()
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in (head, *rows)]


def test_the_headline_figures_are_the_measured_ones_of_every_set_up() -> None:
    columns, *measured = table_after(DOCS / "reference/measurements.md", "| One bookie |")
    titles, *headline = table_after(README, "| One bookie |")
    chosen = [columns.index(title.removesuffix(": bkctl")) for title in titles[1::2]]
    assert set(titles[2::2]) == {"Apache"}
    assert headline == [[row[0], *(x for at in chosen for x in row[at].split(" : "))] for row in measured]


def test_the_required_reading_has_at_most_13_000_words() -> None:
    section = (DOCS / "contents.md").read_text().partition("## Required reading")[2].partition("\n## ")[0]
    pages = {(DOCS / link).resolve() for link in re.findall(r"\]\(([^)#]+)", section)}
    assert pages - {README} <= linked_files(README)
    assert len(pages) > 10
    words = sum(len(page.read_text().split()) for page in pages)
    assert words <= 13_000, "move corner cases to the reference, and mechanisms to the internals"
