"""Counts and corrupts the replicas on real bookies."""

import contextlib
from collections.abc import Sequence

from bkctl.errors import NoSuchLedgerError
from bkctl.types import BookieId
from tests.support.bookie_process import BookieProcess
from tests.support.timeouts import connect_client


async def replicas_by_ledger(
    uri: str, ledger_ids: Sequence[int], bookie_ids: Sequence[str]
) -> dict[int, int]:
    """Return the total number of replicas of each ledger on these bookies."""
    async with await connect_client(uri) as client:
        found = dict.fromkeys(ledger_ids, 0)
        for bookie_id in bookie_ids:
            channel = client.pool.channel(BookieId(bookie_id))
            for ledger_id in ledger_ids:
                with contextlib.suppress(NoSuchLedgerError):
                    found[ledger_id] += (await channel.list_entries(ledger_id)).entry_count
        return found


def corrupt(bookie: BookieProcess, data: bytes, *, repairs: bool = False) -> None:
    """Stop a bookie, flip a bit in the last byte of `data` in its entry logs, and start it again."""
    assert bookie.stop() == 0
    logs = [path for path in bookie.directory.glob("ledgers/current/*.log") if data in path.read_bytes()]
    assert logs
    for path in logs:
        path.write_bytes(path.read_bytes().replace(data, data[:-1] + bytes([data[-1] ^ 1])))
    if not repairs:
        bookie.arguments += ["--set", "bkctl.scrubEnabled=false"]  # otherwise the first read would repair it
    bookie.start()
