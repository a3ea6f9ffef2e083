"""Presents Oxia's sessions, of which each shard has its own, as the one session of a metadata tree.

A shard gets a session with its first ephemeral node. All of them have the same client identity, which
contains the tree's session id. If any of them ends, the others are closed too, so that callers never see a
session that has lost only some of its ephemeral nodes.
"""

import abc
import asyncio
import hashlib
import re
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from bkctl.errors import BkctlError, MetadataLostError
from bkctl.formats import oxia
from bkctl.formats.message import Message, encode
from bkctl.formats.oxia import Shard
from bkctl.metadata.api import SessionState
from bkctl.metadata.drivers.oxia_calls import RETRY_S_MAX
from bkctl.metadata.drivers.oxia_connection import OxiaConnection
from bkctl.metadata.drivers.oxia_errors import SessionNotFoundError
from bkctl.metadata.drivers.oxia_watches import OxiaWatches
from bkctl.metadata.drivers.session import SessionTree
from bkctl.security.oxia_access import OxiaAccess

# A heartbeat is due after 1/5 of the timeout and fails after another 1/3, so the session is suspended well
# before the server can end it.
_HEARTBEAT_INTERVAL, _HEARTBEAT_TIMEOUT = 1 / 5, 1 / 3
_CLOSE_TIMEOUT_S = 5.0
_OWN_IDENTITY = re.compile(r"bkctl-([0-7][0-9a-f]{15})")


def owner_of(version: Message) -> int:
    """Return `Stat.owner` for the version of a key: 0 if it is persistent, and otherwise positive."""
    if "session_id" not in version:
        return 0
    identity = version.get("client_identity") or str(version["session_id"])
    if own := _OWN_IDENTITY.fullmatch(identity):
        return int(own[1], 16) or 1
    return int.from_bytes(hashlib.blake2b(identity.encode(), digest_size=7).digest()) + 1


class OxiaSession(SessionTree):
    """The session of an `OxiaTree`."""

    def __init__(
        self, address: str, namespace: str, *, session_timeout_ms: int, access: OxiaAccess | None = None
    ) -> None:
        """Create an unopened session. Raises BadInputError if the credentials are unusable."""
        timeout_ms = min(max(session_timeout_ms, oxia.SESSION_TIMEOUT_MS_MIN), oxia.SESSION_TIMEOUT_MS_MAX)
        super().__init__(timeout_ms)
        self._connection = OxiaConnection(address, namespace, access or OxiaAccess(), timeout_ms)
        self._notifications = OxiaWatches(self._connection, self._watches)
        self._session_id = 0
        self._sessions: dict[Shard, int] = {}  # keyed by the shard as it was then; it may have been split
        self._heartbeats: asyncio.Task[None] | None = None
        self._heartbeat_failed = False
        self._opening = asyncio.Lock()
        self._creating = asyncio.Lock()
        self._closing: set[asyncio.Task[None]] = set()

    @property
    def session_id(self) -> int:
        return self._session_id

    @property
    def _identity(self) -> str:
        return f"bkctl-{self._session_id:016x}"

    async def open(self) -> None:
        async with self._opening:
            self._require_not_closed()
            if self._state is not SessionState.LOST:
                return
            await self._connection.open()
            await self._check_namespace()
            await self._wait_for_closing()  # so that the new session does not find the old one's nodes
            self._require_not_closed()
            self._session_id, self._heartbeat_failed = secrets.randbits(62) + 1, False
            self._connection.on_change = self._update_state
            self._change_state(SessionState.CONNECTED)
            self._update_state()

    @abc.abstractmethod
    async def _check_namespace(self) -> None:
        """Verify that the namespace responds and is usable, before a session starts."""

    async def reopen(self) -> None:
        await self.open()

    async def close(self) -> None:
        self._mark_closed()
        self._connection.on_change = None
        self._end_sessions()
        try:
            await self._notifications.close()
            await self._wait_for_closing()
        finally:
            for task in self._closing:
                task.cancel()
            await self._connection.close()

    async def _wait_for_closing(self) -> None:
        if self._closing:
            await asyncio.wait(self._closing, timeout=_CLOSE_TIMEOUT_S)

    def _update_state(self) -> None:
        if self._state is not SessionState.LOST:
            is_healthy = self._connection.is_current and not self._heartbeat_failed
            self._change_state(SessionState.CONNECTED if is_healthy else SessionState.SUSPENDED)

    def _lose(self, because: str) -> None:
        self._end_sessions()
        super()._lose(because)

    async def _retry[T](
        self, attempt: Callable[[], Awaitable[T]], may_repeat: Callable[[], bool] = lambda: True
    ) -> T:
        """Return the result of `attempt`, which is repeated within the current session if `may_repeat`."""
        session_id = self._session_id

        async def in_session() -> T:
            self._require_same_session(session_id)
            return await attempt()

        return await self._connection.retry(in_session, may_repeat)

    def _require_same_session(self, session_id: int) -> None:
        self._require_session()
        if session_id != self._session_id:
            raise MetadataLostError("the session with Oxia was lost")

    # -- the sessions of the shards --------------------------------------------------------------

    async def _ownership(self, key: str) -> Message:
        """Return the fields that make a put of `key` ephemeral. The shard's session is created if needed."""
        async with self._creating:
            session_id = await self._retry(partial(self._shard_session, key))
        return {"session_id": session_id, "client_identity": self._identity}

    async def _shard_session(self, key: str) -> int:
        shard, own_id = self._connection.shards.shard_of(key), self._session_id
        for original, session_id in self._sessions.items():
            if original.overlaps(shard):
                return session_id
        fields = {
            "shard": shard.id,
            "timeout_ms": self._session_timeout_ms,
            "client_identity": self._identity,
        }
        request, sent_s = encode(oxia.CREATE_SESSION_REQUEST, fields), asyncio.get_running_loop().time()
        # A session that is created but not recorded here owns nothing, and expires.
        response = await self._connection.call(shard, "CreateSession", request, oxia.CREATE_SESSION_RESPONSE)
        self._require_same_session(own_id)
        self._sessions[shard] = response.get("session_id", 0)
        if self._heartbeats is None:
            self._heartbeats = asyncio.create_task(self._send_heartbeats(sent_s), name="Oxia heartbeats")
        return self._sessions[shard]

    async def _send_heartbeats(self, confirmed_s: float) -> None:
        loop, timeout_s = asyncio.get_running_loop(), self._session_timeout_ms / 1000
        while True:
            interval_s = timeout_s * _HEARTBEAT_INTERVAL
            await asyncio.sleep(min(interval_s, RETRY_S_MAX) if self._heartbeat_failed else interval_s)
            sent_s = loop.time()
            failures = await self._call_all("KeepAlive", self._sessions, timeout_s * _HEARTBEAT_TIMEOUT)
            if not failures:
                confirmed_s = sent_s
            elif SessionNotFoundError in failures:
                return self._lose("Oxia has ended the session")
            elif loop.time() - confirmed_s > timeout_s:
                return self._lose("Oxia has not confirmed the session within its timeout")
            self._heartbeat_failed = bool(failures)
            self._update_state()

    async def _call_all(
        self, method: str, sessions: dict[Shard, int], timeout_s: float
    ) -> set[type[Exception]]:
        """Call `method` for each session on the shards that now have it. Return the types of the failures."""
        failures: set[type[Exception]] = set()

        async def call(shard: Shard, session_id: int) -> None:
            request = encode(oxia.SESSION_REQUEST, {"shard": shard.id, "session_id": session_id})
            try:
                async with asyncio.timeout(timeout_s):
                    await self._call_leader(shard, method, request)
            except (BkctlError, TimeoutError) as error:
                failures.add(type(error))

        await asyncio.gather(
            *(
                call(shard, session_id)
                for original, session_id in sessions.items()
                for shard in self._connection.shards.shards
                if original.overlaps(shard)
            )
        )
        return failures

    async def _call_leader(self, shard: Shard, method: str, request: bytes) -> None:
        """Send a request about a session. Raises SessionNotFoundError only if that session has ended.

        A leader that is fenced for an election knows no sessions, although its successor restores them. The
        error therefore counts only between two writes, which a fenced leader rejects.
        """
        with suppress(SessionNotFoundError):
            await self._connection.call(shard, method, request, oxia.EMPTY)
            return
        await self._connection.sync(shard)
        try:
            await self._connection.call(shard, method, request, oxia.EMPTY)
        except SessionNotFoundError:
            await self._connection.sync(shard)
            raise

    def _end_sessions(self) -> None:
        """Stop the heartbeats, and close the sessions in the background."""
        if self._heartbeats is not None:
            self._heartbeats.cancel()
        sessions, self._sessions, self._heartbeats = self._sessions, {}, None
        if sessions:
            task = asyncio.create_task(self._close_sessions(sessions), name="close Oxia sessions")
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)

    async def _close_sessions(self, sessions: dict[Shard, int]) -> None:
        """Retry while the tree is open, because each election gives a session another full timeout."""
        while True:
            failures = await self._call_all("CloseSession", sessions, _CLOSE_TIMEOUT_S)
            if self._closed or failures <= {SessionNotFoundError}:
                return
            await asyncio.sleep(RETRY_S_MAX)
