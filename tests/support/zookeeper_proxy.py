"""A proxy that holds or fails single ZooKeeper requests. For delays, silence and counts, see `link`."""

import asyncio

from tests.support.zookeeper_frames import Request as Request
from tests.support.zookeeper_frames import has_failed, is_transaction, parse_request, read_frame, xid_of

_OPERATIONS = ("create", "delete", "exists", "get", "set")


class ZooKeeperProxy:
    """A proxy that forwards everything unless a subclass intervenes.

    A subclass sees the operations create, delete, exists, get and set, and the first one of a transaction.
    """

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
            frame = await read_frame(reader)
            request = parse_request(frame)
            if request.operation in _OPERATIONS:
                if not await self.on_request(request):
                    return
                awaited[xid_of(frame)] = request, is_transaction(frame)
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
            frame = await read_frame(reader)
            if xid_of(frame) in awaited:
                request, of_transaction = awaited.pop(xid_of(frame))
                if not await self.on_response(request, done=not has_failed(frame, of_transaction)):
                    return
            writer.write(frame)
            await writer.drain()
