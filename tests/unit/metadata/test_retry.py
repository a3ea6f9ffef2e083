import asyncio
from collections.abc import Callable, Coroutine

import pytest

from bkctl.errors import MetadataLostError, MetadataUnreachableError
from bkctl.metadata import retry
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.retry import RetryPolicy
from tests.unit.metadata.world import settle

pytestmark = pytest.mark.instant


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retry, "RETRY_DELAY_S", 0.001)


def _fails(times: int) -> Callable[[], Coroutine[None, None, str]]:
    """A store that is connected, and busy so many times."""
    left = times

    async def question() -> str:
        nonlocal left
        left -= 1
        if left >= 0:
            raise MetadataUnreachableError("busy")
        return "answer"

    return question


async def _tree() -> MemoryTree:
    tree = MemoryTree()
    await tree.open()
    return tree


async def test_a_result_without_a_connection_ends_no_outage(caplog: pytest.LogCaptureFixture) -> None:
    tree = await _tree()
    tree.suspend()
    await RetryPolicy(tree, None).call(_fails(0))
    assert "is back" not in caplog.text


async def test_a_connected_store_that_is_busy_is_retried_and_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    tree = await _tree()
    answers = await asyncio.gather(*(RetryPolicy(tree, None).call(_fails(times)) for times in (3, 2, 1)))
    assert answers == ["answer"] * 3
    away = "the metadata store is unavailable: busy; waiting for it"
    assert caplog.messages.count(away) == sum("is back after" in line for line in caplog.messages)
    assert caplog.messages[0] == away
    assert caplog.messages[1] != away


async def test_a_zero_timeout_allows_only_the_configured_retries() -> None:
    tree = await _tree()
    with pytest.raises(MetadataUnreachableError, match="busy"):
        await RetryPolicy(tree, 0).call(_fails(1))
    assert await RetryPolicy(tree, 0, retries=2).call(_fails(2)) == "answer"
    with pytest.raises(MetadataUnreachableError, match="busy"):
        await RetryPolicy(tree, 0, retries=2).call(_fails(3))


async def test_a_call_times_out_if_the_store_does_not_respond() -> None:
    with pytest.raises(MetadataUnreachableError, match="did not respond within 10 ms"):
        await RetryPolicy(await _tree(), 10).call(asyncio.Event().wait)


async def test_closing_the_client_ends_an_unlimited_wait() -> None:
    tree = await _tree()
    tree.suspend()
    waiting = asyncio.create_task(RetryPolicy(tree, None).call(lambda: tree.exists("/")))
    await settle()
    assert not waiting.done()
    await tree.close()
    with pytest.raises(MetadataLostError, match="closed"):
        await waiting
