"""Reads consecutive entries from one bookie with batch reads, if it supports them."""

from collections.abc import Sequence

from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import BookKeeperError, RequestTimeoutError


def is_run(entry_ids: Sequence[int]) -> bool:
    """Return whether ascending ids are several consecutive ones."""
    return len(entry_ids) > 1 and entry_ids[-1] - entry_ids[0] == len(entry_ids) - 1


async def read_in_batches(
    channel: BookieChannel, ledger_id: int, entry_ids: Sequence[int], bytes_max: int
) -> Sequence[bytes]:
    """Return as many of the first entries as batch reads of at most `bytes_max` provide, possibly none.

    They end at an entry that the bookie cannot return, and only a single read tells why.

    Raises:
        RequestTimeoutError: The bookie did not respond, so single reads would only wait again.
    """
    found: Sequence[bytes] = ()
    if not is_run(entry_ids) or not channel.supports_batch_reads:
        return found
    try:
        while (left := len(entry_ids) - len(found)) > 0:
            batch = await channel.batch_read(ledger_id, entry_ids[-left], left, bytes_max)
            found = [*found, *batch] if found else batch
    except RequestTimeoutError:
        raise
    except BookKeeperError:  # the bookie is too old, or the next entry has failed
        pass
    return found if len(found) <= len(entry_ids) else found[: len(entry_ids)]
