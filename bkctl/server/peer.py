"""A client connection as the bookie's operations see it, and the pausing of such connections."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from bkctl.native._loops import Outbox


class Pausable(Protocol):
    """A client connection whose requests can wait."""

    def pause(self, reason: str) -> None:
        """Stop processing this peer's requests until `resume` has been called for every reason."""

    def resume(self, reason: str) -> None: ...


class Peer(Pausable, Protocol):
    """The client connection that a request came from."""

    closed: bool
    identified: bool  # it has named this bookie in an identity request, which only bkctl's client sends
    outbox: "Outbox | None"  # through which a journal thread may respond
    version2: bool  # set permanently once the peer has sent a v2 frame

    def send(self, data: bytes) -> None: ...

    def drop(self) -> None:
        """Close the connection at once."""

    async def writable(self) -> None:
        """Wait until the peer has consumed enough of its responses, or has disconnected."""


class PausedPeers:
    """The peers that are paused for one reason."""

    def __init__(self, reason: str) -> None:
        self.peers: dict[Pausable, None] = {}  # in the order in which they resume
        self._reason = reason

    def pause(self, peer: Pausable) -> None:
        self.peers[peer] = None
        peer.pause(self._reason)

    def resume_all(self) -> None:
        """Resume the peers. One that is paused again meanwhile waits for the next call."""
        peers, self.peers = self.peers, {}
        for peer in peers:
            peer.resume(self._reason)

    def resume_while(self, has_capacity: Callable[[], bool]) -> None:
        """Resume each peer at most once, until there is no capacity for the next one."""
        for _ in range(len(self.peers)):
            if not self.peers or not has_capacity():
                return
            peer = next(iter(self.peers))
            del self.peers[peer]
            peer.resume(self._reason)
