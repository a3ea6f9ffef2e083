"""A writer's lock after its session has expired."""

import pytest

from bkctl.errors import StreamTakenError
from bkctl.metadata.api import ANY_VERSION
from bkctl.streams import LogNamespace
from bkctl.streams.lock import WriterLock
from tests.support.bookie_process import bkctl

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("released", ["never", "before the check", "during the check"])
async def test_a_check_acquires_an_expired_lock_again_unless_it_was_released(tmp_path, released):
    uri = f"sqlite://{tmp_path}/metadata.db"
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    async with await LogNamespace.open(uri, bind=True) as logs:
        await logs.create("tickets")
        lock = WriterLock(logs.store, "tickets", "a")
        await lock.acquire(0)
        await logs.store.tree.delete(lock._path, ANY_VERSION)
        lock._session_id += 1  # the node belonged to another session
        join = lock._join

        async def release_and_join():
            await lock.release()
            await join()

        if released == "before the check":
            await lock.release()
        elif released == "during the check":
            lock._join = release_and_join
        if released == "never":
            await lock.check()
        else:
            with pytest.raises(StreamTakenError):
                await lock.check()
        assert await lock.owner() == ("a" if released == "never" else None)
