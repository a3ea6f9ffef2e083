"""The program of an index process, which serves each of its connections on one thread.

A request is (database number, method of `Engine`, arguments), and the method "open" creates the engine. A
response is (error message or None, result, `Engine.sequence`).

Before each "open", the bookie sends a descriptor of the directory that contains the database. RocksDB gets a
path that leads through this descriptor, and uses it unchanged, so it stays on its disk after an unmount.
"""

import fcntl
import os
import signal
import sys
import threading
from typing import Any

from bkctl.storage import modes
from bkctl.storage.rocksdb.descriptors import Channel, path_of_descriptor, receive_descriptor
from bkctl.storage.rocksdb.engine import Engine
from bkctl.storage.rocksdb.messages import receive, send

_SWITCH_INTERVAL_S = 0.0005  # so that a lookup does not wait long for a write or a scan


def main(channel: int, *pipes: int) -> None:
    """Serve until standard input is closed, as it is when the bookie exits or is killed."""
    # On Linux, SIGIO then terminates this process, even if a hung call holds the GIL.
    signal.signal(signal.SIGIO, signal.SIG_DFL)
    fcntl.fcntl(0, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(0, fcntl.F_SETFL, os.O_ASYNC)
    sys.setswitchinterval(_SWITCH_INTERVAL_S)
    databases = _Databases(Channel(fileno=channel))
    for requests, responses in zip(pipes[::2], pipes[1::2], strict=True):
        threading.Thread(target=_serve, args=(requests, responses, databases), daemon=True).start()
    os.read(0, 1)
    os._exit(0)


class _Databases:
    """The open databases, and the directories that contain them."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._umask = os.umask(0o077)
        self._engines: dict[int, Engine] = {}
        self._descriptors: dict[tuple[int, int], int] = {}  # by device and inode
        self._configured: dict[str, str] = {}  # the bookie's path for each path that RocksDB knows

    def execute(self, number: int, method: str, arguments: tuple[Any, ...]) -> tuple[str | None, object, int]:
        engines = self._engines
        try:
            if method == "open":
                path = self._locate(arguments[0])
                os.umask(self._umask | 0o777 & ~modes.directory_mode(path))  # RocksDB has no option for this
                engines[number] = Engine(path, *arguments[1:])
                return None, None, engines[number].sequence
            engine = engines.pop(number, None) if method == "close" else engines.get(number)
            if engine is None:
                return "the database is closed", None, 0
            return None, getattr(engine, method)(*arguments), engine.sequence
        except Exception as error:  # rocksdict raises no narrower class
            message = str(error)
            for located, configured in self._configured.copy().items():
                message = message.replace(located, configured)
            return message, None, 0

    def _locate(self, path: str) -> str:
        """Receive the directory of a database, and return the path for RocksDB.

        A directory keeps its first descriptor until the process ends. RocksDB recognizes a second open of a
        database only by its path, and may still use that path after `close`.
        """
        received = receive_descriptor(self._channel)
        status = os.fstat(received)
        fd = self._descriptors.setdefault((status.st_dev, status.st_ino), received)
        if fd != received:
            os.close(received)
        if (directory := path_of_descriptor(fd)) is None:
            return path
        located = os.path.join(directory, os.path.basename(path))
        self._configured[located] = path
        return located


def _serve(requests: int, responses: int, databases: _Databases) -> None:
    try:
        while True:
            send(responses, databases.execute(*receive(requests)))
    finally:
        os._exit(1)  # otherwise a caller would wait for this thread forever
