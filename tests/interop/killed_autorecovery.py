"""Kills autorecovery of either kind at a chosen metadata request, and starts a successor."""

import asyncio
import contextlib
import itertools
import re
import struct
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from bkctl.metadata.underreplication import Underreplication
from bkctl.types import BookieId, LedgerId
from tests.interop.apache import JavaAutoRecovery
from tests.interop.payload import expected
from tests.interop.replicas import assert_same_entries, replicas_of
from tests.interop.sides import SIZE, BkctlSide, Seen, Shape, Side
from tests.support.bookie_process import BookieProcess
from tests.support.polling import eventually
from tests.support.ports import free_port
from tests.support.zookeeper_proxy import Request, ZooKeeperProxy

Process = BookieProcess | JavaAutoRecovery
LEDGERS = 3
COUNT = 50  # entries per ledger
LOST = BookieId("lost")
_WAIT_S = 240.0
_CLOSE_SESSION = struct.pack(">iii", 8, 1 << 30, -11)
_VOTE = re.compile(r"/underreplication/(auditorelection/V_|leader)")


class Moment(NamedTuple):
    """The `number`-th matching request: before it is forwarded or, with `done`, after it has succeeded."""

    operation: str
    path: str  # a pattern
    number: int = 1
    done: bool = False


class Doom(ZooKeeperProxy):
    """A proxy that kills its client at a Moment, and keeps the client's sessions alive until `expire`."""

    def __init__(self, server: str) -> None:
        super().__init__(server)
        self._moment = Moment("", "")
        self._kill: Callable[[], None]
        self._count = 0  # matching requests that have succeeded
        self._turn = asyncio.Lock()  # serializes them, so that none is in flight at the kill
        self._under_way: Request | None = None
        self._expired = asyncio.Event()
        self._listener: asyncio.Server
        self._connections: set[asyncio.Task[None]] = set()
        self.voted = threading.Event()  # also set if it only read the election's result
        self.fulfilled = threading.Event()

    async def listen(self, port: int) -> None:
        self._listener = await asyncio.start_server(self._connected, "127.0.0.1", port)

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._connections.add(task)
        await self.serve(reader, writer)

    def arm(self, moment: Moment, kill: Callable[[], None]) -> None:
        self._kill, self._moment = kill, moment

    async def on_request(self, request: Request) -> bool:
        moment = self._moment
        if request.operation == moment.operation and re.search(moment.path, request.path):
            await self._turn.acquire()
            if not moment.done and self._count == moment.number - 1:
                self._fulfil()
            self._under_way = request
            if self.fulfilled.is_set():
                self._turn.release()
        return not self.fulfilled.is_set()

    async def on_response(self, request: Request, *, done: bool) -> bool:
        if _VOTE.search(request.path):
            self.voted.set()
        if request is self._under_way:
            self._count += done
            if self._moment.done and self._count == self._moment.number:
                self._fulfil()
            self._turn.release()
        return not self.fulfilled.is_set()

    def _fulfil(self) -> None:
        if not self.fulfilled.is_set():
            self._kill()
            self.fulfilled.set()

    async def on_disconnect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await self._expired.wait()
        with contextlib.suppress(OSError):
            writer.write(_CLOSE_SESSION)
            await reader.read()  # until the server has closed the session

    async def expire(self) -> None:
        """Close the sessions of the dead process."""
        self._listener.close()
        self._expired.set()
        await asyncio.gather(*self._connections)


class Relay:
    """A cluster in which one autorecovery process takes over from another."""

    def __init__(
        self, side: BkctlSide, servers: str, home: Path, kinds: Mapping[str, Callable[[str, Path], Process]]
    ) -> None:
        """Store the factories in `kinds`, which take a URI and a directory. `servers` is part of the URI."""
        self._side = side
        self._servers = servers
        self._homes = (home / f"autorecovery-{n}" for n in itertools.count(1))
        self._kinds = kinds
        self._process: Process | None = None
        self._doom: Doom | None = None
        self.at_work = ""  # the kind of the running process

    def start(self, kind: str, moment: Moment | None = None) -> None:
        """Start a process that dies at `moment`. Its predecessor's session expires once it has voted."""
        last, self._doom = self._doom, Doom(self._servers)
        port = free_port()
        self._side.run(self._doom.listen(port))
        uri = self._side.client.metadata.uri.text.replace(self._servers, f"127.0.0.1:{port}")
        self._process, self.at_work = self._kinds[kind](uri, next(self._homes)), kind
        if moment is not None:
            self._doom.arm(moment, self._kill)
        self._process.start(wait=False)
        assert self._doom.voted.wait(_WAIT_S), f"no vote: {self._process.log.read_text()[-3000:]}"
        if last is not None:
            self._side.run(last.expire())

    def hand_over(
        self, killed: str, to: str, moment: Moment, *, anew: bool = False, is_open: bool = False
    ) -> list[LedgerId]:
        """Kill one process at `moment` during re-replication, let another finish, and return the ledgers.

        `anew` starts a new process, for a moment during startup. `is_open` uses a single open ledger whose
        writer has gone.
        """
        if anew or self.at_work != killed:
            self.end()
        elif self._doom is not None:
            self._doom.arm(moment, self._kill)
        ledger_ids = [
            lacking_a_replica(self._side, is_open=is_open) for _ in range(1 if is_open else LEDGERS)
        ]
        marks = self._side.client.metadata.underreplication
        if self.at_work:
            self._side.run(marks.trigger_audit())
        else:
            self.start(killed, moment)
        self._wait_killed()
        self.start(to)
        eventually(
            lambda: (
                not any(LOST in s.ensemble for i in ledger_ids for s in self._side.metadata(i).segments)
                and self._side.run(_is_idle(marks))
            ),
            "all copies are there, and no mark or lock is left",
            _WAIT_S,
        )
        return ledger_ids

    def _kill(self) -> None:
        assert self._process is not None
        assert self._process.process is not None
        self._process.process.kill()

    def _wait_killed(self) -> None:
        assert self._doom is not None
        assert self._process is not None
        assert self._doom.fulfilled.wait(_WAIT_S), f"it lives: {self._process.log.read_text()[-3000:]}"
        self._process.kill()

    def end(self) -> None:
        """Kill the running process, and close its sessions."""
        if self._process is not None and self._process.process is not None:
            self._process.kill()
        if self._doom is not None:
            self._side.run(self._doom.expire())
        self._process, self._doom, self.at_work = None, None, ""


async def _is_idle(marks: Underreplication) -> bool:
    """Return whether no ledger is marked or locked."""
    return not [i async for some in marks.list_marked() for i in some] and not await marks.locked()


def lacking_a_replica(side: BkctlSide, *, is_open: bool) -> LedgerId:
    """Create a ledger on three bookies, one of which is permanently lost."""
    ledger_id = side.create(Shape(2, 2, 2))
    side.add(COUNT)
    if not is_open:
        side.close_ledger()

    async def name_the_lost_one() -> None:
        found = await side.client.metadata.ledgers.read(ledger_id)
        [segment] = found.value.segments
        wider = replace(
            found.value,
            ensemble_size=3,
            write_quorum_size=3,
            segments=(replace(segment, ensemble=(*segment.ensemble, LOST)),),
        )
        await side.client.metadata.ledgers.write(ledger_id, wider, found.version)

    side.run(name_the_lost_one())
    return ledger_id


def assert_fully_replicated(sides: Sequence[Side], ours: BkctlSide, ledger_id: LedgerId) -> None:
    """Assert that all bookies store all entries, and that all readers agree on the end."""
    assert set(ours.metadata(ledger_id).last_segment.ensemble) == {"b1", "b2", "b3"}
    whole = Seen(COUNT - 1, COUNT * SIZE, expected(0, COUNT - 1, SIZE))
    assert [side.see(ledger_id) for side in sides] == [whole] * len(sides)
    assert_same_entries(replicas_of(ours, ledger_id), ledger_id, "CRC32C")
