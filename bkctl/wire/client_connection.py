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
from dataclasses import dataclass, field
from functools import partial
from struct import Struct

from bkctl.errors import BookKeeperError, ReadError, WriteError
from bkctl.formats.entry_batch import CONSECUTIVE, EntryBatch, IdPattern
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
    STRIPED,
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
_IDS = Struct(">qq")
# The constructor of a named tuple is a Python function, which takes twice as long.
_adds_stored: Callable[[tuple[int, int, int]], AddsStored] = partial(tuple.__new__, AddsStored)

_Waiting = dict[bytes, tuple[int, ...]]
"""The requests that wait for each entry, oldest first. The key is the packed ledger id and entry id."""
_Arrived = dict[int, tuple[list[int], list[bytes | BookKeeperError]]]
"""The entry ids and the responses that have arrived for each request."""


@dataclass(slots=True)
class _PendingRead:
    """Reads that were sent together. With `in_parts`, their responses are delivered instead of kept."""

    ledger_id: int
    entry_ids: list[int]
    in_parts: bool
    arrived_ids: list[int] = field(default_factory=list)
    responses: list[bytes | BookKeeperError] = field(default_factory=list)

    def ordered_responses(self) -> list[bytes | BookKeeperError]:
        """Return all responses in the order of `entry_ids`, because cached entries overtake the others."""
        if self.arrived_ids == self.entry_ids:
            return self.responses
        by_id = dict(zip(self.arrived_ids, self.responses, strict=True))
        return [*map(by_id.__getitem__, self.entry_ids)]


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
        self._waiting: _Waiting = {}
        self._arrived: _Arrived = {}  # during `receive`
        self._pending: dict[int, _PendingRead | IdPattern] = {}  # by request id; a batch read has a pattern
        # The request id, ledger id and entry id of the only read in flight. It is not in the tables above.
        self.sole_read: tuple[int, int, int] | None = None
        self.ignored_count = 0
        self.ignores_patterns = False  # whether the bookie has shown that it lacks striped batch reads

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
        self._track_sole_read()
        request_id = self._next_id()
        header = READ_HEADER | HIGH_PRIORITY if high_priority else READ_HEADER
        return request_id, self._expect(request_id, header, _PendingRead(ledger_id, [*entry_ids], in_parts))

    def read_entry(self, ledger_id: int, entry_id: int) -> tuple[int, bytes]:
        """Request one entry, and set `sole_read` if no other response is expected; see `read_entries`."""
        if self.sole_read is not None or self._pending or self._cutter.unfinished:
            return self.read_entries(ledger_id, (entry_id,))
        self._request_count = request_id = self._request_count + 1
        self.sole_read = request_id, ledger_id, entry_id
        return request_id, READ_REQUEST.pack(_READ_REQUEST_LENGTH, READ_HEADER, ledger_id, entry_id)

    def _expect(self, request_id: int, header: int, pending: _PendingRead) -> bytes:
        """Register reads behind the earlier reads of the same entries, and return their frames."""
        frames = request_reads(self._waiting, request_id, header, pending.ledger_id, pending.entry_ids)
        self._pending[request_id] = pending
        return frames

    def _track_sole_read(self) -> None:
        """Track `sole_read` normally, because another request follows or its caller left the response."""
        if self.sole_read is not None:
            (request_id, ledger_id, entry_id), self.sole_read = self.sole_read, None
            self._expect(request_id, READ_HEADER, _PendingRead(ledger_id, [entry_id], in_parts=False))

    def batch_read(
        self,
        ledger_id: int,
        first_entry_id: int,
        count_max: int,
        bytes_max: int,
        pattern: IdPattern = CONSECUTIVE,
    ) -> tuple[int, bytes]:
        """Return a request id and the frame of a batch read.

        The response is a non-empty `EntryBatch` starting at `first_entry_id`. `bytes_max` limits the whole
        response, including its header and a four-byte size per entry. If the bookie ignores `pattern`, the
        response is a ReadError.
        """
        self._track_sole_read()
        request_id = self._next_id()
        self._pending[request_id] = pattern
        fields = ledger_id, first_entry_id, request_id, count_max, bytes_max
        if pattern == CONSECUTIVE:
            return request_id, BatchReadRequest(0, *fields).encode()
        return request_id, BatchReadRequest(STRIPED, *fields, pattern=pattern).encode()

    def forget(self, request_id: int) -> None:
        """Stop expecting the response to a request."""
        self._track_sole_read()
        pending = self._pending.pop(request_id, None)
        if not isinstance(pending, _PendingRead):
            return
        for entry_id in pending.entry_ids:
            key = _IDS.pack(pending.ledger_id, entry_id)
            if kept := tuple(other for other in self._waiting.pop(key, ()) if other != request_id):
                self._waiting[key] = kept

    def receive(self, chunk: bytes) -> list[Event]:
        """Decode received bytes, and return the resulting events in order, with single reads last.

        Raises:
            CorruptDataError: The bytes are not v2 responses. The connection must be closed.
        """
        if self.sole_read is not None:
            self._track_sole_read()
        events: list[Event] = []
        buffer = self._cutter.gather(chunk)
        start = 0
        while start < len(buffer):
            if buffer.startswith(_GOOD_ADD, start):
                runs, start = stored_runs(buffer, start)
                if runs:
                    events.append(_adds_stored(runs[0]) if len(runs) == 1 else AddRunsStored(runs))
            elif buffer.startswith(_GOOD_READ, start + LENGTH_BYTES):
                limit = self._cutter.body_bytes_max
                start = read_responses(self._waiting, self._arrived, buffer, start, limit)
            if start == len(buffer):
                break
            end = self._cutter.frame_end(buffer, start)
            if not end:
                self._cutter.keep(buffer, start)
                break
            self._take_frame(events, buffer, start, end)
            start = end
        if self._arrived:
            self._deliver_reads(events)
        return events

    def _deliver_reads(self, events: list[Event]) -> None:
        for request_id, (entry_ids, responses) in self._arrived.items():
            pending = self._pending[request_id]
            assert isinstance(pending, _PendingRead)
            pending.arrived_ids += entry_ids
            if is_complete := len(pending.arrived_ids) == len(pending.entry_ids):
                del self._pending[request_id]
            if pending.in_parts:
                part = [*zip(entry_ids, responses, strict=True)]
                events.append(
                    Response(request_id, part) if is_complete else PartialResponse(request_id, part)
                )
                continue
            pending.responses += responses
            if is_complete:
                events.append(Response(request_id, pending.ordered_responses()))
        self._arrived.clear()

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
            if not _match_response(self._waiting, self._arrived, ledger_id, entry_id, value):
                self.ignored_count += 1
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

    def _take_batch(self, events: list[Event], frame: memoryview) -> None:
        _, header, rc, ledger_id, entry_id, request_id = BATCH_READ_RESPONSE.unpack_from(frame)
        pattern = self._pending.get(request_id)
        if not isinstance(pattern, IdPattern):
            self.ignored_count += 1
            return
        del self._pending[request_id]
        value: EntryBatch | BookKeeperError = EntryBatch(frame[BATCH_READ_RESPONSE.size :])
        if rc:
            value = self._error(rc, ReadError, "read", ledger_id, entry_id)
        elif pattern != CONSECUTIVE and not header & STRIPED:
            self.ignores_patterns = True
            value = ReadError(f"bookie {self._peer} does not support striped batch reads")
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
def request_reads(
    waiting: _Waiting, request_id: int, header: int, ledger_id: int, entry_ids: Sequence[int]
) -> bytes:
    """Add a request to `waiting` for each of its entries, and return the frames that read them."""
    frames = [READ_REQUEST.pack(_READ_REQUEST_LENGTH, header, ledger_id, entry_id) for entry_id in entry_ids]
    for entry_id in entry_ids:
        key = _IDS.pack(ledger_id, entry_id)
        waiting[key] = *waiting.get(key, ()), request_id
    return b"".join(frames)


@loop
def read_responses(
    waiting: _Waiting, arrived: _Arrived, buffer: bytes, start: int, body_bytes_max: int
) -> int:
    """Match the read responses at `start` to their requests, and return the offset after them.

    It stops at a frame that is incomplete, too large, unexpected, or not a successful read response.
    """
    while len(buffer) - start >= RESPONSE.size:
        length, header, rc, ledger_id, entry_id = RESPONSE.unpack_from(buffer, start)
        end = start + LENGTH_BYTES + length
        good = header == READ_HEADER and not rc and length <= body_bytes_max
        if not good or not start + RESPONSE.size <= end <= len(buffer):
            break
        if not _match_response(waiting, arrived, ledger_id, entry_id, buffer[start + RESPONSE.size : end]):
            break
        start = end
    return start


def _match_response(
    waiting: _Waiting, arrived: _Arrived, ledger_id: int, entry_id: int, response: bytes | BookKeeperError
) -> bool:
    """Give a response to the oldest request that waits for its entry, and return whether there is one."""
    key = _IDS.pack(ledger_id, entry_id)
    if key not in waiting:
        return False
    request_id, *later = waiting.pop(key)
    if later:
        waiting[key] = tuple(later)
    entry_ids, responses = arrived.setdefault(request_id, ([], []))
    entry_ids.append(entry_id)
    responses.append(response)
    return True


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
