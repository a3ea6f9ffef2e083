"""Every documented Python name of the last release still exists, and accepts the same calls."""

import json

from tests.released.python_api import REQUIRED, describe
from tests.released.stored import INTERFACES

RELEASED = json.loads((INTERFACES / "python_api.json").read_text())


def breaks(name: str, before: list[str]) -> list[str]:
    """Lists what has gone from `name`, and the parameters that its released functions newly require."""
    try:
        today = describe(name)
    except ImportError, AttributeError:
        return [f"{name} has gone"]
    functions = {line.partition("(")[0] for line in before if "(" in line}
    gone = [line for line in before if line not in today and not line.endswith(REQUIRED)]
    required = [
        line
        for line in today
        if line.endswith(REQUIRED) and line not in before and line.partition("(")[0] in functions
    ]
    return [f"{name}{line}" for line in gone + required]


def test_every_released_name_is_compatible() -> None:
    assert [line for name, before in RELEASED.items() for line in breaks(name, before)] == []


def test_constants_methods_and_attributes_are_recorded() -> None:
    assert "has key -11" in RELEASED["bkctl.errors.BY_CODE"]
    assert {".ledger_id", ".read(last) is argument 2"} <= set(RELEASED["bkctl.client.LedgerReader"])
    assert "(bookies)" in RELEASED["bkctl.testing.TemporaryCluster"]
    assert ".add" in RELEASED["bkctl.client.prometheus.StatisticsCollector"]


def test_breaks_are_reported() -> None:
    assert breaks("bkctl.errors.Gone", []) == ["bkctl.errors.Gone has gone"]
    assert breaks("bkctl.types.Address", [".gone"]) == ["bkctl.types.Address.gone"]
    assert breaks("bkctl.types.Address", ["(host)", f"(host){REQUIRED}"]) == [
        f"bkctl.types.Address(port){REQUIRED}"
    ]
