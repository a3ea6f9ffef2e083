"""Generates the tables of docs/reference/changes.md (`make changes-page`)."""

from tests.unit.cli.changing_commands import OTHERS, ROWS
from tests.unit.cli.declared_traits import PREVIEWED
from tools.pages.markdown import DOCS, table, update_page

PAGE = DOCS / "reference/changes.md"

_HEADINGS = ["Command", "Preview", "State after a kill"]


def parts() -> dict[str, str]:
    """Return the table of the commands that change metadata, and that of the others."""
    metadata = [[*_cells(name, row.left), row.undo.text] for name, row in sorted(ROWS.items())]
    return {
        "metadata": table([*_HEADINGS, "`undo` restores"], metadata),
        "others": table(_HEADINGS, [_cells(name, other.left) for name, other in OTHERS.items()]),
    }


def _cells(name: str, after_kill: str) -> list[str]:
    return [f"`{name}`", "`--dry-run`" if name in PREVIEWED else "", after_kill or "unchanged or complete"]


if __name__ == "__main__":
    update_page(PAGE, parts())
