"""Reads entries of unknown sizes from one bookie, for callers that keep few or none of them."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import BookKeeperError

Part = list[tuple[int, bytes | BookKeeperError]]


async def read_in_parts(
    channel: BookieChannel, ledger_id: int, entry_ids: Sequence[int], on_part: Callable[[Part], None]
) -> None:
    """Request distinct entries at once, and pass the responses to `on_part` as they arrive.

    Raises:
        BookKeeperError: The bookie did not respond.
    """
    done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    channel.request_entries(ledger_id, entry_ids, _Receiver(done, len(entry_ids), on_part).on_response)
    try:
        await done
    finally:
        del done  # its exception refers to this frame


@dataclass(slots=True)
class _Receiver:
    done: asyncio.Future[None]
    missing: int
    on_part: Callable[[Part], None]

    def on_response(self, response: Part | BookKeeperError) -> None:
        if self.done.done():
            return
        if isinstance(response, BookKeeperError):
            self.done.set_exception(response)
            return
        try:
            self.on_part(response)
        except Exception as error:  # it belongs to the caller, not to the connection
            self.done.set_exception(error)
            return
        self.missing -= len(response)
        if not self.missing:
            self.done.set_result(None)
