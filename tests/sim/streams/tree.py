"""The metadata session of one process in the simulation of streams.

Requests and responses are delayed, and some are lost. The ephemeral nodes of a killed process remain until
its session expires.
"""

from collections.abc import Callable, Sequence
from typing import Any

from bkctl.errors import MetadataLostError, MetadataStoreError, MetadataUnreachableError
from bkctl.metadata.api import CreateOp, DeleteOp, Node, Op, SetOp, Stat, Watcher
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.drivers.session import Change
from tests.sim.event_loop import SimLoop
from tests.sim.world import MS, World

_LOST = 0.01  # the share of requests, and of responses
_TIMEOUT_US = 30 * MS


class LogTree(MemoryTree):
    def __init__(self, world: World, store: MemoryStore, loop: SimLoop) -> None:
        super().__init__(store)
        self._world = world
        self._loop = loop
        self._random = world.stream("metadata")
        self._events: list[Change] = []

    # -- lifecycle -----------------------------------------------------------------------------------

    def killed(self) -> None:
        """Expire the session of a killed process after a delay."""
        self._watches.clear()
        self._listeners.clear()
        session_id = self._session_id
        self._world.after(_TIMEOUT_US, lambda: self._store.end_session(session_id))

    def expire(self) -> None:
        """Expire the session, and notify its process."""
        self._events.clear()
        self._store.end_session(self._session_id)
        self._loop.post_event(self._lose, "the metadata session expired")
        self._world.after(5 * MS, lambda: self._loop.post_event(self._begin_again))

    def _begin_again(self) -> None:
        self._loop.create_task(self.reopen())

    # -- message delivery ----------------------------------------------------------------------------

    async def _travel(self) -> None:
        arrived = self._loop.create_future()
        delay = 1 + int(self._random.random() * 2 * MS)
        self._world.after(
            delay, lambda: self._loop.post_event(lambda: arrived.done() or arrived.set_result(None))
        )
        await arrived

    async def _request(self) -> None:
        self._require_session()
        session_id = self._session_id
        await self._travel()
        if self._session_id != session_id:
            raise MetadataLostError("the metadata session expired")
        self._require_session()
        if self._random.random() < _LOST:
            raise MetadataUnreachableError("the request was lost")

    def _on_changes(self, changes: Sequence[Change]) -> None:
        if self._watches:
            self._events.extend(changes)
            self._world.after(
                1 + int(self._random.random() * 2 * MS), lambda: self._loop.post_event(self._deliver_events)
            )

    def _deliver_events(self) -> None:
        events, self._events = self._events, []
        self._fire(events)

    async def _deliver_response[T](self, response: T) -> T:
        """Delay a response. A watch event arrives before its change can be read."""
        await self._travel()
        self._deliver_events()
        return response

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        return await self._deliver_response(await super().get(path, watcher))

    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        return await self._deliver_response(await super().exists(path, watcher))

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        names, stat = await super().children(path, watcher)
        return await self._deliver_response((sorted(names), stat))  # the same in every run

    # -- writes --------------------------------------------------------------------------------------

    async def _write[T](self, write: Callable[[], T]) -> T:
        """Send a write, which is applied even if its sender dies or the response is lost."""
        self._require_session()
        session_id, pending = self._session_id, self._loop.create_future()

        def arrive() -> None:
            response: Any
            try:
                if self._random.random() < _LOST or session_id not in self._store._sessions:
                    raise MetadataUnreachableError("the request was lost")
                response = write()
                if self._random.random() < _LOST:
                    raise MetadataUnreachableError("the reply was lost")
            except MetadataStoreError as error:
                response = error
            self._world.after(
                1 + int(self._random.random() * 2 * MS), lambda: self._loop.post_event(reply, response)
            )

        def reply(response: Any) -> None:
            if not pending.done():
                pending.set_result(response)

        self._world.after(1 + int(self._random.random() * 2 * MS), arrive)
        response = await pending
        if isinstance(response, MetadataStoreError):
            raise response
        return response  # type: ignore[no-any-return]

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        owner = self._session_id if ephemeral else 0
        op = CreateOp(path, data, ephemeral)
        return await self._write(
            lambda: self._store.create(op, owner, sequential=sequential, parents=parents)
        )

    async def set(self, path: str, data: bytes, version: int) -> Stat:
        return await self._write(lambda: self._store.set(SetOp(path, data, version)))

    async def delete(self, path: str, version: int) -> None:
        await self._write(lambda: self._store.delete(DeleteOp(path, version)))

    async def multi(self, ops: Sequence[Op]) -> None:
        owner, ops = self._session_id, list(ops)
        await self._write(lambda: self._store.multi(ops, owner))
