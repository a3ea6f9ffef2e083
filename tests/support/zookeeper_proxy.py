"""A proxy that parses ZooKeeper requests. Subclasses decide what happens to each request."""

import asyncio
import struct
from typing import NamedTuple

_OPERATIONS = {1: "create", 15: "create", 2: "delete", 3: "exists", 4: "get", 5: "set"}
_TRANSACTIONS = (14, 22)  # of writes, and of reads
_FAILED = -1  # replaces the operation code


class Request(NamedTuple):
    """A parsed request. `operation` is create, delete, exists, get or set; for a transaction, its first."""

    operation: str
    path: str


class ZooKeeperProxy:
    """A proxy that forwards everything unless a subclass intervenes."""

    def __init__(self, server: str) -> None:
        self._host, _, port = server.rpartition(":")
        self._port = int(port)

    async def on_request(self, request: Request) -> bool:
        """Return True to forward the request, or False to close the connection."""
        return True

    async def on_response(self, request: Request, *, done: bool) -> bool:
        """Return True to forward the response, or False to close the connection."""
        return True

    async def on_disconnect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Handle the disconnect of either side. `reader` and `writer` are the connection to the server."""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection, as a callback of `asyncio.start_server`."""
        try:
            server_reader, server_writer = await asyncio.open_connection(self._host, self._port)
        except OSError:
            writer.close()
            return
        awaited: dict[int, tuple[Request, bool]] = {}
        pumps = [
            asyncio.create_task(self._requests(reader, server_writer, awaited)),
            asyncio.create_task(self._answers(server_reader, writer, awaited)),
        ]
        try:
            await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
            for pump in pumps:
                pump.cancel()
            await asyncio.gather(*pumps, return_exceptions=True)
            writer.transport.abort()
            await self.on_disconnect(server_reader, server_writer)
        finally:  # the event loop may end before the connection does
            writer.transport.abort()
            server_writer.transport.abort()

    async def _requests(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        awaited: dict[int, tuple[Request, bool]],
    ) -> None:
        writer.write(head := await reader.readexactly(4))
        if head != b"srvr":  # a frame that opens the session
            writer.write(await reader.readexactly(int.from_bytes(head, "big")))
        while True:
            frame = await _frame(reader)
            xid, code = struct.unpack_from(">ii", frame, 4)
            start, is_transaction = 12, code in _TRANSACTIONS
            if is_transaction:
                code, start = struct.unpack_from(">i", frame, 12)[0], 21
            if code in _OPERATIONS:
                (size,) = struct.unpack_from(">i", frame, start)
                request = Request(_OPERATIONS[code], frame[start + 4 : start + 4 + size].decode())
                if not await self.on_request(request):
                    return
                awaited[xid] = request, is_transaction
            writer.write(frame)
            await writer.drain()

    async def _answers(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        awaited: dict[int, tuple[Request, bool]],
    ) -> None:
        writer.write(head := await reader.readexactly(4))
        is_version = head == b"Zook"  # the response to `srvr` is text
        writer.write(await (reader.readline() if is_version else reader.readexactly(int.from_bytes(head))))
        while True:
            frame = await _frame(reader)
            xid, _, error = struct.unpack_from(">iqi", frame, 4)
            if xid in awaited:
                request, is_transaction = awaited.pop(xid)
                failed = error or (is_transaction and struct.unpack_from(">i", frame, 20)[0] == _FAILED)
                if not await self.on_response(request, done=not failed):
                    return
            writer.write(frame)
            await writer.drain()


async def _frame(reader: asyncio.StreamReader) -> bytes:
    """Read a frame with its length prefix. Raises IncompleteReadError if the connection has ended."""
    head = await reader.readexactly(4)
    return head + await reader.readexactly(int.from_bytes(head, "big"))
