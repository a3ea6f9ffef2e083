"""The client side of the v2 protocol: encodes requests and decodes bytes into events, without I/O.

Invariants:

- Adds keep no state here. Writers pack their own frames, and each response identifies its ledger and entry.
  If the connection is lost, the writers decide what that means for their adds.
- Read responses are matched by ledger id and entry id, because v2 has no request id. Two reads of one entry
  receive the responses in request order. Fencing reads therefore use v3, since the response to a plain read
  could be mistaken for the response to a fencing read.
- An unexpected response is counted and dropped.
- While a single read is the only request in flight, its caller may consume the raw response and reset
  `sole_read`.

Source: upstream PerChannelBookieClient.
"""

from collections.abc import Callable, Sequence
from itertools import repeat

from bkctl.errors import BookKeeperError, ReadError, WriteError
from bkctl.formats.entry_batch import EntryBatch
from bkctl.formats.frame import FRAME_BYTES_MAX, LENGTH_BYTES, V3_FIRST_BYTE, FrameDecoder
from bkctl.formats.request_v2 import (
    ADD_ENTRY,
    BATCH_READ_ENTRY,
    BATCH_READ_RESPONSE,
    HIGH_PRIORITY,
    READ_ENTRY,
    READ_HEADER,
    READ_REQUEST,
    RESPONSE,
    BatchReadRequest,
    decode_response,
    unpack_header,
)
from bkctl.formats.result_code import error_from_rc, explain_unauthenticated
from bkctl.native import loop
from bkctl.wire.events import AddRejected, AddRunsStored, AddsStored, Event, PartialResponse, Response

_GOOD_ADD = b"\x00\x00\x00\x18\x02\x01\x00\x00\x00\x00\x00\x00"  # prefix of a successful add response
_GOOD_READ = RESPONSE.pack(0, READ_HEADER, 0, 0, 0)[LENGTH_BYTES:12]  # the same for a read, after the length
_V3 = bytes([V3_FIRST_BYTE])
_READ_REQUEST_LENGTH = READ_REQUEST.size - LENGTH_BYTES


class _PendingRead:
    """Reads that were sent together.

    `part` holds the responses since the last event, or is None if all are delivered at once.
    """

    __slots__ = ("entry_ids", "ledger_id", "missing_count", "part", "request_id", "results")

    def __init__(self, request_id: int, ledger_id: int, entry_ids: Sequence[int], in_parts: bool) -> None:
        self.request_id = request_id
        self.ledger_id = ledger_id
        self.entry_ids = entry_ids
        self.results: list[bytes | BookKeeperError | None] = [None] * len(entry_ids)
        self.missing_count = len(entry_ids)
        self.part: list[tuple[int, bytes | BookKeeperError]] | None = [] if in_parts else None


class ClientConnectionV2:
    """Encodes v2 reads and batch reads, and decodes their responses and those to adds.

    `peer` names the bookie in error messages. For `explain_rejection`, see `error_from_rc`.
    """

    def __init__(
        self,
        peer: str,
        frame_bytes_max: int = FRAME_BYTES_MAX,
        explain_rejection: Callable[[str], str] = explain_unauthenticated,
    ) -> None:
        self._peer = peer
        self._explain_rejection = explain_rejection
        self._cutter = FrameDecoder(frame_bytes_max)
        self._request_count = 0
        self._reads: dict[tuple[int, int], list[tuple[_PendingRead, int]]] = {}
        self._pending: dict[int, _PendingRead | None] = {}  # by request id; None for a batch read
        self._begun: list[_PendingRead] = []  # those with an undelivered `part`
        # The request id, ledger id and entry id of the only read in flight. It is not in the tables above.
        self.sole_read: tuple[int, int, int] | None = None
        self.ignored_count = 0

    def read_entries(
        self,
        ledger_id: int,
        entry_ids: Sequence[int],
        *,
        high_priority: bool = False,
        in_parts: bool = False,
    ) -> tuple[int, bytes]:
        """Return a request id and the frames that read `entry_ids`, which must not be empty.

        Entry id -1 reads the bookie's last entry. The response is a list of entries and errors in the order
        of `entry_ids`. With `in_parts`, it is instead delivered as it arrives, in lists of (entry id, entry
        or error).
        """
        assert entry_ids, ledger_id
        pending = self._expect(self._next_id(), ledger_id, entry_ids, in_parts)
        header = READ_HEADER | HIGH_PRIORITY if high_priority else READ_HEADER
        columns = repeat(_READ_REQUEST_LENGTH), repeat(header), repeat(ledger_id), entry_ids
        return pending.request_id, b"".join(map(READ_REQUEST.pack, *columns))

    def read_entry(self, ledger_id: int, entry_id: int) -> tuple[int, bytes]:
        """Request one entry, and set `sole_read` if no other response is expected; see `read_entries`."""
        if self.sole_read is not None or self._pending or self._cutter.unfinished:
            return self.read_entries(ledger_id, (entry_id,))
        self._request_count = request_id = self._request_count + 1
        self.sole_read = request_id, ledger_id, entry_id
        return request_id, READ_REQUEST.pack(_READ_REQUEST_LENGTH, READ_HEADER, ledger_id, entry_id)

    def _expect(
        self, request_id: int, ledger_id: int, entry_ids: Sequence[int], in_parts: bool = False
    ) -> _PendingRead:
        """Register reads so that they receive their responses after earlier reads of the same entries."""
        self._track_sole_read()
        pending = self._pending[request_id] = _PendingRead(request_id, ledger_id, entry_ids, in_parts)
        reads = self._reads
        for index, key in enumerate(zip(repeat(ledger_id), entry_ids)):
            if key in reads:
                reads[key].append((pending, index))
            else:
                reads[key] = [(pending, index)]
        return pending

    def _track_sole_read(self) -> None:
        """Track `sole_read` normally, because another request follows or its caller left the response."""
        if self.sole_read is not None:
            (request_id, ledger_id, entry_id), self.sole_read = self.sole_read, None
            self._expect(request_id, ledger_id, (entry_id,))

    def batch_read(
        self, ledger_id: int, first_entry_id: int, count_max: int, bytes_max: int
    ) -> tuple[int, bytes]:
        """Return a request id and the frame of a batch read.

        The response is a non-empty `EntryBatch` starting at `first_entry_id`. `bytes_max` limits the whole
        response, including its header and a four-byte size per entry.
        """
        self._track_sole_read()
        request_id = self._next_id()
        self._pending[request_id] = None
        request = BatchReadRequest(0, ledger_id, first_entry_id, request_id, count_max, bytes_max)
        return request_id, request.encode()

    def forget(self, request_id: int) -> None:
        """Stop expecting the response to a request."""
        self._track_sole_read()
        pending = self._pending.pop(request_id, None)
        if pending is None:
            return
        for entry_id in set(pending.entry_ids):
            key = (pending.ledger_id, entry_id)
            kept = [waiter for waiter in self._reads.get(key, ()) if waiter[0] is not pending]
            if kept:
                self._reads[key] = kept
            else:
                self._reads.pop(key, None)

    def receive(self, chunk: bytes) -> list[Event]:
        """Decode received bytes, and return the resulting events in order.

        Raises:
            CorruptDataError: The bytes are not v2 responses. The connection must be closed.
        """
        self._track_sole_read()
        events: list[Event] = []
        buffer = self._cutter.gather(chunk)
        start = 0
        while start < len(buffer):
            if buffer.startswith(_GOOD_ADD, start):
                runs, start = stored_runs(buffer, start)
                if runs:
                    events.append(AddsStored(*runs[0]) if len(runs) == 1 else AddRunsStored(runs))
            elif buffer.startswith(_GOOD_READ, start + LENGTH_BYTES):
                found, start = read_responses(buffer, start, self._cutter.body_bytes_max)
                for ids, entry in found:
                    self._take_read(events, ids, entry)
            end = self._cutter.frame_end(buffer, start)
            if not end:
                break
            self._take_frame(events, buffer, start, end)
            start = end
        self._cutter.keep(buffer, start)
        if self._begun:
            events += self._parts()
        return events

    def _parts(self) -> list[Event]:
        begun, self._begun = self._begun, []
        events: list[Event] = []
        for pending in begun:
            part, pending.part = pending.part, []
            if pending.missing_count:
                events.append(PartialResponse(pending.request_id, part))
            else:
                del self._pending[pending.request_id]
                events.append(Response(pending.request_id, part))
        return events

    def _next_id(self) -> int:
        self._request_count += 1
        return self._request_count

    def _take_frame(self, events: list[Event], buffer: bytes, start: int, end: int) -> None:
        """Handle one frame that the fast paths did not consume."""
        if buffer.startswith(_V3, start + LENGTH_BYTES):  # Java bookies repeat the START_TLS response
            self.ignored_count += 1
            return
        if end - start < RESPONSE.size:
            decode_response(buffer[start + LENGTH_BYTES : end])  # raises, unless it is AUTH
            self.ignored_count += 1
            return
        _, header, rc, ledger_id, entry_id = RESPONSE.unpack_from(buffer, start)
        opcode = unpack_header(header)[1]
        if opcode == READ_ENTRY:
            value: bytes | BookKeeperError = buffer[start + RESPONSE.size : end]
            if rc:
                value = self._error(rc, ReadError, "read", ledger_id, entry_id)
            self._take_read(events, (ledger_id, entry_id), value)
        elif opcode == ADD_ENTRY and rc:
            error = self._error(rc, WriteError, "write", ledger_id, entry_id)
            events.append(AddRejected(ledger_id, entry_id, error))
        elif opcode == ADD_ENTRY:
            events.append(AddsStored(ledger_id, entry_id, entry_id))
        elif opcode == BATCH_READ_ENTRY and end - start >= BATCH_READ_RESPONSE.size:
            self._take_batch(events, memoryview(buffer)[start:end])  # avoids copying megabytes
        else:
            decode_response(buffer[start + LENGTH_BYTES : end])  # raises, unless it is AUTH
            self.ignored_count += 1

    def _take_read(self, events: list[Event], ids: tuple[int, int], value: bytes | BookKeeperError) -> None:
        waiters = self._reads.get(ids)
        if waiters is None:
            self.ignored_count += 1
            return
        pending, index = waiters.pop(0)
        if not waiters:
            del self._reads[ids]
        pending.missing_count -= 1
        if pending.part is not None:
            if not pending.part:
                self._begun.append(pending)
            pending.part.append((ids[1], value))
            return
        pending.results[index] = value
        if not pending.missing_count:
            del self._pending[pending.request_id]
            events.append(Response(pending.request_id, pending.results))

    def _take_batch(self, events: list[Event], frame: memoryview) -> None:
        _, _, rc, ledger_id, entry_id, request_id = BATCH_READ_RESPONSE.unpack_from(frame)
        if request_id not in self._pending:
            self.ignored_count += 1
            return
        del self._pending[request_id]
        value: EntryBatch | BookKeeperError = EntryBatch(frame[BATCH_READ_RESPONSE.size :])
        if rc:
            value = self._error(rc, ReadError, "read", ledger_id, entry_id)
        elif not value:
            value = ReadError(f"{self._where(ledger_id, entry_id)}: batch read without an entry")
        events.append(Response(request_id, value))

    def _error(
        self, rc: int, default: type[BookKeeperError], permission: str, ledger_id: int, entry_id: int
    ) -> BookKeeperError:
        return error_from_rc(
            rc, default, self._where(ledger_id, entry_id), permission, self._explain_rejection
        )

    def _where(self, ledger_id: int, entry_id: int) -> str:
        return f"bookie {self._peer}, ledger {ledger_id} entry {entry_id}"


@loop
def read_responses(
    buffer: bytes, start: int, body_bytes_max: int
) -> tuple[list[tuple[tuple[int, int], bytes]], int]:
    """Decode the complete, successful read responses at `start` that are within the size limit.

    Returns a list of ((ledger id, entry id), entry), and the offset after them.
    """
    found = []
    while len(buffer) - start >= RESPONSE.size:
        length, header, rc, ledger_id, entry_id = RESPONSE.unpack_from(buffer, start)
        end = start + LENGTH_BYTES + length
        good = header == READ_HEADER and not rc and length <= body_bytes_max
        if not good or not start + RESPONSE.size <= end <= len(buffer):
            break
        found.append(((ledger_id, entry_id), buffer[start + RESPONSE.size : end]))
        start = end
    return found, start


@loop
def stored_runs(buffer: bytes, start: int) -> tuple[list[tuple[int, int, int]], int]:
    """Decode the successful add responses at `start`.

    Returns runs of consecutive entries as (ledger id, first entry, last entry), and the offset after them.
    """
    runs: list[tuple[int, int, int]] = []
    while len(buffer) - start >= RESPONSE.size and buffer.startswith(_GOOD_ADD, start):
        _, _, _, ledger_id, entry_id = RESPONSE.unpack_from(buffer, start)
        if runs and runs[-1][0] == ledger_id and runs[-1][2] == entry_id - 1:
            runs[-1] = ledger_id, runs[-1][1], entry_id
        else:
            runs.append((ledger_id, entry_id, entry_id))
        start += RESPONSE.size
    return runs, start
