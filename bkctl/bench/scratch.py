"""Creates the ledgers of a benchmark, and deletes them when it ends."""

import contextlib
from collections.abc import AsyncIterator, Coroutine, Iterable
from typing import TYPE_CHECKING, Any

from bkctl.operations.ledgers.create import NewLedger, create_or_undo
from bkctl.operations.progress import ProgressCallback
from bkctl.runtime.batches import batched

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.writer import LedgerWriter

_AT_ONCE = 100  # concurrent creates, closes or deletes, each of which waits for the metadata store


@contextlib.asynccontextmanager
async def scratch_ledgers(
    client: "BookKeeper",
    wanted: NewLedger,
    count: int,
    *,
    keep: bool = False,
    progress: ProgressCallback | None = None,
) -> AsyncIterator[list["LedgerWriter"]]:
    """Create ledgers for writing, and delete them afterwards unless `keep` is set, even after an error."""
    async with contextlib.AsyncExitStack() as made:
        writers: list[LedgerWriter] = []
        for first in range(0, count, _AT_ONCE):
            group: list[LedgerWriter] = []
            if not keep:
                made.push_async_callback(_delete, client, group)
            await run_concurrently(
                _create(client, wanted, group, progress) for _ in range(first, min(first + _AT_ONCE, count))
            )
            writers += group
        yield writers


async def run_concurrently(work: "Iterable[Coroutine[Any, Any, None]]") -> None:
    """Run the coroutines in batches. An error is raised once its batch is done, and no other batch starts."""
    import asyncio

    for some in batched(work, _AT_ONCE):
        for ended in await asyncio.gather(*some, return_exceptions=True):
            if ended is not None:
                raise ended


async def _delete(client: "BookKeeper", writers: "list[LedgerWriter]") -> None:
    await run_concurrently(client.delete_ledger(writer.ledger_id) for writer in writers)


async def _create(
    client: "BookKeeper", wanted: NewLedger, made: "list[LedgerWriter]", progress: ProgressCallback | None
) -> None:
    create = wanted.create(client, progress=progress)
    made.append(await create_or_undo(create, lambda writer: client.delete_ledger(writer.ledger_id)))
