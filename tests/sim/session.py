"""A metadata session that holds locks and election nodes, and that can disconnect and expire.

The store expires a session after missed heartbeats. Its owner is notified later, and may continue meanwhile.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from bkctl.errors import MetadataLostError, MetadataUnreachableError
from bkctl.formats import ledger_metadata
from bkctl.metadata.api import CreateOp, DeleteOp, Node, SessionState, SetOp, Stat, Watcher
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.drivers.session import Change
from tests.sim.metadata_node import SimTree
from tests.sim.world import MS

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster
    from tests.sim.event_loop import SimLoop

_TIMEOUT_US_MAX = 40 * MS
_RESPONSES_KEPT = 20


class SimSession(SimTree):
    """A session that sees `registrations`, and reports its changes of markers and locks to the oracle."""

    def __init__(self, cluster: "Cluster", loop: "SimLoop") -> None:
        self._responses: list[asyncio.Future[Any]] = []  # pending ones, and some completed ones
        self._silences = 0
        self._locked_at = 0
        self._checked_at: dict[asyncio.Task[Any] | None, int] = {}  # when each task last read the marker
        super().__init__(cluster, loop)

    # -- heartbeats ----------------------------------------------------------------------------------

    def stop_heartbeats(self) -> None:
        """Stop sending heartbeats."""
        self._silences += 1
        silence, world = self._silences, self._node.world

        def late() -> None:
            if self._silences == silence:
                self.end()

        world.after(int(self._node.random.random() * _TIMEOUT_US_MAX), late)

    def resume_heartbeats(self) -> None:
        self._silences += 1

    def end(self) -> None:
        """Expire the session, which releases its locks and its election node."""
        if self._session_id in self._store._sessions:
            self._node.world.covered["session ended"] += not self._loop.over
            self._store.end_session(self._session_id)
            if self._state is SessionState.CONNECTED:
                self._node.world.after(
                    1 + self._node.delay(), lambda: self._loop.post_event(self._notice_expiry)
                )

    def _notice_expiry(self) -> None:
        if self._session_id not in self._store._sessions:
            self._cut_off()
            self._lose("the metadata session expired")

    def disconnect(self) -> None:
        """Break the connection to the metadata store."""
        if self._state is SessionState.CONNECTED:
            self.stop_heartbeats()
            self.suspend()
            self._cut_off()

    def reconnect(self) -> None:
        """Reconnect to the store. The session may have expired meanwhile."""
        if self._state is SessionState.SUSPENDED:
            self.resume_heartbeats()
            if self._session_id in self._store._sessions:
                self.resume()
                self._deliver_events()
            else:
                self._lose("the metadata session expired")

    def _cut_off(self) -> None:
        for response in self._responses:
            if not response.done():
                response.set_exception(MetadataUnreachableError("the connection to the metadata store broke"))
        self._responses.clear()

    async def close(self) -> None:
        if self._loop.over:  # killed: the store does not know yet
            self._mark_closed()
        else:
            await super().close()

    # -- message delivery ----------------------------------------------------------------------------

    def _expected(self) -> "asyncio.Future[Any]":
        if self._loop.over or self._state is SessionState.SUSPENDED:
            raise MetadataUnreachableError("the metadata store cannot be reached")
        if len(self._responses) > _RESPONSES_KEPT:
            self._responses = [response for response in self._responses if not response.done()]
        self._responses.append(response := super()._expected())
        return response

    async def _request(self) -> None:
        await super()._request()
        if self._session_id not in self._store._sessions:
            self._notice_expiry()
        self._require_session()

    async def _write[T](self, write: Callable[[], T]) -> T:
        self._require_session()
        session_id = self._session_id

        def write_if_alive() -> T:
            if session_id not in self._store._sessions:
                raise MetadataLostError("the metadata session expired")
            return write()

        return await super()._write(write_if_alive)

    def _on_changes(self, changes: Sequence[Change]) -> None:
        if self._watches and changes and self._state is not SessionState.LOST:
            self._events.extend(changes)
            self._node.world.after(self._node.delay(), lambda: self._loop.post_event(self._deliver_events))

    def _deliver_events(self) -> None:
        if self._state is SessionState.CONNECTED:
            super()._deliver_events()

    async def _deliver_response(self) -> None:
        """Delay a response. A watch event arrives before its change can be read."""
        await self._travel()
        self._deliver_events()

    # -- reads ---------------------------------------------------------------------------------------

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        if path == self._node.mark_path:
            self._checked_at[asyncio.current_task()] = self._node.world.now
        node = await MemoryTree.get(self, path, watcher)
        await self._deliver_response()
        return node

    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        stat = await super().exists(path, watcher)
        await self._deliver_response()
        return stat

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        found = await MemoryTree.children(self, path, watcher)
        await self._deliver_response()
        return found

    async def sync(self, path: str) -> None:
        await super().sync(path)
        await self._deliver_response()

    # -- writes --------------------------------------------------------------------------------------

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        operation, owner = CreateOp(path, data, ephemeral), self._session_id if ephemeral else 0

        def create() -> str:
            made = self._store.create(operation, owner, sequential=sequential, parents=parents)
            if path == self._node.lock_path:
                self._locked_at = self._node.world.now
            return made

        return await self._write(create)

    async def set(self, path: str, data: bytes, version: int) -> Stat:
        if path != self._node.path:
            return await self._write(lambda: self._store.set(SetOp(path, data, version)))
        return await super().set(path, data, version)

    def _change(self, operation: SetOp) -> Callable[[], Stat]:
        oracle = self._cluster.oracle

        def change() -> Stat:
            before = oracle.latest
            stat = self._store.set(operation)
            oracle.replaced(before, self._locked_at)
            return stat

        return change

    def _called(self, data: bytes) -> str:
        state = ledger_metadata.decode(data).state
        return "swap" if state is self._cluster.oracle.latest.state else self.writes[state]

    async def delete(self, path: str, version: int) -> None:
        oracle, checked_at = self._cluster.oracle, self._checked_at.get(asyncio.current_task(), 0)
        session_id = self._session_id

        def delete() -> None:
            node = self._store.find(path)
            self._store.delete(DeleteOp(path, version))
            assert node is not None
            assert node.owner in (0, session_id), f"I18: {path} belongs to another session, and was deleted"
            if path == self._node.mark_path:
                oracle.unmarked(checked_at)

        await self._write(delete)
