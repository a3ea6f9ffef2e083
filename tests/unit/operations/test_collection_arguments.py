"""No public argument that is a collection takes the characters or bytes of a string for its items."""

import inspect
import re
from dataclasses import fields

import pytest

from bkctl import operations
from bkctl.client import ClientSettings
from bkctl.client.arguments import payload_list
from bkctl.client.factory import open_store
from bkctl.errors import BadInputError, BkctlError
from bkctl.operations import BookKeeperAdmin

COLLECTION = re.compile(r"(str \| )?(collections\.abc\.)?(Iterable|Sequence|Collection|Container|Mapping)\[")
ARGUMENTS = [
    (name, parameter.name)
    for name, method in inspect.getmembers(BookKeeperAdmin, inspect.isfunction)
    if not name.startswith("_")
    for parameter in inspect.signature(method).parameters.values()
    if COLLECTION.match(str(parameter.annotation))
]


@pytest.mark.parametrize("name", [each.name for each in fields(ClientSettings) if "tuple" in str(each.type)])
def test_a_list_setting_reads_a_string_as_a_configuration_file_does(name):
    for given, expected in (("gold", ("gold",)), ("a, b", ("a", "b")), ("", ()), (["gold"], ("gold",))):
        assert getattr(ClientSettings(**{name: given}), name) == expected
    for wrong in (b"gold", 3, [3]):
        with pytest.raises(BadInputError, match=f"{name} must be a str or a list"):
            ClientSettings(**{name: wrong})


def placeholder(parameter):
    """Return a value that passes the type check of a required argument."""
    if parameter.name == "plan":
        return object.__new__(getattr(operations, parameter.annotation.split()[0]))
    return [] if COLLECTION.match(str(parameter.annotation)) else "?/file"


async def test_no_admin_method_splits_a_string(tmp_path):
    def refuse(_):
        raise AssertionError(f"{name} iterates over the string in {argument}")

    strings = [type(kind.__name__, (kind,), {"__iter__": refuse}) for kind in (str, bytes)]
    required = {"bookies": "b:1", "bookie_id": "b:1", "ledger_id": 1, "duration_s": 1, "restart": "true"}
    required["backup"] = "?/backup"
    await (await open_store(uri := f"sqlite://{tmp_path}/metadata.db", create=True)).close()
    assert len(ARGUMENTS) > 20
    async with await BookKeeperAdmin.connect(uri) as admin:
        for name, argument in ARGUMENTS:
            method = getattr(admin, name)
            parameters = inspect.signature(method).parameters.values()
            others = {
                p.name: required.get(p.name) or placeholder(p) for p in parameters if p.default is p.empty
            }
            for value, message in ((strings[0]("?/"), r"\?/|not str"), (strings[1](b"12"), "not bytes")):
                with pytest.raises(BkctlError, match=message):
                    await method(**others | {argument: value})


@pytest.mark.parametrize("value", ["one", b"one"])
def test_a_string_is_not_several_payloads(value):
    with pytest.raises(TypeError, match=r"use append\(\) for one"):
        payload_list(value)
