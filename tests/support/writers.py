"""Leaves a ledger as a killed writer does."""

from contextlib import AbstractContextManager
from unittest.mock import patch

from bkctl.client.write.explicit_lac import ExplicitLac
from bkctl.client.writer import LedgerWriter


def without_final_lac() -> AbstractContextManager[object]:
    """Keep the writers that end within the block from confirming their last entries."""

    async def skip(_: ExplicitLac) -> None:
        return

    return patch.object(ExplicitLac, "publish", skip)


async def kill_writer(writer: LedgerWriter) -> None:
    with without_final_lac():
        await writer.abort()
