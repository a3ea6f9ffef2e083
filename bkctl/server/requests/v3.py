"""Processes all operations of protocol version 3.

Every request gets a response. Upstream sends none for entry lists with DbLedgerStorage, or after unexpected
errors.

Source: upstream's *V3 processors.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from bkctl.errors import (
    BookKeeperError,
    IncorrectParameterError,
    NoSuchEntryError,
    NoSuchLedgerError,
    ProtocolVersionError,
    TooManyRequestsError,
    UnauthorizedAccessError,
)
from bkctl.formats import request_v3 as v3
from bkctl.formats.bookie_identity import BookieIdentity
from bkctl.formats.disk_parts import Capacity
from bkctl.formats.entry import HEADER_BYTES, LAC_HEADER
from bkctl.formats.ledger_identity import is_well_formed
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode, code_of_error
from bkctl.server.bookie import Bookie
from bkctl.server.life_cycle.succession import Successions
from bkctl.server.requests.identity import prove_identity
from bkctl.server.requests.long_polls import LongPolls
from bkctl.server.requests.missing_entry import check_not_limbo
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.server.requests.reads import LAST_ENTRY, ReadProcessor
from bkctl.types import LedgerId
from bkctl.wire.plain_v3 import PollRequest

AUTH_DISABLED = "AuthDisabledPlugin"
_KEPT_BYTES_MAX = 128  # limit for a master key or explicit LAC, which stays in memory with its ledger
_REQUEST_BYTES_MAX = 512  # limit for a request that may have to wait; adds may be larger


class RequestProcessorV3:
    """Processes the decoded version 3 requests of every connection.

    Without `successions`, it ignores the fields for reused ledger ids, as upstream does.
    """

    def __init__(
        self,
        bookie: Bookie,
        reads: ReadProcessor,
        capacity: Callable[[Sequence[int]], Capacity],
        identity: BookieIdentity,
        successions: Successions | None = None,
    ) -> None:
        self._successions = successions
        self._identity = identity
        self._bookie = bookie
        self._reads = reads
        self._capacity = capacity
        self._long_polls = LongPolls(bookie.lac_waiters, self._respond_to_poll)
        self._add_response = v3.AddResponseEncoder()
        self._operations: dict[int, Callable[[ReadPeer, pb.Request], object]] = {
            pb.READ_ENTRY: self._read,
            pb.AUTH: self._auth,
            pb.START_TLS: self._start_tls,
            pb.WRITE_LAC: self._write_lac,
            pb.READ_LAC: self._later(self._read_lac),
            pb.GET_BOOKIE_INFO: self._later(self._info),
            pb.FORCE_LEDGER: self._force,
            pb.GET_LIST_OF_ENTRIES_OF_LEDGER: self._later(self._list),
        }

    def reject_oversized(self, peer: ReadPeer, start: bytes) -> bool:
        """Reject an oversized add, given the `start` of its body; see `RequestProcessor.reject_oversized`."""
        request = v3.decode_add_prefix(start)
        if request is None:
            return False
        self._bookie.statistics.adds.count_failure(IncorrectParameterError("a frame that is too large"))
        peer.send(v3.encode_response(request, ResultCode.EBADREQ))
        return True

    def handle(self, peer: ReadPeer, body: bytes) -> bool:
        """Process one request. Return False if there is no capacity for it and the peer was paused.

        Raises:
            CorruptDataError: The request is malformed, and the caller must close the connection.
        """
        request = v3.decode_request(body)
        operation = request.header.operation
        known = operation == pb.ADD_ENTRY or operation in self._operations
        if not known:
            peer.send(v3.encode_rejection(request, ResultCode.EBADREQ))
            return True
        try:
            if request.header.version != pb.VERSION_THREE:
                raise ProtocolVersionError("only version 3 requests are accepted in this encoding")
            if operation == pb.ADD_ENTRY:
                return self._add(peer, request)
            if not peer.has_response_memory():
                return False
            if v3.is_identity_request(request):
                prove_identity(peer, request, self._identity)
                return True
            if len(body) > _REQUEST_BYTES_MAX and operation != pb.AUTH:
                request = v3.without_unknown_fields(request)
                if request.ByteSize() > _REQUEST_BYTES_MAX:
                    raise IncorrectParameterError(f"request of {request.ByteSize()} bytes")
            self._operations[operation](peer, request)
        except BookKeeperError as error:
            if operation == pb.ADD_ENTRY:
                self._bookie.statistics.adds.count_failure(error)
            _reject(peer, request, error)
        return True

    def _add(self, peer: ReadPeer, request: pb.Request) -> bool:
        peer.writes = True
        add = request.addRequest
        body = add.body
        if len(body) < HEADER_BYTES:
            raise IncorrectParameterError(f"entry of {len(body)} bytes")
        if LAC_HEADER.unpack_from(body) != (add.ledgerId, add.entryId):
            raise IncorrectParameterError("the ids of the request are not those of the entry")
        _check_key(add.masterKey)
        if recovery := add.HasField("flag") and add.flag == pb.AddRequest.RECOVERY_ADD:
            self._reads.recovery_group.join_add()
        return self._bookie.add_entry(
            peer,
            add.masterKey,
            body,
            self._add_response.encode(request.header.txnId, ResultCode.EOK.status, add.ledgerId, add.entryId),
            recovery=recovery,
            high_priority=request.header.priority > 0,
            deferred_sync=bool(add.writeFlags & v3.DEFERRED_SYNC),
        )

    # -- reads -----------------------------------------------------------------------------------

    def _read(self, peer: ReadPeer, request: pb.Request) -> None:
        read = request.readRequest
        flag = read.flag if read.HasField("flag") else None
        if flag == pb.ReadRequest.FENCE_LEDGER:
            self._fencing_read(peer, request)
        elif read.HasField("previousLAC"):
            wants_entry = flag == pb.ReadRequest.ENTRY_PIGGYBACK and read.entryId == LAST_ENTRY
            asked = request.header.txnId, read.ledgerId, read.previousLAC, read.timeOut, wants_entry
            poll = PollRequest(*asked, request.SerializeToString())
            self.long_poll(peer, poll, waits=read.HasField("timeOut"))
        else:
            self.plain_read(peer, request)

    def plain_read(self, peer: ReadPeer, request: pb.Request) -> None:
        """Process a read that neither fences nor waits for a LAC."""
        read = request.readRequest
        descriptor = self._bookie.storage.ledger(read.ledgerId)
        # The response includes the LAC, which may have to be loaded first.
        if descriptor is not None and (descriptor.max_lac is None or descriptor.limbo):
            self._respond_with(peer, request, self._load_lac_and_read)
            return

        def respond(result: bytes | BookKeeperError) -> None:
            if isinstance(result, bytes):
                assert descriptor is not None
                peer.send(v3.encode_response(request, ResultCode.EOK, body=result, maxLAC=descriptor.max_lac))
            else:
                _reject(peer, request, result)

        self._reads.read(peer, read.ledgerId, read.entryId, respond, urgent=request.header.priority > 0)

    async def _load_lac_and_read(self, request: pb.Request) -> dict[str, Any]:
        descriptor = self._bookie.ledger(request.readRequest.ledgerId)
        lac = {} if descriptor.limbo else {"maxLAC": await self._reads.max_lac(descriptor)}
        return {"body": await self._reads.entry(descriptor, request.readRequest.entryId)} | lac

    def _fencing_read(self, peer: ReadPeer, request: pb.Request) -> None:
        read = request.readRequest
        if not read.HasField("masterKey"):
            raise UnauthorizedAccessError("fencing needs the ledger's master key")
        _check_key(master_key := read.masterKey)
        ledger_id, entry_id = read.ledgerId, read.entryId
        encode = partial(v3.encode_read_response, request.header.txnId, ledgerId=ledger_id, entryId=entry_id)

        def respond(result: bytes | BookKeeperError) -> None:
            if isinstance(result, bytes):
                peer.send_soon(encode(pb.EOK, body=result))
            else:
                peer.send_soon(encode(code_of_error(result).status))

        self._reads.fencing_read(peer, ledger_id, entry_id, master_key, respond, read.ledgerIdentity)

    def long_poll(self, peer: ReadPeer, poll: PollRequest, *, waits: bool = True) -> None:
        """Wait for a LAC above `previous_lac`, a fence or the timeout; then read."""
        try:
            descriptor = self._bookie.ledger(poll.ledger_id)
            check_not_limbo(descriptor)
            # None after a restart; then load it and respond at once, even if unchanged.
            known = descriptor.max_lac
            if waits and known is not None and known <= poll.previous_lac:
                self._long_polls.begin(peer, poll)
            else:
                self._respond_to_poll(peer, poll, advanced=False)
        except BookKeeperError as error:
            _reject(peer, v3.decode_request(poll.body), error)

    def _respond_to_poll(
        self, peer: ReadPeer, poll: PollRequest, advanced: bool
    ) -> "asyncio.Task[None] | None":
        update = {"lacUpdateTimestamp": int(time.time() * 1000)} if advanced else {}
        cached = self._cached_poll_result(poll) if poll.wants_entry and peer.reads else None
        if cached is not None and peer.account.has_capacity(len(cached["body"])):
            response = v3.encode_read_response(
                poll.txn_id, pb.EOK, ledgerId=poll.ledger_id, **cached, **update
            )
            peer.send_now(response)
            return None
        request = v3.decode_request(poll.body)
        return self._respond_with(peer, request, partial(self._polled_or_expired, peer), **update)

    def _cached_poll_result(self, poll: PollRequest) -> dict[str, Any] | None:
        """Return the result of `_polled` if it is a cached entry, so that the response needs no task."""
        descriptor, entry_id = self._bookie.storage.ledger(poll.ledger_id), poll.previous_lac + 1
        if descriptor is None or descriptor.limbo or descriptor.max_lac is None:
            return None
        if not 0 <= entry_id <= descriptor.max_lac:
            return None
        body = descriptor.directory.cached_entry(poll.ledger_id, entry_id)
        return None if body is None else {"body": body, "entryId": entry_id, "maxLAC": descriptor.max_lac}

    def forget(self, peer: ReadPeer) -> None:
        """Cancel the long polls of a peer that has disconnected."""
        self._long_polls.forget(peer)

    async def _polled_or_expired(self, peer: ReadPeer, request: pb.Request) -> dict[str, Any]:
        """Let a poll beyond a full backlog expire, because an error would end a DistributedLog reader."""
        read = request.readRequest
        try:
            return await self._polled(request)
        except TooManyRequestsError:
            is_full = self._reads.rejects(peer, self._bookie.storage.directory_for(read.ledgerId))
            if peer.identified or read.flag != pb.ReadRequest.ENTRY_PIGGYBACK or not is_full:
                raise
        return {"maxLAC": read.previousLAC}

    async def _polled(self, request: pb.Request) -> dict[str, Any]:
        read = request.readRequest
        if not (read.HasField("flag") and read.flag == pb.ReadRequest.ENTRY_PIGGYBACK):
            return await self._load_lac_and_read(request)
        if read.entryId != LAST_ENTRY:
            raise IncorrectParameterError("a long poll with a piggybacked entry requires entry id -1")
        descriptor = self._bookie.ledger(read.ledgerId)
        max_lac = await self._reads.max_lac(descriptor)
        if max_lac > read.previousLAC:
            try:
                body = await self._reads.entry(descriptor, read.previousLAC + 1)
                return {"body": body, "entryId": read.previousLAC + 1, "maxLAC": max_lac}
            except NoSuchEntryError:
                pass  # the entry is striped to other bookies
        return {"maxLAC": max_lac}

    # -- other operations ------------------------------------------------------------------------

    def _auth(self, peer: ReadPeer, request: pb.Request) -> None:
        """Respond that authentication is disabled, whatever the request contains, as upstream does."""
        response = pb.Response(header=request.header, status=pb.EOK)
        response.authResponse.authPluginName = AUTH_DISABLED
        response.authResponse.payload = b""
        peer.send(v3.encode(response))

    def _start_tls(self, peer: ReadPeer, request: pb.Request) -> None:
        if not peer.start_tls(v3.encode_response(request, ResultCode.EOK)):
            peer.send(v3.encode_rejection(request, ResultCode.EBADREQ))

    def _write_lac(self, peer: ReadPeer, request: pb.Request) -> None:
        write = request.writeLacRequest
        if not LAC_HEADER.size <= len(write.body) <= _KEPT_BYTES_MAX:
            raise IncorrectParameterError(f"LAC packet of {len(write.body)} bytes")
        _check_key(write.masterKey)
        ledger_id, lac = LAC_HEADER.unpack_from(write.body)
        write_lac = partial(self._bookie.write_lac, ledger_id, lac, write.masterKey, write.body)
        peer.account.until(write_lac, lambda: peer.send(v3.encode_response(request, ResultCode.EOK)))

    def _force(self, peer: ReadPeer, request: pb.Request) -> None:
        force = partial(self._bookie.force, request.forceLedgerRequest.ledgerId)
        peer.account.until(force, lambda: peer.send(v3.encode_response(request, ResultCode.EOK)))

    async def _read_lac(self, request: pb.Request) -> dict[str, Any]:
        read = request.readLacRequest
        if read.HasField("reuse") and self._successions is not None:
            free = read.reuse == pb.ReadLacRequest.FREE
            return {"idState": await self._successions.prepare_reuse(LedgerId(read.ledgerId), free=free)}
        if is_well_formed(read.ledgerIdentity) and self._successions is not None:
            if read.evict:
                await self._successions.prepare_join(LedgerId(read.ledgerId), read.ledgerIdentity)
            return {"contents": self._successions.contents(LedgerId(read.ledgerId), read.ledgerIdentity)}
        try:
            descriptor = self._bookie.ledger(read.ledgerId)
        except NoSuchLedgerError as error:
            raise NoSuchEntryError(str(error)) from error  # upstream's response for an unknown ledger
        found = {}
        if descriptor.explicit_lac is not None:
            found["lacBody"] = descriptor.explicit_lac
        try:
            found["lastEntryBody"] = await self._reads.entry(descriptor, LAST_ENTRY)
        except NoSuchEntryError:
            if not found:
                raise
        return found

    async def _info(self, request: pb.Request) -> dict[str, Any]:
        requested = request.getBookieInfoRequest.requested
        capacity = self._capacity(request.getBookieInfoRequest.awaitedBytes)
        found: dict[str, Any] = {}
        if requested & v3.TOTAL_DISK_CAPACITY:
            found["totalDiskCapacity"] = capacity.total_bytes
        if requested & v3.FREE_DISK_SPACE:
            found["freeDiskSpace"] = capacity.free_bytes
        if request.getBookieInfoRequest.capacity:
            found["capacity"] = v3.capacity_message(capacity)
        return found

    async def _list(self, request: pb.Request) -> dict[str, Any]:
        ledger_id = request.getListOfEntriesOfLedgerRequest.ledgerId
        # This error distinguishes replicas that must move from those in limbo, which are being restored.
        self._bookie.require_online(ledger_id)
        identity = request.getListOfEntriesOfLedgerRequest.ledgerIdentity
        if is_well_formed(identity) and self._successions is not None:
            self._successions.require_ledger(identity, self._bookie.ledger(ledger_id))
        found = await self._reads.availability(ledger_id)
        return {"availabilityOfEntriesOfLedger": found}

    def _later(
        self, work: Callable[[pb.Request], Awaitable[dict[str, Any]]]
    ) -> Callable[[ReadPeer, pb.Request], object]:
        return lambda peer, request: self._respond_with(peer, request, work)

    def _respond_with(
        self,
        peer: ReadPeer,
        request: pb.Request,
        work: Callable[[pb.Request], Awaitable[dict[str, Any]]],
        **more: Any,
    ) -> asyncio.Task[None]:
        """Respond to `request` with the result of `work`, or with its error."""

        async def load(_held_bytes: int) -> list[bytes]:
            try:
                found = await work(request)
            except BookKeeperError as error:
                return [v3.encode_response(request, code_of_error(error))]
            if "body" in found:
                found |= more
            return [v3.encode_response(request, ResultCode.EOK, **found)]

        return self._reads.respond(peer, load, urgent=request.header.priority > 0)


def _reject(peer: ReadPeer, request: pb.Request, error: BookKeeperError) -> None:
    peer.send(v3.encode_response(request, code_of_error(error)))


def _check_key(master_key: bytes) -> None:
    if len(master_key) > _KEPT_BYTES_MAX:
        raise UnauthorizedAccessError(f"master key of {len(master_key)} bytes")
