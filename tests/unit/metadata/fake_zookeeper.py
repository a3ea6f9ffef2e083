"""A ZooKeeper server that says what a test wants; of ZooKeeper's protocol only what the tests ask for."""

import asyncio
import socket
import ssl
import struct
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from bkctl.runtime.servers import stop_accepting

_STAT = struct.pack(">qqqqiiiqiiq", *[0] * 11)
_PING, _CLOSE, _SASL = 11, -11, 102
_NOTHING = struct.pack(">i", -1)


class FakeZooKeeper:
    """Answers every request with the next of `errors` (codes), and with success after the last one."""

    def __init__(self, *, granted_ms: int = 0, errors: Sequence[int] = (), version: bytes = b"") -> None:
        self.granted_ms = granted_ms  # 0: what the client asks for
        self.errors = list(errors)
        self.requests: list[int] = []  # types, in the order of their arrival
        self.version = version  # the response to `srvr`
        self.version_requests = 0
        self.hosts = ""
        self.zxid = 1  # a client that has seen a higher one is disconnected
        self.is_frozen = False
        self.closed_sessions: list[int] = []  # the ids with which their clients connected

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            if (head := await reader.readexactly(4)) == b"srvr":
                self.version_requests += 1
                writer.write(self.version)
                return
            _, zxid, asked_ms, session_id = struct.unpack_from(
                ">iqiq", await reader.readexactly(int.from_bytes(head))
            )
            if zxid > self.zxid:
                return
            self._send(writer, struct.pack(">iiqi16s", 0, self.granted_ms or asked_ms, 7, 16, b""))
            while True:
                xid, kind = struct.unpack_from(">ii", await self._frame(reader))
                if self.is_frozen:
                    continue
                if kind == _CLOSE:
                    self.closed_sessions.append(session_id)
                error = 0
                if kind not in (_PING, _CLOSE):
                    self.requests.append(kind)
                    error = self.errors.pop(0) if self.errors else 0
                answer = _NOTHING if kind == _SASL else _STAT
                self._send(writer, struct.pack(">iqi", xid, self.zxid, error) + (b"" if error else answer))
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            writer.close()

    async def _frame(self, reader: asyncio.StreamReader) -> bytes:
        return await reader.readexactly(int.from_bytes(await reader.readexactly(4)))

    def _send(self, writer: asyncio.StreamWriter, frame: bytes) -> None:
        writer.write(len(frame).to_bytes(4) + frame)


@asynccontextmanager
async def fake_zookeeper(
    *, tls: ssl.SSLContext | None = None, **options: object
) -> AsyncIterator[FakeZooKeeper]:
    fake = FakeZooKeeper(**options)  # type: ignore[arg-type]
    async with await asyncio.start_server(fake.serve, "127.0.0.1", 0, ssl=tls) as server:
        fake.hosts = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        yield fake
        await stop_accepting(server)


class SilentServer:
    """Takes connections and says nothing, as a process that hangs does; or, with `full`, does not even take
    them, as a machine without power: its queue is full.
    """

    def __init__(self, *, full: bool) -> None:
        self._sockets = [socket.create_server(("127.0.0.1", 0), backlog=0 if full else 64)]
        address = self._sockets[0].getsockname()
        self.hosts = f"127.0.0.1:{address[1]}"
        for _ in range(4 if full else 0):  # one fits
            waiting = socket.socket()
            waiting.setblocking(False)
            waiting.connect_ex(address)
            self._sockets.append(waiting)

    def close(self) -> None:
        for each in self._sockets:
            each.close()
