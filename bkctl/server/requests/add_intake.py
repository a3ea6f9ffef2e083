"""Takes the plain adds of a socket read straight to the write cache and the journal.

This is the Python form of `native/add_intake.c`, with which such a read runs no Python code. It runs if the
journals are not compiled, as in the simulators. Both forms run on the event loop and check a ledger with
`ready_for`, so a fence still cannot race with an add.

The general path checks the bookie's limits after each run of adds. Here, a *credit* replaces those checks: it
is a number of bytes with which no limit can be reached. `Backpressure` grants and revokes it. Whatever this
path does not take goes to the general path, which then renews the credit.
"""

from typing import Protocol

from bkctl.formats.frame import LENGTH, LENGTH_BYTES, V3_FIRST_BYTE
from bkctl.server.bookie import Bookie
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.storage.directory_storage import LedgerDescriptor
from bkctl.wire.add_run import first_add

# What follows the length in the frame of a plain add. For version 3, `first_add` checks the rest.
V2_PLAIN_START = b"\x02\x01\x00\x00"  # the packet header: version, opcode and no flags
V3_START = bytes([V3_FIRST_BYTE])


class AddingPeer(ReadPeer, Protocol):
    """A connection whose socket reads may use the credit."""

    uses_credit: bool  # its next read starts with a frame, and it may send any add
    until_adjusted_bytes: int  # see `SocketBuffers.adjust`

    def process_read(self, size_bytes: int, taken_bytes: int, /) -> None:
        """Process a socket read on the general path, apart from its first `taken_bytes`."""


def receive_adds(bookie: Bookie, buffer: bytearray, peer: AddingPeer, size_bytes: int, /) -> None:
    """Process a socket read, whose bytes are at the start of `buffer` if the peer `uses_credit`."""
    credit, taken_bytes = bookie.backpressure.credit, 0
    # While adds are coalesced, the coalescer must see each read that it has not made itself.
    is_seen = bookie.statistics.coalescing and peer.coalescing.polled_fd is None
    if peer.uses_credit and credit.reads_left and size_bytes < peer.until_adjusted_bytes and not is_seen:
        ledger = _first_ledger(bookie, buffer, size_bytes, version2=peer.version2)
        if ledger is not None and size_bytes <= credit.size_bytes.get(ledger.directory, 0):
            taken_bytes, record_bytes = bookie.store_run(peer, ledger, buffer, 0, size_bytes)
            credit.size_bytes[ledger.directory] -= record_bytes
    if taken_bytes < size_bytes:
        peer.process_read(size_bytes, taken_bytes)
        return
    credit.reads_left -= 1
    credit.overlapping_reads += bookie.adds_overlap
    peer.until_adjusted_bytes -= size_bytes
    peer.account.moved_bytes += size_bytes


def _first_ledger(bookie: Bookie, buffer: bytearray, end: int, *, version2: bool) -> LedgerDescriptor | None:
    """Return the ledger of the first frame, if that is a complete, plain add that needs no decision."""
    start = V2_PLAIN_START if version2 else V3_START
    if not buffer.startswith(start, LENGTH_BYTES) or LENGTH_BYTES + LENGTH.unpack_from(buffer)[0] > end:
        return None
    first = first_add(buffer, 0)
    if first is None:
        return None
    _record_bytes, _flags, master_key, ledger_id, entry_id = first
    ledger = bookie.storage.ledger(ledger_id)
    if ledger is None or entry_id <= ledger.highest_entry_id or ledger.watched:
        return None
    is_writable = not bookie.read_only and ledger.directory.accepts_adds
    return ledger if is_writable and ledger.ready_for(master_key) else None
