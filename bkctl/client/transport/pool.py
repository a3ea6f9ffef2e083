"""The client's pool of bookie channels."""

import operator
from collections.abc import Awaitable, Callable
from dataclasses import replace
from math import inf

from bkctl.client.transport.append_queue import AppendQueue
from bkctl.client.transport.channel import AddSink, BookieChannel
from bkctl.client.transport.handshake import NO_CREDENTIALS, Credentials
from bkctl.client.transport.progress import SharedLink
from bkctl.client.transport.silence import silence_limit_ms
from bkctl.errors import ClientClosedError
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.formats.frame import RESPONSE_BYTES_MAX
from bkctl.runtime.deadlines import Deadlines
from bkctl.types import BookieId, LedgerId


class BookiePool:
    """Creates and caches the channels to all bookies that a client uses.

    `locate` returns the address and the identity of a bookie, and is called for every connection attempt.
    Without `credentials`, the pool uses the defaults of the process; see `handshake`. Callers time out their
    adds themselves, and pass `add_timeout_ms` so that no connection is closed as silent before that.
    """

    def __init__(
        self,
        locate: Callable[[BookieId], Awaitable[BookieTarget]],
        *,
        response_bytes_max: int = RESPONSE_BYTES_MAX,
        connect_timeout_ms: int = 10_000,
        read_timeout_ms: int = 5_000,
        add_timeout_ms: int = 0,
        credentials: Credentials = NO_CREDENTIALS,
    ) -> None:
        self._locate = locate
        self._link = SharedLink()
        self._silence_ms = silence_limit_ms(read_timeout_ms, add_timeout_ms)
        self._response_bytes_max = response_bytes_max
        self._connect_timeout_ms = connect_timeout_ms
        self._read_timeout_ms = read_timeout_ms
        self.credentials = credentials.with_defaults()
        self._channels: dict[tuple[BookieId, bool, bool], BookieChannel] = {}
        self._closed = False
        self.deadlines = Deadlines[Callable[[], None]](operator.call)  # of speculative reads

    @property
    def moved_s(self) -> float:
        """The event loop's time at which a transfer last made progress on any connection."""
        return max((each.moved_s for each in self._link.connections), default=-inf)

    def channel(
        self, bookie_id: BookieId, *, recovery: bool = False, replication: bool = False
    ) -> BookieChannel:
        """Return the channel to a bookie. This never blocks, because connections open on first use.

        Recovery and replication use separate channels. An add response identifies only the ledger and the
        entry, so on a shared channel it could be mistaken for a response to a writer of the same ledger.
        A bookie's disk serves the reads of a `replication` channel after those of other channels.

        Raises:
            ClientClosedError: The pool is closed.
        """
        if self._closed:
            raise ClientClosedError(f"bookie {bookie_id}: the client is closed")
        key = bookie_id, recovery, replication
        if key not in self._channels:
            locate = self._locate_for_repairs if replication else self._locate
            self._channels[key] = BookieChannel(
                bookie_id,
                self._locate_for_recovery if recovery else locate,
                response_bytes_max=self._response_bytes_max,
                connect_timeout_ms=self._connect_timeout_ms,
                read_timeout_ms=self._read_timeout_ms,
                credentials=self.credentials,
                replication=recovery or replication,
                silence_ms=self._silence_ms,
                link=self._link,
            )
        return self._channels[key]

    async def _locate_for_repairs(self, bookie_id: BookieId) -> BookieTarget:
        return replace(await self._locate(bookie_id), repairs=True)

    async def _locate_for_recovery(self, bookie_id: BookieId) -> BookieTarget:
        """Locate a bookie, and require the proof of its identity if it is not registered.

        Such a bookie is probably down, so its address may have been reused, and another bookie's denial would
        truncate the ledger. The Java client does not connect to an unregistered bookie at all.
        """
        target = await self._locate(bookie_id)
        return target if target.registered else replace(target, proof_required=True)

    async def close(self) -> None:
        """Close all channels. Requests in flight fail with ClientClosedError."""
        self._closed = True
        for channel in self._channels.values():
            await channel.close()
        self.deadlines.clear()


class LedgerChannels(dict[BookieId, BookieChannel]):
    """The channels of one writer. Looking up a new bookie attaches the ledger to its channel.

    Such a lookup raises ClientClosedError if the pool is closed, and IllegalOperationError if the client
    already has another writer for the ledger.
    """

    def __init__(self, pool: BookiePool, ledger_id: LedgerId, sink: AddSink, appends: AppendQueue) -> None:
        """Create an empty mapping. `sink` and `appends` are passed to `BookieChannel.attach_writer`."""
        super().__init__()
        self._pool = pool
        self._ledger_id = ledger_id
        self._writer = sink, appends

    def __missing__(self, bookie_id: BookieId) -> BookieChannel:
        channel = self._pool.channel(bookie_id)
        channel.attach_writer(self._ledger_id, *self._writer)
        self[bookie_id] = channel
        return channel

    def detach(self) -> None:
        """Detach the ledger from all channels, so that it receives no more responses."""
        for channel in self.values():
            channel.detach(self._ledger_id)
        self.clear()
