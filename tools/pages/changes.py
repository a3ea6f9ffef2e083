"""Generates the tables of docs/reference/changes.md (`make changes-page`)."""

from tests.commands import METADATA_CHANGES, OTHER_CHANGES
from tools.pages.markdown import DOCS, table, update_page

PAGE = DOCS / "reference/changes.md"

_ATOMIC = "unchanged or complete"


def parts() -> dict[str, str]:
    """Return the table of the commands that change metadata, and that of the others."""
    metadata = [
        [f"`{name}`", change.left or _ATOMIC, change.undo.text]
        for name, change in sorted(METADATA_CHANGES.items())
    ]
    by_state: dict[str, list[str]] = {}
    for name, other in sorted(OTHER_CHANGES.items()):
        by_state.setdefault(other.left or _ATOMIC, []).append(name)
    others = [[_listed(names), state] for state, names in by_state.items()]
    return {
        "metadata": table(["Command", "State after a kill", "`undo` restores"], metadata),
        "others": table(["Commands", "State after a kill"], others),
    }


def _listed(names: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


if __name__ == "__main__":
    update_page(PAGE, parts())
