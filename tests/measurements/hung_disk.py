"""Measures the longest iteration of a bookie's event loop while one of its directories hangs.

    python -m tests.measurements.hung_disk

One writer and one reader use each ledger directory, until well after the hung one has gone offline.
"""

import asyncio
import tempfile
from contextlib import suppress
from pathlib import Path

from bkctl.client import BookKeeper
from bkctl.errors import BkctlError
from bkctl.runtime.tasks import cancel
from tests.support.hung_disk import NAME, Disks, bookie_on, build_library

_WARM_UP_S, _HUNG_S = 2, 10
_BATCH = [bytes(1000)] * 20


async def _load(client: BookKeeper, ledger_id: int, added: list[int]) -> None:
    writer = await client.create_ledger(
        ledger_id=ledger_id, ensemble_size=1, write_quorum_size=1, ack_quorum_size=1
    )
    with suppress(BkctlError):
        while True:
            await writer.append_many(_BATCH)
            added[ledger_id] += len(_BATCH)
            await client.pool.channel(NAME).read_entry(ledger_id, added[ledger_id] // 2)
            await asyncio.sleep(0.01)


async def _measure(uri: str, disks: Disks, kind: str) -> None:
    async with await BookKeeper.connect(uri) as client:
        added = [0, 0]
        loads = [asyncio.create_task(_load(client, ledger_id, added)) for ledger_id in range(2)]
        await asyncio.sleep(_WARM_UP_S)
        before = added[1]
        disks.hang(kind)
        await asyncio.sleep(_HUNG_S)
        disks.thaw()
        assert disks.shared.blocked_calls
        pause_ms = disks.shared.longest_pause_ns / 1e6
        print(f"{kind:8} longest pause {pause_ms:6.1f} ms, {added[1] - before} adds to the other directory")
        await cancel(loads)


def main() -> None:
    for kind in ("journal", "ledgers", "index"):
        with tempfile.TemporaryDirectory() as name:
            home = Path(name).resolve()
            disks = Disks(build_library(home), home)
            with bookie_on(disks, "flushInterval=1000") as (uri, _):
                asyncio.run(_measure(uri, disks, kind))


if __name__ == "__main__":
    main()
