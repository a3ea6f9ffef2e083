"""The client side of the v3 protocol: encodes requests and decodes bytes into events, without I/O.

It handles what v2 cannot express: fencing, explicit LACs, long polls, deferred sync and force, entry lists,
and disk space. Responses are matched by transaction id and operation, so they cannot be confused. An
unexpected response is counted and dropped.

Source: upstream PerChannelBookieClient.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from bkctl.errors import BookKeeperError, CorruptDataError, ReadError, WriteError
from bkctl.formats.availability import Availability
from bkctl.formats.frame import FRAME_BYTES_MAX, FrameDecoder
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.request_v3 import (
    FREE_DISK_SPACE,
    HIGH_PRIORITY,
    TOTAL_DISK_CAPACITY,
    decode_response,
    encode,
    encode_deferred_add,
    new_request,
    read_capacity,
    status_of,
)
from bkctl.formats.result_code import ResultCode, error_from_status, explain_unauthenticated
from bkctl.wire.events import AddRejected, AddsStored, Contents, Event, IdState, LongPollResponse, Response


class _Pending(NamedTuple):
    operation: int
    ledger_id: int
    entry_id: int
    read: Callable[[pb.Response], Any]  # extracts the value of a successful response
    permission: str  # the permission that the request needs


class ClientConnectionV3:
    """Encodes v3 requests and matches responses to them.

    Each request method returns the request id and the frame to send. `peer` names the bookie in error
    messages. For `explain_rejection`, see `error_from_status`.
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
        self._txn_count = 0
        self._pending: dict[int, _Pending] = {}
        self.sole_read = None  # see ClientConnectionV2
        self.ignored_count = 0

    def deferred_adds(
        self, ledger_id: int, first_entry_id: int, bodies: Sequence[bytes], master_key: bytes
    ) -> bytes:
        """Return the frames of consecutive deferred-sync adds, which yield AddsStored or AddRejected."""
        frames = []
        for entry_id, body in enumerate(bodies, first_entry_id):
            txn_id = self._expect(pb.ADD_ENTRY, ledger_id, entry_id, _nothing)
            frames.append(encode_deferred_add(txn_id, ledger_id, entry_id, master_key, body))
        return b"".join(frames)

    def fencing_read(
        self,
        ledger_id: int,
        entry_id: int,
        master_key: bytes,
        *,
        high_priority: bool = False,
        identity: bytes | None = None,
    ) -> tuple[int, bytes]:
        """Fence the ledger and read an entry, or the last one for -1. The response is the entry."""
        txn_id = self._expect(pb.READ_ENTRY, ledger_id, entry_id, _read_body, "recover")
        request = new_request(pb.READ_ENTRY, txn_id, priority=HIGH_PRIORITY if high_priority else 0)
        read = request.readRequest
        read.ledgerId = ledger_id
        read.entryId = entry_id
        read.masterKey = master_key
        read.flag = pb.ReadRequest.FENCE_LEDGER
        if identity is not None:
            read.ledgerIdentity = identity
        return txn_id, encode(request)

    def read_entry(self, ledger_id: int, entry_id: int) -> tuple[int, bytes]:
        """Read an entry without fencing. The response is the entry."""
        txn_id = self._expect(pb.READ_ENTRY, ledger_id, entry_id, _read_body)
        request = new_request(pb.READ_ENTRY, txn_id)
        request.readRequest.ledgerId = ledger_id
        request.readRequest.entryId = entry_id
        return txn_id, encode(request)

    def long_poll(self, ledger_id: int, previous_lac: int, timeout_ms: int) -> tuple[int, bytes]:
        """Wait on the bookie for a LAC beyond `previous_lac`. The response is a LongPollResponse."""
        txn_id = self._expect(pb.READ_ENTRY, ledger_id, -1, _read_long_poll)
        request = new_request(pb.READ_ENTRY, txn_id)
        read = request.readRequest
        read.ledgerId = ledger_id
        read.entryId = -1
        read.previousLAC = previous_lac
        read.timeOut = timeout_ms
        read.flag = pb.ReadRequest.ENTRY_PIGGYBACK
        return txn_id, encode(request)

    def read_lac(self, ledger_id: int) -> tuple[int, bytes]:
        """Read the LAC. The response is (LAC packet, last entry), of which one may be None."""
        txn_id = self._expect(pb.READ_LAC, ledger_id, -1, _read_lac_bodies)
        request = new_request(pb.READ_LAC, txn_id)
        request.readLacRequest.ledgerId = ledger_id
        return txn_id, encode(request)

    def id_state(self, ledger_id: int, *, free: bool) -> tuple[int, bytes]:
        """Report the IdState of a ledger id. With `free`, first delete what is left of a deleted ledger."""
        txn_id = self._expect(pb.READ_LAC, ledger_id, -1, _read_id_state, "write")
        request = new_request(pb.READ_LAC, txn_id)
        request.readLacRequest.ledgerId = ledger_id
        request.readLacRequest.reuse = pb.ReadLacRequest.FREE if free else pb.ReadLacRequest.CHECK
        return txn_id, encode(request)

    def contents(self, ledger_id: int, identity: bytes, *, evict: bool) -> tuple[int, bytes]:
        """Report the Contents of a ledger. With `evict`, first delete another ledger that has its id."""
        txn_id = self._expect(pb.READ_LAC, ledger_id, -1, _read_contents, "recover" if evict else "")
        request = new_request(pb.READ_LAC, txn_id)
        request.readLacRequest.ledgerId = ledger_id
        request.readLacRequest.ledgerIdentity = identity
        request.readLacRequest.evict = evict
        return txn_id, encode(request)

    def write_lac(self, ledger_id: int, lac: int, master_key: bytes, body: bytes) -> tuple[int, bytes]:
        """Write an explicit LAC, whose packet is `body`. The response is None."""
        txn_id = self._expect(pb.WRITE_LAC, ledger_id, -1, _nothing)
        request = new_request(pb.WRITE_LAC, txn_id)
        write = request.writeLacRequest
        write.ledgerId = ledger_id
        write.lac = lac
        write.masterKey = master_key
        write.body = body
        return txn_id, encode(request)

    def force_ledger(self, ledger_id: int) -> tuple[int, bytes]:
        """Make the adds durable that the bookie has already acknowledged. The response is None."""
        txn_id = self._expect(pb.FORCE_LEDGER, ledger_id, -1, _nothing)
        request = new_request(pb.FORCE_LEDGER, txn_id)
        request.forceLedgerRequest.ledgerId = ledger_id
        return txn_id, encode(request)

    def list_entries(self, ledger_id: int, identity: bytes | None = None) -> tuple[int, bytes]:
        """List a ledger's entries as an Availability. Java bookies with DbLedgerStorage never respond."""
        txn_id = self._expect(pb.GET_LIST_OF_ENTRIES_OF_LEDGER, ledger_id, -1, _read_availability)
        request = new_request(pb.GET_LIST_OF_ENTRIES_OF_LEDGER, txn_id)
        request.getListOfEntriesOfLedgerRequest.ledgerId = ledger_id
        if identity is not None:
            request.getListOfEntriesOfLedgerRequest.ledgerIdentity = identity
        return txn_id, encode(request)

    def bookie_info(self) -> tuple[int, bytes]:
        """Read the disk space. The response is the (total, free) bytes of all ledger directories."""
        txn_id = self._expect(pb.GET_BOOKIE_INFO, -1, -1, _read_disk_bytes)
        request = new_request(pb.GET_BOOKIE_INFO, txn_id)
        request.getBookieInfoRequest.requested = TOTAL_DISK_CAPACITY | FREE_DISK_SPACE
        return txn_id, encode(request)

    def capacity(self, awaited_bytes: Sequence[int] = ()) -> tuple[int, bytes]:
        """Ask what the bookie still accepts. The response is a `Capacity`."""
        txn_id = self._expect(pb.GET_BOOKIE_INFO, -1, -1, read_capacity)
        request = new_request(pb.GET_BOOKIE_INFO, txn_id)
        request.getBookieInfoRequest.requested = TOTAL_DISK_CAPACITY | FREE_DISK_SPACE
        request.getBookieInfoRequest.capacity = True
        request.getBookieInfoRequest.awaitedBytes.extend(awaited_bytes)
        return txn_id, encode(request)

    def forget(self, request_id: int) -> None:
        """Stop expecting the response to a request."""
        self._pending.pop(request_id, None)

    def receive(self, chunk: bytes) -> list[Event]:
        """Decode received bytes, and return the resulting events in order.

        Raises:
            CorruptDataError: The bytes are not v3 responses. The connection must be closed.
        """
        events: list[Event] = []
        for body in self._cutter.cut(chunk):
            response = decode_response(body)
            txn_id = response.header.txnId
            pending = self._pending.get(txn_id)
            if pending is None or pending.operation != response.header.operation:
                self.ignored_count += 1  # includes AUTH and START_TLS, which this class never sends
                continue
            del self._pending[txn_id]
            value = self._value(pending, response)
            if pending.operation != pb.ADD_ENTRY:
                events.append(Response(txn_id, value))
            elif value is None:
                _append_stored(events, pending.ledger_id, pending.entry_id)
            else:
                events.append(AddRejected(pending.ledger_id, pending.entry_id, value))
        return events

    def _expect(
        self,
        operation: int,
        ledger_id: int,
        entry_id: int,
        read: Callable[[pb.Response], Any],
        permission: str = "",
    ) -> int:
        self._txn_count += 1
        permission = permission or ("write" if operation in _WRITES else "read")
        self._pending[self._txn_count] = _Pending(operation, ledger_id, entry_id, read, permission)
        return self._txn_count

    def _value(self, pending: _Pending, response: pb.Response) -> Any:
        """Return the value of a response, or the BookKeeperError that it reports."""
        status = status_of(response)
        default = WriteError if pending.operation in _WRITES else ReadError
        where = f"bookie {self._peer}"
        if pending.operation != pb.GET_BOOKIE_INFO:
            where += f", ledger {pending.ledger_id} entry {pending.entry_id}"
        # A bookie that has an explicit LAC but no entry returns EIO, although the LAC is valid.
        lac_alone = status == ResultCode.EIO.status and response.readLacResponse.HasField("lacBody")
        if status != ResultCode.EOK.status and not lac_alone:
            return error_from_status(status, default, where, pending.permission, self._explain_rejection)
        try:
            return pending.read(response)
        except (CorruptDataError, BookKeeperError) as error:
            return default(f"{where}: {error}")


_WRITES = (pb.ADD_ENTRY, pb.WRITE_LAC, pb.FORCE_LEDGER)


def _append_stored(events: list[Event], ledger_id: int, entry_id: int) -> None:
    """Extend the run in the last event by one entry, or start a new run."""
    if events:
        last = events[-1]
        if isinstance(last, AddsStored) and (last.ledger_id, last.last_entry_id) == (ledger_id, entry_id - 1):
            events[-1] = last._replace(last_entry_id=entry_id)
            return
    events.append(AddsStored(ledger_id, entry_id, entry_id))


def _nothing(response: pb.Response) -> None:
    return None


def _read_body(response: pb.Response) -> bytes:
    if not response.readResponse.HasField("body"):
        raise ReadError("the response contains no entry")
    return response.readResponse.body


def _read_long_poll(response: pb.Response) -> LongPollResponse:
    message = response.readResponse
    body = message.body if message.HasField("body") else None
    max_lac = message.maxLAC if message.HasField("maxLAC") else None
    return LongPollResponse(message.entryId if body is not None else -1, body, max_lac)


def _read_lac_bodies(response: pb.Response) -> tuple[bytes | None, bytes | None]:
    message = response.readLacResponse
    return (
        message.lacBody if message.HasField("lacBody") else None,
        message.lastEntryBody if message.HasField("lastEntryBody") else None,
    )


def _read_id_state(response: pb.Response) -> IdState:
    message = response.readLacResponse
    if not message.HasField("idState"):  # the bookie has returned its last entry or LAC instead
        return IdState.STORED
    return IdState(message.idState) if message.idState in list(IdState) else IdState.KEPT


def _read_contents(response: pb.Response) -> Contents:
    contents = response.readLacResponse.contents  # if it is absent, it reads as UNKNOWN
    return Contents(contents) if contents in list(Contents) else Contents.OTHER


def _read_availability(response: pb.Response) -> Availability:
    return Availability.decode(response.getListOfEntriesOfLedgerResponse.availabilityOfEntriesOfLedger)


def _read_disk_bytes(response: pb.Response) -> tuple[int, int]:
    message = response.getBookieInfoResponse
    return message.totalDiskCapacity, message.freeDiskSpace
