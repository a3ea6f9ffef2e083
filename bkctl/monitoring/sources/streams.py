"""Reads the DistributedLog streams of a cluster for the live view: writers, rates and subscriber lag."""

import os
import time

from bkctl.client.bookkeeper import client_over
from bkctl.client.factory import client_settings
from bkctl.errors import BkctlError, NoNodeError, NotFoundError
from bkctl.formats.log_record import TXID_MAX
from bkctl.formats.log_segment import Truncation
from bkctl.metadata.store import MetadataStore
from bkctl.monitoring.snapshot import StreamRow
from bkctl.runtime.tasks import map_concurrently, together
from bkctl.streams.lock import owner_of
from bkctl.streams.owners import StreamOwner
from bkctl.streams.positions import Positions
from bkctl.streams.retention import Upkeep
from bkctl.streams.store import StreamStore
from bkctl.types import LedgerId

STREAMS_MAX = 100
_AT_ONCE = 50


def namespace_path() -> str:
    """Return the namespace whose streams are shown: BKCTL_LOG_NAMESPACE, or else /logs."""
    path = os.environ.get("BKCTL_LOG_NAMESPACE", "/logs").rstrip("/")
    return path if path.startswith("/") else "/logs"


class StreamRows:
    """Builds a row for each stream in the namespace."""

    def __init__(self, store: MetadataStore, timeout_ms: int) -> None:
        settings = client_settings(open_timeout_ms=timeout_ms, read_timeout_ms=timeout_ms)
        self._client = client_over(store, settings)
        self._path = namespace_path()
        self._store = StreamStore(store.tree, self._path, timeout_ms)
        self._before: dict[str, tuple[int, float]] = {}  # the previous record count and its time

    async def read(self) -> tuple[StreamRow, ...]:
        """Return the rows of the first `STREAMS_MAX` streams, or none if there is no namespace."""
        try:
            await self._store.tree.get(self._path)
        except NoNodeError:
            return ()
        names: list[str] = []
        async for batch in self._store.streams():
            names += batch
            if len(names) >= STREAMS_MAX:
                del names[STREAMS_MAX:]
                break
        return tuple(await map_concurrently(self._row, names, _AT_ONCE))

    async def _row(self, name: str) -> StreamRow:
        try:
            return await self._read(name)
        except BkctlError as error:
            return StreamRow(name, "error", error=str(error))

    async def _read(self, name: str) -> StreamRow:
        (max_txid, segments), writer, subscribers = await together(
            together(self._store.max_txid(name), self._store.segments(name)),
            owner_of(self._store, name),
            Upkeep(self._store, self._client, name).subscribers(),
        )
        positions = Positions(self._store, self._client, name, b"")
        last = await positions.last(visible=True) if segments else None
        slowest, lag = None, None
        if subscribers:
            position = min(each.position for each in subscribers)
            slowest = max(each.subscriber_id for each in subscribers if each.position == position)
            lag = 0 if last is None or position >= last.dlsn else await positions.count_after(position, last)
        state = "idle" if segments else "empty"
        if max_txid == TXID_MAX:
            state = "ended"
        elif writer is not None:
            state = "written"
        if last is not None:
            records = None if last.sequence_id is None else last.sequence_id + 1
        else:  # an open segment may have records that are not confirmed
            records = 0 if all(segment.completed for segment in segments) else None
        rate = self._rate(name, records)
        return StreamRow(name, state, writer, len(segments), records, rate, lag, slowest)

    def _rate(self, name: str, records: int | None) -> float | None:
        """Return the records per second since the previous read, or None if that is unknown."""
        if records is None:
            return None
        now_s = time.monotonic()
        before = self._before.get(name)
        self._before[name] = records, now_s
        if before is None or now_s <= before[1]:
            return None
        return max(0, records - before[0]) / (now_s - before[1])

    async def close(self) -> None:
        await self._client.close()


async def needs_ledger(store: MetadataStore, owner: StreamOwner, ledger_id: LedgerId) -> bool:
    """Return whether the stream has a segment in this ledger that is not completely truncated."""
    try:
        segments = await StreamStore(store.tree, owner.namespace, 0).segments(owner.stream)
    except NotFoundError:
        return False
    return any(s.ledger_id == ledger_id and s.truncation is not Truncation.TRUNCATED for s in segments)
