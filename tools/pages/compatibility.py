"""Generates the table of interop results in docs/compatibility.md (`make interop-table`)."""

import json
from typing import Any

from tests.interop.matrix import FEATURES, RESULTS, claims
from tools.pages.markdown import DOCS, table, update_page

PAGE = DOCS / "compatibility.md"


def parts(runs: dict[str, Any]) -> dict[str, str]:
    """Return the table. `runs` maps each version to the data that `matrix.record` has stored."""
    versions = sorted(runs, key=lambda version: [int(number) for number in version.split(".")], reverse=True)
    rows = []
    found = claims()
    for section, modules in FEATURES.items():
        rows.append([f"**{section}**", *[""] * len(versions)])
        for module in modules:
            title, tests = found[module]
            cells = [_cell(tests, runs[version]["tests"].get(module, {})) for version in versions]
            rows.append([title, *cells])
    results = table(["Feature", *versions], rows, numeric=True)
    software = ", ".join(f"{name} {value}" for name, value in runs[versions[0]]["facts"].items())
    return {"results": f"{results}\nThe tests ran with {software}.\n"}


def _cell(tests: list[str], ran: dict[str, list[int]]) -> str:
    """Format the number of tests that passed in all their cases."""
    hold = [ran[test][0] == ran[test][1] for test in tests if test in ran]
    if not hold:
        return "not run"
    return str(len(hold)) if all(hold) else f"**{sum(hold)} of {len(hold)}**"


if __name__ == "__main__":
    update_page(PAGE, parts({path.stem: json.loads(path.read_text()) for path in RESULTS.glob("*.json")}))
