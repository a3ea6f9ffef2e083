"""Makes SQLite metadata stores cheap for tests whose subject is not the driver."""

from collections.abc import Iterator

import pytest

from bkctl.metadata.drivers.sqlite_database import Database
from bkctl.runtime.threads import SerialExecutor

_validate = Database._validate


def _without_thread(name: str) -> SerialExecutor:
    executor = SerialExecutor(name)
    executor._has_thread = False
    return executor


def _validate_without_syncs(database: Database) -> str:
    instance = _validate(database)
    database.connection.execute("PRAGMA synchronous = OFF")
    return instance


@pytest.fixture(autouse=True)
def quick_store() -> Iterator[None]:
    """Run queries in the event loop's thread, and do not sync them.

    A switch between threads costs more than a query, and the duration of a sync depends on the host's load.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("bkctl.metadata.drivers.sqlite.SerialExecutor", _without_thread)
        patch.setattr(Database, "_validate", _validate_without_syncs)
        yield
