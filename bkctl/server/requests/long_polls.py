"""Long polls: reads that wait until a ledger's LAC exceeds the reader's, or the ledger is fenced.

An add that wakes a few polls responds to them at once. But one run of adds can wake thousands. Their
responses are started a few at a time, round-robin among peers, so that the event loop serves other requests
in between. Only a few responses per peer are loaded concurrently; otherwise thousands would complete at once
and delay the reads of other peers.
"""

import asyncio
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from functools import partial

from bkctl.errors import TooManyRequestsError
from bkctl.runtime.deadlines import Deadlines
from bkctl.server.lac_waiters import LacWaiters
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.wire.plain_v3 import PollRequest

_WAIT_MS_MAX = 3_600_000
_EARLY_EXPIRY_S = 0.5  # not at once, because the reader repeats its poll without a delay
_RESPONSES_PER_ITERATION = 4  # per event loop iteration; each may read from disk
_LOADING_MAX = 16  # concurrent responses per peer

PollResponder = Callable[[ReadPeer, PollRequest, bool], "asyncio.Future[None] | None"]
"""Responds to a poll, or returns the task that will. The flag is True if the LAC has advanced."""


class _Poll:
    """One waiting long poll. `advanced` is None until it is woken, and then whether the LAC advanced."""

    __slots__ = ("advanced", "deadline", "peer", "request", "waiter")

    def __init__(self, owner: "LongPolls", peer: ReadPeer, request: PollRequest) -> None:
        self.peer = peer
        self.request = request
        self.advanced: bool | None = None
        self.waiter = request.previous_lac, partial(owner.wake, self)
        self.deadline = owner.deadlines.add(min(max(request.timeout_ms, 0), _WAIT_MS_MAX) / 1000, self)


class LongPolls:
    """Schedules the responses to long polls. Each gets one response, unless its peer disconnects first."""

    def __init__(self, waiters: LacWaiters, respond: PollResponder) -> None:
        self.deadlines = Deadlines[_Poll](partial(self.wake, advanced=False))
        self._waiters = waiters
        self._respond = respond
        self._polls: dict[ReadPeer, dict[_Poll, None]] = {}
        self._woken: dict[ReadPeer, deque[_Poll]] = {}
        self._loading: Counter[ReadPeer] = Counter()
        # Peers with woken polls and capacity to load more.
        self._ready_peers: OrderedDict[ReadPeer, None] = OrderedDict()
        self._step_due = False
        self._prompt_responses = 0  # how many may still bypass the queue; each new poll renews this

    def begin(self, peer: ReadPeer, request: PollRequest) -> None:
        """Register a long poll.

        If there is no memory for it, it expires early, because an error would end a DistributedLog reader.
        bkctl's client gets TooManyRequestsError instead, on which it backs off.
        """
        if not peer.account.wait():
            if peer.identified:
                raise TooManyRequestsError("too many long polls are waiting")
            delay = partial(asyncio.get_running_loop().call_later, _EARLY_EXPIRY_S)
            peer.account.until(delay, partial(self._expire_early, peer, request))
            return
        poll = _Poll(self, peer, request)
        self._polls.setdefault(peer, {})[poll] = None
        self._waiters.add(request.ledger_id, poll.waiter)
        self._prompt_responses = _RESPONSES_PER_ITERATION

    def _expire_early(self, peer: ReadPeer, request: PollRequest) -> None:
        if not peer.closed:
            self._respond(peer, request, False)

    def forget(self, peer: ReadPeer) -> None:
        """Cancel the polls of a peer that has disconnected."""
        for poll in list(self._polls.get(peer, ())):
            poll.advanced = False  # so that a wake-up that is already in progress ignores it
            self._end(poll)
        self.deadlines.stop_if_idle()
        self._woken.pop(peer, None)
        self._ready_peers.pop(peer, None)

    def wake(self, poll: _Poll, advanced: bool) -> None:
        """Respond to a poll, or queue it for its response."""
        if poll.advanced is not None:
            return
        poll.advanced = advanced
        # A fence or a deletion is still in progress when it wakes a poll, so only an add responds at once.
        if advanced and self._prompt_responses and not self._woken and poll.peer not in self._loading:
            self._prompt_responses -= 1
            self._finish(poll)
            return
        self._woken.setdefault(poll.peer, deque()).append(poll)
        self._schedule(poll.peer)

    def _schedule(self, peer: ReadPeer) -> None:
        if peer in self._woken and self._loading[peer] < _LOADING_MAX:
            self._ready_peers[peer] = None
            self._step_soon()

    def _step_soon(self) -> None:
        if self._ready_peers and not self._step_due:
            self._step_due = True
            asyncio.get_running_loop().call_soon(self._step)

    def _step(self) -> None:
        try:
            for _ in range(_RESPONSES_PER_ITERATION):
                if self._ready_peers:
                    self._respond_to_next(self._ready_peers.popitem(last=False)[0])
        finally:
            self._step_due = False
            self._step_soon()

    def _respond_to_next(self, peer: ReadPeer) -> None:
        woken = self._woken[peer]
        poll = woken.popleft()
        if not woken:
            del self._woken[peer]
        self._finish(poll)
        self._schedule(peer)

    def _finish(self, poll: _Poll) -> None:
        self._end(poll)
        loading = self._respond(poll.peer, poll.request, bool(poll.advanced))
        if loading is not None:
            self._loading[poll.peer] += 1
            loading.add_done_callback(partial(self._loaded, poll.peer))

    def _loaded(self, peer: ReadPeer, _task: object) -> None:
        self._loading[peer] -= 1
        if not self._loading[peer]:
            del self._loading[peer]
        self._schedule(peer)

    def _end(self, poll: _Poll) -> None:
        self.deadlines.cancel(poll.deadline)
        self._waiters.remove(poll.request.ledger_id, poll.waiter)
        del poll.waiter  # which refers back to the poll
        poll.peer.account.waited()
        polls = self._polls[poll.peer]
        del polls[poll]
        if not polls:
            del self._polls[poll.peer]
