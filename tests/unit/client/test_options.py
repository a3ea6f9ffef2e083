"""The package loads its names lazily, and keyword arguments match the settings."""

import inspect
import subprocess
import sys
from dataclasses import fields
from importlib import import_module
from typing import get_type_hints

import pytest

import bkctl.client
from bkctl.client import BookKeeper, ClientSettings
from bkctl.client.options import ClientOptions, LedgerOptions
from bkctl.errors import BadInputError
from bkctl.streams import LedgerShape
from bkctl.types import LedgerMetadata


def test_the_typed_options_match_the_settings_and_the_parameters_of_create_ledger() -> None:
    hints = get_type_hints(ClientSettings)
    assert get_type_hints(ClientOptions) == {each.name: hints[each.name] for each in fields(ClientSettings)}
    taken = inspect.signature(BookKeeper.create_ledger).parameters
    assert list(get_type_hints(LedgerOptions)) == [name for name in taken if name != "self"]


async def test_an_unknown_setting_is_a_bkctl_error() -> None:
    with pytest.raises(BadInputError, match=r"unknown client setting.*no_such"):
        await BookKeeper.connect("memory://", no_such=1)  # type: ignore[call-arg]


def test_every_exported_name_exists_and_is_imported_only_on_first_use() -> None:
    for name in bkctl.client.__all__:
        assert getattr(bkctl.client, name).__name__ == name
    with pytest.raises(AttributeError, match="no attribute 'Bookkeeper'"):
        _ = bkctl.client.Bookkeeper
    code = "import sys, bkctl.client; sys.exit('bkctl.client.bookkeeper' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_no_repr_shows_a_password() -> None:
    settings = ClientSettings(zk_key_store_password="hunter2", zk_trust_store_password="hunter2")
    for value in LedgerMetadata(1, 1, 1, (), password=b"hunter2"), LedgerShape(password=b"hunter2"), settings:
        assert "hunter2" not in repr(value)


@pytest.mark.parametrize("package", ["bkctl.client", "bkctl.streams", "bkctl.testing"])
def test_the_annotations_of_public_callables_resolve(package: str) -> None:
    module = import_module(package)
    for exported in filter(inspect.isclass, (getattr(module, name) for name in module.__all__)):
        get_type_hints(exported)
        for name, member in inspect.getmembers(exported, inspect.isroutine):
            if name == "__init__" or not name.startswith("_"):
                get_type_hints(member)
    assert get_type_hints(BookKeeper.create_ledger)["return"] is bkctl.client.LedgerWriter
