"""A TCP relay that can stop forwarding without closing its connections, as a dead machine does."""

import asyncio
from contextlib import asynccontextmanager, suppress

from bkctl.runtime.servers import stop_accepting


class SilentRelay:
    def __init__(self, target_port):
        self.port = 0
        self.is_silent = False
        self.connections = 0
        self.requests = 0  # the pieces of data from clients
        self.target_port = target_port
        self._transports = []
        self._tasks = []

    def disconnect(self):
        for transport in self._transports:
            transport.abort()

    def _accept(self, reader, writer):
        self.connections += 1
        self._transports.append(writer.transport)
        self._tasks.append(asyncio.create_task(self._relay(reader, writer)))

    async def _relay(self, reader, writer):
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.target_port)
        except OSError:
            writer.close()
            return
        self._transports.append(far_writer.transport)
        await asyncio.gather(self._copy(reader, far_writer, 1), self._copy(far_reader, writer, 0))

    async def _copy(self, reader, writer, weight):
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                self.requests += weight
                if not self.is_silent:
                    writer.write(data)
        writer.close()


@asynccontextmanager
async def silent_relay(target_port, address, port=0):
    """Yield a relay from a loopback `address` to a port of 127.0.0.1."""
    relay = SilentRelay(target_port)
    server = await asyncio.start_server(relay._accept, address, port)
    relay.port = server.sockets[0].getsockname()[1]
    try:
        yield relay
    finally:
        await stop_accepting(server)
        relay.disconnect()
        for task in relay._tasks:
            task.cancel()
        await asyncio.gather(*relay._tasks, return_exceptions=True)
