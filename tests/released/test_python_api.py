"""Every public Python name of a release still exists, and accepts the calls that it accepted then."""

import functools
import json

import pytest

from tests.released.python_api import REQUIRED, describe
from tests.released.stored import HERE, VERSIONS

describe_today = functools.cache(describe)  # most names belong to several releases


def released(version: str) -> dict[str, list[str]]:
    found: dict[str, list[str]] = json.loads((HERE / version / "python_api.json").read_text())
    return found


def breaks(name: str, before: list[str]) -> list[str]:
    """Lists what has gone from `name`, and the parameters that its released functions newly require."""
    try:
        today = describe_today(name)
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


@pytest.mark.parametrize("version", VERSIONS)
def test_every_released_name_is_compatible(version: str) -> None:
    assert [line for name, before in released(version).items() for line in breaks(name, before)] == []


def test_constants_methods_and_attributes_are_recorded() -> None:
    assert "has key -11" in released("v1")["bkctl.errors:BY_CODE"]
    assert {".ledger_id", ".read(last) is argument 2"} <= set(
        released("v1")["bkctl.client.reader:LedgerReader"]
    )
    assert ".reader(subscriber_id)" in released("v2")["bkctl.streams:LogNamespace"]


def test_breaks_are_reported() -> None:
    assert breaks("bkctl.errors:Gone", []) == ["bkctl.errors:Gone has gone"]
    assert breaks("bkctl.types:Address", [".gone"]) == ["bkctl.types:Address.gone"]
    assert breaks("bkctl.types:Address", ["(host)", f"(host){REQUIRED}"]) == [
        f"bkctl.types:Address(port){REQUIRED}"
    ]
