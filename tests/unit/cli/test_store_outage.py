"""Commands that query each bookie, when the metadata store fails between two requests."""

import pytest

from bkctl.errors import MetadataUnreachableError
from bkctl.metadata.registration import RegistrationClient
from bkctl.metadata.store import MetadataStore
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.metadata_fixtures import in_store


@pytest.mark.parametrize("command", ["list", "why-readonly"])
def test_no_bookie_is_blamed_for_the_store(
    bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    async def register(store: MetadataStore) -> None:
        for name in ("b1:3181", "b2:3181"):
            await store.tree.create(f"{store.root}/available/readonly/{name}", parents=True)

    async def away(*_: object) -> None:
        raise MetadataUnreachableError("gone")

    in_store(uri, register)
    monkeypatch.setattr(RegistrationClient, "service_info", away)
    monkeypatch.setattr(RegistrationClient, "service_infos", away)
    result = bkctl("bookie", command, "-u", uri, "-o", "json")
    assert (result.code, result.out) == (6, "")
