"""Validates a benchmark result: every acknowledged entry is in the ledgers and can be read back."""

from collections.abc import Sequence

from bkctl.bench.scratch import AT_ONCE
from bkctl.client.bookkeeper import BookKeeper
from bkctl.runtime.tasks import for_each
from bkctl.types import EntryId, LedgerId

_READ_BACK_ENTRIES = 50_000  # larger ledgers are sampled in evenly spread ranges
_READ_BACK_BYTES = 64 << 20
_PIECE = 100


async def checked(uri: str, ledger_ids: Sequence[int], entries: int, size: int) -> int:
    """Assert that the ledgers are closed and hold `entries` entries of `size` bytes in total.

    Returns the number of entries that were read back. Read errors propagate.
    """
    async with await BookKeeper.connect(uri) as client:
        limit = max(_PIECE, min(_READ_BACK_ENTRIES, _READ_BACK_BYTES // max(1, size))) // len(ledger_ids)
        counts: list[int] = []
        found = 0

        async def check(each: int) -> None:
            nonlocal found
            metadata = (await client.metadata.ledgers.read(LedgerId(each))).value
            assert metadata.closed, f"ledger {each} is not closed"
            count = metadata.last_entry_id + 1
            assert metadata.length == count * size, (
                f"ledger {each}: {metadata.length} bytes in {count} entries"
            )
            counts.append(count)
            reader = await client.open_ledger(LedgerId(each))
            for first, last in pieces(count, limit):
                for entry in await reader.read(EntryId(first), EntryId(last)):
                    assert len(entry.payload) == size, f"ledger {each}, entry {entry.entry_id}: {entry}"
                    found += 1
            await reader.close()

        await for_each(check, ledger_ids, AT_ONCE)
        stored = sum(counts)
        assert stored == entries, f"{entries} entries were acknowledged, the ledgers hold {stored}"
        return found


def pieces(count: int, limit: int) -> list[tuple[int, int]]:
    """Return evenly spread ranges with about `limit` of `count` entries, including the first and the last."""
    if count <= max(limit, 2 * _PIECE):
        return [(first, min(first + _PIECE, count) - 1) for first in range(0, count, _PIECE)]
    number = max(2, limit // _PIECE)
    starts = [(count - _PIECE) * i // (number - 1) for i in range(number)]
    return [(first, first + _PIECE - 1) for first in starts]


async def delete(uri: str, ledger_ids: Sequence[int]) -> None:
    async with await BookKeeper.connect(uri) as client:
        await for_each(client.delete_ledger, map(LedgerId, ledger_ids), AT_ONCE, finish_started=True)
