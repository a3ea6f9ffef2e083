"""Stores of past releases, for the tests of this directory.

`make test` reads every ledger of every release from real bookies, and checks all else on the newest one.
"""

from collections.abc import Iterator

import pytest

from bkctl.metadata import copying
from tests.released.stored import VERSIONS, Store, newest_in_default_tier


@pytest.fixture(autouse=True)
def _few_skipped_ids(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limit the ids that a restore skips one by one, because their number grows with a backup's age."""
    monkeypatch.setattr(copying, "_IDS_FEW", 2_000)


@pytest.fixture(scope="package", params=newest_in_default_tier(VERSIONS))
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Store:
    """Return an unmodified copy of the release's store. Tests must not write to it."""
    return Store.copied(request.param, tmp_path_factory.mktemp(request.param))


@pytest.fixture(scope="package", params=VERSIONS)
def running(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    """Yield another copy, on which bookies of the current version run."""
    copy = Store.copied(request.param, tmp_path_factory.mktemp(request.param))
    with copy.bookies_running():
        yield copy
