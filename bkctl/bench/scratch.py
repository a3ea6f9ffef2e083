"""Creates the ledgers of a benchmark, and deletes them when it ends."""

import contextlib
from collections.abc import AsyncIterator
from itertools import repeat
from typing import TYPE_CHECKING

from bkctl.client.reachability import require_bookies
from bkctl.operations.ledgers.create import NewLedger, create_or_undo
from bkctl.operations.progress import ProgressCallback
from bkctl.runtime.tasks import for_each

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper
    from bkctl.client.writer import LedgerWriter

AT_ONCE = 100  # concurrent creates, closes or deletes, each of which waits for the metadata store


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

    async def delete(writer: "LedgerWriter") -> None:
        await client.delete_ledger(writer.ledger_id)

    async def create(group: "list[LedgerWriter]") -> None:
        group.append(await create_or_undo(wanted.create(client, progress=progress), delete))

    await require_bookies(client)
    async with contextlib.AsyncExitStack() as made:
        writers: list[LedgerWriter] = []
        for first in range(0, count, AT_ONCE):
            group: list[LedgerWriter] = []  # a failed deletion does not affect the other groups
            if not keep:
                made.push_async_callback(for_each, delete, group, AT_ONCE, finish_started=True)
            await for_each(create, repeat(group, min(AT_ONCE, count - first)), AT_ONCE, finish_started=True)
            writers += group
        yield writers
