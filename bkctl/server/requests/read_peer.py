"""A client connection as the read paths see it."""

from typing import Protocol

from bkctl.server.peer import Peer
from bkctl.server.requests.add_coalescer import CoalescingState
from bkctl.server.requests.connection_memory import ConnectionMemory


class ReadPeer(Peer, Protocol):
    """A `Peer` with the memory accounting and flow control that read responses need."""

    account: ConnectionMemory
    coalescing: CoalescingState
    repairs: bool  # an identity request has marked the connection's reads as background work
    writes: bool  # the client has sent an add or a fence

    @property
    def remote_address(self) -> object:
        """The peer's address, for the log."""

    @property
    def reads(self) -> bool:
        """Whether the peer has consumed enough of its responses."""

    def send_now(self, data: bytes) -> None:
        """Send a response without waiting for the end of the event loop iteration, if it is short."""

    def send_soon(self, data: bytes) -> None:
        """Send a response in the next event loop iteration. Other responses may overtake it."""

    def send_pieces(self, pieces: list[bytes]) -> None:
        """Send a large response without joining its buffers."""

    def has_response_memory(self) -> bool:
        """Return whether there is memory for responses. If not, the peer is paused until there is."""

    def yield_to_others(self) -> None:
        """Pause the peer for one event loop iteration, so that other peers are served."""

    def discard_requests(self, kind: str, reason: str) -> None:
        """Process no further request, and close the connection soon unless the client does."""

    def start_tls(self, response: bytes) -> bool:
        """Send `response`, then start TLS. Return False if TLS is not configured or has already started."""
