"""Reads that wait for news of a ledger: a last add confirmed (LAC) above the reader's, or a fence.

One run of adds may have news for thousands of them. Their answers begin a few at a time, and between these
steps the event loop serves others.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from bkctl.errors import TooManyRequestsError
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.server.long_poll import LacWaiters, Waiter
from bkctl.server.requests.reads import Reader

_WAIT_MS_MAX = 3_600_000
_ANSWERED_AT_ONCE = 4  # each may have to read from disk

Answer = Callable[[Reader, pb.Request, bool], None]
"""Begins the answer to a poll. True: the LAC advanced."""


class _Poll:
    """`advanced`: None until it is woken, then as for `Answer`."""

    __slots__ = ("_owner", "advanced", "peer", "request", "timer")

    def __init__(self, owner: "LongPolls", peer: Reader, request: pb.Request) -> None:
        self._owner = owner
        self.peer = peer
        self.request = request
        self.advanced: bool | None = None
        wait_s = min(max(request.readRequest.timeOut, 0), _WAIT_MS_MAX) / 1000
        self.timer = asyncio.get_running_loop().call_later(wait_s, self.wake, False)

    @property
    def waiter(self) -> Waiter:
        return self.request.readRequest.previousLAC, self.wake

    def wake(self, advanced: bool) -> None:
        if self.advanced is None:
            self.advanced = advanced
            self._owner.woken(self)


class LongPolls:
    """Each one is answered once, unless its peer goes before."""

    def __init__(self, waiters: LacWaiters, answer: Answer) -> None:
        self._waiters = waiters
        self._answer = answer
        self._polls: dict[Reader, dict[_Poll, None]] = {}
        self._woken: deque[_Poll] = deque()

    def begin(self, peer: Reader, request: pb.Request) -> None:
        """Raises TooManyRequestsError."""
        if not peer.account.wait():
            raise TooManyRequestsError("too many long polls wait")
        poll = _Poll(self, peer, request)
        self._polls.setdefault(peer, {})[poll] = None
        self._waiters.add(request.readRequest.ledgerId, poll.waiter)

    def forget(self, peer: Reader) -> None:
        """End those of a peer that has gone."""
        for poll in list(self._polls.get(peer, ())):
            self._end(poll)

    def woken(self, poll: _Poll) -> None:
        """Answer it when its turn comes."""
        if not self._woken:
            asyncio.get_running_loop().call_soon(self._answer_some)
        self._woken.append(poll)

    def _answer_some(self) -> None:
        for _ in range(min(len(self._woken), _ANSWERED_AT_ONCE)):
            poll = self._woken.popleft()
            if poll in self._polls.get(poll.peer, ()):
                self._end(poll)
                self._answer(poll.peer, poll.request, bool(poll.advanced))
        if self._woken:
            asyncio.get_running_loop().call_soon(self._answer_some)

    def _end(self, poll: _Poll) -> None:
        poll.timer.cancel()
        self._waiters.remove(poll.request.readRequest.ledgerId, poll.waiter)
        poll.peer.account.waited()
        polls = self._polls[poll.peer]
        del polls[poll]
        if not polls:
            del self._polls[poll.peer]
