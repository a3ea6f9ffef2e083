"""Measures the client's CPU time per add, in µs, by the number of ledgers that it writes in turn.

    python -m benchmarks.measurements.client_adds --ledgers 1 10 100 1000 10000

Writers, channels and connections are real. A fake socket generates the responses, and its CPU time is
subtracted. Only the client's own work counts, so the machine may be busy.
"""

import argparse
import asyncio
import gc
import os
import struct
import time
from collections import deque
from typing import Any

import uvloop

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.connection import BookieConnection
from bkctl.client.writer import LedgerWriter
from bkctl.formats.entry import Digester
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, DigestType, EntryId, LedgerId, LedgerMetadata, Segment, Versioned

_SIZE = 1024
_FRAME_BYTES = 28 + 32 + 4 + _SIZE
_ANSWER = struct.pack(">III", 24, 0x02010000, 0)
_ENSEMBLE = tuple(BookieId(f"127.0.0.1:{port}") for port in (1, 2, 3))


class _Socket:
    """A fake socket that acknowledges each add. `spent_ns` is the total CPU time of all such sockets."""

    spent_ns = 0

    def __init__(self, link: BookieConnection[Any]) -> None:
        self._link = link
        self._loop = asyncio.get_running_loop()

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return False

    def abort(self) -> None: ...

    def writelines(self, parts: list[bytes]) -> None:
        self.write(b"".join(parts))

    def write(self, data: bytes) -> None:
        began_ns = time.thread_time_ns()
        data = bytes(data)
        ids = [data[at + 28 : at + 44] for at in range(0, len(data), _FRAME_BYTES)]
        answers = _ANSWER + _ANSWER.join(ids)
        _Socket.spent_ns += time.thread_time_ns() - began_ns
        self._loop.call_soon(self._link.data_received, answers)


async def _connect(self: BookieConnection[Any]) -> None:
    self._transport = _Socket(self)  # type: ignore[assignment]
    self.flush()


async def measure(ledgers: int, outstanding: int, adds: int, write_quorum: int) -> list[float]:
    """Return the µs per add of each round, after one warm-up round."""
    metadata = LedgerMetadata(3, write_quorum, 2, (Segment(EntryId(0), _ENSEMBLE),))
    store = await MetadataStore.open("memory://", create=True, tree=MemoryTree(MemoryStore()))
    client = BookKeeper.over(store, ClientSettings())
    digester = Digester(DigestType.CRC32C, b"")
    names = "copies", "turn", "rounds", "counters"
    shared = {name: getattr(client, name) for name in names if hasattr(client, name)}
    writers = [
        LedgerWriter(LedgerId(number), Versioned(metadata, 0), digester, **shared, **client._shared)
        for number in range(ledgers)
    ]
    payload, found, number = os.urandom(_SIZE), [], 0
    rounds = max(adds, 2 * ledgers)
    for _ in range(6):
        pending: deque[asyncio.Future[EntryId]] = deque()
        _Socket.spent_ns, began_ns = 0, time.thread_time_ns()
        for _ in range(0, rounds, outstanding):
            for _ in range(outstanding):
                pending.append(writers[number % ledgers].append(payload))
                number += 1
            while pending:
                await pending.popleft()
        found.append((time.thread_time_ns() - began_ns - _Socket.spent_ns) / rounds / 1000)
    return found[1:]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--ledgers", type=int, nargs="+", default=[1, 10, 100, 1000, 10_000])
    parser.add_argument("--outstanding", type=int, default=1000)
    parser.add_argument("--adds", type=int, default=20_000)
    parser.add_argument("--write-quorum", type=int, choices=[2, 3], default=3, help="2 stripes the ledgers")
    options = parser.parse_args()
    gc.set_threshold(50_000)  # as in `bkctl bench write`
    BookieConnection._connect = _connect  # type: ignore[method-assign]
    print("| ledgers | lowest | median |\n| ---: | ---: | ---: |")
    for ledgers in options.ledgers:
        found = sorted(uvloop.run(measure(ledgers, options.outstanding, options.adds, options.write_quorum)))
        print(f"| {ledgers:,} | {found[0]:.1f} | {found[len(found) // 2]:.1f} |", flush=True)


if __name__ == "__main__":
    main()
