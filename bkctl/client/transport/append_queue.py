"""The queue of a ledger's appends, from the call until the caller's future completes."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from bkctl.errors import BookKeeperError
from bkctl.formats.entry import Digester
from bkctl.native import loop
from bkctl.quorum.fast_path import FastPath
from bkctl.types import EntryId

if TYPE_CHECKING:
    from bkctl.client.statistics import Meter


class WriterCallbacks(NamedTuple):
    """Callbacks through which the fast path hands work back to the writer.

    `flush` sends the queued payloads on the slow path. `send_failed` reports that the adds could not be sent
    to every bookie. `wake_waiters` wakes callers that are blocked by backpressure.
    """

    flush: Callable[[], None]
    send_failed: Callable[[BookKeeperError], None]
    wake_waiters: Callable[[], None]


@loop
class AppendQueue:
    """Queues the appends of one ledger and completes their futures in order.

    The C extension replaces this class, and accesses its attributes by name.

    Attributes:
        payloads: The payloads appended in this event loop iteration. Their total size is `payload_bytes`.
        joined: The batcher's list of all queues that have payloads to send.
        calls: The calls that await acknowledgement, in entry order, as tuples of last entry id, future,
            result, and the arguments of `Meter.record`. The compiled `take` stores a single object instead.
        meter: The client's counters of adds, in which all `calls` are pending.
        routes: The current bookies of each stripe, or None if the writer has to look them up first.
        lagging: Whether a bookie was too far behind at the last check.
        awaited: Whether a caller is blocked by backpressure.
    """

    __slots__ = (
        "awaited", "bytes_max", "calls", "digester", "entries_max", "event_loop", "joined", "lagging",
        "ledger_id", "meter", "path", "payload_bytes", "payload_bytes_max", "payloads", "routes", "steps",
    )  # fmt: skip

    def __init__(
        self,
        event_loop: asyncio.AbstractEventLoop,
        path: FastPath,
        digester: Digester,
        joined: "list[AppendQueue]",
        steps: WriterCallbacks,
        meter: "Meter",
    ) -> None:
        self.event_loop = event_loop
        self.path = path
        self.digester = digester
        self.joined = joined
        self.steps = steps
        self.meter = meter
        self.ledger_id = path.adds.ledger_id
        self.payloads: list[bytes] = []
        self.calls: list[Any] = []
        self.routes: Any = None
        self.payload_bytes = self.payload_bytes_max = self.entries_max = self.bytes_max = 0
        self.lagging = self.awaited = False

    def has_capacity(self) -> bool:
        """Return whether an append is certain to be accepted. If not, the writer makes the full check."""
        pending = self.path.pending
        return (
            self.path.adds.ordinary
            and not self.lagging
            and pending.entries + len(self.payloads) < self.entries_max
            and pending.bytes + self.payload_bytes < self.bytes_max
        )

    def take(self, payload: object) -> Any:
        """Queue an entry and return a future for its id, or None if it needs the writer's slow path."""
        if type(payload) is not bytes or len(payload) > self.payload_bytes_max:
            return None
        if not self.joined or not self.has_capacity():
            return None
        if not self.payloads:
            self.joined.append(self)
        self.payloads.append(payload)
        self.payload_bytes += len(payload)
        entry_id = self.path.pending.last_pushed + len(self.payloads)
        outcome = self.event_loop.create_future()
        self.calls.append((entry_id, outcome, entry_id, self.meter.submitted_ns, 1, len(payload)))
        self.meter.pending += 1
        self.meter.pending_bytes += len(payload)
        return outcome

    def settle(self, last: int) -> bool:
        """Complete the futures of all calls up to entry `last`, and return `awaited`."""
        settled = batch_ns = batch_entries = batch_bytes = 0
        for last_entry_id, outcome, result, began_ns, entries, size in self.calls:
            if last_entry_id > last:
                break
            settled += 1
            if not outcome.done():
                outcome.set_result(result)
            if began_ns != batch_ns:
                self._record(batch_ns, batch_entries, batch_bytes)
                batch_ns, batch_entries, batch_bytes = began_ns, 0, 0
            batch_entries += entries
            batch_bytes += size
        self._record(batch_ns, batch_entries, batch_bytes)
        del self.calls[:settled]
        return self.awaited

    def _record(self, began_ns: int, entries: int, size: int) -> None:
        if entries:
            self.meter.pending -= entries
            self.meter.pending_bytes -= size
            self.meter.record(began_ns, entries, size)

    def drain(self) -> "list[asyncio.Future[Any]]":
        """Remove and return the futures of all pending calls, so that the writer can fail them."""
        futures = []
        for _, outcome, _, _, entries, size in self.calls:
            futures.append(outcome)
            self.meter.pending -= entries
            self.meter.pending_bytes -= size
        self.calls.clear()
        return futures


@loop
def settle_appends(
    appends: Mapping[int, AppendQueue], acked: Iterable[tuple[int, EntryId]]
) -> list[AppendQueue]:
    """Call `settle` on many queues, and return those that have blocked callers.

    `acked` contains pairs of a ledger id and its last acknowledged entry.
    """
    return [appends[ledger_id] for ledger_id, last in acked if appends[ledger_id].settle(last)]
