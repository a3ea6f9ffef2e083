"""Sends requests to a bookie for `loop_holds` from a separate process, one for each line on stdin.

    http URL                       read the whole response
    ledgers HOST PORT              list the bookie's ledgers through its admin service
    fences HOST PORT COUNT         fence the first ledgers, a thousand at a time
    lacs HOST PORT COUNT           write an explicit LAC to them in the same way
    polls HOST PORT FIRST COUNT    send one long poll for each of these ledgers
    news HOST PORT FIRST COUNT     add an entry to each, a thousand at a time, until every poll returns

It prints `done` after each command.
"""

import asyncio
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Callable
from functools import partial

from bkctl.admin.rpc.client import AdminClient
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.entry import HEADER, LAC_HEADER, master_key
from bkctl.formats.frame import pack_frame
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.types import Address

_POLLS_EACH = 5_000  # per connection; the limit is 6,144
_AT_ONCE = 1_000
_WAIT_MS = 3_600_000


class Visitor:
    """Starts the visitor process, and sends commands to it."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", __name__], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    async def ask(self, *words: object) -> None:
        """Send a command, and wait until it is done."""
        await asyncio.to_thread(self._ask, " ".join(map(str, words)))

    def _ask(self, question: str) -> None:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(question, file=self._process.stdin, flush=True)
        assert self._process.stdout.readline() == "done\n", question

    def close(self) -> None:
        self._process.communicate()


def _http(url: str) -> None:
    with urllib.request.urlopen(url) as answer:
        while answer.read(1 << 20):
            pass


def _ledgers(host: str, port: str) -> None:
    async def listing() -> None:
        async with AdminClient(Address(host, int(port))) as admin:
            async for _page in admin.list_ledgers():
                pass

    asyncio.run(listing())


_polling: list[tuple[socket.socket, int]] = []  # with the number of polls on each


def _polls(host: str, port: str, first: str, count: str) -> None:
    for begin in range(int(first), int(first) + int(count), _POLLS_EACH):
        connection = socket.create_connection((host, int(port)))
        ledger_ids = range(begin, min(begin + _POLLS_EACH, int(first) + int(count)))
        connection.sendall(b"".join(map(_poll, ledger_ids)))
        _polling.append((connection, len(ledger_ids)))


def _poll(ledger_id: int) -> bytes:
    request = v3.new_request(pb.READ_ENTRY, ledger_id)
    read = request.readRequest
    read.ledgerId, read.entryId, read.previousLAC, read.timeOut = ledger_id, -1, 0, _WAIT_MS
    read.flag = pb.ReadRequest.ENTRY_PIGGYBACK
    return pack_frame(request.SerializeToString())


def _news(host: str, port: str, first: str, count: str) -> None:
    _ask_each(_add, host, port, count, first)
    while _polling:
        polling, polls = _polling.pop()
        with polling:
            for _ in range(polls):
                _receive(polling, int.from_bytes(_receive(polling, 4)))


def _ask_each(request: Callable[[int], bytes], host: str, port: str, count: str, first: str = "0") -> None:
    """Send one request for each of these ledgers, and assert that all succeed."""
    end = int(first) + int(count)
    with socket.create_connection((host, int(port))) as connection, connection.makefile("rb") as answers:
        for begin in range(int(first), end, _AT_ONCE):
            some = range(begin, min(begin + _AT_ONCE, end))
            connection.sendall(b"".join(map(request, some)))
            for _ in some:
                answer = answers.read(int.from_bytes(answers.read(4)))
                if request is _lac:
                    assert v3.decode_response(answer).status == pb.EOK
                else:
                    assert v2.decode_response(answer).rc == 0


def _fence(ledger_id: int) -> bytes:
    return v2.ReadRequest(v2.FENCING, ledger_id, 0, master_key(b"")).encode()


def _lac(ledger_id: int) -> bytes:
    request = v3.new_request(pb.WRITE_LAC, ledger_id)
    write = request.writeLacRequest
    write.ledgerId, write.lac, write.masterKey = ledger_id, 0, master_key(b"")
    write.body = LAC_HEADER.pack(ledger_id, 0)
    return pack_frame(request.SerializeToString())


def _add(ledger_id: int) -> bytes:
    return v2.AddRequest(0, master_key(b""), HEADER.pack(ledger_id, 2, 1, 0)).encode()


def _receive(connection: socket.socket, size_bytes: int) -> bytes:
    found = connection.recv(size_bytes, socket.MSG_WAITALL)
    assert len(found) == size_bytes, "the bookie hung up"
    return found


_QUESTIONS: dict[str, Callable[..., None]] = {
    "http": _http,
    "ledgers": _ledgers,
    "fences": partial(_ask_each, _fence),
    "lacs": partial(_ask_each, _lac),
    "polls": _polls,
    "news": _news,
}


def main() -> None:
    for line in sys.stdin:
        kind, *words = line.split()
        _QUESTIONS[kind](*words)
        print("done", flush=True)


if __name__ == "__main__":
    main()
